//! The steps to Ottla, their cost, and the obstacles.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ottla_client::{Admin, ClientError};
use ottla_types::NodeId;
use serde::Serialize;

use super::inspector::ClusterInspector;
use super::inventory::{Inventory, Software};
use super::obstacles::{self, Obstacle, Severity};
use crate::Failure;

/// How long the brokers' logs are watched to measure their write load.
const SAMPLE_TIME: Duration = Duration::from_secs(2);

/// What would keep the cluster from going back. No step of a migration does any of it.
const IRREVERSIBLE: [&str; 2] = [
    "raising metadata.version beyond what your Kafka release supports",
    "restoring a topic from tiered storage, unless you delete it again",
];

/// The replacement of one node.
#[derive(Debug, Serialize)]
pub struct Step {
    /// The node id.
    pub node: u32,
    /// The node's roles in `process.roles` format.
    pub roles: &'static str,
    /// What the step costs.
    pub effects: Vec<&'static str>,
    reversible: bool,
}

/// What a broker would have to fsync.
#[derive(Serialize)]
pub struct WriteLoad {
    /// The broker id.
    pub broker: u32,
    /// How fast its logs grew.
    pub bytes_per_second: u64,
    /// How many of its logs grew.
    pub written_partitions: usize,
    /// The number of its log directories.
    pub log_dirs: usize,
}

/// What a migration to Ottla would do.
#[derive(Serialize)]
pub struct Plan {
    /// Whether every obstacle is only a warning.
    pub ready: bool,
    /// The replacements, in order.
    pub steps: Vec<Step>,
    /// The obstacles, most severe first.
    pub obstacles: Vec<Obstacle>,
    /// One entry for each Kafka broker; empty if the measurement failed.
    pub write_load: Vec<WriteLoad>,
    /// What would later keep the cluster from going back.
    pub irreversible: [&'static str; 2],
}

/// Plans a migration to Ottla, and changes nothing.
pub async fn plan(inspector: &ClusterInspector<'_>) -> Result<Plan, Failure> {
    let nodes = inspector.list_nodes().await?;
    let inventory = inspector.query_all(&nodes).await?;

    let brokers = inventory.nodes.iter().filter(|it| it.node.is_broker && it.runs(Software::Kafka));
    let samples =
        try_join_all(brokers.map(|it| measure_writes(&inspector.admin, it.node.id))).await;
    let write_load = samples.unwrap_or_else(|error| {
        inspector.reporter.warn(&format!("cannot measure the write load: {error}"));
        Vec::new()
    });

    let obstacles = obstacles::to_ottla(&inventory);
    let ready = obstacles.iter().all(|it| it.severity == Severity::Warning);
    let steps = steps(&inventory, Software::Ottla);
    Ok(Plan { ready, steps, obstacles, write_load, irreversible: IRREVERSIBLE })
}

/// The steps from `inventory` until every node runs `target`.
pub(super) fn steps(inventory: &Inventory, target: Software) -> Vec<Step> {
    let voters = || inventory.nodes.iter().filter(|it| it.node.is_voter);
    let total = voters().count();
    let majority = total / 2 + 1;
    let mut replaced = voters().filter(|it| it.runs(target)).count();

    let mut steps = Vec::new();
    for node in inventory.steps(target) {
        let mut effects = Vec::new();
        if node.is_broker {
            effects.push("its partitions lack a replica until it has caught up");
        }

        if node.is_voter {
            replaced += 1;
            if replaced == majority {
                effects.push(match target {
                    Software::Ottla => {
                        "no controller until Ottla has started; Ottla then leads the quorum"
                    }
                    Software::Kafka => {
                        "no controller until Kafka has started; Kafka then leads the quorum"
                    }
                });
            }
            effects.push(if replaced == total {
                "the quorum regains its fault tolerance"
            } else {
                "the quorum is mixed, and tolerates fewer failures"
            });
        }

        steps.push(Step { node: node.id.0, roles: node.roles(), effects, reversible: true });
    }
    steps
}

/// Compares the sizes of a broker's replicas over [`SAMPLE_TIME`].
async fn measure_writes(admin: &Admin, broker: NodeId) -> Result<WriteLoad, ClientError> {
    let sample = async || {
        let dirs = admin.describe_log_dirs(broker).await?;
        let replicas = dirs.iter().flat_map(|dir| &dir.replicas);
        let sizes = BTreeMap::from_iter(
            replicas.map(|it| ((it.topic.clone(), it.partition), it.size_bytes)),
        );
        Ok::<_, ClientError>((sizes, dirs.len(), Instant::now()))
    };

    let (before, _, started) = sample().await?;
    tokio::time::sleep(SAMPLE_TIME).await;
    let (after, log_dirs, ended) = sample().await?;

    let growth = after.iter().filter_map(|(key, size)| size.checked_sub(*before.get(key)?));
    let growth = Vec::from_iter(growth.filter(|bytes| *bytes > 0));
    let millis = u64::try_from((ended - started).as_millis()).unwrap_or(u64::MAX).max(1);
    let bytes_per_second = growth.iter().sum::<u64>().saturating_mul(1000) / millis;
    Ok(WriteLoad { broker: broker.0, bytes_per_second, written_partitions: growth.len(), log_dirs })
}
