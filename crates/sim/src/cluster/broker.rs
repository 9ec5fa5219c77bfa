//! A simulated broker: a minimal driver around the real state machines, on a simulated disk. It registers, follows its
//! node's metadata, and leads and follows partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_group::GroupShard;
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{
    Checkpoint, CleanShutdown, LogConfig, LogDirectory, Offsets, OpenInfo, PartitionDirKind,
    PartitionLog, Storage, UnrecoveredLog,
};
use ottla_metadata::controller::{Heartbeat, RegisterBroker, Request, Response};
use ottla_metadata::features::supported_features;
use ottla_metadata::{
    ClusterImage, Endpoint, ImageDelta, LeaderRecovery, PartitionState, SecurityProtocol,
};
use ottla_quorum::Now;
use ottla_replica::{Assignment, Durability, Replication, Settings};
use ottla_testkit::Random;
use ottla_txn::TxnShard;
use ottla_types::{
    BrokerEpoch, DirectoryId, ErrorCode, IncarnationId, MonoTime, NodeId, Offset, ProducerId,
    TopicPartition, Uuid, WallTime,
};

use super::admission::Held;
use super::coordinator::Coordinator;
use super::follow::Source;
use super::groups::ImageTopics;
use super::replica::Replica;
use super::share::{SHARE_STATE, ShareBroker};
use super::transactions::Outgoing;
use super::{About, Ask, Message, Out, Step, Terms};
use crate::controlled::CLUSTER;
use crate::controlled::SESSION;
use crate::event::{BrokerEvent, Event, Partition};

const DATA: &str = "data";
const HEARTBEAT: Duration = Duration::from_millis(1_500);
const RETRY: Duration = Duration::from_millis(400);
const UPKEEP: Duration = Duration::from_millis(2_000);
/// A controller request is retried if it gets no response within this time.
pub(super) const PATIENCE: Duration = Duration::from_millis(1_500);

/// A broker, running or not.
pub(crate) struct Broker {
    pub(super) at: usize,
    pub(super) node: NodeId,
    disk: SimStorage,
    /// Incremented at each start and stop, so that steps for an earlier process are dropped.
    pub(super) life: u64,
    /// The id of the last request to another broker; not reset by a restart.
    pub(super) numbers: u64,
    pub(super) process: Option<Process>,
}

/// A running broker.
pub(crate) struct Process {
    pub(super) incarnation: IncarnationId,
    /// The broker epoch of the previous process, if it shut down cleanly.
    pub(super) previous: Option<BrokerEpoch>,
    pub(super) epoch: Option<BrokerEpoch>,
    pub(super) fenced: bool,
    /// When the last acknowledged heartbeat was sent.
    heard: MonoTime,
    /// The published metadata.
    pub(super) image: ClusterImage,
    directory: LogDirectory<SimStorage>,
    left: Left,
    pub(super) replicas: BTreeMap<Partition, Replica>,
    pub(super) sources: BTreeMap<NodeId, Source>,
    /// Partitions that need an ISR change. The next field is the id of the AlterPartition request in flight.
    pub(super) wants: BTreeSet<Partition>,
    pub(super) asking: Option<u64>,
    pub(super) asked: u64,
    pub(super) parked: Vec<super::lead::Parked>,
    pub(super) groups: Option<Coordinator<GroupShard>>,
    pub(super) transactions: Option<Coordinator<TxnShard>>,
    pub(super) shares: Option<ShareBroker>,
    /// The transaction coordinator's requests in flight.
    pub(super) outgoing: Outgoing,
    /// The last producer id that the controller allocated to this broker.
    pub(super) producer_id: Option<ProducerId>,
    /// Writes that wait for a transaction coordinator's response.
    pub(super) held: BTreeMap<u64, Held>,
}

/// The clean-shutdown marker and checkpoints that the previous process left on disk.
struct Left {
    clean: bool,
    recovery_points: Offsets,
    log_starts: Offsets,
    high_watermarks: Offsets,
}

impl Broker {
    pub(super) fn new(at: usize, node: NodeId) -> Self {
        Self { at, node, disk: SimStorage::new(), life: 0, numbers: 0, process: None }
    }

