//! An Ottla leader rewinds a share group whose coordinator is Kafka.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Result, ensure};
use ottla_client::Acknowledgement::{Accept, Release};
use ottla_conformance::ensure_java;
use ottla_testkit::{
    Node, NodeKind, NodeOptions, ottla_binary, run_ottla_at, run_with_timeout, wait_until,
};

use super::members::{expect_poll, share_consumer};
use super::{TIMEOUT, options};

fn run_tool(name: &str, node: &Node, line: &str) -> Result<String> {
    let mut tool = Command::new(ottla_binary()?);
    tool.arg0(name).args(["--bootstrap-server", node.bootstrap()]).args(line.split(' '));

    let result = run_with_timeout(&mut tool, "", TIMEOUT)?;
    ensure!(result.code == Some(0), "{line}: {}{}", result.stdout, result.stderr);
    Ok(result.stdout)
}

#[test]
fn kafka_coordinator_rewinds_a_group_that_keeps_its_start_offset() -> Result<()> {
    ensure_java!();
    let controller =
        Node::start(NodeKind::Ottla, options().with_property("process.roles", "controller"))?;
    let start = |kind, options: NodeOptions, id| {
        Node::start_broker(kind, &controller, options.with_property("node.id", id))
    };
    let mut first = start(NodeKind::Ottla, options(), "2")?;
    let mut second = start(NodeKind::Ottla, options(), "3")?;
    let group_coordinator = start(NodeKind::Ottla, options(), "4")?;
    let one_partition = NodeOptions::kafka_4_4()?
        .with_property("share.coordinator.state.topic.num.partitions", "1");
    let _share_coordinator = start(NodeKind::Kafka, one_partition, "5")?;

    let bootstrap = group_coordinator.bootstrap();
    let ottla =
        |line: &str, stdin| run_ottla_at(bootstrap, &Vec::from_iter(line.split(' ')), stdin);
    for topic in [
        "t --replica-assignment 2:3 --config unclean.leader.election.enable=true",
        "__consumer_offsets --replica-assignment 4",
        "__share_group_state --replica-assignment 5",
    ] {
        run_tool("kafka-topics.sh", &first, &format!("--create --topic {topic}"))?;
    }
    for group in ["t", "reset"] {
        ottla(&format!("config alter group {group} -s share.auto.offset.reset=earliest"), "")?;
    }
    ottla("produce t", "kept\n")?;

    // The groups read in a leader epoch above 0.
    first.stop()?;
    ottla("produce t", "lost\n")?;
    ottla("consume t --share-group reset --count 2", "")?;
    let reset = "--reset-offsets --group reset --topic t --to-latest --execute";
    wait_until("the reset", TIMEOUT, || run_tool("kafka-share-groups.sh", &second, reset).is_ok())?;

    tokio::runtime::Runtime::new()?.block_on(async {
        let mut member = share_consumer(bootstrap, "t", 2)?;
        let records = expect_poll(&mut member, "0x1 1x1").await?;
        member.acknowledge(&records[0], Release);
        member.acknowledge(&records[1], Accept);
        member.close().await?;
        anyhow::Ok(())
    })?;

    second.stop()?;
    first.restart()?;
    ottla("produce t", "a\nb\n")?;

    ensure!(ottla("consume t --share-group t --count 2", "")? == "kept\na\n");
    ensure!(ottla("consume t --share-group reset --count 1", "")? == "a\n");
    Ok(())
}
