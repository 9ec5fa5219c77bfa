//! Copies records between topics while a client, a coordinator or a leader is killed, paused, restarted or isolated.
//! Every record must arrive exactly once. Covers rows J07, J08 and J09: a coordinator or leader fails during
//! transactions, or two nodes both believe they are the coordinator.
//!
//! `OTTLA_MATRIX=all` runs every combination with 20,000 records each, and `OTTLA_MATRIX=Cut,Leader` the combinations
//! with this fault and victim. By default each fault and each victim occurs once, paired according to the seed.
//! `OTTLA_COPIED` overrides the number of records.

use std::thread::{Scope, ScopedJoinHandle};
use std::time::Instant;

use anyhow::{Result, ensure};
use ottla_conformance::{Driver, Proxy, ensure_java, repeat};
use ottla_testkit::{Cluster, Random, Signal, seed, signal_to};
use serde_json::{Value, json};

use super::copy::{Copy, join, three_with_coordinators};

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
    /// The transaction coordinator.
    Coordinator,
    /// The leader of a partition of the output topic.
    Leader,
    /// The coordinator of the group whose offsets are in the transaction.
    Group,
}

const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Stop, Fault::Restart, Fault::Cut];
const VICTIMS: [Victim; 4] = [Victim::Client, Victim::Coordinator, Victim::Leader, Victim::Group];

#[derive(Clone, Copy, Debug)]
struct Cell {
    fault: Fault,
    victim: Victim,
    /// Whether every second transaction is aborted.
    aborts: bool,
}

/// Returns the combinations to run, for each level of `transaction.version`.
fn cells() -> [(u8, Vec<Cell>); 2] {
    let all = FAULTS.into_iter().flat_map(|fault| {
        let both = VICTIMS.into_iter().flat_map(|victim| [(victim, false), (victim, true)]);
        both.map(move |(victim, aborts)| Cell { fault, victim, aborts })
    });
    if let Ok(wanted) = std::env::var("OTTLA_MATRIX") {
        let named = |cell: &Cell| {
            let names = [format!("{:?}", cell.fault), format!("{:?}", cell.victim)];
            wanted == "all" || wanted.split(',').all(|word| names.contains(&word.to_owned()))
        };
        return [2, 1].map(|version| (version, all.clone().filter(named).collect()));
    }
    let mut random = Random::new(seed(1));
    let mut victims = VICTIMS;
    random.shuffle(&mut victims);
    let drawn = FAULTS.into_iter().zip(victims);
    let mut drawn: Vec<Cell> =
        drawn.map(|(fault, victim)| Cell { fault, victim, aborts: random.once_in(2) }).collect();
    random.shuffle(&mut drawn);
    let others = drawn.split_off(2);
    [(2, drawn), (1, others)]
}

