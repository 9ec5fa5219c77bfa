//! Checks that an idle broker releases its resources.

use std::path::Path;

use anyhow::{Result, ensure};
use ottla_types::NodeId;

use super::broker_client::Assignment;
use super::context::Context;
use super::plan::TOPICS;
use super::replicas::{checkpointed_offset, first_base_offset};
use super::violation::ViolationKind::ResourceLeak;
use ottla_testkit::matching_files;

/// The files of operations that are not complete.
const TRANSIENT_SUFFIXES: [&str; 5] = ["-delete", "-future", ".cleaned", ".deleted", ".swap"];

pub(super) fn ensure_released(
    context: &Context,
    assignments: &[Assignment],
    broker: NodeId,
    pid: u32,
) -> Result<()> {
    let hosted = assignments.iter().filter(|it| it.replicas.contains(&broker));
    let hosted =
        Vec::from_iter(hosted.map(|it| format!("{}-{}", it.partition.topic, it.partition.index)));

    for log_dir in &context.log_dirs[&broker] {
        for name in settled_entries(log_dir)? {
            if !TOPICS.iter().any(|topic| name.starts_with(topic)) || name.ends_with("-stray") {
                continue;
            }

            let detail =
                format!("{log_dir:?} still has {name}, which is not a replica of broker {broker}");
            ensure!(hosted.contains(&name), ResourceLeak.with_detail(detail));
            settled_entries(&log_dir.join(&name))?;

            // Waiting for the default interval would double the time of a run.
            if !context
                .plan
                .broker_configs
                .contains(&("log.flush.offset.checkpoint.interval.ms", "60000"))
            {
                ensure_closed_segments_synced(&log_dir.join(&name))?;
            }
        }
    }

    ensure_no_deleted_file_open(pid)
}

/// The names in a directory, unless one of them is transient.
fn settled_entries(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();

    for entry in std::fs::read_dir(directory)? {
        let name = entry?.file_name().display().to_string();
        let is_transient = TRANSIENT_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));

        ensure!(!is_transient, ResourceLeak.with_detail(format!("{directory:?} still has {name}")));
        names.push(name);
    }
    Ok(names)
}

/// The recovery point bounds the bytes that a restart reads.
fn ensure_closed_segments_synced(directory: &Path) -> Result<()> {
    let segments = matching_files(directory, ".log")?;
    if segments.len() < 2 {
        return Ok(());
    }
    let active_base = first_base_offset(&segments[segments.len() - 1..])?;

    let recovery_point = checkpointed_offset(directory, "recovery-point-offset-checkpoint")?;

    let detail = format!(
        "{directory:?} has recovery point {recovery_point:?}, but its active segment starts at {active_base}"
    );
    ensure!(recovery_point >= Some(active_base), ResourceLeak.with_detail(detail));
    Ok(())
}

/// A deleted file keeps its space while it is open.
fn ensure_no_deleted_file_open(pid: u32) -> Result<()> {
    for descriptor in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let target = std::fs::read_link(descriptor?.path())?.display().to_string();
        ensure!(
            !target.ends_with(" (deleted)"),
            ResourceLeak.with_detail(format!("{target} is still open"))
        );
    }
    Ok(())
}
