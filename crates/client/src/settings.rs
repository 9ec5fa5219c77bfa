//! Builds all client options from Kafka's client properties.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use ottla_record::Compression;
use ottla_types::HostPort;

use crate::{
    Acks, ClientOptions, ConsumerOptions, GroupOptions, GroupProtocol, OffsetSpec, ProducerOptions,
    Security, SecurityError, ShareOptions,
};

/// Options of a client, its producers and its consumers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// Addresses, timeouts, TLS and SASL.
    pub client: ClientOptions,
    /// For producers.
    pub producer: ProducerOptions,
    /// For consumers.
    pub consumer: ConsumerOptions,
    /// For consumer group members.
    pub group: GroupOptions,
    /// For share group members.
    pub share: ShareOptions,
}

/// An error in the client settings.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SettingError {
    /// A key has an invalid value.
    #[error("invalid value {value:?} for {key}: expected {takes}")]
    Value {
        /// The key.
        key: &'static str,
        /// The invalid value.
        value: String,
        /// A description of the valid values.
        takes: &'static str,
    },
    /// The TLS or SASL settings are invalid.
    #[error(transparent)]
    Security(#[from] SecurityError),
}

/// Applies a value; if it is invalid, returns a description of the valid values.
type Setter = fn(&mut Settings, &str) -> Result<(), &'static str>;

/// The supported keys with their setters. They are applied in this order, because some depend on earlier ones.
#[rustfmt::skip]
const KEYS: &[(&str, Setter)] = &[
    ("bootstrap.servers", |all, text| HostPort::parse_list(text).map(|it| all.client.bootstrap = it).or(Err("a list of host:port"))),
    ("client.id", |all, text| parse_value(text).map(|it| all.client.connection.client_id = it)),
    ("client.rack", |all, text| parse_value(text).map(|it| all.consumer.rack = Some(it))),
    ("request.timeout.ms", |all, text| parse_millis(text).map(|it| all.client.connection.request_timeout = it)),
    ("default.api.timeout.ms", |all, text| parse_millis(text).map(|it| all.client.api_timeout = it)),
    ("max.block.ms", |all, text| parse_millis(text).map(|it| all.client.api_timeout = it)),
    ("metadata.max.age.ms", |all, text| parse_millis(text).map(|it| all.client.metadata_max_age = it)),
    ("acks", |all, text| parse_acks(text).map(|it| all.producer.acks = it)),
    ("compression.type", |all, text| parse_compression(text).map(|it| all.producer.compression = it)),
    ("batch.size", |all, text| parse_value(text).map(|it| all.producer.batch_bytes = it)),
    ("linger.ms", |all, text| parse_millis(text).map(|it| all.producer.linger = it)),
    ("buffer.memory", |all, text| parse_value(text).map(|it| all.producer.buffer_bytes = it)),
    ("max.request.size", |all, text| parse_value(text).map(|it| all.producer.request_bytes = it)),
    ("max.in.flight.requests.per.connection", |all, text| parse_value(text).map(|it| all.producer.in_flight_max = it)),
    ("retries", set_retries),
    ("enable.idempotence", set_idempotence),
    ("delivery.timeout.ms", |all, text| parse_millis(text).map(|it| all.producer.delivery_timeout = it)),
    ("transactional.id", |all, text| parse_value(text).map(|it| all.producer.transactional_id = Some(it))),
    ("transaction.timeout.ms", |all, text| parse_millis(text).map(|it| all.producer.transaction_timeout = it)),
    ("fetch.min.bytes", |all, text| parse_value(text).map(|it| all.consumer.min_bytes = it)),
    ("fetch.max.bytes", |all, text| parse_value(text).map(|it| all.consumer.max_bytes = it).and_then(|()| parse_value(text)).map(|it| all.share.max_bytes = it)),
    ("fetch.max.wait.ms", |all, text| parse_millis(text).map(|it| (all.consumer.max_wait, all.share.max_wait) = (it, it))),
    ("max.partition.fetch.bytes", |all, text| parse_value(text).map(|it| all.consumer.partition_max_bytes = it)),
    ("auto.offset.reset", |all, text| parse_offset_reset(text).map(|it| all.consumer.reset = it)),
    ("isolation.level", |all, text| parse_isolation_level(text).map(|it| all.consumer.read_committed = it)),
    ("session.timeout.ms", |all, text| parse_millis(text).map(|it| all.group.session_timeout = it)),
    ("heartbeat.interval.ms", |all, text| parse_millis(text).map(|it| all.group.heartbeat_interval = it)),
    ("max.poll.interval.ms", |all, text| parse_millis(text).map(|it| all.group.rebalance_timeout = it)),
    ("auto.commit.interval.ms", |all, text| parse_millis(text).map(|it| all.group.commit_interval = Some(it))),
    ("enable.auto.commit", |all, text| parse_bool(text).map(|on| all.group.commit_interval = all.group.commit_interval.filter(|_| on))),
    ("partition.assignment.strategy", |all, text| parse_assignor(text).map(|it| all.group.protocol = it)),
    ("group.protocol", |all, text| parse_group_protocol(text, all.group.protocol).map(|it| all.group.protocol = it)),
    ("group.instance.id", |all, text| parse_name(text).map(|it| all.group.instance_id = Some(it))),
    ("group.remote.assignor", |all, text| parse_name(text).map(|it| all.group.remote_assignor = Some(it))),
    ("max.poll.records", |all, text| parse_value::<std::num::NonZeroU32>(text).map(|it| all.share.max_records = it.get())),
    ("share.acquire.mode", |all, text| parse_acquire_mode(text).map(|it| all.share.is_record_limit = it)),
];

