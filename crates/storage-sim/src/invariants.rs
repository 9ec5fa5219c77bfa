//! Invariants that must hold at all times. They are listed in `docs/testing/component-simulators.md`.

use std::sync::Arc;

use ottla_log::{Checkpoint, LogDirectory, PartitionLog, ReadError, Shortage};
use ottla_metrics::table;
use ottla_partitions::{Assignment, Partition, PartitionId, Truncation};
use ottla_record::Batches;
use ottla_types::{DirectoryId, LeaderEpoch, NodeId, Offset, TopicPartition};

use crate::disk::Disk;
use crate::durability::check_flushed;
use crate::history::LogContent;
use crate::process::Broker;
use crate::producer::MAX_BATCH_RECORDS;
use crate::scheduler::{now, random_millis_below, with_random};
use crate::world::{Stage, World};

/// Periodically verifies a random replica.
pub(crate) fn run_verifier(world: &World) {
    while world.sleep_in_stage(Stage::Faults, random_millis_below(1_000)) {
        let Some(broker) = world.broker(with_random(|random| *random.choose(&world.broker_ids())))
        else {
            continue;
        };
        let partitions = broker.replicas.partitions.all();
        if !partitions.is_empty() {
            verify_replica(world, &broker, with_random(|random| random.choose(&partitions)));
        }
        partitions.iter().for_each(|partition| check_flushed(world, &broker, partition));
        check_broker(world, &broker);
    }
}

/// Compares a replica's contents with the model, and checks that a current leader has all committed records. Returns
/// false if the replica could not be verified or violates the model.
pub(crate) fn verify_replica(
    world: &World,
    broker: &Broker,
    partition: &Arc<Partition<Disk>>,
) -> bool {
    let (id, node) = (partition.id(), broker.id());
    let Some(_request) = broker.process.begin_request() else { return false };
    let (committed, before) = world
        .with_state(|state| (state.history.partition_mut(id).committed_end(), state.partition(id)));
    let read = partition
        .with_log(|log| (!log.is_failed()).then(|| read_log(log, partition.high_watermark())));
    let (Some(read), true) = (read.flatten(), broker.process.is_alive()) else { return false };
    let verified = world.with_state(|state| {
        let log = match read {
            // Skip a deleted topic: its log may have been cleaned with the configs of a new topic of the same name.
            _ if state.partition(id).is_none() => return Ok(false),
            Ok(log) => log,
            Err(ReadError::Disk(_)) if state.host(node).has_io_error => return Ok(false),
            Err(error) if Shortage::of(&error) == Some(Shortage::Descriptors) => return Ok(false),
            Err(error) => return Err(format!("failed to read the log: {error}")),
        };
        let leader = before.filter(|it| it.leader == Some(node)).map(|it| it.leader_epoch);
        let still_leads =
            leader.is_some() && leader == state.partition(id).map(|it| it.leader_epoch);
        if still_leads && log.end < committed {
            return Err(format!(
                "the leader's log ends at offset {}, below the committed offset {committed}",
                log.end
            ));
        }
        state.history.verify(id, &log, now()).map(|()| true)
    });
    world.count_event("replicas verified", 1);
    verified.unwrap_or_else(|problem| {
        world.report_violation(format_args!(
            "{} on broker {node}: {problem}",
            partition.topic_partition()
        ));
        false
    })
}

fn read_log(log: &mut PartitionLog<Disk>, high_watermark: Offset) -> Result<LogContent, ReadError> {
    let (start, end) = (log.log_start_offset(), log.end_offset());
    let (mut next, mut chunks) = (start, Vec::new());
    while next < end {
        let chunk = log.read_bytes(next, 1 << 20, end)?;
        let last = Batches::new(chunk.clone()).map_while(Result::ok).last();
        chunks.push(chunk);
        match last.map(|batch| batch.header().next_offset()) {
            Some(after) if next < after => next = after,
            _ => break,
        }
    }
    Ok(LogContent { start, high_watermark, end, chunks })
}

/// Checks that a broker fails a directory only after an I/O error, and warns of data loss only if a replica was lost.
pub(crate) fn check_broker(world: &World, broker: &Broker) {
    let id = broker.id();
    let (has_io_error, has_lost_replicas) =
        world.with_state(|it| (it.host(id).has_io_error, it.history.has_lost_replicas));
    let warnings = broker.replicas.node.metrics.counter(&table::LEADERS_WITH_LOSSES, &[]).get();
    if !broker.process.is_alive() {
        return;
    }
    if 0 < broker.replicas.directories.offline_directory_count() && !has_io_error {
        world.report_violation(format_args!(
            "a log directory of broker {id} failed without an I/O error"
        ));
    }
    if 0 < warnings && !has_lost_replicas {
        world
            .report_violation(format_args!("broker {id} warns that committed records may be lost"));
    }
}

