//! Admin calls for topics: create, delete, add partitions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, create_partitions_request, create_topics_request,
    delete_topics_request,
};
use ottla_types::{ErrorCode, NodeId, Uuid};

use super::{Admin, first_transient_error, is_pending, pick_error};
use crate::error::{BrokerError, ClientError, via_controller};
use crate::permission::{Requires as _, Resource};
use crate::retry::{Retrier, RetryPolicy};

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
    /// If a response is lost, the request is retried, and the retry may get TOPIC_ALREADY_EXISTS. That counts as
    /// success if the topic was missing before this call and has the requested partition count and replication factor.
    ///
    /// # Errors
    /// Fails if no broker responds. The inner results are per topic, in request order.
    pub async fn create_topics(
        &self,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> Result<Vec<Result<CreatedTopic, BrokerError>>, ClientError> {
        let missing_before =
            if validate_only { BTreeSet::new() } else { self.find_missing_topics(topics).await? };

        let policy = RetryPolicy { missing_topic: false, outage: true };
        let mut retrier = Retrier::new(&self.client, &via_controller("creating topics"), policy);
        let mut results: BTreeMap<&str, Result<CreatedTopic, BrokerError>> = BTreeMap::new();
        let mut maybe_applied = false;

        loop {
            let remaining: Vec<_> =
                topics.iter().filter(|topic| is_pending(results.get(&*topic.name))).collect();
            let request = CreateTopicsRequest {
                topics: remaining.iter().map(|topic| to_creatable_topic(topic)).collect(),
                timeout_ms: self.timeout_ms(),
                validate_only,
            };

            let error = match retrier.run(self.client.send_to_any_broker(&request)).await {
                Ok(response) => {
                    for topic in remaining {
                        let may_be_own = maybe_applied && missing_before.contains(&*topic.name);
                        let result = self.resolve_creation(&response, topic, may_be_own).await;
                        results.insert(&topic.name, result);
                    }

                    let Some(rejection) = first_transient_error(results.values()) else { break };
                    rejection.into()
                }
                Err(error) => error,
            };

            // After a timeout or a lost response, the topics may have been created all the same.
            maybe_applied |= error.code() == Some(ErrorCode::RequestTimedOut)
                || matches!(error, ClientError::Call(_));
            match retrier.back_off(error).await {
                Ok(()) => {}
                Err(error) if results.is_empty() => return Err(error),
                // No more retries are allowed, so the transient errors are the results of their topics.
                Err(_) => break,
            }
        }

        let result_for = |topic: &NewTopic| {
            let found = results.get(&*topic.name).cloned();
            found.unwrap_or_else(|| Err(missing_from_response(format!("topic {}", topic.name))))
        };
        Ok(topics.iter().map(result_for).collect())
    }

    /// Returns a topic's result. `may_be_own` means that an earlier attempt of this call may have created the topic.
    async fn resolve_creation(
        &self,
        response: &CreateTopicsResponse,
        topic: &NewTopic,
        may_be_own: bool,
    ) -> Result<CreatedTopic, BrokerError> {
        match creation_result(response, &topic.name) {
            Err(rejection) if may_be_own && rejection.code == ALREADY_EXISTS => {
                self.find_created_topic(topic).await.ok_or(rejection)
            }
            result => result,
        }
    }

    /// Returns the names of the topics that do not exist yet. The set is empty when bootstrapping from controllers,
    /// because they do not serve topic metadata.
    async fn find_missing_topics<'a>(
        &self,
        topics: &'a [NewTopic],
    ) -> Result<BTreeSet<&'a str>, ClientError> {
        if self.client.options().controllers {
            return Ok(BTreeSet::new());
        }
        let names: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
        let attempt = || self.client.metadata(Some(&names), false);
        let (metadata, _) =
            self.retry_idempotent("checking whether topics exist", attempt, |_| 0).await?;
        let unknown = ErrorCode::UnknownTopicOrPartition;
        let is_missing = |name: &&str| {
            let error = metadata.topic(name).and_then(|topic| topic.error.as_ref());
            error.is_some_and(|error| error.code == unknown)
        };
        Ok(names.into_iter().filter(is_missing).collect())
    }

    /// Looks up an existing topic; returns it only if it has the requested partition count and replication factor.
    async fn find_created_topic(&self, topic: &NewTopic) -> Option<CreatedTopic> {
        let metadata = self.client.refreshed_topic(&topic.name, false).await.ok()?;
        let partitions = u32::try_from(metadata.partitions.len()).ok();
        let first = metadata.partitions.first();
        let replication_factor = first.and_then(|it| u16::try_from(it.replicas.len()).ok());
        let matches_request = topic.partitions.is_none_or(|count| Some(count) == partitions)
            && topic.replication_factor.is_none_or(|count| Some(count) == replication_factor);
        matches_request.then_some(CreatedTopic { id: metadata.id, partitions, replication_factor })
    }

    /// Deletes topics by name. A missing topic is reported as deleted if the response to an earlier attempt was lost.
    ///
    /// # Errors
    /// See [`Self::create_topics`].
    pub async fn delete_topics(
        &self,
        names: &[&str],
    ) -> Result<Vec<Result<(), BrokerError>>, ClientError> {
        let attempt = || async {
            let connection = self.client.connect_to_any_broker().await?;
            let uses_topic_states = connection.version_of::<DeleteTopicsRequest>(i16::MAX)? >= 6;
            let mut request =
                DeleteTopicsRequest { timeout_ms: self.timeout_ms(), ..Default::default() };
            if uses_topic_states {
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
            pick_error(response.responses.iter().map(|it| it.error_code))
        };
        let (response, maybe_applied) =
            self.retry_idempotent(&via_controller("deleting topics"), attempt, code).await?;

        let unknown_topic = ErrorCode::UnknownTopicOrPartition.code();
        let result_for = |name: &&str| {
            let what = || format!("topic {name}");
            let found = response.responses.iter().find(|it| it.name.as_deref() == Some(*name));
            let found = found.ok_or_else(|| missing_from_response(what()))?;
            self.client.forget_topic(name);

            if maybe_applied && found.error_code == unknown_topic {
                return Ok(());
            }
            BrokerError::check(found.error_code, found.error_message.as_deref(), what)
                .requires(Operation::Delete, Resource::Topic(name))
        };
        Ok(names.iter().map(result_for).collect())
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
            pick_error(response.results.iter().map(|result| result.error_code))
        };
        let (response, maybe_applied) =
            self.send_to_any_broker(&via_controller("adding partitions"), &request, code).await?;

        let what = || format!("topic {topic}");
        let found = response.results.first().ok_or_else(|| missing_from_response(what()))?;
        self.client.forget_topic(topic);

        if maybe_applied && found.error_code == ErrorCode::InvalidPartitions.code() {
            // An earlier attempt whose response was lost may have added the partitions.
            let metadata = self.client.refreshed_topic(topic, false).await?;
            if u32::try_from(metadata.partitions.len()) == Ok(count) {
                return Ok(());
            }
        }

        BrokerError::check(found.error_code, found.error_message.as_deref(), what)
            .requires(Operation::Alter, Resource::Topic(topic))?;
        Ok(())
    }
}

