//! `ottla consume`: groups, ranges, patterns, and what it reports while it waits.

use std::time::Duration;

use anyhow::Result;
use ottla_client::{Client, ClientOptions, HostPort, OutgoingRecord, Producer, ProducerOptions};
use ottla_testkit::{Node, NodeOptions, Process};

use crate::support::{check_failure, check_line, command, run_line, running_node};

const TIMEOUT: Duration = Duration::from_secs(30);

fn start(node: &Node, log: &str, line: &str) -> Result<Process> {
    let mut command = command(&["-b", node.bootstrap()]);
    Process::start(command.args(line.split(' ')), &node.dir().join(log))
}

#[test]
fn consume_with_count_commits_only_the_printed_records() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str, stdin| node.ottla(line, stdin);
    run("topic create t -p 1", "")?;
    // One batch, so that the first poll returns more records than `--count` allows.
    run("produce t", "a\nb\nc\nd\ne\n")?;
    let consume = "consume t --group g --from-beginning";
    assert_eq!(run(&format!("{consume} --count 2"), "")?, "a\nb\n");
    assert_eq!(run(&format!("{consume} --exit-at-end"), "")?, "c\nd\ne\n");
    Ok(())
}

#[test]
fn offsets_and_times_select_records() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str, stderr_text| check_line(node.bootstrap(), line, "", stderr_text);
    run("topic create t -p 2 -c retention.ms=5200w", "")?;
    // One record per hour from 2024-01-31T00:00Z. Partition 1 stays empty.
    let record = |hour: i64| {
        format!(
            "{{\"value\":\"{hour}\",\"timestamp_ms\":{}}}\n",
            1_706_659_200_000 + hour * 3_600_000
        )
    };
    check_line(
        node.bootstrap(),
        "produce t -p 0 -i json",
        &String::from_iter((0..6).map(record)),
        "",
    )?;
    for (options, expected, stderr_text) in [
        ("-p 0 --offset 1:3", "12", ""),
        ("-p 0 --offset 3:3", "", ""),
        ("--offset -2:end", "45", ""),
        ("--offset :end -n 3", "012", ""),
        ("--offset @2024-01-31T02:00:2h", "23", ""),
        ("--offset @1706673600:@-1d", "45", "as seconds since the Unix epoch"),
        ("-p 0 --offset 9:end", "", "t-0 has no offset 9: it ends at 6"),
        ("-e", "", "add --from-beginning"),
    ] {
        assert_eq!(run(&format!("consume t -f %v {options}"), stderr_text)?, expected, "{options}");
    }

    let reset = "group reset-offsets readers -t t:0 --yes --no-header --to-timestamp";
    let offset = |table: String| table.split_whitespace().last().map(str::to_owned);
    assert_eq!(
        offset(run(&format!("{reset} 2024-01-31T01:00"), "does not exist")?),
        Some("1".into())
    );
    assert_eq!(offset(run(&format!("{reset} 1706673600"), "as seconds")?), Some("4".into()));
    run("group reset-offsets raeders -t t --to-latest --dry-run", "did you mean readers?")?;
    run(
        "config alter group raeders --set consumer.session.timeout.ms=50s",
        "did you mean readers?",
    )?;

    let in_microseconds =
        run_line(node.bootstrap(), "topic trim t --before @1706745600000000 -y", "")?;
    check_failure("trim", &in_microseconds, 2, &["is in the future"])?;
    run("topic trim t --before @2024-01-31T03:00Z --yes", "log start offset is now 3")?;
    assert_eq!(run("consume t -f %v -p 0 --offset 1 -e", "it starts at 3")?, "345");
    Ok(())
}

#[test]
fn pattern_follows_created_and_deleted_topics() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run =
        |line: &str, stdin, stderr_text| check_line(node.bootstrap(), line, stdin, stderr_text);
    let none = run_line(node.bootstrap(), "consume -r log.* -e", "")?;
    check_failure("no match", &none, 6, &["no topic matches log.*"])?;
    let consumer = start(&node, "pattern.log", "consume -r log.* -X metadata.max.age.ms=100")?;
    let timing = "-X metadata.max.age.ms=100 -X heartbeat.interval.ms=100";
    let member =
        start(&node, "member.log", &format!("consume -r log.* -g m --from-beginning {timing}"))?;
    consumer.wait_for_output("still waiting for a topic whose whole name matches", TIMEOUT)?;
    run("produce catalog", "other\n", "created")?;
    run("produce log-a", "first\n", "created")?;
    consumer.wait_for_output("first\n", TIMEOUT)?;
    member.wait_for_output("first\n", TIMEOUT)?;
    run("topic delete log-a --yes", "", "")?;
    consumer.wait_for_output("topic log-a was deleted", TIMEOUT)?;
    run("produce log-b", "second\n", "created")?;
    consumer.wait_for_output("second\n", TIMEOUT)?;
    member.wait_for_output("second\n", TIMEOUT)?;
    assert!(!consumer.output().contains("other"));
    let in_group = r"consume -r log[\w-.]+ x -g g --from-beginning -e";
    assert_eq!(run(in_group, "", "group g does not exist; creating it")?, "second\n");
    Ok(())
}

