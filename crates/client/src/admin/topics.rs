//! Admin calls for topics: create, delete, add partitions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_codec::Str;
use ottla_protocol::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, create_partitions_request, create_topics_request,
    delete_topics_request,
};
use ottla_types::{ErrorCode, NodeId, Uuid};

use super::{Admin, first_error, passes};
use crate::error::{ClientError, Refusal};
use crate::tries::{Passing, Tries};

/// A topic to create.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// Number of partitions; `None` uses the broker's `num.partitions` (KIP-464).
    pub partitions: Option<u32>,
    /// Replication factor; `None` uses the broker's `default.replication.factor`.
    pub replication_factor: Option<u16>,
    /// An explicit replica assignment per partition, instead of `partitions` and `replication_factor`.
    pub assignment: Vec<Vec<NodeId>>,
    /// Configs that differ from the defaults.
    pub configs: Vec<(String, String)>,
}

/// A topic that was created or validated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedTopic {
    /// The topic id; zero if the topic was only validated.
    pub id: Uuid,
    /// Number of partitions, if the broker reported it.
    pub partitions: Option<u32>,
    /// Replication factor, if the broker reported it.
    pub replication_factor: Option<u16>,
}

impl Admin {
    /// Creates topics, or only validates the request.
    ///
    /// If a response is lost, the request is retried. An "already exists" error may then stem from the first attempt,
    /// so the topic is reported as created if it did not exist before.
    ///
    /// # Errors
    /// Fails if no broker responds. The inner results are per topic, in request order.
    pub async fn create_topics(
        &self,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> Result<Vec<Result<CreatedTopic, Refusal>>, ClientError> {
        let missing = if validate_only { BTreeSet::new() } else { self.missing(topics).await? };
        let passing = Passing { missing: false, outage: true };
        let mut tries = Tries::new(&self.client, "creating topics", passing);
        let mut results: BTreeMap<&str, Result<CreatedTopic, Refusal>> = BTreeMap::new();
        let mut is_open = false;
        loop {
            // Only topics with a transient error are retried.
            let waits = |name: &str| match results.get(name) {
                Some(Err(refusal)) => passes(refusal.code),
                Some(Ok(_)) => false,
                None => true,
            };
            let left: Vec<_> = topics.iter().filter(|topic| waits(&topic.name)).collect();
            let request = CreateTopicsRequest {
                topics: left.iter().map(|topic| creatable(topic)).collect(),
                timeout_ms: self.timeout_ms(),
                validate_only,
            };
            let error = match tries.run(self.client.any(&request)).await {
                Ok(response) => {
                    for topic in left {
                        let mut result = created(&response, &topic.name);
                        let exists = matches!(&result, Err(refusal) if refusal.code == EXISTS);
                        if exists && is_open && missing.contains(&*topic.name) {
                            result = self.as_created(topic).await.map_or(result, Ok);
                        }
                        results.insert(&topic.name, result);
                    }
                    let mut refused = results.values().filter_map(|result| result.as_ref().err());
                    match refused.find(|refusal| passes(refusal.code)).cloned() {
                        Some(refusal) => refusal.into(),
                        None => break,
                    }
                }
                Err(error) => error,
            };
            is_open |= error.code() == Some(ErrorCode::RequestTimedOut)
                || matches!(error, ClientError::Call(_));
            if let Err(error) = tries.again(error).await {
                if results.is_empty() {
                    return Err(error);
                }
                break;
            }
        }
        let answer = |topic: &NewTopic| {
            let found = results.get(&*topic.name).cloned();
            found.unwrap_or_else(|| Err(no_answer(format!("topic {}", topic.name))))
        };
        Ok(topics.iter().map(answer).collect())
    }

    /// Returns the topics that do not exist yet. Empty when bootstrapping from controllers, which do not serve topic
    /// metadata.
    async fn missing<'a>(&self, topics: &'a [NewTopic]) -> Result<BTreeSet<&'a str>, ClientError> {
        if self.client.options().controllers {
            return Ok(BTreeSet::new());
        }
        let names: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
        let ask = || self.client.metadata(Some(&names), false);
        let (known, _) = self.repeat("checking whether topics exist", ask, |_| 0).await?;
        let unknown = ErrorCode::UnknownTopicOrPartition;
        let is_missing = |name: &&str| {
            let error = known.topic(name).and_then(|topic| topic.error.as_ref());
            error.is_some_and(|error| error.code == unknown)
        };
        Ok(names.into_iter().filter(is_missing).collect())
    }

    /// Returns the topic if an earlier attempt created it with the requested partition count and replication factor.
    async fn as_created(&self, topic: &NewTopic) -> Option<CreatedTopic> {
        let known = self.client.refreshed_topic(&topic.name, false).await.ok()?;
        let partitions = u32::try_from(known.partitions.len()).ok();
        let first = known.partitions.first();
        let replication_factor = first.and_then(|one| u16::try_from(one.replicas.len()).ok());
        let is_so = topic.partitions.is_none_or(|count| Some(count) == partitions)
            && topic.replication_factor.is_none_or(|count| Some(count) == replication_factor);
        is_so.then_some(CreatedTopic { id: known.id, partitions, replication_factor })
    }

    /// Deletes topics by name. A missing topic is reported as deleted if the response to an earlier attempt was lost.
    ///
    /// # Errors
    /// See [`Self::create_topics`].
    pub async fn delete_topics(
        &self,
        names: &[&str],
    ) -> Result<Vec<Result<(), Refusal>>, ClientError> {
        let ask = || async {
            let connection = self.client.bootstrap().await?;
            let by_state = connection.version_of::<DeleteTopicsRequest>(i16::MAX)? >= 6;
            let mut request =
                DeleteTopicsRequest { timeout_ms: self.timeout_ms(), ..Default::default() };
            if by_state {
                let state = |name: &&str| delete_topics_request::DeleteTopicState {
                    name: Some(Str::from(*name)),
                    ..Default::default()
                };
                request.topics = names.iter().map(state).collect();
            } else {
                request.topic_names = names.iter().map(|name| Str::from(*name)).collect();
            }
            connection.send(&request).await
        };
        let code = |response: &DeleteTopicsResponse| {
            first_error(response.responses.iter().map(|one| one.error_code))
        };
        let (response, is_open) = self.repeat("deleting topics", ask, code).await?;
        let gone = ErrorCode::UnknownTopicOrPartition.code();
        let answer = |name: &&str| {
            let what = || format!("topic {name}");
            let found = response.responses.iter().find(|one| one.name.as_deref() == Some(*name));
            let found = found.ok_or_else(|| no_answer(what()))?;
            self.client.forget_topic(name);
            if is_open && found.error_code == gone {
                return Ok(());
            }
            Refusal::check(found.error_code, found.error_message.as_deref(), what)
        };
        Ok(names.iter().map(answer).collect())
    }

    /// Increases a topic's partition count to `count`, or only validates the request.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn create_partitions(
        &self,
        topic: &str,
        count: u32,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let wire = i32::try_from(count)
            .map_err(|_| ClientError::Invalid(format!("partition count {count} is too large")))?;
        let request = CreatePartitionsRequest {
            topics: vec![create_partitions_request::CreatePartitionsTopic {
                name: Str::from(topic),
                count: wire,
                assignments: None,
            }],
            timeout_ms: self.timeout_ms(),
            validate_only,
        };
        let code = |response: &CreatePartitionsResponse| {
            first_error(response.results.iter().map(|result| result.error_code))
        };
        let (response, is_open) = self.ask("adding partitions", &request, code).await?;
        let what = || format!("topic {topic}");
        let found = response.results.first().ok_or_else(|| no_answer(what()))?;
        self.client.forget_topic(topic);
        let checked = Refusal::check(found.error_code, found.error_message.as_deref(), what);
        if is_open && found.error_code == ErrorCode::InvalidPartitions.code() {
            // An earlier attempt may have added the partitions, and its response was lost.
            let known = self.client.refreshed_topic(topic, false).await?;
            if u32::try_from(known.partitions.len()) == Ok(count) {
                return Ok(());
            }
        }
        Ok(checked?)
    }
}

