//! A share-partition on its leader: the in-flight records, and the members that have acquired them.
//!
//! | from | to | when |
//! |---|---|---|
//! | available | acquired | a member fetches it; a released record must be persisted as available first |
//! | acquired | acknowledged | the member accepts it |
//! | acquired | available | the member releases it or leaves, or the acquisition lock expires |
//! | acquired | archived | the member rejects it, or it is released at the delivery count limit |
//! | available | archived | it is not in the log, or its transaction was aborted |
//!
//! If the group has a dead-letter queue, an acquired record is "archiving" before it is archived. The start offset
//! cannot pass it until its dead letter is written.
//!
//! Changes take effect immediately and are never rolled back: the caller either resends
//! [`SharePartition::unsaved_update`] until the coordinator has stored it, or drops the share-partition. Locks are not
//! persisted, so a new leader redelivers acquired records.

use std::ops::Range;
use std::time::Duration;

use ottla_types::{MonoTime, Offset};

use crate::api::{Member, ShareError};
use crate::spans::{Revision, Span, Spans};
use crate::state::{DeliveryState, StateBatch, Update, combine, push_merged};

/// A share group's delivery settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharePartitionConfig {
    /// The acquisition lock duration.
    pub lock: Duration,
    /// The delivery count limit. A record that is released after this many deliveries is archived.
    pub deliveries_max: u16,
    /// The size of the in-flight window, in offsets from the start offset (the oldest record that is neither
    /// acknowledged nor archived). No new record beyond the window is delivered.
    pub in_flight_max: u32,
    /// Whether members may renew their locks.
    pub renews: bool,
    /// Whether records that are rejected or reach the delivery count limit go to a dead-letter queue.
    pub dead_letters: bool,
}

impl Default for SharePartitionConfig {
    fn default() -> Self {
        Self {
            lock: Duration::from_secs(30),
            deliveries_max: 5,
            in_flight_max: 2000,
            renews: true,
            dead_letters: false,
        }
    }
}

impl SharePartitionConfig {
    fn undeliverable_state(&self) -> DeliveryState {
        if self.dead_letters { DeliveryState::Archiving } else { DeliveryState::Archived }
    }

    /// The maximum number of the span's records to deliver together; `None` means no limit. Repeatedly redelivered
    /// records are delivered in ever smaller groups, and finally one at a time, so that a poison record does not get
    /// its neighbors archived too.
    fn delivery_batch_limit(&self, span: &Span) -> Option<u64> {
        let excess = span.deliveries.checked_sub(self.deliveries_max.div_ceil(2).max(2))?;
        let is_last = self.deliveries_max <= span.deliveries + 1;
        Some(if is_last {
            1
        } else {
            span.first_delivery_size.unbounded_shr(u32::from(excess) + 1).max(1)
        })
    }
}

/// The acquire mode, which determines how many records a member gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcquireMode {
    /// Acquire entire batches, possibly more records than requested. A batch that extends more than 10,000 offsets past
    /// the requested records is acquired in parts.
    BatchOptimized,
    /// Acquire at most the requested number of records (KIP-1206).
    RecordLimit,
}

/// The acknowledge type that a member sends for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    /// There is no record at this offset.
    Gap,
    /// The record was processed successfully.
    Accept,
    /// The record should be redelivered.
    Release,
    /// The record cannot be processed.
    Reject,
    /// The member needs more time (KIP-1222).
    Renew,
}

impl Ack {
    /// Converts an acknowledge type from its wire value.
    pub fn from_wire(raw: i8) -> Option<Self> {
        let all = [Self::Gap, Self::Accept, Self::Release, Self::Reject, Self::Renew];
        all.get(usize::try_from(raw).ok()?).copied()
    }
}

/// A range of records that a member has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    /// The records' offsets.
    pub offsets: Range<Offset>,
    /// The delivery count, including this delivery.
    pub deliveries: u16,
}

