//! Compiles and runs selections of tests, and collects their results in one summary.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use super::case::{self, SHORT_RUN_VARIABLE, TestCase};
use super::suites::{self, Placement, Suite, SuiteKind};
use super::{BLACK_BOX_CRATES, embedding, scheduler};
use crate::build::{self, Variant};
use crate::features::{self, FeatureSet};
use crate::summary::Summary;
use crate::workspace::{self, Package, Workspace};
use crate::{conformance, console, peers};

/// Its dependencies would add a tenth to the time of the default run.
const BENCHMARKS: &str = "benches";

/// The settings and results of one command.
pub(crate) struct Session<'a> {
    pub(crate) workspace: &'a Workspace,
    pub(crate) summary: Summary,
    /// The crates whose tests may run.
    pub(crate) packages: Vec<&'a Package>,
    /// Only tests whose id contains this text run.
    pub(crate) filter: String,
    /// The `ottla` to test instead of the one that is built.
    pub(crate) binary: Option<PathBuf>,
    pub(crate) jobs: usize,
    /// The build that [`Self::run_tests`] uses.
    pub(crate) variant: Variant,
    pub(crate) missing_peers: MissingPeers,
    /// The peers whose tests may be skipped even in CI.
    unavailable_peers: BTreeSet<&'static str>,
}

/// What happens if a peer cannot be fetched. In both cases, its tests are reported as skipped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingPeers {
    Fail,
    Skip,
}

/// The tests of one feature set.
struct CompiledGroup {
    cases: Vec<TestCase>,
    warnings: usize,
    duration: Duration,
}

impl<'a> Session<'a> {
    pub(crate) fn new(workspace: &'a Workspace) -> Self {
        Self {
            workspace,
            summary: Summary::default(),
            packages: Vec::from_iter(&workspace.packages),
            filter: String::new(),
            binary: None,
            variant: Variant::Regular,
            jobs: scheduler::default_jobs(),
            missing_peers: MissingPeers::Fail,
            unavailable_peers: BTreeSet::new(),
        }
    }