/// Extracts the result for one topic.
fn created(response: &CreateTopicsResponse, name: &str) -> Result<CreatedTopic, Refusal> {
    let what = || format!("topic {name}");
    let found = response.topics.iter().find(|result| *result.name == *name);
    let found = found.ok_or_else(|| no_answer(what()))?;
    Refusal::check(found.error_code, found.error_message.as_deref(), what)?;
    Ok(CreatedTopic {
        id: found.topic_id,
        partitions: u32::try_from(found.num_partitions).ok(),
        replication_factor: u16::try_from(found.replication_factor).ok(),
    })
}

fn creatable(topic: &NewTopic) -> create_topics_request::CreatableTopic {
    let assignments = topic.assignment.iter().zip(0_i32..).map(|(brokers, partition_index)| {
        let broker_ids = brokers.iter().map(|id| id.to_wire()).collect();
        create_topics_request::CreatableReplicaAssignment { partition_index, broker_ids }
    });
    let configs = topic.configs.iter().map(|(name, value)| {
        let (name, value) = (Str::from(name.as_str()), Some(Str::from(value.as_str())));
        create_topics_request::CreatableTopicConfig { name, value }
    });
    let wire = |count: Option<u32>| count.map_or(-1, |n| i32::try_from(n).unwrap_or(i32::MAX));
    let factor = topic.replication_factor.map_or(-1, |n| i16::try_from(n).unwrap_or(i16::MAX));
    create_topics_request::CreatableTopic {
        name: Str::from(topic.name.as_str()),
        num_partitions: wire(topic.partitions),
        replication_factor: factor,
        assignments: assignments.collect(),
        configs: configs.collect(),
    }
}

/// The error for a response that lacks a requested item.
pub(super) fn no_answer(what: String) -> Refusal {
    Refusal {
        what,
        code: ErrorCode::UnknownServerError,
        message: Some("missing from the broker's response".to_owned()),
    }
}

const EXISTS: ErrorCode = ErrorCode::TopicAlreadyExists;
