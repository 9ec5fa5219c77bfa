//! Record delivery to members, from a log with batches of ten records.

use std::time::Duration;

use ottla_share::{Ack, AcquireMode, Member, ShareError, SharePartition, SharePartitionConfig};
use ottla_types::{MonoTime, Offset};

struct Fixture {
    partition: SharePartition,
    rules: SharePartitionConfig,
    now: MonoTime,
}

impl Fixture {
    fn new() -> Self {
        Self {
            partition: SharePartition::new(Offset(0), &[]),
            rules: SharePartitionConfig::default(),
            now: MonoTime::ZERO,
        }
    }

    /// Acquires records and formats each range with its delivery count: `0..3x1` is offsets 0 to 2, first delivery.
    fn fetch(&mut self, member: &str, mode: AcquireMode, records: u32) -> String {
        let Some(wanted) = self.partition.range_to_read(&self.rules, records) else {
            return String::new();
        };
        let end = Offset(wanted.end.0.next_multiple_of(10));
        let all = self.partition.acquire(self.now, &self.rules, &member.into(), mode, wanted, end);
        Vec::from_iter(
            all.iter()
                .map(|it| format!("{}..{}x{}", it.offsets.start, it.offsets.end, it.deliveries)),
        )
        .join(" ")
    }

    fn ack(&mut self, member: &str, acks: &[(u64, u64, Ack)]) -> Result<(), ShareError> {
        let acks = Vec::from_iter(
            acks.iter().map(|(first, end, ack)| (Offset(*first)..Offset(*end), *ack)),
        );
        self.partition.acknowledge(self.now, &self.rules, &member.into(), &acks).map(drop)
    }

    fn save(&mut self) {
        self.partition.mark_saved(self.partition.unsaved_update().unwrap().0);
    }

    fn advance_time(&mut self, seconds: u64) {
        self.now = self.now.after(Duration::from_secs(seconds));
        self.partition.handle_timeout(self.now, &self.rules);
    }
}

#[test]
fn acquisition_respects_mode_and_in_flight_limit() {
    let mut fixture = Fixture::new();
    fixture.rules.in_flight_max = 25;
    assert_eq!(fixture.fetch("a", AcquireMode::RecordLimit, 3), "0..3x1");
    assert_eq!(fixture.fetch("b", AcquireMode::BatchOptimized, 3), "3..10x1");
    assert_eq!(fixture.fetch("c", AcquireMode::BatchOptimized, 500), "10..30x1");
    fixture.ack("c", &[(10, 30, Ack::Accept)]).unwrap();
    assert_eq!(
        fixture.fetch("c", AcquireMode::BatchOptimized, 500),
        "",
        "the oldest incomplete record should block the in-flight window"
    );
    fixture.ack("b", &[(3, 5, Ack::Release), (5, 10, Ack::Reject)]).unwrap();
    assert_eq!(
        fixture.fetch("c", AcquireMode::BatchOptimized, 500),
        "",
        "a release must be persisted before redelivery"
    );
    let update = fixture.partition.unsaved_update().unwrap().1;
    assert_eq!(
        (update.start, update.complete, update.batches.len()),
        (Some(Offset(0)), Some(25), 3)
    );
    fixture.save();
    assert_eq!(fixture.fetch("c", AcquireMode::BatchOptimized, 500), "3..5x2");
    fixture.partition.advance_to_log_start(Offset(4));
    fixture.ack("a", &[(0, 3, Ack::Accept)]).unwrap();
    fixture.ack("c", &[(3, 5, Ack::Accept)]).unwrap();
    assert_eq!(fixture.partition.in_flight(), Offset(30)..Offset(30));
}

#[test]
fn acknowledgements_are_atomic() {
    let mut fixture = Fixture::new();
    fixture.fetch("a", AcquireMode::RecordLimit, 4);
    fixture.fetch("b", AcquireMode::RecordLimit, 4);
    assert_eq!(
        fixture.ack("a", &[(0, 2, Ack::Accept), (3, 5, Ack::Accept)]),
        Err(ShareError::NotHeld)
    );
    assert_eq!(fixture.ack("b", &[(4, 9, Ack::Accept)]), Err(ShareError::NeverDelivered));
    assert_eq!(fixture.partition.unsaved_update(), None);
    fixture.advance_time(20);
    fixture.ack("a", &[(1, 3, Ack::Renew)]).unwrap();
    fixture.advance_time(20);
    fixture.save();
    assert_eq!(fixture.fetch("c", AcquireMode::RecordLimit, 7), "0..1x2 3..8x2 8..9x1");
    assert_eq!(fixture.ack("b", &[(4, 8, Ack::Accept)]), Err(ShareError::NotHeld));
    fixture.rules.renews = false;
    assert_eq!(fixture.ack("a", &[(1, 3, Ack::Renew)]), Err(ShareError::NoRenewals));
}

