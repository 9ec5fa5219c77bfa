//! A consume-transform-produce job that copies one topic to another. Its transactional id and group id are chosen so
//! that their coordinators are on known nodes.

use std::collections::BTreeSet;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::Driver;
use ottla_testkit::{Cluster, run_ottla_at, wait_for, wait_until};
use ottla_types::java_string_hash;
use serde_json::{Value, json};

use super::{TIMEOUT, start_cluster};

/// The job's `transaction.timeout.ms`. The coordinator must abort a timed-out transaction within [`ABORT_GRACE`].
pub(crate) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(6);
pub(crate) const ABORT_GRACE: Duration = Duration::from_secs(30);
const COORDINATOR_PARTITIONS: usize = 3;

/// Starts three nodes and runs one small copy job, which creates `__transaction_state` and `__consumer_offsets`.
pub(crate) fn start_cluster_with_coordinators() -> Result<Cluster> {
    let cluster = start_cluster()?;
    let mut driver = Driver::start(cluster.bootstrap())?;
    let first = CopyJob {
        from: "in".into(),
        to: "out".into(),
        transactional_id: "x".into(),
        group: "x".into(),
        aborts: false,
    };
    first.create_topics(&cluster)?;
    first.fill_source_topic(&mut driver, 1)?;
    driver.call(&first.driver_command(None))?;
    Ok(cluster)
}

/// A job that copies one topic to another in transactions.
pub(crate) struct CopyJob {
    from: String,
    to: String,
    transactional_id: String,
    group: String,
    aborts: bool,
}

impl CopyJob {
    /// Creates a job with its transaction coordinator on node 1, its group coordinator on node 2, and the leader of one
    /// output partition on node 3.
    pub(crate) fn new(cluster: &Cluster, number: u32, aborts: bool) -> Result<Self> {
        // A node that was down must rejoin the ISR before it can become leader.
        wait_until("preferred leaders", TIMEOUT, || {
            cluster.run_ottla(&["partition", "elect"], "").is_ok()
        })?;
        let (from, to) = (format!("in{number}"), format!("out{number}"));
        let mut copy =
            Self { from, to, transactional_id: String::new(), group: String::new(), aborts };
        copy.create_topics(cluster)?;
        copy.transactional_id = id_with_coordinator(cluster, "__transaction_state", "copier", 1)?;
        copy.group =
            id_with_coordinator(cluster, "__consumer_offsets", &format!("copiers{number}"), 2)?;
        Ok(copy)
    }

    fn create_topics(&self, cluster: &Cluster) -> Result<()> {
        [&self.from, &self.to].into_iter().try_for_each(|topic| cluster.create_topic(topic, 3, 3))
    }

    pub(crate) fn fill_source_topic(&self, driver: &mut Driver, records: u32) -> Result<()> {
        let generate = json!({"count": records, "size": 40, "partitions": 3});
        driver.call(&json!({"do": "produce", "topic": self.from, "generate": generate})).map(drop)
    }

    pub(crate) fn driver_command(&self, count: Option<u32>) -> Value {
        let timeout = TRANSACTION_TIMEOUT.as_millis().to_string();
        let config = json!({
            "transactional.id": self.transactional_id, "transaction.timeout.ms": timeout, "request.timeout.ms": "5000",
        });
        let mut copy = json!({
            "do": "copy", "from": self.from, "to": self.to, "group": self.group, "poll": "400", "config": config,
        });
        if self.aborts {
            copy["abort"] = json!(2);
        }
        if let Some(count) = count {
            copy["count"] = json!(count);
        }
        copy
    }

