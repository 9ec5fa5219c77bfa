//! Features that each work alone, but where one broke an assumption of the other.

mod dedicated_thread;
mod imports;
pub(crate) mod isolation;
mod journal;
mod load_faults;
mod lost_snapshots;
mod moves_after_power_loss;
mod offline_moves;
mod page_cache;
mod power_loss;
mod quorum;
mod remote_deletion;
mod replication;
mod rescued_logs;
mod restored_schemas;
mod rollbacks;
mod saturated_disk;
pub(crate) mod tiering;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use ottla_sim_os::Control;
use ottla_testkit::{Node, NodeKind, NodeOptions, NodeSet, copy_tree, files_below, wait_until};

use crate::brokers::{start_brokers, start_controllers};
use crate::support::{properties_path, run_kafka_tool, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Options with prompt housekeeping. `settings` are further `KEY=VALUE` pairs, separated by spaces.
pub(crate) fn options(settings: &str) -> NodeOptions {
    let prompt = "log.initial.task.delay.ms=0 log.retention.check.interval.ms=200 log.cleaner.backoff.ms=200 \
                  log.segment.delete.delay.ms=200 log.flush.offset.checkpoint.interval.ms=200";
    let pairs = prompt.split(' ').chain(settings.split(' ')).filter_map(|it| it.split_once('='));

    pairs.fold(NodeOptions::default(), |options, (key, value)| options.with_property(key, value))
}

/// Starts controller 1, and brokers with ids from 11.
pub(crate) fn start_cluster(brokers: usize, options: &NodeOptions) -> Result<(Node, NodeSet)> {
    let mut controllers = start_controllers(1, options)?;
    let brokers = start_brokers(brokers, &controllers[0], options)?;

    Ok((controllers.remove(0), brokers))
}

/// Starts a stopped node on simulated host 1. Nodes that were started earlier have host 0, and later commands host 2.
fn start_on_own_host(node: &mut Node) -> Result<()> {
    Control::SpawnOn(1).apply()?;
    node.start_as(NodeKind::Ottla)?;
    Control::SpawnOn(2).apply()
}

/// Waits until `kafka-topics.sh` shows `text` in the description of topic `t`.
fn wait_for_state(node: &Node, text: &str) -> Result<()> {
    let describe = || run_kafka_tool("kafka-topics.sh", node.bootstrap(), "--describe --topic t");
    wait_until(text, TIMEOUT, || describe().is_ok_and(|it| it.contains(text)))
        .with_context(|| format!("{:?}", describe()))
}

/// Stops a node, and returns a copy of its log directory.
pub(crate) fn stop_and_back_up(node: &mut Node) -> Result<PathBuf> {
    node.stop()?;

    let backup = node.dir().join("backup");
    copy_tree(&node.data_dir(), &backup)?;
    Ok(backup)
}

/// Replaces `dir` with a backup. As with `cp -R`, modification times do not reveal the backup's age to the broker.
pub(crate) fn restore_backup(backup: &Path, dir: &Path) -> Result<()> {
    std::fs::remove_dir_all(dir)?;
    copy_tree(backup, dir)?;

    for file in files_below(dir) {
        std::fs::File::open(file)?.set_modified(SystemTime::now())?;
    }
    Ok(())
}

/// Recovers the quorum on a stopped controller, after replacing its directory with `copy` if there is one, and starts it.
pub(crate) fn recover_quorum(controller: &mut Node, copy: Option<&Path>) -> Result<()> {
    if let Some(copy) = copy {
        restore_backup(copy, &controller.data_dir())?;
    }

    recover_quorum_with(controller, &[])
}

fn recover_quorum_with(controller: &mut Node, flags: &[&str]) -> Result<()> {
    let address = controller.controller_address().to_owned();
    let mut text = std::fs::read_to_string(controller.properties_file())?
        .replace("controller.quorum.voters=", "#");
    text += &format!("controller.quorum.bootstrap.servers={address}\n");
    std::fs::write(controller.properties_file(), text)?;

    run_ok(
        &[&["quorum", "recover", "--config", &properties_path(controller), "--yes"], flags]
            .concat(),
        "",
    )?;
    controller.restart().map(drop)
}

fn has_directory_of(parent: &Path, topic: &str) -> bool {
    let mut entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    entries.any(|it| it.file_name().to_string_lossy().starts_with(&format!("{topic}-")))
}
