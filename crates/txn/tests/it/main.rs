//! Tests of the shard through its public API: all entries of Kafka's decision tables, and failure handling.

mod decision_tables;
mod failures;
mod formats;
mod harness;
