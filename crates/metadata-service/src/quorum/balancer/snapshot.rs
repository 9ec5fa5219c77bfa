//! Builds the planner's input from the metadata image and the brokers' disk usage reports.

use std::collections::{BTreeMap, BTreeSet};

use ottla_metadata::controller::BrokerMode;
use ottla_metadata::{ClusterImage, ConfigKind};
use ottla_planner::throttle::{REPLICA_KEYS, Throttles};
use ottla_planner::{Broker, Cluster, Liveness, Partition, ReplicaLog};
use ottla_types::{NodeId, TopicPartition};

use super::wire::UsageReport;

pub(super) fn cluster<'a>(
    image: &ClusterImage,
    report_of: impl Fn(NodeId) -> Option<&'a UsageReport>,
) -> Cluster {
    let mut cluster = Cluster::default();
    let mut logs = BTreeMap::<_, Vec<_>>::new();
    cluster.keeps_cordoned_replicas = true;

    for (&id, registration) in image.brokers() {
        let mut broker = Broker::default();
        let report = report_of(id);
        broker.rack.clone_from(&registration.rack);
        broker.liveness = match (registration.is_active(), report) {
            (false, _) => Liveness::Down,
            (true, None) => Liveness::Unresponsive,
            (true, Some(_)) => Liveness::Live,
        };
        broker.is_draining = BrokerMode::Draining.applies_to(image, id);
        broker.in_maintenance = BrokerMode::Maintenance.applies_to(image, id);
        broker.is_cordoned = !registration.has_uncordoned_dirs();

        for (disk, usages) in report.into_iter().flat_map(|report| &report.0) {
            for usage in usages {
                let mut log = ReplicaLog::new(id, broker.disks.len(), usage.bytes);
                log.is_future = usage.is_future;
                logs.entry(usage.partition).or_default().push(log);
            }
            broker.disks.push(disk.clone());
        }
        cluster.brokers.insert(id, broker);
    }

    for topic in image.topics().values() {
        for (&index, state) in &topic.partitions {
            let mut partition = Partition::new(state.replicas.clone());
            partition.leader = state.leader;
            partition.isr = state.isr.clone();
            partition.adding = state.adding.clone();
            partition.removing = state.removing.clone();
            partition.topic_id = topic.id;
            partition.logs = logs.remove(&(topic.id, index)).unwrap_or_default();
            cluster.partitions.insert(TopicPartition::new(topic.name.clone(), index), partition);
        }
    }

    cluster
}

/// The throttle configs, and the partitions being reassigned in the topics that have any.
pub(super) fn throttles(image: &ClusterImage) -> (Throttles, BTreeSet<TopicPartition>) {
    let mut throttles = Throttles::default();
    let mut reassigning = BTreeSet::new();
    for (resource, configs) in image.configs() {
        let copy =
            || configs.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        if resource.kind == ConfigKind::Broker && resource.name.is_empty() {
            throttles.defaults = copy();
        } else if resource.kind == ConfigKind::Topic
            && REPLICA_KEYS.iter().any(|key| configs.contains_key(*key))
            && let Some(topic) = image.topic(&resource.name)
        {
            throttles.topics.insert(topic.name.clone(), copy());
            let moving = topic.partitions.iter().filter(|(_, state)| state.is_reassigning());
            reassigning
                .extend(moving.map(|(index, _)| TopicPartition::new(topic.name.clone(), *index)));
        }
    }
    (throttles, reassigning)
}
