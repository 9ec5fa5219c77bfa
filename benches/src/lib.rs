//! Shared benchmark helpers that build record batches as a producer sends them.
//!
//! `benches/` contains the benchmarks of individual layers, and `src/bin/load` the load generator for entire brokers;
//! `cargo xtask bench` runs both. The raw data of the comparisons is in `runs/`.

use bytes::Bytes;

/// Builds an uncompressed batch of `records` records, each with a value of `value` bytes and no key.
///
/// # Panics
/// If the records do not fit in one batch.
pub fn batch(records: usize, value: usize) -> Bytes {
    ottla_conformance::load::batch(&vec![b'x'; value], records)
        .expect("the records fit in one batch")
}

/// Like [`batch`], with as many records as fit in about `bytes` bytes.
///
/// # Panics
/// If the records do not fit in one batch.
pub fn batch_of(bytes: usize, value: usize) -> Bytes {
    batch((bytes / (value + RECORD_OVERHEAD)).max(1), value)
}

// Length, attributes, timestamp and offset deltas, null key, value length and header count.
const RECORD_OVERHEAD: usize = 8;
