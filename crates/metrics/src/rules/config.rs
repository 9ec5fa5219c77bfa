//! The YAML schema of a jmx_exporter configuration file.
//!
//! Defines the keys and their types; [`super`] and [`super::rule`] apply them.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_norway::{Mapping, Value};

use super::RulesError;

/// The top-level settings of the file that affect the exported metrics.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Config {
    pub(super) lowercase_output_name: bool,
    pub(super) lowercase_output_label_names: bool,
    pub(super) infer_counter_type_from_name: bool,
    #[serde(alias = "whitelistObjectNames")]
    pub(super) include_object_names: Option<Vec<String>>,
    #[serde(alias = "blacklistObjectNames")]
    pub(super) exclude_object_names: Vec<String>,
    pub(super) include_object_name_attributes: BTreeMap<String, Vec<String>>,
    pub(super) exclude_object_name_attributes: BTreeMap<String, Vec<String>>,
    pub(super) metric_customizers: Vec<CustomizerConfig>,
    pub(super) rules: Option<Vec<RuleConfig>>,
    /// Warnings about ignored keys and values.
    #[serde(skip)]
    pub(super) ignored: Vec<String>,
}

/// Extra labels and metrics for selected MBeans.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CustomizerConfig {
    pub(super) mbean_filter: BeanFilter,
    pub(super) attributes_as_labels: Option<Vec<String>>,
    pub(super) extra_metrics: Option<Vec<ExtraMetric>>,
}

/// Selects the MBeans in a domain that have at least these properties.
#[derive(Debug, Deserialize)]
pub(super) struct BeanFilter {
    pub(super) domain: String,
    #[serde(default)]
    pub(super) properties: BTreeMap<String, YamlScalar>,
}

/// An extra metric that is not backed by an attribute.
#[derive(Debug, Deserialize)]
pub(super) struct ExtraMetric {
    pub(super) name: String,
    pub(super) value: YamlScalar,
    pub(super) description: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RuleConfig {
    pub(super) pattern: Option<String>,
    pub(super) name: Option<String>,
    pub(super) value: Option<YamlScalar>,
    pub(super) value_factor: Option<YamlScalar>,
    pub(super) labels: Option<BTreeMap<String, String>>,
    pub(super) help: Option<String>,
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
    pub(super) attr_name_snake_case: bool,
    /// Has no effect, since results are always cached.
    #[serde(rename = "cache")]
    _cache: bool,
}

/// A YAML scalar: a string that may also be written as a number or boolean.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum YamlScalar {
    Bool(bool),
    Text(String),
    Integer(i64),
    Float(f64),
}

impl YamlScalar {
    pub(super) fn into_string(self) -> String {
        match self {
            Self::Bool(flag) => flag.to_string(),
            Self::Text(text) => text,
            Self::Integer(number) => number.to_string(),
            Self::Float(number) => number.to_string(),
        }
    }
}

/// Keys that do not apply here: the exporter's connection, timing and JVM settings.
const AGENT_KEYS: [&str; 11] = [
    "autoExcludeObjectNameAttributes",
    "excludeJvmMetrics",
    "hostPort",
    "httpServer",
    "jmxUrl",
    "openTelemetry",
    "password",
    "scrapeTimeoutSeconds",
    "ssl",
    "startDelaySeconds",
    "username",
];

/// The supported top-level keys; others produce a warning, unless they are in [`AGENT_KEYS`].
const TOP_LEVEL_KEYS: [&str; 11] = [
    "lowercaseOutputName",
    "lowercaseOutputLabelNames",
    "inferCounterTypeFromName",
    "includeObjectNames",
    "whitelistObjectNames",
    "excludeObjectNames",
    "blacklistObjectNames",
    "includeObjectNameAttributes",
    "excludeObjectNameAttributes",
    "metricCustomizers",
    "rules",
];

const RULE_KEYS: [&str; 9] = [
    "pattern",
    "name",
    "value",
    "valueFactor",
    "labels",
    "help",
    "type",
    "attrNameSnakeCase",
    "cache",
];

const BOOLEAN_KEYS: [&str; 5] = [
    "lowercaseOutputName",
    "lowercaseOutputLabelNames",
    "inferCounterTypeFromName",
    "attrNameSnakeCase",
    "cache",
];

