//! Simulates members, a leader and a share coordinator, all of which crash, over a network that loses, delays and
//! duplicates requests.
//!
//! Invariants: a record whose acknowledgement was confirmed is never redelivered; under one leader, no record is
//! acquired by two members within the lock duration; delivery counts never decrease; and eventually every record is
//! accepted, is rejected, or reaches the delivery count limit. With a dead-letter queue, every record is accepted or
//! dead-lettered, and none is delivered after that.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ottla_coordinator::{Driver, Log, Output, Record, Writer, replay};
use ottla_record::Compression;
use ottla_share::{
    Ack, AcquireMode, Member, PruneOffset, Revision, ShardConfig, ShareKey, SharePartition,
    SharePartitionConfig, ShareShard, StateEpoch, StateRequest,
};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::{
    AppendFailure, LeaderEpoch, MonoTime, Now, Offset, PartitionIndex, TopicId, WallTime,
};

const RECORDS: u64 = 300;

/// The coordinator's partition: its batches, each with its end offset.
#[derive(Default)]
struct StateLog {
    batches: Vec<(Offset, Bytes)>,
    start: Offset,
    committed: Offset,
    fail_appends: bool,
}

impl StateLog {
    fn end(&self) -> Offset {
        self.batches.last().map_or(self.start, |last| last.0)
    }
}

impl Log for StateLog {
    fn append(
        &mut self,
        now: Now,
        writer: Writer,
        records: &[Record],
    ) -> Result<Offset, AppendFailure> {
        if self.fail_appends {
            return Err(AppendFailure::Unavailable);
        }
        let mut batch =
            writer.batch(records, Compression::None, now.wall.timestamp()).unwrap().to_vec();
        batch[..8].copy_from_slice(&self.end().to_wire().to_be_bytes());
        self.batches.push((self.end().plus(records.len() as u64), batch.into()));
        Ok(self.end())
    }

    fn high_watermark(&self) -> Offset {
        self.committed
    }
}

/// The epoch of the requesting leader, and the revision being written (`None` for a read).
type Caller = (LeaderEpoch, Option<Revision>);

#[derive(Clone, Default)]
struct RecordHistory {
    deliveries: u16,
    /// The member, leader epoch and expiry of the last lock.
    lock: Option<(usize, LeaderEpoch, MonoTime)>,
    is_accepted_or_rejected: bool,
    is_accepted: bool,
    is_dead_lettered: bool,
    is_confirmed: bool,
}

struct World {
    random: Random,
    now: Now,
    rules: SharePartitionConfig,
    log: StateLog,
    coordinator: Driver<ShareShard, Caller>,
    network: Vec<(Caller, StateRequest)>,
    epoch: LeaderEpoch,
    leader: Option<SharePartition>,
    held: [Vec<Range<Offset>>; 4],
    unconfirmed: BTreeMap<Revision, Vec<Range<Offset>>>,
    history: Vec<RecordHistory>,
}

fn shard() -> ShareShard {
    let mut config = ShardConfig::default();
    (config.updates_per_snapshot, config.prune_interval, config.snapshot_age_max) =
        (7, Duration::from_secs(9), Duration::from_secs(9));
    ShareShard::new(config)
}

fn key() -> ShareKey {
    ShareKey { group: "g".into(), topic: TopicId::default(), partition: PartitionIndex(0) }
}

fn member(number: usize) -> Member {
    number.to_string().as_str().into()
}

