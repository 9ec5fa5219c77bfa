//! Layers dynamic broker configs over the static settings (KIP-226).
//!
//! Precedence, highest first: per-broker, cluster-wide default, static, built-in default. A dynamic value hides the
//! static values of its synonyms in other units, so a dynamic `log.retention.ms` overrides a static
//! `log.retention.hours`.

use std::sync::Arc;

use crate::broker::with_node_id;
use crate::{
    broker::{BrokerConfig, TopicConfig},
    dynamic_listeners::{self, is_listener_config},
    error::ConfigError,
    key::{Scope, Status},
    provider::{Lookup, Providers},
    revocation::RevocationConfig,
    security_checks,
    settings::{RawConfigs, is_sensitive},
    table,
    value::split_list,
};

/// The brokers that a dynamic config applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// This broker: the resource name is its id.
    Broker,
    /// All brokers: the resource name is empty.
    ClusterDefault,
}

/// Static settings and dynamic configs of one broker.
#[derive(Clone)]
pub struct Layers {
    pub(crate) static_config: Arc<RawConfigs>,
    pub(crate) cluster: Arc<RawConfigs>,
    pub(crate) broker: Arc<RawConfigs>,
    merged: Arc<RawConfigs>,
    /// The name of a stored security config that is not applied, because its whole layer was ignored as invalid.
    ignored_security_config: Option<String>,
}

impl std::fmt::Debug for Layers {
    /// Shows only names, since values may be secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Layers")
            .field("static_config", &self.static_config.keys())
            .field("cluster", &self.cluster.keys())
            .field("broker", &self.broker.keys())
            .finish()
    }
}

impl Layers {
    /// Creates layers with only the static settings.
    pub fn new(static_config: RawConfigs) -> Self {
        let static_config = Arc::new(with_node_id(&static_config));
        let empty = Arc::new(RawConfigs::new());
        Self {
            merged: static_config.clone(),
            static_config,
            cluster: empty.clone(),
            broker: empty,
            ignored_security_config: None,
        }
    }

    /// Combines the static settings with these dynamic configs from the metadata log.
    ///
    /// Never fails, because stored configs must not stop a broker: configs that are invalid or not dynamic are ignored
    /// and their errors returned. If the rest violate a cross-key rule, it tries ignoring the dynamic listener configs,
    /// then the cluster-wide defaults, then the per-broker configs, and finally both layers. If this drops a security
    /// config, [`Self::resolve_provider_references`] fails.
    pub fn with_dynamic(
        &self,
        cluster: &RawConfigs,
        broker: &RawConfigs,
    ) -> (Self, Vec<ConfigError>) {
        let mut ignored = Vec::new();
        let cluster = valid_configs(cluster, Target::ClusterDefault, &mut ignored);
        let broker = valid_configs(broker, Target::Broker, &mut ignored);

        let mut layers = self.with_first_valid_layers(&cluster, &broker, &mut ignored);

        let ignores_listeners = dynamic_listeners::LISTENER_KEYS
            .iter()
            .any(|key| layers.broker.get(*key) != broker.get(*key));
        if ignores_listeners {
            ignored.push(ConfigError::rule_violation(
                "a dynamic config conflicts with this node's static configuration, so any listener that the \
                 dynamic `listeners` or `listener.security.protocol.map` adds, removes or changes stays closed: \
                 set these two dynamic configs again, or delete them"
            ));
        }

        layers.ignored_security_config = first_ignored_security_config(&cluster, &layers.cluster)
            .or_else(|| first_ignored_security_config(&broker, &layers.broker));

        (layers, ignored)
    }

