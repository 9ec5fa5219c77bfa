//! The definitions of mirrors: the cluster-wide configs `ottla.mirror.NAME.KEY`.

use std::collections::BTreeMap;
use std::str::FromStr;

use ottla_pattern::Dialect;
use ottla_types::{HostPort, Timestamp};
use regex::Regex;

use crate::error::ConfigError;
use crate::reader::Reader;
use crate::settings::RawConfigs;
use crate::suggest::nearest;
use crate::topic::validate_topic_config;

const PREFIX: &str = "ottla.mirror.";
const SECRETS_DIR: &str = "ottla.mirror.secrets.dir";
const NAME_LEN_MAX: usize = 64;
const CONNECTIONS_MAX: u32 = 32;

const KEYS: [&str; 16] = [
    "acls",
    "allow.stale",
    "bytes.per.second",
    "closed",
    "cluster.id",
    "connections",
    "exclude",
    "groups",
    "own.retention",
    "paused",
    "principals",
    "replication.factor",
    "source",
    "start.timestamp",
    "sync.request",
    "topics",
];

/// The client configs whose values are never secret. All others are.
const PUBLIC_CLIENT_KEYS: [&str; 23] = [
    "client.id",
    "ottla.ssl.crl.fetch.enable",
    "ottla.ssl.crl.location",
    "request.timeout.ms",
    "sasl.client.callback.handler.class",
    "sasl.kerberos.service.name",
    "sasl.login.callback.handler.class",
    "sasl.mechanism",
    "sasl.oauthbearer.assertion.file",
    "sasl.oauthbearer.assertion.private.key.file",
    "sasl.oauthbearer.assertion.template.file",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.token.endpoint.url",
    "security.protocol",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.keystore.location",
    "ssl.keystore.type",
    "ssl.truststore.location",
    "ssl.truststore.type",
];

/// A mirror: which cluster it copies, and how.
#[derive(Clone)]
#[non_exhaustive]
pub struct MirrorConfig {
    /// The mirror's name.
    pub name: String,
    /// `source`: the source's bootstrap addresses.
    pub source: Vec<HostPort>,
    /// `cluster.id`: the source's cluster id, if it has one.
    pub cluster_id: Option<String>,
    /// `client.*`: the client configs for the source, with unresolved references.
    pub client: RawConfigs,
    /// `topic.*`: the configs that new topics get, instead of the source's.
    pub topic_configs: RawConfigs,
    /// `replication.factor` of new topics; `None` for the cluster's default.
    pub replication_factor: Option<u16>,
    /// `paused`: whether nothing is copied.
    pub is_paused: bool,
    /// `closed`: whether no more topics are added.
    pub is_closed: bool,
    /// `bytes.per.second`: the throttle on each broker.
    pub bytes_per_second: Option<u64>,
    /// `connections`: the number of fetchers on each broker for each of the source's brokers.
    pub connections: u32,
    /// `own.retention`: whether topics apply their retention configs instead of following the source's log start offset.
    pub has_own_retention: bool,
    /// `allow.stale`: whether a compacted partition continues although it may have missed tombstones.
    pub allows_stale: bool,
    /// `start.timestamp`: the time from which new partitions are copied; `None` for all their records.
    pub start: Option<Timestamp>,
    /// `acls`: whether ACLs are copied.
    pub copies_acls: bool,
    /// `principals`: the principal on this cluster for one on the source, as lines `OLD<tab>NEW`.
    pub principals: BTreeMap<String, String>,
    /// `sync.request`: a text that is changed to start a complete sync at once.
    pub sync_request: String,
    topics: Regex,
    exclude: Option<Regex>,
    groups: Option<Regex>,
    /// All keys, without the prefix.
    texts: RawConfigs,
}

impl std::fmt::Debug for MirrorConfig {
    /// Omits the values, since they may be secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MirrorConfig").field("name", &self.name).finish_non_exhaustive()
    }
}

impl PartialEq for MirrorConfig {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.texts == other.texts
    }
}

impl MirrorConfig {
    /// The full name of one of a mirror's configs.
    pub fn key(mirror: &str, key: &str) -> String {
        format!("{PREFIX}{mirror}.{key}")
    }

    /// Splits a config's name into the mirror and its key.
    pub fn split_key(name: &str) -> Option<(&str, &str)> {
        if name == SECRETS_DIR { None } else { name.strip_prefix(PREFIX)?.split_once('.') }
    }

    /// `ottla.mirror.secrets.dir`.
    pub fn secrets_dir(texts: &RawConfigs) -> Option<String> {
        Reader::new(texts).text(SECRETS_DIR).filter(|dir| !dir.is_empty())
    }

    /// Whether a mirror passes this config on to its client.
    pub fn is_client_config(key: &str) -> bool {
        ["ssl.", "sasl.", "config.providers"].iter().any(|prefix| key.starts_with(prefix))
            || PUBLIC_CLIENT_KEYS.contains(&key)
    }

