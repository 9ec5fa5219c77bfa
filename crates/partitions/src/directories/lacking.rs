//! Replicas that may lack committed records: keeps them from leading, reports their logs to the controller, and warns
//! when one leads nevertheless.
//!
//! A killed process loses no records: they are on disk or, with `ottla.durability=os`, in the operating system's
//! memory. So records can be missing only if the operating system went down too, or if files or a disk were removed.

use ottla_log::{Checkpoint, PartitionLog, Storage};
use ottla_metadata::controller::{LogCondition, ReplicaLog};
use ottla_metadata::{ClusterImage, ImageDelta, LeaderRecovery, PartitionState};
use ottla_types::{DirectoryId, NodeId, Offset, TopicPartition};

use super::LogDirectories;
use super::assignments::unstarved;
use super::offline::{Obstacle, is_replaceable};
use super::open::Wanted;
use crate::partition::{Durability, describe_log};
use crate::partitions::PartitionId;

impl<S: Storage> LogDirectories<S> {
    /// Judges the log that was found of a partition, or its absence. Returns true if it has less than it had, while
    /// another replica may have it all: as the leader it would make that one truncate.
    pub(super) fn must_wait_for_others(
        &self,
        wanted: &Wanted<'_>,
        log: Option<(usize, &PartitionLog<S>)>,
    ) -> bool {
        if !wanted.expected {
            return false;
        }
        let (state, node) = (wanted.state, self.node.id());
        let end = log.map_or(Offset::ZERO, |(_, log)| log.end_offset());
        let checkpointed = self.checkpointed_end(wanted, log.map(|(place, _)| place));
        let is_short = end < checkpointed;
        let was_trusted = state.counts_on(node) || state.last_known_elr.contains(&node);
        // A log that is younger than the checkpoints can only be missed by the metadata.
        let incomplete = match log {
            Some(_) => is_short && (was_trusted || state.leader.is_none()),
            None => was_trusted || is_short && state.leader.is_none(),
        };
        // Kafka's controller leaves a lost replica in the ELR, and no further change of the metadata would end the wait.
        let is_lost = state.directory(node) == Some(DirectoryId::LOST);
        let is_replaced = is_lost && is_replaceable(state, node);
        if incomplete && 1 < state.replicas.len() && !wanted.accepts_loss && !is_replaced {
            tracing::error!(
                partition = %wanted.name, missing = log.is_none(), %end, %checkpointed,
                "the replica has less than it had; it stays offline until another replica leads or, under Ottla's \
                 controller, all have compared their logs. Otherwise see the runbook for OttlaPartitionsOffline"
            );
            return true;
        }
        if is_lost && log.is_some() && !is_short && !wanted.is_retry {
            self.note_restored(wanted.id);
        }
        let is_here = |id| self.place_of(id).or_else(|| self.place_of(unstarved(id))).is_some();
        let replaced = state.directory(node).is_some_and(|id| id.is_real() && !is_here(id));
        let dir = log.and_then(|(place, _)| self.dirs.get(place)).filter(|dir| dir.lost_power);
        let has_gap = dir.is_some_and(|dir| dir.cut_at_gap.lock().remove(&wanted.name));
        if log.is_none() && Offset::ZERO < checkpointed && !wanted.accepts_loss {
            tracing::error!(partition = %wanted.name, %checkpointed, "the replica's log is missing; an empty one is created");
        }
        if is_short || wanted.accepts_loss || log.is_none() && replaced {
            self.lacking.lock().insert(wanted.id, LogCondition::Incomplete);
        } else if has_gap || dir.is_some() && wanted.config.durability == Durability::Os {
            self.lacking.lock().insert(wanted.id, LogCondition::Uncertain);
        }
        false
    }

    /// The offset that a partition's log had reached, according to the checkpoints of the last run.
    fn checkpointed_end(&self, wanted: &Wanted<'_>, found_in: Option<usize>) -> Offset {
        // Another directory may have the lines of a deleted topic, or of a copy that was never completed.
        let dirs = self
            .dirs
            .iter()
            .enumerate()
            .filter(|(at, _)| found_in.is_none_or(|found| found == *at));
        let ends = dirs.flat_map(|(_, dir)| {
            let (checkpoints, name) = (dir.checkpoints.lock(), &wanted.name);
            let line = |which| checkpoints.get(which, name).filter(|_| checkpoints.holds(name));
            // Without fsync the high watermark is ahead of the disk, so a power cut is expected to lose some of it.
            let is_uncertain = dir.lost_power && wanted.config.durability == Durability::Os;
            [
                line(Checkpoint::RecoveryPoints),
                line(Checkpoint::HighWatermarks).filter(|_| !is_uncertain),
            ]
        });
        ends.flatten().max().unwrap_or_default()
    }

