//! Writes a share-partition's dead letters (KIP-1191), using the same headers and target partition as Kafka 4.4.
//!
//! Dead letters are written at least once: the record stays in the archiving state, even across a leader change, until
//! its dead letter is committed. As in Kafka, if the topic is missing or rejects the write permanently, the record is
//! archived without a dead letter, so that the share-partition is not blocked.

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{InlineVec, RecordData, Str};
use ottla_config::DEAD_LETTER_TOPIC;
use ottla_metadata::{ClusterImage, ConfigKind, ConfigResource};
use ottla_metrics::{label, table};
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{CreateTopicsRequest, ProduceRequest};
use ottla_record::{
    Batch, BatchBuilder, Batches, Compression, DecompressLimits, NewRecord, Record,
};
use ottla_share::DeadLetters;
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, Timestamp, TopicId};

use super::{SharePartitionHandle, SharePartitionManager};

const ENABLE_CONFIG: &str = "errors.deadletterqueue.group.enable";
const COPY_RECORD_CONFIG: &str = "errors.deadletterqueue.copy.record.enable";
/// Number of bytes read from the source partition at a time.
const READ_BYTES: usize = 256 << 10;

enum WriteFailure {
    Retriable,
    Permanent(String),
}

#[derive(Clone)]
struct Destination {
    name: Str,
    id: TopicId,
    partition: PartitionIndex,
    leader: NodeId,
    max_bytes: usize,
    copy_records: bool,
}

/// Writes one batch of the oldest pending dead letters. Returns the offset below which no dead letter is pending any
/// more, or `None` if the write must be retried. If the group no longer has a dead-letter topic (`is_enabled` is
/// false), all of `pending` is skipped.
pub(super) async fn write(
    manager: &SharePartitionManager,
    handle: &Arc<SharePartitionHandle>,
    pending: &[DeadLetters],
    is_enabled: bool,
) -> Option<Offset> {
    let group = &*handle.key.group;
    let pending_end = pending.last()?.records.offsets.end;
    if !is_enabled {
        return Some(pending_end);
    }

    let meter =
        |metric| manager.replicas.node.metrics.meter(metric, &label::ShareGroup { group }.pairs());
    let (result, end) = match prepare_batch(manager, handle, pending).await {
        Ok(PreparedBatch { destination, bytes, end }) => {
            let sent = send(manager, destination, bytes).await;
            meter(&table::DEAD_LETTER_REQUESTS).mark(1);
            meter(&table::FAILED_DEAD_LETTER_REQUESTS).mark(sent.is_err().into());
            (sent, end)
        }
        Err(failure) => (Err(failure), pending_end),
    };

    let records = count_below(pending, end);
    match result {
        Ok(()) => meter(&table::DEAD_LETTERS).mark(records),
        Err(WriteFailure::Retriable) => return None,
        Err(WriteFailure::Permanent(why)) => {
            manager.meters.lost_dead_letters.add(records);
            let partition = handle.partition.topic_partition();
            let first = pending.first()?.records.offsets.start;
            tracing::warn!(group, %partition, %first, records, why, "archiving records without writing dead letters");
        }
    }

    Some(end)
}

/// The number of dead letters with an offset below `end`.
fn count_below(pending: &[DeadLetters], end: Offset) -> u64 {
    let ranges = pending.iter().map(|letters| &letters.records.offsets);
    ranges
        .filter(|range| range.start < end)
        .map(|range| range.end.min(end).since(range.start))
        .sum()
}

struct PreparedBatch {
    destination: Destination,
    bytes: Bytes,
    /// The source offset after the last dead letter in the batch.
    end: Offset,
}

async fn prepare_batch(
    manager: &SharePartitionManager,
    handle: &Arc<SharePartitionHandle>,
    pending: &[DeadLetters],
) -> Result<PreparedBatch, WriteFailure> {
    let destination = resolve_destination(manager, handle).await?;

    let source = handle.clone();
    let target = destination.clone();
    let letters = pending.to_vec();
    let now = manager.replicas.node.clock.wall().timestamp();
    // Building the batch may block on disk reads and decompression.
    let batch =
        tokio::task::spawn_blocking(move || build_batch(&source, &target, &letters, now)).await;
    let (bytes, end) = batch.map_err(|_| WriteFailure::Retriable)??;
    Ok(PreparedBatch { destination, bytes, end })
}