/// Checks that a broker reports a replica as lost only if a fault explains it. Without this check, replication would
/// restore the replica and hide the bug.
pub(crate) fn check_assignments(world: &World, broker: &Broker, assignments: &[Assignment]) {
    let (id, image) = (broker.id(), world.image());
    for online in assignments.iter().filter(|it| it.directory != DirectoryId::LOST) {
        check_repaired_replica(world, broker, (online.topic, online.partition));
    }
    let lost = assignments
        .iter()
        .filter(|it| it.directory == DirectoryId::LOST && broker.process.is_alive());
    for (topic, index) in lost.filter_map(|it| Some((image.topic_by_id(it.topic)?, it.partition))) {
        let name = TopicPartition::new(topic.name.clone(), index);
        let is_trusted = (topic.partitions.get(&index))
            .is_none_or(|it| it.is_leader_or_in_isr_or_elr(id) || it.last_known_elr.contains(&id));
        let excused = world.with_state(|state| {
            state.history.has_lost_replicas = true;
            let history = state.history.partition_mut((topic.id, index));
            // The broker may have stopped before it had durably created the replica.
            let is_new =
                history.committed_end() == Offset::ZERO || history.lost_when_new.contains(&id);
            history.lost_when_new.extend(is_new.then_some(id));
            let was_removed = history.lost_on == Some(id);
            // A replica that was never created can look lost if a checkpoint has a stale entry with the same name.
            let is_uncreated = !is_trusted
                && history.reported_durable.get(&id).is_none_or(|(_, end)| *end == Offset::ZERO);
            is_new || is_uncreated || was_removed || state.host(id).has_io_error
        });
        world.count_event("replicas reported as lost", 1);
        if !excused {
            world.report_violation(format_args!("broker {id} wrongly reported {name} as lost"));
        }
    }
}

/// Checks that a repaired replica that is about to become electable has all committed records.
fn check_repaired_replica(world: &World, broker: &Broker, partition: PartitionId) -> Option<()> {
    let (id, _request) = (broker.id(), broker.process.begin_request()?);
    let committed = world.with_state(|it| {
        let state = it.partition(partition)?;
        let is_at_risk = state.isr.contains(&id) && state.directory(id) == Some(DirectoryId::LOST);
        let history = it.history.partition_mut(partition);
        (is_at_risk && history.is_repaired).then(|| history.committed_end())
    })?;
    let replica = broker.replicas.partitions.by_id(partition)?;
    let (end, name) = (replica.stats().log_end, replica.topic_partition());
    (end < committed).then(|| {
        world.report_violation(format_args!("{name} on broker {id} is in the ISR after a repair, but ends at offset {end}, below the committed offset {committed}"));
    })
}

/// Checks that the journal matches the segments. Also checks that offloading has not advanced a checkpointed log start
/// offset, which would hide the offloaded records.
pub(crate) fn check_opened_directory(world: &World, id: NodeId, directory: &LogDirectory<Disk>) {
    if let Some(path) = directory.quarantined().first() {
        world.report_violation(format_args!(
            "the journal of broker {id} does not match its segment: {}",
            path.display()
        ));
    }
    world.count_event(
        "bytes restored from journals",
        directory.replay_summary().map_or(0, |it| usize::try_from(it.bytes).unwrap_or(usize::MAX)),
    );
    let (starts, image) =
        (directory.read_checkpoint(Checkpoint::LogStarts).unwrap_or_default(), world.image());
    for (name, start) in starts {
        let Some(partition) = image.topic(&name.topic).map(|topic| (topic.id, name.partition))
        else {
            continue;
        };
        let checked =
            world.with_state(|state| match state.history.partition_mut(partition).offloaded {
                // Check only an entry that equals the offloaded offset; any other may belong to a deleted topic.
                Some((node, to)) if (node, to) == (id, start) => {
                    state.history.check_log_start_offset(partition, start, now())
                }
                _ => Ok(()),
            });
        if let Err(problem) = checked {
            world.report_violation(format_args!(
                "the checkpoint of {name} on broker {id}: {problem}"
            ));
        }
    }
}

/// Records a follower's fetch offset and checks that it has not moved back: a follower must keep all records below an
/// earlier fetch offset, unless its leader tells it to truncate.
pub(crate) fn check_fetch_offset(
    world: &World,
    broker: &Broker,
    partition: &Partition<Disk>,
    (epoch, offset): (LeaderEpoch, Offset),
) {
    let (id, applied) = (broker.id(), broker.replicas.node.image.load().end());
    let served = broker.replicas.partitions.by_id(partition.id());
    if !served.is_some_and(|served| std::ptr::eq(&*served, partition)) {
        return;
    }
    let earlier = world.with_state(|state| {
        let history = state.history.partition_mut(partition.id());
        let is_current = history.unassigned_at.get(&id).is_none_or(|at| *at <= applied);
        // A fetch from a former leader may arrive late.
        let is_latest =
            history.reported_durable.get(&id).is_none_or(|(latest, _)| *latest <= epoch);
        let may_truncate = history.is_repaired && history.lost_on == Some(id);
        let earlier = (is_current && is_latest)
            .then(|| history.reported_durable.insert(id, (epoch, offset)))?;
        earlier.filter(|_| !may_truncate)
    });
    if let Some((_, earlier)) = earlier.filter(|(_, earlier)| offset < *earlier) {
        let name = partition.topic_partition();
        world.report_violation(format_args!(
            "{name} on broker {id} fetches from offset {offset}, below its earlier fetch offset {earlier}"
        ));
    }
}

pub(crate) fn record_truncation(
    world: &World,
    broker: &Broker,
    partition: &Partition<Disk>,
    truncation: &Truncation,
) {
    world.with_state(|state| {
        let Some((_, durable)) =
            state.history.partition_mut(partition.id()).reported_durable.get_mut(&broker.id())
        else {
            return;
        };
        match *truncation {
            // Truncation removes whole batches, so the log may end up to one batch before `to`.
            Truncation::To(to) => {
                *durable = Offset(to.0.saturating_sub(MAX_BATCH_RECORDS - 1)).min(*durable)
            }
            Truncation::FullyAndStartAt(_) | Truncation::RestartAfterRemote { .. } => {
                *durable = Offset::ZERO
            }
            Truncation::RebuildEpochs => {}
        }
    });
}
