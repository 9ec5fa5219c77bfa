//! A snapshot of all partitions on this broker, so that one render locks each partition only once for all metrics.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_metadata::TopicImage;
use ottla_metrics::{Columns, LabelTable, label};
use ottla_partitions::{Partition, PartitionFigures};
use ottla_types::NodeId;
use parking_lot::Mutex;

use crate::Telemetry;

/// The snapshot. It lives as long as a render holds it.
#[derive(Debug)]
pub(crate) struct Overview {
    pub(crate) all: Vec<Seen>,
    /// Topic and partition labels of each row.
    labels: Arc<LabelTable>,
}

/// The current snapshot, if there is one.
pub(crate) type Current = Mutex<Weak<Overview>>;

/// The snapshot of one partition.
#[derive(Debug)]
pub(crate) struct Seen {
    pub(crate) partition: Arc<Partition>,
    pub(crate) figures: PartitionFigures,
    /// Leader state from the metadata, if this broker is the leader.
    pub(crate) led: Option<Led>,
    /// How long the slowest follower has been lagging.
    pub(crate) replica_lag: Option<Duration>,
}

/// Metadata state of a partition that this broker leads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Led {
    /// This broker's id.
    pub(crate) id: NodeId,
    pub(crate) isr: usize,
    pub(crate) replicas: usize,
    pub(crate) min_isr: usize,
    pub(crate) moving: bool,
    /// Whether this broker is the preferred leader.
    pub(crate) preferred: bool,
}

impl Overview {
    /// Returns the current snapshot, or takes a new one.
    pub(crate) fn of(telemetry: &Telemetry) -> Arc<Self> {
        let mut current = telemetry.overview.lock();
        if let Some(known) = current.upgrade() {
            return known;
        }
        let (image, now) = (telemetry.node.image.load(), telemetry.node.clock.now());
        let mut labels = LabelTable::default();
        // Partitions are sorted by topic, so the previous topic lookup can usually be reused.
        let mut last: Option<&Arc<TopicImage>> = None;
        let mut seen = |partition: Arc<Partition>| {
            let name = partition.topic_partition();
            let named: label::Partition<&dyn Display> =
                label::Partition { topic: &name.topic, partition: &name.partition };
            labels.push(&named.pairs());
            last =
                last.filter(|last| *last.name == *name.topic).or_else(|| image.topic(&name.topic));
            Seen {
                figures: partition.figures(),
                led: last.and_then(|topic| Led::of(telemetry, topic, &partition)),
                replica_lag: partition.replica_lag(now),
                partition,
            }
        };
        let all = telemetry.replicas.partitions.all().into_iter().map(&mut seen).collect();
        let new = Arc::new(Self { all, labels: Arc::new(labels) });
        *current = Arc::downgrade(&new);
        new
    }

    /// Computes these metrics for every partition; NaN omits a value.
    pub(crate) fn columns(&self, figures: &[fn(&Seen) -> f64]) -> Columns {
        let rows = self.all.len();
        let mut values = vec![f64::NAN; figures.len() * rows];
        for (row, seen) in self.all.iter().enumerate() {
            // One pass over the partitions fills all columns.
            let cells = values.iter_mut().skip(row).step_by(rows);
            cells.zip(figures).for_each(|(cell, figure)| *cell = figure(seen));
        }
        Columns::new(self.labels.clone(), values)
    }

    /// The partitions that this broker leads.
    pub(crate) fn led(&self) -> impl Iterator<Item = (&Seen, &Led)> {
        self.all.iter().filter_map(|seen| Some((seen, seen.led.as_ref()?)))
    }
}

impl Led {
    fn of(telemetry: &Telemetry, topic: &TopicImage, partition: &Partition) -> Option<Self> {
        let state = topic.partitions.get(&partition.topic_partition().partition)?;
        (state.leader == Some(telemetry.node.id())).then(|| Self {
            id: telemetry.node.id(),
            isr: state.isr.len(),
            replicas: state.replicas.len(),
            min_isr: partition.min_insync_replicas().min(state.replicas.len()),
            moving: state.is_reassigning(),
            preferred: state.replicas.first() == state.leader.as_ref(),
        })
    }
}
