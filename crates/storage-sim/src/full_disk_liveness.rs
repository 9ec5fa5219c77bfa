//! Liveness checks: a broker with a full disk must promptly free what space it can, and hand over leadership.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ottla_log::storage::SimStorage;
use ottla_log::{Shortage, Storage};
use ottla_types::TopicPartition;

use crate::process::Broker;
use crate::scheduler::now;
use crate::world::{Stage, World};

/// Number of consecutive checks, one per second, after which a pending action is overdue.
const MAX_CHECKS: u32 = 6;

pub(crate) fn run_full_disk_checker(world: &World) {
    let mut ages: BTreeMap<String, u32> = BTreeMap::new();
    while world.sleep_in_stage(Stage::Faults, Duration::from_secs(1)) {
        let brokers = world.broker_ids().into_iter().filter_map(|id| world.broker(id));
        let pending_actions = brokers.flat_map(|broker| pending_actions(world, &broker));
        ages = pending_actions
            .map(|action| (ages.get(&action).map_or(1, |age| age + 1), action))
            .map(|(age, action)| (action, age))
            .collect();
        if let Some((action, _)) = ages.iter().find(|(_, age)| MAX_CHECKS < **age) {
            world.report_violation(format_args!("after {MAX_CHECKS} s with a full disk, {action}"));
        }
    }
}

/// The index, path and disk of each log directory that is marked as full or has less than 1/16 of its space free.
/// Returns `None` if the broker is inactive or isolated, or may have I/O errors or no file descriptors.
fn full_disks(world: &World, broker: &Broker) -> Option<Vec<(usize, String, SimStorage)>> {
    let is_active = broker.replicas.node.image.load().is_active(broker.id())
        && world.image().is_active(broker.id());
    let shortages = broker.replicas.directories.shortages();
    world.with_state(|state| {
        let host = state.host(broker.id());
        let volumes = host.volumes.iter().enumerate();
        let full = volumes.filter(|(_, it)| {
            shortages.contains(&(&it.path, Shortage::Space))
                || it.capacity < it.storage.used() + world.plan.disk_bytes / 16
        });
        let full =
            full.map(|(dir_index, it)| (dir_index, it.path.clone(), it.storage.clone())).collect();
        (is_active && !host.isolated && !host.is_unreliable()).then_some(full)
    })
}

fn pending_actions(world: &World, broker: &Broker) -> Vec<String> {
    let (id, node, mut pending_actions) = (broker.id(), &broker.replicas.node, Vec::new());
    let Some(_request) = broker.process.begin_request() else { return pending_actions };
    // Pending actions are tracked by their text, so including the broker epoch resets their age after a restart.
    let broker_label = format!("broker {id} (epoch {})", node.registration.raw_epoch());
    for (dir_index, path, disk) in full_disks(world, broker).unwrap_or_default() {
        world.count_event("seconds with a full disk", 1);
        let image = node.image.load_full();
        for entry in disk.list(Path::new(&path)).unwrap_or_default() {
            let is_deleted = |name: TopicPartition| {
                let text = disk.read_small(&entry.path.join("partition.metadata")).ok().flatten();
                let id = image.topic(&name.topic).map(|topic| topic.id.to_string());
                // Ignore a directory without records, which a failed partition creation may leave behind.
                let mut files = disk.list(&entry.path).unwrap_or_default().into_iter();
                files.any(|file| file.name.ends_with(".log") && 0 < file.len)
                    && text.is_some_and(|text| id.is_none_or(|id| !text.ends_with(id.as_bytes())))
            };
            if entry.name.ends_with("-delete")
                || TopicPartition::parse(&entry.name).is_some_and(is_deleted)
            {
                pending_actions
                    .push(format!("{broker_label} has not removed {}", entry.path.display()));
            }
        }
        for partition in
            broker.replicas.partitions.all().iter().filter(|it| it.dir_index() == dir_index)
        {
            let name = partition.topic_partition();
            let expired = partition.with_log(|log| {
                let expired =
                    log.expired_segments(node.clock.wall(), partition.high_watermark()).ok()?;
                // A log's only segment is exempt, because deleting it requires creating a new one.
                expired
                    .first()
                    .map(|it| it.base_offset)
                    .filter(|_| 1 < log.segment_count() && !log.is_failed())
            });
            pending_actions.extend(
                expired
                    .flatten()
                    .map(|base| format!("{broker_label} has not deleted segment {base} of {name}")),
            );
            let (state, rejection) = world.with_state(|it| {
                (
                    it.partition(partition.id()),
                    it.history.partition_mut(partition.id()).last_rejection,
                )
            });
            let rejects =
                rejection.is_some_and(|(by, at)| by == id && now() < at + Duration::from_secs(5));
            let can_write = |other: &_| {
                world.broker(*other).is_some_and(|other| {
                    other.replicas.directories.shortages().is_empty()
                        && full_disks(world, &other).is_some_and(|it| it.is_empty())
                })
            };
            if state.is_some_and(|state| {
                rejects && state.leader == Some(id) && state.isr.iter().any(can_write)
            }) {
                pending_actions.push(format!(
                    "{broker_label} still leads {name}, although another replica can write"
                ));
            }
        }
    }
    pending_actions
}