    /// Whether the value of a client config is never described.
    pub fn is_sensitive_client_config(key: &str) -> bool {
        !PUBLIC_CLIENT_KEYS.contains(&key) && !key.starts_with("config.providers")
    }

    /// Reads all mirrors from the cluster-wide configs, by name.
    pub fn read_all(configs: &RawConfigs) -> BTreeMap<String, Result<Self, ConfigError>> {
        let mut by_name: BTreeMap<&str, RawConfigs> = BTreeMap::new();
        for (name, text) in configs {
            if let Some((mirror, key)) = Self::split_key(name) {
                by_name.entry(mirror).or_default().insert(key.to_owned(), text.clone());
            }
        }

        by_name
            .into_iter()
            .map(|(name, texts)| (name.to_owned(), Self::read(name, texts)))
            .collect()
    }

    /// Reads one mirror. The keys of `texts` have no prefix.
    ///
    /// # Errors
    /// The name is invalid, a key is unknown or missing, or a value is invalid. The error contains no secret.
    pub fn read(name: &str, texts: RawConfigs) -> Result<Self, ConfigError> {
        check_name(name)?;
        let values = Values { name, texts: &texts };
        texts.iter().try_for_each(|(key, text)| values.check_key(key, text))?;

        let required = |key| ConfigError::Missing { name: Self::key(name, key) };
        let source = values
            .parse("source", "expected a list of host:port", |it| HostPort::parse_list(it).ok())?;
        let connections = values.number("connections", 1..=CONNECTIONS_MAX)?;

        Ok(Self {
            name: name.to_owned(),
            source: source.filter(|it| !it.is_empty()).ok_or_else(|| required("source"))?,
            cluster_id: values.text("cluster.id").map(str::to_owned),
            client: values.with_prefix("client."),
            topic_configs: values.with_prefix("topic."),
            replication_factor: values.number("replication.factor", 1..=32_767)?,
            is_paused: values.flag("paused")?,
            is_closed: values.flag("closed")?,
            bytes_per_second: values.number("bytes.per.second", 1..=u64::MAX)?,
            connections: connections.unwrap_or(2),
            has_own_retention: values.flag("own.retention")?,
            allows_stale: values.flag("allow.stale")?,
            start: values.number("start.timestamp", 0..=i64::MAX)?.map(Timestamp),
            copies_acls: values.flag("acls")?,
            principals: values.principals()?,
            sync_request: values.text("sync.request").unwrap_or_default().to_owned(),
            topics: values.pattern("topics")?.ok_or_else(|| required("topics"))?,
            exclude: values.pattern("exclude")?,
            groups: values.pattern("groups")?,
            texts,
        })
    }

    /// Whether the patterns select a topic. Internal topics are never mirrored.
    pub fn matches_topic(&self, topic: &str) -> bool {
        !topic.starts_with("__")
            && self.topics.is_match(topic)
            && !self.exclude.as_ref().is_some_and(|it| it.is_match(topic))
    }

    /// Whether a group's offsets are copied.
    pub fn matches_group(&self, group: &str) -> bool {
        self.groups.as_ref().is_none_or(|it| it.is_match(group))
    }

    /// All configs of the mirror, without the prefix and including sensitive ones.
    pub fn texts(&self) -> &RawConfigs {
        &self.texts
    }
}

/// Whether a config of a mirror is sensitive; `None` for any other config.
pub(crate) fn sensitivity(name: &str) -> Option<bool> {
    let (_, key) = MirrorConfig::split_key(name)?;

    Some(match key.strip_prefix("client.") {
        Some(key) => MirrorConfig::is_sensitive_client_config(key),
        None => !KEYS.contains(&key) && !key.starts_with("topic."),
    })
}

/// Validates the mirrors among the cluster-wide configs.
pub(crate) fn validate_all(configs: &RawConfigs) -> Result<(), ConfigError> {
    MirrorConfig::read_all(configs).into_values().try_for_each(|mirror| mirror.map(drop))
}

fn check_name(name: &str) -> Result<(), ConfigError> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if (1..=NAME_LEN_MAX).contains(&name.len()) && name.chars().all(is_legal) && name != "secrets" {
        return Ok(());
    }

    Err(ConfigError::rule_violation(format!(
        "invalid mirror name {name:?}: use up to {NAME_LEN_MAX} ASCII letters, digits, - and _, and not \"secrets\""
    )))
}

/// The unparsed configs of one mirror.
struct Values<'a> {
    name: &'a str,
    texts: &'a RawConfigs,
}

