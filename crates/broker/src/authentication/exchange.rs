//! The server side of a SASL exchange: each client message yields a reply and the next state.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_auth::{
    JaasModule, MIN_SCRAM_ITERATIONS, NonceBytes, OAuthError, OAuthMessage, OAuthToken, PlainError,
    PlainMessage, Principal, ScramChallenge, ScramCredential, ScramDecoy, ScramError,
    ScramMechanism, ScramServer, UnsecuredTokens,
};
use ottla_metadata::{ClusterImage, TokenKey};
use ottla_types::{Secret, WallTime};

use super::Issuer;
use super::kerberos::{GssapiState, GssapiStep, KerberosAcceptor};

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
pub(crate) struct ExchangeContext<'a> {
    /// The listener's login modules for this mechanism.
    pub(crate) modules: &'a [JaasModule],
    /// This broker's Kerberos credentials, if the listener enables GSSAPI.
    pub(crate) kerberos: Option<&'a KerberosAcceptor>,
    /// The listener's identity provider. Without one, unsecured tokens are accepted.
    pub(crate) issuer: Option<&'a Issuer>,
    /// The cluster's SCRAM credentials and delegation tokens.
    pub(crate) image: &'a ClusterImage,
    /// Generates fake SCRAM credentials for unknown users, so that the exchange does not reveal which users exist.
    pub(crate) decoy: &'a ScramDecoy,
    /// Random bytes for this exchange.
    pub(crate) nonce: NonceBytes,
    pub(crate) now: WallTime,
    /// Derives delegation token HMACs, if delegation tokens are enabled.
    pub(crate) tokens: Option<&'a TokenKey>,
}

/// The result of a successful authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuthenticatedUser {
    pub(crate) principal: Principal,
    /// Whether the client used a delegation token, which cannot be used to create further tokens.
    pub(crate) by_token: bool,
    /// When the OAuth or delegation token expires, if the client used one.
    pub(crate) expires: Option<WallTime>,
}

impl AuthenticatedUser {
    fn user(name: &str) -> Self {
        Self { principal: Principal::user(name), by_token: false, expires: None }
    }
}

/// Why an authentication failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum SaslError {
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
    /// GSSAPI authentication failed. Holds the cause, which appears only in the broker's log.
    #[error(
        "Authentication failed during authentication due to invalid credentials with SASL mechanism GSSAPI"
    )]
    Kerberos(String),
    #[error("{client_message}")]
    OAuth {
        /// The error message that was already sent to the client.
        client_message: String,
        error: OAuthError,
    },
}

impl SaslError {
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
pub(crate) enum SaslExchange {
    /// Waiting for the client's first message.
    First(Mechanism),
    /// The client must prove that it knows the password.
    ScramProof(ScramMechanism, ScramChallenge, AuthenticatedUser),
    /// The client was sent the reason why its token was rejected, and must acknowledge it with an empty message.
    OAuthRejected(OAuthError),
    Gssapi(GssapiState),
}

/// The result of processing one message.
#[derive(Debug)]
pub(crate) enum ExchangeStep {
    /// Send these bytes and wait for the next message.
    Next(SaslExchange, Vec<u8>),
    /// Send these bytes; the client is authenticated.
    Done(AuthenticatedUser, Vec<u8>),
}

impl SaslExchange {
    /// The user name that the client claims, for logging a failure. Tokens and tickets have no name until they are
    /// verified.
    pub(crate) fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match self {
            Self::First(Mechanism::Plain) => Some(PlainMessage::parse(message).ok()?.user.clone()),
            Self::First(Mechanism::Scram(mechanism)) => {
                Some(ScramServer::start(*mechanism, message).ok()?.user().to_owned())
            }
            Self::ScramProof(_, _, authenticated) => {
                Some(authenticated.principal.name().to_owned())
            }
            Self::First(_) | Self::OAuthRejected(_) | Self::Gssapi(_) => None,
        }
    }

