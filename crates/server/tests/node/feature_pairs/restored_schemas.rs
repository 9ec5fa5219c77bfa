//! The schema registry with the backup in the bucket, and `ottla tier restore`.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeKind, ProgramOutput, TempDir, free_port, http_get, wait_until};
use ottla_tier::SchemasHeader;
use serde_json::{Value, json};

use super::TIMEOUT;
use super::tiering::{TIERED, find_objects, tiering_options, wait_until_remote};
use crate::support::{
    check_failure, create_assigned_topic, properties_path, run_line, running_node,
};

/// The integer 1 with schema id 1.
const RECORD: &str = "\0\0\0\0\x01\x02\n";

struct Registry {
    node: Node,
    address: String,
}

impl Registry {
    fn start(store: &TempDir) -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        let settings =
            format!("ottla.tier.backup.interval.ms=100 ottla.schema.registry.listener={address}");

        Ok(Self { node: running_node(tiering_options(store, &settings))?, address })
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<Value> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "{method} {path} HTTP/1.0\r\nHost: {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            self.address,
            body.len()
        )?;

        let response = std::io::read_to_string(stream)?;
        Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("no body")?.1)?)
    }

    /// Registers a primitive Avro type, and returns its id.
    fn register(&self, subject: &str, name: &str) -> Result<u64> {
        let body = json!({"schema": json!(name).to_string()}).to_string();
        let response = self.request("POST", &format!("/subjects/{subject}/versions"), &body)?;

        response["id"].as_u64().with_context(|| response.to_string())
    }

    /// All versions with their ids, and a config.
    fn contents(&self) -> Result<[(u16, String); 3]> {
        let get = |path| http_get(&self.address, path);
        Ok([
            get("/schemas?deleted=true&subjectPrefix=:*:")?,
            get("/subjects")?,
            get("/config/t-value")?,
        ])
    }

    fn restore(&self, arguments: &str) -> Result<ProgramOutput> {
        let line = format!("tier restore {} --yes {arguments}", properties_path(&self.node));
        run_line(self.node.bootstrap(), line.trim_end(), "")
    }
}

