//! Validates configs for the controller, using the tables in the `config` crate.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ottla_config::{
    ConfigEntry, ConfigError, Layers, RawConfigs, Target, is_list, is_listener_config, table,
    validate_client_metrics_configs, validate_group_configs, validate_tiering_change,
    validate_topic_configs,
};
use ottla_metadata::controller::{
    ApiError, ConfigRules, ConfigSource, EffectiveConfig, Outcome, TopicLayers,
};
use ottla_metadata::{ConfigKind, ConfigResource};
use ottla_types::ErrorCode;

/// Validates configs on top of this node's static settings.
pub(crate) struct NodeConfigRules {
    layers: Layers,
    /// The last dynamic configs of all brokers and of this one, and the result of merging them. Merging validates the
    /// whole config, which takes longer than a topic's creation or an election.
    merged: RefCell<Option<(RawConfigs, RawConfigs, Layers)>>,
}

impl NodeConfigRules {
    pub(crate) fn new(layers: Layers) -> Self {
        Self { layers, merged: RefCell::default() }
    }

    fn describe_topic(&self, layers: TopicLayers<'_>) -> Vec<ConfigEntry> {
        let TopicLayers { topic, broker, every_broker } = layers;
        let mut merged = self.merged.borrow_mut();
        merged.take_if(|last| (&last.0, &last.1) != (every_broker, broker));
        let merge = || self.layers.with_dynamic(every_broker, broker).0;
        let (.., merged) =
            merged.get_or_insert_with(|| (every_broker.clone(), broker.clone(), merge()));
        merged.describe_topic(topic)
    }
}

impl ConfigRules for NodeConfigRules {
    fn validate(
        &self,
        resource: &ConfigResource,
        configs: &BTreeMap<String, String>,
        old: &BTreeMap<String, String>,
    ) -> Outcome {
        let broker = self.layers.texts();
        let outcome = match resource.kind {
            ConfigKind::Topic => validate_topic_configs(configs, broker)
                .and_then(|()| validate_tiering_change(old, configs)),
            ConfigKind::Group => validate_group_configs(configs, broker),
            ConfigKind::ClientMetrics => validate_client_metrics_configs(configs)
                .and_then(|()| ottla_telemetry::check_patterns(configs)),
            ConfigKind::Broker if resource.name.is_empty() => {
                self.layers.validate_change(Target::ClusterDefault, configs)
            }
            ConfigKind::Broker => {
                // Skip listener configs: they would be checked against this node's listeners instead of the broker's.
                let mut configs = configs.clone();
                configs.retain(|name, _| !is_listener_config(name));
                // A misspelt key that is already stored must not block other changes.
                configs.retain(|name, _| {
                    !(old.contains_key(name)
                        && table::listener_base(name)
                            .is_some_and(|base| table::broker_key(base).is_none()))
                });
                self.layers.validate_change(Target::Broker, &configs)
            }
            ConfigKind::BrokerLogger => {
                let text = "log levels are not stored in the cluster metadata";
                return Err(ApiError::new(ErrorCode::InvalidConfig, text));
            }
        };

        outcome.map_err(|error| {
            let code = match error {
                ConfigError::Request(_) => ErrorCode::InvalidRequest,
                _ => ErrorCode::InvalidConfig,
            };
            ApiError::new(code, error.to_string())
        })
    }

    fn is_list(&self, kind: ConfigKind, name: &str) -> bool {
        is_list(kind.code(), name)
    }

    fn is_sensitive(&self, kind: ConfigKind, name: &str) -> bool {
        kind == ConfigKind::Broker && ottla_config::is_sensitive(name)
    }

    fn default_value(&self, kind: ConfigKind, name: &str) -> Option<String> {
        let key = match kind {
            ConfigKind::Topic => table::topic_key(name),
            ConfigKind::Broker => table::broker_key(name),
            ConfigKind::Group => table::group_key(name),
            ConfigKind::ClientMetrics => table::client_metrics_key(name),
            ConfigKind::BrokerLogger => None,
        };
        key?.default_text().map(str::to_owned)
    }

    fn topic_config(&self, name: &str, layers: TopicLayers<'_>) -> Option<String> {
        self.describe_topic(layers).into_iter().find(|config| config.name == name)?.value
    }

    fn broker_config(&self, name: &str, layers: TopicLayers<'_>) -> Option<String> {
        self.layers.with_dynamic(layers.every_broker, layers.broker).0.texts().get(name).cloned()
    }

    fn topic_configs(&self, layers: TopicLayers<'_>) -> Vec<EffectiveConfig> {
        self.describe_topic(layers)
            .into_iter()
            .map(|config| EffectiveConfig {
                name: config.name.to_owned(),
                value: config.value,
                source: config_source(config.source.code()),
                sensitive: config.sensitive,
            })
            .collect()
    }
}

fn config_source(code: i8) -> ConfigSource {
    match code {
        1 => ConfigSource::Topic,
        2 => ConfigSource::Broker,
        3 => ConfigSource::EveryBroker,
        4 => ConfigSource::Static,
        _ => ConfigSource::Default,
    }
}
