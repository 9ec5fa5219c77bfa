//! `cargo xtask ci`: the suites that CI runs after `cargo xtask test`.
//!
//! The required suites always run. The others follow: first those whose paths have changed, then the rest. Within both
//! groups, the order rotates with the commit. They start only if they fit in the time budget, at the speed that the
//! machine has shown so far.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::test::suites::{self, SUITES, Suite};
use crate::test::{MissingPeers, Session};
use crate::{git, workspace};

const REQUIRED_SUITES: [&str; 4] = ["nodes", "faults", "java", "front-end"];

/// Without a base revision, the commits of this period before `HEAD` count as changes.
const RECENT_SECONDS: u64 = 12 * 3600;

/// Options of `cargo xtask ci`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Start no optional suite that would end later than this.
    #[arg(long, value_name = "SECONDS", default_value_t = 1500)]
    budget: u64,
    /// The revision that was last tested [default: the last commit that is 12 hours older than HEAD].
    #[arg(long, value_name = "REV", env = "OTTLA_CI_BASE")]
    base: Option<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let mut session = Session::new(&workspace);
    let result = run_within_budget(&mut session, arguments);
    session.finish(result)
}

fn run_within_budget(session: &mut Session<'_>, arguments: &Arguments) -> Result<()> {
    let start = Instant::now();
    let changed = changed_files(arguments.base.as_deref())?;
    let rotation = usize::from_str_radix(&git::output(&["rev-parse", "HEAD"])?[..7], 16)?;

    session.check_benchmarks()?;
    session.lint_scheduler_hooks()?;

    let required = SUITES.iter().filter(|suite| REQUIRED_SUITES.contains(&suite.name));
    let mut durations = SuiteDurations::default();
    durations.measure(session, &Vec::from_iter(required))?;

    let mut deferred = Vec::new();
    for (position, suite) in optional_suites(&changed, rotation).into_iter().enumerate() {
        let is_affected = is_affected(suite, &changed);
        if !may_start(durations.predict(suite), position, start.elapsed(), arguments.budget) {
            deferred.push(suite);
            continue;
        }

        eprintln!(
            "==> suite {} ({})",
            suite.name,
            if is_affected { "changed" } else { "in rotation" }
        );
        session.missing_peers = if is_affected { MissingPeers::Fail } else { MissingPeers::Skip };
        durations.measure(session, &[suite])?;
    }

    let (affected, others): (Vec<_>, Vec<_>) =
        deferred.into_iter().partition(|suite| is_affected(suite, &changed));
    for (suites, heading) in [
        (affected, "NOT RUN within the budget, although their paths have changed"),
        (others, "not run within the budget"),
    ] {
        if !suites.is_empty() {
            session.summary.add_note(format!("{heading}:\n{}", suites::format_commands(&suites)));
        }
    }
    Ok(())
}

/// In a clone whose history does not reach the base, all files count as changed.
fn changed_files(base: Option<&str>) -> Result<Vec<String>> {
    let base = match base {
        Some(base) => base.to_owned(),
        None => last_old_commit()?,
    };

    let commit = format!("{base}^{{commit}}");
    if git::output(&["rev-parse", "--verify", "--quiet", &commit]).is_err() {
        eprintln!("the base revision is not in this clone, so all files count as changed");
        return Ok(git::output(&["ls-files"])?.lines().map(str::to_owned).collect());
    }
    git::changed_files(&base)
}

/// Returns the last commit that is [`RECENT_SECONDS`] older than `HEAD`, or an empty string.
fn last_old_commit() -> Result<String> {
    let committed = git::output(&["show", "--no-patch", "--no-show-signature", "--format=%ct"])?;
    let committed: u64 = committed.parse().context("failed to read the time of HEAD")?;
    let before = format!("--min-age={}", committed.saturating_sub(RECENT_SECONDS));
    git::output(&["rev-list", "--first-parent", "--max-count=1", &before, "HEAD"])
}

fn optional_suites(changed: &[String], rotation: usize) -> Vec<&'static Suite> {
    let mut suites =
        Vec::from_iter(SUITES.iter().filter(|suite| !REQUIRED_SUITES.contains(&suite.name)));
    let first = rotation % suites.len();
    suites.rotate_left(first);
    suites.sort_by_key(|suite| !is_affected(suite, changed));
    suites
}

fn is_affected(suite: &Suite, changed: &[String]) -> bool {
    changed.iter().any(|file| suite.covers(file))
}

/// The total time of the suites that have run, in seconds.
#[derive(Default)]
struct SuiteDurations {
    usual: u64,
    actual: u64,
}

impl SuiteDurations {
    /// Runs the suites, and adds their time.
    fn measure(&mut self, session: &mut Session<'_>, suites: &[&'static Suite]) -> Result<()> {
        let start = Instant::now();
        session.run_suites(false, suites)?;

        self.usual += suites.iter().map(|suite| suite.seconds).sum::<u64>();
        self.actual += start.elapsed().as_secs();
        Ok(())
    }

    /// The seconds that a suite will take on this machine. That is never less than usual, because a faster machine
    /// does not shorten timeouts.
    fn predict(&self, suite: &Suite) -> u64 {
        let scaled = (suite.seconds * self.actual).checked_div(self.usual);
        scaled.unwrap_or_default().max(suite.seconds)
    }
}

/// A suite needs a fifth more than its predicted time, for downloads and variance. The first gets no such margin, or
/// the longest ones would rarely run.
fn may_start(seconds: u64, position: usize, elapsed: Duration, budget_seconds: u64) -> bool {
    let margin = if position == 0 { 0 } else { seconds / 5 };
    elapsed.as_secs() + seconds + margin <= budget_seconds
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn changed_suite_comes_first_in_any_rotation() {
        for (file, expected) in [
            ("packaging/helm/Chart.yaml", "packages"),
            ("crates/objects/src/lib.rs", "tiering"),
            ("crates/conformance/tests/it/kcat.rs", "clients"),
        ] {
            for rotation in 0..SUITES.len() {
                assert_eq!(optional_suites(&[file.to_owned()], rotation)[0].name, expected);
            }
        }
    }

    #[test]
    fn every_suite_is_required_or_first_in_some_rotation() {
        let first = (0..SUITES.len()).map(|rotation| optional_suites(&[], rotation)[0].name);
        let reached: BTreeSet<_> = first.chain(REQUIRED_SUITES).collect();
        assert_eq!(reached, SUITES.iter().map(|suite| suite.name).collect());
    }

    #[test]
    fn only_the_first_suite_needs_no_margin() {
        assert!(may_start(100, 1, Duration::from_secs(880), 1000));
        assert!(!may_start(100, 1, Duration::from_secs(881), 1000));
        assert!(may_start(100, 0, Duration::from_secs(900), 1000));
        assert!(!may_start(100, 0, Duration::from_secs(901), 1000));
    }

    #[test]
    fn prediction_grows_on_a_slow_machine_and_never_shrinks() {
        let suite = Suite { seconds: 100, ..SUITES[0] };
        let predict = |usual, actual| SuiteDurations { usual, actual }.predict(&suite);

        assert_eq!(predict(800, 1200), 150);
        assert_eq!(predict(800, 400), 100);
        assert_eq!(predict(0, 0), 100);
    }
}
