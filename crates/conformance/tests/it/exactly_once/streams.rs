//! Kafka Streams with `processing.guarantee=exactly_once_v2`: word counts stay exact when processes or brokers die.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Cluster, Folder, wait_until};
use serde_json::{Value, json};

use super::{create, three};

const WORDS: u64 = 7;
/// The number of two-word lines produced between faults.
const LINES: u64 = 700;
const LIMIT: Duration = Duration::from_secs(150);

/// Returns all counts of each word, in the order in which a `read_committed` consumer sees them.
fn counts(cluster: &Cluster) -> Result<BTreeMap<String, Vec<u64>>> {
    let consume = [
        "consume",
        "counts",
        "--from-beginning",
        "--exit-at-end",
        "--read-committed",
        "--format",
        "%k\\t%v\\n",
    ];
    let text = cluster.ottla(&consume, "")?;
    let mut counts: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for line in text.lines() {
        let (word, count) = line.split_once('\t').with_context(|| line.to_owned())?;
        counts.entry(word.to_owned()).or_default().push(count.parse()?);
    }
    Ok(counts)
}

/// Starts an application instance. Its state directory is kept for the next instance with the same name.
fn start(cluster: &Cluster, folder: &Folder, name: &str, protocol: &str) -> Result<Driver> {
    let mut driver = Driver::start(cluster.bootstrap())?;
    let mut config = json!({
        "application.id": "words", "state.dir": folder.path().join(name).display().to_string(),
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
struct Words {
    cluster: Cluster,
    folder: Folder,
    written: u64,
}

impl Words {
    fn new() -> Result<Self> {
        let cluster = three()?;
        create(&cluster, "lines", "3")?;
        create(&cluster, "counts", "1")?;
        Ok(Self { cluster, folder: Folder::new("streams")?, written: 0 })
    }

    fn write(&mut self) -> Result<()> {
        let mut lines = String::new();
        for line in self.written / 2..self.written / 2 + LINES {
            writeln!(lines, "word{} word{}", line % WORDS, (line / 2) % WORDS)?;
        }
        self.written += 2 * LINES;
        self.cluster.ottla(&["produce", "lines"], &lines).map(drop)
    }

    /// Produces more input and waits until all of it has been counted.
    fn goes_on(&mut self) -> Result<()> {
        self.write()?;
        wait_until("all words to be counted", LIMIT, || {
            let found = counts(&self.cluster).unwrap_or_default();
            found.values().map(|counts| counts.len() as u64).sum::<u64>() >= self.written
        })
    }

    /// Kills and restarts each broker in turn, and thereby every coordinator.
    fn lose_brokers(&mut self) -> Result<()> {
        for node in self.cluster.ids() {
            self.write()?;
            self.cluster.kill9(node)?;
            self.goes_on()?;
            self.cluster.start_node(node)?;
            self.cluster.wait_ready()?;
        }
        self.goes_on()
    }

    /// Checks that each word's counts run from 1 without gaps or duplicates.
    fn check(self) -> Result<()> {
        let found = counts(&self.cluster)?;
        assert_eq!(found.values().map(|counts| counts.len() as u64).sum::<u64>(), self.written);
        for (word, counts) in found {
            let expected: Vec<u64> = (1..=counts.len() as u64).collect();
            ensure!(counts == expected, "{word}: {counts:?}");
        }
        self.cluster.stop()
    }

    /// Waits until the group is stable with `members` members and six active tasks, plus a standby for each stateful
    /// task if there is more than one member.
    fn settles_with(&self, members: usize) -> Result<()> {
        let mut last = String::new();
        let settled = wait_until("a stable group", LIMIT, || {
            last = self
                .cluster
                .ottla(&["group", "describe", "words", "--json"], "")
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

/// Two instances share the work. One is killed and restarted with its state, and then each broker is.
#[test]
fn words_are_counted_exactly_while_the_application_and_brokers_die() -> Result<()> {
    ensure_java!();
    let mut words = Words::new()?;
    let run = |words: &Words, name| start(&words.cluster, &words.folder, name, "classic");
    let mut first = run(&words, "first")?;
    let _second = run(&words, "second")?;
    words.goes_on()?;
    words.write()?;
    drop(first);
    first = run(&words, "first")?;
    words.goes_on()?;
    words.lose_brokers()?;
    first.call(&json!({"do": "closeStreams"}))?;
    words.check()
}

/// The application stops using the classic protocol and resumes in a streams group. It scales to five instances, of
/// which two are killed and two shut down, while the brokers are killed in turn.
#[test]
fn a_streams_group_counts_exactly_while_it_grows_shrinks_and_loses_brokers() -> Result<()> {
    ensure_java!();
    let mut words = Words::new()?;
    let run = |words: &Words, name: u32, protocol| {
        start(&words.cluster, &words.folder, &name.to_string(), protocol)
    };
    let (mut old, close) = (run(&words, 0, "classic")?, json!({"do": "closeStreams"}));
    words.goes_on()?;
    old.call(&close)?;
    drop(old);
    let described = || words.cluster.ottla(&["group", "describe", "words"], "").unwrap_or_default();
    wait_until("an empty classic group", LIMIT, || described().contains("Empty"))?;
    let mut all = vec![run(&words, 0, "streams")?];
    words.goes_on()?;
    words.settles_with(1)?;
    for name in 1..5 {
        words.write()?;
        all.push(run(&words, name, "streams")?);
    }
    words.settles_with(5)?;
    words.write()?;
    all.truncate(3);
    words.lose_brokers()?;
    words.settles_with(3)?;
    for mut process in all.drain(1..) {
        words.write()?;
        process.call(&close)?;
    }
    words.goes_on()?;
    words.settles_with(1)?;
    words.check()
}
