//! What a node reports while the disk of its metadata log hangs.

use anyhow::{Result, ensure};
use ottla_sim_os::DiskState;

use super::{REACTION_TIME, advance, metric, set_disk, start_cluster};

#[test]
fn metrics_report_a_hung_metadata_disk() -> Result<()> {
    simulated!(only);

    let [controller, broker, _] = start_cluster(
        "broker.session.timeout.ms=4000 ottla.log.dir.hang.timeout.ms=4000 \
         metadata.log.max.record.bytes.between.snapshots=200",
    )?;

    for node in [&broker, &controller] {
        for (state, expected) in
            [(DiskState::Healthy, 0.0), (DiskState::Hung, 1.0), (DiskState::Healthy, 0.0)]
        {
            set_disk(node, state)?;

            // Before the node has noticed the hang.
            if state == DiskState::Hung {
                ensure!(metric(node, "ottla_log_directory_total_bytes")? > 0.0);
            }
            advance(8 * REACTION_TIME);

            ensure!(metric(node, "ottla_log_directory_hung")? == expected);
            ensure!(
                metric(node, "kafka_server_snapshotemitter_latestsnapshotgeneratedbytes")? > 0.0
            );
        }
    }
    Ok(())
}
