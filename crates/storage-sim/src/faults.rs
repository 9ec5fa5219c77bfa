//! Injects a run's faults. Each fault lasts for a while on its own thread, so that faults overlap.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ottla_log::storage::{Fault, Operation, SimStorage};
use ottla_log::{Storage, StorageFile};
use ottla_metadata::ConfigResource;
use ottla_partitions::PartitionId;
use ottla_types::{NodeId, Offset};

use crate::host::Host;
use crate::plan::FaultKind;
use crate::scheduler::{now, random_millis_below, with_random};
use crate::world::{Stage, World};

/// Injects faults until the fault stage is over, then waits for the active faults to end.
pub(crate) fn run_fault_injector(world: &Arc<World>) {
    let (kinds, mut running) = (&world.plan.faults, Vec::new());
    while !kinds.is_empty()
        && world.sleep_in_stage(Stage::Faults, random_millis_below(world.plan.fault_millis))
    {
        let (kind, id) =
            with_random(|random| (*random.choose(kinds), *random.choose(&world.broker_ids())));
        running.push(world.spawn(format!("fault-{id}"), move |world| {
            if with_random(|random| random.once_in(2)) {
                world
                    .with_state(|state| state.host(id).device.tripwire.clone())
                    .wait(Duration::from_secs(2));
            }
            tracing::warn!("injecting {kind:?} on broker {id}");
            world.count_event(&format!("fault {kind:?}"), 1);
            inject(world, kind, id);
        }));
    }
    running.into_iter().for_each(|thread| _ = thread.join());
}

fn inject(world: &World, kind: FaultKind, id: NodeId) {
    let host = |change: &dyn Fn(&mut Host)| world.with_state(|state| change(state.host(id)));
    let hold_fault = |bounds: &[u64]| {
        world.sleep_in_stage(
            Stage::Faults,
            random_millis_below(with_random(|it| *it.choose(bounds))),
        )
    };
    match kind {
        FaultKind::Kill | FaultKind::PowerCut => crash(world, id, kind == FaultKind::PowerCut),
        FaultKind::KillAll | FaultKind::PowerCutAll => {
            world
                .broker_ids()
                .into_iter()
                .for_each(|id| crash(world, id, kind == FaultKind::PowerCutAll));
        }
        FaultKind::CleanRestart => host(&|host| host.process.iter().for_each(|it| it.terminate())),
        FaultKind::Isolate => {
            host(&|host| host.isolated = true);
            hold_fault(&[1_000, 6_000]);
            host(&|host| host.isolated = false);
        }
        FaultKind::FullDisk => {
            let at = with_random(|random| random.index(world.plan.directories));
            let bounds = with_random(|random| *random.choose(&[1, 5_000, 50_000]));
            let free = with_random(|random| random.index(bounds));
            host(&|host| set_capacity(host, at, |used| used + free));
            hold_fault(&[50, 2_000, 20_000]);
            host(&|host| set_capacity(host, at, |_| world.plan.disk_bytes));
        }
        FaultKind::NoDescriptors if with_random(|random| random.once_in(2)) => host(&|host| {
            // The injected failure may hit at any later time, so tolerate descriptor errors until the faults stop.
            host.lacked_descriptors_until = Duration::MAX;
            random_disk(host)
                .inject(Fault::any().out_of_descriptors().nth(1 + with_random(|it| it.index(20))));
        }),
        FaultKind::NoDescriptors => {
            host(&|host| limit_descriptors(host, Some(with_random(|it| it.index(8)))));
            hold_fault(&[20, 1_000, 6_000]);
            host(&|host| limit_descriptors(host, None));
        }
        FaultKind::IoError => {
            host(&|host| {
                let [read, write, sync] =
                    [Operation::Read, Operation::Write, Operation::Sync].map(Fault::on);
                let fault = with_random(|it| {
                    it.choose(&[read.clone(), read, write, sync, Fault::any()]).clone()
                });
                host.has_io_error = true;
                random_disk(host).inject(fault.nth(1 + with_random(|random| random.index(10))));
            });
            // Sometimes cut the power soon afterwards: an ignored I/O error loses data only if no later sync succeeds.
            if with_random(|random| random.once_in(2)) && hold_fault(&[300, 1_000]) {
                crash(world, id, true);
            }
        }
        FaultKind::RemoveDirectory => _ = damage_replica_directory(world, id),
        FaultKind::OffloadSegments => _ = offload_segments(world, id),
        FaultKind::ScrubFinding => _ = report_corruption(world, id),
        FaultKind::ControllerFailover => world.with_controller(|controller| controller.fail_over()),
    }
}

