//! Consumer lag and broker list metrics, under the names that Kafka Exporter uses. Only one broker reports each series,
//! so scraping all brokers yields no duplicates.
//!
//! Only the coordinator has a group's committed offsets, and only a replica has a partition's end offset. So the lag in
//! records and the age of the oldest unconsumed record are reported only if the coordinator also hosts a replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::HostPort;
use ottla_group::{CommittedOffset, GroupId, Topic};
use ottla_metadata::BrokerRegistration;
use ottla_metrics::{Columns, Labels, Row, label, table as names};
use ottla_partitions::Partition;
use ottla_types::{Offset, PartitionIndex, TopicName, TopicPartition};

use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::overview::{LeaderSnapshot, PartitionOverview, PartitionSnapshot};
use crate::{Telemetry, register_gauge_table};

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    register_gauge_table(telemetry, &[&names::GROUP_OFFSET], |s| {
        rows_per_offset(s, |labels, _, offset| Some((labels, vec![signed_to_f64(offset.0)])))
    });
    register_gauge_table(telemetry, &[&names::GROUP_LAG, &names::GROUP_LAG_SECONDS], |s| {
        rows_per_offset(s, |labels, partition, offset| {
            let partition = partition?;
            let lag = lag(&partition, offset);
            let offset = Offset::from_wire(offset.0).unwrap_or_default();
            let age = if lag == 0 { Duration::ZERO } else { record_age_at(s, &partition, offset) };
            Some((labels, vec![u64_to_f64(lag), age.as_secs_f64()]))
        })
    });
    register_gauge_table(telemetry, &[&names::GROUP_OFFSET_SUM], |s| {
        sum_by_topic(s, |_, offset| Some(signed_to_f64(offset.0)))
    });
    register_gauge_table(telemetry, &[&names::GROUP_LAG_SUM], |s| {
        sum_by_topic(s, |partition, offset| Some(u64_to_f64(lag(partition?, offset))))
    });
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
        let topic = image.topic(&name.topic).filter(|_| name.partition == PartitionIndex(0))?;
        let labels = label::Topic { topic: Arc::from(name.topic.as_str()) };
        Some((labels.pairs().into(), vec![usize_to_f64(topic.partitions.len())]))
    };
    PartitionOverview::current(telemetry).led_partitions().filter_map(row).collect()
}

/// Calls `row` for each committed offset, with its labels and the local replica, if any. The offsets are copied first,
/// so that the coordinator is not blocked while `row` reads from disk.
fn rows_per_offset(
    telemetry: &Telemetry,
    row: impl Fn(Labels, Option<Arc<Partition>>, CommittedOffset) -> Option<Row>,
) -> Columns {
    let offsets = telemetry.coordinators.groups.offsets();
    let row = |(group, topic, index, offset): (GroupId, Topic, PartitionIndex, _)| {
        let name = TopicName::parse(&topic).ok()?;
        let labels = label::GroupPartition {
            group: Arc::from(&*group),
            topic: Arc::from(&*topic),
            partition: Arc::from(index.to_string()),
        };
        row(
            labels.pairs().into(),
            telemetry.replicas.partitions.get(&TopicPartition::new(name, index)),
            offset,
        )
    };
    offsets.into_iter().filter_map(row).collect()
}

/// Sums a value over the partitions of each group and topic.
fn sum_by_topic(
    telemetry: &Telemetry,
    value: impl Fn(Option<&Partition>, CommittedOffset) -> Option<f64>,
) -> Columns {
    let offsets = telemetry.coordinators.groups.offsets();
    let mut sums: BTreeMap<(GroupId, Topic), f64> = BTreeMap::new();
    for (group, topic, index, offset) in offsets {
        let Some(name) = TopicName::parse(&topic).ok() else { continue };
        let partition = telemetry.replicas.partitions.get(&TopicPartition::new(name, index));
        if let Some(value) = value(partition.as_deref(), offset) {
            *sums.entry((group, topic)).or_default() += value;
        }
    }
    let row = |((group, topic), sum): ((GroupId, Topic), f64)| {
        let labels = label::GroupTopic { group: Arc::from(&*group), topic: Arc::from(&*topic) };
        (labels.pairs().into(), vec![sum])
    };
    sums.into_iter().map(row).collect()
}

/// Number of records between a committed offset and the high watermark; 0 if the client committed an offset beyond the
/// high watermark.
fn lag(partition: &Partition, offset: CommittedOffset) -> u64 {
    let offset = Offset::from_wire(offset.0).unwrap_or_default();
    partition.high_watermark().0.saturating_sub(offset.0)
}

#[expect(clippy::cast_precision_loss, reason = "metrics are floating-point numbers")]
fn signed_to_f64(value: i64) -> f64 {
    value as f64
}

/// The age of the record at an offset, based on its timestamp.
fn record_age_at(telemetry: &Telemetry, partition: &Partition, offset: Offset) -> Duration {
    // If the record has been deleted, use the oldest remaining one.
    let at = partition
        .with_log_unless_hung(|log| log.timestamp_at(offset.max(log.log_start_offset())).ok());
    let timestamp = at.flatten().flatten().map(|time| time.0).filter(|time| *time >= 0);
    let now = telemetry.node.clock.wall().as_millis();
    let millis = timestamp.map_or(0, |timestamp| now.saturating_sub(timestamp).max(0));
    Duration::from_millis(millis.unsigned_abs())
}
