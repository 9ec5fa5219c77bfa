//! Keeps test-only Cargo features out of the binary under test.
//!
//! Cargo unifies features over all packages of one invocation. So the packages are compiled in groups, one for each
//! [`FeatureSet`].

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::process;
use crate::workspace::{Package, Workspace};

/// The package that gives any selection the features of the server.
const ANCHOR: &str = "xtask-features";

/// The crates whose tests need a feature of `test-hooks` in the manifest of [`ANCHOR`].
const USING_TEST_HOOKS: [&str; 5] = ["log", "replica", "tier", "partitions", "coordinator-service"];

/// The features with which a package's tests are compiled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FeatureSet {
    /// Exactly those of `cargo build`.
    Shipped,
    /// Also the simulated disk and standalone partitions.
    TestHooks,
    /// Also those that criterion enables in third-party crates.
    Benchmarks,
}

impl FeatureSet {
    fn of(package: &Package) -> Self {
        match package.short_name.as_str() {
            "benches" => Self::Benchmarks,
            name if USING_TEST_HOOKS.contains(&name) => Self::TestHooks,
            _ => Self::Shipped,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Shipped => "shipped features",
            Self::TestHooks => "test hooks",
            Self::Benchmarks => "benchmarks",
        }
    }

    /// The arguments that select these packages with this feature set.
    pub(crate) fn cargo_arguments(self, packages: &[&Package]) -> Vec<String> {
        let mut arguments = vec![format!("--package={ANCHOR}")];
        if self != Self::Shipped {
            arguments.push(format!("--features={ANCHOR}/test-hooks"));
        }
        arguments.extend(packages.iter().map(|package| format!("--package={}", package.name)));
        arguments
    }
}

/// Groups packages by their feature set, and omits empty groups.
pub(crate) fn group<'a>(packages: &[&'a Package]) -> Vec<(FeatureSet, Vec<&'a Package>)> {
    let mut groups = Vec::new();
    for features in [FeatureSet::Shipped, FeatureSet::TestHooks, FeatureSet::Benchmarks] {
        let mut members = packages.to_vec();
        members.retain(|package| package.name != ANCHOR && FeatureSet::of(package) == features);
        if !members.is_empty() {
            groups.push((features, members));
        }
    }
    groups
}

/// Checks that [`ANCHOR`] has the features of the server, and that no package of a group adds one. Features only
/// accumulate, so any selection within a group then has the same features.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let mut server = resolve(workspace, "no-dev", &["--package=ottla-server".to_owned()])?;
    server.retain(|line| !line.starts_with("ottla-server "));
    let anchor = resolve(workspace, "no-dev", &FeatureSet::Shipped.cargo_arguments(&[]))?;
    ensure_unchanged(&server, &anchor, "give xtask/features/Cargo.toml the server's dependencies")?;

    for (features, packages) in group(&Vec::from_iter(&workspace.packages)) {
        if features == FeatureSet::Benchmarks {
            continue;
        }
        let alone = resolve(workspace, "no-dev", &features.cargo_arguments(&[]))?;
        let with_tests =
            resolve(workspace, "normal,build,dev", &features.cargo_arguments(&packages))?;
        let advice = "add a test-only feature to `test-hooks` in xtask/features/Cargo.toml, and its users to \
                      USING_TEST_HOOKS in xtask/src/features.rs";
        ensure_unchanged(&alone, &with_tests, advice)?;
    }
    Ok(())
}

/// Returns one line for each crate of a selection, with its name, version and features.
pub(crate) fn resolve(
    workspace: &Workspace,
    edges: &str,
    selection: &[String],
) -> Result<BTreeSet<String>> {
    let tree = ["tree", "--color=never", "--prefix=none", "--format={p} [{f}]", "--edges", edges];
    let text = process::capture_stdout(process::cargo(&workspace.root, &tree).args(selection))?;
    Ok(text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

fn ensure_unchanged(
    expected: &BTreeSet<String>,
    actual: &BTreeSet<String>,
    advice: &str,
) -> Result<()> {
    let changed: Vec<&str> = expected.difference(actual).map(String::as_str).collect();
    ensure!(
        changed.is_empty(),
        "the tests would not compile these crates with exactly these features:\n  {}\n{advice}",
        changed.join("\n  ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_test_feature_in_the_shipped_group() -> Result<()> {
        let workspace = crate::workspace::load()?;
        let resolved = |packages: &[&Package]| {
            resolve(&workspace, "normal,build,dev", &FeatureSet::Shipped.cargo_arguments(packages))
        };

        let with_hooks = resolved(&[workspace.package("replica")?])?;
        let error = ensure_unchanged(&resolved(&[])?, &with_hooks, "").unwrap_err();

        assert!(error.to_string().contains("ottla-log"), "{error}");
        Ok(())
    }
}