    /// Applies the first combination of the layers that satisfies the cross-key rules, and adds the errors of the
    /// rejected combinations to `ignored`.
    fn with_first_valid_layers(
        &self,
        cluster: &RawConfigs,
        broker: &RawConfigs,
        ignored: &mut Vec<ConfigError>,
    ) -> Self {
        let empty = RawConfigs::new();
        let without_new_listeners =
            dynamic_listeners::fallback_configs(&self.static_config, broker);
        let mut only_listeners = without_new_listeners.clone();
        only_listeners.retain(|name, _| is_listener_config(name));

        let mut candidates = vec![
            (cluster, broker),
            (cluster, &without_new_listeners),
            (&empty, broker),
            (cluster, &only_listeners),
        ];
        candidates.dedup();

        for (cluster_layer, broker_layer) in candidates {
            let layers = self.with_layers(cluster_layer, broker_layer);
            match layers.validated_config() {
                Ok(_) => return layers,
                Err(errors) => ignored.extend(errors),
            }
        }

        self.with_layers(&empty, &only_listeners)
    }

    /// Returns the effective configuration, and also checks that dynamic listeners do not change anything that must
    /// stay static.
    fn validated_config(&self) -> Result<BrokerConfig, Vec<ConfigError>> {
        let config = self.config()?;
        if self.broker.keys().any(|name| is_listener_config(name)) {
            let static_config = BrokerConfig::read(&self.static_config)?;
            dynamic_listeners::check_against_static(&static_config, &config)
                .map_err(|error| vec![error])?;
        }
        Ok(config)
    }

    fn with_layers(&self, cluster: &RawConfigs, broker: &RawConfigs) -> Self {
        let mut merged = (*self.static_config).clone();
        overlay(&mut merged, cluster);
        overlay(&mut merged, broker);
        for name in CLAMPED_KEYS {
            clamp_assignment_interval(&mut merged, name);
        }
        Self {
            static_config: self.static_config.clone(),
            cluster: Arc::new(cluster.clone()),
            broker: Arc::new(broker.clone()),
            merged: Arc::new(merged),
            ignored_security_config: None,
        }
    }

    /// The effective raw values across all layers, including sensitive ones.
    pub fn texts(&self) -> &RawConfigs {
        &self.merged
    }

    /// `ottla.coordinator.skip.undecodable.partitions`.
    pub fn partitions_skipping_undecodable_records(&self) -> Vec<String> {
        crate::reader::Reader::new(&self.static_config)
            .list("ottla.coordinator.skip.undecodable.partitions")
    }

    /// `ottla.client.telemetry.enable`.
    pub fn is_client_telemetry_enabled(&self) -> bool {
        crate::reader::Reader::new(&self.merged).flag("ottla.client.telemetry.enable")
    }

    /// The effective configuration.
    ///
    /// # Errors
    /// Fails if the static settings are invalid.
    pub fn config(&self) -> Result<BrokerConfig, Vec<ConfigError>> {
        BrokerConfig::read(&self.merged)
    }

    /// Like [`Self::resolve_provider_references`], but returns only the typed configuration.
    ///
    /// # Errors
    /// See [`Self::resolve_provider_references`].
    pub fn resolved_config(&self, lookup: &dyn Lookup) -> Result<BrokerConfig, ConfigError> {
        self.resolve_provider_references(lookup).map(|(config, _)| config)
    }

    /// Returns [`Self::config`] and [`Self::texts`] with config provider references in dynamic security configs
    /// resolved. Only providers declared in the static settings are used, so the operator controls what a user with
    /// AlterConfigs permission can make the node read.
    ///
    /// # Errors
    /// Fails if a reference cannot be resolved, the result is invalid, or a stored security config was ignored.
    pub fn resolve_provider_references(
        &self,
        lookup: &dyn Lookup,
    ) -> Result<(BrokerConfig, RawConfigs), ConfigError> {
        if let Some(name) = &self.ignored_security_config {
            return Err(ConfigError::rule_violation(format!(
                "{name} is not applied, because the dynamic configs stored with it are invalid for this node"
            )));
        }

        let providers = Providers::read_declared(&self.static_config)?;
        let mut texts = (*self.merged).clone();
        let is_dynamic = |name| self.cluster.contains_key(name) || self.broker.contains_key(name);
        for (name, text) in self
            .merged
            .iter()
            .filter(|(name, _)| is_dynamic(*name) && security_checks::is_security_config(name))
        {
            texts.extend(providers.resolve(name, text, lookup)?.map(|text| (name.clone(), text)));
            if let Some(provider) = providers.find_undeclared_provider(text)
                && is_sensitive(name)
            {
                return Err(ConfigError::rule_violation(format!(
                    "{name} refers to config provider {provider}, which is not declared in config.providers in \
                     this node's configuration file"
                )));
            }
        }

        Ok((BrokerConfig::read(&texts).map_err(|mut errors| errors.swap_remove(0))?, texts))
    }

