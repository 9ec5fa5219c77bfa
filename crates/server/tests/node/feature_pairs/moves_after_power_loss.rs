//! A partition that an operator moves while some of its acknowledged records are only in the old directory's journal.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use ottla_testkit::{Node, NodeOptions, TempDir, files_below};
use serde_json::json;

use crate::support::{run_ottla, running_node};

const PARTITIONS: usize = 16;
const WARNING: &str = "last used the journal of another log directory";

/// A stopped node, after the power loss and the move.
struct MovedLog {
    node: Node,
    partition: usize,
    /// The value of the record that is only in the journal.
    value: String,
    new_log_dir: PathBuf,
    _root: TempDir,
}

impl MovedLog {
    fn new() -> Result<Self> {
        let root = TempDir::new("disks")?;
        let [old_log_dir, new_log_dir] = ["a", "b"].map(|name| root.path().join(name));
        let options = NodeOptions::default().with_properties(&[
            ("log.dirs", &format!("{},{}", old_log_dir.display(), new_log_dir.display())),
            ("metadata.log.dir", &new_log_dir.display().to_string()),
        ]);

        let mut node = running_node(options)?;
        node.ottla(&format!("topic create t -p {PARTITIONS}"), "")?;
        let (partition, value, synced_len) = write_until_journaled(&node, &old_log_dir)?;
        node.kill9()?;

        let segment = segment_path(&old_log_dir, partition);
        OpenOptions::new().write(true).open(segment)?.set_len(synced_len)?;
        for log_dir in [&old_log_dir, &new_log_dir] {
            std::fs::write(log_dir.join("ottla-boot-id"), "earlier")?;
        }

        let name = format!("t-{partition}");
        std::fs::rename(old_log_dir.join(&name), new_log_dir.join(&name))?;
        Ok(Self { node, partition, value, new_log_dir, _root: root })
    }

    fn run_log_command(&self, command: &str) -> Result<String> {
        let dir = self.new_log_dir.join(format!("t-{}", self.partition));
        self.node.ottla(&format!("log {command} {}", dir.display()), "")
    }

    fn has_record(&self) -> Result<bool> {
        Ok(self.node.consume("t")?.contains(&self.value))
    }
}

fn segment_path(log_dir: &Path, partition: usize) -> PathBuf {
    log_dir.join(format!("t-{partition}/00000000000000000000.log"))
}

/// Returns a partition whose last record is in the journal, that record's value, and its position in the segment.
fn write_until_journaled(node: &Node, log_dir: &Path) -> Result<(usize, String, u64)> {
    let produce = "produce t -i json --keep-partition -X linger.ms=200";

    for round in 0..50 {
        let value = |partition| format!("<{round}-{partition}-journaled>");
        let record =
            |partition| json!({"partition": partition, "value": value(partition)}).to_string();
        let length =
            |partition| Some((partition, segment_path(log_dir, partition).metadata().ok()?.len()));

        let lengths = Vec::from_iter((0..PARTITIONS).filter_map(length));
        node.ottla(produce, &Vec::from_iter((0..PARTITIONS).map(record)).join("\n"))?;

        for path in files_below(&log_dir.join("ottla-journal")) {
            let journal = String::from_utf8_lossy(&std::fs::read(path)?).into_owned();
            let is_journaled =
                |(partition, _): &&(usize, u64)| journal.contains(&value(*partition));
            if let Some(&(partition, position)) = lengths.iter().find(is_journaled) {
                return Ok((partition, value(partition), position));
            }
        }
    }
    bail!("no record went to the journal: {}", node.output_tail())
}

#[test]
fn journal_is_replayed_into_the_moved_log() -> Result<()> {
    simulated!();

    let mut moved = MovedLog::new()?;
    for command in ["repair", "repair --dry-run", "compact"] {
        let Err(error) = moved.run_log_command(command) else { bail!("`{command}` succeeded") };
        ensure!(error.to_string().contains("the journal of another log directory"), "{error}");
    }

    let verified = run_ottla(&["log", "verify", &moved.new_log_dir.display().to_string()])?;
    ensure!(
        verified.stderr.matches("the journal of another log directory").count() == 1,
        "{verified:?}"
    );

    moved.node.restart()?;
    moved.node.wait_for_log("moved_partitions=1", 1)?;
    ensure!(moved.has_record()?);
    ensure!(!moved.node.process()?.output().contains(WARNING), "{}", moved.node.output_tail());
    Ok(())
}

#[test]
fn storage_commands_replay_the_journal_into_the_moved_log() -> Result<()> {
    simulated!();

    let mut moved = MovedLog::new()?;
    moved.node.ottla(&format!("storage info -c {}", moved.node.properties_file().display()), "")?;

    moved.node.restart()?;
    ensure!(moved.has_record()?);
    Ok(())
}

#[test]
fn broker_warns_if_the_old_directory_is_gone() -> Result<()> {
    simulated!();

    let mut moved = MovedLog::new()?;
    moved.node.set_property("log.dirs", &moved.new_log_dir.display().to_string())?;

    moved.node.restart()?;
    moved.node.wait_for_log(WARNING, 1)?;
    ensure!(!moved.has_record()?);
    Ok(())
}

#[test]
fn replay_of_a_later_journal_does_not_hide_the_loss() -> Result<()> {
    simulated!();

    let mut moved = MovedLog::new()?;
    let old_log_dir = moved.new_log_dir.with_file_name("a");
    let log = moved.new_log_dir.join(format!("t-{}", moved.partition));
    let elsewhere = moved.new_log_dir.with_file_name("elsewhere");
    std::fs::rename(&log, &elsewhere)?;
    moved.node.ottla(&format!("storage info -c {}", moved.node.properties_file().display()), "")?;

    std::fs::create_dir(old_log_dir.join("ottla-journal"))?;
    std::fs::rename(&elsewhere, &log)?;
    moved.node.restart()?;
    moved.node.wait_for_log("replayed the journal after a crash", 1)?;
    moved.node.wait_for_log(WARNING, 1)
}

#[test]
fn repair_can_accept_the_loss() -> Result<()> {
    simulated!();

    let moved = MovedLog::new()?;
    moved.run_log_command("repair --accept-damage")?;
    moved.run_log_command("repair").map(drop)
}
