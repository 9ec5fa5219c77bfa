//! `cargo xtask conformance` and `cargo xtask fuzz`: runs of configurable length with third-party clients and malformed
//! input.

use anyhow::{Result, ensure};

use crate::build::Variant;
use crate::test::suites::{self, SUITES};
use crate::test::{MissingPeers, Session, TestCase};
use crate::{peers, workspace};

/// Options of `cargo xtask conformance`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Run only this peer's tests: `java`, `kcat`, a language from the client matrix, or an application.
    #[arg(long)]
    peer: Option<String>,
    /// Run only test modules whose name contains this, for example `groups`. `applications` fetches and runs
    /// Azurite, Debezium, Flink, Quix Streams, SeaweedFS, Spark and Spring, which are otherwise left out.
    #[arg(long)]
    only: Option<String>,
    /// Run the tests against Apache Kafka instead, to validate the tests themselves.
    #[arg(long)]
    against_kafka: bool,
    /// Run the tests against three nodes with three replicas of every partition.
    #[arg(long)]
    cluster: bool,
    /// Number of times that the crash test kills the node.
    #[arg(long)]
    kills: Option<u32>,
    /// How long the test of tiered storage stops its object store, in seconds.
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=720))]
    outage: Option<u32>,
}

/// Options of `cargo xtask fuzz`.
#[derive(clap::Args)]
pub(crate) struct FuzzArguments {
    /// Number of frames to send to a real node over a socket.
    #[arg(long, default_value_t = 100_000)]
    frames: u32,
    /// Number of mutated inputs per decoder.
    #[arg(long, default_value_t = 1_000_000)]
    cases: u32,
    /// Seed for the frames and inputs.
    #[arg(long)]
    seed: Option<u64>,
}

/// The environment variable that selects the broker under test.
pub(crate) const TARGET_VARIABLE: &str = "OTTLA_CONFORMANCE_TARGET";

type Environment = Vec<(&'static str, String)>;

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let applications = selected_applications(arguments);
    if !applications.is_empty() {
        return run_applications(arguments, &applications);
    }

    let workspace = workspace::load()?;
    if let Some(name) = &arguments.peer {
        peers::require(&workspace, name)?;
    }

    let mut session = Session::new(&workspace);
    if !peers::is_ci() {
        session.missing_peers = MissingPeers::Skip;
    }
    let suites = SUITES.iter().filter(|suite| {
        suite.patterns.iter().any(|pattern| {
            suites::matches("conformance", pattern) && is_selected(arguments, pattern)
        })
    });
    session.fetch_peers(suites.flat_map(|suite| suite.peers).copied().collect())?;

    run_selected(session, &["conformance"], &environment(arguments), |case| {
        !suites::is_application(&case.id) && is_selected(arguments, selectable_module(case))
    })
}

/// The name that `--only` and `--peer` match: the top module, except that the migration's modules stand alone.
fn selectable_module(case: &TestCase) -> &str {
    if case.id.starts_with("conformance upgrade::migration") {
        case.module()
    } else {
        case.top_module()
    }
}

/// Returns the peers of the applications that `--only applications` or `--peer` asks for.
fn selected_applications(arguments: &Arguments) -> Vec<&'static str> {
    let (peer, only) = (arguments.peer.as_deref(), arguments.only.as_deref());
    let is_requested = |name: &&str| {
        // A fragment such as `--only s` must not start large downloads.
        let is_named = |only: &str| only == *name || only.starts_with("applications");
        peer.map_or_else(|| only.is_some_and(is_named), |peer| peer == *name)
            && only.is_none_or(|only| suites::application_pattern(name).contains(only))
    };
    peers::application_names().filter(is_requested).collect()
}

/// Fetches the applications and tests them one at a time, because each of them needs the whole machine.
fn run_applications(arguments: &Arguments, names: &[&str]) -> Result<()> {
    let workspace = workspace::load()?;
    let broker = arguments.against_kafka.then_some(&"java");
    names.iter().chain(broker).try_for_each(|name| peers::require(&workspace, name))?;

    let mut session = Session::new(&workspace);
    session.jobs = 1;
    run_selected(session, &["conformance"], &environment(arguments), |case| {
        names.iter().any(|name| suites::matches(&suites::application_pattern(name), &case.id))
    })
}

/// Fuzzes a node over a socket, and every decoder directly.
pub(crate) fn fuzz(arguments: &FuzzArguments) -> Result<()> {
    let mut environment: Environment = vec![
        ("OTTLA_FRAMES", arguments.frames.to_string()),
        ("OTTLA_CASES", arguments.cases.to_string()),
    ];
    if let Some(seed) = arguments.seed {
        environment.push(("OTTLA_SEED", seed.to_string()));
    }

    let workspace = workspace::load()?;
    let crates = ["conformance", "protocol", "record", "log", "metadata", "group", "txn", "share"];
    let mut session = Session::new(&workspace);
    session.variant = Variant::Optimized;
    run_selected(session, &crates, &environment, |case| {
        // The other generated tests interpret `OTTLA_CASES` differently.
        let is_decoder_test =
            case.top_module().ends_with(" generated") && case.id.contains("corrupt");
        let is_node_test = case.top_module() == "conformance hostile";
        (is_decoder_test && arguments.cases > 0) || (is_node_test && arguments.frames > 0)
    })
}

