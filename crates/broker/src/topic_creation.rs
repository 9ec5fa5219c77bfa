//! Auto-creates missing topics that clients request, including internal topics.

use std::collections::HashSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_config::{BrokerConfig, MirrorConfig, RegistryConfig};
use ottla_coordinator_service::{OFFSETS_TOPIC, SHARE_TOPIC, TRANSACTION_TOPIC};
use ottla_metadata::ConfigResource;
use ottla_node_context::{Forwarder, NodeContext};
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::{ApiKey, CreateTopicsRequest};
use ottla_types::{ErrorCode, TopicName};
use parking_lot::Mutex;

use crate::api::forward::send_for_client;
use crate::request::RequestContext;

/// The CreateTopics version to send. Every KRaft controller supports it, and since version 6 a client that exceeds its
/// mutation quota is rejected (KIP-599).
const CREATE_TOPICS_VERSION: i16 = 7;

/// Requests missing topics from the controller, with at most one request in flight per topic.
pub(crate) struct AutoTopicCreator {
    node: Arc<NodeContext>,
    forwarder: Forwarder,
    /// Topics with a creation request in flight.
    in_flight: Mutex<HashSet<TopicName>>,
}

impl AutoTopicCreator {
    pub(crate) fn new(node: Arc<NodeContext>, forwarder: Forwarder) -> Self {
        Self { node, forwarder, in_flight: Mutex::default() }
    }

    /// Asks the controller to create topics on behalf of `client`, or of this broker if it is `None`. Returns
    /// immediately.
    pub(crate) fn create_missing(
        self: &Arc<Self>,
        topics: Vec<TopicName>,
        client: Option<&RequestContext>,
    ) {
        let mut new_topics = Vec::new();
        {
            let mut in_flight = self.in_flight.lock();
            for topic in topics {
                if !self.is_created_by_its_service(&topic) && in_flight.insert(topic.clone()) {
                    new_topics.push(topic);
                }
            }
        }
        if new_topics.is_empty() {
            return;
        }

        let creator = self.clone();
        let client = client.cloned();
        tokio::spawn(async move {
            creator.create(creator.topic_definitions(&new_topics), client.as_ref()).await;
            let mut in_flight = creator.in_flight.lock();
            new_topics.iter().for_each(|topic| {
                in_flight.remove(topic);
            });
        });
    }

    /// Tiered storage, the schema registry and mirrors create their own topics, which the defaults would not suit.
    fn is_created_by_its_service(&self, topic: &str) -> bool {
        let has_registry = || {
            let config =
                RegistryConfig::read(&self.node.config.load(), self.node.layers.load().texts());
            config.is_ok_and(|it| it.is_some())
        };

        topic == ottla_tiering::METADATA_TOPIC
            || (topic == ottla_registry_service::TOPIC && has_registry())
            || topic == ottla_partitions::MIRROR_STATE_TOPIC
            || self.is_reserved_for_mirror(topic)
    }

    fn is_reserved_for_mirror(&self, topic: &str) -> bool {
        let image = self.node.image.load();
        let mirrors =
            image.config(&ConfigResource::every_broker()).map(|it| MirrorConfig::read_all(it));

        mirrors
            .unwrap_or_default()
            .values()
            .flatten()
            .any(|it| !it.is_closed && it.matches_topic(topic))
    }

    /// Creates topics, and returns the ones that the controller rejected, with the reasons.
    pub(crate) async fn create(
        &self,
        topics: Vec<CreatableTopic>,
        client: Option<&RequestContext>,
    ) -> Vec<(Str, String)> {
        let timeout = self.node.config.load().network.request_timeout;
        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        let request = CreateTopicsRequest { topics, timeout_ms, ..Default::default() };

        let results = match client {
            Some(client) => {
                let api = ApiKey::CreateTopics;
                let version = CREATE_TOPICS_VERSION;
                let ctx = RequestContext { api, version, ..client.clone() };
                send_for_client(&self.forwarder, &ctx, &request).await
            }
            None => self.forwarder.send(&request).await,
        };
        let results = results
            .map(|response| response.topics)
            .inspect_err(|error| tracing::warn!(%error, "failed to auto-create topics"));

        let mut rejected = Vec::new();
        for topic in results.unwrap_or_default() {
            let code =
                ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError);
            if [ErrorCode::None, ErrorCode::TopicAlreadyExists].contains(&code) {
                continue;
            }

            let name = topic.name;
            let why = topic.error_message.as_deref();
            let key = match name.as_str() {
                OFFSETS_TOPIC => "offsets.topic.replication.factor",
                TRANSACTION_TOPIC => "transaction.state.log.replication.factor",
                SHARE_TOPIC => "share.coordinator.state.topic.replication.factor",
                _ => "default.replication.factor",
            };
            let advice = (code == ErrorCode::InvalidReplicationFactor)
                .then(|| format!("lower {key} to the number of brokers"));
            tracing::warn!(%name, %code, why, advice, "failed to auto-create topic");
            rejected.push((name, why.unwrap_or_else(|| code.message()).to_owned()));
        }

