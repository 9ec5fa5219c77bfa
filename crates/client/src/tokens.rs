//! OAUTHBEARER tokens from an identity provider: requested with the client's credentials, or read from a file.
//!
//! One token is cached for all connections and refreshed before it expires, on the same schedule as in Kafka's clients.
//! Kafka also requires the provider's URL to be allowlisted in a system property, to guard against untrusted settings
//! such as connector configs. Here the settings come from the operator's own file, so any URL is allowed.

mod proof;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ottla_auth::{
    JaasModule, LoginRetry, OAuthError, OAuthMessage, TokenLife, TokenRenewal, grant_refusal,
    granted_token,
};
use ottla_net::{Endpoint, FetchError};
use ottla_types::{Secret, WallTime};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::proof::Proof;
use crate::login::LoginError;
use crate::security::{CRL_FETCH_KEY, certificate_hint, fetches_crls, identity_provider_with_crls};

/// A token source with its cached token. Clones share both.
#[derive(Clone)]
pub struct AccessTokens(Arc<Source>);

struct Source {
    endpoint: Endpoint,
    /// `None` if the token is read from a file.
    proof: Option<Proof>,
    extensions: BTreeMap<String, String>,
    renewal: TokenRenewal,
    retry: LoginRetry,
    held: Mutex<Held>,
    /// Makes connections that open concurrently wait for a single token request.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Held {
    token: Option<(Secret, TokenLife)>,
    renews: Option<AbortHandle>,
}

/// An error in obtaining a token. Contains no secrets.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("failed to get a token from {from}: {source}{}", certificate_hint(.source))]
    Fetch { from: String, source: FetchError },
    #[error(
        "failed to get a token from {from}: the server responded with status {status}{}",
        .said.as_ref().map(|said| format!(" ({said})")).unwrap_or_default()
    )]
    Refused { from: String, status: u16, said: Option<String> },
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

type Message<'a> = Pin<Box<dyn Future<Output = Result<Vec<u8>, TokenError>> + Send + 'a>>;

/// Looks up a setting by its Kafka client property name.
pub(crate) type Lookup<'f, 'a> = &'f (dyn Fn(&str) -> Option<&'a str> + 'f);

impl AccessTokens {
    /// Reads `sasl.oauthbearer.*` and `sasl.login.*`.
    pub(crate) fn new(module: &JaasModule, setting: Lookup<'_, '_>) -> Result<Self, LoginError> {
        let url = setting("sasl.oauthbearer.token.endpoint.url")
            .ok_or(LoginError::NotSet("sasl.oauthbearer.token.endpoint.url"))?;
        let fetches = fetches_crls(setting(CRL_FETCH_KEY));
        let fetches = fetches.map_err(|error| LoginError::Provider(error.to_string()))?;
        let mut endpoint = identity_provider_with_crls(url, Some(module), fetches)?;
        let millis = |name| number(setting, name).map(|ms| ms.map(Duration::from_millis));
        let seconds = |name| number(setting, name).map(|time| time.map(Duration::from_secs));
        // In Java, 0 means no timeout; use the default instead, so that authentication cannot hang.
        let limit = |name, usual| {
            let set = millis(name)?.filter(|time| !time.is_zero());
            Ok::<_, LoginError>(set.unwrap_or(usual))
        };
        endpoint.connect_timeout =
            limit("sasl.login.connect.timeout.ms", endpoint.connect_timeout)?;
        endpoint.answer_timeout = limit("sasl.login.read.timeout.ms", endpoint.answer_timeout)?;
        let (usual, usual_retry) = (TokenRenewal::default(), LoginRetry::default());
        let (factor, jitter) =
            ("sasl.login.refresh.window.factor", "sasl.login.refresh.window.jitter");
        let renewal = TokenRenewal {
            window_factor: number(setting, factor)?.unwrap_or(usual.window_factor),
            window_jitter: number(setting, jitter)?.unwrap_or(usual.window_jitter),
            min_period: seconds("sasl.login.refresh.min.period.seconds")?
                .unwrap_or(usual.min_period),
            buffer: seconds("sasl.login.refresh.buffer.seconds")?.unwrap_or(usual.buffer),
        };
        let retry = LoginRetry {
            first: millis("sasl.login.retry.backoff.ms")?.unwrap_or(usual_retry.first),
            total: millis("sasl.login.retry.backoff.max.ms")?.unwrap_or(usual_retry.total),
        };
        let proof = if endpoint.is_file() { None } else { Some(Proof::read(module, setting)?) };
        let extensions = module.options().filter_map(|(name, value)| {
            Some((name.strip_prefix("extension_")?.to_owned(), value.expose().to_owned()))
        });
        Ok(Self(Arc::new(Source {
            endpoint,
            proof,
            extensions: extensions.collect(),
            renewal,
            retry,
            held: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        })))
    }

