//! Handles replicas that may be missing committed records: keeps them from becoming leader, reports their logs to the
//! controller, and warns if one is elected anyway.
//!
//! Killing the process loses no records: they are on disk or, with `ottla.durability=os`, in the page cache. So records
//! can be missing only if the operating system went down too, or if files or a disk were removed.

use ottla_log::{Checkpoint, PartitionLog, Storage};
use ottla_metadata::controller::{LogCondition, ReplicaLog};
use ottla_metadata::{ClusterImage, ImageDelta, LeaderRecovery, PartitionState};
use ottla_types::{DirectoryId, NodeId, Offset, TopicPartition};

use super::LogDirectories;
use super::data_dir::DataDir;
use super::offline::{OfflineReason, can_refetch_from_leader};
use super::open::OpenRequest;
use crate::partition::{Durability, fill_end_offsets};
use crate::partitions::PartitionId;

impl<S: Storage> LogDirectories<S> {
    /// Checks a partition's log (`None` if missing) for lost records, and records its condition. Returns true if the
    /// replica must stay offline: if it became leader, another replica that still has the records would truncate them.
    pub(super) fn check_for_lost_records(
        &self,
        request: &OpenRequest<'_>,
        log: Option<(usize, &PartitionLog<S>)>,
    ) -> bool {
        if !request.log_expected {
            return false;
        }

        let state = request.state;
        let node = self.node.id();
        let end = log.map_or(Offset::ZERO, |(_, log)| log.end_offset());
        let dir_index = log.map(|(dir_index, _)| dir_index);
        let checkpointed = self.checkpointed_end(request, dir_index);
        let is_short = end < checkpointed;
        let was_trusted = was_trusted(state, node);

        // If a log was created after the last checkpoint, only the metadata can reveal that it is missing.
        let incomplete = match log {
            Some(_) => is_short && (was_trusted || state.leader.is_none()),
            None => was_trusted || (is_short && state.leader.is_none()),
        };
        // A lost replica need not stay offline if another broker is already leader. It would never come back online:
        // Kafka's controller leaves it in the ELR, so no further metadata change would trigger a retry.
        let is_lost = state.directory(node) == Some(DirectoryId::LOST);
        let has_other_leader = is_lost && can_refetch_from_leader(state, node);
        if incomplete && state.replicas.len() > 1 && !request.accepts_loss && !has_other_leader {
            tracing::error!(
                partition = %request.name, missing = log.is_none(), %end, %checkpointed,
                "the replica has lost records; it stays offline until another replica becomes leader or, with \
                 Ottla's controller, the logs of all replicas have been compared. Otherwise see the runbook for \
                 OttlaPartitionsOffline"
            );
            return true;
        }

        if is_lost && log.is_some() && !is_short && !request.is_retry {
            self.mark_restored(request.id);
        }

        if log.is_none() && checkpointed > Offset::ZERO && !request.accepts_loss {
            tracing::error!(partition = %request.name, %checkpointed, "the replica's log is missing; creating an empty log");
        }

        self.record_log_condition(request, dir_index, is_short);
        false
    }

    /// Records whether a replica that will be served may lack records. `dir_index` is `None` if its log is missing.
    /// `is_short` means that the log ends before its checkpoints.
    fn record_log_condition(
        &self,
        request: &OpenRequest<'_>,
        dir_index: Option<usize>,
        is_short: bool,
    ) {
        let state = request.state;
        let node = self.node.id();
        let is_missing = dir_index.is_none();
        let dir = dir_index.and_then(|dir_index| self.dirs.get(dir_index));

        let is_local_dir = |id| self.dir_index_of_assignment(id).is_some();
        let is_dir_replaced =
            state.directory(node).is_some_and(|id| id.is_real() && !is_local_dir(id));
        let lost_unsynced_data = dir.is_some_and(|dir| dir.lost_power || dir.has_failed_writes());
        let has_gap = dir.is_some_and(|dir| dir.truncated_at_gap.lock().remove(&request.name));
        // The registration has already removed this broker from the ISR and the ELR, but the controller remembers it.
        let may_be_restored = (was_trusted(state, node) || state.leader.is_none())
            && state.replicas.len() > 1
            && dir.is_some_and(DataDir::is_restored);

        if is_short || request.accepts_loss || (is_missing && is_dir_replaced) || may_be_restored {
            self.incomplete.lock().insert(request.id, LogCondition::Incomplete);
        } else if has_gap || (lost_unsynced_data && request.config.durability == Durability::Os) {
            self.incomplete.lock().insert(request.id, LogCondition::Uncertain);
        } else if is_missing && state.leader.is_some() {
            // The replica may have been eligible until this restart, with records that no checkpoint had covered yet.
            self.catching_up.lock().insert(request.id);
        }
    }

