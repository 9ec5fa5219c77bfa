//! `ottla log verify`, `repair`, `index rebuild` and `compact` on the directories of a stopped node.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeOptions, matching_files, paths_below, wait_until};
use serde_json::json;

use crate::support::{check_failure, http_get, run_json, run_ok, run_ottla, running_node};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A node with a topic of keyed records, in which keys repeat.
fn node_with_records(options: NodeOptions) -> Result<Node> {
    // Disable the cleaner, which in a slow test would rewrite or reject a corrupt segment.
    let node = running_node(options.with_property("log.cleaner.enable", "false"))?;
    let bootstrap = ["-b", node.bootstrap()];
    let create = ["topic", "create", "t", "--config", "cleanup.policy=compact", "--config"];
    run_ok(&[&bootstrap[..], &create, &["segment.bytes=1048576"]].concat(), "")?;
    let records: String =
        (0..40_000).map(|n| format!("key-{}:value {n} {}\n", n % 100, "x".repeat(60))).collect();
    run_ok(&[&bootstrap[..], &["produce", "t", "--key-separator", ":"]].concat(), &records)?;
    Ok(node)
}

fn consume_all(node: &Node) -> Result<Vec<String>> {
    Ok(node.consume("t")?.lines().map(String::from).collect())
}

fn partition_dir(node: &Node) -> (PathBuf, String) {
    let partition_dir = node.data_dir().join("t-0");
    let text = partition_dir.display().to_string();
    (partition_dir, text)
}

fn last_file(node: &Node, suffix: &str) -> Result<PathBuf> {
    let mut files = matching_files(&node.data_dir().join("t-0"), &format!(".{suffix}"))?;
    Ok(files.pop().unwrap())
}

#[test]
fn files_can_be_verified_but_not_modified_while_the_node_runs() -> Result<()> {
    let mut node = node_with_records(NodeOptions::default())?;
    let (_, text) = partition_dir(&node);
    let result = run_ottla(&["log", "verify", &text])?;
    ensure!(
        result.stdout.contains("t-0: ") && result.stderr.contains("A running node is using"),
        "{result:?}"
    );
    for command in [&["repair"][..], &["compact"], &["index", "rebuild"]] {
        let result = run_ottla(&[&["log"], command, &[text.as_str()]].concat())?;
        check_failure(
            "in use",
            &result,
            7,
            &["is locked by a running node", "Stop the node first"],
        )?;
    }
    node.stop()?;
    let report = run_json(&["log", "verify", &node.data_dir().display().to_string()])?;
    let found = report.as_array().is_some_and(|partitions| {
        partitions.iter().any(|p| p["partition"] == "t-0" && p["findings"] == json!([]))
    });
    ensure!(found, "{report}");
    let result = run_ottla(&["log", "verify", &node.dir().join("nothing").display().to_string()])?;
    check_failure("missing path", &result, 6, &["No such file"])?;
    let result = run_ottla(&["log", "repair", &node.data_dir().display().to_string()])?;
    check_failure("not a partition directory", &result, 2, &["is not a partition directory"])
}

#[test]
fn verify_changes_no_file_of_a_crashed_node() -> Result<()> {
    let mut node = running_node(NodeOptions::default())?;
    node.ottla("topic create t -p 16", "")?;

    // Concurrent writes to several partitions are synced through the journal.
    let records: String = (0..200).map(|key| format!("{key}:value\n")).collect();

    wait_until("a write through the journal", TIMEOUT, || {
        node.ottla("produce t -K :", &records).is_ok()
            && node.data_dir().join("ottla-journal").exists()
    })?;
    node.kill9()?;

    let describe = |path: PathBuf| {
        let file = path.metadata()?;
        Ok((path, file.ino(), file.mode(), file.len(), file.modified()?))
    };
    let list_files =
        || paths_below(&node.data_dir()).into_iter().map(describe).collect::<Result<Vec<_>>>();
    let before = list_files()?;
    let result = run_ottla(&["log", "verify", &node.data_dir().display().to_string()])?;

    ensure!(result.code == Some(0) && result.stderr.is_empty(), "{result:?}");
    ensure!(!before.is_empty() && before == list_files()?);

    let marker = before.iter().find(|(path, ..)| path.extension() == Some("journal".as_ref()));
    let segment = marker.unwrap().0.with_file_name("00000000000000000000.log");
    let partition = segment.parent().unwrap().display().to_string();

    let result = run_ottla(&["log", "repair", "--dry-run", &partition])?;
    ensure!(result.code == Some(0) && before == list_files()?, "{result:?}");

    OpenOptions::new().write(true).open(&segment)?.set_len(segment.metadata()?.len() - 1)?;
    let result = run_ottla(&["log", "dump", &segment.display().to_string()])?;
    check_failure("missing tail", &result, 10, &["may be only in the journal"])?;
    Ok(())
}

