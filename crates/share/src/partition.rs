//! A share-partition at its leader: which records are in flight, and which member holds them.
//!
//! | from | to | when |
//! |---|---|---|
//! | available | locked | a member fetches it, and its last release is stored |
//! | locked | acknowledged | the member accepts it |
//! | locked | available | the member releases it or leaves, or the lock expires |
//! | locked | archived | the member rejects it, or it is released after its last delivery |
//! | available | archived | it is not in the log, or its transaction was aborted |
//!
//! If the group has dead letters, a locked record is archiving first: it holds up the start until its letter is written.
//!
//! Changes count at once and are never undone: the caller repeats [`SharePartition::unsaved`] until the coordinator has
//! it, or drops the share-partition. Locks are not stored, so a new leader delivers the locked records again.

use std::ops::Range;
use std::time::Duration;

use ottla_types::{MonoTime, Offset};

use crate::api::{Member, ShareError};
use crate::spans::{Revision, Span, Spans};
use crate::state::{DeliveryState, StateBatch, Update, combine, push};

/// The settings of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rules {
    /// How long a member holds a record.
    pub lock: Duration,
    /// A record that is released after so many deliveries is archived.
    pub deliveries_max: u16,
    /// No new record is delivered that is so far after the oldest incomplete one.
    pub in_flight_max: u32,
    /// Whether members may renew their locks.
    pub renews: bool,
    /// Whether records that are given up get a dead letter.
    pub dead_letters: bool,
}

impl Default for Rules {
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

impl Rules {
    fn given_up(&self) -> DeliveryState {
        if self.dead_letters { DeliveryState::Archiving } else { DeliveryState::Archived }
    }

    /// Records that have come back often are delivered in ever smaller parts, and alone at last, so that one record that
    /// kills its consumer does not take its neighbours into the archive. `None` is no limit.
    fn part_of(&self, span: &Span) -> Option<u64> {
        let beyond = span.deliveries.checked_sub(self.deliveries_max.div_ceil(2).max(2))?;
        let is_last = self.deliveries_max <= span.deliveries + 1;
        Some(if is_last { 1 } else { span.width.unbounded_shr(u32::from(beyond) + 1).max(1) })
    }
}

/// How many records a member gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Whole batches, so maybe more than it has asked for.
    BatchOptimized,
    /// At most as many as it has asked for (KIP-1206).
    RecordLimit,
}

/// What a member says about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    /// The offset has no record for it.
    Gap,
    /// It is processed.
    Accept,
    /// It should be delivered again.
    Release,
    /// It cannot be processed.
    Reject,
    /// The member needs more time (KIP-1222).
    Renew,
}

impl Ack {
    /// Reads an acknowledge type.
    pub fn from_wire(raw: i8) -> Option<Self> {
        let all = [Self::Gap, Self::Accept, Self::Release, Self::Reject, Self::Renew];
        all.get(usize::try_from(raw).ok()?).copied()
    }
}

/// Records that a member has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    /// Their offsets.
    pub offsets: Range<Offset>,
    /// How often they were delivered, this time included.
    pub deliveries: u16,
}

/// Records that need a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// The records.
    pub records: Acquired,
    /// Whether they were rejected, and not delivered too often. A new leader tells it by their deliveries.
    pub are_rejected: bool,
}

/// One partition, as one share group reads it.
#[derive(Debug)]
pub struct SharePartition {
    spans: Spans,
    changed: Revision,
    saved: Revision,
    /// No lock expires earlier.
    expiry: Option<MonoTime>,
}

impl SharePartition {
    /// Takes over the stored state.
    pub fn new(start: Offset, batches: &[StateBatch]) -> Self {
        let mut spans = Spans::new(start);
        for StateBatch { offsets, state, deliveries } in combine(batches.iter(), start) {
            spans.grow(offsets.start);
            spans.grow(offsets.end);
            spans
                .exactly(offsets)
                .for_each(|span| (span.state, span.deliveries) = (state, deliveries));
        }
        spans.advance(start);
        Self { spans, changed: Revision::default(), saved: Revision::default(), expiry: None }
    }

