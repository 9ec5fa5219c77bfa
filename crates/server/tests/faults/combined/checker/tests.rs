//! Tests that the checker detects each kind of violation, and accepts similar legitimate histories.

use ottla_types::{LeaderEpoch, PartitionIndex, Timestamp, Uuid};

use super::ViolationKind::*;
use super::*;

const TOPIC: &str = "orders";
const FIRST: PartitionId = partition(1, 0);
const SECOND: PartitionId = partition(1, 1);
const RECREATED: PartitionId = partition(2, 0);

/// All records are produced at time 0 and read at this time.
const READ_TIME_MS: i64 = 1000;

const fn partition(incarnation: u64, index: u32) -> PartitionId {
    let topic_id = TopicId(Uuid::from_parts(7, incarnation));
    PartitionId { topic: TOPIC, topic_id, index: PartitionIndex(index) }
}

/// A checker with test helpers. `log` holds the records that a correct broker would return for `FIRST`.
#[derive(Default)]
struct Fixture {
    checker: Checker,
    log: Vec<(Offset, RecordContent)>,
}

impl Fixture {
    /// A log with one acknowledged record per word of `keys`: `a` is a record with key `a`, and `-a` its tombstone.
    fn with_records(keys: &str) -> Self {
        let mut fixture = Self::default();
        keys.split_whitespace().for_each(|key| fixture.append(key, None));
        fixture
    }

    fn compacted(keys: &str) -> Self {
        let mut fixture = Self::with_records(keys);
        fixture.checker.policy_mut(TOPIC).is_compacted = true;
        fixture
    }

    fn send(
        &mut self,
        partition: PartitionId,
        key: &str,
        transaction: Option<TransactionId>,
    ) -> (RecordId, RecordContent) {
        let mut content = RecordContent {
            timestamp: Timestamp(0),
            key: Some(key.trim_start_matches('-').to_owned().into()),
            value: (!key.starts_with('-')).then(|| "value".into()),
            headers: vec![("trace".into(), Some("1".into()))],
        };
        (self.checker.register_record(partition, &mut content, transaction), content)
    }

    fn append(&mut self, key: &str, transaction: Option<TransactionId>) {
        let (id, content) = self.send(FIRST, key, transaction);
        let offset = Offset(self.log.len() as u64);
        self.checker.commit_record(id, offset, "test").unwrap();
        self.log.push((offset, content));
    }

    /// A read of the whole log that returns only these offsets.
    fn read(&self, offsets: &[usize]) -> PartitionRead {
        PartitionRead {
            partition: FIRST,
            source: "test".to_owned(),
            isolation: Isolation::ReadUncommitted,
            log_start: Offset::ZERO,
            range: Offset::ZERO..Offset(self.log.len() as u64),
            records: offsets.iter().map(|offset| self.log[*offset].clone()).collect(),
            epochs: Vec::new(),
            time: Timestamp(READ_TIME_MS),
        }
    }

    fn read_committed(&self, offsets: &[usize]) -> PartitionRead {
        PartitionRead { isolation: Isolation::ReadCommitted, ..self.read(offsets) }
    }

    fn check(&mut self, read: &PartitionRead) -> Option<ViolationKind> {
        violation_kind(self.checker.check_read(read))
    }

    fn check_offsets(&mut self, offsets: &[usize]) -> Option<ViolationKind> {
        self.check(&self.read(offsets))
    }

    fn check_final_read(&mut self, offsets: &[usize]) -> Option<ViolationKind> {
        let read = self.read(offsets);
        violation_kind(self.checker.check_all_partitions(&[read]))
    }

    fn check_log_start(&mut self, start: usize) -> Option<ViolationKind> {
        let read = self.read(&Vec::from_iter(start..self.log.len()));
        self.check(&PartitionRead { log_start: Offset(start as u64), ..read })
    }

    fn deliver(&mut self, consumer: ShareEpoch, offset: usize) -> CheckResult<RecordId> {
        let (offset, content) = &self.log[offset];
        self.checker.check_delivery(consumer, FIRST, *offset, content)
    }
}

fn violation_kind<T>(result: CheckResult<T>) -> Option<ViolationKind> {
    result.err().map(|violation| violation.kind)
}