fn crash(world: &World, id: NodeId, cuts_power: bool) {
    let down = random_millis_below(with_random(|random| *random.choose(&[1, 1, 1_000, 5_000])));
    world.with_state(|state| {
        let host = state.host(id);
        host.kill(cuts_power);
        host.down_until = now() + down;
    });
}

fn random_disk(host: &Host) -> &SimStorage {
    &with_random(|random| random.choose(&host.volumes)).storage
}

fn set_capacity(host: &mut Host, at: usize, capacity: impl Fn(usize) -> usize) {
    let volume = host.volumes.get_mut(at).expect("every host has the same number of disks");
    volume.capacity = capacity(volume.storage.used());
    host.apply_limits();
}

fn limit_descriptors(host: &mut Host, limit: Option<usize>) {
    host.descriptors_max = limit;
    host.lacked_descriptors_until =
        host.lacked_descriptors_until.max(now() + Duration::from_secs(3));
    host.apply_limits();
}

/// A broker's replicas that are not being reassigned, with their directory names, in random order. Only those are
/// returned for which `fits(replication factor, min.insync.replicas)` is true.
fn stable_replicas(
    world: &World,
    id: NodeId,
    fits: impl Fn(usize, &str) -> bool,
) -> Vec<(PartitionId, String)> {
    let (image, mut partitions) = (world.image(), world.partitions());
    with_random(|random| random.shuffle(&mut partitions));
    let found = partitions.into_iter().filter_map(|(partition, state)| {
        let name = &image.topic_by_id(partition.0)?.name;
        let min_isr =
            image.config(&ConfigResource::topic(name.as_str()))?.get("min.insync.replicas")?;
        let is_stable = state.adding.is_empty() && state.replicas.contains(&id);
        (is_stable && fits(state.replicas.len(), min_isr))
            .then(|| (partition, format!("{name}-{}", partition.1)))
    });
    found.collect()
}

/// Whether every committed record is on at least two replicas.
fn is_redundant(replicas: usize, min_isr: &str) -> bool {
    1 < replicas && min_isr == "2"
}

/// Reports a broker's replicas as corrupt, as the scrubber would. Skips a partition if a fault has already damaged its
/// replica on another broker.
fn report_corruption(world: &World, id: NodeId) -> Option<()> {
    let broker = world.broker(id).filter(|it| it.process.is_serving())?;
    let _request = broker.process.begin_request()?;
    for (partition, name) in stable_replicas(world, id, is_redundant) {
        let Some(replica) = broker.replicas.partitions.by_id(partition) else { continue };
        let end = replica.stats().log_end;
        let offset = Offset(with_random(|random| random.below(end.0 + 1)));
        let Some(from) = replica.with_log(|log| log.segment_base_of(offset)).flatten() else {
            continue;
        };
        let is_only_loss = world.with_state(|state| {
            let history = state.history.partition_mut(partition);
            let is_only_loss = *history.lost_on.get_or_insert(id) == id;
            history.is_repaired |= is_only_loss;
            is_only_loss
        });
        if is_only_loss {
            tracing::warn!(name, %from, "reporting corruption");
            broker.replicas.directories.start_repair(&replica, from);
        }
    }
    Some(())
}

/// Kills a broker and returns the partition, disk and directory of one of its [`stable_replicas`].
fn kill_and_choose_replica(
    world: &World,
    id: NodeId,
    fits: impl Fn(usize, &str) -> bool,
) -> Option<(PartitionId, SimStorage, PathBuf)> {
    let (partition, name) = stable_replicas(world, id, fits).into_iter().next()?;
    crash(world, id, false);
    world.with_state(|state| {
        let history = state.history.partition_mut(partition);
        (history.lost_on.is_none() && history.offloaded.is_none()).then_some(())?;
        state.host(id).volumes.iter().find_map(|volume| {
            let path = Path::new(&volume.path).join(&name);
            let text = volume.storage.read_small(&path.join("partition.metadata")).ok()??;
            let is_current = String::from_utf8_lossy(&text).contains(&partition.0.to_string());
            is_current.then(|| (partition, volume.storage.clone(), path))
        })
    })
}

