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
use ottla_metadata::controller::{RegisterBroker, Request};
use ottla_metadata::features::supported_features;
use ottla_metadata::{
    ClusterImage, Endpoint, ImageDelta, LeaderRecovery, PartitionState, SecurityProtocol,
};
use ottla_quorum::Now;
use ottla_replica::{Assignment, Durability, Replication, Settings};
use ottla_testkit::Random;
use ottla_txn::TxnShard;
use ottla_types::{
    BrokerEpoch, DirectoryId, IncarnationId, MonoTime, NodeId, Offset, ProducerId, TopicPartition,
    Uuid, WallTime,
};

use super::coordinator::Coordinator;
use super::follower::LeaderFetcher;
use super::groups::ImageTopics;
use super::heartbeats::Lease;
use super::replica::Replica;
use super::share::{SHARE_STATE_TOPIC, ShareBroker};
use super::transactions::TxnRequests;
use super::txn_write::UnverifiedWrite;
use super::{ClusterSettings, Message, Step, StepOutput};
use crate::controller_machine::CLUSTER_ID;
use crate::controller_machine::SESSION_TIMEOUT;
use crate::event::{BrokerEvent, Event, Partition};

const DATA_DIR: &str = "data";
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(2_000);
/// A controller request is retried if it gets no response within this time.
pub(super) const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A broker's state that outlives restarts, and its process while it is running.
pub(crate) struct Broker {
    pub(super) node_index: usize,
    pub(super) node: NodeId,
    disk: SimStorage,
    /// Incremented at each start and stop, so that steps for an earlier process are dropped.
    pub(super) generation: u64,
    /// The id of the last request sent to another broker. It survives restarts, so ids are never reused.
    pub(super) last_request_id: u64,
    pub(super) process: Option<Process>,
}

/// A running broker.
pub(crate) struct Process {
    pub(super) incarnation: IncarnationId,
    /// The broker epoch of the previous process, if it shut down cleanly.
    pub(super) previous_epoch: Option<BrokerEpoch>,
    pub(super) epoch: Option<BrokerEpoch>,
    pub(super) fenced: bool,
    /// When the last acknowledged heartbeat was sent.
    pub(super) last_heartbeat: MonoTime,
    pub(super) lease: Lease,
    /// The last metadata image that was published to this broker.
    pub(super) image: ClusterImage,
    directory: LogDirectory<SimStorage>,
    startup: StartupState,
    pub(super) replicas: BTreeMap<Partition, Replica>,
    pub(super) fetchers: BTreeMap<NodeId, LeaderFetcher>,
    /// Partitions that need an ISR change.
    pub(super) pending_isr_changes: BTreeSet<Partition>,
    /// The id of the AlterPartition request in flight.
    pub(super) isr_request_in_flight: Option<u64>,
    pub(super) last_isr_request_id: u64,
    pub(super) delayed_fetches: Vec<super::leader::DelayedFetch>,
    pub(super) groups: Option<Coordinator<GroupShard>>,
    pub(super) transactions: Option<Coordinator<TxnShard>>,
    pub(super) shares: Option<ShareBroker>,
    pub(super) txn_requests: TxnRequests,
    /// The last producer id that the controller allocated to this broker.
    pub(super) producer_id: Option<ProducerId>,
    /// Transactional writes that wait for an AddPartitionsToTxn response, by request id.
    pub(super) unverified_writes: BTreeMap<u64, UnverifiedWrite>,
}

/// The clean-shutdown marker and checkpoints that the previous process left on disk.
struct StartupState {
    clean: bool,
    recovery_points: Offsets,
    log_starts: Offsets,
    high_watermarks: Offsets,
}

impl Broker {
    pub(super) fn new(node_index: usize, node: NodeId) -> Self {
        Self {
            node_index,
            node,
            disk: SimStorage::new(),
            generation: 0,
            last_request_id: 0,
            process: None,
        }
    }

