//! Tracks uncommitted changes: the records being written to the log and the requests waiting for them.
//!
//! The state machine commits or rolls back its own changes; the journal tracks which changes belong to which append.

use std::collections::VecDeque;
use std::iter::Sum;
use std::time::Duration;

use ottla_types::{AppendId, MonoTime, Offset};

use crate::batch::{Record, Writer};

/// How many changes and waiting requests belong to an append.
#[derive(Clone, Copy, Debug, Default)]
struct ItemCount {
    changes: usize,
    waiting: usize,
}

impl Sum for ItemCount {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, next| Self {
            changes: sum.changes + next.changes,
            waiting: sum.waiting + next.waiting,
        })
    }
}

#[derive(Debug)]
struct QueuedAppend {
    id: AppendId,
    writer: Writer,
    records: Vec<Record>,
    bytes: usize,
    count: ItemCount,
}

#[derive(Debug)]
struct WrittenAppend {
    end: Offset,
    since: MonoTime,
    deadline: MonoTime,
    count: ItemCount,
}

/// All uncommitted appends, with their changes `C` and the requests `W` waiting for them.
///
/// An append moves from `queued` to `outstanding` (being written) to `appended` (in the log) to `committed`. `changes`
/// and `waiting` hold the items of all appends, oldest first.
#[derive(Debug)]
pub struct Journal<C, W> {
    queued: VecDeque<QueuedAppend>,
    outstanding: Option<(AppendId, ItemCount)>,
    appended: VecDeque<WrittenAppend>,
    /// How many items of the last committed append [`Self::next_committed`] has yet to return.
    committed: ItemCount,
    changes: VecDeque<C>,
    waiting: VecDeque<W>,
    last_id: u64,
    pushed: u64,
}

/// An item of a committed append.
#[derive(Debug, PartialEq, Eq)]
pub enum Committed<C, W> {
    /// A change. An append's changes are returned before its waiting requests.
    Change(C),
    /// A request that was waiting for the append.
    Waiting(W),
}

/// The changes and requests that depended on failed appends.
#[derive(Debug, PartialEq, Eq)]
pub struct Failed<C, W> {
    /// Number of failed appends.
    pub appends: usize,
    /// Their changes, oldest first.
    pub changes: Vec<C>,
    /// The requests that were waiting for them, oldest first.
    pub waiting: Vec<W>,
}

impl<C, W> Default for Journal<C, W> {
    fn default() -> Self {
        Self {
            queued: VecDeque::new(),
            outstanding: None,
            appended: VecDeque::new(),
            committed: ItemCount::default(),
            changes: VecDeque::new(),
            waiting: VecDeque::new(),
            last_id: 0,
            pushed: 0,
        }
    }
}

impl<C, W> Journal<C, W> {
    /// Queues records that must be appended atomically, with their changes and waiting requests. Non-transactional
    /// records are merged into the newest queued append if the result is at most `target` bytes.
    ///
    /// # Panics
    /// If `records` is empty for a non-marker, or non-empty for a marker.
    pub fn push(
        &mut self,
        writer: Writer,
        records: Vec<Record>,
        changes: impl IntoIterator<Item = C>,
        waiting: impl IntoIterator<Item = W>,
        target: usize,
    ) {
        let is_marker = matches!(writer, Writer::Marker(_));
        assert!(records.is_empty() == is_marker, "an append has records unless it is a marker");

        self.pushed += 1;
        let before = ItemCount { changes: self.changes.len(), waiting: self.waiting.len() };
        self.changes.extend(changes);
        self.waiting.extend(waiting);
        let count = ItemCount {
            changes: self.changes.len() - before.changes,
            waiting: self.waiting.len() - before.waiting,
        };

        let bytes = records.iter().map(Record::max_size).sum::<usize>();
        match self.queued.back_mut() {
            Some(last)
                if last.bytes + bytes <= target
                    && (last.writer, writer) == (Writer::Coordinator, Writer::Coordinator) =>
            {
                last.bytes += bytes;
                last.records.extend(records);
                last.count = [last.count, count].into_iter().sum();
            }
            _ => {
                self.last_id += 1;
                let id = AppendId(self.last_id);
                self.queued.push_back(QueuedAppend { id, writer, records, bytes, count });
            }
        }
    }

