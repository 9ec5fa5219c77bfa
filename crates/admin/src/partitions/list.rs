//! Lists partitions with their leaders, replicas and ongoing reassignments.

use ottla_client::{Admin, PartitionMetadata, Reassignment, TopicPartition};
use serde::Serialize;

use super::{fetch_reassignments, is_healthy, raw_ids, select_topics};
use crate::Failure;

/// Which partitions to list.
#[derive(Clone, Copy, Debug)]
pub struct PartitionFilter<'a> {
    /// The topic names; empty for all topics.
    pub topics: &'a [String],
    /// Only offline and under-replicated partitions.
    pub only_unhealthy: bool,
    /// Only partitions that are being reassigned.
    pub only_moving: bool,
}

/// The result of [`list_partitions`].
#[derive(Debug)]
pub struct PartitionList {
    /// The partitions, sorted by topic.
    pub rows: Vec<PartitionRow>,
    /// Why the reassignments could not be listed. Unless the user lacks the permission, the rows are then one
    /// broker's last known state.
    pub reassignments_failure: Option<Failure>,
}

/// The state of one partition.
#[derive(Debug, Serialize)]
pub struct PartitionRow {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// The leader's broker ID; `None` if the partition is offline.
    pub leader: Option<u32>,
    /// The broker IDs of the replicas, with the preferred leader first.
    pub replicas: Vec<u32>,
    /// The in-sync replicas.
    pub isr: Vec<u32>,
    /// The replicas that a reassignment is adding; `None` if the reassignments could not be listed.
    pub adding: Option<Vec<u32>>,
    /// The replicas that a reassignment is removing; `None` if the reassignments could not be listed.
    pub removing: Option<Vec<u32>>,
    /// `offline`, `under-replicated`, `moving` or `ok`: the first that applies.
    pub state: &'static str,
}

/// Lists the partitions that match `filter`. Only a filter on reassignments needs the controller.
pub async fn list_partitions(
    admin: &Admin,
    filter: PartitionFilter<'_>,
) -> Result<PartitionList, Failure> {
    // Fails at once, and with the cause, if no broker can be used.
    admin.client().metadata(Some(&[]), false).await?;

    // This request makes the client leave a broker that is cut off from the controller, and so has stale metadata.
    // Its failure is fatal only if the filter needs the result.
    let reassignments = match fetch_reassignments(admin).await {
        Err(error) if filter.only_moving => return Err(error.into()),
        listed => listed,
    };
    let metadata = admin.client().metadata(None, false).await?;
    let topics = select_topics(&metadata, filter.topics)?;

    let mut rows = Vec::new();
    for topic in topics {
        for partition in &topic.partitions {
            let topic_partition = TopicPartition::new(topic.name.as_str(), partition.index);
            let moving = reassignments.as_ref().ok().and_then(|all| all.get(&topic_partition));
            if !filter.matches(partition, moving) {
                continue;
            }

            let mut row = PartitionRow::new(&topic.name, partition, moving);
            // `None` means unknown, and an empty list that the partition is not being reassigned.
            if reassignments.is_ok() {
                row.adding = Some(moving.map(|moving| raw_ids(&moving.adding)).unwrap_or_default());
                row.removing =
                    Some(moving.map(|moving| raw_ids(&moving.removing)).unwrap_or_default());
            }
            rows.push(row);
        }
    }

    Ok(PartitionList { rows, reassignments_failure: reassignments.err().map(Failure::from) })
}

impl PartitionFilter<'_> {
    fn matches(&self, partition: &PartitionMetadata, moving: Option<&Reassignment>) -> bool {
        if self.only_unhealthy && is_healthy(partition, moving) {
            return false;
        }
        !self.only_moving || moving.is_some()
    }
}

impl PartitionRow {
    fn new(topic: &str, partition: &PartitionMetadata, moving: Option<&Reassignment>) -> Self {
        let state = match partition.leader {
            None => "offline",
            Some(_) if !is_healthy(partition, moving) => "under-replicated",
            Some(_) if moving.is_some() => "moving",
            Some(_) => "ok",
        };

        Self {
            topic: topic.to_owned(),
            partition: partition.index.0,
            leader: partition.leader.map(|id| id.0),
            replicas: raw_ids(&partition.replicas),
            isr: raw_ids(&partition.isr),
            adding: None,
            removing: None,
            state,
        }
    }
}
