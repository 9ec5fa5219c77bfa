//! The reference model of what clients sent to and saw in each partition. Replica logs are verified against it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_partitions::PartitionId;
use ottla_record::{Batch, Batches, DecompressLimits};
use ottla_testkit::Random;
use ottla_types::{LeaderEpoch, NodeId, Offset, TopicId};

/// A record's index among all records sent. The record's value is this number followed by random bytes, which are
/// generated with the number as the seed.
pub(crate) type Serial = usize;

#[derive(Debug)]
struct SentRecord {
    partition: PartitionId,
    key: Bytes,
    len: usize,
    sent_at: Duration,
    /// Whether the broker reported that it did not append the record.
    rejected: bool,
}

/// The most aggressive cleanup settings that a topic has ever had.
#[derive(Debug, Default)]
pub(crate) struct CleanupPolicy {
    compacts: bool,
    has_size_limit: bool,
    shortest_retention: Option<Duration>,
}

impl CleanupPolicy {
    pub(crate) fn apply_config(&mut self, key: &str, value: &str) {
        match (key, value.parse().ok().map(Duration::from_millis)) {
            ("cleanup.policy", _) => self.compacts |= value.contains("compact"),
            ("retention.bytes", Some(_)) => self.has_size_limit = true,
            ("retention.ms", Some(time)) => {
                self.shortest_retention =
                    Some(self.shortest_retention.map_or(time, |it| it.min(time)));
            }
            _ => {}
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct PartitionHistory {
    /// Records that were acknowledged with `acks=all`, or seen below a high watermark.
    committed: BTreeMap<Offset, Serial>,
    /// The records for each key, in offset order.
    by_key: BTreeMap<Bytes, Vec<Serial>>,
    /// The highest offset passed to DeleteRecords.
    pub(crate) deleted_to: Offset,
    /// The broker whose oldest records an external program removed, and the offset below which it removed them.
    pub(crate) offloaded: Option<(NodeId, Offset)>,
    /// The one broker whose replica a fault has removed, shortened or reported as corrupt.
    pub(crate) lost_on: Option<NodeId>,
    /// Whether that replica was reported as corrupt, so that its broker may truncate it.
    pub(crate) is_repaired: bool,
    /// Whether the fault shortened one segment of that replica instead of removing its directory.
    pub(crate) is_shortened: bool,
    /// Brokers that reported their replica as lost before the partition had any committed records.
    pub(crate) lost_when_new: BTreeSet<NodeId>,
    /// The last broker to reject a batch because of a resource shortage, and when.
    pub(crate) last_rejection: Option<(NodeId, Duration)>,
    /// The leader epoch and offset of each follower's latest fetch. A fetch implies that the follower's records below
    /// that offset are durable.
    pub(crate) reported_durable: BTreeMap<NodeId, (LeaderEpoch, Offset)>,
    /// For each broker, the metadata end offset when it was last removed from this partition's replica set.
    pub(crate) unassigned_at: BTreeMap<NodeId, Offset>,
}

impl PartitionHistory {
    /// The offset after the last record that is known to be committed.
    pub(crate) fn committed_end(&self) -> Offset {
        self.committed.last_key_value().map_or(Offset::ZERO, |(offset, _)| offset.next())
    }
}

#[derive(Debug)]
pub(crate) struct LogContent {
    pub(crate) start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) end: Offset,
    pub(crate) chunks: Vec<Bytes>,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    sent: Vec<SentRecord>,
    /// Whether a broker has had reason to report a replica as lost, so that data loss warnings are legitimate.
    pub(crate) has_lost_replicas: bool,
    pub(crate) policies: BTreeMap<TopicId, CleanupPolicy>,
    partitions: BTreeMap<PartitionId, PartitionHistory>,
}

impl History {
    pub(crate) fn partition_mut(&mut self, partition: PartitionId) -> &mut PartitionHistory {
        self.partitions.entry(partition).or_default()
    }

    /// Registers a sent record; returns its serial and value. All records with the same key must come from one
    /// producer, which has at most one batch in flight.
    pub(crate) fn register_sent(
        &mut self,
        partition: PartitionId,
        key: Bytes,
        len: usize,
        at: Duration,
    ) -> (Serial, Vec<u8>) {
        let serial = self.sent.len();
        self.partition_mut(partition).by_key.entry(key.clone()).or_default().push(serial);
        self.sent.push(SentRecord { partition, key, len, sent_at: at, rejected: false });
        (serial, record_value(serial, len))
    }

    pub(crate) fn mark_rejected(&mut self, serial: Serial) {
        self.sent.get_mut(serial).expect("the record was sent").rejected = true;
    }

    pub(crate) fn mark_committed(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        serial: Serial,
    ) -> Result<(), String> {
        match self.partition_mut(partition).committed.insert(offset, serial) {
            Some(other) if other != serial => Err(format!(
                "offset {offset} has record {serial}, but had committed record {other}"
            )),
            _ => Ok(()),
        }
    }

    /// Verifies a log against the model, and adds the log's committed records to the model.
    pub(crate) fn verify(
        &mut self,
        id: PartitionId,
        log: &LogContent,
        now: Duration,
    ) -> Result<(), String> {
        let mut found = BTreeMap::new();
        for batch in log.chunks.iter().flat_map(|chunk| Batches::new(chunk.clone())) {
            let corrupt = |error| format!("a batch is corrupt: {error}");
            let batch =
                batch.and_then(|it| Batch::parse_checked(it.into_bytes())).map_err(corrupt)?;
            for record in batch.records(&DecompressLimits::default()).map_err(corrupt)? {
                let record = record.map_err(corrupt)?;
                let (offset, key) = (record.offset, record.key.unwrap_or_default());
                let serial = self.identify_record(id, &key, &record.value.unwrap_or_default());
                let serial = serial.map_err(|problem| format!("offset {offset} has {problem}"))?;
                if found.last_key_value().is_some_and(|(last, _)| offset <= *last) {
                    return Err(format!("offset {offset} is out of order"));
                }
                found.insert(offset, serial);
            }
        }
        let committed = log.start..log.high_watermark.max(log.start);
        for (offset, serial) in found.range(committed.clone()) {
            self.mark_committed(id, *offset, *serial)?;
        }
        let offloaded = self.partition_mut(id).offloaded.map_or(Offset::ZERO, |(_, to)| to);
        if offloaded < log.start {
            self.check_log_start_offset(id, log.start, now)?;
        }
        let Some(partition) = self.partitions.get(&id) else { return Ok(()) };
        let mut missing =
            partition.committed.range(committed).filter(|(it, _)| !found.contains_key(it));
        match missing.find(|(_, serial)| !self.may_be_compacted(**serial)) {
            Some((offset, serial)) => {
                Err(format!("committed record {serial} at offset {offset} is missing"))
            }
            None => Ok(()),
        }
    }

    /// Whether the record may have been compacted away: its topic has had compaction enabled, and a later record with
    /// the same key may be committed.
    fn may_be_compacted(&self, serial: Serial) -> bool {
        let Some(SentRecord { partition, key, .. }) = self.sent.get(serial) else { return false };
        let all = self.partitions.get(partition).and_then(|partition| partition.by_key.get(key));
        let mut later = all.into_iter().flatten().filter(|other| serial < **other);
        self.policies.get(&partition.0).is_some_and(|policy| policy.compacts)
            && later.any(|other| self.sent.get(*other).is_some_and(|other| !other.rejected))
    }

    /// Checks that retention, compaction or DeleteRecords justify a log start offset.
    pub(crate) fn check_log_start_offset(
        &self,
        id: PartitionId,
        start: Offset,
        now: Duration,
    ) -> Result<(), String> {
        let (Some(partition), Some(policy)) = (self.partitions.get(&id), self.policies.get(&id.0))
        else {
            return Ok(());
        };
        let mut deleted = partition.committed.range(partition.deleted_to.min(start)..start);
        let last = deleted.rfind(|(_, serial)| !self.may_be_compacted(**serial));
        let Some((offset, sent)) =
            last.and_then(|(offset, it)| Some((offset, self.sent.get(*it)?)))
        else {
            return Ok(());
        };
        if policy.has_size_limit
            || policy.shortest_retention.is_some_and(|time| sent.sent_at + time <= now)
        {
            return Ok(());
        }
        Err(format!("the log starts at {start}, but nothing allowed deleting offset {offset}"))
    }

    fn identify_record(
        &self,
        id: PartitionId,
        key: &Bytes,
        found: &Bytes,
    ) -> Result<Serial, &'static str> {
        let serial =
            found.first_chunk().and_then(|bytes| usize::try_from(u64::from_be_bytes(*bytes)).ok());
        match serial.and_then(|serial| Some((serial, self.sent.get(serial)?))) {
            None => Err("a record that was never sent"),
            Some((_, sent)) if sent.partition.0 != id.0 => {
                Err("a record from a deleted or different topic")
            }
            Some((_, sent)) if sent.partition != id => Err("a record from another partition"),
            Some((_, sent)) if sent.rejected => Err("a record that was rejected"),
            Some((serial, sent)) if sent.key == key && record_value(serial, sent.len) == *found => {
                Ok(serial)
            }
            Some(_) => Err("a record whose bytes differ from those sent"),
        }
    }
}

fn record_value(serial: Serial, len: usize) -> Vec<u8> {
    let serial = serial as u64;
    let mut random = Random::new(serial);
    let mut value = serial.to_be_bytes().to_vec();
    while value.len() < len {
        value.extend(random.next_u64().to_be_bytes());
    }
    value
}

#[cfg(test)]
mod tests {
    use ottla_record::{BatchBuilder, Compression};
    use ottla_types::{PartitionIndex, Timestamp, Uuid};

