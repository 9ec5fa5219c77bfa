//! Reads typed values from raw strings, collecting errors so that all of them can be reported.

use std::time::Duration;

use crate::{error::ConfigError, key::KeyDefault, settings::RawConfigs, table, value::Value};

/// Typed getters for broker keys. [`Reader::new`] records the errors of all invalid values, so the getters do not fail:
/// they return the key's default instead.
pub(crate) struct Reader<'a> {
    texts: &'a RawConfigs,
    pub(crate) problems: Vec<ConfigError>,
}

impl<'a> Reader<'a> {
    /// Validates every known key in `texts`.
    pub(crate) fn new(texts: &'a RawConfigs) -> Self {
        let mut problems = Vec::new();
        for key in table::broker_keys() {
            match texts.get(key.name) {
                Some(text) => problems.extend(key.parse(text).err()),
                None if key.default == KeyDefault::Required => {
                    problems.push(ConfigError::Missing { name: key.name.to_owned() });
                }
                None => {}
            }
        }
        for (name, text) in texts {
            let base = table::listener_base(name).and_then(table::broker_key);
            problems.extend(base.and_then(|key| key.parse(text).err()));
        }
        Self { texts, problems }
    }

    pub(crate) fn raw_values(&self) -> &'a RawConfigs {
        self.texts
    }

    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.texts.contains_key(name)
    }

    /// Records an error if a cross-key rule does not hold.
    pub(crate) fn require(&mut self, holds: bool, message: impl FnOnce() -> String) {
        if !holds {
            self.problems.push(ConfigError::Rule(message()));
        }
    }

    pub(crate) fn value(&self, name: &str) -> Value {
        let Some(key) = table::broker_key(name) else {
            unreachable!("{name} is not in the table");
        };
        let parsed = self.texts.get(name).and_then(|text| key.parse(text).ok());
        parsed.unwrap_or_else(|| key.default_value())
    }

    pub(crate) fn number(&self, name: &str) -> i64 {
        self.number_or_null(name).unwrap_or(0)
    }

    pub(crate) fn number_or_null(&self, name: &str) -> Option<i64> {
        match self.value(name) {
            Value::Number(number) => Some(number),
            _ => None,
        }
    }

    /// A count; negative values are treated as zero.
    pub(crate) fn count(&self, name: &str) -> u32 {
        u32::try_from(self.number(name).max(0)).unwrap_or(u32::MAX)
    }

    /// A size in bytes, or any other unsigned 64-bit value; negative values are treated as zero.
    pub(crate) fn bytes(&self, name: &str) -> u64 {
        u64::try_from(self.number(name)).unwrap_or(0)
    }

    /// A number of bytes where a negative number means no limit.
    pub(crate) fn bytes_or_unlimited(&self, name: &str) -> Option<u64> {
        u64::try_from(self.number(name)).ok()
    }

    /// A duration in milliseconds; negative values are treated as zero.
    pub(crate) fn millis(&self, name: &str) -> Duration {
        Duration::from_millis(self.bytes(name))
    }

    /// A duration in milliseconds, where a negative number means unlimited.
    pub(crate) fn millis_or_forever(&self, name: &str) -> Option<Duration> {
        self.bytes_or_unlimited(name).map(Duration::from_millis)
    }

    pub(crate) fn seconds(&self, name: &str) -> Duration {
        Duration::from_secs(self.bytes(name))
    }

    pub(crate) fn double(&self, name: &str) -> f64 {
        match self.value(name) {
            Value::Double(number) => number,
            _ => 0.0,
        }
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        matches!(self.value(name), Value::Bool(true))
    }

    pub(crate) fn text(&self, name: &str) -> Option<String> {
        match self.value(name) {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Value::List(entries) => entries,
            _ => Vec::new(),
        }
    }
}
