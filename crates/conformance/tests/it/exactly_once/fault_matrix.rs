//! Copies records between topics while a client, a coordinator or a leader is killed, paused, restarted or isolated.
//! Every record must arrive exactly once. Covers J07, J08 and J09 of the anomaly checklist in docs/internals/testing/anomalies.md: a
//! coordinator or leader fails during transactions, or two nodes both believe they are the coordinator.
//!
//! `OTTLA_MATRIX=all` runs every combination with 20,000 records each, and `OTTLA_MATRIX=Cut,Leader` the combinations
//! with this fault and victim. By default each fault and each victim occurs once, paired according to the seed.
//! `OTTLA_COPIED` overrides the number of records.

use std::thread::{Scope, ScopedJoinHandle};
use std::time::Instant;

use anyhow::{Result, ensure};
use ottla_conformance::{Driver, Proxy, ensure_java, repetitions};
use ottla_testkit::{Cluster, Random, Signal, seed, send_signal};
use serde_json::{Value, json};

use super::copy::{CopyJob, join_copy_thread, start_cluster_with_coordinators};

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// SIGKILL, followed by a restart.
    Kill,
    /// SIGSTOP for longer than the transaction timeout.
    Stop,
    /// A clean shutdown, followed by a restart.
    Restart,
    /// The victim's connections stay open but carry no data.
    Cut,
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    /// The client that runs the copy job.
    Client,
    Coordinator,
    /// The leader of a partition of the output topic.
    Leader,
    /// The group coordinator, which stores the offsets that the transactions commit.
    Group,
}

const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Stop, Fault::Restart, Fault::Cut];
const VICTIMS: [Victim; 4] = [Victim::Client, Victim::Coordinator, Victim::Leader, Victim::Group];

#[derive(Clone, Copy, Debug)]
struct Scenario {
    fault: Fault,
    victim: Victim,
    /// Whether every second transaction is aborted.
    aborts: bool,
}

/// Returns the combinations to run, for each level of `transaction.version`.
fn scenarios() -> [(u8, Vec<Scenario>); 2] {
    let all = FAULTS.into_iter().flat_map(|fault| {
        let variants = VICTIMS.into_iter().flat_map(|victim| [(victim, false), (victim, true)]);
        variants.map(move |(victim, aborts)| Scenario { fault, victim, aborts })
    });
    if let Ok(filter) = std::env::var("OTTLA_MATRIX") {
        let is_selected = |scenario: &Scenario| {
            let names = [format!("{:?}", scenario.fault), format!("{:?}", scenario.victim)];
            filter == "all" || filter.split(',').all(|word| names.contains(&word.to_owned()))
        };
        return [2, 1].map(|version| (version, all.clone().filter(is_selected).collect()));
    }
    let mut random = Random::new(seed(1));
    let mut victims = VICTIMS;
    random.shuffle(&mut victims);
    let sampled = FAULTS.into_iter().zip(victims);
    let mut sampled: Vec<Scenario> = sampled
        .map(|(fault, victim)| Scenario { fault, victim, aborts: random.once_in(2) })
        .collect();
    random.shuffle(&mut sampled);
    let others = sampled.split_off(2);
    [(2, sampled), (1, others)]
}

