//! Restores `_schemas` from its copy in the bucket, so that no id in the restored records comes to name another schema.
//!
//! Until all records are written, the topic has `ottla.schema.registry.restoring` instead of
//! `ottla.schema.registry.managed`, which keeps the registry read-only.

mod log;
mod source;
#[cfg(test)]
mod tests;
mod topic;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, TopicMetadata};
use ottla_config::{RegistryConfig, SchemaValidationConfig};
use ottla_registry::TOPIC;
use ottla_types::Offset;

use self::log::{Progress, RestoredLog};
use self::source::SavedSchemas;
pub(super) use self::source::SchemasSource;
use self::topic::ExistingTopic;
use super::RestoreAction;
use super::plan::{TopicPlan, Unfinished};
use crate::text::format_time;
use crate::tier::Store;
use crate::{Exit, Failure, Reporter};

/// The records that `_schemas` still lacks.
pub(super) struct SchemasPlan {
    log: RestoredLog,
    /// The topic's current end offset.
    next: Offset,
    is_managed: bool,
    pub(super) has_copy: bool,
}

impl SchemasPlan {
    /// Sets the action for `_schemas` in `topics`, and warns of schemas that the restored topics may lack. Returns `None`
    /// if the topic is to be left alone.
    pub(super) async fn new(
        admin: &Admin,
        store: &Store,
        source: &SchemasSource,
        topics: &mut [TopicPlan],
        existing: &[TopicMetadata],
        reporter: &dyn Reporter,
    ) -> Result<Option<Self>, Failure> {
        let is_selected = topics.iter().any(|it| it.new.name == TOPIC);

        match Self::compare_with_copy(admin, store, source, topics, existing, reporter).await {
            // The comparison only yields warnings then, and must not hold up the other topics.
            Err(failure) if !is_selected => {
                reporter.warn(&format!(
                    "cannot check whether this cluster has the schemas of these topics: {failure}"
                ));
                Ok(None)
            }
            planned => planned,
        }
    }

    async fn compare_with_copy(
        admin: &Admin,
        store: &Store,
        source: &SchemasSource,
        topics: &mut [TopicPlan],
        existing: &[TopicMetadata],
        reporter: &dyn Reporter,
    ) -> Result<Option<Self>, Failure> {
        let existing = existing.iter().find(|it| it.name == TOPIC);
        source.warn_of_unknown_schemas(topics, reporter);

        let Some(saved) = source.download(store, reporter).await? else {
            if existing.is_none() && topics.iter().all(|it| it.new.name != TOPIC) {
                warn_of_validation(topics, reporter);
            }
            return Ok(None);
        };
        warn_of_outdated_copy(&saved, topics, reporter);

        let log = RestoredLog::new(saved.copy.as_ref().map(|it| it.records.as_slice()))?;
        let is_managed = saved.copy.as_ref().is_some_and(|it| it.header.is_managed);
        let existing = match existing {
            Some(metadata) => Some(ExistingTopic::read(admin, metadata).await?),
            None => None,
        };

        let Some(topic) = topics.iter_mut().find(|it| it.new.name == TOPIC) else {
            warn_of_omitted_schemas(&log, existing.as_ref(), topics, reporter);
            return Ok(None);
        };
        topic.new.configs.retain(|(name, _)| {
            ![RegistryConfig::MANAGED, RegistryConfig::RESTORING].contains(&name.as_str())
        });
        topic.new.configs.push((RegistryConfig::RESTORING.to_owned(), "true".to_owned()));

        let mut plan = Self { log, next: Offset::ZERO, is_managed, has_copy: saved.copy.is_some() };
        if let Some(existing) = existing {
            let Some(next) = plan.find_resume_offset(&existing, topic, reporter)? else {
                return Ok(None);
            };
            plan.next = next;
            topic.unfinished =
                Some(Unfinished { partitions: existing.partitions, configs: existing.configs });
        }

        topic.action = RestoreAction::RestoreSchemas;
        plan.describe(topics, reporter);
        Ok(Some(plan))
    }

    /// Writes the records to the topic, which must exist, and then lets the registry manage it.
    pub(super) async fn apply(&self, admin: &Admin) -> Result<(), Failure> {
        topic::append(admin, self.log.records_from(self.next)).await?;
        topic::finish(admin, self.is_managed).await
    }

