//! Asks the nodes what they run and how they are configured. Only the list of nodes needs a controller.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_cli_support::pluralize;
use ottla_client::{
    Admin, Client, ClientError, Connection, ConnectionOptions, ResourceType, TopicMetadata,
};
use ottla_protocol::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ottla_protocol::describe_configs_response::DescribeConfigsResult;
use ottla_protocol::metadata_request::MetadataRequestTopic;
use ottla_protocol::{DescribeLogDirsRequest, MetadataRequest};
use ottla_types::ErrorCode;

use super::inventory::{Configs, InspectedNode, Inventory, NodeReport, Software, TopicReport};
use super::mirrors;
use crate::cluster::nodes::{ClusterNode, list_nodes, ottla_release};
use crate::diagnosis::LEADERLESS_ADVICE;
use crate::tier::restored_topics;
use crate::{Exit, Failure, Reporter};

/// DescribeConfigs' code for the source of a default value.
const DEFAULT_SOURCE: i8 = 5;
/// Its code for a topic's own value.
const TOPIC_SOURCE: i8 = 1;
const TOPICS_PER_REQUEST: usize = 200;
/// Longer than an election takes.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);

/// Queries each node of a cluster that runs Kafka, Ottla or both.
pub struct ClusterInspector<'a> {
    pub(super) admin: Admin,
    controller_options: ConnectionOptions,
    pub(super) reporter: &'a dyn Reporter,
}

impl<'a> ClusterInspector<'a> {
    /// Connects to brokers with the options of `admin`, and to dedicated controllers with `controller_options`.
    pub fn new(
        admin: Admin,
        controller_options: ConnectionOptions,
        reporter: &'a dyn Reporter,
    ) -> Self {
        Self { admin, controller_options, reporter }
    }

    /// All brokers and voters. Needs an active controller.
    pub(super) async fn list_nodes(&self) -> Result<Vec<ClusterNode>, Failure> {
        // On its own connection, because a request that waits for a controller holds up later ones.
        let admin = Admin::new(Client::new(self.admin.client().options().clone()));
        list_nodes(&admin).await.map_err(|error| match error {
            ClientError::Unsupported { .. } => Failure::new(
                Exit::Conflict,
                "the cluster does not run in KRaft mode, or hides its quorum",
            )
            .with_hint(
                "Migrate from ZooKeeper to KRaft with Kafka 3.9 first, or copy it with `ottla mirror`.",
            ),
            other @ ClientError::TimedOut { .. } => {
                Failure::from(other).with_hint(LEADERLESS_ADVICE)
            }
            other => other.into(),
        })
    }

    /// Like [`Self::list_nodes`], for a caller that has `stored` to fall back on. `None` if there is no active controller.
    pub(super) async fn try_list_nodes(
        &self,
        stored: &[ClusterNode],
    ) -> Result<Option<Vec<ClusterNode>>, Failure> {
        if stored.is_empty() {
            return self.list_nodes().await.map(Some);
        }
        match tokio::time::timeout(CONTROLLER_TIMEOUT, self.list_nodes()).await {
            Ok(Err(failure)) if failure.exit == Exit::Connection => Ok(None),
            listed => listed.ok().transpose(),
        }
    }

    pub(super) async fn connect(&self, node: &ClusterNode) -> Result<Connection, String> {
        match node.is_broker {
            true => node.connect(&self.admin).await,
            false => node.connect_with(&self.controller_options).await,
        }
    }

    pub(super) async fn query_node(&self, node: &ClusterNode) -> Result<NodeReport, String> {
        let connection = self.connect(node).await?;
        let resources = vec![config_resource(ResourceType::Broker, &node.id.to_string())];
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let response = connection.send(&request).await.map_err(|error| error.to_string())?;
        let result = response.results.first().ok_or("its DescribeConfigs response is empty")?;
        check_result(result)?;

        let configs = result.configs.iter().map(|it| (it.name.as_str(), it.value.as_deref()));
        let is_ottla = ottla_release(configs).is_some();
        let versions = connection.api_versions();
        let supported = versions.supported_features.iter();
        let finalized = versions.finalized_features.iter();
        Ok(NodeReport {
            software: if is_ottla { Software::Ottla } else { Software::Kafka },
            supported: supported
                .map(|it| (it.name.to_string(), (it.min_version, it.max_version)))
                .collect(),
            finalized: finalized.map(|it| (it.name.to_string(), it.max_version_level)).collect(),
            configs: select_configs(result, |source| source != DEFAULT_SOURCE),
        })
    }

