//! What the metrics and the diagnosis say about a mirror of another node.

use anyhow::{Context as _, Result};
use ottla_testkit::{Node, NodeOptions, free_address, http_get, wait_until};

use super::TIMEOUT;
use crate::support::{run_line, running_node};

const ORDERS: &str = r#"{mirror="old",topic="orders",partition="0"}"#;
const MIRROR: &str = r#"{mirror="old"}"#;

/// A source with two records in the compacted topic `orders`, and a target.
struct Clusters {
    source: Node,
    target: Node,
    http: String,
}

impl Clusters {
    fn start() -> Result<Self> {
        let source = running_node(NodeOptions::default().for_other_cluster())?;
        source.ottla("topic create orders -c cleanup.policy=compact", "")?;
        source.ottla("produce orders --key k", "one\ntwo\n")?;

        let http = free_address()?;
        let options = NodeOptions::default().with_property("ottla.http.listener", &http);
        Ok(Self { source, target: running_node(options)?, http })
    }

    fn create_mirror(&self) -> Result<()> {
        let create = format!("mirror create old --source {} -t orders", self.source.bootstrap());
        self.target.ottla(&create, "")?;
        self.target.ottla("mirror status old --wait", "").map(drop)
    }

    fn doctor(&self) -> Result<String> {
        Ok(run_line(self.target.bootstrap(), "doctor", "")?.stdout)
    }

    fn scrape(&self) -> String {
        http_get(&self.http, "/metrics").unwrap().1
    }

    /// The value of `ottla_mirror_NAME` with these labels.
    fn value(&self, name: &str, labels: &str) -> Option<f64> {
        let series = format!("ottla_mirror_{name}{labels} ");
        self.scrape().lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
    }

    fn wait_for(&self, name: &str, labels: &str, is_expected: fn(f64) -> bool) -> Result<()> {
        wait_until(name, TIMEOUT, || self.value(name, labels).is_some_and(is_expected))
            .with_context(|| {
                Vec::from_iter(self.scrape().lines().filter(|it| it.starts_with("ottla_mirror")))
                    .join("\n")
            })
    }
}

#[test]
fn lag_grows_while_the_source_is_unreachable() -> Result<()> {
    simulated!();

    let mut clusters = Clusters::start()?;
    assert!(!clusters.scrape().contains("ottla_mirror"));
    assert!(!clusters.doctor()?.contains("mirrors"));

    clusters.create_mirror()?;
    clusters.wait_for("partitions", r#"{mirror="old",state="copying"}"#, |it| it == 1.0)?;
    clusters.wait_for("lag_offsets", ORDERS, |it| it == 0.0)?;
    clusters.wait_for("lag_seconds", ORDERS, |it| it < 3.0)?;
    clusters.wait_for("lost_offsets", ORDERS, |it| it == 0.0)?;
    clusters.wait_for("stale_ratio", ORDERS, |it| it == 0.0)?;
    clusters.wait_for("fetched_bytes_total", MIRROR, |it| it > 0.0)?;
    clusters.wait_for("throttle_seconds_total", MIRROR, |it| it == 0.0)?;
    clusters.wait_for("source_failing", MIRROR, |it| it == 0.0)?;
    clusters.wait_for("sync_failing", MIRROR, |it| it == 0.0)?;
    clusters.wait_for("group_offsets_age_seconds", MIRROR, |it| it < 10.0)?;
    assert!(clusters.scrape().contains("# TYPE ottla_mirror_fetched_bytes_total counter\n"));
    assert!(clusters.doctor()?.contains("old copies 1 read-only topic"));

    clusters.source.kill9()?;
    clusters.wait_for("partitions", r#"{mirror="old",state="waiting"}"#, |it| it == 1.0)?;
    clusters.wait_for("lag_seconds", ORDERS, |it| it > 3.0)?;
    clusters.wait_for("source_failing", MIRROR, |it| it == 1.0)?;
    clusters.wait_for("sync_failing", MIRROR, |it| it == 1.0)?;
    assert_eq!(clusters.value("lag_offsets", ORDERS), None);
    assert!(clusters.doctor()?.contains("cannot use the source"));
    Ok(())
}

#[test]
fn promotion_ends_the_lag_and_late_writes_are_counted() -> Result<()> {
    simulated!();

    let clusters = Clusters::start()?;
    clusters.create_mirror()?;

    clusters.target.ottla("mirror failover old --yes", "")?;
    clusters.wait_for("partitions", r#"{mirror="old",state="promoted"}"#, |it| it == 1.0)?;
    assert_eq!(clusters.value("lag_seconds", ORDERS), None);
    assert_eq!(clusters.value("group_offsets_age_seconds", MIRROR), None);

    // A change of the definition starts the next comparison at once.
    clusters.source.ottla("produce orders --key k", "late\n")?;
    clusters.target.ottla("config alter broker --set ottla.mirror.old.sync.request=again", "")?;
    clusters.wait_for("late_offsets", MIRROR, |it| it == 1.0)
}