    use super::*;

    const ID: PartitionId = (TopicId(Uuid([1; 16])), PartitionIndex(0));
    const OTHER: PartitionId = (TopicId(Uuid([2; 16])), PartitionIndex(0));

    /// Records 0 to 2 are committed at offsets 0 to 2, with keys a, b, a. Record 3 belongs to another topic.
    fn history(policy: &[(&str, &str)]) -> History {
        let mut history = History::default();
        policy.iter().for_each(|(key, value)| {
            history.policies.entry(ID.0).or_default().apply_config(key, value)
        });
        history.policies.entry(ID.0).or_default();
        for (offset, key) in (0..).zip(["a", "b", "a"]) {
            let (serial, _) = history.register_sent(ID, key.into(), 20, Duration::ZERO);
            history.mark_committed(ID, Offset(offset), serial).unwrap();
        }
        history.register_sent(OTHER, "a".into(), 20, Duration::ZERO);
        history
    }

    fn verify(mut history: History, start: u64, records: &[(u64, &str, Vec<u8>)]) -> String {
        let batch = |(offset, key, value): &(u64, &str, Vec<u8>)| {
            let mut batch = BatchBuilder::new(Compression::None).base_offset(Offset(*offset));
            batch.push_pair(Timestamp(1), Some(key.as_bytes()), Some(value));
            batch.build().unwrap()
        };
        let chunks = records.iter().map(batch).collect();
        let log =
            LogContent { start: Offset(start), high_watermark: Offset(3), end: Offset(3), chunks };
        history.verify(ID, &log, Duration::from_secs(5)).err().unwrap_or_default()
    }

    #[test]
    fn detects_lost_changed_and_misplaced_records() {
        let [a, b, c] =
            [(0, "a"), (1, "b"), (2, "a")].map(|(at, key)| (at as u64, key, record_value(at, 20)));
        let with = |second| verify(history(&[]), 0, &[a.clone(), second, c.clone()]);
        assert_eq!(with(b.clone()), "");
        assert!(with((1, "b", record_value(1, 30))).contains("bytes differ"));
        assert!(with((1, "a", record_value(3, 20))).contains("deleted or different topic"));
        assert!(with((1, "a", record_value(0, 20))).contains("had committed record 1"));
        assert!(verify(history(&[]), 0, &[b.clone(), c.clone()]).contains("offset 0 is missing"));

        let compacted = || history(&[("cleanup.policy", "compact")]);
        assert_eq!(verify(compacted(), 0, &[b.clone(), c.clone()]), "");
        assert!(verify(compacted(), 0, &[a, c.clone()]).contains("offset 1 is missing"));

        let retained =
            |millis| verify(history(&[("retention.ms", millis)]), 1, &[b.clone(), c.clone()]);
        assert_eq!(retained("1000"), "");
        assert!(retained("6000").contains("nothing allowed deleting offset 0"));
    }
}
