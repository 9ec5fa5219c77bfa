//! The messages of one SASL mechanism, from the broker's side: a message comes in, an answer and the next state go out.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_auth::{
    JaasModule, MIN_SCRAM_ITERATIONS, NonceBytes, OAuthError, OAuthMessage, PlainError,
    PlainMessage, Principal, ScramChallenge, ScramCredential, ScramDecoy, ScramError,
    ScramMechanism, ScramServer, UnsecuredTokens,
};
use ottla_metadata::{ClusterImage, TokenKey};
use ottla_types::WallTime;

use super::Issuer;
use super::kerberos::{Conversation, Kerberos, Said};

/// A SASL mechanism that a listener can offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    /// Name and password in one message.
    Plain,
    /// Both sides prove that they know the password.
    Scram(ScramMechanism),
    /// A token of an identity provider.
    OAuth,
    /// A ticket of Kerberos.
    Kerberos,
}

impl Mechanism {
    /// The mechanism of this name, if this broker has it.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        match name {
            "PLAIN" => Some(Self::Plain),
            "OAUTHBEARER" => Some(Self::OAuth),
            "GSSAPI" => Some(Self::Kerberos),
            other => ScramMechanism::from_name(other).map(Self::Scram),
        }
    }

    /// Its name in the protocol.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
            Self::OAuth => "OAUTHBEARER",
            Self::Kerberos => "GSSAPI",
        }
    }
}

/// What the broker knows while it checks a client.
pub(crate) struct Known<'a> {
    /// Login modules of the listener for this mechanism.
    pub(crate) modules: &'a [JaasModule],
    /// Keys of this broker, if the listener takes tickets.
    pub(crate) kerberos: Option<&'a Kerberos>,
    /// Whose tokens the listener takes; without it, unsecured ones.
    pub(crate) issuer: Option<&'a Issuer>,
    /// SCRAM credentials and delegation tokens of the cluster.
    pub(crate) image: &'a ClusterImage,
    /// Makes credentials of users that do not exist.
    pub(crate) decoy: &'a ScramDecoy,
    /// Random bytes for this exchange.
    pub(crate) nonce: NonceBytes,
    /// The time now.
    pub(crate) now: WallTime,
    /// Makes the passwords of delegation tokens, if the cluster has any.
    pub(crate) tokens: Option<&'a TokenKey>,
}

/// Who has proved to be who.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proved {
    pub(crate) principal: Principal,
    /// Whether that was by a delegation token, with which no further tokens can be made.
    pub(crate) by_token: bool,
    /// End of the token's life.
    pub(crate) expires: Option<WallTime>,
}

impl Proved {
    fn user(name: &str) -> Self {
        Self { principal: Principal::user(name), by_token: false, expires: None }
    }
}

/// Why a client is refused.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("Authentication failed: {}", match .0 {
        PlainError::NoUser => "username not specified",
        PlainError::NoPassword => "password not specified",
        PlainError::OtherUser => "Client requested an authorization id that is different from username",
        PlainError::Malformed => "Invalid SASL/PLAIN response: expected 3 tokens",
        PlainError::Credentials => "Invalid username or password",
    })]
    Plain(PlainError),
    #[error(
        "Authentication failed during authentication due to invalid credentials with SASL mechanism {}",
        .0.name()
    )]
    Scram(ScramMechanism, ScramError),
    /// With the cause, which only the broker's log has.
    #[error(
        "Authentication failed during authentication due to invalid credentials with SASL mechanism GSSAPI"
    )]
    Kerberos(String),
    #[error("{told}")]
    OAuth {
        /// The text that the client got before.
        told: String,
        error: OAuthError,
    },
}

impl Refused {
    /// The cause for the broker's log, which may say more than the client is told.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Plain(error) => error.to_string(),
            Self::Scram(_, error) => error.to_string(),
            Self::OAuth { error, .. } => error.to_string(),
            Self::Kerberos(error) => error.clone(),
        }
    }
}

/// State between two messages.
#[derive(Debug)]
pub(crate) enum Exchange {
    /// The client's first message comes next.
    First(Mechanism),
    /// The client must prove that it knows the password.
    Proof(ScramMechanism, ScramChallenge, Proved),
    /// The client was told why its token is refused, and confirms that with an empty message.
    OAuthRefused(OAuthError),
    /// The client shows a ticket.
    Ticket(Conversation),
}

/// What follows from a message.
#[derive(Debug)]
pub(crate) enum Step {
    /// Send this, and wait for the next message.
    Next(Exchange, Vec<u8>),
    /// Send this; the client is known.
    Done(Proved, Vec<u8>),
}

