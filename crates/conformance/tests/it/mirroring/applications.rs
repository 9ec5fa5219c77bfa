//! Applications move from Kafka to Ottla while their producers run, in the steps of docs/operate/mirroring.md.

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, wait_until};
use serde_json::{Value, json};

use super::{PROMOTE, TIMEOUT, Target};
use crate::client_matrix::{PYTHON, is_downloaded, start_driver};

fn start_clusters() -> Result<(Node, Target)> {
    let options = NodeOptions::default().with_property("transaction.state.log.num.partitions", "1");
    Ok((Node::start(NodeKind::Kafka, options)?, Target::start()?))
}

fn seen(driver: &mut Driver) -> Result<u64> {
    let seen = driver.call(&json!({"do": "group.seen", "group": "readers"}))?;
    seen["deliveries"].as_u64().with_context(|| seen.to_string())
}

/// Each record is delivered exactly once, although the group moves under load. Both drivers know these commands.
fn check_move(start: impl Fn(&str) -> Result<Driver>) -> Result<()> {
    let (source, target) = start_clusters()?;
    source.create_topic("orders", 3)?;
    let old = &mut start(source.bootstrap())?;
    let new = &mut start(target.node.bootstrap())?;

    let load = |step: &str| json!({"do": format!("load.{step}"), "load": "l", "topic": "orders", "partitions": 3, "per_second": 1000});
    let member = |step: &str| {
        json!({
            "do": format!("member.{step}"), "member": "m", "group": "readers", "topic": "orders",
            "topics": ["orders"], "protocol": "classic",
        })
    };
    let wait_for_records = |driver: &mut Driver, count: u64| {
        wait_until("the group", TIMEOUT, || seen(driver).is_ok_and(|it| it >= count))
    };
    let acknowledged = |result: Value| result["acknowledged"].as_u64().context("no count");

    old.call(&load("start"))?;
    old.call(&member("start"))?;
    target.run(&format!("mirror create old --source {} -t orders", source.bootstrap()))?;
    wait_for_records(old, 500)?;

    old.call(&member("stop"))?;
    target.run("mirror status old --wait --group readers")?;
    new.call(&member("start"))?;
    wait_for_records(new, 500)?;

    let refused = target.run("mirror promote old --quiet-period 1s --max-wait 2s --yes");
    ensure!(refused.is_err_and(|it| format!("{it:#}").contains("still gets writes")));
    let mut total = acknowledged(old.call(&load("stop"))?)?;
    target.run(PROMOTE)?;

    new.call(&load("start"))?;
    let consumed_before = seen(old)?;
    wait_for_records(new, total - consumed_before + 500)?;
    total += acknowledged(new.call(&load("stop"))?)?;

    wait_for_records(new, total - consumed_before)?;
    new.call(&member("stop"))?;
    assert_eq!(consumed_before + seen(new)?, total);
    assert_eq!(target.node.consume("orders")?.lines().count() as u64, total);
    Ok(())
}

#[test]
fn java_clients_move_without_losing_or_repeating_a_record() -> Result<()> {
    ensure_java!();
    check_move(Driver::start)
}

#[test]
fn librdkafka_clients_move_without_losing_or_repeating_a_record() -> Result<()> {
    ensure_java!();
    if !is_downloaded(&PYTHON, "confluent-kafka") {
        return Ok(());
    }
    check_move(|brokers| start_driver(&PYTHON, "confluent-kafka", brokers))
}

#[test]
fn kafka_streams_continues_its_exact_counts_from_the_mirrored_state() -> Result<()> {
    const LINES: usize = 300;

    ensure_java!();
    let (source, target) = start_clusters()?;
    source.create_topic("lines", 2)?;
    source.create_topic("counts", 1)?;

    let state = TempDir::new("streams")?;
    let start = |node: &Node, name: &str| {
        let mut driver = Driver::start(node.bootstrap())?;
        let config = json!({
            "application.id": "words", "state.dir": state.path().join(name).display().to_string(),
            "commit.interval.ms": "100", "auto.offset.reset": "earliest",
        });
        driver.call(
            &json!({"do": "countWords", "from": "lines", "to": "counts", "config": config}),
        )?;
        anyhow::Ok(driver)
    };
    let produce = |node: &Node| node.ottla("produce lines", &"word\n".repeat(LINES));
    let wait_for_counts = |node: &Node, last: usize| {
        let read =
            || node.ottla("consume counts --from-beginning --exit-at-end --read-committed", "");
        wait_until("the counts", TIMEOUT, || read().is_ok_and(|it| it.lines().count() >= last))?;
        read()
    };

    let mut old = start(&source, "old")?;
    target.run(&format!("mirror create old --source {} -t .*", source.bootstrap()))?;
    produce(&source)?;
    wait_for_counts(&source, LINES)?;

    // It stops in the middle of its input, and more arrives afterwards.
    produce(&source)?;
    old.call(&json!({"do": "closeStreams"}))?;
    produce(&source)?;
    target.run(PROMOTE)?;

    let _new = start(&target.node, "new")?;
    produce(&target.node)?;
    let expected = String::from_iter((1..=4 * LINES).map(|count| format!("{count}\n")));
    assert_eq!(wait_for_counts(&target.node, 4 * LINES)?, expected);
    Ok(())
}