    /// Makes a request wait for all uncommitted appends; returns the request if there are none.
    ///
    /// # Panics
    /// If an append is outstanding.
    pub fn wait_for_uncommitted(&mut self, waiting: W) -> Option<W> {
        assert!(self.outstanding.is_none(), "the outstanding append must be completed first");
        let newest = match (self.queued.back_mut(), self.appended.back_mut()) {
            (Some(queued), _) => &mut queued.count,
            (None, Some(appended)) => &mut appended.count,
            (None, None) => return Some(waiting),
        };
        newest.waiting += 1;
        self.waiting.push_back(waiting);
        None
    }

    /// The next append to write; it is outstanding until [`Self::mark_appended`] or [`Self::remove_failed`].
    ///
    /// # Panics
    /// If an append is already outstanding.
    pub fn next_append(&mut self) -> Option<(AppendId, Writer, Vec<Record>)> {
        assert!(
            self.outstanding.is_none(),
            "the outstanding append must be completed before the next one"
        );
        let QueuedAppend { id, writer, records, count, .. } = self.queued.pop_front()?;
        self.outstanding = Some((id, count));
        Some((id, writer, records))
    }

    /// Marks the outstanding append as written; `end` is the offset after it. Its requests expire after `timeout`.
    ///
    /// # Panics
    /// If `id` is not the outstanding append.
    pub fn mark_appended(&mut self, id: AppendId, end: Offset, since: MonoTime, timeout: Duration) {
        let count = self.take_outstanding(id);
        if let Some(last) = self.appended.back() {
            assert!(last.end < end, "end offsets must increase");
        }
        let deadline = since.after(timeout);
        self.appended.push_back(WrittenAppend { end, since, deadline, count });
    }

    /// Removes only the failed outstanding append; the queued appends are kept.
    ///
    /// # Panics
    /// If `id` is not the outstanding append.
    pub fn remove_failed(&mut self, id: AppendId) -> Failed<C, W> {
        let failed = self.take_outstanding(id);
        let later: ItemCount = self.queued.iter().map(|queued| queued.count).sum();
        self.remove(1, failed, later)
    }

    /// Removes the failed outstanding append and all queued appends, which depend on its changes.
    ///
    /// # Panics
    /// If `id` is not the outstanding append.
    pub fn remove_failed_and_later(&mut self, id: AppendId) -> Failed<C, W> {
        let outstanding = self.take_outstanding(id);
        let appends = 1 + self.queued.len();
        let queued = self.queued.drain(..).map(|queued| queued.count);
        let failed = queued.chain([outstanding]).sum();
        self.remove(appends, failed, ItemCount::default())
    }

    fn take_outstanding(&mut self, id: AppendId) -> ItemCount {
        let (expected, count) = self.outstanding.take().expect("no append is outstanding");
        assert!(expected == id, "appends must complete in order");
        count
    }

    fn remove(&mut self, appends: usize, failed: ItemCount, later: ItemCount) -> Failed<C, W> {
        let changes = self.changes.len() - later.changes;
        let waiting = self.waiting.len() - later.waiting;
        Failed {
            appends,
            changes: self.changes.drain(changes - failed.changes..changes).collect(),
            waiting: self.waiting.drain(waiting - failed.waiting..waiting).collect(),
        }
    }

    /// Pops the next change or waiting request of the oldest append, if that append is below `high_watermark`.
    pub fn next_committed(&mut self, high_watermark: Offset) -> Option<Committed<C, W>> {
        loop {
            if self.committed.changes > 0 {
                self.committed.changes -= 1;
                return self.changes.pop_front().map(Committed::Change);
            }
            if self.committed.waiting > 0 {
                self.committed.waiting -= 1;
                return self.waiting.pop_front().map(Committed::Waiting);
            }
            let oldest = self.appended.pop_front_if(|oldest| oldest.end <= high_watermark)?;
            self.committed = oldest.count;
        }
    }

    /// Removes and returns the requests that have timed out. Their changes stay in the journal and may still commit.
    pub fn take_timed_out(&mut self, now: MonoTime) -> Vec<W> {
        let expired = self.appended.iter_mut().take_while(|appended| appended.deadline <= now);
        let count: usize = expired.map(|expired| std::mem::take(&mut expired.count.waiting)).sum();
        let first = self.committed.waiting;
        self.waiting.drain(first..first + count).collect()
    }

    /// When the oldest waiting request times out.
    pub fn next_deadline(&self) -> Option<MonoTime> {
        let awaited = self.appended.iter().find(|appended| appended.count.waiting > 0)?;
        Some(awaited.deadline)
    }

