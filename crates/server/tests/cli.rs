//! Runs every `ottla` command once against a real node, and checks its text output, JSON output and exit code.
//!
//! The `cli` crate has the detailed tests of what each command does to a broker.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "test helpers panic on unexpected results"
)]

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_testkit::{
    DevNode, Process, ProgramOutput, TempDir, run_with_timeout, select_ottla_binary, wait_until,
};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The binary under test. Calling this also makes `ottla_testkit` use that binary.
fn binary() -> PathBuf {
    select_ottla_binary(env!("CARGO_BIN_EXE_ottla"))
}

/// A development node, with helpers that run commands against it.
struct TestNode {
    dev: DevNode,
}

impl TestNode {
    fn start() -> Result<Self> {
        binary();
        let dev = DevNode::start(&["--override", "ottla.http.listener=none"])?;
        Ok(Self { dev })
    }

    fn run(&self, arguments: &[&str], stdin: &str) -> ProgramOutput {
        let mut command = std::process::Command::new(binary());
        command.args(arguments).env("OTTLA_BROKERS", self.dev.bootstrap());
        run_with_timeout(&mut command, stdin, TIMEOUT).unwrap()
    }

    /// Standard output of a command that must succeed.
    fn run_for_stdout(&self, arguments: &[&str]) -> String {
        self.stdout_with_input(arguments, "")
    }

    fn stdout_with_input(&self, arguments: &[&str], stdin: &str) -> String {
        let result = self.run(arguments, stdin);
        assert_eq!(result.code, Some(0), "{arguments:?}: {}{}", result.stdout, result.stderr);
        result.stdout
    }

    /// Standard error of a command that must succeed.
    fn run_for_stderr(&self, arguments: &[&str]) -> String {
        let result = self.run(arguments, "");
        assert_eq!(result.code, Some(0), "{arguments:?}: {}{}", result.stdout, result.stderr);
        result.stderr
    }

    fn run_for_json(&self, arguments: &[&str]) -> Value {
        let text = self.run_for_stdout(&[arguments, &["--output", "json"]].concat());
        serde_json::from_str(&text).with_context(|| text).unwrap()
    }

    /// Standard error of a command that must exit with this code.
    fn expect_failure(&self, code: i32, arguments: &[&str]) -> String {
        let result = self.run(arguments, "");
        assert_eq!(result.code, Some(code), "{arguments:?}: {}{}", result.stdout, result.stderr);
        assert!(result.stderr.starts_with("error: "), "{}", result.stderr);
        result.stderr
    }

    fn data_path(&self, path: &str) -> String {
        format!("{}/{path}", self.dev.ready["data"].as_str().unwrap_or_default())
    }
}

#[test]
fn topic_commands_give_expected_output() {
    let node = TestNode::start().unwrap();
    let dry_run = ["topic", "create", "orders", "-p", "3", "--dry-run"];
    assert_eq!(node.run_for_stdout(&dry_run), "orders would be created, 3 partitions, 1 replica\n");
    assert_eq!(node.run_for_json(&["topic", "list"]), json!([]));
    let create = ["topic", "create", "orders", "-p", "3", "-c", "retention.ms=60000"];
    assert_eq!(node.run_for_stdout(&create), "orders created, 3 partitions, 1 replica\n");
    assert!(node.expect_failure(7, &create).contains("already exists"));
    let again = ["topic", "create", "orders", "--if-not-exists"];
    assert_eq!(node.run_for_stdout(&again), "orders exists already\n");
    assert!(node.expect_failure(1, &["topic", "create", "or ders"]).contains("or ders"));
    let listed = "NAME    PARTITIONS  REPLICAS\norders           3         1\n";
    assert_eq!(node.run_for_stdout(&["topic", "list"]), listed);
    assert_eq!(
        node.run_for_stdout(&["topic", "list", "-o", "yaml"]).lines().next(),
        Some("- name: orders")
    );
    let described = node.run_for_json(&["topic", "describe", "orders"]);
    assert_eq!(described[0]["configs"]["retention.ms"], "60000");
    assert_eq!(described[0]["partitions"][2]["leader"], 1);
    let text = node.run_for_stdout(&["topic", "describe", "orders", "--offsets"]);
    assert!(text.contains("retention.ms=60000") && text.contains("RECORDS"), "{text}");
    let alter = ["topic", "alter", "orders", "-p", "4", "-d", "retention.ms"];
    let stderr = node.run_for_stderr(&alter);
    assert_eq!(stderr, "orders: increased to 4 partitions\norders: 1 config changed\n");
    node.expect_failure(1, &["topic", "alter", "orders", "-p", "2"]);
    node.stdout_with_input(&["produce", "orders", "-p", "0"], "a\nb\nc\n");
    let trim = ["topic", "trim", "orders", "--before", "2", "-p", "0"];
    assert!(node.expect_failure(2, &trim).contains("--yes"));
    assert!(
        node.run_for_stderr(&[&trim[..], &["-y"]].concat())
            .contains("orders-0: log start offset is now 2")
    );
    assert_eq!(node.run_for_stdout(&["consume", "orders", "--from-beginning", "-e"]), "c\n");
    assert!(node.run_for_stderr(&["topic", "delete", "orders", "--dry-run"]).contains("orders"));
    assert!(node.expect_failure(2, &["topic", "delete", "orders"]).contains("--yes"));
    node.run_for_stderr(&["topic", "delete", "orders", "-y"]);
    let not_found = node.expect_failure(6, &["topic", "describe", "orders"]);
    assert!(
        not_found.contains("does not exist") && not_found.contains("ottla topic list"),
        "{not_found}"
    );
    node.expect_failure(6, &["topic", "delete", "orders", "-y"]);
    node.run_for_stderr(&["topic", "delete", "orders", "-y", "--if-exists"]);
}

