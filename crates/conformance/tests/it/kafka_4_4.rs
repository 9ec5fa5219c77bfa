//! Apache Kafka 4.4: mixed clusters, and the features that its clients and tools add.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::script::{Endpoint, ScriptRunner};
use ottla_conformance::{Driver, ensure_java, link_tools, tool_class};
use ottla_testkit::{
    Cluster, Java, Node, NodeKind, NodeOptions, TempDir, run_with_timeout, wait_until,
};
use serde_json::{Value, json};

/// Kafka stores topology descriptions only with a plugin.
pub(crate) const TOPOLOGY_PLUGIN: &str =
    "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin";

const TIMEOUT: Duration = Duration::from_secs(90);

fn run_script(node: &Node, script: &str) -> Result<Value> {
    let endpoints = [node.bootstrap(); 2].map(Endpoint::unauthenticated);
    ScriptRunner::connect_to_endpoints(node, endpoints)?
        .run(script)
        .with_context(|| node.output_tail())
}

/// The cluster has Ottla's default feature levels, so member records have the padded null marker.
#[test]
fn mixed_brokers_run_under_an_ottla_controller() -> Result<()> {
    ensure_java!(kafka_4_4);
    check_mixed_cluster(
        NodeKind::Ottla,
        NodeOptions { format_arguments: Vec::new(), ..NodeOptions::kafka_4_4()? },
    )
}

#[test]
fn mixed_brokers_run_under_a_kafka_controller() -> Result<()> {
    ensure_java!(kafka_4_4);
    check_mixed_cluster(NodeKind::Kafka, NodeOptions::kafka_4_4()?)
}

/// Moves a topic's leadership and a group's coordinator from Ottla to Kafka and back, and then starts Ottla on Kafka's
/// directory. Each leader must have the records and members of its predecessors.
fn check_mixed_cluster(controller: NodeKind, options: NodeOptions) -> Result<()> {
    let options = options
        .with_property("broker.heartbeat.interval.ms", "200")
        .with_property("broker.session.timeout.ms", "4000")
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("offsets.topic.replication.factor", "2")
        .with_property("group.consumer.max.session.timeout.ms", "600000")
        .with_property("group.consumer.session.timeout.ms", "600000");
    let controller =
        Node::start(controller, options.clone().with_property("process.roles", "controller"))?;
    let start = |kind, id| {
        Node::start_broker(kind, &controller, options.clone().with_property("node.id", id))
    };
    let (ottla, mut kafka) = (start(NodeKind::Ottla, "2")?, start(NodeKind::Kafka, "3")?);
    ottla.ottla("topic create t -p 1 -r 2 -c min.insync.replicas=2", "")?;
    run_script(&ottla, "FindCoordinator 3 {\"key\": \"g\"}\n  until errorCode = 0")?;
    take_turn(&ottla, [2, 3], 0)?;
    take_turn(&kafka, [3, 2], 1)?;
    ottla.ottla("cluster features --upgrade metadata.version=33", "")?;
    take_turn(&ottla, [2, 3], 2)?;
    take_turn(&kafka, [3, 2], 3)?;
    kafka.stop()?;
    kafka.start_as(NodeKind::Ottla)?;
    take_turn(&kafka, [3, 2], 4)
}