    pub(super) fn start(&mut self, random: &mut Random, out: &mut StepOutput) {
        self.generation += 1;
        let directory = LogDirectory::open(Arc::new(self.disk.clone()), Path::new(DATA_DIR));
        let directory = directory.expect("the directory can be opened");
        let marker = directory.take_clean_shutdown_marker().expect("the disk can be read");
        let checkpoint =
            |kind| directory.read_checkpoint(kind).expect("the checkpoints are intact");
        let startup = StartupState {
            clean: marker.is_some(),
            recovery_points: checkpoint(Checkpoint::RecoveryPoints),
            log_starts: checkpoint(Checkpoint::LogStarts),
            high_watermarks: checkpoint(Checkpoint::HighWatermarks),
        };
        self.process = Some(Process {
            incarnation: IncarnationId(Uuid::from_parts(random.next_u64(), random.next_u64())),
            previous_epoch: marker.and_then(|marker| marker.broker_epoch),
            epoch: None,
            fenced: true,
            last_heartbeat: MonoTime::ZERO,
            lease: Lease::default(),
            image: ClusterImage::new(),
            directory,
            startup,
            replicas: BTreeMap::new(),
            fetchers: BTreeMap::new(),
            pending_isr_changes: BTreeSet::new(),
            isr_request_in_flight: None,
            last_isr_request_id: 0,
            delayed_fetches: Vec::new(),
            groups: None,
            transactions: None,
            shares: None,
            txn_requests: TxnRequests::default(),
            producer_id: None,
            unverified_writes: BTreeMap::new(),
        });
        out.schedule(
            Duration::ZERO,
            Step::Heartbeat { node_index: self.node_index, generation: self.generation },
        );
        out.schedule(
            HOUSEKEEPING_INTERVAL,
            Step::Housekeeping { node_index: self.node_index, generation: self.generation },
        );
    }

    /// Kills the process; `mode` determines how much unsynced data survives.
    pub(super) fn crash(&mut self, mode: CrashMode) {
        self.process = None;
        self.generation += 1;
        self.disk = self.disk.crash(mode);
    }

