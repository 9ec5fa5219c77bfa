//! Evaluates the checks on a journal after its topics have been read back.
//!
//! The `history` crate detects lost, duplicated and reordered records and aborted reads. It needs ten times as much
//! memory as the journal, so it gets one chunk of one writer's records at a time. It does not model transactions, so
//! their record counts are checked here.

use std::collections::BTreeMap;

use ottla_history::{Anomaly, ClientId, Deed, Operation, Outcome, Read, Sent, Value};
use ottla_types::{MonoTime, Offset, PartitionIndex};

use super::Check;
use super::journal::{Entry, Journal, Place, RECORDS_MAX, Sight, Writer};

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// Checked and failed counts, by scenario and check.
    pub(crate) counts: BTreeMap<(usize, Check), (u64, u64)>,
    /// The first failures of each check.
    pub(crate) examples: BTreeMap<Check, Vec<String>>,
    pub(crate) warnings: Vec<String>,
}

impl Verdict {
    pub(super) fn count(&mut self, scenario: usize, check: Check, checked: usize, failed: u64) {
        let counts = self.counts.entry((scenario, check)).or_default();
        *counts = (counts.0 + checked as u64, counts.1 + failed);
    }

    pub(super) fn example(&mut self, check: Check, text: impl FnOnce() -> String) {
        let all = self.examples.entry(check).or_default();
        all.extend((all.len() < EXAMPLES).then(text));
    }
}

impl Journal {
    pub(super) fn judge(&self, verdict: &mut Verdict) {
        let mut excused = 0;
        for writer in &self.writers {
            let mut lasts = BTreeMap::new();
            for (part, first) in writer.entries.chunks(PART).zip((0..).step_by(PART)) {
                let judged: Vec<_> =
                    (first..).zip(part).filter(|(_, entry)| !self.is_excused(entry)).collect();
                excused += part.len() - judged.len();
                self.judge_part(writer, &judged, &mut lasts, verdict);
            }
            self.judge_totals(writer, verdict);
        }
        if 0 < excused {
            verdict.warnings.push(format!("{excused} records were not checked: they could not be read, or retention or compaction may \
                 have removed them"));
        }
        if 0 < self.unkept {
            verdict.warnings.push(format!(
                "only the first {RECORDS_MAX} records were checked; the remaining {} were skipped",
                self.unkept
            ));
        }
    }

    fn is_excused(&self, entry: &Entry) -> bool {
        let from = self.logs.get(entry.log.0 as usize).map(|log| log.complete_from);
        entry.sight != Sight::ReadBack && Some(entry.offset().unwrap_or_default()) < from
    }

    /// `last_reads` holds each partition's last record from earlier chunks, so that ordering is also checked across
    /// chunks.
    fn judge_part(
        &self,
        writer: &Writer,
        part: &[(u32, &Entry)],
        lasts: &mut BTreeMap<PartitionIndex, Read>,
        verdict: &mut Verdict,
    ) {
        let mut reads: Vec<Read> = lasts.values().copied().collect();
        let sent = |read: &Read| Sent {
            partition: read.partition,
            value: read.value,
            offset: Some(read.offset),
        };
        let (mut acked, mut failed, mut unknown) =
            (Vec::from_iter(reads.iter().map(sent)), Vec::new(), Vec::new());
        let (carried, mut read_back) = (acked.len(), 0);
        for (number, entry) in part {
            let read = Read {
                partition: entry.log,
                offset: entry.offset().unwrap_or(Offset::ZERO),
                value: Value((*number).into()),
            };
            match (entry.outcome, entry.sight) {
                (Outcome::Failed, _) => failed.push(sent(&read)),
                (Outcome::Unknown, Sight::None | Sight::ReadBack) => unknown.push(sent(&read)),
                (Outcome::Acked, Sight::ReadBack) => {
                    acked.push(sent(&read));
                    lasts.insert(entry.log, read);
                }
                // A consumed record must be durable too. Its offset may since have been reused by another record.
                _ => acked.push(Sent { offset: None, ..sent(&read) }),
            }
            if entry.sight == Sight::ReadBack
                || (entry.outcome, entry.sight) == (Outcome::Failed, Sight::Consumed)
            {
                read_back += 1;
                reads.push(read);
                reads.extend(writer.again.get(number).map(|&(partition, offset)| Read {
                    partition,
                    offset,
                    ..read
                }));
            }
        }
        let owed = acked.len() - carried;
        let deeds = [
            Deed::Send(acked, Outcome::Acked),
            Deed::Send(failed, Outcome::Failed),
            Deed::Send(unknown, Outcome::Unknown),
            Deed::Poll(reads),
        ];
        let report = ottla_history::check(&deeds.map(|deed| Operation {
            client: ClientId(0),
            begun: MonoTime::ZERO,
            ended: MonoTime::ZERO,
            deed,
        }));
        self.count_part(writer, part, (&report, owed, read_back), verdict);
    }

