//! Finds topics by their configs.

use std::collections::BTreeSet;

use ottla_client::{Admin, ResourceType, TopicMetadata};
use ottla_protocol::DescribeConfigsRequest;
use ottla_protocol::describe_configs_request::DescribeConfigsResource;
use ottla_types::ErrorCode;

use crate::{Exit, Failure};

const TOPICS_PER_REQUEST: usize = 500;

/// The topics in which one of `keys` is true. Omits the topics whose configs this principal may not describe.
pub(crate) async fn topics_with_enabled_config(
    admin: &Admin,
    topics: &[TopicMetadata],
    keys: &[&str],
) -> Result<BTreeSet<String>, Failure> {
    topics_with_config(admin, topics, keys, |value| value.eq_ignore_ascii_case("true")).await
}

/// Likewise, the topics in which one of `keys` has a value that `accepts` selects.
pub(crate) async fn topics_with_config(
    admin: &Admin,
    topics: &[TopicMetadata],
    keys: &[&str],
    accepts: fn(&str) -> bool,
) -> Result<BTreeSet<String>, Failure> {
    let resource = |topic: &TopicMetadata| DescribeConfigsResource {
        resource_type: ResourceType::Topic.code(),
        resource_name: topic.name.as_str().into(),
        configuration_keys: Some(keys.iter().map(|key| (*key).into()).collect()),
    };

    let mut enabled = BTreeSet::new();
    for chunk in topics.chunks(TOPICS_PER_REQUEST) {
        let resources = chunk.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let response = admin.client().connect_to_any_broker().await?.send(&request).await?;

        for result in &response.results {
            let name = result.resource_name.to_string();
            match ErrorCode::from_code(result.error_code).unwrap_or(ErrorCode::UnknownServerError) {
                ErrorCode::None => {}
                ErrorCode::TopicAuthorizationFailed | ErrorCode::UnknownTopicOrPartition => {
                    continue;
                }
                code => {
                    let text = format!("failed to describe the configs of topic {name}: {code}");
                    return Err(Failure::new(Exit::Failed, text));
                }
            }

            let mut values = result.configs.iter().filter_map(|config| config.value.as_ref());
            if values.any(|value| accepts(value)) {
                enabled.insert(name);
            }
        }
    }

    Ok(enabled)
}
