//! Kafka's record batch, format version 2: header, checksum, records, compression, control records.
//!
//! [`Batches`] splits bytes into batches, [`Batch`] parses one, and [`BatchBuilder`] builds one. [`check_times`] and
//! [`check_records`] validate a client's batch, and [`Patch`] holds the header changes that a leader makes on append.
//! No input causes a panic, and decompression is limited by [`DecompressLimits`].
//!
//! This crate does no I/O. The batch parser rejects formats 0 and 1 ([`BatchError::Legacy`]), as Kafka brokers do on
//! produce since 4.0 (KIP-724); [`convert_legacy_entry`] converts them to format 2.

#![doc = include_str!("../README.md")]

pub mod format;
pub mod generated;

mod batch;
mod builder;
mod check;
mod compress;
mod control;
mod deprecated;
mod error;
mod header;
mod legacy;
mod marker;
mod patch;
mod record;
mod renumber;
mod rewrite;
mod times;

pub use batch::{Batch, Batches, check_crc, crc32c};
pub use builder::BatchBuilder;
pub use check::{
    CheckRules, CheckedRecords, RecordsRefused, RefusedReason, RefusedRecord, check_header,
    check_records, check_times,
};
pub use compress::{CompressionSettings, DecompressLimits, compress, decompress};
pub use control::ControlType;
pub use deprecated::*;
pub use error::{BatchError, BatchErrorCategory, BuildError};
pub use header::{Attributes, BatchHeader, Compression, TimestampType, batch_len};
pub use legacy::{LegacyError, convert_legacy_entry};
pub use marker::TransactionMarker;
pub use patch::Patch;
pub use record::{NewRecord, Record, RecordHeader, Records};
pub use rewrite::{
    RawRecord, RawRecords, delete_horizon, raw_body, write_empty_batch, write_retained_records,
};
pub use times::RecordTimes;

/// The schema of the messages in [`generated`], for tools that show them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/control.schema");