fn creation_result(
    response: &CreateTopicsResponse,
    name: &str,
) -> Result<CreatedTopic, BrokerError> {
    let what = || format!("topic {name}");
    let found = response.topics.iter().find(|result| *result.name == *name);
    let found = found.ok_or_else(|| missing_from_response(what()))?;
    BrokerError::check(found.error_code, found.error_message.as_deref(), what)
        .requires(Operation::Create, Resource::Topic(name))?;
    Ok(CreatedTopic {
        id: found.topic_id,
        partitions: u32::try_from(found.num_partitions).ok(),
        replication_factor: u16::try_from(found.replication_factor).ok(),
    })
}

fn to_creatable_topic(topic: &NewTopic) -> create_topics_request::CreatableTopic {
    let assignments = topic.assignment.iter().zip(0_i32..).map(|(brokers, partition_index)| {
        let broker_ids = brokers.iter().map(|id| id.to_wire()).collect();
        create_topics_request::CreatableReplicaAssignment { partition_index, broker_ids }
    });
    let configs = topic.configs.iter().map(|(name, value)| {
        let name = Str::from(name.as_str());
        let value = Some(Str::from(value.as_str()));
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
pub(super) fn missing_from_response(what: String) -> BrokerError {
    BrokerError {
        what,
        code: ErrorCode::UnknownServerError,
        message: Some("missing from the broker's response".to_owned()),
    }
}

const ALREADY_EXISTS: ErrorCode = ErrorCode::TopicAlreadyExists;
