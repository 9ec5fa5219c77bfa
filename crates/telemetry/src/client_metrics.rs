//! Client telemetry (KIP-714): the metrics that clients should push, and each client's latest push.
//!
//! Subscriptions are cluster configs (`kafka-client-metrics`, `kafka-configs --entity-type client-metrics`). A client's
//! metrics are exposed at `/metrics` until the client has been inactive for a while. The caller supplies the time.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{ConfigError, RawConfigs};
use ottla_metadata::{ClusterImage, ConfigKind, ConfigResource};
use ottla_metrics::{Format, OtlpError, Point, read_otlp, render_points};
use ottla_types::{ErrorCode, MonoTime, Uuid, java_string_hash};
use parking_lot::Mutex;
use regex::Regex;

/// Minimum time a client is retained after its last request.
const MIN_RETENTION: Duration = Duration::from_secs(60);

/// How often inactive clients are looked for.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often clients push metrics and request subscriptions, unless a subscription sets another interval.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(300);

/// Maximum number of cached client instances, as in Kafka.
const MAX_CLIENTS: usize = 16_384;

/// Maximum decoded size of one push, in bytes.
const MAX_PUSH_BYTES: usize = 8 << 20;

/// Maximum total size of all clients' metrics, in bytes. After a push, the total may exceed it until the next eviction.
const MAX_TOTAL_BYTES: usize = 64 << 20;

/// The prefix that matches every metric.
const ALL_METRICS: &str = "*";

/// The broker's state for clients that push telemetry.
#[derive(Debug, Default)]
pub struct ClientMetrics {
    state: Mutex<State>,
    /// Ensures that only one push is decoded at a time: a malicious push can expand to a hundred times its size.
    decode_lock: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    subscriptions: Subscriptions,
    clients: HashMap<Uuid, ClientInstance>,
    /// Approximate memory used by `clients`, in bytes.
    bytes: usize,
    counts: TelemetryCounts,
    /// When inactive clients were last evicted.
    expired_at: Option<MonoTime>,
}

/// Counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TelemetryCounts {
    /// Number of cached client instances.
    pub(crate) clients: usize,
    /// Requests rejected for arriving too early.
    pub(crate) throttled: u64,
    /// Pushes that were rejected because the subscription had changed.
    pub(crate) unknown_subscriptions: u64,
    pub(crate) pushes: u64,
    /// Pushes whose metrics could not be decoded, or were too large.
    pub(crate) rejected: u64,
}

/// A client's attributes, such as `client_id`. A subscription's `match` patterns and metric labels use the same names.
pub type ClientAttributes = Vec<(&'static str, String)>;

#[derive(Debug)]
pub(crate) struct ClientInstance {
    attributes: ClientAttributes,
    last_seen: MonoTime,
    last_get: Option<MonoTime>,
    last_push: Option<MonoTime>,
    /// The subscription last sent to the client.
    last_subscription: Option<ClientSubscription>,
    /// Whether the client's next subscription request is exempt from throttling. Set when a push is rejected for a
    /// stale subscription or an unsupported compression type, after which the client must fetch its subscription again.
    may_resubscribe: bool,
    terminated: bool,
    points: Vec<Point>,
}

/// The effective subscription of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSubscription {
    /// The subscription id, which changes whenever another field does.
    pub subscription: i32,
    /// Metric name prefixes; an empty list selects none and `*` selects all.
    pub metrics: Vec<String>,
    /// The push interval.
    pub interval: Duration,
}

