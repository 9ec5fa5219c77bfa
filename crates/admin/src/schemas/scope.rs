//! The configs and the mode of a registry, a context or a subject.

use std::fmt;

use ottla_transcoder::{RegistryClient, RegistryError, encode_segment};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::requests::{explain, fetch_version_numbers, get, optional};
use crate::Failure;

pub(super) const IMPORT: &str = "IMPORT";
pub(super) const READWRITE: &str = "READWRITE";

/// The name of the compatibility level in a response. In a request, it is `compatibility`.
const LEVEL: &str = "compatibilityLevel";

/// A config as the API returns it.
pub(super) type Config = Map<String, Value>;

/// What a config or a mode applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub enum Scope {
    /// The registry, which is also its default context.
    Global,
    /// A subject, or a context as in `:.name:`.
    Named(String),
}

/// The config that applies to a scope.
#[derive(Debug, Serialize)]
pub struct ConfigReport {
    /// The subject or context; null for the registry.
    pub subject: Scope,
    /// The compatibility level.
    pub compatibility: Option<String>,
    /// Whether the scope has no config of its own.
    pub inherited: bool,
    /// The other configs, by their names in the registry's API.
    pub other: Map<String, Value>,
}

/// The mode that applies to a scope.
#[derive(Debug, Serialize)]
pub struct ModeReport {
    /// The subject or context; null for the registry.
    pub subject: Scope,
    /// The mode, such as `READWRITE`.
    pub mode: String,
    /// Whether the scope has no mode of its own.
    pub inherited: bool,
}

#[derive(Deserialize)]
struct ModeResponse {
    mode: String,
}

/// Describes the config that applies to `scope`.
///
/// # Errors
/// Fails if the scope is a subject that has neither versions nor a config.
pub async fn describe_config(
    registry: &RegistryClient,
    scope: Scope,
) -> Result<ConfigReport, Failure> {
    let own = fetch_own_config(registry, &scope).await?;
    let inherited = own.is_none();
    let mut other = match own {
        Some(own) => own,
        None => {
            scope.require_subject(registry).await?;
            fetch_config(registry, &scope).await?
        }
    };

    let compatibility = match other.shift_remove(LEVEL) {
        Some(Value::String(level)) => Some(level),
        _ => fetch_level(registry, &scope).await?,
    };
    Ok(ConfigReport { subject: scope, compatibility, inherited, other })
}

/// Describes the mode that applies to `scope`.
///
/// # Errors
/// Fails if the scope is a subject that has neither versions nor a mode.
pub async fn describe_mode(registry: &RegistryClient, scope: Scope) -> Result<ModeReport, Failure> {
    if let Some(mode) = fetch_own_mode(registry, &scope).await? {
        return Ok(ModeReport { subject: scope, mode, inherited: false });
    }

    scope.require_subject(registry).await?;
    let path = format!("{}?defaultToGlobal=true", scope.path("mode"));
    let ModeResponse { mode } = get(registry, &path).await?;
    Ok(ModeReport { subject: scope, mode, inherited: true })
}

/// Sets the compatibility level, or with `None` deletes all configs of the scope.
///
/// # Errors
/// Fails if the registry rejects the request.
pub async fn set_compatibility(
    registry: &RegistryClient,
    scope: &Scope,
    level: Option<&str>,
) -> Result<(), Failure> {
    let Some(level) = level else { return delete_setting(registry, scope, "config").await };

    let config = Config::from_iter([(LEVEL.to_owned(), json!(level))]);
    Ok(put_config(registry, scope, &config).await?)
}

/// Sets the mode, or with `None` makes the scope inherit it.
///
/// # Errors
/// Fails if the registry rejects the request.
pub async fn set_mode(
    registry: &RegistryClient,
    scope: &Scope,
    mode: Option<&str>,
) -> Result<(), Failure> {
    let Some(mode) = mode else { return delete_setting(registry, scope, "mode").await };

    // Without `force`, entering IMPORT permanently deletes the soft-deleted versions.
    let path = format!("{}?force={}", scope.path("mode"), mode == IMPORT);
    registry.request("PUT", &path, Some(&json!({ "mode": mode }))).await?;
    Ok(())
}

