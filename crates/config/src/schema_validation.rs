//! A topic's configs for validating produced records against the schema registry, under Confluent's and Redpanda's names.

use crate::error::ConfigError;
use crate::settings::RawConfigs;

const LEVEL: &str = "ottla.schema.validation.level";
const ACTION: &str = "ottla.schema.validation.action";
const DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";

const KEY: FieldKeys = FieldKeys {
    switches: ["confluent.key.schema.validation", "redpanda.key.schema.id.validation"],
    strategies: ["confluent.key.subject.name.strategy", "redpanda.key.subject.name.strategy"],
};
const VALUE: FieldKeys = FieldKeys {
    switches: ["confluent.value.schema.validation", "redpanda.value.schema.id.validation"],
    strategies: ["confluent.value.subject.name.strategy", "redpanda.value.subject.name.strategy"],
};

/// The values of the strategy configs: Confluent's class names, and Redpanda's short ones.
pub(crate) const STRATEGY_NAMES: &[&str] = &[
    "TopicNameStrategy",
    "RecordNameStrategy",
    "TopicRecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
];

/// How the subject follows from a topic and a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubjectNameStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    TopicName,
    /// The full name of the record type.
    RecordName,
    /// `TOPIC-` and that name.
    TopicRecordName,
}

/// The configs of a topic that validates keys, values or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemaValidationConfig {
    /// The strategy for keys; `None` if they are not validated.
    pub key: Option<SubjectNameStrategy>,
    /// The strategy for values; `None` if they are not validated.
    pub value: Option<SubjectNameStrategy>,
    /// Whether the payload must match its schema, besides having the id of a registered one.
    pub checks_payload: bool,
    /// Whether invalid records are rejected, rather than only counted.
    pub rejects: bool,
}

impl SchemaValidationConfig {
    /// Reads a topic's overrides; `None` if it validates nothing.
    pub fn read(overrides: &RawConfigs) -> Option<Self> {
        let key = KEY.read(overrides);
        let value = VALUE.read(overrides);
        if key.is_none() && value.is_none() {
            return None;
        }

        let is_set_to = |name: &str, text| overrides.get(name).is_some_and(|it| it.trim() == text);
        Some(Self {
            key,
            value,
            checks_payload: is_set_to(LEVEL, "payload"),
            rejects: !is_set_to(ACTION, "count"),
        })
    }
}

/// Rejects synonyms that disagree, options without a switch, and validation that would discard dead letters.
pub(crate) fn validate_schema_configs(overrides: &RawConfigs) -> Result<(), ConfigError> {
    for field in [KEY, VALUE] {
        check_synonyms(overrides, field.switches, is_true)?;
        check_synonyms(overrides, field.strategies, parse_strategy)?;
    }

    let takes_dead_letters = overrides.get(DEAD_LETTERS).is_some_and(|text| is_true(text));
    if takes_dead_letters && SchemaValidationConfig::read(overrides).is_some_and(|it| it.rejects) {
        return Err(ConfigError::rule_violation(format!(
            "schema validation would discard the dead letters of {DEAD_LETTERS}=true; set {ACTION}=count"
        )));
    }

    let mut switches = KEY.switches.iter().chain(&VALUE.switches);
    let has_switch = switches.any(|name| overrides.contains_key(*name));
    match [LEVEL, ACTION].iter().find(|name| overrides.contains_key(**name)) {
        Some(option) if !has_switch => Err(ConfigError::rule_violation(format!(
            "{option} has no effect without {}=true or {}=true",
            VALUE.switches[0], KEY.switches[0]
        ))),
        _ => Ok(()),
    }
}

fn check_synonyms<T: PartialEq>(
    overrides: &RawConfigs,
    names: [&str; 2],
    parse: fn(&str) -> T,
) -> Result<(), ConfigError> {
    let [confluent, redpanda] = names;

    match (overrides.get(confluent), overrides.get(redpanda)) {
        (Some(one), Some(other)) if parse(one) != parse(other) => Err(ConfigError::rule_violation(
            format!("{confluent} and {redpanda} are synonyms, but differ: set only one of them"),
        )),
        _ => Ok(()),
    }
}

/// The configs for keys or for values, each under Confluent's name and then Redpanda's.
struct FieldKeys {
    switches: [&'static str; 2],
    strategies: [&'static str; 2],
}

impl FieldKeys {
    fn read(&self, overrides: &RawConfigs) -> Option<SubjectNameStrategy> {
        let mut switches = self.switches.iter().filter_map(|name| overrides.get(*name));
        if !switches.any(|text| is_true(text)) {
            return None;
        }

        let strategy = self.strategies.iter().find_map(|name| overrides.get(*name));
        Some(strategy.map_or(SubjectNameStrategy::TopicName, |text| parse_strategy(text)))
    }
}

fn is_true(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case("true")
}

fn parse_strategy(text: &str) -> SubjectNameStrategy {
    match text.trim().rsplit('.').next() {
        Some("RecordNameStrategy") => SubjectNameStrategy::RecordName,
        Some("TopicRecordNameStrategy") => SubjectNameStrategy::TopicRecordName,
        _ => SubjectNameStrategy::TopicName,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<SchemaValidationConfig>, ConfigError> {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        let overrides = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();

        crate::validate_topic_configs(&overrides, &RawConfigs::new())?;
        Ok(SchemaValidationConfig::read(&overrides))
    }

    #[test]
    fn names_of_both_vendors_can_be_mixed() {
        let config = read(
            "confluent.key.schema.validation=TRUE redpanda.value.schema.id.validation=true \
             confluent.value.subject.name.strategy=io.confluent.kafka.serializers.subject.RecordNameStrategy \
             redpanda.value.subject.name.strategy=RecordNameStrategy ottla.schema.validation.action=count",
        );

        let expected = SchemaValidationConfig {
            key: Some(SubjectNameStrategy::TopicName),
            value: Some(SubjectNameStrategy::RecordName),
            checks_payload: false,
            rejects: false,
        };
        assert_eq!(config.unwrap(), Some(expected));
    }

    #[test]
    fn configs_that_would_be_ignored_or_lose_records_are_rejected() {
        for text in [
            "ottla.schema.validation.level=payload",
            "confluent.key.schema.validation=true redpanda.key.schema.id.validation=false",
            "confluent.key.subject.name.strategy=com.example.Strategy",
            "confluent.value.schema.validation=true errors.deadletterqueue.group.enable=true",
        ] {
            assert!(read(text).is_err(), "{text}");
        }

        let disabled =
            "ottla.schema.validation.level=payload confluent.key.schema.validation=false";
        assert_eq!(read(disabled).unwrap(), None);
    }
}
