//! Decides which configs and modes an import copies, and which modes it needs while it runs.

use std::collections::{BTreeMap, BTreeSet};

use ottla_transcoder::{RegistryClient, RegistryError};

use crate::schemas::Scope;
use crate::schemas::requests::concurrently;
use crate::schemas::scope::{Config, IMPORT, READWRITE, fetch_own_config, fetch_own_mode};

/// The configs and modes that scopes have of their own.
#[derive(Debug, Default)]
pub(super) struct Settings {
    configs: BTreeMap<Scope, Config>,
    modes: BTreeMap<Scope, String>,
}

/// The changes to the target's configs and modes.
#[derive(Debug, Default)]
pub(super) struct SettingsPlan {
    /// The scopes that are in IMPORT mode during the import, each with the mode to restore.
    pub(super) opened: BTreeMap<Scope, Option<String>>,
    pub(super) configs: BTreeMap<Scope, Config>,
    /// They are set last, because a read-only mode rejects the other writes.
    pub(super) modes: BTreeMap<Scope, String>,
    pub(super) conflicts: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Settings {
    pub(super) async fn read(
        registry: &RegistryClient,
        scopes: &BTreeSet<Scope>,
    ) -> Result<Self, RegistryError> {
        let requests = scopes.iter().map(|scope| async move {
            let config = fetch_own_config(registry, scope).await?;
            Ok((scope, config, fetch_own_mode(registry, scope).await?))
        });

        let mut settings = Self::default();
        for (scope, config, mode) in concurrently(requests).await? {
            settings.configs.extend(config.map(|config| (scope.clone(), config)));
            settings.modes.extend(mode.map(|mode| (scope.clone(), mode)));
        }
        Ok(settings)
    }

    fn mode(&self, scope: &Scope) -> Option<&str> {
        self.modes.get(scope).map(String::as_str)
    }

    fn alias(&self, scope: &Scope) -> Option<&str> {
        self.configs.get(scope)?.get("alias")?.as_str().filter(|it| !it.is_empty())
    }
}

impl SettingsPlan {
    /// `written` are the subjects whose versions the import changes. `has_own_subjects` is whether the target has
    /// subjects that the source lacks.
    pub(super) fn new(
        source: &Settings,
        target: &Settings,
        written: &BTreeSet<&str>,
        has_own_subjects: bool,
    ) -> Self {
        let mut plan = Self::default();
        plan.add_configs(source, target, has_own_subjects);
        plan.add_modes(source, target);

        // Opening the whole context keeps other clients from taking the ids that are still to be imported.
        for subject in written {
            plan.open(Scope::context_of(subject), source, target);

            let scope = Scope::Named((*subject).to_owned());
            if let Some(alias) = target.alias(&scope) {
                plan.conflicts.push(format!("{scope} is an alias of {alias} in this registry"));
            }
            if target.modes.contains_key(&scope) {
                plan.open(scope, source, target);
            }
        }

        let importing = target.modes.iter().filter(|(_, mode)| *mode == IMPORT);
        for (scope, _) in importing.filter(|(scope, _)| !plan.modes.contains_key(scope)) {
            plan.warnings.push(format!(
                "{scope} is already in IMPORT mode, as after an import that was killed, and stays in it; clients \
                 cannot register schemas until you change that with `ottla schema mode`"
            ));
        }
        plan
    }

    fn add_configs(&mut self, source: &Settings, target: &Settings, has_own_subjects: bool) {
        for (scope, config) in &source.configs {
            let existing = target.configs.get(scope);
            let is_set = |existing: &Config| {
                config.iter().all(|(name, value)| existing.get(name) == Some(value))
            };

            if existing.is_some_and(is_set) {
                continue;
            }
            if *scope == Scope::Global && has_own_subjects {
                self.warnings.push(
                    "the global configs differ, and are not copied, because they also apply to this registry's own \
                     subjects"
                        .to_owned(),
                );
            } else if *scope != Scope::Global && existing.is_some() {
                self.conflicts.push(format!("{scope}: the registries have different configs"));
            } else {
                self.configs.insert(scope.clone(), config.clone());
            }
        }
    }

