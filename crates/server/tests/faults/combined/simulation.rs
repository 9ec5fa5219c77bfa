//! Runs the seeds of a campaign on the simulated kernel, one on each core.

use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context as _, Result};
use ottla_sim_os::Simulation;
use serde_json::{Value, json};

use super::campaign::{self, Campaign, HARNESS_ERROR};
use super::coverage;
use super::disk::MountSupport;
use super::options::Options;
use super::plan::Plan;

/// The same for all campaigns, so that `cargo xtask sim` replays the run of any test.
const GUEST_TEST: &str = "combined::simulated_faults_break_no_guarantee";

/// Precedes the result in the guest's output.
const RESULT_PREFIX: &str = "result as JSON: ";

/// The seeds that are a multiple of this run twice, to check that they replay.
const REPLAY_INTERVAL: u64 = 50;

/// Runs one seed, inside its simulation.
pub(super) fn run_guest(seed: u64) -> Result<()> {
    let options = Options::from_environment()?.context("the guest has no options")?;
    let options = Options { is_simulated: true, ..options };

    let plan = Plan::draw(seed, &options, MountSupport::ALL)?;
    eprintln!("{RESULT_PREFIX}{}", campaign::run_plan(&plan, &options)?);
    Ok(())
}

pub(super) fn run_campaign(options: &Options, workers: usize) -> Result<()> {
    // Reports invalid options once.
    Plan::draw(options.first_seed, options, MountSupport::ALL)?;

    let mut template = Simulation::of_test(GUEST_TEST, options.first_seed)?;
    template.binary = Some(crate::binary_under_test());
    template.environment.extend(options.guest_environment());

    let campaign = Mutex::new(Campaign::new(options));
    let next_seed = || campaign.lock().unwrap().next_seed();
    let work = |worker| {
        let mut simulation = template.clone();
        simulation.cpu = (1 < workers).then_some(worker);

        while let Some(seed) = next_seed() {
            simulation.seed = seed;
            let result = run_seed(&simulation).unwrap_or_else(|error| {
                eprintln!("FAILED seed {seed}: {error:#}");
                json!({"seed": seed, "failure": HARNESS_ERROR, "detail": format!("{error:#}")})
            });
            campaign.lock().unwrap().record(seed, result)?;
        }
        anyhow::Ok(())
    };

    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..workers).map(|worker| scope.spawn(move || work(worker))));
        threads.into_iter().try_for_each(|thread| thread.join().unwrap())
    })?;

    let campaign = campaign.into_inner().unwrap();
    let coverage = coverage::check(options, campaign.results());
    match (campaign.finish(), coverage) {
        (Err(failures), Err(gaps)) => Err(gaps.context(failures)),
        (finished, coverage) => finished.and(coverage),
    }
}

fn run_seed(simulation: &Simulation) -> Result<Value> {
    let started = Instant::now();
    let report = simulation.run()?;
    let real_time = started.elapsed();

    let summary = &report.summary;
    let (output, result) = report.output.split_once(RESULT_PREFIX).with_context(|| {
        format!("{}\n{}", summary.failure.as_deref().unwrap_or("no result"), report.output)
    })?;

    let mut result: Value = serde_json::from_str(result.lines().next().unwrap_or_default())?;
    result["hash"] = json!(format!("{:016x}", summary.hash));
    result["system_calls"] = json!(summary.calls);
    result["real_ms"] = json!(real_time.as_millis());

    if result["failure"].is_string() {
        eprintln!(
            "\n{}hash {:016x}",
            output.trim_start().trim_start_matches("running 1 test\n"),
            summary.hash
        );
        return Ok(result);
    }

    eprintln!(
        "seed {}: {}+{} nodes, {} records, {:.0?} simulated in {real_time:.1?}, hash {:016x}",
        simulation.seed,
        result["brokers"],
        result["controllers"],
        result["records_committed"],
        summary.elapsed,
        summary.hash
    );
    if let Some(directory) = result["evidence"].as_str() {
        eprintln!("timeline and node logs: {directory}");
    } else if simulation.seed.is_multiple_of(REPLAY_INTERVAL) {
        simulation.check_replay(summary)?;
    }
    Ok(result)
}
