//! What a migration means for a schema registry, and for topics that validate schemas.

use ottla_config::{RawConfigs, RegistryConfig, SchemaValidationConfig};
use ottla_registry::TOPIC;

use super::inventory::{Inventory, TopicReport};
use super::obstacles::{Kind, Obstacles, Severity};

const EXTERNAL_REGISTRY: Kind = Kind {
    problem: "external_schema_registry",
    severity: Severity::Warning,
    advice: "It keeps working; leave it running. Once every node runs Ottla, the built-in registry can replace it with \
     `ottla schema take-over`.",
};
const NO_SCHEMAS: Kind = Kind {
    problem: "schema_validation_without_schemas",
    severity: Severity::Blocker,
    advice: "Ottla validates against this cluster's _schemas, not confluent.schema.registry.url, and would reject all \
     records. Disable the validation, and enable it again after the migration and `ottla schema import`.",
};
const VALIDATION_SOURCE: Kind = Kind {
    problem: "schema_validation_source",
    severity: Severity::Warning,
    advice: "Ottla validates against this cluster's _schemas, not confluent.schema.registry.url. Unless that topic has the \
     current schemas and the brokers may read it, disable the validation first, or all records will be rejected.",
};
pub(super) const MANAGED_REGISTRY: Kind = Kind {
    problem: "schema_registry_managed",
    severity: Severity::Blocker,
    advice: "Kafka has no schema registry. Run `ottla schema hand-back`, start one such as Karapace on this cluster, and \
     point the clients at it.",
};
const VALIDATION_ENDS: Kind = Kind {
    problem: "schema_validation_not_in_kafka",
    severity: Severity::Warning,
    advice: "Invalid records will be accepted without notice, and Kafka rejects changes to such a topic's configs. Delete \
     them first, unless you go back to Confluent Server, which has the confluent.* ones.",
};

const VALIDATION_PREFIXES: [&str; 5] = [
    "confluent.key.",
    "confluent.value.",
    "redpanda.key.",
    "redpanda.value.",
    "ottla.schema.validation.",
];

pub(super) fn check_way_to_ottla(inventory: &Inventory, found: &mut Obstacles) {
    let (kind, detail) = match inventory.topics.iter().find(|it| it.name == TOPIC) {
        Some(topic) if RegistryConfig::is_managed(&visible_overrides(topic)) => return,
        Some(topic) => {
            let detail = "a schema registry stores its schemas in this cluster";
            found.add(EXTERNAL_REGISTRY, detail.to_owned(), Some(topic.name.clone()));

            (VALIDATION_SOURCE, "topics validate schemas".to_owned())
        }
        None => (NO_SCHEMAS, format!("topics validate schemas, but the cluster has no {TOPIC}")),
    };

    for topic in &inventory.topics {
        if SchemaValidationConfig::read(&visible_overrides(topic)).is_some_and(|it| it.rejects) {
            found.add(kind, detail.clone(), Some(topic.name.clone()));
        }
    }
}

pub(super) fn check_way_to_kafka(inventory: &Inventory, found: &mut Obstacles) {
    for topic in &inventory.topics {
        if RegistryConfig::is_managed(&visible_overrides(topic)) {
            let detail = "the built-in schema registry manages its topic";
            found.add(MANAGED_REGISTRY, detail.to_owned(), Some(topic.name.clone()));
        }

        let keys = topic.overrides.keys().map(String::as_str);
        let keys = Vec::from_iter(keys.filter(|key| is_validation_config(key)));
        if !keys.is_empty() {
            let detail =
                format!("Kafka does not validate schemas, and ignores {}", keys.join(", "));
            found.add(VALIDATION_ENDS, detail, Some(topic.name.clone()));
        }
    }
}

/// Whether [`check_way_to_kafka`] reports this config of the topic.
pub(super) fn is_reported(topic: &TopicReport, key: &str) -> bool {
    is_validation_config(key)
        || key == RegistryConfig::MANAGED && RegistryConfig::is_managed(&visible_overrides(topic))
}

fn is_validation_config(key: &str) -> bool {
    VALIDATION_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

fn visible_overrides(topic: &TopicReport) -> RawConfigs {
    topic.overrides.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect()
}
