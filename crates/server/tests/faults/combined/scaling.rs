//! The checks of a run with `--scale`, whose operator grows and shrinks the cluster during the faults.

use anyhow::{Result, ensure};
use ottla_client::{ConfigResource, ResourceType};

use super::context::Context;

pub(super) const THROTTLE: &str = "--throttle 20000000";

/// Succeeds if every broker is unfenced and every replica is in sync, so that balancing leaves nothing out.
pub(super) async fn ensure_healthy(context: &Context) -> Result<()> {
    let metadata = context.client().metadata(None, false).await?;
    ensure!(metadata.brokers.len() == context.members().len(), "a broker is fenced");
    for topic in &metadata.topics {
        ensure!(
            topic.partitions.iter().all(|it| it.isr.len() == it.replicas.len()),
            "{} is not in sync",
            topic.name
        );
    }
    Ok(())
}

/// Succeeds if exactly the members share the replicas, no replication factor has changed, and no throttle is left.
pub(super) async fn ensure_scaled(context: &Context) -> Result<()> {
    let (admin, members) = (context.admin(), context.members());
    let mut resources = vec![ConfigResource::new(ResourceType::Broker, "")];
    let mut replicas = Vec::new();
    for topic in admin.client().metadata(None, false).await?.topics {
        let factor = context.plan.topic(&topic.name).map_or(3, |it| it.replication_factor.into());
        for partition in topic.partitions {
            let is_valid = partition.replicas.len() == factor
                && partition.replicas.iter().all(|it| members.contains(it));
            ensure!(is_valid, "{}-{} is on {:?}", topic.name, partition.index, partition.replicas);
            replicas.extend(partition.replicas);
        }
        resources.push(ConfigResource::new(ResourceType::Topic, topic.name));
    }
    for member in &members {
        // Half of an even share, because topics keep changing.
        let count = replicas.iter().filter(|it| *it == member).count();
        ensure!(
            replicas.len() / members.len() <= 2 * count,
            "broker {member} has {count} of {} replicas",
            replicas.len()
        );
    }
    for resource in resources {
        for entry in admin.describe_configs(&resource, None, false).await? {
            let is_set = entry.value.is_some_and(|value| !value.is_empty());
            ensure!(
                !is_set || !entry.name.contains("throttle"),
                "{} is left on {resource}",
                entry.name
            );
        }
    }
    Ok(())
}