    /// Shuts down cleanly: syncs all logs, then writes the checkpoints and the clean-shutdown marker.
    pub(super) fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        self.generation += 1;
        if process.image.end() == Offset::ZERO {
            // Write no clean-shutdown marker: it could make the next start skip recovery, which has not run yet.
            return;
        }
        for replica in process.replicas.values_mut() {
            replica.close();
        }
        process.write_checkpoints();
        let marker = CleanShutdown { broker_epoch: process.epoch };
        process
            .directory
            .write_clean_shutdown_marker(marker)
            .expect("the simulated disk does not fail");
    }

    /// Describes the broker's state for the report of a failed run.
    pub(super) fn describe(&self) -> String {
        let Some(process) = &self.process else { return format!("broker {} is down", self.node) };
        let Process {
            epoch,
            fenced,
            isr_request_in_flight,
            pending_isr_changes,
            image,
            replicas,
            ..
        } = process;
        let logs = replicas.values().map(|replica| {
            let (role, end) = (replica.role().epoch(), replica.log().end_offset());
            format!("log end {end} in epoch {role}, ISR request {:?}", replica.isr_request())
        });
        let logs = logs.collect::<Vec<_>>().join(", ");
        let (node, metadata_offset) = (self.node, image.end());
        format!(
            "broker {node} (metadata offset {metadata_offset}, epoch {epoch:?}, fenced {fenced}, AlterPartition in flight \
             {isr_request_in_flight:?}, pending ISR changes {pending_isr_changes:?}): {logs}"
        )
    }

    /// Applies a new metadata image, like the real metadata publisher.
    pub(super) fn publish_metadata(
        &mut self,
        image: ClusterImage,
        now: Now,
        cluster_settings: ClusterSettings,
        out: &mut StepOutput,
    ) {
        let Self { node, process: Some(process), .. } = self else { return };
        let is_first_image = process.image.end() == Offset::ZERO;
        if is_first_image && !image.is_registered(*node, process.incarnation) {
            return;
        }
        if is_first_image {
            process.mark_stray_logs(*node, &image);
        }
        let delta = ImageDelta::between(&process.image, &image);
        let mut new_leaders = BTreeSet::new();
        for changed in &delta.partitions {
            let id = Partition(changed.topic.id, changed.partition);
            let name = TopicPartition::new(changed.topic.name.clone(), changed.partition);
            let new = changed.state.new.as_deref().filter(|new| new.replicas.contains(node));
            let Some(state) = new else {
                if process.delete_replica(id, &name) {
                    let (node, broker_event) = (node.0, BrokerEvent::Removed);
                    out.events.push(Event::Replica { node, partition: id, broker_event });
                }
                continue;
            };
            let replication = to_replication(state, *node);
            let is_open = process.replicas.contains_key(&id);
            if !is_open {
                let replica = process.open_replica(&name, id, &replication, cluster_settings, now);
                process.replicas.insert(id, replica);
            }
            let replica = process.replicas.get_mut(&id).expect("the replica was opened above");
            if replica.apply_metadata(&replication, now.mono) {
                process.pending_isr_changes.insert(id);
            }
            let remote_leader = replication.leader.filter(|leader| leader != node);
            let old = changed.state.old.as_ref().map(|old| old.leader_epoch);
            if !is_open || old != Some(replication.assignment.leader_epoch) {
                new_leaders.extend(process.follow(id, remote_leader));
            }
        }
        for (other, _) in delta.brokers.iter().filter(|(other, _)| !image.is_active(*other)) {
            process.replicas.values_mut().for_each(|replica| replica.handle_broker_gone(*other));
        }
        process.image = image.clone();
        self.update_coordinators(&delta, cluster_settings, now, out);
        self.apply_share_metadata(&delta, cluster_settings, now, out);
        let Self { node_index, generation, .. } = self;
        for leader in new_leaders {
            out.schedule(
                Duration::ZERO,
                Step::Fetch { node_index: *node_index, generation: *generation, leader },
            );
        }
        self.process_outputs(now, out);
    }

    /// Runs periodic housekeeping: checks for lagging followers, writes checkpoints and deletes expired segments.
    pub(super) fn run_housekeeping(&mut self, now: Now, random: &mut Random, out: &mut StepOutput) {
        let Some(process) = &mut self.process else { return };
        process.delete_expired(now.wall);
        for (id, replica) in &mut process.replicas {
            if replica.check_followers(now.mono) {
                process.pending_isr_changes.insert(*id);
            }
        }
        if random.once_in(4) {
            process.write_checkpoints();
        }
        out.schedule(
            HOUSEKEEPING_INTERVAL,
            Step::Housekeeping { node_index: self.node_index, generation: self.generation },
        );
        self.process_outputs(now, out);
    }

    /// Runs after every state change: starts syncs, sends AlterPartition, and completes delayed produces and fetches.
    pub(super) fn process_outputs(&mut self, now: Now, out: &mut StepOutput) {
        self.drive_coordinators(now, out);
        let Some(process) = &mut self.process else { return };
        let mut has_appended = false;
        for (id, replica) in &mut process.replicas {
            for waiting in replica.take_committed_produces() {
                let Settings { rules, durability, .. } = *replica.settings();
                let (batch, min_isr) = (waiting.batch, rules.min_isr);
                let synced = durability == Durability::Fsync;
                replica.broker_events.push(BrokerEvent::Acknowledged {
                    batch,
                    min_isr,
                    requires_sync: synced,
                });
                if let Some((to, request_id)) = waiting.reply_to {
                    out.send(
                        self.node_index,
                        to,
                        Message::WriteResponse { request_id, result: Ok(()) },
                    );
                }
            }
            for broker_event in replica.broker_events.drain(..) {
                has_appended |= matches!(broker_event, BrokerEvent::Appended(_));
                let (node, partition) = (self.node.0, *id);
                out.events.push(Event::Replica { node, partition, broker_event });
            }
            if replica.sync.is_none() && replica.log().flushed_to() < replica.log().end_offset() {
                replica.sync = replica.log_mut().prepare_flush();
                let step = Step::Synced {
                    node_index: self.node_index,
                    generation: self.generation,
                    partition: *id,
                };
                out.schedule_sync(self.node_index, step);
            }
        }
        self.send_alter_partition(out);
        if has_appended {
            self.complete_delayed_fetches(now, out);
        }
    }
}

