//! The simulated kernel runs a cluster of unmodified nodes, and replays it exactly.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_sim_os::{Simulation, Summary};
use ottla_testkit::{Cluster, NodeOptions, NodeSet, Role, case_count, wait_until};

use crate::support::{binary, node_set};

fn serve_a_producer() -> Result<NodeSet> {
    let options = NodeOptions::default().with_property("default.replication.factor", "3");
    let nodes = node_set(3, Role::Combined, &options).start()?;

    nodes[0].ottla("topic create t", "")?;
    nodes[0].ottla("produce t", "a\nb\n")?;

    ensure!(nodes[0].consume("t")? == "a\nb\n");
    Ok(nodes)
}

fn run_seed(seed: u64) -> Result<(Simulation, Summary)> {
    let mut simulation = Simulation::of_current_test(seed)?;
    simulation.binary = Some(binary());

    let report = simulation.run()?;
    ensure!(
        report.summary.failure.is_none(),
        "seed {seed}: {:?}\n{}",
        report.summary,
        report.output
    );
    Ok((simulation, report.summary))
}

#[test]
fn three_nodes_serve_a_producer_and_each_seed_replays() -> Result<()> {
    if ottla_sim_os::enter()?.is_some() {
        return serve_a_producer().map(drop);
    }
    if ottla_sim_os::skip_if_unsupported() {
        return Ok(());
    }

    let mut hashes = std::collections::BTreeSet::new();
    for seed in (ottla_testkit::seed(1)..).take(case_count(2).try_into()?) {
        let (simulation, summary) = run_seed(seed)?;

        simulation.check_replay(&summary)?;
        ensure!(hashes.insert(summary.hash), "seed {seed} repeats the run of another");
    }
    Ok(())
}

/// `ottla dev` also needs SIGCHLD and the kernel's table of connections.
#[test]
fn dev_cluster_with_a_network_partition_replays() -> Result<()> {
    if ottla_sim_os::enter()?.is_some() {
        let cluster = Cluster::start_with_separate_roles(1, 1, &[])?;
        cluster.inject_fault("cut/1")?;
        ensure!(cluster.run_ottla(&["--timeout", "2", "topic", "create", "t"], "").is_err());

        return cluster.stop();
    }
    if ottla_sim_os::skip_if_unsupported() {
        return Ok(());
    }

    let (simulation, summary) = run_seed(ottla_testkit::seed(1))?;
    simulation.check_replay(&summary)
}

/// The number of calls determines how fast simulated time passes.
#[test]
fn idle_cluster_makes_few_system_calls() -> Result<()> {
    if ottla_sim_os::enter()?.is_some() {
        let _nodes = serve_a_producer()?;
        let started = Instant::now();
        let idle_time = Duration::from_secs(60);

        return wait_until("simulated time to pass", 2 * idle_time, || {
            idle_time < started.elapsed()
        });
    }
    if ottla_sim_os::skip_if_unsupported() {
        return Ok(());
    }

    let (_, summary) = run_seed(1)?;
    ensure!(summary.calls / summary.elapsed.as_secs() < 1500, "{summary:?}");
    Ok(())
}
