//! Administrative operations. Each kind runs in its own task at its own pace, so they overlap with each other and with
//! the faults. An operation that allows records to disappear notifies the checker before it sends its request.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    AlterOp, ConfigAlteration, ConfigResource, Election, NewTopic, ResourceType, TopicPartition,
};
use ottla_protocol::{
    DeleteRecordsRequest, DeleteTopicsRequest, delete_records_request, delete_topics_request,
};
use ottla_testkit::Random;
use ottla_types::{ErrorCode, Offset};

use super::{pacing_interval, registry};
use crate::combined::broker_client::{
    Assignment, BROKER_TIMEOUT_MS, BrokerClient, assignments, error_code,
};
use crate::combined::context::Context;
use crate::combined::feature::Feature;
use crate::combined::plan::{AUXILIARY_TOPICS, DYNAMIC_BROKER_CONFIGS, TOPICS, TopicPlan};

pub(super) const OPERATIONS: [Feature; 14] = [
    Feature::MinIsrChanges,
    Feature::PolicyChanges,
    Feature::BrokerConfigChanges,
    Feature::LargeMetadata,
    Feature::TieringChanges,
    Feature::TieringToggles,
    Feature::DirectoryMoves,
    Feature::Reassignments,
    Feature::RetentionTime,
    Feature::RetentionSize,
    Feature::DeleteRecords,
    Feature::RecreateTopics,
    Feature::AddPartitions,
    Feature::ConfigChanges,
];

/// The values of `remote.log.copy.disable` and `local.retention.bytes`. A topic starts and ends with the first.
pub(crate) const TIERING_MODES: [(&str, &str); 4] =
    [("false", "1"), ("false", "5000"), ("false", "-2"), ("true", "-2")];

/// This many calls of [`write_large_metadata`] make the quorum trim its write-ahead log.
pub(crate) const WRITES_PER_TRIM: u64 = 10;

pub(crate) const TIER_METADATA_TOPIC: &str = "__remote_log_metadata";

/// Longer than all outages of a run.
const YEAR_MS: i64 = 365 * 86_400_000;

const MAX_ADDED_PARTITIONS: u32 = 6;
const MAX_AUXILIARY_REPLICAS: usize = 3;

pub(super) async fn run(context: Arc<Context>, operation: Feature, random: Random) {
    let mut operator = Operator { context, random };
    let periods =
        if operator.context.plan.is_simulated() { [400, 1500, 4000] } else { [200, 600, 1800] };
    let mut pace = pacing_interval(*operator.random.choose(&periods));
    loop {
        pace.tick().await;
        if operator.random.once_in(3) {
            continue;
        }
        match operator.perform(operation).await {
            Ok(()) => operator.context.add_to_counter(operation.name(), 1),
            Err(error) => {
                operator.context.log_operation(format!("{} failed: {error}", operation.name()))
            }
        }
    }
}

/// Creates a topic of the plan unless it exists.
pub(crate) async fn create_topic(context: &Context, topic: &TopicPlan) -> Result<()> {
    let tombstones = topic.delete_retention_ms.unwrap_or(YEAR_MS).to_string();
    let mut configs = topic.configs.clone();
    configs.push(("cleanup.policy", topic.cleanup_policy()));
    configs.push(("delete.retention.ms", &tombstones));
    if topic.is_tiered {
        configs.extend([("remote.storage.enable", "true"), ("local.retention.bytes", "1")]);
    }
    let new = NewTopic {
        name: topic.name.to_owned(),
        partitions: Some(topic.partitions),
        replication_factor: Some(topic.replication_factor),
        configs: configs.into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
        ..NewTopic::default()
    };
    create_unless_exists(context, new).await
}

pub(crate) async fn create_unless_exists(context: &Context, topic: NewTopic) -> Result<()> {
    match context.admin().create_topics(&[topic], false).await?.remove(0) {
        Err(rejected) if rejected.code != ErrorCode::TopicAlreadyExists => Err(rejected.into()),
        _ => Ok(()),
    }
}

