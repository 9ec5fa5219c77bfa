//! Maps environment variables to settings, following the conventions of Kafka's container images.
//!
//! In Apache's image, the `KAFKA_` prefix is removed, the rest is lower-cased, `_` becomes a dot, `__` an underscore
//! and `___` a dash. Bitnami's image uses the prefix `KAFKA_CFG_`. Variables for the images' own scripts are ignored,
//! as are those that Kubernetes and Docker set for a service named kafka.

use crate::{key::KeyDefault, table};

/// The config key that a variable maps to, if any.
pub fn key_of(variable: &str) -> Option<String> {
    if IGNORED_VARIABLES.contains(&variable) {
        return None;
    }
    let rest = variable.strip_prefix(BITNAMI_PREFIX).or_else(|| variable.strip_prefix("KAFKA_"))?;
    let dotted = rest.to_lowercase().replace('_', ".");
    Some(dotted.replace("...", "-").replace("..", "_"))
}

/// The variable that sets a key.
pub(crate) fn variable_for_key(key: &str) -> String {
    let name = key.replace('_', "__").replace('-', "___").replace('.', "_");
    format!("KAFKA_{}", name.to_uppercase())
}

/// The config key that a variable sets, if any. Compose files leave unused variables empty, so an empty value is
/// ignored unless the key has a default and accepts an empty value.
pub(crate) fn key_for_setting(variable: &str, value: &str) -> Option<String> {
    let key = key_of(variable)?;
    if is_service_link(variable, value) {
        return None;
    }

    let accepts_empty = || {
        let definition = table::broker_key(table::listener_base(&key).unwrap_or(&key));
        definition
            .is_some_and(|key| matches!(key.default, KeyDefault::Text(_)) && key.parse("").is_ok())
    };
    (!value.trim().is_empty() || accepts_empty()).then_some(key)
}

pub(crate) fn is_bitnami(variable: &str) -> bool {
    variable.starts_with(BITNAMI_PREFIX)
}

/// Whether Kubernetes or Docker set the variable to describe a service, as in `KAFKA_PORT=tcp://10.0.0.1:9092`.
fn is_service_link(variable: &str, value: &str) -> bool {
    let has_protocol_suffix = |rest: &str| {
        let rest = rest.trim_start_matches(|char: char| char.is_ascii_digit());
        rest.starts_with("_TCP") || rest.starts_with("_UDP")
    };
    variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.split_once("_PORT_").is_some_and(|(_, rest)| has_protocol_suffix(rest))
        || variable.ends_with("_PORT") && value.contains("://")
}

const BITNAMI_PREFIX: &str = "KAFKA_CFG_";

const IGNORED_VARIABLES: &[&str] = &[
    "KAFKA_BASE_DIR",
    "KAFKA_CLUSTER_ID",
    "KAFKA_CONF_DIR",
    "KAFKA_CONF_FILE",
    "KAFKA_DATA_DIR",
    "KAFKA_ENABLE_KRAFT",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_HOME",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_OPTS",
    "KAFKA_JMX_PORT",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_KRAFT_CLUSTER_ID",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    "KAFKA_MOUNTED_CONF_DIR",
    "KAFKA_OPTS",
    "KAFKA_SKIP_KRAFT_STORAGE_INIT",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_VERSION",
    "KAFKA_VOLUME_DIR",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_map_to_keys_as_in_container_images() {
        let check = |variable: &str, value: &str, key: Option<&str>| {
            assert_eq!(key_for_setting(variable, value).as_deref(), key, "{variable}={value}");
        };
        check("KAFKA_NODE_ID", "1", Some("node.id"));
        check("KAFKA_CFG_NODE_ID", "1", Some("node.id"));
        check("KAFKA_LISTENER_NAME_MY__LISTENER_X", "1", Some("listener.name.my_listener.x"));
        check("KAFKA_A___B", "1", Some("a-b"));
        check("KAFKA_PORT", "9092", Some("port"));
        for variable in ["KAFKA_HEAP_OPTS", "KAFKA_KRAFT_CLUSTER_ID", "PATH"] {
            check(variable, "1", None);
        }
        // Variables that Kubernetes sets in every container for a service.
        check("KAFKA_PORT", "tcp://10.0.0.1:9092", None);
        check("KAFKA_PORT_9092_TCP_ADDR", "10.0.0.1", None);
        check("KAFKA_BROKER_SERVICE_HOST", "10.0.0.1", None);
        check("KAFKA_SERVICE_PORT_CLIENT", "9092", None);
        // Unset variables in a Compose file.
        check("KAFKA_ADVERTISED_LISTENERS", "", None);
        check("KAFKA_BROKER_RACK", " ", None);
        check("KAFKA_LOG_CLEANUP_POLICY", "", Some("log.cleanup.policy"));
    }
}