    pub(super) fn start(&mut self, random: &mut Random, out: &mut Out) {
        self.life += 1;
        let directory = LogDirectory::open(Arc::new(self.disk.clone()), Path::new(DATA));
        let directory = directory.expect("the directory can be opened");
        let mark = directory.take_clean_mark().expect("the disk can be read");
        let checkpoint =
            |which| directory.read_checkpoint(which).expect("the checkpoints are intact");
        let left = Left {
            clean: mark.is_some(),
            recovery_points: checkpoint(Checkpoint::RecoveryPoints),
            log_starts: checkpoint(Checkpoint::LogStarts),
            high_watermarks: checkpoint(Checkpoint::HighWatermarks),
        };
        self.process = Some(Process {
            incarnation: IncarnationId(Uuid::from_parts(random.bits(), random.bits())),
            previous: mark.and_then(|mark| mark.broker_epoch),
            epoch: None,
            fenced: true,
            heard: MonoTime::ZERO,
            image: ClusterImage::new(),
            directory,
            left,
            replicas: BTreeMap::new(),
            sources: BTreeMap::new(),
            wants: BTreeSet::new(),
            asking: None,
            asked: 0,
            parked: Vec::new(),
            groups: None,
            transactions: None,
            shares: None,
            outgoing: Outgoing::default(),
            producer_id: None,
            held: BTreeMap::new(),
        });
        out.step(Duration::ZERO, Step::Beat { at: self.at, life: self.life });
        out.step(UPKEEP, Step::Upkeep { at: self.at, life: self.life });
    }

    /// Kills the process; `mode` determines how much unsynced data survives.
    pub(super) fn crash(&mut self, mode: CrashMode) {
        self.process = None;
        self.life += 1;
        self.disk = self.disk.crash(mode);
    }