fn parse_acquire_mode(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "record_limit" => Ok(true),
        "batch_optimized" => Ok(false),
        _ => Err("batch_optimized or record_limit"),
    }
}

impl Settings {
    /// Applies `properties` on top of the defaults of Kafka's Java client. Unknown keys are ignored, as in Java; see
    /// [`Self::supports_key`]. If `security.protocol` is set, the keys of [`Security`] replace the security settings in
    /// `client`.
    ///
    /// # Errors
    /// Fails at the first key with an invalid value.
    pub fn new(
        client: ClientOptions,
        properties: &BTreeMap<String, String>,
    ) -> Result<Self, SettingError> {
        let producer = ProducerOptions {
            batch_bytes: 16 << 10,
            may_reorder: true,
            ..ProducerOptions::default()
        };
        let mut settings = Self {
            client,
            producer,
            consumer: ConsumerOptions::default(),
            group: GroupOptions::default(),
            share: ShareOptions::default(),
        };

        for (key, set) in KEYS {
            let Some(value) = properties.get(*key) else { continue };
            set(&mut settings, value.trim()).map_err(|expected| SettingError::Value {
                key,
                value: value.clone(),
                takes: expected,
            })?;
        }

        if properties.contains_key("security.protocol") {
            Security::from_properties(properties)?.apply(&mut settings.client.connection);
        }

        Ok(settings)
    }

    /// The supported keys, except `ssl.*` and `sasl.*`.
    pub fn keys() -> impl Iterator<Item = &'static str> {
        KEYS.iter().map(|(key, _)| *key).chain(["security.protocol"])
    }

    /// Whether a key is supported.
    pub fn supports_key(key: &str) -> bool {
        key.starts_with("ssl.")
            || key.starts_with("ottla.ssl.")
            || key.starts_with("sasl.")
            || Self::keys().any(|supported| supported == key)
    }
}

fn parse_value<T: FromStr>(text: &str) -> Result<T, &'static str> {
    text.parse().or(Err("a non-negative integer"))
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Err("a non-empty string") } else { Ok(text.to_owned()) }
}

/// Parses milliseconds, capped at `u32::MAX`: Java's `Long.MAX_VALUE` ("never") would overflow an `Instant`.
fn parse_millis(text: &str) -> Result<Duration, &'static str> {
    parse_value(text).map(|millis: u64| Duration::from_millis(millis.min(u32::MAX.into())))
}

fn parse_choice<T: Copy>(
    text: &str,
    choices: &[(&str, T)],
    expected: &'static str,
) -> Result<T, &'static str> {
    choices
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(text))
        .map(|(_, value)| *value)
        .ok_or(expected)
}

fn parse_bool(text: &str) -> Result<bool, &'static str> {
    parse_choice(text, &[("true", true), ("false", false)], "true or false")
}

fn parse_acks(text: &str) -> Result<Acks, &'static str> {
    parse_choice(
        text,
        &[("0", Acks::None), ("1", Acks::Leader), ("all", Acks::All), ("-1", Acks::All)],
        "0, 1 or all",
    )
}

