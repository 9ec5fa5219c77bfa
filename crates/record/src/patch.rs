//! The changes that a leader makes to a producer's batch: patching the header, and recompressing the records.

use bytes::Bytes;
use ottla_types::{LeaderEpoch, Offset, Timestamp};

use crate::batch::{Batch, crc_of};
use crate::builder::assemble_batch;
use crate::compress::{CompressionSettings, DecompressLimits, compress, decompress};
use crate::error::{BatchError, BuildError};
use crate::format::{
    ATTRIBUTES_AT, BASE_OFFSET_AT, CRC_AT, HEADER_LEN, LEADER_EPOCH_AT, MAX_TIMESTAMP_AT,
};
use crate::header::{Compression, TimestampType};

/// New values for the header of an appended batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Epoch of the leader.
    pub leader_epoch: LeaderEpoch,
    /// Type of the timestamps.
    pub timestamp_type: TimestampType,
    /// The new maximum timestamp: the largest record timestamp, or the log append time. `None` keeps the producer's.
    pub max_timestamp: Option<Timestamp>,
}

impl Patch {
    /// Sets the offset and leader epoch; the checksum does not cover these fields.
    pub fn set_offset_and_epoch(
        header: &mut [u8; HEADER_LEN],
        base_offset: Offset,
        leader_epoch: LeaderEpoch,
    ) {
        put(header, BASE_OFFSET_AT, base_offset.to_wire().to_be_bytes());
        put(header, LEADER_EPOCH_AT, leader_epoch.to_wire().to_be_bytes());
    }
}

impl Batch {
    /// The header with `patch` applied; the body is unchanged.
    ///
    /// The checksum does not cover the offset and the epoch, so it is recomputed only if the timestamp or its type
    /// changes.
    pub fn patched_header(&self, patch: &Patch) -> [u8; HEADER_LEN] {
        // Start from the raw bytes rather than the parsed fields, to preserve bits that this crate does not know.
        let mut out = self.bytes().first_chunk::<HEADER_LEN>().copied().unwrap_or([0; HEADER_LEN]);
        Patch::set_offset_and_epoch(&mut out, patch.base_offset, patch.leader_epoch);
        let old = self.header();
        let max = patch.max_timestamp.unwrap_or(old.max_timestamp);
        if old.attributes.timestamp_type() != patch.timestamp_type || old.max_timestamp != max {
            let attributes = old.attributes.with_timestamp_type(patch.timestamp_type);
            put(&mut out, ATTRIBUTES_AT, attributes.0.to_be_bytes());
            put(&mut out, MAX_TIMESTAMP_AT, max.0.to_be_bytes());
            let crc = crc_of(&out, self.bytes().get(HEADER_LEN..).unwrap_or_default());
            put(&mut out, CRC_AT, crc.to_be_bytes());
        }
        out
    }

    /// The same batch with another compression; offsets, timestamps and producer are unchanged. The
    /// records are not parsed, so they should be checked first.
    ///
    /// # Errors
    /// The outer error means that this batch is invalid; the inner one, that the new batch could not be built.
    pub fn recompress(
        &self,
        settings: CompressionSettings,
        limits: &DecompressLimits,
    ) -> Result<Result<Self, BuildError>, BatchError> {
        let records = decompress(self.header().compression()?, &self.body(), limits)?;
        let compressed = match settings.codec {
            Compression::None => Ok(records),
            _ => compress(settings, &records).map(Bytes::from),
        };
        let mut header = *self.header();
        header.attributes = header.attributes.with_compression(settings.codec);
        match compressed.and_then(|body| assemble_batch(header, &body)) {
            Ok(bytes) => Self::parse(bytes).map(Ok),
            Err(error) => Ok(Err(error)),
        }
    }
}

fn put<const N: usize>(out: &mut [u8; HEADER_LEN], at: usize, value: [u8; N]) {
    if let Some(slot) = out.get_mut(at..at + N) {
        slot.copy_from_slice(&value);
    }
}
