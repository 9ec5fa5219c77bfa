//! Reports what a long campaign has not exercised.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::context::Context;
use super::disk::MountSupport;
use super::feature::{self, Feature, Features};
use super::nodes::Nodes;
use super::options::Options;
use super::plan::Plan;

/// A campaign with this many seeds and default options must reach all rare states.
const LONG_CAMPAIGN_SEEDS: usize = 400;

/// Each state, and the text in a node's log that shows it.
const RARE_STATES: &[(&str, &str)] = &[
    ("journal replay", "replayed the journal after a crash"),
    ("torn write", "truncated an incomplete write"),
    ("truncation of a follower", "truncated uncommitted records"),
    ("hung log directory", "the log directory is hung"),
    ("failed log directory", "the log directory failed"),
    ("full disk", "the disk or its quota is full"),
    ("restart after a remote segment", "restarting the log after a remote segment"),
    ("deletion of remote segments", "deleted remote segments"),
    ("unclean election", "committed records may be missing"),
    ("automatic reassignment", "removing the throttles of completed moves"),
    ("crash detection", "fencing a crashed broker"),
    ("injected panic", "essential thread or task has panicked"),
    ("snapshot sent to an observer", "installed a metadata snapshot from the controllers"),
    ("trimmed metadata log", "deleted old metadata snapshot"),
];

/// The counters of features that would check nothing if all their attempts failed.
const REQUIRED_COUNTERS: [&str; 20] = [
    "dead_letters",
    "records_imported",
    "offline_moves",
    "tier_rebuilds",
    "zombies_fenced",
    "broker-config-changes",
    "locks_renewed",
    "feature_downgrades",
    "entries_verified",
    "offline_repairs",
    "offsets_committed_in_transactions",
    "batches_during_proxy_restart",
    "corrupted_segments",
    "offsets_committed",
    "records_restored",
    "schemas_hard_deleted",
    "records_validated",
    "invalid_records",
    "single_faults_survived",
    "streams_tasks_assigned",
];

fn all_states() -> Vec<&'static str> {
    RARE_STATES.iter().map(|(name, _)| *name).chain(REQUIRED_COUNTERS).collect()
}

pub(super) fn reached_states(context: &Context, nodes: &Nodes) -> Vec<&'static str> {
    let logs = String::from_iter(nodes.ids().into_iter().map(|node| nodes.read_node_log(node)));
    let logged = RARE_STATES.iter().filter(|(_, text)| logs.contains(text)).map(|(name, _)| *name);

    logged.chain(REQUIRED_COUNTERS.into_iter().filter(|name| context.counter(name) > 0)).collect()
}

/// Prints the pairs that never overlapped in a seed that passed, and fails if a rare state never occurred.
pub(super) fn check(options: &Options, results: &[Value]) -> Result<()> {
    let is_restricted =
        options.only.is_some() || options.shape.is_some() || !options.without.is_empty();
    if results.len() < LONG_CAMPAIGN_SEEDS || is_restricted {
        return Ok(());
    }

    let mut overlaps = BTreeSet::new();
    for result in results.iter().filter(|result| result["failure"].is_null()) {
        let seed = result["seed"].as_u64().context("a result has no seed")?;
        let plan = Plan::draw(seed, options, MountSupport::ALL)?;
        overlaps.extend(plan.phases.into_iter().flat_map(|phase| phase.overlaps));
    }

    // The `free-by-` scenarios are not steps.
    let stepped = || Feature::all().filter(|feature| !feature.reclaims_disk_space());
    for fault in stepped().filter(|feature| feature.is_fault()) {
        let missing: Features = stepped()
            .filter(|other| *other < fault && !overlaps.contains(&(*other, fault)))
            .collect();
        if !missing.is_empty() {
            eprintln!("{} never overlapped with: {}", fault.name(), feature::join(&missing));
        }
    }

    let reached = results.iter().filter_map(|result| result["rare_states"].as_array()).flatten();
    let mut missing = all_states();
    reached.for_each(|state| missing.retain(|name| state != name));

    ensure!(missing.is_empty(), "no seed reached these states: {}", missing.join(", "));
    Ok(())
}

#[test]
fn long_campaign_fails_if_a_rare_state_never_occurs() {
    let names = all_states();
    let check_with = |states: &[&str]| {
        let result = serde_json::json!({"seed": 1, "rare_states": states});
        check(&Options::default(), &vec![result; LONG_CAMPAIGN_SEEDS])
    };

    assert!(check_with(&names).is_ok());
    assert!(check_with(&names[1..]).unwrap_err().to_string().ends_with(names[0]));
}
