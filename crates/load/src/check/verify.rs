//! Evaluates the checks on a journal after its topics have been read back.
//!
//! The `history` crate detects lost, duplicated and reordered records and aborted reads. It needs ten times as much
//! memory per record as the journal, so each writer's records are passed to it in chunks. It does not model
//! transactions, so this module checks that each transaction is either fully visible or absent.

use std::collections::BTreeMap;

use ottla_history::{Anomaly, ClientId, Operation, OperationKind, Outcome, Read, Sent, Value};
use ottla_types::{MonoTime, Offset, PartitionIndex};

use super::Check;
use super::journal::{
    Journal, MAX_TRACKED_RECORDS, ReadStatus, RecordEntry, RecordPosition, WriterState,
};

#[derive(Debug, Default)]
pub(crate) struct CheckResults {
    /// `(checked, failed)` counts, by scenario index and check.
    pub(crate) counts: BTreeMap<(usize, Check), (u64, u64)>,
    /// The first failures of each check.
    pub(crate) examples: BTreeMap<Check, Vec<String>>,
    pub(crate) warnings: Vec<String>,
}

impl CheckResults {
    pub(super) fn add_counts(
        &mut self,
        scenario: usize,
        check: Check,
        checked: usize,
        failed: u64,
    ) {
        let counts = self.counts.entry((scenario, check)).or_default();
        *counts = (counts.0 + checked as u64, counts.1 + failed);
    }

    pub(super) fn add_example(&mut self, check: Check, text: impl FnOnce() -> String) {
        let all = self.examples.entry(check).or_default();
        all.extend((all.len() < MAX_EXAMPLES).then(text));
    }
}

#[derive(Clone, Copy)]
struct NumberedEntry<'a> {
    /// The record's number among those of its writer.
    number: u32,
    entry: &'a RecordEntry,
}

/// A chunk of a writer's records, as input for the `history` crate.
struct ChunkHistory {
    operations: [Operation; 4],
    /// The number of records that must be in the log.
    expected: usize,
    /// The number of records that were found.
    read_back: usize,
}

impl ChunkHistory {
    /// Describes the chunk as one send per outcome, and one poll of all the records that were read.
    ///
    /// `last_reads` holds each partition's last record from earlier chunks, so that ordering is also checked across
    /// chunks. It is updated for the next chunk.
    fn new(
        writer: &WriterState,
        chunk: &[NumberedEntry<'_>],
        last_reads: &mut BTreeMap<PartitionIndex, Read>,
    ) -> Self {
        // Begin with the carried-over records, as acknowledged and read.
        let mut reads: Vec<Read> = last_reads.values().copied().collect();
        let mut acked: Vec<Sent> = reads.iter().map(to_sent).collect();
        let mut failed = Vec::new();
        let mut unknown = Vec::new();
        let carried = acked.len();
        let mut read_back = 0;

        for &NumberedEntry { number, entry } in chunk {
            let read = Read {
                partition: entry.log,
                offset: entry.offset().unwrap_or(Offset::ZERO),
                value: Value(number.into()),
            };
            let sent = to_sent(&read);

            match (entry.outcome, entry.observation) {
                (Outcome::Failed, _) => failed.push(sent),
                (Outcome::Unknown, ReadStatus::None | ReadStatus::ReadBack) => unknown.push(sent),
                (Outcome::Acked, ReadStatus::ReadBack) => {
                    acked.push(sent);
                    last_reads.insert(entry.log, read);
                }
                // The record was acknowledged or consumed, so it must be in the log, but it was not read back. Omit its
                // offset, which may now belong to another record.
                (Outcome::Acked, ReadStatus::None)
                | (Outcome::Acked | Outcome::Unknown, ReadStatus::Consumed) => {
                    acked.push(Sent { offset: None, ..sent });
                }
            }

            if counts_as_read(entry) {
                read_back += 1;
                reads.push(read);
                if let Some(&(partition, offset)) = writer.duplicates.get(&number) {
                    reads.push(Read { partition, offset, ..read });
                }
            }
        }

        let expected = acked.len() - carried;
        let operations = [
            OperationKind::Send(acked, Outcome::Acked),
            OperationKind::Send(failed, Outcome::Failed),
            OperationKind::Send(unknown, Outcome::Unknown),
            OperationKind::Poll(reads),
        ];
        Self { operations: operations.map(untimed_operation), expected, read_back }
    }
}

/// Whether the history shows the record as read. That includes a failed record that a consumer received during the
/// load, so that it is reported as an aborted read.
fn counts_as_read(entry: &RecordEntry) -> bool {
    match entry.observation {
        ReadStatus::ReadBack => true,
        ReadStatus::Consumed => entry.outcome == Outcome::Failed,
        ReadStatus::None => false,
    }
}

/// The send that wrote the record of `read`.
fn to_sent(read: &Read) -> Sent {
    Sent { partition: read.partition, value: read.value, offset: Some(read.offset) }
}

fn untimed_operation(kind: OperationKind) -> Operation {
    Operation { client: ClientId(0), begun: MonoTime::ZERO, ended: MonoTime::ZERO, deed: kind }
}

impl Journal {
    pub(super) fn verify(&self, verdict: &mut CheckResults) {
        let mut skipped = 0;
        for writer in &self.writers {
            skipped += self.verify_chunks(writer, verdict);
            self.verify_unchanged(writer, verdict);
            self.verify_transactions(writer, verdict);
            self.verify_copies(writer, verdict);
        }

        if skipped > 0 {
            verdict.warnings.push(format!("{skipped} records were not checked: they could not be read, or retention or compaction may \
                 have removed them"));
        }
        if self.untracked > 0 {
            verdict.warnings.push(format!(
                "only the first {MAX_TRACKED_RECORDS} records were checked; the remaining {} were skipped",
                self.untracked
            ));
        }
    }

