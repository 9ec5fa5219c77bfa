//! Admin calls for topic, broker, group and cluster configs: describe, list, alter.

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, ListConfigResourcesRequest, describe_configs_request,
    describe_configs_response, incremental_alter_configs_request,
};
use ottla_types::NodeId;

use super::topics::missing_from_response;
use super::{Admin, pick_error};
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError, via_controller};
use crate::permission::{Requires as _, Resource};

/// The type of a config resource; the codes match Kafka's `ConfigResource.Type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ResourceType {
    /// A topic, by name.
    Topic,
    /// A broker, by id; the empty name is the cluster-wide default.
    Broker,
    /// The log levels of a broker, by id.
    BrokerLogger,
    /// A client metrics subscription, by name.
    ClientMetrics,
    /// A group, by id.
    Group,
}

impl ResourceType {
    /// All types.
    pub const ALL: [Self; 5] =
        [Self::Topic, Self::Broker, Self::BrokerLogger, Self::ClientMetrics, Self::Group];

    /// The wire code.
    pub const fn code(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::BrokerLogger => 8,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }

    /// Returns the type with this wire code.
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }

    /// The name used in commands and output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Broker => "broker",
            Self::BrokerLogger => "broker-logger",
            Self::ClientMetrics => "client-metrics",
            Self::Group => "group",
        }
    }
}

/// A resource with configs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigResource {
    /// The resource type.
    pub kind: ResourceType,
    /// The resource name or id.
    pub name: String,
}

impl ConfigResource {
    /// Creates a resource of this type and name.
    pub fn new(kind: ResourceType, name: impl Into<String>) -> Self {
        Self { kind, name: name.into() }
    }
}

impl ConfigResource {
    fn acl_resource(&self) -> Resource<'_> {
        match self.kind {
            ResourceType::Topic => Resource::Topic(&self.name),
            ResourceType::Group => Resource::Group(&self.name),
            ResourceType::Broker | ResourceType::BrokerLogger | ResourceType::ClientMetrics => {
                Resource::Cluster
            }
        }
    }
}

impl std::fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.kind, self.name.as_str()) {
            (ResourceType::Broker, "") => f.write_str("the cluster-wide broker default"),
            (kind, name) => write!(f, "{} {name}", kind.name()),
        }
    }
}

/// The source of a config value; the codes match Kafka's `DescribeConfigsResponse.ConfigSource`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigSource {
    /// Set on the topic.
    Topic,
    /// Set dynamically on this broker.
    DynamicBroker,
    /// Set dynamically as the cluster-wide default.
    DynamicDefaultBroker,
    /// From the broker's properties file, environment or arguments.
    StaticBroker,
    /// The default.
    Default,
    /// A log level that was set dynamically.
    DynamicBrokerLogger,
    /// Set on a client metrics subscription.
    ClientMetrics,
    /// Set on the group.
    Group,
    /// No source, or an unknown code.
    Unknown,
}

impl ConfigSource {
    fn from_code(code: i8) -> Self {
        match code {
            1 => Self::Topic,
            2 => Self::DynamicBroker,
            3 => Self::DynamicDefaultBroker,
            4 => Self::StaticBroker,
            5 => Self::Default,
            6 => Self::DynamicBrokerLogger,
            7 => Self::ClientMetrics,
            8 => Self::Group,
            _ => Self::Unknown,
        }
    }

    /// Kafka's name, as its tools print it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topic => "DYNAMIC_TOPIC_CONFIG",
            Self::DynamicBroker => "DYNAMIC_BROKER_CONFIG",
            Self::DynamicDefaultBroker => "DYNAMIC_DEFAULT_BROKER_CONFIG",
            Self::StaticBroker => "STATIC_BROKER_CONFIG",
            Self::Default => "DEFAULT_CONFIG",
            Self::DynamicBrokerLogger => "DYNAMIC_BROKER_LOGGER_CONFIG",
            Self::ClientMetrics => "DYNAMIC_CLIENT_METRICS_CONFIG",
            Self::Group => "DYNAMIC_GROUP_CONFIG",
            Self::Unknown => "UNKNOWN",
        }
    }

    /// Whether the value was set dynamically. Only such values can be removed with [`AlterOp::Delete`].
    pub const fn is_dynamic(self) -> bool {
        !matches!(self, Self::StaticBroker | Self::Default | Self::Unknown)
    }
}

