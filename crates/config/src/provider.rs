//! Config provider references in values: `${env:NAME}`, `${file:/path:key}`, `${dir:/path:name}`.
//!
//! These work like Kafka's config providers (KIP-297), with some differences. The names `env` and `file` work without
//! being declared; other names need `config.providers` and a `config.providers.NAME.class` that names Kafka's
//! environment, file or directory provider. An unresolvable reference is an error instead of being left in the value.
//! The provider parameters `allowed.paths` and `allowlist.pattern` are honored, and all others are rejected. As in
//! Kafka, a reference to an undeclared provider is left unchanged.

use std::collections::BTreeMap;

use regex::Regex;

use crate::{error::ConfigError, properties, settings::RawConfigs, value::split_list};

/// Access to environment variables and files for references in values; implemented by the caller.
pub trait Lookup {
    /// Value of an environment variable.
    fn env(&self, name: &str) -> Option<String>;

    /// Returns the contents of a file, or the reason it cannot be read.
    fn file(&self, path: &str) -> Result<String, String>;
}

/// A [`Lookup`] that finds nothing.
#[derive(Clone, Copy, Debug)]
pub struct NoLookup;

impl Lookup for NoLookup {
    fn env(&self, _name: &str) -> Option<String> {
        None
    }

    fn file(&self, _path: &str) -> Result<String, String> {
        Err("files are not available here".to_owned())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProviderKind {
    Env,
    File,
    Directory,
    /// Strimzi's provider. Strimzi always declares it, so declaring it is allowed; referring to it is an error.
    Kubernetes,
}

#[derive(Clone, Debug)]
struct Provider {
    kind: ProviderKind,
    /// The paths that may be read; empty allows all.
    allowed_paths: Vec<String>,
    /// The pattern of environment variable names that may be read; `None` allows all.
    allowed_variables: Option<Regex>,
}

/// The declared providers of one configuration.
#[derive(Debug)]
pub(crate) struct Providers {
    by_name: BTreeMap<String, Provider>,
}

impl Providers {
    /// Reads `config.providers` and its related keys.
    pub(crate) fn read_with_implicit(texts: &RawConfigs) -> Result<Self, ConfigError> {
        let unrestricted =
            |kind| Provider { kind, allowed_paths: Vec::new(), allowed_variables: None };
        let mut all = Self::read_declared(texts)?;
        for (name, kind) in [("env", ProviderKind::Env), ("file", ProviderKind::File)] {
            all.by_name.entry(name.to_owned()).or_insert_with(|| unrestricted(kind));
        }
        Ok(all)
    }

    /// Like [`Self::read_with_implicit`], without the implicit `env` and `file` providers.
    pub(crate) fn read_declared(texts: &RawConfigs) -> Result<Self, ConfigError> {
        let mut by_name = BTreeMap::new();
        let declared = texts.get("config.providers").map_or("", String::as_str);
        for name in split_list(declared) {
            let kind = read_provider_kind(&name, texts)?;
            let provider = read_provider_params(&name, kind, texts)?;
            by_name.insert(name, provider);
        }
        Ok(Self { by_name })
    }

    /// Returns `env`, `file` or `dir` if `text` refers to that provider and it is not declared. Other provider names
    /// are never returned, because what looks like a reference may be part of a password.
    pub(crate) fn find_undeclared_provider(&self, text: &str) -> Option<&'static str> {
        let is_used = |name: &&str| text.contains(&format!("${{{name}:"));
        ["env", "file", "dir"]
            .into_iter()
            .filter(is_used)
            .find(|it| !self.by_name.contains_key(*it))
    }

    /// Returns `text` with its references resolved, or `None` if there is nothing to resolve.
    pub(crate) fn resolve(
        &self,
        key: &str,
        text: &str,
        lookup: &dyn Lookup,
    ) -> Result<Option<String>, ConfigError> {
        let mut out = String::new();
        let mut rest = text;
        let mut replaced = false;

        while let Some((before, reference, after)) = next_reference(rest) {
            out.push_str(before);
            let (name, inner) = reference.split_once(':').unwrap_or((reference, ""));
            match self.by_name.get(name) {
                Some(provider) => {
                    let value = provider.look_up(inner, lookup).map_err(|reason| {
                        ConfigError::rule_violation(format!("{key}: ${{{reference}}}: {reason}"))
                    })?;
                    out.push_str(&value);
                    replaced = true;
                }
                None => out.push_str(&format!("${{{reference}}}")),
            }
            rest = after;
        }

        out.push_str(rest);
        Ok(replaced.then_some(out))
    }
}

impl Provider {
    fn look_up(&self, inner: &str, lookup: &dyn Lookup) -> Result<String, String> {
        if self.kind == ProviderKind::Kubernetes {
            return Err("Ottla cannot read the Kubernetes API: mount the secret, and refer to its file through a \
                        DirectoryConfigProvider"
                .to_owned());
        }

        if self.kind == ProviderKind::Env {
            if self.allowed_variables.as_ref().is_some_and(|pattern| !pattern.is_match(inner)) {
                return Err(format!("{inner} does not match allowlist.pattern"));
            }
            let missing = || format!("environment variable {inner} is not set");
            return lookup.env(inner).ok_or_else(missing);
        }

        let (path, name) = inner.rsplit_once(':').ok_or("expected a path, a colon and a key")?;
        if !self.allowed_paths.is_empty()
            && !self.allowed_paths.iter().any(|root| is_within(path, root))
        {
            return Err(format!("{path} is not in allowed.paths"));
        }

        if self.kind == ProviderKind::Directory {
            return lookup.file(&format!("{path}/{name}"));
        }

        let entries =
            properties::parse(&lookup.file(path)?).map_err(|reason| reason.to_string())?;
        let found = entries.into_iter().rev().find(|entry| entry.key == name);
        found.map(|entry| entry.value).ok_or_else(|| format!("{path} has no key {name}"))
    }
}

fn read_provider_kind(name: &str, texts: &RawConfigs) -> Result<ProviderKind, ConfigError> {
    let key = format!("config.providers.{name}.class");
    let class = texts.get(&key).ok_or_else(|| ConfigError::Missing { name: key.clone() })?;
    match class.rsplit('.').next() {
        Some("EnvVarConfigProvider") => Ok(ProviderKind::Env),
        Some("FileConfigProvider") => Ok(ProviderKind::File),
        Some("DirectoryConfigProvider") => Ok(ProviderKind::Directory),
        Some("KubernetesSecretConfigProvider" | "KubernetesConfigMapConfigProvider") => {
            Ok(ProviderKind::Kubernetes)
        }
        _ => {
            let reason = "Java classes cannot be loaded; only Kafka's EnvVarConfigProvider, FileConfigProvider and \
                 DirectoryConfigProvider are built in";
            Err(ConfigError::invalid_value(&key, class, reason))
        }
    }
}

fn read_provider_params(
    name: &str,
    kind: ProviderKind,
    texts: &RawConfigs,
) -> Result<Provider, ConfigError> {
    let prefix = format!("config.providers.{name}.param.");
    let mut provider = Provider { kind, allowed_paths: Vec::new(), allowed_variables: None };

    // The keys are sorted, so those with the prefix are adjacent.
    for (key, text) in texts.range(prefix.clone()..) {
        let Some(param) = key.strip_prefix(&prefix) else { break };
        let invalid = |reason: &str| ConfigError::invalid_value(key, text, reason);

        match param {
            "allowed.paths" if kind != ProviderKind::Env => {
                provider.allowed_paths = split_list(text)
            }
            "allowlist.pattern" if kind == ProviderKind::Env => {
                let pattern = ottla_pattern::Dialect::Java
                    .compile_anchored(text)
                    .map_err(|_| invalid("invalid or unsupported regular expression"))?;
                provider.allowed_variables = Some(pattern);
            }
            _ => {
                let reason =
                    "Ottla does not support this provider parameter and would not enforce it";
                return Err(invalid(reason));
            }
        }
    }

    Ok(provider)
}

fn is_within(path: &str, root: &str) -> bool {
    let inside = match path.strip_prefix(root.trim_end_matches('/')) {
        Some(rest) => rest.is_empty() || rest.starts_with('/'),
        None => false,
    };
    inside && !path.split('/').any(|part| part == "..")
}

/// Splits `text` at the next `${..:..}` into the text before it, the reference and the text after it.
fn next_reference(text: &str) -> Option<(&str, &str, &str)> {
    let mut from = 0;
    while let Some(at) = text.get(from..)?.find("${") {
        let begin = from + at;
        let inner = text.get(begin + 2..)?;
        let end = inner.find('}')?;
        let reference = inner.get(..end)?;
        if reference.contains(':') {
            return Some((text.get(..begin)?, reference, inner.get(end + 1..)?));
        }
        from = begin + 2;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FakeLookup;

    impl Lookup for FakeLookup {
        fn env(&self, name: &str) -> Option<String> {
            (name == "RACK").then(|| "r1".to_owned())
        }

        fn file(&self, path: &str) -> Result<String, String> {
            match path {
                "/etc/s.properties" => Ok("pass=a:b\npass=c\n".to_owned()),
                "/run/secrets/token" => Ok("t0".to_owned()),
                _ => Err("no such file".to_owned()),
            }
        }
    }

    fn resolve_to_text(declared: &[(&str, &str)], text: &str) -> String {
        let texts = declared.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let resolved = Providers::read_with_implicit(&texts)
            .and_then(|all| all.resolve("k", text, &FakeLookup));
        match resolved {
            Ok(Some(text)) => text,
            Ok(None) => "unchanged".to_owned(),
            Err(error) => format!("! {error}"),
        }
    }

    #[test]
    fn references_are_replaced() {
        assert_eq!(resolve_to_text(&[], "${env:RACK}-${env:RACK}!"), "r1-r1!");
        assert_eq!(resolve_to_text(&[], "x${file:/etc/s.properties:pass}y"), "xcy");
        assert_eq!(resolve_to_text(&[], "${other:x} ${x} $ {"), "unchanged");
        let dir = [
            ("config.providers", "dir"),
            (
                "config.providers.dir.class",
                "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
            ),
        ];
        assert_eq!(resolve_to_text(&dir, "${dir:/run/secrets:token}"), "t0");
    }

    #[test]
    fn unresolvable_reference_is_an_error() {
        assert_eq!(
            resolve_to_text(&[], "${env:NOPE}"),
            "! k: ${env:NOPE}: environment variable NOPE is not set"
        );
        assert!(resolve_to_text(&[], "${file:/nope:k}").ends_with("no such file"));
        assert!(resolve_to_text(&[], "${file:/etc/s.properties:k}").ends_with("has no key k"));
        assert!(
            resolve_to_text(&[("config.providers", "v")], "x").starts_with("! Missing required")
        );
        let vault = [("config.providers", "v"), ("config.providers.v.class", "a.VaultProvider")];
        assert!(resolve_to_text(&vault, "x").contains("Java classes cannot be loaded"));
        let strimzi = [
            ("config.providers", "k"),
            ("config.providers.k.class", "a.KubernetesSecretConfigProvider"),
        ];
        assert_eq!(resolve_to_text(&strimzi, "x"), "unchanged");
        assert!(resolve_to_text(&strimzi, "${k:space/name:key}").contains("mount the secret"));
    }

    #[test]
    fn allowed_paths_restrict_file_access() {
        let restricted = [
            ("config.providers", "file"),
            ("config.providers.file.class", "FileConfigProvider"),
            ("config.providers.file.param.allowed.paths", "/etc"),
        ];
        assert_eq!(resolve_to_text(&restricted, "${file:/etc/s.properties:pass}"), "c");
        assert!(
            resolve_to_text(&restricted, "${file:/etc2/s.properties:pass}")
                .contains("allowed.paths")
        );
        assert!(resolve_to_text(&restricted, "${file:/etc/../x:pass}").contains("allowed.paths"));
    }

    #[test]
    fn allowlist_pattern_restricts_variable_access() {
        let declared = |pattern| {
            [
                ("config.providers", "strimzienv"),
                (
                    "config.providers.strimzienv.class",
                    "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
                ),
                ("config.providers.strimzienv.param.allowlist.pattern", pattern),
            ]
        };
        for pattern in [".*", "RACK|ZONE", "RA.K"] {
            assert_eq!(
                resolve_to_text(&declared(pattern), "${strimzienv:RACK}"),
                "r1",
                "{pattern}"
            );
        }
        for pattern in ["RAC", "KAFKA_.*", ""] {
            let result = resolve_to_text(&declared(pattern), "${strimzienv:RACK}");
            assert!(
                result.ends_with("RACK does not match allowlist.pattern"),
                "{pattern}: {result}"
            );
        }
        assert!(resolve_to_text(&declared("("), "x").contains("regular expression"));
    }
}
