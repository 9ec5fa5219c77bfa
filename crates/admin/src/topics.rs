//! Looks up, describes and trims topics.

mod configs;
mod describe;
mod trim;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, TopicMetadata};
use ottla_types::PartitionIndex;

pub(crate) use self::configs::{topics_with_config, topics_with_enabled_config};
pub use self::describe::{PartitionReport, TopicReport, add_log_offsets, describe_topic};
pub use self::trim::TrimPlan;
use crate::suggest::{is_missing, with_topic_suggestion};
use crate::{Exit, Failure};

/// Fetches a topic's metadata; if the topic does not exist, the failure suggests a similar name.
///
/// # Errors
/// Also fails if the user is not authorized to describe the topic, or no broker responds.
pub async fn require_topic(admin: &Admin, name: &str) -> Result<TopicMetadata, Failure> {
    match admin.client().refreshed_topic(name, false).await {
        Ok(topic) => Ok(topic),
        Err(error) => {
            let is_unknown = is_missing(error.code());
            let mut failure = Failure::from(error);
            if is_unknown {
                failure.message = format!("topic {name} does not exist");
                failure = with_topic_suggestion(admin.client(), name, failure).await;
            }
            Err(failure)
        }
    }
}

/// The requested partitions of the topic, or all of them if `requested` is empty. Fails if one does not exist.
pub fn requested_partitions(
    topic: &TopicMetadata,
    requested: &[u32],
) -> Result<Vec<PartitionIndex>, Failure> {
    let all: Vec<PartitionIndex> = topic.partitions.iter().map(|it| it.index).collect();
    if let Some(missing) = requested.iter().find(|it| !all.contains(&PartitionIndex(**it))) {
        let count = pluralize(all.len(), "partition");
        let message = format!("topic {} has no partition {missing}: it has {count}", topic.name);
        return Err(
            Failure::new(Exit::NotFound, message).with_hint("Partitions are numbered from 0.")
        );
    }
    Ok(all.into_iter().filter(|it| requested.is_empty() || requested.contains(&it.0)).collect())
}