async fn delete_setting(
    registry: &RegistryClient,
    scope: &Scope,
    resource: &str,
) -> Result<(), Failure> {
    match optional(registry.request("DELETE", &scope.path(resource), None).await)? {
        Some(_) => Ok(()),
        None => scope.require_subject(registry).await,
    }
}

/// The level needs another permission than the subject's schemas.
pub(super) async fn fetch_level_if_permitted(
    registry: &RegistryClient,
    subject: &str,
) -> Result<Option<String>, RegistryError> {
    match fetch_level(registry, &Scope::Named(subject.to_owned())).await {
        Err(error) if error.status() == Some(403) => Ok(None),
        result => result,
    }
}

async fn fetch_level(
    registry: &RegistryClient,
    scope: &Scope,
) -> Result<Option<String>, RegistryError> {
    let config = fetch_config(registry, scope).await?;

    Ok(config.get(LEVEL).and_then(Value::as_str).map(str::to_owned))
}

async fn fetch_config(registry: &RegistryClient, scope: &Scope) -> Result<Config, RegistryError> {
    let path = format!("{}?defaultToGlobal=true", scope.path("config"));

    match optional(get(registry, &path).await)? {
        Some(config) => Ok(config),
        None => get(registry, "config").await,
    }
}

pub(super) async fn fetch_own_config(
    registry: &RegistryClient,
    scope: &Scope,
) -> Result<Option<Config>, RegistryError> {
    let mut config: Option<Config> = optional(get(registry, &scope.path("config")).await)?;

    if let Some(config) = &mut config {
        config.retain(|_, value| !value.is_null());
    }
    Ok(config)
}

pub(super) async fn fetch_own_mode(
    registry: &RegistryClient,
    scope: &Scope,
) -> Result<Option<String>, RegistryError> {
    let response = optional(get::<ModeResponse>(registry, &scope.path("mode")).await)?;

    Ok(response.map(|it| it.mode))
}

pub(super) async fn put_config(
    registry: &RegistryClient,
    scope: &Scope,
    config: &Config,
) -> Result<(), RegistryError> {
    let mut body = config.clone();
    if let Some(level) = body.shift_remove(LEVEL) {
        body.insert("compatibility".to_owned(), level);
    }

    registry.request("PUT", &scope.path("config"), Some(&body.into())).await.map(drop)
}

impl Scope {
    /// The scope of a subject, or without one the global scope.
    pub fn new(subject: Option<String>) -> Self {
        subject.map_or(Self::Global, Self::Named)
    }

    /// Checks that a subject exists. A misspelled one would otherwise seem to inherit its settings.
    ///
    /// # Errors
    /// Fails if the scope is a subject without versions.
    pub async fn require_subject(&self, registry: &RegistryClient) -> Result<(), Failure> {
        let Self::Named(subject) = self else { return Ok(()) };
        if context_prefix(subject) == subject {
            return Ok(());
        }

        match fetch_version_numbers(registry, subject, true).await {
            Ok(_) => Ok(()),
            Err(error) => Err(explain(registry, subject, error).await),
        }
    }

    pub(super) fn context_of(subject: &str) -> Self {
        match context_prefix(subject) {
            "" | ":.:" => Self::Global,
            prefix => Self::Named(prefix.to_owned()),
        }
    }

    fn path(&self, resource: &str) -> String {
        match self {
            Self::Global => resource.to_owned(),
            Self::Named(name) => format!("{resource}/{}", encode_segment(name)),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Global => f.write_str("the registry"),
            Self::Named(name) if context_prefix(name) == name => write!(f, "context {name}"),
            Self::Named(name) => write!(f, "subject {name}"),
        }
    }
}

/// The `:.name:` that a subject starts with; empty if it has none.
pub(super) fn context_prefix(subject: &str) -> &str {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));

    end.and_then(|end| subject.get(..end + ":.:".len())).unwrap_or_default()
}
