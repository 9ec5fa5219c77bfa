//! Finds the configs that one side of a migration has and the other lacks.

use ottla_config::{Input, MirrorConfig, NoLookup, Notice, load, table, validate_topic_config};
use ottla_metadata::mirror;

use super::inventory::{Configs, Inventory, TopicReport};
use super::obstacles::{Kind, Obstacles, Severity};
use super::schemas;

const REJECTED: Kind = Kind {
    problem: "config_rejected",
    severity: Severity::Blocker,
    advice: "Ottla would refuse to start. Change the config, or stop using the plug-in: Ottla cannot load Java classes.",
};
const PLUGIN_IGNORED: Kind = Kind {
    problem: "plugin_ignored",
    severity: Severity::Warning,
    advice: "Ottla starts without it. Make sure that nothing depends on it; scrape /metrics instead of using a reporter.",
};
const NO_EFFECT: Kind = Kind {
    problem: "config_without_effect",
    severity: Severity::Warning,
    advice: "`ottla config explain KEY` gives the reason. They can stay in the file.",
};
const HIDDEN: Kind = Kind {
    problem: "config_hidden",
    severity: Severity::Warning,
    advice: "Run `ottla config check server.properties` on each node, with Kafka's environment. It also checks JAAS files.",
};
const OTTLA_CONFIG: Kind = Kind {
    problem: "ottla_config_set",
    severity: Severity::Warning,
    advice: "If they are left from an earlier migration, delete them with `kafka-configs.sh`.",
};
const SUPER_USERS_ADVICE: &str = "Ottla's controllers accept each other's messages before they have loaded the ACLs, \
    so their principal must be in super.users. Otherwise they cannot elect a leader.";
const NO_SUPER_USERS: Kind =
    Kind { problem: "no_super_users", severity: Severity::Blocker, advice: SUPER_USERS_ADVICE };
const CHECK_SUPER_USERS: Kind = Kind {
    problem: "super_users_unchecked",
    severity: Severity::Warning,
    advice: SUPER_USERS_ADVICE,
};
const TIER_PRINCIPAL: Kind = Kind {
    problem: "tier_principal_unchecked",
    severity: Severity::Warning,
    advice: "Ottla uses the inter-broker listener and principal for it, not the rlmm.config client configs. Make that principal a \
     super user, or allow it Describe, Read and Write on the topic.",
};
const TOPIC_IGNORED: Kind = Kind {
    problem: "topic_config_ignored",
    severity: Severity::Warning,
    advice: "Ottla ignores it. Delete or change it with `kafka-configs.sh`.",
};
const BUILT_IN_STORE: Kind = Kind {
    problem: "built_in_remote_store",
    severity: Severity::Blocker,
    advice: "Kafka needs Aiven's plugin to read the bucket. Replace ottla.tier.url with the plugin's configs on every broker.",
};
const REVOCATION: Kind = Kind {
    problem: "certificate_revocation",
    severity: Severity::Blocker,
    advice: "Kafka would accept revoked certificates. Enable revocation checks in its JVM, then remove the config.",
};
const RESTORED_UNKNOWN: Kind = Kind {
    problem: "restored_topics_unknown",
    severity: Severity::Warning,
    advice: "Allow this principal to read __remote_log_metadata, or make sure that no topic is from `ottla tier restore`.",
};
const RESTORED_TOPIC: Kind = Kind {
    problem: "restored_topic",
    severity: Severity::Blocker,
    advice: "Copy the records that you need to a new topic, and delete the restored one.",
};
const NOT_IN_KAFKA: Kind = Kind {
    problem: "config_not_in_kafka",
    severity: Severity::Warning,
    advice: "They stop having an effect.",
};
const TOPIC_NOT_IN_KAFKA: Kind = Kind {
    problem: "topic_config_not_in_kafka",
    severity: Severity::Warning,
    advice: "It stops having an effect, and some Kafka releases reject changes to such a topic's configs. Delete it first.",
};

