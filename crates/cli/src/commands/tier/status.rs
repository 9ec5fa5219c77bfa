//! `ottla tier status`.

use ottla_admin::text::format_bytes;
use ottla_admin::tier::{PartitionStatus, fetch_status};
use ottla_admin::{Exit, Failure};
use ottla_client::Admin;

use crate::output::{TableRow, format_or_dash};
use crate::terminal::Terminal;

impl TableRow for PartitionStatus {
    const HEADER: &'static [&'static str] = &[
        "topic",
        "partition",
        "start",
        "local start",
        "last copied",
        "end",
        "segments",
        "remote size",
        "unfinished",
        "missing",
    ];

    fn cells(&self) -> Vec<String> {
        let offsets =
            [self.start_offset, self.local_start_offset, self.last_copied_offset, self.end_offset];
        let name = [self.topic.clone(), self.partition.to_string()];
        let remote = [
            self.remote_segments.to_string(),
            format_bytes(self.remote_bytes),
            self.unfinished_copies.to_string(),
            self.missing_offsets.to_string(),
        ];
        name.into_iter().chain(offsets.map(format_or_dash)).chain(remote).collect()
    }
}

pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let report = fetch_status(admin, names, &terminal).await?;

    let has_gaps = report.partitions.iter().any(|row| row.missing_offsets > 0);
    terminal.print_rows(report.partitions, "No topic is tiered.")?;
    if has_gaps {
        terminal.warn("some offsets are neither local nor in a known remote segment; run `ottla tier rebuild FILE --dry-run`");
    }

    Ok(if report.is_partial { Exit::PartialFailure } else { Exit::Ok })
}