#[test]
fn torn_tail_after_a_crash_is_no_corruption() -> Result<()> {
    let mut node = node_with_records(NodeOptions::default())?;
    node.kill9()?;

    let (_, partition) = partition_dir(&node);
    let verify = || run_ottla(&["log", "verify", &partition]);
    let active = last_file(&node, "log")?;
    let intact = std::fs::read(&active)?;

    let mut flipped = intact.clone();
    flipped[intact.len() - 1] ^= 1;
    std::fs::write(&active, flipped)?;
    check_failure("flipped bit", &verify()?, 10, &["is corrupt"])?;

    std::fs::write(&active, [&intact, &intact[..30]].concat())?;
    let result = verify()?;
    ensure!(result.code == Some(0) && result.stdout.contains("tail of 30 bytes"), "{result:?}");

    // A power loss leaves a new snapshot empty, but not with other content.
    let file = |offset: u64, suffix| active.with_file_name(format!("{offset:020}.{suffix}"));
    let snapshot = file(40_000, "snapshot");
    std::fs::write(&snapshot, "other content")?;
    check_failure("corrupt snapshot", &verify()?, 10, &["is corrupt"])?;

    for len in [0, 56] {
        std::fs::write(&snapshot, vec![0; len])?;
        let result = verify()?;
        ensure!(result.code == Some(0) && result.stdout.contains("snapshot"), "{result:?}");
    }

    // Neither a snapshot at the first segment nor one after a gap can be rebuilt.
    std::fs::write(&active, &intact)?;
    for paths in [vec![file(0, "snapshot")], vec![file(50_000, "log"), file(50_000, "snapshot")]] {
        paths.iter().try_for_each(|path| std::fs::write(path, ""))?;
        check_failure("lost snapshot", &verify()?, 10, &["is corrupt"])?;

        paths.iter().try_for_each(std::fs::remove_file)?;
    }

    std::fs::remove_file(node.data_dir().join("meta.properties"))?;
    check_failure("copy", &verify()?, 10, &["is corrupt"])?;
    Ok(())
}

#[test]
fn verify_reports_a_topic_id_with_which_the_log_would_not_be_served() -> Result<()> {
    let mut node = running_node(NodeOptions::default())?;
    node.create_topic("t", 1)?;
    node.ottla("produce t", "a\n")?;
    node.stop()?;

    let log_dir = node.data_dir().display().to_string();
    let verify = || run_ottla(&["log", "verify", &log_dir]);
    let file = node.data_dir().join("t-0/partition.metadata");
    let intact = std::fs::read_to_string(&file)?;

    for (content, problem) in
        [("version: 0\ntopic_id: not an id of 22 letters", "malformed"), ("", "no topic id")]
    {
        std::fs::write(&file, content)?;
        let result = verify()?;

        check_failure(problem, &result, 10, &["1 of 2 partitions is corrupt"])?;
        ensure!(result.stdout.contains(problem), "{result:?}");
    }

    let preview = run_ottla(&["log", "repair", "--dry-run", &partition_dir(&node).1])?;
    ensure!(preview.stdout.contains("no topic id"), "{preview:?}");

    let repair = run_ottla(&["log", "repair", &partition_dir(&node).1])?;
    ensure!(repair.stderr.contains("no topic id"), "{repair:?}");

    // A crash can leave a log without the file, but only before it has a recovery point.
    std::fs::remove_file(node.data_dir().join(".kafka_cleanshutdown"))?;
    ensure!(verify()?.code == Some(10));

    std::fs::remove_file(node.data_dir().join("recovery-point-offset-checkpoint"))?;
    ensure!(verify()?.code == Some(0));

    std::fs::write(&file, intact.replace('\n', "\r\n"))?;
    ensure!(verify()?.code == Some(0));

    std::fs::write(&file, "malformed")?;
    std::fs::rename(partition_dir(&node).0, node.data_dir().join("t-0.0123-stray"))?;
    ensure!(verify()?.code == Some(0));
    Ok(())
}

