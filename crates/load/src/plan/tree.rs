//! Reads YAML and TOML into a common tree whose errors include the key path.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use ottla_cli_support::units::{parse_plan_duration, parse_plan_size};
use serde_json::Value;

use crate::error::unknown_name_error;

pub(super) type ParseResult<T> = Result<T, String>;

/// A value and its key path. A missing key has the value null.
#[derive(Clone)]
pub(super) struct Node<'a> {
    pub(super) value: &'a Value,
    path: String,
}

pub(super) fn read_file(path: &Path, max_mib: u64) -> ParseResult<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take((max_mib << 20) + 1).read_to_end(&mut bytes));
    match read.map_err(|error| error.to_string())? as u64 <= max_mib << 20 {
        true => Ok(bytes),
        false => Err(format!("the file exceeds the limit of {max_mib} MiB")),
    }
}

pub(super) fn load(path: &Path) -> ParseResult<Value> {
    let has_extension =
        |extension: &str| path.extension().is_some_and(|it| it.eq_ignore_ascii_case(extension));
    if has_extension("js") || has_extension("ts") {
        return Err(
            "k6 scripts are not supported; write the script's options as YAML or TOML (see docs/develop/load.md)".to_owned()
        );
    }

    let text =
        ottla_cli_support::decode_text(&read_file(path, 4)?).map_err(|error| error.to_string())?;
    if has_extension("toml") {
        // Build the message by hand, because the `toml` crate's error quotes the line, which may contain a password.
        return toml::from_str(&text).map_err(|error| {
            let before = text.get(..error.span().unwrap_or_default().start).unwrap_or_default();
            format!("line {}: {}", 1 + before.matches('\n').count(), error.message())
        });
    }

    super::nesting::check_depth(&text)?;
    // Parse into the YAML value type first, because it rejects duplicate keys.
    let mut yaml: serde_norway::Value = serde_norway::from_str(&text).map_err(|error| {
        let has_tabs = text.lines().any(|line| line.trim_start_matches(' ').starts_with('\t'));
        format!(
            "{error}{}",
            if has_tabs { "; YAML must be indented with spaces, not tabs" } else { "" }
        )
    })?;

    yaml.apply_merge().map_err(|error| error.to_string())?;
    serde_json::to_value(yaml).map_err(|error| error.to_string())
}

impl<'a> Node<'a> {
    pub(super) fn root(value: &'a Value) -> Self {
        Self { value, path: String::new() }
    }

    pub(super) fn error(&self, reason: impl Display) -> String {
        if self.path.is_empty() { reason.to_string() } else { format!("{}: {reason}", self.path) }
    }

    pub(super) fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    pub(super) fn child(&self, key: &str) -> Self {
        let path =
            if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) };
        Self { value: self.value.get(key).unwrap_or(&Value::Null), path }
    }

    /// Parses the value with `read`, or returns `default` if it is not set.
    pub(super) fn parse_or<T>(
        &self,
        default: T,
        read: impl FnOnce(&Self) -> ParseResult<T>,
    ) -> ParseResult<T> {
        if self.is_set() { read(self) } else { Ok(default) }
    }

    pub(super) fn parse_optional<T>(
        &self,
        read: impl FnOnce(&Self) -> ParseResult<T>,
    ) -> ParseResult<Option<T>> {
        self.parse_or(None, |node| read(node).map(Some))
    }

    pub(super) fn entries(&self) -> ParseResult<Vec<(&'a str, Self)>> {
        match self.value {
            Value::Null => Ok(Vec::new()),
            Value::Object(all) => {
                Ok(all.keys().map(|key| (key.as_str(), self.child(key))).collect())
            }
            _ => Err(self.error("expected a mapping")),
        }
    }

    /// Rejects any key that is not in the space-separated list `keys`.
    pub(super) fn reject_unknown_keys(&self, keys: &str) -> ParseResult<&Self> {
        match self
            .entries()?
            .iter()
            .find(|(key, _)| !keys.split_whitespace().any(|known| known == *key))
        {
            Some((key, _)) => {
                Err(self.error(unknown_name_error("key", key, keys.split_whitespace())))
            }
            None => Ok(self),
        }
    }

    /// The items of a list. A single value is treated as a one-item list.
    pub(super) fn items(&self) -> Vec<Self> {
        match self.value {
            Value::Null => Vec::new(),
            Value::Array(all) => all
                .iter()
                .zip(0..)
                .map(|(value, at)| Self { value, path: format!("{}[{at}]", self.path) })
                .collect(),
            _ => vec![self.clone()],
        }
    }

    pub(super) fn text(&self) -> ParseResult<String> {
        match self.value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(self.value.to_string()),
            Value::Null => Err(self.error("a value is required")),
            _ => Err(self.error("expected a single value")),
        }
    }

    fn parse_scalar<T>(
        &self,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> ParseResult<T> {
        let text = self.text()?;
        parse(text.trim()).ok_or_else(|| self.error(format!("`{text}` is not {expected}")))
    }

    pub(super) fn integer(&self, range: RangeInclusive<u64>) -> ParseResult<u64> {
        let expected = format!("an integer from {} to {}", range.start(), range.end());
        self.parse_scalar(&expected, |text| {
            text.replace('_', "").parse().ok().filter(|it| range.contains(it))
        })
    }

    pub(super) fn number(&self, max: f64) -> ParseResult<f64> {
        let expected = format!("a number from 0 to {max}");
        self.parse_scalar(&expected, |text| {
            text.replace('_', "").parse().ok().filter(|it| (0.0..=max).contains(it))
        })
    }

    pub(super) fn duration(&self) -> ParseResult<Duration> {
        self.parse_scalar("a time such as 250ms, 30s or 1h15m", parse_plan_duration)
    }

    pub(super) fn size(&self) -> ParseResult<u64> {
        self.parse_scalar("a size such as 512, 1KiB or 2MB", parse_plan_size)
    }

    pub(super) fn boolean(&self) -> ParseResult<bool> {
        self.parse_scalar("true or false", |text| text.to_lowercase().parse().ok())
    }

    pub(super) fn parse_choice<T: Copy>(&self, kind: &str, all: &[(&str, T)]) -> ParseResult<T> {
        let text = self.text()?;
        let found = all.iter().find(|(name, _)| name.eq_ignore_ascii_case(text.trim()));
        found
            .map(|(_, value)| *value)
            .ok_or_else(|| self.error(unknown_name_error(kind, &text, all.iter().map(|it| it.0))))
    }

    /// Flattens a mapping. Nested keys are joined with dots, because TOML parses `linger.ms` as a table.
    pub(super) fn flatten_to_map(&self) -> ParseResult<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        for (key, node) in self.entries()? {
            if node.value.is_object() {
                all.extend(
                    node.flatten_to_map()?
                        .into_iter()
                        .map(|(rest, value)| (format!("{key}.{rest}"), value)),
                );
            } else {
                all.insert(key.to_owned(), node.text()?);
            }
        }
        Ok(all)
    }
}
