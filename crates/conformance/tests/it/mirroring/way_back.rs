//! `ottla migrate back` on a cluster that has had a mirror.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Node, NodeKind, NodeOptions, Process, ottla_binary, wait_until};
use serde_json::json;

use super::{TIMEOUT, read_all};

/// Asks the test to replace the node, and waits until it has.
const HOOK: &str =
    "touch request; for i in $(seq 900); do test -e request || exit 0; sleep 0.1; done; exit 1";

fn migrate_back(node: &Node, log: &str) -> Result<Process> {
    let mut command = Command::new(ottla_binary()?);
    command.current_dir(node.dir()).args(["-b", node.bootstrap(), "migrate", "back", "--yes"]);
    command.args(["--kafka-version", "4.3", "--allow-downtime", "--command", HOOK]);

    Process::start(&mut command, &node.dir().join(log))
}

#[test]
fn kafka_serves_a_promoted_topic_after_the_feature_has_been_lowered() -> Result<()> {
    ensure_java!();
    let source = Node::start(NodeKind::Ottla, NodeOptions::default().for_other_cluster())?;
    let options = NodeOptions::default().with_property("producer.id.expiration.ms", "1000");
    let mut target = Node::start(NodeKind::Ottla, options)?;

    source.create_topic("t", 1)?;
    let transactions = json!([["commit", "a"], ["abort", "b"], ["leave open", "c"]]);
    let config = json!({"transactional.id": "shop"});
    Driver::start(source.bootstrap())?.call(
        &json!({"do": "transact", "topic": "t", "transactions": transactions, "config": config}),
    )?;
    target.ottla(&format!("mirror create old --source {} -t t", source.bootstrap()), "")?;
    target.ottla("mirror status old --wait", "")?;

    let mut refused = migrate_back(&target, "refused.log")?;
    ensure!(
        !refused.wait(TIMEOUT)?.success() && refused.output().contains("cannot run mirror old")
    );

    target.ottla("mirror failover old --gap 1000 --yes", "")?;
    target.ottla("mirror delete old", "")?;
    target.ottla("produce t", "d\n")?;
    let records = read_all(target.bootstrap(), "t")?;
    ensure!(records.len() == 2, "{records:?}");

    wait_until("the mirrored producer ids to expire", TIMEOUT, || {
        target.ottla("cluster features --downgrade ottla.mirror.version=0 --dry-run", "").is_ok()
    })?;
    let mut migration = migrate_back(&target, "migration.log")?;
    let request = target.dir().join("request");
    wait_until("the hook", TIMEOUT, || request.exists() || migration.exit_status().is_some())?;
    ensure!(request.exists(), "{}", migration.output());

    target.stop()?;
    target.start_as(NodeKind::Kafka)?;
    std::fs::remove_file(request)?;
    ensure!(
        migration.wait(TIMEOUT).with_context(|| target.output_tail())?.success(),
        "{}",
        migration.output()
    );

    assert_eq!(read_all(target.bootstrap(), "t")?, records);
    target.ottla("produce t", "e\n").map(drop)
}
