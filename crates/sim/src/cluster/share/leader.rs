//! The leader of one share-partition: the real [`SharePartition`], and the reads and writes of its state.
//!
//! It mirrors `share_partition.rs` and `task.rs` of `ottla_coordinator_service::share`: one write is in flight at a
//! time and is retried unchanged, and locks expire only between writes.

use std::ops::Range;

use ottla_share::{
    Ack, AcquireMode, AcquiredRange, Member, PersistedState, Revision, ShareError, ShareKey,
    SharePartition, StateEpoch, StateRequest, Update,
};
use ottla_types::{LeaderEpoch, MonoTime, Offset};

use super::Context;
use super::dead_letters::DeadLetterWrite;
use super::state_call::{BACKOFF_MAX, StateCall};
use crate::cluster::replica::{Replica, batch_ids};
use crate::group_event::{LeaderEvent, ShareEvent};

/// The maximum size of one read; small, so that reads often end before the requested range does.
const READ_BYTES: usize = 2_000;

/// Acknowledgements for one partition, in offset order.
pub(super) type Acks = Vec<(Range<Offset>, Ack)>;

pub(super) struct Leader {
    key: ShareKey,
    /// The leader epoch in which this leader was created.
    epoch: LeaderEpoch,
    phase: LeaderPhase,
}

enum LeaderPhase {
    Reading(StateCall),
    /// The state has no start offset, and the partition's leader does not know its high watermark yet.
    ChoosingStart {
        stored: PersistedState,
        retry_at: MonoTime,
    },
    WritingStart {
        stored: PersistedState,
        call: StateCall,
    },
    Active(Box<ActiveLeaderState>),
}

struct ActiveLeaderState {
    core: SharePartition,
    state_epoch: StateEpoch,
    write: Option<(Revision, StateCall)>,
    saved: Revision,
    /// Acknowledgements that wait for their revision to be stored, each with the id of its delayed response.
    unconfirmed: Vec<(Revision, u64, Acks)>,
    dead_letters: Option<DeadLetterWrite>,
    reported_start: Option<Offset>,
}

impl Leader {
    pub(super) fn new(key: ShareKey, epoch: LeaderEpoch, now: MonoTime) -> Self {
        let call = StateCall::new(key.clone(), StateRequest::Read(Some(epoch)), now);
        Self { key, epoch, phase: LeaderPhase::Reading(call) }
    }

    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether this leader may be dropped once its group has no session on this broker.
    pub(super) fn is_idle(&self) -> bool {
        match &self.phase {
            LeaderPhase::Reading(call) | LeaderPhase::WritingStart { call, .. } => {
                !call.is_in_flight()
            }
            LeaderPhase::ChoosingStart { .. } => true,
            LeaderPhase::Active(active) => active.core.is_idle(),
        }
    }

    /// Whether the delayed response with this id waits for a write.
    pub(super) fn is_delaying_response(&self, response: u64) -> bool {
        let LeaderPhase::Active(active) = &self.phase else { return false };
        active.unconfirmed.iter().any(|(_, id, _)| *id == response)
    }

