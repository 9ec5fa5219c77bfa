//! Compares our share group and streams group tools with Kafka's.

use std::process::Command;

use anyhow::{Result, ensure};
use ottla_conformance::script::{self, ScriptRunner};
use ottla_conformance::{ToolRunner, ensure_java, run_tool};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, Process, run_ottla_at, run_with_timeout, wait_until,
};
use serde_json::{Value, json};

use super::{SIDES, TIMEOUT, compare_tool_outputs, create_tool_links};

/// Creates three streams groups with internal topics. `app-sidej` and `app-sideo` are empty and have committed offsets.
/// `live` keeps an idle member with a long session timeout.
fn create_streams_groups(node: &Node) -> Result<()> {
    let mut lines = String::new();
    for group in ["live", "app-sidej", "app-sideo"] {
        let (changelog, empty) = (format!("{group}-counts-changelog"), json!([]));
        let topics = json!([{"name": group, "numPartitions": 2, "replicationFactor": 1}, {"name": changelog, "numPartitions": 2, "replicationFactor": 1}]);
        let subtopology = json!({"subtopologyId": "0", "sourceTopics": [group], "stateChangelogTopics": [{"name": changelog}]});
        let join = json!({
            "groupId": group, "memberId": "m", "memberEpoch": 0, "rebalanceTimeoutMs": 1000, "processId": "p",
            "activeTasks": empty, "standbyTasks": empty, "warmupTasks": empty, "topology": {"subtopologies": [subtopology]},
        });
        let offsets = json!([{"name": group, "partitions": [{"partitionIndex": 0, "committedOffset": 0}, {"partitionIndex": 1, "committedOffset": 0}]}]);
        lines += &format!(
            "CreateTopics 7 {}\nFindCoordinator 0 {}\n  until errorCode = 0\nStreamsGroupHeartbeat 0 {join}\n  until activeTasks[0].subtopologyId = \"0\"\n",
            json!({"topics": topics, "timeoutMs": 20000}),
            json!({"key": group}),
        );
        if group != "live" {
            let leave = json!({"groupId": group, "memberId": "m", "memberEpoch": -1});
            lines += &format!(
                "StreamsGroupHeartbeat 0 {leave}\nOffsetCommit 9 {}\n",
                json!({"groupId": group, "topics": offsets})
            );
        }
    }
    let mut runner = ScriptRunner::connect(node)?;
    script::parse(&lines)?
        .iter()
        .try_for_each(|step| runner.execute(step, *step.versions.start()).map(drop))
}

#[test]
fn share_and_streams_group_tools_match_kafka() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("share.coordinator.state.topic.num.partitions", "1")
        .with_property("group.share.assignment.interval.ms", "0")
        .with_property("group.streams.assignment.interval.ms", "0")
        .with_property("group.streams.initial.rebalance.delay.ms", "0")
        .with_property("group.streams.max.session.timeout.ms", "600000")
        .with_property("group.streams.session.timeout.ms", "600000");
    let (node, links) = (Node::start(NodeKind::under_test(), options)?, create_tool_links()?);
    create_streams_groups(&node)?;
    let mut member = Command::new(links.path().join("kafka-console-share-consumer.sh"));
    member.args(["--bootstrap-server", node.bootstrap(), "--topic", "live", "--group", "busy"]);
    let _member = Process::start(&mut member, &links.path().join("busy.log"))?;
    let described =
        || run_ottla_at(node.bootstrap(), &["group", "describe", "busy"], "").unwrap_or_default();
    wait_until("the share consumer to be assigned", TIMEOUT, || {
        described().matches("  0    0    0").count() == 2
    })?;
    let files = [
        ("share", include_str!("share_groups.txt")),
        ("streams", include_str!("streams_groups.txt")),
    ];
    compare_tool_outputs(&node, &links, &mut ToolRunner::start(links.path())?, files)?;

    run_ottla_at(node.bootstrap(), &["produce", "proof"], "one\ntwo\n")?;
    let tool = "kafka-verifiable-share-consumer";
    let [kafka, ottla] = SIDES.map(|group| {
        let line = format!("--bootstrap-server {} --topic proof --group-id {group} --max-messages 2 --verbose --acknowledgement-mode sync --offset-reset-strategy earliest", node.bootstrap());
        let args = Vec::from_iter(line.split(' '));
        let mut link = Command::new(links.path().join(format!("{tool}.sh")));
        let output = if group == SIDES[0] { run_tool(tool, &args, "") } else { run_with_timeout(link.args(&args), "", TIMEOUT) }?;
        let event = |line| {
            let mut event: Value = serde_json::from_str(line)?;
            ensure!(event["timestamp"].take().is_u64(), "{line}");
            // Kafka prints the offsets in no particular order.
            Ok(event.to_string().replace("[1,0]", "[0,1]"))
        };
        output.stdout.lines().map(event).collect::<Result<Vec<_>>>()
    });
    let (kafka, ottla) = (kafka?, ottla?);
    ensure!(kafka == ottla && ottla.len() == 7, "{kafka:#?}\n{ottla:#?}");
    Ok(())
}
