//! Reads the `ottla.status.*` pseudo-configs. Kafka brokers have none, and their page is null.

use ottla_admin::{Exit, Failure};
use ottla_client::{BrokerError, ResourceType};
use ottla_codec::Str;
use ottla_protocol::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::{DescribeConfigsRequest, DescribeConfigsResponse};
use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiResult;
use super::cluster::ask_brokers;
use crate::session::Caller;

#[derive(Deserialize)]
pub(super) struct StatusRequest {
    /// The end of the key, such as `clients`.
    page: String,
}

#[derive(Deserialize)]
pub(super) struct HistoryRequest {
    group: String,
}

pub(super) async fn of_brokers(session: &Caller<'_>, request: StatusRequest) -> ApiResult {
    let client = session.admin().client().clone();
    let brokers = client.metadata(Some(&[]), false).await?.brokers;
    let for_broker = |id: ottla_types::NodeId| {
        status_request(ResourceType::Broker, &id.to_string(), &request.page)
    };
    let mut pages = Vec::new();
    let mut errors = Vec::new();
    for (id, response) in ask_brokers(&client, &brokers, for_broker).await {
        match response
            .map_err(Failure::from)
            .and_then(|it| read_page(&it, &format!("status of broker {id}")))
        {
            Ok(page) => pages.push(json!({"broker": id.0, "page": page})),
            Err(failure) => errors.push(failure),
        }
    }
    if pages.is_empty() && !errors.is_empty() {
        return Err(errors.swap_remove(0).into());
    }
    Ok(json!({"atMs": super::now_ms(), "brokers": pages, "errors": errors}))
}

pub(super) async fn group_history(
    session: &Caller<'_>,
    HistoryRequest { group }: HistoryRequest,
) -> ApiResult {
    group_page(session, &group, "group.history").await
}

/// A page about one group, from its coordinator.
pub(super) async fn group_page(session: &Caller<'_>, group: &str, page: &str) -> ApiResult {
    let coordinator = session.admin().client().connect_to_coordinator(group).await?;
    let response = coordinator.send(&status_request(ResourceType::Group, group, page)).await?;

    Ok(read_page(&response, &format!("history of group {group}"))?)
}

fn status_request(kind: ResourceType, name: &str, page: &str) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource {
        resource_type: kind.code(),
        resource_name: Str::from(name),
        configuration_keys: Some(vec![Str::from(format!("ottla.status.{page}"))]),
    };
    DescribeConfigsRequest { resources: vec![resource], ..Default::default() }
}

fn read_page(response: &DescribeConfigsResponse, what: &str) -> Result<Value, Failure> {
    let mut text = String::new();
    for result in &response.results {
        BrokerError::check(result.error_code, result.error_message.as_deref(), || what.to_owned())?;
        text.extend(result.configs.iter().filter_map(|part| part.value.as_deref()));
    }
    if text.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_str(&text)
        .map_err(|error| Failure::new(Exit::Failed, format!("failed to parse the {what}: {error}")))
}
