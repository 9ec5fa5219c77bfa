//! Client telemetry (KIP-714): the metrics that clients should push, and each client's latest push.
//!
//! Subscriptions are cluster configs (`kafka-client-metrics`, `kafka-configs --entity-type client-metrics`). A client's
//! metrics are exposed at `/metrics` until the client has been inactive for a while. The caller supplies the time.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{ConfigError, Texts};
use ottla_metadata::{ClusterImage, ConfigKind, ConfigResource};
use ottla_metrics::{Format, OtlpError, Point, read_otlp, render_points};
use ottla_types::{ErrorCode, MonoTime, Uuid, java_string_hash};
use parking_lot::Mutex;
use regex::Regex;

/// Minimum time a client is retained after its last request.
const REMEMBERED: Duration = Duration::from_secs(60);

/// How often clients push metrics and request subscriptions, unless a subscription sets another interval.
const INTERVAL: Duration = Duration::from_secs(300);

/// Maximum number of cached client instances, as in Kafka.
const CLIENTS_MAX: usize = 16_384;

/// Maximum decoded size of one push, in bytes.
const PUSH_MAX: usize = 8 << 20;

/// Maximum total size of all clients' metrics in bytes, excluding the latest push.
const KEPT_MAX: usize = 64 << 20;

/// The prefix that matches every metric.
const ALL: &str = "*";

/// The broker's state for clients that push telemetry.
#[derive(Debug, Default)]
pub struct ClientMetrics {
    state: Mutex<State>,
    /// Ensures that only one push is decoded at a time: a malicious push can expand to a hundred times its size.
    reading: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    subscriptions: Subscriptions,
    clients: HashMap<Uuid, Client>,
    /// Memory used by the clients' metrics.
    bytes: usize,
    counts: Counts,
}

/// Counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Number of cached client instances.
    pub(crate) clients: usize,
    /// Requests rejected for arriving too early.
    pub(crate) throttled: u64,
    /// Pushes that were rejected because the subscription had changed.
    pub(crate) unknown_subscriptions: u64,
    /// Pushes that were accepted.
    pub(crate) pushes: u64,
    /// Pushes whose metrics could not be decoded, or were too large.
    pub(crate) refused: u64,
}