impl ClientMetrics {
    /// Handles a GetTelemetrySubscriptions request.
    ///
    /// # Errors
    /// Fails if the client's last request was less than an interval ago and the subscription is unchanged.
    pub fn get_subscription(
        &self,
        image: &ClusterImage,
        id: Uuid,
        attributes: ClientAttributes,
        now: MonoTime,
    ) -> Result<ClientSubscription, ErrorCode> {
        let mut state = self.state.lock();
        let (client, counts, effective) = state.get_or_create(image, id, attributes, now);
        let last = client.last_get.max(client.last_push);
        let early = last.is_some_and(|last| now.since(last) < effective.interval);
        if early && !client.may_resubscribe && client.last_subscription.as_ref() == Some(&effective)
        {
            counts.throttled += 1;
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        client.last_get = Some(now);
        client.may_resubscribe = false;
        client.last_subscription = Some(effective.clone());
        Ok(effective)
    }

    /// Checks whether a client may push metrics now; `terminating` marks its final push.
    ///
    /// # Errors
    /// Fails if the client has already sent its final push, pushes too early, or has a stale subscription.
    pub fn validate_push(
        &self,
        image: &ClusterImage,
        id: Uuid,
        attributes: ClientAttributes,
        subscription: i32,
        terminating: bool,
        now: MonoTime,
    ) -> Result<(), ErrorCode> {
        let mut state = self.state.lock();
        let (client, counts, effective) = state.get_or_create(image, id, attributes, now);
        if std::mem::replace(&mut client.terminated, terminating) {
            return Err(ErrorCode::InvalidRequest);
        }

        // A client may push immediately after fetching its subscription, and may send its final push at any time.
        let early =
            client.last_push.is_some_and(|last_push| now.since(last_push) < effective.interval);
        if early && client.last_get <= client.last_push && !terminating {
            counts.throttled += 1;
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }

        client.last_push = Some(now);
        if subscription != effective.subscription {
            client.may_resubscribe = true;
            counts.unknown_subscriptions += 1;
            return Err(ErrorCode::UnknownSubscriptionId);
        }
        Ok(())
    }

    /// Rejects a push with an unsupported compression type; the client's next subscription request is not throttled.
    pub fn reject_unsupported_compression(&self, id: Uuid) -> ErrorCode {
        if let Some(client) = self.state.lock().clients.get_mut(&id) {
            client.may_resubscribe = true;
        }
        ErrorCode::UnsupportedCompressionType
    }

    /// Replaces a client's stored metrics.
    ///
    /// # Errors
    /// Fails if the metrics cannot be decoded or are too large.
    pub fn store(&self, id: Uuid, metrics: &[u8]) -> Result<(), ErrorCode> {
        let decoded = {
            let _guard = self.decode_lock.lock();
            read_otlp(metrics, MAX_PUSH_BYTES)
        };
        let mut state = self.state.lock();
        let state = &mut *state;
        let points = decoded.map_err(|error| {
            state.counts.rejected += 1;
            match error {
                OtlpError::TooLarge { .. } => ErrorCode::TelemetryTooLarge,
                OtlpError::Unreadable(_) => ErrorCode::InvalidRecord,
            }
        })?;
        let Some(client) = state.clients.get_mut(&id) else { return Ok(()) };
        state.bytes -= client.size();
        client.points = points;
        state.bytes += client.size();
        state.counts.pushes += 1;
        Ok(())
    }

    /// Renders the metrics of all clients as Prometheus text.
    pub(crate) fn render(&self, format: Format, now: MonoTime) -> String {
        let mut state = self.state.lock();
        state.evict(now);
        let mut clients: Vec<_> = state.clients.iter().collect();
        clients.sort_by_key(|(id, _)| **id);
        let sent = clients.iter().map(|(_, client)| (&client.attributes[..], &client.points[..]));
        render_points(format, sent)
    }

    pub(crate) fn counts(&self) -> TelemetryCounts {
        let state = self.state.lock();
        TelemetryCounts { clients: state.clients.len(), ..state.counts }
    }
}

impl State {
    /// Finds or adds a client. Returns it with the counters and its effective subscription.
    fn get_or_create(
        &mut self,
        image: &ClusterImage,
        id: Uuid,
        attributes: ClientAttributes,
        now: MonoTime,
    ) -> (&mut ClientInstance, &mut TelemetryCounts, ClientSubscription) {
        self.evict(now);
        let Self { subscriptions, clients, bytes, counts, .. } = self;
        let client = clients.entry(id).or_insert_with(|| {
            let client = ClientInstance::new(attributes, now);
            *bytes += client.size();
            client
        });
        client.last_seen = now;
        let effective = subscriptions.resolve(image, id, &client.attributes);
        (client, counts, effective)
    }

