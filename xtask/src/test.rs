//! `cargo xtask test`: the checks and tests that need only a Rust and a C toolchain, and the larger suites on request.

mod case;
mod embedding;
mod scheduler;
mod session;
pub(crate) mod suites;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::builder::{PossibleValue, PossibleValuesParser};

pub(crate) use self::case::TestCase;
pub(crate) use self::session::{MissingPeers, Session};
use self::suites::{SUITES, Suite, SuiteKind};
use crate::summary::Summary;
use crate::workspace::{self, Package, Workspace};
use crate::{codegen, dag, features, git, process, tidy};

/// The crates whose integration tests run the `ottla` binary.
const BLACK_BOX_CRATES: [&str; 2] = ["server", "conformance"];

/// Selects the tests.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Run only the tests whose name contains this text.
    filter: Option<String>,
    /// Run this suite instead of the default tests; may be repeated.
    #[arg(long, short, value_name = "NAME", value_delimiter = ',', value_parser = suite_names())]
    suite: Vec<String>,
    /// Run the default tests and all suites.
    #[arg(long, conflicts_with = "suite")]
    all: bool,
    /// Compile and test only this crate, such as `log`; may be repeated.
    #[arg(long, short, value_name = "CRATE")]
    package: Vec<String>,
    /// Compile and test only the crates with files that differ from this revision.
    #[arg(long, value_name = "REV", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// Test this `ottla`, such as target/dist/ottla, instead of a development build.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Number of tests that run at the same time [default: two per core].
    #[arg(long, short, value_name = "N")]
    jobs: Option<NonZeroUsize>,
    /// Skip the tests whose third-party programs cannot be fetched, instead of failing.
    #[arg(long)]
    skip_missing_peers: bool,
    /// With --all, skip the suites that need a JVM.
    #[arg(long, conflicts_with = "suite")]
    no_conformance: bool,
    /// With --all, skip suite `embedding`.
    #[arg(long, conflicts_with = "suite")]
    no_embed: bool,
}

fn suite_names() -> PossibleValuesParser {
    let value = |suite: &Suite| PossibleValue::new(suite.name).help(suite.description);
    PossibleValuesParser::new(SUITES.iter().map(value))
}

impl Arguments {
    fn selects_crates(&self) -> bool {
        !self.package.is_empty() || self.changed.is_some()
    }

    fn selects(&self, suite: &Suite) -> bool {
        if !self.all {
            return self.suite.iter().any(|name| name == suite.name);
        }
        let is_excluded = (self.no_conformance && suite.peers.contains(&"java"))
            || (self.no_embed && suite.kind == SuiteKind::Embedding);
        !is_excluded
    }
}

/// Runs the selected checks and tests, and prints the summary.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let mut session = configure_session(&workspace, arguments)?;

    let mut relevant = Vec::from_iter(SUITES);
    if arguments.selects_crates() {
        relevant.retain(|suite| {
            session.packages.iter().any(|package| suite.has_tests_in(&package.short_name))
        });
    }
    let (selected, others): (Vec<_>, Vec<_>) =
        relevant.into_iter().partition(|suite| arguments.selects(suite));

    for name in &arguments.suite {
        ensure!(
            selected.iter().any(|suite| suite.name == name),
            "suite {name} has no tests in the selected crates; omit --package and --changed"
        );
    }

    let has_default_tests = arguments.suite.is_empty();
    let has_static_checks = has_default_tests && arguments.filter.is_none();
    let packages = session.packages.clone();

    // The static checks use only one core, so they run beside the build.
    let mut static_checks = Summary::default();
    let result = std::thread::scope(|scope| {
        if has_static_checks {
            scope.spawn(|| run_static_checks(&workspace, &packages, arguments, &mut static_checks));
        }
        session.run_suites(has_default_tests, &selected)
    });
    session.summary.prepend_checks(static_checks);

    let result = result.and_then(|()| {
        let must_match = arguments.filter.is_some() || !arguments.package.is_empty();
        ensure!(
            session.summary.has_tests() || !must_match,
            "no test matches the selection; the tests of a suite need --suite NAME or --all"
        );
        Ok(())
    });

    if has_default_tests && !others.is_empty() {
        let commands = suites::format_commands(&others);
        let heading =
            "larger suites, with their times on two cores; `cargo xtask test --all` runs them all";
        session.summary.add_note(format!("{heading}:\n{commands}"));
    }
    session.finish(result)
}

fn configure_session<'a>(workspace: &'a Workspace, arguments: &Arguments) -> Result<Session<'a>> {
    let mut session = Session::new(workspace);
    session.filter = arguments.filter.clone().unwrap_or_default();

    if arguments.selects_crates() {
        let changed = arguments.changed.as_deref().map(git::changed_files).transpose()?;
        session.packages =
            select_crates(workspace, &arguments.package, &changed.unwrap_or_default())?;
        if session.packages.is_empty() {
            eprintln!("no crate has changed");
        }
    }
    if let Some(binary) = &arguments.binary {
        let path =
            binary.canonicalize().with_context(|| format!("--binary {}", binary.display()))?;
        session.binary = Some(path);
    }
    if let Some(jobs) = arguments.jobs {
        session.jobs = jobs.get();
    }
    if arguments.skip_missing_peers {
        session.missing_peers = MissingPeers::Skip;
    }
    Ok(session)
}

/// Returns the crates that are listed in `names` or contain a changed file.
fn select_crates<'a>(
    workspace: &'a Workspace,
    names: &[String],
    changed: &[String],
) -> Result<Vec<&'a Package>> {
    let mut selected =
        names.iter().map(|name| workspace.package(name)).collect::<Result<Vec<_>>>()?;
    selected
        .extend(changed.iter().filter_map(|file| workspace.package_of(&workspace.root.join(file))));

    selected.sort_by_key(|package| &package.short_name);
    selected.dedup_by_key(|package| &package.short_name);
    Ok(selected)
}

fn run_static_checks(
    workspace: &Workspace,
    packages: &[&Package],
    arguments: &Arguments,
    summary: &mut Summary,
) {
    if !packages.is_empty() {
        let mut fmt = process::cargo(&workspace.root, &["fmt", "--check"]);
        fmt.args(packages.iter().map(|package| format!("--package={}", package.name)));
        summary.run_check("fmt", || {
            ensure!(fmt.status()?.success(), "run `cargo fmt --all`");
            Ok(())
        });
    }

    // These read the whole repository, which takes too long after each edit of one crate.
    if arguments.package.is_empty() {
        summary.run_check("codegen --check", || codegen::run(true));
        summary.run_check("dag", || dag::check_all(&workspace.packages));
        summary.run_check("features", || features::check(workspace));
        summary.run_check("tidy", tidy::run);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_files_and_names_select_their_crates() -> Result<()> {
        let workspace = workspace::load()?;
        let changed = [
            "crates/sim-os/src/lib.rs",
            "crates/log/README.md",
            "docs/reference/cli.md",
            "xtask/launcher/Cargo.toml",
        ];

        let selected =
            select_crates(&workspace, &["ottla-log".to_owned()], &changed.map(String::from))?;

        let names = Vec::from_iter(selected.iter().map(|package| &package.short_name));
        assert_eq!(names, ["log", "sim-os", "xtask-launcher"]);
        assert!(select_crates(&workspace, &["lgo".to_owned()], &[]).is_err());
        Ok(())
    }
}