    /// Runs the checks that take a writer's records in chunks. Returns the number of records that could not be checked.
    fn verify_chunks(&self, writer: &WriterState, verdict: &mut CheckResults) -> usize {
        let mut skipped = 0;
        let mut last_reads = BTreeMap::new();
        let first_numbers = (0..).step_by(CHUNK_SIZE);

        for (chunk, first_number) in writer.entries.chunks(CHUNK_SIZE).zip(first_numbers) {
            let mut checked: Vec<_> = (first_number..)
                .zip(chunk)
                .filter(|(_, entry)| !self.is_unverifiable(entry))
                .map(|(number, entry)| NumberedEntry { number, entry })
                .collect();
            skipped += chunk.len() - checked.len();

            // Compaction may remove a superseded record, which does not count as skipped.
            checked.retain(|record| !self.is_superseded(writer, record.number, record.entry));

            let history = ChunkHistory::new(writer, &checked, &mut last_reads);
            self.verify_history(writer, &history, verdict);

            // `verify_offsets` adds the failures to this count.
            verdict.add_counts(writer.scenario, Check::Offsets, history.read_back, 0);
            self.verify_offsets(writer, &checked, verdict);
        }

        skipped
    }

    fn may_be_missing(&self, writer: &WriterState, number: u32, entry: &RecordEntry) -> bool {
        self.is_unverifiable(entry) || self.is_superseded(writer, number, entry)
    }

    /// Whether compaction explains that the record was not read back: the log has a later record with its key.
    fn is_superseded(&self, writer: &WriterState, number: u32, entry: &RecordEntry) -> bool {
        let last_offsets =
            self.logs.get(entry.log.0 as usize).and_then(|log| log.last_offsets.as_ref());
        entry.observation != ReadStatus::ReadBack
            && last_offsets.zip(writer.keys).is_some_and(|(last_offsets, keys)| {
                entry.offset() < last_offsets.get(&keys.key(number.into())).copied()
            })
    }

    fn verify_unchanged(&self, writer: &WriterState, verdict: &mut CheckResults) {
        for (entry, number) in writer.entries.iter().zip(0..) {
            let is_changed = writer.changed.contains(number);
            if is_changed {
                let problem =
                    "was read or copied with another key, value or timestamp than was sent";
                verdict.add_example(Check::Unchanged, || {
                    self.describe_failure(entry.position(), problem)
                });
            }
            if is_changed || entry.observation != ReadStatus::None {
                verdict.add_counts(writer.scenario, Check::Unchanged, 1, is_changed.into());
            }
        }
    }

    fn is_unverifiable(&self, entry: &RecordEntry) -> bool {
        let from = self.logs.get(entry.log.0 as usize).map(|log| log.verifiable_from);
        entry.observation != ReadStatus::ReadBack && Some(entry.offset().unwrap_or_default()) < from
    }

    fn verify_history(
        &self,
        writer: &WriterState,
        history: &ChunkHistory,
        verdict: &mut CheckResults,
    ) {
        let report = ottla_history::check(&history.operations);
        let ChunkHistory { expected, read_back, .. } = *history;

        for (check, checked, anomaly, problem) in [
            (
                Check::NoLoss,
                expected,
                Anomaly::Unseen,
                "was acknowledged or consumed, but is not in the log",
            ),
            (Check::NoDuplicates, read_back, Anomaly::Duplicate, "is duplicated in the log"),
            (
                Check::Order,
                read_back,
                Anomaly::IntNonmonotonicSend,
                "precedes a record that its producer sent earlier",
            ),
            (
                Check::CommittedOnly,
                read_back,
                Anomaly::AbortedRead,
                "was rejected or aborted, but was visible to consumers",
            ),
        ] {
            verdict.add_counts(writer.scenario, check, checked, report.count(anomaly));
            for found in report.examples().iter().filter(|found| found.anomaly == anomaly) {
                let acked_offset = || writer.entries.get(found.value?.0 as usize)?.offset();
                let offset = found.offset.or_else(acked_offset);
                let position = RecordPosition { log: found.partition, offset };
                verdict.add_example(check, || self.describe_failure(position, problem));
            }
        }
    }

