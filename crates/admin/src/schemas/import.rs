//! Copies another registry's subjects with their ids and versions, through IMPORT mode.
//!
//! An import keeps no state: its plan is the difference between the registries, so running it again resumes it.

mod ids;
mod plan;
mod settings;

use std::collections::BTreeSet;

use ottla_transcoder::{RegistryClient, RegistryError};
use ottla_types::LocalBoxFuture;
use serde::Serialize;

use self::ids::{fetch_highest_ids, find_forgotten_ids};
use self::plan::{VersionPlan, plan_versions};
use self::settings::{Settings, SettingsPlan};
use super::requests::subject_path;
use super::scope::{IMPORT, put_config};
use super::snapshot::{Snapshot, VersionKey, read_failure};
use super::{Scope, set_mode};
use crate::text::shell_quote;
use crate::{Exit, Failure, Progress, Reporter, Task};

/// A planned import.
#[derive(Debug)]
pub struct Import {
    source: Snapshot,
    versions: VersionPlan,
    settings: SettingsPlan,
    reuses_deleted_ids: bool,
}

/// What an import writes.
#[derive(Debug, Serialize)]
pub struct ImportReport {
    /// The number of subjects in the source.
    pub subjects: usize,
    /// The number of versions that the target has already.
    pub existing_versions: usize,
    /// The number of versions to register.
    pub new_versions: usize,
    /// The number of versions to soft-delete, as they are in the source.
    pub soft_deletes: usize,
    /// The number of configs to copy.
    pub configs: usize,
    /// The number of modes to copy.
    pub modes: usize,
    /// Why the import cannot run.
    pub conflicts: Vec<String>,
    /// What is not copied or restored.
    pub warnings: Vec<String>,
}

impl Import {
    /// Reads both registries, and writes nothing.
    ///
    /// # Errors
    /// Fails if a registry is unreachable or rejects a request.
    pub async fn plan(
        target: &RegistryClient,
        source: &RegistryClient,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let mut existing = Snapshot::read(target, reporter).await?;
        let wanted = Snapshot::read(source, reporter).await?;
        existing.adopt_spelling(target, &wanted).await?;

        let highest_ids = fetch_highest_ids(target, &existing).await;
        let highest_ids = highest_ids.map_err(|error| read_failure(target, error))?;
        let versions = plan_versions(&wanted, &existing, &highest_ids);

        let subjects = wanted.subjects();
        let scopes =
            subjects.iter().flat_map(|it| [Scope::context_of(it), Scope::Named((*it).to_owned())]);
        let scopes = BTreeSet::from_iter(scopes.chain([Scope::Global]));
        let read_settings = async |registry| {
            Settings::read(registry, &scopes).await.map_err(|error| read_failure(registry, error))
        };

        let written = versions.registrations.iter().chain(&versions.deletions);
        let mut settings = SettingsPlan::new(
            &read_settings(source).await?,
            &read_settings(target).await?,
            &written.map(|key| key.subject.as_str()).collect(),
            !existing.subjects().is_subset(&subjects),
        );

        let forgotten = find_forgotten_ids(source, &wanted).await;
        settings.warnings.extend(forgotten.map_err(|error| read_failure(source, error))?);
        Ok(Self { source: wanted, versions, settings, reuses_deleted_ids: false })
    }

    /// Makes it a warning instead of a conflict that the target has used an id before.
    pub fn reuse_deleted_ids(&mut self) {
        self.reuses_deleted_ids = true;
    }

    /// Summarizes the plan.
    pub fn report(&self) -> ImportReport {
        let new_versions = self.versions.registrations.len();
        let mut conflicts = [&self.versions.conflicts[..], &self.settings.conflicts].concat();
        let mut warnings = self.settings.warnings.clone();

        let list = if self.reuses_deleted_ids { &mut warnings } else { &mut conflicts };
        list.extend_from_slice(&self.versions.deleted_ids);

        ImportReport {
            subjects: self.source.subjects().len(),
            existing_versions: self.source.versions.len() - new_versions,
            new_versions,
            soft_deletes: self.versions.deletions.len(),
            configs: self.settings.configs.len(),
            modes: self.settings.modes.len(),
            conflicts,
            warnings,
        }
    }

    /// Writes to the target until it is complete or `interrupt` resolves, and in either case restores its modes.
    ///
    /// # Errors
    /// Fails without a write if the plan has conflicts. Otherwise, what was written before the failure stays.
    pub async fn execute(
        &self,
        target: &RegistryClient,
        interrupt: LocalBoxFuture<'_, ()>,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        self.report().require_no_conflicts()?;

        let total = self.versions.registrations.len() + self.versions.deletions.len();
        let progress = reporter.start(Task::ImportSchemas, total as u64);
        let mut opened = Vec::new();
        // A mode change is not interrupted, because it could be applied after the request that restores the mode.
        let written = match self.open_scopes(target, &mut opened).await {
            Err(failure) => Err(failure),
            Ok(()) => tokio::select! {
                result = self.write(target, &*progress, reporter) => result,
                () = interrupt => Err(resumable(Failure::new(Exit::Interrupted, "interrupted"))),
            },
        };
        progress.finish();

        let restored = self.restore_modes(target, &opened, reporter).await;
        written.and(restored)?;

        for (scope, mode) in &self.settings.modes {
            set_mode(target, scope, Some(mode)).await.map_err(resumable)?;
        }
        Ok(())
    }