    /// The offset that a partition's log had reached, according to the previous run's checkpoints.
    fn checkpointed_end(&self, request: &OpenRequest<'_>, found_in: Option<usize>) -> Offset {
        // Use only the log's own directory: others may have entries from a deleted topic or an unfinished move.
        let dirs = self
            .dirs
            .iter()
            .enumerate()
            .filter(|(at, _)| found_in.is_none_or(|found| found == *at));

        let ends = dirs.flat_map(|(_, dir)| {
            let checkpoints = dir.checkpoints.lock();
            let entry = |which| {
                let offset = checkpoints.get(which, &request.name)?;
                checkpoints.is_preserved(&request.name).then_some(offset)
            };
            let recovery_point = entry(Checkpoint::RecoveryPoints);
            let high_watermark = entry(Checkpoint::HighWatermarks);

            // Without fsync the high watermark is ahead of the disk, so a power loss is expected to lose some records
            // below it.
            let is_uncertain = dir.lost_power && request.config.durability == Durability::Os;
            [recovery_point, if is_uncertain { None } else { high_watermark }]
        });

        ends.flatten().max().unwrap_or_default()
    }

    /// Whether any replica that may be missing committed records is still waiting for a leader.
    pub fn has_incomplete_replicas(&self) -> bool {
        !self.incomplete.lock().is_empty()
    }

    pub(crate) fn update_leaderless(&self, id: PartitionId, state: Option<&PartitionState>) {
        let mut leaderless = self.leaderless.lock();
        if state.is_some_and(|state| state.leader.is_none() && state.replicas.len() > 1) {
            leaderless.insert(id);
        } else {
            leaderless.remove(&id);
        }
    }

    /// Describes this broker's logs of leaderless partitions, which the controller compares to elect a leader.
    pub fn leaderless_logs(&self, image: &ClusterImage) -> Vec<ReplicaLog> {
        let leaderless: Vec<_> = self.leaderless.lock().iter().copied().collect();
        leaderless.into_iter().filter_map(|id| self.leaderless_log(id, image)).collect()
    }

    /// Describes one log. Returns `None` if the partition has a leader by now, or the log must not be reported.
    fn leaderless_log(&self, id: PartitionId, image: &ClusterImage) -> Option<ReplicaLog> {
        let (topic, index) = id;
        let state = image.topic_by_id(topic)?.partitions.get(&index)?;
        let mut report = ReplicaLog::new(topic, index, state.leader_epoch, DirectoryId::UNASSIGNED);
        if let Some(committed) = self.committed_end_of_unreadable_log(id) {
            report.directory = DirectoryId::LOST;
            report.condition = LogCondition::Incomplete;
            report.end = committed;
            return state.leader.is_none().then_some(report);
        }

        let dir_index = match self.partitions.by_id(id) {
            // With an eligible replica, only an unclean election among the active brokers compares logs. The last known
            // leader reports its log anyway, or it could later be elected without a check.
            Some(_)
                if state.has_eligible_replica()
                    && state.last_known_elr != [self.node.id()]
                    && !image.is_active(self.node.id()) =>
            {
                return None;
            }
            Some(partition) => {
                report.condition = self.condition_of_served_log(id);
                if !partition.fill_log_report(&mut report) {
                    return None;
                }
                partition.dir_index()
            }
            None => self.fill_incomplete_log_report(id, &mut report)?,
        };
        let dir = self.dirs.get(dir_index).filter(|dir| !dir.is_offline())?;
        report.directory = dir.id?;
        state.leader.is_none().then_some(report)
    }

    fn condition_of_served_log(&self, id: PartitionId) -> LogCondition {
        if let Some(condition) = self.incomplete.lock().get(&id) {
            return *condition;
        }

        if self.catching_up.lock().contains(&id) {
            return LogCondition::Uncertain;
        }
        LogCondition::Intact
    }

    /// Call this when a partition has a leader, or was deleted. Returns whether its replica was incomplete.
    fn end_wait_for_leader(&self, id: PartitionId, state: Option<&PartitionState>) -> bool {
        let node = self.node.id();
        let is_behind =
            state.is_some_and(|it| it.replicas.contains(&node) && !it.isr.contains(&node));

        let mut incomplete = self.incomplete.lock();
        let was_incomplete = incomplete.remove(&id).is_some();
        if !is_behind {
            self.catching_up.lock().remove(&id);
        } else if was_incomplete {
            self.catching_up.lock().insert(id);
        }

        was_incomplete
    }