/// A config and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigEntry {
    /// The config key.
    pub name: String,
    /// The value; `None` if it is null or sensitive.
    pub value: Option<String>,
    /// Source of the value.
    pub source: ConfigSource,
    /// Whether the config cannot be changed dynamically.
    pub read_only: bool,
    /// Whether the value is sensitive.
    pub sensitive: bool,
    /// The value from each source that sets this config, highest precedence first.
    pub synonyms: Vec<ConfigSynonym>,
    /// The config's documentation, if requested.
    pub documentation: Option<String>,
}

/// The value of a config in one source, such as the topic or the static broker config.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigSynonym {
    /// The config key.
    pub name: String,
    /// The value.
    pub value: Option<String>,
    /// Source of the value.
    pub source: ConfigSource,
}

/// The type of a config change; the codes match Kafka's `AlterConfigOp.OpType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlterOp {
    /// Sets the value.
    Set,
    /// Removes the value, so that the default applies.
    Delete,
    /// Adds items to a list-valued config.
    Append,
    /// Removes items from a list-valued config.
    Subtract,
}

/// A config change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigAlteration {
    /// The config key.
    pub name: String,
    /// The operation.
    pub op: AlterOp,
    /// The new value; `None` for [`AlterOp::Delete`].
    pub value: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfigAccess {
    Describe,
    Alter,
}

impl Admin {
    /// Describes the configs of a resource, or only those in `keys`.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn describe_configs(
        &self,
        resource: &ConfigResource,
        keys: Option<&[&str]>,
        documentation: bool,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let request = DescribeConfigsRequest {
            resources: vec![describe_configs_request::DescribeConfigsResource {
                resource_type: resource.kind.code(),
                resource_name: Str::from(resource.name.as_str()),
                configuration_keys: keys
                    .map(|keys| keys.iter().map(|key| Str::from(*key)).collect()),
            }],
            include_synonyms: true,
            include_documentation: documentation,
        };

        let attempt = || async {
            self.connection_for_resource(resource, ConfigAccess::Describe)
                .await?
                .send(&request)
                .await
        };
        let code = |response: &DescribeConfigsResponse| {
            pick_error(response.results.iter().map(|result| result.error_code))
        };
        let (response, _) = self.retry_idempotent("describing configs", attempt, code).await?;

        let what = || format!("configs of {resource}");
        let result =
            response.results.into_iter().next().ok_or_else(|| missing_from_response(what()))?;
        BrokerError::check(result.error_code, result.error_message.as_deref(), what)
            .requires(Operation::DescribeConfigs, resource.acl_resource())?;

        let mut entries: Vec<_> = result.configs.into_iter().map(ConfigEntry::from_wire).collect();
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    /// Alters the configs of a resource, or only validates the changes.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn alter_configs(
        &self,
        resource: &ConfigResource,
        changes: &[ConfigAlteration],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let change =
            |change: &ConfigAlteration| incremental_alter_configs_request::AlterableConfig {
                name: Str::from(change.name.as_str()),
                config_operation: match change.op {
                    AlterOp::Set => 0,
                    AlterOp::Delete => 1,
                    AlterOp::Append => 2,
                    AlterOp::Subtract => 3,
                },
                value: change.value.as_deref().map(Str::from),
            };
        let request = IncrementalAlterConfigsRequest {
            resources: vec![incremental_alter_configs_request::AlterConfigsResource {
                resource_type: resource.kind.code(),
                resource_name: Str::from(resource.name.as_str()),
                configs: changes.iter().map(change).collect(),
            }],
            validate_only,
        };

