//! The web console in headless Chromium. The tests are in `crates/console/ui/tests`, and start their own nodes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_conformance::ensure_java;
use ottla_testkit::{
    Node, NodeKind, NodeOptions, NodeSet, Role, ottla_binary, peer_path, peers_dir, report_skip,
    run_with_timeout,
};

const TIMEOUT: Duration = Duration::from_secs(600);

fn run_test_file(name: &str, environment: &[(&str, &str)]) -> Result<()> {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../console/ui");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_chromium = peer_path("chromium/fetched.lock").is_file()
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
fn developer_searches_decodes_and_resends_records() -> Result<()> {
    run_test_file("developer", &[])
}

#[test]
fn developer_browses_and_checks_schemas() -> Result<()> {
    run_test_file("schemas", &[])
}

#[test]
fn operator_watches_a_mirror_until_its_failover() -> Result<()> {
    run_test_file("mirrors", &[])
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
fn main_views_work_against_kafka() -> Result<()> {
    ensure_java!();
    let kafka = Node::start(NodeKind::Kafka, NodeOptions::default())?;
    run_test_file("kafka", &[("KAFKA_BOOTSTRAP", kafka.bootstrap())])
}

#[test]
fn overview_shows_a_mixed_cluster() -> Result<()> {
    ensure_java!();
    let mut nodes = NodeSet::builder(3, Role::Combined, &NodeOptions::default()).format()?;
    nodes.start_range(1..3)?;
    nodes[0].start_as(NodeKind::Kafka)?;
    run_test_file("mixed", &[("OTTLA_BOOTSTRAP", nodes[1].bootstrap())])
}
