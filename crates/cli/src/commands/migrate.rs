//! `ottla migrate`: replaces a running Kafka cluster with Ottla node by node, and goes back.

mod plan;
mod rehearse;
mod replace;
mod status;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use ottla_admin::migrate::{self, ClusterInspector, Software, StateOptions};
use ottla_admin::{Exit, Failure};
use ottla_metadata::features::MetadataVersion;

use super::cluster::parse_release;
use crate::args::ConnectionArgs;
use crate::connect::{build_client_options, create_admin};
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

impl StateArgs {
    fn options(&self) -> StateOptions {
        StateOptions { path: self.state.clone(), kafka_version: self.kafka_version }
    }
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
    match command {
        MigrateCommand::Plan(args) => {
            let inspector = create_inspector(connection, &args, &terminal)?;
            let plan = migrate::plan(&inspector).await?;
            terminal.print(&plan)?;
            Ok(if plan.ready { Exit::Ok } else { Exit::Unhealthy })
        }
        MigrateCommand::Rehearse { directories } => {
            terminal.print(&migrate::rehearse(&directories, &terminal)?)?;
            Ok(Exit::Ok)
        }
        MigrateCommand::Status(args) => {
            let inspector = create_inspector(connection, &args.controllers, &terminal)?;
            let status = migrate::status(&inspector, &args.options()).await?;
            terminal.print(&status)?;
            Ok(Exit::Ok)
        }
        MigrateCommand::Run(args) => {
            let inspector = create_inspector(connection, &args.state.controllers, &terminal)?;
            replace::run(&args, Software::Ottla, inspector, terminal).await
        }
        MigrateCommand::Back(args) => {
            let inspector = create_inspector(connection, &args.state.controllers, &terminal)?;
            replace::run(&args, Software::Kafka, inspector, terminal).await
        }
    }
}

fn create_inspector<'a>(
    connection: &ConnectionArgs,
    controllers: &ControllerArgs,
    terminal: &'a Terminal,
) -> Result<ClusterInspector<'a>, Failure> {
    let controller_options = match &controllers.controller_config {
        Some(path) => build_client_options(&connection.with_config_file(path, *terminal)?)?,
        None => build_client_options(connection)?,
    };

    let admin = create_admin(connection)?;
    Ok(ClusterInspector::new(admin, controller_options.connection, terminal))
}
