//! Encodes and decodes `__transaction_state` records. They are described in `docs/formats/transactions.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::{Message, Reader, Str, encode_with_prefix};
use ottla_coordinator::SkipReason;
use ottla_types::{PartitionIndex, ProducerEpoch, ProducerId, TopicName, TopicPartition, WallTime};

use crate::api::Record;
use crate::generated::transaction_log_value::PartitionsSchema;
use crate::generated::{TransactionLogKey, TransactionLogValue};
use crate::producer::Producer;
use crate::transaction::{Ending, Idle, Open, Transaction, TransactionMetadata};
use crate::types::{Outcome, Status, TransactionVersion, TransactionalId};

/// The record type in the key of every `__transaction_state` record; there is no other type.
const TRANSACTION_LOG: i16 = 0;

/// Encodes the record for a transactional id; a tombstone if `stage` is `None`. `level` is the cluster's
/// `transaction.version`, which selects the version of the record value.
pub(crate) fn encode(
    id: &TransactionalId,
    stage: Option<&TransactionMetadata>,
    level: TransactionVersion,
) -> Record {
    let key = TransactionLogKey { transactional_id: Str::from(id.as_str()) };
    let version = i16::from(level >= TransactionVersion::V1);
    let value = stage.map(|stage| log_value(stage, version));
    let reason = "the transactional id and its partitions came from requests, which have the same length limits";
    Record {
        key: encode_with_prefix(TRANSACTION_LOG, &key, 0).expect(reason),
        value: value.map(|value| encode_with_prefix(version, &value, version).expect(reason)),
    }
}

fn log_value(stage: &TransactionMetadata, version: i16) -> TransactionLogValue {
    let producer = stage.producer();
    let mut topics: BTreeMap<&TopicName, Vec<i32>> = BTreeMap::new();
    for partition in stage.partitions().into_iter().flatten() {
        topics.entry(&partition.topic).or_default().push(partition.partition.to_wire());
    }
    let topics = topics.into_iter().map(|(topic, partition_ids)| PartitionsSchema {
        topic: Str::from(&**topic),
        partition_ids,
    });

    let mut log_value = TransactionLogValue {
        producer_id: producer.id.to_wire(),
        producer_epoch: producer.epoch.to_wire(),
        transaction_timeout_ms: i32::try_from(stage.timeout().as_millis()).unwrap_or(i32::MAX),
        transaction_status: stage.status().id(),
        transaction_partitions: (stage.status() != Status::Empty).then(|| topics.collect()),
        transaction_last_update_timestamp_ms: stage.updated().as_millis(),
        transaction_start_timestamp_ms: stage.started().map_or(-1, WallTime::as_millis),
        ..TransactionLogValue::default()
    };

    if version >= 1 {
        log_value.previous_producer_id = ProducerId::option_to_wire(producer.previous_id);
        log_value.next_producer_id = ProducerId::option_to_wire(producer.next_id);
        log_value.client_transaction_version = stage.version().level();
    }

    log_value
}

/// Checks that a record of the coordinator's topic can be loaded.
///
/// # Errors
/// Returns the reason why a load would skip it.
pub fn check_record(key: Option<&Bytes>, value: Option<&Bytes>) -> Result<(), SkipReason> {
    decode(key, value).map(drop)
}

/// Decodes a record. As in Kafka, bytes after the key or the value are ignored.
pub(crate) fn decode(
    key: Option<&Bytes>,
    value: Option<&Bytes>,
) -> Result<(TransactionalId, Option<TransactionMetadata>), SkipReason> {
    let mut key = Reader::new(key.ok_or_else(SkipReason::null_key)?.clone());
    let id = key.i16("record id").map_err(SkipReason::undecodable)?;
    if id != TRANSACTION_LOG {
        return Err(SkipReason::UnknownType(id));
    }
    let key = TransactionLogKey::decode(&mut key, 0).map_err(SkipReason::undecodable)?;
    let id = TransactionalId::from(&*key.transactional_id);
    let Some(value) = value else { return Ok((id, None)) };
    // No memory budget: a record that was written must load, and the batch size already bounds it.
    let mut value = Reader::with_budget(value.clone(), usize::MAX);
    let version = value.i16("value version").map_err(SkipReason::undecodable)?;
    let value =
        TransactionLogValue::decode(&mut value, version).map_err(SkipReason::undecodable)?;
    let invalid = || SkipReason::undecodable("invalid status, producer, timeout or partition");
    Ok((id, Some(stage_from_log_value(value).ok_or_else(invalid)?)))
}

fn stage_from_log_value(value: TransactionLogValue) -> Option<TransactionMetadata> {
    let status = Status::ALL.into_iter().find(|status| status.id() == value.transaction_status)?;
    let producer = Producer {
        id: ProducerId::from_wire(value.producer_id)?,
        epoch: ProducerEpoch::from_wire(value.producer_epoch)?,
        last_epoch: None,
        previous_id: ProducerId::from_wire(value.previous_producer_id),
        next_id: ProducerId::from_wire(value.next_producer_id),
    };

    let timeout = u64::try_from(value.transaction_timeout_ms).ok()?;
    let common = Transaction {
        producer,
        timeout: Duration::from_millis(timeout),
        version: TransactionVersion::from_level(value.client_transaction_version),
        updated: WallTime::from_millis(value.transaction_last_update_timestamp_ms),
        state: (),
    };

    let started = WallTime::from_millis(value.transaction_start_timestamp_ms);
    let partitions = partition_set(value.transaction_partitions.unwrap_or_default())?;
    let idle = |last| TransactionMetadata::Idle(common.with_state(Idle { last }));
    let ending = |outcome| Ending { outcome, partitions: partitions.clone(), started };

    Some(match status {
        Status::Empty => idle(None),
        Status::CompleteCommit => idle(Some((Outcome::Commit, started))),
        Status::CompleteAbort => idle(Some((Outcome::Abort, started))),
        Status::Ongoing => {
            TransactionMetadata::Open(common.with_state(Open { partitions, started }))
        }
        Status::PrepareCommit => {
            TransactionMetadata::Ending(common.with_state(ending(Outcome::Commit)))
        }
        Status::PrepareAbort => {
            TransactionMetadata::Ending(common.with_state(ending(Outcome::Abort)))
        }
    })
}

fn partition_set(topics: Vec<PartitionsSchema>) -> Option<BTreeSet<TopicPartition>> {
    let mut partition_set = BTreeSet::new();
    for topic in topics {
        let name = TopicName::parse(&topic.topic).ok()?;
        for partition in topic.partition_ids {
            let partition = PartitionIndex::from_wire(partition)?;
            partition_set.insert(TopicPartition::new(name.clone(), partition));
        }
    }
    Some(partition_set)
}
