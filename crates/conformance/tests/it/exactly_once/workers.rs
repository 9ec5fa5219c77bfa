//! Concurrent clients: group members that share a copy job, and clients that are all killed mid-transaction.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Signal, send_signal, wait_until};
use serde_json::json;

use super::copy::{
    ABORT_GRACE, CopyJob, TRANSACTION_TIMEOUT, id_with_coordinator, join_copy_thread,
    start_cluster_with_coordinators,
};

const RECORDS: u32 = 5_000;

/// J10, J22: three group members, one of them static, share a copy job. The first member's transaction coordinator is
/// isolated during a commit, and the second member is killed, so the group rebalances while a transaction has pending
/// offsets. The partition's new owner waits for that transaction to complete.
#[test]
fn group_copies_exactly_once_across_a_rebalance() -> Result<()> {
    ensure_java!();
    let cluster = start_cluster_with_coordinators()?;
    let job = CopyJob::new(&cluster, 1, true)?;
    job.fill_source_topic(&mut Driver::start(cluster.bootstrap())?, RECORDS)?;
    std::thread::scope(|scope| -> Result<()> {
        let start = |number: u64| -> Result<_> {
            let mut driver = Driver::start(cluster.bootstrap())?;
            let mut command = job.driver_command(None);
            command["config"]["transactional.id"] =
                json!(id_with_coordinator(&cluster, "__transaction_state", "worker", number)?);
            // Use small transactions, so that the job outlasts all faults.
            command["poll"] = json!("25");
            if number == 3 {
                command["instance"] = json!("static");
            }
            let pid = driver.pid();
            Ok((pid, scope.spawn(move || driver.call(&command))))
        };
        let (_, first) = start(1)?;
        let (second_pid, second) = start(2)?;
        let (_, third) = start(3)?;
        job.wait_for_progress(&cluster, 2, 500, || false)?;
        cluster.inject_fault("cut/1")?;
        send_signal(second_pid, Signal::KILL)?;
        ensure!(join_copy_thread(second).is_err(), "the killed member should fail");
        job.wait_for_progress(&cluster, 2, 500, || first.is_finished() || third.is_finished())?;
        cluster.inject_fault("heal")?;
        let (_, fourth) = start(2)?;
        for handle in [first, third, fourth] {
            join_copy_thread(handle)?;
        }
        Ok(())
    })?;
    job.check_copied_exactly_once(&cluster, RECORDS)?;
    cluster.stop()
}

/// J11: clients are killed at every step of a transaction, and then each node is killed. No transaction blocks
/// consumers for longer than its timeout.
#[test]
fn no_transaction_hangs_after_a_client_dies_at_any_step() -> Result<()> {
    const STEPS: [&[&str]; 6] = [
        &["init"],
        &["init", "begin"],
        &["init", "begin", "send"],
        &["init", "begin", "send", "offsets"],
        &["init", "begin", "send", "commit", "begin", "send"],
        &["init", "begin", "send", "abort", "begin", "offsets"],
    ];
    ensure_java!();
    let cluster = start_cluster_with_coordinators()?;
    for node in cluster.node_ids() {
        let mut driver = Driver::start(cluster.bootstrap())?;
        for (number, steps) in STEPS.iter().enumerate() {
            let name = format!("{node}-{number}");
            let config = json!({"transactional.id": name, "transaction.timeout.ms": "6000"});
            for step in *steps {
                let command = json!({
                    "do": "producer", "name": name, "step": step, "config": config, "topic": "out",
                    "value": "x", "group": "g", "offset": 1,
                });
                driver.call(&command).with_context(|| format!("{steps:?}"))?;
            }
        }
        send_signal(driver.pid(), Signal::KILL)?;
        cluster.kill9(node)?;
        cluster.start_node(node)?;
    }
    wait_until(
        "all transactions to complete",
        TRANSACTION_TIMEOUT + ABORT_GRACE + Duration::from_secs(10),
        || {
            let open = cluster.run_ottla(&["--output", "json", "txn", "open"], "");
            open.is_ok_and(|open| open.trim() == "[]")
        },
    )?;
    let transactions = cluster.run_ottla(&["--output", "json", "txn", "list"], "")?;
    ensure!(
        !transactions.contains("Ongoing") && !transactions.contains("Prepare"),
        "{transactions}"
    );
    cluster.stop()
}
