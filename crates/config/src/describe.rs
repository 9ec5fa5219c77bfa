//! Builds DescribeConfigs results for each resource type.
//!
//! Each config has a value, a source and synonyms. As in Kafka, the synonym list starts at the first value of the
//! primary broker key, and is empty if that key has no value and no default. For example, `retention.ms` has no
//! synonyms when its value comes from the default of `log.retention.hours`, because `log.retention.ms` is unset.

use crate::{
    broker::{effective_topic_texts, inherited_value},
    dynamic::Layers,
    key::{Key, Kind, Scope},
    settings::{RawConfigs, is_sensitive},
    table,
};

/// The source of a config value. The discriminant is the wire code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Source {
    /// A topic-level override.
    Topic = 1,
    /// A dynamic per-broker config.
    DynamicBroker = 2,
    /// A dynamic cluster-wide default.
    DynamicDefaultBroker = 3,
    /// File, environment or command line.
    StaticBroker = 4,
    /// The key's default.
    Default = 5,
    /// A dynamic logger level.
    DynamicBrokerLogger = 6,
    /// Client metrics subscription.
    ClientMetrics = 7,
    /// A dynamic group config.
    Group = 8,
}

impl Source {
    /// The wire code.
    pub fn code(self) -> i8 {
        self as i8
    }
}

/// A config entry in a DescribeConfigs response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The config name.
    pub name: String,
    /// The value; `None` if it is unset or sensitive.
    pub value: Option<String>,
    /// The source of the value.
    pub source: Source,
    /// Whether the value is sensitive and must be hidden.
    pub sensitive: bool,
    /// Whether the config cannot be updated dynamically.
    pub read_only: bool,
    /// The config type code; 0 for an unknown key.
    pub kind: i8,
    /// The documentation, if the key is known.
    pub doc: Option<&'static str>,
    /// All settings that could supply the value, in order of precedence.
    pub synonyms: Vec<ConfigSynonym>,
}

/// A config synonym and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The config name.
    pub name: String,
    /// The value; `None` if it is sensitive.
    pub value: Option<String>,
    /// The source of the value.
    pub source: Source,
}

