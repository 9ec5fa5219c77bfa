//! Keeps the new cluster's default retention from expiring records that the source has retained.

use ottla_client::{Admin, ConfigEntry, ConfigResource, ResourceType};
use ottla_config::RawConfigs;
use ottla_tier::Backup;

use crate::{Failure, Reporter};

/// Each topic config, with the broker configs that give its default, by precedence, and their units.
const DEFAULTS: [(&str, &[(&str, i64)]); 2] = [
    (
        "retention.ms",
        &[
            ("log.retention.ms", 1),
            ("log.retention.minutes", 60_000),
            ("log.retention.hours", 3_600_000),
        ],
    ),
    ("retention.bytes", &[("log.retention.bytes", 1)]),
];

/// The source's defaults that a tiered topic must set here, because a broker's default is lower or unknown.
pub(super) async fn inherited_configs(
    admin: &Admin,
    backup: &Backup,
    overrides: &[(String, String)],
    reporter: &dyn Reporter,
) -> Result<RawConfigs, Failure> {
    let mut inherited = RawConfigs::new();
    if backup.default_retention.is_empty() {
        let mut tiered = backup.topics.values().filter(|topic| !topic.directories.is_empty());
        if tiered.any(|topic| !topic.configs.contains_key("retention.ms")) {
            reporter.warn(
                "the backup lacks the source's default retention, so this cluster's applies; to keep all records, add \
                 -c retention.ms=-1 -c retention.bytes=-1",
            );
        }
        return Ok(inherited);
    }

    for broker in admin.client().metadata(Some(&[]), false).await?.brokers {
        let resource = ConfigResource::new(ResourceType::Broker, broker.id.to_string());
        let configs =
            admin.describe_configs(&resource, None, false).await.unwrap_or_else(|error| {
                reporter.warn(&format!("keeping the source's default retention: {error}"));
                Vec::new()
            });

        for (key, broker_keys) in DEFAULTS {
            let Some(&saved) = backup.default_retention.get(key) else { continue };
            let own = broker_keys.iter().find_map(|&(name, unit)| read_limit(&configs, name, unit));
            if own.is_none_or(|own| own < limit(saved)) {
                inherited.insert(key.to_owned(), saved.to_string());
            }
        }
    }

    inherited.retain(|key, _| overrides.iter().all(|(other, _)| other != key));
    for (key, value) in &inherited {
        reporter.info(&format!(
            "tiered topics without a {key} of their own get the source's default, {value}"
        ));
    }

    Ok(inherited)
}

/// The [`limit`] that the broker config `name` sets. `unit` converts its value to the unit of the topic config.
fn read_limit(configs: &[ConfigEntry], name: &str, unit: i64) -> Option<u64> {
    let entry = configs.iter().find(|entry| entry.name == name)?;
    let value: i64 = entry.value.as_ref()?.parse().ok()?;
    Some(limit(value.saturating_mul(unit)))
}

/// A negative value is no limit.
fn limit(value: i64) -> u64 {
    value.try_into().unwrap_or(u64::MAX)
}
