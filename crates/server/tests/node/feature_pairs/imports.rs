//! Read-only topics with transactions and faults.

use anyhow::{Result, ensure};
use ottla_testkit::{TempDir, free_address, wait_until};

use super::TIMEOUT;
use super::isolation::begin_transaction;
use super::tiering::tiering_options;
use crate::protocols::metric;
use crate::support::{create_assigned_topic, properties_path, running_node};

#[test]
fn imported_transaction_is_not_reported_as_hanging() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let source = running_node(options.clone())?;
    create_assigned_topic(source.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;

    // Only the segment with the record is closed, not that with the marker.
    let runtime = tokio::runtime::Runtime::new()?;
    let mut producer = runtime.block_on(begin_transaction(&source, "t"))?;
    runtime.block_on(producer.commit())?;
    source.wait_for_log("copied a segment", 1)?;

    let listener = free_address()?;
    let standby = running_node(options.with_property("ottla.http.listener", &listener))?;
    standby.ottla(&format!("tier restore {} --yes --read-only", properties_path(&standby)), "")?;

    let lag = r#"kafka_cluster_partition_laststableoffsetlag{topic="t",partition="0"}"#;
    wait_until("the open transaction", TIMEOUT, || metric(&standby, lag).is_ok_and(|it| it > 0.0))?;

    ensure!(metric(&standby, "ottla_oldest_transaction_seconds")? < 1.0);
    ensure!(
        metric(&standby, "kafka_server_replicamanager_partitionswithlatetransactionscount")? < 1.0
    );
    standby.ottla("txn open", "").map(drop)
}