    /// Shuts down cleanly: syncs all logs, then writes the checkpoints and the clean-shutdown marker.
    pub(super) fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        self.life += 1;
        if process.image.end() == Offset::ZERO {
            // No logs were opened, so those that needed recovery still need it.
            return;
        }
        for replica in process.replicas.values_mut() {
            replica.close();
        }
        process.write_checkpoints();
        let mark = CleanShutdown { broker_epoch: process.epoch };
        process.directory.write_clean_mark(mark).expect("the simulated disk does not fail");
    }

    /// Describes the broker's state for the report of a failed run.
    pub(super) fn describe(&self) -> String {
        let Some(process) = &self.process else { return format!("broker {} is down", self.node) };
        let Process { epoch, fenced, asking, wants, image, replicas, .. } = process;
        let logs = replicas.values().map(|replica| {
            let (role, end) = (replica.role().epoch(), replica.log().end_offset());
            format!("{end}@{role} {:?}", replica.isr_request())
        });
        let logs = logs.collect::<Vec<_>>().join(", ");
        let (node, at) = (self.node, image.end());
        format!(
            "broker {node} (metadata offset {at}, epoch {epoch:?}, fenced {fenced}, AlterPartition in flight \
             {asking:?}, pending ISR changes {wants:?}): {logs}"
        )
    }

    /// Sends a registration request or a heartbeat to the controller.
    pub(super) fn beat(&mut self, now: MonoTime, out: &mut Out) {
        let Some(process) = &self.process else { return };
        let request = match process.epoch {
            None => process.registration(self.node),
            Some(epoch) => Request::Heartbeat(Heartbeat {
                node: self.node,
                epoch,
                metadata_offset: Some(process.image.end()),
                want_fence: false,
                want_shut_down: false,
                offline_dirs: Vec::new(),
                cordoned_dirs: None,
            }),
        };
        out.ask(Ask { from: self.at, life: self.life, about: About::Lifecycle(now), request });
        let pause = if process.fenced { RETRY } else { HEARTBEAT };
        out.step(pause, Step::Beat { at: self.at, life: self.life });
    }

    /// Handles the controller's response to [`Self::beat`].
    pub(super) fn beaten(&mut self, response: &Response, asked: MonoTime, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        match response {
            Response::BrokerRegistered(epoch) if process.epoch.is_none() => {
                process.epoch = Some(*epoch);
                out.line(self.at, format!("is registered with broker epoch {epoch}"));
            }
            Response::Heartbeat(reply) => {
                process.fenced = reply.fenced;
                process.heard = process.heard.max(asked);
            }
            Response::Refused(error)
                if matches!(
                    error.code,
                    ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered
                ) =>
            {
                process.epoch = None;
            }
            _ => {}
        }
    }

    /// Applies a new metadata image, like the real metadata publisher.
    pub(super) fn publish(&mut self, image: ClusterImage, now: Now, terms: Terms, out: &mut Out) {
        let Self { node, process: Some(process), .. } = self else { return };
        let first = process.image.end() == Offset::ZERO;
        if first && !image.is_registered(*node, process.incarnation) {
            return;
        }
        if first {
            process.set_strays(*node, &image);
        }
        let delta = ImageDelta::between(&process.image, &image);
        let mut sources = BTreeSet::new();
        for changed in &delta.partitions {
            let id = Partition(changed.topic.id, changed.partition);
            let name = TopicPartition::new(changed.topic.name.clone(), changed.partition);
            let new = changed.state.new.as_deref().filter(|new| new.replicas.contains(node));
            let Some(state) = new else {
                if process.delete(id, &name) {
                    let (node, broker_event) = (node.0, BrokerEvent::Removed);
                    out.events.push(Event::Replica { node, partition: id, broker_event });
                }
                continue;
            };
            let replication = replication(state, *node);
            let known = process.replicas.contains_key(&id);
            if !known {
                let replica = process.open(&name, id, &replication, terms, now);
                process.replicas.insert(id, replica);
            }
            let replica = process.replicas.get_mut(&id).expect("the replica was opened above");
            if replica.follow_metadata(&replication, now.mono) {
                process.wants.insert(id);
            }
            let elsewhere = replication.leader.filter(|leader| leader != node);
            let old = changed.state.old.as_ref().map(|old| old.leader_epoch);
            if !known || old != Some(replication.assignment.leader_epoch) {
                sources.extend(process.follow(id, elsewhere));
            }
        }
        for (other, _) in delta.brokers.iter().filter(|(other, _)| !image.is_active(*other)) {
            process.replicas.values_mut().for_each(|replica| replica.broker_left(*other));
        }
        process.image = image.clone();
        self.coordinate(&delta, terms, now, out);
        self.apply_share_metadata(&delta, terms, now, out);
        let Self { at, life, .. } = self;
        for leader in sources {
            out.step(Duration::ZERO, Step::Fetch { at: *at, life: *life, leader });
        }
        self.after(now, out);
    }

    /// Runs periodic housekeeping: checks for lagging followers, writes checkpoints and deletes expired segments.
    pub(super) fn upkeep(&mut self, now: Now, random: &mut Random, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        process.delete_expired(now.wall);
        for (id, replica) in &mut process.replicas {
            if replica.check_followers(now.mono) {
                process.wants.insert(*id);
            }
        }
        if random.once_in(4) {
            process.write_checkpoints();
        }
        out.step(UPKEEP, Step::Upkeep { at: self.at, life: self.life });
        self.after(now, out);
    }

    /// Does the work that follows any state change: syncs, produce responses, AlterPartition requests and responses to
    /// delayed fetches.
    pub(super) fn after(&mut self, now: Now, out: &mut Out) {
        self.drive_coordinators(now, out);
        let Some(process) = &mut self.process else { return };
        let mut grown = false;
        for (id, replica) in &mut process.replicas {
            for waiting in replica.answered() {
                let Settings { rules, durability, .. } = *replica.settings();
                let (batch, copies) = (waiting.batch, rules.min_isr);
                let synced = durability == Durability::Fsync;
                replica.broker_events.push(BrokerEvent::Acknowledged { batch, copies, synced });
                if let Some((to, number)) = waiting.reply {
                    out.send(self.at, to, Message::Written { number, result: Ok(()) });
                }
            }
            for broker_event in replica.broker_events.drain(..) {
                grown |= matches!(broker_event, BrokerEvent::Appended(_));
                let (node, partition) = (self.node.0, *id);
                out.events.push(Event::Replica { node, partition, broker_event });
            }
            if replica.sync.is_none() && replica.log().flushed_to() < replica.log().end_offset() {
                replica.sync = replica.log_mut().prepare_flush();
                let step = Step::Synced { at: self.at, life: self.life, partition: *id };
                out.sync(self.at, step);
            }
        }
        self.ask_for_isr(out);
        if grown {
            self.answer_parked(now, out);
        }
    }
}