#[test]
fn produce_and_consume_commands_give_expected_output() {
    let node = TestNode::start().unwrap();
    node.run_for_stdout(&["topic", "create", "mixed", "-p", "1"]);
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let produce = ["produce", "mixed", "-z", codec, "-K", ":", "-H", "codec=x"];
        node.stdout_with_input(&produce, &format!("{codec}:eins\n{codec}:zwei\n"));
    }
    let consume = ["consume", "mixed", "--from-beginning", "--exit-at-end"];
    let format = ["--format", "%t %p %o %k %v %h\\n"];
    let text = node.run_for_stdout(&[&consume[..], &format].concat());
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 10);
    assert_eq!(lines.first(), Some(&"mixed 0 0 none eins codec=x"));
    assert_eq!(lines.last(), Some(&"mixed 0 9 zstd zwei codec=x"));
    let text =
        node.run_for_stdout(&["consume", "mixed", "--offset", "-1", "-c", "1", "-o", "json"]);
    let record: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((&record["offset"], &record["key"]), (&json!(9), &json!("zstd")));
    assert_eq!(record["headers"].as_array().unwrap().len(), 1, "{record}");
    node.stdout_with_input(&["produce", "mixed", "-k", "gone", "-Z"], "\n");
    node.stdout_with_input(&["produce", "mixed", "--whole", "--acks", "1"], "two\nlines");
    // With acks=1 a record is acknowledged before it is synced, and consumers get it only after the sync.
    let tail =
        node.run_for_stdout(&["consume", "mixed", "--offset", "10", "-c", "2", "-f", "[%k=%v]"]);
    assert_eq!(tail, "[gone=][=two\nlines]");
    // The first record creates the topic (`auto.create.topics.enable`).
    node.stdout_with_input(&["produce", "by-itself"], "x\n");
    assert_eq!(node.run_for_stdout(&["consume", "by-itself", "--from-beginning", "-e"]), "x\n");
    node.expect_failure(6, &["consume", "nowhere", "--from-beginning", "-e"]);
    let text = node.expect_failure(6, &["produce", "mixed", "-P", "/nowhere"]);
    assert!(text.contains("/nowhere") && !text.contains("mean"), "{text}");
}

