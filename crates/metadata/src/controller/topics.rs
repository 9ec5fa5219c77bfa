//! Topic creation and deletion, adding partitions, and replica placement.
//!
//! Source: the topic handling in Kafka's `ReplicationControlManager` and `ControllerApis`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{
    DirectoryId, ErrorCode, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId,
    TopicName, Uuid,
};

use super::broker_modes::{BrokerMode, format_broker_ids};
use super::configs::ConfigOrigin;
use super::op::ControllerOperation;
use super::placement::{UsableBroker, place};
use super::request::{
    ApiError, ConfigOp, CreatePartitions, CreateTopics, CreatedTopic, DeletedTopic, MorePartitions,
    NewTopic, NewTopicInfo, Outcome, Response, TopicSelector,
};
use super::schemas_topic::check_schemas_partitions;
use crate::generated::{RemoveTopicRecord, TopicRecord};
use crate::image::{ConfigResource, LeaderRecovery, PartitionState};
use crate::mirror::MirrorTopic;

/// Maximum number of partitions that one request may create.
const PARTITIONS_MAX: u64 = 10_000;
/// The metadata log's topic, which clients may not create.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// The config of a topic that imports remote segments. The lower leader epochs are reserved for their records.
pub(super) const TIER_SOURCE: &str = "ottla.tier.source";
const FIRST_EPOCH_AFTER_IMPORT: LeaderEpoch = LeaderEpoch(2);

