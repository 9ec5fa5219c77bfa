//! Settings: each key's raw value and origin.

use std::{collections::BTreeMap, fmt, sync::Arc};

use crate::{security_checks::AUTHORIZER_KEYS, table, value::HIDDEN};

/// Raw config values by key name, as stored in files, dynamic configs and topic configs.
pub type RawConfigs = BTreeMap<String, String>;

/// The origin of a setting. Later variants take precedence over earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A default that Ottla applies to a key the user did not set.
    BuiltIn,
    /// A line of a file.
    File {
        /// The path as specified by the user.
        path: Arc<str>,
        /// The 1-based line number.
        line: usize,
    },
    /// An environment variable.
    Env {
        /// The variable name.
        variable: String,
    },
    /// The command line.
    Override,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn => f.write_str("default value"),
            Self::File { path, line } => write!(f, "{path}:{line}"),
            Self::Env { variable } => write!(f, "environment variable {variable}"),
            Self::Override => f.write_str("--override"),
        }
    }
}

/// The value of a key that is set. `Debug` hides the values of sensitive and unknown keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Setting {
    /// The raw value, with config provider references resolved.
    pub text: String,
    /// Where the value was set.
    pub origin: Origin,
    /// Whether the value must be hidden.
    pub sensitive: bool,
}

impl Setting {
    /// The value, or `[hidden]` if it is sensitive.
    pub fn display_value(&self) -> &str {
        if self.sensitive { HIDDEN } else { &self.text }
    }
}

impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ({})", self.display_value(), self.origin)
    }
}

/// The static settings from the file, the environment and the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    entries: BTreeMap<String, Setting>,
}

impl Settings {
    /// The setting of this key, if it is set.
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.entries.get(name)
    }

    /// Whether this key is set.
    pub fn contains(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    /// Iterates over all settings, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Setting)> {
        self.entries.iter().map(|(name, setting)| (name.as_str(), setting))
    }

    /// The raw values by name. Includes sensitive values, so never display the result.
    pub fn texts(&self) -> RawConfigs {
        let pair = |(name, setting): (&String, &Setting)| (name.clone(), setting.text.clone());
        self.entries.iter().map(pair).collect()
    }

    pub(crate) fn set(&mut self, name: &str, text: &str, origin: Origin) {
        let setting = Setting { text: text.to_owned(), origin, sensitive: is_sensitive(name) };
        self.entries.insert(name.to_owned(), setting);
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<Setting> {
        self.entries.remove(name)
    }

    pub(crate) fn replace_text(&mut self, name: &str, text: String) {
        if let Some(setting) = self.entries.get_mut(name) {
            setting.text = text;
        }
    }
}

/// Whether a broker key's value must be hidden. Unknown keys are treated as sensitive.
pub fn is_sensitive(name: &str) -> bool {
    if let Some(is_sensitive) = crate::mirror::sensitivity(name) {
        return is_sensitive;
    }

    let key =
        table::broker_key(name).or_else(|| table::listener_base(name).and_then(table::broker_key));
    match key {
        Some(key) => key.is_sensitive(),
        None => !name.starts_with("config.providers.") && !AUTHORIZER_KEYS.contains(&name),
    }
}
