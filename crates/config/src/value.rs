//! Parses config values, validates them against their keys, and formats them.
//!
//! Values are trimmed and lists are split as in Kafka, so that the same file has the same meaning.

use std::collections::BTreeSet;
use std::fmt;

use crate::{
    address,
    error::ConfigError,
    key::{Check, Key, KeyDefault, Kind},
};

/// A parsed value.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// The key has no value.
    Null,
    /// A [`Kind::Boolean`] value.
    Bool(bool),
    /// A [`Kind::Short`], [`Kind::Int`] or [`Kind::Long`] value.
    Number(i64),
    /// A [`Kind::Double`] value.
    Double(f64),
    /// A [`Kind::String`] or [`Kind::Class`] value.
    Text(String),
    /// A [`Kind::List`] value.
    List(Vec<String>),
    /// A [`Kind::Password`] value.
    Secret(Secret),
}

/// A sensitive string. `Debug` and `Display` print `[hidden]`, and its memory is zeroed on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(ottla_types::Secret);

impl Secret {
    /// Wraps a sensitive string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(ottla_types::Secret::from(text))
    }

    /// The secret value.
    pub fn reveal(&self) -> &str {
        self.0.expose()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// The placeholder for a sensitive value.
pub const HIDDEN: &str = "[hidden]";

impl Key {
    /// Parses and validates a value for this key.
    pub fn parse(&self, text: &str) -> Result<Value, ConfigError> {
        let value = parse_typed_value(self, text.trim(), text)?;
        validate_value(self, &value)?;
        Ok(value)
    }

    /// The default value, or [`Value::Null`] if the key is required or has no default.
    pub fn default_value(&self) -> Value {
        match self.default {
            KeyDefault::Null | KeyDefault::Required => Value::Null,
            // The test `every_default_is_valid` ensures that parsing a default cannot fail.
            KeyDefault::Text(text) => parse_typed_value(self, text, text).unwrap_or(Value::Null),
        }
    }
}

impl fmt::Display for Value {
    /// Formats the value as Kafka does in DescribeConfigs. Secrets stay hidden and null is empty.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => Ok(()),
            Self::Bool(value) => value.fmt(f),
            Self::Number(value) => value.fmt(f),
            Self::Double(value) => f.write_str(&format_java_double(*value)),
            Self::Text(value) => f.write_str(value),
            Self::List(values) => f.write_str(&values.join(",")),
            Self::Secret(secret) => secret.fmt(f),
        }
    }
}

/// Splits a list value at commas and trims each entry, as Kafka does.
pub fn split_list(text: &str) -> Vec<String> {
    let text = text.trim();
    if text.is_empty() {
        return Vec::new();
    }
    text.split(',').map(|entry| entry.trim().to_owned()).collect()
}

fn parse_typed_value(key: &Key, text: &str, raw: &str) -> Result<Value, ConfigError> {
    let number = |min: i64, max: i64| match text.parse::<i64>() {
        Ok(number) if (min..=max).contains(&number) => Ok(Value::Number(number)),
        _ => Err(ConfigError::invalid_value(key.name, raw, not_a_number_message(key.kind))),
    };
    match key.kind {
        Kind::Boolean if text.eq_ignore_ascii_case("true") => Ok(Value::Bool(true)),
        Kind::Boolean if text.eq_ignore_ascii_case("false") => Ok(Value::Bool(false)),
        Kind::Boolean => {
            let reason = "Expected value to be either true or false";
            Err(ConfigError::invalid_value(key.name, raw, reason))
        }
        Kind::Short => number(i64::from(i16::MIN), i64::from(i16::MAX)),
        Kind::Int => number(i64::from(i32::MIN), i64::from(i32::MAX)),
        Kind::Long => number(i64::MIN, i64::MAX),
        Kind::Double => match text.parse::<f64>() {
            Ok(number) => Ok(Value::Double(number)),
            Err(_) => {
                Err(ConfigError::invalid_value(key.name, raw, not_a_number_message(key.kind)))
            }
        },
        Kind::String | Kind::Class => Ok(Value::Text(text.to_owned())),
        Kind::List => Ok(Value::List(list_entries(key, text))),
        Kind::Password => Ok(Value::Secret(Secret::new(text))),
    }
}

/// Splits a list value, removing duplicates for keys that Kafka treats as sets.
fn list_entries(key: &Key, text: &str) -> Vec<String> {
    let mut list_entries = split_list(text);
    if matches!(key.check, Check::List { .. }) {
        let mut seen = BTreeSet::new();
        list_entries.retain(|entry| seen.insert(entry.clone()));
    }
    list_entries
}