    /// Evicts clients that have been inactive for three intervals and, if there are still too many, the least recently
    /// active ones. Called on each request, so no timer is needed.
    fn evict(&mut self, now: MonoTime) {
        // A scan on every request would take time quadratic in the number of clients.
        if self.expired_at.is_none_or(|at| now.since(at) >= EXPIRY_INTERVAL) {
            self.expired_at = Some(now);
            self.evict_inactive(now);
        }
        while self.clients.len() >= MAX_CLIENTS || self.bytes > MAX_TOTAL_BYTES {
            let oldest = self.clients.iter().min_by_key(|(_, client)| client.last_seen);
            let Some(evicted) = oldest.map(|(id, _)| *id).and_then(|id| self.clients.remove(&id))
            else {
                return;
            };
            self.bytes -= evicted.size();
        }
    }

    fn evict_inactive(&mut self, now: MonoTime) {
        let bytes = &mut self.bytes;
        self.clients.retain(|_, client| {
            let interval = client
                .last_subscription
                .as_ref()
                .map_or(DEFAULT_INTERVAL, |last_subscription| last_subscription.interval);
            let is_live = now.since(client.last_seen) <= MIN_RETENTION.max(interval * 3);
            if !is_live {
                *bytes -= client.size();
            }
            is_live
        });
    }
}

impl ClientInstance {
    fn new(attributes: ClientAttributes, now: MonoTime) -> Self {
        let last_get = None;
        let last_push = None;
        let last_subscription = None;
        let may_resubscribe = false;
        let terminated = false;
        let points = Vec::new();
        Self {
            attributes,
            last_seen: now,
            last_get,
            last_push,
            last_subscription,
            may_resubscribe,
            terminated,
            points,
        }
    }

    /// Approximate memory usage, in bytes.
    fn size(&self) -> usize {
        let attributes = self.attributes.iter().map(|(_, value)| value.len());
        let points = self.points.iter().map(Point::size);
        size_of::<Self>() + attributes.chain(points).sum::<usize>()
    }
}

/// The cluster's subscriptions, parsed from their configs (`source`) whenever those change.
#[derive(Debug, Default)]
struct Subscriptions {
    source: Vec<Arc<RawConfigs>>,
    compiled: Vec<Subscription>,
}

#[derive(Debug)]
struct Subscription {
    metrics: Vec<String>,
    interval: Duration,
    /// `None` if one is invalid or unsupported, so that no client matches.
    patterns: Option<Vec<(String, Regex)>>,
}

impl Subscriptions {
    fn resolve(
        &mut self,
        image: &ClusterImage,
        id: Uuid,
        attributes: &ClientAttributes,
    ) -> ClientSubscription {
        self.refresh(image);
        let matching = self.compiled.iter().filter(|candidate| candidate.matches(attributes));
        let mut metrics = BTreeSet::new();
        let mut interval = DEFAULT_INTERVAL;
        for subscription in matching {
            metrics.extend(subscription.metrics.iter().cloned());
            interval = interval.min(subscription.interval);
        }
        let metrics: Vec<String> = match metrics.contains(ALL_METRICS) {
            true => vec![ALL_METRICS.to_owned()],
            false => metrics.into_iter().collect(),
        };
        // Use a deterministic hash, so that every broker computes the same subscription id for this client.
        let text = format!("{id} {interval:?} {}", metrics.join(","));
        ClientSubscription { subscription: java_string_hash(&text), metrics, interval }
    }

