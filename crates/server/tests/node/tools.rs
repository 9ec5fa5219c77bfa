//! Ottla's versions of Kafka's tools, invoked by their script names. On a signal, the console producer sends the input
//! that it has read, and the console consumer commits the records that it has printed.
//!
//! The `conformance` crate compares their command lines with Kafka's.

use std::io::Write as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{Cluster, NodeOptions, Process, Signal, TempDir, run_with_timeout, wait_until};
use serde_json::Value;

use crate::support::{binary, run_ok, running_node};

const TIMEOUT: Duration = Duration::from_secs(30);

fn tool_command(dir: &TempDir, name: &str) -> Result<Command> {
    let link = dir.path().join(name);
    std::os::unix::fs::symlink(binary(), &link)?;
    Ok(Command::new(link))
}

#[test]
fn console_producer_flushes_its_input_on_sigterm() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let dir = TempDir::new("tools")?;
    let mut command = tool_command(&dir, "kafka-console-producer.sh")?;
    // `--timeout` is the linger time, so only the flush on SIGTERM sends the record within the test's timeout.
    command.args([
        "--bootstrap-server",
        node.bootstrap(),
        "--topic",
        "typed",
        "--timeout",
        "60000",
    ]);
    let (mut process, mut input) =
        Process::start_with_stdin(&mut command, &dir.path().join("log"))?;
    input.write_all(b"one\n")?;
    // The first record creates its topic.
    let list = ["-b", node.bootstrap(), "topic", "list"];
    let topic_exists = || run_ok(&list, "").is_ok_and(|topics| topics.contains("typed"));
    wait_until("the topic", TIMEOUT, topic_exists)?;
    process.terminate()?;
    let status = process.wait(TIMEOUT)?;
    ensure!(status.code() == Some(143), "{status:?} {}", process.output());
    ensure!(node.consume("typed")? == "one\n");
    Ok(())
}

#[test]
fn console_consumer_commits_and_leaves_its_group_on_signal() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("produce read", "one\ntwo\n")?;
    for (group, signal, code) in [("a", Signal::INT, 130), ("b", Signal::TERM, 143)] {
        let dir = TempDir::new("tools")?;
        let mut command = tool_command(&dir, "kafka-console-consumer.sh")?;
        let topic = ["--bootstrap-server", node.bootstrap(), "--topic", "read"];
        command.args(topic).args(["--group", group, "--from-beginning"]);
        let mut process = Process::start(&mut command, &dir.path().join("log"))?;
        process.wait_for_output("two", TIMEOUT)?;
        process.signal(signal)?;
        let status = process.wait(TIMEOUT)?;
        let output = process.output();
        ensure!(status.code() == Some(code), "{status:?} {output}");
        ensure!(output.contains("Processed a total of 2 messages"), "{output}");
        let described = run_ok(&["-b", node.bootstrap(), "group", "describe", group], "")?;
        ensure!(
            described.contains("Empty") && described.contains("lag             0"),
            "{described}"
        );
    }
    Ok(())
}

