//! Replicates partitions from one leader, as `partitions::fetcher` does over the network. Both sides are real
//! partitions; fetch sessions and quotas are not simulated.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::ReadBuffers;
use ottla_partitions::{
    FetchIsolation, OffsetSpec, Partition, ReadOutcome, ReadSpec, ReaderKind, Truncation,
    wait_until_durable,
};
use ottla_replica::{EpochEnd, FollowError, FollowerFetch, LeaderFetchResponse, Position};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset};

use crate::disk::Disk;
use crate::invariants;
use crate::process::Broker;
use crate::scheduler::{random_millis_below, sleep, with_random};
use crate::world::World;

/// How long a fetch waits for records.
const FETCH_WAIT: Duration = Duration::from_millis(250);

type FollowedPartition = (Arc<Partition<Disk>>, Position);

pub(crate) fn run_follower(world: &World, broker: &Broker, leader: NodeId) {
    let buffers = Arc::new(ReadBuffers::new(4));
    let appended = world.with_state(|state| state.host(leader).appended);
    while broker.process.is_serving() {
        let position = |partition: Arc<Partition<Disk>>| {
            let (image, (topic, index)) = (broker.replicas.node.image.load_full(), partition.id());
            let state = image.topic_by_id(topic).and_then(|topic| topic.partitions.get(&index));
            let directories = &broker.replicas.directories;
            let is_paused = state.is_some_and(|it| directories.awaits_repair(partition.id(), it));
            partition.fetch_position(leader).filter(|_| !is_paused).map(|at| (partition, at))
        };
        let mut followed: Vec<_> =
            broker.replicas.partitions.all().into_iter().filter_map(position).collect();
        block_until_durable(broker, &followed);
        followed.retain(|(partition, at)| partition.fetch_position(leader) == Some(*at));
        let source =
            world.broker(leader).filter(|it| broker.process.is_serving() && it.is_connected(world));
        let fetch = source.filter(|_| broker.is_connected(world)).map(|source| Fetch {
            world,
            broker,
            source,
            buffers: &buffers,
        });
        if !fetch.is_some_and(|fetch| fetch.run(followed)) {
            appended.wait(FETCH_WAIT);
        }
    }
}

/// For each corrupt replica, asks its leader whether it serves the partition. Mirrors `send_leader_checks`.
pub(crate) fn run_leader_checks(world: &World, broker: &Broker) {
    let directories = &broker.replicas.directories;
    while broker.process.is_serving() {
        let checks =
            broker.process.wait_for(Duration::from_secs(60), directories.next_leader_checks());
        for check in checks.into_iter().flatten() {
            let source = world.broker(check.leader);
            let source = source.filter(|it| it.is_connected(world) && broker.is_connected(world));
            let leader = source.and_then(|source| source.replicas.partitions.by_id(check.id));
            let epoch = check.epoch.to_wire();
            let end = leader.and_then(|leader| leader.end_of_epoch(epoch, epoch).ok()?);
            directories.finish_leader_check(&check, end.map(|(_, end)| end));
        }
    }
}

/// Waits until the logs are durable, because the leader treats all records below a fetch offset as durable.
fn block_until_durable(broker: &Broker, followed: &[FollowedPartition]) {
    let partitions: Vec<_> = followed.iter().map(|(partition, _)| partition.clone()).collect();
    let mut durable = pin!(wait_until_durable(&partitions));
    while broker.process.is_serving()
        && broker.process.wait_for(Duration::from_secs(60), &mut durable).is_none()
    {}
}

struct Fetch<'a> {
    world: &'a World,
    broker: &'a Broker,
    source: Arc<Broker>,
    buffers: &'a Arc<ReadBuffers>,
}

