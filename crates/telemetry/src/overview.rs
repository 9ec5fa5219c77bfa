//! A snapshot of all partitions on this broker. All gauges share it, so a scrape locks each partition only once.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_metadata::TopicImage;
use ottla_metrics::{Columns, LabelTable, label};
use ottla_partitions::{Partition, PartitionStats};
use ottla_types::NodeId;
use parking_lot::Mutex;

use crate::Telemetry;

/// A snapshot of all partitions. It is freed when the last scrape that uses it has finished.
#[derive(Debug)]
pub(crate) struct PartitionOverview {
    pub(crate) partitions: Vec<PartitionSnapshot>,
    /// Topic and partition labels of each row.
    labels: Arc<LabelTable>,
}

/// The snapshot that a scrape in progress holds, if there is one.
pub(crate) type CachedOverview = Mutex<Weak<PartitionOverview>>;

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
    /// Returns the current snapshot, or takes a new one.
    pub(crate) fn current(telemetry: &Telemetry) -> Arc<Self> {
        let mut current = telemetry.overview.lock();
        if let Some(cached) = current.upgrade() {
            return cached;
        }
        let (image, now) = (telemetry.node.image.load(), telemetry.node.clock.now());
        let mut labels = LabelTable::default();
        // Partitions are sorted by topic, so the previous topic lookup can usually be reused.
        let mut last: Option<&Arc<TopicImage>> = None;
        let mut snapshot = |partition: Arc<Partition>| {
            let name = partition.topic_partition();
            let partition_labels: label::Partition<&dyn Display> =
                label::Partition { topic: &name.topic, partition: &name.partition };
            labels.push(&partition_labels.pairs());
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
        let new = Arc::new(Self { partitions, labels: Arc::new(labels) });
        *current = Arc::downgrade(&new);
        new
    }

    /// Computes these metrics for every partition. A metric returns NaN to be omitted for a partition.
    pub(crate) fn columns(&self, metrics: &[fn(&PartitionSnapshot) -> f64]) -> Columns {
        let rows = self.partitions.len();
        let mut values = vec![f64::NAN; metrics.len() * rows];
        for (row, entry) in self.partitions.iter().enumerate() {
            // `values` is column-major, so this partition's cells are `rows` apart.
            let cells = values.iter_mut().skip(row).step_by(rows);
            cells.zip(metrics).for_each(|(cell, metric)| *cell = metric(entry));
        }
        Columns::new(self.labels.clone(), values)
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
