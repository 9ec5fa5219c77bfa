//! A snapshot of all partitions on this broker. All gauges share it, so a scrape locks each partition only once.

use std::sync::Arc;
use std::time::Duration;

use ottla_metadata::TopicImage;
use ottla_partitions::{Partition, PartitionStats};
use ottla_types::NodeId;

use crate::Telemetry;
use crate::scrape::Scrape;

/// A snapshot of all partitions, sorted by topic.
#[derive(Debug)]
pub(crate) struct PartitionOverview {
    pub(crate) partitions: Vec<PartitionSnapshot>,
}

#[derive(Debug)]
pub(crate) struct PartitionSnapshot {
    pub(crate) partition: Arc<Partition>,
    pub(crate) stats: PartitionStats,
    /// Leader state from the metadata, if this broker is the leader.
    pub(crate) leader: Option<LeaderSnapshot>,
    /// How long the slowest follower has been lagging.
    pub(crate) replica_lag: Option<Duration>,
}

/// Metadata state of a partition that this broker leads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderSnapshot {
    /// This broker's id.
    pub(crate) id: NodeId,
    pub(crate) isr: usize,
    pub(crate) replicas: usize,
    pub(crate) min_isr: usize,
    pub(crate) reassigning: bool,
    /// Whether this broker is the preferred leader.
    pub(crate) preferred: bool,
}

impl PartitionOverview {
    /// The snapshot of the current scrape.
    pub(crate) fn current(telemetry: &Telemetry) -> Arc<Self> {
        Scrape::current(telemetry)
            .partitions
            .get_or_init(|| Arc::new(Self::take(telemetry)))
            .clone()
    }

    fn take(telemetry: &Telemetry) -> Self {
        let image = telemetry.node.image.load();
        let now = telemetry.node.clock.now();
        // Partitions are sorted by topic, so the previous topic lookup can usually be reused.
        let mut last: Option<&Arc<TopicImage>> = None;
        let mut snapshot = |partition: Arc<Partition>| {
            let name = partition.topic_partition();
            last =
                last.filter(|last| *last.name == *name.topic).or_else(|| image.topic(&name.topic));
            PartitionSnapshot {
                stats: partition.stats(),
                leader: last
                    .and_then(|topic| LeaderSnapshot::from_metadata(telemetry, topic, &partition)),
                replica_lag: partition.replica_lag(now),
                partition,
            }
        };
        let partitions =
            telemetry.replicas.partitions.all().into_iter().map(&mut snapshot).collect();
        Self { partitions }
    }

    pub(crate) fn led_partitions(
        &self,
    ) -> impl Iterator<Item = (&PartitionSnapshot, &LeaderSnapshot)> {
        self.partitions.iter().filter_map(|entry| Some((entry, entry.leader.as_ref()?)))
    }
}

impl LeaderSnapshot {
    fn from_metadata(
        telemetry: &Telemetry,
        topic: &TopicImage,
        partition: &Partition,
    ) -> Option<Self> {
        let state = topic.partitions.get(&partition.topic_partition().partition)?;
        (state.leader == Some(telemetry.node.id())).then(|| Self {
            id: telemetry.node.id(),
            isr: state.isr.len(),
            replicas: state.replicas.len(),
            min_isr: partition.min_insync_replicas().min(state.replicas.len()),
            reassigning: state.is_reassigning(),
            preferred: state.replicas.first() == state.leader.as_ref(),
        })
    }
}