impl ControllerOperation<'_> {
    pub(super) fn create_topics(&mut self, request: CreateTopics) -> Result<Response, ApiError> {
        let duplicates = find_duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
        let mut reported = BTreeSet::new();
        let mut results = Vec::with_capacity(request.topics.len());
        let distinct = request.topics.iter().filter(|t| !duplicates.contains(t.name.as_str()));
        self.check_total_partitions(distinct.filter(|topic| topic.name != METADATA_TOPIC))?;

        let before = self.image.clone();
        for topic in &request.topics {
            let name = topic.name.as_str();
            let result = if duplicates.contains(name) {
                if !reported.insert(name.to_owned()) {
                    continue;
                }
                Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            } else if name == METADATA_TOPIC {
                let text = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
                Err(ApiError::new(ErrorCode::InvalidRequest, text))
            } else {
                check_name(&before, name).and_then(|name| self.create_topic(name, topic))
            };
            results.push(CreatedTopic { name: name.to_owned(), result });
        }

        if request.validate_only {
            self.records.clear();
        }
        Ok(Response::TopicsCreated(results))
    }

    fn check_total_partitions<'t>(
        &self,
        topics: impl Iterator<Item = &'t NewTopic>,
    ) -> Result<(), ApiError> {
        let mut total: u64 = 0;
        for topic in topics {
            total += match (topic.assignments.len() as u64, topic.partitions) {
                (0, -1) => u64::from(self.config.default_partitions),
                (0, count) => u64::try_from(count).unwrap_or(0),
                (assigned, _) => assigned,
            };
            if total > PARTITIONS_MAX {
                let text = "Excessively large number of partitions per request.";
                return Err(ApiError::new(ErrorCode::PolicyViolation, text));
            }
        }
        Ok(())
    }

    fn create_topic(
        &mut self,
        name: TopicName,
        topic: &NewTopic,
    ) -> Result<NewTopicInfo, ApiError> {
        let null_configs: Vec<&str> = topic
            .configs
            .iter()
            .filter(|(_, value)| value.is_none())
            .map(|(name, _)| name.as_str())
            .collect();
        if !null_configs.is_empty() {
            let text =
                format!("Null value not supported for topic configs: {}", null_configs.join(","));
            return Err(ApiError::new(ErrorCode::InvalidConfig, text));
        }

        let configs: BTreeMap<String, String> = topic
            .configs
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), value.clone()?)))
            .collect();
        let resource = ConfigResource::topic(name.as_str());
        let ops: Vec<(String, ConfigOp)> = configs
            .iter()
            .map(|(key, value)| (key.clone(), ConfigOp::Set(Some(value.clone()))))
            .collect();
        let config_records =
            self.incremental_alter_records(&resource, &ops, ConfigOrigin::Creation)?;

        let states = self.new_partitions(topic)?;
        check_schemas_partitions(&configs, states.len())?;
        self.allowance.charge(states.len())?;

        let id = TopicId(self.rng.uuid());
        let info = NewTopicInfo {
            id,
            partitions: u32::try_from(states.len()).expect("at most 10,000 partitions"),
            replication_factor: states.first().map_or(0, |state| {
                u32::try_from(state.replicas.len())
                    .expect("there are no more replicas than brokers")
            }),
            configs: self.with_config_layers(&configs, |layers| self.rules.topic_configs(layers)),
        };

        self.push_v0(TopicRecord { name: name.as_str().into(), topic_id: id.0 });
        for record in config_records {
            self.push(record);
        }
        for (at, state) in (0..).zip(&states) {
            self.push_partition(id, PartitionIndex(at), state);
        }
        Ok(info)
    }

    fn push_partition(&mut self, id: TopicId, partition: PartitionIndex, state: &PartitionState) {
        let elr_enabled = self.image.elr_enabled();
        let mut state = state.clone();
        let topic = self.image.topic_by_id(id).map(|it| ConfigResource::topic(it.name.as_str()));
        let configs = topic.and_then(|it| self.image.config(&it));

        if configs.is_some_and(|it| it.contains_key(TIER_SOURCE)) {
            state.leader_epoch = state.leader_epoch.max(FIRST_EPOCH_AFTER_IMPORT);
        }
        // In a lower epoch, its batches would count as mirrored, or as written before a cut.
        if let Some(mirror) = configs.and_then(|it| MirrorTopic::from_configs(it)) {
            let first = mirror.own_epoch.unwrap_or_else(|| mirror.cut_epoch(partition));
            state.leader_epoch = state.leader_epoch.max(first);
        }

        self.push(state.to_record(id, partition, self.version, elr_enabled));
    }

    fn new_partitions(&mut self, topic: &NewTopic) -> Result<Vec<PartitionState>, ApiError> {
        if !topic.assignments.is_empty() {
            return self.partitions_from_assignment(topic);
        }

        if topic.replication_factor < -1 || topic.replication_factor == 0 {
            let text = "Replication factor must be larger than 0, or -1 to use the default value.";
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, text));
        }
        if topic.partitions < -1 || topic.partitions == 0 {
            let text = "Number of partitions was set to an invalid non-positive value.";
            return Err(ApiError::new(ErrorCode::InvalidPartitions, text));
        }

        let count = u32::try_from(topic.partitions).unwrap_or(self.config.default_partitions);
        let replicas = match topic.replication_factor {
            -1 => self.config.default_replication_factor,
            factor => factor,
        };
        let replication_error = |reason: &str| {
            let text = format!("Unable to replicate the partition {replicas} time(s): {reason}");
            ApiError::new(ErrorCode::InvalidReplicationFactor, text)
        };

        let placed =
            self.place_replicas(count, replicas).map_err(|reason| replication_error(&reason))?;
        let all_fenced = "All brokers are currently fenced or in controlled shutdown.";
        let states = placed.into_iter().map(|replicas| {
            self.new_partition(replicas).ok_or_else(|| replication_error(all_fenced))
        });
        states.collect()
    }

    fn place_replicas(
        &mut self,
        partitions: u32,
        replicas: i16,
    ) -> Result<Vec<Vec<NodeId>>, String> {
        let usable: Vec<UsableBroker> = self
            .image
            .brokers()
            .values()
            .filter(|b| !self.sessions.is_shutting_down(b.id) && b.has_uncordoned_dirs())
            .filter(|b| !BrokerMode::Draining.applies_to(&self.image, b.id))
            .map(|b| UsableBroker { id: b.id, rack: b.rack.clone(), fenced: b.fenced })
            .collect();
        let partitions = usize::try_from(partitions).expect("u32 fits in usize");
        place(&usable, partitions, replicas, self.rng).map_err(|reason| {
            match format_broker_ids(BrokerMode::Draining.brokers(&self.image)).as_str() {
                "" => reason,
                ids => format!("{reason} Draining brokers ({ids}) get no new replicas."),
            }
        })
    }

    /// A new partition whose ISR is its active replicas; `None` if no replica is active.
    fn new_partition(&self, replicas: Vec<NodeId>) -> Option<PartitionState> {
        let isr: Vec<NodeId> =
            replicas.iter().copied().filter(|node| self.image.is_active(*node)).collect();
        let leader = *isr
            .iter()
            .min_by_key(|node| BrokerMode::Maintenance.applies_to(&self.image, **node))?;

        let default_dir = |node: &NodeId| {
            if !self.version.supports_directory_assignment() {
                return DirectoryId::MIGRATING;
            }
            self.image.broker(*node).map_or(DirectoryId::UNASSIGNED, |b| b.default_dir())
        };

        let epoch = self.image.initial_partition_epoch();
        Some(PartitionState {
            directories: replicas.iter().map(default_dir).collect(),
            replicas,
            isr,
            removing: Vec::new(),
            adding: Vec::new(),
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            leader: Some(leader),
            recovery: LeaderRecovery::Recovered,
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(epoch),
        })
    }

    fn partitions_from_assignment(
        &self,
        topic: &NewTopic,
    ) -> Result<Vec<PartitionState>, ApiError> {
        let not_default_error = |clause: &str| {
            let text =
                format!("A manual partition assignment was specified, but {clause} set to -1.");
            ApiError::new(ErrorCode::InvalidRequest, text)
        };

        if topic.replication_factor != -1 {
            return Err(not_default_error("replication factor was not"));
        }
        if topic.partitions != -1 {
            return Err(not_default_error("numPartitions was not"));
        }

        let invalid = |text: String| ApiError::new(ErrorCode::InvalidReplicaAssignment, text);
        let mut states = BTreeMap::new();
        // The first partition sets the replication factor that the others must have.
        let mut factor = None;
        for (partition, brokers) in &topic.assignments {
            if states.contains_key(partition) {
                return Err(invalid(format!(
                    "Found multiple manual partition assignments for partition {partition}"
                )));
            }
            let replicas = self.check_assignment(brokers, factor, &[])?;
            factor = Some(replicas.len());
            let state = self.new_partition(replicas);
            states.insert(*partition, state.ok_or_else(|| all_fenced_error(*partition))?);
        }

        let is_consecutive =
            states.keys().zip(0..).all(|(partition, expected)| *partition == expected);
        if !is_consecutive {
            let text = "partitions should be a consecutive 0-based integer sequence";
            return Err(invalid(text.to_owned()));
        }
        Ok(states.into_values().collect())
    }

    /// Validates the manual replica assignment of one partition, which now has the replicas `current`.
    pub(super) fn check_assignment(
        &self,
        brokers: &[i32],
        factor: Option<usize>,
        current: &[NodeId],
    ) -> Result<Vec<NodeId>, ApiError> {
        let invalid = |text: String| ApiError::new(ErrorCode::InvalidReplicaAssignment, text);
        let includes = "The manual partition assignment includes";
        if brokers.is_empty() {
            return Err(invalid(format!("{includes} an empty replica list.")));
        }

        let mut sorted = brokers.to_vec();
        sorted.sort_unstable();
        let mut previous = None;
        for id in sorted {
            let broker = NodeId::from_wire(id).and_then(|node| self.image.broker(node));
            let Some(broker) = broker else {
                return Err(invalid(format!(
                    "{includes} broker {id}, but no such broker is registered."
                )));
            };

            // Kafka 4.4 also rejects a cordoned broker that has the replica already, so that no other replica of the
            // partition can be reassigned. Kafka 4.3.1 accepts it.
            let is_new = !current.contains(&broker.id);
            if is_new && !broker.has_uncordoned_dirs() {
                return Err(invalid(format!(
                    "{includes} broker {id}, but all its log directories are cordoned."
                )));
            }
            if is_new && BrokerMode::Draining.applies_to(&self.image, broker.id) {
                return Err(invalid(format!(
                    "{includes} broker {id}, but it is draining. Run `ottla broker undrain {id}` to use it again."
                )));
            }

            if previous == Some(id) {
                return Err(invalid(format!("{includes} the broker {id} more than once.")));
            }
            previous = Some(id);
        }

        if let Some(factor) = factor.filter(|factor| *factor != brokers.len()) {
            return Err(invalid(format!(
                "{includes} a partition with {} replica(s), but this is not consistent with \
                 previous partitions, which have {factor} replica(s).",
                brokers.len()
            )));
        }

        Ok(brokers.iter().filter_map(|id| NodeId::from_wire(*id)).collect())
    }

    /// DeleteTopics, by name or id.
    pub(super) fn delete_topics(
        &mut self,
        request: &[TopicSelector],
    ) -> Result<Response, ApiError> {
        if !self.config.delete_topics_enabled {
            return Err(ErrorCode::TopicDeletionDisabled.into());
        }

        // An entry selects its topic by name and has a zero id, or by id and has no name.
        let without_id = request.iter().filter(|topic| topic.id.0.is_zero());
        let duplicate_names = find_duplicates(without_id.filter_map(|topic| topic.name.as_deref()));
        let ids = request.iter().filter(|topic| topic.name.is_none()).map(|topic| topic.id);
        let duplicate_ids = find_duplicates(ids.clone());

        // Find the topics that are selected in both ways before any of them is deleted.
        let selected_by_id: BTreeSet<TopicId> =
            ids.filter(|id| !duplicate_ids.contains(id)).collect();
        let selected_by_name: BTreeSet<TopicId> = request
            .iter()
            .filter_map(|topic| {
                topic.name.as_deref().filter(|name| !duplicate_names.contains(name))
            })
            .filter_map(|name| self.image.topic(name).map(|topic| topic.id))
            .collect();

        let mut results: Vec<DeletedTopic> = Vec::with_capacity(request.len());
        let mut reported_duplicates = BTreeSet::new();
        for topic in request {
            let is_duplicate = match topic.name.as_deref() {
                Some(name) => topic.id.0.is_zero() && duplicate_names.contains(name),
                None => !topic.id.0.is_zero() && duplicate_ids.contains(&topic.id),
            };
            if is_duplicate {
                // All copies of a duplicate share one result.
                if reported_duplicates.insert((topic.name.clone(), topic.id)) {
                    let field = if topic.name.is_some() { "name" } else { "id" };
                    let text = format!("Duplicate topic {field}.");
                    let result = Err(ApiError::new(ErrorCode::InvalidRequest, text));
                    results.push(DeletedTopic { name: topic.name.clone(), id: topic.id, result });
                }
                continue;
            }

            // If a topic is given both by name and by id, only the entry with its name gets a result.
            let is_also_named = topic.name.is_none() && selected_by_name.contains(&topic.id);
            if !is_also_named {
                results.push(self.delete_topic(topic, &selected_by_id));
            }
        }

        Ok(Response::TopicsDeleted(results))
    }

    fn delete_topic(&mut self, topic: &TopicSelector, by_id: &BTreeSet<TopicId>) -> DeletedTopic {
        let has_id = !topic.id.0.is_zero();
        let text = match &topic.name {
            Some(name) if !has_id => return self.delete_topic_by_name(name, by_id),
            None if has_id => return self.delete_topic_by_id(topic.id),
            Some(_) => "You may not specify both topic name and topic id.",
            None => "Neither topic name nor id were specified.",
        };
        let result = Err(ApiError::new(ErrorCode::InvalidRequest, text));
        DeletedTopic { name: topic.name.clone(), id: topic.id, result }
    }

    fn delete_topic_by_id(&mut self, id: TopicId) -> DeletedTopic {
        let Some(name) = self.image.topic_by_id(id).map(|topic| topic.name.to_string()) else {
            let text = "This server does not host this topic ID.";
            let result = Err(ApiError::new(ErrorCode::UnknownTopicId, text));
            return DeletedTopic { name: None, id, result };
        };
        DeletedTopic { name: Some(name), id, result: self.remove_topic(id) }
    }

    /// `by_id` holds the topics that the same request names by id.
    fn delete_topic_by_name(&mut self, name: &str, by_id: &BTreeSet<TopicId>) -> DeletedTopic {
        let Some(id) = self.image.topic(name).map(|topic| topic.id) else {
            let text = "This server does not host this topic-partition.";
            let result = Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, text));
            return DeletedTopic { name: Some(name.to_owned()), id: TopicId(Uuid::ZERO), result };
        };

        let result = if by_id.contains(&id) {
            let text = "The provided topic name maps to an ID that was already supplied.";
            Err(ApiError::new(ErrorCode::InvalidRequest, text))
        } else {
            self.remove_topic(id)
        };
        DeletedTopic { name: Some(name.to_owned()), id, result }
    }

    fn remove_topic(&mut self, id: TopicId) -> Outcome {
        let topic = self.image.topic_by_id(id);
        if let Some(topic) = topic {
            self.protect_schemas_topic(&topic.name, "be deleted")?;
        }

        let partitions = topic.map_or(0, |topic| topic.partitions.len());
        self.allowance.charge(partitions)?;
        self.push_v0(RemoveTopicRecord { topic_id: id.0 });
        Ok(())
    }

    pub(super) fn create_partitions(
        &mut self,
        request: &CreatePartitions,
    ) -> Result<Response, ApiError> {
        let duplicates = find_duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
        let mut results = Vec::with_capacity(request.topics.len());
        for name in &duplicates {
            let error = ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
            results.push(((*name).to_owned(), Err(error)));
        }
        for topic in &request.topics {
            if !duplicates.contains(topic.name.as_str()) {
                let result = self.add_partitions(topic);
                results.push((topic.name.clone(), result));
            }
        }
        if request.validate_only {
            self.records.clear();
        }
        Ok(Response::PartitionsCreated(results))
    }

    fn add_partitions(&mut self, request: &MorePartitions) -> Outcome {
        let Some(topic) = self.image.topic(&request.name).cloned() else {
            return Err(ErrorCode::UnknownTopicOrPartition.into());
        };
        self.protect_schemas_topic(&request.name, "get more partitions")?;

        let current = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let invalid_count = |text: String| ApiError::new(ErrorCode::InvalidPartitions, text);
        if request.count == current {
            return Err(invalid_count(format!("Topic already has {current} partition(s).")));
        }
        if request.count < current {
            return Err(invalid_count(format!(
                "The topic {} currently has {current} partition(s); {} would not be an increase.",
                request.name, request.count
            )));
        }

        let additional = u32::try_from(request.count - current).expect("checked to be positive");

        // Leave out the replicas that a reassignment is removing. Kafka counts them, which gives the new partitions too
        // many replicas.
        let factor = topic.partitions.values().next().map_or(1, |state| {
            state.replicas.iter().filter(|id| !state.removing.contains(id)).count()
        });

        match &request.assignments {
            Some(assignments) if u32::try_from(assignments.len()) != Ok(additional) => {
                let text = format!(
                    "Attempted to add {additional} additional partition(s), but only {} assignment(s) \
                     were specified.",
                    assignments.len()
                );
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, text));
            }
            None if u64::from(additional) > PARTITIONS_MAX => {
                let text = "Unable to perform excessively large batch operation.";
                return Err(ApiError::new(ErrorCode::PolicyViolation, text));
            }
            _ => {}
        }

        self.allowance.charge(usize::try_from(additional).expect("u32 fits in usize"))?;
        let states = match &request.assignments {
            Some(assignments) => self.assigned_partitions(current, assignments, factor)?,
            None => self.placed_partitions(additional, factor)?,
        };

        let first_index = u32::try_from(current).expect("a length is not negative");
        for (at, state) in (first_index..).zip(&states) {
            self.push_partition(topic.id, PartitionIndex(at), state);
        }
        Ok(())
    }

    /// New partitions with manual assignments, numbered from `first`.
    fn assigned_partitions(
        &self,
        first: i32,
        assignments: &[Vec<i32>],
        replicas: usize,
    ) -> Result<Vec<PartitionState>, ApiError> {
        let mut states = Vec::new();
        for (at, brokers) in (first..).zip(assignments) {
            let nodes = self.check_assignment(brokers, Some(replicas), &[])?;
            states.push(self.new_partition(nodes).ok_or_else(|| all_fenced_error(at))?);
        }
        Ok(states)
    }

    /// `count` new partitions whose replicas the controller places.
    fn placed_partitions(
        &mut self,
        count: u32,
        replicas: usize,
    ) -> Result<Vec<PartitionState>, ApiError> {
        let factor = i16::try_from(replicas).unwrap_or(i16::MAX);
        let invalid_factor = |reason| ApiError::new(ErrorCode::InvalidReplicationFactor, reason);

        let mut states = Vec::new();
        for nodes in self.place_replicas(count, factor).map_err(invalid_factor)? {
            let Some(state) = self.new_partition(nodes) else {
                return Err(invalid_factor(format!(
                    "Unable to replicate the partition {replicas} time(s): All brokers are \
                     currently fenced or in controlled shutdown."
                )));
            };
            states.push(state);
        }
        Ok(states)
    }
}

fn check_name(image: &crate::ClusterImage, name: &str) -> Result<TopicName, ApiError> {
    let invalid = |text: String| ApiError::new(ErrorCode::InvalidTopicException, text);
    let parsed = TopicName::parse(name).map_err(|reason| invalid(reason.message(name)))?;
    if image.topic(name).is_some() {
        let text = format!("Topic '{name}' already exists.");
        return Err(ApiError::new(ErrorCode::TopicAlreadyExists, text));
    }
    if let Some(other) = image.indexes().colliding_topic(name) {
        let text = format!("Topic '{name}' collides with existing topic: {other}");
        return Err(invalid(text));
    }
    Ok(parsed)
}

fn all_fenced_error(partition: i32) -> ApiError {
    let text = format!(
        "All brokers specified in the manual partition assignment for partition {partition} are \
         fenced or in controlled shutdown."
    );
    ApiError::new(ErrorCode::InvalidReplicaAssignment, text)
}

fn find_duplicates<T: Ord + Copy>(items: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| !seen.insert(*item)).collect()
}