    /// Returns `None` if the topic needs no restore, and fails if it has other contents.
    fn find_resume_offset(
        &self,
        existing: &ExistingTopic,
        planned: &TopicPlan,
        reporter: &dyn Reporter,
    ) -> Result<Option<Offset>, Failure> {
        let is_writable = !RegistryConfig::is_managed(&existing.configs)
            && Some(existing.partitions) == planned.new.partitions;

        let is_unfinished = self.is_managed || RegistryConfig::is_restoring(&existing.configs);

        match self.log.progress(&existing.records, existing.end) {
            Progress::Incomplete if is_writable => return Ok(Some(existing.end)),
            Progress::Complete if is_writable && is_unfinished => return Ok(Some(existing.end)),
            _ => {}
        }

        // Schemas that are missing from a registry that cannot assign their ids were deleted after an earlier restore.
        let ids = self.log.compare_ids(&existing.records);
        if ids.conflicting == 0 && (ids.missing == 0 || !ids.may_reuse_ids) {
            if ids.missing > 0 {
                let schemas = pluralize(ids.missing, "schema");
                reporter
                    .warn(&format!("{TOPIC} exists already, and lacks {schemas} of the backup"));
            }
            return Ok(None);
        }

        let text = format!(
            "topic {TOPIC} already exists with other contents: of the backup's ids, it lacks {} and has other schemas \
             for {}",
            ids.missing, ids.conflicting
        );
        let hint = "Registries cannot be merged. If no record uses this cluster's schemas, stop any other registry, run \
                    `ottla schema hand-back` and `ottla topic delete _schemas`, and repeat the command. Otherwise restore \
                    into an empty cluster, or name only topics without schemas.";
        Err(Failure::new(Exit::Conflict, text).with_hint(hint))
    }

    fn describe(&self, topics: &[TopicPlan], reporter: &dyn Reporter) {
        let reserved = self.log.reserved_ids();

        if !self.has_copy {
            reporter.warn(&format!(
                "{TOPIC} is created without schemas, so the registry stays read-only. Run `ottla schema take-over`, and \
                 import the schemas with their ids; new ones then get ids above {reserved}"
            ));
            warn_of_validation(topics, reporter);
        } else if self.is_managed {
            reporter.info(&format!(
                "the registry skips its next {reserved} ids, in case the other cluster assigned some after the copy"
            ));
        } else {
            reporter.warn(&format!(
                "another registry has written {TOPIC}. Start it only after the restore; it may reuse any id that it \
                 assigned after the copy. After `ottla schema take-over`, Ottla's skips {reserved} ids instead"
            ));
        }
    }
}

fn warn_of_outdated_copy(saved: &SavedSchemas, topics: &[TopicPlan], reporter: &dyn Reporter) {
    let Some(newest_ms) = newest_timestamp_ms(topics) else { return };

    if saved.copy.is_some() && saved.complete_at_ms < newest_ms {
        reporter.warn(&format!(
            "the copy of {TOPIC} is known to be complete only until {}, but the restored records reach {}; those with a \
             schema that was registered in between cannot be decoded",
            format_time(saved.complete_at_ms),
            format_time(newest_ms)
        ));
    }
}

/// The largest timestamp of the records that are imported; `None` if there are none.
fn newest_timestamp_ms(topics: &[TopicPlan]) -> Option<i64> {
    let imports = topics.iter().filter(|it| it.is_imported()).flat_map(|it| it.imports.values());
    imports.flat_map(|it| &it.segments).map(|it| it.max_timestamp.0).max()
}

/// For a restore of named or read-only topics, which does not include `_schemas`.
fn warn_of_omitted_schemas(
    log: &RestoredLog,
    existing: Option<&ExistingTopic>,
    topics: &[TopicPlan],
    reporter: &dyn Reporter,
) {
    if existing.is_none() {
        warn_of_validation(topics, reporter);
    }

    let ids = log.compare_ids(existing.map_or(&[], |it| &it.records));
    if ids.missing + ids.conflicting == 0 || !topics.iter().any(TopicPlan::is_imported) {
        return;
    }

    let advice = if topics.iter().any(|it| it.action == RestoreAction::ReadOnly) {
        "decode them with the other cluster's registry, and register no schema here if you may need a full restore"
    } else if existing.is_some() {
        "decode them with the registry of another cluster, into which you restore _schemas"
    } else {
        "name _schemas too, before any schema is registered here"
    };
    reporter.warn(&format!(
        "{TOPIC} is not restored, and this cluster lacks {} of the backup, so their ids may name other schemas here. If \
         the restored records have schemas, {advice}",
        pluralize(ids.missing + ids.conflicting, "schema")
    ));
}

/// For a cluster that will have no schemas.
fn warn_of_validation(topics: &[TopicPlan], reporter: &dyn Reporter) {
    let is_writable =
        |it: &&TopicPlan| matches!(it.action, RestoreAction::Restore | RestoreAction::CreateEmpty);

    for topic in topics.iter().filter(is_writable) {
        let configs = topic.new.configs.iter().cloned().collect();

        if SchemaValidationConfig::read(&configs).is_some_and(|it| it.rejects) {
            reporter.warn(&format!(
                "topic {} validates schemas, and rejects records until theirs are registered in this cluster",
                topic.new.name
            ));
        }
    }
}