#[test]
fn share_group_member_acknowledges_only_printed_records() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str, stdin| check_line(node.bootstrap(), line, stdin, "");
    run("topic create jobs -p 1", "")?;
    run("config alter group workers --set share.auto.offset.reset=earliest", "")?;
    run("produce jobs", "a\nb\nc\n")?;
    let consume = |options: &str| -> Result<String> {
        let lines = run(&format!("consume jobs --share-group workers --json {options}"), "")?;
        let describe = |line: &str| {
            let record: serde_json::Value = serde_json::from_str(line).unwrap();
            format!("{}{}", record["value"].as_str().unwrap(), record["delivery_count"])
        };
        Ok(lines.lines().map(describe).collect())
    };
    assert_eq!(consume("-n 1 --ack release")?, "a1");
    assert_eq!(consume("-n 1 --ack reject")?, "a2");
    assert_eq!(consume("--exit-at-end")?, "b1c1");
    Ok(())
}

#[test]
fn idle_consumer_says_what_it_waits_for() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    check_line(node.bootstrap(), "topic create t gone -p 1", "", "")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    let mut options = ProducerOptions::default();
    options.transactional_id = Some("open".to_owned());
    let client = Client::new(ClientOptions::new(HostPort::parse_list(node.bootstrap())?));
    let mut producer = Producer::new(client, options);
    let record = OutgoingRecord { value: Some("pending".into()), ..OutgoingRecord::default() };
    let delivery = runtime.block_on(producer.send("t", record))?;
    runtime.block_on(delivery)??;

    let mut blocked =
        start(&node, "blocked.log", "consume t --from-beginning --read-committed -e")?;
    let at_end = start(&node, "end.log", "consume t")?;
    let ahead = start(&node, "ahead.log", "consume t --offset 0:9")?;
    let member = start(&node, "member.log", "consume gone --share-group g")?;
    blocked.wait_for_output("still waiting for the open transaction of producer", TIMEOUT)?;
    at_end.wait_for_output("--from-beginning includes existing ones", TIMEOUT)?;
    ahead.wait_for_output("still waiting for t-0 to reach offset 9", TIMEOUT)?;
    runtime.block_on(producer.commit())?;
    assert!(blocked.wait(TIMEOUT)?.success() && blocked.output().ends_with("pending\n"));
    member.wait_for_output("still waiting for records that share group g", TIMEOUT)?;
    check_line(node.bootstrap(), "topic delete gone --yes", "", "")?;
    member.wait_for_output("still waiting for topic gone, which no longer exists", TIMEOUT)
}

#[test]
fn member_configs_reach_the_coordinator() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str, stdin, text| check_line(node.bootstrap(), line, stdin, text);
    run("produce t", "a\n", "created")?;
    let consume = "consume t --from-beginning -n 1 -X group.instance.id=reader-1";
    let assignor = "-X group.remote.assignor=range";
    // A static member stays in its group after the command exits.
    run(&format!("{consume} -g classic"), "", "creating it")?;
    assert!(run("group describe classic --json", "", "")?.contains("\"reader-1\""));
    let ignored = "session.timeout.ms has no effect";
    let new_protocol = "-X group.protocol=consumer -X session.timeout.ms=9s";
    run(&format!("{consume} -g new {new_protocol} {assignor}"), "", ignored)?;
    let group = run("group describe new --json", "", "")?;
    assert!(group.contains("\"reader-1\"") && group.contains("\"range\""), "{group}");

    let classic = run_line(node.bootstrap(), &format!("{consume} -g g {assignor}"), "")?;
    check_failure("classic", &classic, 2, &["Add -X group.protocol=consumer"])?;
    run(consume, "", "group.instance.id has no effect without --group")?;
    let file = node.dir().join("application.properties");
    std::fs::write(&file, "group.instance.id=reader-1")?;
    let shared = format!("consume t --from-beginning -n 1 -g shared -F {}", file.display());
    run(&shared, "", "could fence an application")?;
    assert!(!run("group describe shared --json", "", "")?.contains("reader-1"));
    Ok(())
}
