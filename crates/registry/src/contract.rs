//! The metadata and rule set of a data contract. The registry stores and merges them; clients run the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};

use crate::error::{ApiError, code, fail};
use crate::limits::CONTRACT_BYTES_MAX;

/// The property that repeats the number of the schema's version.
pub(crate) const VERSION_PROPERTY: &str = "confluent:version";
/// The property with which Confluent marks metadata whose sensitive values it has encrypted.
const ENCRYPTED_PROPERTY: &str = "__enc__";
const RULE_NAME_CHARS_MAX: usize = 64;
/// Roughly the memory that a string needs beside its bytes.
pub(crate) const STRING_OVERHEAD_BYTES: usize = 32;

/// Receives the strings of a value in the order that defines the GUID.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&[u8]);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contract {
    pub(crate) metadata: Option<Arc<Metadata>>,
    pub(crate) rule_set: Option<Arc<RuleSet>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Metadata {
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    properties: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeSet::is_empty")]
    sensitive: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RuleSet {
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    migration_rules: Vec<Rule>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    domain_rules: Vec<Rule>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    encoding_rules: Vec<Rule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    enable_at: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    #[serde(default, deserialize_with = "nullable")]
    name: String,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "String::is_empty")]
    doc: String,
    #[serde(default = "default_kind", deserialize_with = "kind_or_default")]
    kind: String,
    #[serde(default = "default_mode", deserialize_with = "mode_or_default")]
    mode: String,
    #[serde(default, deserialize_with = "nullable", rename = "type")]
    rule_type: String,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "BTreeSet::is_empty")]
    tags: BTreeSet<String>,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    params: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "String::is_empty")]
    expr: String,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "String::is_empty")]
    on_success: String,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "String::is_empty")]
    on_failure: String,
    #[serde(default, deserialize_with = "nullable")]
    disabled: bool,
}

impl Contract {
    pub(crate) fn new(metadata: Option<Metadata>, rule_set: Option<RuleSet>) -> Self {
        Self { metadata: metadata.map(Arc::new), rule_set: rule_set.map(Arc::new) }
    }

    /// Takes each absent part from `previous`.
    pub(crate) fn or(&self, previous: &Self) -> Self {
        Self {
            metadata: self.metadata.clone().or_else(|| previous.metadata.clone()),
            rule_set: self.rule_set.clone().or_else(|| previous.rule_set.clone()),
        }
    }

    /// Adds the entries of `other`, which replace those of the same name.
    pub(crate) fn merge(mut self, other: &Self) -> Self {
        if let Some(metadata) = &other.metadata {
            let own = Arc::make_mut(self.metadata.get_or_insert_default());
            own.tags.extend(metadata.tags.clone());
            own.properties.extend(metadata.properties.clone());
            own.sensitive.extend(metadata.sensitive.clone());
        }

        if let Some(rule_set) = &other.rule_set {
            let own = Arc::make_mut(self.rule_set.get_or_insert_default());
            merge_rules(&mut own.migration_rules, &rule_set.migration_rules);
            merge_rules(&mut own.domain_rules, &rule_set.domain_rules);
            merge_rules(&mut own.encoding_rules, &rule_set.encoding_rules);
            own.enable_at = rule_set.enable_at.clone().or_else(|| own.enable_at.take());
        }
        self
    }

    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?.properties.get(name).map(String::as_str)
    }

    pub(crate) fn set_version(&mut self, version: i32) {
        let metadata = Arc::make_mut(self.metadata.get_or_insert_default());
        metadata.properties.insert(VERSION_PROPERTY.to_owned(), version.to_string());
    }

    /// Whether both are equal apart from the version property. No metadata equals empty metadata.
    pub(crate) fn equals_unversioned(&self, other: &Self) -> bool {
        let empty = Metadata::default();
        let left = self.metadata.as_deref().unwrap_or(&empty);
        let right = other.metadata.as_deref().unwrap_or(&empty);

        self.rule_set == other.rule_set
            && left.tags == right.tags
            && left.sensitive == right.sensitive
            && left.unversioned_properties().eq(right.unversioned_properties())
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.property(ENCRYPTED_PROPERTY).is_some()
    }

    pub(crate) fn has_rule_of_type(&self, rule_type: &str) -> bool {
        self.rule_set.iter().flat_map(|it| it.rules()).any(|rule| rule.rule_type == rule_type)
    }

    pub(crate) fn visit(&self, visitor: Visitor<'_>) {
        if let Some(metadata) = &self.metadata {
            visitor(&[1]);
            metadata.visit(visitor);
        }

        if let Some(rule_set) = &self.rule_set {
            visitor(&[1]);
            rule_set.visit(visitor);
        }
    }

    /// Checks a contract that is about to be written.
    pub(crate) fn validate(&self) -> Result<(), ApiError> {
        if self.is_encrypted() {
            let message = format!("the metadata property {ENCRYPTED_PROPERTY} is reserved");
            return fail(code::INVALID_SCHEMA, message);
        }

        if let Some(metadata) = &self.metadata {
            check_size("metadata", &|visitor| metadata.visit(visitor))?;
        }

        let Some(rule_set) = &self.rule_set else { return Ok(()) };
        check_size("rule set", &|visitor| rule_set.visit(visitor))?;
        rule_set.validate().map_err(|problem| {
            ApiError::new(code::INVALID_RULE_SET, format!("invalid rule set: {problem}"))
        })
    }
}