impl Fetch<'_> {
    /// Runs the fetch, and returns whether any log has changed.
    fn run(&self, followed: Vec<FollowedPartition>) -> bool {
        if followed.is_empty() {
            return false;
        }
        followed.iter().for_each(|(it, at)| {
            invariants::check_fetch_offset(
                self.world,
                self.broker,
                it,
                (at.leader_epoch, at.offset),
            )
        });
        let responses: Vec<_> =
            followed.iter().map(|(partition, at)| self.read(partition, at)).collect();
        sleep(random_millis_below(if with_random(|random| random.once_in(50)) { 200 } else { 1 }));
        if !self.source.process.is_alive() || !self.broker.process.is_serving() {
            return false;
        }
        let mut changed = false;
        for ((partition, sent), response) in followed.into_iter().zip(responses) {
            changed |= match response {
                Ok(read) => self.apply(&partition, &sent, &read),
                Err(ErrorCode::OffsetOutOfRange) => {
                    self.truncation_for_out_of_range(&partition, &sent).inspect(|truncation| {
                        _ = self.truncate(&partition, &sent, truncation.clone())
                    });
                    false
                }
                Err(_) => false,
            };
        }
        changed
    }

    fn read(&self, partition: &Partition<Disk>, at: &Position) -> Result<ReadOutcome, ErrorCode> {
        let (local_node, replicas) = (&self.broker.replicas.node, &self.source.replicas);
        let leader =
            replicas.partitions.by_id(partition.id()).ok_or(ErrorCode::NotLeaderOrFollower)?;
        let broker_epoch = local_node.registration.epoch();
        let registered = replicas
            .node
            .image
            .load()
            .broker(local_node.id())
            .filter(|it| it.is_active())
            .map(|it| it.epoch);
        let eligible = registered.is_some() && registered == broker_epoch;
        let fetched = FollowerFetch {
            node: local_node.id(),
            broker_epoch,
            offset: at.offset,
            log_start: at.log_start,
            eligible,
        };
        let spec = ReadSpec {
            offset: at.offset.to_wire(),
            max_bytes: 16 << 10,
            at_least_one: true,
            isolation: FetchIsolation::LogEnd,
            current_leader_epoch: at.leader_epoch.to_wire(),
            last_fetched_epoch: LeaderEpoch::option_to_wire(at.last_epoch),
            reader: ReaderKind::Replica(
                local_node.id(),
                Some((fetched, replicas.node.clock.now())),
            ),
            avoids_disk: false,
        };
        let read = leader.read(&spec, self.buffers)?;
        if read.needs_isr_change {
            replicas.isr_changes.enqueue(&leader);
        }
        Ok(read)
    }

    fn apply(&self, partition: &Arc<Partition<Disk>>, sent: &Position, read: &ReadOutcome) -> bool {
        if let Some((epoch, Some(end))) = read.diverging {
            let to = epoch.map_or(Some(sent.log_start), |epoch| {
                partition.truncation_point(EpochEnd { epoch, end })
            });
            return to.is_some_and(|to| self.truncate(partition, sent, Truncation::To(to)));
        }
        let fetched = LeaderFetchResponse {
            high_watermark: Some(read.high_watermark),
            log_start: Some(read.log_start),
            records: read.records.as_bytes().cloned().unwrap_or_default(),
        };
        let now = self.broker.replicas.node.clock.wall();
        match partition.append_from_leader(sent, fetched.clone(), now) {
            Err(FollowError::Begins(first)) => {
                self.truncate(partition, sent, Truncation::FullyAndStartAt(first));
                partition
                    .append_from_leader(&Position { offset: first, ..*sent }, fetched, now)
                    .unwrap_or(false)
            }
            appended => appended.unwrap_or(false),
        }
    }

    fn truncation_for_out_of_range(
        &self,
        partition: &Partition<Disk>,
        sent: &Position,
    ) -> Option<Truncation> {
        let leader = self.source.replicas.partitions.by_id(partition.id())?;
        let find = |spec| -> Option<Offset> {
            leader
                .list_offset(spec, FetchIsolation::LogEnd, sent.leader_epoch.to_wire())
                .ok()??
                .offset
        };
        let (end, start) = (find(OffsetSpec::Latest)?, find(OffsetSpec::Earliest)?);
        self.source.process.is_alive().then_some(match () {
            () if end < sent.offset => Truncation::To(end),
            () if sent.offset < start => Truncation::FullyAndStartAt(start),
            () => Truncation::RebuildEpochs,
        })
    }

    fn truncate(
        &self,
        partition: &Arc<Partition<Disk>>,
        sent: &Position,
        truncation: Truncation,
    ) -> bool {
        tracing::info!(partition = %partition.topic_partition(), from = %sent.offset, cut = ?truncation, "truncating");
        invariants::record_truncation(self.world, self.broker, partition, &truncation);
        self.world.count_event("truncations", 1);
        self.broker
            .replicas
            .directories
            .truncate_logs(vec![(partition.clone(), *sent, truncation)])
            .is_empty()
    }
}
