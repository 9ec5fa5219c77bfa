//! `ottla migrate`: replaces a running Kafka cluster with Ottla node by node, and goes back.
//!
//! The live cluster is the source of truth: every command asks each node what it runs.

mod configs;
#[cfg(test)]
mod fixtures;
mod hook;
mod inventory;
mod obstacles;
mod plan;
mod rehearse;
mod replace;
mod state;
mod status;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use ottla_metadata::features::MetadataVersion;

use self::inventory::{Software, Surveyor};
use super::cluster::parse_release;
use crate::args::ConnectionArgs;
use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;
use crate::units::parse_seconds;

/// Commands of `ottla migrate`.
#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Print the steps from Kafka to Ottla, their cost and every obstacle; changes nothing
    ///
    /// Exits with code 10 if an obstacle blocks the migration.
    Plan(ControllerArgs),
    /// Read a node's metadata and internal topics offline, and stop at any record that Ottla would not understand
    ///
    /// Changes no file. Exits with code 10 if it finds such a record.
    Rehearse {
        /// The node's log directories and its metadata log directory, or copies of them
        #[arg(required = true, value_name = "DIR")]
        directories: Vec<PathBuf>,
    },
    /// Replace Kafka with Ottla, one node at a time: brokers first, then controllers
    ///
    /// Waits for all replicas to be in sync before each node. If the command is interrupted, run it again to resume.
    Run(ReplaceArgs),
    /// Show what each node runs, and whether the cluster can go back to Kafka
    Status(StateArgs),
    /// Replace Ottla with Kafka, one node at a time: controllers first, then brokers
    ///
    /// Refuses, with exit code 7, if the cluster uses something that Kafka lacks.
    Back(ReplaceArgs),
}

/// How to reach dedicated controllers.
#[derive(Debug, Args)]
pub(crate) struct ControllerArgs {
    /// Client config file for dedicated controllers, if their listener needs other security configs than the brokers'
    #[arg(long, value_name = "FILE")]
    controller_config: Option<PathBuf>,
}

/// What a migration remembers.
#[derive(Debug, Args)]
pub(crate) struct StateArgs {
    /// File that records the node being replaced, and the feature levels that Kafka supports
    #[arg(long, value_name = "FILE", default_value = "ottla-migrate.json")]
    state: PathBuf,
    /// Kafka release to go back to, such as 4.3; defaults to the one that the cluster ran
    #[arg(long, value_name = "VERSION", value_parser = parse_release)]
    kafka_version: Option<MetadataVersion>,
    #[command(flatten)]
    controllers: ControllerArgs,
}

/// Arguments of `ottla migrate run` and `ottla migrate back`.
#[derive(Debug, Args)]
pub(crate) struct ReplaceArgs {
    /// Shell command that shuts one node down cleanly and starts $OTTLA_TARGET (ottla or kafka) in its place; also
    /// gets $OTTLA_NODE_ID, $OTTLA_NODE_HOST and $OTTLA_NODE_ROLES
    #[arg(long, value_name = "COMMAND")]
    command: String,
    /// Stop after this many nodes, for example 1 for a canary
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
    /// Replace only this node, even if it is down
    #[arg(long, value_name = "ID", conflicts_with = "count")]
    node: Option<u32>,
    /// Maximum time to wait for a node to start or catch up, in seconds or as in 45m
    #[arg(long, value_name = "DURATION", default_value_t = 1800, value_parser = parse_seconds)]
    wait: u64,
    /// Proceed even if partitions or the quorum have too few replicas to stay available during a restart
    #[arg(long)]
    allow_downtime: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    state: StateArgs,
}

pub(crate) async fn run(
    command: MigrateCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let surveyor = |args: &ControllerArgs| {
        Surveyor::new(connection, args.controller_config.as_deref(), terminal)
    };
    let (args, target) = match command {
        MigrateCommand::Plan(args) => return plan::run(&surveyor(&args)?, terminal).await,
        MigrateCommand::Rehearse { directories } => return rehearse::run(&directories, terminal),
        MigrateCommand::Status(args) => {
            return status::run(&args, &surveyor(&args.controllers)?, terminal).await;
        }
        MigrateCommand::Run(args) => (args, Software::Ottla),
        MigrateCommand::Back(args) => (args, Software::Kafka),
    };
    replace::run(&args, target, surveyor(&args.state.controllers)?, terminal).await
}