/// A client's attributes, named as in `match` patterns and in labels.
pub type About = Vec<(&'static str, String)>;

#[derive(Debug)]
pub(crate) struct Client {
    about: About,
    seen: MonoTime,
    asked: Option<MonoTime>,
    pushed: Option<MonoTime>,
    /// The subscription last sent to the client.
    told: Option<Wanted>,
    /// Whether its last push was rejected with an error that makes clients re-request the subscription immediately.
    may_ask: bool,
    has_ended: bool,
    points: Vec<Point>,
}

/// The effective subscription of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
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
    pub fn ask(
        &self,
        image: &ClusterImage,
        id: Uuid,
        about: About,
        now: MonoTime,
    ) -> Result<Wanted, ErrorCode> {
        let mut state = self.state.lock();
        let (client, counts, wanted) = state.meet(image, id, about, now);
        let last = client.asked.max(client.pushed);
        let early = last.is_some_and(|last| now.since(last) < wanted.interval);
        if early && !client.may_ask && client.told.as_ref() == Some(&wanted) {
            counts.throttled += 1;
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        (client.asked, client.may_ask) = (Some(now), false);
        client.told = Some(wanted.clone());
        Ok(wanted)
    }

    /// Checks whether a client may push metrics now; `ends` marks its final push.
    ///
    /// # Errors
    /// Fails if the client has already sent its final push, pushes too early, or has a stale subscription.
    pub fn admit(
        &self,
        image: &ClusterImage,
        (id, about): (Uuid, About),
        subscription: i32,
        ends: bool,
        now: MonoTime,
    ) -> Result<(), ErrorCode> {
        let mut state = self.state.lock();
        let (client, counts, wanted) = state.meet(image, id, about, now);
        if std::mem::replace(&mut client.has_ended, ends) {
            return Err(ErrorCode::InvalidRequest);
        }
        // A client may push immediately after fetching its subscription, and may send its final push at any time.
        let early = client.pushed.is_some_and(|pushed| now.since(pushed) < wanted.interval);
        if early && client.asked <= client.pushed && !ends {
            counts.throttled += 1;
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        client.pushed = Some(now);
        if subscription != wanted.subscription {
            client.may_ask = true;
            counts.unknown_subscriptions += 1;
            return Err(ErrorCode::UnknownSubscriptionId);
        }
        Ok(())
    }

    /// Returns the error for an unsupported codec, and lets the client request the supported codecs immediately.
    pub fn refuse_codec(&self, id: Uuid) -> ErrorCode {
        if let Some(client) = self.state.lock().clients.get_mut(&id) {
            client.may_ask = true;
        }
        ErrorCode::UnsupportedCompressionType
    }

    /// Replaces a client's stored metrics.
    ///
    /// # Errors
    /// Fails if the metrics cannot be decoded or are too large.
    pub fn keep(&self, id: Uuid, metrics: &[u8]) -> Result<(), ErrorCode> {
        let read = {
            let _one = self.reading.lock();
            read_otlp(metrics, PUSH_MAX)
        };
        let mut state = self.state.lock();
        let state = &mut *state;
        let points = read.map_err(|error| {
            state.counts.refused += 1;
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
        state.forget(now);
        let mut clients: Vec<_> = state.clients.iter().collect();
        clients.sort_by_key(|(id, _)| **id);
        let sent = clients.iter().map(|(_, client)| (&client.about[..], &client.points[..]));
        render_points(format, sent)
    }

    /// The current counters.
    pub(crate) fn counts(&self) -> Counts {
        let state = self.state.lock();
        Counts { clients: state.clients.len(), ..state.counts }
    }
}

impl State {
    /// Finds or adds a client, and returns its subscription.
    fn meet(
        &mut self,
        image: &ClusterImage,
        id: Uuid,
        about: About,
        now: MonoTime,
    ) -> (&mut Client, &mut Counts, Wanted) {
        self.forget(now);
        let Self { subscriptions, clients, bytes, counts } = self;
        let client = clients.entry(id).or_insert_with(|| {
            let client = Client::new(about, now);
            *bytes += client.size();
            client
        });
        client.seen = now;
        let wanted = subscriptions.of(image, id, &client.about);
        (client, counts, wanted)
    }

    /// Evicts clients that have been inactive for three intervals and, if there are still too many, the least recently
    /// active ones. Called on each request, so no timer is needed.
    fn forget(&mut self, now: MonoTime) {
        let bytes = &mut self.bytes;
        self.clients.retain(|_, client| {
            let interval = client.told.as_ref().map_or(INTERVAL, |told| told.interval);
            let is_there = now.since(client.seen) <= REMEMBERED.max(interval * 3);
            if !is_there {
                *bytes -= client.size();
            }
            is_there
        });
        while CLIENTS_MAX <= self.clients.len() || KEPT_MAX < self.bytes {
            let oldest = self.clients.iter().min_by_key(|(_, client)| client.seen);
            let Some(gone) = oldest.map(|(id, _)| *id).and_then(|id| self.clients.remove(&id))
            else {
                return;
            };
            self.bytes -= gone.size();
        }
    }
}

impl Client {
    fn new(about: About, now: MonoTime) -> Self {
        let (asked, pushed, told) = (None, None, None);
        let (may_ask, has_ended, points) = (false, false, Vec::new());
        Self { about, seen: now, asked, pushed, told, may_ask, has_ended, points }
    }

    /// Approximate memory usage, in bytes.
    fn size(&self) -> usize {
        let about = self.about.iter().map(|(_, value)| value.len());
        let points = self.points.iter().map(Point::size);
        size_of::<Self>() + about.chain(points).sum::<usize>()
    }
}

/// The cluster's subscriptions, recompiled after each change.
#[derive(Debug, Default)]
struct Subscriptions {
    of: Vec<Arc<Texts>>,
    compiled: Vec<Subscription>,
}

#[derive(Debug)]
struct Subscription {
    metrics: Vec<String>,
    interval: Duration,
    patterns: Vec<(String, Regex)>,
}

impl Subscriptions {
    fn of(&mut self, image: &ClusterImage, id: Uuid, about: &About) -> Wanted {
        self.follow(image);
        let matching = self.compiled.iter().filter(|one| one.is_for(about));
        let mut metrics = BTreeSet::new();
        let mut interval = INTERVAL;
        for subscription in matching {
            metrics.extend(subscription.metrics.iter().cloned());
            interval = interval.min(subscription.interval);
        }
        let metrics: Vec<String> = match metrics.contains(ALL) {
            true => vec![ALL.to_owned()],
            false => metrics.into_iter().collect(),
        };
        // The id is the same on every broker, because clients send their requests to any of them.
        let text = format!("{id} {interval:?} {}", metrics.join(","));
        Wanted { subscription: java_string_hash(&text), metrics, interval }
    }

    fn follow(&mut self, image: &ClusterImage) {
        let first = ConfigResource::new(ConfigKind::ClientMetrics, "");
        let stored = image.configs().range(first..);
        let stored = stored.take_while(|(resource, _)| resource.kind == ConfigKind::ClientMetrics);
        let stored: Vec<_> = stored.map(|(_, configs)| configs.clone()).collect();
        let is_same = |(one, other): (&Arc<_>, &Arc<_>)| Arc::ptr_eq(one, other);
        if stored.len() != self.of.len() || !stored.iter().zip(&self.of).all(is_same) {
            self.compiled = stored.iter().map(|configs| Subscription::new(configs)).collect();
            self.of = stored;
        }
    }
}

impl Subscription {
    fn new(configs: &Texts) -> Self {
        let interval = configs.get("interval.ms").and_then(|text| text.trim().parse().ok());
        Self {
            metrics: words(configs, "metrics").map(str::to_owned).collect(),
            interval: interval.map_or(INTERVAL, Duration::from_millis),
            // The controller has already validated the patterns; any invalid one is skipped.
            patterns: words(configs, "match").filter_map(parse_pattern).collect(),
        }
    }

    fn is_for(&self, about: &About) -> bool {
        self.patterns.iter().all(|(name, pattern)| {
            about.iter().any(|(own, value)| own == name && pattern.is_match(value))
        })
    }
}

/// Checks that all `match` patterns are valid regular expressions; their `name=pattern` form has already been
/// validated.
///
/// # Errors
/// Fails if a pattern is invalid.
pub fn check_patterns(configs: &Texts) -> Result<(), ConfigError> {
    let wrong = words(configs, "match").find(|word| parse_pattern(word).is_none());
    let illegal = |word| ConfigError::Rule(format!("Illegal client matching pattern: {word}"));
    wrong.map_or(Ok(()), |word| Err(illegal(word)))
}

/// Parses `name=pattern`; the pattern must match the entire value.
fn parse_pattern(text: &str) -> Option<(String, Regex)> {
    let (name, pattern) = text.split_once('=')?;
    let pattern = Regex::new(&format!("^(?:{})$", pattern.trim())).ok()?;
    Some((name.trim().to_owned(), pattern))
}

fn words<'a>(configs: &'a Texts, name: &str) -> impl Iterator<Item = &'a str> {
    let list = configs.get(name).map_or("", String::as_str).split(',');
    list.map(str::trim).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use ottla_metadata::generated::ConfigRecord;
    use ottla_types::Offset;

    use super::*;

    /// Subscriptions by name, each as `key=value; key=value`.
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

    fn java() -> About {
        vec![
            ("client_software_name", "apache-kafka-java".to_owned()),
            ("client_software_version", "4.3.1".to_owned()),
        ]
    }

    fn at(seconds: u64) -> MonoTime {
        MonoTime::ZERO.after(Duration::from_secs(seconds))
    }

    #[test]
    fn a_client_sends_what_any_fitting_subscription_wants() {
        let check = |subscriptions: &[(&str, &str)], expected: &str| {
            let wanted = ClientMetrics::default();
            let wanted = wanted.ask(&image(subscriptions), Uuid::ONE, java(), at(0)).unwrap();
            let said = format!("{} every {:?}", wanted.metrics.join(","), wanted.interval);
            assert_eq!(said, expected, "{subscriptions:?}");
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
    fn who_comes_early_is_sent_away() {
        let clients = ClientMetrics::default();
        let wanted = image(&[("a", "metrics=*; interval.ms=10000")]);
        let ask = |image: &ClusterImage, seconds| {
            clients.ask(image, Uuid::ONE, java(), at(seconds)).map(|wanted| wanted.subscription)
        };
        let push =
            |id, ends, seconds| clients.admit(&wanted, (Uuid::ONE, java()), id, ends, at(seconds));
        let id = ask(&wanted, 0).unwrap();
        assert_eq!(ask(&wanted, 1), Err(ErrorCode::ThrottlingQuotaExceeded));
        assert_eq!(push(id, false, 5), Ok(()));
        assert_eq!(push(id, false, 6), Err(ErrorCode::ThrottlingQuotaExceeded));
        assert_eq!(push(id + 1, false, 15), Err(ErrorCode::UnknownSubscriptionId));
        assert_eq!(ask(&wanted, 16), Ok(id), "the error permits an immediate subscription request");
        let other = image(&[("a", "metrics=a.; interval.ms=10000")]);
        assert_ne!(ask(&other, 17).unwrap(), id, "the subscription has changed");
        assert!(ask(&other, 17).is_err());
        clients.refuse_codec(Uuid::ONE);
        assert!(ask(&other, 17).is_ok(), "the error permits an immediate subscription request");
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
    fn silent_clients_are_forgotten() {
        let clients = ClientMetrics::default();
        let image = image(&[("a", "metrics=*; interval.ms=30000")]);
        clients.ask(&image, Uuid::ONE, java(), at(0)).unwrap();
        clients.keep(Uuid::ONE, &[]).unwrap();
        assert_eq!(clients.keep(Uuid::ONE, b"no metrics"), Err(ErrorCode::InvalidRecord));
        clients.render(Format::Prometheus, at(90));
        assert_eq!(clients.counts().clients, 1);
        clients.render(Format::Prometheus, at(91));
        assert_eq!(clients.counts().clients, 0);
    }

    #[test]
    fn clients_with_long_names_make_room_for_others() {
        let clients = ClientMetrics::default();
        let (image, long) = (image(&[]), "x".repeat(1 << 20));
        for number in 0..100 {
            let about = vec![("client_id", long.clone())];
            clients.ask(&image, Uuid::from_parts(1, number), about, at(number)).unwrap();
        }
        let state = clients.state.lock();
        let known: usize = state.clients.values().map(Client::size).sum();
        assert_eq!((state.clients.len(), state.bytes), (64, known));
        assert!(state.clients.contains_key(&Uuid::from_parts(1, 99)));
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