    /// Builds the initial SASL message. Boxed because every future that opens a connection embeds this one.
    pub(crate) fn message(&self) -> Message<'_> {
        Box::pin(async {
            let token = self.token().await?;
            let message = OAuthMessage::new(token, self.0.extensions.clone());
            Ok(message.map_err(|error| self.0.unusable(error))?.to_bytes())
        })
    }

    async fn token(&self) -> Result<Secret, TokenError> {
        let source = &self.0;
        // Another program writes the file, so it is read for each authentication.
        if source.proof.is_none() {
            return Ok(source.fetch().await?.0);
        }
        if let Some(token) = source.valid() {
            return Ok(token);
        }
        let _turn = source.turn.lock().await;
        if let Some(token) = source.valid() {
            return Ok(token);
        }
        let (token, life) = source.fetch().await?;
        let wait = source.keep(token.clone(), life);
        let renews = tokio::spawn(renew(Arc::downgrade(source), wait));
        let before = source.held().renews.replace(renews.abort_handle());
        before.iter().for_each(AbortHandle::abort);
        Ok(token)
    }
}

/// Refreshes the token for as long as a client uses it.
async fn renew(source: Weak<Source>, mut wait: Duration) {
    loop {
        tokio::time::sleep(wait).await;
        let Some(source) = source.upgrade() else { return };
        wait = match source.fetch().await {
            Ok((token, life)) => source.keep(token, life),
            // Keep using the old token until it expires; a client that then needs a token gets the error.
            Err(_) => TokenRenewal::AFTER_FAILURE,
        };
    }
}

impl Source {
    fn held(&self) -> std::sync::MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn valid(&self) -> Option<Secret> {
        let held = self.held();
        let (token, life) = held.token.as_ref()?;
        (now() < life.expires).then(|| token.clone())
    }

    /// Caches a token. Returns the delay until the next refresh.
    fn keep(&self, token: Secret, life: TokenLife) -> Duration {
        self.held().token = Some((token, life));
        let chance = f64::from(u32::from_be_bytes(ottla_sys::random_bytes()));
        self.renewal.wait(life, now(), chance / f64::from(u32::MAX))
    }

