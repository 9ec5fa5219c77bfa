//! Tools that need more than a fresh broker: open transactions, metadata files, replicas, MBeans, or a node to start.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{NodeFixture, ToolRunner, ensure_java};
use ottla_testkit::{
    Cluster, Node, NodeKind, NodeOptions, Process, free_port, run_ottla_at, run_with_timeout,
    wait_until,
};
use serde_json::json;

use super::{SIDES, TIMEOUT, compare_tool_outputs, create_tool_links};

#[test]
fn transaction_and_metadata_tools_match_kafka() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("super.users", "User:ANONYMOUS")
        .with_property("transaction.state.log.num.partitions", "1");
    let (mut setup, links) = (NodeFixture::start_with(options)?, create_tool_links()?);
    for name in SIDES.into_iter().chain(["open"]) {
        setup.create_topic(name, 1)?;
        let config = json!({"transactional.id": name, "transaction.timeout.ms": 600_000});
        setup.call(json!({"do": "producer", "name": name, "step": "init", "config": config}))?;
        for step in ["begin", "send"] {
            setup.call(
                json!({"do": "producer", "name": name, "step": step, "topic": name, "value": "v"}),
            )?;
        }
    }
    let node = &setup.node;
    run_ottla_at(node.bootstrap(), &["acl", "grant", "ada", "read", "--topic", "open"], "")?;
    let mut tools = ToolRunner::start(links.path())?;
    let quota = "kafka-configs --bootstrap-server {bs} --alter --user ada --client a(b --add-config producer_byte_rate=9";
    compare_tool_outputs(
        node,
        &links,
        &mut tools,
        [("quota", quota), ("transactions", include_str!("transactions.txt"))],
    )?;
    // Kafka's metadata shell rejects the directory of a running node.
    let copy = links.path().join("copy/of");
    std::fs::create_dir_all(&copy)?;
    std::fs::copy(
        node.data_dir().join("__cluster_metadata-0/00000000000000000000.log"),
        copy.join("0.log"),
    )?;
    compare_tool_outputs(
        node,
        &links,
        &mut tools,
        [("metadata shell", include_str!("metadata_shell.txt"))],
    )
}

#[test]
fn replica_verification_reports_lag() -> Result<()> {
    let (cluster, links) = (Cluster::start(3, &[])?, create_tool_links()?);
    cluster.run_ottla(&["topic", "create", "t", "--replication-factor", "3"], "")?;
    cluster.run_ottla(&["produce", "t"], "a\nb\nc\n")?;
    let mut command = Command::new(links.path().join("kafka-replica-verification.sh"));
    command.args([
        "--broker-list",
        cluster.bootstrap(),
        "--time",
        "-2",
        "--report-interval-ms",
        "1",
        "--max-wait-ms",
        "50",
    ]);
    let tool = Process::start(&mut command, &links.path().join("log"))?;
    let wait_for_output = |text| tool.wait_for_output(text, TIMEOUT);
    wait_for_output("max lag is 0 for partition t-0 at offset 3 among 1 partitions")?;
    cluster.stop_node(3)?;
    cluster.run_ottla(&["produce", "t"], "d\ne\n")?;
    wait_for_output("max lag is 2 for partition t-0 at offset 3")
}

#[test]
fn kafka_scripts_start_monitor_and_stop_a_node() -> Result<()> {
    // Use a free port as the node id, which makes it unique on this machine: the stop script stops only this node.
    let port = free_port()?.to_string();
    let options = NodeOptions::default()
        .with_property("node.id", &port)
        .with_property("controller.quorum.voters", "")
        .with_property("ottla.http.listener", &format!("127.0.0.1:{port}"));
    let (node, links) = (Node::prepare(options)?, create_tool_links()?);
    node.format(NodeKind::Ottla)?;
    let script = |name: &str| Command::new(links.path().join(format!("kafka-{name}.sh")));
    let run =
        |name: &str, args: &str| run_with_timeout(script(name).args(args.split(' ')), "", TIMEOUT);
    let mut server = Process::start(
        script("server-start").arg(node.properties_file()),
        &node.dir().join("log"),
    )?;
    server.wait_for_output(" ready", TIMEOUT)?;
    run_ottla_at(node.bootstrap(), &["topic", "create", "t", "--partitions", "3"], "")?;
    let bean = "kafka.server:type=ReplicaManager,name=LeaderCount";
    let jmx = format!(
        "--jmx-url service:jmx:rmi:///jndi/rmi://:{port}/jmxrmi --one-time true --date-format 'now' --object-name {bean}"
    );
    let expected = format!("\"time\",\"{bean}:Value\"\nnow,3\n");
    wait_until(&expected, TIMEOUT, || {
        run("jmx", &jmx).is_ok_and(|output| output.stdout == expected)
    })
    .with_context(|| format!("{:?}", run("jmx", &jmx)))?;
    assert_eq!(
        run("jmx", &format!("{jmx}* --report-format properties"))?.stdout,
        format!("time=now\n{bean}:Value=3\n")
    );
    assert_eq!(run("jmx", &format!("{jmx}s"))?.code, Some(1));
    let node_id_arg = format!("--node-id={port}");
    assert_eq!(run("server-stop", &node_id_arg)?.code, Some(0));
    ensure!(server.wait(TIMEOUT)?.success());
    assert_eq!(run("server-stop", &node_id_arg)?.stdout, "No kafka server to stop\n");
    Ok(())
}