fn not_a_number_message(kind: Kind) -> String {
    format!("Not a number of type {}", kind.name())
}

fn validate_value(key: &Key, value: &Value) -> Result<(), ConfigError> {
    let reject =
        |reason: String| Err(ConfigError::invalid_value(key.name, &value.to_string(), reason));
    match (key.check, value) {
        (Check::AtLeast(min), Value::Number(number)) if *number < min => {
            reject(format!("Value must be at least {min}"))
        }
        (Check::Between(min, _), Value::Number(number)) if *number < min => {
            reject(format!("Value must be at least {min}"))
        }
        (Check::Between(_, max), Value::Number(number)) if max < *number => {
            reject(format!("Value must be no more than {max}"))
        }
        (Check::BetweenF(min, _), Value::Double(number)) if *number < min => {
            reject(format!("Value must be at least {min}"))
        }
        (Check::BetweenF(min, max), Value::Double(number)) if !(min..=max).contains(number) => {
            reject(format!("Value must be no more than {max}"))
        }
        (Check::GzipLevel, Value::Number(number)) if *number != -1 && !(1..=9).contains(number) => {
            reject("Value must be between 1 and 9 or equal to -1".to_owned())
        }
        (Check::OneOf(values), Value::Text(text)) if !values.contains(&text.as_str()) => {
            reject(format!("String must be one of: {}", values.join(", ")))
        }
        (Check::OneOfAnyCase(values), Value::Text(text))
            if !values.iter().any(|word| word.eq_ignore_ascii_case(text)) =>
        {
            reject(format!("String must be one of (case insensitive): {}", values.join(", ")))
        }
        (Check::NonEmpty, Value::Text(text)) if text.is_empty() => {
            reject("String must be non-empty".to_owned())
        }
        (Check::List { of: allowed, empty: allows_empty }, Value::List(entries)) => {
            check_list(key, allowed, allows_empty, entries)
        }
        (Check::ThrottledReplicas, Value::List(entries))
            if !is_valid_throttled_replicas(entries) =>
        {
            let reason = "must be the literal '*' or a list of entries [partition]:[broker]";
            reject(reason.to_owned())
        }
        (Check::Voters, Value::List(entries)) => address::parse_voters(entries).map(drop),
        (Check::HostPorts, Value::List(entries)) => {
            address::parse_bootstrap_servers(key.name, entries).map(drop)
        }
        (Check::ShareOffsetReset, Value::Text(text))
            if crate::ShareAutoOffsetReset::parse(text).is_none() =>
        {
            reject(
                "must be earliest, latest, or by_duration: followed by an ISO 8601 duration"
                    .to_owned(),
            )
        }
        (Check::HttpListener, Value::Text(text))
            if text != "none" && address::host_port(text).is_none() =>
        {
            reject("must be none or host:port".to_owned())
        }
        (Check::OtlpEndpoint, Value::Text(text))
            if !text.is_empty() && address::parse_otlp_endpoint(text).is_none() =>
        {
            reject("must be http://host:port; TLS is not supported, use a proxy for it".to_owned())
        }
        _ => Ok(()),
    }
}

fn check_list(
    key: &Key,
    allowed: &[&str],
    allows_empty: bool,
    entries: &[String],
) -> Result<(), ConfigError> {
    if entries.is_empty() && !allows_empty {
        let valid = match allowed {
            [] => "any non-empty value".to_owned(),
            values => format!("[{}]", values.join(", ")),
        };
        let reason = format!("must not be empty. Valid values include: {valid}");
        return Err(ConfigError::invalid_list(key.name, reason));
    }
    for entry in entries {
        if entry.is_empty() {
            return Err(ConfigError::invalid_list(key.name, "values must not be empty."));
        }
        if !allowed.is_empty() && !allowed.contains(&entry.as_str()) {
            let reason = format!("String must be one of: {}", allowed.join(", "));
            return Err(ConfigError::invalid_value(key.name, entry, reason));
        }
    }
    Ok(())
}

fn is_valid_throttled_replicas(entries: &[String]) -> bool {
    let number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match entries {
        [only] if only == "*" => true,
        entries => entries.iter().all(|entry| {
            entry.split_once(':').is_some_and(|(left, right)| number(left) && number(right))
        }),
    }
}

