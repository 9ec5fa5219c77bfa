//! An identity provider whose tokens a listener accepts: its JWKS, fetched in the background, and the token validation
//! rules.
//!
//! Authentication waits for a fetch only if the token is signed with an unknown key, as after a key rotation.
//! [`KeyRefresh`] decides when such a token triggers a fetch.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use ottla_auth::{
    ExternalVerifier, JaasModule, JsonWebKeys, KeyRefresh, OAuthError, OAuthToken, RefreshTimes,
    SignedTokens,
};
use ottla_client::{certificate_hint, identity_provider_with_crls};
use ottla_config::IssuerConfig;
use ottla_net::Endpoint;
use ottla_node_context::Clock;
use ottla_types::{MonoTime, Now, WallTime};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// Maximum time that an authentication waits for a new key; shorter than the clients' request timeout.
const KEY_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum refresh interval for a JWKS that is read from a file; the configured interval defaults to an hour.
const FILE_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

struct OpenSslVerifier;

impl ExternalVerifier for OpenSslVerifier {
    fn verify_es512(&self, point: &[u8], message: &[u8], signature: &[u8]) -> bool {
        ottla_tls::verify_es512(point, message, signature)
    }

    fn verify_ed448(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        ottla_tls::verify_ed448(key, message, signature)
    }
}

/// The identity provider of one listener.
#[derive(Debug)]
pub(crate) struct Issuer {
    listener: String,
    endpoint: Endpoint,
    rules: SignedTokens,
    /// `None` until the first successful fetch.
    keys: ArcSwapOption<JsonWebKeys>,
    refresh: Mutex<KeyRefresh>,
    /// Wakes the refresh task when a token with an unknown key may have brought the next fetch forward.
    wakeup: Notify,
    /// The number of successful fetches.
    fetch_count: watch::Sender<u64>,
}

impl Issuer {
    /// Reads the settings, without fetching any keys yet.
    pub(crate) fn new(
        listener: &str,
        config: &IssuerConfig,
        module: Option<&JaasModule>,
        fetches_crls: bool,
    ) -> Result<Self, String> {
        let endpoint = identity_provider_with_crls(&config.keys_url, module, fetches_crls)
            .map_err(|error| {
                format!("sasl.oauthbearer.jwks.endpoint.url of listener {listener}: {error}")
            })?;

        let unchecked = [
            (config.audiences.is_empty(), "sasl.oauthbearer.expected.audience"),
            (config.name.is_none(), "sasl.oauthbearer.expected.issuer"),
        ];
        for (_, key) in unchecked.iter().filter(|(is_missing, _)| *is_missing) {
            tracing::warn!(%listener, "{key} is not set: this listener may accept tokens that the identity provider issued for \
                 another purpose");
        }
        if endpoint.is_remote_plaintext() {
            tracing::warn!(%listener, from = %endpoint, "the JWKS is fetched without TLS: an attacker on the network could substitute their own keys");
        }

        let interval = if endpoint.is_file() {
            config.refresh.min(FILE_REFRESH_INTERVAL)
        } else {
            config.refresh
        };
        let times =
            RefreshTimes { interval, retry_first: config.retry_first, retry_max: config.retry_max };

        Ok(Self {
            listener: listener.to_owned(),
            endpoint,
            rules: SignedTokens {
                audiences: config.audiences.clone(),
                issuer: config.name.clone(),
                scope_claim: config.scope_claim.clone(),
                user_claim: config.user_claim.clone(),
                clock_skew: config.clock_skew,
            },
            keys: ArcSwapOption::empty(),
            refresh: Mutex::new(KeyRefresh::new(times, MonoTime::ZERO)),
            wakeup: Notify::new(),
            fetch_count: watch::Sender::new(0),
        })
    }

    /// Validates a token.
    pub(crate) fn validate_token(
        &self,
        token: &str,
        now: WallTime,
    ) -> Result<OAuthToken, OAuthError> {
        let keys = self.keys.load();
        let keys = keys.as_ref().ok_or_else(|| {
            OAuthError::Token(format!("the JWKS has not been fetched from {} yet", self.endpoint))
        })?;
        self.rules.check_with(token, keys, &OpenSslVerifier, now)
    }