fn config_value<'a>(
    image: &'a ClusterImage,
    kind: ConfigKind,
    name: &str,
    key: &str,
) -> Option<&'a str> {
    Some(image.configs().get(&ConfigResource { kind, name: name.into() })?.get(key)?.trim())
}

async fn resolve_destination(
    manager: &SharePartitionManager,
    handle: &SharePartitionHandle,
) -> Result<Destination, WriteFailure> {
    let node = &manager.replicas.node;
    let group = &*handle.key.group;
    let image = node.image.load_full();
    let broker = node.config.load_full();
    let is_enabled = |kind, name, key| {
        config_value(&image, kind, name, key).is_some_and(|it| it.eq_ignore_ascii_case("true"))
    };

    let name = config_value(&image, ConfigKind::Group, group, DEAD_LETTER_TOPIC)
        .ok_or(WriteFailure::Retriable)?;
    let prefix = &broker.shares.dead_letter_prefix;
    let fail = |why| Err(WriteFailure::Permanent(why));
    if !name.starts_with(prefix) || name.starts_with("__") {
        return fail(format!("{DEAD_LETTER_TOPIC} is {name}, but must start with {prefix}"));
    }

    let Some(topic) = image.topic(name) else {
        if broker.shares.creates_dead_letter_topics {
            return Err(create_topic(manager, name).await);
        }
        return fail(format!("topic {name} does not exist; create it with {ENABLE_CONFIG}=true"));
    };
    if !is_enabled(ConfigKind::Topic, name, ENABLE_CONFIG) {
        return fail(format!("topic {name} must have {ENABLE_CONFIG}=true"));
    }

    let partition_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let index = handle.key.partition.0.checked_rem(partition_count);
    let partition = PartitionIndex(index.ok_or(WriteFailure::Retriable)?);
    let leader = topic.partitions.get(&partition).and_then(|state| state.leader);

    let topic_max_bytes = config_value(&image, ConfigKind::Topic, name, "max.message.bytes")
        .and_then(|text| text.parse().ok());
    let default_max_bytes =
        usize::try_from(broker.topic_defaults.message_bytes_max).unwrap_or(usize::MAX);

    Ok(Destination {
        name: Str::from(name),
        id: topic.id,
        partition,
        leader: leader.ok_or(WriteFailure::Retriable)?,
        max_bytes: topic_max_bytes.unwrap_or(default_max_bytes),
        copy_records: is_enabled(ConfigKind::Group, group, COPY_RECORD_CONFIG),
    })
}

/// Asks the controller to create the dead-letter topic. Returns `Retriable` on success too, because the write must be
/// retried once the topic appears in the metadata.
async fn create_topic(manager: &SharePartitionManager, name: &str) -> WriteFailure {
    let enabled = CreatableTopicConfig {
        name: Str::from_static(ENABLE_CONFIG),
        value: Some(Str::from_static("true")),
    };
    let topic = CreatableTopic {
        name: Str::from(name),
        num_partitions: -1,
        replication_factor: -1,
        configs: vec![enabled],
        ..Default::default()
    };

    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let result =
        manager.forwarder.send(&request).await.ok().and_then(|it| it.topics.into_iter().next());

    match result.and_then(|it| ErrorCode::from_code(it.error_code)) {
        None | Some(ErrorCode::None | ErrorCode::TopicAlreadyExists) => WriteFailure::Retriable,
        Some(code) if code.retriable() => WriteFailure::Retriable,
        Some(code) => WriteFailure::Permanent(format!("failed to create topic {name}: {code}")),
    }
}