impl Metadata {
    fn unversioned_properties(&self) -> impl Iterator<Item = (&String, &String)> {
        self.properties.iter().filter(|(name, _)| *name != VERSION_PROPERTY)
    }

    fn visit(&self, visitor: Visitor<'_>) {
        for (path, tags) in &self.tags {
            visitor(path.as_bytes());
            tags.iter().for_each(|tag| visitor(tag.as_bytes()));
        }

        visit_map(&self.properties, visitor);
        self.sensitive.iter().for_each(|name| visitor(name.as_bytes()));
    }
}

impl RuleSet {
    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.migration_rules.iter().chain(&self.domain_rules).chain(&self.encoding_rules)
    }

    fn visit(&self, visitor: Visitor<'_>) {
        self.rules().for_each(|rule| rule.visit(visitor));

        if let Some(environment) = &self.enable_at {
            visitor(environment.as_bytes());
        }
    }

    fn validate(&self) -> Result<(), String> {
        if !matches!(
            self.enable_at.as_deref(),
            None | Some("ALL" | "CLIENT" | "GATEWAY" | "SERVER" | "NONE")
        ) {
            return Err("enableAt must be ALL, CLIENT, GATEWAY, SERVER or NONE".to_owned());
        }

        let mut names = BTreeSet::new();
        for (index, rule) in self.rules().enumerate() {
            let is_migration = index < self.migration_rules.len();
            rule.validate(is_migration).map_err(|it| format!("rule {:?} {it}", rule.name))?;

            if !names.insert(&rule.name) {
                return Err(format!("two rules are named {:?}", rule.name));
            }
        }
        Ok(())
    }
}

impl Rule {
    fn visit(&self, visitor: Visitor<'_>) {
        for text in [&self.name, &self.doc, &self.kind, &self.mode, &self.rule_type] {
            visitor(text.as_bytes());
        }
        self.tags.iter().for_each(|tag| visitor(tag.as_bytes()));
        visit_map(&self.params, visitor);

        for text in [&self.expr, &self.on_success, &self.on_failure] {
            visitor(text.as_bytes());
        }
        if self.disabled {
            visitor(&[1]);
        }
    }

    fn validate(&self, is_migration: bool) -> Result<(), &'static str> {
        let has_valid_name = self.name.starts_with(|it: char| it.is_alphabetic() || it == '_')
            && self.name.chars().all(|it| it.is_alphanumeric() || matches!(it, '_' | '-'))
            && self.name.chars().count() <= RULE_NAME_CHARS_MAX;
        let has_two_actions = self.on_success.contains(',') || self.on_failure.contains(',');
        let mode = self.mode.as_str();

        if !has_valid_name {
            Err("needs a name of 1 to 64 letters, digits, _ and -, starting with a letter or _")
        } else if self.rule_type.is_empty() {
            Err("needs a type")
        } else if !matches!(self.kind.as_str(), "TRANSFORM" | "CONDITION") {
            Err("needs the kind TRANSFORM or CONDITION")
        } else if is_migration && !matches!(mode, "UPGRADE" | "DOWNGRADE" | "UPDOWN") {
            Err("needs the mode UPGRADE, DOWNGRADE or UPDOWN")
        } else if !is_migration && !matches!(mode, "WRITE" | "READ" | "WRITEREAD") {
            Err("needs the mode WRITE, READ or WRITEREAD")
        } else if has_two_actions && !matches!(mode, "WRITEREAD" | "UPDOWN") {
            Err("can have two actions only with the mode WRITEREAD or UPDOWN")
        } else {
            Ok(())
        }
    }
}

fn merge_rules(rules: &mut Vec<Rule>, overrides: &[Rule]) {
    let names: BTreeSet<&str> = overrides.iter().map(|rule| rule.name.as_str()).collect();

    rules.retain(|rule| !names.contains(rule.name.as_str()));
    rules.extend_from_slice(overrides);
}

fn visit_map(map: &BTreeMap<String, String>, visitor: Visitor<'_>) {
    for (name, value) in map {
        visitor(name.as_bytes());
        visitor(value.as_bytes());
    }
}

fn check_size(what: &str, visit: &dyn Fn(Visitor<'_>)) -> Result<(), ApiError> {
    let mut bytes = 0;
    visit(&mut |text| bytes += text.len() + STRING_OVERHEAD_BYTES);

    if bytes > CONTRACT_BYTES_MAX {
        let message = format!("the {what} needs {bytes} bytes; the limit is {CONTRACT_BYTES_MAX}");
        return fail(code::TOO_LARGE, message);
    }
    Ok(())
}

/// Reads null as the default value, because some clients write every absent field as null.
pub(crate) fn nullable<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

fn kind_or_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_else(default_kind))
}

fn mode_or_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_else(default_mode))
}

fn default_kind() -> String {
    "TRANSFORM".to_owned()
}

fn default_mode() -> String {
    "WRITEREAD".to_owned()
}