    /// Processes one client message.
    pub(crate) fn step(
        self,
        message: &[u8],
        context: &ExchangeContext<'_>,
    ) -> Result<ExchangeStep, SaslError> {
        match self {
            Self::First(Mechanism::Plain) => {
                let message = PlainMessage::parse(message).map_err(SaslError::Plain)?;
                let jaas_option = format!("user_{}", message.user);
                let password =
                    context.modules.iter().find_map(|module| module.option(&jaas_option));
                message.check(password).map_err(SaslError::Plain)?;
                Ok(ExchangeStep::Done(AuthenticatedUser::user(&message.user), Vec::new()))
            }
            Self::First(Mechanism::Scram(mechanism)) => {
                scram_first_step(mechanism, message, context)
                    .map_err(|error| SaslError::Scram(mechanism, error))
            }
            Self::ScramProof(mechanism, challenge, authenticated) => {
                let response = challenge.finish(message);
                let response = response.map_err(|error| SaslError::Scram(mechanism, error))?;
                Ok(ExchangeStep::Done(authenticated, response))
            }
            Self::First(Mechanism::OAuth) => match verify_oauth_token(message, context) {
                Ok(authenticated) => Ok(ExchangeStep::Done(authenticated, Vec::new())),
                Err(error) => match error.answer() {
                    Some(response) => Ok(ExchangeStep::Next(Self::OAuthRejected(error), response)),
                    None => Err(SaslError::OAuth { client_message: error.to_string(), error }),
                },
            },
            Self::First(Mechanism::Kerberos) => kerberos_step(GssapiState::new(), message, context),
            Self::Gssapi(conversation) => kerberos_step(conversation, message, context),
            Self::OAuthRejected(error) => {
                let client_message =
                    error.answer().and_then(|response| String::from_utf8(response).ok());
                Err(SaslError::OAuth {
                    client_message: client_message.unwrap_or_else(|| error.to_string()),
                    error,
                })
            }
        }
    }
}

fn kerberos_step(
    conversation: GssapiState,
    message: &[u8],
    context: &ExchangeContext<'_>,
) -> Result<ExchangeStep, SaslError> {
    let kerberos = context.kerberos;
    let kerberos = kerberos
        .ok_or_else(|| SaslError::Kerberos("this broker has no Kerberos credentials".into()))?;
    Ok(match conversation.step(message, kerberos).map_err(SaslError::Kerberos)? {
        GssapiStep::Next(next, response) => {
            ExchangeStep::Next(SaslExchange::Gssapi(next), response)
        }
        GssapiStep::Authenticated(name) => {
            ExchangeStep::Done(AuthenticatedUser::user(&name), Vec::new())
        }
    })
}

fn scram_first_step(
    mechanism: ScramMechanism,
    message: &[u8],
    context: &ExchangeContext<'_>,
) -> Result<ExchangeStep, ScramError> {
    let server = ScramServer::start(mechanism, message)?;
    let (credential, authenticated) = match server.is_by_token() {
        true => token_credential(mechanism, server.user(), context),
        false => {
            let credential = stored_credential(mechanism, server.user(), context.image);
            (credential, AuthenticatedUser::user(server.user()))
        }
    };
    let (response, challenge) = server.challenge(credential, context.decoy, &context.nonce)?;
    Ok(ExchangeStep::Next(SaslExchange::ScramProof(mechanism, challenge, authenticated), response))
}

/// Looks up a user's credential in the metadata.
pub(super) fn stored_credential(
    mechanism: ScramMechanism,
    user: &str,
    image: &ClusterImage,
) -> Option<ScramCredential> {
    image.scram_credentials().get(&(mechanism.into(), user.to_owned()))?.for_authentication()
}

fn verify_oauth_token(
    message: &[u8],
    context: &ExchangeContext<'_>,
) -> Result<AuthenticatedUser, OAuthError> {
    let message = OAuthMessage::parse(message)?;
    let token = check_bearer_token(&message.token, context.issuer, context.modules, context.now)?;
    message.check_user(&token)?;
    Ok(AuthenticatedUser { expires: Some(token.expires), ..AuthenticatedUser::user(&token.user) })
}

/// Checks a token with the listener's identity provider or, without one, as an unsecured token.
pub(super) fn check_bearer_token(
    token: &Secret,
    issuer: Option<&Issuer>,
    modules: &[JaasModule],
    now: WallTime,
) -> Result<OAuthToken, OAuthError> {
    match (issuer, modules.first()) {
        (Some(issuer), _) => issuer.validate_token(token.expose(), now),
        (None, Some(module)) => UnsecuredTokens::from_module(module)?.check(token.expose(), now),
        (None, None) => UnsecuredTokens::default().check(token.expose(), now),
    }
}

/// The SCRAM credential of a delegation token, whose password is its base64-encoded HMAC. The client authenticates as
/// the token's owner.
fn token_credential(
    mechanism: ScramMechanism,
    id: &str,
    context: &ExchangeContext<'_>,
) -> (Option<ScramCredential>, AuthenticatedUser) {
    let found =
        context.image.delegation_tokens().get(id).filter(|token| !token.is_expired(context.now));
    let owner = found.and_then(|token| token.owner.parse().ok());
    let (Some(token), Some(key), Some(principal)) = (found, context.tokens, owner) else {
        return (None, AuthenticatedUser { by_token: true, ..AuthenticatedUser::user(id) });
    };
    let password = BASE64.encode(key.hmac(id).0);
    // The salt can be predictable, because the password is already random.
    let iterations = MIN_SCRAM_ITERATIONS;
    let credential =
        ScramCredential::new(mechanism, password.as_bytes(), id.as_bytes(), iterations);
    (
        Some(credential),
        AuthenticatedUser { principal, by_token: true, expires: Some(token.expires) },
    )
}