/// Shuts all brokers down cleanly, so that they stay eligible for leadership, and returns before they restart.
fn shut_down_all(world: &World) {
    world.with_state(|state| {
        for host in &mut state.hosts {
            host.down_until = now() + Duration::from_secs(3);
            host.process.iter().for_each(|process| process.terminate());
        }
    });
    world.sleep_in_stage(Stage::Faults, Duration::from_secs(2));
}

/// Removes, empties or shortens one replica of a partition whose committed records all exist on another replica.
fn damage_replica_directory(world: &World, id: NodeId) -> Option<()> {
    if with_random(|random| random.once_in(2)) {
        shut_down_all(world);
    }
    let (partition, disk, path) = kill_and_choose_replica(world, id, is_redundant)?;
    tracing::warn!(path = %path.display(), "removing or shortening a replica");
    world.with_state(|state| {
        let history = state.history.partition_mut(partition);
        history.lost_on = Some(id);
        history.reported_durable.remove(&id);
        state.history.has_lost_replicas = true;
    });
    let has_sizes = matches!(disk.read_small(&path.with_file_name("ottla-log-sizes")), Ok(Some(_)));
    let is_clean =
        matches!(disk.read_small(&path.with_file_name(".kafka_cleanshutdown")), Ok(Some(_)));
    // Shorten a replica only if the partition has exactly two. Shortening may force an unclean election, which could
    // elect a lagging replica if there were three.
    let is_pair = world
        .with_state(|state| state.partition(partition))
        .is_some_and(|it| it.replicas.len() == 2);
    if has_sizes && is_clean && is_pair && with_random(|random| random.once_in(2)) {
        world.with_state(|state| state.history.partition_mut(partition).is_shortened = true);
        return shorten_segment(&disk, &path);
    }
    disk.remove_dir_all(&path).ok()?;
    if with_random(|random| random.once_in(3)) {
        disk.create_dir(&path).ok()?;
    }
    disk.sync_dir(path.parent()?).ok()
}

fn shorten_segment(disk: &SimStorage, partition: &Path) -> Option<()> {
    let mut segments = disk.list(partition).ok()?;
    segments.retain(|file| file.name.ends_with(".log") && 0 < file.len);
    segments.sort_by(|one, other| one.name.cmp(&other.name));
    let segment = segments.get(with_random(|random| random.index(segments.len().max(1))))?;
    let (file, len) =
        (disk.open(&segment.path).ok()?, with_random(|it| it.below(2)) * segment.len / 2);
    tracing::warn!(path = %segment.path.display(), len, "shortening a segment");
    file.set_len(len).and_then(|()| file.sync()).ok()
}

fn offload_segments(world: &World, id: NodeId) -> Option<()> {
    let (partition, disk, path) = kill_and_choose_replica(world, id, |replicas, _| replicas == 1)?;
    let mut files = disk.list(&path).ok()?;
    files.sort_by(|one, other| one.name.cmp(&other.name));
    // Skip a partition with `.swap` files, because Kafka would complete that compaction first.
    files.iter().all(|file| !file.name.ends_with(".swap")).then_some(())?;
    let mut bases = files.iter().filter_map(|file| file.name.strip_suffix(".log"));
    let (first, second) = (bases.next()?, Offset(bases.next()?.parse().ok()?));
    // The remaining files must be durable, as they are after a broker has shut down.
    files.iter().try_for_each(|file| disk.open(&file.path)?.sync()).ok()?;
    (second < world.with_state(|state| state.history.partition_mut(partition).committed_end()))
        .then_some(())?;
    tracing::warn!(path = %path.display(), %second, "offloading the first segment");
    world.with_state(|state| state.history.partition_mut(partition).offloaded = Some((id, second)));
    files
        .iter()
        .filter(|file| file.name.starts_with(first))
        .try_for_each(|it| disk.remove_file(&it.path))
        .ok()?;
    disk.sync_dir(&path).ok()
}
