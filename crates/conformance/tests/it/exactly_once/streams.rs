//! Kafka Streams with `processing.guarantee=exactly_once_v2`: word counts stay exact when processes or brokers die.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Cluster, TempDir, wait_until};
use serde_json::{Value, json};

use super::start_cluster;

const WORDS: u64 = 7;
/// The number of two-word lines produced between faults.
const LINES: u64 = 700;
const TIMEOUT: Duration = Duration::from_secs(150);

/// Returns the successive counts emitted for each word, in the order in which a `read_committed` consumer sees them.
fn consume_word_counts(cluster: &Cluster) -> Result<BTreeMap<String, Vec<u64>>> {
    let consume = [
        "consume",
        "counts",
        "--from-beginning",
        "--exit-at-end",
        "--read-committed",
        "--format",
        "%k\\t%v\\n",
    ];
    let text = cluster.run_ottla(&consume, "")?;
    let mut counts: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for line in text.lines() {
        let (word, count) = line.split_once('\t').with_context(|| line.to_owned())?;
        counts.entry(word.to_owned()).or_default().push(count.parse()?);
    }
    Ok(counts)
}

/// Starts an application instance. Its state directory is kept for the next instance with the same name.
fn start_instance(cluster: &Cluster, dir: &TempDir, name: &str, protocol: &str) -> Result<Driver> {
    let mut driver = Driver::start(cluster.bootstrap())?;
    let mut config = json!({
        "application.id": "words", "state.dir": dir.path().join(name).display().to_string(),
        "num.stream.threads": "1", "commit.interval.ms": "100", "replication.factor": "3",
        "auto.offset.reset": "earliest", "request.timeout.ms": "5000",
        "producer.transaction.timeout.ms": "6000", "group.protocol": protocol,
    });
    if protocol == "classic" {
        config["consumer.session.timeout.ms"] = json!("6000");
        config["consumer.heartbeat.interval.ms"] = json!("1000");
    }
    driver.call(&json!({"do": "countWords", "from": "lines", "to": "counts", "config": config}))?;
    Ok(driver)
}

/// A cluster with the application's topics, and the number of words in its input.
struct WordCountFixture {
    cluster: Cluster,
    dir: TempDir,
    written: u64,
}

impl WordCountFixture {
    fn new() -> Result<Self> {
        let cluster = start_cluster()?;
        cluster.create_topic("lines", 3, 3)?;
        cluster.create_topic("counts", 1, 3)?;
        Ok(Self { cluster, dir: TempDir::new("streams")?, written: 0 })
    }

    fn produce_lines(&mut self) -> Result<()> {
        let mut lines = String::new();
        for line in self.written / 2..self.written / 2 + LINES {
            writeln!(lines, "word{} word{}", line % WORDS, (line / 2) % WORDS)?;
        }
        self.written += 2 * LINES;
        self.cluster.run_ottla(&["produce", "lines"], &lines).map(drop)
    }

    /// Produces more input and waits until all of it has been counted.
    fn check_progress(&mut self) -> Result<()> {
        self.produce_lines()?;
        wait_until("all words to be counted", TIMEOUT, || {
            let found = consume_word_counts(&self.cluster).unwrap_or_default();
            found.values().map(|counts| counts.len() as u64).sum::<u64>() >= self.written
        })
    }

    /// Kills and restarts each broker in turn, and thereby every coordinator.
    fn kill_each_broker(&mut self) -> Result<()> {
        for node in self.cluster.node_ids() {
            self.produce_lines()?;
            self.cluster.kill9(node)?;
            self.check_progress()?;
            self.cluster.start_node(node)?;
            self.cluster.wait_ready()?;
        }
        self.check_progress()
    }

    /// Checks that each word's counts run from 1 without gaps or duplicates.
    fn check_counts_are_exact(self) -> Result<()> {
        let found = consume_word_counts(&self.cluster)?;
        assert_eq!(found.values().map(|counts| counts.len() as u64).sum::<u64>(), self.written);
        for (word, counts) in found {
            let expected: Vec<u64> = (1..=counts.len() as u64).collect();
            ensure!(counts == expected, "{word}: {counts:?}");
        }
        self.cluster.stop()
    }

    /// Waits until the group is stable with `members` members and six active tasks, plus a standby for each stateful
    /// task if there is more than one member.
    fn wait_until_stable(&self, members: usize) -> Result<()> {
        let mut last = String::new();
        let settled = wait_until("a stable group", TIMEOUT, || {
            last = self
                .cluster
                .run_ottla(&["group", "describe", "words", "--json"], "")
                .unwrap_or_default();
            let group = &serde_json::from_str::<Value>(&last).unwrap_or_default()[0];
            let all = group["members"].as_array().cloned().unwrap_or_default();
            let tasks = |role| all.iter().filter_map(|it| it[role].as_array()).flatten().count();
            group["state"] == "Stable"
                && (all.len(), tasks("active_tasks"), tasks("standby_tasks"))
                    == (members, 6, if members == 1 { 0 } else { 3 })
        });
        settled.context(last)
    }
}

/// Two instances share the work. One is killed and restarted with its state, and then each broker is killed in turn.
#[test]
fn word_counts_stay_exact_when_instances_and_brokers_are_killed() -> Result<()> {
    ensure_java!();
    let mut fixture = WordCountFixture::new()?;
    let run = |fixture: &WordCountFixture, name| {
        start_instance(&fixture.cluster, &fixture.dir, name, "classic")
    };
    let mut first = run(&fixture, "first")?;
    let _second = run(&fixture, "second")?;
    fixture.check_progress()?;
    fixture.produce_lines()?;
    drop(first);
    first = run(&fixture, "first")?;
    fixture.check_progress()?;
    fixture.kill_each_broker()?;
    first.call(&json!({"do": "closeStreams"}))?;
    fixture.check_counts_are_exact()
}

/// The application is stopped and switched from the classic protocol to a streams group. It scales to five instances.
/// Then two instances are killed, each broker is killed in turn, and two more instances shut down.
#[test]
fn streams_group_counts_stay_exact_during_scaling_and_broker_kills() -> Result<()> {
    ensure_java!();
    let mut fixture = WordCountFixture::new()?;
    let run = |fixture: &WordCountFixture, name: u32, protocol| {
        start_instance(&fixture.cluster, &fixture.dir, &name.to_string(), protocol)
    };
    let (mut old, close) = (run(&fixture, 0, "classic")?, json!({"do": "closeStreams"}));
    fixture.check_progress()?;
    old.call(&close)?;
    drop(old);
    let described =
        || fixture.cluster.run_ottla(&["group", "describe", "words"], "").unwrap_or_default();
    wait_until("an empty classic group", TIMEOUT, || described().contains("Empty"))?;
    let mut instances = vec![run(&fixture, 0, "streams")?];
    fixture.check_progress()?;
    fixture.wait_until_stable(1)?;
    for name in 1..5 {
        fixture.produce_lines()?;
        instances.push(run(&fixture, name, "streams")?);
    }
    fixture.wait_until_stable(5)?;
    fixture.produce_lines()?;
    instances.truncate(3);
    fixture.kill_each_broker()?;
    fixture.wait_until_stable(3)?;
    for mut process in instances.drain(1..) {
        fixture.produce_lines()?;
        process.call(&close)?;
    }
    fixture.check_progress()?;
    fixture.wait_until_stable(1)?;
    fixture.check_counts_are_exact()
}
