//! Share-partition metrics. They are looked up once, so a request costs only a few atomic additions.

use std::ops::Range;
use std::sync::Arc;

use ottla_metrics::{Counter, Definition, Histogram, Meter, Registry, label, table};
use ottla_share::Ack;
use ottla_types::Offset;

/// Broker-wide share-partition metrics. They are registered at startup so that dashboards show zeros.
pub struct Meters {
    /// Partitions for which a share fetch returned an error.
    pub failed_fetches: Arc<Meter>,
    /// Partitions whose acknowledgements failed.
    pub failed_acknowledges: Arc<Meter>,
    pub(super) load_time: Arc<Histogram>,
    pub(super) lost_letters: Arc<Counter>,
}

impl Meters {
    pub(super) fn new(registry: &Registry) -> Self {
        QueueMeters::new(registry, None);
        Self {
            failed_fetches: registry.meter(&table::FAILED_SHARE_FETCHES, &[]),
            failed_acknowledges: registry.meter(&table::FAILED_SHARE_ACKNOWLEDGES, &[]),
            load_time: registry.histogram(&table::SHARE_LOAD_TIME, &[]),
            lost_letters: registry.counter(&table::DEAD_LETTERS_LOST, &[]),
        }
    }
}

/// The meters that one share-partition updates: per topic and broker-wide.
pub(super) struct QueueMeters {
    fetches: Vec<Arc<Meter>>,
    acknowledges: Vec<Arc<Meter>>,
    records: [(Ack, Arc<Meter>); 4],
}

impl QueueMeters {
    pub(super) fn new(registry: &Registry, topic: Option<&str>) -> Self {
        let both = |it: &'static Definition| {
            let of_topic = topic.map(|topic| registry.meter(it, &label::Topic { topic }.pairs()));
            of_topic.into_iter().chain([registry.meter(it, &[])]).collect()
        };
        let kinds = [
            (Ack::Accept, "Accept"),
            (Ack::Release, "Release"),
            (Ack::Reject, "Reject"),
            (Ack::Renew, "Renew"),
        ];
        Self {
            fetches: both(&table::SHARE_FETCHES),
            acknowledges: both(&table::SHARE_ACKNOWLEDGES),
            records: kinds.map(|(ack, kind)| {
                (ack, registry.meter(&table::SHARE_RECORDS, &label::AckType { kind }.pairs()))
            }),
        }
    }

    pub(super) fn fetched(&self) {
        self.fetches.iter().for_each(|meter| meter.mark(1));
    }

    /// Counts an acknowledge request and its accepted acknowledgements.
    pub(super) fn acknowledged(&self, taken: &[(Range<Offset>, Ack)]) {
        self.acknowledges.iter().for_each(|meter| meter.mark(1));
        for (offsets, ack) in taken {
            let meters = self.records.iter().filter(|(kind, _)| kind == ack);
            meters.for_each(|(_, meter)| meter.mark(offsets.end.since(offsets.start)));
        }
    }
}