    /// Copies `count` records, or all records, on a background thread.
    pub(crate) fn start<'scope>(
        &self,
        scope: &'scope Scope<'scope, '_>,
        mut driver: Driver,
        count: Option<u32>,
    ) -> ScopedJoinHandle<'scope, Result<Value>> {
        let command = self.driver_command(count);
        scope.spawn(move || driver.call(&command))
    }

    /// Returns the sum of the group's committed offsets, as reported by one broker.
    fn committed_offset_sum(&self, cluster: &Cluster, via_node: u64) -> Option<u64> {
        let describe = ["--timeout", "5", "--output", "json", "group", "describe", &self.group];
        let text = run_ottla_at(cluster.bootstrap_of(via_node), &describe, "").ok()?;
        let found: Value = serde_json::from_str(&text).ok()?;
        let offsets = found[0]["offsets"].as_array()?;
        Some(offsets.iter().filter_map(|offset| offset["committed"].as_u64()).sum())
    }

    /// Waits until `more` additional records have been copied or the job has finished.
    pub(crate) fn wait_for_progress(
        &self,
        cluster: &Cluster,
        via_node: u64,
        more: u64,
        is_finished: impl Fn() -> bool,
    ) -> Result<()> {
        let before = wait_for("the group's offsets", TIMEOUT, || {
            self.committed_offset_sum(cluster, via_node)
        })?;
        wait_until("more records to be copied", TIMEOUT, || {
            is_finished()
                || self
                    .committed_offset_sum(cluster, via_node)
                    .is_some_and(|now| before + more <= now)
        })
    }

    /// Waits until the job has no open transaction: it has completed, or the coordinator has aborted it on timeout.
    pub(crate) fn wait_for_transaction_end(&self, cluster: &Cluster) -> Result<()> {
        wait_until("the transaction to complete", TRANSACTION_TIMEOUT + ABORT_GRACE, || {
            let describe = ["--output", "json", "txn", "describe", &self.transactional_id];
            let text = cluster.run_ottla(&describe, "").unwrap_or_default();
            let found: Value = serde_json::from_str(&text).unwrap_or_default();
            let state = found[0]["state"].as_str().unwrap_or_default();
            ["Empty", "CompleteCommit", "CompleteAbort"].contains(&state)
        })
    }

    pub(crate) fn check_copied_exactly_once(&self, cluster: &Cluster, records: u32) -> Result<()> {
        wait_until("all transactions to complete", TRANSACTION_TIMEOUT + ABORT_GRACE, || {
            let open = cluster.run_ottla(&["--output", "json", "txn", "open"], "");
            open.is_ok_and(|open| open.trim() == "[]")
        })?;
        let consume =
            ["consume", &self.to, "--from-beginning", "--exit-at-end", "--read-committed"];
        let found = cluster.run_ottla(&consume, "")?;
        let found: Vec<&str> = found.lines().collect();
        let distinct: BTreeSet<&&str> = found.iter().collect();
        let expected = usize::try_from(records)?;
        ensure!(
            (found.len(), distinct.len()) == (expected, expected),
            "got {} records ({} distinct), expected {expected}",
            found.len(),
            distinct.len()
        );
        Ok(())
    }
}

/// Returns an id with the prefix `name` that hashes to a partition of the internal `topic` whose leader is `node`.
pub(crate) fn id_with_coordinator(
    cluster: &Cluster,
    topic: &str,
    name: &str,
    node: u64,
) -> Result<String> {
    let partitions = cluster.wait_in_sync(topic)?;
    let leader_if_node = |name: &String| {
        let hash = java_string_hash(name).unsigned_abs();
        let partition = partitions.get(usize::try_from(hash).ok()? % COORDINATOR_PARTITIONS)?;
        partition.leader.filter(|leader| *leader == node)
    };
    let mut names = (0..1000).map(|number| format!("{name}-{number}"));
    names
        .find(|name| leader_if_node(name).is_some())
        .with_context(|| format!("node {node} leads no coordinator partition"))
}

pub(crate) fn join_copy_thread(handle: ScopedJoinHandle<'_, Result<Value>>) -> Result<Value> {
    handle.join().ok().context("the copy job panicked")?
}