    /// An inventory without topics.
    pub(super) async fn query_nodes(&self, nodes: &[ClusterNode]) -> Inventory {
        let query = async |node: &ClusterNode| InspectedNode {
            node: node.clone(),
            report: self.query_node(node).await,
        };
        Inventory { nodes: join_all(nodes.iter().map(query)).await, ..Inventory::default() }
    }

    pub(super) async fn query_all(&self, nodes: &[ClusterNode]) -> Result<Inventory, Failure> {
        let mut inventory = self.query_nodes(nodes).await;
        inventory.mirror_refusal = mirrors::query_refusal(self, &inventory).await;

        // Kafka hides the `ottla.*` configs of a topic.
        let brokers = inventory.nodes.iter().filter(|it| it.node.is_broker && it.report.is_ok());
        let Some(broker) = brokers.max_by_key(|it| it.runs(Software::Ottla)) else {
            return Ok(inventory);
        };

        let connection = self.connect(&broker.node).await.map_err(topic_configs_failure)?;
        let topics = self.admin.client().metadata(None, false).await?.topics;
        let hosted = self.query_log_dirs(&mut inventory).await?;
        check_no_topic_is_hidden(hosted, &topics, &connection).await?;

        if inventory.reports(Software::Ottla).next().is_some()
            && topics.iter().any(|it| it.name == ottla_tier::METADATA_TOPIC)
        {
            let restored = restored_topics(&self.admin, self.reporter).await;
            inventory.restored_topics = Some(restored.map_err(|failure| failure.message));
        }

        if inventory.nodes.iter().any(|it| it.node.is_quorum_leader && it.runs(Software::Ottla)) {
            for moving in self.admin.list_reassignments(None).await? {
                if moving.adding.iter().any(|node| moving.removing.contains(node)) {
                    inventory.redirected_moves.push(moving.partition.to_string());
                }
            }
        }

        inventory.topics = query_topics(&topics, &connection).await?;
        Ok(inventory)
    }

    /// Adds the nodes' free space to `inventory`, and returns the topics that they host.
    pub(super) async fn query_log_dirs(
        &self,
        inventory: &mut Inventory,
    ) -> Result<BTreeSet<String>, Failure> {
        inventory.free_bytes.clear();

        let mut hosted = BTreeSet::new();
        for broker in inventory.nodes.iter().filter(|it| it.node.is_broker && it.report.is_ok()) {
            let request = DescribeLogDirsRequest { topics: None };
            let failed = |reason| {
                Failure::new(Exit::Connection, format!("broker {}: {reason}", broker.node.id))
            };
            let response = self.connect(&broker.node).await.map_err(failed)?.send(&request).await?;
            if response.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
                return Err(Failure::new(
                    Exit::Denied,
                    "this principal may not describe the cluster",
                ));
            }
            let free =
                response.results.iter().filter_map(|dir| u64::try_from(dir.usable_bytes).ok());
            inventory.free_bytes.extend(free.min().map(|bytes| (broker.node.id, bytes)));
            hosted.extend(
                response.results.iter().flat_map(|dir| &dir.topics).map(|it| it.name.to_string()),
            );
        }

        for InspectedNode { node, .. } in
            inventory.nodes.iter().filter(|it| it.runs(Software::Ottla))
        {
            if let Some(free) = self.query_metadata_space(node).await {
                let least = inventory.free_bytes.entry(node.id).or_insert(free);
                *least = free.min(*least);
            }
        }

