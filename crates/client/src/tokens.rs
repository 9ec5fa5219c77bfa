//! OAUTHBEARER tokens from an identity provider: requested with the client's credentials, or read from a file.
//!
//! One token is cached for all connections and refreshed before it expires, on the same schedule as in Kafka's clients.
//! Any provider URL is accepted, because the settings come from the operator's own file. Kafka's clients require an
//! allowlist in a system property, since their settings may come from untrusted sources such as connector configs.

mod credentials;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ottla_auth::{
    JaasModule, LoginRetry, OAuthError, OAuthMessage, TokenLifetime, TokenRenewal, granted_token,
    parse_token_error,
};
use ottla_net::{Endpoint, FetchError};
use ottla_types::{Secret, WallTime};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::credentials::ProviderCredentials;
use crate::login::LoginError;
#[cfg(feature = "tls")]
use crate::security::tls::{CRL_FETCH_KEY, parse_crl_fetch_flag};
use crate::security::{certificate_hint, identity_provider_with_crls};

/// A token source with its cached token. Clones share both.
#[derive(Clone)]
pub struct AccessTokens(Arc<TokenSource>);

struct TokenSource {
    endpoint: Endpoint,
    /// `None` if the token is read from a file.
    credentials: Option<ProviderCredentials>,
    extensions: BTreeMap<String, String>,
    renewal: TokenRenewal,
    retry: LoginRetry,
    /// Whether the settings name a file: a token, an assertion, a key or a TLS store.
    reads_files: bool,
    cached: Mutex<CachedToken>,
    /// Held during a token request, so that connections that open concurrently share one request.
    fetch_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct CachedToken {
    token: Option<(Secret, TokenLifetime)>,
    refresh_task: Option<AbortHandle>,
}

/// An error in obtaining a token. Contains no secrets.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("failed to get a token from {from}: {}{}", ottla_types::format_with_causes(.source), certificate_hint(.source))]
    Fetch { from: String, source: FetchError },
    #[error(
        "failed to get a token from {from}: the server responded with status {status}{}",
        .reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default()
    )]
    Rejected { from: String, status: u16, reason: Option<String> },
    #[error("failed to get a token from {from}: {source}")]
    Unusable { from: String, source: OAuthError },
    #[error("failed to create an assertion for {from}: {reason}")]
    Assertion { from: String, reason: String },
}

impl fmt::Debug for AccessTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccessTokens from {}", self.0.endpoint)
    }
}

/// Compares by identity, not by content.
impl PartialEq for AccessTokens {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for AccessTokens {}

type MessageFuture<'a> = Pin<Box<dyn Future<Output = Result<Vec<u8>, TokenError>> + Send + 'a>>;

/// Looks up a setting by its Kafka client property name.
pub(crate) type SettingLookup<'f, 'a> = &'f (dyn Fn(&str) -> Option<&'a str> + 'f);

impl AccessTokens {
    /// Reads `sasl.oauthbearer.*` and `sasl.login.*`.
    pub(crate) fn new(
        module: &JaasModule,
        setting: SettingLookup<'_, '_>,
    ) -> Result<Self, LoginError> {
        let url = setting("sasl.oauthbearer.token.endpoint.url")
            .ok_or(LoginError::NotSet("sasl.oauthbearer.token.endpoint.url"))?;
        #[cfg(feature = "tls")]
        let fetches_crls = parse_crl_fetch_flag(setting(CRL_FETCH_KEY))
            .map_err(|error| LoginError::Provider(error.to_string()))?;
        #[cfg(not(feature = "tls"))]
        let fetches_crls = false;
        let mut endpoint = identity_provider_with_crls(url, Some(module), fetches_crls)?;

        set_timeouts(&mut endpoint, setting)?;
        let renewal = parse_renewal(setting)?;
        let retry = parse_retry(setting)?;

        let credentials = if endpoint.is_file() {
            None
        } else {
            Some(ProviderCredentials::from_settings(module, setting)?)
        };
        let extensions = module.options().filter_map(|(name, value)| {
            Some((name.strip_prefix("extension_")?.to_owned(), value.expose().to_owned()))
        });

        let has_tls_file = module.options().any(|(name, _)| name.ends_with(".location"));
        let reads_files =
            has_tls_file || credentials.as_ref().is_none_or(ProviderCredentials::reads_files);

        Ok(Self(Arc::new(TokenSource {
            endpoint,
            credentials,
            extensions: extensions.collect(),
            renewal,
            retry,
            reads_files,
            cached: Mutex::default(),
            fetch_lock: tokio::sync::Mutex::default(),
        })))
    }

    pub(crate) fn reads_files(&self) -> bool {
        self.0.reads_files
    }

    /// Builds the initial SASL message. Boxed because every future that opens a connection embeds this one.
    pub(crate) fn initial_sasl_message(&self) -> MessageFuture<'_> {
        Box::pin(async {
            let token = self.token().await?;
            let message = OAuthMessage::new(token, self.0.extensions.clone());
            Ok(message.map_err(|error| self.0.unusable_token_error(error))?.to_bytes())
        })
    }

