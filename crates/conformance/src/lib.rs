//! Conformance tests that run third-party clients against the real binary.
//!
//! The tests start a node as a user would, drive it with third-party clients, and check the results. Every test can
//! also run against Apache Kafka (`OTTLA_CONFORMANCE_TARGET=kafka`), which validates the test itself, and many can run
//! against three nodes with replication factor 3 (`cluster`). This crate does not depend on the broker's internals.
#![allow(clippy::indexing_slicing, reason = "a missing response field should fail the test")]

mod bug;
mod driver;
mod http;
pub mod json_codec;
mod json_process;
mod members;
pub mod produce_requests;
mod proxy;
mod raw;
pub mod script;
mod setup;
pub mod stalled_connections;
mod tools;
mod well_behaved;

pub use bug::Bug;
pub use driver::{ClientError, Driver};
pub use http::http_request;
pub use json_process::JsonProcess;
pub use proxy::{HeldRequest, Proxy};
pub use raw::{RawClient, encode_frame};
pub use setup::{NodeFixture, link_tools, repetitions, run_tool, tool_class};
pub use tools::ToolRunner;
pub use well_behaved::WellBehavedClient;

/// Skips the test with a message if Java or Kafka's jars are missing. In CI the test fails instead.
#[macro_export]
macro_rules! ensure_java {
    () => {
        $crate::ensure_java!(find, "java");
    };
    (kafka_4_4) => {
        $crate::ensure_java!();
        $crate::ensure_java!(kafka_4_4, "kafka-4.4");
    };
    ($find:ident, $peer:literal) => {
        if let Err(why) = ::ottla_testkit::Java::$find() {
            let test = ::std::thread::current().name().unwrap_or("?").to_string();
            ::ottla_testkit::report_skip(&test, $peer, &why.to_string());
            return Ok(());
        }
    };
}
