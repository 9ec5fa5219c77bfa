//! Observes one broker at its advertised address.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use ottla_client::{
    Admin, BrokerError, ClientError, ClusterMetadata, ConfigResource, ConfigSource, Connection,
    Node, ResourceType,
};
use ottla_net::{CallError, ConnectError};
use ottla_protocol::{DescribeLogDirsRequest, MetadataRequest};
use ottla_types::ErrorCode;
use ottla_types::format_with_causes;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::cluster::nodes::SOFTWARE_KEYS;
use crate::diagnosis::internal_topics::DEFAULT_REPLICAS_KEY;
use crate::diagnosis::listeners::is_wildcard;
use crate::diagnosis::observations::{BrokerObservation, Directory};
use crate::diagnosis::partitions::THROTTLE_KEYS;
use crate::diagnosis::{Contact, Gap, internal_topics};

/// How long a live broker may take for each request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// For a fenced broker, a timeout only changes the wording.
const FENCED_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn observe(
    admin: &Admin,
    node: Node,
    metadata: &ClusterMetadata,
) -> BrokerObservation {
    let contact = Box::pin(contact(admin, &node, metadata)).await;
    let mut broker = BrokerObservation::without_details(node, contact);
    if !broker.is_serving() {
        return broker;
    }

    let keys = SOFTWARE_KEYS
        .into_iter()
        .chain(["process.roles"])
        .chain(THROTTLE_KEYS)
        .chain(internal_topics::config_keys());
    let configs = describe_configs(admin, &broker.node, &Vec::from_iter(keys)).await;

    // A broker describes only its own configs.
    if configs.as_ref().is_err_and(|it| it.code() == Some(ErrorCode::InvalidRequest)) {
        return BrokerObservation::without_details(broker.node, Contact::OtherBroker);
    }
    broker.configs = configs.map_err(|it| Gap::from_error(&it, "DescribeConfigs on the cluster"));

    if broker.runs_ottla() == Some(true) {
        broker.storage_problems = read_problems(admin, &broker.node).await;

        match read_status(admin, &broker.node, "ottla.status.fetch.errors").await {
            Ok(Some(errors)) => broker.fetch_errors = errors,
            Ok(None) => {
                broker.fetch_errors_gap =
                    Some(Gap::unknown("a broker's release does not report it"));
            }
            Err(error) => broker.fetch_errors_gap = Some(Gap::unknown(error)),
        }
    } else {
        broker.fetch_errors_gap = Some(Gap::unknown("Kafka brokers do not report failed fetches"));
    }

    // Last, because a hung disk may block it.
    let directories = describe_directories(admin, &broker.node).await;
    // A broker closes the connections that a hung disk blocks.
    broker.have_directories_timed_out = directories
        .as_ref()
        .is_err_and(|it| matches!(classify(it), Contact::Silent | Contact::Closes));
    broker.directories = directories.map_err(|it| Gap::from_error(&it, "Describe on the cluster"));

    // The broker may have noticed the problem only since it was asked.
    let has_error = broker.have_directories_timed_out
        || broker.directories.iter().flatten().any(|it| it.error.is_some());
    if has_error && broker.storage_problems.is_empty() && broker.runs_ottla() == Some(true) {
        broker.storage_problems = read_problems(admin, &broker.node).await;
    }
    broker
}

/// If this request fails, so does that for the directories, which reports it.
async fn read_problems(admin: &Admin, node: &Node) -> Vec<String> {
    let problems = read_status(admin, node, "ottla.status.problems").await;
    problems.ok().flatten().unwrap_or_default()
}

/// `None` from a release that lacks the page, or has another format.
async fn read_status<T: DeserializeOwned>(
    admin: &Admin,
    node: &Node,
    key: &str,
) -> Result<Option<T>, ClientError> {
    let text = fetch_status(admin, node, key).await?;
    Ok(serde_json::from_str(&text).ok())
}

/// The text of a status page, joined from its parts; empty if the broker has no such page.
pub(super) async fn fetch_status(
    admin: &Admin,
    node: &Node,
    key: &str,
) -> Result<String, ClientError> {
    let resource = ConfigResource::new(ResourceType::Broker, node.id.to_string());
    let keys = [key];
    let request = Box::pin(admin.describe_configs(&resource, Some(&keys), false));
    let parts = with_timeout(node, request).await?;

    Ok(parts.into_iter().filter_map(|it| it.value).collect())
}