#[test]
fn verifiable_clients_account_for_every_record_on_sigterm() -> Result<()> {
    let (node, dir) = (running_node(NodeOptions::default())?, TempDir::new("tools")?);
    let run_until = |tool: &str, args: &[&str], event: &str| -> Result<Vec<Value>> {
        let mut command = tool_command(&dir, tool)?;
        command.args(["--bootstrap-server", node.bootstrap(), "--topic", "t"]).args(args);
        let mut process = Process::start(&mut command, &dir.path().join(format!("{tool}.log")))?;
        process.wait_for_output(event, TIMEOUT)?;
        process.terminate()?;
        ensure!(process.wait(TIMEOUT)?.code() == Some(143), "{}", process.output());
        Ok(process.output().lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
    };
    let events =
        run_until("kafka-verifiable-producer", &["--throughput", "200"], "producer_send_success")?;
    let acked = events.iter().filter(|it| it["name"] == "producer_send_success").count();
    ensure!(
        events.last().is_some_and(|it| it["sent"] == acked && it["acked"] == acked),
        "{events:?}"
    );

    let args =
        ["--group-id", "g", "--group-protocol", "consumer", "--group-remote-assignor", "range"];
    let events = run_until("kafka-verifiable-consumer", &args, &format!(r#""offset":{acked}}}"#))?;
    let last = Vec::from_iter(events.iter().rev().take(3).map(|it| &it["name"]));
    ensure!(
        last == ["shutdown_complete", "partitions_revoked", "shutdown_requested"],
        "{events:?}"
    );
    let described = node.ottla("group describe g", "")?;
    ensure!(described.contains("Empty") && described.contains("lag             0"), "{described}");
    Ok(())
}

#[test]
fn verifiable_clients_exit_with_1_after_a_failure() -> Result<()> {
    let (node, dir) = (running_node(NodeOptions::default())?, TempDir::new("tools")?);
    node.ottla("topic create t --config cleanup.policy=compact", "")?;
    for (tool, args, expected) in [
        // A compacted topic rejects records without a key.
        (
            "kafka-verifiable-producer",
            "--max-messages 2",
            r#""value":"1","topic":"t","exception":"class "#,
        ),
        (
            "kafka-verifiable-consumer",
            "--group-id g --reset-policy none",
            "no reset policy for partitions: [t-0]",
        ),
    ] {
        let mut command = tool_command(&dir, tool)?;
        command
            .args(["--bootstrap-server", node.bootstrap(), "--topic", "t"])
            .args(args.split(' '));
        let output = run_with_timeout(&mut command, "", TIMEOUT)?;
        let text = output.stdout + &output.stderr;
        ensure!(output.code == Some(1) && text.contains(expected), "{text}");
    }
    Ok(())
}

#[test]
fn argument_file_saved_by_windows_is_read() -> Result<()> {
    let dir = TempDir::new("tools")?;
    let file = dir.path().join("arguments");
    std::fs::write(
        &file,
        Vec::from_iter("\u{feff}random-uuid\r\n\r\n".encode_utf16().flat_map(u16::to_le_bytes)),
    )?;
    let mut command = tool_command(&dir, "kafka-storage.sh")?;
    let output = run_with_timeout(command.arg(format!("@{}", file.display())), "", TIMEOUT)?;
    ensure!(output.code == Some(0) && output.stdout.trim().len() == 22, "{}", output.stderr);
    Ok(())
}

#[test]
fn unimplemented_kafka_script_is_not_parsed_as_an_ottla_command() -> Result<()> {
    let dir = TempDir::new("tools")?;
    let mut command = tool_command(&dir, "connect-distributed.sh")?;
    command.arg("--help");
    let result = run_with_timeout(&mut command, "", TIMEOUT)?;
    ensure!(result.code == Some(1) && result.stdout.is_empty(), "{:?}", result.code);
    ensure!(result.stderr.contains("Apache Kafka's own tool works"), "{}", result.stderr);
    Ok(())
}

#[test]
fn offset_reset_from_a_file_changes_nothing_if_a_partition_has_no_leader() -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    cluster.create_topic("t", 3, 1)?;
    // Creates `__consumer_offsets` while all its replicas can be placed.
    cluster.run_ottla(&["consume", "t", "--group", "other", "--exit-at-end"], "")?;
    cluster.stop_node(3)?;
    let bootstrap = cluster.bootstrap_of(1);
    wait_until("a partition without a leader", TIMEOUT, || {
        let partitions = cluster.partitions_via(bootstrap, "t").unwrap_or_default();
        partitions.iter().any(|partition| partition.leader.is_none())
    })?;
    let dir = TempDir::new("tools")?;
    let file = dir.path().join("offsets.csv");
    std::fs::write(&file, "t,0,0\nt,1,0\nt,2,0\n")?;
    let mut command = tool_command(&dir, "kafka-consumer-groups.sh")?;
    command.args(["--bootstrap-server", bootstrap, "--group", "g", "--reset-offsets", "--execute"]);
    let output = run_with_timeout(command.arg("--from-file").arg(file), "", TIMEOUT)?;
    ensure!(output.stdout.contains("have no leader"), "{}{}", output.stdout, output.stderr);
    let groups = run_ok(&["-b", bootstrap, "group", "list"], "")?;
    ensure!(!groups.lines().any(|line| line.starts_with("g ")), "{groups}");
    Ok(())
}