    async fn token(&self) -> Result<Secret, TokenError> {
        let source = &self.0;
        // A token file is never cached, because another program may replace it at any time.
        if source.credentials.is_none() {
            return Ok(source.fetch().await?.0);
        }
        if let Some(token) = source.valid_token() {
            return Ok(token);
        }
        let _guard = source.fetch_lock.lock().await;
        if let Some(token) = source.valid_token() {
            return Ok(token);
        }
        let (token, lifetime) = source.fetch().await?;
        let wait = source.store(token.clone(), lifetime);
        let refresh_task = tokio::spawn(refresh_loop(Arc::downgrade(source), wait));
        let previous = source.cached_token().refresh_task.replace(refresh_task.abort_handle());
        previous.iter().for_each(AbortHandle::abort);
        Ok(token)
    }
}

/// Refreshes the token for as long as a client uses it.
async fn refresh_loop(source: Weak<TokenSource>, mut wait: Duration) {
    loop {
        tokio::time::sleep(wait).await;
        let Some(source) = source.upgrade() else { return };
        wait = match source.fetch().await {
            Ok((token, lifetime)) => source.store(token, lifetime),
            // Keep using the old token until it expires; a client that then needs a token gets the error.
            Err(_) => TokenRenewal::AFTER_FAILURE,
        };
    }
}

impl TokenSource {
    fn cached_token(&self) -> std::sync::MutexGuard<'_, CachedToken> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn valid_token(&self) -> Option<Secret> {
        let cached = self.cached_token();
        let (token, lifetime) = cached.token.as_ref()?;
        (now() < lifetime.expires).then(|| token.clone())
    }

    /// Caches a token. Returns the delay until the next refresh.
    fn store(&self, token: Secret, lifetime: TokenLifetime) -> Duration {
        self.cached_token().token = Some((token, lifetime));
        let random = f64::from(u32::from_be_bytes(ottla_sys::random_bytes()));
        self.renewal.refresh_delay(lifetime, now(), random / f64::from(u32::MAX))
    }

    async fn fetch(&self) -> Result<(Secret, TokenLifetime), TokenError> {
        let start = Instant::now();
        let mut failures = 0;
        let token = loop {
            let error = match self.request_token().await {
                Ok(token) => break token,
                Err(error) => error,
            };

            failures += 1;
            match self.retry.next_backoff(failures, start.elapsed()) {
                Some(pause) if !error.is_permanent() => tokio::time::sleep(pause).await,
                _ => return Err(error),
            }
        };

        let lifetime =
            TokenLifetime::of(&token).map_err(|error| self.unusable_token_error(error))?;
        Ok((token, lifetime))
    }

    async fn request_token(&self) -> Result<Secret, TokenError> {
        let failed = |source| TokenError::Fetch { from: self.endpoint.to_string(), source };
        let Some(credentials) = &self.credentials else {
            let read = self.endpoint.get().await.map_err(failed)?;
            return Ok(String::from_utf8_lossy(&read).trim().into());
        };
        let assertion_error =
            |reason| TokenError::Assertion { from: self.endpoint.to_string(), reason };
        let (authorization, form) =
            credentials.build_token_request().await.map_err(assertion_error)?;
        let authorization = authorization.as_ref().map(Secret::expose);
        let response = self.endpoint.post_form(authorization, form.expose().to_owned()).await;
        let response = response.map_err(failed)?;
        if response.status == 200 || response.status == 201 {
            return granted_token(&response.body).map_err(|error| self.unusable_token_error(error));
        }
        let from = self.endpoint.to_string();
        let reason = parse_token_error(&response.body);
        Err(TokenError::Rejected { from, status: response.status, reason })
    }

    fn unusable_token_error(&self, source: OAuthError) -> TokenError {
        TokenError::Unusable { from: self.endpoint.to_string(), source }
    }
}

impl Drop for TokenSource {
    fn drop(&mut self) {
        self.cached_token().refresh_task.iter().for_each(AbortHandle::abort);
    }
}

impl TokenError {
    /// Whether a retry would fail in the same way.
    fn is_permanent(&self) -> bool {
        match self {
            Self::Fetch { source, .. } => matches!(source, FetchError::File(_)),
            Self::Rejected { status, .. } => {
                !matches!(status, 408 | 425 | 429 | 500 | 502..=504 | 506..)
            }
            Self::Unusable { .. } | Self::Assertion { .. } => true,
        }
    }
}

/// In Java, a timeout of 0 means none. Here it keeps the default, so that authentication cannot hang.
fn set_timeouts(endpoint: &mut Endpoint, setting: SettingLookup<'_, '_>) -> Result<(), LoginError> {
    if let Some(millis @ 1..) = parse_number::<u64>(setting, "sasl.login.connect.timeout.ms")? {
        endpoint.connect_timeout = Duration::from_millis(millis);
    }
    if let Some(millis @ 1..) = parse_number::<u64>(setting, "sasl.login.read.timeout.ms")? {
        endpoint.answer_timeout = Duration::from_millis(millis);
    }
    Ok(())
}