impl Layers {
    /// Describes the configs of a topic with these overrides.
    pub fn describe_topic(&self, overrides: &RawConfigs) -> Vec<ConfigEntry> {
        let effective = effective_topic_texts(self.texts(), overrides);
        let is_visible = |key: &&Key| !key.internal || overrides.contains_key(key.name);
        let describe = |key: &'static Key| {
            let value = effective.get(key.name).map(|text| normalize_value(key, text));
            let mut synonyms = Vec::new();
            if overrides.contains_key(key.name) {
                let name = key.name.to_owned();
                let value = value.clone();
                synonyms.push(ConfigSynonym { name, value, source: Source::Topic });
            }
            if let Some(first) = key.synonyms.first() {
                synonyms.extend(self.synonym_values(first.name));
            }
            build_config_entry(key, value, false, synonyms)
        };
        table::TOPIC.iter().filter(is_visible).map(describe).collect()
    }

    /// Describes the configs of a group with these overrides.
    pub fn describe_group(&self, configs: &RawConfigs) -> Vec<ConfigEntry> {
        let describe = |key: &'static Key| {
            let group_value = configs.get(key.name).cloned();
            let text = group_value.clone().or_else(|| inherited_value(key, self.texts()));
            let text = text.or_else(|| key.default_text().map(str::to_owned));
            let value = text.map(|text| normalize_value(key, &text));
            let name = key.name.to_owned();
            let mut synonyms = Vec::new();
            if group_value.is_some() {
                let name = name.clone();
                let value = value.clone();
                synonyms.push(ConfigSynonym { name, value, source: Source::Group });
            }
            match (key.synonyms.first(), key.default_text()) {
                (Some(first), _) => synonyms.extend(self.synonym_values(first.name)),
                (None, Some(text)) => {
                    let value = Some(text.to_owned());
                    synonyms.push(ConfigSynonym { name, value, source: Source::Default });
                }
                (None, None) => {}
            }
            build_config_entry(key, value, false, synonyms)
        };
        let is_visible = |key: &&Key| !key.internal || configs.contains_key(key.name);
        table::GROUP.iter().filter(is_visible).map(describe).collect()
    }

    /// Describes this broker's configs: all known keys, plus any unknown keys that are set.
    pub fn describe_broker(&self) -> Vec<ConfigEntry> {
        let known_keys = table::broker_keys().chain(table::BROKER_DYNAMIC_ONLY);
        let is_set = |name: &str| self.texts().contains_key(name);
        let dynamic_only =
            |key: &Key| table::BROKER_DYNAMIC_ONLY.iter().any(|k| k.name == key.name);
        let is_visible =
            |key: &&'static Key| is_set(key.name) || !(key.internal || dynamic_only(key));
        let mut all: Vec<ConfigEntry> = known_keys
            .filter(is_visible)
            .map(|key| {
                let text = self.effective_text(key);
                let value = text.map(|text| normalize_value(key, &text));
                build_config_entry(
                    key,
                    value,
                    key.scope == Scope::ReadOnly,
                    self.synonym_values(key.name),
                )
            })
            .collect();

        for (name, text) in self.texts() {
            if table::broker_key(name).is_none() {
                all.push(self.describe_unlisted_key(name, text));
            }
        }

        all
    }

    /// Describes the dynamic cluster-wide defaults.
    pub fn describe_cluster_default(&self) -> Vec<ConfigEntry> {
        let describe = |(name, text): (&String, &String)| {
            let mut described = match table::broker_key(name) {
                Some(key) => {
                    let value = Some(normalize_value(key, text));
                    build_config_entry(
                        key,
                        value,
                        key.scope == Scope::ReadOnly,
                        self.synonym_values(name),
                    )
                }
                None => self.describe_unlisted_key(name, text),
            };
            described.synonyms.retain(|item| item.source == Source::DynamicDefaultBroker);
            described.source = effective_source(&described.synonyms);
            described
        };
        self.cluster.iter().map(describe).collect()
    }

    /// The effective raw value of a broker key.
    fn effective_text(&self, key: &Key) -> Option<String> {
        let configured = self.texts().get(key.name);
        configured.cloned().or_else(|| key.default_text().map(str::to_owned))
    }

    fn describe_unlisted_key(&self, name: &str, text: &str) -> ConfigEntry {
        let base = table::listener_base(name).and_then(table::broker_key);
        let sensitive = is_sensitive(name);
        let synonyms = self.synonym_values(name);
        ConfigEntry {
            name: name.to_owned(),
            value: (!sensitive).then(|| text.to_owned()),
            source: effective_source(&synonyms),
            sensitive,
            read_only: true,
            kind: base.map_or(0, |key| key.kind.code()),
            doc: base.map(|key| key.doc),
            synonyms,
        }
    }

    /// The values of a broker key and its synonyms in every layer, highest precedence first. Entries that precede the
    /// first value of `name` itself are omitted, as in Kafka.
    fn synonym_values(&self, name: &str) -> Vec<ConfigSynonym> {
        let names = table::broker_synonyms(name);
        let layers = [
            (&self.broker, Source::DynamicBroker),
            (&self.cluster, Source::DynamicDefaultBroker),
            (&self.static_config, Source::StaticBroker),
        ];

        let mut all = Vec::new();
        let mut push = |name: &str, text: &str, source| {
            let value = (!is_sensitive(name)).then(|| text.to_owned());
            all.push(ConfigSynonym { name: name.to_owned(), value, source });
        };

        for (texts, source) in layers {
            for name in &names {
                if let Some(text) = texts.get(name) {
                    push(name, text, source);
                }
            }
        }

        for name in &names {
            if let Some(text) =
                table::broker_keys().find(|key| key.name == name).and_then(Key::default_text)
            {
                push(name, text, Source::Default);
            }
        }

        all.into_iter().skip_while(|item| item.name != name).collect()
    }
}

/// Describes a client metrics subscription with these configs (KIP-714).
pub fn describe_client_metrics(configs: &RawConfigs) -> Vec<ConfigEntry> {
    let describe = |key: &'static Key| {
        let configured = configs.get(key.name);
        let text = configured.map(String::as_str).or_else(|| key.default_text());
        let value = text.map(|text| normalize_value(key, text));
        let synonym = |_| ConfigSynonym {
            name: key.name.to_owned(),
            value: value.clone(),
            source: Source::ClientMetrics,
        };
        let synonyms = configured.map(synonym).into_iter().collect();
        build_config_entry(key, value, false, synonyms)
    };
    table::CLIENT_METRICS.iter().map(describe).collect()
}

fn build_config_entry(
    key: &'static Key,
    value: Option<String>,
    read_only: bool,
    synonyms: Vec<ConfigSynonym>,
) -> ConfigEntry {
    let sensitive = key.is_sensitive();
    ConfigEntry {
        name: key.name.to_owned(),
        value: if sensitive { None } else { value },
        source: effective_source(&synonyms),
        sensitive,
        read_only,
        kind: key.kind.code(),
        doc: Some(key.doc),
        synonyms,
    }
}

fn effective_source(synonyms: &[ConfigSynonym]) -> Source {
    synonyms.first().map_or(Source::Default, |first| first.source)
}