    /// From the oldest incomplete record to the last one that was delivered.
    pub fn in_flight(&self) -> Range<Offset> {
        self.spans.start..self.spans.end
    }

    /// Whether a new record may be delivered.
    pub fn has_room(&self, rules: &Rules) -> bool {
        self.spans.len() < rules.in_flight_max.into()
    }

    /// Whether nothing would be lost with it: all changes are stored, and no record is locked or archiving.
    pub fn is_idle(&self) -> bool {
        self.saved == self.changed
            && self.spans.all.values().all(|it| it.is_free() || it.is_complete())
    }

    /// The part of the log that has the next so many records to deliver; it may pass the log's end. `None` while too
    /// many are in flight.
    pub fn wanted(&self, rules: &Rules, records: u32) -> Option<Range<Offset>> {
        let room = u64::from(rules.in_flight_max).saturating_sub(self.spans.len());
        let again = self.deliverable().map(|(first, span)| (first, span.end.since(first)));
        let (mut left, mut wanted) = (u64::from(records), None::<Range<Offset>>);
        for (first, count) in again.chain([(self.spans.end, room)]) {
            let count = count.min(left);
            if count == 0 {
                break;
            }
            wanted = Some(wanted.map_or(first, |wanted| wanted.start)..first.plus(count));
            left -= count;
        }
        wanted
    }

    fn deliverable(&self) -> impl Iterator<Item = (Offset, &Span)> {
        let all = self.spans.all.iter().map(|(first, span)| (*first, span));
        all.filter(|(_, it)| it.is_free() && it.changed <= self.saved)
    }

    /// Locks records for a member. The caller has read the [wanted](Self::wanted) part of the log, in whole batches that
    /// end at `read_to`.
    pub fn acquire(
        &mut self,
        now: MonoTime,
        rules: &Rules,
        member: &Member,
        mode: Mode,
        wanted: Range<Offset>,
        read_to: Offset,
    ) -> Vec<Acquired> {
        let end = match mode {
            Mode::RecordLimit => read_to.min(wanted.end),
            Mode::BatchOptimized if wanted.end <= self.spans.end => read_to.min(self.spans.end),
            Mode::BatchOptimized => read_to,
        };
        self.spans.grow(end);
        let (chosen, until) = (self.choose(rules, end), now.after(rules.lock));
        for Acquired { offsets, deliveries } in &chosen {
            for span in self.spans.exactly(offsets.clone()) {
                assert!(span.lock.is_none(), "a record is with one member");
                (span.lock, span.deliveries) = (Some((member.clone(), until)), *deliveries);
            }
            self.expiry = Some(self.expiry.map_or(until, |earlier| earlier.min(until)));
        }
        chosen
    }

    fn choose(&self, rules: &Rules, end: Offset) -> Vec<Acquired> {
        let (mut chosen, mut left) = (Vec::<Acquired>::new(), None);
        for (first, span) in self.deliverable().take_while(|(first, _)| *first < end) {
            let (part, deliveries) = (rules.part_of(span), span.deliveries.saturating_add(1));
            match chosen.first() {
                None => left = part,
                Some(one) if (part.or(left).is_some() && one.deliveries != deliveries) => break,
                Some(_) if left == Some(0) => break,
                Some(_) => {}
            }
            let count = span.end.min(end).since(first).min(left.unwrap_or(u64::MAX));
            left = left.map(|left| left - count);
            match chosen.last_mut() {
                Some(last) if (last.offsets.end, last.deliveries) == (first, deliveries) => {
                    last.offsets.end = first.plus(count);
                }
                _ => chosen.push(Acquired { offsets: first..first.plus(count), deliveries }),
            }
        }
        chosen
    }

