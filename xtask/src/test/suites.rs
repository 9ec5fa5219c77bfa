//! The named suites, and which tests a selection runs.
//!
//! A pattern is a test's id or one of its modules, such as `server node::doctor`. A test belongs to the suite with the
//! longest matching pattern. The default run has the tests that belong to no suite, the smoke tests, and a short
//! run of suite `simulations`.

mod table;

pub(crate) use table::SUITES;
use table::{APPLICATIONS, HEAVY_TESTS, IN_PROCESS_TESTS, REPLAYED_SEEDS, SMOKE_TESTS};

/// A group of tests that the default run leaves out.
pub(crate) struct Suite {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) patterns: &'static [&'static str],
    /// The only peers that its tests may use.
    pub(crate) peers: &'static [&'static str],
    /// Path prefixes of the code that it covers. CI prefers a suite if one of them or one of its tests has changed.
    pub(crate) paths: &'static [&'static str],
    /// Its approximate duration on two cores after the default run, without downloads.
    pub(crate) seconds: u64,
    pub(crate) kind: SuiteKind,
}

/// What a suite does besides running its tests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SuiteKind {
    Plain,
    /// Runs its tests in an optimized build. The default run has them too, with fewer random cases.
    Randomized,
    /// Repeats the tests of this pattern with three replicas of every partition.
    RepeatedOnCluster(&'static str),
    /// Lints, type-checks and builds the console's front end.
    FrontEnd,
    /// Runs the doc tests, and compiles the crates as other programs would.
    Embedding,
    /// Runs its tests on a binary with the vendored OpenSSL, and repeats the tests of these patterns with it.
    VendoredOpenSsl(&'static [&'static str]),
}

/// How a selection runs a test.
pub(super) enum Placement {
    Default,
    FewerCases,
    Suite(&'static Suite),
    Omitted,
}

impl Suite {
    pub(super) fn has_own_build(&self) -> bool {
        matches!(self.kind, SuiteKind::Randomized | SuiteKind::VendoredOpenSsl(_))
    }

    /// Whether one of its patterns is in this crate.
    pub(super) fn has_tests_in(&self, package: &str) -> bool {
        self.patterns.iter().any(|pattern| matches(package, pattern))
    }

    /// Whether a file, relative to the repository, holds its tests or code that it covers.
    pub(crate) fn covers(&self, file: &str) -> bool {
        let holds_tests = |pattern: &&str| {
            let (package, path) = pattern.split_once(' ').unwrap_or((pattern, ""));
            let module = path.split("::").next().unwrap_or_default();
            let Some(rest) = file.strip_prefix(&format!("crates/{package}/tests/")) else {
                return false;
            };
            module.is_empty()
                || rest.trim_start_matches("it/").split(['/', '.']).next() == Some(module)
        };
        self.paths.iter().any(|path| file.starts_with(path))
            || self.patterns.iter().any(holds_tests)
    }
}

pub(super) fn place(id: &str, has_default_tests: bool, selected: &[&'static Suite]) -> Placement {
    match suite_of(id) {
        Some(suite) if has_default_tests && suite.kind == SuiteKind::Randomized => {
            if REPLAYED_SEEDS.contains(&id) { Placement::Omitted } else { Placement::FewerCases }
        }
        Some(suite) if selected.iter().any(|other| other.name == suite.name) => {
            Placement::Suite(suite)
        }
        _ if !has_default_tests || is_application(id) => Placement::Omitted,
        Some(_) if !smoke_patterns().any(|pattern| matches(pattern, id)) => Placement::Omitted,
        _ => Placement::Default,
    }
}

pub(crate) fn suite_of(id: &str) -> Option<&'static Suite> {
    if IN_PROCESS_TESTS.iter().any(|pattern| matches(pattern, id)) {
        return None;
    }
    let patterns =
        SUITES.iter().flat_map(|suite| suite.patterns.iter().map(move |pattern| (*pattern, suite)));
    let longest = patterns
        .filter(|(pattern, _)| matches(pattern, id))
        .max_by_key(|(pattern, _)| pattern.len());
    longest.map(|(_, suite)| suite)
}

/// Whether this is the test of an application, which only `cargo xtask conformance` runs.
pub(crate) fn is_application(id: &str) -> bool {
    crate::peers::application_names().any(|name| matches(&application_pattern(name), id))
}

pub(super) fn is_heavy(id: &str) -> bool {
    HEAVY_TESTS.iter().any(|pattern| matches(pattern, id))
}

pub(crate) fn application_pattern(peer: &str) -> String {
    format!("{APPLICATIONS}::{peer}")
}

pub(crate) fn matches(pattern: &str, id: &str) -> bool {
    id.strip_prefix(pattern).is_some_and(|rest| rest.is_empty() || rest.starts_with([':', ' ']))
}

fn smoke_patterns() -> impl Iterator<Item = &'static str> {
    SMOKE_TESTS.iter().flat_map(|(_, patterns)| patterns.iter().copied())
}

