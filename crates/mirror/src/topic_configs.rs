//! Decides which of the source's topic configs a mirror gets.
//!
//! Effective values are copied, because a default of this cluster could delete records that the source keeps. The
//! topic remembers what was copied, so that a different value is known to be the operator's.

use std::collections::BTreeMap;

type Configs = BTreeMap<String, String>;

/// The configs that are copied.
pub const COPIED_KEYS: [&str; 11] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Before Kafka 3.6, one config set both limits.
pub const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
/// With these, nothing is deleted or compacted away.
const SAFE_VALUES: [(&str, &str); 3] =
    [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];

/// The changes to a mirrored topic's configs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicConfigPlan {
    /// The configs to set.
    pub changes: Configs,
    /// The new value of `ottla.mirror.copied.configs`.
    pub copied: String,
    /// The configs that the source hides. Until the operator sets them, nothing expires.
    pub hidden: Vec<&'static str>,
}

/// Parses `ottla.mirror.copied.configs`. A value that the source has hidden is marked with `?`.
pub fn parse_copied_configs(text: &str) -> BTreeMap<&str, &str> {
    text.split(';').filter_map(|entry| entry.split_once('=')).collect()
}

/// Plans the configs of a topic that has the overrides `current`. `source` has the effective values that the source
/// shows, and `copied` is the topic's `ottla.mirror.copied.configs`.
pub fn plan_topic_configs(source: &Configs, current: &Configs, copied: &str) -> TopicConfigPlan {
    let previous = parse_copied_configs(copied);
    let mut plan = TopicConfigPlan::default();
    let mut entries = Vec::new();

    for key in COPIED_KEYS {
        let last = previous.get(key).copied();
        let is_operators = current
            .get(key)
            .is_some_and(|it| Some(it.as_str()) != last.map(|it| it.trim_end_matches('?')));

        // A value that the source no longer shows stays.
        let safe =
            SAFE_VALUES.iter().find(|(name, _)| *name == key).map(|(_, value)| format!("{value}?"));
        let Some(value) = source_value(source, key).or_else(|| last.map(str::to_owned)).or(safe)
        else {
            continue;
        };
        let plain = value.trim_end_matches('?');

        if plain != value && !is_operators {
            plan.hidden.push(key);
        }
        if !is_operators && current.get(key).is_none_or(|it| it != plain) {
            plan.changes.insert(key.to_owned(), plain.to_owned());
        }
        entries.push(format!("{key}={value}"));
    }

    plan.copied = entries.join(";");
    plan
}

fn source_value(source: &Configs, key: &str) -> Option<String> {
    let is_timestamp_limit = key.starts_with("message.timestamp.") && key.ends_with(".max.ms");
    let fallback = if is_timestamp_limit { source.get(TIMESTAMP_DIFFERENCE) } else { None };
    let value = source.get(key).or(fallback)?.trim();

    // Kafka takes any negative retention for unlimited.
    let is_unlimited = key.starts_with("retention.") && value.starts_with('-');
    let value = if is_unlimited { "-1" } else { value };
    (value.len() <= 64 && !value.contains([';', '?'])).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(text: &str) -> Configs {
        parse_copied_configs(text)
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn operator_value_wins_until_it_is_deleted() {
        let source = |ms| {
            configs(&format!(
                "cleanup.policy=delete;retention.bytes=-1;retention.ms={ms};segment.ms=1"
            ))
        };
        let first = plan_topic_configs(&source(30), &Configs::new(), "");
        assert_eq!(
            first.changes,
            configs("cleanup.policy=delete;retention.bytes=-1;retention.ms=30")
        );

        let mut current = first.changes;
        assert_eq!(
            plan_topic_configs(&source(40), &current, &first.copied).changes,
            configs("retention.ms=40")
        );

        current.insert("retention.ms".to_owned(), "99".to_owned());
        let overridden = plan_topic_configs(&source(40), &current, &first.copied);
        assert_eq!(overridden.changes, Configs::new());

        current.remove("retention.ms");
        assert_eq!(
            plan_topic_configs(&source(40), &current, &overridden.copied).changes,
            configs("retention.ms=40")
        );
    }

    #[test]
    fn nothing_expires_while_the_source_hides_its_configs() {
        let hidden = plan_topic_configs(&Configs::new(), &configs("cleanup.policy=compact"), "");
        assert_eq!(hidden.changes, configs("retention.bytes=-1;retention.ms=-1"));
        assert_eq!(hidden.hidden, ["retention.bytes", "retention.ms"]);

        let shown = plan_topic_configs(&configs("retention.ms=5"), &hidden.changes, &hidden.copied);
        assert_eq!(shown.changes.get("retention.ms").map(String::as_str), Some("5"));
    }
}