/// Normalizes a value for its type: ` a, b` becomes `a,b`.
fn normalize_value(key: &Key, text: &str) -> String {
    match key.kind {
        Kind::Password => text.to_owned(),
        _ => key.parse(text).map_or_else(|_| text.to_owned(), |value| value.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(properties: &str) -> RawConfigs {
        let pair = |part: &str| part.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
        properties.split(';').filter_map(pair).collect()
    }

    fn layers() -> Layers {
        let static_layers = Layers::new(texts(
            "process.roles=broker,controller;node.id=1;controller.listener.names=CONTROLLER;\
             listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093;\
             controller.quorum.bootstrap.servers=127.0.0.1:9093;my.secret=hush;\
             log.cleanup.policy= compact, delete;log.segment.bytes=2097152",
        ));
        let cluster = texts("log.segment.bytes=3145728;max.connections=5");
        let (layers, ignored) = static_layers.with_dynamic(&cluster, &texts("log.retention.ms=7"));
        assert!(ignored.is_empty());
        layers
    }

    fn summarize_entry(all: &[ConfigEntry], name: &str) -> String {
        let Some(item) = all.iter().find(|item| item.name == name) else {
            return "absent".to_owned();
        };
        let display = |value: &Option<String>| value.as_deref().unwrap_or("-").to_owned();
        let mut out = format!("{} {:?}", display(&item.value), item.source);
        if item.sensitive {
            out.push_str(" sensitive");
        }
        if item.read_only {
            out.push_str(" read-only");
        }
        for synonym in &item.synonyms {
            let (name, value) = (&synonym.name, display(&synonym.value));
            out.push_str(&format!(" {name}={value}:{:?}", synonym.source));
        }
        out
    }

    #[test]
    fn topic_configs_report_source_and_synonyms() {
        let all = layers().describe_topic(&texts("flush.messages=1"));
        assert_eq!(
            summarize_entry(&all, "segment.bytes"),
            "3145728 DynamicDefaultBroker log.segment.bytes=3145728:DynamicDefaultBroker \
             log.segment.bytes=2097152:StaticBroker log.segment.bytes=1073741824:Default"
        );
        assert_eq!(
            summarize_entry(&all, "flush.messages"),
            "1 Topic flush.messages=1:Topic log.flush.interval.messages=9223372036854775807:Default"
        );
        assert_eq!(
            summarize_entry(&all, "retention.ms"),
            "7 DynamicBroker log.retention.ms=7:DynamicBroker log.retention.hours=168:Default"
        );
        assert_eq!(summarize_entry(&all, "segment.ms"), "604800000 Default");
        assert_eq!(summarize_entry(&all, "leader.replication.throttled.replicas"), " Default");
        assert_eq!(
            summarize_entry(&all, "cleanup.policy"),
            "compact,delete StaticBroker log.cleanup.policy= compact, delete:StaticBroker \
             log.cleanup.policy=delete:Default"
        );
        assert_eq!(summarize_entry(&all, "internal.segment.bytes"), "absent");
        assert_eq!(all.len(), 38);
    }

    #[test]
    fn broker_configs_list_every_key_and_hide_secrets() {
        let all = layers().describe_broker();
        assert_eq!(
            summarize_entry(&all, "my.secret"),
            "- StaticBroker sensitive read-only my.secret=-:StaticBroker"
        );
        assert_eq!(summarize_entry(&all, "ssl.key.password"), "- Default sensitive");
        assert_eq!(
            summarize_entry(&all, "broker.id"),
            "1 StaticBroker read-only broker.id=1:StaticBroker broker.id=-1:Default"
        );
        assert_eq!(
            summarize_entry(&all, "max.connections"),
            "5 DynamicDefaultBroker max.connections=5:DynamicDefaultBroker \
             max.connections=2147483647:Default"
        );
        assert_eq!(summarize_entry(&all, "leader.replication.throttled.rate"), "absent");
        assert_eq!(summarize_entry(&all, "unstable.api.versions.enable"), "absent");
    }

    #[test]
    fn cluster_default_lists_only_its_dynamic_configs() {
        let all = layers().describe_cluster_default();
        assert_eq!(all.len(), 2);
        assert_eq!(
            summarize_entry(&all, "max.connections"),
            "5 DynamicDefaultBroker max.connections=5:DynamicDefaultBroker"
        );
    }

    #[test]
    fn group_and_client_metrics_configs_report_their_source() {
        let all = layers().describe_group(&texts("share.isolation.level=read_committed"));
        assert_eq!(
            summarize_entry(&all, "share.isolation.level"),
            "read_committed Group share.isolation.level=read_committed:Group \
             share.isolation.level=read_uncommitted:Default"
        );
        assert_eq!(
            summarize_entry(&all, "consumer.session.timeout.ms"),
            "45000 Default group.consumer.session.timeout.ms=45000:Default"
        );
        let all = describe_client_metrics(&texts("interval.ms=100"));
        assert_eq!(
            summarize_entry(&all, "interval.ms"),
            "100 ClientMetrics interval.ms=100:ClientMetrics"
        );
        assert_eq!(summarize_entry(&all, "match"), " Default");
    }
}