#[test]
fn every_record_arrives_exactly_once_under_faults() -> Result<()> {
    ensure_java!();
    let cluster = start_cluster_with_coordinators()?;
    let is_full_run = std::env::var_os("OTTLA_MATRIX").is_some();
    let records = repetitions("OTTLA_COPIED", if is_full_run { 20_000 } else { 2_000 });
    let mut feeder = Driver::start(cluster.bootstrap())?;
    let (mut number, mut failed) = (0, Vec::new());
    for (version, selected) in scenarios() {
        let level = format!("transaction.version={version}");
        let downgrade = ["cluster", "features", "--downgrade", &level];
        if version == 1 {
            cluster.run_ottla(&downgrade, "")?;
        }
        for scenario in selected {
            number += 1;
            let job = CopyJob::new(&cluster, number, scenario.aborts)?;
            job.fill_source_topic(&mut feeder, records)?;
            let started = Instant::now();
            let result = run_scenario(&cluster, &job, scenario, records);
            let seconds = (started.elapsed().as_secs_f64() * 10.0).round() / 10.0;
            let result = result.and_then(|report| {
                job.check_copied_exactly_once(&cluster, records).map(|()| report)
            });
            let outcome = match result {
                Ok(report) => report,
                Err(error) => {
                    failed.push(format!("{scenario:?} with version {version}: {error:#}"));
                    // Undo the faults, so that the next combination starts with a healthy cluster.
                    cluster.inject_fault("heal")?;
                    for node in cluster.node_ids() {
                        cluster.resume(node).or_else(|_| cluster.start_node(node)).ok();
                    }
                    cluster.wait_ready()?;
                    json!({"error": format!("{error:#}")})
                }
            };
            let line = json!({
                "fault": format!("{:?}", scenario.fault), "victim": format!("{:?}", scenario.victim),
                "aborts": scenario.aborts, "transaction.version": version, "records": records,
                "seconds": seconds, "outcome": outcome,
            });
            eprintln!("{line}");
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    cluster.stop()
}

/// `transaction.version` is downgraded and upgraded while a copy job runs.
#[test]
fn transaction_version_changes_during_a_copy() -> Result<()> {
    ensure_java!();
    let cluster = start_cluster_with_coordinators()?;
    let mut driver = Driver::start(cluster.bootstrap())?;
    let job = CopyJob::new(&cluster, 1, true)?;
    job.fill_source_topic(&mut driver, 20_000)?;
    std::thread::scope(|scope| -> Result<()> {
        let handle = job.start(scope, driver, None);
        for change in ["--downgrade", "--upgrade", "--downgrade"] {
            job.wait_for_progress(&cluster, 1, 1000, || handle.is_finished())?;
            let level = if change == "--upgrade" { "2" } else { "1" };
            let level = format!("transaction.version={level}");
            cluster.run_ottla(&["cluster", "features", change, &level], "")?;
        }
        let report = join_copy_thread(handle)?;
        ensure!(report["done"] == json!(true), "{report}");
        Ok(())
    })?;
    job.check_copied_exactly_once(&cluster, 20_000)?;
    cluster.stop()
}

fn run_scenario(
    cluster: &Cluster,
    job: &CopyJob,
    scenario: Scenario,
    records: u32,
) -> Result<Value> {
    let proxy = Proxy::start(cluster.bootstrap())?;
    let driver = Driver::start(proxy.bootstrap())?;
    let pid = driver.pid();
    let node = match scenario.victim {
        Victim::Client => None,
        Victim::Coordinator => Some(1),
        Victim::Group => Some(2),
        Victim::Leader => Some(3),
    };
    let part = records / 5;
    std::thread::scope(|scope| {
        let restarts = node.is_none() && matches!(scenario.fault, Fault::Restart);
        let handle = job.start(scope, driver, restarts.then_some(part));
        let via_node = node.map_or(1, |node| node % 3 + 1);
        job.wait_for_progress(cluster, via_node, part.into(), || handle.is_finished())?;
        let Some(node) = node else {
            return inject_client_fault(
                cluster,
                job,
                scenario.fault,
                (pid, &proxy),
                (scope, handle),
            );
        };
        match scenario.fault {
            Fault::Kill => cluster.kill9(node)?,
            Fault::Stop => cluster.pause(node)?,
            Fault::Restart => cluster.stop_node(node)?,
            Fault::Cut => cluster.inject_fault(&format!("cut/{node}")).map(drop)?,
        }
        job.wait_for_progress(cluster, via_node, part.into(), || handle.is_finished())?;
        match scenario.fault {
            Fault::Kill | Fault::Restart => cluster.start_node(node)?,
            Fault::Stop => cluster.resume(node)?,
            Fault::Cut => cluster.inject_fault("heal").map(drop)?,
        }
        cluster.wait_ready()?;
        let report = join_copy_thread(handle)?;
        ensure!(report["done"] == json!(true), "{report}");
        Ok(report)
    })
}

/// Injects the fault into the client, then resumes it or starts a replacement.
fn inject_client_fault<'scope>(
    cluster: &Cluster,
    job: &CopyJob,
    fault: Fault,
    (pid, proxy): (u32, &Proxy),
    (scope, handle): (&'scope Scope<'scope, '_>, ScopedJoinHandle<'scope, Result<Value>>),
) -> Result<Value> {
    let handle = match fault {
        Fault::Kill | Fault::Restart => {
            if matches!(fault, Fault::Kill) {
                send_signal(pid, Signal::KILL)?;
            }
            let result = join_copy_thread(handle);
            ensure!(result.is_ok() == matches!(fault, Fault::Restart), "{result:?}");
            job.start(scope, Driver::start(cluster.bootstrap())?, None)
        }
        Fault::Stop => {
            send_signal(pid, Signal::STOP)?;
            let result = job.wait_for_transaction_end(cluster);
            send_signal(pid, Signal::CONT)?;
            result.map(|()| handle)?
        }
        Fault::Cut => {
            proxy.block();
            let result = job.wait_for_transaction_end(cluster);
            proxy.unblock();
            result.map(|()| handle)?
        }
    };
    let report = join_copy_thread(handle)?;
    ensure!(report["done"] == json!(true), "{report}");
    Ok(report)
}
