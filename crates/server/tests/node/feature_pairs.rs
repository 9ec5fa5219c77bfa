//! Features that each work alone, but where one broke an assumption of the other.

mod isolation;
mod page_cache;
mod power_loss;
mod quorum;
mod replication;
mod rollbacks;
mod tiering;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeOptions, wait_until};

use crate::brokers::{formatted_broker, start_all, start_controllers};
use crate::support::{check_failure, properties_path, run_kafka_tool, run_line, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Options with prompt housekeeping. `settings` are further `KEY=VALUE` pairs, separated by spaces.
fn options(settings: &str) -> NodeOptions {
    let prompt = "log.initial.task.delay.ms=0 log.retention.check.interval.ms=200 log.cleaner.backoff.ms=200 \
                  log.segment.delete.delay.ms=200 log.flush.offset.checkpoint.interval.ms=200";
    let pairs = prompt.split(' ').chain(settings.split(' ')).filter_map(|it| it.split_once('='));

    pairs.fold(NodeOptions::default(), |options, (key, value)| options.with_property(key, value))
}

/// Starts controller 1, and brokers with ids from 11.
fn start_cluster(brokers: usize, options: &NodeOptions) -> Result<(Node, Vec<Node>)> {
    let mut controllers = start_controllers(1, options)?;
    let brokers = start_brokers(brokers, &controllers, options)?;

    Ok((controllers.remove(0), brokers))
}

fn start_brokers(count: usize, controllers: &[Node], options: &NodeOptions) -> Result<Vec<Node>> {
    let formatted = (11..11 + count).map(|id| formatted_broker(id, controllers, options.clone()));
    let mut brokers = formatted.collect::<Result<Vec<_>>>()?;
    start_all(&mut brokers)?;

    Ok(brokers)
}

fn ottla(node: &Node, line: &str, stdin: &str) -> Result<String> {
    let result = run_line(node.bootstrap(), line, stdin)?;
    check_failure(line, &result, 0, &[])?;

    Ok(result.stdout)
}

fn consume(node: &Node, topic: &str) -> Result<String> {
    ottla(node, &format!("consume {topic} --from-beginning --exit-at-end"), "")
}

/// Waits until `kafka-topics.sh` shows `text` in the description of topic `t`.
fn wait_for_state(node: &Node, text: &str) -> Result<()> {
    let describe = || run_kafka_tool("kafka-topics.sh", node.bootstrap(), "--describe --topic t");
    wait_until(text, TIMEOUT, || describe().is_ok_and(|it| it.contains(text)))
        .with_context(|| format!("{:?}", describe()))
}

/// Waits until the node has logged `text` at least `times` times, in all its runs.
fn wait_for_log(node: &mut Node, text: &str, times: usize) -> Result<()> {
    let process = node.process()?;
    wait_until(text, TIMEOUT, || times <= process.output().matches(text).count())
        .with_context(|| process.output())
}

fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    ensure!(Command::new("cp").arg("-R").args([from, to]).status()?.success());
    Ok(())
}

/// Recovers the quorum on a stopped controller, after replacing its directory with `copy` if there is one, and starts it.
fn recover_quorum(controller: &mut Node, copy: Option<&Path>) -> Result<()> {
    if let Some(copy) = copy {
        std::fs::remove_dir_all(controller.data_dir())?;
        copy_directory(copy, &controller.data_dir())?;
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
