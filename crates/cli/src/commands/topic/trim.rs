//! `ottla topic trim`: deletes the oldest records of a topic.

use clap::Args;
use ottla_admin::text::format_time;
use ottla_admin::topics::TrimPlan;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_types::Offset;

use crate::commands::report_failures;
use crate::commands::tier::protect_metadata_topic;
use crate::terminal::Terminal;
use crate::units::Time;

/// Arguments of `ottla topic trim`.
#[derive(Debug, Args)]
pub(crate) struct TrimArgs {
    /// Topic name
    topic: String,
    /// Delete the records before this offset, or before @TIME, such as @2024-01-31 or @-7d; `end` deletes all records
    #[arg(long, value_name = "WHERE")]
    before: String,
    /// Only trim this partition, or these, as in 0,1 (repeatable)
    #[arg(
        short,
        long = "partition",
        alias = "partitions",
        value_delimiter = ',',
        value_name = "N"
    )]
    partitions: Vec<u32>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Show what would be deleted without deleting it
    #[arg(long)]
    dry_run: bool,
}

/// The value of `--before`.
enum TrimPoint {
    End,
    Offset(Offset),
    Time(Time),
}

pub(super) async fn run(
    admin: &Admin,
    args: &TrimArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    protect_metadata_topic(admin, &args.topic, terminal).await?;

    let point = TrimPoint::parse(&args.before)?;
    let plan = plan_trim(admin, args, &point, terminal).await?;
    let total = plan.partition_count();
    let describe = |count| {
        format!(
            "{} in {} of topic {}",
            point.describe_records(),
            pluralize(count, "partition"),
            args.topic
        )
    };

    if args.dry_run {
        let failures = plan.predict_failures(admin, &terminal).await?;
        if failures.len() < total {
            terminal.info(format!("would delete {}", describe(total - failures.len())));
        }
        return Ok(report_failures(terminal, total, failures));
    }

    terminal.confirm(args.yes, &format!("Delete {}?", describe(total)))?;
    let failures = plan.execute(admin, &terminal).await?;
    Ok(report_failures(terminal, total, failures))
}

async fn plan_trim(
    admin: &Admin,
    args: &TrimArgs,
    point: &TrimPoint,
    terminal: Terminal,
) -> Result<TrimPlan, Failure> {
    let TrimArgs { topic, partitions, .. } = args;
    match point {
        TrimPoint::End => TrimPlan::before_offset(admin, topic, partitions, None).await,
        TrimPoint::Offset(offset) => {
            TrimPlan::before_offset(admin, topic, partitions, Some(*offset)).await
        }
        TrimPoint::Time(time) => {
            // Look up the end first, so that records that are produced in the meantime are kept.
            let mut plan = TrimPlan::existing_records(admin, topic, partitions).await?;
            plan.stop_at_time(admin, time.timestamp(terminal)).await?;
            Ok(plan)
        }
    }
}

impl TrimPoint {
    fn parse(text: &str) -> Result<Self, Failure> {
        let invalid = |reason: &str| Failure::usage(format!("invalid --before {text:?}: {reason}"));
        if text == "end" {
            return Ok(Self::End);
        }

        let Some(time) = text.strip_prefix('@') else {
            let offset = text.parse().map_err(|_| invalid("expected an offset, @TIME or `end`"))?;
            return Ok(Self::Offset(Offset(offset)));
        };

        let time = Time::parse(time).map_err(|reason| invalid(&reason))?;
        // A time in another unit lies far in the future, and would delete every record.
        if time.is_in_future() {
            let time = format_time(time.millis);
            return Err(invalid(&format!(
                "{time} is in the future; use `end` to delete all records"
            )));
        }
        Ok(Self::Time(time))
    }

    fn describe_records(&self) -> String {
        match self {
            Self::End => "all records".to_owned(),
            Self::Offset(offset) => format!("records before offset {offset}"),
            Self::Time(time) => format!("records before {}", format_time(time.millis)),
        }
    }
}