/// Records to be written to the dead-letter queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// The records.
    pub records: AcquiredRange,
    /// True if the records were rejected, false if they reached the delivery count limit. The cause is not persisted,
    /// so a new leader infers it from the delivery count.
    pub are_rejected: bool,
}

/// One topic partition as consumed by one share group.
#[derive(Debug)]
pub struct SharePartition {
    spans: Spans,
    revision: Revision,
    saved: Revision,
    /// No acquisition lock expires before this time.
    next_expiry: Option<MonoTime>,
}

impl SharePartition {
    /// Creates a share-partition from its persisted state.
    pub fn new(start: Offset, batches: &[StateBatch]) -> Self {
        let mut spans = Spans::new(start);
        for StateBatch { offsets, state, deliveries } in combine(batches.iter(), start) {
            spans.grow(offsets.start);
            spans.grow(offsets.end);
            for span in spans.split_range(offsets) {
                span.state = state;
                span.deliveries = deliveries;
            }
        }

        spans.advance_start(start);
        Self { spans, revision: Revision::default(), saved: Revision::default(), next_expiry: None }
    }

    /// The in-flight offsets: from the oldest incomplete record to the last delivered record.
    pub fn in_flight(&self) -> Range<Offset> {
        self.spans.start..self.spans.end
    }

    /// The number of runs of in-flight records that are tracked together.
    pub fn in_flight_batches(&self) -> usize {
        self.spans.by_start.len()
    }

    /// Whether the in-flight limit allows a new record to be delivered.
    pub fn has_room(&self, rules: &SharePartitionConfig) -> bool {
        self.spans.len() < rules.in_flight_max.into()
    }

    /// Whether the share-partition can be dropped safely: all changes are persisted, and no record is acquired or
    /// archiving.
    pub fn is_idle(&self) -> bool {
        self.saved == self.revision
            && self.spans.by_start.values().all(|it| it.is_acquirable() || it.is_complete())
    }

    /// The offset range to read from the log to deliver up to `records` records; it may extend past the log end offset.
    /// Returns `None` if the in-flight limit is reached and no record is available for redelivery.
    pub fn range_to_read(
        &self,
        rules: &SharePartitionConfig,
        records: u32,
    ) -> Option<Range<Offset>> {
        let capacity = u64::from(rules.in_flight_max).saturating_sub(self.spans.len());
        let redeliverable =
            self.deliverable_spans().map(|(first, span)| (first, span.end.since(first)));
        let mut remaining = u64::from(records);
        let mut wanted = None::<Range<Offset>>;
        for (first, count) in redeliverable.chain([(self.spans.end, capacity)]) {
            let count = count.min(remaining);
            if count == 0 {
                break;
            }
            wanted = Some(wanted.map_or(first, |wanted| wanted.start)..first.plus(count));
            remaining -= count;
        }
        wanted
    }

    fn deliverable_spans(&self) -> impl Iterator<Item = (Offset, &Span)> {
        let all = self.spans.by_start.iter().map(|(first, span)| (*first, span));
        all.filter(|(_, it)| it.is_acquirable() && it.revision <= self.saved)
    }

    /// Acquires records for a member. The caller has read the offset range from [`Self::range_to_read`] in complete
    /// batches, the last of which ends at `read_to`.
    pub fn acquire(
        &mut self,
        now: MonoTime,
        rules: &SharePartitionConfig,
        member: &Member,
        mode: AcquireMode,
        wanted: Range<Offset>,
        read_to: Offset,
    ) -> Vec<AcquiredRange> {
        let end = match mode {
            AcquireMode::RecordLimit => read_to.min(wanted.end),
            AcquireMode::BatchOptimized if wanted.end <= self.spans.end => {
                read_to.min(self.spans.end)
            }
            AcquireMode::BatchOptimized => read_to.min(wanted.end.plus(BATCH_EXCESS_MAX)),
        };
        self.spans.grow(end);
        let selected = self.select_records(rules, end);

        let until = now.after(rules.lock);
        for AcquiredRange { offsets, deliveries } in &selected {
            for span in self.spans.split_range(offsets.clone()) {
                assert!(span.lock.is_none(), "a record can be acquired by only one member");
                debug_assert_eq!(
                    span.state,
                    DeliveryState::Available,
                    "only an available record can be acquired"
                );
                span.lock = Some((member.clone(), until));
                span.deliveries = *deliveries;
            }
            self.next_expiry = Some(self.next_expiry.map_or(until, |earlier| earlier.min(until)));
        }

        selected
    }