    /// Archives records that must not be delivered: compaction has removed them, or their transaction was aborted.
    pub fn pass_over(&mut self, offsets: Range<Offset>) {
        self.spans.grow(offsets.end);
        let changed = self.change();
        for span in self.spans.exactly(offsets).filter(|it| it.is_free()) {
            (span.state, span.changed) = (DeliveryState::Archived, changed);
        }
        self.spans.advance(self.spans.start);
    }

    /// Forgets the records that retention has removed.
    pub fn log_starts_at(&mut self, start: Offset) {
        if self.spans.start < start {
            self.change();
            self.spans.advance(start);
        }
    }

    /// Takes all of a member's acknowledgements, or none. It may be answered when the returned revision is stored.
    ///
    /// # Errors
    /// The member does not hold one of the records.
    pub fn acknowledge(
        &mut self,
        now: MonoTime,
        rules: &Rules,
        member: &Member,
        acks: &[(Range<Offset>, Ack)],
    ) -> Result<Revision, ShareError> {
        for (offsets, ack) in acks {
            if self.spans.end < offsets.end && 0 < self.spans.len() {
                return Err(ShareError::NeverDelivered);
            }
            let mut spans = self.spans.touching(offsets.clone());
            if self.spans.end < offsets.end || !spans.all(|span| span.is_held_by(member)) {
                return Err(ShareError::NotHeld);
            }
            if *ack == Ack::Renew && !rules.renews {
                return Err(ShareError::NoRenewals);
            }
        }
        let (changed, until) = (Revision(self.changed.0 + 1), now.after(rules.lock));
        for (offsets, ack) in acks {
            for span in self.spans.exactly(offsets.clone()).filter(|it| it.is_held_by(member)) {
                let state = match ack {
                    Ack::Renew => {
                        span.lock = Some((member.clone(), until));
                        self.expiry = self.expiry.min(Some(until));
                        continue;
                    }
                    Ack::Accept => DeliveryState::Acknowledged,
                    Ack::Release => released(rules, span),
                    Ack::Gap => DeliveryState::Archived,
                    Ack::Reject => rules.given_up(),
                };
                span.is_rejected = *ack == Ack::Reject;
                (span.state, span.lock, span.changed, self.changed) =
                    (state, None, changed, changed);
            }
        }
        self.spans.advance(self.spans.start);
        Ok(self.changed)
    }

    /// Releases the records of a member whose session has ended; returns the revision that has that.
    pub fn release_all(&mut self, rules: &Rules, member: &Member) -> Revision {
        self.release(rules, |holder, _| holder == member);
        self.changed
    }

    /// Releases the records whose locks have expired; returns their number.
    pub fn handle_timeout(&mut self, now: MonoTime, rules: &Rules) -> u64 {
        if self.expiry.is_none_or(|expiry| now < expiry) {
            return 0;
        }
        let expired = self.release(rules, |_, until| until <= now);
        self.expiry = self.spans.all.values().filter_map(|it| Some(it.lock.as_ref()?.1)).min();
        expired
    }

