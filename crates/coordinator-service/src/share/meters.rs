//! Share-partition metrics. They are looked up once, so a request costs only a few atomic additions.

use std::ops::Range;
use std::sync::Arc;

use ottla_metrics::{Counter, Definition, Histogram, Meter, Registry, label, table};
use ottla_share::Ack;
use ottla_types::Offset;

/// Broker-wide share-partition metrics. They are registered at startup so that dashboards show zeros.
pub struct ShareMeters {
    /// Counts each partition for which a share fetch returned an error.
    pub failed_fetches: Arc<Meter>,
    /// Counts each partition for which a request's acknowledgements failed.
    pub failed_acknowledges: Arc<Meter>,
    pub(super) load_time: Arc<Histogram>,
    pub(super) lost_dead_letters: Arc<Counter>,
}

impl ShareMeters {
    pub(super) fn new(registry: &Registry) -> Self {
        SharePartitionMeters::new(registry, None);
        Self {
            failed_fetches: registry.meter(&table::FAILED_SHARE_FETCHES, &[]),
            failed_acknowledges: registry.meter(&table::FAILED_SHARE_ACKNOWLEDGES, &[]),
            load_time: registry.histogram(&table::SHARE_LOAD_TIME, &[]),
            lost_dead_letters: registry.counter(&table::DEAD_LETTERS_LOST, &[]),
        }
    }
}

/// The meters that one share-partition updates: per topic and broker-wide.
pub(super) struct SharePartitionMeters {
    fetches: Vec<Arc<Meter>>,
    acknowledges: Vec<Arc<Meter>>,
    records: [(Ack, Arc<Meter>); 4],
}

impl SharePartitionMeters {
    pub(super) fn new(registry: &Registry, topic: Option<&str>) -> Self {
        let topic_and_broker = |definition: &'static Definition| {
            let per_topic =
                topic.map(|topic| registry.meter(definition, &label::Topic { topic }.pairs()));
            per_topic.into_iter().chain([registry.meter(definition, &[])]).collect()
        };
        let kinds = [
            (Ack::Accept, "Accept"),
            (Ack::Release, "Release"),
            (Ack::Reject, "Reject"),
            (Ack::Renew, "Renew"),
        ];
        Self {
            fetches: topic_and_broker(&table::SHARE_FETCHES),
            acknowledges: topic_and_broker(&table::SHARE_ACKNOWLEDGES),
            records: kinds.map(|(ack, kind)| {
                (ack, registry.meter(&table::SHARE_RECORDS, &label::AckType { kind }.pairs()))
            }),
        }
    }

    pub(super) fn record_fetch(&self) {
        self.fetches.iter().for_each(|meter| meter.mark(1));
    }

    /// Counts one acknowledge request, and counts the `accepted` records per acknowledgement type.
    pub(super) fn record_acknowledge(&self, accepted: &[(Range<Offset>, Ack)]) {
        self.acknowledges.iter().for_each(|meter| meter.mark(1));
        for (offsets, ack) in accepted {
            let meters = self.records.iter().filter(|(kind, _)| kind == ack);
            meters.for_each(|(_, meter)| meter.mark(offsets.end.since(offsets.start)));
        }
    }
}