    fn select_records(&self, rules: &SharePartitionConfig, end: Offset) -> Vec<AcquiredRange> {
        let mut selected = Vec::<AcquiredRange>::new();
        let mut remaining = None;
        for (first, span) in self.deliverable_spans().take_while(|(first, _)| *first < end) {
            let limit = rules.delivery_batch_limit(span);
            let deliveries = span.deliveries.saturating_add(1);
            match selected.first() {
                None => remaining = limit,
                Some(first_range)
                    if (limit.or(remaining).is_some() && first_range.deliveries != deliveries) =>
                {
                    break;
                }
                Some(_) if remaining == Some(0) => break,
                Some(_) => {}
            }

            let count = span.end.min(end).since(first).min(remaining.unwrap_or(u64::MAX));
            remaining = remaining.map(|remaining| remaining - count);

            match selected.last_mut() {
                Some(last) if (last.offsets.end, last.deliveries) == (first, deliveries) => {
                    last.offsets.end = first.plus(count);
                }
                _ => selected.push(AcquiredRange { offsets: first..first.plus(count), deliveries }),
            }
        }

        selected
    }

    /// Archives records that must not be delivered, because compaction removed them or their transaction was aborted.
    pub fn archive_undeliverable(&mut self, offsets: Range<Offset>) {
        self.spans.grow(offsets.end);
        let changed = self.bump_revision();
        for span in self.spans.split_range(offsets).filter(|it| it.is_acquirable()) {
            span.state = DeliveryState::Archived;
            span.revision = changed;
        }
        self.spans.advance_start(self.spans.start);
    }

    /// Advances the start offset to the log start offset, dropping the records that retention has deleted.
    pub fn advance_to_log_start(&mut self, start: Offset) {
        if self.spans.start < start {
            self.bump_revision();
            self.spans.advance_start(start);
        }
    }

    /// Applies a member's acknowledgements atomically. The response may be sent once the returned revision is
    /// persisted.
    ///
    /// # Errors
    /// Fails if the member has not acquired one of the records, or renews a lock although renewal is disabled.
    pub fn acknowledge(
        &mut self,
        now: MonoTime,
        rules: &SharePartitionConfig,
        member: &Member,
        acks: &[(Range<Offset>, Ack)],
    ) -> Result<Revision, ShareError> {
        for (offsets, ack) in acks {
            self.check_acknowledgement(rules, member, offsets, *ack)?;
        }

        let changed = Revision(self.revision.0 + 1);
        let until = now.after(rules.lock);
        for (offsets, ack) in acks {
            for span in
                self.spans.split_range(offsets.clone()).filter(|span| span.is_held_by(member))
            {
                debug_assert_eq!(
                    span.state,
                    DeliveryState::Available,
                    "an acquired record must not be acknowledged or archived yet"
                );
                debug_assert!(self.next_expiry.is_some(), "a lock must have an expiry scheduled");

                let state = match ack {
                    Ack::Renew => {
                        span.lock = Some((member.clone(), until));
                        self.next_expiry = self.next_expiry.min(Some(until));
                        continue;
                    }
                    Ack::Accept => DeliveryState::Acknowledged,
                    Ack::Release => state_after_release(rules, span),
                    Ack::Gap => DeliveryState::Archived,
                    Ack::Reject => rules.undeliverable_state(),
                };
                span.is_rejected = *ack == Ack::Reject;
                span.state = state;
                span.lock = None;
                span.revision = changed;
                self.revision = changed;
            }
        }

        // Move the start offset past the records that are now complete.
        self.spans.advance_start(self.spans.start);
        Ok(self.revision)
    }

