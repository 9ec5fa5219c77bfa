//! Maps log errors to Kafka error codes.
//!
//! Each match lists every variant, so that a new error does not compile until it has been given a code here. An error's
//! [`ErrorOrigin`] determines whether its details are sent to the client or only logged.

use ottla_log::{AppendError, LogError, ReadError, Shortage};
use ottla_record::{BatchError, BatchErrorCategory, RecordsRefused, RefusedReason};
use ottla_types::{ErrorCode, ErrorOrigin};

use crate::rejection::Rejection;

/// Converts a failed append into the error for the Produce response.
pub fn append_rejection(error: &AppendError) -> Rejection {
    let code = match error {
        AppendError::Batch(batch) => {
            return Rejection::with_message(batch_error_code(batch), batch.to_string());
        }
        AppendError::Records(records) => return records_rejection(records),
        AppendError::BatchCount(_) => {
            let text = "Produce requests must contain exactly one record batch per partition";
            return Rejection::with_static_message(ErrorCode::InvalidRecord, text);
        }
        AppendError::TooLarge { .. } => ErrorCode::MessageTooLarge,
        AppendError::LargerThanSegment { .. } => ErrorCode::RecordListTooLarge,
        AppendError::NoTransaction(_) | AppendError::OutsideTransaction(_) => {
            ErrorCode::InvalidTxnState
        }
        AppendError::ProducerFenced { .. } => ErrorCode::InvalidProducerEpoch,
        AppendError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        AppendError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        AppendError::Recompress(_) | AppendError::UnexpectedOffset { .. } => {
            ErrorCode::UnknownServerError
        }
        AppendError::NoSpace { .. }
        | AppendError::WrongEnd { .. }
        | AppendError::Failed
        | AppendError::Disk { .. } => ErrorCode::KafkaStorageError,
    };

    match error.blame() {
        // The log directory already logs each shortage once.
        ErrorOrigin::Operator if Shortage::of(error).is_some() => Rejection::with_static_message(
            code,
            "the broker is out of disk space or file descriptors; see its log",
        ),
        ErrorOrigin::Client | ErrorOrigin::Bug => Rejection::with_message(code, error.to_string()),
        // The cause was logged when the log failed.
        _ if matches!(error, AppendError::Failed) => Rejection::new(code),
        ErrorOrigin::Operator | ErrorOrigin::Disk => {
            tracing::error!(%error, source = std::error::Error::source(error), "append failed");
            Rejection::new(code)
        }
    }
}

/// Whether the response includes the log start offset along with the error. Kafka includes it for errors raised by its
/// log, but not for corrupt or oversized batches or for checks made before the append.
pub(crate) fn includes_log_start_offset(error: &AppendError) -> bool {
    match error {
        AppendError::Batch(batch) => {
            !matches!(batch.fault(), BatchErrorCategory::Corrupt | BatchErrorCategory::Format)
        }
        AppendError::BatchCount(_)
        | AppendError::TooLarge { .. }
        | AppendError::LargerThanSegment { .. }
        | AppendError::NoSpace { .. }
        | AppendError::WrongEnd { .. }
        | AppendError::Failed
        | AppendError::Disk { .. } => false,
        // Errors that only the log can detect.
        AppendError::Records(_)
        | AppendError::Recompress(_)
        | AppendError::NoTransaction(_)
        | AppendError::OutsideTransaction(_)
        | AppendError::ProducerFenced { .. }
        | AppendError::CoordinatorFenced { .. }
        | AppendError::OutOfOrderSequence { .. }
        | AppendError::UnexpectedOffset { .. } => true,
    }
}

fn records_rejection(rejected: &RecordsRefused) -> Rejection {
    match rejected {
        RecordsRefused::Batch(batch) => {
            Rejection::with_message(batch_error_code(batch), batch.to_string())
        }
        RecordsRefused::Offsets { .. } => {
            Rejection::with_message(ErrorCode::InvalidRecord, rejected.to_string())
        }
        RecordsRefused::Records(records) => {
            let has_invalid_timestamp =
                records.iter().any(|record| matches!(record.reason, RefusedReason::Timestamp(_)));
            let code = match has_invalid_timestamp {
                true => ErrorCode::InvalidTimestamp,
                false => ErrorCode::InvalidRecord,
            };

            let text = "One or more records have been rejected".to_owned();
            let mut rejection = Rejection::with_message(code, text);
            rejection.record_errors = records
                .iter()
                .map(|record| {
                    let text = match record.reason {
                        RefusedReason::MissingKey => {
                            "a record in a compacted topic must have a key".to_owned()
                        }
                        RefusedReason::Timestamp(time) => {
                            format!("timestamp {time} is outside the range that the topic accepts")
                        }
                    };
                    (i32::try_from(record.index).unwrap_or(i32::MAX), text)
                })
                .collect();
            rejection
        }
    }
}

fn batch_error_code(error: &BatchError) -> ErrorCode {
    // Kafka has no error code for these two, so producers get an unknown server error.
    if matches!(error, BatchError::UnknownCodec(_) | BatchError::Decompress { .. }) {
        return ErrorCode::UnknownServerError;
    }
    match error.fault() {
        BatchErrorCategory::Corrupt => ErrorCode::CorruptMessage,
        BatchErrorCategory::Invalid => ErrorCode::InvalidRecord,
        BatchErrorCategory::Timestamp => ErrorCode::InvalidTimestamp,
        // Kafka 4 returns `InvalidRecord` for message formats before version 2.
        BatchErrorCategory::Format => ErrorCode::InvalidRecord,
        BatchErrorCategory::Codec => ErrorCode::UnsupportedCompressionType,
        BatchErrorCategory::TooLarge => ErrorCode::MessageTooLarge,
    }
}

/// The error code for a failed read.
pub fn read_error_code(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        ReadError::Corrupt { .. } => {
            tracing::error!(%error, "not serving corrupt data");
            ErrorCode::CorruptMessage
        }
        ReadError::Disk(source) => {
            if Shortage::of(source).is_none() {
                tracing::error!(%source, "read failed");
            }
            ErrorCode::KafkaStorageError
        }
    }
}

/// The error code for a failed log modification.
pub fn log_error_code(error: &LogError) -> ErrorCode {
    match error {
        LogError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        LogError::Read(read) => read_error_code(read),
        LogError::Failed | LogError::Disk(_) => {
            tracing::error!(%error, source = std::error::Error::source(error), "log operation failed");
            ErrorCode::KafkaStorageError
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use ottla_types::Offset;

    use super::*;

    /// An append that may have reached the log must not fail with `UNKNOWN_SERVER_ERROR`: producers then start a new
    /// sequence, so a retry is not detected as a duplicate (KAFKA-14034; J13 in docs/internals/testing.md).
    #[test]
    fn disk_errors_map_to_kafka_storage_error() {
        let (at, source) = (Offset::ZERO, || io::Error::other("x"));
        for error in [
            AppendError::Disk { at, source: source() },
            AppendError::NoSpace { at, source: source() },
            AppendError::WrongEnd { end: at, found: at },
            AppendError::Failed,
        ] {
            assert_eq!(append_rejection(&error).code, ErrorCode::KafkaStorageError, "{error}");
        }
    }
}
