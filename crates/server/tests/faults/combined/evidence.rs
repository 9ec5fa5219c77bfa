//! Saves what is needed to debug a failed run, before its file systems are unmounted.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::run::Run;
use super::tampering::copy_log_dir;

const DISKS: &str = "disks";

/// The copies of log directories are large, so a campaign keeps only those of the first failure of each kind.
pub(super) fn remove_disks(evidence: &Path) -> Result<()> {
    Ok(std::fs::remove_dir_all(evidence.join(DISKS))?)
}

/// Kills the nodes and saves the report, the timeline, and each node's log and configuration below Cargo's target
/// directory, with copies of the log directories.
pub(super) fn save(run: &mut Run, report: &str) -> Result<PathBuf> {
    let nodes = &mut run.nodes;
    nodes.kill(&nodes.ids())?;

    let seed = run.context.plan.seed;
    let name = if run.context.plan.is_simulated() {
        format!("sim/seed-{seed}")
    } else {
        format!("faults/seed-{seed}-{}", std::process::id())
    };
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    if root.exists() {
        std::fs::remove_dir_all(&root)?;
    }

    std::fs::create_dir_all(root.join(DISKS))?;

    let mut report = report.to_owned();
    for node in nodes.ids() {
        let directory = root.join(format!("node-{node}"));
        std::fs::create_dir_all(&directory)?;
        std::fs::copy(nodes.processes.log_file(node), directory.join("log"))?;
        std::fs::copy(nodes.processes.properties_file(node), directory.join("server.properties"))?;
        let mut sources = vec![("metadata".to_owned(), nodes.directory(node).join("metadata"))];
        for (index, disk) in nodes.disks(node).iter().enumerate() {
            let (log_dir, free) = (disk.log_dir(), disk.free_bytes()?);
            writeln!(report, "node {node} disk {index}: {}, {free} bytes free", log_dir.display())?;
            sources.push((format!("disk-{index}"), log_dir));
        }
        for (name, source) in sources.iter().filter(|(_, source)| source.is_dir()) {
            if let Err(error) =
                copy_log_dir(source, &root.join(format!("{DISKS}/node-{node}-{name}")))
            {
                writeln!(report, "the copy of {} is incomplete: {error}", source.display())?;
            }
        }
    }
    std::fs::write(root.join("report.txt"), report)?;
    std::fs::write(root.join("timeline.txt"), merged_timeline(run))?;
    Ok(root)
}

/// The test's events and the nodes' log lines, by their time of day.
fn merged_timeline(run: &Run) -> String {
    const TIME_LEN: usize = "00:00:00.000".len();

    let node_logs = run
        .nodes
        .ids()
        .into_iter()
        .map(|node| (format!("node {node}"), run.nodes.read_node_log(node)));
    let logs =
        Vec::from_iter([("test".to_owned(), run.context.timeline())].into_iter().chain(node_logs));
    let mut events = Vec::new();

    for (source, log) in &logs {
        // A line without a time stays after the previous line.
        let mut time = "";
        for line in log.lines() {
            let stamped = line.split_once(' ').and_then(|(stamp, text)| {
                let time = stamp.rsplit('T').next()?.get(..TIME_LEN)?;
                (time.matches(':').count() == 2).then_some((time, text))
            });

            let text;
            (time, text) = stamped.unwrap_or((time, line));
            events.push((time, source, text));
        }
    }

    events.sort_by_key(|(time, ..)| *time);
    events
        .iter()
        .map(|(time, source, text)| format!("{time:TIME_LEN$} {source:6} {text}\n"))
        .collect()
}
