//! Validation of a client's batch before the leader appends it.
//!
//! [`check_times`] checks what a broker needs to keep its log valid: the header and the record timestamps.
//! [`check_records`] performs all checks of Kafka's `LogValidator`: it decompresses the batch and parses every record.
//! [`check_header`] checks only the header, and trusts it to describe the records.

use std::time::Duration;

use ottla_types::{Timestamp, WallTime};

use crate::batch::Batch;
use crate::compress::DecompressLimits;
use crate::error::BatchError;
use crate::format::HEADER_LEN;
use crate::header::{BatchHeader, Compression, TimestampType};
use crate::times::RecordTimes;

/// A topic's validation rules for produced records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckRules {
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how old a timestamp may be.
    pub timestamp_before_max: Duration,
    /// `message.timestamp.after.max.ms`: how far in the future a timestamp may be.
    pub timestamp_after_max: Duration,
    /// Whether the topic is compacted, so that every record needs a key.
    pub keys_required: bool,
}

impl Default for CheckRules {
    /// Kafka's defaults: `CreateTime`, no age limit, at most one hour in the future, keys optional.
    fn default() -> Self {
        Self {
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max: Duration::MAX,
            timestamp_after_max: Duration::from_secs(3600),
            keys_required: false,
        }
    }
}

impl CheckRules {
    fn timestamp_in_range(&self, timestamp: Timestamp, now: WallTime) -> bool {
        let earliest = now.minus(self.timestamp_before_max).as_millis();
        let latest = now.plus(self.timestamp_after_max).as_millis();
        earliest <= timestamp.0 && timestamp.0 <= latest
    }

    /// Whether the maximum timestamp in a compressed batch's header can be trusted without reading the records. It must
    /// be close to the current time, so that a wrong value does no harm. The topic must also have no custom timestamp
    /// limits, which a wrong header could evade.
    fn trusts_header_timestamp(&self, header: &BatchHeader, now: WallTime) -> bool {
        let defaults = Self::default();
        let before = self.timestamp_before_max;
        let after = self.timestamp_after_max;
        let has_custom_limits = before < defaults.timestamp_before_max
            || (after != defaults.timestamp_after_max && after < Duration::MAX);
        let time = header.max_timestamp;
        let from = now.minus(TRUSTED_TIMESTAMP_WINDOW);
        let to = now.plus(TRUSTED_TIMESTAMP_WINDOW);
        let is_near_now = (from.as_millis()..=to.as_millis()).contains(&time.0);
        // With `LogAppendTime` the header's value is irrelevant, because the broker overwrites it.
        self.timestamp_type == TimestampType::LogAppendTime
            || (!has_custom_limits && is_near_now && header.is_time_plausible())
    }
}

/// How far a header's maximum timestamp may be from the current time and still be trusted.
const TRUSTED_TIMESTAMP_WINDOW: Duration = Duration::from_secs(3600);

/// Checks the header of a client's batch, whose checksum must have been verified.
///
/// # Errors
/// The same errors as in Kafka, in the same order, as far as they can be detected from the header. Only the maximum
/// timestamp is checked.
pub fn check_header(
    header: &BatchHeader,
    rules: &CheckRules,
    now: WallTime,
) -> Result<(), BatchError> {
    if header.base_offset.0 != 0 {
        return Err(BatchError::ClientBaseOffset(header.base_offset.0));
    }
    check_structure(header)?;
    header.compression()?;
    let max = header.max_timestamp;
    let acceptable = match (rules.timestamp_type, header.attributes.timestamp_type()) {
        (TimestampType::CreateTime, _) if max != Timestamp::NONE => {
            rules.timestamp_in_range(max, now)
        }
        (_, kind) => kind == TimestampType::CreateTime,
    };
    if acceptable { Ok(()) } else { Err(BatchError::Timestamp(max.0)) }
}

fn check_structure(header: &BatchHeader) -> Result<(), BatchError> {
    let offsets = u64::from(header.last_offset_delta) + 1;
    if header.record_count == 0 {
        return Err(BatchError::RecordCount(0));
    }
    if offsets != u64::from(header.record_count) {
        return Err(BatchError::CountMismatch { offsets, count: header.record_count });
    }
    if header.attributes.is_control() {
        return Err(BatchError::ControlFromClient);
    }
    if header.producer_id.is_some() && header.base_sequence.is_none() {
        return Err(BatchError::MissingSequence);
    }
    Ok(())
}

/// Result of a successful check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedRecords {
    /// Largest timestamp of a record.
    pub max_timestamp: Timestamp,
}