pub(crate) async fn set_configs(
    context: &Context,
    kind: ResourceType,
    name: &str,
    configs: &[(&str, &str)],
) -> Result<()> {
    let set = |(key, value): &(&str, &str)| ConfigAlteration {
        name: (*key).to_owned(),
        op: AlterOp::Set,
        value: Some((*value).to_owned()),
    };
    let changes = Vec::from_iter(configs.iter().map(set));
    Ok(context.admin().alter_configs(&ConfigResource::new(kind, name), &changes, false).await?)
}

pub(crate) async fn set_tiering_mode(
    context: &Context,
    topic: &str,
    (is_disabled, local_bytes): (&str, &str),
) -> Result<()> {
    let configs =
        [("remote.log.copy.disable", is_disabled), ("local.retention.bytes", local_bytes)];

    context.log_operation(format!("setting {configs:?} on {topic}"));
    set_configs(context, ResourceType::Topic, topic, &configs).await
}

pub(crate) async fn set_tiering_enabled(
    context: &Context,
    topic: &str,
    is_enabled: bool,
) -> Result<()> {
    let value = is_enabled.to_string();
    let configs =
        [("remote.storage.enable", value.as_str()), ("remote.log.delete.on.disable", "true")];

    context.log_operation(format!("setting remote.storage.enable={value} on {topic}"));
    set_configs(context, ResourceType::Topic, topic, &configs).await
}

/// Adds 480 kB to the metadata log, and nothing to later snapshots.
pub(crate) async fn write_large_metadata(context: &Context) -> Result<()> {
    // On a disk that stays full, further writes would use up the reserve before the remedy.
    let trims = if context.plan.phases.iter().any(|phase| phase.reclaim.is_some()) { 1 } else { 2 };
    ensure!(
        context.counter("large_metadata_writes") < trims * WRITES_PER_TRIM,
        "more would fill a disk"
    );

    let resource = ConfigResource::new(ResourceType::Broker, "");
    let admin = context.admin();

    for (op, value) in [(AlterOp::Set, Some("x".repeat(30_000))), (AlterOp::Delete, None)] {
        let change = |number| ConfigAlteration {
            name: format!("padding.{number}"),
            op,
            value: value.clone(),
        };
        admin.alter_configs(&resource, &Vec::from_iter((0..16).map(change)), false).await?;
    }

    context.add_to_counter("large_metadata_writes", 1);
    Ok(())
}

/// Creates the remote log metadata topic without the configs that a broker would give it, as a copy of all topics does.
pub(crate) async fn create_tier_metadata_topic(context: &Context) -> Result<()> {
    let topic = NewTopic {
        name: TIER_METADATA_TOPIC.to_owned(),
        // A second partition would be on a disk with free space.
        partitions: Some(if context.plan.has(Feature::FreeByTiering) { 1 } else { 2 }),
        replication_factor: Some(context.plan.brokers.min(3).try_into()?),
        ..NewTopic::default()
    };
    create_unless_exists(context, topic).await
}

struct Operator {
    context: Arc<Context>,
    random: Random,
}

impl Operator {
    async fn perform(&mut self, operation: Feature) -> Result<()> {
        let broker = *self.random.choose(&self.context.plan.broker_ids());
        let client = &mut BrokerClient::new(&self.context, broker);
        match operation {
            Feature::DirectoryMoves => self.move_between_directories(client).await,
            Feature::Reassignments => self.reassign(client).await,
            Feature::RetentionTime | Feature::RetentionSize => self.set_retention(operation).await,
            Feature::DeleteRecords => self.delete_records(client).await,
            Feature::RecreateTopics => self.recreate_topic(client).await,
            Feature::AddPartitions => self.add_partition(client).await,
            Feature::LargeMetadata => write_large_metadata(&self.context).await,
            Feature::BrokerConfigChanges => {
                let (key, values) = *self.random.choose(&DYNAMIC_BROKER_CONFIGS);
                let value = *self.random.choose(values);

                self.context.log_operation(format!("setting {key}={value} on all brokers"));
                set_configs(&self.context, ResourceType::Broker, "", &[(key, value)]).await
            }
            Feature::MinIsrChanges => {
                let topic = self.choose_topic(|topic| !topic.may_lose_records).name;
                let min_isr = 1 + self.random.below(self.context.plan.min_isr.into());

                self.set_topic_config(topic, "min.insync.replicas", &min_isr.to_string()).await
            }
            Feature::PolicyChanges => {
                let topic = self.choose_topic(|topic| topic.name == TOPICS[1]);
                let policy = if self.random.once_in(3) { "delete" } else { topic.cleanup_policy() };

                self.set_topic_config(topic.name, "cleanup.policy", policy).await
            }
            Feature::TieringToggles => {
                let topic = self.choose_topic(|topic| topic.toggles_tiering).name;
                set_tiering_enabled(&self.context, topic, !self.random.once_in(4)).await
            }
            Feature::TieringChanges => {
                let topic = self.choose_topic(|topic| topic.is_tiered).name;
                set_tiering_mode(&self.context, topic, *self.random.choose(&TIERING_MODES)).await
            }
            _ => {
                let topic = self.choose_topic(|_| true).name;
                let (key, value) = self.context.plan.draw_config(&mut self.random);
                self.set_topic_config(topic, key, value).await
            }
        }
    }