    /// Whether the oldest append has been uncommitted for at least `timeout`.
    pub fn is_commit_overdue(&self, now: MonoTime, timeout: Duration) -> bool {
        self.appended.front().is_some_and(|oldest| oldest.since.after(timeout) <= now)
    }

    /// Clears the journal because nothing more will be committed on this broker; returns the waiting requests.
    pub fn close(&mut self) -> impl Iterator<Item = W> + use<C, W> {
        std::mem::take(self).waiting.into_iter()
    }

    /// Number of [`Self::push`] calls so far; used to detect whether an operation wrote records.
    pub fn push_count(&self) -> u64 {
        self.pushed
    }

    /// Number of uncommitted appends.
    pub fn appends(&self) -> usize {
        self.queued.len() + usize::from(self.outstanding.is_some()) + self.appended.len()
    }

    /// Number of uncommitted changes.
    pub fn changes(&self) -> usize {
        self.changes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type TestJournal = Journal<char, u8>;

    fn push(journal: &mut TestJournal, change: char, waiting: u8, target: usize) {
        let record = Record { key: "key".into(), value: None };
        journal.push(Writer::Coordinator, vec![record], [change], [waiting], target);
    }

    /// Marks the oldest queued append as written at time `second`, with end offset `end`. Returns its record count.
    fn append(journal: &mut TestJournal, end: u64, second: u64) -> usize {
        let (id, _, records) = journal.next_append().unwrap();
        let since = MonoTime::from_millis(second * 1000);
        journal.mark_appended(id, Offset(end), since, Duration::from_secs(5));
        records.len()
    }

    fn drain_committed(journal: &mut TestJournal, high_watermark: u64) -> String {
        let parts = std::iter::from_fn(|| journal.next_committed(Offset(high_watermark)));
        let text = parts.map(|part| match part {
            Committed::Change(change) => change.to_string(),
            Committed::Waiting(number) => number.to_string(),
        });
        text.collect()
    }

    #[test]
    fn changes_are_committed_with_their_append() {
        let mut journal = TestJournal::default();
        push(&mut journal, 'a', 1, 200);
        push(&mut journal, 'b', 2, 200);
        push(&mut journal, 'c', 3, 0);
        assert_eq!(append(&mut journal, 2, 0), 2, "two small records share an append");
        assert_eq!(append(&mut journal, 3, 1), 1);
        assert_eq!(journal.wait_for_uncommitted(4), None);
        assert_eq!((journal.appends(), journal.changes()), (2, 3));
        assert_eq!(drain_committed(&mut journal, 1), "");
        assert_eq!(drain_committed(&mut journal, 2), "ab12");
        assert_eq!(drain_committed(&mut journal, 9), "c34");
        assert_eq!(journal.wait_for_uncommitted(5), Some(5));
    }

    #[test]
    fn failed_append_is_removed_alone_or_with_later_appends() {
        let mut journal = TestJournal::default();
        for (change, waiting) in [('a', 1), ('b', 2), ('c', 3), ('d', 4)] {
            push(&mut journal, change, waiting, 0);
        }
        append(&mut journal, 1, 0);
        let (second, ..) = journal.next_append().unwrap();
        let failed = Failed { appends: 1, changes: vec!['b'], waiting: vec![2] };
        assert_eq!(journal.remove_failed(second), failed);
        let (third, ..) = journal.next_append().unwrap();
        let failed = Failed { appends: 2, changes: vec!['c', 'd'], waiting: vec![3, 4] };
        assert_eq!(journal.remove_failed_and_later(third), failed);
        assert_eq!(drain_committed(&mut journal, 1), "a1");
    }

    #[test]
    fn waiting_requests_time_out() {
        let mut journal = TestJournal::default();
        for (change, waiting) in [('a', 1), ('b', 2), ('c', 3)] {
            push(&mut journal, change, waiting, 0);
        }
        append(&mut journal, 1, 0);
        append(&mut journal, 2, 1);
        let at = |second: u64| MonoTime::from_millis(second * 1000);
        assert_eq!(journal.next_deadline(), Some(at(5)));
        assert!(journal.is_commit_overdue(at(3), Duration::from_secs(3)));
        assert_eq!(journal.take_timed_out(at(5)), [1]);
        assert_eq!(journal.next_deadline(), Some(at(6)));
        assert_eq!(
            drain_committed(&mut journal, 1),
            "a",
            "the timed-out request's change is still committed"
        );
        assert_eq!(journal.close().collect::<Vec<_>>(), [2, 3]);
        assert_eq!(journal.changes(), 0);
    }
}