/// Plug-in keys that Ottla accepts with any value, and the simple names of the classes that it has built in.
const IGNORED_PLUGINS: [(&str, &str); 5] = [
    ("metric.reporters", "JmxReporter"),
    ("kafka.metrics.reporters", ""),
    ("replica.selector.class", "RackAwareReplicaSelector"),
    ("group.share.assignors", "simple"),
    ("group.share.persister.class.name", "DefaultStatePersister"),
];

/// Loads a Kafka node's configs as Ottla would at startup.
pub(super) fn check_kafka_node(id: u32, configs: &Configs, found: &mut Obstacles) {
    let mut hidden = Vec::new();
    let mut visible = Vec::new();
    for (key, value) in configs {
        match value {
            Some(value) => visible.push((key.clone(), value.clone())),
            None => hidden.push(key.as_str()),
        }
    }

    let file = Some((format!("node {id}"), String::new()));
    let input = Input { file, overrides: visible, ..Input::default() };
    let (problems, notices) = match load(&input, &NoLookup) {
        Ok(loaded) => (Vec::new(), loaded.notices),
        Err(rejected) => (rejected.problems, rejected.notices),
    };

    let mut has_doubtful_error = false;
    for text in problems.iter().map(|problem| problem.error.to_string()) {
        if may_lack_hidden_value(&text, &hidden) {
            has_doubtful_error = true;
        } else {
            found.add_for_node(REJECTED, text, id);
        }
    }

    check_dormant_configs(id, configs, found);

    // An error that a hidden value may explain is reported here instead. Ottla's configs were listed as dormant.
    let unchecked = Vec::from_iter(hidden.into_iter().filter(|key| !key.starts_with("ottla.")));
    if has_doubtful_error || !unchecked.is_empty() {
        let names =
            if unchecked.is_empty() { "JAAS files".to_owned() } else { unchecked.join(", ") };
        found.add_for_node(HIDDEN, format!("not checked, because Kafka hides them: {names}"), id);
    }

    if has_authorizer(configs) && configs.contains_key("remote.log.metadata.manager.listener.name")
    {
        let detail = format!("make sure that the brokers may use {}", ottla_tier::METADATA_TOPIC);
        found.add_for_node(TIER_PRINCIPAL, detail, id);
    }

    check_ignored_plugins(id, configs, found);
    check_configs_without_effect(id, &notices, found);
}

/// Reports Ottla's own configs, which Kafka ignores.
fn check_dormant_configs(id: u32, configs: &Configs, found: &mut Obstacles) {
    let dormant =
        Vec::from_iter(configs.keys().map(String::as_str).filter(|key| key.starts_with("ottla.")));
    if !dormant.is_empty() {
        found.add_for_node(
            OTTLA_CONFIG,
            format!("these take effect with Ottla: {}", dormant.join(", ")),
            id,
        );
    }
}

fn check_ignored_plugins(id: u32, configs: &Configs, found: &mut Obstacles) {
    for (key, built_in) in IGNORED_PLUGINS {
        let classes = configs.get(key).and_then(Option::as_deref).unwrap_or_default().split(',');
        let is_custom =
            |class: &&str| !class.is_empty() && class.rsplit('.').next() != Some(built_in);
        for class in classes.map(str::trim).filter(is_custom) {
            found.add_for_node(PLUGIN_IGNORED, format!("Ottla does not load {key}={class}"), id);
        }
    }
}

fn check_configs_without_effect(id: u32, notices: &[Notice], found: &mut Obstacles) {
    let without_effect = notices.iter().filter_map(|notice| match notice {
        Notice::Inert { name, .. } | Notice::Unknown { name, .. } => Some(name.as_str()),
        _ => None,
    });
    let is_plugin = |name: &str| IGNORED_PLUGINS.iter().any(|(key, _)| *key == name);
    let names = Vec::from_iter(without_effect.filter(|name| !is_plugin(name)));

    if !names.is_empty() {
        found.add_for_node(NO_EFFECT, format!("without effect in Ottla: {}", names.join(", ")), id);
    }
}

