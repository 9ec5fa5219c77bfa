//! Checks that the records a broker considers durable survive a simulated power cut on a copy of its disk.
//!
//! Cutting power to the disk itself kills the broker, so a run can do that only rarely. A copy can be cut at any time.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::{CrashMode, SimStorage, if_exists};
use ottla_log::{
    Checkpoint, CorruptDetail, LogDirectory, OpenError, OpenInfo, PartitionDirKind, PartitionLog,
    Storage, UnrecoveredLog,
};
use ottla_partitions::Partition;
use ottla_types::{NodeId, Offset, WallTime};

use crate::disk::Disk;
use crate::host::{Volume, crash_mode};
use crate::process::Broker;
use crate::world::World;

/// Checks that after a power cut at this moment, the recovered log would end at or after its flushed offset.
pub(crate) fn check_flushed(world: &World, broker: &Broker, partition: &Partition<Disk>) {
    let Some(_request) = broker.process.begin_request() else { return };
    let (id, now) = (broker.id(), broker.replicas.node.clock.wall());
    let check = |log: &mut PartitionLog<Disk>| {
        let flushed = log.flushed_to();
        if log.is_failed() || flushed == Offset::ZERO || !broker.process.is_alive() {
            return None;
        }
        let mut disks: Vec<_> = world.with_state(|state| {
            let shared = |it: &Volume| (it.path.clone(), it.storage.clone());
            state.host(id).volumes.iter().map(shared).collect()
        });
        disks.sort_by_key(|(path, _)| !log.dir().starts_with(path));
        world.count_event("power cuts on disk copies", 1);
        // Try the log's own disk first, then the others: startup would complete an interrupted move to another disk.
        let end = disks.iter().find_map(|(path, disk)| {
            recover_log_end(disk.crash(crash_mode()), Path::new(path), log, now).transpose()
        });
        match end.unwrap_or(Ok(Offset::ZERO)) {
            Ok(end) if flushed <= end => None,
            Ok(end) => Some(format!("was flushed to offset {flushed}, but ends at {end}")),
            Err(error) => Some(format!("could not be opened: {error}")),
        }
    };
    // Skip a partition that is being deleted, because its checkpoint entries are removed first.
    let is_served = || {
        broker
            .replicas
            .partitions
            .by_id(partition.id())
            .is_some_and(|it| std::ptr::eq(&*it, partition))
    };
    // Skip a replica that awaits repair: with its lowered recovery point, recovery may stop at a compaction gap.
    let awaits_repair = world
        .with_state(|it| it.partition(partition.id()))
        .is_some_and(|state| broker.replicas.directories.awaits_repair(partition.id(), &state));
    if let Some(problem) =
        partition.with_log(check).flatten().filter(|_| is_served() && !awaits_repair)
    {
        let name = partition.topic_partition();
        world.report_violation(format_args!("{name} on broker {id} {problem} after a power cut"));
    }
}

/// The end offset of the partition's log or future log on a disk, or `None` if there is neither.
fn recover_log_end(
    disk: SimStorage,
    path: &Path,
    log: &PartitionLog<Disk>,
    now: WallTime,
) -> Result<Option<Offset>, Box<dyn Error>> {
    let (disk, name) = (Arc::new(disk), log.topic_partition());
    let directory = LogDirectory::open(disk.clone(), path)?;
    let all = directory.partitions()?;
    let kinds = [PartitionDirKind::Live(name.clone()), PartitionDirKind::Future(name.clone())];
    let found = kinds.iter().find_map(|kind| all.iter().find(|dir| dir.kind == *kind));
    let Some(found) = found else { return Ok(None) };
    let read_entry = |which| directory.read_checkpoint(which).map(|all| all.get(name).copied());
    let info = OpenInfo {
        partition: name.clone(),
        topic_id: log.topic_id(),
        clean: false,
        recovery_point: read_entry(Checkpoint::RecoveryPoints)?.unwrap_or_default(),
        log_start: read_entry(Checkpoint::LogStarts)?.unwrap_or_default(),
        config: log.config().clone(),
        accept_damage: false,
        now,
    };
    let open = |info| UnrecoveredLog::open(disk.clone(), found.path.clone(), info);
    if open(info.clone())?.topic_id().is_none() {
        return Ok(Some(Offset::ZERO));
    }
    let recover = |info| open(info)?.after_power_loss().recover();
    let (recovered, _) = match recover(info.clone()) {
        // Corruption after the recovery point is expected, because unsynced pages reach the disk in any order.
        Err(OpenError::Corrupt { detail, .. }) if detail != CorruptDetail::BeforeRecoveryPoint => {
            recover(OpenInfo { accept_damage: true, ..info })
        }
        recovered => recovered,
    }?;
    Ok(Some(recovered.end_offset()))
}

/// Checks that a directory with a clean-shutdown marker has no unsynced records, as the next startup skips recovery.
pub(crate) fn check_clean_shutdown_markers(world: &World, id: NodeId) {
    let copy = |it: &Volume| {
        (
            it.path.clone(),
            it.storage.crash(CrashMode::Everything),
            it.storage.crash(CrashMode::Nothing),
        )
    };
    let volumes: Vec<_> =
        world.with_state(|state| state.host(id).volumes.iter().map(copy).collect());
    for (path, written, synced) in volumes {
        match find_unsynced_segment(Path::new(&path), written, &synced) {
            Ok(None) => {}
            Ok(Some(segment)) => world.report_violation(format_args!(
                "broker {id} wrote a clean-shutdown marker, but {segment} is not synced"
            )),
            Err(error) => {
                world.report_violation(format_args!("broker {id}, reading {path}: {error}"))
            }
        }
    }
}

fn find_unsynced_segment(
    path: &Path,
    written: SimStorage,
    synced: &SimStorage,
) -> Result<Option<String>, Box<dyn Error>> {
    let directory = LogDirectory::open(Arc::new(written), path)?;
    if directory.take_clean_shutdown_marker()?.is_none() {
        return Ok(None);
    }
    let is_log = |kind: &_| matches!(kind, PartitionDirKind::Live(_) | PartitionDirKind::Future(_));
    for dir in directory.partitions()?.into_iter().filter(|dir| is_log(&dir.kind)) {
        let files = directory.storage().list(&dir.path)?;
        for file in files.iter().filter(|file| file.name.ends_with(".log") && 0 < file.len) {
            let durable = if_exists(synced.read_small(&file.path))?.flatten();
            if durable != directory.storage().read_small(&file.path)? {
                return Ok(Some(file.path.display().to_string()));
            }
        }
    }
    Ok(None)
}
