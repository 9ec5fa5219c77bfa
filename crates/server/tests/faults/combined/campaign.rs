//! Runs one seed after another, and reports each result and the time to the first failure of each kind.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::ReplayHint;
use serde_json::{Value, json};

use super::disk::MountSupport;
use super::options::Options;
use super::plan::Plan;
use super::run::Run;
use super::violation::Violation;
use super::{evidence, feature, interrupt};

/// The failure kind reported for an error in the test harness, such as a failed mount, rather than a violation.
const HARNESS_ERROR: &str = "HarnessError";

/// The number of error lines from each node's log that a report includes.
const LOGGED_ERRORS: usize = 3;

/// The seeds that failed with one kind of violation.
struct Failures {
    time_to_first: Duration,
    seeds: Vec<u64>,
}

/// Returns the result of each seed as JSON, or an error if any failed.
pub(super) fn run(options: &Options) -> Result<Vec<Value>> {
    let started = Instant::now();
    let mut failures: BTreeMap<String, Failures> = BTreeMap::new();
    let mut results = Vec::new();
    for seed in options.first_seed..=u64::MAX {
        let plan = Plan::draw(seed, options, MountSupport::probe())?;
        let mut result = run_plan(&plan, options, |kind| !failures.contains_key(kind))?;
        let elapsed = started.elapsed();
        result["campaign_seconds"] = json!(elapsed.as_secs());
        eprintln!("{result}");
        options.record.iter().try_for_each(|path| append_line(path, &result))?;
        if let Some(kind) = result["failure"].as_str() {
            let first = Failures { time_to_first: elapsed, seeds: Vec::new() };
            failures.entry(kind.to_owned()).or_insert(first).seeds.push(seed);
        }
        // Even with `keep_going`, stop if nothing was committed: a binary that cannot start would fail every seed.
        let can_continue = options.keep_going && result["records_committed"] != 0;
        results.push(result);
        if options.duration <= elapsed || !(failures.is_empty() || can_continue) {
            break;
        }
    }
    let failed: usize = failures.values().map(|it| it.seeds.len()).sum();
    eprintln!("{} seeds in {} s, {failed} failed", results.len(), started.elapsed().as_secs());
    for (kind, Failures { time_to_first, seeds }) in &failures {
        eprintln!("{kind}: first failure after {} s; seeds {seeds:?}", time_to_first.as_secs());
        eprintln!("  reproduce with: {}", options.repeat_command(seeds[0]));
    }
    ensure!(failed == 0, "{failed} of {} seeds failed", results.len());
    Ok(results)
}

/// Runs one seed. Log directories are large, so they are saved only if `is_new_kind` is true for the failure kind.
fn run_plan(plan: &Plan, options: &Options, is_new_kind: impl Fn(&str) -> bool) -> Result<Value> {
    let (seed, features) = (plan.seed, feature::join(&plan.features));
    eprintln!("seed {seed}: {}+{} nodes, {features}", plan.brokers, plan.controllers);
    if !plan.skipped.is_empty() {
        let skipped = feature::join(&plan.skipped);
        eprintln!("SKIPPED {skipped}: this needs root, mount and, for power cuts, loop devices");
    }
    let _replay = ReplayHint::new(options.repeat_command(seed));
    let started = Instant::now();
    let mut run = Run::launch(plan, &crate::binary_under_test())
        .with_context(|| format!("launching: {}", options.repeat_command(seed)))?;
    let outcome = run.execute();
    interrupt::ensure_not_interrupted()?;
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
        let (logged, repeat_command) = (String::from_iter(logged), options.repeat_command(seed));
        let report = format!("FAILED {plan}{logged}{error:#}\nreproduce with: {repeat_command}\n");
        eprint!("{report}");
        match evidence::save(&mut run, &report, is_new_kind(&kind)) {
            Ok(directory) => eprintln!("evidence: {}", directory.display()),
            Err(error) => eprintln!("failed to save the evidence: {error:#}"),
        }
        result["failure"] = json!(kind);
        result["detail"] = json!(format!("{error:#}"));
    }
    Ok(result)
}

fn append_line(path: &Path, line: &Value) -> Result<()> {
    let file = std::fs::File::options().create(true).append(true).open(path);
    Ok(writeln!(file.with_context(|| path.display().to_string())?, "{line}")?)
}