impl Broker {
    /// Loads and unloads coordinators as new metadata requires.
    fn update_coordinators(
        &mut self,
        delta: &ImageDelta,
        cluster_settings: ClusterSettings,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Self { node, process: Some(process), .. } = self else { return };
        let Process { groups, transactions, txn_requests, replicas, image, .. } = process;
        Coordinator::apply_metadata(groups, (*node, cluster_settings), delta, replicas, now, out);
        if Coordinator::apply_metadata(
            transactions,
            (*node, cluster_settings),
            delta,
            replicas,
            now,
            out,
        ) {
            *txn_requests = TxnRequests::default();
        }
        if let Some(groups) = groups {
            let created = !delta.topics_created.is_empty();
            let names = delta.partitions.iter().map(|changed| changed.topic.name.as_str().into());
            let topics = Arc::new(ImageTopics(image.clone()));
            let names: Vec<_> = names.collect();
            groups.driver.deliver_event(|shard| shard.topics_changed(topics, &names, created));
        }
    }

    /// Handles the coordinators' deadlines and executes their outputs.
    fn drive_coordinators(&mut self, now: Now, out: &mut StepOutput) {
        // This runs first because it may send a request to the group coordinator.
        self.drive_share_groups(now, out);
        let Self { node_index, generation, process: Some(process), .. } = self else { return };
        let (node_index, generation) = (*node_index, *generation);
        let Process { groups, transactions, replicas, .. } = process;
        let wake = |due: Option<MonoTime>, out: &mut StepOutput| {
            if let Some(due) = due {
                out.schedule(
                    due.since(now.mono),
                    Step::PollCoordinators { node_index, generation },
                );
            }
        };
        if let Some(groups) = groups {
            let (_, due) = groups.drive(node_index, replicas, now, out);
            wake(due, out);
        }
        if let Some(transactions) = transactions {
            let (effects, due) = transactions.drive(node_index, replicas, now, out);
            wake(due, out);
            self.execute_txn_effects(effects, out);
        }
    }
}

impl Process {
    pub(super) fn registration_request(&self, node: NodeId) -> Request {
        let port = 9092 + u16::try_from(node.0).expect("node ids are small");
        let endpoint = Endpoint {
            name: "PLAINTEXT".to_owned(),
            host: "localhost".to_owned(),
            port,
            protocol: SecurityProtocol::Plaintext,
        };
        Request::RegisterBroker(RegisterBroker {
            node,
            cluster_id: CLUSTER_ID.to_owned(),
            incarnation: self.incarnation,
            listeners: vec![endpoint],
            features: supported_features(),
            rack: None,
            migrating_zk: false,
            log_dirs: vec![DirectoryId(Uuid::from_parts(u64::from(node.0) + 100, 1))],
            previous_epoch: self.previous_epoch,
            knows_clean_shutdown: true,
        })
    }

    fn open_replica(
        &self,
        name: &TopicPartition,
        id: Partition,
        replication: &Replication,
        cluster_settings: ClusterSettings,
        now: Now,
    ) -> Replica {
        let storage = Arc::clone(self.directory.storage());
        let config = Arc::new(LogConfig {
            // Share state needs larger segments, because one batch may hold the snapshots of many share-partitions.
            segment_bytes: if name.topic.as_str() == SHARE_STATE_TOPIC {
                128 << 10
            } else {
                16 << 10
            },
            index_interval_bytes: 512,
            retention: None,
            timestamp_before_max: Duration::MAX,
            timestamp_after_max: Duration::MAX,
            ..LogConfig::default()
        });
        let found = self.directory.partitions().expect("the disk can be read");
        let path = self.directory.partition_path(name);
        let checkpointed = |offsets: &Offsets| offsets.get(name).copied().unwrap_or_default();
        let log = if found.iter().any(|found| found.path == path) {
            let recover = |accept_corruption| {
                let info = OpenInfo {
                    partition: name.clone(),
                    topic_id: Some(id.0),
                    clean: self.startup.clean,
                    recovery_point: checkpointed(&self.startup.recovery_points),
                    log_start: checkpointed(&self.startup.log_starts),
                    config: Arc::clone(&config),
                    accept_damage: accept_corruption,
                    now: now.wall,
                };
                UnrecoveredLog::open(Arc::clone(&storage), path.clone(), info)
                    .and_then(UnrecoveredLog::recover)
            };
            // A power loss may leave holes before intact batches. Then accept the corruption, as an operator would.
            recover(false).or_else(|_| recover(true)).expect("a log survives a crash").0
        } else {
            let parent = self.directory.path();
            let (id, recover) = (Some(id.0), Offset::ZERO);
            PartitionLog::create(storage, parent, name.clone(), id, recover, config, now.wall)
                .expect("the simulated disk does not fail")
        };
        let checkpoint = checkpointed(&self.startup.high_watermarks);
        let ClusterSettings { rules, durability, .. } = cluster_settings;
        let settings = Settings { rules, durability, flush_messages: None };
        Replica::new(log, replication, settings, checkpoint, now.mono)
    }

