//! Fetches CRLs from the distribution points that certificates name, and caches them process-wide, as Java does.
//!
//! A handshake waits for a fetch, so that a CRL is never older than [`FRESH_FOR`] while its server responds. Once a
//! fetch has failed, no handshake waits: the last CRL is used until it expires, and the retries run in the background.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use ottla_tls::{Crl, CrlFetcher};
use ottla_types::WallTime;
use parking_lot::{Condvar, Mutex};

use crate::blocking::run_blocking;
use crate::http::Endpoint;

/// The fetcher for [`ottla_tls::TlsSettings::crl_fetcher`]. It supports `http:` and `file:` URLs.
pub static CRL_FETCHER: CrlFetcher = CrlFetcher::new(get_or_fetch);

/// How long a CRL is used without fetching it again, as in Java.
const FRESH_FOR: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The maximum time that a handshake waits. A slower fetch continues, for later handshakes.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Upper limit of the download timeout, which is twice the duration of the last fetch but at least [`WAIT_MAX`]. A
/// hanging request is thus retried soon, and the timeout grows with each attempt until a large CRL can be downloaded.
const DOWNLOAD_TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// Maximum number of previously cached CRLs to keep per URL when a fetch does not supersede them.
const RETAINED_CRLS_MAX: usize = 4;
const CRL_BYTES_MAX: usize = 64 << 20;
/// The maximum number of cached URLs; the least recently fetched is evicted.
const URLS_MAX: usize = 1_000;

type FetchResult = Result<Arc<[Crl]>, String>;

static CACHE: Mutex<BTreeMap<String, Entry>> = Mutex::new(BTreeMap::new());
static FETCH_ENDED: Condvar = Condvar::new();

#[derive(Default)]
struct Entry {
    crls: Option<Arc<[Crl]>>,
    error: Option<String>,
    ended: Option<Instant>,
    /// Set while a fetch runs.
    started: Option<Instant>,
    last_duration: Duration,
}

impl Entry {
    /// If a fetch is due and none is running, marks one as started and returns true; the caller must then run it.
    fn claim_fetch_if_due(&mut self, now: Instant) -> bool {
        let interval = if self.error.is_some() { RETRY_AFTER } else { FRESH_FOR };
        let is_due =
            self.started.is_none() && self.ended.is_none_or(|ended| ended + interval <= now);
        if is_due {
            self.started = Some(now);
        }
        is_due
    }

    /// Until when a handshake waits for the running fetch; `None` if it must not wait.
    fn deadline(&self, now: Instant) -> Option<Instant> {
        let deadline = self.started? + WAIT_MAX;
        (self.error.is_none() && now < deadline).then_some(deadline)
    }

    fn finish(&mut self, fetched: FetchResult, now: Instant) {
        self.last_duration = self.started.map_or(Duration::ZERO, |started| now - started);
        self.started = None;
        self.ended = Some(now);
        self.error = fetched.clone().err();
        self.crls = fetched.ok().or_else(|| self.crls.take());
    }

    fn download_timeout(&self) -> Duration {
        (self.last_duration * 2).clamp(WAIT_MAX, DOWNLOAD_TIMEOUT_MAX)
    }

    fn result(&self) -> FetchResult {
        let timed_out = || format!("no response within {} s", WAIT_MAX.as_secs());
        self.crls.clone().ok_or_else(|| self.error.clone().unwrap_or_else(timed_out))
    }
}

fn get_or_fetch(url: &str) -> FetchResult {
    let mut cache = CACHE.lock();
    if cache.len() >= URLS_MAX && !cache.contains_key(url) {
        let oldest = cache.iter().min_by_key(|(_, entry)| entry.started.or(entry.ended));
        let oldest = oldest.map(|(url, _)| url.clone()).unwrap_or_default();
        cache.remove(&oldest);
    }

    let entry = cache.entry(url.to_owned()).or_default();
    if entry.claim_fetch_if_due(Instant::now()) {
        let owned_url = url.to_owned();
        let cached = entry.crls.clone();
        let timeout = entry.download_timeout();
        let thread = std::thread::Builder::new().name("crl-fetch".to_owned());
        if let Err(error) =
            thread.spawn(move || refresh(owned_url, &cached.unwrap_or_default(), timeout))
        {
            entry.finish(Err(format!("failed to start a thread: {error}")), Instant::now());
        }
    }

    while let Some(deadline) = cache.get(url).and_then(|entry| entry.deadline(Instant::now())) {
        run_blocking(|| FETCH_ENDED.wait_until(&mut cache, deadline));
    }

    let result = cache.get(url).map_or_else(|| Entry::default().result(), Entry::result);
    result.map_err(|error| format!("failed to fetch {url:?}: {error}"))
}