/// Formats a number as Java's `Double.toString` does.
fn format_java_double(number: f64) -> String {
    let magnitude = number.abs();
    if number == 0.0 || (1e-3..1e7).contains(&magnitude) || !number.is_finite() {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    match text.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn parse_each_line(keys: &mut dyn Iterator<Item = &'static Key>, script: &str) -> String {
        let keys: Vec<_> = keys.collect();
        let mut out = String::new();
        for line in script.lines() {
            let (name, text) = line.split_once('=').unwrap();
            let key = keys.iter().find(|key| key.name == name).unwrap();
            let output = match key.parse(text) {
                Ok(value) => format!("{value}"),
                Err(error) => format!("! {error}"),
            };
            out.push_str(&format!("{line} -> {output}\n"));
        }
        out
    }

    #[test]
    fn every_default_is_valid() {
        for key in table::broker_keys()
            .chain(table::BROKER_DYNAMIC_ONLY)
            .chain(table::TOPIC)
            .chain(table::GROUP)
            .chain(table::CLIENT_METRICS)
        {
            if let Some(text) = key.default_text() {
                key.parse(text).unwrap_or_else(|error| panic!("{}: {error}", key.name));
                assert_eq!(key.default_value().to_string(), text, "{}", key.name);
            }
        }
    }

    #[test]
    fn values_are_parsed_or_rejected_with_kafka_messages() {
        let output = parse_each_line(
            &mut table::TOPIC.iter(),
            "\
retention.ms= -1 
retention.ms=-2
retention.ms=soon
segment.bytes=99999999999
min.cleanable.dirty.ratio=.25
min.cleanable.dirty.ratio=1.5
min.cleanable.dirty.ratio=NaN
cleanup.policy=compact, delete
cleanup.policy=
cleanup.policy=compact,compact
cleanup.policy=compact,
cleanup.policy=shred
compression.type=Zstd
compression.gzip.level=0
compression.zstd.level=23
preallocate=TRUE
preallocate=yes
leader.replication.throttled.replicas=*
leader.replication.throttled.replicas=0:1, 1:2
leader.replication.throttled.replicas=0-1",
        );
        assert_eq!(
            output,
            "\
retention.ms= -1  -> -1
retention.ms=-2 -> ! Invalid value -2 for configuration retention.ms: Value must be at least -1
retention.ms=soon -> ! Invalid value soon for configuration retention.ms: Not a number of type LONG
segment.bytes=99999999999 -> ! Invalid value 99999999999 for configuration segment.bytes: Not a number of type INT
min.cleanable.dirty.ratio=.25 -> 0.25
min.cleanable.dirty.ratio=1.5 -> ! Invalid value 1.5 for configuration min.cleanable.dirty.ratio: Value must be no more than 1
min.cleanable.dirty.ratio=NaN -> ! Invalid value NaN for configuration min.cleanable.dirty.ratio: Value must be no more than 1
cleanup.policy=compact, delete -> compact,delete
cleanup.policy= -> \n\
cleanup.policy=compact,compact -> compact
cleanup.policy=compact, -> ! Configuration 'cleanup.policy' values must not be empty.
cleanup.policy=shred -> ! Invalid value shred for configuration cleanup.policy: String must be one of: compact, delete
compression.type=Zstd -> ! Invalid value Zstd for configuration compression.type: String must be one of: uncompressed, zstd, lz4, snappy, gzip, producer
compression.gzip.level=0 -> ! Invalid value 0 for configuration compression.gzip.level: Value must be between 1 and 9 or equal to -1
compression.zstd.level=23 -> ! Invalid value 23 for configuration compression.zstd.level: Value must be no more than 22
preallocate=TRUE -> true
preallocate=yes -> ! Invalid value yes for configuration preallocate: Expected value to be either true or false
leader.replication.throttled.replicas=* -> *
leader.replication.throttled.replicas=0:1, 1:2 -> 0:1,1:2
leader.replication.throttled.replicas=0-1 -> ! Invalid value 0-1 for configuration leader.replication.throttled.replicas: must be the literal '*' or a list of entries [partition]:[broker]
"
        );
    }

    #[test]
    fn share_offset_reset_accepts_iso_durations() {
        let output = parse_each_line(
            &mut table::GROUP.iter(),
            "\
share.auto.offset.reset=earliest
share.auto.offset.reset=by_duration:PT1H30M
share.auto.offset.reset=by_duration:P1DT0.5S
share.auto.offset.reset=by_duration:PT",
        );
        assert_eq!(output.matches("-> !").count(), 1, "{output}");
        assert!(output.ends_with("followed by an ISO 8601 duration\n"), "{output}");
    }

    #[test]
    fn secrets_are_hidden() {
        let key = table::broker_key("ssl.key.password").unwrap();
        let value = key.parse("hunter2").unwrap();
        assert!(!format!("{value:?} {value}").contains("hunter2"));
        let Value::Secret(secret) = value else { panic!("not a secret") };
        assert_eq!(secret.reveal(), "hunter2");
    }
}
