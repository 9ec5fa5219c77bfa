//! Transfers between accounts are atomic: the sum of all amounts is constant at all times.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Cluster, wait_until};
use serde_json::json;

use super::{create, three};

const CLERKS: u32 = 3;
const TRANSFERS: u32 = 200;
const LIMIT: Duration = Duration::from_secs(180);

/// Returns the amounts that a `read_committed` consumer currently sees.
fn amounts(cluster: &Cluster) -> Result<Vec<i64>> {
    let consume = ["consume", "bank", "--from-beginning", "--exit-at-end", "--read-committed"];
    let text = cluster.ottla(&consume, "")?;
    text.lines().map(|line| line.parse().with_context(|| line.to_owned())).collect()
}

/// Several producers transfer money concurrently and abort a quarter of the transfers, while each node is killed once.
/// The sum is 0 in every snapshot.
#[test]
fn sums_are_constant_in_every_snapshot() -> Result<()> {
    ensure_java!();
    let cluster = three()?;
    create(&cluster, "bank", "1")?;
    let mut snapshots = 0;
    std::thread::scope(|scope| -> Result<()> {
        let mut clerks = Vec::new();
        for clerk in 0..CLERKS {
            let mut driver = Driver::start(cluster.bootstrap())?;
            let config = json!({
                "transactional.id": format!("clerk{clerk}"), "transaction.timeout.ms": "6000",
                "request.timeout.ms": "5000",
            });
            let transfer = json!({"do": "transfer", "topic": "bank", "count": TRANSFERS, "seed": clerk, "config": config});
            clerks.push(scope.spawn(move || driver.call(&transfer)));
        }
        let mut count = |more: usize| {
            let before = amounts(&cluster)?.len();
            wait_until("more transfers", LIMIT, || {
                let Ok(found) = amounts(&cluster) else { return false };
                assert_eq!(found.iter().sum::<i64>(), 0, "after {} entries", found.len());
                snapshots += 1;
                before + more <= found.len() || clerks.iter().all(|clerk| clerk.is_finished())
            })
        };
        for node in cluster.ids() {
            count(50)?;
            cluster.kill9(node)?;
            count(1)?;
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        for clerk in clerks {
            let report = clerk.join().ok().context("a producer thread panicked")??;
            ensure!(report["done"] == json!(TRANSFERS), "{report}");
        }
        Ok(())
    })?;
    let found = amounts(&cluster)?;
    ensure!(usize::try_from(2 * CLERKS * TRANSFERS)? <= found.len(), "{} entries", found.len());
    assert_eq!(found.iter().sum::<i64>(), 0);
    eprintln!("{snapshots} snapshots, {} entries", found.len());
    cluster.stop()
}