    /// Checks that `member` may apply `ack` to all of `offsets`.
    fn check_acknowledgement(
        &self,
        rules: &SharePartitionConfig,
        member: &Member,
        offsets: &Range<Offset>,
        ack: Ack,
    ) -> Result<(), ShareError> {
        if self.spans.end < offsets.end {
            let has_in_flight = self.spans.len() > 0;
            return Err(if has_in_flight {
                ShareError::NeverDelivered
            } else {
                ShareError::NotHeld
            });
        }
        if !self.spans.overlapping(offsets.clone()).all(|span| span.is_held_by(member)) {
            return Err(ShareError::NotHeld);
        }
        if ack == Ack::Renew && !rules.renews {
            return Err(ShareError::NoRenewals);
        }
        Ok(())
    }

    /// Releases the records of a member whose session has ended. Returns the revision that includes the release.
    pub fn release_all(&mut self, rules: &SharePartitionConfig, member: &Member) -> Revision {
        self.release(rules, |owner, _| owner == member);
        self.revision
    }

    /// Releases the records whose locks have expired, and returns how many there were.
    pub fn handle_timeout(&mut self, now: MonoTime, rules: &SharePartitionConfig) -> u64 {
        if self.next_expiry.is_none_or(|expiry| now < expiry) {
            return 0;
        }
        let expired = self.release(rules, |_, until| until <= now);
        self.next_expiry =
            self.spans.by_start.values().filter_map(|it| Some(it.lock.as_ref()?.1)).min();
        expired
    }