    /// If a replica stays offline until it is repaired, the offset up to which it is known to have had committed
    /// records. Without its checkpoints, that may be any offset.
    fn committed_end_of_unreadable_log(&self, id: PartitionId) -> Option<Offset> {
        let (name, dir_index) = {
            let all = self.offline.lock();
            let offline = all.get(&id)?;
            if !matches!(
                offline.reason,
                OfflineReason::Corrupt | OfflineReason::Unreachable | OfflineReason::Disk
            ) {
                return None;
            }
            (offline.name.clone(), offline.dir_index())
        };

        let dir = dir_index.and_then(|it| self.dirs.get(it)).filter(|dir| !dir.is_offline());
        let checkpointed =
            dir.and_then(|dir| dir.checkpoints.lock().get(Checkpoint::HighWatermarks, &name));

        checkpointed.or_else(|| Offset::from_wire(i64::MAX))
    }

    /// Fills in the report for a replica that is offline because it is incomplete. Returns the index of its log
    /// directory.
    fn fill_incomplete_log_report(
        &self,
        id: PartitionId,
        report: &mut ReplicaLog,
    ) -> Option<usize> {
        let offline = self.offline.lock();
        let OfflineReason::Incomplete { log, confirmed: true } = &offline.get(&id)?.reason else {
            return None;
        };
        report.condition = LogCondition::Incomplete;
        let Some((dir_index, log)) = log else {
            return self.dirs.iter().position(|dir| !dir.is_offline());
        };
        fill_end_offsets(log, report);
        Some(*dir_index)
    }

    /// Logs and counts the partitions for which this broker has just become leader although committed records may be
    /// missing.
    pub(crate) fn report_possible_data_loss(&self, delta: &ImageDelta) {
        let node = self.node.id();
        let mut count: u64 = 0;
        for changed in &delta.partitions {
            let key = (changed.topic.id, changed.partition);
            let old = changed.state.old.as_deref();
            let new = changed.state.new.as_deref();
            let is_leaderless = new.is_some_and(|new| new.leader.is_none());
            if is_leaderless || self.is_offline(key) {
                continue;
            }

            let was_incomplete = self.end_wait_for_leader(key, new);
            // If another broker is leader, this replica fetches the missing records.
            let Some(new) = new.filter(|new| new.leader == Some(node)) else { continue };

            // With no eligible replica, the controller omits `Recovering` only if it has proof that the elected replica
            // is complete.
            let is_proven_complete = new.recovery == LeaderRecovery::Recovered
                && old.is_some_and(|old| old.leader.is_none() && !old.has_eligible_replica());
            let may_have_lost_records = !is_proven_complete
                && (was_incomplete || others_may_have_more_records(old, new, node));
            if !may_have_lost_records {
                continue;
            }

            count += 1;
            let partition = TopicPartition::new(changed.topic.name.clone(), changed.partition);
            let found = self.partitions.get(&partition);
            let end = found.map(|found| found.stats().log_end).unwrap_or_default();
            tracing::info!(%partition, epoch = %new.leader_epoch, %end, "unclean leader election: committed records may be missing");
        }

        if count > 0 {
            tracing::warn!(
                partitions = count,
                "this broker became leader of partitions that may have lost committed records; see the \
                 preceding log lines for their names"
            );
            self.stats.record_possible_data_loss(count);
        }
    }
}

/// Whether the metadata shows `node` as a replica that has, or last had, all committed records.
fn was_trusted(state: &PartitionState, node: NodeId) -> bool {
    state.is_leader_or_in_isr_or_elr(node) || state.last_known_elr.contains(&node)
}

/// Whether this broker was elected although another replica may have more committed records. False if this broker was
/// the last leader, which has all committed records regardless of how it shut down.
fn others_may_have_more_records(
    old: Option<&PartitionState>,
    new: &PartitionState,
    node: NodeId,
) -> bool {
    let elected = old.is_none_or(|old| old.leader_epoch != new.leader_epoch);
    let had_all_records = |old: &PartitionState| {
        old.is_leader_or_in_isr_or_elr(node) || old.leader.is_none() && old.last_known_elr == [node]
    };
    elected
        && new.replicas.len() > 1
        && new.recovery == LeaderRecovery::Recovering
        && !old.is_some_and(had_all_records)
}
