//! Client-side SASL authentication.

mod kerberos;

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_auth::{
    JaasError, JaasModule, OAuthMessage, PlainMessage, ScramClient, ScramError, ScramMechanism,
    ScramVerifier, unsecured_token,
};
use ottla_codec::Str;
use ottla_net::InvalidUrl;
use ottla_protocol::{SaslAuthenticateRequest, SaslHandshakeRequest};
use ottla_types::Secret;

use crate::connection::Connection;
use crate::error::{ClientError, Refusal};
use crate::tokens::{AccessTokens, Lookup, now};

pub use kerberos::KerberosLogin;

/// A SASL mechanism with the client's credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Login {
    /// PLAIN: the password itself is sent, so the connection should be encrypted.
    Plain {
        /// The user name.
        user: String,
        /// The password.
        password: Secret,
    },
    /// SCRAM: both sides prove that they know the password.
    Scram {
        /// SCRAM-SHA-256 or SCRAM-SHA-512.
        mechanism: ScramMechanism,
        /// The user name, or the id of a delegation token.
        user: String,
        /// The password, or the token's HMAC.
        password: Secret,
        /// Whether the credentials are a delegation token.
        is_token: bool,
    },
    /// OAUTHBEARER with an unsigned token, for tests.
    UnsecuredToken(JaasModule),
    /// GSSAPI: the client presents a Kerberos ticket.
    Kerberos(KerberosLogin),
    /// OAUTHBEARER with tokens from an identity provider.
    Tokens(AccessTokens),
}

