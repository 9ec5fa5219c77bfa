//! Reads and writes this cluster's `_schemas` as a client.

use std::time::{Duration, Instant};

use ottla_client::{
    Admin, AlterOp, ConfigAlteration, ConfigResource, Consumer, ConsumerOptions, Delivery,
    OffsetSpec, OutgoingRecord, Producer, ProducerOptions, ResourceType, TopicMetadata,
};
use ottla_config::{RawConfigs, RegistryConfig};
use ottla_registry::TOPIC;
use ottla_tier::SchemasRecord;
use ottla_types::{Offset, PartitionIndex};

use crate::tier::restore::existing::overrides;
use crate::{Exit, Failure};

const PARTITION: PartitionIndex = PartitionIndex(0);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// A write ends before the next begins, so that no record follows one that has failed.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// More than a record takes in a batch, beside its key and value.
const RECORD_OVERHEAD_BYTES: usize = 32;

pub(super) struct ExistingTopic {
    pub(super) partitions: u32,
    pub(super) configs: RawConfigs,
    /// Those of the first partition, which is the only one that registries use.
    pub(super) records: Vec<SchemasRecord>,
    pub(super) end: Offset,
}

impl ExistingTopic {
    pub(super) async fn read(admin: &Admin, metadata: &TopicMetadata) -> Result<Self, Failure> {
        let mut options = ConsumerOptions::default();
        options.reset = None;
        options.max_wait = POLL_TIMEOUT;

        let mut consumer = Consumer::new(admin.client().clone(), options);
        consumer.assign_at(TOPIC, PARTITION, OffsetSpec::Earliest).await?;
        let ends = consumer.fetch_end_offsets().await?;

        let mut records = Vec::new();
        let mut progressed = Instant::now();
        while !consumer.has_read_up_to(&ends) {
            if progressed.elapsed() > admin.client().options().api_timeout {
                return Err(Failure::new(Exit::Connection, format!("timed out reading {TOPIC}")));
            }

            for record in consumer.poll(POLL_TIMEOUT).await? {
                progressed = Instant::now();
                records.push(SchemasRecord::new(record.offset, record.key, record.value));
            }
        }

        let end = consumer.positions().next().map_or(Offset::ZERO, |(.., next)| next);
        let partitions = u32::try_from(metadata.partitions.len()).unwrap_or(u32::MAX);
        Ok(Self { partitions, configs: overrides(admin, TOPIC).await?, records, end })
    }
}

/// Fails unless each record gets its offset.
pub(super) async fn append(
    admin: &Admin,
    records: impl Iterator<Item = SchemasRecord>,
) -> Result<(), Failure> {
    let mut options = ProducerOptions::default();
    options.create_topics = false;
    options.batch_bytes = WRITE_BYTES_MAX;
    // Only a flush sends a batch.
    options.linger = Duration::from_secs(10);
    let mut producer = Producer::new(admin.client().clone(), options);

    let mut pending = Vec::new();
    let mut pending_bytes = 0;
    for SchemasRecord { offset, key, value, .. } in records {
        let bytes =
            RECORD_OVERHEAD_BYTES + key.iter().chain(&value).map(|it| it.len()).sum::<usize>();
        if pending_bytes + bytes > WRITE_BYTES_MAX {
            flush(&mut producer, std::mem::take(&mut pending)).await?;
            pending_bytes = 0;
        }

        let record =
            OutgoingRecord { key, value, partition: Some(PARTITION), ..Default::default() };
        pending.push(PendingRecord { offset, delivery: producer.send(TOPIC, record).await? });
        pending_bytes += bytes;
    }
    flush(&mut producer, pending).await
}

struct PendingRecord {
    offset: Offset,
    delivery: Delivery,
}

async fn flush(producer: &mut Producer, pending: Vec<PendingRecord>) -> Result<(), Failure> {
    let failure = |reason: String| {
        Failure::new(Exit::Failed, format!("failed to write {TOPIC}: {reason}"))
            .with_hint("Repeat the command to continue.")
    };

    producer.flush().await;
    for PendingRecord { offset, delivery } in pending {
        let result = delivery.await.map_err(|error| failure(error.to_string()))?;
        let written = result.map_err(|error| failure(error.to_string()))?;

        if written.offset.is_some_and(|it| it != offset) {
            let text = format!("another client has written {TOPIC} during the restore");
            let hint = "Stop any other registry, delete the topic, and repeat the command.";
            return Err(Failure::new(Exit::Conflict, text).with_hint(hint));
        }
    }
    Ok(())
}

/// Marks the restore as finished.
pub(super) async fn finish(admin: &Admin, is_managed: bool) -> Result<(), Failure> {
    let name = RegistryConfig::RESTORING.to_owned();
    let mut changes = vec![ConfigAlteration { name, op: AlterOp::Delete, value: None }];

    if is_managed {
        let name = RegistryConfig::MANAGED.to_owned();
        changes.push(ConfigAlteration { name, op: AlterOp::Set, value: Some("true".to_owned()) });
    }

    let resource = ConfigResource::new(ResourceType::Topic, TOPIC);
    Ok(admin.alter_configs(&resource, &changes, false).await?)
}