#[test]
fn poison_record_is_archived_without_its_neighbors() {
    let (mut fixture, mut fetches) = (Fixture::new(), Vec::new());
    while fixture.partition.in_flight().start < Offset(10) {
        fetches.push(fixture.fetch(
            "a",
            AcquireMode::RecordLimit,
            10 - u32::try_from(fixture.partition.in_flight().start.0).unwrap(),
        ));
        let (first, end) =
            fetches.last().unwrap().split_once('x').unwrap().0.split_once("..").unwrap();
        match (first.parse().unwrap(), end.parse().unwrap()) {
            (0, _) => drop(fixture.partition.release_all(&fixture.rules, &Member::from("a"))),
            (first, end) => fixture.ack("a", &[(first, end, Ack::Accept)]).unwrap(),
        }
        fixture.save();
    }
    assert_eq!(
        fetches.join(" "),
        "0..10x1 0..10x2 0..10x3 0..5x4 0..1x5 1..2x5 2..3x5 3..4x5 4..5x5 5..10x4"
    );
}

#[test]
fn very_large_batch_is_acquired_in_parts() {
    let Fixture { mut partition, rules, now } = Fixture::new();
    let (member, mode) = (Member::from("a"), AcquireMode::BatchOptimized);
    let wanted = partition.range_to_read(&rules, 500).unwrap();
    partition.acquire(now, &rules, &member, mode, wanted, Offset(70_000));
    assert_eq!(partition.in_flight(), Offset(0)..Offset(10_500));
    let acks = [(partition.in_flight(), Ack::Accept)];
    partition.acknowledge(now, &rules, &member, &acks).unwrap();
    let wanted = partition.range_to_read(&rules, 500).unwrap();
    partition.acquire(now, &rules, &member, mode, wanted, Offset(70_000));
    assert_eq!(partition.in_flight(), Offset(10_500)..Offset(21_000));
}

#[test]
fn huge_gap_is_skipped_in_one_step() {
    let mut fixture = Fixture::new();
    fixture.partition.archive_undeliverable(Offset(0)..Offset(1 << 40));
    assert_eq!(fixture.fetch("a", AcquireMode::RecordLimit, 1), "1099511627776..1099511627777x1");
}

#[test]
fn admin_can_release_or_dead_letter_a_record() {
    let mut fixture = Fixture::new();
    (fixture.rules.deliveries_max, fixture.rules.dead_letters) = (1, true);
    fixture.fetch("a", AcquireMode::RecordLimit, 3);
    let mut overrule = |at, rejects| {
        fixture
            .partition
            .admin_acknowledge(&fixture.rules, Offset(at)..Offset(at + 1), rejects)
            .map(drop)
    };
    assert_eq!([overrule(0, true), overrule(1, false)], [Ok(()), Ok(())]);
    assert_eq!([overrule(0, false), overrule(3, true)], [Err(ShareError::NotInFlight); 2]);
    assert_eq!(fixture.ack("a", &[(1, 2, Ack::Accept)]), Err(ShareError::NotHeld));
    fixture.ack("a", &[(2, 3, Ack::Release)]).unwrap();
    assert_eq!(
        fixture.partition.dead_letters(&fixture.rules),
        [],
        "no dead letter is due before the state is persisted"
    );
    fixture.save();
    assert_eq!(fixture.fetch("b", AcquireMode::RecordLimit, 1), "1..2x2");
    let letters = fixture.partition.dead_letters(&fixture.rules);
    let causes = letters.iter().map(|it| (it.records.offsets.start.0, it.are_rejected));
    assert_eq!(Vec::from_iter(causes), [(0, true), (2, false)]);
    assert_eq!(fixture.partition.lag(Offset(10)), 10);
    letters.into_iter().for_each(|it| fixture.partition.archive(it.records.offsets));
    assert_eq!(
        (fixture.partition.in_flight().start, fixture.partition.lag(Offset(10))),
        (Offset(1), 8)
    );
    assert_eq!(
        Vec::from_iter(fixture.partition.unacknowledged_ranges().map(|it| it.1)),
        [Some(&Member::from("b"))]
    );
}