    /// Explains why a security config has no effect on this node, or which listener- or mechanism-specific key
    /// overrides it. Returns `None` if it is fully in effect.
    pub fn ineffective_reason(&self, name: &str, config: &BrokerConfig) -> Option<String> {
        if security_checks::is_unused(name, self.merged.get(name)?, &config.security) {
            return Some("no listener of this node uses TLS or SASL".to_owned());
        }
        security_checks::ineffective_reason(name, &self.merged, &config.security).or_else(|| {
            let overriding_key = security_checks::overriding_key(name, &self.merged);
            overriding_key.map(|overriding_key| {
                format!("{overriding_key} overrides it for that listener or mechanism")
            })
        })
    }

    /// Whether to accept a security config that has no effect. True if the config applies only to Java, has no listener
    /// prefix, or names a listener that is in the protocol map but has not been added yet.
    pub fn allows_ineffective_config(name: &str, config: &BrokerConfig) -> bool {
        let Some(base) = table::listener_base(name) else { return true };
        let is_named = |listener: &String| {
            name.starts_with(&format!("listener.name.{}.", listener.to_lowercase()))
        };
        let listeners = &config.listeners;
        let may_be_added = listeners.protocols.keys().any(is_named)
            && !listeners
                .all
                .iter()
                .map(|it| &it.name)
                .chain(&listeners.controller_names)
                .any(is_named);
        may_be_added
            || table::broker_key(base)
                .is_some_and(|key| matches!(key.status, Status::Meaningless(_)))
    }

    /// Returns a copy in which `configs` replaces the dynamic configs of `target`.
    #[must_use]
    pub fn with_target(&self, target: Target, configs: &RawConfigs) -> Self {
        match target {
            Target::ClusterDefault => self.with_layers(configs, &self.broker),
            Target::Broker => self.with_layers(&self.cluster, configs),
        }
    }

    /// Whether a controller listener accepts connections before the ACLs are loaded (`early.start.listeners`).
    pub fn is_early_start_listener(&self, listener: &str) -> bool {
        let is_named =
            |list: &String| split_list(list).iter().any(|it| it.eq_ignore_ascii_case(listener));
        self.static_config.get("early.start.listeners").is_none_or(is_named)
    }

    /// The effective configs of a topic with these overrides, and the errors of any ignored overrides.
    pub fn topic_config(&self, overrides: &RawConfigs) -> (TopicConfig, Vec<ConfigError>) {
        TopicConfig::resolve(&self.merged, overrides)
    }

    /// Validates `configs` as the new dynamic configs of `target`, before they are sent to the controller.
    ///
    /// # Errors
    /// Fails if a key cannot be updated dynamically for this target, a value is invalid, or the result violates a
    /// cross-key rule.
    pub fn validate_change(&self, target: Target, configs: &RawConfigs) -> Result<(), ConfigError> {
        validate_names(target, configs)?;
        crate::mirror::validate_all(configs)?;

        // Reject misspelled listener keys, but only new ones: one that is already set must not block other changes.
        for name in configs.keys().filter(|name| !self.merged.contains_key(*name)) {
            if let Some(intended) = security_checks::intended_listener_key(name) {
                return Err(ConfigError::rule_violation(format!(
                    "unknown key {name}; did you mean {intended}?"
                )));
            }
        }
        let layers = self.with_target(target, configs);
        let config = layers.validated_config().map_err(|mut errors| errors.swap_remove(0))?;
        if configs.keys().any(|name| is_listener_config(name))
            && let Ok(current) = self.config()
        {
            dynamic_listeners::check_unchanged(&current.listeners, &config.listeners, |_| true)?;
        }
        self.validate_thread_counts(&layers)
    }

