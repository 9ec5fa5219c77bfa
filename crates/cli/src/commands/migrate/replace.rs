//! `ottla migrate run` and `ottla migrate back`: ask for confirmation, and replace one node at a time.

use ottla_admin::migrate::{
    ClusterInspector, Migration, MigrationOptions, PreparedRestarts, Software,
};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::{Signals, pluralize};
use ottla_types::NodeId;

use super::ReplaceArgs;
use super::plan::steps_table;
use crate::output::Text;
use crate::terminal::Terminal;

pub(super) async fn run(
    args: &ReplaceArgs,
    target: Software,
    inspector: ClusterInspector<'_>,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let options = MigrationOptions {
        target,
        command: args.command.clone(),
        count: args.count,
        node: args.node.map(NodeId),
        timeout_secs: args.wait,
        allow_downtime: args.allow_downtime,
        state: args.state.options(),
    };

    let mut migration = Migration::open(&options, inspector).await?;
    let restarts = migration.prepare().await?;
    if !restarts.steps().is_empty() {
        confirm(&restarts, args, target, terminal)?;
    }

    exit_on_signal(terminal)?;
    let status = migration.execute(restarts).await?;
    terminal.print(&status)?;
    Ok(Exit::Ok)
}

fn confirm(
    restarts: &PreparedRestarts,
    args: &ReplaceArgs,
    target: Software,
    terminal: Terminal,
) -> Result<(), Failure> {
    if !args.yes && args.node.is_none() && !restarts.starts_with_repair() {
        let mut text = Text::default();
        text.table(&steps_table(restarts.steps()));
        text.into_string().split('\n').for_each(|line| terminal.info(line));
    }

    let nodes = pluralize(restarts.steps().len(), "node");
    terminal.confirm(args.yes, &format!("Restart {nodes} with {target}?"))
}

/// Says how to resume before the process exits. It does not wait for a running hook.
fn exit_on_signal(terminal: Terminal) -> std::io::Result<()> {
    let mut signals = Signals::new()?;
    tokio::spawn(async move {
        let code = signals.next().await;
        terminal
            .warn("interrupted; a running hook continues. Run the same command again to resume.");
        std::process::exit(code.into());
    });
    Ok(())
}
