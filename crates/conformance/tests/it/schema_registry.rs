//! Third-party clients and serializers against the schema registry, with Basic authentication.
//!
//! Each client runs a scenario from `clients/sr-*`, whose output must equal a file in `schema_registry`. Kafka has no
//! registry, so these tests always start one Ottla node.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, free_address, peer_path, report_skip, run_with_timeout,
};

use crate::client_matrix::table::Table;

const TIMEOUT: Duration = Duration::from_secs(120);

const PROTOCOLS: &str = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT";
const USERS: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule required user_kim=\"secret\";";

/// Java's scenario produces to this topic. Python's creates its own.
const CREATE_TOPIC: &str = "topic create orders --partitions 1 \
    --config confluent.value.schema.validation=true --config ottla.schema.validation.level=payload";

#[test]
fn python_serializers_round_trip_through_validating_topics() -> Result<()> {
    let mut command = Command::new(peer_path("sr-python/bin/python"));
    command.arg(source("sr-python/scenario.py"));

    let scenario = Scenario {
        client: "confluent-kafka",
        peer: "sr-python",
        expected: include_str!("schema_registry/python.txt"),
        summary: "Avro, Protobuf and JSON Schema serializers with references; ids in the prefix and in headers; \
                  incompatible changes are rejected",
    };
    scenario.check(command)
}

#[test]
fn java_client_round_trips_avro_and_manages_subjects() -> Result<()> {
    let mut command = Command::new("java");
    command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
    command.arg(peer_path("sr-java/libs/*")).arg(source("sr-java/Scenario.java"));

    let scenario = Scenario {
        client: "Confluent's Java client",
        peer: "sr-java",
        expected: include_str!("schema_registry/java.txt"),
        summary: "Avro records, read with a newer schema; lookups, references, configs, import and deletes",
    };
    scenario.check(command)
}

#[test]
fn go_client_uses_the_rest_api() -> Result<()> {
    let scenario = Scenario {
        client: "franz-go `pkg/sr`",
        peer: "sr-go",
        expected: include_str!("schema_registry/go.txt"),
        summary: "all three types; GUIDs, references, metadata, rules, configs, aliases, modes, contexts and deletes",
    };
    scenario.check(Command::new(peer_path("sr-go/driver")))
}

struct Scenario {
    /// The client's name in docs/reference/compatibility.md.
    client: &'static str,
    peer: &'static str,
    /// The output after the line with the version.
    expected: &'static str,
    /// What that page says is checked.
    summary: &'static str,
}

impl Scenario {
    fn check(&self, mut command: Command) -> Result<()> {
        if !peer_path(self.peer).is_dir() {
            report_skip(module_path!(), self.peer, "it has not been fetched");
            return Ok(());
        }

        let address = free_address()?;
        let node = start_node(&address)?;
        node.ottla(CREATE_TOPIC, "")?;

        command.args([node.bootstrap(), &format!("http://{address}"), "kim", "secret"]);
        let output = run_with_timeout(&mut command, "", TIMEOUT)?;
        let log = node.output_tail();
        ensure!(output.code == Some(0), "{}{}\n{log}", output.stdout, output.stderr);

        let rest = output.stdout.strip_prefix("version: ");
        let (version, steps) = rest.and_then(|it| it.split_once('\n')).context("no version")?;
        for (actual, expected) in steps.lines().zip(self.expected.lines()) {
            assert_eq!(actual, expected, "{log}");
        }
        assert_eq!(steps.lines().count(), self.expected.lines().count(), "{steps}");

        let table = Table { first_column: "registry client", columns: &["version", "check"] };
        table.check(self.client, &[version.to_owned(), self.summary.to_owned()])
    }
}

/// The registry takes its users from the SASL listener, while records go through the plaintext one.
fn start_node(registry_address: &str) -> Result<Node> {
    let options = NodeOptions { listeners: vec!["LOGIN"], ..NodeOptions::default() };
    let options = options.with_properties(&[
        ("listener.security.protocol.map", PROTOCOLS),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.login.plain.sasl.jaas.config", USERS),
        ("ottla.schema.registry.listener", registry_address),
    ]);

    Node::start(NodeKind::Ottla, options)
}

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(path)
}
