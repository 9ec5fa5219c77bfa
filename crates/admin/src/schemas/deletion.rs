//! Deletes a subject or one of its versions.

use std::collections::BTreeSet;

use ottla_transcoder::RegistryClient;
use serde::Serialize;

use super::SchemaVersion;
use super::requests::{explain, fetch_live_versions, fetch_version_numbers, parse, subject_path};
use super::subjects::require_version;
use crate::text::shell_quote;
use crate::{Exit, Failure};

/// The versions that a deletion affects.
#[derive(Debug, Serialize)]
pub struct Deletion {
    /// The subject.
    pub subject: String,
    /// Its versions that are deleted.
    pub versions: BTreeSet<i32>,
    /// Whether it is a hard delete.
    pub permanent: bool,
    /// `None` for the whole subject.
    #[serde(skip)]
    only_version: Option<i32>,
    /// The id of the last selected version. After a hard delete, its number may be given to another schema.
    #[serde(skip)]
    last_id: i32,
    /// A registry hard-deletes only what is soft-deleted.
    #[serde(skip)]
    needs_soft_delete: bool,
}

impl Deletion {
    /// Plans to delete all versions of a subject.
    ///
    /// # Errors
    /// Fails if there is nothing to delete, or the subject is an alias.
    pub async fn of_subject(
        registry: &RegistryClient,
        subject: &str,
        permanent: bool,
    ) -> Result<Self, Failure> {
        let all = match fetch_version_numbers(registry, subject, true).await {
            Ok(all) => all,
            Err(error) => return Err(explain(registry, subject, error).await),
        };
        let last = require_own_version(registry, subject, all.last().copied()).await?;

        Self::plan(registry, subject, all, last.id, permanent).await
    }

    /// Plans to delete a version, or without a number the latest live one.
    ///
    /// # Errors
    /// Fails if there is nothing to delete, or the subject is an alias.
    pub async fn of_version(
        registry: &RegistryClient,
        subject: &str,
        version: Option<i32>,
        permanent: bool,
    ) -> Result<Self, Failure> {
        let SchemaVersion { version, id, .. } =
            require_own_version(registry, subject, version).await?;
        let plan = Self::plan(registry, subject, [version].into(), id, permanent).await?;

        Ok(Self { only_version: Some(version), ..plan })
    }

    async fn plan(
        registry: &RegistryClient,
        subject: &str,
        selected: BTreeSet<i32>,
        last_id: i32,
        permanent: bool,
    ) -> Result<Self, Failure> {
        let live = &fetch_live_versions(registry, subject).await? & &selected;
        let needs_soft_delete = !live.is_empty();
        if !needs_soft_delete && !permanent {
            let versions = format_versions(subject, &selected);
            let failure = Failure::new(Exit::Conflict, format!("already soft-deleted: {versions}"));
            return Err(failure.with_hint("Add --permanent for a hard delete."));
        }

        let versions = if permanent { selected } else { live };
        Ok(Self {
            subject: subject.to_owned(),
            versions,
            permanent,
            only_version: None,
            last_id,
            needs_soft_delete,
        })
    }

    /// Names the versions and their subject, for messages.
    pub fn describe(&self) -> String {
        format_versions(&self.subject, &self.versions)
    }

    /// Deletes the versions.
    ///
    /// # Errors
    /// Fails if the versions have changed since the plan, or the registry rejects it, as it does for a version that
    /// another schema references.
    pub async fn execute(&self, registry: &RegistryClient) -> Result<(), Failure> {
        if self.plan_again(registry).await?.needs_soft_delete {
            self.soft_delete(registry).await?;
        }
        if !self.permanent {
            return Ok(());
        }

        let path = format!("{}?permanent=true", self.path());
        registry.request("DELETE", &path, None).await.map(drop).map_err(|error| {
            let hint = format!("Soft-deleted, but not hard-deleted: {}.", self.describe());
            Failure::from(error).with_hint(hint)
        })
    }

    /// A prompt may have waited for a long time.
    async fn plan_again(&self, registry: &RegistryClient) -> Result<Self, Failure> {
        let Self { subject, permanent, .. } = self;
        let current = match self.only_version {
            Some(version) => Self::of_version(registry, subject, Some(version), *permanent).await?,
            None => Self::of_subject(registry, subject, *permanent).await?,
        };

        if current.versions != self.versions || current.last_id != self.last_id {
            let message =
                format!("subject {subject} has changed in the meantime; nothing was deleted");
            return Err(Failure::new(Exit::Conflict, message)
                .with_hint("Check it with `ottla schema versions`, and run the command again."));
        }
        Ok(current)
    }

    /// The API has no conditional delete, so only the response shows a version that was registered just before.
    async fn soft_delete(&self, registry: &RegistryClient) -> Result<(), Failure> {
        let response = registry.request("DELETE", &self.path(), None).await?;
        if self.only_version.is_some() {
            return Ok(());
        }

        let unplanned = &parse::<BTreeSet<i32>>(response.body)? - &self.versions;
        if unplanned.is_empty() {
            return Ok(());
        }

        let unplanned = format_versions(&self.subject, &unplanned);
        let message = format!(
            "also soft-deleted {unplanned}, registered in the meantime; nothing was hard-deleted"
        );
        Err(Failure::new(Exit::Conflict, message).with_hint(
            "Consumers can still look up the schemas by id. To use one again, register it again.",
        ))
    }

    fn path(&self) -> String {
        match self.only_version {
            Some(version) => format!("{}/versions/{version}", subject_path(&self.subject)),
            None => subject_path(&self.subject),
        }
    }
}

/// A registry would apply the deletion of an alias to its target.
async fn require_own_version(
    registry: &RegistryClient,
    subject: &str,
    version: Option<i32>,
) -> Result<SchemaVersion, Failure> {
    let found = require_version(registry, subject, version).await?;
    if found.is_of(subject) {
        return Ok(found);
    }

    let message =
        format!("subject {subject} is an alias of {}; nothing was deleted", found.subject);
    let hint =
        format!("To remove the alias, run `ottla schema config {} --reset`.", shell_quote(subject));
    Err(Failure::new(Exit::Conflict, message).with_hint(hint))
}

fn format_versions(subject: &str, versions: &BTreeSet<i32>) -> String {
    let noun = if versions.len() == 1 { "version" } else { "versions" };
    let numbers = Vec::from_iter(versions.iter().map(ToString::to_string));

    format!("{noun} {} of subject {subject}", crate::text::abbreviate_list(&numbers))
}
