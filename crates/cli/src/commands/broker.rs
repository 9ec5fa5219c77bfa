//! `ottla broker`: list, describe, unregister, drain, undrain, maintenance.

use clap::{Args, Subcommand};
use ottla_admin::brokers::{self, BrokerReport, BrokerRow};
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_types::NodeId;

use super::reassignment::{ExecutionArgs, ProgressDisplay, print_report};
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::{Render, TableRow, Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla broker`.
#[derive(Debug, Subcommand)]
pub(crate) enum BrokerCommand {
    /// List brokers with their leader and replica counts
    List,
    /// Show a broker and, unless it is fenced, its log directories
    Describe {
        /// Broker ID
        id: u32,
    },
    /// Unregister a broker that is down
    Unregister(UnregisterArgs),
    /// Mark brokers as draining and reassign all their replicas, so that they can be removed
    ///
    /// A draining broker gets no new replicas. If the command is interrupted, run it again to resume.
    Drain(DrainArgs),
    /// Let drained or cordoned brokers receive replicas again
    Undrain {
        /// Broker IDs
        #[arg(value_name = "ID", required = true)]
        ids: Vec<u32>,
    },
    /// Keep brokers in sync but without leaderships, until --off ends it
    Maintenance(MaintenanceArgs),
}

/// Arguments of `ottla broker unregister`.
#[derive(Debug, Args)]
pub(crate) struct UnregisterArgs {
    /// Broker ID
    id: u32,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Show the broker's state and replica count without unregistering it
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `ottla broker drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Broker IDs
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
    #[command(flatten)]
    execution: ExecutionArgs,
}

/// Arguments of `ottla broker maintenance`.
#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    /// Broker IDs
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
    /// End maintenance mode, and give the brokers their leaderships back
    #[arg(long)]
    off: bool,
}

pub(crate) async fn run(
    command: BrokerCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        BrokerCommand::List => list(&admin, None, terminal).await,
        BrokerCommand::Describe { id } => describe(&admin, NodeId(id), terminal).await,
        BrokerCommand::Unregister(args) => unregister(&admin, &args, terminal).await,
        BrokerCommand::Drain(args) => drain(&admin, &args, terminal).await,
        BrokerCommand::Undrain { ids } => undrain(&admin, &ids, terminal).await,
        BrokerCommand::Maintenance(args) => maintenance(&admin, &args, terminal).await,
    }
}

impl TableRow for BrokerRow {
    const HEADER: &'static [&'static str] =
        &["broker", "address", "rack", "state", "leaders", "replicas", "lagging"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.to_string(),
            self.address.clone(),
            format_or_dash(self.rack.clone()),
            format_state(self),
            self.leaders.to_string(),
            self.replicas.to_string(),
            self.lagging.to_string(),
        ]
    }
}

fn format_state(broker: &BrokerRow) -> String {
    let mut states = vec![if broker.fenced { "fenced" } else { "live" }];
    if broker.draining {
        states.push(if broker.replicas == 0 { "drained" } else { "draining" });
    }
    if broker.maintenance {
        states.push("maintenance");
    }
    states.join(",")
}

/// Prints the brokers with these ids, or all.
async fn list(admin: &Admin, ids: Option<&[NodeId]>, terminal: Terminal) -> Result<Exit, Failure> {
    terminal.print(&brokers::list_brokers(admin, ids).await?)?;
    Ok(Exit::Ok)
}

impl Render for BrokerReport {
    fn text(&self, text: &mut Text) {
        let broker = &self.broker;
        text.field("broker", broker.id.to_string());
        text.field("address", &broker.address);
        text.field("rack", format_or_dash(broker.rack.clone()));
        text.field("state", format_state(broker));
        text.field("leaders", broker.leaders.to_string());
        text.field("replicas", broker.replicas.to_string());
        text.field("lagging", broker.lagging.to_string());

        if self.directories.is_empty() {
            return;
        }

        text.blank_line();
        let mut table = Table::new(&["directory", "replicas", "used", "free", "state"]);
        for directory in &self.directories {
            table.row([
                directory.path.clone(),
                directory.replicas.to_string(),
                format_bytes(directory.used_bytes),
                format_or_dash(directory.usable_bytes.map(format_bytes)),
                directory.error.clone().unwrap_or_else(|| "ok".to_owned()),
            ]);
        }
        text.table(&table);
    }
}

async fn describe(admin: &Admin, id: NodeId, terminal: Terminal) -> Result<Exit, Failure> {
    terminal.print(&brokers::describe_broker(admin, id).await?)?;
    Ok(Exit::Ok)
}

async fn unregister(
    admin: &Admin,
    args: &UnregisterArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let id = NodeId(args.id);
    let registration = brokers::fetch_registration(admin, id).await?;
    let replicas = pluralize(registration.replicas, "replica");

    if args.dry_run {
        let state =
            if registration.fenced { "is down" } else { "is live and must be stopped first" };
        terminal.info(format!("broker {id} {state}; it is assigned {replicas}"));
        return Ok(Exit::Ok);
    }

    if !registration.fenced {
        let message = format!("cannot unregister broker {id}: the broker is live");
        return Err(Failure::new(Exit::Conflict, message).with_hint(format!(
            "Reassign its replicas with `ottla broker drain {id}`, then stop it."
        )));
    }

    let warning = (registration.replicas > 0).then(|| {
        format!(
            "broker {id} is still assigned {replicas}, which will remain offline; run `ottla broker drain {id}` \
             first"
        )
    });
    terminal.confirm_with_warning(
        args.yes,
        warning.as_deref(),
        &format!("Unregister broker {id}?"),
    )?;

    admin.unregister_broker(id).await?;
    terminal.info(format!("unregistered broker {id}"));
    Ok(Exit::Ok)
}

async fn drain(admin: &Admin, args: &DrainArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let ids = node_ids(&args.ids);
    let mut display = ProgressDisplay::new(terminal);

    let report =
        brokers::drain(admin, &ids, args.execution.options(), &terminal, &mut display).await?;
    print_report(report, "Nothing to reassign.", terminal)
}

async fn undrain(admin: &Admin, ids: &[u32], terminal: Terminal) -> Result<Exit, Failure> {
    let ids = node_ids(ids);
    brokers::undrain(admin, &ids).await?;

    terminal.info("Run `ottla cluster balance` to move replicas back.");
    list(admin, Some(&ids), terminal).await
}

async fn maintenance(
    admin: &Admin,
    args: &MaintenanceArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let ids = node_ids(&args.ids);
    if args.off {
        brokers::end_maintenance(admin, &ids).await?;
    } else {
        brokers::start_maintenance(admin, &ids, &terminal).await?;
    }

    list(admin, Some(&ids), terminal).await
}

fn node_ids(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}
