//! `ottla mirror` between two clusters of Ottla. Suite `mirroring` has Kafka as the source.

mod applications;
mod crossings;
mod history;
mod hostile;
mod logs;
mod monitoring;
mod promotion;
mod random;
mod security;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{Client, ClientOptions, HostPort};
use ottla_testkit::{Node, NodeOptions, wait_until};
use serde_json::Value;

use crate::feature_pairs::options;
use crate::support::{check_failure, run_line, running_node};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Two clusters with one node each. The mirror is named `old`.
pub(crate) struct Clusters {
    pub(crate) source: Node,
    pub(crate) target: Node,
}

impl Clusters {
    fn start() -> Result<Self> {
        Self::start_with(options(""), options(""))
    }

    pub(crate) fn start_with(source: NodeOptions, target: NodeOptions) -> Result<Self> {
        Ok(Self {
            source: running_node(source.for_other_cluster())?,
            target: running_node(target)?,
        })
    }

    /// Starts both, and mirrors a topic `t` with these configs and records.
    fn with_mirrored_topic(configs: &str, records: &str) -> Result<Self> {
        let clusters = Self::start()?;
        clusters.source.ottla(format!("topic create t {configs}").trim_end(), "")?;
        clusters.source.ottla("produce t -k key", records)?;

        clusters.create_mirror("-t t")?;
        Ok(clusters)
    }

    /// Waits for the first copy.
    pub(crate) fn create_mirror(&self, flags: &str) -> Result<()> {
        let source = self.source.bootstrap();
        self.target.ottla(&format!("mirror create old --source {source} {flags}"), "")?;
        self.catch_up()
    }

    fn catch_up(&self) -> Result<()> {
        wait_until_healthy(self.target.bootstrap(), "old")
    }

    /// Waits until the first partition has stopped for this reason.
    fn wait_for_stop(&self, reason: &str) -> Result<()> {
        self.wait_for_partition(reason, |it| {
            it["state"] == "stopped" && it["stop_reason"] == reason
        })
    }

    fn wait_for_partition(&self, what: &str, accepts: impl Fn(&Value) -> bool) -> Result<()> {
        let partition = || {
            let status = status(self.target.bootstrap(), "old");
            status.map(|it| it["topics"][0]["partitions"][0].clone())
        };
        wait_until(what, TIMEOUT, || partition().is_ok_and(|it| accepts(&it)))
            .with_context(|| format!("{:?}", partition()))
    }

    /// Runs a command on the target that must fail.
    fn expect_failure(&self, line: &str, code: i32, text: &str) -> Result<()> {
        check_failure(line, &run_line(self.target.bootstrap(), line, "x\n")?, code, &[text])
    }
}

fn status(brokers: &str, mirror: &str) -> Result<Value> {
    let output = run_line(brokers, &format!("mirror status {mirror} --json"), "")?;
    serde_json::from_str(&output.stdout).with_context(|| output.stderr)
}

/// Waits until a mirror has all records of its source, and no problem.
fn wait_until_healthy(brokers: &str, mirror: &str) -> Result<()> {
    let mut last = String::new();
    let line = format!("mirror status {mirror} --wait --max-wait 10s");

    wait_until("the mirror to catch up", TIMEOUT, || {
        run_line(brokers, &line, "").is_ok_and(|output| {
            last = output.stdout + &output.stderr;
            output.code == Some(0)
        })
    })
    .context(last)
}

/// The offset and value of each committed record, separated by spaces.
fn records(node: &Node, topic: &str) -> Result<String> {
    let records = logs::committed_records(node.bootstrap(), topic)?;
    let texts = records.iter().map(|((_, offset), it)| format!("{offset}:{}", it.value));
    Ok(Vec::from_iter(texts).join(" "))
}

fn ensure_records(node: &Node, topic: &str, expected: &str) -> Result<()> {
    let found = records(node, topic)?;
    ensure!(found == expected, "{topic} has `{found}` instead of `{expected}`");
    Ok(())
}

fn client(brokers: &str) -> Result<Client> {
    Ok(Client::new(ClientOptions::new(HostPort::parse_list(brokers)?)))
}

/// Lets the nodes run for this much simulated time.
fn advance(time: Duration) {
    assert!(ottla_sim_os::is_simulated());
    drop(wait_until("the time to pass", time, || false));
}

#[test]
fn records_configs_and_group_offsets_move_with_their_offsets() -> Result<()> {
    simulated!();

    let clusters = Clusters::start_with(options("log.retention.hours=720"), options(""))?;
    let Clusters { source, target } = &clusters;
    source.ottla("produce t", "a\nb\nc\n")?;
    source.ottla("topic trim t --before 1 --yes", "")?;
    source.ottla("group reset-offsets g -t t --to-offset 2 --yes", "")?;

    clusters.create_mirror("-t t")?;
    ensure_records(target, "t", "1:b 2:c")?;
    ensure!(target.ottla("config describe topic t --json", "")?.contains("2592000000"));
    clusters.expect_failure("produce t", 1, "ottla mirror promote old")?;

    source.ottla("topic alter t --partitions 2", "")?;
    source.ottla("produce t --partition 1", "d\n")?;
    target.ottla("mirror promote old --quiet-period 1s --yes", "")?;

    target.ottla("produce t --partition 0", "e\n")?;
    ensure_records(target, "t", "1:b 2:c 3:e 0:d")?;
    let consumed = target.ottla("consume t --group g --exit-at-end", "")?;
    ensure!(consumed.contains("c\n") && !consumed.contains("b\n"), "{consumed}");
    Ok(())
}
