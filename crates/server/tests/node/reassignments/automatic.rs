//! Automatic balancing by dedicated controllers.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, Node, NodeKind, NodeOptions, SmallDisk, TempDir, is_ci, wait_until};
use serde_json::json;

use super::TIMEOUT;
use super::operator::Operator;
use crate::support::{metric, running_node};

const ENABLE: &str = "config alter broker --set ottla.balancer.enable=true --set ottla.balancer.interval.ms=200 \
                      --set ottla.balancer.delay.ms=1000 --set ottla.balancer.max.moves.per.broker=1";

#[test]
fn new_broker_is_filled_across_a_failover_and_evacuated_when_dead() -> Result<()> {
    simulated!();

    let cluster = Cluster::start_on_empty_disk(3, 3, &["broker.heartbeat.interval.ms=200"])?;
    let operator = Operator(cluster.bootstrap_of(1));
    operator.run("topic create t -p 6 -r 2")?;
    operator.run("partition move t --to 1,2")?;
    (0..6).try_for_each(|partition| operator.produce(partition, 5))?;
    let controller = cluster.quorum_leader(1).context("no active controller")?;
    operator.run(ENABLE)?;
    wait_until("the first move", TIMEOUT, || {
        operator.rows("broker list").is_ok_and(|it| it[2]["replicas"] != 0)
    })?;
    cluster.kill9(controller)?;
    operator.expect("broker list", "replicas", json!([4, 4, 4]))?;
    operator.expect("broker list", "leaders", json!([2, 2, 2]))?;

    operator.run("config alter broker --set ottla.balancer.dead.broker.timeout.ms=1000")?;
    cluster.stop_node(2)?;
    operator.expect("broker list", "replicas", json!([6, 0, 6]))?;
    ensure!(operator.count_records()? == 30);
    let active = cluster.quorum_leader(1).context("no active controller")?;
    wait_until("the moves to be counted", TIMEOUT, || {
        metric(&cluster, active, "ottla_balancer_completed_moves_total").is_some_and(|it| 4.0 <= it)
    })?;
    cluster.stop()
}

#[test]
fn replicas_leave_a_disk_that_passes_the_threshold() -> Result<()> {
    let dirs = [TempDir::new("small")?, TempDir::new("large")?];
    let Some(disks) =
        SmallDisk::mount(dirs[0].path(), 64).zip(SmallDisk::mount(dirs[1].path(), 512))
    else {
        eprintln!("SKIPPED disk threshold: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return Ok(());
    };
    let mut controller =
        running_node(NodeOptions::default().with_property("process.roles", "controller"))?;
    let log_dirs = format!("{}/data,{}/data", disks.1.path().display(), disks.0.path().display());
    let options =
        NodeOptions::default().with_property("node.id", "2").with_property("log.dirs", &log_dirs);
    let broker = Node::start_broker(
        NodeKind::Ottla,
        &controller,
        options.with_property("broker.heartbeat.interval.ms", "200"),
    )?;
    let operator = Operator(broker.bootstrap());
    operator.run("topic create t -p 4")?;
    (0..4).try_for_each(|partition| operator.produce(partition, 500))?;
    operator.run(&format!("{ENABLE} --set ottla.balancer.disk.threshold.percent=50"))?;
    let log = controller.process()?;
    let expect_line = |line: &str| log.wait_for_output(line, TIMEOUT);
    expect_line("finished a plan: new broker 2")?;
    operator.expect("cluster log-dirs", "replicas", json!([2, 2]))?;
    std::fs::write(disks.0.path().join("other"), vec![1; 33 << 20])?;
    expect_line("finished a plan: disk above the threshold on broker 2")?;
    operator.expect("cluster log-dirs", "replicas", json!([4, 0]))?;
    expect_line("add disk space or delete data")?;
    ensure!(operator.count_records()? == 2000);
    operator.expect_throttles(&[])
}
