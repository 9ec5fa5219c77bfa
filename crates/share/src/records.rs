//! Kafka's `__share_group_state` records: snapshots, and the updates between them.

use bytes::Bytes;
use ottla_codec::{Message, Reader, Str, encode_with_prefix};
use ottla_coordinator::{Record, SkipReason};
use ottla_types::{LeaderEpoch, PartitionIndex, TopicId, WallTime};

use crate::api::{ShareKey, StateEpoch};
use crate::generated::{
    ShareSnapshotKey, ShareSnapshotValue, ShareUpdateValue, share_snapshot_value,
    share_update_value,
};
use crate::state::{PersistedState, StateBatch, Update};

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;

/// A share-partition's complete state at the coordinator.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) stored: PersistedState,
    pub(crate) epoch: i32,
    /// When the snapshot was first taken. If pruning rewrites it at the end of the log, `written` is the later time.
    pub(crate) created: WallTime,
    pub(crate) written: WallTime,
}

/// The decoded contents of a record.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Snapshot(Snapshot),
    Update { snapshot_epoch: i32, leader_epoch: Option<LeaderEpoch>, update: Update },
    Deleted,
}

macro_rules! wire_batches {
    ($module:ident, $update:expr) => {
        Vec::from_iter($update.batches.iter().map(StateBatch::to_wire).map(
            |(first_offset, last_offset, delivery_state, delivery_count)| $module::StateBatch {
                first_offset,
                last_offset,
                delivery_state,
                delivery_count,
            },
        ))
    };
}

macro_rules! update_of {
    ($value:expr, $skip_part:expr) => {{
        let all = $value.state_batches.iter();
        let all =
            all.map(|it| (it.first_offset, it.last_offset, it.delivery_state, it.delivery_count));
        let update = Update::from_wire($value.start_offset, $value.delivery_complete_count, all);
        if update.batches.len() < $value.state_batches.len() {
            $skip_part(SkipReason::Inapplicable("invalid state batch; the others were applied"));
        }
        update
    }};
}

/// How many state batches a record may have for its record batch to stay within `bytes`; at least one.
pub(crate) fn state_batches_max(key: &ShareKey, bytes: usize) -> usize {
    // Two offsets, the state, the delivery count and an empty set of tagged fields.
    const STATE_BATCH_BYTES: usize = 8 + 8 + 1 + 2 + 1;
    // An upper bound on the batch and record headers, and on the other fields of the key and the value.
    const OVERHEAD_BYTES: usize = 256;
    (bytes.saturating_sub(OVERHEAD_BYTES + key.group.len()) / STATE_BATCH_BYTES).max(1)
}

pub(crate) fn encode_record(key: &ShareKey, change: &Change) -> Record {
    let (id, value) = match change {
        Change::Deleted => (SNAPSHOT, None),
        Change::Snapshot(Snapshot { stored, epoch, created, written }) => {
            let (start_offset, delivery_complete_count) = stored.records.to_wire();
            let value = ShareSnapshotValue {
                snapshot_epoch: *epoch,
                state_epoch: stored.state_epoch.0,
                leader_epoch: stored.leader_epoch.to_wire(),
                start_offset,
                delivery_complete_count,
                create_timestamp: created.as_millis(),
                write_timestamp: written.as_millis(),
                state_batches: wire_batches!(share_snapshot_value, stored.records),
            };
            (SNAPSHOT, Some(encode_prefixed(0, &value)))
        }
        Change::Update { snapshot_epoch, leader_epoch, update } => {
            let (start_offset, delivery_complete_count) = update.to_wire();
            let value = ShareUpdateValue {
                snapshot_epoch: *snapshot_epoch,
                leader_epoch: LeaderEpoch::option_to_wire(*leader_epoch),
                start_offset,
                delivery_complete_count,
                state_batches: wire_batches!(share_update_value, update),
            };
            (UPDATE, Some(encode_prefixed(0, &value)))
        }
    };

    // Snapshot keys and update keys have the same fields.
    let group_id = Str::from(&*key.group);
    let partition = key.partition.to_wire();
    Record {
        key: encode_prefixed(id, &ShareSnapshotKey { group_id, topic_id: key.topic.0, partition }),
        value,
    }
}

fn encode_prefixed(prefix: i16, message: &impl Message) -> Bytes {
    encode_with_prefix(prefix, message, 0).expect("a group id must fit its length field")
}

/// Checks that a record of the coordinator's topic can be loaded.
///
/// # Errors
/// Returns the reason why a load would skip it.
pub fn check_record(key: Option<&Bytes>, value: Option<&Bytes>) -> Result<(), SkipReason> {
    decode_record(key.cloned(), value.cloned(), drop).map(drop)
}

/// Decodes a record. Kafka stores state batches without validating them, so invalid ones are only reported to
/// `skip_part`; at worst their records are redelivered.
pub(crate) fn decode_record(
    key: Option<Bytes>,
    value: Option<Bytes>,
    mut skip_part: impl FnMut(SkipReason),
) -> Result<(ShareKey, Change), SkipReason> {
    let mut reader = Reader::new(key.ok_or_else(SkipReason::null_key)?);
    let id = reader.i16("record id").map_err(SkipReason::undecodable)?;

    let change = match (id, value) {
        (SNAPSHOT, None) => Change::Deleted,
        (SNAPSHOT, Some(value)) => {
            let value: ShareSnapshotValue = read_versioned(value)?;
            let stored = PersistedState {
                state_epoch: StateEpoch(value.state_epoch),
                leader_epoch: LeaderEpoch::from_wire(value.leader_epoch).unwrap_or_default(),
                records: update_of!(value, skip_part),
            };
            let [created, written] =
                [value.create_timestamp, value.write_timestamp].map(WallTime::from_millis);
            Change::Snapshot(Snapshot { stored, epoch: value.snapshot_epoch, created, written })
        }
        (UPDATE, Some(value)) => {
            let value: ShareUpdateValue = read_versioned(value)?;
            let leader_epoch = LeaderEpoch::from_wire(value.leader_epoch);
            let update = update_of!(value, skip_part);
            Change::Update { snapshot_epoch: value.snapshot_epoch, leader_epoch, update }
        }
        (UPDATE, None) => return Err(SkipReason::Inapplicable("tombstone of an update")),
        _ => return Err(SkipReason::UnknownType(id)),
    };

    let key = ShareSnapshotKey::decode(&mut reader, 0).map_err(SkipReason::undecodable)?;
    let group = key.group_id.as_str().into();
    let topic = TopicId(key.topic_id);
    let partition = PartitionIndex::from_wire(key.partition);
    let partition = partition.ok_or(SkipReason::Inapplicable("negative partition index"))?;
    Ok((ShareKey { group, topic, partition }, change))
}

fn read_versioned<M: Message>(value: Bytes) -> Result<M, SkipReason> {
    let mut reader = Reader::new(value);
    let version = reader.i16("value version").map_err(SkipReason::undecodable)?;
    M::decode(&mut reader, version).map_err(SkipReason::undecodable)
}
