//! Validates topic, group and client metrics configs before the controller stores them.
//!
//! The messages and the order of checks match Kafka's, because clients display the messages.

use crate::DEAD_LETTER_TOPIC;
use crate::{
    broker::effective_topic_texts, error::ConfigError, key::Key, settings::RawConfigs, table,
    value::Value,
};

/// Validates one topic config.
///
/// # Errors
/// Fails if the name is unknown or the value is invalid.
pub fn validate_topic_config(name: &str, value: &str) -> Result<(), ConfigError> {
    require_known(table::topic_key(name), "topic", name)?.parse(value).map(drop)
}

/// Validates a topic's overrides together with the values it inherits from the broker.
///
/// # Errors
/// Fails if a name is unknown, a value is invalid, or values conflict.
pub fn validate_topic_configs(
    overrides: &RawConfigs,
    broker: &RawConfigs,
) -> Result<(), ConfigError> {
    for name in overrides.keys() {
        require_known(table::topic_key(name), "topic", name)?;
    }
    for (name, value) in overrides {
        validate_topic_config(name, value)?;
    }

    let texts = effective_topic_texts(broker, overrides);
    let number = |name: &str| texts.get(name).and_then(|text| text.trim().parse::<i64>().ok());
    let min = number("min.compaction.lag.ms");
    let max = number("max.compaction.lag.ms");
    if let (Some(min), Some(max)) = (min, max)
        && max < min
    {
        return Err(ConfigError::rule_violation(format!(
            "conflict topic config setting min.compaction.lag.ms ({min}) > \
             max.compaction.lag.ms ({max})"
        )));
    }

    crate::schema_validation::validate_schema_configs(overrides)?;
    crate::tiering::validate_tiered_topic(&texts, broker)
}

/// Validates a group's configs together with the values it inherits from the broker.
///
/// # Errors
/// Fails if a name is unknown, a value is invalid or outside the broker's bounds, or values conflict.
pub fn validate_group_configs(
    configs: &RawConfigs,
    broker: &RawConfigs,
) -> Result<(), ConfigError> {
    // An unknown name is reported before any invalid value.
    for name in configs.keys() {
        require_known(table::group_key(name), "group", name)?;
    }
    for (name, value) in configs {
        require_known(table::group_key(name), "group", name)?.parse(value)?;
    }

    let number = |name: &str| numeric_group_config(name, configs, broker);
    for key in table::GROUP {
        let is_checked_only_if_set = key.name.ends_with("assignment.interval.ms");
        if is_checked_only_if_set && !configs.contains_key(key.name) {
            continue;
        }
        if let Some(value) = number(key.name) {
            check_broker_bounds(key.name, value, broker)?;
        }
    }

    if configs.get(DEAD_LETTER_TOPIC).is_some_and(|name| name.trim().starts_with("__")) {
        return Err(ConfigError::rule_violation(format!(
            "{DEAD_LETTER_TOPIC} must not begin with __"
        )));
    }

    for kind in ["consumer", "share", "streams"] {
        let session = format!("{kind}.session.timeout.ms");
        let heartbeat = format!("{kind}.heartbeat.interval.ms");
        if number(&session) <= number(&heartbeat) {
            return Err(ConfigError::rule_violation(format!(
                "{session} must be greater than {heartbeat}"
            )));
        }
    }

    Ok(())
}

/// Checks a group config against the broker configs that bound it: `KIND.X` must be between `group.KIND.min.X` and
/// `group.KIND.max.X`.
fn check_broker_bounds(name: &str, value: i64, broker: &RawConfigs) -> Result<(), ConfigError> {
    let Some((kind, rest)) = name.split_once('.') else { return Ok(()) };
    let min_key = format!("group.{kind}.min.{rest}");
    let max_key = match name {
        "streams.num.standby.replicas" => "group.streams.max.standby.replicas".to_owned(),
        "streams.num.warmup.replicas" => "group.streams.max.warmup.replicas".to_owned(),
        _ => format!("group.{kind}.max.{rest}"),
    };

    if numeric_broker_config(&min_key, broker).is_some_and(|min| value < min) {
        let text = format!("{name} must be greater than or equal to {min_key}");
        return Err(ConfigError::rule_violation(text));
    }
    if numeric_broker_config(&max_key, broker).is_some_and(|max| value > max) {
        let text = format!("{name} must be less than or equal to {max_key}");
        return Err(ConfigError::rule_violation(text));
    }
    Ok(())
}

