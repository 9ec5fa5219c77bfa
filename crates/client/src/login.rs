//! Client-side SASL authentication.

mod kerberos;
#[cfg(feature = "msk-iam")]
mod msk_iam;

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_auth::{
    JaasError, JaasModule, OAuthMessage, PlainMessage, ScramClient, ScramError, ScramMechanism,
    ScramVerifier, unsecured_token,
};
use ottla_codec::Str;
use ottla_net::InvalidUrl;
use ottla_protocol::{SaslAuthenticateRequest, SaslHandshakeRequest};
use ottla_types::{ErrorCode, Secret};

use crate::connection::Connection;
use crate::error::{BrokerError, ClientError};
use crate::tokens::{AccessTokens, SettingLookup, now};

pub use kerberos::KerberosLogin;
#[cfg(feature = "msk-iam")]
pub use msk_iam::MskIamLogin;

const MSK_IAM_MECHANISM: &str = "AWS_MSK_IAM";
const LOGIN_HANDLER_KEY: &str = "sasl.login.callback.handler.class";
const CLIENT_HANDLER_KEY: &str = "sasl.client.callback.handler.class";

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
    /// AWS_MSK_IAM or OAUTHBEARER, with a request that is signed with AWS credentials.
    #[cfg(feature = "msk-iam")]
    MskIam(MskIamLogin),
}

/// The SASL mechanism that carries IAM authentication with Amazon MSK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MskIamMechanism {
    Native,
    OAuthBearer,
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
        "sasl.mechanism {0} is not supported; use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, GSSAPI or \
         AWS_MSK_IAM"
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
    /// The settings require TLS or OpenSSL, but this crate was built without its feature `tls`.
    #[error("{0} requires building ottla-client with its feature `tls`")]
    TlsDisabled(&'static str),
    /// The settings of IAM authentication with Amazon MSK are invalid or not supported.
    #[error("cannot use sasl.jaas.config for IAM authentication: {0}")]
    MskIam(String),
    /// The settings select IAM authentication, but this crate was built without its feature `msk-iam`.
    #[error("IAM authentication requires building ottla-client with its feature `msk-iam`")]
    MskIamDisabled,
}

impl Login {
    /// Parses Kafka's `sasl.mechanism` and `sasl.jaas.config`.
    ///
    /// # Errors
    /// Fails if the mechanism is unknown, or the JAAS configuration is malformed or incomplete.
    pub fn from_jaas(mechanism: &str, jaas: &str) -> Result<Self, LoginError> {
        Self::parse(mechanism, jaas, None)
    }

    /// Parses the first login module in `jaas`. `service` is the value of `sasl.kerberos.service.name`.
    fn parse(mechanism: &str, jaas: &str, service: Option<&str>) -> Result<Self, LoginError> {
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
            MSK_IAM_MECHANISM => Self::msk_iam(MskIamMechanism::Native, &module),
            other => Err(LoginError::Mechanism(other.to_owned())),
        }
    }

    #[cfg(feature = "msk-iam")]
    fn msk_iam(mechanism: MskIamMechanism, module: &JaasModule) -> Result<Self, LoginError> {
        MskIamLogin::new(mechanism, module).map(Self::MskIam)
    }

    #[cfg(not(feature = "msk-iam"))]
    fn msk_iam(_: MskIamMechanism, _: &JaasModule) -> Result<Self, LoginError> {
        Err(LoginError::MskIamDisabled)
    }

    /// Like [`Self::from_jaas`], but also reads `sasl.oauthbearer.*`, `sasl.login.*`, `sasl.kerberos.service.name`
    /// and, for Amazon MSK, `sasl.client.callback.handler.class`. `setting` looks up a client property by name, and
    /// must return `None` for a blank value.
    ///
    /// # Errors
    /// See [`Self::from_jaas`]. Also fails if one of these settings is invalid.
    pub fn from_settings<'a>(
        mechanism: &str,
        jaas: &str,
        setting: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Result<Self, LoginError> {
        if mechanism == MSK_IAM_MECHANISM {
            check_client_handler(setting, "software.amazon.msk.auth.iam.IAMClientCallbackHandler")?;
        }

        match Self::parse(mechanism, jaas, setting("sasl.kerberos.service.name"))? {
            Self::UnsecuredToken(module) if uses_msk_iam_tokens(setting)? => {
                Self::msk_iam(MskIamMechanism::OAuthBearer, &module)
            }
            Self::UnsecuredToken(module) if uses_identity_provider(setting)? => {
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
            #[cfg(feature = "msk-iam")]
            Self::MskIam(login) => login.mechanism(),
        }
    }

    /// Whether this login uses the process's environment variables, its Kerberos credentials, or a file that the
    /// settings name. The system's trust store does not count.
    ///
    /// A server that takes client settings from its users should check this before it connects, or they could
    /// authenticate with the server's own credentials. [`Self::from_settings`] may already have read the files of an
    /// OAUTHBEARER login, but has sent nothing.
    pub fn reads_environment_or_files(&self) -> bool {
        match self {
            Self::Plain { .. } | Self::Scram { .. } | Self::UnsecuredToken(_) => false,
            Self::Kerberos(_) => true,
            Self::Tokens(tokens) => tokens.reads_files(),
            #[cfg(feature = "msk-iam")]
            Self::MskIam(login) => login.reads_environment(),
        }
    }
}

