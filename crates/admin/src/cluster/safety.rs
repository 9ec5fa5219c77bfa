//! Checks whether a node can restart without downtime: are there enough replicas, and are they all in sync?

use ottla_cli_support::pluralize;
use ottla_client::{
    Admin, ClientError, ConfigResource, QuorumDescription, ResourceType, TopicPartition,
};
use ottla_types::{ErrorCode, Timestamp};

use super::nodes::ClusterNode;
use crate::partitions::{fetch_reassignments, is_healthy};
use crate::text::abbreviate_list;

/// Describes what becomes unavailable during a restart even when all replicas are in sync.
pub(crate) async fn expected_downtime(
    admin: &Admin,
    nodes: &[ClusterNode],
) -> Result<Option<String>, ClientError> {
    let mut at_risk_topics = Vec::new();
    for topic in admin.client().metadata(None, false).await?.topics {
        let required_replicas = fetch_min_isr(admin, &topic.name).await?;
        if topic.partitions.iter().any(|item| item.replicas.len() <= required_replicas) {
            at_risk_topics.push(topic.name);
        }
    }
    let voters = nodes.iter().filter(|node| node.is_voter).count();
    let reasons = [
        (voters < 3).then(|| {
            format!(
                "a quorum of {} cannot tolerate the loss of a controller",
                pluralize(voters, "controller")
            )
        }),
        (!at_risk_topics.is_empty()).then(|| {
            format!(
                "the replication factor of these topics does not exceed min.insync.replicas: {}",
                abbreviate_list(&at_risk_topics)
            )
        }),
    ];
    Ok(reasons.into_iter().flatten().reduce(|item, other| format!("{item}, and {other}")))
}

/// A topic's `min.insync.replicas`, or 0 if the topic has been deleted since it was listed.
async fn fetch_min_isr(admin: &Admin, topic: &str) -> Result<usize, ClientError> {
    let resource = ConfigResource::new(ResourceType::Topic, topic);
    let configs =
        match admin.describe_configs(&resource, Some(&["min.insync.replicas"]), false).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(0),
            response => response?,
        };

    Ok(configs.first().and_then(|config| config.value.as_deref()?.parse().ok()).unwrap_or(1))
}

/// Fails with the reason if it is not safe to restart a node now.
///
/// Every voter must have caught up at or after `since`. Pass `None` on the first call, which sets it to the quorum
/// leader's current time, and pass the same variable when retrying.
pub(crate) async fn check_safe_to_restart(
    admin: &Admin,
    since: &mut Option<Timestamp>,
) -> Result<(), String> {
    let to_message = |error: ClientError| error.to_string();
    check_quorum(&admin.describe_quorum().await.map_err(to_message)?, since)?;
    let brokers = admin.describe_cluster().await.map_err(to_message)?.brokers;
    if let Some(broker) = brokers.iter().find(|broker| broker.fenced) {
        return Err(format!("broker {} is fenced", broker.id));
    }
    check_partitions(admin).await
}

/// Fails with the reason unless all replicas are in sync.
pub(crate) async fn check_partitions(admin: &Admin) -> Result<(), String> {
    let to_message = |error: ClientError| error.to_string();
    let in_progress = fetch_reassignments(admin).await.unwrap_or_default();
    let mut out_of_sync = Vec::new();
    for topic in admin.client().metadata(None, false).await.map_err(to_message)?.topics {
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| (TopicPartition::new(&topic.name, partition.index), partition));
        out_of_sync.extend(
            partitions
                .filter(|(name, partition)| !is_healthy(partition, in_progress.get(name)))
                .map(|(name, _)| name.to_string()),
        );
    }
    if out_of_sync.is_empty() {
        Ok(())
    } else {
        Err(format!("replicas of {} are not in sync", abbreviate_list(&out_of_sync)))
    }
}

/// Checks that every voter has caught up at or after `since`. Checking only for a recent catch-up time would also
/// accept a controller that has just stopped.
pub(crate) fn check_quorum(
    quorum: &QuorumDescription,
    since: &mut Option<Timestamp>,
) -> Result<(), String> {
    let leader = quorum.voters.iter().find(|voter| Some(voter.id) == quorum.leader);
    let now = leader.and_then(|leader| leader.last_fetch).ok_or("the quorum has no leader")?;
    // Lower `since` if necessary, because a new leader's clock may be behind the old leader's.
    let since = *since.insert(since.map_or(now, |since| since.min(now)));
    let mut others = quorum.voters.iter().filter(|voter| Some(voter.id) != quorum.leader);
    match others.find(|voter| voter.last_caught_up.is_none_or(|time| time < since)) {
        Some(voter) => Err(format!("controller {} has not caught up", voter.id)),
        None => Ok(()),
    }
}
