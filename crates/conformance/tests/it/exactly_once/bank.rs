//! Transfers between accounts are atomic: the sum of all amounts is constant at all times.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Cluster, wait_until};
use serde_json::json;

use super::start_cluster;

const PRODUCERS: u32 = 3;
const TRANSFERS: u32 = 200;
const TIMEOUT: Duration = Duration::from_secs(180);

/// Returns the amounts that a `read_committed` consumer currently sees.
fn committed_amounts(cluster: &Cluster) -> Result<Vec<i64>> {
    let consume = ["consume", "bank", "--from-beginning", "--exit-at-end", "--read-committed"];
    let text = cluster.run_ottla(&consume, "")?;
    text.lines().map(|line| line.parse().with_context(|| line.to_owned())).collect()
}

/// Several producers transfer money concurrently and abort a quarter of the transfers, while each node is killed once.
/// Whenever a `read_committed` consumer reads the topic (a snapshot), the amounts must sum to 0.
#[test]
fn sums_are_constant_in_every_snapshot() -> Result<()> {
    ensure_java!();
    let cluster = start_cluster()?;
    cluster.create_topic("bank", 1, 3)?;
    let mut snapshots = 0;
    std::thread::scope(|scope| -> Result<()> {
        let mut producers = Vec::new();
        for producer in 0..PRODUCERS {
            let mut driver = Driver::start(cluster.bootstrap())?;
            let config = json!({
                "transactional.id": format!("clerk{producer}"), "transaction.timeout.ms": "6000",
                // One batch per transfer: otherwise the last stable offset could fall between its two records.
                "request.timeout.ms": "5000", "linger.ms": "50",
            });
            let transfer = json!({"do": "transfer", "topic": "bank", "count": TRANSFERS, "seed": producer, "config": config});
            producers.push(scope.spawn(move || driver.call(&transfer)));
        }
        let mut wait_for_entries = |more: usize| {
            let before = committed_amounts(&cluster)?.len();
            wait_until("more transfers", TIMEOUT, || {
                let Ok(found) = committed_amounts(&cluster) else { return false };
                assert_eq!(found.iter().sum::<i64>(), 0, "after {} entries", found.len());
                snapshots += 1;
                before + more <= found.len()
                    || producers.iter().all(|producer| producer.is_finished())
            })
        };
        for node in cluster.node_ids() {
            wait_for_entries(50)?;
            cluster.kill9(node)?;
            wait_for_entries(1)?;
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        for producer in producers {
            let report = producer.join().ok().context("a producer thread panicked")??;
            ensure!(report["done"] == json!(TRANSFERS), "{report}");
        }
        Ok(())
    })?;
    let found = committed_amounts(&cluster)?;
    ensure!(usize::try_from(2 * PRODUCERS * TRANSFERS)? <= found.len(), "{} entries", found.len());
    assert_eq!(found.iter().sum::<i64>(), 0);
    eprintln!("{snapshots} snapshots, {} entries", found.len());
    cluster.stop()
}