/// Builds a batch of as many dead letters as fit; returns it with the offset after the last one. If a source record is
/// too large or deleted, its dead letter has no key or value.
fn build_batch(
    handle: &SharePartitionHandle,
    target: &Destination,
    pending: &[DeadLetters],
    now: Timestamp,
) -> Result<(Bytes, Offset), WriteFailure> {
    let mut builder = BatchBuilder::new(Compression::None);
    let mut end = Offset::ZERO;
    let mut source = SourceReader::default();
    let partition = handle.key.partition.to_string();

    let offsets = pending.iter().flat_map(|letters| {
        let range = &letters.records.offsets;
        (range.start.0..range.end.0).map(move |offset| (Offset(offset), letters))
    });
    for (offset, letters) in offsets {
        let at = offset.to_string();
        let deliveries = letters.records.deliveries.to_string();
        let cause = if letters.are_rejected {
            "Offset rejected by client."
        } else {
            "Offset delivery count exceeded the threshold."
        };
        let headers = [
            ("__dlq.errors.topic", handle.partition.topic().as_str()),
            ("__dlq.errors.partition", &partition),
            ("__dlq.errors.offset", &at),
            ("__dlq.errors.group", &handle.key.group),
            ("__dlq.errors.delivery.count", &deliveries),
            ("__dlq.errors.message", cause),
        ]
        .map(|(key, value)| (key.as_bytes(), Some(value.as_bytes())));

        let original = if target.copy_records { source.read_record(handle, offset)? } else { None };
        let key = original.and_then(|record| record.key.as_deref());
        let value = original.and_then(|record| record.value.as_deref());
        let mut letter = NewRecord { timestamp: now, key, value, headers: &headers };

        let timestamp_delta = 0;
        let letter_len = letter.encoded_len(builder.count(), timestamp_delta);
        if builder.uncompressed_len() + letter_len > target.max_bytes {
            if builder.count() > 0 {
                break;
            }
            // It does not fit even into an empty batch.
            letter.key = None;
            letter.value = None;
        }

        builder.push(&letter);
        end = offset.next();
    }

    let batch = builder.build().map_err(|error| WriteFailure::Permanent(error.to_string()))?;
    Ok((batch, end))
}

/// Reads source records. Caches the decoded records of one batch, and the raw bytes of the last log read.
#[derive(Default)]
struct SourceReader {
    records: Vec<Record>,
    end: Offset,
    bytes: Bytes,
}

impl SourceReader {
    /// The source record at `offset`, if it still exists. Offsets must be requested in ascending order.
    fn read_record(
        &mut self,
        handle: &SharePartitionHandle,
        offset: Offset,
    ) -> Result<Option<&Record>, WriteFailure> {
        if self.end <= offset {
            let Some(batch) = self.find_batch(handle, offset)? else { return Ok(None) };
            self.end = batch.header().next_offset();
            self.records = batch
                .records(&DecompressLimits::default())
                .into_iter()
                .flatten()
                .map_while(Result::ok)
                .collect();
        }
        let index = self.records.binary_search_by_key(&offset, |record| record.offset).ok();
        Ok(index.and_then(|index| self.records.get(index)))
    }

    /// The first batch that ends after `offset`. Reads the log only if the cached bytes have none.
    fn find_batch(
        &mut self,
        handle: &SharePartitionHandle,
        offset: Offset,
    ) -> Result<Option<Batch>, WriteFailure> {
        let find_in = |bytes: &Bytes| {
            Batches::new(bytes.clone())
                .flatten()
                .find(|batch| offset < batch.header().next_offset())
        };
        if let Some(batch) = find_in(&self.bytes) {
            return Ok(Some(batch));
        }

        let read = handle.partition.read_committed_bytes(offset, READ_BYTES);
        self.bytes = read.map_err(|_| WriteFailure::Retriable)?;
        Ok(find_in(&self.bytes))
    }
}

async fn send(
    manager: &SharePartitionManager,
    target: Destination,
    batch: Bytes,
) -> Result<(), WriteFailure> {
    let partition_data = InlineVec::from_buf([PartitionProduceData {
        index: target.partition.to_wire(),
        records: Some(RecordData::Bytes(batch)),
    }]);
    let topic =
        TopicProduceData { name: target.name.clone(), topic_id: target.id.0, partition_data };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 10_000,
        topic_data: InlineVec::from_buf([topic]),
        ..Default::default()
    };

    let response = manager
        .dead_letter_links
        .send(target.leader, &request)
        .await
        .map_err(|_| WriteFailure::Retriable)?;
    let result = response
        .responses
        .iter()
        .flat_map(|it| &it.partition_responses)
        .next()
        .ok_or(WriteFailure::Retriable)?;

    match ErrorCode::from_code(result.error_code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code if code.retriable() && code != ErrorCode::CorruptMessage => {
            Err(WriteFailure::Retriable)
        }
        code => Err(WriteFailure::Permanent(format!(
            "topic {} rejected the dead letters: {code}",
            target.name
        ))),
    }
}