    fn refresh(&mut self, image: &ClusterImage) {
        let first = ConfigResource::new(ConfigKind::ClientMetrics, "");
        let stored = image.configs().range(first..);
        let stored = stored.take_while(|(resource, _)| resource.kind == ConfigKind::ClientMetrics);
        let stored: Vec<_> = stored.map(|(_, configs)| configs.clone()).collect();
        let is_same = |(left, right): (&Arc<_>, &Arc<_>)| Arc::ptr_eq(left, right);
        if stored.len() != self.source.len() || !stored.iter().zip(&self.source).all(is_same) {
            self.compiled = stored.iter().map(|configs| Subscription::new(configs)).collect();
            self.source = stored;
        }
    }
}

impl Subscription {
    fn new(configs: &RawConfigs) -> Self {
        let interval = configs.get("interval.ms").and_then(|text| text.trim().parse().ok());

        // Kafka's controller also accepts patterns that need backtracking.
        let patterns: Option<_> = config_list(configs, "match").map(parse_pattern).collect();
        if patterns.is_none() {
            tracing::warn!(
                patterns = configs.get("match"),
                "a client metrics subscription has an unsupported pattern, so it matches no client"
            );
        }

        Self {
            metrics: config_list(configs, "metrics").map(str::to_owned).collect(),
            interval: interval.map_or(DEFAULT_INTERVAL, Duration::from_millis),
            patterns,
        }
    }

    fn matches(&self, attributes: &ClientAttributes) -> bool {
        let Some(patterns) = &self.patterns else { return false };

        patterns.iter().all(|(name, pattern)| {
            attributes.iter().any(|(key, value)| key == name && pattern.is_match(value))
        })
    }
}

/// Checks that all `match` patterns are valid regular expressions; their `name=pattern` form has already been
/// validated.
///
/// # Errors
/// Fails if a pattern is invalid.
pub fn check_patterns(configs: &RawConfigs) -> Result<(), ConfigError> {
    let invalid = config_list(configs, "match").find(|entry| parse_pattern(entry).is_none());
    let illegal = |entry| ConfigError::Rule(format!("Illegal client matching pattern: {entry}"));
    invalid.map_or(Ok(()), |entry| Err(illegal(entry)))
}

/// Parses `name=pattern`; the pattern must match the entire value.
fn parse_pattern(text: &str) -> Option<(String, Regex)> {
    let (name, pattern) = text.split_once('=')?;
    let pattern = ottla_pattern::Dialect::Java.compile_anchored(pattern.trim()).ok()?;
    Some((name.trim().to_owned(), pattern))
}

fn config_list<'a>(configs: &'a RawConfigs, name: &str) -> impl Iterator<Item = &'a str> {
    let list = configs.get(name).map_or("", String::as_str).split(',');
    list.map(str::trim).filter(|entry| !entry.is_empty())
}

#[cfg(test)]
mod tests {
    use ottla_metadata::generated::ConfigRecord;
    use ottla_types::Offset;

    use super::*;

    /// A metadata image with these subscriptions, each a name and its configs as `key=value; key=value`.
    fn image(subscriptions: &[(&str, &str)]) -> ClusterImage {
        let mut image = ClusterImage::new();
        for (name, configs) in subscriptions {
            for config in configs.split("; ") {
                let (key, value) = config.split_once('=').unwrap();
                let (resource_type, resource_name) = (16, (*name).into());
                let (name, value) = (key.into(), Some(value.into()));
                let record = ConfigRecord { resource_type, resource_name, name, value };
                image.apply(&record.into(), Offset(1)).unwrap();
            }
        }
        image
    }

    fn java_client_attributes() -> ClientAttributes {
        vec![
            ("client_software_name", "apache-kafka-java".to_owned()),
            ("client_software_version", "4.3.1".to_owned()),
        ]
    }

    fn at(seconds: u64) -> MonoTime {
        MonoTime::ZERO.after(Duration::from_secs(seconds))
    }

    #[test]
    fn subscription_is_union_of_matching_subscriptions() {
        let check = |subscriptions: &[(&str, &str)], expected: &str| {
            let effective = ClientMetrics::default();
            let effective = effective
                .get_subscription(&image(subscriptions), Uuid::ONE, java_client_attributes(), at(0))
                .unwrap();
            let actual = format!("{} every {:?}", effective.metrics.join(","), effective.interval);
            assert_eq!(actual, expected, "{subscriptions:?}");
        };
        check(&[], " every 300s");
        check(
            &[("a", "metrics=b.,a."), ("b", "metrics=c.; interval.ms=1000")],
            "a.,b.,c. every 1s",
        );
        check(&[("a", "metrics=b."), ("b", "metrics=*")], "* every 300s");
        let java = "client_software_name=apache-kafka-.*,client_software_version = 4[.].*";
        check(&[("a", &format!("metrics=a.; match={java}"))], "a. every 300s");
        check(
            &[("a", "metrics=a.; interval.ms=100; match=client_software_name=apache")],
            " every 300s",
        );
        check(&[("a", "metrics=a.; match=client_id=.*")], " every 300s");
    }

