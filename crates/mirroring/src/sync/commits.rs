//! Commits the source's group offsets once their records have arrived.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::Admin;
use ottla_group::MIRROR_RETENTION;
use ottla_metadata::mirror::{Cut, MirrorLink};
use ottla_mirror::{
    GroupOffsets, GroupState, GroupStatus, MirroredRange, OffsetSnapshot, OffsetSnapshots,
    PartitionName, PartitionState, PartitionStatus, StateData,
};
use ottla_types::{BoxFuture, ErrorCode, MonoTime, Offset, TopicId};

use super::topics::Selection;
use super::{Clusters, LocalTopic, LocalTopics, Syncer, concurrently, groups};
use crate::context::{Context, Error, error_text, local_admin};

/// Unchanged offsets are committed again this often, or at a quarter of `offsets.retention.minutes`. Otherwise an idle
/// group would expire on this cluster alone.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// Offsets that were read for one of these may name other records in another. The last field is whether the topic is
/// paused: a reversal ends with its resumption, and hands its groups over to the mirror.
type TopicIdentity = (TopicId, MirrorLink, Vec<Cut>, bool);

#[derive(Default)]
pub(super) struct Commits {
    snapshots: OffsetSnapshots,
    topics: BTreeMap<String, TopicIdentity>,
    /// The last offsets of each group that did not fail, and the result.
    attempted: BTreeMap<String, (GroupOffsets, GroupStatus)>,
    next_refresh: MonoTime,
}

impl Commits {
    /// Drops the waiting snapshots if a topic has been deleted, cut, paused, resumed or promoted.
    pub(super) fn discard_outdated(&mut self, local: &LocalTopics) {
        let identity = |LocalTopic { metadata, mirror }: &LocalTopic| {
            (metadata.id, mirror.link.clone(), mirror.cuts.clone(), mirror.is_paused)
        };
        let current: BTreeMap<_, _> =
            local.iter().map(|(name, it)| (name.clone(), identity(it))).collect();

        if self.topics.iter().any(|(name, known)| current.get(name) != Some(known)) {
            self.snapshots = OffsetSnapshots::default();
            self.next_refresh = MonoTime::ZERO;
        }
        self.topics = current;
    }
}

impl Syncer {
    pub(super) async fn add_snapshot(
        &mut self,
        clusters: &Clusters,
        local: &LocalTopics,
        selection: &Selection,
        mut snapshot: OffsetSnapshot,
    ) -> Result<(), Error> {
        if snapshot.groups.is_empty() && snapshot.share_groups.is_empty() {
            self.commits.snapshots.push(snapshot);
            return Ok(());
        }

        let mut ends =
            groups::read_ends(&clusters.source, selection.topics.values().cloned().collect()).await;
        for (name, topic) in local.iter().filter(|(_, it)| !it.mirror.is_promoted()) {
            for index in topic.metadata.partitions.keys() {
                ends.entry((name.clone(), *index))
                    .or_insert_with(|| Err("the source does not have it".to_owned()));
            }
        }

        let has_unknown_ends = ends.values().any(Result::is_err);
        let statuses = if has_unknown_ends {
            self.partition_statuses(&clusters.target).await
        } else {
            BTreeMap::new()
        };

        for (name, end) in ends {
            match end {
                Ok(end) => drop(snapshot.ends.insert(name, end)),
                Err(_) if statuses.get(&name).is_some_and(|it| to_range(it, local).is_halted) => {}
                Err(error) => {
                    return Err(format!(
                        "group offsets wait for the end of {}-{}: {error}",
                        name.0, name.1
                    )
                    .into());
                }
            }
        }

        self.commits.snapshots.push(snapshot);
        Ok(())
    }

