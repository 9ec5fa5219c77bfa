//! `ottla cluster balance`: plans, shows the effect on each broker, asks for confirmation, and executes.

use clap::Args;
use ottla_admin::reassignment::{Balance, BalanceSummary, LoadChange};
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;

use crate::commands::reassignment::{ExecutionArgs, ProgressDisplay, print_report};
use crate::output::Text;
use crate::table::Table;
use crate::terminal::Terminal;

/// Arguments of `ottla cluster balance`.
#[derive(Debug, Args)]
pub(crate) struct BalanceArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    execution: ExecutionArgs,
}

pub(super) async fn run(
    args: &BalanceArgs,
    admin: &Admin,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut balance = Balance::new(admin, args.execution.options(), &terminal).await?;
    let mut display = ProgressDisplay::new(terminal);

    let last_plan = loop {
        let plan = balance.plan().await?;
        if let Some(summary) = plan.summary() {
            for line in format_summary(&summary).lines() {
                terminal.info(line);
            }
            terminal.confirm(args.yes || args.execution.dry_run, "Execute this plan?")?;
        }

        balance.execute(&plan, &mut display).await?;
        if !balance.needs_another_plan(&plan) {
            break plan;
        }
    };

    let report = balance.finish(&last_plan).await;
    let if_empty =
        if last_plan.is_complete() { "The cluster is balanced." } else { "Nothing can be moved." };
    print_report(report, if_empty, terminal)
}

fn format_summary(summary: &BalanceSummary) -> String {
    let mut table = Table::new(&["broker", "replicas", "leaders", "size"]);
    for LoadChange { broker, before, after } in &summary.loads {
        table.row([
            broker.to_string(),
            format!("{} -> {}", before.replicas, after.replicas),
            format!("{} -> {}", before.leaders, after.leaders),
            format!("{} -> {}", format_bytes(before.bytes), format_bytes(after.bytes)),
        ]);
    }
    let mut text = Text::default();
    text.table(&table);

    let throttle = match summary.rate {
        Some(rate) => format!("at up to {}/s per broker", format_bytes(rate)),
        None => "unthrottled".to_owned(),
    };
    format!(
        "{}The plan moves {} between brokers and {} between disks: {}, {throttle}.",
        text.into_string(),
        pluralize(summary.broker_moves, "replica"),
        summary.disk_moves,
        format_bytes(summary.bytes),
    )
}
