//! Finds and downloads the copy of `_schemas` that accompanies a backup.

use std::collections::BTreeSet;

use ottla_registry::TOPIC;
use ottla_tier::{Backup, ObjectStore as _, SchemasBackup, SchemasHeader, StoreError};
use ottla_types::TopicId;

use crate::tier::restore::plan::TopicPlan;
use crate::tier::{Store, store_failure};
use crate::{Exit, Failure, Reporter};

/// What the bucket has of the other cluster's `_schemas`. The default is for a bucket without a backup.
#[derive(Default)]
pub(in crate::tier::restore) struct SchemasSource {
    has_backup: bool,
    /// Whether the backup lists the topic. A tiered one does not count, because it is restored like any other.
    has_topic: bool,
    copy_key: Option<String>,
    /// The copies of topics with the same name but another id.
    other_keys: Vec<String>,
}

pub(super) struct SavedSchemas {
    pub(super) copy: Option<SchemasBackup>,
    /// The last time at which the other cluster found that the copy had all records.
    pub(super) complete_at_ms: i64,
}

impl SchemasSource {
    /// `backup` must still have all its topics. `keys` are the objects under `prefix`.
    pub(in crate::tier::restore) fn find(
        id: TopicId,
        backup: &Backup,
        prefix: &str,
        keys: &BTreeSet<String>,
    ) -> Self {
        let topic = backup.topics.get(TOPIC).filter(|it| it.directories.is_empty());
        let mut source = Self { has_backup: true, has_topic: topic.is_some(), ..Self::default() };

        for key in keys.range(Backup::directory(prefix)..) {
            let Some(topic_id) = SchemasBackup::parse_key(prefix, id, key) else { continue };

            if topic.is_some_and(|it| it.id == topic_id.to_string()) {
                source.copy_key = Some(key.clone());
            } else {
                source.other_keys.push(key.clone());
            }
        }
        source
    }

    pub(super) fn warn_of_unknown_schemas(&self, topics: &[TopicPlan], reporter: &dyn Reporter) {
        if !topics.iter().any(TopicPlan::is_imported) {
            return;
        }

        if !self.has_backup {
            reporter.warn(&format!(
                "without a backup, {TOPIC} is not restored; if the records have schemas, import those with their ids \
                 before any is registered here"
            ));
        }
        for key in &self.other_keys {
            reporter.warn(&format!(
                "{key} is not restored, because the other cluster has deleted that {TOPIC}; older records may use its ids"
            ));
        }
    }

    /// Returns `None` if the backup does not list the topic.
    pub(super) async fn download(
        &self,
        store: &Store,
        reporter: &dyn Reporter,
    ) -> Result<Option<SavedSchemas>, Failure> {
        if !self.has_topic {
            return Ok(None);
        }
        let Some(key) = &self.copy_key else {
            reporter.warn(&format!(
                "the bucket has no copy of {TOPIC}, so the schemas of the restored records are unknown, and a new \
                 registry may assign their ids to other schemas"
            ));
            return Ok(Some(SavedSchemas { copy: None, complete_at_ms: 0 }));
        };

        let object = store.bucket.get(key, None).await.map_err(|error| store_failure(&error))?;
        let copy = SchemasBackup::decode(&object).map_err(|reason| {
            Failure::new(Exit::Failed, format!("cannot read the copy of {TOPIC}, {key}: {reason}"))
                .with_hint("Bring back an earlier version of the object, or move it away to restore without schemas.")
        })?;

        let confirmation = download_confirmation(store, key, reporter).await?;
        let confirmation = confirmation.filter(|it| it.has_same_state(&copy.header));
        let complete_at_ms = copy.header.time_ms.max(confirmation.map_or(0, |it| it.time_ms));
        Ok(Some(SavedSchemas { copy: Some(copy), complete_at_ms }))
    }
}

async fn download_confirmation(
    store: &Store,
    copy_key: &str,
    reporter: &dyn Reporter,
) -> Result<Option<SchemasHeader>, Failure> {
    let key = SchemasBackup::confirmation_key(copy_key);
    let object = match store.bucket.get(&key, None).await {
        Ok(object) => object,
        Err(StoreError::NotFound(_)) => return Ok(None),
        Err(error) => return Err(store_failure(&error)),
    };

    let header = SchemasHeader::decode(&object);
    Ok(header.inspect_err(|reason| reporter.warn(&format!("ignoring {key}: {reason}"))).ok())
}