    /// Runs these suites, and the default tests if `has_default_tests`.
    pub(crate) fn run_suites(
        &mut self,
        has_default_tests: bool,
        selected: &[&'static Suite],
    ) -> Result<()> {
        self.fetch_peers(selected.iter().flat_map(|suite| suite.peers).copied().collect())?;

        let mut packages = self.packages.clone();
        if !has_default_tests {
            packages.retain(|package| {
                selected
                    .iter()
                    .any(|suite| !suite.has_own_build() && suite.has_tests_in(&package.short_name))
            });
        }

        // A filter or a selection of crates selects tests, which the checks below are not.
        let has_all_packages = self.packages.len() == self.workspace.packages.len();
        let has_checks = self.filter.is_empty() && has_all_packages;

        if has_all_packages && !selected.iter().any(|suite| suite.has_tests_in(BENCHMARKS)) {
            packages.retain(|package| package.short_name != BENCHMARKS);
        }
        self.run_tests(&packages, |case| plan(case, has_default_tests, selected))?;

        for suite in selected {
            match suite.kind {
                SuiteKind::FrontEnd
                    if has_checks && !self.unavailable_peers.contains(console::PEER) =>
                {
                    self.summary.run_check("console --check", || console::run(true));
                }
                SuiteKind::Embedding if has_checks => embedding::run(self)?,
                SuiteKind::Randomized => self.run_optimized(suite)?,
                SuiteKind::VendoredOpenSsl(repeated) => self.run_vendored(suite, repeated)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Compiles and lints the package that the default run omits, and runs its unit tests.
    pub(crate) fn check_benchmarks(&mut self) -> Result<()> {
        self.run_tests(&[self.workspace.package(BENCHMARKS)?], |case| plan(case, true, &[]))
    }

    /// Compiles and lints the feature `simulation` of `ottla-sys`, which only embedders use.
    pub(crate) fn lint_scheduler_hooks(&mut self) -> Result<()> {
        let start = Instant::now();
        let mut command = build::linting_cargo("build");
        command.args(FeatureSet::Shipped.cargo_arguments(&[self.workspace.package("sys")?]));
        command.args(["--lib", "--features=ottla-sys/simulation"]);

        let artifacts = build::compile(self.workspace, &mut command)?;
        self.record_build("scheduler hooks", artifacts.warnings.len(), start.elapsed());
        Ok(())
    }

    pub(crate) fn fetch_peers(&mut self, names: BTreeSet<&'static str>) -> Result<()> {
        for name in names {
            eprintln!("==> peer {name}");
            let start = Instant::now();
            let Some(reason) = peers::try_fetch(self.workspace, name)? else { continue };

            self.unavailable_peers.insert(name);
            match self.missing_peers {
                MissingPeers::Skip => {
                    self.summary.add_note(format!("SKIPPED peer {name}: {reason}"))
                }
                MissingPeers::Fail => {
                    let error = anyhow!(
                        "{reason}; `cargo xtask test --skip-missing-peers` skips its tests"
                    );
                    self.summary.record_check(&format!("peer {name}"), Err(error), start.elapsed());
                }
            }
        }
        Ok(())
    }

    /// Compiles these packages, and runs what `plan` returns for each of their tests. The tests of one feature set run
    /// while the next is compiled.
    pub(crate) fn run_tests(
        &mut self,
        packages: &[&Package],
        plan: impl Fn(TestCase) -> Vec<TestCase>,
    ) -> Result<()> {
        let workspace = self.workspace;
        let binary = self.binary.clone();
        let variant = self.variant;

        std::thread::scope(|scope| {
            let (sender, compiled) = mpsc::channel();
            scope.spawn(move || {
                for (features, packages) in features::group(packages) {
                    let group =
                        compile_group(workspace, features, &packages, variant, binary.as_deref());
                    let has_failed = group.is_err();
                    if sender.send((features, group)).is_err() || has_failed {
                        return;
                    }
                }
            });

            // These need idle cores, so they wait until everything is compiled.
            let mut heavy = Vec::new();

            while let Ok(first) = compiled.recv() {
                let mut cases = Vec::new();
                for (features, group) in [first].into_iter().chain(compiled.try_iter()) {
                    let group = group?;
                    self.record_build(features.name(), group.warnings, group.duration);
                    cases.extend(group.cases.into_iter().flat_map(&plan));
                }
                heavy.extend(cases.extract_if(.., |case| suites::is_heavy(&case.id)));
                self.run_cases(cases);
            }

            self.run_cases(heavy);
            Ok(())
        })
    }

    fn run_optimized(&mut self, suite: &Suite) -> Result<()> {
        let mut cases =
            self.compile_variant(Variant::Optimized, FeatureSet::TestHooks, suite.patterns)?;
        cases.retain(|case| suites::suite_of(&case.id).is_some());

        for case in &mut cases {
            assign_to_suite(case, suite);
        }
        self.run_cases(cases);
        Ok(())
    }

    fn run_vendored(&mut self, suite: &Suite, repeated: &[&str]) -> Result<()> {
        let patterns = [suite.patterns, repeated].concat();

        // The regular build comes first, so that a filter that matches none of the tests does not compile OpenSSL.
        if self.compile_variant(Variant::Regular, FeatureSet::Shipped, &patterns)?.is_empty() {
            return Ok(());
        }

        let mut cases =
            self.compile_variant(Variant::VendoredOpenSsl, FeatureSet::Shipped, &patterns)?;
        let binary = match self.binary.clone() {
            Some(binary) => binary,
            None => build::compile_server(self.workspace, Variant::VendoredOpenSsl)?,
        };

        for case in &mut cases {
            assign_to_suite(case, suite);
            case.environment.push(("OTTLA_BIN", binary.clone().into()));
        }
        self.run_cases(cases);
        Ok(())
    }

    /// Compiles and returns the selected tests that match one of these patterns.
    fn compile_variant(
        &mut self,
        variant: Variant,
        features: FeatureSet,
        patterns: &[&str],
    ) -> Result<Vec<TestCase>> {
        let mut packages = self.packages.clone();
        packages.retain(|package| {
            patterns.iter().any(|pattern| suites::matches(&package.short_name, pattern))
        });

        eprintln!("==> build: {}", variant.name());
        let start = Instant::now();
        let artifacts = build::compile_tests(self.workspace, features, &packages, variant)?;
        self.record_build(variant.name(), artifacts.warnings.len(), start.elapsed());

        let mut cases = case::list(&artifacts.programs)?;
        cases.retain(|case| case.id.contains(&self.filter));
        cases.retain(|case| patterns.iter().any(|pattern| suites::matches(pattern, &case.id)));
        Ok(cases)
    }

    pub(super) fn record_build(&mut self, name: &str, warnings: usize, duration: Duration) {
        let result = match warnings {
            0 => Ok(()),
            _ => Err(anyhow!("{warnings} warnings; see above")),
        };
        self.summary.record_check(&format!("build and lint: {name}"), result, duration);
    }

    pub(super) fn run_cases(&mut self, mut cases: Vec<TestCase>) {
        cases.retain(|case| case.id.contains(&self.filter));
        if cases.is_empty() {
            return;
        }

        let unavailable = Vec::from_iter(self.unavailable_peers.iter().copied()).join(",");
        for case in &mut cases {
            case.environment.push(("OTTLA_PEERS", workspace::peers_dir(self.workspace).into()));
            case.environment.push(("OTTLA_UNREACHABLE", unavailable.clone().into()));
        }

        let which = if self.summary.has_tests() { "next" } else { "first" };
        eprintln!("==> the {which} {} tests, {} at a time", cases.len(), self.jobs);
        scheduler::run(&cases, self.jobs, &mut self.summary);
    }

    /// Prints the summary, in which an error that ended the run is one more failure. Fails if anything has failed.
    pub(crate) fn finish(mut self, result: Result<()>) -> Result<()> {
        if result.is_err() {
            self.summary.record_check("run", result, Duration::ZERO);
        }
        println!("\n{}", self.summary.render());

        let durations = self.summary.render_slowest(usize::MAX);
        std::fs::write(self.workspace.target.join("test-durations.txt"), durations)?;
        self.summary.ensure_no_failures()
    }
}

fn compile_group(
    workspace: &Workspace,
    features: FeatureSet,
    packages: &[&Package],
    variant: Variant,
    binary: Option<&Path>,
) -> Result<CompiledGroup> {
    eprintln!("==> build and lint: {}", features.name());
    let start = Instant::now();
    let artifacts = build::compile_tests(workspace, features, packages, variant)?;
    let mut cases = case::list(&artifacts.programs)?;

    let ids = Vec::from_iter(cases.iter().map(|case| case.id.as_str()));
    let stale = Vec::from_iter(
        packages.iter().flat_map(|package| suites::stale_patterns(&package.short_name, &ids)),
    );
    ensure!(stale.is_empty(), "no test matches {stale:?}; update xtask/src/test/suites/table.rs");

    if packages.iter().any(|package| BLACK_BOX_CRATES.contains(&package.short_name.as_str())) {
        let binary = match binary {
            Some(binary) => binary.to_owned(),
            None => build::compile_server(workspace, variant)?,
        };
        for case in cases.iter_mut().filter(|case| case.is_black_box()) {
            case.environment.push(("OTTLA_BIN", binary.clone().into()));
        }
    }

    Ok(CompiledGroup { cases, warnings: artifacts.warnings.len(), duration: start.elapsed() })
}

/// Returns the runs of one test: none, one, or two if its suite repeats it.
fn plan(mut case: TestCase, has_default_tests: bool, selected: &[&'static Suite]) -> Vec<TestCase> {
    let suite = match suites::place(&case.id, has_default_tests, selected) {
        Placement::Suite(suite) => suite,
        Placement::Omitted => return Vec::new(),
        Placement::FewerCases => {
            case.environment.push((SHORT_RUN_VARIABLE, "1".into()));
            return vec![case];
        }
        Placement::Default => {
            case.environment.push(("OTTLA_ALLOWED_PEERS", "".into()));
            return vec![case];
        }
    };

    assign_to_suite(&mut case, suite);
    match suite.kind {
        _ if suite.has_own_build() => Vec::new(),
        SuiteKind::RepeatedOnCluster(pattern) if suites::matches(pattern, &case.id) => {
            let mut repeated = case.clone();
            repeated.id += " (cluster)";
            repeated.environment.push((conformance::TARGET_VARIABLE, "cluster".into()));
            vec![case, repeated]
        }
        _ => vec![case],
    }
}

fn assign_to_suite(case: &mut TestCase, suite: &Suite) {
    case.step = format!("suite {}", suite.name);
    case.environment.push(("OTTLA_ALLOWED_PEERS", suite.peers.join(",").into()));
}