    /// Checks that no thread count is more than doubled or halved in one update.
    fn validate_thread_counts(&self, new: &Self) -> Result<(), ConfigError> {
        for name in THREAD_COUNT_KEYS {
            let (Some(before), Some(after)) = (self.number(name), new.number(name)) else {
                continue;
            };
            let prefix =
                format!("Dynamic thread count update validation failed for {name}={after}");
            if after < before / 2 {
                return Err(ConfigError::rule_violation(format!(
                    "{prefix}, value should be at least half the current value {before}"
                )));
            }
            if before * 2 < after {
                return Err(ConfigError::rule_violation(format!(
                    "{prefix}, value should not be greater than double the current value {before}"
                )));
            }
        }
        self.validate_cleaner_threads(new)
    }

    /// Checks that `log.cleaner.threads` stays at least 1 and is at most doubled or halved, with Kafka's messages.
    fn validate_cleaner_threads(&self, new: &Self) -> Result<(), ConfigError> {
        let name = "log.cleaner.threads";
        let (Some(before), Some(after)) = (self.number(name), new.number(name)) else {
            return Ok(());
        };
        let problem = if before == after {
            return Ok(());
        } else if after < 1 {
            "should be at least 1".to_owned()
        } else if after < before / 2 {
            format!("cannot be reduced to less than half the current value {before}")
        } else if before * 2 < after {
            format!("cannot be increased to more than double the current value {before}")
        } else {
            return Ok(());
        };
        Err(ConfigError::rule_violation(format!("Log cleaner threads {problem}")))
    }

    fn number(&self, name: &str) -> Option<i64> {
        let text = self.merged.get(name).map(String::as_str);
        text.or_else(|| table::broker_key(name)?.default_text())?.trim().parse().ok()
    }
}

/// Whether the key has type list, which IncrementalAlterConfigs can append to. `resource` is Kafka's resource type id.
pub fn is_list(resource: i8, name: &str) -> bool {
    let key = match resource {
        2 => table::topic_key(name),
        4 => table::broker_key(name),
        // Group and client metrics keys never count as lists, because Kafka's config schema does not include them.
        _ => None,
    };
    key.is_some_and(|key| key.kind == crate::key::Kind::List)
}

fn validate_names(target: Target, configs: &RawConfigs) -> Result<(), ConfigError> {
    let scope = |name: &str| table::broker_key(name).map(|key| key.scope);

    reject_names(configs, "Cannot update these configs dynamically", |name| {
        scope(name) == Some(Scope::ReadOnly)
    })?;
    reject_names(
        configs,
        "These security configs can be dynamically updated only per-listener using the listener \
         prefix",
        |name| SSL_STORE_KEYS.contains(&name),
    )?;

    for (name, text) in configs {
        RevocationConfig::reject_misspelt(name)?;
        let key = table::broker_key(table::listener_base(name).unwrap_or(name));
        if let Some(key) = key {
            key.parse(text)?;
        }
    }

    if target == Target::ClusterDefault {
        reject_names(
            configs,
            "Cannot update these configs at default cluster level, broker id must be specified",
            |name| match table::listener_base(name) {
                Some(base) => !CLUSTER_LEVEL_LISTENER_KEYS.contains(&base),
                None => scope(name) == Some(Scope::PerBroker),
            },
        )?;
    }

    reject_names(
        configs,
        "These configs require a Java class or a feature that Ottla does not support",
        |name| {
            let text = configs.get(name).map_or("", String::as_str);
            // With `secured = false`, TLS-only and SASL-only keys are skipped; the cross-key rules check them later.
            security_checks::unsupported_feature(name, text, false).is_some()
        },
    )
}

