//! `kafka-configs --describe`.

use std::collections::BTreeSet;

use ottla_client::{
    Admin, ClientError, ClientQuotas, ConfigEntry, ConfigResource, ConfigSource, ResourceType,
};
use ottla_types::{ErrorCode, TopicName};

use super::{Entities, check_broker_id, resource_type, singular};
use crate::connect::list_nodes;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{
    HASH_MAP_CAPACITY, format_double, hash, scala_order, sort_in_hash_map_order,
    sort_in_hash_map_order_by,
};
use crate::missing_topics::hint_missing_topics;
use crate::output::print_line;

/// Prints the configs of the selected entities.
pub(super) async fn run(admin: &Admin, entities: &Entities, all: bool) -> ToolResult<()> {
    let kind = entities.kind();
    if let Some(resource) = resource_type(kind) {
        let name = entities.names.first().map(String::as_str);
        return describe_resources(admin, kind, resource, name, all).await;
    }

    for entity_quotas in entity_quotas(admin, entities).await? {
        print_line(&format_quotas(entity_quotas));
    }

    // Only named users have SCRAM credentials. An empty name stands for the default entity.
    let is_default = entities.names.iter().any(String::is_empty);
    if entities.kind() == "ips" || entities.has("clients") || is_default {
        return Ok(());
    }

    print_scram_credentials(admin, entities).await
}

async fn print_scram_credentials(admin: &Admin, entities: &Entities) -> ToolResult<()> {
    let names: Vec<&str> = entities.names.iter().map(String::as_str).collect();
    let users =
        admin.describe_scram_credentials(&names).await.map_err(EarlyExit::execution_exception)?;
    for (user, credentials) in users {
        let line = match credentials {
            Ok(credentials) => {
                let formatted = credentials.iter().map(|credential| {
                    format!("{}=iterations={}", credential.mechanism.name(), credential.iterations)
                });
                let formatted: Vec<String> = formatted.collect();
                format!(
                    "SCRAM credential configs for user-principal '{user}' are {}",
                    formatted.join(", ")
                )
            }
            Err(rejection) => format!(
                "Error retrieving SCRAM credential configs for user-principal '{user}': ExecutionException: {}",
                EarlyExit::execution_exception(rejection.into()).into_message()
            ),
        };
        print_line(&line);
    }

    Ok(())
}

/// Prints the configs of the resource `name`, or of every resource of this type. Without `all`, prints only the
/// dynamic configs.
async fn describe_resources(
    admin: &Admin,
    kind: &str,
    resource: ResourceType,
    name: Option<&str>,
    all: bool,
) -> ToolResult<()> {
    if let Some(name) = name
        && !all
        && !exists(admin, resource, name).await?
    {
        let item = singular(kind);
        print_line(&format!("The {item} '{name}' doesn't exist and doesn't have dynamic config."));
        if resource == ResourceType::Topic {
            hint_missing_topics(admin.client(), [name]).await;
        }
        return Ok(());
    }

    let names = match name {
        Some(name) => vec![name.to_owned()],
        None => all_resource_names(admin, resource).await?,
    };
    for name in names {
        print_line(&match name.as_str() {
            "" => format!("Default configs for {kind} in the cluster are:"),
            name => {
                let scope = if all { "All" } else { "Dynamic" };
                format!("{scope} configs for {} {name} are:", singular(kind))
            }
        });

        for entry in describe_configs(admin, kind, &name, all).await? {
            print_line(&format_config(&entry));
        }
    }

    Ok(())
}

fn format_config(entry: &ConfigEntry) -> String {
    let mut synonyms = Vec::new();
    for synonym in &entry.synonyms {
        let value = synonym.value.as_deref().unwrap_or("null");
        synonyms.push(format!("{}:{}={value}", synonym.source.name(), synonym.name));
    }

    format!(
        "  {}={} sensitive={} synonyms={{{}}}",
        entry.name,
        entry.value.as_deref().unwrap_or("null"),
        entry.sensitive,
        synonyms.join(", ")
    )
}

async fn all_topics(admin: &Admin) -> ToolResult<Vec<String>> {
    let all_topics =
        admin.client().metadata(None, false).await.map_err(EarlyExit::execution_exception)?.topics;
    let mut names: Vec<String> = all_topics.into_iter().map(|topic| topic.name).collect();
    sort_in_hash_map_order(&mut names, HASH_MAP_CAPACITY, |name| name);
    Ok(names)
}

async fn all_broker_ids(admin: &Admin) -> ToolResult<Vec<String>> {
    let nodes = list_nodes(admin, admin.client().options().controllers)
        .await
        .map_err(EarlyExit::wrap_in_execution_exception)?;
    Ok(nodes.iter().map(|node| node.id.to_wire().to_string()).collect())
}

async fn all_groups(admin: &Admin) -> ToolResult<Vec<String>> {
    let all_groups = admin.list_groups().await.map_err(EarlyExit::execution_exception)?;
    let mut ids: Vec<String> = all_groups.into_iter().map(|group| group.id).collect();
    sort_in_hash_map_order(&mut ids, HASH_MAP_CAPACITY, |id| id);
    Ok(ids)
}

