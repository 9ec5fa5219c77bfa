//! Reads the keys under a plugin's prefix, such as `rsm.config.`, and keeps track of those that have no effect.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::error::ConfigError;
use crate::settings::RawConfigs;

/// The starts of keys that configure parts of the Java plugins, and why Ottla needs none of them.
const JAVA_ONLY: [(&str, &str); 6] = [
    ("fetch.", "Ottla has one cache; see ottla.tier.cache.bytes and ottla.tier.read.ahead.bytes"),
    ("metrics.", "Ottla has its own metrics"),
    ("encryption.", "encryption is not enabled"),
    (
        "storage.key.prefix",
        "the plugin ignores it too; the key that it reads is key.prefix, without storage",
    ),
    ("storage.overwrite.enabled", "an object is never overwritten"),
    (
        "remote.log.metadata.",
        "Ottla accesses __remote_log_metadata through the inter-broker listener",
    ),
];

pub(super) struct PluginKeys<'a> {
    texts: &'a RawConfigs,
    prefix: String,
    read: BTreeSet<String>,
    problems: Vec<ConfigError>,
}

impl<'a> PluginKeys<'a> {
    pub(super) fn new(texts: &'a RawConfigs, prefix: String) -> Self {
        Self { texts, prefix, read: BTreeSet::new(), problems: Vec::new() }
    }

    pub(super) fn full_name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The trimmed value; `None` if it is unset or empty.
    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        let name = self.full_name(name);
        let text = self.texts.get(&name).map(|text| text.trim().to_owned());
        self.read.insert(name);
        text.filter(|text| !text.is_empty())
    }

    /// Reports the key as missing if it is unset or empty.
    pub(super) fn required(&mut self, name: &str) -> String {
        self.text(name).unwrap_or_else(|| {
            self.add_problem(ConfigError::Missing { name: self.full_name(name) });
            String::new()
        })
    }

    /// Rejects a value that is the secret itself instead of its file's path, because errors show the path.
    pub(super) fn check_path(&mut self, name: &str) {
        if self.text(name).is_some_and(|text| {
            text.contains("-----") || text.starts_with('{') || text.len() > 1024
        }) {
            self.violate(name, "must be the path of a file, not its contents");
        }
    }

    /// Whether a key is set; does not count as reading it.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.texts.contains_key(&self.full_name(name))
    }

    /// An HTTP or HTTPS URL. The error does not show it, because it may contain credentials.
    pub(super) fn endpoint(&mut self, name: &str) -> Option<String> {
        let url = self.text(name)?;
        if !(url.starts_with("http://") || url.starts_with("https://")) || url.contains(['@', '?'])
        {
            self.violate(
                name,
                "must start with http:// or https://, and must not contain credentials",
            );
        }
        Some(url)
    }

    /// Reports that a key breaks a rule, without showing its value.
    pub(super) fn violate(&mut self, name: &str, rule: &str) {
        self.add_problem(ConfigError::rule_violation(format!("{} {rule}", self.full_name(name))));
    }

    pub(super) fn flag(&mut self, name: &str) -> Option<bool> {
        let parsed = self.text(name)?.to_ascii_lowercase().parse().ok();
        parsed.or_else(|| self.invalid(name, "Expected value to be either true or false"))
    }

    pub(super) fn number(&mut self, name: &str, range: RangeInclusive<u64>) -> Option<u64> {
        let parsed = self.text(name)?.parse().ok().filter(|number| range.contains(number));
        parsed.or_else(|| {
            self.invalid(
                name,
                &format!("expected a number from {} to {}", range.start(), range.end()),
            )
        })
    }

    pub(super) fn count(&mut self, name: &str, range: RangeInclusive<u32>) -> Option<u32> {
        let (min, max) = range.into_inner();
        self.number(name, min.into()..=max.into()).and_then(|number| u32::try_from(number).ok())
    }

    pub(super) fn millis(&mut self, name: &str) -> Option<Duration> {
        self.number(name, 1..=i64::MAX.unsigned_abs()).map(Duration::from_millis)
    }

    fn invalid<T>(&mut self, name: &str, reason: &str) -> Option<T> {
        self.reject(name, reason);
        None
    }

    /// Reports a key's value as invalid. The error shows the value, so it must not be a secret.
    pub(super) fn reject(&mut self, name: &str, reason: &str) {
        let value = self.text(name).unwrap_or_default();
        self.add_problem(ConfigError::invalid_value(&self.full_name(name), &value, reason));
    }

    pub(super) fn add_problem(&mut self, problem: ConfigError) {
        self.problems.push(problem);
    }

    /// Returns the keys that were not read, each with the reason, and the errors.
    pub(super) fn finish(self) -> (Vec<(String, String)>, Vec<ConfigError>) {
        let unread = self.texts.keys().filter(|name| !self.read.contains(*name));
        let ignored = unread.filter_map(|name| {
            let rest = name.strip_prefix(&self.prefix)?;
            let nearest = crate::suggest::nearest(name, self.read.iter().map(String::as_str));
            let known = JAVA_ONLY.iter().find(|(start, _)| rest.starts_with(start));
            let reason = match (known, nearest) {
                (Some((start, _)), Some(nearest)) if start.starts_with("remote.") => {
                    format!("did you mean {nearest}?")
                }
                (Some((_, reason)), _) => (*reason).to_owned(),
                (None, Some(nearest)) => format!("did you mean {nearest}?"),
                (None, None) => "the configured store has no such setting".to_owned(),
            };
            Some((name.clone(), reason))
        });
        (ignored.collect(), self.problems)
    }
}