        let attempt = || async {
            self.connection_for_resource(resource, ConfigAccess::Alter).await?.send(&request).await
        };
        let code = |response: &IncrementalAlterConfigsResponse| {
            pick_error(response.responses.iter().map(|result| result.error_code))
        };
        let operation = match resource.kind {
            ResourceType::BrokerLogger => "altering configs".to_owned(),
            _ => via_controller("altering configs"),
        };
        let (response, _) = self.retry_idempotent(&operation, attempt, code).await?;

        let what = || format!("configs of {resource}");
        let result = response.responses.first().ok_or_else(|| missing_from_response(what()))?;
        Ok(BrokerError::check(result.error_code, result.error_message.as_deref(), what)
            .requires(Operation::AlterConfigs, resource.acl_resource())?)
    }

    /// Lists the resources of a type that have dynamic configs.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn list_config_resources(
        &self,
        kind: ResourceType,
    ) -> Result<Vec<ConfigResource>, ClientError> {
        let request = ListConfigResourcesRequest { resource_types: vec![kind.code()] };
        let (response, _) = self
            .send_to_any_broker("listing configs", &request, |response| response.error_code)
            .await?;
        let what = || format!("list of {} configs", kind.name());
        BrokerError::check(response.error_code, None, what)
            .requires(Operation::DescribeConfigs, Resource::Cluster)?;
        let resources = response.config_resources.iter().filter_map(|resource| {
            let kind = ResourceType::from_code(resource.resource_type)?;
            Some(ConfigResource::new(kind, resource.resource_name.as_str()))
        });
        Ok(resources.collect())
    }

    /// Connects to the node that handles config requests for `resource`.
    ///
    /// Requests for one broker's configs or loggers go to that broker, and all others to any broker. When bootstrapping
    /// from controllers (KIP-919), the active controller takes the place of "any broker". It then also receives changes
    /// to one broker's configs, because that broker may be down.
    async fn connection_for_resource(
        &self,
        resource: &ConfigResource,
        access: ConfigAccess,
    ) -> Result<Connection, ClientError> {
        let uses_controllers = self.client.options().controllers;
        let targets_node = match resource.kind {
            ResourceType::Broker if access == ConfigAccess::Alter && uses_controllers => false,
            ResourceType::Broker => !resource.name.is_empty(),
            ResourceType::BrokerLogger => true,
            _ => false,
        };

        // Describing the controllers also caches their addresses, which a request to one of them needs.
        let active_controller =
            if uses_controllers { self.describe_controllers().await?.controller } else { None };

        if targets_node {
            let Ok(id) = resource.name.parse() else {
                let reason = format!("invalid broker id {:?}: expected a number", resource.name);
                return Err(ClientError::Invalid(reason));
            };
            return self.client.connect_to_broker(NodeId(id)).await;
        }

        match active_controller {
            Some(id) => self.client.connect_to_broker(id).await,
            None => self.client.connect_to_any_broker().await,
        }
    }
}

impl ConfigEntry {
    fn from_wire(entry: describe_configs_response::DescribeConfigsResourceResult) -> Self {
        let text = |text: Option<Str>| text.map(|text| text.as_str().to_owned());
        let synonyms = entry.synonyms.into_iter().map(|synonym| ConfigSynonym {
            name: synonym.name.as_str().to_owned(),
            value: text(synonym.value),
            source: ConfigSource::from_code(synonym.source),
        });
        Self {
            name: entry.name.as_str().to_owned(),
            value: text(entry.value),
            source: ConfigSource::from_code(entry.config_source),
            read_only: entry.read_only,
            sensitive: entry.is_sensitive,
            synonyms: synonyms.collect(),
            documentation: text(entry.documentation),
        }
    }
}
