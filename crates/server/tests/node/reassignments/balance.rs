//! `ottla cluster balance`, and the execution that it shares with the other commands.

use anyhow::{Result, ensure};
use ottla_testkit::{Cluster, NodeOptions, Process, TempDir, wait_until};
use serde_json::json;

use super::TIMEOUT;
use super::operator::Operator;
use crate::support::{binary, check_failure, command, running_node};

/// Two brokers, with six partitions on the first. A throttle of one byte per second stalls every move.
fn lopsided_cluster() -> Result<Cluster> {
    binary();
    let one_batch = ["replica.fetch.max.bytes=1", "replica.fetch.response.max.bytes=1"];
    let timing = ["replication.quota.window.size.seconds=60", "replica.fetch.backoff.ms=0"];
    let cluster = Cluster::start_on_empty_disk(2, 1, &[one_batch, timing].concat())?;
    let operator = Operator(cluster.bootstrap_of(1));
    operator.run("topic create t -p 6 -r 1")?;
    operator.run("partition move t --to 1")?;
    (0..18).try_for_each(|batch| operator.produce(batch % 6, 1))?;
    Ok(cluster)
}

#[test]
fn killed_balance_is_resumed_and_keeps_the_operators_throttle() -> Result<()> {
    simulated!();

    let (cluster, dir) = (lopsided_cluster()?, TempDir::new("balance")?);
    let operator = Operator(cluster.bootstrap_of(1));
    ensure!(operator.advisories()? == "single_voter,empty_brokers,imbalance");
    operator.run("config alter topic t --set leader.replication.throttled.replicas=0:1")?;
    let expected = ["SIZE\n", "6 -> 3", "--yes"];
    check_failure("unconfirmed", &operator.attempt("cluster balance")?, 2, &expected)?;
    operator.expect(
        "cluster balance --dry-run",
        "state",
        json!(["planned", "planned", "planned"]),
    )?;

    let arguments = operator.arguments("cluster balance --yes --throttle 1 --max-moves 2");
    let mut balance = Process::start(&mut command(&arguments), &dir.path().join("log"))?;
    operator.expect("partition list --moving", "adding", json!([1, 1]))?;
    balance.kill9()?;
    let resumed = operator.run("cluster balance --yes --throttle 50000000")?;
    ensure!(
        resumed.contains("2 reassignments already") && resumed.contains("Reassigning 1 "),
        "{resumed}"
    );
    operator.expect("broker list", "leaders", json!([3, 3]))?;
    operator.expect_throttles(&["0:1"])?;
    ensure!(
        operator.rows("cluster balance")?.is_empty() && operator.advisories()? == "single_voter"
    );
    ensure!(operator.count_records()? == 18);
    cluster.stop()
}

#[test]
fn undrain_stops_a_drain_and_the_controller_removes_its_throttle() -> Result<()> {
    simulated!();

    let (cluster, dir) = (lopsided_cluster()?, TempDir::new("drain")?);
    let operator = Operator(cluster.bootstrap_of(1));
    let arguments = operator.arguments("broker drain 1 --throttle 1 --max-moves 1");
    let mut drain = Process::start(&mut command(&arguments), &dir.path().join("log"))?;
    operator.expect("partition list --moving", "partition", json!([0]))?;
    // The internal topics now lack a broker, so the cluster is not healthy.
    let health = operator.attempt("cluster health")?;
    ensure!(health.stdout.contains("1 broker draining"), "{}", health.stdout);
    operator.run("broker undrain 1")?;
    ensure!(drain.wait(TIMEOUT)?.code() == Some(7), "{}", drain.output());
    // A second command must neither raise the rate nor replace the lists.
    operator.run("partition move t -p 5 --to 2 --throttle 50000000 --no-wait")?;
    operator.expect_throttles(&["1", "1", "1", "0:02,5:02", "0:01,5:01"])?;
    operator.run("partition throttle 50000000")?;
    operator.expect("broker list", "replicas", json!([4, 2]))?;
    operator.expect_throttles(&[])?;
    cluster.stop()
}

#[test]
fn resuming_without_a_throttle_releases_the_running_moves() -> Result<()> {
    simulated!();

    let cluster = lopsided_cluster()?;
    let operator = Operator(cluster.bootstrap_of(1));
    operator.run("partition move t -p 0 --to 2 --throttle 1 --no-wait")?;
    operator.expect_throttles(&["1", "1", "1", "0:02", "0:01"])?;
    operator.run("partition move t -p 0 --to 2 --throttle none")?;
    operator.expect_throttles(&[])?;
    cluster.stop()
}

#[test]
fn replicas_are_spread_over_a_new_disk() -> Result<()> {
    simulated!();

    let dir = TempDir::on_empty_disk("disks")?;
    let [old, new] = ["a", "b"].map(|name| dir.path().join(name).display().to_string());
    let options = NodeOptions::default().with_property("log.dirs", &format!("{old},{new}"));
    let node = running_node(options.with_property("cordoned.log.dirs", &new))?;
    let operator = Operator(node.bootstrap());
    operator.run("topic create t -p 4")?;
    (0..4).try_for_each(|partition| operator.produce(partition, 10))?;
    ensure!(operator.rows("cluster balance --dry-run")?.is_empty(), "a cordoned disk was used");
    operator.run("config alter broker 1 --set cordoned.log.dirs=")?;
    wait_until("a plan", TIMEOUT, || {
        operator.rows("cluster balance --dry-run").is_ok_and(|it| it.len() == 2)
    })?;
    let moves = operator.rows("cluster balance --yes")?;
    ensure!(
        moves.iter().all(|it| it["state"] == "done" && it["log_dirs"]["1"] == new),
        "{moves:?}"
    );
    operator.expect("cluster log-dirs", "replicas", json!([2, 2]))?;
    ensure!(operator.count_records()? == 40);
    operator.expect_throttles(&[])
}
