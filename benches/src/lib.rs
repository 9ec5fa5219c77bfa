//! Shared benchmark helpers that build record batches as a producer sends them.
//!
//! `benches/` contains the benchmarks of individual layers, `scenarios/` the `ottla load` files for entire brokers,
//! and `runs/` the raw data of the current results. `cargo xtask bench` runs them.

use bytes::Bytes;

/// Builds an uncompressed batch of `records` records, each with a value of `value_len` bytes and no key.
///
/// # Panics
/// If the records do not fit in one batch.
pub fn batch(records: usize, value_len: usize) -> Bytes {
    ottla_conformance::produce_requests::batch(&vec![b'x'; value_len], records)
        .expect("the records fit in one batch")
}

/// Like [`batch`], with as many records as fit in about `bytes` bytes.
///
/// # Panics
/// If the records do not fit in one batch.
pub fn batch_of_size(bytes: usize, value_len: usize) -> Bytes {
    batch((bytes / (value_len + RECORD_OVERHEAD)).max(1), value_len)
}

// Approximate bytes per record besides its value: length, attributes, two deltas, null key, value length, header count.
const RECORD_OVERHEAD: usize = 8;