        rejected
    }

    fn topic_definitions(&self, topics: &[TopicName]) -> Vec<CreatableTopic> {
        let config = self.node.config.load();
        let topics = topics.iter().map(|name| match name.as_str() {
            OFFSETS_TOPIC => offsets_topic(name, &config),
            SHARE_TOPIC => share_state_topic(name, &config.topics.share_log),
            TRANSACTION_TOPIC => transaction_state_topic(name, &config),
            ottla_registry_service::TOPIC => self.schemas_topic(name, &config),
            _ => self.user_topic(name, &config),
        });
        topics.collect()
    }

    /// Every schema registry needs one compacted partition. Another broker may have a registry, although this one has none.
    fn schemas_topic(&self, name: &TopicName, config: &BrokerConfig) -> CreatableTopic {
        let replication_factor = self.user_topic(name, config).replication_factor;
        let topic = creatable_topic(name, 1, 1, &[("cleanup.policy", "compact")]);
        CreatableTopic { replication_factor, ..topic }
    }

    /// The controller's defaults apply unless this broker sets its own (KIP-1211).
    fn user_topic(&self, name: &TopicName, config: &BrokerConfig) -> CreatableTopic {
        let defaults = &config.topics;
        let mut topic =
            creatable_topic(name, defaults.partitions, defaults.replication_factor, &[]);

        let layers = self.node.layers.load();
        if !layers.texts().contains_key("num.partitions") {
            topic.num_partitions = -1;
        }
        if !layers.texts().contains_key("default.replication.factor") {
            topic.replication_factor = -1;
        }
        topic
    }
}

fn offsets_topic(name: &TopicName, config: &BrokerConfig) -> CreatableTopic {
    let topic = &config.groups.offsets_topic;
    let segment_bytes = topic.segment_bytes.to_string();
    let configs = [
        ("cleanup.policy", "compact"),
        ("compression.type", "producer"),
        ("segment.bytes", &segment_bytes),
    ];
    creatable_topic(name, topic.partitions, topic.replication_factor, &configs)
}

fn transaction_state_topic(name: &TopicName, config: &BrokerConfig) -> CreatableTopic {
    let topic = &config.topics.transaction_log;
    let segment_bytes = topic.segment_bytes.to_string();
    let min_isr = topic.min_insync_replicas.to_string();
    let configs = [
        ("cleanup.policy", "compact"),
        ("compression.type", "uncompressed"),
        ("min.insync.replicas", &min_isr),
        ("segment.bytes", &segment_bytes),
        ("unclean.leader.election.enable", "false"),
    ];
    creatable_topic(name, topic.partitions, topic.replication_factor, &configs)
}

/// Defines the share state topic. It has no retention limit, because share coordinators delete old records themselves.
fn share_state_topic(name: &TopicName, topic: &ottla_config::InternalTopic) -> CreatableTopic {
    let segment = topic.segment_bytes.to_string();
    let min_isr = topic.min_insync_replicas.to_string();
    let configs = [
        ("cleanup.policy", "delete"),
        ("compression.type", "producer"),
        ("min.insync.replicas", &min_isr),
        ("retention.ms", "-1"),
        ("segment.bytes", &segment),
    ];
    creatable_topic(name, topic.partitions, topic.replication_factor, &configs)
}

fn creatable_topic(
    name: &TopicName,
    partitions: u32,
    replicas: u32,
    configs: &[(&'static str, &str)],
) -> CreatableTopic {
    CreatableTopic {
        name: Str::from(name.as_str()),
        num_partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(replicas).unwrap_or(i16::MAX),
        configs: configs
            .iter()
            .map(|(name, value)| CreatableTopicConfig {
                name: Str::from_static(name),
                value: Some(Str::from(*value)),
            })
            .collect(),
        ..Default::default()
    }
}