    pub(super) fn commit_ready_offsets(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.commits.discard_outdated(&self.local_topics());
            let Some(oldest) = self.commits.snapshots.oldest() else { return Ok(()) };

            let cached = self.clusters.as_ref().map(|it| it.target.clone());
            let target = cached.map_or_else(|| local_admin(&self.context.node), Ok)?;
            let statuses = if oldest.ends.is_empty() {
                BTreeMap::new()
            } else {
                self.partition_statuses(&target).await
            };
            let local = self.local_topics();
            let ranges: BTreeMap<PartitionName, _> =
                statuses.iter().map(|(name, it)| (name.clone(), to_range(it, &local))).collect();

            self.commits.discard_outdated(&local);
            if let Some(mut snapshot) = self.commits.snapshots.take_ready(&ranges) {
                let is_skipped = |it: &&PartitionStatus| {
                    it.state != PartitionState::Promoted && to_range(it, &local).is_halted
                };
                self.report.status.partitions_not_awaited =
                    statuses.values().filter(is_skipped).count() as u64;
                self.report.status.clamped_offsets = snapshot.clamp(&ranges);
                self.commit(&target, snapshot).await;
            }

            let awaited =
                self.commits.snapshots.oldest().and_then(|it| it.awaited_partition(&ranges));
            self.report.status.offsets_wait_for =
                awaited.map(|(topic, index)| format!("{topic}-{index}"));
            Ok(())
        })
    }

    async fn commit(&mut self, target: &Admin, snapshot: OffsetSnapshot) {
        let now = self.context.node.clock.now();
        let commits = &mut self.commits;
        let is_refresh =
            commits.next_refresh <= now || self.report.status.offsets_request != snapshot.request;
        if is_refresh {
            let retention = self.context.node.config.load().groups.offsets_retention;
            commits.next_refresh = now.after(REFRESH_INTERVAL.min(retention / 4));
        }

        let consumer_groups = snapshot.groups.into_iter().map(|(id, offsets)| (id, offsets, false));
        let share_groups =
            snapshot.share_groups.into_iter().map(|(id, offsets)| (id, offsets, true));
        let mut previous = std::mem::take(&mut commits.attempted);

        let mut due = Vec::new();
        for (id, offsets, is_share) in
            consumer_groups.chain(share_groups).filter(|it| !it.1.is_empty())
        {
            match previous.remove(&id) {
                Some(last) if last.0 == offsets && !is_refresh => {
                    drop(commits.attempted.insert(id, last))
                }
                last => due.push((id, offsets, is_share, last)),
            }
        }

        let results = concurrently(due, |(id, offsets, is_share, last)| {
            let context = self.context.clone();
            let target = target.clone();
            let key = format!("share/{}/{id}", self.mirror.name);

            Box::pin(async move {
                let result = match is_share {
                    true => commit_share_group(&context, &target, key, &id, &offsets).await,
                    false => commit_group(&target, &id, &offsets).await,
                };
                let status = to_status(result, &offsets, last.as_ref());
                (id, offsets, status)
            })
        });

        let mut statuses = BTreeMap::new();
        for (id, offsets, status) in results.await {
            if status.state == GroupState::Failed {
                statuses.insert(id, status);
            } else {
                self.commits.attempted.insert(id, (offsets, status));
            }
        }
        statuses.extend(
            self.commits.attempted.iter().map(|(id, (_, status))| (id.clone(), status.clone())),
        );
        statuses.extend(
            snapshot
                .failures
                .into_iter()
                .map(|(id, error)| (id, to_status(Err(error.into()), &GroupOffsets::new(), None))),
        );

        self.report.status.groups = statuses;
        self.report.status.offsets_request = snapshot.request;
        self.report.offsets_taken_at = Some(snapshot.taken_at);
    }
}

fn to_range(status: &PartitionStatus, local: &LocalTopics) -> MirroredRange {
    let mut range = MirroredRange::default();
    range.start = Offset(status.log_start);
    range.last_stable = Offset(status.last_stable);
    range.high_watermark = Offset(status.high_watermark);

    range.is_detached = status.state == PartitionState::Promoted
        || status.stop_reason.is_some_and(|it| it.is_changed_history());

    // Partitions also report a pause of the whole mirror, during which offsets must wait for all of them.
    let is_paused = local.get(&status.topic).is_some_and(|it| it.mirror.is_paused);
    range.is_halted = range.is_detached || is_paused || status.state == PartitionState::Stopped;
    range
}

fn to_status(
    result: Result<GroupState, Error>,
    offsets: &GroupOffsets,
    last: Option<&(GroupOffsets, GroupStatus)>,
) -> GroupStatus {
    let mut status = GroupStatus::default();
    match result {
        Ok(state) => status.state = state,
        Err(error) => status.error = Some(error_text(&error)),
    }

    if let Some((last_offsets, last)) =
        last.filter(|(_, it)| it.state == GroupState::Moved && status.state == GroupState::Moved)
    {
        let has_advanced = |(name, (offset, _)): (_, &(Offset, _))| {
            last_offsets.get(name).is_some_and(|(last, _)| last < offset)
        };
        status.still_commits_on_source =
            last.still_commits_on_source || offsets.iter().any(has_advanced);
    }
    status
}

async fn commit_group(
    target: &Admin,
    id: &str,
    offsets: &GroupOffsets,
) -> Result<GroupState, Error> {
    match target.commit_offsets(id, offsets, Some(MIRROR_RETENTION)).await {
        Ok(()) => Ok(GroupState::Synced),
        Err(error)
            if matches!(
                error.code(),
                Some(ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration)
            ) =>
        {
            Ok(GroupState::Moved)
        }
        Err(error) => Err(error.into()),
    }
}

/// The coordinator cannot tell who has set a start offset, so the values that the mirror may have set are stored first.
async fn commit_share_group(
    context: &Arc<Context>,
    target: &Admin,
    key: String,
    id: &str,
    offsets: &GroupOffsets,
) -> Result<GroupState, Error> {
    let mut written = match context.store.read().await?.get(&key)?.map(|it| it.data) {
        Some(StateData::ShareOffsets(written)) => written,
        _ => BTreeMap::new(),
    };
    let current = match target.share_group_offsets(id).await {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => BTreeMap::new(),
        other => other?,
    };

    let mut changes = BTreeMap::new();
    for (name, (offset, _)) in offsets {
        let start = current.get(name).map(|it| it.start);
        let ours = written.entry(format!("{}:{}", name.0, name.1)).or_default();
        if start.is_some_and(|start| !ours.contains(&start.0)) {
            return Ok(GroupState::Moved);
        }

        if start != Some(*offset) {
            *ours = start.into_iter().chain([*offset]).map(|it| it.0).collect();
            changes.insert(name.clone(), *offset);
        }
    }
    if changes.is_empty() {
        return Ok(GroupState::Synced);
    }

    context.store.write(&[(key, Some(StateData::ShareOffsets(written)))]).await?;
    match target.alter_share_group_offsets(id, &changes).await {
        Ok(()) => Ok(GroupState::Synced),
        Err(error) if error.code() == Some(ErrorCode::NonEmptyGroup) => Ok(GroupState::Moved),
        Err(error) => Err(error.into()),
    }
}