impl Exchange {
    /// Who the client claims to be, for the log of a failure. Tokens and tickets have no name before they are verified.
    pub(crate) fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match self {
            Self::First(Mechanism::Plain) => Some(PlainMessage::parse(message).ok()?.user.clone()),
            Self::First(Mechanism::Scram(mechanism)) => {
                Some(ScramServer::start(*mechanism, message).ok()?.user().to_owned())
            }
            Self::Proof(_, _, proved) => Some(proved.principal.name().to_owned()),
            Self::First(_) | Self::OAuthRefused(_) | Self::Ticket(_) => None,
        }
    }

    /// Handles a message of the client.
    pub(crate) fn step(self, message: &[u8], known: &Known<'_>) -> Result<Step, Refused> {
        match self {
            Self::First(Mechanism::Plain) => {
                let message = PlainMessage::parse(message).map_err(Refused::Plain)?;
                let password = format!("user_{}", message.user);
                let password = known.modules.iter().find_map(|module| module.option(&password));
                message.check(password).map_err(Refused::Plain)?;
                Ok(Step::Done(Proved::user(&message.user), Vec::new()))
            }
            Self::First(Mechanism::Scram(mechanism)) => {
                scram(mechanism, message, known).map_err(|error| Refused::Scram(mechanism, error))
            }
            Self::Proof(mechanism, challenge, proved) => {
                let answer = challenge.finish(message);
                let answer = answer.map_err(|error| Refused::Scram(mechanism, error))?;
                Ok(Step::Done(proved, answer))
            }
            Self::First(Mechanism::OAuth) => match oauth(message, known) {
                Ok(proved) => Ok(Step::Done(proved, Vec::new())),
                Err(error) => match error.answer() {
                    Some(answer) => Ok(Step::Next(Self::OAuthRefused(error), answer)),
                    None => Err(Refused::OAuth { told: error.to_string(), error }),
                },
            },
            Self::First(Mechanism::Kerberos) => ticket(Conversation::new(), message, known),
            Self::Ticket(conversation) => ticket(conversation, message, known),
            Self::OAuthRefused(error) => {
                let told = error.answer().and_then(|answer| String::from_utf8(answer).ok());
                Err(Refused::OAuth { told: told.unwrap_or_else(|| error.to_string()), error })
            }
        }
    }
}

fn ticket(conversation: Conversation, message: &[u8], known: &Known<'_>) -> Result<Step, Refused> {
    let kerberos = known.kerberos;
    let kerberos = kerberos.ok_or_else(|| Refused::Kerberos("this broker has no keys".into()))?;
    Ok(match conversation.step(message, kerberos).map_err(Refused::Kerberos)? {
        Said::Next(next, answer) => Step::Next(Exchange::Ticket(next), answer),
        Said::User(name) => Step::Done(Proved::user(&name), Vec::new()),
    })
}

fn scram(mechanism: ScramMechanism, message: &[u8], known: &Known<'_>) -> Result<Step, ScramError> {
    let server = ScramServer::start(mechanism, message)?;
    let (credential, proved) = match server.is_by_token() {
        true => by_token(mechanism, server.user(), known),
        false => {
            let credential = stored(mechanism, server.user(), known.image);
            (credential, Proved::user(server.user()))
        }
    };
    let (answer, challenge) = server.challenge(credential, known.decoy, &known.nonce)?;
    Ok(Step::Next(Exchange::Proof(mechanism, challenge, proved), answer))
}

/// The credential of a user in the metadata.
fn stored(mechanism: ScramMechanism, user: &str, image: &ClusterImage) -> Option<ScramCredential> {
    image.scram_credentials().get(&(mechanism.into(), user.to_owned()))?.for_authentication()
}

fn oauth(message: &[u8], known: &Known<'_>) -> Result<Proved, OAuthError> {
    let message = OAuthMessage::parse(message)?;
    let token = match (known.issuer, known.modules.first()) {
        (Some(issuer), _) => issuer.check(message.token.expose(), known.now)?,
        (None, Some(module)) => {
            UnsecuredTokens::from_module(module)?.check(message.token.expose(), known.now)?
        }
        (None, None) => UnsecuredTokens::default().check(message.token.expose(), known.now)?,
    };
    message.check_user(&token)?;
    Ok(Proved { expires: Some(token.expires), ..Proved::user(&token.user) })
}

/// The credential of a delegation token, whose password is its HMAC in base64. The client becomes the token's owner.
fn by_token(
    mechanism: ScramMechanism,
    id: &str,
    known: &Known<'_>,
) -> (Option<ScramCredential>, Proved) {
    let found =
        known.image.delegation_tokens().get(id).filter(|token| !token.is_expired(known.now));
    let owner = found.and_then(|token| token.owner.parse().ok());
    let (Some(token), Some(key), Some(principal)) = (found, known.tokens, owner) else {
        return (None, Proved { by_token: true, ..Proved::user(id) });
    };
    let password = BASE64.encode(key.hmac(id).0);
    // Both sides can make the salt: the password is random already.
    let iterations = MIN_SCRAM_ITERATIONS;
    let credential =
        ScramCredential::new(mechanism, password.as_bytes(), id.as_bytes(), iterations);
    (Some(credential), Proved { principal, by_token: true, expires: Some(token.expires) })
}
