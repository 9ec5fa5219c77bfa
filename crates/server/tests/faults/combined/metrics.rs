//! Checks that the metrics of a healthy, idle cluster report no problem and no pending work.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::feature::Feature;
use super::imports;
use super::plan::Plan;
use super::violation::ViolationKind::{FalseAlarm, ReplicaMismatch, Unavailable};

/// The default of Prometheus.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// The ends of the names of the gauges that must be zero.
const ZERO_GAUGES: &[&str] = &[
    "_consumerlag",
    "_controlledshutdownbrokercount",
    "_deadthreadcount",
    "_failedpartitionscount",
    "_fencedbrokercount",
    "_laststableoffsetlag",
    "_logappendretryqueuesize",
    "_logdirectoryoffline",
    "_maxlag",
    "_offlinepartitionscount",
    "_offlinereplicacount",
    "_reassigningpartitions",
    "_remotecopylagsegments",
    "_remotedeletelagsegments",
    "_remotelogreadertaskqueuesize",
    "_uncleanable_partitions_count",
    "_uncommitted_voter_change",
    "_underminisrpartitioncount",
    "_underreplicatedpartitions",
    "_unknowndestinationqueuesize",
    "ottla_balancer_running_moves",
    "ottla_coordinator_failed_partitions",
    "ottla_coordinator_skipped_records",
    "ottla_log_directory_full",
    "ottla_log_directory_hung",
    "ottla_log_directory_out_of_descriptors",
    "ottla_oldest_transaction_seconds",
    "ottla_scrub_damaged_partitions",
    "ottla_tier_copy_lag_seconds",
    "ottla_tier_missing_offsets",
    "ottla_tier_stale_partitions",
];

pub(super) fn scrape(address: &str) -> Result<String> {
    let started = Instant::now();
    let response = ottla_testkit::http_get(address, "/metrics");

    let elapsed = started.elapsed();
    ensure!(
        elapsed < SCRAPE_TIMEOUT,
        Unavailable.with_detail(format!("{address}/metrics took {elapsed:?}"))
    );

    let (status, body) = response?;
    ensure!(status == 200, "{address}/metrics returns {status}: {body}");
    Ok(body)
}

/// `pages` has the metrics of each node.
pub(super) fn ensure_healthy(plan: &Plan, pages: &[String]) -> Result<()> {
    let mut hashes = BTreeSet::new();
    let mut active_controllers = 0;

    for line in pages.iter().flat_map(|page| page.lines()) {
        let name = line.split(['{', ' ']).next().unwrap_or_default();

        // Segments that an unclean election has discarded stay for a day.
        let may_lag =
            name.ends_with("_remotedeletelagsegments") && plan.has(Feature::UncleanElections);

        // The marker of an imported transaction may not have been copied yet.
        let awaits_import = name.ends_with("_laststableoffsetlag") && line.contains(imports::TOPIC);

        if line.ends_with(" 0") || may_lag || awaits_import {
            continue;
        }

        ensure!(!ZERO_GAUGES.iter().any(|end| name.ends_with(end)), FalseAlarm.with_detail(line));
        if name == "ottla_metadata_hash" {
            hashes.insert(line);
        } else if name.ends_with("_activecontrollercount") {
            active_controllers += 1;
        }
    }

    ensure!(hashes.len() == 1, ReplicaMismatch.with_detail(format!("the nodes report {hashes:?}")));
    ensure!(
        active_controllers == 1,
        FalseAlarm.with_detail(format!("{active_controllers} controllers are active"))
    );
    Ok(())
}

#[test]
fn every_checked_gauge_exists() {
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");
    let manual = std::fs::read_to_string(manual).unwrap();

    for end in ZERO_GAUGES {
        assert!(manual.contains(&format!("{end}` |")), "no metric ends with {end}");
    }
}
