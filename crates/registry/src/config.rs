//! The config and the mode of a subject or context.

use ottla_serdes::Policy;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::Level;
use crate::contract::{Contract, Metadata, RuleSet};
use crate::error::{ApiError, code, fail};
use crate::limits::NAME_BYTES_MAX;

/// The field for the level in records and in responses to GET.
pub(crate) const LEVEL_FIELD: &str = "compatibilityLevel";
/// The field for the level in PUT requests and their responses.
pub(crate) const LEVEL_UPDATE_FIELD: &str = "compatibility";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Config {
    pub(crate) alias: Option<String>,
    alias_for_deks: Option<String>,
    pub(crate) normalize: Option<bool>,
    pub(crate) validate_fields: Option<bool>,
    pub(crate) validate_new_schemas: Option<bool>,
    pub(crate) validate_rules: Option<bool>,
    pub(crate) compatibility_level: Option<String>,
    pub(crate) compatibility_policy: Option<String>,
    pub(crate) compatibility_group: Option<String>,
    default_metadata: Option<Metadata>,
    override_metadata: Option<Metadata>,
    default_rule_set: Option<RuleSet>,
    override_rule_set: Option<RuleSet>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// Read-only, whatever the modes of narrower scopes are.
    ReadOnlyOverride,
    Import,
    /// Only another registry can have set it. It is treated as read-only.
    Forward,
}

impl Config {
    pub(crate) fn level(&self) -> Option<Level> {
        self.compatibility_level.as_deref().and_then(Level::from_name)
    }

    pub(crate) fn policy(&self) -> Policy {
        match self.compatibility_policy.as_deref() {
            Some("LENIENT") => Policy::Lenient,
            _ => Policy::Strict,
        }
    }

    pub(crate) fn defaults(&self) -> Contract {
        Contract::new(self.default_metadata.clone(), self.default_rule_set.clone())
    }

    pub(crate) fn overrides(&self) -> Contract {
        Contract::new(self.override_metadata.clone(), self.override_rule_set.clone())
    }

    /// Takes unset values from the config of a wider scope. Aliases, metadata and rules are not inherited.
    pub(crate) fn inherit(&mut self, wider: &Self) {
        self.normalize = self.normalize.or(wider.normalize);
        self.validate_fields = self.validate_fields.or(wider.validate_fields);
        self.validate_new_schemas = self.validate_new_schemas.or(wider.validate_new_schemas);
        self.validate_rules = self.validate_rules.or(wider.validate_rules);

        inherit_text(&mut self.compatibility_level, &wider.compatibility_level);
        inherit_text(&mut self.compatibility_policy, &wider.compatibility_policy);
        inherit_text(&mut self.compatibility_group, &wider.compatibility_group);
    }

    /// The fields that are set.
    pub(crate) fn to_object(&self) -> Map<String, Value> {
        let Value::Object(mut object) = json!(self) else { return Map::new() };

        object.retain(|_, value| !value.is_null());
        object
    }

    /// Applies the body of a PUT request. An absent field keeps its value, and null removes it.
    pub(crate) fn update(&self, changes: &Map<String, Value>) -> Result<Self, ApiError> {
        let mut object = self.to_object();
        for (name, value) in changes {
            match name.as_str() {
                LEVEL_FIELD => None,
                LEVEL_UPDATE_FIELD => object.insert(LEVEL_FIELD.to_owned(), value.clone()),
                _ => object.insert(name.clone(), value.clone()),
            };
        }

        // Clients also send back what GET returned.
        if let Some(level) = changes.get(LEVEL_FIELD).filter(|it| !it.is_null())
            && changes.get(LEVEL_UPDATE_FIELD).is_none_or(Value::is_null)
        {
            object.insert(LEVEL_FIELD.to_owned(), level.clone());
        }

        let mut config: Self = serde_json::from_str(&Value::Object(object).to_string())
            .map_err(|it| ApiError::new(code::INVALID_CONFIG, format!("invalid config: {it}")))?;
        for name in [&mut config.compatibility_level, &mut config.compatibility_policy] {
            name.iter_mut().for_each(|it| it.make_ascii_uppercase());
        }

        config.validate()?;
        Ok(config)
    }

    /// Describes a setting that Confluent's registry enforces and Ottla does not.
    pub(crate) fn unsupported_setting(&self) -> Option<&'static str> {
        if self.validate_fields == Some(true) {
            Some("validateFields=true")
        } else if self.validate_rules == Some(true) {
            Some("validateRules=true")
        } else if !matches!(self.compatibility_policy.as_deref(), None | Some("STRICT" | "LENIENT"))
        {
            Some("a compatibilityPolicy other than STRICT and LENIENT")
        } else {
            None
        }
    }

    fn validate(&self) -> Result<(), ApiError> {
        if self.compatibility_level.is_some() && self.level().is_none() {
            let names: Vec<&str> = Level::ALL.iter().map(|it| it.name()).collect();
            let message = format!("invalid compatibility level; use one of {}", names.join(", "));
            return fail(code::INVALID_CONFIG, message);
        }

        if let Some(setting) = self.unsupported_setting() {
            return fail(code::INVALID_CONFIG, format!("{setting} is not supported; unset it"));
        }

        let names = [&self.alias, &self.alias_for_deks, &self.compatibility_group];
        if names.into_iter().flatten().any(|name| name.len() > NAME_BYTES_MAX) {
            let message = format!("an alias or group may have at most {NAME_BYTES_MAX} bytes");
            return fail(code::INVALID_CONFIG, message);
        }

        self.defaults().validate()?;
        self.overrides().validate()
    }
}

fn inherit_text(own: &mut Option<String>, wider: &Option<String>) {
    if own.is_none() {
        own.clone_from(wider);
    }
}

impl Mode {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::ReadWrite, Self::ReadOnly, Self::ReadOnlyOverride, Self::Import, Self::Forward]
            .into_iter()
            .find(|it| it.name().eq_ignore_ascii_case(name))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ReadWrite => "READWRITE",
            Self::ReadOnly => "READONLY",
            Self::ReadOnlyOverride => "READONLY_OVERRIDE",
            Self::Import => "IMPORT",
            Self::Forward => "FORWARD",
        }
    }
}
