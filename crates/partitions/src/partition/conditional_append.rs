//! Appends to `_schemas`, on condition that the log still ends where the writer has read it.
//!
//! The batch's base offset holds the expected log end offset plus one. Leaders without this feature reject any nonzero
//! base offset, so they never append such a batch unconditionally.

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::InlineVec;
use ottla_log::Storage;
use ottla_types::{ErrorCode, Offset, WallTime};

use super::append::{AppendOptions, SpacePolicy};
use super::{AppendResult, ClientBatch, Partition, PartitionConfig, SyncStart};
use crate::rejection::Rejection;

/// The log end offset that a batch from a client requires, if it is conditional.
pub fn expected_end_offset(records: &[u8]) -> Option<Offset> {
    let base_offset = i64::from_be_bytes(*records.first_chunk()?);
    Offset::from_wire(base_offset.checked_sub(1)?)
}

impl<S: Storage> Partition<S> {
    /// Fails with `OFFSET_OUT_OF_RANGE` if the log ends elsewhere.
    pub(super) fn append_conditionally(
        self: &Arc<Self>,
        mut batch: ClientBatch,
        config: &PartitionConfig,
        now: WallTime,
    ) -> Result<AppendResult, Rejection> {
        let Some(expected_end) = expected_end_offset(&batch.records) else {
            return Err(Rejection::with_static_message(
                ErrorCode::InvalidTopicException,
                "this cluster's schema registry manages _schemas; run `ottla schema hand-back` before starting \
                 another registry",
            ));
        };

        // The checksum does not cover the base offset.
        let after_base_offset = batch.records.get(size_of::<i64>()..).unwrap_or_default();
        batch.records = Bytes::from([&0_i64.to_be_bytes(), after_base_offset].concat());

        let prepared = self.prepare_client_batch(batch, config, now);
        let options = AppendOptions {
            space: SpacePolicy::Free,
            sync_start: SyncStart::Immediate,
            expected_end: Some(expected_end),
        };
        let mut results = self.append(InlineVec::from_buf([prepared]), options, now);
        results.pop().unwrap_or_else(|| Err(ErrorCode::UnknownServerError.into()))
    }
}
