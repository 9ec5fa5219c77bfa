//! `cargo xtask conformance` and `cargo xtask fuzz`: runs of configurable length with third-party clients and malformed
//! input.

use anyhow::{Context, Result, bail};

use crate::peers::{self, Peer, PeerStatus};
use crate::summary::Summary;
use crate::test::{self, BuildArtifacts, TestProgram};
use crate::workspace::{self, Workspace};

/// Options of `cargo xtask conformance`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Run only this peer's tests: `java`, `kcat`, a language from the client matrix, or an application.
    #[arg(long)]
    peer: Option<String>,
    /// Run only test programs whose name contains this, for example `groups`. `applications` fetches and runs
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
const TARGET_VARIABLE: &str = "OTTLA_CONFORMANCE_TARGET";

type Environment = Vec<(&'static str, String)>;

/// Returns the environment variable that makes the tests run against three nodes.
pub(crate) fn cluster_env_var() -> (&'static str, String) {
    (TARGET_VARIABLE, "cluster".to_string())
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let applications = selected_applications(arguments);
    if !applications.is_empty() {
        return run_applications(arguments, &applications);
    }
    if let Some(name) = &arguments.peer {
        peers::require(&workspace::load()?, name)?;
    }
    let setup = TestSetup::new(&["conformance"])?;
    let mut summary = Summary::default();
    setup.run(&mut summary, &environment(arguments), "", |p| {
        p.package == "conformance" && !p.is_application() && is_selected(arguments, &p.name)
    });
    setup.print_and_check_summary(&summary)
}

/// Returns the peers of the applications that `--only applications` or `--peer` asks for.
fn selected_applications(arguments: &Arguments) -> Vec<&'static str> {
    let (peer, only) = (arguments.peer.as_deref(), arguments.only.as_deref());
    let is_requested = |name: &&str| {
        // A fragment such as `--only s` must not start large downloads.
        let is_named = |only: &str| only == *name || only.starts_with("applications");
        peer.map_or_else(|| only.is_some_and(is_named), |peer| peer == *name)
            && only.is_none_or(|only| test::application_program(name).contains(only))
    };
    peers::application_names().filter(is_requested).collect()
}

/// Fetches the applications and tests them one at a time, because each of them needs the whole machine.
fn run_applications(arguments: &Arguments, names: &[&str]) -> Result<()> {
    let workspace = workspace::load()?;
    let broker = arguments.against_kafka.then_some(&"java");
    names.iter().chain(broker).try_for_each(|name| peers::require(&workspace, name))?;
    let artifacts = test::build(&workspace, &["conformance"])?;
    let (mut summary, environment) = (Summary::default(), environment(arguments));
    for program in names.iter().map(|name| test::application_program(name)) {
        let is_chosen = |it: &TestProgram| it.name == program;
        test::run_programs(&workspace, &artifacts, &mut summary, &environment, "", is_chosen);
    }
    println!("\n{}", summary.render());
    check_summary(&summary)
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
    let setup = TestSetup::new(&[
        "conformance",
        "protocol",
        "record",
        "log",
        "metadata",
        "group",
        "txn",
        "share",
    ])?;
    let mut summary = Summary::default();
    if 0 < arguments.frames {
        setup.run(&mut summary, &environment, "", |p| p.name.ends_with(" hostile"));
    }
    if 0 < arguments.cases {
        // Run only the tests with `corrupt` in their name; the others interpret `OTTLA_CASES` differently.
        setup.run(&mut summary, &environment, "corrupt", |p| p.name.ends_with(" generated"));
    }
    setup.print_and_check_summary(&summary)
}

fn environment(arguments: &Arguments) -> Environment {
    let mut environment = Environment::new();
    match (arguments.against_kafka, arguments.cluster) {
        (true, true) => environment.push((TARGET_VARIABLE, "kafka-cluster".to_string())),
        (true, false) => environment.push((TARGET_VARIABLE, "kafka".to_string())),
        (false, true) => environment.push(cluster_env_var()),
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
        Some("java") => {
            let others = [" kcat", " client_matrix", " authentication", " dashboards"];
            others.iter().all(|other| !program.ends_with(other))
        }
        _ => true,
    };
    matches_peer && arguments.only.as_ref().is_none_or(|only| program.contains(only.as_str()))
}

/// The status of the peers, and the compiled test programs and server.
struct TestSetup {
    workspace: Workspace,
    statuses: Vec<(&'static Peer, PeerStatus)>,
    artifacts: BuildArtifacts,
}

impl TestSetup {
    fn new(packages: &[&str]) -> Result<Self> {
        let workspace = workspace::load()?;
        let statuses = peers::prepare_all(&workspace);
        // A missing peer is skipped; a checksum mismatch is an error.
        peers::check_statuses(&statuses, false)
            .with_context(|| peers::format_status_table(&statuses))?;
        let artifacts = test::build(&workspace, packages)?;
        Ok(Self { workspace, statuses, artifacts })
    }

    fn run(
        &self,
        summary: &mut Summary,
        environment: &Environment,
        test_filter: &str,
        is_chosen: impl Fn(&TestProgram) -> bool,
    ) {
        let mut environment = environment.clone();
        environment.push(peers::unreachable_env_var(&self.statuses));
        test::run_programs(
            &self.workspace,
            &self.artifacts,
            summary,
            &environment,
            test_filter,
            is_chosen,
        );
    }

    fn print_and_check_summary(&self, summary: &Summary) -> Result<()> {
        println!("\n{}\n\n{}", peers::format_status_table(&self.statuses), summary.render());
        check_summary(summary)
    }
}

fn check_summary(summary: &Summary) -> Result<()> {
    match summary.totals() {
        (0, 0) => bail!("no test program matches the selection"),
        (_, 0) => Ok(()),
        (_, failed) => bail!("{failed} tests failed"),
    }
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