#[test]
fn every_record_arrives_once_whatever_fails() -> Result<()> {
    ensure_java!();
    let cluster = three_with_coordinators()?;
    let whole = std::env::var_os("OTTLA_MATRIX").is_some();
    let records = repeat("OTTLA_COPIED", if whole { 20_000 } else { 2_000 });
    let mut feeder = Driver::start(cluster.bootstrap())?;
    let (mut number, mut failed) = (0, Vec::new());
    for (version, cells) in cells() {
        let level = format!("transaction.version={version}");
        let lowered = ["cluster", "features", "--downgrade", &level];
        if version == 1 {
            cluster.ottla(&lowered, "")?;
        }
        for cell in cells {
            number += 1;
            let copy = Copy::new(&cluster, number, cell.aborts)?;
            copy.fill(&mut feeder, records)?;
            let begun = Instant::now();
            let played = play(&cluster, &copy, cell, records);
            let seconds = (begun.elapsed().as_secs_f64() * 10.0).round() / 10.0;
            let played = played.and_then(|report| copy.check(&cluster, records).map(|()| report));
            let outcome = match played {
                Ok(report) => report,
                Err(error) => {
                    failed.push(format!("{cell:?} with version {version}: {error:#}"));
                    // Undo the faults, so that the next combination starts with a healthy cluster.
                    cluster.order("heal")?;
                    for node in cluster.ids() {
                        cluster.cont(node).or_else(|_| cluster.start_node(node)).ok();
                    }
                    cluster.wait_ready()?;
                    json!({"error": format!("{error:#}")})
                }
            };
            let line = json!({
                "fault": format!("{:?}", cell.fault), "victim": format!("{:?}", cell.victim),
                "aborts": cell.aborts, "transaction.version": version, "records": records,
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
fn transaction_version_changes_under_way() -> Result<()> {
    ensure_java!();
    let cluster = three_with_coordinators()?;
    let mut driver = Driver::start(cluster.bootstrap())?;
    let copy = Copy::new(&cluster, 1, true)?;
    copy.fill(&mut driver, 20_000)?;
    std::thread::scope(|scope| -> Result<()> {
        let copying = copy.start(scope, driver, None);
        for change in ["--downgrade", "--upgrade", "--downgrade"] {
            copy.wait_for_more(&cluster, 1, 1000, || copying.is_finished())?;
            let level = if change == "--upgrade" { "2" } else { "1" };
            let level = format!("transaction.version={level}");
            cluster.ottla(&["cluster", "features", change, &level], "")?;
        }
        let report = join(copying)?;
        ensure!(report["done"] == json!(true), "{report}");
        Ok(())
    })?;
    copy.check(&cluster, 20_000)?;
    cluster.stop()
}

fn play(cluster: &Cluster, copy: &Copy, cell: Cell, records: u32) -> Result<Value> {
    let proxy = Proxy::start(cluster.bootstrap())?;
    let driver = Driver::start(proxy.bootstrap())?;
    let pid = driver.pid();
    let node = match cell.victim {
        Victim::Client => None,
        Victim::Coordinator => Some(1),
        Victim::Group => Some(2),
        Victim::Leader => Some(3),
    };
    let part = records / 5;
    std::thread::scope(|scope| {
        let restarts = node.is_none() && matches!(cell.fault, Fault::Restart);
        let copying = copy.start(scope, driver, restarts.then_some(part));
        let asked = node.map_or(1, |node| node % 3 + 1);
        copy.wait_for_more(cluster, asked, part.into(), || copying.is_finished())?;
        let Some(node) = node else {
            return hit_client(cluster, copy, cell.fault, (pid, &proxy), (scope, copying));
        };
        match cell.fault {
            Fault::Kill => cluster.kill9(node)?,
            Fault::Stop => cluster.pause(node)?,
            Fault::Restart => cluster.stop_node(node)?,
            Fault::Cut => cluster.order(&format!("cut/{node}")).map(drop)?,
        }
        copy.wait_for_more(cluster, asked, part.into(), || copying.is_finished())?;
        match cell.fault {
            Fault::Kill | Fault::Restart => cluster.start_node(node)?,
            Fault::Stop => cluster.cont(node)?,
            Fault::Cut => cluster.order("heal").map(drop)?,
        }
        cluster.wait_ready()?;
        let report = join(copying)?;
        ensure!(report["done"] == json!(true), "{report}");
        Ok(report)
    })
}

/// Injects the fault into the client, then resumes it or starts a replacement.
fn hit_client<'scope>(
    cluster: &Cluster,
    copy: &Copy,
    fault: Fault,
    (pid, proxy): (u32, &Proxy),
    (scope, copying): (&'scope Scope<'scope, '_>, ScopedJoinHandle<'scope, Result<Value>>),
) -> Result<Value> {
    let copying = match fault {
        Fault::Kill | Fault::Restart => {
            if matches!(fault, Fault::Kill) {
                signal_to(pid, Signal::KILL)?;
            }
            let ended = join(copying);
            ensure!(ended.is_ok() == matches!(fault, Fault::Restart), "{ended:?}");
            copy.start(scope, Driver::start(cluster.bootstrap())?, None)
        }
        Fault::Stop => {
            signal_to(pid, Signal::STOP)?;
            let ended = copy.wait_for_end(cluster);
            signal_to(pid, Signal::CONT)?;
            ended.map(|()| copying)?
        }
        Fault::Cut => {
            proxy.cut();
            let ended = copy.wait_for_end(cluster);
            proxy.heal();
            ended.map(|()| copying)?
        }
    };
    let report = join(copying)?;
    ensure!(report["done"] == json!(true), "{report}");
    Ok(report)
}
