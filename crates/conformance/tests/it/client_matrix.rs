//! Every client library against the real binary: one test per client and one column per capability.
//!
//! The results are the rows in docs/reference/compatibility.md, and a test fails if its row is out of date. `UPDATE_EXPECT=1`
//! rewrites the rows.

mod applications_page;
pub(crate) mod columns;
pub(crate) mod table;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use ottla_conformance::Driver;
use ottla_testkit::{Node, NodeOptions, peer_path, peers_dir, report_skip};
use serde_json::json;

use self::columns::{COLUMNS, CapabilityResult, LibraryFixture};
use self::table::Table;

/// How to start the driver for one language.
pub(crate) struct DriverLanguage {
    peer: &'static str,
    /// A program on the `PATH` or in the peers directory.
    program: &'static str,
    /// A file in the peers directory that exists once `cargo xtask peers` has downloaded the language's libraries.
    marker: &'static str,
    /// For Java, the jars in the peers directory.
    class_path: Option<&'static str>,
    /// The driver's source file, relative to this crate.
    script: Option<&'static str>,
}

pub(crate) const PYTHON: DriverLanguage = DriverLanguage {
    peer: "python",
    program: "python/bin/python",
    marker: "python/fetched.lock",
    class_path: None,
    script: Some("clients/python/driver.py"),
};

pub(crate) const PYTHON_OLD: DriverLanguage = DriverLanguage {
    peer: "python-old",
    program: "python-old/bin/python",
    marker: "python-old/fetched.lock",
    ..PYTHON
};

pub(crate) const NODE: DriverLanguage = DriverLanguage {
    peer: "node",
    program: "node",
    marker: "node/fetched.lock",
    class_path: None,
    script: Some("clients/node/driver.mjs"),
};

pub(crate) const GO: DriverLanguage = DriverLanguage {
    peer: "go",
    program: "go/driver",
    marker: "go/driver",
    class_path: None,
    script: None,
};

/// One version of kafka-clients. All versions share a driver source, which is compiled at startup.
pub(crate) const fn java(class_path: &'static str) -> DriverLanguage {
    DriverLanguage {
        peer: "kafka-clients",
        program: "java",
        marker: "kafka-clients/checked-jars.lock",
        class_path: Some(class_path),
        script: Some("clients/java/Driver.java"),
    }
}

#[test]
fn confluent_kafka() -> Result<()> {
    check_library_capabilities(&PYTHON, "confluent-kafka")
}

/// The librdkafka version that long-term-support distributions ship.
#[test]
fn librdkafka() -> Result<()> {
    check_library_capabilities(&PYTHON_OLD, "librdkafka")
}

#[test]
fn kafka_python() -> Result<()> {
    check_library_capabilities(&PYTHON, "kafka-python")
}

#[test]
fn aiokafka() -> Result<()> {
    check_library_capabilities(&PYTHON, "aiokafka")
}

#[test]
fn kafkajs() -> Result<()> {
    check_library_capabilities(&NODE, "kafkajs")
}

#[test]
fn platformatic_kafka() -> Result<()> {
    check_library_capabilities(&NODE, "@platformatic/kafka")
}

#[test]
fn franz_go() -> Result<()> {
    check_library_capabilities(&GO, "franz-go")
}

#[test]
fn sarama() -> Result<()> {
    check_library_capabilities(&GO, "sarama")
}

#[test]
fn kafka_go() -> Result<()> {
    check_library_capabilities(&GO, "kafka-go")
}

#[test]
fn kafka_clients_2() -> Result<()> {
    check_library_capabilities(&java("kafka-clients/libs/2.1.1/*"), "kafka-clients 2")
}

#[test]
fn kafka_clients_3() -> Result<()> {
    check_library_capabilities(&java("kafka-clients/libs/3.9.2/*"), "kafka-clients 3")
}

#[test]
fn kafka_clients_4() -> Result<()> {
    check_library_capabilities(&java("kafka-clients/libs/4.3.1/*"), "kafka-clients 4")
}

#[test]
fn kafka_clients_4_4() -> Result<()> {
    let (peer, marker) = ("kafka-4.4", "kafka-4.4/checked-jars.lock");
    let language = DriverLanguage { peer, marker, ..java("kafka-4.4/libs/*") };
    check_library_capabilities(&language, "kafka-clients 4.4")
}

/// Tests every capability with one library and compares the results with its row in docs/reference/compatibility.md.
fn check_library_capabilities(language: &DriverLanguage, library: &str) -> Result<()> {
    if !is_downloaded(language, library) {
        return Ok(());
    }
    // In the KIP-848 protocol the broker sets the heartbeat interval, and a rebalance takes several heartbeats.
    let options = NodeOptions::default()
        .with_property("group.consumer.min.heartbeat.interval.ms", "500")
        .with_property("group.consumer.heartbeat.interval.ms", "500");
    let mut node = Node::start_target(options)?;
    let mut driver = start_driver(language, library, node.bootstrap())?;
    let version = driver.call(&json!({"do": "version"}))?;
    let mut cells = Vec::new();
    for (name, column) in COLUMNS {
        let mut row = LibraryFixture { node: &mut node, driver: &mut driver };
        let cell = column(&mut row).with_context(|| format!("{library}: {name}"));
        cells.push(cell.with_context(|| node.output_tail())?);
    }
    let names = COLUMNS.map(|column| column.0);
    let table = Table { first_column: "client", columns: &[&["version"], &names[..]].concat() };
    let version = version.as_str().unwrap_or_default().to_owned();
    let texts = cells.iter().map(CapabilityResult::to_string);
    table.check(library, &[version].into_iter().chain(texts).collect::<Vec<_>>())
}

/// Returns whether the language's libraries have been downloaded, and records a skip if not.
pub(crate) fn is_downloaded(language: &DriverLanguage, library: &str) -> bool {
    let marker = peer_path(language.marker);
    if !marker.exists() {
        let reason =
            format!("{} does not exist; download it with cargo xtask peers", marker.display());
        report_skip(library, language.peer, &reason);
    }
    marker.exists()
}

/// Starts the driver of a library.
pub(crate) fn start_driver(
    language: &DriverLanguage,
    library: &str,
    bootstrap: &str,
) -> Result<Driver> {
    let (peers, crate_dir) = (peers_dir(), Path::new(env!("CARGO_MANIFEST_DIR")));
    let bundled = peers.join(language.program);
    let program = if bundled.is_file() { bundled } else { PathBuf::from(language.program) };
    let mut command = Command::new(program);
    command.env("OTTLA_CLIENTS", peers.join(language.peer));
    if let Some(class_path) = language.class_path {
        // Flags for short-lived programs: fast startup, one core and a small heap.
        command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m", "-cp"]);
        command.arg(peers.join(class_path));
    }
    command.args(language.script.map(|script| crate_dir.join(script)));
    Driver::spawn(command.args([library, bootstrap]))
}
