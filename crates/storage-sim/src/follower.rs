//! Replicates partitions from one leader, as `partitions::fetcher` does over the network. Both sides are real
//! partitions; fetch sessions and quotas are not simulated.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::ReadBuffers;
use ottla_partitions::{Cut, Partition, Reach, ReadOutcome, ReadSpec, Reader, Seek, until_durable};
use ottla_replica::{EpochEnd, Fetched, FollowError, FromLeader, Position};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset};

use crate::disk::Disk;
use crate::invariants;
use crate::process::Broker;
use crate::scheduler::{millis_below, pause, random};
use crate::world::World;

/// How long a fetch waits for records.
const FETCH_WAIT: Duration = Duration::from_millis(250);

type Followed = (Arc<Partition<Disk>>, Position);

pub(crate) fn follow(world: &World, broker: &Broker, leader: NodeId) {
    let buffers = Arc::new(ReadBuffers::new(4));
    let appended = world.with(|state| state.host(leader).appended);
    while broker.process.is_serving() {
        let position =
            |partition: Arc<Partition<Disk>>| partition.position(leader).map(|at| (partition, at));
        let mut followed: Vec<_> =
            broker.replicas.partitions.all().into_iter().filter_map(position).collect();
        wait_until_durable(broker, &followed);
        followed.retain(|(partition, at)| partition.position(leader) == Some(*at));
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

/// A fetch offset implies that all earlier records are durable.
fn wait_until_durable(broker: &Broker, followed: &[Followed]) {
    let partitions: Vec<_> = followed.iter().map(|(partition, _)| partition.clone()).collect();
    let mut durable = pin!(until_durable(&partitions));
    while broker.process.is_serving()
        && broker.process.wait_for(Duration::from_secs(60), &mut durable).is_none()
    {}
}

/// One fetch request.
struct Fetch<'a> {
    world: &'a World,
    broker: &'a Broker,
    source: Arc<Broker>,
    buffers: &'a Arc<ReadBuffers>,
}

impl Fetch<'_> {
    /// Runs the fetch, and returns whether any log has changed.
    fn run(&self, followed: Vec<Followed>) -> bool {
        if followed.is_empty() {
            return false;
        }
        followed.iter().for_each(|(it, at)| {
            invariants::note_promise(self.world, self.broker, it, (at.leader_epoch, at.offset))
        });
        let responses: Vec<_> =
            followed.iter().map(|(partition, at)| self.read(partition, at)).collect();
        pause(millis_below(if random(|random| random.once_in(50)) { 200 } else { 1 }));
        if !self.source.process.is_alive() || !self.broker.process.is_serving() {
            return false;
        }
        let mut changed = false;
        for ((partition, sent), response) in followed.into_iter().zip(responses) {
            changed |= match response {
                Ok(read) => self.apply(&partition, &sent, &read),
                Err(ErrorCode::OffsetOutOfRange) => {
                    self.find_range(&partition, &sent)
                        .inspect(|cut| _ = self.cut(&partition, &sent, *cut));
                    false
                }
                Err(_) => false,
            };
        }
        changed
    }

    fn read(&self, partition: &Partition<Disk>, at: &Position) -> Result<ReadOutcome, ErrorCode> {
        let (own, replicas) = (&self.broker.replicas.node, &self.source.replicas);
        let leader =
            replicas.partitions.by_id(partition.id()).ok_or(ErrorCode::NotLeaderOrFollower)?;
        let broker_epoch = own.registration.epoch();
        let registered = replicas
            .node
            .image
            .load()
            .broker(own.id())
            .filter(|it| it.is_active())
            .map(|it| it.epoch);
        let eligible = registered.is_some() && registered == broker_epoch;
        let fetched = Fetched {
            node: own.id(),
            broker_epoch,
            offset: at.offset,
            log_start: at.log_start,
            eligible,
        };
        let spec = ReadSpec {
            offset: at.offset.to_wire(),
            max_bytes: 16 << 10,
            at_least_one: true,
            reach: Reach::End,
            current_leader_epoch: at.leader_epoch.to_wire(),
            last_fetched_epoch: LeaderEpoch::option_to_wire(at.last_epoch),
            reader: Reader::Replica(own.id(), Some((fetched, replicas.node.clock.now()))),
            avoids_disk: false,
        };
        let read = leader.read(&spec, self.buffers)?;
        if read.isr_changes {
            replicas.isr_changes.ask(&leader);
        }
        Ok(read)
    }

    fn apply(&self, partition: &Arc<Partition<Disk>>, sent: &Position, read: &ReadOutcome) -> bool {
        if let Some((epoch, Some(end))) = read.diverging {
            let to = epoch.map_or(Some(sent.log_start), |epoch| {
                partition.truncation_point(EpochEnd { epoch, end })
            });
            return to.is_some_and(|to| self.cut(partition, sent, Cut::To(to)));
        }
        let fetched = FromLeader {
            high_watermark: Some(read.high_watermark),
            log_start: Some(read.log_start),
            records: read.records.as_bytes().cloned().unwrap_or_default(),
        };
        let now = self.broker.replicas.node.clock.wall();
        match partition.append_from_leader(sent, fetched.clone(), now) {
            Err(FollowError::Begins(first)) => {
                self.cut(partition, sent, Cut::StartOver(first));
                partition
                    .append_from_leader(&Position { offset: first, ..*sent }, fetched, now)
                    .unwrap_or(false)
            }
            appended => appended.unwrap_or(false),
        }
    }

    fn find_range(&self, partition: &Partition<Disk>, sent: &Position) -> Option<Cut> {
        let leader = self.source.replicas.partitions.by_id(partition.id())?;
        let find = |seek| -> Option<Offset> {
            leader.seek(seek, Reach::End, sent.leader_epoch.to_wire()).ok()??.offset
        };
        let (end, start) = (find(Seek::Latest)?, find(Seek::Earliest)?);
        self.source.process.is_alive().then_some(match () {
            () if end < sent.offset => Cut::To(end),
            () if sent.offset < start => Cut::StartOver(start),
            () => Cut::RecountEpochs,
        })
    }

    fn cut(&self, partition: &Arc<Partition<Disk>>, sent: &Position, cut: Cut) -> bool {
        tracing::info!(partition = %partition.topic_partition(), from = %sent.offset, ?cut, "truncating");
        invariants::note_cut(self.world, self.broker, partition, cut);
        self.world.count("truncations", 1);
        self.broker.replicas.directories.cut(vec![(partition.clone(), *sent, cut)]).is_empty()
    }
}