impl Values<'_> {
    fn check_key(&self, key: &str, text: &str) -> Result<(), ConfigError> {
        let name = MirrorConfig::key(self.name, key);
        let reject = |problem: &str| Err(ConfigError::rule_violation(format!("{name} {problem}")));

        if let Some(key) = key.strip_prefix("topic.") {
            if key.starts_with(PREFIX) || key.starts_with("ottla.tier.") {
                return reject("cannot be set for a mirror's topics");
            }
            return validate_topic_config(key, text);
        }

        match key.strip_prefix("client.") {
            Some(key) if !MirrorConfig::is_client_config(key) => {
                reject("is not a client config of a mirror")
            }
            // An error could quote the resolved value.
            Some(key) if !MirrorConfig::is_sensitive_client_config(key) && text.contains("${") => {
                reject("is not a secret, so it cannot refer to a config provider")
            }
            Some(_) => Ok(()),
            None if KEYS.contains(&key) => Ok(()),
            None => match nearest(key, KEYS.into_iter()) {
                Some(intended) => reject(&format!("is unknown; did you mean {intended}?")),
                None => reject("is unknown"),
            },
        }
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.texts.get(key).map(|text| text.trim())
    }

    fn parse<T>(
        &self,
        key: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, ConfigError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        let invalid =
            || ConfigError::invalid_value(&MirrorConfig::key(self.name, key), text, expected);

        parse(text).map(Some).ok_or_else(invalid)
    }

    fn flag(&self, key: &str) -> Result<bool, ConfigError> {
        let flag =
            self.parse(key, "expected true or false", |it| it.to_ascii_lowercase().parse().ok())?;
        Ok(flag.unwrap_or(false))
    }

    fn number<T: FromStr + PartialOrd + std::fmt::Display>(
        &self,
        key: &str,
        range: std::ops::RangeInclusive<T>,
    ) -> Result<Option<T>, ConfigError> {
        let expected = format!("expected a number from {} to {}", range.start(), range.end());
        self.parse(key, &expected, |text| text.parse().ok().filter(|it| range.contains(it)))
    }

    fn pattern(&self, key: &str) -> Result<Option<Regex>, ConfigError> {
        let expected = "invalid or unsupported regular expression";
        self.parse(key, expected, |text| Dialect::Java.compile_anchored(text).ok())
    }

    /// A distinguished name contains commas and equals signs, but neither tabs nor line breaks.
    fn principals(&self) -> Result<BTreeMap<String, String>, ConfigError> {
        let parse_line = |line: &str| {
            let (old, new) = line.split_once('\t')?;
            (old.contains(':') && new.contains(':')).then(|| (old.to_owned(), new.to_owned()))
        };

        let expected =
            "expected two principals such as User:alice on each line, separated by a tab";
        let parsed =
            self.parse("principals", expected, |text| text.lines().map(parse_line).collect())?;
        Ok(parsed.unwrap_or_default())
    }

    fn with_prefix(&self, prefix: &str) -> RawConfigs {
        let entries = self.texts.iter();
        entries
            .filter_map(|(key, text)| Some((key.strip_prefix(prefix)?.to_owned(), text.clone())))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::is_sensitive;

    fn read(extra: &[(&str, &str)]) -> Result<MirrorConfig, String> {
        let texts =
            [("source", "old:9092"), ("topics", "orders.*|_schemas|__x")].iter().chain(extra);
        let texts = texts.map(|(key, text)| ((*key).to_owned(), (*text).to_owned()));
        MirrorConfig::read("old", texts.collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn patterns_match_whole_names_and_never_internal_topics() {
        let mirror = read(&[("exclude", ".*-tmp")]).unwrap();
        let names = ["orders", "orders.eu", "old-orders", "orders-tmp", "_schemas", "__x"];

        let matched = Vec::from_iter(names.into_iter().filter(|name| mirror.matches_topic(name)));
        assert_eq!(matched, ["orders", "orders.eu", "_schemas"]);
    }

    #[test]
    fn invalid_definition_is_rejected_with_its_key() {
        for (key, text, expected) in [
            ("pause", "true", "did you mean paused?"),
            ("paused", "yes", "expected true or false"),
            ("connections", "0", "from 1 to 32"),
            ("topics", "(", "regular expression"),
            ("principals", "User:a=User:b", "separated by a tab"),
            ("client.group.id", "g", "not a client config"),
            ("client.sasl.mechanism", "${file:/secrets/a:password}", "cannot refer"),
            ("topic.ottla.mirror.hold", "true", "cannot be set"),
        ] {
            let error = read(&[(key, text)]).unwrap_err();
            assert!(error.contains(&format!("old.{key}")) && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_known_harmless_keys_are_described() {
        for key in ["source", "topics", "topic.retention.ms", "client.sasl.mechanism"] {
            assert!(!is_sensitive(&MirrorConfig::key("old", key)), "{key}");
        }
        for key in
            ["client.sasl.jaas.config", "client.ssl.keystore.key", "client.sasl.new", "other"]
        {
            assert!(is_sensitive(&MirrorConfig::key("old", key)), "{key}");
        }
    }
}