    /// Adds a chunk's results to the verdict. `expected` records had to be in the log, and `read_back` records were
    /// found.
    fn count_part(
        &self,
        writer: &Writer,
        part: &[(u32, &Entry)],
        (report, owed, read_back): (&ottla_history::Report, usize, usize),
        verdict: &mut Verdict,
    ) {
        for (check, checked, anomaly, what) in [
            (
                Check::NoLoss,
                owed,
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
            verdict.count(writer.scenario, check, checked, report.count(anomaly));
            for found in report.examples().iter().filter(|found| found.anomaly == anomaly) {
                let told = || writer.entries.get(found.value?.0 as usize)?.offset();
                verdict.example(check, || {
                    self.tell((found.partition, found.offset.or_else(told)), what)
                });
            }
        }
        verdict.count(writer.scenario, Check::Offsets, read_back, 0);
        for (_, entry) in part.iter().filter(|(_, entry)| entry.has_moved) {
            verdict.count(writer.scenario, Check::Offsets, 0, 1);
            let what = "was acknowledged with a different offset, or follows a higher offset";
            verdict.example(Check::Offsets, || self.tell((entry.log, entry.offset()), what));
        }
    }

    fn judge_totals(&self, writer: &Writer, verdict: &mut Verdict) {
        let mut note = |scenario, entry: &Entry, is_right: bool, what: &dyn Fn() -> String| {
            verdict.count(scenario, Check::ExactlyOnce, 1, u64::from(!is_right));
            if !is_right {
                verdict.example(Check::ExactlyOnce, || {
                    self.tell((entry.log, entry.offset()), &what())
                });
            }
        };
        for numbers in &writer.transactions {
            let entries = writer.entries.get(numbers.clone()).unwrap_or_default();
            let Some(first) =
                entries.first().filter(|_| !entries.iter().any(|it| self.is_excused(it)))
            else {
                continue;
            };
            let once = entries.iter().filter(|entry| entry.sight == Sight::ReadBack).count();
            let twice = writer.again.range(numbers.start as u32..numbers.end as u32).count();
            let is_whole = once == entries.len() && twice == 0 && first.outcome != Outcome::Failed;
            let is_absent = once == 0 && first.outcome != Outcome::Acked;
            let what = || {
                format!(
                    "starts a transaction of {} records, of which {} are visible",
                    entries.len(),
                    once + twice
                )
            };
            note(writer.scenario, first, is_whole || is_absent, &what);
        }
        for entry in writer.entries.iter().filter(|entry| !self.is_excused(entry)) {
            let Some((scenario, end)) =
                self.logs.get(entry.log.0 as usize).and_then(|log| log.copied)
            else {
                continue;
            };
            let owed = u8::from(entry.sight == Sight::ReadBack && entry.offset() < Some(end));
            if 0 < owed.max(entry.copies) {
                note(scenario, entry, entry.copies == owed, &|| {
                    format!("has {} copies instead of {owed}", entry.copies)
                });
            }
        }
    }

    fn tell(&self, (log, offset): Place, what: &str) -> String {
        let name = self
            .logs
            .get(log.0 as usize)
            .map(|log| format!("{}-{}", log.topic, log.index))
            .unwrap_or_default();
        offset.map_or_else(
            || format!("a record of {name} {what}"),
            |offset| format!("the record at offset {offset} of {name} {what}"),
        )
    }
}

/// Number of records checked at a time; small enough to fit in the CPU cache.
const PART: usize = 8192;
const EXAMPLES: usize = 3;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::Mark;
    use super::*;

