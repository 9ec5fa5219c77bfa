//! Deprecated names from earlier releases, kept so that existing programs still compile.

use ottla_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::format::HEADER_LEN;
use crate::{
    BatchBuilder, BatchError, BatchHeader, BuildError, CheckedRecords, DecompressLimits, Patch,
    write_empty_batch, write_retained_records,
};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `BatchErrorCategory`")]
#[doc(hidden)]
pub use crate::BatchErrorCategory as Fault;

/// Deprecated alias of [`CheckedRecords`].
#[deprecated(since = "0.1.2", note = "renamed to `CheckedRecords`")]
#[doc(hidden)]
pub type Checked = CheckedRecords;

/// Deprecated alias of [`write_empty_batch`].
#[deprecated(since = "0.1.2", note = "renamed to `write_empty_batch`")]
#[doc(hidden)]
pub fn emptied(header: &BatchHeader, out: &mut Vec<u8>) {
    write_empty_batch(header, out)
}

/// Deprecated alias of [`write_retained_records`].
#[deprecated(since = "0.1.2", note = "renamed to `write_retained_records`")]
#[doc(hidden)]
pub fn retain(
    header: &BatchHeader,
    body: &[u8],
    keep: impl Fn(usize) -> bool,
    horizon: Option<Timestamp>,
    out: &mut Vec<u8>,
) -> Result<Result<(), BuildError>, BatchError> {
    write_retained_records(header, body, keep, horizon, out)
}

impl BatchBuilder {
    /// Deprecated alias of [`Self::marker_producer`].
    #[deprecated(since = "0.1.2", note = "renamed to `marker_producer`")]
    #[must_use]
    pub fn marker_of(self, id: ProducerId, epoch: ProducerEpoch) -> Self {
        self.marker_producer(id, epoch)
    }
}

impl DecompressLimits {
    /// Deprecated alias of [`Self::max_output_len`].
    #[deprecated(since = "0.1.2", note = "renamed to `max_output_len`")]
    pub fn output_for(&self, input: usize) -> usize {
        self.max_output_len(input)
    }
}

impl Patch {
    /// Deprecated alias of [`Self::set_offset_and_epoch`].
    #[deprecated(since = "0.1.2", note = "renamed to `set_offset_and_epoch`")]
    pub fn place(header: &mut [u8; HEADER_LEN], base_offset: Offset, leader_epoch: LeaderEpoch) {
        Self::set_offset_and_epoch(header, base_offset, leader_epoch)
    }
}

impl BatchHeader {
    /// Deprecated alias of [`Self::with_corrected_max_timestamp`].
    #[deprecated(since = "0.1.2", note = "renamed to `with_corrected_max_timestamp`")]
    #[must_use]
    pub fn with_true_time(self, bytes: &[u8], limits: &DecompressLimits) -> Self {
        self.with_corrected_max_timestamp(bytes, limits)
    }
}