    /// Adds each scope to `opened` that may now be in IMPORT mode.
    async fn open_scopes<'a>(
        &'a self,
        target: &RegistryClient,
        opened: &mut Vec<&'a Scope>,
    ) -> Result<(), Failure> {
        for scope in self.settings.opened.keys() {
            let result = set_mode(target, scope, Some(IMPORT)).await;

            // Without a response, the outcome is unknown.
            if result.as_ref().err().is_none_or(|it| it.exit == Exit::Connection) {
                opened.push(scope);
            }
            result?;
        }
        Ok(())
    }

    async fn write(
        &self,
        target: &RegistryClient,
        progress: &dyn Progress,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        for key in &self.versions.registrations {
            let registered = self.register(target, key).await;
            for warning in registered.map_err(|it| failed(&format!("import {key}"), it))? {
                reporter.warn(&format!("{key}: {warning}"));
            }
            progress.advance(1);
        }

        for key in &self.versions.deletions {
            let path = format!("{}/versions/{}", subject_path(&key.subject), key.version);
            let deleted = target.request("DELETE", &path, None).await;
            deleted.map_err(|it| failed(&format!("soft-delete {key}"), it))?;
            progress.advance(1);
        }

        // After the deletions, with which older registries remove a subject's config.
        for (scope, config) in &self.settings.configs {
            let copied = put_config(target, scope, config).await;
            copied.map_err(|it| failed(&format!("copy the config of {scope}"), it))?;
        }
        Ok(())
    }

    /// Returns the registry's warnings.
    async fn register(
        &self,
        target: &RegistryClient,
        key: &VersionKey,
    ) -> Result<Vec<String>, RegistryError> {
        let entry = self.source.versions.get(key).expect("the plan has only the source's versions");
        let mut body = entry.definition.to_request();
        body.insert("id".to_owned(), entry.id.id.into());
        body.insert("version".to_owned(), key.version.into());

        let path = format!("{}/versions", subject_path(&key.subject));
        let response = target.request("POST", &path, Some(&body.into())).await?;

        match response.body.get("id") {
            Some(id) if *id == entry.id.id => Ok(response.warnings),
            _ => Err(RegistryError::Malformed(format!("it does not confirm {}", entry.id))),
        }
    }

    /// Tries every scope, and warns about each that stays in IMPORT mode.
    async fn restore_modes(
        &self,
        target: &RegistryClient,
        opened: &[&Scope],
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let mut result = Ok(());

        for scope in opened.iter().rev() {
            let mode = self.settings.opened.get(scope).and_then(Option::as_deref);
            if let Err(failure) = set_mode(target, scope, mode).await {
                let command = mode_command(scope, mode);
                reporter.warn(&format!("{scope} may still be in IMPORT mode; run `{command}`"));
                result = Err(failure);
            }
        }
        result
    }
}

impl ImportReport {
    /// Whether the import has nothing to write.
    pub fn is_empty(&self) -> bool {
        self.new_versions + self.soft_deletes + self.configs + self.modes == 0
    }

    /// Checks that the import can run.
    ///
    /// # Errors
    /// Fails if there are conflicts.
    pub fn require_no_conflicts(&self) -> Result<(), Failure> {
        if self.conflicts.is_empty() {
            return Ok(());
        }

        let count = ottla_cli_support::pluralize(self.conflicts.len(), "conflict");
        Err(Failure::new(Exit::Conflict, format!("found {count}; nothing was imported")).with_hint(
            "Import into a registry that has never had a schema. Change a conflicting setting with `ottla schema \
             config` or `ottla schema mode`. Add --reuse-deleted-ids only if no record has such an id for another \
             schema: consumers would decode it wrongly.",
        ))
    }
}

fn failed(action: &str, error: RegistryError) -> Failure {
    let mut failure = Failure::from(error);
    failure.message = format!("failed to {action}: {}", failure.message);

    resumable(failure)
}

fn resumable(failure: Failure) -> Failure {
    failure.with_hint("What was imported stays. Run the same command again to continue.")
}

fn mode_command(scope: &Scope, mode: Option<&str>) -> String {
    let change = mode.map_or_else(|| "--reset".to_owned(), |mode| format!("--set {mode}"));

    match scope {
        Scope::Global => format!("ottla schema mode {change}"),
        Scope::Named(name) => format!("ottla schema mode {} {change}", shell_quote(name)),
    }
}