/// Returns the patterns in this crate that match none of its tests, as happens when a test is renamed.
pub(super) fn stale_patterns(package: &str, ids: &[&str]) -> Vec<&'static str> {
    let mut patterns = Vec::from_iter(smoke_patterns());
    patterns.extend(IN_PROCESS_TESTS);
    patterns.extend(HEAVY_TESTS);
    patterns.extend(REPLAYED_SEEDS);
    for suite in SUITES {
        patterns.extend(suite.patterns);
        match suite.kind {
            SuiteKind::RepeatedOnCluster(pattern) => patterns.push(pattern),
            SuiteKind::VendoredOpenSsl(repeated) => patterns.extend(repeated),
            _ => {}
        }
    }

    patterns
        .retain(|pattern| matches(package, pattern) && !ids.iter().any(|id| matches(pattern, id)));
    patterns
}

/// One line for each suite, with its command.
pub(crate) fn format_commands(suites: &[&Suite]) -> String {
    let line = |suite: &&Suite| {
        let minutes = suite.seconds.div_ceil(60);
        format!(
            "  cargo xtask test --suite {:<13}{minutes:>2} min  {}\n",
            suite.name, suite.description
        )
    };
    suites.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(id: &str, has_default_tests: bool, selected: &[&'static Suite]) -> &'static str {
        match place(id, has_default_tests, selected) {
            Placement::Default => "default",
            Placement::FewerCases => "fewer cases",
            Placement::Suite(suite) => suite.name,
            Placement::Omitted => "omitted",
        }
    }

    #[test]
    fn all_suites_and_the_default_run_omit_only_applications() {
        let all = Vec::from_iter(SUITES);
        for (id, by_default, with_all) in [
            ("types uuid::tests::a", "default", "default"),
            ("sim seeds::a", "fewer cases", "fewer cases"),
            ("server node::doctor::a", "omitted", "nodes"),
            ("server node::http::metrics_and_health_are_served", "default", "nodes"),
            ("server faults::combined::checker::tests::a", "default", "default"),
            ("conformance upgrade::rolling::a", "omitted", "upgrade"),
            ("conformance upgrade::migration::a", "omitted", "migration"),
            ("conformance applications::pipeline::a", "default", "default"),
            ("conformance applications::flink::a", "omitted", "omitted"),
        ] {
            assert_eq!(placement(id, true, &[]), by_default, "{id}");
            assert_eq!(placement(id, true, &all), with_all, "{id}");
            assert_eq!(placement(id, false, &[]), "omitted", "{id}");
        }
    }

    #[test]
    fn pattern_matches_only_whole_segments() {
        assert!(matches("log crash", "log crash::a") && matches("log", "log crash::a"));
        assert!(!matches("log crash", "log crash_regressions::a") && !matches("tier", "tiering a"));
    }

    #[test]
    fn pattern_without_tests_is_stale() {
        assert_eq!(stale_patterns("xtask", &["xtask renamed"]), ["xtask packages"]);
        assert!(stale_patterns("xtask", &["xtask packages"]).is_empty());
    }

    #[test]
    fn every_feature_in_the_readme_has_smoke_tests() {
        let readme = include_str!("../../../README.md");
        let section = readme.split("\n## ").find(|text| text.starts_with("Features")).unwrap();
        let rows = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());

        let features = SMOKE_TESTS.iter().map(|(feature, _)| *feature);
        assert_eq!(Vec::from_iter(rows.skip(1)), Vec::from_iter(features));
    }

    #[test]
    fn every_suite_is_documented_and_names_existing_paths_and_peers() {
        let page = include_str!("../../../docs/internals/testing.md");
        let files = crate::source::list_files(&crate::workspace::root(), "").unwrap();

        for suite in SUITES {
            assert!(page.contains(&format!("| `{}` |", suite.name)), "{}", suite.name);
            for path in suite.paths {
                assert!(
                    files.iter().any(|file| file.to_string_lossy().starts_with(path)),
                    "{path}"
                );
            }
            for peer in suite.peers {
                crate::peers::find(peer).unwrap();
            }
        }
    }
}
