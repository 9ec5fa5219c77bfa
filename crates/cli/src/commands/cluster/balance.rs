//! `ottla cluster balance`: plans, shows the effect on each broker, asks for confirmation, and executes.

use std::collections::BTreeSet;

use clap::Args;
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_planner::{Cluster, Goal, Move, Plan};

use crate::commands::reassignment::{
    Execution, ExecutionArgs, blocked_failure, snapshot, warn_about_side_effects,
};
use crate::exit::{Exit, Failure};
use crate::output::{Text, format_bytes};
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
    let mut execution = Execution::new(admin, args.execution, terminal);
    execution.default_rate =
        Some(snapshot::balancer_config(&snapshot::fetch_defaults(admin).await?).bytes_per_second);
    let mut is_first_plan = true;
    loop {
        let cluster = snapshot::fetch_for_planning(admin, terminal).await?;
        let plan = ottla_planner::plan(&cluster, &Goal::Balance);
        let omissions = find_omissions(&cluster, &plan);
        omissions.iter().for_each(|omission| terminal.warn(omission));
        warn_about_side_effects(&cluster, &plan, &BTreeSet::new(), terminal);
        if plan.moves.iter().any(|it| !it.is_running) {
            let summary = summarize(&cluster, &plan, execution.rate());
            summary.lines().for_each(|line| terminal.info(line));
            terminal.confirm(args.yes || args.execution.dry_run, "Execute this plan?")?;
        }
        execution.run(&cluster, &plan).await?;
        // Partitions that were already moving could not be planned, so they get a second plan.
        let has_adopted = plan.moves.iter().any(|it| it.is_running);
        if !(std::mem::take(&mut is_first_plan) && has_adopted && execution.may_continue()) {
            let is_complete = omissions.is_empty() && plan.blocked.is_empty();
            let if_empty =
                if is_complete { "The cluster is balanced." } else { "Nothing can be moved." };
            return execution.finish(if_empty, blocked_failure(&cluster, &plan)).await;
        }
    }
}

fn find_omissions(cluster: &Cluster, plan: &Plan) -> Vec<String> {
    let mut omissions = Vec::new();
    for (id, broker) in cluster.brokers.iter().filter(|(_, it)| !it.is_draining) {
        let percent = cluster.disk_threshold_percent;
        if !broker.is_balanced() {
            let state = match (broker.is_cordoned, broker.in_maintenance) {
                (true, _) => "cordoned",
                (_, true) => "in maintenance mode",
                _ => "unavailable",
            };
            omissions.push(format!("broker {id} is {state}, so it is not balanced"));
        } else if plan.moves.is_empty() && broker.disks.iter().any(|disk| disk.is_above(percent)) {
            omissions.push(format!("broker {id} has a disk that is over {percent}% full"));
        }
    }
    if plan.skipped > 0 {
        let count = pluralize(plan.skipped, "partition");
        let has_cordons =
            !cluster.keeps_cordoned_replicas && cluster.brokers.values().any(|it| it.is_cordoned);
        let cordoned = if has_cordons { " or on a cordoned broker" } else { "" };
        omissions.push(format!("skipping {count} with a replica that is out of sync{cordoned}"));
    }
    omissions
}

fn summarize(cluster: &Cluster, plan: &Plan, rate: Option<u64>) -> String {
    let mut text = Text::default();
    let mut table = Table::new(&["broker", "replicas", "leaders", "size"]);
    let after = plan.loads(cluster);
    for (id, old) in Plan::default().loads(cluster) {
        let new = after.get(&id).copied().unwrap_or_default();
        table.row([
            id.to_string(),
            format!("{} -> {}", old.replicas, new.replicas),
            format!("{} -> {}", old.leaders, new.leaders),
            format!("{} -> {}", format_bytes(old.bytes), format_bytes(new.bytes)),
        ]);
    }
    text.table(&table);

    let new = || plan.moves.iter().filter(|it| !it.is_running);
    let throttle = rate.map_or_else(
        || "unthrottled".to_owned(),
        |rate| format!("at up to {}/s per broker", format_bytes(rate)),
    );
    format!(
        "{}The plan moves {} between brokers and {} between disks: {}, {throttle}.",
        text.into_string(),
        pluralize(new().flat_map(Move::added).count(), "replica"),
        new().flat_map(Move::relocated).count(),
        format_bytes(new().map(Move::copied_bytes).sum()),
    )
}
