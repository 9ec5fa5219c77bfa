//! The start and end offsets of the partitions that a group consumes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ottla_cli_support::leader_requests::{PartitionResults, list_offsets};
use ottla_client::{Admin, ClientError, OffsetSpec, TopicMetadata};
use ottla_types::{ErrorCode, Offset, PartitionIndex};

use super::offsets::PartitionKey;

type PartitionsByTopic = BTreeMap<String, Vec<PartitionIndex>>;

/// The offsets that are available. A partition may be offline, or its topic deleted while the group has offsets.
#[derive(Default)]
pub(super) struct LogOffsets {
    pub(super) starts: BTreeMap<PartitionKey, Offset>,
    pub(super) ends: BTreeMap<PartitionKey, Offset>,
    /// The topics that the user may not describe.
    pub(super) denied: BTreeSet<String>,
}

impl LogOffsets {
    pub(super) async fn fetch(admin: &Admin, keys: &BTreeSet<&PartitionKey>) -> Self {
        let mut offsets = Self::default();

        let retries = match fetch_topics(admin, keys).await {
            Ok(topics) => offsets.ask_leaders(admin, &topics).await,
            Err(_) => {
                let mut all = PartitionsByTopic::new();
                for (topic, index) in keys {
                    all.entry(topic.clone()).or_default().push(*index);
                }
                all
            }
        };

        offsets.retry_ends(admin, retries).await;
        offsets
    }

    /// Asks each leader once. Returns the partitions whose end offset is worth a retry.
    async fn ask_leaders(&mut self, admin: &Admin, topics: &[TopicMetadata]) -> PartitionsByTopic {
        for topic in topics {
            if topic.error.as_ref().is_some_and(|it| it.code == ErrorCode::TopicAuthorizationFailed)
            {
                self.denied.insert(topic.name.clone());
            }
        }

        let (earliest, latest) = tokio::join!(
            list_offsets(admin.client(), topics, OffsetSpec::Earliest, false),
            list_offsets(admin.client(), topics, OffsetSpec::Latest, false),
        );

        self.starts = known_offsets(&earliest);
        self.ends = known_offsets(&latest);

        let mut retries = PartitionsByTopic::new();
        for (topic, partitions) in &latest {
            for (index, result) in partitions {
                if let Err(error) = result
                    && error.is_retriable()
                    && error.code() != Some(ErrorCode::LeaderNotAvailable)
                {
                    retries.entry(topic.clone()).or_default().push(*index);
                }
            }
        }
        retries
    }

    async fn retry_ends(&mut self, admin: &Admin, retries: PartitionsByTopic) {
        // Each retry can wait for a timeout, so none starts after the first timeout.
        let deadline = Instant::now() + admin.client().options().api_timeout;

        for (topic, indexes) in retries {
            if Instant::now() >= deadline {
                return;
            }

            let listed = admin.list_offsets(&topic, &indexes, OffsetSpec::Latest).await;
            for (index, result) in listed.unwrap_or_default() {
                if let Some(end) = result.ok().and_then(|found| found.offset) {
                    self.ends.insert((topic.clone(), index), end);
                }
            }
        }
    }
}

/// The metadata of the topics of `keys`, with only those partitions.
async fn fetch_topics(
    admin: &Admin,
    keys: &BTreeSet<&PartitionKey>,
) -> Result<Vec<TopicMetadata>, ClientError> {
    let names = Vec::from_iter(BTreeSet::from_iter(keys.iter().map(|(topic, _)| topic.as_str())));
    let mut topics = admin.client().metadata(Some(&names), false).await?.topics;

    for topic in &mut topics {
        topic.partitions.retain(|it| keys.contains(&(topic.name.clone(), it.index)));
    }
    Ok(topics)
}

fn known_offsets(results: &PartitionResults<Option<Offset>>) -> BTreeMap<PartitionKey, Offset> {
    let mut offsets = BTreeMap::new();
    for (topic, partitions) in results {
        for (index, result) in partitions {
            if let Ok(Some(offset)) = result {
                offsets.insert((topic.clone(), *index), *offset);
            }
        }
    }
    offsets
}