impl Config {
    pub(super) fn parse(text: &str) -> Result<Self, RulesError> {
        let LenientValue(value) = serde_norway::from_str(text).map_err(yaml_error)?;
        let mut keys = match value {
            Value::Mapping(keys) => keys,
            // An empty file parses as null.
            Value::Null => Mapping::new(),
            other => return serde_norway::from_value(other).map_err(yaml_error),
        };

        keys.retain(|key, _| !key.as_str().is_some_and(|key| AGENT_KEYS.contains(&key)));
        let mut ignored = unknown_keys(&keys, &TOP_LEVEL_KEYS, "");
        let rules = keys.get("rules").and_then(Value::as_sequence);
        for (at, rule) in rules.into_iter().flatten().enumerate() {
            if let Some(rule_keys) = rule.as_mapping() {
                let prefix = format!("rule {}: ", at + 1);
                ignored.extend(unknown_keys(rule_keys, &RULE_KEYS, &prefix));
            }
        }

        // If both the old and the new name of a key are present, the new one takes precedence.
        for (new, old) in [
            ("includeObjectNames", "whitelistObjectNames"),
            ("excludeObjectNames", "blacklistObjectNames"),
        ] {
            if keys.contains_key(new) {
                keys.remove(old);
            }
        }

        let mut config: Self =
            serde_norway::from_value(Value::Mapping(keys)).map_err(yaml_error)?;
        for (at, rule) in config.rules.iter_mut().flatten().enumerate() {
            ignored.extend(
                rule.remove_invalid_values().map(|warning| format!("rule {}: {warning}", at + 1)),
            );
        }

        Ok(Self { ignored, ..config })
    }
}

impl RuleConfig {
    /// Removes invalid values that the exporter ignores, and returns a warning for each.
    fn remove_invalid_values(&mut self) -> impl Iterator<Item = String> + use<> {
        let is_invalid_factor =
            |factor: &mut YamlScalar| factor.clone().into_string().trim().parse::<f64>().is_err();
        let is_invalid_type = |kind: &mut String| {
            !["COUNTER", "GAUGE", "UNTYPED", "UNKNOWN"].contains(&kind.as_str())
        };
        let factor = self.value_factor.take_if(is_invalid_factor).map(YamlScalar::into_string);
        let kind = self.kind.take_if(is_invalid_type);
        let factor = factor.map(|text| format!("valueFactor {text} is not a number, so 1 is used"));
        let kind =
            kind.map(|text| format!("type {text} is not COUNTER or GAUGE, so UNTYPED is used"));
        factor.into_iter().chain(kind)
    }
}

/// A YAML value parsed as the exporter parses it: the last value of a duplicate key wins, and `yes` means true.
struct LenientValue(Value);

impl<'de> Deserialize<'de> for LenientValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct LenientVisitor;
        impl<'de> Visitor<'de> for LenientVisitor {
            type Value = Value;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a mapping")
            }

            // The file is empty or has only comments.
            fn visit_none<E>(self) -> Result<Value, E> {
                Ok(Value::Null)
            }

            fn visit_unit<E>(self) -> Result<Value, E> {
                Ok(Value::Null)
            }

            fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
                Ok(value.into())
            }

            fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
                Ok(value.into())
            }

            fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
                Ok(value.into())
            }

            fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
                Ok(value.into())
            }

            fn visit_str<E>(self, value: &str) -> Result<Value, E> {
                Ok(value.into())
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
                let mut values = Vec::new();
                while let Some(LenientValue(value)) = seq.next_element()? {
                    values.push(value);
                }
                Ok(Value::Sequence(values))
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
                let mut values = Mapping::new();
                while let Some((LenientValue(key), LenientValue(mut value))) = map.next_entry()? {
                    if key.as_str().is_some_and(|key| BOOLEAN_KEYS.contains(&key)) {
                        value = coerce_bool(value);
                    }
                    values.insert(key, value);
                }
                Ok(Value::Mapping(values))
            }
        }
        deserializer.deserialize_any(LenientVisitor).map(Self)
    }
}

fn coerce_bool(value: Value) -> Value {
    match value.as_str().map(str::to_ascii_lowercase).as_deref() {
        Some("yes" | "on") => true.into(),
        Some("no" | "off") => false.into(),
        _ => value,
    }
}

/// Returns a warning for each unknown key. The exporter ignores them, so files may contain typos and keys from other
/// versions.
fn unknown_keys(keys: &Mapping, known: &[&str], prefix: &str) -> Vec<String> {
    let names = keys.keys().map(|key| key.as_str().unwrap_or("(not a string)"));
    let unknown_keys = names.filter(|name| !known.contains(name));
    unknown_keys.map(|name| format!("{prefix}unknown key {name}, which has no effect")).collect()
}

fn yaml_error(error: serde_norway::Error) -> RulesError {
    RulesError::Yaml(error.into())
}