    /// The global mode is not copied, because a source is usually made read-only for a migration.
    fn add_modes(&mut self, source: &Settings, target: &Settings) {
        for (scope, mode) in source.modes.iter().filter(|(scope, _)| **scope != Scope::Global) {
            // Karapace reports its global mode as that of every subject.
            let is_default = mode == READWRITE && source.mode(&Scope::Global) == Some(READWRITE);

            match target.mode(scope) {
                Some(existing) if existing == mode => {}
                _ if is_default => {}
                _ if mode != READWRITE && !is_read_only(mode) => {
                    self.warnings.push(format!("the mode {mode} of {scope} is not copied"));
                }
                None | Some(IMPORT) => drop(self.modes.insert(scope.clone(), mode.clone())),
                Some(existing) => self.conflicts.push(format!(
                    "{scope}: mode {existing} here, but {mode} in the other registry"
                )),
            }
        }
    }

    fn open(&mut self, scope: Scope, source: &Settings, target: &Settings) {
        let mode = target.mode(&scope);
        if mode == Some(IMPORT) || self.opened.contains_key(&scope) {
            return;
        }

        // A read-only mode that an earlier import has copied does not protect anything from the next one.
        let is_copied = scope != Scope::Global && mode == source.mode(&scope);
        if let Some(mode) = mode.filter(|it| is_read_only(it))
            && !is_copied
        {
            self.conflicts.push(format!("{scope} is in {mode} mode"));
        }
        self.opened.insert(scope, mode.map(str::to_owned));
    }
}

fn is_read_only(mode: &str) -> bool {
    mode.starts_with("READONLY")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `SCOPE=VALUE` pairs, where `*` is the global scope and a value is a mode or a compatibility level.
    fn parse(text: &str) -> Settings {
        let mut settings = Settings::default();

        for (name, value) in text.split(' ').filter_map(|pair| pair.split_once('=')) {
            let scope = Scope::new((name != "*").then(|| name.to_owned()));
            if value.starts_with("READ") || value == IMPORT {
                settings.modes.insert(scope, value.to_owned());
            } else {
                settings.configs.insert(scope, Config::from_iter([("level".into(), value.into())]));
            }
        }
        settings
    }

    fn describe(plan: &SettingsPlan) -> String {
        let opened = plan.opened.keys().map(|scope| format!("open {scope}"));
        let configs = plan.configs.keys().map(|scope| format!("configure {scope}"));
        let modes = plan.modes.iter().map(|(scope, mode)| format!("{mode} {scope}"));
        let conflicts = plan.conflicts.iter().map(|_| "conflict".to_owned());
        let warnings = plan.warnings.iter().map(|_| "warning".to_owned());

        Vec::from_iter(opened.chain(configs).chain(modes).chain(conflicts).chain(warnings))
            .join(", ")
    }

    #[test]
    fn settings_are_copied_unless_the_target_has_its_own() {
        for (source, target, written, expected) in [
            (
                "*=READONLY *=FULL",
                "*=READWRITE *=NONE",
                "a",
                "open the registry, configure the registry",
            ),
            ("a=FULL a=READONLY", "", "", "configure subject a, READONLY subject a"),
            ("a=FULL a=READONLY", "a=FULL a=READONLY", "", ""),
            ("*=READWRITE a=READWRITE", "", ":.c:b", "open context :.c:"),
            ("a=READONLY", "a=READONLY", "a", "open the registry, open subject a"),
            ("a=READONLY", "*=IMPORT a=IMPORT", "a", "READONLY subject a, warning"),
            ("a=IMPORT", "", "", "warning"),
            ("a=FULL", "a=NONE", "", "conflict"),
            ("a=READONLY", "a=READWRITE", "", "conflict"),
            ("*=READONLY", "*=READONLY", "a", "open the registry, conflict"),
        ] {
            let written = written.split_terminator(' ').collect();
            let plan = SettingsPlan::new(&parse(source), &parse(target), &written, false);

            assert_eq!(describe(&plan), expected, "{source} into {target}");
        }
    }

    #[test]
    fn global_config_is_kept_for_the_targets_own_subjects() {
        let plan = SettingsPlan::new(&parse("*=NONE"), &parse("*=FULL"), &BTreeSet::new(), true);

        assert_eq!(describe(&plan), "warning");
    }
}
