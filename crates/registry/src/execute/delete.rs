//! Deletes versions, subjects and contexts.

use serde_json::json;

use super::batch::Batch;
use super::{Call, Outcome};
use crate::error::{ApiError, code, fail};
use crate::record::{EntryKind, VersionValue};
use crate::schema::LATEST;
use crate::state::Version;
use crate::{Operation, Record, Resource, names};

impl Call<'_> {
    pub(super) fn delete_version(&self, subject: &str, number: i32) -> Result<Outcome, ApiError> {
        let is_permanent = self.query.permanent;
        let version = match self.state.version(subject, number, true) {
            Some(highest) if is_permanent => highest,
            _ => self.find_version(subject, number, true)?,
        };
        let number = version.number;
        let what = format!("version {number} of subject {subject:?}");

        self.ensure_writable(subject)?;
        if version.is_deleted && !is_permanent {
            let message =
                format!("{what} is soft-deleted; set permanent=true to delete it permanently");
            return fail(code::VERSION_SOFT_DELETED, message);
        }
        self.ensure_unreferenced(subject, version, is_permanent, &|name, it| {
            name == subject && it == number
        })?;

        let mut batch = Batch::new(self.state, subject);
        if !is_permanent {
            let content = version.schema.content.clone();
            let value = VersionValue { id: version.schema.id, content, is_deleted: true };
            batch.push(Record::version(subject, number, &value))?;
            return batch.finish(&json!(number), format!("soft-deleted {what}"));
        }

        if !version.is_deleted {
            let message = format!("{what} must be soft-deleted before it is deleted permanently");
            return fail(code::VERSION_NOT_SOFT_DELETED, message);
        }

        batch.remove(subject, EntryKind::Version(number))?;
        if self.state.versions(subject, true).nth(1).is_none() {
            self.remove_settings(subject, &mut batch)?;
        }
        batch.finish(&json!(number), format!("permanently deleted {what}"))
    }

    pub(super) fn delete_subject(&self, subject: &str) -> Result<Outcome, ApiError> {
        let is_permanent = self.query.permanent;
        self.ensure_subject(subject, true)?;
        self.ensure_writable(subject)?;

        let is_live = self.state.subject(subject, false).is_some();
        if is_live && is_permanent {
            let message = format!(
                "subject {subject:?} must be soft-deleted before it is deleted permanently"
            );
            return fail(code::SUBJECT_NOT_SOFT_DELETED, message);
        }
        if !is_live && !is_permanent {
            let message = format!(
                "subject {subject:?} is soft-deleted; set permanent=true to delete it permanently"
            );
            return fail(code::SUBJECT_SOFT_DELETED, message);
        }

        let mut numbers = Vec::new();
        for version in self.state.versions(subject, is_permanent) {
            self.ensure_unreferenced(subject, version, is_permanent, &|name, _| name == subject)?;
            numbers.push(version.number);
        }

        let mut batch = Batch::new(self.state, subject);
        if is_permanent {
            for &number in numbers.iter().rev() {
                batch.remove(subject, EntryKind::Version(number))?;
            }
            self.remove_settings(subject, &mut batch)?;
            return batch
                .finish(&json!(numbers), format!("permanently deleted subject {subject:?}"));
        }

        // Compaction keeps only this record of its key, so it must also cover what earlier ones deleted.
        let highest = self.state.version(subject, LATEST, true).map_or(0, |it| it.number);
        batch.push(Record::delete_subject(subject, highest))?;
        batch.finish(&json!(numbers), format!("soft-deleted subject {subject:?}"))
    }

    pub(super) fn delete_context(&self, context: &str) -> Result<Outcome, ApiError> {
        self.require(Operation::AlterConfigs, Resource::Cluster)?;

        let what = names::describe(context);
        if self.state.subjects_with_prefix(context).next().is_some() {
            let message = format!("{what} is not empty; delete its subjects permanently first");
            return fail(code::CONTEXT_NOT_EMPTY, message);
        }

        let mut batch = Batch::new(self.state, context);
        if self.state.has_context_record(context) {
            batch.remove(context, EntryKind::Context)?;
        }
        batch.finish(&json!({}), format!("deleted {what}"))
    }

    /// Fails if a version references `version`, unless `is_also_deleted` holds for its subject and number. Soft-deleted
    /// referrers prevent only a permanent deletion.
    pub(super) fn ensure_unreferenced(
        &self,
        subject: &str,
        version: &Version,
        is_permanent: bool,
        is_also_deleted: &dyn Fn(&str, i32) -> bool,
    ) -> Result<(), ApiError> {
        let referrers = self.state.referrers(subject, version.number);
        let blocker = referrers.flat_map(|schema| self.state.uses(schema)).find(|it| {
            !is_also_deleted(&it.subject, it.version) && (is_permanent || self.state.is_live(it))
        });
        let Some(blocker) = blocker else { return Ok(()) };

        let referrer = if self.can_describe(&blocker.subject) {
            format!("version {} of subject {:?}", blocker.version, blocker.subject)
        } else {
            "another subject".to_owned()
        };
        let message = format!(
            "version {} of subject {subject:?} is referenced by {referrer}; delete that first",
            version.number
        );
        fail(code::REFERENCED, message)
    }

    fn remove_settings(&self, subject: &str, batch: &mut Batch<'_>) -> Result<(), ApiError> {
        if self.state.own_mode(subject).is_some() {
            batch.remove(subject, EntryKind::Mode)?;
        }
        if self.state.own_config(subject).is_some() {
            batch.remove(subject, EntryKind::Config)?;
        }
        Ok(())
    }
}