    /// Marks logs as stray if their partitions were reassigned away while this broker was down. These logs are never
    /// recovered, so otherwise the next clean-shutdown marker would wrongly declare them clean.
    fn mark_stray_logs(&self, node: NodeId, image: &ClusterImage) {
        for found in self.directory.partitions().expect("the disk can be read") {
            let PartitionDirKind::Live(name) = &found.kind else { continue };
            let topic = image.topic(&name.topic);
            let state = topic.and_then(|topic| topic.partitions.get(&name.partition));
            if !state.is_some_and(|state| state.replicas.contains(&node)) {
                let unique = Uuid::from_parts(image.end().0, node.0.into());
                let result = self.directory.rename_to_stray(name, &found.path, unique);
                result.expect("the simulated disk does not fail");
            }
        }
    }

    /// Deletes a replica; returns whether it existed.
    fn delete_replica(&mut self, id: Partition, name: &TopicPartition) -> bool {
        let Some(replica) = self.replicas.remove(&id) else { return false };
        self.fetchers.values_mut().for_each(|fetcher| fetcher.core.stop_following(id));
        let unique = Uuid::from_parts(replica.log().end_offset().0, self.image.end().0);
        let path = replica.into_log().delete(unique).expect("the simulated disk does not fail");
        let removed = self.directory.storage().remove_dir_all(&path);
        removed.expect("the simulated disk does not fail");
        let StartupState { recovery_points, log_starts, high_watermarks, .. } = &mut self.startup;
        for offsets in [recovery_points, log_starts, high_watermarks] {
            offsets.remove(name);
        }
        self.write_recovery_points();
        true
    }

    /// Whether the broker's session may have expired, in which case its partitions may have new leaders.
    pub(super) fn is_session_expired(&self, now: MonoTime) -> bool {
        SESSION_TIMEOUT < now.since(self.last_heartbeat)
    }

    /// Deletes expired segments, after checkpointing the new log start offsets.
    fn delete_expired(&mut self, now: WallTime) {
        let expired = self.replicas.iter_mut();
        let expired = expired.filter_map(|(id, replica)| Some((*id, replica.find_expired(now)?)));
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
            // No logs are open yet, so this would overwrite the checkpoints with empty ones.
            return;
        }
        self.write_log_starts();
        self.write_checkpoint(Checkpoint::HighWatermarks, |replica| replica.high_watermark());
        self.write_recovery_points();
    }

    fn write_log_starts(&self) {
        self.write_checkpoint(Checkpoint::LogStarts, |replica| replica.log().log_start_offset());
    }

    pub(super) fn write_recovery_points(&self) {
        self.write_checkpoint(Checkpoint::RecoveryPoints, |replica| replica.recovery_point());
    }

    fn write_checkpoint(&self, kind: Checkpoint, value: impl Fn(&Replica) -> Offset) {
        let entry = |replica: &Replica| (replica.log().topic_partition().clone(), value(replica));
        let offsets: Offsets = self.replicas.values().map(entry).collect();
        let written = self.directory.write_checkpoint(kind, &offsets);
        written.expect("the simulated disk does not fail");
    }
}

fn to_replication(state: &PartitionState, node: NodeId) -> Replication {
    let assignment = Assignment {
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        replicas: state.replicas.clone(),
        isr: state.isr.clone(),
        recovering: state.recovery == LeaderRecovery::Recovering,
    };
    Replication { own: node, leader: state.leader, assignment }
}