/// Fills a cluster, kills it once the bucket has everything, and returns its registry's contents.
fn lose_cluster(store: &TempDir) -> Result<[(u16, String); 3]> {
    let mut lost = Registry::start(store)?;
    let configs = format!("{TIERED} confluent.value.schema.validation=true");
    create_assigned_topic(lost.node.bootstrap(), "t", "1", &configs)?;

    let versions = [
        ("t-value", "int", 1),
        ("t-value", "long", 2),
        (":.test:a", "bytes", 1),
        ("hidden", "float", 3),
        ("gone", "string", 4),
    ];
    for (subject, name, id) in versions {
        ensure!(lost.register(subject, name)? == id);
    }
    lost.request("PUT", "/config/t-value", r#"{"compatibility":"FULL"}"#)?;
    for path in ["hidden", "gone", "gone?permanent=true"] {
        ensure!(lost.request("DELETE", &format!("/subjects/{path}"), "")? == json!([1]));
    }

    lost.node.ottla("produce t", RECORD)?;
    let produced_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis();
    wait_until_remote(&lost.node, "t")?;

    let is_current = |pattern| {
        let object = std::fs::read(find_objects(store, pattern).ok()?.first()?).ok()?;
        let time_ms = SchemasHeader::decode(&object).ok()?.time_ms;
        Some(u128::try_from(time_ms).ok()? >= produced_ms)
    };
    wait_until("the copy of _schemas", TIMEOUT, || {
        ["*.schemas", "*.schemas-confirmed"].map(is_current).contains(&Some(true))
    })
    .with_context(|| lost.node.output_tail())?;

    let check = format!("tier check {}", properties_path(&lost.node));
    wait_until("the backup", TIMEOUT, || {
        let report = lost.node.ottla(&check, "").unwrap_or_default();
        report.contains("2 topics") && report.contains("copy of _schemas has")
    })?;

    let contents = lost.contents()?;
    ensure!(contents[0].1.matches("\"id\"").count() == 4, "{contents:?}");
    lost.node.kill9()?;
    Ok(contents)
}

#[test]
fn restored_registry_has_every_id_and_assigns_none_again() -> Result<()> {
    let store = TempDir::new("store")?;
    let contents = lose_cluster(&store)?;
    let new = Registry::start(&store)?;

    check_failure("named", &new.restore("t --dry-run")?, 0, &["name _schemas too", "validates"])?;

    let copy = find_objects(&store, "*.schemas")?.remove(0);
    let object = std::fs::read(&copy)?;
    let whole = new.restore("--dry-run")?;
    ensure!(whole.code == Some(0) && !whole.stderr.contains("complete only until"), "{whole:?}");

    let mut header = SchemasHeader::decode(&object).map_err(anyhow::Error::msg)?;
    header.time_ms = 0;
    header.end_offset -= 1;
    std::fs::write(&copy, [&header.encode(), &object[SchemasHeader::BYTES..]].concat())?;
    check_failure("outdated", &new.restore("--dry-run")?, 0, &["complete only until"])?;

    std::fs::write(&copy, &object[..object.len() / 2])?;
    check_failure("corrupt", &new.restore("--dry-run")?, 1, &["cannot read the copy"])?;
    check_failure(
        "corrupt, not named",
        &new.restore("t --dry-run")?,
        0,
        &["cannot check whether"],
    )?;

    std::fs::remove_file(&copy)?;
    check_failure("no copy", &new.restore("--dry-run")?, 0, &["no copy of _schemas"])?;
    std::fs::write(&copy, object)?;

    ensure!(new.register("early", "boolean")? == 1);
    let conflict = new.restore("")?;
    ensure!(conflict.code != Some(0) && conflict.stderr.contains("other contents"), "{conflict:?}");

    let hand_back = "config alter topic _schemas --delete ottla.schema.registry.managed";
    new.node.ottla(hand_back, "")?;
    new.node.ottla("topic delete _schemas --yes", "")?;
    let is_deleted = || new.node.ottla("topic describe _schemas", "").is_err();
    wait_until("the deletion", TIMEOUT, is_deleted)?;

    check_failure("restore", &new.restore("")?, 0, &[])?;
    ensure!(new.contents()? == contents, "{:?}", new.contents()?);

    let metadata_log = new.node.data_dir().join("__cluster_metadata-0/00000000000000000000.log");
    let was_marked = String::from_utf8_lossy(&std::fs::read(metadata_log)?)
        .contains("registry.restoring\x05true");
    ensure!(was_marked, "the restore has not marked the topic");

    // As if the command had been interrupted before its last change of the topic.
    new.node.ottla(hand_back, "")?;
    wait_until("the read-only registry", TIMEOUT, || {
        new.request("GET", "/ottla/status", "").is_ok_and(|it| it["managed"] == false)
    })?;
    new.node.ottla("topic alter _schemas --config ottla.schema.registry.restoring=true", "")?;
    let take_over = run_line(new.node.bootstrap(), "schema take-over --yes", "")?;
    ensure!(take_over.stderr.contains("`ottla tier restore` has not finished"), "{take_over:?}");
    check_failure("doctor", &run_line(new.node.bootstrap(), "doctor", "")?, 10, &[])?;

    let backup = copy.file_name().unwrap().to_string_lossy();
    let repeat = format!("--backup {}", backup.split('.').next().unwrap());
    check_failure("resume", &new.restore(&repeat)?, 0, &[])?;

    wait_until("the writable registry", TIMEOUT, || new.register("new", "double").is_ok())?;
    ensure!(new.register("new", "double")? == 10_005);
    ensure!(new.register(":.test:new", "double")? == 10_002);

    let repeated = new.restore(&repeat)?;
    ensure!(repeated.stdout.contains("Restored 0 topics"), "{repeated:?}");
    ensure!(new.node.consume("t")? == RECORD);
    new.node.ottla("produce t", RECORD).map(drop)
}

/// Waits until the bucket has a copy with this end offset, and returns its path and header.
fn wait_for_copy(store: &TempDir, end_offset: u64) -> Result<(PathBuf, SchemasHeader)> {
    let read = || {
        let path = find_objects(store, "*.schemas").ok()?.pop()?;
        let header = SchemasHeader::decode(&std::fs::read(&path).ok()?).ok()?;
        (header.end_offset == end_offset).then_some((path, header))
    };

    wait_until("the copy of _schemas", TIMEOUT, || read().is_some())?;
    read().context("the copy has changed again")
}

#[test]
fn copy_is_kept_if_the_topic_has_lost_records_and_grown_again() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut registry = Registry::start(&store)?;
    create_assigned_topic(registry.node.bootstrap(), "t", "1", TIERED)?;
    ensure!(registry.register("a", "int")? == 1);
    wait_for_copy(&store, 1)?;

    registry.node.stop()?;
    let data = registry.node.data_dir();
    let cold_backup = registry.node.dir().join("cold-backup");
    ensure!(Command::new("cp").arg("-a").args([&data, &cold_backup]).status()?.success());

    registry.node.start_as(NodeKind::Ottla)?;
    ensure!(registry.register("lost", "long")? == 2);
    let (copy, header) = wait_for_copy(&store, 2)?;
    registry.node.stop()?;

    // The broker must not see the short topic, so that only the records' contents show the loss.
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&cold_backup, &data)?;
    registry.node.set_property("ottla.tier.backup.interval.ms", "0")?;
    registry.node.start_as(NodeKind::Ottla)?;
    ensure!(registry.register("b", "float")? == 2 && registry.register("c", "bytes")? == 3);
    registry.node.set_property("ottla.tier.backup.interval.ms", "100")?;

    let records = std::fs::read(&copy)?.split_off(SchemasHeader::BYTES);
    let mut without_timestamp = header;
    without_timestamp.max_timestamp = None;
    let mut without_checksum = header;
    without_checksum.last_checksum = None;

    for (times, header) in (1..).zip([without_timestamp, without_checksum]) {
        let object = [header.encode(), records.clone()].concat();
        registry.node.stop()?;
        std::fs::write(&copy, &object)?;

        registry.node.start_as(NodeKind::Ottla)?;
        registry.node.wait_for_log("has another record at offset 1", times)?;
        ensure!(std::fs::read(&copy)? == object);
    }

    std::fs::remove_file(&copy)?;
    wait_for_copy(&store, 3)?;
    registry.register("d", "string")?;
    wait_for_copy(&store, 4).map(drop)
}