/// An error in building a [`Login`] from `sasl.mechanism` and `sasl.jaas.config`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LoginError {
    /// The JAAS configuration is malformed.
    #[error("failed to parse sasl.jaas.config: {0}")]
    Jaas(#[from] JaasError),
    /// An option is missing.
    #[error("sasl.jaas.config is missing {0}")]
    Missing(&'static str),
    /// The mechanism is unknown, or not supported by this client.
    #[error(
        "sasl.mechanism {0} is not supported; use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI"
    )]
    Mechanism(String),
    /// An OAUTHBEARER setting is missing.
    #[error("OAUTHBEARER requires {0}, which is not set")]
    NotSet(&'static str),
    /// A setting is not a valid number.
    #[error("{0} is not a valid number")]
    Number(&'static str),
    /// The identity provider's URL is invalid.
    #[error(transparent)]
    Url(#[from] InvalidUrl),
    /// The TLS settings for the identity provider are invalid.
    #[error("invalid TLS settings in sasl.jaas.config: {0}")]
    Provider(String),
    /// A setting has a value that this client does not support.
    #[error("{key} is {value}, which is not supported")]
    Unsupported {
        /// The setting's key.
        key: &'static str,
        /// The setting's value.
        value: String,
    },
}

impl Login {
    /// Parses Kafka's `sasl.mechanism` and `sasl.jaas.config`.
    ///
    /// # Errors
    /// Fails if the mechanism is unknown, or the JAAS configuration is malformed or incomplete.
    pub fn from_jaas(mechanism: &str, jaas: &str) -> Result<Self, LoginError> {
        Self::read(mechanism, jaas, None)
    }

    /// `service` is `sasl.kerberos.service.name`.
    fn read(mechanism: &str, jaas: &str, service: Option<&str>) -> Result<Self, LoginError> {
        let module = JaasModule::parse_all(jaas)?.swap_remove(0);
        let option = |name: &'static str| module.option(name).ok_or(LoginError::Missing(name));
        let user = || Ok::<_, LoginError>(option("username")?.expose().to_owned());
        if let Some(mechanism) = ScramMechanism::from_name(mechanism) {
            let is_token = module.option("tokenauth").is_some_and(|text| text.expose() == "true");
            let password = option("password")?.clone();
            return Ok(Self::Scram { mechanism, user: user()?, password, is_token });
        }
        match mechanism {
            "PLAIN" => Ok(Self::Plain { user: user()?, password: option("password")?.clone() }),
            "OAUTHBEARER" => Ok(Self::UnsecuredToken(module)),
            "GSSAPI" => KerberosLogin::from_module(&module, service).map(Self::Kerberos).ok_or(
                LoginError::Missing("serviceName, and sasl.kerberos.service.name is not set"),
            ),
            other => Err(LoginError::Mechanism(other.to_owned())),
        }
    }

    /// Like [`Self::from_jaas`], but also reads the related settings of Kafka clients: `sasl.oauthbearer.*`,
    /// `sasl.login.*` and `sasl.kerberos.service.name`. `setting` must return only non-blank values.
    ///
    /// # Errors
    /// See [`Self::from_jaas`]. Also fails if one of these settings is invalid.
    pub fn from_settings<'a>(
        mechanism: &str,
        jaas: &str,
        setting: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Result<Self, LoginError> {
        match Self::read(mechanism, jaas, setting("sasl.kerberos.service.name"))? {
            Self::UnsecuredToken(module) if asks_provider(setting)? => {
                Ok(Self::Tokens(AccessTokens::new(&module, setting)?))
            }
            login => Ok(login),
        }
    }

    /// Name of the mechanism.
    pub fn mechanism(&self) -> &'static str {
        match self {
            Self::Plain { .. } => "PLAIN",
            Self::Scram { mechanism, .. } => mechanism.name(),
            Self::UnsecuredToken(_) | Self::Tokens(_) => "OAUTHBEARER",
            Self::Kerberos(_) => "GSSAPI",
        }
    }
}

/// Whether tokens come from an identity provider: true if its URL or Kafka's login callback handler class is
/// configured.
fn asks_provider(setting: Lookup<'_, '_>) -> Result<bool, LoginError> {
    let class_of = |key: &'static str| setting(key).map(|class| (key, class));
    let unsupported =
        |(key, value): (_, &str)| LoginError::Unsupported { key, value: value.to_owned() };
    let own = |class: &str| {
        let inner = class.strip_prefix("org.apache.kafka.common.security.oauthbearer.")?;
        inner.rsplit('.').next().map(str::to_owned)
    };
    let handler = class_of("sasl.login.callback.handler.class");
    let asks = match handler.map(|found| (found, own(found.1))) {
        None => setting("sasl.oauthbearer.token.endpoint.url").is_some(),
        Some((_, Some(class))) if class == "OAuthBearerLoginCallbackHandler" => true,
        Some((_, Some(class))) if class == "OAuthBearerUnsecuredLoginCallbackHandler" => false,
        Some((found, _)) => return Err(unsupported(found)),
    };
    const RETRIEVERS: [&str; 4] = [
        "DefaultJwtRetriever",
        "ClientCredentialsJwtRetriever",
        "FileJwtRetriever",
        "JwtBearerJwtRetriever",
    ];
    let is_known = |class: &str| own(class).is_some_and(|own| RETRIEVERS.contains(&&*own));
    let retriever = class_of("sasl.oauthbearer.jwt.retriever.class");
    let unknown = retriever.filter(|(_, class)| !is_known(class));
    match unknown.filter(|_| asks) {
        Some(found) => Err(unsupported(found)),
        None => Ok(asks),
    }
}

/// The state of the SASL exchange between two broker responses.
enum Exchange {
    /// The last message was sent; the broker's response ends the exchange.
    Sent,
    Scram(ScramClient),
    Verify(ScramVerifier),
    Ticket(Box<kerberos::Conversation>),
}

/// Authenticates a new connection; returns the session lifetime, if the broker limits it.
pub(crate) async fn log_in(
    connection: &Connection,
    login: &Login,
) -> Result<Option<Duration>, ClientError> {
    let failed = |reason: String| ClientError::Login { peer: connection.address().clone(), reason };
    // Build the first message before the handshake, because an identity provider may take longer than the broker waits
    // for the next message.
    let (mut message, mut exchange) =
        begin(login, &connection.address().host.to_string()).await.map_err(failed)?;
    let what = || format!("authentication with {}", connection.address());
    let mechanism = Str::from_static(login.mechanism());
    let answer = connection.send(&SaslHandshakeRequest { mechanism }).await?;
    let offered = || {
        let names: Vec<&str> = answer.mechanisms.iter().map(|name| &**name).collect();
        format!("{}: the broker supports {}, not {}", what(), names.join(", "), login.mechanism())
    };
    Refusal::check(answer.error_code, None, offered)?;
    loop {
        let request = SaslAuthenticateRequest { auth_bytes: message.into() };
        let answer = connection.send(&request).await?;
        Refusal::check(answer.error_code, answer.error_message.as_deref(), what)?;
        let life = u64::try_from(answer.session_lifetime_ms).ok().filter(|time| 0 < *time);
        let life = life.map(Duration::from_millis);
        let wrong = |error: ScramError| failed(error.to_string());
        match exchange {
            Exchange::Sent if answer.auth_bytes.is_empty() => return Ok(life),
            // The broker has sent its reason for rejecting the token, and expects an acknowledgement.
            Exchange::Sent => (message, exchange) = (vec![1], Exchange::Sent),
            Exchange::Verify(verifier) => {
                verifier.verify(&answer.auth_bytes).map_err(wrong)?;
                return Ok(life);
            }
            Exchange::Ticket(conversation) => {
                let next = conversation.answer(answer.auth_bytes.to_vec()).await;
                let (next, conversation) = next.map_err(failed)?;
                let next_state = |conversation| Exchange::Ticket(Box::new(conversation));
                (message, exchange) = (next, conversation.map_or(Exchange::Sent, next_state));
            }
            Exchange::Scram(client) => {
                let (next, verifier) = client.answer(&answer.auth_bytes).map_err(wrong)?;
                (message, exchange) = (next, Exchange::Verify(verifier));
            }
        }
    }
}

/// Builds the first SASL message for the broker at `host`, or returns the reason for the failure.
async fn begin(login: &Login, host: &str) -> Result<(Vec<u8>, Exchange), String> {
    Ok(match login {
        Login::Plain { user, password } => {
            (PlainMessage::new(user, password.clone()).to_bytes(), Exchange::Sent)
        }
        Login::Scram { mechanism, user, password, is_token } => {
            let nonce = ottla_sys::random_bytes();
            let (message, client) =
                ScramClient::start(*mechanism, user, password.clone(), *is_token, &nonce);
            (message, Exchange::Scram(client))
        }
        Login::UnsecuredToken(module) => {
            let token = unsecured_token(module, now());
            let message = token.and_then(|token| OAuthMessage::new(token, BTreeMap::new()));
            (message.map_err(|error| error.to_string())?.to_bytes(), Exchange::Sent)
        }
        Login::Tokens(tokens) => {
            let message = tokens.message().await.map_err(|error| error.to_string())?;
            (message, Exchange::Sent)
        }
        Login::Kerberos(login) => {
            let started = kerberos::Conversation::start(login, host).await;
            let (message, conversation) = started.map_err(|error| error.to_string())?;
            (message, Exchange::Ticket(Box::new(conversation)))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_kafkas_clients_are_read() {
        let plain = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                     username=\"alice\" password=\"a;b\";";
        let login = Login::from_jaas("PLAIN", plain).unwrap();
        assert_eq!(login, Login::Plain { user: "alice".into(), password: "a;b".into() });
        let scram = plain.replace("required", "required tokenauth=true");
        let login = Login::from_jaas("SCRAM-SHA-512", &scram).unwrap();
        assert!(matches!(login, Login::Scram { is_token: true, .. }), "{login:?}");
        assert!(!format!("{login:?}").contains("a;b"));
    }

    #[test]
    fn what_is_missing_is_named() {
        let error = |mechanism: &str, jaas: &str| {
            Login::from_jaas(mechanism, jaas).unwrap_err().to_string()
        };
        assert_eq!(
            error("PLAIN", "x required username=\"a\";"),
            "sasl.jaas.config is missing password"
        );
        assert!(error("X-509", "x required;").starts_with("sasl.mechanism X-509 is not supported"));
    }

    #[test]
    fn tokens_come_from_a_provider_where_kafkas_clients_have_one() {
        let login = |settings: &[(&str, &'static str)]| {
            let setting =
                |name: &str| settings.iter().find(|(known, _)| *known == name).map(|(_, to)| *to);
            let jaas = "x required clientId=\"a\" clientSecret=\"b\";";
            Login::from_settings("OAUTHBEARER", jaas, &setting)
        };
        let url = ("sasl.oauthbearer.token.endpoint.url", "https://login/token");
        let handler = "sasl.login.callback.handler.class";
        let own = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler";
        let old =
            "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerLoginCallbackHandler";
        assert!(matches!(login(&[]), Ok(Login::UnsecuredToken(_))));
        for settings in [&[url][..], &[url, (handler, own)], &[url, (handler, old)]] {
            assert!(matches!(login(settings), Ok(Login::Tokens(_))), "{settings:?}");
        }
        assert!(matches!(login(&[(handler, own)]), Err(LoginError::NotSet(_))));
        for more in [
            (handler, "com.example.Login"),
            ("sasl.oauthbearer.jwt.retriever.class", "com.example.Retriever"),
        ] {
            let error = login(&[url, more]).unwrap_err().to_string();
            assert_eq!(error, format!("{} is {}, which is not supported", more.0, more.1));
        }
    }
}
