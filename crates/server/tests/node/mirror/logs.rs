//! Reads what a cluster has: its batches as they are, and its records as a consumer gets them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_client::{Admin, Consumer, ConsumerOptions, OffsetSpec};
use ottla_codec::RecordData;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{FetchRequest, ProduceRequest};
use ottla_record::{BatchBuilder, BatchHeader, Batches, Compression};
use ottla_testkit::{matching_files, wait_for};
use ottla_types::{Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::{TIMEOUT, client};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: String,
    /// Empty for a tombstone.
    pub(super) value: String,
}

/// By partition and offset.
pub(super) type Records = BTreeMap<(u64, u64), Record>;

/// A partition's offsets and batches.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) offsets: Range<u64>,
    pub(super) last_stable: u64,
    pub(super) batches: Vec<BatchHeader>,
}

impl Log {
    /// Retries while the partition is unavailable.
    pub(super) fn read(brokers: &str, topic: &str, partition: u32) -> Result<Self> {
        retry(&format!("{topic}-{partition}"), || {
            block_on(Self::fetch(brokers, topic, PartitionIndex(partition)))
        })
    }

    async fn fetch(brokers: &str, topic: &str, index: PartitionIndex) -> Result<Self> {
        let admin = Admin::new(client(brokers)?);
        let mut starts = admin.list_offsets(topic, &[index], OffsetSpec::Earliest).await?;
        let start = starts.remove(&index).context("no result")??.offset.context("no offset")?;
        let topic_id = admin.client().refreshed_topic(topic, false).await?.id;
        let leader = admin.client().connect_to_leader(topic, index).await?;

        let mut log = Self { offsets: start.0..start.0, ..Self::default() };
        let mut end = None;
        while end.is_none_or(|end| log.offsets.end < end) {
            let partition = FetchPartition {
                partition: index.to_wire(),
                fetch_offset: Offset(log.offsets.end).to_wire(),
                partition_max_bytes: 1 << 20,
                ..Default::default()
            };
            let partitions = [partition].into_iter().collect();
            let topics = [FetchTopic { topic: topic.into(), topic_id, partitions }].into();
            let request =
                FetchRequest { topics, min_bytes: 1, max_wait_ms: 100, ..Default::default() };

            let response = leader.send(&request).await?;
            let data = &response.responses.first().context("no topic")?.partitions[0];
            ensure!(data.error_code == 0, "Fetch failed with error {}", data.error_code);
            end.get_or_insert(data.high_watermark.try_into()?);
            log.last_stable = data.last_stable_offset.try_into()?;

            let bytes = data.records.as_ref().and_then(RecordData::as_bytes).cloned();
            for batch in Batches::new(bytes.unwrap_or_default()) {
                let header = *batch?.header();
                log.offsets.end = header.next_offset().0;
                log.batches.push(header);
            }
        }
        Ok(log)
    }

    /// The base offset and checksum of each batch that has one of these offsets.
    pub(super) fn checksums(&self, offsets: &Range<u64>) -> Vec<(u64, u32)> {
        let overlaps = |it: &&BatchHeader| {
            offsets.start < it.next_offset().0 && it.base_offset.0 < offsets.end
        };
        let batches = self.batches.iter().filter(overlaps).filter(|_| !offsets.is_empty());

        batches.map(|it| (it.base_offset.0, it.crc)).collect()
    }
}

/// The batches in a stopped replica's directory, by base offset.
pub(super) fn stored_batches(directory: &Path) -> Result<BTreeMap<Offset, BatchHeader>> {
    let mut batches = BTreeMap::new();

    for segment in matching_files(directory, ".log")? {
        for batch in Batches::new(std::fs::read(segment)?.into()) {
            let header = *batch?.header();
            batches.insert(header.base_offset, header);
        }
    }
    Ok(batches)
}

/// What a consumer with `read_committed` gets without waiting for an open transaction.
pub(super) fn committed_records(brokers: &str, topic: &str) -> Result<Records> {
    let read = async || {
        let admin = Admin::new(client(brokers)?);
        let mut options = ConsumerOptions::default();
        options.read_committed = true;
        options.max_wait = Duration::from_millis(50);

        let mut records = Records::new();
        for partition in &admin.client().refreshed_topic(topic, false).await?.partitions {
            let index = partition.index;
            let end = Offset(Log::fetch(brokers, topic, index).await?.last_stable);
            let mut consumer = Consumer::new(admin.client().clone(), options.clone());
            consumer.assign_at(topic, index, OffsetSpec::Earliest).await?;

            while consumer.positions().any(|(_, _, position)| position < end) {
                for it in consumer.poll(Duration::from_millis(100)).await? {
                    let text = |bytes: Option<Bytes>| {
                        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
                    };
                    let record = Record { key: text(it.key), value: text(it.value) };
                    records.insert((index.0.into(), it.offset.0), record);
                }
            }
        }
        Ok(records)
    };
    retry(topic, || block_on(read()))
}

/// Sends one record to partition 0, as a producer with this id would send its first, and returns its offset.
pub(super) fn produce_as(brokers: &str, topic: &str, producer: ProducerId) -> Result<u64> {
    let send = async || {
        let client = client(brokers)?;
        let now = std::time::UNIX_EPOCH.elapsed()?.as_millis().try_into()?;
        let mut batch =
            BatchBuilder::new(Compression::None).producer(producer, ProducerEpoch(0), Sequence(0));
        batch.push_pair(Timestamp(now), Some(b"raw"), Some(b"raw"));

        let records = Some(RecordData::Bytes(batch.build()?));
        let data = TopicProduceData {
            name: topic.into(),
            topic_id: client.refreshed_topic(topic, false).await?.id,
            partition_data: [PartitionProduceData { index: 0, records }].into_iter().collect(),
        };
        let topic_data = [data].into_iter().collect();
        let request =
            ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 5000, topic_data };

        let leader = client.connect_to_leader(topic, PartitionIndex(0)).await?;
        let response = leader.send(&request).await?;
        let result = &response.responses[0].partition_responses[0];
        ensure!(result.error_code == 0, "Produce failed with error {}", result.error_code);
        Ok(result.base_offset.try_into()?)
    };
    retry("a producer's first batch", || block_on(send()))
}

pub(super) fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT / 3, work).await? })
}

pub(super) fn retry<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let mut last = String::new();
    wait_for(what, TIMEOUT, || attempt().map_err(|error| last = format!("{error:#}")).ok())
        .context(last)
}
