//! The options, progress display and output that `broker drain`, `partition move` and `cluster balance` share.

use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use ottla_admin::reassignment::{
    ExecutionObserver, ExecutionOptions, ExecutionReport, ExecutionStatus, MoveRow, MoveStatus,
    ThrottleRate,
};
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use tokio::time::Instant;

use super::report_failures;
use crate::capture::write_output;
use crate::escape::escape_controls;
use crate::output::{TableRow, format_list};
use crate::terminal::Terminal;
use crate::units::parse_bytes;

/// Interval between progress lines where there is no progress bar.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// How to execute a plan.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ExecutionArgs {
    /// Throttle for the moves, in bytes per second per broker, such as 50MB
    #[arg(long, value_name = "BYTES|none", value_parser = parse_throttle_rate)]
    throttle: Option<ThrottleRate>,
    /// Number of partitions that each broker sends or receives at a time
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    max_moves: u16,
    /// Start all moves at once, and do not wait for them to complete
    #[arg(long, conflicts_with = "max_moves")]
    no_wait: bool,
    /// Show the plan without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
}

impl ExecutionArgs {
    pub(super) fn options(self) -> ExecutionOptions {
        let Self { throttle, max_moves, no_wait, dry_run } = self;
        ExecutionOptions { throttle, max_moves, no_wait, dry_run }
    }
}

pub(super) fn parse_throttle_rate(text: &str) -> Result<ThrottleRate, String> {
    if text == "none" {
        return Ok(ThrottleRate::Unlimited);
    }

    // The configs are signed 64-bit numbers.
    let rate = parse_bytes::<i64>(text.strip_suffix("/s").unwrap_or(text))
        .ok()
        .and_then(|rate| u64::try_from(rate).ok());
    rate.map(ThrottleRate::BytesPerSecond).ok_or_else(|| {
        "expected a number of bytes per second such as 50000000 or 50MB, or `none`".to_owned()
    })
}

/// Shows a running plan as a progress bar, as periodic lines, or in the output of an embedded command.
pub(super) struct ProgressDisplay {
    terminal: Terminal,
    bar: ProgressBar,
    last_report: Instant,
}

impl ProgressDisplay {
    pub(super) fn new(terminal: Terminal) -> Self {
        Self { terminal, bar: ProgressBar::hidden(), last_report: Instant::now() }
    }
}

impl ExecutionObserver for ProgressDisplay {
    fn start(&mut self, total: usize) {
        self.bar = self.terminal.progress_bar(total as u64, "{bar:20} {elapsed} {wide_msg}");
        self.last_report = Instant::now();
    }

    fn update(&mut self, status: &ExecutionStatus) {
        if self.terminal.is_embedded() {
            let progress = (status.ended, status.total, status.message.clone());
            write_output(|output| output.progress = Some(progress));
        } else if !self.terminal.shows_progress() && self.last_report.elapsed() >= REPORT_INTERVAL {
            self.last_report = Instant::now();
            self.terminal.info(&status.message);
        }

        self.bar.set_position(status.ended as u64);
        self.bar.set_message(escape_controls(&status.message).into_owned());
    }

    fn finish(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Prints the moves, or `if_empty` if there are none, and then the failures.
pub(super) fn print_report(
    report: ExecutionReport,
    if_empty: &str,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    terminal.print_rows(report.moves, if_empty)?;
    Ok(report_failures(terminal, report.total, report.failures))
}

impl TableRow for MoveRow {
    const HEADER: &'static [&'static str] =
        &["topic", "partition", "from", "to", "state", "size", "log dirs"];

    fn cells(&self) -> Vec<String> {
        // The table has Kafka's terms, which differ from the serialized names.
        let state = match self.state {
            MoveStatus::Planned => "planned",
            MoveStatus::InProgress => "in progress",
            MoveStatus::Done => "done",
            MoveStatus::Rejected => "rejected",
            MoveStatus::Cancelled => "cancelled",
        };
        let log_dirs =
            Vec::from_iter(self.log_dirs.iter().map(|(id, path)| format!("{id}:{path}")));

        vec![
            self.topic.clone(),
            self.partition.to_string(),
            format_list(&self.from),
            format_list(&self.to),
            state.to_owned(),
            format_bytes(self.bytes),
            format_list(&log_dirs),
        ]
    }
}
