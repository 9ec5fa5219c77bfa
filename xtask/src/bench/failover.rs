//! The `failover` suite: how long producers stall when one of three nodes stops, with default durability and timeouts.
//!
//! Latency is measured from each record's scheduled send time, so the highest latency is the length of the stall.

use std::time::Duration;

use anyhow::{Context, Result};
use ottla_testkit::{NodeOptions, run_ottla_at, wait_until};
use serde_json::Value;

use super::compare::Arguments;
use super::contestant::{Contestant, NODE_TIMEOUT, Phase, run_load};
use super::driver::Driver;
use super::results::Results;
use super::scenarios::stat;

pub(super) const SUITE: &str = "failover";

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    StopBroker,
    KillBroker,
    KillController,
}

const FAULTS: [(&str, Fault); 3] = [
    ("Controlled shutdown of a leader", Fault::StopBroker),
    ("kill -9 of a leader", Fault::KillBroker),
    ("kill -9 of a leader that is also the active controller", Fault::KillController),
];

pub(super) fn measure(arguments: &Arguments, _: &Driver, results: &mut Results) -> Result<()> {
    for broker in arguments.brokers() {
        let mut cluster = Contestant::start(&broker, 3, NodeOptions::default())?;
        // Warms up Kafka's JIT compiler.
        cluster.run_load_scenario("failover")?;
        cluster.delete_topic()?;
        for _ in 0..arguments.slow_suite_rounds() {
            for (title, fault) in FAULTS {
                let stall = measure_stall(&mut cluster, fault)?;
                results.add([SUITE, title, "longest stall, ms"], broker.name, stall);
            }
        }
    }
    Ok(())
}

/// Injects the fault under load and restores the cluster. Returns the longest stall in ms; `None` if the load failed.
fn measure_stall(cluster: &mut Contestant, fault: Fault) -> Result<Option<f64>> {
    let bootstrap = cluster.bootstrap.clone();
    let leader_id = run_ottla_json(&bootstrap, &["quorum", "describe"])?["leader"].as_u64();
    let controller = usize::try_from(leader_id.context("no active controller")?)? - 1;
    let index = if fault == Fault::KillController { controller } else { (controller + 1) % 3 };
    let node = &mut cluster.nodes[index];
    let mut is_down = false;
    let summary = run_load(std::slice::from_ref(&bootstrap), "failover", |phase| {
        if phase != Phase::Load {
            return Ok(());
        }
        std::thread::sleep(Duration::from_secs(1));
        is_down = true;
        if fault == Fault::StopBroker { node.stop().map(drop) } else { node.kill9() }
    });
    let summary = summary.inspect_err(|error| eprintln!("the load failed: {error:#}"));
    if is_down {
        node.restart()?;
    }
    wait_until("all replicas to be in sync", NODE_TIMEOUT, || is_in_sync(&bootstrap))?;
    cluster.delete_topic()?;
    Ok(summary.ok().and_then(|summary| stat(&summary, "kafka_produce_duration", "max")))
}

/// Whether each partition of the topic `bench` has three in-sync replicas.
pub(super) fn is_in_sync(bootstrap: &str) -> bool {
    let has_full_isr =
        |partition: &Value| partition["isr"].as_array().is_some_and(|isr| isr.len() == 3);
    run_ottla_json(bootstrap, &["topic", "describe", "bench"]).is_ok_and(|described| {
        let topic = described.get(0).unwrap_or(&described);
        topic["partitions"].as_array().is_some_and(|all| all.iter().all(has_full_isr))
    })
}

pub(super) fn run_ottla_json(bootstrap: &str, command: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&run_ottla_at(bootstrap, &[command, &["-o", "json"]].concat(), "")?)?)
}