fn refresh(url: String, cached: &[Crl], timeout: Duration) {
    let fetched = fetch(&url, timeout).map(|fetched| merge_crls(&url, cached, fetched));
    let mut cache = CACHE.lock();
    let entry = cache.entry(url.clone()).or_default();
    match (&fetched, &entry.error) {
        (Err(error), None) => tracing::warn!(
            ?url, %error,
            "failed to fetch a CRL; using the cached CRL until it expires, and rejecting certificates if there \
             is none"
        ),
        (Ok(_), Some(_)) => tracing::info!(?url, "fetched the CRL after an earlier failure"),
        _ => {}
    }
    entry.finish(fetched, Instant::now());
    FETCH_ENDED.notify_all();
}

pub(crate) fn wall_time() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime::from_millis(0).plus(since_epoch)
}

/// Returns the fetched CRLs, plus the cached CRLs that they do not supersede.
fn merge_crls(url: &str, cached: &[Crl], mut fetched: Vec<Crl>) -> Arc<[Crl]> {
    let now = wall_time();
    let mut retained = Vec::from_iter(
        cached
            .iter()
            .filter(|it| it.must_stay_cached(&fetched, now))
            .take(RETAINED_CRLS_MAX)
            .cloned(),
    );
    if !retained.is_empty() {
        tracing::warn!(
            ?url,
            "the fetched CRL is older than the cached one, unusable, or from another CA; keeping the cached CRL"
        );
    }
    retained.append(&mut fetched);
    retained.into()
}

fn fetch(url: &str, timeout: Duration) -> Result<Vec<Crl>, String> {
    let unsupported = "only http: and file: are supported; set ottla.ssl.crl.location instead";
    // No https: checking that server's certificate would need a CRL too. CRLs are signed, so http is safe.
    let endpoint = Endpoint::parse(url).ok().filter(|it| !it.is_encrypted());
    let mut endpoint = endpoint.ok_or(unsupported)?;
    endpoint.answer_max = CRL_BYTES_MAX;
    endpoint.answer_timeout = timeout;
    endpoint.connect_timeout = WAIT_MAX;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let bytes = runtime.map_err(|error| error.to_string())?.block_on(endpoint.get());
    let crls = Crl::parse_all(
        &bytes.map_err(|error| ottla_types::format_with_causes(&error))?,
        "the response",
    );
    crls.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshakes_wait_for_a_fetch_unless_the_last_one_failed() {
        let (mut entry, start) = (Entry::default(), Instant::now());
        assert!(entry.claim_fetch_if_due(start) && !entry.claim_fetch_if_due(start));
        assert_eq!(entry.deadline(start), Some(start + WAIT_MAX));
        assert_eq!(entry.deadline(start + WAIT_MAX), None);
        assert_eq!(entry.result().unwrap_err(), "no response within 5 s");
        entry.finish(Ok(Arc::default()), start);
        assert!(!entry.claim_fetch_if_due(start + FRESH_FOR / 2));

        let stale = start + FRESH_FOR;
        assert!(entry.claim_fetch_if_due(stale) && entry.deadline(stale).is_some());
        entry.finish(Err("down".to_owned()), stale);
        assert!(entry.result().is_ok(), "the cached CRL survives an outage");
        assert!(!entry.claim_fetch_if_due(stale) && entry.claim_fetch_if_due(stale + RETRY_AFTER));
        assert_eq!(entry.deadline(stale + RETRY_AFTER), None);
        assert_eq!(entry.download_timeout(), WAIT_MAX);
        entry.finish(Err("timed out".to_owned()), stale + RETRY_AFTER + WAIT_MAX);
        assert_eq!(entry.download_timeout(), WAIT_MAX * 2);
    }

    #[test]
    fn the_error_names_the_url_and_the_cause() {
        for (url, cause) in
            [("ldap://ca/x", "only http: and file:"), ("file:///no/crl", "failed to read the file")]
        {
            let error = get_or_fetch(url).unwrap_err();
            assert!(error.contains(url) && error.contains(cause), "{error}");
        }
    }
}