fn indexes(offsets: &Range<Offset>) -> Range<usize> {
    offsets.start.0.try_into().unwrap()..offsets.end.0.try_into().unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rules = SharePartitionConfig::default();
        (rules.in_flight_max, rules.dead_letters) = (40, seed.is_multiple_of(2));
        let mut world = Self {
            random: Random::new(seed),
            now: Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(1) },
            rules,
            log: StateLog::default(),
            coordinator: Driver::new(shard(), LeaderEpoch::default()),
            network: Vec::new(),
            epoch: LeaderEpoch::default().next(),
            leader: None,
            held: Default::default(),
            unconfirmed: BTreeMap::new(),
            history: vec![RecordHistory::default(); indexes(&(Offset(0)..Offset(RECORDS))).end],
        };
        world.replace_coordinator();
        world.coordinator.handle(
            world.now,
            (key(), StateRequest::Initialize(Some(StateEpoch(1)), Some(Offset(0)))),
            Caller::default(),
        );
        world.drive_coordinator();
        world.log.committed = world.log.end();
        world
    }

    /// Fails over to a new coordinator. A random prefix of the uncommitted batches survives.
    fn replace_coordinator(&mut self) {
        while self.log.committed < self.log.end() && self.random.once_in(2) {
            self.log.batches.pop();
        }
        let mut machine = shard();
        for (_, batch) in &self.log.batches {
            replay(&mut machine, Offset::ZERO, batch.clone()).unwrap();
        }
        self.log.committed = self.log.end();
        self.coordinator = Driver::new(shard(), LeaderEpoch::default());
        self.coordinator.on_replayed(machine, self.log.end());
        self.drive_coordinator();
    }

    fn drive_coordinator(&mut self) {
        while let Some(output) = self.coordinator.poll(self.now, &mut self.log) {
            match output {
                Output::Effect(PruneOffset(before)) => {
                    assert!(before <= self.log.committed);
                    self.log.batches.retain(|(end, _)| before < *end);
                    self.log.start = self.log.start.max(before);
                }
                Output::Reply { caller: (epoch, revision), response: Ok(stored) }
                    if epoch == self.epoch =>
                {
                    let Some(revision) = revision else {
                        let records = stored.records;
                        self.leader.get_or_insert_with(|| {
                            SharePartition::new(records.start.unwrap(), &records.batches)
                        });
                        continue;
                    };
                    self.leader.as_mut().unwrap().mark_saved(revision);
                    for (_, all) in self.unconfirmed.extract_if(..=revision, |_, _| true) {
                        all.iter()
                            .flat_map(indexes)
                            .for_each(|at| self.history[at].is_confirmed = true);
                    }
                }
                Output::Reply { .. } => {}
            }
        }
    }

    fn fetch(&mut self, number: usize) {
        let Some(leader) = &mut self.leader else { return };
        let records = u32::try_from(self.random.below(12)).unwrap() + 1;
        let Some(wanted) =
            leader.range_to_read(&self.rules, records).filter(|it| it.start.0 < RECORDS)
        else {
            return;
        };
        let end = Offset(wanted.end.0.next_multiple_of(5).min(RECORDS));
        let mode = *self.random.choose(&[AcquireMode::BatchOptimized, AcquireMode::RecordLimit]);
        let acquired =
            leader.acquire(self.now.mono, &self.rules, &member(number), mode, wanted, end);
        assert!(
            mode != AcquireMode::RecordLimit
                || acquired.iter().flat_map(|it| indexes(&it.offsets)).count() <= records as usize
        );
        for range in acquired {
            for history in &mut self.history[indexes(&range.offsets)] {
                assert!(
                    !history.is_confirmed && !history.is_dead_lettered,
                    "{range:?} was redelivered after it was complete"
                );
                assert!(
                    history.deliveries <= range.deliveries,
                    "the delivery count of {range:?} decreased from {}",
                    history.deliveries
                );
                assert!(
                    range.deliveries <= self.rules.deliveries_max,
                    "{range:?} exceeds the delivery count limit"
                );
                assert!(
                    history
                        .lock
                        .is_none_or(|(_, epoch, end)| epoch < self.epoch || end <= self.now.mono),
                    "{range:?} was delivered while it was still locked"
                );
                (history.deliveries, history.lock) = (
                    range.deliveries,
                    Some((number, self.epoch, self.now.mono.after(self.rules.lock))),
                );
            }
            self.held[number].push(range.offsets);
        }
    }

    fn acknowledge(&mut self, number: usize) {
        let (Some(leader), Some(mut offsets)) = (&mut self.leader, self.held[number].pop()) else {
            return;
        };
        let rest = offsets.start.plus(1 + self.random.below(offsets.end.since(offsets.start)))
            ..offsets.end;
        offsets.end = rest.start;
        self.held[number].extend((!rest.is_empty()).then_some(rest));
        let ack = *self.random.choose(&[
            Ack::Accept,
            Ack::Accept,
            Ack::Accept,
            Ack::Release,
            Ack::Reject,
            Ack::Renew,
        ]);
        let acks = [(offsets.clone(), ack)];
        let Ok(revision) = leader.acknowledge(self.now.mono, &self.rules, &member(number), &acks)
        else {
            return;
        };
        for history in &mut self.history[indexes(&offsets)] {
            // Acknowledging a record that is already below the start offset succeeds, regardless of which member
            // acquired it.
            let was_held = history.lock.take_if(|lock| lock.0 == number).is_some();
            history.is_accepted_or_rejected |= was_held && matches!(ack, Ack::Accept | Ack::Reject);
            history.is_accepted |= was_held && ack == Ack::Accept;
            if was_held && ack == Ack::Renew {
                history.lock = Some((number, self.epoch, self.now.mono.after(self.rules.lock)));
            }
        }
        match ack {
            Ack::Accept | Ack::Reject => {
                self.unconfirmed.entry(revision).or_default().push(offsets)
            }
            Ack::Renew => self.held[number].insert(0, offsets),
            Ack::Release | Ack::Gap => {}
        }
    }

    fn send_state_request(&mut self) {
        match &self.leader {
            None => self.network.push(((self.epoch, None), StateRequest::Read(Some(self.epoch)))),
            Some(leader) => {
                self.network.extend(leader.unsaved_update().map(|(revision, update)| {
                    (
                        (self.epoch, Some(revision)),
                        StateRequest::Write(Some(StateEpoch(1)), Some(self.epoch), update),
                    )
                }))
            }
        }
    }

    /// Writes the due dead letters. The leader may crash before it learns that one was written.
    fn write_dead_letters(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        for letters in leader.dead_letters(&self.rules) {
            self.history[indexes(&letters.records.offsets)]
                .iter_mut()
                .for_each(|it| it.is_dead_lettered = true);
            if self.random.once_in(2) {
                leader.archive(letters.records.offsets);
            }
        }
    }

    fn step(&mut self, has_faults: bool) {
        let number = self.random.index(self.held.len());
        match self.random.below(if has_faults { 100 } else { 94 }) {
            0..20 => self.fetch(number),
            20..45 => self.acknowledge(number),
            45..57 => self.send_state_request(),
            57..60 => self.write_dead_letters(),
            60..76 if !self.network.is_empty() => {
                let (caller, request) =
                    self.network.swap_remove(self.random.index(self.network.len()));
                self.coordinator.handle(self.now, (key(), request), caller);
            }
            76..86 => self.log.committed = self.log.end(),
            86..94 => {
                let time = Duration::from_millis(self.random.below(6000));
                self.now = Now { mono: self.now.mono.after(time), wall: self.now.wall.plus(time) };
                self.leader
                    .iter_mut()
                    .for_each(|it| _ = it.handle_timeout(self.now.mono, &self.rules));
                self.coordinator.handle_timeout(self.now);
            }
            94 => {
                (self.epoch, self.leader, self.unconfirmed) =
                    (self.epoch.next(), None, BTreeMap::new())
            }
            95 => self.replace_coordinator(),
            96 => self.network.extend(self.network.first().cloned()),
            97 => drop(self.network.pop()),
            98 => {
                self.leader
                    .iter_mut()
                    .for_each(|it| _ = it.release_all(&self.rules, &member(number)));
                self.history.iter_mut().for_each(|it| _ = it.lock.take_if(|lock| lock.0 == number));
                self.held[number].clear();
            }
            _ => {}
        }
        self.log.fail_appends = has_faults && self.random.once_in(20);
        self.drive_coordinator();
    }

    fn is_done(&self) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|it| it.is_idle() && it.in_flight().start == Offset(RECORDS))
    }
}

#[test]
fn no_record_is_lost_or_redelivered_after_confirmation() {
    let (first, mut pruned) = (seed(1), 0);
    for seed in first..first + case_count(300) {
        let _replay = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-share --test it"
        ));
        let mut world = World::new(seed);
        (0..1500).for_each(|_| world.step(true));
        let finished = (0..100_000).any(|_| {
            world.step(false);
            world.is_done()
        });
        assert!(finished, "the share-partition has stalled");
        let lost = |it: &RecordHistory| match world.rules.dead_letters {
            true => !it.is_accepted && !it.is_dead_lettered,
            false => !it.is_accepted_or_rejected && it.deliveries < world.rules.deliveries_max,
        };
        assert_eq!(world.history.iter().position(lost), None, "a record was lost");
        pruned += world.log.start.0;
    }
    assert!(0 < pruned, "old state was never pruned");
}
