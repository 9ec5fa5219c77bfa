//! Tests of the shard through its public interface: all entries of Kafka's decision tables, and
//! failures.

mod failures;
mod formats;
mod harness;
mod tables;
