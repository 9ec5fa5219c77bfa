//! Creates the topics before a run, and deletes them afterwards if the plan requests it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::{Admin, ClientError, OffsetSpec};
use ottla_types::{ErrorCode, Offset, PartitionIndex};

use tokio::task::JoinSet;

use crate::plan::Plan;

pub(crate) type Offsets = BTreeMap<PartitionIndex, Offset>;

/// The topics that a run has created.
#[derive(Default)]
pub(crate) struct CreatedTopics {
    names: Vec<String>,
    /// The pending request, which returns its topic. It outlives an interrupted setup, because it may still succeed.
    request: JoinSet<Result<String, ClientError>>,
}

impl CreatedTopics {
    /// Creates those of the plan's `setup.topics` that do not exist yet.
    pub(crate) async fn create(
        &mut self,
        admin: &Admin,
        plan: &Plan,
        warnings: &mut Vec<String>,
    ) -> Result<(), ClientError> {
        // Create one topic per request, because the controller limits the number of partitions per request.
        for topic in &plan.topics {
            let admin = Admin::new(admin.client().clone());
            let new = topic.clone();
            // The request runs as a task, so that it outlives an interrupted setup and its topic can still be deleted.
            self.request.spawn(async move {
                admin.create_topics(std::slice::from_ref(&new), false).await?.pop().transpose()?;
                Ok(new.name)
            });

            match self.finish_request().await {
                Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {
                    let writes = plan.scenarios.iter().any(|it| it.writes_to(&topic.name));
                    let effect = if writes {
                        "this run writes its test records into it"
                    } else {
                        "this run does not write to it"
                    };

                    warnings.push(format!(
                        "topic {} already exists and keeps its partitions and configs; {effect}, and will not delete it",
                        topic.name
                    ));
                }
                created => created?,
            }
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.request.is_empty()
    }

    pub(crate) async fn delete(&mut self, admin: &Admin) -> Result<(), ClientError> {
        // If the request fails, there is nothing to delete.
        let _ = self.finish_request().await;
        delete(admin, &self.names).await
    }

    async fn finish_request(&mut self) -> Result<(), ClientError> {
        if let Some(joined) = self.request.join_next().await {
            self.names.push(joined.map_err(|error| ClientError::Invalid(error.to_string()))??);
        }
        Ok(())
    }
}

/// A warning for each topic outside `setup.topics` that has records and is about to get test records.
pub(crate) fn warn_about_used_topics(
    plan: &Plan,
    ends: &BTreeMap<String, Offsets>,
    warnings: &mut Vec<String>,
) {
    for (topic, offsets) in ends {
        let has_records = offsets.values().any(|end| end.0 > 0);
        let is_in_setup = plan.topics.iter().any(|it| it.name == *topic);

        if has_records && !is_in_setup && plan.scenarios.iter().any(|it| it.writes_to(topic)) {
            warnings.push(format!(
                "topic {topic} is already in use; this run writes its test records into it"
            ));
        }
    }
}

/// The current end offsets of all scenarios' topics. Waits indefinitely for new topics to get leaders, so the caller
/// must apply a timeout.
pub(crate) async fn end_offsets(
    admin: &Admin,
    plan: &Plan,
) -> Result<BTreeMap<String, Offsets>, ClientError> {
    let used: BTreeSet<_> =
        plan.scenarios.iter().flat_map(|it| it.topics.iter().chain(it.source_topic())).collect();
    let setup_topics: BTreeSet<_> = plan.topics.iter().map(|topic| &topic.name).collect();
    let mut all = BTreeMap::new();
    for topic in used {
        let found = loop {
            match list_offsets(admin, topic, OffsetSpec::Latest).await {
                Err(error) if error.is_retriable() && setup_topics.contains(topic) => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                found => break found?,
            }
        };
        all.insert(topic.clone(), found);
    }
    Ok(all)
}

pub(crate) async fn list_offsets(
    admin: &Admin,
    topic: &str,
    spec: OffsetSpec,
) -> Result<Offsets, ClientError> {
    let metadata = admin.client().refreshed_topic(topic, false).await?;
    let partitions: Vec<_> = metadata.partitions.iter().map(|partition| partition.index).collect();
    let found = admin.list_offsets(topic, &partitions, spec).await?;
    found.into_iter().map(|(index, at)| Ok((index, at?.offset.unwrap_or_default()))).collect()
}

pub(crate) async fn delete(admin: &Admin, topics: &[String]) -> Result<(), ClientError> {
    for chunk in topics.chunks(100) {
        let names: Vec<&str> = chunk.iter().map(String::as_str).collect();
        admin.delete_topics(&names).await?.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// Backoff between retries, also used as the poll timeout.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