    /// Returns a future that waits for the next JWKS fetch, if the token is signed with an unknown key and a fetch is
    /// due soon.
    pub(crate) fn wait_for_new_keys(
        &self,
        token: &str,
        now: Now,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let keys = self.keys.load_full().unwrap_or_default();
        if !self.rules.lacks_key(token, &keys, now.wall) {
            return None;
        }
        let mut fetch_count = self.fetch_count.subscribe();
        let due = self.refresh.lock().expedite(now.mono);
        self.wakeup.notify_one();
        (due.since(now.mono) < KEY_WAIT_TIMEOUT).then_some(async move {
            // If nothing is fetched in time, the token is rejected.
            let _ = tokio::time::timeout(KEY_WAIT_TIMEOUT, fetch_count.changed()).await;
        })
    }

    /// Refreshes the JWKS whenever a fetch is due.
    pub(crate) async fn refresh_keys(self: Arc<Self>, clock: Clock) {
        loop {
            let wait = clock.time_until(self.refresh.lock().due());
            if wait.is_zero() {
                self.fetch(clock).await;
                continue;
            }
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.wakeup.notified() => {}
            }
        }
    }

    async fn fetch(&self, clock: Clock) {
        let listener = &self.listener;
        let from = &self.endpoint;
        let document = from.get_following_redirects().await;
        let document = document.map_err(|error| {
            format!("{}{}", ottla_types::format_with_causes(&error), certificate_hint(&error))
        });
        let keys = document.and_then(|document| {
            JsonWebKeys::parse(&String::from_utf8_lossy(&document))
                .map_err(|error| error.to_string())
        });

        let previous = self.keys.load_full();
        match keys {
            Ok(keys) => {
                let is_changed = previous.as_deref() != Some(&keys);
                if is_changed {
                    tracing::info!(%listener, %from, keys = keys.len(), "loaded the JWKS");
                    self.keys.store(Some(Arc::new(keys)));
                }
                self.refresh.lock().record_success(is_changed, clock.now());
                self.fetch_count.send_modify(|count| *count += 1);
            }
            Err(error) => {
                let failures = self.refresh.lock().record_failure(clock.now());
                // Avoid logging every attempt during a long outage.
                if !failures.is_power_of_two() {
                    return;
                }

                let effect = match previous {
                    Some(_) => "keeping the previous keys",
                    None => "no client can authenticate with a token until a fetch succeeds",
                };
                tracing::warn!(%listener, %from, %error, failures, "failed to fetch the JWKS; {effect}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Creates an issuer that has fetched `keys` from a URL that redirects.
    async fn issuer_with_keys(keys: &str) -> Issuer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = IssuerConfig {
            keys_url: format!("http://{}/old", listener.local_addr().unwrap()),
            refresh: Duration::from_secs(3600),
            retry_first: Duration::from_secs(1),
            retry_max: Duration::from_secs(1),
            audiences: vec!["kafka".into()],
            name: Some("https://login".into()),
            clock_skew: Duration::ZERO,
            scope_claim: "scope".into(),
            user_claim: "sub".into(),
        };
        let issuer = Issuer::new("CLIENTS", &config, None, false).unwrap();

        let responses = [
            "HTTP/1.1 302 Found\r\nlocation: /new\r\n\r\n".to_owned(),
            format!("HTTP/1.1 200 OK\r\n\r\n{keys}"),
        ];
        tokio::spawn(async move {
            for response in responses {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    assert_ne!(stream.read_line(&mut request).await.unwrap(), 0);
                }
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });

        issuer.fetch(Clock::start()).await;
        issuer
    }

    /// The keys and tokens are from jose4j, the library that Kafka's brokers use.
    #[tokio::test]
    async fn keys_from_a_redirected_url_verify_every_algorithm() {
        let issuer = issuer_with_keys(include_str!("../../../auth/tests/testdata/jwks.json")).await;
        let now = WallTime::from_millis(1_700_000_000_000);
        let check = |token: &str| issuer.validate_token(token, now);

        for line in include_str!("../../../auth/tests/testdata/tokens.txt").lines() {
            let (name, token) = line.split_once(' ').unwrap();
            assert_eq!(check(token).map(|token| token.user), Ok("alice".to_owned()), "{name}");

            // Replace the claims with {"sub":"eve"} and keep the original signature.
            let forged = token.replace(token.split('.').nth(1).unwrap(), "eyJzdWIiOiJldmUifQ");
            let expected = OAuthError::Token("signature verification failed".into());
            assert_eq!(check(&forged), Err(expected), "{name}");
        }
    }
}