    #[test]
    fn early_requests_are_throttled() {
        let clients = ClientMetrics::default();
        let initial = image(&[("a", "metrics=*; interval.ms=10000")]);
        let get = |image: &ClusterImage, seconds| {
            clients
                .get_subscription(image, Uuid::ONE, java_client_attributes(), at(seconds))
                .map(|initial| initial.subscription)
        };
        let push = |id, terminating, seconds| {
            clients.validate_push(
                &initial,
                Uuid::ONE,
                java_client_attributes(),
                id,
                terminating,
                at(seconds),
            )
        };
        let id = get(&initial, 0).unwrap();
        assert_eq!(get(&initial, 1), Err(ErrorCode::ThrottlingQuotaExceeded));
        assert_eq!(push(id, false, 5), Ok(()));
        assert_eq!(push(id, false, 6), Err(ErrorCode::ThrottlingQuotaExceeded));
        assert_eq!(push(id + 1, false, 15), Err(ErrorCode::UnknownSubscriptionId));
        assert_eq!(
            get(&initial, 16),
            Ok(id),
            "the error permits an immediate subscription request"
        );
        let other = image(&[("a", "metrics=a.; interval.ms=10000")]);
        assert_ne!(get(&other, 17).unwrap(), id, "the subscription has changed");
        assert!(get(&other, 17).is_err());
        clients.reject_unsupported_compression(Uuid::ONE);
        assert!(get(&other, 17).is_ok(), "the error permits an immediate subscription request");
        assert_eq!(push(id, true, 18), Ok(()));
        assert_eq!(
            push(id, false, 40),
            Err(ErrorCode::InvalidRequest),
            "the client has already terminated"
        );
        let counts = clients.counts();
        assert_eq!((counts.clients, counts.throttled, counts.unknown_subscriptions), (1, 3, 1));
    }

    #[test]
    fn inactive_clients_are_evicted() {
        let clients = ClientMetrics::default();
        let image = image(&[("a", "metrics=*; interval.ms=30000")]);
        clients.get_subscription(&image, Uuid::ONE, java_client_attributes(), at(0)).unwrap();
        clients.store(Uuid::ONE, &[]).unwrap();
        assert_eq!(clients.store(Uuid::ONE, b"no metrics"), Err(ErrorCode::InvalidRecord));
        clients.render(Format::Prometheus, at(90));
        assert_eq!(clients.counts().clients, 1);
        clients.render(Format::Prometheus, at(91));
        assert_eq!(clients.counts().clients, 0);
    }

    #[test]
    fn clients_are_evicted_at_memory_limit() {
        let clients = ClientMetrics::default();
        let (image, long) = (image(&[]), "x".repeat(1 << 20));
        for number in 0..100 {
            let attributes = vec![("client_id", long.clone())];
            clients
                .get_subscription(&image, Uuid::from_parts(1, number), attributes, at(number))
                .unwrap();
        }
        let state = clients.state.lock();
        let total: usize = state.clients.values().map(ClientInstance::size).sum();
        assert_eq!((state.clients.len(), state.bytes), (64, total));
        assert!(state.clients.contains_key(&Uuid::from_parts(1, 99)));
    }

    #[test]
    fn subscription_with_an_unsupported_pattern_matches_no_client() {
        let configs = [("match".to_owned(), "client_id=(?!a).*".to_owned())].into();
        assert!(!Subscription::new(&configs).matches(&ClientAttributes::default()));
    }

    #[test]
    fn patterns_are_regular_expressions() {
        let check = |patterns: &str| {
            check_patterns(&[("match".to_owned(), patterns.to_owned())].into()).is_ok()
        };
        assert!(check("client_id=a.*,client_source_address=127[.].*") && check(""));
        assert!(!check("client_id=a,client_id=("));
    }
}
