//! A coordinator on the broker that leads its partition: the real state machine and its driver, which store their
//! records in that partition. There is one coordinator each for groups, transactions and share state.

use std::collections::BTreeMap;

use ottla_coordinator::{Driver, Log, Machine, Output, Record, Writer, append_failure, replay};
use ottla_log::{Admission, AppendOrigin};
use ottla_metadata::{ImageDelta, PartitionState};
use ottla_record::Compression;
use ottla_types::{AppendFailure, LeaderEpoch, MonoTime, NodeId, Now, Offset};

use super::replica::{NewBatch, Replica};
use super::{ClusterSettings, Message, StepOutput, broker_index};
use crate::event::{BrokerEvent, Event, Partition};

/// The simulation's hooks for a coordinator state machine.
pub(super) trait SimCoordinator: Machine<Request: Clone> {
    /// The single-partition topic that stores its records.
    const TOPIC: &'static str;

    /// Creates a state machine that is not loaded yet.
    fn create(settings: ClusterSettings) -> Self;

    /// Converts a response into a message for the client and events for the invariants.
    fn to_message(caller: &Caller<Self>, response: Self::Response) -> (Message, Vec<BrokerEvent>);

    /// Emits the events and steps that a response triggers. The tuple is the broker's index and the current time.
    fn observe_response(
        _: &Caller<Self>,
        _: &Self::Response,
        _: (usize, MonoTime),
        _: &mut StepOutput,
    ) {
    }

    /// The event for an appended record, if any.
    fn observe_record(_: &Record) -> Option<Event> {
        None
    }
}

/// A request that waits for its response.
pub(super) struct Caller<M: Machine> {
    pub(super) from: usize,
    pub(super) request_id: u64,
    pub(super) request: M::Request,
    /// The coordinator's leader epoch.
    pub(super) epoch: LeaderEpoch,
}

/// The coordinator for one partition of a coordinator topic.
pub(super) struct Coordinator<M: SimCoordinator> {
    pub(super) driver: Driver<M, Caller<M>>,
    pub(super) partition: Partition,
    /// The verification guard, if any, that allows the last request's records to begin a transaction.
    admission: Admission,
    scheduled_deadline: Option<MonoTime>,
}

impl<M: SimCoordinator> Coordinator<M> {
    fn load(
        partition: Partition,
        epoch: LeaderEpoch,
        replica: &mut Replica,
        settings: ClusterSettings,
    ) -> Self {
        let mut machine = M::create(settings);
        let (mut next, end) = (replica.log().log_start_offset(), replica.log().end_offset());
        while next < end {
            let bytes =
                replica.log_mut().read_bytes(next, 1 << 20, end).expect("the disk can be read");
            next = replay(&mut machine, next, bytes).expect("the log holds valid batches");
        }
        let mut driver = Driver::new(M::create(settings), epoch);
        driver.on_replayed(machine, end);
        Self { driver, partition, admission: Admission::default(), scheduled_deadline: None }
    }

    /// Loads or unloads the coordinator as new metadata requires; returns true if `slot` was replaced or cleared.
    pub(super) fn apply_metadata(
        slot: &mut Option<Self>,
        (node, settings): (NodeId, ClusterSettings),
        delta: &ImageDelta,
        replicas: &mut BTreeMap<Partition, Replica>,
        now: Now,
        out: &mut StepOutput,
    ) -> bool {
        let mut has_changed = false;
        for changed in delta.partitions.iter().filter(|changed| &*changed.topic.name == M::TOPIC) {
            let partition = Partition(changed.topic.id, changed.partition);
            let is_leader = |state: &&PartitionState| state.leader == Some(node);
            let state = changed.state.new.as_deref().filter(is_leader);
            let epoch = state.map(|state| state.leader_epoch);
            let current = slot.as_mut().zip(epoch);
            if current.is_some_and(|(current, epoch)| current.driver.advance_leader_epoch(epoch)) {
                continue;
            }
            if let Some(mut unloaded) = slot.take() {
                unloaded.driver.close(now);
                unloaded.drive(broker_index(node), replicas, now, out);
            }
            let replica = epoch.zip(replicas.get_mut(&partition));
            *slot = replica.map(|(epoch, replica)| Self::load(partition, epoch, replica, settings));
            has_changed = true;
        }
        has_changed
    }

    pub(super) fn handle_request(
        &mut self,
        from: usize,
        request_id: u64,
        request: M::Request,
        now: Now,
    ) {
        self.handle_admitted_request(from, request_id, request, Admission::default(), now);
    }

    /// Handles a request. Its records may begin a transaction only if `admission` holds a valid verification guard.
    pub(super) fn handle_admitted_request(
        &mut self,
        from: usize,
        request_id: u64,
        request: M::Request,
        admission: Admission,
        now: Now,
    ) {
        let epoch = self.driver.epoch();
        let caller = Caller { from, request_id, request: request.clone(), epoch };
        self.admission = admission;
        self.driver.handle(now, request, caller);
    }

    /// Runs any due timeout and sends the responses. Returns the effects, and the next deadline if it has changed.
    pub(super) fn drive(
        &mut self,
        node_index: usize,
        replicas: &mut BTreeMap<Partition, Replica>,
        now: Now,
        out: &mut StepOutput,
    ) -> (Vec<M::Effect>, Option<MonoTime>) {
        let mut effects = Vec::new();
        let Some(replica) = replicas.get_mut(&self.partition) else { return (effects, None) };
        if self.driver.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.driver.handle_timeout(now);
        }
        let admission = std::mem::take(&mut self.admission);
        let mut log = ReplicaLog { replica, admission, observe_record: M::observe_record, out };
        while let Some(output) = self.driver.poll(now, &mut log) {
            match output {
                Output::Reply { caller, response } => {
                    M::observe_response(&caller, &response, (node_index, now.mono), log.out);
                    let (message, broker_events) = M::to_message(&caller, response);
                    log.replica.broker_events.extend(broker_events);
                    log.out.send(node_index, caller.from, message);
                }
                Output::Effect(effect) => effects.push(effect),
            }
        }
        let next = self.driver.poll_timeout();
        let new_deadline = next.filter(|_| next != self.scheduled_deadline);
        self.scheduled_deadline = next;
        (effects, new_deadline)
    }
}

/// The log of the coordinator's partition.
struct ReplicaLog<'a> {
    replica: &'a mut Replica,
    admission: Admission,
    observe_record: fn(&Record) -> Option<Event>,
    out: &'a mut StepOutput,
}

impl Log for ReplicaLog<'_> {
    fn append(
        &mut self,
        now: Now,
        writer: Writer,
        records: &[Record],
    ) -> Result<Offset, AppendFailure> {
        let bytes = writer.batch(records, Compression::None, now.wall.timestamp());
        let bytes = bytes.expect("the records fit in a batch");
        let origin = match writer {
            Writer::Marker(end) => AppendOrigin::Marker { bumps_epochs: end.bumps_epochs },
            Writer::Coordinator | Writer::Transaction(_) => AppendOrigin::Coordinator,
        };
        let batch = NewBatch { records: bytes, origin, admission: self.admission };
        let appended = self.replica.append(batch, true, now.wall).map_err(append_failure)?;
        self.out.events.extend(records.iter().filter_map(self.observe_record));
        Ok(Offset(appended.end))
    }

    fn high_watermark(&self) -> Offset {
        self.replica.high_watermark()
    }
}