#[test]
fn group_commands_give_expected_output() {
    let node = TestNode::start().unwrap();
    node.run_for_stdout(&["topic", "create", "orders", "-p", "2"]);
    node.stdout_with_input(&["produce", "orders", "-p", "0"], "a\nb\n");
    node.stdout_with_input(&["produce", "orders", "-p", "1"], "c\n");
    assert_eq!(node.run_for_json(&["group", "list"]), json!([]));
    let read = ["consume", "orders", "--group", "readers", "--from-beginning", "-e"];
    let mut lines: Vec<_> = node.run_for_stdout(&read).lines().map(String::from).collect();
    lines.sort();
    assert_eq!(lines, ["a", "b", "c"]);
    assert_eq!(node.run_for_stdout(&read), "", "all offsets are committed");
    assert_eq!(node.run_for_json(&["group", "list"])[0]["group"], "readers");
    assert!(node.run_for_stdout(&["group", "list"]).starts_with("GROUP"));
    let described = node.run_for_json(&["group", "describe", "readers"]);
    assert_eq!((&described[0]["state"], &described[0]["total_lag"]), (&json!("Empty"), &json!(0)));
    let reset = ["group", "reset-offsets", "readers", "--to-earliest", "-t", "orders:0"];
    let dry_run = node.run_for_stdout(&[&reset[..], &["--dry-run"]].concat());
    assert!(dry_run.contains("orders") && dry_run.lines().count() == 2, "{dry_run}");
    assert_eq!(node.run_for_json(&["group", "describe", "readers"])[0]["total_lag"], 0);
    node.run_for_stdout(&[&reset[..], &["-y"]].concat());
    assert_eq!(node.run_for_json(&["group", "describe", "readers"])[0]["total_lag"], 2);
    assert_eq!(node.run_for_stdout(&read), "a\nb\n");
    let stderr = node.run_for_stderr(&["group", "delete-offsets", "readers", "orders", "-y"]);
    assert_eq!(stderr, "readers: 2 offsets in orders deleted\n");
    assert_eq!(node.run_for_stderr(&["group", "delete", "readers", "-y"]), "readers deleted\n");
    let not_found = node.expect_failure(6, &["group", "describe", "readers"]);
    assert!(not_found.contains("readers"), "{not_found}");
    node.expect_failure(6, &["group", "delete", "readers", "-y"]);
}

#[test]
fn resetting_the_offsets_of_an_active_group_names_the_cause() {
    let node = TestNode::start().unwrap();
    node.run_for_stdout(&["topic", "create", "t"]);
    node.stdout_with_input(&["produce", "t"], "record-1\n");
    let mut command = std::process::Command::new(binary());
    command.args(["-b", node.dev.bootstrap(), "consume", "t", "--group", "g", "--from-beginning"]);
    let directory = TempDir::new("cli").unwrap();
    let consumer = Process::start(&mut command, &directory.path().join("consumer.log")).unwrap();
    wait_until("the record", TIMEOUT, || consumer.output().contains("record-1")).unwrap();
    let error =
        node.expect_failure(1, &["group", "reset-offsets", "g", "-t", "t", "--to-latest", "-y"]);
    assert!(error.contains("group g has active members"), "{error}");
}

#[test]
fn config_commands_give_expected_output() {
    let node = TestNode::start().unwrap();
    node.run_for_stdout(&["topic", "create", "t"]);
    let set = ["config", "alter", "topic", "t", "-s", "cleanup.policy=delete"];
    assert_eq!(
        node.run_for_stderr(&[&set[..], &["--dry-run"]].concat()),
        "topic t: 1 config would be changed\n"
    );
    assert_eq!(node.run_for_stderr(&set), "topic t: 1 config changed\n");
    node.run_for_stderr(&["config", "alter", "topic", "t", "-s", "retention.ms=77"]);
    let row = |rows: &Value, key: &str| {
        rows.as_array().unwrap().iter().find(|row| row["key"] == key || row["name"] == key).cloned()
    };
    let rows = node.run_for_json(&["config", "describe", "topic", "t"]);
    assert_eq!(row(&rows, "retention.ms").unwrap()["value"], "77", "{rows}");
    let all = node.run_for_json(&["config", "describe", "topic", "t", "--all"]);
    assert!(rows.as_array().unwrap().len() < all.as_array().unwrap().len());
    node.run_for_stderr(&["config", "alter", "topic", "t", "-d", "retention.ms"]);
    assert_eq!(
        row(&node.run_for_json(&["config", "describe", "topic", "t"]), "retention.ms"),
        None
    );
    let unknown_key =
        node.expect_failure(1, &["config", "alter", "topic", "t", "-s", "retention.mss=1"]);
    assert!(unknown_key.contains("Did you mean retention.ms?"), "{unknown_key}");
    node.run_for_stderr(&["config", "alter", "broker", "1", "-s", "log.retention.ms=1000000"]);
    node.run_for_stderr(&["config", "alter", "broker", "-s", "message.max.bytes=2000"]);
    let rows = node.run_for_json(&["config", "describe", "broker", "1"]);
    assert_eq!(row(&rows, "log.retention.ms").unwrap()["value"], "1000000", "{rows}");
    assert_eq!(row(&rows, "message.max.bytes").unwrap()["value"], "2000", "{rows}");
    let large = "x".repeat(3000);
    let result = node.run(&["produce", "t"], &large);
    assert_eq!(result.code, Some(1), "{}", result.stderr);
    node.run_for_stderr(&["config", "alter", "broker", "-d", "message.max.bytes"]);
    node.stdout_with_input(&["produce", "t"], &large);
    node.run_for_stderr(&[
        "config",
        "alter",
        "group",
        "g",
        "-s",
        "consumer.session.timeout.ms=50000",
    ]);
    assert!(node.run_for_stdout(&["config", "list"]).contains("group"));
    assert!(
        node.run_for_stdout(&["config", "explain", "retention.ms"])
            .contains("default     604800000")
    );
    assert_eq!(node.run_for_json(&["config", "explain", "retention.ms"])["key"], "retention.ms");
    assert!(
        node.run_for_stdout(&["config", "keys", "linger"])
            .contains("group.coordinator.append.linger.ms")
    );
    assert!(
        node.expect_failure(6, &["config", "explain", "retention.mss"]).contains("retention.ms")
    );
}