/// Fails with `text` and the names of the configs that are `is_rejected`, if there are any.
fn reject_names(
    configs: &RawConfigs,
    text: &str,
    is_rejected: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    let names: Vec<&str> =
        configs.keys().map(String::as_str).filter(|name| is_rejected(name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(ConfigError::rule_violation(format!("{text}: [{}]", names.join(", "))))
}

/// The name of the first security config that is `stored` but not `applied`.
fn first_ignored_security_config(stored: &RawConfigs, applied: &RawConfigs) -> Option<String> {
    let mut ignored = stored.keys().filter(|name| !applied.contains_key(*name));
    ignored.find(|name| security_checks::is_security_config(name)).cloned()
}

/// Returns the stored configs that are valid for `target`.
fn valid_configs(
    configs: &RawConfigs,
    target: Target,
    ignored: &mut Vec<ConfigError>,
) -> RawConfigs {
    let mut valid_configs = RawConfigs::new();
    for (name, text) in configs {
        let single = RawConfigs::from([(name.clone(), text.clone())]);
        match validate_names(target, &single) {
            Ok(()) => valid_configs.extend(single),
            Err(error) => ignored.push(error),
        }
    }
    valid_configs
}

fn overlay(texts: &mut RawConfigs, overrides: &RawConfigs) {
    for (name, text) in overrides {
        for synonym in table::broker_synonyms(name) {
            if !name.starts_with("listener.name.") {
                texts.remove(&synonym);
            }
        }
        texts.insert(name.clone(), text.clone());
    }
}

/// Clamps the assignment interval `name`, if it is set, to its `min` and `max` keys.
fn clamp_assignment_interval(texts: &mut RawConfigs, name: &str) {
    let number = |name: &str| -> Option<i64> {
        let text = texts.get(name).map(String::as_str);
        text.or_else(|| table::broker_key(name)?.default_text())?.trim().parse().ok()
    };
    let bound = |bound_name: &str| {
        number(&name.replace(".assignment", &format!(".{bound_name}.assignment")))
    };
    let (Some(value), Some(min), Some(max)) = (number(name), bound("min"), bound("max")) else {
        return;
    };
    let clamped = value.min(max).max(min);
    if clamped != value && texts.contains_key(name) {
        texts.insert(name.to_owned(), clamped.to_string());
    }
}

const CLAMPED_KEYS: [&str; 3] = [
    "group.consumer.assignment.interval.ms",
    "group.share.assignment.interval.ms",
    "group.streams.assignment.interval.ms",
];

const THREAD_COUNT_KEYS: [&str; 4] = [
    "background.threads",
    "num.io.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
];

const CLUSTER_LEVEL_LISTENER_KEYS: [&str; 3] =
    ["max.connections", "max.connection.creation.rate", "num.network.threads"];

/// Key store and trust store configs, which can be updated dynamically only with a listener prefix.
const SSL_STORE_KEYS: [&str; 10] = [
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(properties: &str) -> RawConfigs {
        let pair = |part: &str| part.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
        properties.split(';').filter_map(pair).collect()
    }

    fn combined_node_layers() -> Layers {
        Layers::new(texts(
            "process.roles=broker,controller;node.id=1;controller.listener.names=CONTROLLER;\
             listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093;\
             controller.quorum.bootstrap.servers=127.0.0.1:9093;log.retention.ms=5",
        ))
    }

    fn validation_outcome(target: Target, properties: &str) -> String {
        let outcome = combined_node_layers().validate_change(target, &texts(properties));
        outcome.map_or_else(|error| error.to_string(), |()| "fine".to_owned())
    }

    #[test]
    fn changes_are_validated_in_the_same_order_as_kafka() {
        use Target::{Broker, ClusterDefault};
        assert_eq!(validation_outcome(ClusterDefault, "log.retention.ms=9;my.own=1"), "fine");
        assert_eq!(validation_outcome(Broker, "max.connections=10;num.io.threads=16"), "fine");
        assert_eq!(
            validation_outcome(Broker, "node.id=2;num.partitions=3"),
            "Cannot update these configs dynamically: [node.id, num.partitions]"
        );
        assert_eq!(
            validation_outcome(Broker, "log.segment.bytes=1"),
            "Invalid value 1 for configuration log.segment.bytes: Value must be at least 1048576"
        );
        assert_eq!(
            validation_outcome(ClusterDefault, "cordoned.log.dirs=/a"),
            "Cannot update these configs at default cluster level, broker id must be specified: \
             [cordoned.log.dirs]"
        );
        assert!(validation_outcome(Broker, "ssl.keystore.location=/a").contains("per-listener"));
        for harmless in [
            "listener.name.x.ssl.keystore.location=/a",
            "sasl.kerberos.min.time.before.relogin=5",
            "ssl.endpoint.identification.algorithm=",
            "principal.builder.class=org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
        ] {
            assert_eq!(validation_outcome(Broker, harmless), "fine", "{harmless}");
        }
        assert!(
            validation_outcome(Broker, "principal.builder.class=com.acme.B").contains("Java class")
        );
        assert_eq!(validation_outcome(Broker, "log.cleaner.threads=2"), "fine");
        assert!(
            validation_outcome(Broker, "log.cleaner.threads=0").contains("should be at least 1")
        );
        assert!(
            validation_outcome(Broker, "log.cleaner.threads=3")
                .contains("double the current value 1")
        );
        assert!(
            validation_outcome(Broker, "num.io.threads=17").contains("double the current value 8")
        );
        assert!(
            validation_outcome(Broker, "num.io.threads=3")
                .contains("at least half the current value 8")
        );
        assert!(
            validation_outcome(Broker, "cordoned.log.dirs=/b")
                .contains("must be present in log.dirs")
        );
    }

    #[test]
    fn listeners_can_be_added_but_static_listeners_cannot_change() {
        let static_listeners = "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093";
        let map = "listener.security.protocol.map=CONTROLLER:PLAINTEXT,NEW:PLAINTEXT,PLAINTEXT";
        for (listeners, protocol, expected) in [
            (&*format!("{static_listeners},NEW://127.0.0.1:1"), "PLAINTEXT", "fine"),
            (
                &format!("{static_listeners},OTHER://127.0.0.1:1"),
                "PLAINTEXT",
                "No security protocol defined",
            ),
            (&static_listeners.replace("9092", "1"), "PLAINTEXT", "Address cannot be updated"),
            (
                &static_listeners.replace("9093", "1"),
                "PLAINTEXT",
                "Controller listeners cannot be updated",
            ),
            (static_listeners, "SSL", "Security protocol cannot be updated"),
        ] {
            let properties = format!("listeners={listeners};{map}:{protocol}");
            let outcome = validation_outcome(Target::Broker, &properties);
            assert!(outcome.contains(expected), "{properties}: {outcome}");
            // If invalid listener configs were stored anyway, they are ignored and the other configs still apply.
            let stored = texts(&format!("{properties};ssl.client.auth=required"));
            let (layers, ignored) =
                combined_node_layers().with_dynamic(&RawConfigs::new(), &stored);
            assert_eq!(ignored.is_empty(), expected == "fine", "{properties}");
            assert_eq!(layers.texts()["listeners"] == static_listeners, expected != "fine");
            assert!(
                layers
                    .resolve_provider_references(&crate::NoLookup)
                    .unwrap()
                    .1
                    .contains_key("ssl.client.auth")
            );
        }
    }

    #[test]
    fn removed_listener_stays_removed_when_static_config_adds_another() {
        let static_listeners = "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093";
        let mut static_config = combined_node_layers().texts().clone();
        static_config.extend(texts(&format!(
            "listeners={static_listeners},OLD://127.0.0.1:1,NEW://127.0.0.1:2;advertised.listeners=PLAINTEXT://a:1,NEW://a:2;\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,OLD:PLAINTEXT,NEW:PLAINTEXT"
        )));
        let map = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,OLD";
        for (old, protocol, is_open) in [
            ("", "PLAINTEXT", false),
            (",OLD://127.0.0.1:3", "PLAINTEXT", false),
            (",OLD://127.0.0.1:1", "SSL", false),
            (",OLD://127.0.0.1:1", "PLAINTEXT", true),
        ] {
            let stored = texts(&format!("listeners={static_listeners}{old};{map}:{protocol}"));
            let (layers, ignored) =
                Layers::new(static_config.clone()).with_dynamic(&RawConfigs::new(), &stored);
            let listeners = &layers.texts()["listeners"];
            assert_eq!(
                (listeners.contains("OLD"), listeners.contains("NEW")),
                (is_open, true),
                "{old} {protocol}"
            );
            assert!(
                ignored
                    .last()
                    .unwrap()
                    .to_string()
                    .contains("conflicts with this node's static configuration")
            );
        }
        let invalid = "log.cleaner.min.compaction.lag.ms=9;log.cleaner.max.compaction.lag.ms=1";
        for stored in [format!("{map}:SSL"), format!("listeners={static_listeners};{invalid}")] {
            let (layers, _) = Layers::new(static_config.clone())
                .with_dynamic(&RawConfigs::new(), &texts(&stored));
            assert!(!layers.texts()["listeners"].contains("OLD"), "{stored}");
        }
    }

    #[test]
    fn resolving_fails_if_a_stored_security_config_was_ignored() {
        let invalid = "log.cleaner.min.compaction.lag.ms=9;log.cleaner.max.compaction.lag.ms=1";
        let resolved = |extra| {
            let (layers, _) = combined_node_layers()
                .with_dynamic(&RawConfigs::new(), &texts(&format!("{invalid};{extra}")));
            layers.resolved_config(&crate::NoLookup).map_err(|error| error.to_string())
        };
        assert!(resolved("log.retention.ms=7").is_ok());
        let error = resolved("ssl.client.auth=required").unwrap_err();
        assert!(error.starts_with("ssl.client.auth is not applied"), "{error}");
    }

    #[test]
    fn per_broker_overrides_cluster_default_which_overrides_static() {
        let age = |cluster, broker| {
            let (layers, ignored) =
                combined_node_layers().with_dynamic(&texts(cluster), &texts(broker));
            assert!(ignored.is_empty(), "{ignored:?}");
            let (topic, _) = layers.topic_config(&RawConfigs::new());
            topic.retention_age.unwrap().as_millis()
        };
        assert_eq!(age("", ""), 5);
        assert_eq!(age("log.retention.ms=6", ""), 6);
        assert_eq!(age("log.retention.ms=6", "log.retention.ms=7"), 7);
    }

    #[test]
    fn invalid_stored_configs_are_ignored() {
        let cluster = texts("node.id=9;log.segment.bytes=x;log.retention.ms=6");
        let (layers, ignored) = combined_node_layers().with_dynamic(&cluster, &RawConfigs::new());
        assert_eq!(ignored.len(), 2);
        assert_eq!(layers.texts().get("log.retention.ms").map(String::as_str), Some("6"));
        assert_eq!(layers.config().unwrap().node_id.0, 1);
        let broken =
            texts("log.cleaner.min.compaction.lag.ms=9;log.cleaner.max.compaction.lag.ms=1");
        let (layers, ignored) =
            combined_node_layers().with_dynamic(&broken, &texts("log.retention.ms=7"));
        assert!(!ignored.is_empty());
        assert_eq!(layers.texts().get("log.retention.ms").map(String::as_str), Some("7"));
    }

    #[test]
    fn only_lists_can_be_appended_to() {
        assert!(is_list(2, "cleanup.policy"));
        assert!(!is_list(2, "retention.ms"));
        assert!(is_list(4, "metric.reporters"));
        assert!(!is_list(16, "match"));
        assert!(!is_list(8, "cleanup.policy"));
    }
}
