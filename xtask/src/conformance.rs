//! `cargo xtask conformance` and `cargo xtask fuzz`: tests with foreign clients and with hostile bytes, as long as
//! wanted.

use anyhow::{Context, Result, bail};

use crate::peers::{self, Peer, Status};
use crate::summary::Summary;
use crate::test::{self, Built, Program};
use crate::workspace::{self, Workspace};

/// Which clients and how long.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only this peer's tests: `java`, `kcat`, or a language of the matrix.
    #[arg(long)]
    peer: Option<String>,
    /// Only test programs with this in their name, for example `groups`.
    #[arg(long)]
    only: Option<String>,
    /// Run the tests against Apache Kafka instead, to see that they are right.
    #[arg(long)]
    against_kafka: bool,
    /// Run the tests against three nodes with three replicas of every partition.
    #[arg(long)]
    cluster: bool,
    /// How often the crash test kills the node.
    #[arg(long)]
    kills: Option<u32>,
}

/// How much to mutate.
#[derive(clap::Args)]
pub(crate) struct FuzzArguments {
    /// Frames sent over the socket of a real node.
    #[arg(long, default_value_t = 100_000)]
    frames: u32,
    /// Mutated inputs for each decoder.
    #[arg(long, default_value_t = 1_000_000)]
    cases: u32,
    /// Seed of the frames and inputs.
    #[arg(long)]
    seed: Option<u64>,
}

/// The variable that selects the tested broker.
const TARGET: &str = "OTTLA_CONFORMANCE_TARGET";

/// Variables that the test programs read.
type Environment = Vec<(&'static str, String)>;

/// Makes the tests run against three nodes.
pub(crate) fn cluster() -> (&'static str, String) {
    (TARGET, "cluster".to_string())
}

/// Runs the chosen conformance tests.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    if let Some(name) = &arguments.peer {
        peers::require(&workspace::load()?, name)?;
    }
    let prepared = Prepared::new(&["conformance"])?;
    let mut summary = Summary::default();
    prepared.run(&mut summary, &environment(arguments), "", |p| {
        p.package == "conformance" && wanted(arguments, &p.name)
    });
    prepared.verdict(&summary)
}

/// Mutates frames over a socket and inputs of every decoder.
pub(crate) fn fuzz(arguments: &FuzzArguments) -> Result<()> {
    let mut environment: Environment = vec![
        ("OTTLA_FRAMES", arguments.frames.to_string()),
        ("OTTLA_CASES", arguments.cases.to_string()),
    ];
    if let Some(seed) = arguments.seed {
        environment.push(("OTTLA_SEED", seed.to_string()));
    }
    let prepared =
        Prepared::new(&["conformance", "protocol", "record", "log", "metadata", "group"])?;
    let mut summary = Summary::default();
    if 0 < arguments.frames {
        prepared.run(&mut summary, &environment, "", |p| p.name.ends_with(" hostile"));
    }
    if 0 < arguments.cases {
        // Only the tests with damaged bytes: the others use the variable for the number of cases in another way.
        prepared.run(&mut summary, &environment, "damaged", |p| p.name.ends_with(" generated"));
    }
    prepared.verdict(&summary)
}

fn environment(arguments: &Arguments) -> Environment {
    let mut environment = Environment::new();
    match (arguments.against_kafka, arguments.cluster) {
        (true, true) => environment.push((TARGET, "kafka-cluster".to_string())),
        (true, false) => environment.push((TARGET, "kafka".to_string())),
        (false, true) => environment.push(cluster()),
        (false, false) => {}
    }
    if let Some(kills) = arguments.kills {
        environment.push(("OTTLA_KILLS", kills.to_string()));
    }
    environment
}

fn wanted(arguments: &Arguments, program: &str) -> bool {
    let by_peer = match arguments.peer.as_deref() {
        Some("kcat") => program.ends_with(" kcat"),
        Some("prometheus") => program.ends_with(" dashboards"),
        Some("identity") => program.ends_with(" tokens"),
        Some("python" | "python-old" | "node" | "go" | "kafka-clients") => {
            program.ends_with(" matrix") || program.ends_with(" logins")
        }
        Some("java") => {
            let others = [" kcat", " matrix", " logins", " dashboards"];
            others.iter().all(|other| !program.ends_with(other))
        }
        _ => true,
    };
    by_peer && arguments.only.as_ref().is_none_or(|only| program.contains(only.as_str()))
}

/// The available peers, and our test programs and server, built.
struct Prepared {
    workspace: Workspace,
    found: Vec<(&'static Peer, Status)>,
    built: Built,
}

impl Prepared {
    fn new(packages: &[&str]) -> Result<Self> {
        let workspace = workspace::load()?;
        let found = peers::prepare_all(&workspace);
        // A missing peer is skipped, a wrong one is an error.
        peers::verdict(&found, false).with_context(|| peers::table(&found))?;
        let built = test::build(&workspace, packages)?;
        Ok(Self { workspace, found, built })
    }

    fn run(
        &self,
        summary: &mut Summary,
        environment: &Environment,
        tests: &str,
        chosen: impl Fn(&Program) -> bool,
    ) {
        let mut environment = environment.clone();
        environment.push(peers::unreachable(&self.found));
        test::run_programs(&self.workspace, &self.built, summary, &environment, tests, chosen);
    }

    fn verdict(&self, summary: &Summary) -> Result<()> {
        println!("\n{}\n\n{}", peers::table(&self.found), summary.render());
        match summary.totals() {
            (0, 0) => bail!("no test program was chosen"),
            (_, 0) => Ok(()),
            (_, failed) => bail!("{failed} tests failed"),
        }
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
        }
    }

    #[test]
    fn a_peer_chooses_its_programs() {
        assert!(wanted(&arguments(Some("kcat")), "conformance kcat"));
        assert!(!wanted(&arguments(Some("kcat")), "conformance groups"));
        assert!(!wanted(&arguments(Some("java")), "conformance kcat"));
    }

    #[test]
    fn arguments_reach_the_programs_as_variables() {
        let expected = vec![(TARGET, "kafka".to_string()), ("OTTLA_KILLS", "200".to_string())];
        assert_eq!(environment(&arguments(None)), expected);
        let three = Arguments { cluster: true, ..arguments(None) };
        assert_eq!(environment(&three)[0], (TARGET, "kafka-cluster".to_string()));
    }
}
