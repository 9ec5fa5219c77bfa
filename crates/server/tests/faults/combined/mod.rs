//! Random combinations of operations and faults on real nodes or in a simulation, checked byte for byte.
//!
//! A seed determines a [`plan`]; a [`run`] executes it while the [`workload`] reports to the [`checker`]. No scenario
//! targets a particular bug. A seed reproduces the plan, and in a [`simulation`] also the timing.
//! docs/internals/testing/simulation.md describes the operations, faults and checks.

mod alarms;
mod batches;
mod broker_client;
mod campaign;
mod checker;
mod cleanup;
mod context;
mod coverage;
mod disk;
mod evidence;
mod feature;
mod imports;
mod injector;
mod interrupt;
mod liveness;
mod metrics;
mod nodes;
mod operator;
mod options;
mod plan;
mod reclaim;
mod recovery;
mod replicas;
mod resources;
mod run;
mod scaling;
mod schedule;
mod security;
mod simulation;
mod store;
mod tampering;
mod tiering;
mod violation;
mod workload;

use anyhow::{Context as _, Result, ensure};

use options::Options;

/// The default short runs: one phase on a single node and one on three nodes. Each entry is the seed, the broker count,
/// and the operations and faults.
const SHORT_RUNS: [(u64, u32, &str); 2] = [
    (
        1,
        1,
        "directory-moves,compaction,delete-records,recreate-topics,share-consumers,kill,full-disk,descriptor-limit,symlink-partition",
    ),
    (
        1,
        3,
        "reassignments,compaction,retention-time,add-partitions,config-changes,transactions,tiered-storage,kill,network-partition,lost-partition,store-outage",
    ),
];

/// Runs the campaign requested by `cargo xtask faults`, or else the short runs.
#[test]
fn combined_faults_break_no_guarantee() -> Result<()> {
    if let Some(options) = Options::from_environment()? {
        let _signal_handlers = interrupt::install()?;
        return campaign::run(&options).map(drop);
    }
    for (seed, brokers, features) in SHORT_RUNS {
        let options = Options {
            first_seed: ottla_testkit::seed(seed),
            shape: Some((brokers, 0)),
            only: Some(feature::parse(features)?),
            phases: Some(1),
            awaits_journal: true,
            ..Options::default()
        };
        let result = campaign::run(&options)?.remove(0);
        let journals = result["counters"]["journals_at_faults"].as_u64();
        ensure!(
            journals.is_some_and(|count| 0 < count),
            "no log directory had a journal during any fault: {result}"
        );
    }
    Ok(())
}

#[test]
fn cluster_grows_and_shrinks_under_faults() -> Result<()> {
    let options = Options {
        first_seed: ottla_testkit::seed(1),
        shape: Some((6, 1)),
        only: Some(feature::parse("transactions,kill")?),
        scales: true,
        steps: Some(2),
        ..Options::default()
    };
    let result = campaign::run(&options)?.remove(0);
    let faults = result["counters"]["faults_while_scaling"].as_u64();
    ensure!(faults.is_some_and(|count| 0 < count), "the commands met no fault: {result}");
    Ok(())
}

/// Runs the campaign requested by `cargo xtask sim`, or else a seed with one broker.
#[test]
fn simulated_faults_break_no_guarantee() -> Result<()> {
    if let Some(seed) = ottla_sim_os::enter()? {
        return simulation::run_guest(seed);
    }

    if let Some(options) = Options::from_environment()? {
        ottla_sim_os::check_support().context("this machine cannot run the simulation")?;

        let is_single_seed = options.seeds == 1 && options.duration.is_zero();
        let workers = match crate::random::env_number("OTTLA_JOBS")? {
            _ if is_single_seed => 1,
            Some(jobs) => jobs.try_into()?,
            None => std::thread::available_parallelism()?.get(),
        };

        return simulation::run_campaign(&Options { is_simulated: true, ..options }, workers);
    }

    simulate(
        (1, 0),
        "compaction,transactions,consumer-groups,tiered-storage,power-cut,failed-fsync",
    )
}

#[test]
fn simulated_faults_of_replicas_break_no_guarantee() -> Result<()> {
    simulate((3, 0), "reassignments,retention-time,unclean-elections,s3,power-cut,hung-disk")
}

#[test]
fn simulated_procedures_on_a_secured_node_break_no_guarantee() -> Result<()> {
    simulate((1, 0), "tls,sasl,share-consumers,streams-groups,quorum-recovery,tier-restore,kill")
}

#[test]
fn simulated_faults_of_the_schema_registry_break_no_guarantee() -> Result<()> {
    simulate((3, 0), "schema-registry,reassignments,kill,network-partition")
}

/// Runs one phase with these numbers of brokers and dedicated controllers.
fn simulate(shape: (u32, u32), features: &str) -> Result<()> {
    if ottla_sim_os::skip_if_unsupported() {
        return Ok(());
    }

    let options = Options {
        first_seed: ottla_testkit::seed(1),
        seeds: ottla_testkit::case_count(1),
        shape: Some(shape),
        only: Some(feature::parse(features)?),
        phases: Some(1),
        is_simulated: true,
        ..Options::default()
    };
    simulation::run_campaign(&options, 1)
}
