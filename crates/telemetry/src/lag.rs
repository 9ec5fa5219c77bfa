//! Consumer lag and broker list metrics, under the names that Kafka Exporter uses. Only one broker reports each series,
//! so scraping all brokers yields no duplicates.
//!
//! Only the coordinator has a group's committed offsets, and only a replica has a partition's end offset. So the lag in
//! records and the age of the oldest unconsumed record are reported only if the coordinator also hosts a replica.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{HostPort, MetricsDetail};
use ottla_group::{CommittedOffset, GroupId, Topic};
use ottla_metadata::BrokerRegistration;
use ottla_metrics::{Columns, Row, label, table as names};
use ottla_partitions::Partition;
use ottla_types::{Offset, PartitionIndex, TopicName, TopicPartition, WallTime};

use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::overview::{LeaderSnapshot, PartitionOverview, PartitionSnapshot};
use crate::partition_table::PartitionTable;
use crate::partition_table::PerTopic::{Max, Sum};
use crate::scrape::Scrape;
use crate::{Telemetry, register_gauge_table};

/// A group's committed offset for a partition.
pub(crate) struct GroupOffset {
    group: GroupId,
    topic: Topic,
    index: PartitionIndex,
    committed: CommittedOffset,
    replica: Option<Arc<Partition>>,
    read_at: WallTime,
}

const OFFSETS: PartitionTable<GroupOffset> = PartitionTable {
    labels: |offset, push| {
        let (group, topic): (&str, &str) = (&offset.group, &offset.topic);
        let partition = &offset.index;
        push(
            &label::GroupPartition::<&dyn Display> { group: &group, topic: &topic, partition }
                .pairs(),
        );
    },
    is_same_topic: |one, other| one.group == other.group && one.topic == other.topic,
    metrics: &[
        (&names::GROUP_OFFSET, Sum, GroupOffset::value),
        (&names::GROUP_LAG, Sum, GroupOffset::lag),
        (&names::GROUP_LAG_SECONDS, Max, GroupOffset::lag_seconds),
    ],
};

/// Reported per topic at every level of detail.
const OFFSET_SUMS: PartitionTable<GroupOffset> = PartitionTable {
    metrics: &[
        (&names::GROUP_OFFSET_SUM, Sum, GroupOffset::value),
        (&names::GROUP_LAG_SUM, Sum, GroupOffset::lag),
    ],
    ..OFFSETS
};

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    for (table, detail) in [(OFFSETS, None), (OFFSET_SUMS, Some(MetricsDetail::Topic))] {
        register_gauge_table(telemetry, &table.definitions(), move |s| {
            let scrape = Scrape::current(s);
            let offsets = scrape.offsets.get_or_init(|| group_offsets(s));
            table.columns(offsets, detail.unwrap_or(scrape.detail))
        });
    }
    register_gauge_table(telemetry, &[&names::GROUP_MEMBERS], |s| {
        let sizes = s.coordinators.groups.member_counts();
        let row = |(group, members): (GroupId, usize)| {
            (label::Group { group: Arc::from(&*group) }.pairs().into(), vec![usize_to_f64(members)])
        };
        sizes.into_iter().map(row).collect()
    });
    register_gauge_table(telemetry, &[&names::EXPORTED_PARTITIONS], partition_counts);
    register_gauge_table(telemetry, &[&names::BROKERS], active_broker_count);
    register_gauge_table(telemetry, &[&names::BROKER_INFO], broker_info);
}

/// Number of active brokers, reported only by the active broker with the lowest id.
fn active_broker_count(telemetry: &Telemetry) -> Columns {
    let image = telemetry.node.image.load();
    let active = || image.brokers().values().filter(|broker| broker.is_active());
    let first = active().next().filter(|first| first.id == telemetry.node.id());
    first
        .map(|_| -> Row { (Vec::new(), vec![usize_to_f64(active().count())]) })
        .into_iter()
        .collect()
}

/// This broker's id and the address of its first listener, reported only while the broker is active.
fn broker_info(telemetry: &Telemetry) -> Columns {
    let image = telemetry.node.image.load();
    let registration = image.broker(telemetry.node.id()).filter(|broker| broker.is_active());
    let row = |broker: &Arc<BrokerRegistration>| -> Option<Row> {
        let listener = broker.listeners.first()?;
        let address = HostPort { host: listener.host.clone(), port: listener.port };
        let labels = label::BrokerAddress {
            address: Arc::from(address.to_string()),
            id: Arc::from(broker.id.to_string()),
        };
        Some((labels.pairs().into(), vec![1.0]))
    };
    registration.and_then(row).into_iter().collect()
}

/// Partition count of each topic, reported only by the leader of partition 0.
fn partition_counts(telemetry: &Telemetry) -> Columns {
    let image = telemetry.node.image.load();
    let row = |(entry, _): (&PartitionSnapshot, &LeaderSnapshot)| {
        let name = entry.partition.topic_partition();
        if name.partition != PartitionIndex(0) {
            return None;
        }

        let topic = image.topic(&name.topic)?;
        let labels = label::Topic { topic: Arc::from(name.topic.as_str()) };
        Some((labels.pairs().into(), vec![usize_to_f64(topic.partitions.len())]))
    };
    PartitionOverview::current(telemetry).led_partitions().filter_map(row).collect()
}

/// All committed offsets, sorted by group, topic and partition. They are copied, so that the coordinator is not blocked
/// while record timestamps are read from disk.
fn group_offsets(telemetry: &Telemetry) -> Vec<GroupOffset> {
    let mut offsets = telemetry.coordinators.groups.offsets();
    offsets.sort();
    let read_at = telemetry.node.clock.wall();
    let with_replica = |(group, topic, index, committed): (GroupId, Topic, _, _)| {
        let name = TopicPartition::new(TopicName::parse(&topic).ok()?, index);
        let replica = telemetry.replicas.partitions.get(&name);
        Some(GroupOffset { group, topic, index, committed, replica, read_at })
    };
    offsets.into_iter().filter_map(with_replica).collect()
}

impl GroupOffset {
    #[expect(clippy::cast_precision_loss, reason = "metrics are floating-point numbers")]
    fn value(&self) -> f64 {
        self.committed.0 as f64
    }

    fn offset(&self) -> Offset {
        Offset::from_wire(self.committed.0).unwrap_or_default()
    }

    /// Number of records between the offset and the high watermark; 0 if the client committed an offset beyond the high
    /// watermark.
    fn lag(&self) -> f64 {
        let Some(replica) = &self.replica else { return f64::NAN };
        u64_to_f64(replica.high_watermark().0.saturating_sub(self.offset().0))
    }

    /// The age of the first unconsumed record, based on its timestamp.
    fn lag_seconds(&self) -> f64 {
        let Some(replica) = &self.replica else { return f64::NAN };
        let offset = self.offset();
        if replica.high_watermark() <= offset {
            return 0.0;
        }
        // If the record has been deleted, use the oldest remaining one.
        let at = replica.with_log_unless_hung(|log| {
            log.timestamp_at(offset.max(log.local_log_start_offset())).ok()
        });
        let timestamp = at.flatten().flatten().map(|time| time.0).filter(|time| *time >= 0);
        let now = self.read_at.as_millis();
        let millis = timestamp.map_or(0, |timestamp| now.saturating_sub(timestamp).max(0));
        Duration::from_millis(millis.unsigned_abs()).as_secs_f64()
    }
}
