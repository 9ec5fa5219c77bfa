//! `cargo xtask migrate`: the long form of the tests in `crates/conformance/tests/it/upgrade/migration.rs`.

use anyhow::Result;

use crate::build::{self, Variant};
use crate::{peers, process, workspace};

/// Options of `cargo xtask migrate`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Start with this Apache Kafka release instead of the default one, such as 3.9.1.
    #[arg(long, value_name = "VERSION")]
    kafka: Option<String>,
    /// The clusters, by their number of dedicated controllers; 0 stands for three combined nodes.
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "0,3", value_parser = ["0", "3", "5"])]
    controllers: Vec<String>,
    /// The rounds to Ottla and back, by their fault: none, a killed tool or a killed node.
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',', default_value = "none,none,none,tool,node", value_parser = ["none", "tool", "node"])]
    rounds: Vec<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    ["java", "aiven"].into_iter().try_for_each(|peer| peers::require(&workspace, peer))?;
    let mut tests = build::integration_test_command("ottla-conformance", "it");
    tests.args(["upgrade::migration::", "--nocapture"]);
    if let Some(version) = &arguments.kafka {
        tests.env("OTTLA_UPGRADE_FROM", peers::fetch_kafka_release(&workspace, version)?);
    }
    tests.env("OTTLA_BIN", build::compile_server(&workspace, Variant::Regular)?);
    tests.env("OTTLA_PEERS", workspace::peers_dir(&workspace));
    tests.env("OTTLA_FAULTS", arguments.rounds.join(","));
    arguments
        .controllers
        .iter()
        .try_for_each(|count| process::run(tests.env("OTTLA_CONTROLLERS", count)))
}
