//! Compares the records that a share group's members have accepted with the log.
//!
//! An offset that no member accepted may be a transaction marker or a deleted record, so only reading the log tells
//! whether a record is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::{Admin, Client, ClientError, Consumer, ConsumerOptions, OffsetSpec};
use ottla_types::{Offset, PartitionIndex};
use tokio::time::Instant;

use crate::dispatch::ScenarioRunner;
use crate::range_set::RangeSet;
use crate::topics::{POLL_INTERVAL, list_offsets};

pub(crate) type OffsetSets = BTreeMap<(Arc<str>, PartitionIndex), RangeSet>;

/// The offsets that a scenario's members have accepted.
#[derive(Default)]
pub(crate) struct AcceptedOffsets {
    /// The broker may or may not have stored the acknowledgement.
    pub(crate) sent: OffsetSets,
    pub(crate) confirmed: OffsetSets,
    /// Offsets that were released and have not been accepted since.
    pub(crate) released: BTreeSet<(Arc<str>, PartitionIndex, u64)>,
}

impl AcceptedOffsets {
    /// The first offset that the group must still deliver: a released one, or the one after the last accepted.
    fn backlog_start(&self, topic: &str, index: PartitionIndex) -> u64 {
        let topic: Arc<str> = Arc::from(topic);
        let partition = (topic.clone(), index, 0)..=(topic.clone(), index, u64::MAX);
        let end = self.sent.get(&(topic, index)).map_or(0, RangeSet::end);
        self.released.range(partition).next().map_or(end, |first| end.min(first.2))
    }
}

/// Whether a partition has a released record, or one after the last that was accepted.
pub(crate) async fn has_backlog(
    runner: &ScenarioRunner,
    client: &Client,
) -> Result<bool, ClientError> {
    let admin = Admin::new(client.clone());
    for topic in &runner.scenario.topics {
        for (index, end) in list_offsets(&admin, topic, OffsetSpec::Latest).await? {
            let accepted = accepted_offsets(runner, topic, index);
            let start = runner.accepted.lock().backlog_start(topic, index);
            let mut reader = LogReader::new(client, topic, index, start..end.0);
            while let Some(offsets) = reader.poll().await? {
                if offsets.iter().any(|offset| !accepted.contains(*offset)) {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

/// Counts the records that the group's start offsets have passed, although no member accepted them. The
/// records after those offsets can still be delivered.
pub(crate) async fn count_skipped(
    runner: &ScenarioRunner,
    admin: &Admin,
    stall_timeout: Duration,
) -> Result<u64, ClientError> {
    let group = runner.shared.group_id(&runner.scenario);
    let mut skipped = 0;
    for ((topic, index), progress) in admin.share_group_offsets(&group).await? {
        let accepted = accepted_offsets(runner, &topic, index);
        let unaccepted = accepted.next_missing(0)..progress.start.0;
        let mut reader = LogReader::new(admin.client(), &topic, index, unaccepted);
        let mut deadline = Instant::now() + stall_timeout;
        while let Some(offsets) = reader.poll().await? {
            skipped += offsets.iter().filter(|offset| !accepted.contains(**offset)).count() as u64;
            if !offsets.is_empty() {
                deadline = Instant::now() + stall_timeout;
            } else if deadline < Instant::now() {
                let what = format!("reading {topic}-{index} up to offset {}", progress.start);
                return Err(ClientError::TimedOut { what, last: None });
            }
        }
    }
    Ok(skipped)
}

fn accepted_offsets(runner: &ScenarioRunner, topic: &str, index: PartitionIndex) -> RangeSet {
    runner.accepted.lock().sent.get(&(Arc::from(topic), index)).cloned().unwrap_or_default()
}

/// Reads a range of one partition with `read_uncommitted`, the isolation level of a new share group.
struct LogReader {
    consumer: Consumer,
    end: u64,
}

impl LogReader {
    fn new(client: &Client, topic: &str, index: PartitionIndex, range: Range<u64>) -> Self {
        let mut options = ConsumerOptions::default();
        options.read_committed = false;
        options.reset = Some(OffsetSpec::Earliest);
        let mut consumer = Consumer::new(client.clone(), options);
        consumer.assign(topic, index, Offset(range.start));
        Self { consumer, end: range.end }
    }

    /// The offsets of the next records, if any; `None` at the end of the range.
    async fn poll(&mut self) -> Result<Option<Vec<u64>>, ClientError> {
        if self.consumer.positions().any(|(_, _, next)| self.end <= next.0) {
            return Ok(None);
        }
        let records = match self.consumer.poll(POLL_INTERVAL).await {
            Err(error) if error.is_retriable() => {
                tokio::time::sleep(POLL_INTERVAL).await;
                Vec::new()
            }
            polled => polled?,
        };
        Ok(Some(records.iter().map(|it| it.offset.0).filter(|it| *it < self.end).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_starts_at_a_released_record_below_the_accepted_ones() {
        let (mut offsets, first) = (AcceptedOffsets::default(), PartitionIndex(0));
        offsets.sent.entry(("t".into(), first)).or_default().insert(5..9);
        offsets.released.insert(("t".into(), PartitionIndex(1), 2));
        assert_eq!(offsets.backlog_start("t", first), 9);
        offsets.released.insert(("t".into(), first, 4));
        assert_eq!(offsets.backlog_start("t", first), 4);
    }
}