    const LOG: PartitionIndex = PartitionIndex(0);

    fn mark(number: u32) -> Mark {
        Mark { run: 0, writer: 0, number, due: Duration::ZERO, is_copy: false }
    }

    /// Returns the failed checks when `records` records were acknowledged in order and the log contains those in
    /// `read`.
    fn failures(records: u64, read: &[u32], change: impl FnOnce(&mut Journal)) -> String {
        let mut journal = Journal::default();
        journal.new_writer(0);
        journal.log(&"t".into(), LOG);
        journal.announce(0, records);
        journal.answered(0, &Vec::from_iter(0..records), (LOG, Some(Offset::ZERO)), Outcome::Acked);
        read.iter()
            .zip(0..)
            .for_each(|(number, at)| journal.read_back(mark(*number), LOG, Offset(at)));
        change(&mut journal);
        let mut verdict = Verdict::default();
        journal.judge(&mut verdict);
        let failed = verdict.counts.iter().filter(|(_, counts)| 0 < counts.1);
        failed
            .map(|((_, check), (all, failed))| format!("{check:?} {failed}/{all}"))
            .collect::<Vec<_>>()
            .join(", ")
    }

    #[test]
    fn each_fault_of_a_log_fails_its_check() {
        assert_eq!(failures(3, &[0, 1, 2], |_| {}), "");
        assert_eq!(failures(3, &[0, 1], |_| {}), "NoLoss 1/3");
        assert_eq!(failures(3, &[0, 2], |_| {}), "NoLoss 1/3, Offsets 1/2");
        assert_eq!(failures(3, &[0, 1, 2, 1], |_| {}), "NoDuplicates 1/3");
        assert_eq!(failures(3, &[], |it| it.logs[0].complete_from = Offset(2)), "NoLoss 1/1");
        let mut across_parts = Vec::from_iter(0..9000);
        across_parts.swap(PART - 1, PART);
        assert_eq!(failures(9000, &across_parts, |_| {}), "Order 1/9000, Offsets 2/9000");
    }

    #[test]
    fn a_transaction_is_visible_whole_or_not_at_all() {
        let ended = |outcome| move |it: &mut Journal| it.ended(0, 0..2, outcome);
        assert_eq!(failures(2, &[], ended(Outcome::Unknown)), "");
        assert_eq!(failures(2, &[0, 1], ended(Outcome::Unknown)), "");
        assert_eq!(failures(2, &[0], ended(Outcome::Unknown)), "ExactlyOnce 1/1");
        assert_eq!(
            failures(2, &[0, 1], ended(Outcome::Failed)),
            "CommittedOnly 2/2, ExactlyOnce 1/1"
        );
        let shown_early = |it: &mut Journal| {
            it.consumed(mark(1));
            it.ended(0, 0..2, Outcome::Failed);
        };
        assert_eq!(failures(2, &[], shown_early), "CommittedOnly 1/1");
    }

    #[test]
    fn what_is_below_the_committed_offset_has_one_copy() {
        for (copies, failed) in
            [(&[0, 1][..], ""), (&[0], "ExactlyOnce 1/2"), (&[0, 0, 1, 2], "ExactlyOnce 2/3")]
        {
            let copy = |it: &mut Journal| {
                it.logs[0].copied = Some((1, Offset(2)));
                let log = it.log(&"copy".into(), LOG);
                copies.iter().zip(0..).for_each(|(number, at)| {
                    it.read_back(Mark { is_copy: true, ..mark(*number) }, log, Offset(at))
                });
            };
            assert_eq!(failures(3, &[0, 1, 2], copy), failed);
        }
    }
}