#[test]
fn cluster_commands_give_expected_output() {
    let node = TestNode::start().unwrap();
    let id = node.dev.ready["cluster_id"].clone();
    assert_eq!(node.run_for_json(&["cluster", "info"])["cluster_id"], id);
    assert!(node.run_for_stdout(&["cluster", "info"]).contains(node.dev.bootstrap()));
    assert_eq!(node.run_for_stdout(&["cluster", "id"]).trim(), id);
    assert!(node.run_for_stdout(&["cluster", "features"]).contains("metadata.version"));
    assert!(node.run_for_json(&["cluster", "features"]).as_array().is_some());
    assert!(node.run_for_stdout(&["cluster", "api-versions"]).contains("Produce"));
    assert!(node.run_for_stdout(&["cluster", "log-dirs"]).contains(&node.data_path("")[..8]));
    assert_eq!(node.run_for_json(&["cluster", "log-dirs"])[0]["broker"], 1);
    let quorum = node.run_for_json(&["quorum", "describe"]);
    assert_eq!((&quorum["leader"], &quorum["replicas"][0]["lag"]), (&json!(1), &json!(0)));
    assert!(node.run_for_stdout(&["quorum", "describe"]).contains("leader"));
    assert!(node.run_for_stdout(&["doctor"]).ends_with("healthy\n"));
    assert_eq!(node.run_for_json(&["doctor"])["healthy"], true);
    assert!(node.run_for_stdout(&["version"]).starts_with("ottla "));
    assert!(node.run_for_json(&["version"]).is_object());
    for shell in ["bash", "zsh", "fish"] {
        assert!(node.run_for_stdout(&["completion", shell]).contains("reset-offsets"), "{shell}");
    }
    let unreachable =
        node.expect_failure(4, &["-b", "127.0.0.1:1", "--timeout", "2", "topic", "list"]);
    assert!(unreachable.contains("Check that the broker is running"), "{unreachable}");
    assert_eq!(node.run(&["topic", "lsit"], "").code, Some(2));
}

#[test]
fn dump_commands_read_files_without_a_broker() {
    let mut node = TestNode::start().unwrap();
    node.run_for_stdout(&["topic", "create", "dumped", "-p", "1"]);
    node.stdout_with_input(&["produce", "dumped", "-K", ":", "-z", "zstd"], "k:v\nl:w\n");
    let log = node.data_path("dumped-0/00000000000000000000.log");
    let text = node.run_for_stdout(&["log", "dump", &log, "--records"]);
    assert!(text.contains("zstd") && text.contains('k') && text.contains('w'), "{text}");
    let dump = node.run_for_json(&["log", "dump", &log]);
    assert_eq!((&dump["batches"][0]["count"], &dump["damage"]), (&json!(2), &Value::Null));
    let text = node.run_for_stdout(&["metadata", "dump", &node.data_path(""), "--only", "topic"]);
    assert!(text.contains("Topic v") && text.contains("\"name\":\"dumped\""), "{text}");
    assert!(text.contains("__cluster_metadata-0"), "{text}");
    node.expect_failure(6, &["log", "dump", "/nowhere.log"]);
    node.dev.process.kill9().unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    let at = 65;
    bytes[at] ^= 1;
    let copy = std::env::temp_dir().join(format!("ottla-damaged-{}", std::process::id()));
    std::fs::create_dir_all(&copy).unwrap();
    let corrupt = copy.join("00000000000000000000.log");
    std::fs::write(&corrupt, bytes).unwrap();
    let result = node.run(&["log", "dump", corrupt.to_str().unwrap()], "");
    assert_eq!(result.code, Some(10), "{}{}", result.stdout, result.stderr);
    std::fs::remove_dir_all(&copy).unwrap();
    // A killed development node leaves its data behind, so the test deletes it.
    std::fs::remove_dir_all(node.data_path("")).unwrap();
}