        Ok(hosted)
    }

    /// DescribeLogDirs omits `metadata.log.dir`, and controllers do not serve it. Returns `None` if the node does not
    /// respond, or is older than 0.1.3.
    async fn query_metadata_space(&self, node: &ClusterNode) -> Option<u64> {
        self.query_status(node, "ottla.status.metadata.space").await.ok()??.parse().ok()
    }

    /// A short status pseudo-config. `None` if the node's release does not have it.
    pub(super) async fn query_status(
        &self,
        node: &ClusterNode,
        key: &str,
    ) -> Result<Option<String>, String> {
        let mut resource = config_resource(ResourceType::Broker, &node.id.to_string());
        resource.configuration_keys = Some(vec![key.into()]);
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };

        let connection = self.connect(node).await?;
        let response = connection.send(&request).await.map_err(|error| error.to_string())?;
        response.results.iter().try_for_each(check_result)?;

        let mut entries = response.results.iter().flat_map(|result| &result.configs);
        Ok(entries.find_map(|entry| entry.value.as_deref().map(str::to_owned)))
    }
}

/// Omits the topics that have been deleted since they were listed.
async fn query_topics(
    topics: &[TopicMetadata],
    connection: &Connection,
) -> Result<Vec<TopicReport>, Failure> {
    let mut reports = Vec::new();
    for chunk in topics.chunks(TOPICS_PER_REQUEST) {
        let resources =
            chunk.iter().map(|topic| config_resource(ResourceType::Topic, &topic.name)).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let response = connection.send(&request).await?;

        for topic in chunk {
            let result = response.results.iter().find(|it| it.resource_name.as_str() == topic.name);
            let Some(result) = result else {
                return Err(topic_configs_failure(format!("no response for {}", topic.name)));
            };
            if result.error_code == ErrorCode::UnknownTopicOrPartition.code() {
                continue;
            }

            check_result(result).map_err(topic_configs_failure)?;
            reports.push(topic_report(topic, result));
        }
    }
    Ok(reports)
}

fn topic_report(topic: &TopicMetadata, result: &DescribeConfigsResult) -> TopicReport {
    let min_isr = result.configs.iter().find(|it| it.name.as_str() == "min.insync.replicas");
    let min_isr = min_isr.and_then(|it| it.value.as_deref()?.parse().ok()).unwrap_or(1);

    TopicReport {
        name: topic.name.clone(),
        lacks_spare_replica: topic.partitions.iter().any(|it| it.replicas.len() <= min_isr),
        overrides: select_configs(result, |source| source == TOPIC_SOURCE),
    }
}

fn topic_configs_failure(reason: String) -> Failure {
    Failure::new(Exit::Failed, format!("failed to read the topics' configs: {reason}"))
}

/// Metadata omits the topics that the principal may not describe, whose replicas would then never be waited for.
async fn check_no_topic_is_hidden(
    hosted: BTreeSet<String>,
    listed: &[TopicMetadata],
    connection: &Connection,
) -> Result<(), Failure> {
    let mut unlisted = hosted;
    for topic in listed {
        unlisted.remove(&topic.name);
    }

    // Some of them may just have been created or deleted.
    let by_name = |name: &String| MetadataRequestTopic {
        name: Some(name.as_str().into()),
        ..Default::default()
    };
    let topics = Some(unlisted.iter().map(by_name).collect());
    let request =
        MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let response = connection.send(&request).await?;

    let is_denied = |code: i16| code == ErrorCode::TopicAuthorizationFailed.code();
    let denied = response.topics.iter().filter(|topic| is_denied(topic.error_code)).count();
    if denied == 0 {
        return Ok(());
    }

    let message = format!("this principal may not describe {}", pluralize(denied, "topic"));
    Err(Failure::new(Exit::Denied, message).with_hint(
        "Allow it Describe and DescribeConfigs on all topics, so that their replicas can be checked.",
    ))
}

fn config_resource(kind: ResourceType, name: &str) -> DescribeConfigsResource {
    let resource_type = kind.code();
    let resource_name = name.into();
    DescribeConfigsResource { resource_type, resource_name, configuration_keys: None }
}

fn check_result(result: &DescribeConfigsResult) -> Result<(), String> {
    match ErrorCode::from_code(result.error_code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => {
            Err(format!("DescribeConfigs of {} returned {code}", result.resource_name.as_str()))
        }
    }
}

fn select_configs(result: &DescribeConfigsResult, is_selected: impl Fn(i8) -> bool) -> Configs {
    let selected = result.configs.iter().filter(|it| is_selected(it.config_source));
    selected.map(|it| (it.name.to_string(), it.value.as_deref().map(str::to_owned))).collect()
}
