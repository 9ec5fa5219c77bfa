//! The server side of a SASL exchange: each client message yields a reply and the next state.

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

/// A SASL mechanism that a listener can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    /// User name and password in one message.
    Plain,
    /// Both sides prove that they know the password.
    Scram(ScramMechanism),
    /// A bearer token from an identity provider.
    OAuth,
    /// A Kerberos ticket.
    Kerberos,
}

impl Mechanism {
    /// The mechanism with this name, if it is supported.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        match name {
            "PLAIN" => Some(Self::Plain),
            "OAUTHBEARER" => Some(Self::OAuth),
            "GSSAPI" => Some(Self::Kerberos),
            other => ScramMechanism::from_name(other).map(Self::Scram),
        }
    }

    /// The mechanism's name in the protocol.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
            Self::OAuth => "OAUTHBEARER",
            Self::Kerberos => "GSSAPI",
        }
    }
}

/// The broker state needed to authenticate a client.
pub(crate) struct Known<'a> {
    /// The listener's login modules for this mechanism.
    pub(crate) modules: &'a [JaasModule],
    /// This broker's Kerberos credentials, if the listener enables GSSAPI.
    pub(crate) kerberos: Option<&'a Kerberos>,
    /// The listener's identity provider. Without one, unsecured tokens are accepted.
    pub(crate) issuer: Option<&'a Issuer>,
    /// The cluster's SCRAM credentials and delegation tokens.
    pub(crate) image: &'a ClusterImage,
    /// Generates decoy credentials for unknown users.
    pub(crate) decoy: &'a ScramDecoy,
    /// Random bytes for this exchange.
    pub(crate) nonce: NonceBytes,
    /// The current time.
    pub(crate) now: WallTime,
    /// Derives delegation token HMACs, if delegation tokens are enabled.
    pub(crate) tokens: Option<&'a TokenKey>,
}

/// The result of a successful authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proved {
    pub(crate) principal: Principal,
    /// Whether the client used a delegation token, which cannot be used to create further tokens.
    pub(crate) by_token: bool,
    /// When the token expires.
    pub(crate) expires: Option<WallTime>,
}

impl Proved {
    fn user(name: &str) -> Self {
        Self { principal: Principal::user(name), by_token: false, expires: None }
    }
}

/// Why an authentication failed.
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
    /// Holds the cause, which appears only in the broker's log.
    #[error(
        "Authentication failed during authentication due to invalid credentials with SASL mechanism GSSAPI"
    )]
    Kerberos(String),
    #[error("{told}")]
    OAuth {
        /// The error message that was already sent to the client.
        told: String,
        error: OAuthError,
    },
}

impl Refused {
    /// The cause for the broker's log, which may be more detailed than the client's error message.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Plain(error) => error.to_string(),
            Self::Scram(_, error) => error.to_string(),
            Self::OAuth { error, .. } => error.to_string(),
            Self::Kerberos(error) => error.clone(),
        }
    }
}

/// The state of a SASL exchange between two messages.
#[derive(Debug)]
pub(crate) enum Exchange {
    /// Waiting for the client's first message.
    First(Mechanism),
    /// The client must prove that it knows the password.
    Proof(ScramMechanism, ScramChallenge, Proved),
    /// The client was sent the reason why its token was rejected, and must acknowledge it with an empty message.
    OAuthRefused(OAuthError),
    /// A GSSAPI exchange is in progress.
    Ticket(Conversation),
}

/// The result of processing one message.
#[derive(Debug)]
pub(crate) enum Step {
    /// Send these bytes and wait for the next message.
    Next(Exchange, Vec<u8>),
    /// Send these bytes; the client is authenticated.
    Done(Proved, Vec<u8>),
}

impl Exchange {
    /// The user name that the client claims, for logging a failure. Tokens and tickets have no name until they are
    /// verified.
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

    /// Processes one client message.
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
    let kerberos = kerberos
        .ok_or_else(|| Refused::Kerberos("this broker has no Kerberos credentials".into()))?;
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

/// Looks up a user's credential in the metadata.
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

/// The SCRAM credential of a delegation token, whose password is its base64-encoded HMAC. The client authenticates as
/// the token's owner.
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
    // The salt can be predictable, because the password is already random.
    let iterations = MIN_SCRAM_ITERATIONS;
    let credential =
        ScramCredential::new(mechanism, password.as_bytes(), id.as_bytes(), iterations);
    (Some(credential), Proved { principal, by_token: true, expires: Some(token.expires) })
}