    async fn movable_partitions(&self, client: &mut BrokerClient) -> Result<Vec<Assignment>> {
        let mut topics = TOPICS.to_vec();
        topics.extend([registry::TOPIC, registry::validated::TOPIC]);
        if self.context.plan.has(Feature::InternalTopicMoves) {
            topics.extend(AUXILIARY_TOPICS);
        }

        Ok(assignments(&client.metadata().await?, &topics))
    }

    async fn move_between_directories(&mut self, client: &mut BrokerClient) -> Result<()> {
        ensure!(!self.context.pauses_directory_moves.load(Ordering::Relaxed), "paused");
        let broker = client.node;
        let mut hosted = self.movable_partitions(client).await?;
        hosted.retain(|it| it.replicas.contains(&broker));
        let mut moves = Vec::new();
        for assignment in self.choose_assignments(hosted) {
            let target = self.random.choose(&self.context.log_dirs[&broker]);
            moves.push((to_topic_partition(&assignment), target.display().to_string()));
        }
        let names = Vec::from_iter(moves.iter().map(|(it, path)| format!("{it} to {path}")));
        self.context.log_operation(format!("moving on broker {broker}: {}", names.join(", ")));
        self.context.admin().move_replicas_to_dirs(broker, &moves).await?;
        Ok(())
    }

    /// Reassigns random partitions. It keeps the replication factor, so every committed record keeps enough copies.
    async fn reassign(&mut self, client: &mut BrokerClient) -> Result<()> {
        let mut targets = Vec::new();
        for assignment in self.choose_assignments(self.movable_partitions(client).await?) {
            let topic = self.context.plan.topic(assignment.partition.topic);
            let mut brokers = self.context.plan.broker_ids();
            self.random.shuffle(&mut brokers);
            brokers
                .truncate(topic.map_or(MAX_AUXILIARY_REPLICAS, |it| it.replication_factor.into()));
            targets.push((to_topic_partition(&assignment), Some(brokers)));
        }
        let names = targets.iter().map(|(it, to)| format!("{it} to {:?}", to.as_deref().unwrap()));
        self.context.log_operation(format!("reassigning {}", Vec::from_iter(names).join(", ")));
        let admin = self.context.admin();
        admin.alter_reassignments(&targets, true).await?;
        admin.elect_leaders(Election::Preferred, None).await?;
        Ok(())
    }

    async fn set_retention(&mut self, operation: Feature) -> Result<()> {
        let topic = self.choose_topic(|topic| topic.is_trimmed).name;
        let (key, limit) = match operation {
            Feature::RetentionTime => ("retention.ms", *self.random.choose(&[-1, 2000, 6000])),
            _ => ("retention.bytes", *self.random.choose(&[-1, 8000, 40_000])),
        };
        if let Ok(unsigned) = u64::try_from(limit) {
            let mut checker = self.context.checker();
            match operation {
                Feature::RetentionTime => checker.policy_mut(topic).allow_retention_ms(limit),
                _ => checker.policy_mut(topic).allow_retention_bytes(unsigned),
            }
        }
        self.set_topic_config(topic, key, &limit.to_string()).await
    }