#[test]
fn detects_gap_in_a_fetch() {
    let mut fixture = Fixture::with_records("a a a");
    assert_eq!(fixture.check_offsets(&[0, 1, 2]), None);
    assert_eq!(fixture.check_offsets(&[0, 2]), Some(LostRecord));
}

#[test]
fn detects_lost_tail_only_in_a_complete_read() {
    let mut fixture = Fixture::with_records("a b c");
    let short = PartitionRead { range: Offset(0)..Offset(2), ..fixture.read(&[0, 1]) };
    assert_eq!(fixture.check(&short), None);
    assert_eq!(violation_kind(fixture.checker.check_replica(&short)), Some(LostRecord));
    assert_eq!(violation_kind(fixture.checker.check_all_partitions(&[short])), Some(LostRecord));
}

#[test]
fn unacknowledged_record_may_be_absent_until_it_was_read() {
    let mut fixture = Fixture::with_records("a");
    let (_, content) = fixture.send(FIRST, "b", None);
    fixture.log.push((Offset(1), content));
    assert_eq!(fixture.check_final_read(&[0]), None);
    assert_eq!(fixture.check_offsets(&[0, 1]), None);
    assert_eq!(fixture.check_final_read(&[0]), Some(LostRecord));
}

#[test]
fn detects_change_in_any_part_of_a_record() {
    let changes: [fn(&mut RecordContent); 6] = [
        |it| it.key = Some("b".into()),
        |it| it.value = Some("valuf".into()),
        |it| it.value = None,
        |it| it.headers[1].1 = None,
        |it| it.headers.truncate(1),
        |it| it.timestamp = Timestamp(1),
    ];
    for change in changes {
        let mut fixture = Fixture::with_records("a");
        change(&mut fixture.log[0].1);
        assert_eq!(fixture.check_offsets(&[0]), Some(ChangedRecord));
    }
}

#[test]
fn detects_record_that_was_never_sent_to_the_partition() {
    let mut fixture = Fixture::with_records("a");
    assert_eq!(
        fixture.check(&PartitionRead { partition: SECOND, ..fixture.read(&[0]) }),
        Some(PhantomRecord)
    );
    fixture.log[0].1.headers.clear();
    assert_eq!(fixture.check_offsets(&[0]), Some(PhantomRecord));
}

#[test]
fn detects_record_of_a_deleted_topic_in_the_recreated_topic() {
    let mut fixture = Fixture::with_records("a");
    let read = PartitionRead { partition: RECREATED, ..fixture.read(&[0]) };
    assert_eq!(fixture.check(&read), Some(DeletedTopicVisible));
}

#[test]
fn topic_may_be_absent_after_a_delete_request_and_must_be_absent_after_its_response() {
    let mut fixture = Fixture::with_records("a");
    assert_eq!(violation_kind(fixture.checker.check_all_partitions(&[])), Some(LostRecord));
    fixture.checker.request_topic_deletion(FIRST.topic_id);
    assert_eq!(violation_kind(fixture.checker.check_all_partitions(&[])), None);
    assert_eq!(fixture.check_final_read(&[0]), None);
    fixture.checker.confirm_topic_deletion(FIRST.topic_id);
    assert_eq!(fixture.check_final_read(&[0]), Some(DeletedTopicVisible));
}

#[test]
fn detects_duplicate_record() {
    let mut fixture = Fixture::with_records("a");
    fixture.log.push((Offset(1), fixture.log[0].1.clone()));
    assert_eq!(fixture.check_offsets(&[0, 1]), Some(DuplicateRecord));
}

#[test]
fn detects_reused_offset() {
    let mut fixture = Fixture::with_records("a");
    let (id, _) = fixture.send(FIRST, "b", None);
    assert_eq!(
        violation_kind(fixture.checker.commit_record(id, Offset(0), "test")),
        Some(OffsetConflict)
    );
}