#[test]
fn torn_tail_is_repaired_but_corruption_is_not() -> Result<()> {
    let mut node = node_with_records(NodeOptions::default())?;
    let before = consume_all(&node)?;
    node.stop()?;
    let (_, text) = partition_dir(&node);
    let active = last_file(&node, "log")?;
    let len = active.metadata()?.len();
    OpenOptions::new().append(true).open(&active)?.write_all(&[0x5a; 100])?;
    let result = run_ottla(&["log", "verify", &text])?;
    check_failure("torn", &result, 10, &["1 of 1 partition is corrupt"])?;
    ensure!(result.stdout.contains("a torn tail of 100 bytes"), "{result:?}");
    let result = run_ottla(&["log", "repair", "--dry-run", &text])?;
    ensure!(result.code == Some(0) && result.stdout.contains("truncates it"), "{result:?}");
    ensure!(active.metadata()?.len() == len + 100, "a dry run changed the file");
    let repaired = run_json(&["log", "repair", &text])?;
    ensure!(repaired["cut_off_bytes"] == 100 && repaired["end_offset"] == 40_000, "{repaired}");
    let saved_tail = PathBuf::from(repaired["kept_in"][0].as_str().unwrap());
    ensure!(std::fs::read(saved_tail)? == [0x5a; 100]);
    node.restart()?;
    ensure!(consume_all(&node)? == before);
    node.stop()?;

    // Corruption before the tail is not a torn write: repairing it discards later records, so it needs
    // `--accept-damage`.
    let mut content = std::fs::read(&active)?;
    content[200] ^= 1;
    std::fs::write(&active, content)?;
    for arguments in [&["log", "repair", "--dry-run", &text], &["log", "index", "rebuild", &text]] {
        check_failure("corruption", &run_ottla(arguments)?, 10, &[])?;
    }
    let accepted = run_json(&["log", "repair", "--accept-damage", &text])?;
    ensure!(accepted["cut_off_bytes"].as_u64() > Some(100), "{accepted}");
    node.restart()?;
    let after = consume_all(&node)?;
    ensure!(before.starts_with(&after) && after.len() < before.len(), "{}", after.len());
    Ok(())
}

#[test]
fn corruption_in_a_closed_segment_is_truncated_only_with_accept_damage() -> Result<()> {
    repair_oldest_segment(|content| content[content.len() / 2] ^= 1)?;
    repair_oldest_segment(|content| content.fill(0))
}

fn repair_oldest_segment(corrupt: fn(&mut [u8])) -> Result<()> {
    let mut node = node_with_records(NodeOptions::default())?;
    node.stop()?;
    let (dir, text) = partition_dir(&node);
    let oldest = dir.join("00000000000000000000.log");
    ensure!(oldest != last_file(&node, "log")?, "the log has only one segment");
    let mut content = std::fs::read(&oldest)?;
    corrupt(&mut content);
    std::fs::write(&oldest, content)?;
    check_failure("corruption", &run_ottla(&["log", "repair", &text])?, 10, &["--accept-damage"])?;
    let plan = run_json(&["log", "repair", "--dry-run", "--accept-damage", &text])?;
    let repaired = run_json(&["log", "repair", "--accept-damage", &text])?;
    ensure!(repaired["end_offset"] == plan["first_corrupt_offset"], "{plan} {repaired}");
    run_json(&["log", "verify", &text])?;
    node.restart()?;
    ensure!(repaired["end_offset"] == consume_all(&node)?.len(), "{repaired}");
    Ok(())
}

#[test]
fn indexes_are_rebuilt_and_a_partition_is_compacted() -> Result<()> {
    let mut node = node_with_records(NodeOptions::default())?;
    node.stop()?;
    let (dir, text) = partition_dir(&node);
    let index = dir.join("00000000000000000000.index");
    let original = std::fs::read(&index)?;
    ensure!(original.len() > 16, "{} bytes", original.len());
    let mut corrupt = original.clone();
    corrupt[15] ^= 0x40;
    std::fs::write(&index, corrupt)?;
    check_failure("index", &run_ottla(&["log", "verify", &text])?, 10, &[])?;
    let rebuilt = run_json(&["log", "index", "rebuild", &text])?;
    ensure!(rebuilt["end_offset"] == 40_000, "{rebuilt}");
    ensure!(std::fs::read(&index)? == original, "the rebuilt index differs from the original");

    let compacted = run_json(&["log", "compact", &text])?;
    let (before, after) =
        (compacted["bytes_before"].as_u64().unwrap(), compacted["bytes_after"].as_u64().unwrap());
    ensure!(after < before / 2, "{compacted}");
    let again = run_json(&["log", "compact", &text])?;
    ensure!(again["cleaned_to"] == json!(null), "{again}");
    ensure!(run_ottla(&["log", "verify", &text])?.code == Some(0));
    node.restart()?;
    let values = consume_all(&node)?;
    for key in 0..100 {
        let newest = format!("value {} ", 39_900 + key);
        ensure!(values.iter().any(|value| value.contains(&newest)), "{newest}");
    }
    Ok(())
}