/// Whether OAUTHBEARER tokens are signed with AWS credentials.
fn uses_msk_iam_tokens(setting: SettingLookup<'_, '_>) -> Result<bool, LoginError> {
    const HANDLER: &str = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";

    match setting(LOGIN_HANDLER_KEY) {
        Some(HANDLER) => check_client_handler(setting, HANDLER).map(|()| true),
        // Otherwise the client would send an unsigned token.
        None if setting(CLIENT_HANDLER_KEY) == Some(HANDLER) => {
            Err(LoginError::NotSet(LOGIN_HANDLER_KEY))
        }
        _ => Ok(false),
    }
}

/// Fails if a client callback handler other than `expected` is configured, since it might supply other credentials.
fn check_client_handler(setting: SettingLookup<'_, '_>, expected: &str) -> Result<(), LoginError> {
    match setting(CLIENT_HANDLER_KEY) {
        Some(class) if class != expected => {
            Err(LoginError::Unsupported { key: CLIENT_HANDLER_KEY, value: class.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Whether OAUTHBEARER tokens come from an identity provider. If `sasl.login.callback.handler.class` is set, the result
/// depends on that class. Otherwise, it is true if a token endpoint URL is configured.
fn uses_identity_provider(setting: SettingLookup<'_, '_>) -> Result<bool, LoginError> {
    let uses_provider = match setting(LOGIN_HANDLER_KEY) {
        None => setting("sasl.oauthbearer.token.endpoint.url").is_some(),
        Some(class) => match kafka_oauth_class_name(class) {
            Some("OAuthBearerLoginCallbackHandler") => true,
            Some("OAuthBearerUnsecuredLoginCallbackHandler") => false,
            _ => {
                return Err(LoginError::Unsupported {
                    key: LOGIN_HANDLER_KEY,
                    value: class.to_owned(),
                });
            }
        },
    };

    if uses_provider {
        check_jwt_retriever(setting)?;
    }
    Ok(uses_provider)
}

/// Fails if a retriever class other than Kafka's own is configured.
fn check_jwt_retriever(setting: SettingLookup<'_, '_>) -> Result<(), LoginError> {
    const KEY: &str = "sasl.oauthbearer.jwt.retriever.class";
    const RETRIEVERS: [&str; 4] = [
        "DefaultJwtRetriever",
        "ClientCredentialsJwtRetriever",
        "FileJwtRetriever",
        "JwtBearerJwtRetriever",
    ];

    let Some(class) = setting(KEY) else { return Ok(()) };
    match kafka_oauth_class_name(class) {
        Some(name) if RETRIEVERS.contains(&name) => Ok(()),
        _ => Err(LoginError::Unsupported { key: KEY, value: class.to_owned() }),
    }
}

/// The simple name of a class in or below Kafka's `oauthbearer` package; `None` for any other class.
fn kafka_oauth_class_name(class: &str) -> Option<&str> {
    let inner = class.strip_prefix("org.apache.kafka.common.security.oauthbearer.")?;
    inner.rsplit('.').next()
}

/// The state of the SASL exchange between two broker responses.
enum SaslState {
    /// The last message was sent; the broker's response ends the exchange.
    AwaitingResult,
    Scram(ScramClient),
    ScramFinal(ScramVerifier),
    Gssapi(Box<kerberos::GssapiExchange>),
    /// The AWS_MSK_IAM message was sent. Unlike in other mechanisms, success is a non-empty response.
    #[cfg(feature = "msk-iam")]
    MskIam,
}

/// Authenticates a new connection; returns the session lifetime, if the broker limits it.
pub(crate) async fn authenticate(
    connection: &Connection,
    login: &Login,
) -> Result<Option<Duration>, ClientError> {
    let failed = |reason: String| ClientError::Login { peer: connection.address().clone(), reason };
    // Build the first message before the SASL handshake: fetching a token or ticket can be slow, and the broker might
    // close the connection if it had to wait for that after the handshake.
    let (mut message, mut state) =
        initial_message(login, &connection.address().host.to_string()).await.map_err(failed)?;

    let what = || format!("authentication with {}", connection.address());
    negotiate_mechanism(connection, login, what).await?;

    loop {
        let request = SaslAuthenticateRequest { auth_bytes: message.into() };
        let response = connection.send(&request).await?;
        BrokerError::check(response.error_code, response.error_message.as_deref(), what)?;

        let lifetime = u64::try_from(response.session_lifetime_ms).ok().filter(|time| *time > 0);
        let lifetime = lifetime.map(Duration::from_millis);
        let scram_failed = |error: ScramError| failed(error.to_string());
        match state {
            SaslState::AwaitingResult if response.auth_bytes.is_empty() => return Ok(lifetime),
            // A non-empty response is an OAUTHBEARER error, which the client acknowledges with 0x01 (RFC 7628).
            SaslState::AwaitingResult => {
                message = vec![1];
                state = SaslState::AwaitingResult;
            }
            SaslState::Scram(client) => {
                let (next, verifier) = client.answer(&response.auth_bytes).map_err(scram_failed)?;
                message = next;
                state = SaslState::ScramFinal(verifier);
            }
            SaslState::ScramFinal(verifier) => {
                verifier.verify(&response.auth_bytes).map_err(scram_failed)?;
                return Ok(lifetime);
            }
            #[cfg(feature = "msk-iam")]
            SaslState::MskIam => {
                msk_iam::check_response(&response.auth_bytes).map_err(failed)?;
                return Ok(lifetime);
            }
            SaslState::Gssapi(gssapi) => {
                let step = gssapi.respond(response.auth_bytes.to_vec()).await;
                let (next, unfinished) = step.map_err(failed)?;
                message = next;
                state = match unfinished {
                    Some(gssapi) => SaslState::Gssapi(Box::new(gssapi)),
                    None => SaslState::AwaitingResult,
                };
            }
        }
    }
}

/// Sends SaslHandshake. `what` names the operation in errors.
async fn negotiate_mechanism(
    connection: &Connection,
    login: &Login,
    what: impl Fn() -> String,
) -> Result<(), ClientError> {
    let mechanism = Str::from_static(login.mechanism());
    let response = connection.send(&SaslHandshakeRequest { mechanism }).await?;

    let describe_mechanisms = || {
        // Only a listener without SASL rejects the first handshake of a connection in this way.
        if response.error_code == ErrorCode::IllegalSaslState.code()
            && response.mechanisms.is_empty()
        {
            return format!("{}: the listener does not use SASL, but this client does", what());
        }

        let names: Vec<&str> = response.mechanisms.iter().map(|name| &**name).collect();
        format!("{}: the broker supports {}, not {}", what(), names.join(", "), login.mechanism())
    };
    BrokerError::check(response.error_code, None, describe_mechanisms)?;
    Ok(())
}

/// Builds the first SASL message for the broker at `host`, or returns the reason for the failure.
async fn initial_message(login: &Login, host: &str) -> Result<(Vec<u8>, SaslState), String> {
    Ok(match login {
        Login::Plain { user, password } => {
            (PlainMessage::new(user, password.clone()).to_bytes(), SaslState::AwaitingResult)
        }
        Login::Scram { mechanism, user, password, is_token } => {
            let nonce = ottla_sys::random_bytes();
            let (message, client) =
                ScramClient::start(*mechanism, user, password.clone(), *is_token, &nonce);
            (message, SaslState::Scram(client))
        }
        Login::UnsecuredToken(module) => {
            let token = unsecured_token(module, now());
            let message = token.and_then(|token| OAuthMessage::new(token, BTreeMap::new()));
            (message.map_err(|error| error.to_string())?.to_bytes(), SaslState::AwaitingResult)
        }
        Login::Tokens(tokens) => {
            let message = tokens.initial_sasl_message().await.map_err(|error| error.to_string())?;
            (message, SaslState::AwaitingResult)
        }
        Login::Kerberos(login) => {
            let started = kerberos::GssapiExchange::start(login, host).await;
            let (message, gssapi) = started.map_err(|error| error.to_string())?;
            (message, SaslState::Gssapi(Box::new(gssapi)))
        }
        #[cfg(feature = "msk-iam")]
        Login::MskIam(login) => {
            let state = match login.mechanism() {
                MSK_IAM_MECHANISM => SaslState::MskIam,
                _ => SaslState::AwaitingResult,
            };
            (login.initial_message(host)?, state)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kafka_jaas_config_lines() {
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
    fn error_names_the_missing_option_or_mechanism() {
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
    #[cfg(not(feature = "msk-iam"))]
    fn iam_without_its_feature_is_rejected() {
        assert_eq!(Login::from_jaas("AWS_MSK_IAM", "x required;"), Err(LoginError::MskIamDisabled));
    }

    #[test]
    fn login_reports_whether_it_reads_environment_or_files() {
        let client = "clientId=a clientSecret=b";
        let with_store = format!("{client} ssl.keystore.location=store");
        for (mechanism, options, url, expected) in [
            ("PLAIN", "username=a password=b", None, false),
            ("GSSAPI", "serviceName=kafka", None, true),
            ("OAUTHBEARER", client, Some("http://localhost/token"), false),
            ("OAUTHBEARER", &with_store, Some("http://localhost/token"), true),
            ("OAUTHBEARER", "", Some("file:///token"), true),
        ] {
            let setting = |name: &str| match name {
                "sasl.oauthbearer.token.endpoint.url" => url,
                _ => None,
            };
            let login =
                Login::from_settings(mechanism, &format!("x required {options};"), &setting);
            assert_eq!(login.unwrap().reads_environment_or_files(), expected, "{options} {url:?}");
        }
    }

    #[test]
    #[cfg(feature = "tls")]
    fn identity_provider_is_selected_as_in_kafka_clients() {
        let login = |settings: &[(&str, &'static str)]| {
            let setting =
                |name: &str| settings.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
            let jaas = "x required clientId=\"a\" clientSecret=\"b\";";
            Login::from_settings("OAUTHBEARER", jaas, &setting)
        };
        let url = ("sasl.oauthbearer.token.endpoint.url", "https://login/token");
        let handler = "sasl.login.callback.handler.class";
        let current_class =
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler";
        let legacy_class =
            "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerLoginCallbackHandler";
        assert!(matches!(login(&[]), Ok(Login::UnsecuredToken(_))));
        for settings in
            [&[url][..], &[url, (handler, current_class)], &[url, (handler, legacy_class)]]
        {
            assert!(matches!(login(settings), Ok(Login::Tokens(_))), "{settings:?}");
        }
        assert!(matches!(login(&[(handler, current_class)]), Err(LoginError::NotSet(_))));
        for extra in [
            (handler, "com.example.Login"),
            ("sasl.oauthbearer.jwt.retriever.class", "com.example.Retriever"),
        ] {
            let error = login(&[url, extra]).unwrap_err().to_string();
            assert_eq!(error, format!("{} is {}, which is not supported", extra.0, extra.1));
        }
    }
}