    /// When [`Self::handle_timeout`] must be called next.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        self.expiry
    }

    fn release(&mut self, rules: &Rules, ends: impl Fn(&Member, MonoTime) -> bool) -> u64 {
        let (changed, mut count) = (Revision(self.changed.0 + 1), 0);
        for (first, span) in &mut self.spans.all {
            if span.lock.take_if(|(holder, until)| ends(holder, *until)).is_some() {
                (span.state, span.changed, self.changed) =
                    (released(rules, span), changed, changed);
                count += span.end.since(*first);
            }
        }
        self.spans.advance(self.spans.start);
        count
    }

    /// The records that were delivered and are not complete, each range with the member that holds it.
    pub fn pending(&self) -> impl Iterator<Item = (Acquired, Option<&Member>)> {
        let open = self.spans.all.iter().filter(|(_, it)| !it.is_complete() && 0 < it.deliveries);
        open.map(|(first, it)| {
            let records = Acquired { offsets: *first..it.end, deliveries: it.deliveries };
            (records, it.lock.as_ref().map(|lock| &lock.0))
        })
    }

    /// The records before `end` that are not complete.
    pub fn lag(&self, end: Offset) -> u64 {
        let complete = self.spans.all.iter().filter(|(_, it)| it.is_complete());
        let complete: u64 = complete.map(|(first, it)| it.end.since(*first)).sum();
        end.0.saturating_sub(self.spans.start.0 + complete)
    }

    /// For an administrator: takes records from the members that hold them. They are rejected, or else delivered again,
    /// even after their last delivery. Returns the revision that has that.
    ///
    /// # Errors
    /// One of them is not in flight, or is given up already.
    pub fn overrule(
        &mut self,
        rules: &Rules,
        offsets: Range<Offset>,
        rejects: bool,
    ) -> Result<Revision, ShareError> {
        let is_open = |span: &Span| span.state == DeliveryState::Available;
        if offsets.start < self.spans.start
            || self.spans.end < offsets.end
            || !self.spans.touching(offsets.clone()).all(is_open)
        {
            return Err(ShareError::NotInFlight);
        }
        let changed = self.change();
        let state = if rejects { rules.given_up() } else { DeliveryState::Available };
        for span in self.spans.exactly(offsets) {
            (span.state, span.lock, span.is_rejected, span.changed) =
                (state, None, rejects, changed);
        }
        self.spans.advance(self.spans.start);
        Ok(changed)
    }

    /// The records whose dead letters are due: it is stored that they never come again.
    pub fn dead_letters(&self, rules: &Rules) -> Vec<DeadLetters> {
        let is_due = |it: &Span| it.state == DeliveryState::Archiving && it.changed <= self.saved;
        let letters = |(first, it): (&Offset, &Span)| DeadLetters {
            records: Acquired { offsets: *first..it.end, deliveries: it.deliveries },
            are_rejected: it.is_rejected || it.deliveries < rules.deliveries_max,
        };
        self.spans.all.iter().filter(|(_, it)| is_due(it)).map(letters).collect()
    }

    /// Archives records whose dead letters are written, or cannot be.
    pub fn archive(&mut self, offsets: Range<Offset>) {
        let changed = self.change();
        for span in self.spans.exactly(offsets).filter(|it| it.state == DeliveryState::Archiving) {
            (span.state, span.changed) = (DeliveryState::Archived, changed);
        }
        self.spans.advance(self.spans.start);
    }

    fn change(&mut self) -> Revision {
        self.changed.0 += 1;
        self.changed
    }

    /// Whether [`Self::unsaved`] has something.
    pub fn has_unsaved(&self) -> bool {
        self.saved < self.changed
    }

    /// All changes that the coordinator may not have, in one update.
    pub fn unsaved(&self) -> Option<(Revision, Update)> {
        if !self.has_unsaved() {
            return None;
        }
        let (mut batches, mut complete) = (Vec::new(), 0);
        for (first, span) in &self.spans.all {
            complete += if span.is_complete() { span.end.since(*first) } else { 0 };
            if self.saved < span.changed {
                let (state, deliveries) = (span.state, span.deliveries);
                push(&mut batches, StateBatch { offsets: *first..span.end, state, deliveries });
            }
        }
        let complete = u32::try_from(complete).ok();
        Some((self.changed, Update { start: Some(self.spans.start), complete, batches }))
    }

    /// The coordinator has stored this revision.
    ///
    /// # Panics
    /// If it does not come from [`Self::unsaved`].
    pub fn saved(&mut self, revision: Revision) {
        assert!(revision <= self.changed, "only what has changed is saved");
        self.saved = self.saved.max(revision);
    }
}

fn released(rules: &Rules, span: &Span) -> DeliveryState {
    match span.deliveries < rules.deliveries_max {
        true => DeliveryState::Available,
        false => rules.given_up(),
    }
}
