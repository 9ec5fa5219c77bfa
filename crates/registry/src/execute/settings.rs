//! Reads and changes configs and modes.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::batch::Batch;
use super::{Call, Outcome};
use crate::config::{Config, LEVEL_FIELD, LEVEL_UPDATE_FIELD, Mode};
use crate::error::{ApiError, code, fail};
use crate::names::{self, DEFAULT_CONTEXT, GLOBAL_CONTEXT};
use crate::record::EntryKind;
use crate::request::SettingAction;
use crate::{Operation, Record, Resource};

impl Call<'_> {
    pub(super) fn execute_on_setting(
        &self,
        scope: &str,
        action: &SettingAction,
    ) -> Result<Outcome, ApiError> {
        let operation =
            if action.is_write() { Operation::AlterConfigs } else { Operation::DescribeConfigs };
        let resource =
            if names::is_context(scope) { Resource::Cluster } else { Resource::Subject(scope) };
        self.require(operation, resource)?;

        match action {
            SettingAction::GetConfig => self.get_config(scope),
            SettingAction::UpdateConfig(changes) => self.update_config(scope, changes),
            SettingAction::DeleteConfig => self.delete_config(scope),
            SettingAction::GetMode => self.get_mode(scope),
            SettingAction::UpdateMode(Some(mode)) => self.update_mode(scope, *mode),
            SettingAction::UpdateMode(None) => self.remove_mode(scope, &json!({})),
            SettingAction::DeleteMode => self.delete_mode(scope),
        }
    }

    fn get_config(&self, scope: &str) -> Result<Outcome, ApiError> {
        let body = if self.query.default_to_global {
            Some(self.config_body(scope, self.state.effective_config(scope)))
        } else {
            self.own_config_body(scope)
        };

        match body {
            Some(body) => Ok(Outcome::json(&body)),
            None => fail(code::CONFIG_NOT_FOUND, not_configured(scope, "config")),
        }
    }

    fn update_config(
        &self,
        scope: &str,
        changes: &Map<String, Value>,
    ) -> Result<Outcome, ApiError> {
        names::validate(scope)?;
        let old = self.state.own_config(scope);
        let config = old.cloned().unwrap_or_default().update(changes)?;

        if let Some(alias) = config.alias.as_deref().filter(|it| !it.is_empty())
            && changes.contains_key("alias")
        {
            self.check_alias(scope, alias)?;
        }
        self.ensure_writable(scope)?;

        let mut batch = Batch::new(self.state, scope);
        if old != Some(&config) {
            batch.create(Record::config(scope, &config))?;
        }

        let mut body = config.to_object();
        if let Some(level) = body.shift_remove(LEVEL_FIELD) {
            body.insert(LEVEL_UPDATE_FIELD.to_owned(), level);
        }

        let audit = format!("set the config of {} to {}", names::describe(scope), summarize(&body));
        batch.finish(&Value::Object(body), audit)
    }

    fn check_alias(&self, scope: &str, alias: &str) -> Result<(), ApiError> {
        let target = names::qualify(names::context_of(scope), alias);
        if names::is_context(scope) || names::is_context(&target) {
            return fail(code::INVALID_CONFIG, "an alias must lead from a subject to a subject");
        }

        self.require(Operation::Describe, Resource::Subject(&target))
    }

    fn delete_config(&self, scope: &str) -> Result<Outcome, ApiError> {
        let body = self.own_config_body(scope).ok_or_else(|| ApiError::subject_not_found(scope))?;
        self.ensure_writable(scope)?;

        let mut batch = Batch::new(self.state, scope);
        if self.state.own_config(scope).is_some() {
            batch.remove(scope, EntryKind::Config)?;
        }
        batch.finish(&body, format!("deleted the config of {}", names::describe(scope)))
    }

    fn own_config_body(&self, scope: &str) -> Option<Value> {
        let config = self.state.own_config(scope).cloned();
        let config = config.or_else(|| always_has_settings(scope).then(Config::default))?;

        Some(self.config_body(scope, config))
    }

    /// Clients expect a level in every config.
    fn config_body(&self, scope: &str, mut config: Config) -> Value {
        let level =
            self.state.effective_config(scope).level().unwrap_or(self.settings.compatibility);
        config.compatibility_level = Some(level.name().to_owned());

        Value::Object(config.to_object())
    }

    fn get_mode(&self, scope: &str) -> Result<Outcome, ApiError> {
        let mode = if self.query.default_to_global {
            Some(self.state.effective_mode(scope))
        } else {
            self.own_mode(scope)
        };

        match mode {
            Some(mode) => Ok(Outcome::json(&json!({"mode": mode.name()}))),
            None => fail(code::MODE_NOT_FOUND, not_configured(scope, "mode")),
        }
    }

    fn update_mode(&self, scope: &str, mode: Mode) -> Result<Outcome, ApiError> {
        if mode == Mode::Import && !names::is_context(scope) {
            self.require(Operation::AlterConfigs, Resource::Cluster)?;
        }
        names::validate(scope)?;

        let mut batch = Batch::new(self.state, scope);
        let mut audit = format!("set the mode of {} to {}", names::describe(scope), mode.name());

        let was_importing = self.state.own_mode(scope) == Some(Mode::Import)
            || self.state.effective_mode(scope) == Mode::Import;
        if mode == Mode::Import && !was_importing && !self.query.force {
            let count = self.clear_for_import(scope, &mut batch)?;
            if count > 0 {
                audit
                    .push_str(&format!(", and permanently deleted soft-deleted subjects: {count}"));
            }
        }

        match self.state.own_mode(scope) {
            Some(old) if old == mode => {}
            Some(_) => batch.push(Record::mode(scope, mode))?,
            None => batch.create(Record::mode(scope, mode))?,
        }
        batch.finish(&json!({"mode": mode.name()}), audit)
    }

    /// Removes the soft-deleted subjects in `scope`, and returns their number. Tombstones are used instead of
    /// `CLEAR_SUBJECT`, whose effect depends on records that compaction removes.
    fn clear_for_import(&self, scope: &str, batch: &mut Batch<'_>) -> Result<usize, ApiError> {
        let subjects = self.state.subjects_in(scope);
        if subjects.iter().any(|it| self.state.subject(it, false).is_some()) {
            let scope = names::describe(scope);
            let message = format!("{scope} has schemas; set force=true to import beside them");
            return fail(code::NOT_PERMITTED, message);
        }

        let cleared: BTreeSet<&str> = subjects.iter().map(|it| &**it).collect();
        for &subject in &cleared {
            self.require(Operation::Delete, Resource::Subject(subject))?;

            for version in self.state.versions(subject, true) {
                self.ensure_unreferenced(subject, version, true, &|name, _| {
                    cleared.contains(name)
                })?;
                batch.remove(subject, EntryKind::Version(version.number))?;
            }
        }
        Ok(cleared.len())
    }

    fn delete_mode(&self, scope: &str) -> Result<Outcome, ApiError> {
        match self.own_mode(scope) {
            Some(mode) => self.remove_mode(scope, &json!({"mode": mode.name()})),
            None if self.query.recursive => self.remove_mode(scope, &json!({})),
            None => Err(ApiError::subject_not_found(scope)),
        }
    }

    fn remove_mode(&self, scope: &str, body: &Value) -> Result<Outcome, ApiError> {
        let mut batch = Batch::new(self.state, scope);
        let mut audit = format!("deleted the mode of {}", names::describe(scope));

        if self.query.recursive && names::is_context(scope) {
            for other in self.state.scopes_with_mode().filter(|it| names::context_of(it) == scope) {
                batch.remove(other, EntryKind::Mode)?;
            }
            audit.push_str(" and of its subjects");
        } else if self.state.own_mode(scope).is_some() {
            batch.remove(scope, EntryKind::Mode)?;
        }
        batch.finish(body, audit)
    }

    fn own_mode(&self, scope: &str) -> Option<Mode> {
        let inherited = || always_has_settings(scope).then(|| self.state.effective_mode(scope));
        self.state.own_mode(scope).or_else(inherited)
    }
}

/// These scopes report the defaults instead of an error.
fn always_has_settings(scope: &str) -> bool {
    matches!(scope, DEFAULT_CONTEXT | GLOBAL_CONTEXT)
}

fn not_configured(scope: &str, setting: &str) -> String {
    let scope = names::describe(scope);
    format!(
        "{scope} has no {setting} of its own; set defaultToGlobal=true for the one that applies"
    )
}

/// A config for the audit log, without its metadata and rules, which may be large and sensitive.
fn summarize(config: &Map<String, Value>) -> Value {
    let mut summary = config.clone();
    for value in summary.values_mut().filter(|it| it.is_object()) {
        *value = json!("...");
    }

    Value::Object(summary)
}