/// Makes `node`, the first of `replicas`, the leader and coordinator, and adds one record and one member.
fn take_turn(node: &Node, replicas: [u32; 2], turn: usize) -> Result<()> {
    for name in ["t", "__consumer_offsets"] {
        let reorder = json!({"topics": [{"name": name, "partitions": [{"replicas": replicas}]}]});
        let elect = json!({"topicPartitions": [{"topic": name, "partitions": [0]}]});
        // Error 84 is ELECTION_NOT_NEEDED.
        let script = [
            format!(
                "AlterPartitionReassignments 0 {reorder}\n  until responses[0].partitions[0].errorCode = 0"
            ),
            format!(
                "ElectLeaders 2 {elect}\n  until replicaElectionResults[0].partitionResult[0].errorCode = 84"
            ),
        ];
        run_script(node, &script.join("\n"))?;
    }
    node.ottla("produce t --acks all", &format!("{turn}\n"))?;
    let expected = String::from_iter((0..=turn).map(|it| format!("{it}\n")));
    assert_eq!(node.ottla("consume t --from-beginning --exit-at-end", "")?, expected);
    let join = json!({"groupId": "g", "memberId": turn.to_string(), "rebalanceTimeoutMs": 60000,
        "subscribedTopicNames": ["t"], "topicPartitions": []});
    run_script(node, &format!("ConsumerGroupHeartbeat 1 {join}\n  until errorCode = 0"))?;
    let described = run_script(node, r#"ConsumerGroupDescribe 1 {"groupIds": ["g"]}"#)?;
    let members = described["groups"][0]["members"].as_array().context("no members")?;
    // Member type 1 is the consumer protocol.
    let is_intact = |it: &Value| it["memberType"] == 1 && it["subscribedTopicNames"][0] == "t";
    ensure!(members.len() == turn + 1 && members.iter().all(is_intact), "turn {turn}: {described}");
    Ok(())
}

#[test]
fn static_streams_instance_restarts_without_a_rebalance_and_describes_its_topology() -> Result<()> {
    ensure_java!(kafka_4_4);
    let options = NodeOptions::kafka_4_4()?
        .with_property("group.streams.topology.description.plugin.class", TOPOLOGY_PLUGIN)
        .with_property("group.streams.initial.rebalance.delay.ms", "0")
        .with_property("transaction.state.log.num.partitions", "1");
    let node = Node::start(NodeKind::under_test(), options)?;
    node.ottla("topic create lines", "")?;
    node.ottla("topic create counts", "")?;
    let mut driver = Driver::start_with(Java::kafka_4_4()?, node.bootstrap())?;
    let config = json!({"application.id": "app", "group.protocol": "streams", "group.instance.id": "one",
        "state.dir": node.dir().join("state")});
    let mut runs = Vec::new();
    for count in 1..=2 {
        node.ottla("produce lines", "word\n")?;
        driver.call(
            &json!({"do": "countWords", "from": "lines", "to": "counts", "config": config}),
        )?;
        let counts = driver.call(&json!({"do": "consume", "topic": "counts", "count": count,
            "timeout_ms": 90_000, "config": {"isolation.level": "read_committed"}}))?;
        assert_eq!(counts[count - 1]["value"], count.to_string());
        driver.call(&json!({"do": "closeStreams"}))?;
        let away = "StreamsGroupDescribe 1 {\"groupIds\": [\"app\"]}\n  until groups[0].members[0].memberEpoch = -2";
        runs.push(run_script(&node, away)?["groups"][0].take());
    }
    assert_eq!(runs[0]["groupEpoch"], runs[1]["groupEpoch"]);
    assert_ne!(runs[0]["members"][0]["memberId"], runs[1]["members"][0]["memberId"]);
    let args =
        ["--bootstrap-server", node.bootstrap(), "--describe", "--topology", "--group", "app"];
    let output = Java::kafka_4_4()?.run(tool_class("kafka-streams-groups")?, &args, "", TIMEOUT)?;
    ensure!(output.stdout.contains("KSTREAM-FLATMAPVALUES"), "{output:?}");
    Ok(())
}

#[test]
fn cidr_acls_and_controller_unregistration_need_the_4_4_metadata_version() -> Result<()> {
    let options = NodeOptions::default()
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("allow.everyone.if.no.acl.found", "true");
    let node = Node::start(NodeKind::Ottla, options)?;
    let (allow, deny) = (3, 2);
    let create_acl = |permission: i8, host: &str| -> Result<Value> {
        let acl = json!({"resourceType": 2, "resourceName": "t", "principal": "User:*", "host": host,
            "operation": 2, "permissionType": permission});
        let request = format!("CreateAcls 3 {}", json!({"creations": [acl]}));
        Ok(run_script(&node, &request)?["results"][0]["errorCode"].take())
    };
    node.ottla("topic create t", "")?;
    node.ottla("topic create t2", "")?;
    assert_eq!(create_acl(allow, "127.0.0.0/8")?, 35);
    assert_eq!(
        run_script(&node, r#"UnregisterController 0 {"controllerId": 9}"#)?["errorCode"],
        35
    );
    node.ottla("cluster upgrade finalize --to 4.4 --yes", "")?;
    assert_eq!(create_acl(allow, "127.0.0.0/33")?, 42);
    for (permission, host, is_allowed) in [
        (allow, "127.0.1.0/24", false),
        (allow, "127.0.0.0/8", true),
        (deny, "127.0.0.0/31", false),
    ] {
        assert_eq!(create_acl(permission, host)?, 0);
        wait_until(host, TIMEOUT, || node.ottla("topic describe t", "").is_ok() == is_allowed)?;
    }

    // A source topic pattern does not match the denied topic.
    let join = json!({"groupId": "g", "memberId": "m", "rebalanceTimeoutMs": 1, "activeTasks": [],
        "standbyTasks": [], "warmupTasks": [], "topology": {"subtopologies": [{"sourceTopicRegex": [".*"]}]}});
    run_script(&node, "FindCoordinator 3 {\"key\": \"g\"}\n  until errorCode = 0")?;
    run_script(&node, &format!("StreamsGroupHeartbeat 1 {join}\n  until errorCode = 0"))?;
    let described = run_script(&node, r#"StreamsGroupDescribe 1 {"groupIds": ["g", "g"]}"#)?;
    assert_eq!(described["groups"].as_array().map(Vec::len), Some(1));
    assert_eq!(
        described["groups"][0]["topology"]["subtopologies"][0]["sourceTopics"],
        json!(["t2"])
    );
    Ok(())
}

#[test]
fn retired_controller_is_removed_and_unregistered() -> Result<()> {
    let (cluster, links) = (Cluster::start_with_separate_roles(1, 3, &[])?, TempDir::new("links")?);
    link_tools(links.path())?;
    let tool = |name: &str, line: &str| -> Result<String> {
        let line = line.replace("{bs}", &format!("--bootstrap-server {}", cluster.bootstrap()));
        let output = run_with_timeout(
            Command::new(links.path().join(name)).args(line.split(' ')),
            "",
            TIMEOUT,
        )?;
        Ok(output.stdout + &output.stderr)
    };
    for level in ["metadata.version=33", "kraft.version=1"] {
        wait_until(level, TIMEOUT, || {
            cluster.run_ottla(&["cluster", "features", "--upgrade", level], "").is_ok()
        })?;
    }
    let id = if cluster.quorum_leader(1) == Some(2) { 3 } else { 2 };
    cluster.stop_node(id)?;
    let dir = cluster.node_info(id)["folder"].as_str().context("no directory")?;
    let meta = std::fs::read_to_string(format!("{dir}/data/meta.properties"))?;
    let directory =
        meta.lines().find_map(|it| it.strip_prefix("directory.id=")).context("no id")?;
    let remove = format!("{{bs}} remove-controller -i {id} -d {directory} --unregister");
    let output = tool("kafka-metadata-quorum.sh", &remove)?;
    ensure!(output.ends_with(&format!("Unregistered KRaft controller {id}\n")), output);
    let output = tool("kafka-cluster.sh", &format!("unregister-controller {{bs}} --id {id}"))?;
    ensure!(output.contains("ControllerIdNotRegisteredException"), output);
    cluster.stop()
}
