//! Record delivery to members, from a log with batches of ten records.

use std::time::Duration;

use ottla_share::{Ack, Member, Mode, Rules, ShareError, SharePartition};
use ottla_types::{MonoTime, Offset};

struct Queue {
    core: SharePartition,
    rules: Rules,
    now: MonoTime,
}

impl Queue {
    fn new() -> Self {
        Self {
            core: SharePartition::new(Offset(0), &[]),
            rules: Rules::default(),
            now: MonoTime::ZERO,
        }
    }

    /// Acquires records and formats each range as `first..end x deliveries`.
    fn fetch(&mut self, member: &str, mode: Mode, records: u32) -> String {
        let Some(wanted) = self.core.wanted(&self.rules, records) else { return String::new() };
        let end = Offset(wanted.end.0.next_multiple_of(10));
        let all = self.core.acquire(self.now, &self.rules, &member.into(), mode, wanted, end);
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
        self.core.acknowledge(self.now, &self.rules, &member.into(), &acks).map(drop)
    }

    fn save(&mut self) {
        self.core.saved(self.core.unsaved().unwrap().0);
    }

    fn pass(&mut self, seconds: u64) {
        self.now = self.now.after(Duration::from_secs(seconds));
        self.core.handle_timeout(self.now, &self.rules);
    }
}

#[test]
fn the_modes_and_the_limit_of_records_in_flight() {
    let mut queue = Queue::new();
    queue.rules.in_flight_max = 25;
    assert_eq!(queue.fetch("a", Mode::RecordLimit, 3), "0..3x1");
    assert_eq!(queue.fetch("b", Mode::BatchOptimized, 3), "3..10x1");
    assert_eq!(queue.fetch("c", Mode::BatchOptimized, 500), "10..30x1");
    queue.ack("c", &[(10, 30, Ack::Accept)]).unwrap();
    assert_eq!(
        queue.fetch("c", Mode::BatchOptimized, 500),
        "",
        "the oldest incomplete record should block the in-flight window"
    );
    queue.ack("b", &[(3, 5, Ack::Release), (5, 10, Ack::Reject)]).unwrap();
    assert_eq!(
        queue.fetch("c", Mode::BatchOptimized, 500),
        "",
        "a release must be persisted before redelivery"
    );
    let update = queue.core.unsaved().unwrap().1;
    assert_eq!(
        (update.start, update.complete, update.batches.len()),
        (Some(Offset(0)), Some(25), 3)
    );
    queue.save();
    assert_eq!(queue.fetch("c", Mode::BatchOptimized, 500), "3..5x2");
    queue.core.log_starts_at(Offset(4));
    queue.ack("a", &[(0, 3, Ack::Accept)]).unwrap();
    queue.ack("c", &[(3, 5, Ack::Accept)]).unwrap();
    assert_eq!(queue.core.in_flight(), Offset(30)..Offset(30));
}

#[test]
fn acknowledgements_count_all_or_not_at_all() {
    let mut queue = Queue::new();
    queue.fetch("a", Mode::RecordLimit, 4);
    queue.fetch("b", Mode::RecordLimit, 4);
    assert_eq!(
        queue.ack("a", &[(0, 2, Ack::Accept), (3, 5, Ack::Accept)]),
        Err(ShareError::NotHeld)
    );
    assert_eq!(queue.ack("b", &[(4, 9, Ack::Accept)]), Err(ShareError::NeverDelivered));
    assert_eq!(queue.core.unsaved(), None);
    queue.pass(20);
    queue.ack("a", &[(1, 3, Ack::Renew)]).unwrap();
    queue.pass(20);
    queue.save();
    assert_eq!(queue.fetch("c", Mode::RecordLimit, 7), "0..1x2 3..8x2 8..9x1");
    assert_eq!(queue.ack("b", &[(4, 8, Ack::Accept)]), Err(ShareError::NotHeld));
    queue.rules.renews = false;
    assert_eq!(queue.ack("a", &[(1, 3, Ack::Renew)]), Err(ShareError::NoRenewals));
}

#[test]
fn a_record_that_kills_its_member_goes_to_the_archive_alone() {
    let (mut queue, mut got) = (Queue::new(), Vec::new());
    while queue.core.in_flight().start < Offset(10) {
        got.push(queue.fetch(
            "a",
            Mode::RecordLimit,
            10 - u32::try_from(queue.core.in_flight().start.0).unwrap(),
        ));
        let (first, end) = got.last().unwrap().split_once('x').unwrap().0.split_once("..").unwrap();
        match (first.parse().unwrap(), end.parse().unwrap()) {
            (0, _) => drop(queue.core.release_all(&queue.rules, &Member::from("a"))),
            (first, end) => queue.ack("a", &[(first, end, Ack::Accept)]).unwrap(),
        }
        queue.save();
    }
    assert_eq!(
        got.join(" "),
        "0..10x1 0..10x2 0..10x3 0..5x4 0..1x5 1..2x5 2..3x5 3..4x5 4..5x5 5..10x4"
    );
}

#[test]
fn a_gap_of_any_size_is_passed_at_once() {
    let mut queue = Queue::new();
    queue.core.pass_over(Offset(0)..Offset(1 << 40));
    assert_eq!(queue.fetch("a", Mode::RecordLimit, 1), "1099511627776..1099511627777x1");
}

#[test]
fn an_administrator_frees_a_record_or_sends_it_to_the_dead_letters() {
    let mut queue = Queue::new();
    (queue.rules.deliveries_max, queue.rules.dead_letters) = (1, true);
    queue.fetch("a", Mode::RecordLimit, 3);
    let mut overrule = |at, rejects| {
        queue.core.overrule(&queue.rules, Offset(at)..Offset(at + 1), rejects).map(drop)
    };
    assert_eq!([overrule(0, true), overrule(1, false)], [Ok(()), Ok(())]);
    assert_eq!([overrule(0, false), overrule(3, true)], [Err(ShareError::NotInFlight); 2]);
    assert_eq!(queue.ack("a", &[(1, 2, Ack::Accept)]), Err(ShareError::NotHeld));
    queue.ack("a", &[(2, 3, Ack::Release)]).unwrap();
    assert_eq!(
        queue.core.dead_letters(&queue.rules),
        [],
        "no dead letter is due before the state is persisted"
    );
    queue.save();
    assert_eq!(queue.fetch("b", Mode::RecordLimit, 1), "1..2x2");
    let letters = queue.core.dead_letters(&queue.rules);
    let causes = letters.iter().map(|it| (it.records.offsets.start.0, it.are_rejected));
    assert_eq!(Vec::from_iter(causes), [(0, true), (2, false)]);
    assert_eq!(queue.core.lag(Offset(10)), 10);
    letters.into_iter().for_each(|it| queue.core.archive(it.records.offsets));
    assert_eq!((queue.core.in_flight().start, queue.core.lag(Offset(10))), (Offset(1), 8));
    assert_eq!(Vec::from_iter(queue.core.pending().map(|it| it.1)), [Some(&Member::from("b"))]);
}