    /// Whether a replica that may lack committed records is still waiting for a leader.
    pub fn has_lacking_replicas(&self) -> bool {
        !self.lacking.lock().is_empty()
    }

    /// Keeps track of this broker's partitions that have no leader.
    pub(crate) fn note_leader(&self, id: PartitionId, state: Option<&PartitionState>) {
        let mut leaderless = self.leaderless.lock();
        if state.is_some_and(|state| state.leader.is_none() && 1 < state.replicas.len()) {
            leaderless.insert(id);
        } else {
            leaderless.remove(&id);
        }
    }

    /// The logs that the controller must compare before it can elect a leader.
    pub fn leaderless_logs(&self, image: &ClusterImage) -> Vec<ReplicaLog> {
        let leaderless: Vec<_> = self.leaderless.lock().iter().copied().collect();
        let report = |id: PartitionId| {
            let state = image.topic_by_id(id.0)?.partitions.get(&id.1)?;
            let mut report =
                ReplicaLog::new(id.0, id.1, state.leader_epoch, DirectoryId::UNASSIGNED);
            let place = match self.partitions.by_id(id) {
                // Without its report the last leader would be elected as soon as no other replica is eligible.
                Some(_)
                    if state.has_eligible_replica() && state.last_known_elr != [self.node.id()] =>
                {
                    return None;
                }
                Some(partition) => {
                    let condition = self.lacking.lock().get(&id).copied();
                    report.condition = condition.unwrap_or(LogCondition::Intact);
                    partition.describe(&mut report).then(|| partition.directory())?
                }
                None => self.describe_incomplete(id, &mut report)?,
            };
            report.directory = self.dirs.get(place).filter(|dir| !dir.is_offline())?.id?;
            state.leader.is_none().then_some(report)
        };
        leaderless.into_iter().filter_map(report).collect()
    }

    /// Describes a replica that is offline because it is incomplete; returns the position of its log directory.
    fn describe_incomplete(&self, id: PartitionId, report: &mut ReplicaLog) -> Option<usize> {
        let offline = self.offline.lock();
        let Obstacle::Incomplete { log, confirmed: true } = &offline.get(&id)?.obstacle else {
            return None;
        };
        report.condition = LogCondition::Incomplete;
        let Some((place, log)) = log else {
            return self.dirs.iter().position(|dir| !dir.is_offline());
        };
        describe_log(log, report);
        Some(*place)
    }

    /// Logs and counts the partitions that this broker has just become the leader of although committed records may be
    /// missing.
    pub(crate) fn tell_of_losses(&self, delta: &ImageDelta) {
        let node = self.node.id();
        let mut count: u64 = 0;
        for changed in &delta.partitions {
            let key = (changed.topic.id, changed.partition);
            let (old, new) = (changed.state.old.as_deref(), changed.state.new.as_deref());
            let leader = new.map(|new| new.leader);
            if leader == Some(None) || self.is_offline(key) {
                continue;
            }
            // Under another leader this replica fetches what it lacks.
            let lacked = self.lacking.lock().remove(&key).is_some();
            let Some(new) = new.filter(|new| new.leader == Some(node)) else { continue };
            // The controller has proof that a replica which it elects from an empty ISR without `Recovering` is complete.
            let proven = new.recovery == LeaderRecovery::Recovered
                && old.is_some_and(|old| old.leader.is_none() && !old.has_eligible_replica());
            if proven || !lacked && !others_may_have_more(old, new, node) {
                continue;
            }
            count += 1;
            let partition = TopicPartition::new(changed.topic.name.clone(), changed.partition);
            let found = self.partitions.get(&partition);
            let end = found.map(|found| found.figures().log_end).unwrap_or_default();
            tracing::info!(%partition, epoch = %new.leader_epoch, %end, "elected uncleanly: committed records may be missing");
        }
        if count > 0 {
            tracing::warn!(
                partitions = count,
                "this broker leads partitions of which committed records may be lost; the lines before name them"
            );
            self.stats.led_with_losses(count);
        }
    }
}

/// Whether this broker was elected although another replica may have more committed records. A replica that was the
/// last leader has them all, however it stopped.
fn others_may_have_more(old: Option<&PartitionState>, new: &PartitionState, node: NodeId) -> bool {
    let elected = old.is_none_or(|old| old.leader_epoch != new.leader_epoch);
    let had_all = |old: &PartitionState| {
        old.counts_on(node) || old.leader.is_none() && old.last_known_elr == [node]
    };
    elected
        && 1 < new.replicas.len()
        && new.recovery == LeaderRecovery::Recovering
        && !old.is_some_and(had_all)
}