pub(super) async fn contact(admin: &Admin, node: &Node, metadata: &ClusterMetadata) -> Contact {
    if is_wildcard(&node.address) {
        return Contact::Wildcard;
    }

    let result = if node.fenced {
        timeout(FENCED_TIMEOUT, contact_fenced(admin, node)).await
    } else {
        timeout(REQUEST_TIMEOUT, contact_live(admin, node, metadata)).await
    };

    match result {
        Ok(Ok(contact)) => contact,
        Ok(Err(error)) => classify(&error),
        Err(_) => Contact::Silent,
    }
}

/// Sends no credentials, because the address may belong to something else by now.
async fn contact_fenced(admin: &Admin, node: &Node) -> Result<Contact, ClientError> {
    let mut options = admin.client().options().connection.clone();
    options.login = None;

    Connection::open(node.address.clone(), &options).await?;
    Ok(Contact::Responds)
}

async fn contact_live(
    admin: &Admin,
    node: &Node,
    metadata: &ClusterMetadata,
) -> Result<Contact, ClientError> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let response = admin.client().connect_to_broker(node.id).await?.send(&request).await?;

    let cluster_id = response.cluster_id.as_deref();
    if cluster_id == metadata.cluster_id.as_deref() {
        return Ok(Contact::Responds);
    }
    Ok(Contact::OtherCluster(cluster_id.unwrap_or("unknown").to_owned()))
}

fn classify(error: &ClientError) -> Contact {
    match error {
        ClientError::Advertised { source, .. } => classify(source),
        ClientError::Connect(ConnectError::Refused { source, .. })
            if source.kind() == ErrorKind::ConnectionRefused =>
        {
            Contact::Refused
        }
        ClientError::Connect(ConnectError::TimedOut { .. })
        | ClientError::Call(CallError::TimedOut { .. })
        | ClientError::TimedOut { .. } => Contact::Silent,
        ClientError::Call(CallError::Closed { .. } | CallError::Io { .. }) => Contact::Closes,
        // A broker that stops during the handshake fails it too.
        ClientError::Connect(ConnectError::Insecure { reason, .. })
            if reason.contains("certificate") =>
        {
            Contact::Insecure(reason.clone())
        }
        other => Contact::Failed(format_with_causes(other)),
    }
}

async fn with_timeout<T>(
    node: &Node,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    timeout(REQUEST_TIMEOUT, request).await.unwrap_or_else(|_| {
        Err(ClientError::TimedOut { what: format!("waiting for broker {}", node.id), last: None })
    })
}

async fn describe_configs(
    admin: &Admin,
    node: &Node,
    keys: &[&str],
) -> Result<BTreeMap<String, String>, ClientError> {
    let resource = ConfigResource::new(ResourceType::Broker, node.id.to_string());
    let request = Box::pin(admin.describe_configs(&resource, Some(keys), false));
    let mut configs = with_timeout(node, request).await?;

    // Unless a broker sets this key, the controller's value applies (KIP-1211).
    configs.retain(|it| it.name != DEFAULT_REPLICAS_KEY || it.source != ConfigSource::Default);
    Ok(configs.into_iter().filter_map(|it| Some((it.name, it.value?))).collect())
}

async fn describe_directories(admin: &Admin, node: &Node) -> Result<Vec<Directory>, ClientError> {
    let request = Box::pin(async {
        // Without topics, the response lists no replicas.
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()) };
        let response = admin.client().connect_to_broker(node.id).await?.send(&request).await?;

        BrokerError::check(response.error_code, None, || format!("broker {}", node.id))?;
        Ok(response.results)
    });
    let results = with_timeout(node, request).await?;

    let directories = results.into_iter().map(|it| Directory {
        path: it.log_dir.as_str().to_owned(),
        error: BrokerError::check(it.error_code, None, String::new)
            .err()
            .map(|it| it.code.name().to_owned()),
        space: u64::try_from(it.usable_bytes).ok().zip(u64::try_from(it.total_bytes).ok()),
        is_cordoned: it.is_cordoned,
    });
    Ok(directories.collect())
}
