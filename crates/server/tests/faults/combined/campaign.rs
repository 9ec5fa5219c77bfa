//! Runs one seed after another, and reports each result and the time to the first failure of each kind.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use ottla_testkit::ReplayHint;
use serde_json::{Value, json};

use super::disk::MountSupport;
use super::options::Options;
use super::plan::Plan;
use super::run::Run;
use super::violation::Violation;
use super::{coverage, evidence, feature, interrupt};

/// The failure kind reported for an error in the test harness, such as a failed mount, rather than a violation.
pub(super) const HARNESS_ERROR: &str = "HarnessError";

/// The number of error lines from each node's log that a report includes.
const LOGGED_ERRORS: usize = 3;

/// The seeds that failed with one kind of violation.
struct Failures {
    time_to_first: Duration,
    seeds: Vec<u64>,
}

/// The results so far.
pub(super) struct Campaign<'a> {
    options: &'a Options,
    started: Instant,
    started_seeds: u64,
    must_stop: bool,
    failures: BTreeMap<String, Failures>,
    results: Vec<Value>,
}

impl<'a> Campaign<'a> {
    pub(super) fn new(options: &'a Options) -> Self {
        Self {
            options,
            started: Instant::now(),
            started_seeds: 0,
            must_stop: false,
            failures: BTreeMap::new(),
            results: Vec::new(),
        }
    }

    pub(super) fn next_seed(&mut self) -> Option<u64> {
        let is_complete = self.options.seeds.max(1) <= self.started_seeds
            && self.options.duration <= self.started.elapsed();
        if is_complete || self.must_stop {
            return None;
        }

        self.started_seeds += 1;
        self.options.first_seed.checked_add(self.started_seeds - 1)
    }

    pub(super) fn record(&mut self, seed: u64, mut result: Value) -> Result<()> {
        let elapsed = self.started.elapsed();
        result["campaign_seconds"] = json!(elapsed.as_secs());
        self.options.record.iter().try_for_each(|path| append_line(path, &result))?;

        if let Some(kind) = result["failure"].as_str() {
            let first = Failures { time_to_first: elapsed, seeds: Vec::new() };
            let seeds = &mut self.failures.entry(kind.to_owned()).or_insert(first).seeds;
            seeds.push(seed);

            if let Some(directory) = result["evidence"].as_str().filter(|_| 1 < seeds.len()) {
                evidence::remove_disks(Path::new(directory))?;
            }

            // Always stop if no seed has committed anything: a binary that cannot start would fail every seed.
            let has_committed = |result: &Value| result["records_committed"].as_u64() > Some(0);
            self.must_stop |= self.failed_count() as u64 > self.options.tolerated_failures
                || !self.results.iter().chain([&result]).any(has_committed);
        }

        self.results.push(result);
        Ok(())
    }

    fn failed_count(&self) -> usize {
        self.failures.values().map(|it| it.seeds.len()).sum()
    }

    pub(super) fn results(&self) -> &[Value] {
        &self.results
    }

    /// Prints the summary, and fails if a seed has failed.
    pub(super) fn finish(&self) -> Result<()> {
        let total = self.results.len();
        let failed = self.failed_count();
        let noun = if total == 1 { "seed" } else { "seeds" };
        eprintln!("{total} {noun} in {} s, {failed} failed", self.started.elapsed().as_secs());

        for (kind, Failures { time_to_first, seeds }) in &self.failures {
            eprintln!("{kind}: first failure after {} s; seeds {seeds:?}", time_to_first.as_secs());
            eprintln!("  reproduce with: {}", self.options.repeat_command(seeds[0]));
        }

        match self.results.iter().find_map(|result| result["detail"].as_str()) {
            Some(detail) => bail!("{failed} of {total} seeds failed, the first with: {detail}"),
            None => Ok(()),
        }
    }
}

/// Runs seeds on real nodes. Returns the result of each as JSON, or an error if any failed.
pub(super) fn run(options: &Options) -> Result<Vec<Value>> {
    let mut campaign = Campaign::new(options);

    while let Some(seed) = campaign.next_seed() {
        let plan = Plan::draw(seed, options, MountSupport::probe())?;
        let result = run_plan(&plan, options)?;

        eprintln!("{result}");
        campaign.record(seed, result)?;
    }

    campaign.finish()?;
    Ok(campaign.results)
}

pub(super) fn run_plan(plan: &Plan, options: &Options) -> Result<Value> {
    let (seed, features) = (plan.seed, feature::join(&plan.features));
    eprintln!("seed {seed}: {}+{} nodes, {features}", plan.brokers, plan.controllers);
    if !plan.skipped.is_empty() {
        let skipped = feature::join(&plan.skipped);
        eprintln!("SKIPPED {skipped}: this needs root, mount and, for power cuts, loop devices");
    }
    let _replay = ReplayHint::new(options.repeat_command(seed));
    let started = Instant::now();
    let mut run = Run::launch(plan, &crate::binary_under_test())
        .with_context(|| format!("failed to start the cluster of seed {seed}"))?;
    let outcome = run.execute();
    interrupt::ensure_not_interrupted()?;
    if plan.is_simulated() {
        ottla_sim_os::Control::FreezeHash.apply()?;
    }

    let checker = run.context.checker();
    let mut result = json!({
        "seed": seed,
        "brokers": plan.brokers,
        "controllers": plan.controllers,
        "file_system": format!("{:?}", plan.file_system),
        "features": features,
        "seconds": started.elapsed().as_secs(),
        "records_committed": checker.committed_count(),
        "records_accepted": checker.accepted_count(),
        "counters": run.context.counters(),
        "rare_states": coverage::reached_states(&run.context, &run.nodes),
    });
    drop(checker);
    if let Err(error) = outcome {
        let violation = error.downcast_ref::<Violation>();
        let kind = violation.map_or(HARNESS_ERROR.to_owned(), |it| format!("{:?}", it.kind));
        run.context.log(format!("{error:#}"));
        let logged = run.nodes.ids().into_iter().flat_map(|node| {
            let errors = run.nodes.first_errors(node, LOGGED_ERRORS).into_iter();
            errors.map(move |line| format!("node {node} logged: {line}\n"))
        });
        let logged = String::from_iter(logged);
        eprint!("FAILED seed {seed}\n{logged}{}", run.context.fault_timeline());

        let report = format!("FAILED {plan}{logged}{error:#}\n");
        match evidence::save(&mut run, &report) {
            Ok(directory) => {
                eprintln!("timeline and node logs: {}", directory.display());
                result["evidence"] = json!(directory);
            }
            Err(error) => eprintln!("failed to save the evidence: {error:#}"),
        }
        result["failure"] = json!(kind);
        result["detail"] = json!(format!("{error:#}"));
    } else if options.saves {
        result["evidence"] = json!(evidence::save(&mut run, &plan.to_string())?);
    }
    Ok(result)
}

fn append_line(path: &Path, line: &Value) -> Result<()> {
    let file = std::fs::File::options().create(true).append(true).open(path);
    Ok(writeln!(file.with_context(|| path.display().to_string())?, "{line}")?)
}
