//! A coordinator on the broker that leads its partition: the real state machine and its driver, which store their
//! records in that partition. There is one coordinator each for groups, transactions and share state.

use std::collections::BTreeMap;

use ottla_coordinator::{Driver, Log, Machine, Output, Record, Writer, append_failure, replay};
use ottla_log::{Admission, AppendOrigin};
use ottla_metadata::{ImageDelta, PartitionState};
use ottla_record::Compression;
use ottla_types::{AppendFailure, LeaderEpoch, MonoTime, NodeId, Now, Offset};

use super::replica::{NewBatch, Replica};
use super::{Message, Out, Terms, place};
use crate::event::{BrokerEvent, Event, Partition};

/// The simulation's hooks for a coordinator state machine.
pub(super) trait Kind: Machine<Request: Clone> {
    /// The single-partition topic that stores its records.
    const TOPIC: &'static str;

    /// Creates a state machine that is not loaded yet.
    fn create(terms: Terms) -> Self;

    /// Converts a response into a message for the client and events for the invariants.
    fn answer(caller: &Caller<Self>, response: Self::Response) -> (Message, Vec<BrokerEvent>);

    /// Emits the events and broker work that a response triggers. The tuple holds the broker's index and the current
    /// time.
    fn observe_response(_: &Caller<Self>, _: &Self::Response, _: (usize, MonoTime), _: &mut Out) {}

    /// The event for an appended record, if any.
    fn observe_record(_: &Record) -> Option<Event> {
        None
    }
}

/// A request that waits for its response.
pub(super) struct Caller<M: Machine> {
    pub(super) from: usize,
    pub(super) number: u64,
    pub(super) request: M::Request,
    /// The coordinator's leader epoch.
    pub(super) epoch: LeaderEpoch,
}

/// The coordinator for one partition of a coordinator topic.
pub(super) struct Coordinator<M: Kind> {
    pub(super) driver: Driver<M, Caller<M>>,
    pub(super) partition: Partition,
    /// Whether the last request may begin a transaction.
    admission: Admission,
    armed: Option<MonoTime>,
}

impl<M: Kind> Coordinator<M> {
    fn load(partition: Partition, epoch: LeaderEpoch, replica: &mut Replica, terms: Terms) -> Self {
        let mut machine = M::create(terms);
        let (mut next, end) = (replica.log().log_start_offset(), replica.log().end_offset());
        while next < end {
            let bytes =
                replica.log_mut().read_bytes(next, 1 << 20, end).expect("the disk can be read");
            next = replay(&mut machine, next, bytes).expect("the log holds valid batches");
        }
        let mut driver = Driver::new(M::create(terms), epoch);
        driver.replayed(machine, end);
        Self { driver, partition, admission: Admission::default(), armed: None }
    }

    /// Loads or unloads the coordinator as new metadata requires; returns true if `slot` was replaced or cleared.
    pub(super) fn follow(
        slot: &mut Option<Self>,
        (node, terms): (NodeId, Terms),
        delta: &ImageDelta,
        replicas: &mut BTreeMap<Partition, Replica>,
        now: Now,
        out: &mut Out,
    ) -> bool {
        let mut anew = false;
        for changed in delta.partitions.iter().filter(|changed| &*changed.topic.name == M::TOPIC) {
            let partition = Partition(changed.topic.id, changed.partition);
            let leads = |state: &&PartitionState| state.leader == Some(node);
            let state = changed.state.new.as_deref().filter(leads);
            let epoch = state.map(|state| state.leader_epoch);
            let known = slot.as_mut().zip(epoch);
            if known.is_some_and(|(known, epoch)| known.driver.leads_in(epoch)) {
                continue;
            }
            if let Some(mut lost) = slot.take() {
                lost.driver.close(now);
                lost.drive(place(node), replicas, now, out);
            }
            let replica = epoch.zip(replicas.get_mut(&partition));
            *slot = replica.map(|(epoch, replica)| Self::load(partition, epoch, replica, terms));
            anew = true;
        }
        anew
    }

    pub(super) fn ask(&mut self, from: usize, number: u64, request: M::Request, now: Now) {
        self.ask_admitted(from, number, request, Admission::default(), now);
    }

    /// Like [`Self::ask`], for a request that may begin a transaction.
    pub(super) fn ask_admitted(
        &mut self,
        from: usize,
        number: u64,
        request: M::Request,
        admission: Admission,
        now: Now,
    ) {
        let epoch = self.driver.epoch();
        let caller = Caller { from, number, request: request.clone(), epoch };
        self.admission = admission;
        self.driver.handle(now, request, caller);
    }

    /// Handles the state machine's deadline and executes its outputs. Returns its effects, and its next deadline if
    /// that has changed.
    pub(super) fn drive(
        &mut self,
        at: usize,
        replicas: &mut BTreeMap<Partition, Replica>,
        now: Now,
        out: &mut Out,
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
                    M::observe_response(&caller, &response, (at, now.mono), log.out);
                    let (message, broker_events) = M::answer(&caller, response);
                    log.replica.broker_events.extend(broker_events);
                    log.out.send(at, caller.from, message);
                }
                Output::Effect(effect) => effects.push(effect),
            }
        }
        let next = self.driver.poll_timeout();
        let news = next.filter(|_| next != self.armed);
        self.armed = next;
        (effects, news)
    }
}

/// The log of the coordinator's partition.
struct ReplicaLog<'a> {
    replica: &'a mut Replica,
    admission: Admission,
    observe_record: fn(&Record) -> Option<Event>,
    out: &'a mut Out,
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
