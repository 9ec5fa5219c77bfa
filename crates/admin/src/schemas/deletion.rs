//! Deletes a subject or one of its versions.

use std::collections::BTreeSet;

use ottla_transcoder::RegistryClient;
use serde::Serialize;

use super::requests::{explain, fetch_live_versions, fetch_version_numbers, subject_path};
use super::subjects::require_version;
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
    #[serde(skip)]
    path: String,
    /// A registry hard-deletes only what is soft-deleted.
    #[serde(skip)]
    needs_soft_delete: bool,
}

impl Deletion {
    /// Plans to delete all versions of a subject.
    ///
    /// # Errors
    /// Fails if there is nothing to delete.
    pub async fn of_subject(
        registry: &RegistryClient,
        subject: &str,
        permanent: bool,
    ) -> Result<Self, Failure> {
        match fetch_version_numbers(registry, subject, true).await {
            Ok(all) => Self::plan(registry, subject, all, subject_path(subject), permanent).await,
            Err(error) => Err(explain(registry, subject, error).await),
        }
    }

    /// Plans to delete a version, or without a number the latest live one.
    ///
    /// # Errors
    /// Fails if there is nothing to delete.
    pub async fn of_version(
        registry: &RegistryClient,
        subject: &str,
        version: Option<i32>,
        permanent: bool,
    ) -> Result<Self, Failure> {
        let version = require_version(registry, subject, version).await?.version;
        let path = format!("{}/versions/{version}", subject_path(subject));

        Self::plan(registry, subject, [version].into(), path, permanent).await
    }

    async fn plan(
        registry: &RegistryClient,
        subject: &str,
        selected: BTreeSet<i32>,
        path: String,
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
        Ok(Self { subject: subject.to_owned(), versions, permanent, path, needs_soft_delete })
    }

    /// Names the versions and their subject, for messages.
    pub fn describe(&self) -> String {
        format_versions(&self.subject, &self.versions)
    }

    /// Deletes the versions.
    ///
    /// # Errors
    /// Fails if the registry rejects it, as it does for a version that another schema references.
    pub async fn execute(&self, registry: &RegistryClient) -> Result<(), Failure> {
        if self.needs_soft_delete {
            registry.request("DELETE", &self.path, None).await?;
        }
        if !self.permanent {
            return Ok(());
        }

        let path = format!("{}?permanent=true", self.path);
        registry.request("DELETE", &path, None).await.map(drop).map_err(|error| {
            let hint = format!("Soft-deleted, but not hard-deleted: {}.", self.describe());
            Failure::from(error).with_hint(hint)
        })
    }
}

fn format_versions(subject: &str, versions: &BTreeSet<i32>) -> String {
    let noun = if versions.len() == 1 { "version" } else { "versions" };
    let numbers = Vec::from_iter(versions.iter().map(ToString::to_string));

    format!("{noun} {} of subject {subject}", crate::text::abbreviate_list(&numbers))
}
