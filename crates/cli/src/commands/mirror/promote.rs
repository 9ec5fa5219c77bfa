//! `ottla mirror promote` and `failover`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_admin::mirror::{
    self, MirrorReport, PromoteOptions, PromotionReport, fetch_report, select_unpromoted,
};
use ottla_admin::text::{abbreviate_list, format_seconds};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_mirror::{PartitionState, PartitionStatus};

use super::{Selection, Session};
use crate::output::{Render, Text, format_list, format_or_dash};
use crate::table::Table;
use crate::units::parse_seconds;

/// Arguments of `ottla mirror promote`.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    selection: Selection,
    /// How long the source must get no writes
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_seconds)]
    quiet_period: u64,
    /// How long to wait for that, and for the last records and offsets
    #[arg(long, value_name = "DURATION", default_value = "30s", default_value_if("hold", "true", "100s"), value_parser = parse_seconds)]
    max_wait: u64,
    /// Give producers a retriable error meanwhile, so that they can move over in a rolling restart; waits 100s by default
    #[arg(long)]
    hold: bool,
    /// First add an ACL on the source that denies writes to the topics
    #[arg(long)]
    fence: bool,
    /// For --fence, a client config file of a user that may create ACLs on the source
    #[arg(long, value_name = "FILE", requires = "fence")]
    source_config: Option<PathBuf>,
    /// Promote even if group offsets cannot be copied
    #[arg(long)]
    skip_groups: bool,
    /// Promote even if a partition lacks the source's first records after a resync
    #[arg(long)]
    skip_earlier: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// Arguments of `ottla mirror failover`.
#[derive(Debug, Args)]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    selection: Selection,
    /// Skip this many offsets in each partition, so that new records get none that the source has used
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_000_000_000))]
    gap: u32,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn promote(session: Session<'_>, args: &PromoteArgs) -> Result<Exit, Failure> {
    let Session { admin, terminal, .. } = session;
    let report = fetch_report(admin, &args.selection.name).await?;
    let fence = args
        .fence
        .then(|| session.connect_to_source(&report.definition, args.source_config.as_deref()));

    let options = PromoteOptions {
        topics: args.selection.filter(),
        quiet: Duration::from_secs(args.quiet_period),
        timeout: Duration::from_secs(args.max_wait),
        holds_producers: args.hold,
        skips_groups: args.skip_groups,
        skips_earlier: args.skip_earlier,
        fence: fence.transpose()?,
    };
    let topics = select_unpromoted(&report, &options.topics)?;
    if !topics.is_empty() {
        terminal.confirm(
            args.yes,
            &format!("Stop mirroring {}, and make them writable?", abbreviate_list(&topics)),
        )?;
    }

    terminal.print(&mirror::promote(admin, report, &options, &terminal).await?)?;
    Ok(Exit::Ok)
}

pub(super) async fn fail_over(session: Session<'_>, args: &FailoverArgs) -> Result<Exit, Failure> {
    let Session { admin, terminal, .. } = session;
    let report = fetch_report(admin, &args.selection.name).await?;
    let filter = args.selection.filter();

    let topics = select_unpromoted(&report, &filter)?;
    if !topics.is_empty() {
        let question = format!(
            "Make {} writable now, and lose what has not been copied?",
            abbreviate_list(&topics)
        );
        terminal.confirm_with_warning(
            args.yes,
            reachable_warning(&report).as_deref(),
            &question,
        )?;
    }

    terminal.print(&mirror::fail_over(admin, report, &filter, args.gap).await?)?;
    Ok(Exit::Ok)
}

fn reachable_warning(report: &MirrorReport) -> Option<String> {
    let is_current = |it: &PartitionStatus| {
        it.state == PartitionState::Copying && it.source_end_age_ms.is_some_and(|age| age < 3000)
    };
    report.copied_partitions().all(is_current).then(|| {
        format!(
            "the source is reachable; `ottla mirror promote {}` would lose nothing",
            report.name
        )
    })
}

impl Render for PromotionReport {
    fn text(&self, text: &mut Text) {
        text.table(&if self.is_failover {
            failover_table(&self.partitions)
        } else {
            promotion_table(&self.partitions)
        });
        text.blank_line();

        let topics = self.partitions.chunk_by(|one, other| one.topic == other.topic).count();
        text.line(format!(
            "Promoted {}. Restart the clients with this cluster's address.",
            pluralize(topics, "topic")
        ));
        if self.is_failover {
            self.partitions.first().inspect(|_first| describe_losses(self, text));
        }

        let pending =
            self.partitions.iter().filter(|it| it.state != PartitionState::Promoted).count();
        if pending > 0 {
            text.line(format!("Warning: {} will be writable once a leader has completed the promotion; repeat the command to see it.", pluralize(pending, "partition")));
        }
        self.warnings.iter().for_each(|warning| text.line(format!("Warning: {warning}.")));
    }
}

fn describe_losses(report: &PromotionReport, text: &mut Text) {
    let later: u64 = report.partitions.iter().filter_map(not_copied).sum();
    let aborted: usize = report.partitions.iter().map(|it| it.transactions.len()).sum();
    text.line(format!("Lost: {later} offsets that the source was known to have after the copy's end, and whatever it got after it was last seen."));

    if aborted > 0 {
        text.line(format!(
            "Aborted: {}, which the source may have committed.",
            pluralize(aborted, "open transaction")
        ));
    }
    match report.offsets_age_ms {
        Some(age) => text.line(format!(
            "Consumers repeat what they did in the last {} before the failover.",
            format_seconds(age / 1000)
        )),
        None => text
            .line("Consumers continue at the offsets that were copied last, whose age is unknown."),
    }
}

fn not_copied(partition: &PartitionStatus) -> Option<u64> {
    partition.promotion_offset.and_then(|_offset| partition.lag_offsets())
}

fn promotion_table(partitions: &[PartitionStatus]) -> Table {
    let mut table = Table::new(&["topic", "partition", "end"]);
    for it in partitions {
        table.row([
            it.topic.clone(),
            it.partition.to_string(),
            format_or_dash(it.promotion_offset),
        ]);
    }
    table
}

fn failover_table(partitions: &[PartitionStatus]) -> Table {
    let mut table = Table::new(&[
        "topic",
        "partition",
        "end",
        "source-end",
        "last-seen",
        "not-copied",
        "aborted",
    ]);

    for it in partitions {
        let aborted = it
            .transactions
            .iter()
            .map(|txn| format!("producer {} from offset {}", txn.producer_id, txn.first_offset));
        table.row([
            it.topic.clone(),
            it.partition.to_string(),
            format_or_dash(it.promotion_offset),
            format_or_dash(it.source_end),
            format_or_dash(
                it.source_end_age_ms.map(|age| format!("{} ago", format_seconds(age / 1000))),
            ),
            format_or_dash(not_copied(it)),
            format_list(&Vec::from_iter(aborted)),
        ]);
    }
    table
}