#[test]
fn scrubber_detects_corruption_and_intact_records_are_still_served() -> Result<()> {
    let http = ottla_testkit::free_address()?;
    let options = NodeOptions::default()
        .with_property("ottla.http.listener", &http)
        .with_property("log.initial.task.delay.ms", "0");
    let mut node = node_with_records(options)?;
    // The new scrub interval must take effect at once, not after the default interval has elapsed.
    let lower = ["config", "alter", "broker", "--set", "ottla.scrub.interval.ms=50"];
    run_ok(&[&["-b", node.bootstrap()], &lower[..]].concat(), "")?;
    let metric = |name: &str| -> Option<f64> {
        let (_, text) = http_get(&http, "/metrics").ok()?;
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    };
    wait_until("a scrub pass", TIMEOUT, || metric("ottla_scrub_bytes_total") > Some(1e6))?;
    ensure!(metric("ottla_scrub_damaged_partitions") == Some(0.0));
    node.stop()?;
    let first = node.data_dir().join("t-0/00000000000000000000.log");
    let mut content = std::fs::read(&first)?;
    let middle = content.len() / 2;
    content[middle] ^= 1;
    std::fs::write(&first, content)?;
    node.restart()?;
    wait_until("the corruption to be detected", TIMEOUT, || {
        metric("ottla_scrub_damaged_partitions") == Some(1.0)
    })?;
    wait_until("the corruption to be logged", TIMEOUT, || {
        node.output_tail().contains("scrub found corruption in a log")
    })?;
    ensure!(node.output_tail().contains("00000000000000000000.log"), "{}", node.output_tail());
    wait_until("the scrub result", TIMEOUT, || {
        http_get(&http, "/scrub").is_ok_and(|(_, text)| text.contains(r#""whole":false"#))
    })?;
    let report: serde_json::Value = serde_json::from_str(&http_get(&http, "/scrub")?.1)?;
    let corrupt = &report["partitions"][0];
    ensure!(corrupt["partition"] == "t-0" && corrupt["whole"] == false, "{report}");
    ensure!(corrupt["findings"].as_array().is_some_and(|all| all.len() == 1), "{report}");
    let last = ["-b", node.bootstrap(), "consume", "t", "--offset", "39999", "--exit-at-end"];
    ensure!(run_ok(&last, "")?.contains("value 39999"));
    Ok(())
}

/// A corrupt sole replica is the only copy of its records. The broker therefore leaves the log unmodified across
/// restarts, until an operator intervenes.
#[test]
fn corrupt_sole_replica_is_not_modified() -> Result<()> {
    let mut node = node_with_records(NodeOptions::default())?;
    let before = consume_all(&node)?;
    node.kill9()?;
    let (dir, text) = partition_dir(&node);
    let log = dir.join("00000000000000000000.log");
    let mut content = std::fs::read(&log)?;
    content[200] ^= 1;
    std::fs::write(&log, &content)?;
    for _ in 0..2 {
        node.restart()?;
        let describe = || run_json(&["-b", node.bootstrap(), "topic", "describe", "t"]);
        let has_leader =
            |described: &serde_json::Value| !described.to_string().contains(r#""leader":null"#);
        wait_until("the partition to have no leader", TIMEOUT, || {
            describe().is_ok_and(|described| !has_leader(&described))
        })?;
        node.stop()?;
        ensure!(std::fs::read(&log)? == content, "the corrupt log was modified");
    }
    run_json(&["log", "repair", "--accept-damage", &text])?;
    node.restart()?;
    let mut after = Vec::new();
    wait_until("the partition to be served again", TIMEOUT, || {
        consume_all(&node).map(|read| after = read).is_ok()
    })?;
    ensure!(before.starts_with(&after) && after.len() < before.len(), "{}", after.len());
    Ok(())
}