async fn all_subscriptions(admin: &Admin) -> ToolResult<Vec<String>> {
    let listed = admin.list_config_resources(ResourceType::ClientMetrics).await;
    let listed = listed.map_err(EarlyExit::execution_exception)?;
    Ok(listed.into_iter().map(|resource| resource.name).collect())
}

/// The groups that have dynamic configs; `None` if ListConfigResources is unsupported or denied by an ACL.
async fn configured_groups(admin: &Admin) -> ToolResult<Option<Vec<String>>> {
    match admin.list_config_resources(ResourceType::Group).await {
        Ok(listed) => Ok(Some(listed.into_iter().map(|resource| resource.name).collect())),
        Err(ClientError::Unsupported { .. }) => Ok(None),
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn exists(admin: &Admin, resource: ResourceType, name: &str) -> ToolResult<bool> {
    let contains_name = |names: Vec<String>| names.iter().any(|known| known == name);
    Ok(match resource {
        ResourceType::Topic => {
            check_topic(name)?;
            contains_name(all_topics(admin).await?)
        }
        ResourceType::Broker | ResourceType::BrokerLogger => {
            contains_name(all_broker_ids(admin).await?) || name.is_empty()
        }
        ResourceType::Group => {
            contains_name(all_groups(admin).await?)
                || configured_groups(admin).await?.is_none_or(contains_name)
        }
        _ => contains_name(all_subscriptions(admin).await?),
    })
}

async fn all_resource_names(admin: &Admin, resource: ResourceType) -> ToolResult<Vec<String>> {
    Ok(match resource {
        ResourceType::Topic => all_topics(admin).await?,
        ResourceType::Broker | ResourceType::BrokerLogger => {
            let mut ids = all_broker_ids(admin).await?;
            ids.push(String::new());
            ids
        }
        ResourceType::Group => {
            let mut names = scala_order(all_groups(admin).await?);
            names.extend(scala_order(configured_groups(admin).await?.unwrap_or_default()));
            let mut seen = BTreeSet::new();
            names.retain(|name| seen.insert(name.clone()));
            scala_order(names)
        }
        _ => all_subscriptions(admin).await?,
    })
}

fn check_topic(name: &str) -> ToolResult<()> {
    let checked = TopicName::parse(name).map(drop);
    checked.map_err(|error| {
        EarlyExit::from_error_code(ErrorCode::InvalidTopicException, error.message(name))
    })
}

/// A resource's configs, sorted by name; only the dynamic ones unless `all` is set.
pub(super) async fn describe_configs(
    admin: &Admin,
    kind: &str,
    name: &str,
    all: bool,
) -> ToolResult<Vec<ConfigEntry>> {
    let Some(resource) = resource_type(kind) else { return Ok(Vec::new()) };
    match resource {
        ResourceType::Broker | ResourceType::BrokerLogger if !name.is_empty() => {
            check_broker_id(kind, name)?;
        }
        ResourceType::Topic if !name.is_empty() => check_topic(name)?,
        _ => {}
    }

    let dynamic_source = match resource {
        ResourceType::Topic => Some(ConfigSource::Topic),
        ResourceType::Broker if name.is_empty() => Some(ConfigSource::DynamicDefaultBroker),
        ResourceType::Broker => Some(ConfigSource::DynamicBroker),
        ResourceType::ClientMetrics => Some(ConfigSource::ClientMetrics),
        ResourceType::Group => Some(ConfigSource::Group),
        _ => None,
    };

    let resource = ConfigResource::new(resource, name);
    let mut found = admin
        .describe_configs(&resource, None, false)
        .await
        .map_err(EarlyExit::execution_exception)?;
    if !all && let Some(dynamic_source) = dynamic_source {
        found.retain(|entry| entry.source == dynamic_source);
    }
    Ok(found)
}

/// The entity's quotas, in Java `HashMap` order.
pub(super) async fn entity_quotas(
    admin: &Admin,
    entities: &Entities,
) -> ToolResult<Vec<ClientQuotas>> {
    let filter = entities.quota_filter()?;
    let found = admin.describe_client_quotas(&filter, true).await;
    let mut found = found.map_err(EarlyExit::execution_exception)?;
    let capacity = found.len();
    sort_in_hash_map_order_by(&mut found, capacity, |entity_quotas| {
        let parts = entity_quotas.entity.iter();
        let hashes = parts.map(|(kind, name)| hash(kind) ^ name.as_deref().map_or(0, hash));
        hashes.fold(31, u32::wrapping_add)
    });
    Ok(found)
}

fn format_quotas(mut quotas: ClientQuotas) -> String {
    let entity_parts = [("user", "user-principal"), ("client-id", "client-id"), ("ip", "ip")];
    let entity_parts = entity_parts.iter().filter_map(|(kind, label)| {
        let (_, name) = quotas.entity.iter().find(|(known, _)| known == kind)?;
        Some(match name {
            Some(name) => format!("{label} '{name}'"),
            None => format!("the default {label}"),
        })
    });
    let entity_parts: Vec<String> = entity_parts.collect();

    let capacity = quotas.values.len();
    sort_in_hash_map_order(&mut quotas.values, capacity, |(key, _)| key);
    let values: Vec<String> = quotas
        .values
        .iter()
        .map(|(key, value)| format!("{key}={}", format_double(*value)))
        .collect();

    format!("Quota configs for {} are {}", entity_parts.join(", "), values.join(", "))
}