    fn verify_offsets(
        &self,
        writer: &WriterState,
        chunk: &[NumberedEntry<'_>],
        verdict: &mut CheckResults,
    ) {
        let problem = "was acknowledged with another offset, or read after a higher offset";
        for record in chunk.iter().filter(|record| record.entry.has_wrong_offset) {
            verdict.add_counts(writer.scenario, Check::Offsets, 0, 1);
            verdict.add_example(Check::Offsets, || {
                self.describe_failure(record.entry.position(), problem)
            });
        }
    }

    /// Checks that each transaction is either fully visible or absent.
    fn verify_transactions(&self, writer: &WriterState, verdict: &mut CheckResults) {
        for numbers in &writer.transactions {
            let entries = writer.entries.get(numbers.clone()).unwrap_or_default();
            let Some(first) = entries.first() else { continue };
            let mut numbered = (numbers.start as u32..).zip(entries);
            if numbered.any(|(number, entry)| self.may_be_missing(writer, number, entry)) {
                continue;
            }

            let once =
                entries.iter().filter(|entry| entry.observation == ReadStatus::ReadBack).count();
            let twice = writer.duplicates.range(numbers.start as u32..numbers.end as u32).count();
            let is_complete =
                once == entries.len() && twice == 0 && first.outcome != Outcome::Failed;
            let is_absent = once == 0 && first.outcome != Outcome::Acked;

            let has_failed = !is_complete && !is_absent;
            verdict.add_counts(writer.scenario, Check::ExactlyOnce, 1, has_failed.into());
            if has_failed {
                verdict.add_example(Check::ExactlyOnce, || {
                    let problem = format!(
                        "starts a transaction of {} records, of which {} are visible",
                        entries.len(),
                        once + twice
                    );
                    self.describe_failure(first.position(), &problem)
                });
            }
        }
    }

    /// Checks that a `txn` scenario has copied each record below its committed offset once, and no other record.
    fn verify_copies(&self, writer: &WriterState, verdict: &mut CheckResults) {
        for (number, entry) in (0..).zip(&writer.entries) {
            if self.may_be_missing(writer, number, entry) {
                continue;
            }
            let copied_by = self.logs.get(entry.log.0 as usize).and_then(|log| log.copied_by);
            let Some((scenario, committed)) = copied_by else { continue };

            let is_due =
                entry.observation == ReadStatus::ReadBack && entry.offset() < Some(committed);
            let expected = u8::from(is_due);
            if expected == 0 && entry.copies == 0 {
                continue;
            }

            let has_failed = entry.copies != expected;
            verdict.add_counts(scenario, Check::ExactlyOnce, 1, has_failed.into());
            if has_failed {
                verdict.add_example(Check::ExactlyOnce, || {
                    let problem =
                        format!("was copied {} times instead of {expected}", entry.copies);
                    self.describe_failure(entry.position(), &problem)
                });
            }
        }
    }

    fn describe_failure(&self, position: RecordPosition, problem: &str) -> String {
        let RecordPosition { log, offset } = position;
        let name = self
            .logs
            .get(log.0 as usize)
            .map(|log| format!("{}-{}", log.topic, log.index))
            .unwrap_or_default();
        offset.map_or_else(
            || format!("a record of {name} {problem}"),
            |offset| format!("the record at offset {offset} of {name} {problem}"),
        )
    }
}

/// Number of records checked at a time; small enough to fit in the CPU cache.
const CHUNK_SIZE: usize = 8192;
const MAX_EXAMPLES: usize = 3;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::RecordStamp;
    use super::*;
    use crate::payload::{KeyDistribution, KeySequence, KeySpace};

    const LOG: PartitionIndex = PartitionIndex(0);

    fn stamp(number: u32) -> RecordStamp {
        RecordStamp {
            run_id: 0,
            writer: 0,
            number,
            due: Duration::ZERO,
            is_copy: false,
            checksum: 0,
        }
    }