/// Why the records of a batch are rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordsRefused {
    /// The batch itself is invalid.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// Some records are invalid, so the entire batch is rejected.
    #[error("{} records failed validation", .0.len())]
    Records(Vec<RefusedRecord>),
    /// Offsets inside the batch are not 0, 1, 2 and so on.
    #[error("record {index}: offset delta does not match its index in the batch")]
    Offsets {
        /// The record's zero-based index in the batch.
        index: u32,
    },
}

/// A rejected record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusedRecord {
    /// The record's zero-based index in the batch.
    pub index: u32,
    /// The reason.
    pub reason: RefusedReason,
}

/// Why one record is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusedReason {
    /// The record has no key, but the topic is compacted (`INVALID_RECORD`).
    MissingKey,
    /// The record's timestamp is out of range or has the wrong type (`INVALID_TIMESTAMP`).
    Timestamp(Timestamp),
}

/// Checks the header and every record of a client's batch.
///
/// # Errors
/// Fails if the header is invalid (see [`check_header`]) or a record cannot be parsed. If records violate `rules`, the
/// error lists all of them.
pub fn check_records(
    batch: &Batch,
    rules: &CheckRules,
    limits: &DecompressLimits,
    now: WallTime,
) -> Result<CheckedRecords, RecordsRefused> {
    let header = batch.header();
    if header.base_offset.0 != 0 {
        return Err(BatchError::ClientBaseOffset(header.base_offset.0).into());
    }
    check_structure(header)?;

    let mut rejected = Vec::new();
    let mut max_timestamp = Timestamp::NONE;
    for (index, record) in (0_u32..).zip(batch.records(limits)?) {
        let record = record?;
        if record.offset.since(header.base_offset) != u64::from(index) {
            return Err(RecordsRefused::Offsets { index });
        }
        max_timestamp = max_timestamp.max(record.timestamp);

        let reason = if rules.keys_required && record.key.is_none() {
            Some(RefusedReason::MissingKey)
        } else {
            timestamp_rejection(header, record.timestamp, rules, now)
        };
        rejected.extend(reason.map(|reason| RefusedRecord { index, reason }));
    }

    if rejected.is_empty() {
        Ok(CheckedRecords { max_timestamp })
    } else {
        Err(RecordsRefused::Records(rejected))
    }
}

/// Checks the header and the record timestamps of a client's batch, whose checksum must have been verified. In an
/// uncompressed batch, keys and values are skipped using the record sizes. A compressed batch is decompressed only if
/// its header's maximum timestamp may be wrong.
///
/// # Errors
/// Fails like [`check_records`], except that keys and offsets are not checked.
pub fn check_times(
    batch: &Batch,
    rules: &CheckRules,
    limits: &DecompressLimits,
    now: WallTime,
) -> Result<CheckedRecords, RecordsRefused> {
    let header = batch.header();
    if header.base_offset.0 != 0 {
        return Err(BatchError::ClientBaseOffset(header.base_offset.0).into());
    }
    check_structure(header)?;

    let body = batch.bytes().get(HEADER_LEN..).unwrap_or_default();
    let times = match header.compression()? {
        Compression::None => Some(RecordTimes::of_body(header, body)?),
        _ if rules.trusts_header_timestamp(header, now) => {
            Some(RecordTimes { oldest: header.max_timestamp, newest: header.max_timestamp })
        }
        _ => None,
    };

    let is_valid = |timestamp| timestamp_rejection(header, timestamp, rules, now).is_none();
    match times.filter(|times| is_valid(times.oldest) && is_valid(times.newest)) {
        Some(times) => Ok(CheckedRecords { max_timestamp: times.newest }),
        // Parse every record: either the header cannot be trusted, or the error must list the rejected records.
        None => check_records(batch, &CheckRules { keys_required: false, ..*rules }, limits, now),
    }
}

// Makes the same decisions as Kafka's `LogValidator.validateTimestamp`.
fn timestamp_rejection(
    header: &BatchHeader,
    timestamp: Timestamp,
    rules: &CheckRules,
    now: WallTime,
) -> Option<RefusedReason> {
    let acceptable =
        if rules.timestamp_type == TimestampType::CreateTime && timestamp != Timestamp::NONE {
            rules.timestamp_in_range(timestamp, now)
        } else {
            header.attributes.timestamp_type() == TimestampType::CreateTime
        };
    (!acceptable).then_some(RefusedReason::Timestamp(timestamp))
}