    async fn fetch(&self) -> Result<(Secret, TokenLife), TokenError> {
        let (begun, mut failures) = (Instant::now(), 0);
        let token = loop {
            let error = match self.ask().await {
                Ok(token) => break token,
                Err(error) => error,
            };
            failures += 1;
            let pause = self.retry.pause(failures, begun.elapsed());
            match pause.filter(|_| !error.is_final()) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Err(error),
            }
        };
        let life = TokenLife::of(&token).map_err(|error| self.unusable(error))?;
        Ok((token, life))
    }

    async fn ask(&self) -> Result<Secret, TokenError> {
        let failed = |source| TokenError::Fetch { from: self.endpoint.to_string(), source };
        let Some(proof) = &self.proof else {
            let read = self.endpoint.get().await.map_err(failed)?;
            return Ok(String::from_utf8_lossy(&read).trim().into());
        };
        let unproved = |reason| TokenError::Assertion { from: self.endpoint.to_string(), reason };
        let (authorization, form) = proof.request().await.map_err(unproved)?;
        let authorization = authorization.as_ref().map(Secret::expose);
        let answer = self.endpoint.submit(authorization, form.expose().to_owned()).await;
        let answer = answer.map_err(failed)?;
        if answer.status == 200 || answer.status == 201 {
            return granted_token(&answer.body).map_err(|error| self.unusable(error));
        }
        let (from, said) = (self.endpoint.to_string(), grant_refusal(&answer.body));
        Err(TokenError::Refused { from, status: answer.status, said })
    }

    fn unusable(&self, source: OAuthError) -> TokenError {
        TokenError::Unusable { from: self.endpoint.to_string(), source }
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.held().renews.iter().for_each(AbortHandle::abort);
    }
}

impl TokenError {
    /// Whether a retry would fail in the same way.
    fn is_final(&self) -> bool {
        match self {
            Self::Fetch { source, .. } => matches!(source, FetchError::File(_)),
            Self::Refused { status, .. } => {
                !matches!(status, 408 | 425 | 429 | 500 | 502..=504 | 506..)
            }
            Self::Unusable { .. } | Self::Assertion { .. } => true,
        }
    }
}

fn number<T: std::str::FromStr>(
    setting: Lookup<'_, '_>,
    name: &'static str,
) -> Result<Option<T>, LoginError> {
    setting(name).map(|text| text.parse().map_err(|_| LoginError::Number(name))).transpose()
}

/// The current wall-clock time.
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
    fn tokens(url: &str, module: &str, more: &[(&str, &str)]) -> Result<AccessTokens, LoginError> {
        let module = JaasModule::parse_all(module).unwrap().remove(0);
        let all = [&[("sasl.oauthbearer.token.endpoint.url", url)], more].concat();
        let setting = |name: &str| all.iter().find(|(known, _)| *known == name).map(|(_, to)| *to);
        AccessTokens::new(&module, &setting)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_token_serves_many_connections_and_is_renewed_by_itself() {
        let provider = IdentityProvider::start(&[("ada", "hush")]).unwrap();
        provider.set_life(Duration::from_secs(2));
        let tokens = tokens(&provider.token_url(), MODULE, &[]).unwrap();
        let (one, two) = tokio::join!(tokens.message(), tokens.message());
        assert_eq!(one.unwrap(), two.unwrap());
        assert_eq!(provider.requests("/token"), 1);
        // The token is refreshed without a new connection.
        let renewed = || provider.requests("/token") == 2;
        wait_until("the token refresh", Duration::from_secs(10), renewed).unwrap();
        assert!(!format!("{tokens:?}").contains("hush"));
    }

    #[tokio::test]
    async fn an_error_says_who_refuses_and_why() {
        let provider = IdentityProvider::start(&[]).unwrap();
        let url = provider.token_url();
        let error = tokens(&url, MODULE, &[]).unwrap().message().await.unwrap_err().to_string();
        let expected = format!(
            "failed to get a token from {url}: the server responded with status 401 (invalid_client)"
        );
        assert_eq!(error, expected);
        assert_eq!(provider.requests("/token"), 1, "a rejection is not retried");
        provider.set_down(true);
        let brief = [("sasl.login.retry.backoff.max.ms", "500")];
        let error = tokens(&url, MODULE, &brief).unwrap().message().await.unwrap_err();
        assert!(error.to_string().contains("HTTP request failed"), "{error}");
        assert!(2 < provider.requests("/token"), "an outage is retried");
    }

    #[test]
    fn settings_that_cannot_be_used_are_named() {
        let error = |url: &str, module: &str, more: &[(&str, &str)]| {
            tokens(url, module, more).unwrap_err().to_string()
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