    /// Acknowledges `records` records in order, reads back the record numbers in `read`, and applies `change`. Returns
    /// each failed check as `Check failed/checked`.
    fn failed_checks_after(
        records: u64,
        read: &[u32],
        change: impl FnOnce(&mut Journal),
    ) -> String {
        let mut journal = Journal::default();
        let space = KeySpace { count: 2, distribution: KeyDistribution::Sequential };
        journal.add_writer(0, Some(KeySequence { space, seed: 0 }));
        journal.get_or_add_partition(&"t".into(), LOG);
        journal.track_records(0, records);
        journal.record_batch_result(
            0,
            &Vec::from_iter(0..records),
            RecordPosition { log: LOG, offset: Some(Offset::ZERO) },
            Outcome::Acked,
        );
        read.iter()
            .zip(0..)
            .for_each(|(number, at)| journal.record_read_back(stamp(*number), LOG, Offset(at)));
        change(&mut journal);
        let mut verdict = CheckResults::default();
        journal.verify(&mut verdict);
        let failed = verdict.counts.iter().filter(|(_, counts)| 0 < counts.1);
        failed
            .map(|((_, check), (all, failed))| format!("{check:?} {failed}/{all}"))
            .collect::<Vec<_>>()
            .join(", ")
    }

    #[test]
    fn each_log_anomaly_fails_its_check() {
        assert_eq!(failed_checks_after(3, &[0, 1, 2], |_| {}), "");
        assert_eq!(failed_checks_after(3, &[0, 1], |_| {}), "NoLoss 1/3");
        assert_eq!(failed_checks_after(3, &[0, 2], |_| {}), "NoLoss 1/3, Offsets 1/2");
        assert_eq!(failed_checks_after(3, &[0, 1, 2, 1], |_| {}), "NoDuplicates 1/3");
        assert_eq!(
            failed_checks_after(3, &[], |it| it.logs[0].verifiable_from = Offset(2)),
            "NoLoss 1/1"
        );
        let mut across_chunks = Vec::from_iter(0..9000);
        across_chunks.swap(CHUNK_SIZE - 1, CHUNK_SIZE);
        assert_eq!(
            failed_checks_after(9000, &across_chunks, |_| {}),
            "Order 1/9000, Offsets 2/9000"
        );
    }

    #[test]
    fn changed_record_fails_once() {
        let read_twice = |it: &mut Journal| (0..2).for_each(|_| it.record_changed(stamp(1)));
        assert_eq!(failed_checks_after(3, &[0, 1, 2], read_twice), "Unchanged 1/3");
    }

    #[test]
    fn compaction_excuses_only_records_with_a_later_one_of_their_key() {
        for (read, failed) in [(&[2, 3][..], ""), (&[1, 2], "NoLoss 1/3"), (&[3], "NoLoss 2/3")] {
            let compact = |it: &mut Journal| {
                let offsets =
                    read.iter().map(|number| (u64::from(number % 2), Offset(u64::from(*number))));
                it.logs[0].last_offsets = Some(offsets.collect());
                read.iter()
                    .for_each(|at| it.record_read_back(stamp(*at), LOG, Offset(u64::from(*at))));
            };
            assert_eq!(failed_checks_after(4, &[], compact), failed);
        }
    }

    #[test]
    fn partially_visible_or_aborted_transaction_fails() {
        let ended = |outcome| move |it: &mut Journal| it.record_transaction(0, 0..2, outcome);
        assert_eq!(failed_checks_after(2, &[], ended(Outcome::Unknown)), "");
        assert_eq!(failed_checks_after(2, &[0, 1], ended(Outcome::Unknown)), "");
        assert_eq!(failed_checks_after(2, &[0], ended(Outcome::Unknown)), "ExactlyOnce 1/1");
        assert_eq!(
            failed_checks_after(2, &[0, 1], ended(Outcome::Failed)),
            "CommittedOnly 2/2, ExactlyOnce 1/1"
        );
        let consumed_before_abort = |it: &mut Journal| {
            it.record_consumed(stamp(1));
            it.record_transaction(0, 0..2, Outcome::Failed);
        };
        assert_eq!(failed_checks_after(2, &[], consumed_before_abort), "CommittedOnly 1/1");
    }

    #[test]
    fn records_below_committed_offset_need_exactly_one_copy() {
        for (copies, failed) in
            [(&[0, 1][..], ""), (&[0], "ExactlyOnce 1/2"), (&[0, 0, 1, 2], "ExactlyOnce 2/3")]
        {
            let copy = |it: &mut Journal| {
                it.logs[0].copied_by = Some((1, Offset(2)));
                let log = it.get_or_add_partition(&"copy".into(), LOG);
                copies.iter().zip(0..).for_each(|(number, at)| {
                    it.record_read_back(
                        RecordStamp { is_copy: true, ..stamp(*number) },
                        log,
                        Offset(at),
                    )
                });
            };
            assert_eq!(failed_checks_after(3, &[0, 1, 2], copy), failed);
        }
    }
}