fn parse_compression(text: &str) -> Result<Compression, &'static str> {
    Compression::from_name(&text.to_lowercase()).ok_or("none, gzip, snappy, lz4 or zstd")
}

/// As in Java, `retries=0` turns idempotence off.
fn set_retries(settings: &mut Settings, text: &str) -> Result<(), &'static str> {
    let retries = parse_value(text)?;
    settings.producer.retries = Some(retries);
    settings.producer.idempotent &= retries > 0;
    Ok(())
}

fn set_idempotence(settings: &mut Settings, text: &str) -> Result<(), &'static str> {
    settings.producer.idempotent = parse_bool(text)?;
    if settings.producer.idempotent && settings.producer.acks != Acks::All {
        Err("false unless acks=all")
    } else if settings.producer.idempotent && settings.producer.retries == Some(0) {
        Err("false unless retries is above 0")
    } else {
        Ok(())
    }
}

fn parse_offset_reset(text: &str) -> Result<Option<OffsetSpec>, &'static str> {
    let choices = [
        ("earliest", Some(OffsetSpec::Earliest)),
        ("latest", Some(OffsetSpec::Latest)),
        ("none", None),
    ];
    parse_choice(text, &choices, "earliest, latest or none")
}

fn parse_isolation_level(text: &str) -> Result<bool, &'static str> {
    parse_choice(
        text,
        &[("read_committed", true), ("read_uncommitted", false)],
        "read_committed or read_uncommitted",
    )
}

/// Parses the first assignor in a list, given as a librdkafka name or a Java class.
fn parse_assignor(text: &str) -> Result<GroupProtocol, &'static str> {
    let choices = [
        ("range", GroupProtocol::Eager),
        ("RangeAssignor", GroupProtocol::Eager),
        ("roundrobin", GroupProtocol::RoundRobin),
        ("RoundRobinAssignor", GroupProtocol::RoundRobin),
        ("sticky", GroupProtocol::Sticky),
        ("StickyAssignor", GroupProtocol::Sticky),
        ("cooperative-sticky", GroupProtocol::Cooperative),
        ("CooperativeStickyAssignor", GroupProtocol::Cooperative),
    ];
    let first = text.split(',').next().and_then(|class| class.trim().rsplit('.').next());
    parse_choice(first.unwrap_or(text), &choices, "range, roundrobin, sticky or cooperative-sticky")
}

fn parse_group_protocol(text: &str, classic: GroupProtocol) -> Result<GroupProtocol, &'static str> {
    parse_choice(
        text,
        &[("classic", classic), ("consumer", GroupProtocol::Consumer)],
        "classic or consumer",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_settings(text: &str) -> Result<Settings, String> {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        let properties = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        Settings::new(ClientOptions::new(Vec::new()), &properties)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn properties_are_interpreted_as_in_the_java_client() {
        let sticky = "partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor";
        let all = parse_settings(&format!(
            "{sticky} group.protocol=CLASSIC enable.auto.commit=false auto.commit.interval.ms=7"
        ))
        .unwrap();
        assert_eq!(
            (all.group.protocol, all.group.commit_interval),
            (GroupProtocol::Cooperative, None)
        );
        assert_eq!(
            parse_settings("compression.type=none unknown=1").unwrap().producer.batch_bytes,
            16384
        );
        assert_eq!(
            parse_settings("acks=2").unwrap_err(),
            "invalid value \"2\" for acks: expected 0, 1 or all"
        );
        assert!(
            parse_settings("acks=1 enable.idempotence=true")
                .unwrap_err()
                .ends_with("unless acks=all")
        );
    }

    #[test]
    fn zero_retries_exclude_idempotence() {
        let producer =
            |text| parse_settings(text).map(|all| (all.producer.retries, all.producer.idempotent));
        assert_eq!(producer("retries=2147483647"), Ok((Some(2_147_483_647), true)));
        assert_eq!(producer("retries=0"), Ok((Some(0), false)));
        assert!(producer("retries=0 enable.idempotence=true").unwrap_err().ends_with("above 0"));
        assert!(producer("retries=-1").is_err());
    }

    #[test]
    fn member_options_must_not_be_empty() {
        let group =
            parse_settings("group.instance.id=a group.remote.assignor=range").unwrap().group;
        assert_eq!(group.instance_id.as_deref(), Some("a"));
        assert_eq!(group.remote_assignor.as_deref(), Some("range"));
        assert!(parse_settings("group.instance.id=").unwrap_err().ends_with("non-empty string"));
    }
}