    async fn delete_records(&mut self, client: &mut BrokerClient) -> Result<()> {
        let topic = self.choose_topic(|topic| topic.is_trimmed).name;
        let mut led = client.assignments().await?;
        led.retain(|it| it.partition.topic == topic && it.leader == Some(client.node));
        let (mut requested, mut partitions) = (Vec::new(), Vec::new());
        for Assignment { partition, .. } in self.choose_assignments(led) {
            let mut checker = self.context.checker();
            let end = checker.committed_end(partition);
            let before = Offset(end.0.saturating_sub(*self.random.choose(&[0, 1, 20, 200])));
            checker.request_delete_records(partition, before);
            requested.push((partition, before));
            self.context
                .log_operation(format!("deleting records of {partition} before offset {before}"));
            partitions.push(delete_records_request::DeleteRecordsPartition {
                partition_index: partition.index.to_wire(),
                offset: before.to_wire(),
            });
        }
        let topics =
            vec![delete_records_request::DeleteRecordsTopic { name: topic.into(), partitions }];
        client.send(&DeleteRecordsRequest { topics, timeout_ms: BROKER_TIMEOUT_MS }).await?;
        let mut checker = self.context.checker();
        requested.into_iter().for_each(|(it, before)| checker.finish_delete_records(it, before));
        Ok(())
    }

    /// Deletes by topic id, so that a delayed request cannot delete the recreated topic.
    async fn recreate_topic(&mut self, client: &mut BrokerClient) -> Result<()> {
        let topic = self.choose_topic(|topic| topic.is_recreated);
        let all = client.assignments().await?;
        if let Some(existing) = all.iter().find(|it| it.partition.topic == topic.name) {
            let id = existing.partition.topic_id;
            self.context.log_operation(format!("deleting topic {} with id {id}", topic.name));
            self.context.checker().request_topic_deletion(id);
            let request = DeleteTopicsRequest {
                topics: vec![delete_topics_request::DeleteTopicState {
                    name: None,
                    topic_id: id.0,
                }],
                timeout_ms: BROKER_TIMEOUT_MS,
                ..DeleteTopicsRequest::default()
            };
            let response = client.send(&request).await?;
            let code = error_code(
                response.responses.first().context("empty DeleteTopics response")?.error_code,
            );
            ensure!(code.is_none(), "DeleteTopics: {}", code.name());
            self.context.checker().confirm_topic_deletion(id);
        }
        create_topic(&self.context, &topic).await
    }

    async fn add_partition(&mut self, client: &mut BrokerClient) -> Result<()> {
        let topic = self.choose_topic(|_| true);
        let all = client.assignments().await?;
        let count =
            u32::try_from(all.iter().filter(|it| it.partition.topic == topic.name).count())?;
        ensure!(
            count < topic.partitions + MAX_ADDED_PARTITIONS.min(topic.partitions),
            "{} already has the maximum number of partitions",
            topic.name
        );
        self.context.log_operation(format!("adding partition {}-{count}", topic.name));
        Ok(self.context.admin().create_partitions(topic.name, count + 1, false).await?)
    }

    async fn set_topic_config(&self, topic: &str, key: &str, value: &str) -> Result<()> {
        self.context.log_operation(format!("setting {key}={value} on {topic}"));
        set_configs(&self.context, ResourceType::Topic, topic, &[(key, value)]).await
    }

    fn choose_topic(&mut self, is_eligible: impl Fn(&TopicPlan) -> bool) -> TopicPlan {
        let eligible = Vec::from_iter(self.context.plan.topics.iter().filter(|it| is_eligible(it)));
        (*self.random.choose(&eligible)).clone()
    }

    /// Picks one, four or half of the partitions at random.
    fn choose_assignments(&mut self, mut partitions: Vec<Assignment>) -> Vec<Assignment> {
        self.random.shuffle(&mut partitions);
        partitions.truncate(*self.random.choose(&[1, 4, partitions.len().div_ceil(2)]));
        partitions
    }
}

fn to_topic_partition(assignment: &Assignment) -> TopicPartition {
    TopicPartition::new(assignment.partition.topic, assignment.partition.index)
}
