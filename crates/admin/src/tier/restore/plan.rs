//! Compares the source with this cluster, and decides what to restore. Changes nothing.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_auth::Acl;
use ottla_client::{Admin, NewTopic, TopicMetadata};
use ottla_config::{RawConfigs, TopicTieringConfig};
use ottla_tier::{Backup, Catalog, GroupBackup, Import, TopicBackup};
use ottla_types::{Offset, PartitionIndex};

use super::schemas::SchemasPlan;
use super::source::Source;
use super::{RestoreAction, RestoreOptions, acls, existing, retention, scan};
use crate::tier::Store;
use crate::{Failure, Reporter};

/// A read-only topic that an earlier command has created, or a `_schemas` that lacks records.
pub(super) struct Unfinished {
    pub(super) partitions: u32,
    pub(super) configs: RawConfigs,
}

pub(super) struct TopicPlan {
    pub(super) new: NewTopic,
    pub(super) action: RestoreAction,
    pub(super) unfinished: Option<Unfinished>,
    /// By partition; one without segments is left out.
    pub(super) imports: BTreeMap<PartitionIndex, Import>,
    log_starts: BTreeMap<u32, u64>,
}

impl TopicPlan {
    pub(super) fn is_imported(&self) -> bool {
        matches!(self.action, RestoreAction::Restore | RestoreAction::ReadOnly)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = PartitionIndex> + use<> {
        (0..self.new.partitions.unwrap_or_default()).map(PartitionIndex)
    }

    /// The offsets that the source had of a partition. They are empty, but need not start at 0, if all have expired.
    pub(super) fn offsets(&self, index: PartitionIndex) -> Range<Offset> {
        let start = Offset(self.log_starts.get(&index.0).copied().unwrap_or(0));
        self.imports
            .get(&index)
            .map_or(start..start, |import| import.start.max(start)..import.end.offset().max(start))
    }

    /// The offsets that are missing after the log start offset.
    pub(super) fn gaps(&self) -> impl Iterator<Item = (PartitionIndex, &Range<Offset>)> {
        let all = self
            .imports
            .iter()
            .flat_map(|(index, import)| import.gaps.iter().map(|gap| (*index, gap)));
        all.filter(|(index, gap)| self.is_imported() && self.offsets(*index).start < gap.end)
    }
}

pub(super) struct Plan {
    /// Ordered by name.
    pub(super) topics: Vec<TopicPlan>,
    pub(super) acls: Vec<Acl>,
    pub(super) groups: BTreeMap<String, GroupBackup>,
    pub(super) schemas: Option<SchemasPlan>,
}

impl Plan {
    pub(super) async fn new(
        admin: &Admin,
        store: &Store,
        source: &Source,
        options: &RestoreOptions,
        existing: &[TopicMetadata],
        catalog: &Catalog,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let backup = &source.backup;
        let inherited =
            retention::inherited_configs(admin, backup, &options.configs, reporter).await?;
        let mut imports = scan::scan(store, source, reporter).await?;
        // After the loop, only the topics that are not in the backup remain.
        let mut unmatched: BTreeMap<_, _> =
            existing.iter().map(|topic| (&topic.name, topic)).collect();

        let mut topics = Vec::new();
        for (name, saved) in &backup.topics {
            let mut topic = TopicPlan {
                new: new_topic(name, saved, &inherited, options)?,
                action: action_for_new_topic(saved, options),
                unfinished: None,
                imports: imports.remove(name.as_str()).unwrap_or_default(),
                log_starts: saved.log_starts.clone(),
            };

            if let Some(found) = unmatched.remove(name) {
                topic.unfinished = existing::find_unfinished(
                    admin,
                    found,
                    &topic,
                    &saved.directories,
                    store,
                    catalog,
                )
                .await?;
                // It is restored already, or the source has no records for it.
                if topic.unfinished.is_none() {
                    topic.action = RestoreAction::Skip;
                }
            }
            topics.push(topic);
        }

        let schemas =
            SchemasPlan::new(admin, store, &source.schemas, &mut topics, existing, reporter)
                .await?;

        if options.topics.is_empty() && !options.read_only {
            existing::warn_of_read_only(admin, unmatched.into_values(), reporter).await?;
        }

        let acls = if options.skip_acls {
            Vec::new()
        } else {
            acls::select(admin, backup, &topics, options, reporter).await?
        };
        Ok(Self { groups: select_groups(backup, &topics), topics, acls, schemas })
    }
}

fn action_for_new_topic(saved: &TopicBackup, options: &RestoreOptions) -> RestoreAction {
    if saved.directories.is_empty() {
        RestoreAction::CreateEmpty
    } else if options.read_only {
        RestoreAction::ReadOnly
    } else {
        RestoreAction::Restore
    }
}

fn select_groups(backup: &Backup, topics: &[TopicPlan]) -> BTreeMap<String, GroupBackup> {
    // An interrupted restore may have created the untiered topics, but not yet committed their offsets.
    let is_unfinished = topics
        .iter()
        .any(|it| matches!(it.action, RestoreAction::Restore | RestoreAction::RestoreSchemas));
    let takes_offsets = |topic: &TopicPlan, saved: &TopicBackup| match topic.action {
        RestoreAction::Restore | RestoreAction::CreateEmpty => true,
        RestoreAction::Skip => is_unfinished && saved.directories.is_empty(),
        RestoreAction::ReadOnly | RestoreAction::RestoreSchemas => false,
    };
    let selected = topics
        .iter()
        .zip(backup.topics.values())
        .filter(|(topic, saved)| takes_offsets(topic, saved));
    let counts: BTreeMap<_, _> =
        selected.map(|(topic, saved)| (&topic.new.name, saved.partitions)).collect();
    let mut groups = backup.groups.clone();
    groups.retain(|_, group| {
        group.offsets.retain(|topic, partitions| {
            partitions.retain(|index, _| counts.get(topic).is_some_and(|count| index < count));
            !partitions.is_empty()
        });
        !group.offsets.is_empty()
    });
    groups
}

fn new_topic(
    name: &str,
    saved: &TopicBackup,
    inherited: &RawConfigs,
    options: &RestoreOptions,
) -> Result<NewTopic, Failure> {
    let is_tiered = !saved.directories.is_empty();
    let mut configs = if is_tiered { inherited.clone() } else { RawConfigs::new() };
    configs.extend(saved.configs.clone());

    // These name the other cluster's brokers.
    configs.retain(|key, _| !key.ends_with(".replication.throttled.replicas"));

    if is_tiered && options.configs.iter().any(|(key, _)| key == TopicTieringConfig::SOURCE) {
        return Err(Failure::usage("ottla.tier.source cannot be overridden; use --from"));
    }
    configs.extend(options.configs.iter().cloned());

    if let Some(directory) = saved.directories.iter().find(|it| it.contains(',')) {
        return Err(Failure::usage(format!(
            "cannot restore from {directory}, because its key prefix contains a comma"
        )));
    }
    if is_tiered {
        configs.insert(TopicTieringConfig::SOURCE.to_owned(), saved.directories.join(","));
    }

    let replication_factor = options.replication_factor.unwrap_or(saved.replication_factor);
    Ok(NewTopic {
        name: name.to_owned(),
        partitions: Some(saved.partitions),
        replication_factor: (replication_factor > 0).then_some(replication_factor),
        assignment: Vec::new(),
        configs: configs.into_iter().collect(),
    })
}