#[test]
fn detects_reordering_in_a_read_and_of_the_idempotent_producer() {
    assert_eq!(Fixture::with_records("a b").check_offsets(&[1, 0]), Some(Reordering));
    let mut fixture = Fixture::default();
    let [one, two, three] = ["a", "b", "c"].map(|key| fixture.send(FIRST, key, None).0);
    assert_eq!(violation_kind(fixture.checker.commit_in_order(two, Offset(5))), None);
    assert_eq!(violation_kind(fixture.checker.commit_in_order(one, Offset(4))), None);
    assert_eq!(violation_kind(fixture.checker.commit_in_order(three, Offset(3))), Some(Reordering));
}

#[test]
fn log_start_may_advance_only_to_the_delete_records_offset() {
    let mut fixture = Fixture::with_records("a b c");
    assert_eq!(fixture.check_log_start(1), Some(PrematureDeletion));
    fixture.checker.request_delete_records(FIRST, Offset(1));
    fixture.checker.finish_delete_records(FIRST, Offset(1));
    assert_eq!(fixture.check_log_start(1), None);
    assert_eq!(fixture.check_log_start(2), Some(PrematureDeletion));
}

#[test]
fn delete_records_applies_to_a_later_incarnation_only_while_it_is_pending() {
    let older = partition(0, 0);
    for (is_finished, expected) in [(false, None), (true, Some(PrematureDeletion))] {
        let mut fixture = Fixture::default();
        fixture.checker.request_delete_records(older, Offset(1));
        if is_finished {
            fixture.checker.finish_delete_records(older, Offset(1));
        }
        fixture.append("a", None);
        assert_eq!(fixture.check_log_start(1), expected);
    }
}

#[test]
fn retention_by_time_removes_only_expired_records_from_the_start() {
    let mut fixture = Fixture::with_records("a b c");
    fixture.checker.policy_mut(TOPIC).allow_retention_ms(READ_TIME_MS + 1);
    assert_eq!(fixture.check_log_start(1), Some(PrematureDeletion));
    fixture.checker.policy_mut(TOPIC).allow_retention_ms(READ_TIME_MS);
    assert_eq!(fixture.check_offsets(&[0, 2]), Some(LostRecord));
    assert_eq!(fixture.check_log_start(3), None);
}

#[test]
fn retention_by_size_leaves_at_least_the_limit() {
    let mut fixture = Fixture::with_records("a b c");
    let two_records = 2 * fixture.log[0].1.max_log_bytes();
    fixture.checker.policy_mut(TOPIC).allow_retention_bytes(two_records);
    assert_eq!(fixture.check_log_start(1), None);
    assert_eq!(fixture.check_log_start(2), Some(PrematureDeletion));
}

#[test]
fn compaction_removes_only_superseded_records() {
    let mut fixture = Fixture::compacted("a b a");
    assert_eq!(fixture.check_final_read(&[1, 2]), None);
    assert_eq!(fixture.check_offsets(&[0, 2]), Some(LostRecord));
    assert_eq!(fixture.check_offsets(&[0, 1]), Some(LostRecord));
}

#[test]
fn unacknowledged_record_explains_compaction_only_in_a_partial_read() {
    let mut fixture = Fixture::compacted("a b");
    fixture.send(FIRST, "a", None);
    assert_eq!(fixture.check_offsets(&[1]), None);
    assert_eq!(fixture.check_final_read(&[1]), Some(LostRecord));
}

#[test]
fn aborted_record_may_be_compacted_but_supersedes_nothing() {
    let mut fixture = Fixture::compacted("a");
    let aborted = fixture.checker.begin_transaction();
    fixture.append("a", Some(aborted));
    assert_eq!(fixture.check_final_read(&[0]), None);
    assert_eq!(fixture.check_offsets(&[1]), Some(LostRecord));
}

#[test]
fn tombstone_may_be_removed_after_delete_retention_but_not_before_older_values() {
    let mut fixture = Fixture::compacted("a -a b");
    assert_eq!(fixture.check_final_read(&[1, 2]), None);
    assert_eq!(fixture.check_final_read(&[2]), Some(LostRecord));
    fixture.checker.policy_mut(TOPIC).delete_retention_ms = Some(READ_TIME_MS);
    let (clean, resurrected) = (fixture.read(&[2]), fixture.read(&[0, 2]));
    assert_eq!(violation_kind(fixture.checker.check_replica(&clean)), None);
    assert_eq!(violation_kind(fixture.checker.check_replica(&resurrected)), Some(ResurrectedKey));
    fixture.append("a", None);
    let overwritten = fixture.read(&[0, 2, 3]);
    assert_eq!(violation_kind(fixture.checker.check_replica(&overwritten)), None);
}