    /// When [`Self::poll`] must be called next.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        match &self.phase {
            LeaderPhase::Reading(call) | LeaderPhase::WritingStart { call, .. } => {
                Some(call.deadline())
            }
            LeaderPhase::ChoosingStart { retry_at, .. } => Some(*retry_at),
            LeaderPhase::Active(active) => {
                let write = active.write.as_ref().map(|(_, call)| call.deadline());
                let dead_letters = active.dead_letters.as_ref().map(|write| write.deadline);
                write.or_else(|| active.core.poll_timeout()).into_iter().chain(dead_letters).min()
            }
        }
    }

    /// Expires locks, and sends the requests that are due.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        self.choose_start_offset(cx);
        let (now, rules) = (cx.now.mono, cx.settings.share);
        let active = match &mut self.phase {
            LeaderPhase::Reading(call) | LeaderPhase::WritingStart { call, .. } => {
                return call.poll(cx);
            }
            LeaderPhase::ChoosingStart { .. } => return,
            LeaderPhase::Active(active) => active,
        };
        if active.write.is_none() {
            active.core.handle_timeout(now, &rules);
            active.write = active.core.unsaved_update().map(|(revision, update)| {
                let request =
                    StateRequest::Write(Some(active.state_epoch), Some(self.epoch), update);
                (revision, StateCall::new(self.key.clone(), request, now))
            });
        }
        active.write.iter_mut().for_each(|(_, call)| call.poll(cx));
        if rules.dead_letters && active.dead_letters.as_ref().is_none_or(|it| it.deadline <= now) {
            let due = active.core.dead_letters(&rules);
            active.dead_letters = (!due.is_empty()).then(|| DeadLetterWrite::send(due, cx));
        }
        self.report_progress(cx);
    }

    /// Chooses the start offset according to `share.auto.offset.reset`, and stores it before the first delivery.
    fn choose_start_offset(&mut self, cx: &mut Context<'_>) {
        let (now, earliest) = (cx.now.mono, cx.settings.starts_at_earliest);
        let LeaderPhase::ChoosingStart { stored, retry_at } = &mut self.phase else { return };
        if now < *retry_at {
            return;
        }
        *retry_at = now.after(BACKOFF_MAX);
        let start = match cx.led_replica(&self.key) {
            Some(replica) if earliest => Some(replica.log().log_start_offset()),
            Some(replica) if replica.knows_high_watermark() => Some(replica.high_watermark()),
            _ => return,
        };
        stored.records.start = start;
        let update = Update { start, complete: Some(0), batches: Vec::new() };
        let request = StateRequest::Write(Some(stored.state_epoch), Some(self.epoch), update);
        let call = StateCall::new(self.key.clone(), request, now);
        self.phase = LeaderPhase::WritingStart { stored: std::mem::take(stored), call };
    }

    /// Handles a share coordinator response, unless it is for another leader. On error, the caller drops this leader.
    pub(super) fn handle_response(
        &mut self,
        request_id: u64,
        result: &Result<PersistedState, ShareError>,
        cx: &mut Context<'_>,
    ) -> Result<(), ShareError> {
        let now = cx.now.mono;
        let complete =
            |call: &mut StateCall| call.handle_response(request_id, result, now).transpose();
        let loaded = match &mut self.phase {
            LeaderPhase::Reading(call) => complete(call)?,
            LeaderPhase::ChoosingStart { .. } => None,
            LeaderPhase::WritingStart { stored, call } => {
                complete(call)?.map(|_| std::mem::take(stored))
            }
            LeaderPhase::Active(active) => {
                if let Some((revision, call)) = &mut active.write
                    && complete(call)?.is_some()
                {
                    active.core.mark_saved(*revision);
                    (active.saved, active.write) = (*revision, None);
                }
                None
            }
        };
        if let Some(stored) = loaded {
            self.phase = LeaderPhase::after_load(stored, now);
        }
        self.report_progress(cx);
        Ok(())
    }

    /// Archives the records of a successful dead-letter write, if this leader sent it.
    pub(super) fn complete_dead_letters(&mut self, request_id: u64, cx: &mut Context<'_>) {
        let LeaderPhase::Active(active) = &mut self.phase else { return };
        let Some(write) = active.dead_letters.take_if(|it| it.request_id == request_id) else {
            return;
        };
        for offsets in write.offsets {
            cx.emit(&self.key, ShareEvent::DeadLettered(offsets.clone()));
            active.core.archive(offsets);
        }
        self.report_progress(cx);
    }

    /// Acquires the next records for a member; there may be none.
    pub(super) fn acquire(
        &mut self,
        member: &Member,
        mode: AcquireMode,
        max_records: u32,
        cx: &mut Context<'_>,
    ) -> Vec<AcquiredRange> {
        let (now, rules) = (cx.now.mono, cx.settings.share);
        let (LeaderPhase::Active(active), Some(replica)) =
            (&mut self.phase, cx.led_replica(&self.key))
        else {
            return Vec::new();
        };
        let core = &mut active.core;
        if core.range_to_read(&rules, max_records).is_some() {
            core.advance_to_log_start(replica.log().log_start_offset());
        }
        let read = core.range_to_read(&rules, max_records).and_then(|range| {
            let end = end_of_readable_batches(replica, &range)?;
            Some(core.acquire(now, &rules, member, mode, range, end))
        });
        let acquired = read.unwrap_or_default();
        self.report_progress(cx);
        for AcquiredRange { offsets, deliveries: delivery_count } in acquired.iter().cloned() {
            self.emit(
                LeaderEvent::Acquired { member: member.clone(), offsets, delivery_count },
                cx,
            );
        }
        acquired
    }

    /// Applies all acknowledgements or none. The delayed response with the id `response` waits until they are stored.
    pub(super) fn acknowledge(
        &mut self,
        member: &Member,
        acks: &Acks,
        response: u64,
        cx: &mut Context<'_>,
    ) {
        let LeaderPhase::Active(active) = &mut self.phase else { return };
        let applied = active.core.acknowledge(cx.now.mono, &cx.settings.share, member, acks);
        let Ok(revision) = applied else { return };
        active.unconfirmed.push((revision, response, acks.clone()));
        for (offsets, ack) in acks.iter().cloned() {
            self.emit(LeaderEvent::Acknowledged { member: member.clone(), offsets, ack }, cx);
        }
        self.report_progress(cx);
    }

    /// Releases the records of a member whose session is closed.
    pub(super) fn release_all(&mut self, member: &Member, cx: &mut Context<'_>) {
        let LeaderPhase::Active(active) = &mut self.phase else { return };
        active.core.release_all(&cx.settings.share, member);
        self.emit(LeaderEvent::SessionClosed(member.clone()), cx);
        self.report_progress(cx);
    }

    /// Emits events for a changed start offset and for the acknowledgements that have now been stored.
    fn report_progress(&mut self, cx: &mut Context<'_>) {
        let LeaderPhase::Active(active) = &mut self.phase else { return };
        let mut emit = |event| cx.emit(&self.key, ShareEvent::Leader(self.epoch, event));
        let (start, saved) = (active.core.in_flight().start, active.saved);
        if active.reported_start.replace(start) != Some(start) {
            emit(LeaderEvent::StartOffset(start));
        }
        for (.., acks) in active.unconfirmed.extract_if(.., |(revision, ..)| *revision <= saved) {
            acks.into_iter()
                .for_each(|(offsets, ack)| emit(LeaderEvent::Confirmed { offsets, ack }));
        }
    }

    fn emit(&self, event: LeaderEvent, cx: &mut Context<'_>) {
        cx.emit(&self.key, ShareEvent::Leader(self.epoch, event));
    }
}

impl LeaderPhase {
    fn after_load(stored: PersistedState, now: MonoTime) -> Self {
        let Some(start) = stored.records.start else {
            return Self::ChoosingStart { stored, retry_at: now };
        };
        Self::Active(Box::new(ActiveLeaderState {
            core: SharePartition::new(start, &stored.records.batches),
            state_epoch: stored.state_epoch,
            write: None,
            saved: Revision::default(),
            unconfirmed: Vec::new(),
            dead_letters: None,
            reported_start: None,
        }))
    }
}

/// Reads the committed batches that overlap the range; returns their end offset, or `None` if there are none.
fn end_of_readable_batches(replica: &mut Replica, range: &Range<Offset>) -> Option<Offset> {
    let high_watermark = replica.high_watermark();
    if high_watermark <= range.start {
        return None;
    }
    let bytes = replica.log_mut().read_bytes(range.start, READ_BYTES, high_watermark);
    let batches = batch_ids(&bytes.expect("the disk can be read"));
    batches.iter().rfind(|batch| batch.base < range.end.0).map(|batch| Offset(batch.end))
}