fn environment(arguments: &Arguments) -> Environment {
    let mut environment = Environment::new();
    match (arguments.against_kafka, arguments.cluster) {
        (true, true) => environment.push((TARGET_VARIABLE, "kafka-cluster".to_string())),
        (true, false) => environment.push((TARGET_VARIABLE, "kafka".to_string())),
        (false, true) => environment.push((TARGET_VARIABLE, "cluster".to_string())),
        (false, false) => {}
    }
    if let Some(kills) = arguments.kills {
        environment.push(("OTTLA_KILLS", kills.to_string()));
    }
    environment
        .extend(arguments.outage.map(|seconds| ("OTTLA_OUTAGE_SECONDS", seconds.to_string())));
    environment
}

fn is_selected(arguments: &Arguments, program: &str) -> bool {
    let matches_peer = match arguments.peer.as_deref() {
        Some("kcat") => program.ends_with(" kcat"),
        Some("prometheus") => program.ends_with(" dashboards"),
        Some("identity") => program.ends_with(" oauth_tokens"),
        Some("python" | "python-old" | "node" | "go" | "kafka-clients") => {
            program.ends_with(" client_matrix") || program.ends_with(" authentication")
        }
        Some("sr-python" | "sr-java" | "sr-go") => program.ends_with(" schema_registry"),
        Some("java") => {
            let others =
                [" kcat", " client_matrix", " authentication", " dashboards", " schema_registry"];
            others.iter().all(|other| !program.ends_with(other))
        }
        _ => true,
    };
    matches_peer && arguments.only.as_ref().is_none_or(|only| program.contains(only.as_str()))
}

fn run_selected(
    mut session: Session<'_>,
    crates: &[&str],
    environment: &Environment,
    is_chosen: impl Fn(&TestCase) -> bool,
) -> Result<()> {
    let packages = crates.iter().map(|name| session.workspace.package(name));
    let packages = packages.collect::<Result<Vec<_>>>()?;

    let result = session.run_tests(&packages, |mut case| {
        if !is_chosen(&case) {
            return Vec::new();
        }
        case.step = case.top_module().to_owned();
        case.environment.extend(environment.iter().map(|(name, value)| (*name, value.into())));
        vec![case]
    });

    let result = result.and_then(|()| {
        ensure!(session.summary.has_tests(), "no test matches the selection");
        Ok(())
    });
    session.finish(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(peer: Option<&str>) -> Arguments {
        Arguments {
            peer: peer.map(String::from),
            only: None,
            against_kafka: true,
            cluster: false,
            kills: Some(200),
            outage: None,
        }
    }

    #[test]
    fn peer_selects_its_test_programs() {
        assert!(is_selected(&arguments(Some("kcat")), "conformance kcat"));
        assert!(!is_selected(&arguments(Some("kcat")), "conformance groups"));
        assert!(!is_selected(&arguments(Some("java")), "conformance kcat"));
    }

    #[test]
    fn every_peer_selects_an_existing_test_module() {
        let main = include_str!("../../crates/conformance/tests/it/main.rs");
        let modules =
            || main.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
        for (peer, count) in [("kcat", 1), ("prometheus", 1), ("identity", 1), ("go", 2)] {
            let is_run = |module: &&str| {
                is_selected(&arguments(Some(peer)), &format!("conformance {module}"))
            };
            assert_eq!(modules().filter(is_run).count(), count, "{peer}");
        }
    }

    #[test]
    fn applications_run_only_on_request() {
        for (peer, only, expected) in [
            (None, None, ""),
            (None, Some("s"), ""),
            (Some("java"), None, ""),
            (Some("spark"), Some("groups"), ""),
            (None, Some("applications"), "azurite debezium flink quix seaweedfs spark spring"),
            (None, Some("applications::flink"), "flink"),
            (None, Some("flink"), "flink"),
            (Some("quix"), None, "quix"),
            (Some("quix"), Some("applications"), "quix"),
        ] {
            let arguments = Arguments { only: only.map(String::from), ..arguments(peer) };
            assert_eq!(selected_applications(&arguments).join(" "), expected, "{peer:?} {only:?}");
        }
    }

    #[test]
    fn every_application_has_a_test_module() {
        let modules = include_str!("../../crates/conformance/tests/it/applications.rs");
        for name in peers::application_names() {
            assert!(modules.contains(&format!("\nmod {name};")), "{name}");
        }
    }

    #[test]
    fn arguments_become_environment_variables() {
        let expected =
            vec![(TARGET_VARIABLE, "kafka".to_string()), ("OTTLA_KILLS", "200".to_string())];
        assert_eq!(environment(&arguments(None)), expected);
        let on_cluster = Arguments { cluster: true, ..arguments(None) };
        assert_eq!(environment(&on_cluster)[0], (TARGET_VARIABLE, "kafka-cluster".to_string()));
    }
}
