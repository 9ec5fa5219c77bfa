//! Preferred and unclean leader elections.

use ottla_client::{Admin, Election, PartitionMetadata, TopicPartition};
use ottla_metadata::controller::BrokerMode;
use ottla_types::{ErrorCode, NodeId};
use serde::Serialize;

use crate::Failure;
use crate::partitions::select_topics;
use crate::reassignment::snapshot;

/// The partitions that need a leader election.
#[derive(Debug)]
pub struct ElectionPlan {
    election: Election,
    /// The partitions, sorted by topic.
    pub partitions: Vec<TopicPartition>,
    /// Whether a live broker is in maintenance mode. A preferred election leaves out the partitions that prefer it.
    pub has_broker_in_maintenance: bool,
}

/// The outcome of an [`ElectionPlan`].
#[derive(Debug)]
pub struct ElectionReport {
    /// One row per partition, including those that failed.
    pub rows: Vec<ElectionRow>,
    /// The elections that the controller rejected.
    pub failures: Vec<Failure>,
}

/// The outcome of the election in one partition.
#[derive(Debug, Serialize)]
pub struct ElectionRow {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// `would be elected`, `elected`, `not needed`, or the name of an error code.
    pub result: String,
}

/// Finds the partitions of `topics`, or of all topics if it is empty, that need the election.
pub async fn plan_election(
    admin: &Admin,
    topics: &[String],
    election: Election,
) -> Result<ElectionPlan, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let defaults = snapshot::fetch_defaults(admin).await?;

    let in_maintenance = |id: NodeId| snapshot::has_mode(&defaults, BrokerMode::Maintenance, id);
    let needs_election = |partition: &PartitionMetadata| match election {
        Election::Unclean => partition.leader.is_none(),
        Election::Preferred => {
            let preferred = partition.replicas.first();
            preferred.is_some_and(|id| partition.leader != Some(*id) && !in_maintenance(*id))
        }
    };

    let mut partitions = Vec::new();
    for topic in select_topics(&metadata, topics)? {
        for partition in &topic.partitions {
            if needs_election(partition) {
                partitions.push(TopicPartition::new(topic.name.as_str(), partition.index));
            }
        }
    }

    let has_broker_in_maintenance = metadata.brokers.iter().any(|broker| in_maintenance(broker.id));
    Ok(ElectionPlan { election, partitions, has_broker_in_maintenance })
}

impl ElectionPlan {
    /// The rows of a dry run.
    pub fn preview(&self) -> Vec<ElectionRow> {
        self.partitions
            .iter()
            .map(|partition| ElectionRow::new(partition, "would be elected"))
            .collect()
    }

    /// Runs the elections.
    pub async fn execute(&self, admin: &Admin) -> Result<ElectionReport, Failure> {
        let results = admin.elect_leaders(self.election, Some(&self.partitions)).await?;

        let mut rows = Vec::new();
        let mut failures = Vec::new();
        for (partition, result) in results {
            match result {
                Ok(()) => rows.push(ElectionRow::new(&partition, "elected")),
                Err(rejection) if rejection.code == ErrorCode::ElectionNotNeeded => {
                    rows.push(ElectionRow::new(&partition, "not needed"));
                }
                Err(rejection) => {
                    rows.push(ElectionRow::new(&partition, rejection.code.name()));
                    failures.push(Failure::from(rejection));
                }
            }
        }
        Ok(ElectionReport { rows, failures })
    }
}

impl ElectionRow {
    fn new(name: &TopicPartition, result: &str) -> Self {
        Self { topic: name.topic.clone(), partition: name.partition.0, result: result.to_owned() }
    }
}
