//! A topic's tiered storage configs. The rules and their messages are Kafka's, because clients display them.

use std::time::Duration;

use ottla_types::Uuid;

use super::TieringConfig;
use crate::broker::effective_topic_texts;
use crate::error::ConfigError;
use crate::settings::RawConfigs;

const ENABLE: &str = "remote.storage.enable";
const COPY_DISABLE: &str = "remote.log.copy.disable";

/// The value of `local.retention.*` that means "as `retention.*`".
const AS_RETENTION: i64 = -2;

/// The configs of a topic with `remote.storage.enable=true`. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicTieringConfig {
    /// How long segments stay on the local disk.
    pub local_retention: Option<Duration>,
    /// How many bytes stay on the local disk.
    pub local_retention_bytes: Option<u64>,
    /// The age at which a closed segment is copied.
    pub copy_lag: Option<Duration>,
    /// The number of newer bytes at which a closed segment is copied.
    pub copy_lag_bytes: Option<u64>,
    /// Whether no more segments are copied.
    pub is_copy_disabled: bool,
    /// Whether [`Self::SOURCE`] is set.
    pub is_read_only: bool,
}

impl TopicTieringConfig {
    /// The config with the directories from which a read-only topic imports segments.
    pub const SOURCE: &str = "ottla.tier.source";

    /// The directories in [`Self::SOURCE`], oldest first.
    pub fn sources(overrides: &RawConfigs) -> Vec<String> {
        overrides
            .get(Self::SOURCE)
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::to_owned)
            .collect()
    }

    /// Whether a topic with these overrides is tiered.
    pub fn is_enabled(overrides: &RawConfigs) -> bool {
        is_true(overrides, ENABLE)
    }

    /// Whether a topic's overrides allow the deletion of its remote segments once tiered storage is disabled.
    pub fn deletes_on_disable(overrides: &RawConfigs) -> bool {
        is_true(overrides, "remote.log.delete.on.disable")
    }

    /// Combines a topic's overrides with the broker's defaults; `None` if the topic is not tiered.
    pub fn resolve(broker: &RawConfigs, overrides: &RawConfigs) -> Option<Self> {
        let texts =
            Self::is_enabled(overrides).then(|| effective_topic_texts(broker, overrides))?;
        let limits = |unit| {
            let Limits { local, lag, .. } = Limits::read(&texts, unit);
            // A lag of -1 means as long as the segment is local.
            (u64::try_from(local).ok(), u64::try_from(if lag == -1 { local } else { lag }).ok())
        };
        let (local_ms, lag_ms) = limits("ms");
        let (local_retention_bytes, copy_lag_bytes) = limits("bytes");
        Some(Self {
            local_retention: local_ms.map(Duration::from_millis),
            local_retention_bytes,
            copy_lag: lag_ms.map(Duration::from_millis),
            copy_lag_bytes,
            is_copy_disabled: is_true(&texts, COPY_DISABLE),
            is_read_only: overrides.contains_key(Self::SOURCE),
        })
    }
}

/// `retention.*`, the effective `local.retention.*` and `remote.copy.lag.*`, in one unit.
struct Limits {
    total: i64,
    local: i64,
    lag: i64,
}

impl Limits {
    fn read(texts: &RawConfigs, unit: &str) -> Self {
        let number = |name: &str| {
            texts.get(&format!("{name}.{unit}")).and_then(|text| text.trim().parse().ok())
        };
        let total = number("retention").unwrap_or(-1);
        let local =
            number("local.retention").filter(|local| *local != AS_RETENTION).unwrap_or(total);
        Self { total, local, lag: number("remote.copy.lag").unwrap_or(0) }
    }
}

fn is_true(texts: &RawConfigs, name: &str) -> bool {
    texts.get(name).is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

/// Validates a topic's effective configs, if it is tiered.
pub(crate) fn validate_tiered_topic(
    texts: &RawConfigs,
    broker: &RawConfigs,
) -> Result<(), ConfigError> {
    if let Some(sources) = texts.get(TopicTieringConfig::SOURCE) {
        // A topic id is 22 characters of base64.
        let has_topic_id = |source: &str| {
            source
                .get(source.len().saturating_sub(22)..)
                .is_some_and(|id| id.parse::<Uuid>().is_ok())
        };
        if !is_true(texts, ENABLE) || !sources.split(',').all(has_topic_id) {
            let reason =
                format!("it requires {ENABLE}=true, and each entry must end in a topic id");
            return Err(ConfigError::invalid_value(TopicTieringConfig::SOURCE, sources, reason));
        }
    }

    if !is_true(texts, ENABLE) {
        return Ok(());
    }
    if !TieringConfig::is_enabled(broker) {
        return Err(ConfigError::rule_violation(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log \
             storage.",
        ));
    }
    if texts.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
        return Err(ConfigError::rule_violation(
            "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list.",
        ));
    }

    validate_limits(texts, "bytes")?;
    validate_limits(texts, "ms")
}

/// Checks that the total retention, the local retention and the copy lag in `unit` are consistent.
fn validate_limits(texts: &RawConfigs, unit: &str) -> Result<(), ConfigError> {
    let Limits { total, local, lag } = Limits::read(texts, unit);
    let total_key = format!("retention.{unit}");
    let local_key = format!("local.retention.{unit}");
    let invalid = |name: &str, value: i64, reason| {
        Err(ConfigError::invalid_value(name, &value.to_string(), reason))
    };

    // A retention of -1 is unlimited.
    if total >= 0 && local == -1 {
        return invalid(
            &local_key,
            local,
            format!("Value must not be -1 as {total_key} value is set as {total}."),
        );
    }
    if total >= 0 && total < local {
        return invalid(
            &local_key,
            local,
            format!("Value must not be more than {total_key} property value: {total}"),
        );
    }
    if local >= 0 && local < lag {
        let reason = format!("Value must not exceed {local_key} (effective value: {local})");
        return invalid(&format!("remote.copy.lag.{unit}"), lag, reason);
    }
    if local != total && is_true(texts, COPY_DISABLE) {
        return Err(ConfigError::rule_violation(format!(
            "When `{COPY_DISABLE}` is set to true, the `{local_key}` and `{total_key}` must be set to the \
             identical value because there will be no more logs copied to the remote storage."
        )));
    }

    Ok(())
}

/// Checks that a change of a topic's overrides does not delete its remote data by accident.
///
/// # Errors
/// Fails if tiered storage is disabled without `remote.log.delete.on.disable=true`.
pub fn validate_tiering_change(old: &RawConfigs, new: &RawConfigs) -> Result<(), ConfigError> {
    if is_true(old, ENABLE) && !is_true(new, ENABLE) && !TopicTieringConfig::deletes_on_disable(new)
    {
        return Err(ConfigError::rule_violation(
            "It is invalid to disable remote storage without deleting remote data. If you want to keep the remote \
             data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If you \
             want to disable remote storage and delete all remote data, please set \
             `remote.storage.enable=false,remote.log.delete.on.disable=true`.",
        ));
    }
    Ok(())
}
