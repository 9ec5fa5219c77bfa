//! Reads and changes throttle configs. The planner decides what to change.

use std::collections::BTreeSet;

use ottla_cli_support::{pluralize, throttle as kafka_throttle};
use ottla_client::{
    Admin, AlterOp, ClientError, ConfigAlteration, ConfigResource, ConfigSource, ResourceType,
};
use ottla_planner::throttle::{Change, Changes, PINNED_KEY, REPLICA_KEYS, Throttles, Traffic};
use ottla_planner::{Cluster, Liveness, Move};
use ottla_protocol::DescribeConfigsRequest;
use ottla_protocol::describe_configs_request::DescribeConfigsResource;
use ottla_types::{ErrorCode, NodeId, TopicName, TopicPartition};

use super::snapshot::{self, BROKER_TIMEOUT, SETTLE_INTERVAL};
use crate::Reporter;

const MAX_TOPICS_PER_REQUEST: usize = 1_000;

/// A limit on the traffic of reassignments.
#[derive(Clone, Copy, Debug)]
pub enum ThrottleRate {
    /// No throttle.
    Unlimited,
    /// The limit for each broker. The configs are signed, so it must fit in an `i64`.
    BytesPerSecond(u64),
}

/// Throttles the ongoing reassignments or, with [`ThrottleRate::Unlimited`], removes all replication throttles.
pub async fn set_throttle(
    admin: &Admin,
    rate: ThrottleRate,
    reporter: &dyn Reporter,
) -> Result<(), ClientError> {
    match rate {
        ThrottleRate::BytesPerSecond(rate) => set_rate(admin, rate, reporter).await,
        ThrottleRate::Unlimited => remove_all(admin, reporter).await,
    }
}

async fn set_rate(admin: &Admin, rate: u64, reporter: &dyn Reporter) -> Result<(), ClientError> {
    let cluster = snapshot::fetch_assignments(admin).await?;
    let running = cluster.partitions.iter().filter(|(_, it)| it.is_reassigning());
    let moves =
        Vec::from_iter(running.map(|(name, it)| Move::new(name, it, it.target().collect())));

    let current = fetch(admin, moves.iter().map(|it| &it.partition.topic).collect()).await?;
    if !moves.is_empty() || Traffic::ALL.iter().any(|it| current.is_managed(*it)) {
        alter(admin, current.pin(&moves, rate)).await?;

        // Kafka's tool sets per-broker rates, which would take precedence.
        let keys = Traffic::Replication.rate_keys();
        let changes = Vec::from_iter(
            keys.iter().map(|key| to_alteration(key, Change::Set(rate.to_string()))),
        );
        for id in brokers_with_own_rate(admin, &cluster).await {
            admin.alter_configs(&broker_resource(id), &changes, false).await?;
        }
    }

    reporter.info(&format!(
        "throttled {} to {rate} bytes per second per broker",
        pluralize(moves.len(), "reassignment")
    ));
    Ok(())
}

/// Also removes the lists and per-broker rates that other tools have set.
async fn remove_all(admin: &Admin, reporter: &dyn Reporter) -> Result<(), ClientError> {
    let cluster = snapshot::fetch_assignments(admin).await?;
    let (live, down): (Vec<NodeId>, Vec<NodeId>) =
        cluster.brokers.keys().partition(|id| cluster.is_up(**id));
    for id in &down {
        reporter.warn(&format!(
            "broker {id} is down, so any throttle rate that was set on it is unchanged"
        ));
    }
    kafka_throttle::clear_broker_throttles(admin, live.iter().map(|id| id.to_wire())).await?;

    let mut current = fetch(admin, cluster.partitions.keys().map(|it| &it.topic).collect()).await?;
    alter(admin, current.release_rates(|_| false)).await?;
    current.topics.retain(|_, configs| configs.values().flatten().any(|list| !list.is_empty()));
    kafka_throttle::clear_topic_throttles(admin, current.topics.keys().map(TopicName::as_str))
        .await?;

    let scope = if down.is_empty() { "all brokers" } else { "the live brokers" };
    reporter.info(&format!(
        "removed the throttles from {scope} and {}",
        pluralize(current.topics.len(), "topic")
    ));
    Ok(())
}

/// Removes these partitions' managed entries from the lists of throttled replicas.
pub(super) async fn release(
    admin: &Admin,
    partitions: BTreeSet<&TopicPartition>,
) -> Result<(), ClientError> {
    let current = fetch(admin, partitions.iter().map(|it| &it.topic).collect()).await?;
    let mut others = current.managed_partitions();
    others.retain(|it| !partitions.contains(it));
    alter(admin, current.release_replicas(&others)).await
}

/// Removes the managed throttles that no move uses, including those of commands that were killed.
pub(super) async fn clean_up(admin: &Admin, has_throttled: bool, reporter: &dyn Reporter) {
    if let Err(error) = try_clean_up(admin, has_throttled).await {
        reporter.warn(&format!(
            "failed to remove unused throttles; `ottla partition throttle none` removes all: {error}"
        ));
    }
}

