//! The web console in headless Chromium. The tests are in `crates/console/ui/tests`, and start their own nodes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_conformance::ensure_java;
use ottla_testkit::{
    Node, NodeKind, NodeOptions, ottla_binary, peers_dir, report_skip, run_with_timeout,
};

const TIMEOUT: Duration = Duration::from_secs(600);

fn run_test_file(name: &str, environment: &[(&str, &str)]) -> Result<()> {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../console/ui");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_chromium = peers_dir().join("chromium/fetched.lock").is_file()
        || std::env::split_paths(&path).any(|dir| dir.join("chromium").is_file());
    for (peer, is_present) in
        [("console", sources.join("node_modules").is_dir()), ("chromium", has_chromium)]
    {
        if !is_present {
            report_skip(&format!("web_console {name}"), peer, "it has not been fetched");
            return Ok(());
        }
    }
    let mut command = Command::new("node");
    command.current_dir(sources).args(["tests/run.mjs", name]).envs(environment.iter().copied());
    command.env("OTTLA_BIN", ottla_binary()?).env("OTTLA_PEERS", peers_dir());
    let output = run_with_timeout(&mut command, "", TIMEOUT)?;
    ensure!(
        output.code == Some(0) && output.stdout.contains('✔'),
        "{}\n{}",
        output.stdout,
        output.stderr
    );
    Ok(())
}

#[test]
fn formatting_and_diagnosis_pass_their_unit_tests() -> Result<()> {
    run_test_file("unit", &[])
}

#[test]
fn operator_finds_and_fixes_problems_in_a_cluster_under_load() -> Result<()> {
    run_test_file("cluster", &[])
}

#[test]
fn hostile_large_and_encoded_records_are_shown() -> Result<()> {
    run_test_file("records", &[])
}

#[test]
fn users_can_do_only_what_they_are_authorized_to() -> Result<()> {
    run_test_file("security", &[])
}

#[test]
fn main_views_work_against_kafka_and_show_a_canary() -> Result<()> {
    ensure_java!();
    let kafka = Node::start(NodeKind::Kafka, NodeOptions::default())?;
    run_test_file("kafka", &[("KAFKA_BOOTSTRAP", kafka.bootstrap())])?;
    let options = NodeOptions::default().with_property("node.id", "2");
    let canary = Node::start_broker(NodeKind::Ottla, &kafka, options)?;
    run_test_file("mixed", &[("OTTLA_BOOTSTRAP", canary.bootstrap())])
}
