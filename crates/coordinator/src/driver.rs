//! The loop that runs a state machine on its partition's log.

use std::collections::{BTreeMap, VecDeque};

use ottla_types::{AppendFailure, AppendId, ErrorCode, LeaderEpoch, MonoTime, Now, Offset, Token};

use crate::batch::{Record, Writer};
use crate::machine::{Machine, Phase, Step};

/// The partition's log.
pub trait Log {
    /// Appends one batch, as built by [`Writer::batch`]; returns the offset after it.
    ///
    /// # Errors
    /// Fails if the append is rejected; nothing is appended in that case.
    fn append(
        &mut self,
        now: Now,
        writer: Writer,
        records: &[Record],
    ) -> Result<Offset, AppendFailure>;

    /// The first uncommitted offset.
    fn high_watermark(&self) -> Offset;
}

/// Classifies the error code of a rejected append, as Kafka's coordinators do.
pub fn append_failure(code: ErrorCode) -> AppendFailure {
    use ErrorCode as E;
    match code {
        E::UnknownTopicOrPartition
        | E::NotEnoughReplicas
        | E::NotEnoughReplicasAfterAppend
        | E::RequestTimedOut => AppendFailure::Unavailable,
        E::NotLeaderOrFollower | E::KafkaStorageError => AppendFailure::NotLeader,
        E::MessageTooLarge | E::RecordListTooLarge | E::InvalidFetchSize => AppendFailure::TooLarge,
        E::InvalidProducerEpoch => AppendFailure::ProducerFenced,
        E::TransactionCoordinatorFenced => AppendFailure::CoordinatorFenced,
        E::InvalidTxnState => AppendFailure::NoTransaction,
        _ => AppendFailure::Other,
    }
}

/// An action that the driver's owner must perform.
#[derive(Debug)]
pub enum Output<M: Machine, C> {
    /// Respond to a request.
    Reply {
        /// The `caller` that was passed to [`Driver::handle`] with the request.
        caller: C,
        /// The response.
        response: M::Response,
    },
    /// A side effect requested by the state machine.
    Effect(M::Effect),
}

/// Runs a state machine on its partition. `C` identifies the caller that a response is routed to.
///
/// After each mutating call, call [`Driver::poll`] until it returns `None`.
#[derive(Debug)]
pub struct Driver<M: Machine, C> {
    machine: M,
    /// A loaded state machine and the end offset of its replay. It replaces `machine` only once that offset is
    /// committed, because uncommitted records may still be lost after a crash.
    replayed: Option<(M, Offset)>,
    epoch: LeaderEpoch,
    callers: BTreeMap<Token, C>,
    last_token: u64,
    /// End offsets of the uncommitted appends, in order.
    uncommitted: VecDeque<Offset>,
}

impl<M: Machine, C> Driver<M, C> {
    /// Creates a driver for a partition that this broker leads in `epoch`. The unloaded `machine` rejects requests
    /// until [`Self::on_replayed`] supplies a loaded state machine.
    pub fn new(machine: M, epoch: LeaderEpoch) -> Self {
        Self {
            machine,
            replayed: None,
            epoch,
            callers: BTreeMap::new(),
            last_token: 0,
            uncommitted: VecDeque::new(),
        }
    }

    /// The state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The state machine's phase.
    pub fn phase(&self) -> Phase {
        self.machine.phase()
    }

    /// The newest epoch in which this broker is known to lead the partition.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Records a later epoch in which this broker is the leader. Returns false if another broker may have been the
    /// leader in between.
    ///
    /// Metadata images may be skipped, so a leader that lost and regained the partition may see its epoch jump by two.
    /// The other leader's records are then in the log but not in the state machine.
    #[must_use]
    pub fn advance_leader_epoch(&mut self, epoch: LeaderEpoch) -> bool {
        let is_next = epoch <= self.epoch.next();
        self.epoch = epoch.max(self.epoch);
        is_next
    }

    /// Supplies a `machine` that has replayed the log up to `end`. It becomes active once that offset is committed.
    pub fn on_replayed(&mut self, machine: M, end: Offset) {
        if self.phase() == Phase::Loading {
            self.replayed = Some((machine, end));
        }
    }

    /// Handles a request.
    pub fn handle(&mut self, now: Now, request: M::Request, caller: C) {
        self.last_token += 1;
        let token = Token(self.last_token);
        self.callers.insert(token, caller);
        self.machine.handle(now, request, token);
    }

    /// Call when the deadline from [`Self::poll_timeout`] is reached.
    pub fn handle_timeout(&mut self, now: Now) {
        self.machine.handle_timeout(now);
    }

    /// Delivers a non-request event to the state machine, unless it is closed.
    pub fn deliver_event(&mut self, event: impl FnOnce(&mut M)) {
        if self.phase() != Phase::Closed {
            event(&mut self.machine);
        }
    }

    /// Permanently closes the state machine, because another broker leads the partition or this broker is shutting
    /// down.
    pub fn close(&mut self, now: Now) {
        self.replayed = None;
        self.uncommitted.clear();
        self.machine.close(now);
    }

    /// Returns the next output, performing any pending appends first.
    ///
    /// # Panics
    /// If the state machine responds to a request twice.
    pub fn poll(&mut self, now: Now, log: &mut impl Log) -> Option<Output<M, C>> {
        loop {
            while let Some(step) = self.machine.poll() {
                match step {
                    Step::Reply { token, response } => {
                        let caller = self.callers.remove(&token);
                        let caller = caller.expect("a request must not get a second response");
                        return Some(Output::Reply { caller, response });
                    }
                    Step::Append { id, writer, records } => {
                        self.append(now, log, id, writer, &records);
                    }
                    Step::Effect(effect) => return Some(Output::Effect(effect)),
                }
            }
            // Check the high watermark now: an append that needs neither an fsync nor replication is committed
            // immediately.
            if !self.report_high_watermark(now, log) {
                return None;
            }
        }
    }

    fn append(
        &mut self,
        now: Now,
        log: &mut impl Log,
        id: AppendId,
        writer: Writer,
        records: &[Record],
    ) {
        match log.append(now, writer, records) {
            Ok(end) => {
                self.uncommitted.push_back(end);
                self.machine.appended(now, id, end);
            }
            Err(failure) => self.machine.append_failed(now, id, failure),
        }
    }

    /// If the high watermark has reached [`Self::next_uncommitted`], reports it to the state machine and returns true.
    fn report_high_watermark(&mut self, now: Now, log: &impl Log) -> bool {
        let Some(next) = self.next_uncommitted() else { return false };
        let high_watermark = log.high_watermark();
        if high_watermark < next {
            return false;
        }
        if let Some((machine, end)) = self.replayed.take() {
            let before = std::mem::replace(&mut self.machine, machine);
            self.machine.begin(before, now, end);
        }
        while self.uncommitted.pop_front_if(|end| *end <= high_watermark).is_some() {}
        self.machine.high_watermark(now, high_watermark);
        true
    }

    /// The next offset that the high watermark must reach; call [`Self::poll`] once it does.
    pub fn next_uncommitted(&self) -> Option<Offset> {
        let replayed = self.replayed.as_ref().map(|(_, end)| *end);
        replayed.or_else(|| self.uncommitted.front().copied())
    }

    /// Stops waiting for the high watermark because this broker cannot commit. Pending requests complete on the state
    /// machine's timeout or on [`Self::close`].
    pub fn give_up_commits(&mut self) {
        self.uncommitted.clear();
    }

    /// When [`Self::handle_timeout`] must be called next.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        self.machine.poll_timeout()
    }
}