async fn try_clean_up(admin: &Admin, has_throttled: bool) -> Result<(), ClientError> {
    let rates = fetch(admin, BTreeSet::new()).await?;
    if !has_throttled && !Traffic::ALL.iter().any(|it| rates.is_managed(*it)) {
        return Ok(());
    }

    let names = snapshot::fetch_assignments(admin).await?.partitions;
    let current = fetch(admin, names.keys().map(|it| &it.topic).collect()).await?;

    // Look at the moves after the configs, because another client sets its throttle just before it starts a move.
    tokio::time::sleep(SETTLE_INTERVAL).await;
    let mut cluster = snapshot::fetch_assignments(admin).await?;
    if current.is_managed(Traffic::LogDirs) {
        snapshot::add_all_disks(admin, &mut cluster).await;
    }

    let in_use = snapshot::reassigning(&cluster);
    alter(admin, current.release_replicas(&in_use)).await?;

    let unused_rates = current.release_rates(|traffic| match traffic {
        Traffic::Replication => current.throttles_any(&in_use),
        _ => cluster.partitions.values().flat_map(|it| &it.logs).any(|log| log.is_future),
    });
    alter(admin, unused_rates).await
}

/// Warns about the rates that apply instead of the command's own.
pub(super) async fn warn_about_other_rates(
    admin: &Admin,
    cluster: &Cluster,
    reporter: &dyn Reporter,
) -> Result<(), ClientError> {
    let current = fetch(admin, BTreeSet::new()).await?;
    for traffic in Traffic::ALL.into_iter().filter(|it| current.has_operator_rate(*it)) {
        reporter.warn(&format!(
            "keeping the cluster-wide {} instead of this command's throttle",
            traffic.rate_keys().join(" and ")
        ));
    }

    if current.defaults.contains_key(PINNED_KEY) {
        reporter.warn(
            "keeping the rate set by `ottla partition throttle` instead of this command's throttle",
        );
    }

    for id in brokers_with_own_rate(admin, cluster).await {
        reporter.warn(&format!(
            "broker {id} keeps its own throttle rate; `ottla partition throttle` changes or removes it"
        ));
    }
    Ok(())
}

/// Leaves out the brokers that do not respond, whose rates could not be changed either.
async fn brokers_with_own_rate(admin: &Admin, cluster: &Cluster) -> Vec<NodeId> {
    let mut found = Vec::new();
    for (id, _) in cluster.brokers.iter().filter(|(_, it)| it.liveness == Liveness::Live) {
        let resource = broker_resource(*id);
        let request =
            admin.describe_configs(&resource, Some(Traffic::Replication.rate_keys()), false);
        if let Ok(Ok(entries)) = tokio::time::timeout(BROKER_TIMEOUT, request).await
            && entries.iter().any(|entry| entry.source == ConfigSource::DynamicBroker)
        {
            found.push(*id);
        }
    }
    found
}

/// A topic that was deleted, or whose configs the user may not read, appears without configs.
pub(super) async fn fetch(
    admin: &Admin,
    topics: BTreeSet<&TopicName>,
) -> Result<Throttles, ClientError> {
    let mut throttles = Throttles::default();
    throttles.defaults = snapshot::fetch_defaults(admin).await?;

    for chunk in Vec::from_iter(topics).chunks(MAX_TOPICS_PER_REQUEST) {
        let resources = chunk.iter().map(|topic| DescribeConfigsResource {
            resource_type: ResourceType::Topic.code(),
            resource_name: topic.as_str().into(),
            configuration_keys: Some(REPLICA_KEYS.map(Into::into).to_vec()),
        });
        let request =
            DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
        let response = admin.client().connect_to_any_broker().await?.send(&request).await?;

        for result in response.results {
            let Ok(topic) = TopicName::parse(&result.resource_name) else { continue };
            let configs = result
                .configs
                .iter()
                .map(|it| (it.name.to_string(), it.value.as_ref().map(ToString::to_string)));
            throttles.topics.insert(topic, configs.collect());
        }
    }
    Ok(throttles)
}

pub(super) async fn alter(admin: &Admin, changes: Changes) -> Result<(), ClientError> {
    for (topic, changes) in changes {
        let resource = match topic {
            Some(topic) => ConfigResource::new(ResourceType::Topic, topic.as_str()),
            None => ConfigResource::new(ResourceType::Broker, ""),
        };
        let alterations =
            Vec::from_iter(changes.into_iter().map(|(key, change)| to_alteration(key, change)));

        match admin.alter_configs(&resource, &alterations, false).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
            result => result?,
        }
    }
    Ok(())
}

fn to_alteration(key: &str, change: Change) -> ConfigAlteration {
    let (op, value) = match change {
        Change::Set(value) => (AlterOp::Set, Some(value)),
        Change::Delete => (AlterOp::Delete, None),
        Change::Append(value) => (AlterOp::Append, Some(value)),
        Change::Subtract(value) => (AlterOp::Subtract, Some(value)),
    };
    ConfigAlteration { name: key.to_owned(), op, value }
}

fn broker_resource(id: NodeId) -> ConfigResource {
    ConfigResource::new(ResourceType::Broker, id.to_string())
}