/// Validates the configs of a client metrics subscription (KIP-714).
///
/// # Errors
/// Fails if a name is unknown or a value is invalid. Entries of `match` are only checked for the form `name=pattern`.
pub fn validate_client_metrics_configs(configs: &RawConfigs) -> Result<(), ConfigError> {
    for name in configs.keys() {
        if table::client_metrics_key(name).is_none() {
            let text = format!("Unknown client metrics configuration: {name}");
            return Err(ConfigError::Request(text));
        }
    }
    for (name, text) in configs {
        let Some(key) = table::client_metrics_key(name) else { continue };
        match key.parse(text)? {
            Value::Number(millis) if !(100..=3_600_000).contains(&millis) => {
                return Err(ConfigError::Request(format!(
                    "Invalid value {millis} for interval.ms, interval must be between 100 and \
                     3600000 (1 hour)"
                )));
            }
            Value::List(patterns) if name == "match" => {
                if let Some(invalid) =
                    patterns.iter().find(|pattern| !is_valid_match_pattern(pattern))
                {
                    let text = format!("Illegal client matching pattern: {invalid}");
                    return Err(ConfigError::rule_violation(text));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn require_known(
    key: Option<&'static Key>,
    resource: &'static str,
    name: &str,
) -> Result<&'static Key, ConfigError> {
    key.ok_or_else(|| ConfigError::UnknownName { resource, name: name.to_owned() })
}

fn numeric_group_config(name: &str, configs: &RawConfigs, broker: &RawConfigs) -> Option<i64> {
    let key = table::group_key(name)?;
    let text = configs.get(name).cloned();
    let text = text.or_else(|| crate::broker::inherited_value(key, broker));
    match text.and_then(|text| key.parse(&text).ok()).unwrap_or_else(|| key.default_value()) {
        Value::Number(number) => Some(number),
        _ => None,
    }
}

fn numeric_broker_config(name: &str, broker: &RawConfigs) -> Option<i64> {
    let key = table::broker_key(name)?;
    let parsed = broker.get(name).and_then(|text| key.parse(text).ok());
    match parsed.unwrap_or_else(|| key.default_value()) {
        Value::Number(number) => Some(number),
        _ => None,
    }
}

fn is_valid_match_pattern(pattern: &str) -> bool {
    let params = [
        "client_instance_id",
        "client_id",
        "client_software_name",
        "client_software_version",
        "client_source_address",
        "client_source_port",
    ];
    // Ignore trailing `=`, because Kafka uses Java's `split`, which drops trailing empty strings.
    match pattern.trim_end_matches('=').split_once('=') {
        Some((name, value)) => params.contains(&name.trim()) && !value.contains('='),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(properties: &str) -> RawConfigs {
        let pair = |part: &str| part.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
        properties.split(';').filter_map(pair).collect()
    }

    fn outcome_text(result: Result<(), ConfigError>) -> String {
        result.map_or_else(|error| error.to_string(), |()| "fine".to_owned())
    }

    #[test]
    fn topic_configs_are_validated() {
        let topic = |properties, broker| {
            outcome_text(validate_topic_configs(&texts(properties), &texts(broker)))
        };
        assert_eq!(topic("retention.ms=1;ottla.durability=os", ""), "fine");
        assert_eq!(topic("no.such=1", ""), "Unknown topic config name: no.such");
        assert_eq!(
            topic("retention.ms=x", ""),
            "Invalid value x for configuration retention.ms: Not a number of type LONG"
        );
        assert_eq!(
            topic("min.compaction.lag.ms=9", "log.cleaner.max.compaction.lag.ms=5"),
            "conflict topic config setting min.compaction.lag.ms (9) > max.compaction.lag.ms (5)"
        );
        assert!(topic("remote.storage.enable=true", "").starts_with("Tiered Storage"));
    }

    #[test]
    fn group_configs_are_validated() {
        let group = |properties, broker| {
            outcome_text(validate_group_configs(&texts(properties), &texts(broker)))
        };
        assert_eq!(group("consumer.session.timeout.ms=50000", ""), "fine");
        assert_eq!(
            group("consumer.session.timeout.ms=50", ""),
            "consumer.session.timeout.ms must be greater than or equal to \
             group.consumer.min.session.timeout.ms"
        );
        assert_eq!(
            group("streams.num.standby.replicas=3", ""),
            "streams.num.standby.replicas must be less than or equal to \
             group.streams.max.standby.replicas"
        );
        let raised_max = "group.consumer.max.heartbeat.interval.ms=90000";
        assert_eq!(
            group("consumer.heartbeat.interval.ms=45000", raised_max),
            "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms"
        );
        assert_eq!(group("x=1", ""), "Unknown group config name: x");
    }

    #[test]
    fn client_metrics_configs_are_validated() {
        let metrics =
            |properties| outcome_text(validate_client_metrics_configs(&texts(properties)));
        assert_eq!(metrics("interval.ms=100;metrics=*;match=client_id=a.*"), "fine");
        assert!(metrics("interval.ms=99").contains("interval must be between"));
        assert_eq!(metrics("match=client_id=a=,client_software_name=b"), "fine");
        assert!(metrics("match=client_id=").starts_with("Illegal client matching pattern"));
        assert!(metrics("match=client_id=a=b").starts_with("Illegal client matching pattern"));
        assert!(metrics("match=nobody=a").starts_with("Illegal client matching pattern"));
        assert!(metrics("x=1").starts_with("Unknown client metrics configuration"));
    }
}