fn parse_renewal(setting: SettingLookup<'_, '_>) -> Result<TokenRenewal, LoginError> {
    let factor = parse_number(setting, "sasl.login.refresh.window.factor")?;
    let jitter = parse_number(setting, "sasl.login.refresh.window.jitter")?;
    let min_period = parse_number(setting, "sasl.login.refresh.min.period.seconds")?;
    let buffer = parse_number(setting, "sasl.login.refresh.buffer.seconds")?;

    let defaults = TokenRenewal::default();
    Ok(TokenRenewal {
        window_factor: factor.unwrap_or(defaults.window_factor),
        window_jitter: jitter.unwrap_or(defaults.window_jitter),
        min_period: min_period.map_or(defaults.min_period, Duration::from_secs),
        buffer: buffer.map_or(defaults.buffer, Duration::from_secs),
    })
}

fn parse_retry(setting: SettingLookup<'_, '_>) -> Result<LoginRetry, LoginError> {
    let first = parse_number(setting, "sasl.login.retry.backoff.ms")?;
    let total = parse_number(setting, "sasl.login.retry.backoff.max.ms")?;

    let defaults = LoginRetry::default();
    Ok(LoginRetry {
        first: first.map_or(defaults.first, Duration::from_millis),
        total: total.map_or(defaults.total, Duration::from_millis),
    })
}

fn parse_number<T: std::str::FromStr>(
    setting: SettingLookup<'_, '_>,
    name: &'static str,
) -> Result<Option<T>, LoginError> {
    setting(name).map(|text| text.parse().map_err(|_| LoginError::Number(name))).transpose()
}

pub(crate) fn now() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    WallTime::from_millis(0).plus(since.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use ottla_testkit::{IdentityProvider, wait_until};

    use super::*;

    const MODULE: &str = "OAuthBearerLoginModule required clientId=\"ada\" clientSecret=\"hush\";";

    /// Creates a token source with the provider's URL and additional settings.
    fn tokens(url: &str, module: &str, extra: &[(&str, &str)]) -> Result<AccessTokens, LoginError> {
        let module = JaasModule::parse_all(module).unwrap().remove(0);
        let all = [&[("sasl.oauthbearer.token.endpoint.url", url)], extra].concat();
        let setting =
            |name: &str| all.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
        AccessTokens::new(&module, &setting)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn token_is_shared_and_refreshed_in_the_background() {
        let provider = IdentityProvider::start(&[("ada", "hush")]).unwrap();
        provider.set_token_lifetime(Duration::from_secs(2));
        let tokens = tokens(&provider.token_url(), MODULE, &[]).unwrap();
        let (one, two) = tokio::join!(tokens.initial_sasl_message(), tokens.initial_sasl_message());
        assert_eq!(one.unwrap(), two.unwrap());
        assert_eq!(provider.request_count("/token"), 1);
        // The token is refreshed without a new connection.
        let renewed = || provider.request_count("/token") == 2;
        wait_until("the token refresh", Duration::from_secs(10), renewed).unwrap();
        assert!(!format!("{tokens:?}").contains("hush"));
    }

    #[tokio::test]
    async fn token_error_names_the_provider_and_the_reason() {
        let provider = IdentityProvider::start(&[]).unwrap();
        let url = provider.token_url();
        let error = tokens(&url, MODULE, &[])
            .unwrap()
            .initial_sasl_message()
            .await
            .unwrap_err()
            .to_string();
        let expected = format!(
            "failed to get a token from {url}: the server responded with status 401 (invalid_client)"
        );
        assert_eq!(error, expected);
        assert_eq!(provider.request_count("/token"), 1, "a rejection is not retried");
        provider.set_down(true);
        let short_retry = [("sasl.login.retry.backoff.max.ms", "500")];
        let error =
            tokens(&url, MODULE, &short_retry).unwrap().initial_sasl_message().await.unwrap_err();
        assert!(error.to_string().contains("HTTP request failed"), "{error}");
        assert!(2 < provider.request_count("/token"), "an outage is retried");
    }

    #[test]
    fn error_names_the_invalid_setting() {
        let error = |url: &str, module: &str, extra: &[(&str, &str)]| {
            tokens(url, module, extra).unwrap_err().to_string()
        };
        let bare = "OAuthBearerLoginModule required;";
        let id = "sasl.oauthbearer.client.credentials.client.id";
        assert_eq!(
            error("http://a", bare, &[]),
            format!("OAUTHBEARER requires {id}, which is not set")
        );
        assert!(error("ftp://a", MODULE, &[]).contains("the scheme must be https:"));
        let key = "sasl.login.read.timeout.ms";
        assert!(error("http://a", MODULE, &[(key, "soon")]).starts_with(key));
        assert!(tokens("file:///token", bare, &[]).is_ok(), "a file needs no credentials");
    }
}