#[test]
fn read_committed_shows_exactly_the_committed_transactions() {
    let mut fixture = Fixture::default();
    let [aborted, committed] = [(); 2].map(|()| fixture.checker.begin_transaction());
    fixture.append("a", Some(aborted));
    fixture.append("b", Some(committed));
    fixture.checker.confirm_commit(committed);
    assert_eq!(fixture.check(&fixture.read_committed(&[1])), None);
    assert_eq!(fixture.check(&fixture.read_committed(&[0, 1])), Some(UncommittedRead));
    assert_eq!(fixture.check(&fixture.read_committed(&[])), Some(LostRecord));
    assert_eq!(fixture.check_offsets(&[1]), Some(LostRecord));
}

#[test]
fn transaction_in_doubt_must_be_atomic_across_partitions() {
    let mut fixture = Fixture::default();
    let transaction = fixture.checker.begin_transaction();
    fixture.append("a", Some(transaction));
    let (_, other) = fixture.send(SECOND, "b", Some(transaction));
    fixture.checker.request_commit(transaction);
    let without = fixture.read_committed(&[]);
    let mut reads = [without.clone(), PartitionRead { partition: SECOND, ..without }];
    assert_eq!(violation_kind(fixture.checker.check_all_partitions(&reads)), None);
    reads[1].records.push((Offset(0), other));
    assert_eq!(violation_kind(fixture.checker.check_all_partitions(&reads)), Some(LostRecord));
}

#[test]
fn detects_redelivery_only_after_a_confirmed_acceptance_in_an_earlier_epoch() {
    let mut fixture = Fixture::with_records("a b");
    let earlier = fixture.checker.next_share_epoch();
    let accepted = fixture.deliver(earlier, 0).unwrap();
    fixture.deliver(earlier, 1).unwrap();
    fixture.checker.confirm_acceptance(accepted);
    assert_eq!(violation_kind(fixture.deliver(earlier, 0)), None);
    let later = fixture.checker.next_share_epoch();
    assert_eq!(violation_kind(fixture.deliver(later, 1)), None);
    assert_eq!(violation_kind(fixture.deliver(later, 0)), Some(Redelivery));
}

#[test]
fn share_group_must_receive_exactly_the_committed_records() {
    let mut fixture = Fixture::with_records("a b");
    let aborted = fixture.checker.begin_transaction();
    fixture.append("c", Some(aborted));
    let epoch = fixture.checker.next_share_epoch();
    fixture.deliver(epoch, 1).unwrap();
    assert_eq!(
        violation_kind(fixture.checker.check_delivered(FIRST, Offset(0))),
        Some(UndeliveredRecord)
    );
    assert_eq!(violation_kind(fixture.checker.check_delivered(FIRST, Offset(1))), None);
    assert_eq!(violation_kind(fixture.deliver(epoch, 2)), Some(UncommittedRead));
}

#[test]
fn detects_a_changed_leader_epoch_in_a_batch_and_in_the_checkpoint() {
    let mut fixture = Fixture::with_records("a b");
    let read = fixture.read(&[0, 1]);
    let in_epoch =
        |epoch| PartitionRead { epochs: vec![(Offset(1), LeaderEpoch(epoch))], ..read.clone() };

    assert_eq!(fixture.check(&in_epoch(3)), None);
    assert_eq!(fixture.check(&in_epoch(4)), Some(ChangedEpoch));

    let accepts_boundary = |start, was_always_leader| {
        let checkpoint = [(Offset(0), LeaderEpoch(2)), (Offset(start), LeaderEpoch(3))].into();
        fixture.checker.check_epoch_checkpoint(&read, &checkpoint, was_always_leader).is_ok()
    };
    assert!(accepts_boundary(1, true) && accepts_boundary(2, false));
    assert!(!accepts_boundary(2, true));
}
