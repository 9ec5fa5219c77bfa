//! Measures Apache Kafka's log cleaner on the log that `ottla-log` compacts, using the rate that the cleaner logs.
//!
//! The segments of a topic's partitions are replaced while the node is down. The node then recovers them and cleans the
//! partitions one by one, on one thread and without throttling. Only the fastest pass is reported, which excludes JVM
//! warm-up.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Java, Node, NodeKind, NodeOptions, wait_until};
use serde_json::{Value, json};

use crate::peers;
use crate::workspace::{self, Workspace};

/// Kafka's name in the report.
pub(super) const NAME: &str = "Kafka's cleaner";

const PARTITIONS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(300);

/// Has Kafka compact copies of the log in the directory `log`, and returns the rate of the fastest pass.
pub(super) fn run(workspace: &Workspace, log: &Path) -> Result<Value> {
    ottla_testkit::set_peers_dir(workspace::peers_dir(workspace));
    eprintln!("{}", peers::format_status_table(&peers::prepare_all(workspace)));
    let java = Java::find().context("run `cargo xtask peers java` to fetch Kafka")?;
    let mut options = NodeOptions::default()
        .with_property("log.cleaner.threads", "1")
        .with_property("log.cleaner.backoff.ms", "100")
        .with_property("log.cleaner.enable", "true");
    options.jvm = crate::bench::contestant::KAFKA_FLAGS.split(' ').map(String::from).collect();
    let mut node = Node::prepare(options)?;
    node.format(NodeKind::Kafka)?;
    node.start_as(NodeKind::Kafka)?;
    let partitions = PARTITIONS.to_string();
    let create = ["--create", "--topic", "keyed", "--bootstrap-server", node.bootstrap()];
    let configs = ["cleanup.policy=compact", "segment.bytes=67108864", "retention.ms=-1"];
    let mut arguments = [&create[..], &["--partitions", &partitions]].concat();
    configs.iter().for_each(|config| arguments.extend(["--config", config]));
    let output = java.run("org.apache.kafka.tools.TopicCommand", &arguments, "", TIMEOUT)?;
    ensure!(
        output.code == Some(0),
        "failed to create the topic:\n{}{}",
        output.stdout,
        output.stderr
    );
    node.stop()?;
    replace_segments(log, &node.data_dir())?;

    let log4j_config = node.dir().join("log4j2.properties");
    let original = std::fs::read_to_string(&log4j_config)?;
    std::fs::write(log4j_config, format!("{original}{CLEANER_LOGGING}"))?;
    node.start_as(NodeKind::Kafka)?;
    let log_file = node.dir().join("log");
    let mut rates = Vec::new();
    wait_until("Kafka's cleaner", TIMEOUT, || {
        rates =
            std::fs::read_to_string(&log_file).map(|text| parse_rates(&text)).unwrap_or_default();
        rates.len() >= PARTITIONS
    })
    .with_context(|| node.output_tail())?;
    node.stop()?;
    eprintln!("  Kafka's cleaner, MB/s of each pass: {rates:?}");
    let value = rates.into_iter().fold(0.0, f64::max);
    Ok(json!({"round": 1, "workload": "compaction", "contestant": NAME, "value": value,
        "unit": "MB/s"}))
}

const CLEANER_LOGGING: &str = "\
logger.cleaner.name=org.apache.kafka.storage.internals.log
logger.cleaner.level=info
logger.threads.name=kafka.log
logger.threads.level=info
";

fn replace_segments(log: &Path, data: &Path) -> Result<()> {
    for partition in 0..PARTITIONS {
        let dir = data.join(format!("keyed-{partition}"));
        for from in [dir.as_path(), log] {
            for entry in std::fs::read_dir(from)? {
                let path = entry?.path();
                let name = path.file_name().context("path has no file name")?;
                if path.extension().is_some_and(|suffix| suffix == "log") {
                    match from == log {
                        true => std::fs::copy(&path, dir.join(name)).map(|_| ())?,
                        false => std::fs::remove_file(&path)?,
                    }
                } else if from != log && name != "partition.metadata" {
                    std::fs::remove_file(&path)?;
                }
            }
        }
    }
    // Without the clean-shutdown marker, Kafka recovers all segments and rebuilds their indexes.
    std::fs::remove_file(data.join(".kafka_cleanshutdown"))?;
    Ok(())
}

/// Returns the rate of each pass over more than 100 MiB of log, in decimal MB/s.
fn parse_rates(text: &str) -> Vec<f64> {
    // Example: "488.3 MB of log processed in 3.1 seconds (157.5 MB/sec)." Kafka's "MB" means MiB.
    let rate = |line: &str| {
        let (size, rest) = line.trim().split_once(" MB of log processed in ")?;
        let rate = rest.split_once('(')?.1.split_once(' ')?.0;
        let number = |text: &str| text.replace(',', "").parse::<f64>().ok();
        number(size).filter(|size| *size > 100.0)?;
        Some(number(rate)? * 1.048_576)
    };
    text.lines().filter_map(rate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rates_from_cleaner_output() {
        let text = "\tLog cleaner thread 0 cleaned log keyed-1 (dirty section = [0, 499600])\n\
            \t1,488.3 MB of log processed in 3.1 seconds (1,000.0 MB/sec).\n\
            \t0.1 MB of log processed in 0.0 seconds (5.0 MB/sec).\n";
        assert_eq!(parse_rates(text), [1048.576]);
    }
}
