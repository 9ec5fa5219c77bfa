//! Draining and maintenance mode as states of the cluster.

use anyhow::{Result, ensure};
use ottla_testkit::{Cluster, NodeOptions, wait_until};
use serde_json::json;

use super::TIMEOUT;
use super::operator::Operator;
use crate::support::{check_failure, running_node};

#[test]
fn broker_in_maintenance_leads_only_as_a_last_resort() -> Result<()> {
    simulated!();

    let cluster = Cluster::start_on_empty_disk(2, 1, &["broker.heartbeat.interval.ms=200"])?;
    let operator = Operator(cluster.bootstrap_of(1));
    operator.run("topic create t -p 4 -r 2")?;
    operator.produce(0, 1)?;
    let rows = operator.rows("broker maintenance 1")?;
    ensure!(rows[0]["maintenance"] == true && rows[0]["leaders"] == 0, "{rows:?}");
    ensure!(operator.advisories()?.contains("maintenance_brokers"));
    for node in [3, 1] {
        cluster.stop_node(node)?;
        cluster.start_node(node)?;
        cluster.wait_ready()?;
    }
    operator.run("topic create u -p 2 -r 2")?;
    operator.expect("broker list", "lagging", json!([0, 0]))?;
    operator.run("partition elect")?;
    operator.expect("broker list", "leaders", json!([0, 6]))?;

    cluster.stop_node(2)?;
    operator.expect("broker list", "leaders", json!([6, 0]))?;
    operator.produce(0, 1)?;
    cluster.start_node(2)?;
    operator.expect("broker list", "leaders", json!([0, 6]))?;
    ensure!(operator.rows("broker maintenance 1 --off")?[0]["leaders"] == 3);
    ensure!(operator.count_records()? == 2);
    cluster.stop()
}

#[test]
fn stopped_broker_is_drained_and_stays_empty_when_it_returns() -> Result<()> {
    simulated!();

    let cluster = Cluster::start_on_empty_disk(3, 1, &[])?;
    let operator = Operator(cluster.bootstrap_of(1));
    operator.run("topic create t -p 3 -r 2")?;
    operator.run("topic create unreplicated -p 1 -r 1")?;
    operator.run("partition move unreplicated --to 3")?;
    cluster.stop_node(3)?;
    operator.expect("broker list", "fenced", json!([false, false, true]))?;
    let drain = operator.attempt("broker drain 3 --throttle 10000000")?;
    check_failure(
        "drain",
        &drain,
        3,
        &["Broker 3 is draining", "unreplicated-0: the partition has no leader"],
    )?;
    operator.expect("broker list", "replicas", json!([3, 3, 1]))?;
    operator.expect_throttles(&[])?;

    cluster.start_node(3)?;
    operator.expect("partition list unreplicated", "leader", json!([3]))?;
    operator.run("topic create u -p 3 -r 2")?;
    check_failure("move", &operator.attempt("partition move t --to 1,3")?, 1, &["it is draining"])?;
    ensure!(operator.rows("broker drain 3")?.len() == 1);
    operator.run("broker undrain 3")?;
    operator.run("partition move t --to 1,3")?;
    cluster.stop()
}

#[test]
fn drain_leaves_the_replicas_of_a_cordoned_broker_in_place() -> Result<()> {
    simulated!();

    let cluster = Cluster::start_on_empty_disk(3, 1, &["broker.heartbeat.interval.ms=200"])?;
    let operator = Operator(cluster.bootstrap_of(1));
    operator.run("topic create t -p 1 -r 2")?;
    operator.run("partition move t --to 1,2")?;
    operator.run("config alter broker 1 --set cordoned.log.dirs=*")?;
    wait_until("the controller to see the cordon", TIMEOUT, || {
        operator.run("topic create wide -r 3 --dry-run").is_err()
    })?;
    operator.expect("cluster log-dirs --broker 1", "cordoned", json!([true]))?;
    operator.expect("cluster log-dirs --broker 2", "cordoned", json!([false]))?;
    ensure!(operator.attempt("cluster log-dirs --broker 1")?.stdout.contains("cordoned"));

    ensure!(operator.rows("broker drain 2")?[0]["to"] == json!([1, 3]));
    cluster.stop()
}

#[test]
fn drain_fails_if_the_user_cannot_see_a_topic_on_the_broker() -> Result<()> {
    simulated!();

    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let options = NodeOptions::default().with_property("authorizer.class.name", authorizer);
    let node = running_node(options.with_property("allow.everyone.if.no.acl.found", "true"))?;
    let operator = Operator(node.bootstrap());
    operator.run("topic create t")?;
    operator.produce(0, 1)?;
    operator.run("acl grant * describe --topic t --deny")?;
    operator.expect("broker list", "replicas", json!([0]))?;
    check_failure("drain", &operator.attempt("broker drain 1")?, 5, &["topic t", "Describe"])
}