impl Broker {
    /// Loads and unloads coordinators as new metadata requires.
    fn coordinate(&mut self, delta: &ImageDelta, terms: Terms, now: Now, out: &mut Out) {
        let Self { node, process: Some(process), .. } = self else { return };
        let Process { groups, transactions, outgoing, replicas, image, .. } = process;
        Coordinator::follow(groups, (*node, terms), delta, replicas, now, out);
        if Coordinator::follow(transactions, (*node, terms), delta, replicas, now, out) {
            *outgoing = Outgoing::default();
        }
        if let Some(groups) = groups {
            let created = !delta.topics_created.is_empty();
            let names = delta.partitions.iter().map(|changed| changed.topic.name.as_str().into());
            let topics = Arc::new(ImageTopics(image.clone()));
            let names: Vec<_> = names.collect();
            groups.driver.tell(|shard| shard.topics_changed(topics, &names, created));
        }
    }

    /// Handles the coordinators' deadlines and executes their outputs.
    fn drive_coordinators(&mut self, now: Now, out: &mut Out) {
        // This runs first because it may send a request to the group coordinator.
        self.drive_shares(now, out);
        let Self { at, life, process: Some(process), .. } = self else { return };
        let (at, life) = (*at, *life);
        let Process { groups, transactions, replicas, .. } = process;
        let wake = |due: Option<MonoTime>, out: &mut Out| {
            if let Some(due) = due {
                out.step(due.since(now.mono), Step::Coordinators { at, life });
            }
        };
        if let Some(groups) = groups {
            let (_, due) = groups.drive(at, replicas, now, out);
            wake(due, out);
        }
        if let Some(transactions) = transactions {
            let (effects, due) = transactions.drive(at, replicas, now, out);
            wake(due, out);
            self.carry_out(effects, out);
        }
    }
}

impl Process {
    fn registration(&self, node: NodeId) -> Request {
        let port = 9092 + u16::try_from(node.0).expect("node ids are small");
        let endpoint = Endpoint {
            name: "PLAINTEXT".to_owned(),
            host: "localhost".to_owned(),
            port,
            protocol: SecurityProtocol::Plaintext,
        };
        Request::RegisterBroker(RegisterBroker {
            node,
            cluster_id: CLUSTER.to_owned(),
            incarnation: self.incarnation,
            listeners: vec![endpoint],
            features: supported_features(),
            rack: None,
            migrating_zk: false,
            log_dirs: vec![DirectoryId(Uuid::from_parts(u64::from(node.0) + 100, 1))],
            previous_epoch: self.previous,
            knows_clean_shutdown: true,
        })
    }

    fn open(
        &self,
        name: &TopicPartition,
        id: Partition,
        replication: &Replication,
        terms: Terms,
        now: Now,
    ) -> Replica {
        let storage = Arc::clone(self.directory.storage());
        let config = Arc::new(LogConfig {
            // The share coordinator writes the snapshots of many share-partitions in one batch.
            segment_bytes: if name.topic.as_str() == SHARE_STATE { 128 << 10 } else { 16 << 10 },
            index_interval_bytes: 512,
            retention: None,
            timestamp_before_max: Duration::MAX,
            timestamp_after_max: Duration::MAX,
            ..LogConfig::default()
        });
        let found = self.directory.partitions().expect("the disk can be read");
        let path = self.directory.partition_path(name);
        let known = |offsets: &Offsets| offsets.get(name).copied().unwrap_or_default();
        let log = if found.iter().any(|found| found.path == path) {
            let start = |accept_damage| {
                let info = OpenInfo {
                    partition: name.clone(),
                    topic_id: Some(id.0),
                    clean: self.left.clean,
                    recovery_point: known(&self.left.recovery_points),
                    log_start: known(&self.left.log_starts),
                    config: Arc::clone(&config),
                    accept_damage,
                    now: now.wall,
                };
                UnrecoveredLog::open(Arc::clone(&storage), path.clone(), info)
                    .and_then(UnrecoveredLog::recover)
            };
            // A power loss may leave holes before intact batches; an operator must then accept the corruption.
            start(false).or_else(|_| start(true)).expect("a log survives a crash").0
        } else {
            let parent = self.directory.path();
            let (id, start) = (Some(id.0), Offset::ZERO);
            PartitionLog::create(storage, parent, name.clone(), id, start, config, now.wall)
                .expect("the simulated disk does not fail")
        };
        let checkpoint = known(&self.left.high_watermarks);
        let Terms { rules, durability, .. } = terms;
        let settings = Settings { rules, durability, flush_messages: None };
        Replica::new(log, replication, settings, checkpoint, now.mono)
    }