fn has_authorizer(configs: &Configs) -> bool {
    configs.get("authorizer.class.name").and_then(Option::as_deref).is_some_and(|it| !it.is_empty())
}

pub(super) fn check_kafka_controller(id: u32, configs: &Configs, found: &mut Obstacles) {
    if has_authorizer(configs) {
        let (kind, detail) = match configs.contains_key("super.users") {
            true => (
                CHECK_SUPER_USERS,
                "make sure that super.users includes the controllers' principal",
            ),
            false => (NO_SUPER_USERS, "there is an authorizer, but super.users is not set"),
        };
        found.add_for_node(kind, detail.to_owned(), id);
    }
}

/// Whether an error may only be about a value that DescribeConfigs does not return, or about a JAAS file.
fn may_lack_hidden_value(error: &str, hidden: &[&str]) -> bool {
    let is_mentioned = |key: &&str| error.contains(table::listener_base(key).unwrap_or(key));
    let has_hidden_store = hidden.iter().any(|key| key.ends_with("storage.backend.class"));
    hidden.iter().any(is_mentioned)
        || has_hidden_store && error.contains("no store is configured")
        || ["jaas", "JAAS", "rsm.config."].iter().any(|it| error.contains(it))
}

pub(super) fn check_kafka_topic(topic: &TopicReport, found: &mut Obstacles) {
    for (key, value) in &topic.overrides {
        if let Some(Err(error)) = value.as_ref().map(|value| validate_topic_config(key, value)) {
            found.add(TOPIC_IGNORED, error.to_string(), Some(topic.name.clone()));
        }
    }
}

pub(super) fn check_ottla_node(id: u32, configs: &Configs, found: &mut Obstacles) {
    let mut ignored = Vec::new();
    for (key, value) in configs {
        let base = table::listener_base(key).unwrap_or(key);
        let is_off = value.as_deref().is_some_and(|it| ["", "false", "none"].contains(&it.trim()));
        match base {
            _ if is_off || !base.starts_with("ottla.") || base == "ottla.version" => {}
            _ if MirrorConfig::split_key(key).is_some() => {}
            "ottla.tier.url" => found.add_for_node(BUILT_IN_STORE, format!("{key} is set"), id),
            "ottla.ssl.crl.location" | "ottla.ssl.crl.fetch.enable" => {
                found.add_for_node(REVOCATION, format!("{key} is set"), id);
            }
            _ => ignored.push(key.as_str()),
        }
    }
    if !ignored.is_empty() {
        found.add_for_node(NOT_IN_KAFKA, format!("Kafka ignores {}", ignored.join(", ")), id);
    }
}

pub(super) fn check_ottla_topic(topic: &TopicReport, found: &mut Obstacles) {
    for key in topic.overrides.keys().filter(|key| key.starts_with("ottla.")) {
        let (kind, detail) = match key.as_str() {
            "ottla.tier.source" => {
                (RESTORED_TOPIC, "Kafka cannot serve restored or read-only topics".to_owned())
            }
            // The controller removes them together with their feature.
            _ if key.starts_with(mirror::PREFIX) => continue,
            _ if schemas::is_reported(topic, key) => continue,
            _ => (TOPIC_NOT_IN_KAFKA, format!("Kafka ignores the topic config {key}")),
        };
        found.add(kind, detail, Some(topic.name.clone()));
    }
}

/// A finished restore leaves no topic config.
pub(super) fn check_restored_topics(inventory: &Inventory, found: &mut Obstacles) {
    match &inventory.restored_topics {
        None => {}
        Some(Err(reason)) => found.add(RESTORED_UNKNOWN, reason.clone(), None),
        Some(Ok(names)) => {
            for name in names {
                found.add(
                    RESTORED_TOPIC,
                    "Kafka cannot read the segments of another cluster".to_owned(),
                    Some(name.clone()),
                );
            }
        }
    }
}
