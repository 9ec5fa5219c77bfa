//! Compares our verifiable producer and consumer, and `kafka-share-consumer-perf-test`, with Kafka's. Ours are started
//! through `kafka-run-class`, as Kafka's system tests start them.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{ToolRunner, ensure_java};
use ottla_testkit::{
    Java, Node, NodeKind, NodeOptions, ProgramOutput, run_ottla_at, run_with_timeout,
};
use serde_json::Value;

use super::{SIDES, TIMEOUT, compare_tool_outputs, create_tool_links};

#[test]
fn test_clients_match_kafka() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("share.coordinator.state.topic.num.partitions", "1")
        .with_property("group.consumer.assignment.interval.ms", "0")
        .with_property("group.share.assignment.interval.ms", "0")
        .with_property("group.share.min.heartbeat.interval.ms", "100")
        .with_property("group.share.heartbeat.interval.ms", "100");
    let (node, links) = (Node::start(NodeKind::under_test(), options)?, create_tool_links()?);
    let mut tools = ToolRunner::start(links.path())?;
    compare_tool_outputs(
        &node,
        &links,
        &mut tools,
        [("test clients", include_str!("test_clients.txt"))],
    )?;

    let compare = |tool: &str, line: &str, normalize: fn(&str) -> Result<String>, lines: usize| {
        let [kafka, ottla] = SIDES.map(|side| {
            let line = format!(
                "--bootstrap-server {} --topic {side} {}",
                node.bootstrap(),
                line.replace("{x}", side)
            );
            let mut link = Command::new(links.path().join("kafka-run-class.sh"));
            let (class, args) = (
                main_class(tool).context("unknown tool")?,
                Vec::from_iter(line.split(' ').map(str::to_owned)),
            );
            let output = if side == SIDES[0] {
                run_in_own_jvm(class, &args)?
            } else {
                run_with_timeout(link.arg(class).args(args), "", TIMEOUT)?
            };
            ensure!(output.code == Some(0), "{tool} {line}: {}", output.stderr);
            output.stdout.replace(side, "{x}").lines().map(normalize).collect::<Result<Vec<_>>>()
        });
        let (kafka, ottla) = (kafka?, ottla?);
        ensure!(kafka == ottla && ottla.len() == lines, "{tool} {line}\n{kafka:#?}\n{ottla:#?}");
        Ok(())
    };
    let line = "--max-messages 4 --repeating-keys 3 --value-prefix 7 --throughput 1000";
    compare("kafka-verifiable-producer", line, normalize_event, 7)?;
    let line = "--group-id {x} --group-instance-id i --max-messages 2 --verbose";
    compare("kafka-verifiable-consumer", line, normalize_event, 9)?;
    let line = "--group-id {x} --group-instance-id i --max-messages 2 --enable-autocommit --reset-policy none";
    compare("kafka-verifiable-consumer", line, normalize_event, 6)?;

    for side in SIDES {
        let set = [
            "--alter",
            "--group",
            &format!("share-{side}"),
            "--add-config",
            "share.auto.offset.reset=earliest",
        ];
        let mut configs = Command::new(links.path().join("kafka-configs.sh"));
        let output = run_with_timeout(
            configs.args(["--bootstrap-server", node.bootstrap()]).args(set),
            "",
            TIMEOUT,
        )?;
        ensure!(output.code == Some(0), "{}", output.stderr);
        run_ottla_at(node.bootstrap(), &["produce", side], &"x".repeat(100_000))?;
    }
    let line =
        "--group share-{x} --messages 5 --show-consumer-stats --timeout 30000 --date-format yyyy";
    compare("kafka-share-consumer-perf-test", line, normalize_stats, 4)
}

#[test]
fn consumers_clean_up_after_an_error() -> Result<()> {
    let options = NodeOptions::default()
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("group.consumer.assignment.interval.ms", "0");
    let (node, links) = (Node::start(NodeKind::under_test(), options)?, create_tool_links()?);
    let ottla = |line: &str, stdin| node.ottla(line, stdin);
    let run = |tool: &str, line: &str| {
        let mut command = Command::new(links.path().join(tool));
        command.current_dir(links.path()).args(["--bootstrap-server", node.bootstrap()]);
        run_with_timeout(command.args(line.split(' ')), "", TIMEOUT)
    };
    ottla("topic create t -p 1", "")?;
    ottla("produce t", "a\nb\nc\n")?;
    let console = "kafka-console-consumer.sh";
    let member = "--topic t --group g --command-property group.protocol=consumer --command-property group.instance.id=i";
    ensure!(run(console, &format!("{member} --from-beginning --max-messages 1"))?.stdout == "a\n");
    ottla("topic trim t --before 3 --yes", "")?;
    // The second run can join only if the first one has released the instance id.
    for _ in 0..2 {
        let output = run(console, &format!("{member} --command-property auto.offset.reset=none"))?;
        ensure!(output.stderr.contains("OffsetOutOfRange"), "{}", output.stderr);
    }

    std::fs::write(links.path().join("config"), "allow.auto.create.topics=false")?;
    let line = "--topic missing --group-id v --reset-policy none --command-config config";
    ensure!(run("kafka-verifiable-consumer.sh", line)?.code == Some(1));
    ensure!(!ottla("topic list", "")?.contains("missing"));
    Ok(())
}

pub(super) fn main_class(tool: &str) -> Option<&'static str> {
    match tool {
        "kafka-share-consumer-perf-test" => Some("org.apache.kafka.tools.ShareConsumerPerformance"),
        "kafka-verifiable-consumer" => Some("org.apache.kafka.tools.VerifiableConsumer"),
        "kafka-verifiable-producer" => Some("org.apache.kafka.tools.VerifiableProducer"),
        _ => None,
    }
}

/// Kafka's verifiable clients print events from JVM shutdown hooks, so they cannot share a JVM.
pub(super) fn run_in_own_jvm(class: &str, args: &[String]) -> Result<ProgramOutput> {
    let flags =
        ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.apache.logging.log4j.level=OFF"];
    run_with_timeout(Java::find()?.with_flags(&flags).command(&[], class).args(args), "", TIMEOUT)
}

/// Masks the times, and sorts the fields, whose order varies between JVM runs.
fn normalize_event(line: &str) -> Result<String> {
    let mut event: Value = serde_json::from_str(line)?;
    ensure!(event["timestamp"].take().is_u64(), "{line}");
    ensure!(event.get_mut("avg_throughput").is_none_or(|it| it.take().is_f64()), "{line}");
    event.sort_all_objects();
    Ok(event.to_string())
}

/// Masks the columns that depend on the duration: the two rates and the fetch time.
fn normalize_stats(line: &str) -> Result<String> {
    let columns = line.split(", ").enumerate().map(|(index, column)| {
        if [3, 4, 6].contains(&index) && column.parse::<f64>().is_ok() {
            "{number}"
        } else {
            column
        }
    });
    Ok(Vec::from_iter(columns).join(", "))
}