    /// When [`Self::handle_timeout`] must be called next.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        self.next_expiry
    }

    fn release(
        &mut self,
        rules: &SharePartitionConfig,
        should_release: impl Fn(&Member, MonoTime) -> bool,
    ) -> u64 {
        let changed = Revision(self.revision.0 + 1);
        let mut count = 0;
        for (first, span) in &mut self.spans.by_start {
            if span.lock.take_if(|(owner, until)| should_release(owner, *until)).is_some() {
                debug_assert_eq!(
                    span.state,
                    DeliveryState::Available,
                    "a release must not revive an acknowledged or archived record"
                );
                span.state = state_after_release(rules, span);
                span.revision = changed;
                self.revision = changed;
                count += span.end.since(*first);
            }
        }
        self.spans.advance_start(self.spans.start);
        count
    }

    /// The ranges that were delivered but are not yet acknowledged or archived, each with its lock holder, if any.
    pub fn unacknowledged_ranges(&self) -> impl Iterator<Item = (AcquiredRange, Option<&Member>)> {
        let incomplete =
            self.spans.by_start.iter().filter(|(_, it)| !it.is_complete() && it.deliveries > 0);
        incomplete.map(|(first, it)| {
            let records = AcquiredRange { offsets: *first..it.end, deliveries: it.deliveries };
            (records, it.lock.as_ref().map(|lock| &lock.0))
        })
    }

    /// The number of offsets from the start offset to `end` that are neither acknowledged nor archived.
    pub fn lag(&self, end: Offset) -> u64 {
        let complete = self.spans.by_start.iter().filter(|(_, it)| it.is_complete());
        let complete: u64 = complete.map(|(first, it)| it.end.since(*first)).sum();
        end.0.saturating_sub(self.spans.start.0 + complete)
    }

    /// Administratively revokes records from the members that have acquired them. The records are rejected if `rejects`
    /// is set; otherwise they are redelivered, even past the delivery count limit. Returns the revision that includes
    /// the change.
    ///
    /// # Errors
    /// Fails if one of the records is not in flight, or is already acknowledged, archiving or archived.
    pub fn admin_acknowledge(
        &mut self,
        rules: &SharePartitionConfig,
        offsets: Range<Offset>,
        rejects: bool,
    ) -> Result<Revision, ShareError> {
        let is_available = |span: &Span| span.state == DeliveryState::Available;
        if offsets.start < self.spans.start
            || self.spans.end < offsets.end
            || !self.spans.overlapping(offsets.clone()).all(is_available)
        {
            return Err(ShareError::NotInFlight);
        }
        let changed = self.bump_revision();
        let state = if rejects { rules.undeliverable_state() } else { DeliveryState::Available };
        for span in self.spans.split_range(offsets) {
            span.state = state;
            span.lock = None;
            span.is_rejected = rejects;
            span.revision = changed;
        }
        self.spans.advance_start(self.spans.start);
        Ok(changed)
    }

    /// The records that are ready for the dead-letter queue: their archiving state is persisted, so they are never
    /// redelivered.
    pub fn dead_letters(&self, rules: &SharePartitionConfig) -> Vec<DeadLetters> {
        let is_due = |it: &Span| it.state == DeliveryState::Archiving && it.revision <= self.saved;
        let letters = |(first, it): (&Offset, &Span)| DeadLetters {
            records: AcquiredRange { offsets: *first..it.end, deliveries: it.deliveries },
            are_rejected: it.is_rejected || it.deliveries < rules.deliveries_max,
        };
        self.spans.by_start.iter().filter(|(_, it)| is_due(it)).map(letters).collect()
    }

    /// Archives records whose dead letters have been written, or cannot be written.
    pub fn archive(&mut self, offsets: Range<Offset>) {
        let changed = self.bump_revision();
        for span in
            self.spans.split_range(offsets).filter(|it| it.state == DeliveryState::Archiving)
        {
            span.state = DeliveryState::Archived;
            span.revision = changed;
        }
        self.spans.advance_start(self.spans.start);
    }

    fn bump_revision(&mut self) -> Revision {
        self.revision.0 += 1;
        self.revision
    }

    /// Whether [`Self::unsaved_update`] would return an update.
    pub fn has_unsaved(&self) -> bool {
        self.saved < self.revision
    }

    /// All changes that the coordinator has not confirmed, as one update.
    pub fn unsaved_update(&self) -> Option<(Revision, Update)> {
        if !self.has_unsaved() {
            return None;
        }
        let mut batches = Vec::new();
        let mut complete = 0;
        for (first, span) in &self.spans.by_start {
            complete += if span.is_complete() { span.end.since(*first) } else { 0 };
            if self.saved < span.revision {
                let batch = StateBatch {
                    offsets: *first..span.end,
                    state: span.state,
                    deliveries: span.deliveries,
                };
                push_merged(&mut batches, batch);
            }
        }
        let complete = u32::try_from(complete).ok();
        Some((self.revision, Update { start: Some(self.spans.start), complete, batches }))
    }

    /// Records that the coordinator has persisted this revision.
    ///
    /// # Panics
    /// Panics if the revision is newer than any returned by [`Self::unsaved_update`].
    pub fn mark_saved(&mut self, revision: Revision) {
        assert!(revision <= self.revision, "cannot save a revision that does not exist yet");
        self.saved = self.saved.max(revision);
    }
}

fn state_after_release(rules: &SharePartitionConfig, span: &Span) -> DeliveryState {
    match span.deliveries < rules.deliveries_max {
        true => DeliveryState::Available,
        false => rules.undeliverable_state(),
    }
}

/// How many offsets past the requested range a fetch may acquire to complete a batch. Every in-flight offset can need a
/// state batch of its own, so this keeps the state of the largest in-flight window (10,000) within one snapshot record.
const BATCH_EXCESS_MAX: u64 = 10_000;