    /// Marks as stray the logs of partitions that were reassigned away while this broker was down. Otherwise its next
    /// clean shutdown would declare them intact.
    fn set_strays(&self, node: NodeId, image: &ClusterImage) {
        for found in self.directory.partitions().expect("the disk can be read") {
            let PartitionDirKind::Live(name) = &found.kind else { continue };
            let topic = image.topic(&name.topic);
            let state = topic.and_then(|topic| topic.partitions.get(&name.partition));
            if !state.is_some_and(|state| state.replicas.contains(&node)) {
                let unique = Uuid::from_parts(image.end().0, node.0.into());
                let set = self.directory.set_stray(name, &found.path, unique);
                set.expect("the simulated disk does not fail");
            }
        }
    }

    /// Deletes a replica; returns whether it existed.
    fn delete(&mut self, id: Partition, name: &TopicPartition) -> bool {
        let Some(replica) = self.replicas.remove(&id) else { return false };
        self.sources.values_mut().for_each(|source| source.core.leave(id));
        let unique = Uuid::from_parts(replica.log().end_offset().0, self.image.end().0);
        let path = replica.into_log().delete(unique).expect("the simulated disk does not fail");
        let removed = self.directory.storage().remove_dir_all(&path);
        removed.expect("the simulated disk does not fail");
        let Left { recovery_points, log_starts, high_watermarks, .. } = &mut self.left;
        for offsets in [recovery_points, log_starts, high_watermarks] {
            offsets.remove(name);
        }
        self.write_recovery_points();
        true
    }

    /// Whether the broker's session may have expired, so that the controller may have elected other leaders for its
    /// partitions.
    pub(super) fn is_out_of_touch(&self, now: MonoTime) -> bool {
        SESSION < now.since(self.heard)
    }

    /// Deletes expired segments, after checkpointing the new log start offsets.
    fn delete_expired(&mut self, now: WallTime) {
        let expired = self.replicas.iter_mut();
        let expired = expired.filter_map(|(id, replica)| Some((*id, replica.expire(now)?)));
        let expired: Vec<_> = expired.collect();
        if expired.is_empty() {
            return;
        }
        self.write_log_starts();
        for (id, expiry) in expired {
            self.replicas
                .get_mut(&id)
                .expect("the replica was listed above")
                .delete_expired(expiry);
        }
    }

    /// Checkpoints the recovery points, log start offsets and high watermarks.
    pub(super) fn write_checkpoints(&self) {
        if self.image.end() == Offset::ZERO {
            // No logs are open yet, so the checkpoints on disk are newer.
            return;
        }
        self.write_log_starts();
        self.write(Checkpoint::HighWatermarks, |replica| replica.high_watermark());
        self.write_recovery_points();
    }

    fn write_log_starts(&self) {
        self.write(Checkpoint::LogStarts, |replica| replica.log().log_start_offset());
    }

    pub(super) fn write_recovery_points(&self) {
        self.write(Checkpoint::RecoveryPoints, |replica| replica.recovery_point());
    }

    fn write(&self, which: Checkpoint, value: impl Fn(&Replica) -> Offset) {
        let named = |replica: &Replica| (replica.log().topic_partition().clone(), value(replica));
        let offsets: Offsets = self.replicas.values().map(named).collect();
        let written = self.directory.write_checkpoint(which, &offsets);
        written.expect("the simulated disk does not fail");
    }
}

fn replication(state: &PartitionState, node: NodeId) -> Replication {
    let assignment = Assignment {
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        replicas: state.replicas.clone(),
        isr: state.isr.clone(),
        recovering: state.recovery == LeaderRecovery::Recovering,
    };
    Replication { own: node, leader: state.leader, assignment }
}
