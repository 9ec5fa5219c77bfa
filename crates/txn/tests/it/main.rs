//! Tests of the shard through its public API: all entries of Kafka's decision tables, and failure handling.

mod failures;
mod formats;
mod harness;
mod tables;
