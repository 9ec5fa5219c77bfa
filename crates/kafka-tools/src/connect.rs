//! Connects to the cluster using the configs from a tool's options and property files.
//!
//! Configs that this client does not support are ignored, as in Kafka's clients.

use std::time::Duration;

use ottla_cli_support::{METADATA_MAX_AGE, report_waits, startup_timeout};
use ottla_client::{
    Admin, Client, ClientOptions, ClusterDescription, HostPort, Node, Security, Settings,
};
use ottla_protocol::ApiKey;
use ottla_types::ErrorCode;

use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order_by};

/// Client configs from a file and from the command line; later entries override earlier ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Properties(Vec<(String, String)>);

impl Properties {
    pub(crate) fn load(path: &str) -> ToolResult<Self> {
        let text = ottla_cli_support::read_properties(path.as_ref()).map_err(|error| {
            let (class, message) = if error.kind() == std::io::ErrorKind::NotFound {
                ("java.nio.file.NoSuchFileException", path.to_owned())
            } else {
                ("java.io.IOException", format!("{path}: {error}"))
            };
            EarlyExit::Exception { class: class.to_owned(), message }
        })?;
        let entries = ottla_config::properties::parse(&text)
            .map_err(|error| EarlyExit::illegal_argument(format!("{path}: {error}")))?;
        Ok(Self(entries.into_iter().map(|entry| (entry.key, entry.value)).collect()))
    }

    /// Loads the file if a path is given; otherwise returns no configs.
    pub(crate) fn load_optional(path: Option<&str>) -> ToolResult<Self> {
        path.map_or_else(|| Ok(Self::default()), Self::load)
    }

    /// Adds `key=value` pairs; without `=` the value is empty.
    pub(crate) fn extend(&mut self, pairs: &[&str]) {
        for pair in pairs {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            self.set(key, value);
        }
    }

    pub(crate) fn set(&mut self, key: &str, value: &str) {
        self.0.push((key.to_owned(), value.to_owned()));
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.retain(|(name, _)| name != key);
    }

    /// The last value set for `key`.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().rev().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// All entries in order; if a key is repeated, the last value applies.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Resolves config provider references, and falls back to the JAAS file if `sasl.jaas.config` is not set.
    pub(crate) fn resolve_references(&self) -> ToolResult<Self> {
        let configs = ottla_config::resolve_client_settings(
            self.0.iter().cloned().collect(),
            &ottla_cli_support::SystemLookup,
        );
        let configs = configs.map_err(|error| EarlyExit::Exception {
            class: CONFIG_EXCEPTION.to_owned(),
            message: error.to_string(),
        })?;
        Ok(Self(configs.into_iter().collect()))
    }

    /// Whether the value of `key` is `true`, ignoring case as Java does.
    pub(crate) fn is_true(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }

    /// A consumer's `allow.auto.create.topics`.
    pub(crate) fn allows_topic_creation(&self) -> bool {
        let key = "allow.auto.create.topics";
        self.get(key).is_none() || self.is_true(key)
    }

    /// Parses the value of `key` as a duration in milliseconds.
    pub(crate) fn millis(&self, key: &str) -> ToolResult<Option<Duration>> {
        let parse = |text: &str| {
            text.trim().parse().map(Duration::from_millis).map_err(|_| EarlyExit::Exception {
                class: CONFIG_EXCEPTION.to_owned(),
                message: format!(
                    "Invalid value {text} for configuration {key}: Not a number of type INT"
                ),
            })
        };
        self.get(key).map(parse).transpose()
    }
}

/// Creates a client. `id` is the client ID to use if `properties` has no `client.id`.
pub(crate) fn client(bootstrap: &str, properties: &Properties, id: &str) -> ToolResult<Client> {
    client_options(bootstrap, &properties.resolve_references()?, id).map(new_client)
}

/// Creates a client for the `bootstrap.servers` in `properties`, and also returns the producer and consumer settings.
pub(crate) fn client_and_settings(
    properties: &Properties,
    id: &str,
) -> ToolResult<(Client, Settings)> {
    let properties = &properties.resolve_references()?;
    let options =
        client_options(properties.get("bootstrap.servers").unwrap_or_default(), properties, id)?;
    let keys = properties.entries().map(|(key, value)| (key.to_owned(), value.to_owned()));
    let settings = Settings::new(options, &keys.collect()).map_err(|error| {
        EarlyExit::Exception { class: CONFIG_EXCEPTION.to_owned(), message: error.to_string() }
    })?;
    Ok((new_client(settings.client.clone()), settings))
}

fn new_client(options: ClientOptions) -> Client {
    let client = Client::new(options);
    report_waits(&client);
    client
}

fn client_options(
    bootstrap: &str,
    properties: &Properties,
    default_client_id: &str,
) -> ToolResult<ClientOptions> {
    if bootstrap.is_empty() {
        return Err(EarlyExit::Exception {
            class: CONFIG_EXCEPTION.to_owned(),
            message: "Configuration 'bootstrap.servers' must not be empty. Valid values include: \
                      any non-empty value"
                .to_owned(),
        });
    }
    let addresses = HostPort::parse_list(bootstrap).map_err(|_| EarlyExit::Exception {
        class: CONFIG_EXCEPTION.to_owned(),
        message: format!("Invalid url in bootstrap.servers: {bootstrap}"),
    })?;

    let mut options = ClientOptions::new(addresses);
    let settings = properties.entries().map(|(key, value)| (key.to_owned(), value.to_owned()));
    let security = Security::from_properties(&settings.collect()).map_err(|error| {
        EarlyExit::Exception { class: CONFIG_EXCEPTION.to_owned(), message: error.to_string() }
    })?;
    security.apply(&mut options.connection);

    if let Some(timeout) = properties.millis("request.timeout.ms")? {
        options.connection.request_timeout = timeout;
    }
    if let Some(timeout) = properties.millis("default.api.timeout.ms")? {
        options.api_timeout = timeout;
    }
    options.metadata_max_age =
        properties.millis("metadata.max.age.ms")?.unwrap_or(METADATA_MAX_AGE);
    options.start_patience = startup_timeout(options.api_timeout);
    properties
        .get("client.id")
        .unwrap_or(default_client_id)
        .clone_into(&mut options.connection.client_id);
    Ok(options)
}

/// Creates an admin client. Config errors are wrapped in a `KafkaException`, as in Kafka's admin client.
pub(crate) fn admin(bootstrap: &str, properties: &Properties, id: &str) -> ToolResult<Admin> {
    admin_for_brokers_or_controllers(bootstrap, false, properties, id)
}

/// Like [`admin`], but bootstraps from controllers if `controllers` is set.
pub(crate) fn admin_for_brokers_or_controllers(
    bootstrap: &str,
    controllers: bool,
    properties: &Properties,
    id: &str,
) -> ToolResult<Admin> {
    let options = client_options(bootstrap, &properties.resolve_references()?, id).map_err(
        |exit| match exit {
            EarlyExit::Exception { class, .. } if class == CONFIG_EXCEPTION => {
                EarlyExit::Exception {
                    class: "org.apache.kafka.common.KafkaException".to_owned(),
                    message: "Failed to create new KafkaAdminClient".to_owned(),
                }
            }
            other => other,
        },
    );
    let mut options = options?;
    options.controllers = controllers;
    // Cap `request.timeout.ms` at `default.api.timeout.ms`, the timeout of the whole admin call.
    let timeout = &mut options.connection.request_timeout;
    *timeout = options.api_timeout.min(*timeout);
    Ok(Admin::new(new_client(options)))
}

/// Lists the brokers, or the controllers if the tool bootstrapped from controllers.
pub(crate) async fn list_nodes(admin: &Admin, controllers: bool) -> ToolResult<Vec<Node>> {
    let mut nodes = describe_cluster(admin, controllers).await?.brokers;
    sort_in_hash_map_order_by(&mut nodes, HASH_MAP_CAPACITY, |node| {
        node.id.to_wire().cast_unsigned()
    });
    Ok(nodes)
}

/// Describes the cluster. If `controllers` is set, the nodes in the result are the controllers instead of the brokers.
pub(crate) async fn describe_cluster(
    admin: &Admin,
    controllers: bool,
) -> ToolResult<ClusterDescription> {
    if controllers {
        return Ok(admin.describe_controllers().await?);
    }
    // Fail if the node is a controller, as Kafka's clients do: they first send a Metadata request, which controllers do
    // not support.
    if admin
        .client()
        .connect_to_any_broker()
        .await?
        .supported_version_range(ApiKey::Metadata)
        .is_none()
    {
        let text = "The node does not support METADATA";
        return Err(EarlyExit::from_error_code(ErrorCode::UnsupportedVersion, text));
    }
    Ok(admin.describe_cluster().await?)
}

/// Checks that `servers` is a non-empty, comma-separated list of `host:port` pairs.
pub(crate) fn validate_bootstrap(servers: &str) -> Result<(), String> {
    if servers.trim().is_empty() {
        return Err("Error while validating the bootstrap address".to_owned());
    }
    let is_pair =
        |pair: &str| pair.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if servers.split(',').map(str::trim).all(is_pair) {
        return Ok(());
    }
    Err("Please provide valid host:port like host1:9091,host2:9092\n ".to_owned())
}

const CONFIG_EXCEPTION: &str = "org.apache.kafka.common.config.ConfigException";

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeouts_follow_client_configs() {
        let timeouts = |pairs: &[&str]| {
            let mut properties = Properties::default();
            properties.extend(pairs);
            let admin = admin("a:1", &properties, "x").unwrap();
            let options = admin.client().options();
            [options.connection.request_timeout, options.api_timeout, options.metadata_max_age]
                .map(|time| time.as_millis())
        };
        assert_eq!(timeouts(&[]), [30_000, 60_000, 10_000]);
        let set = ["request.timeout.ms=2000", "metadata.max.age.ms=500"];
        assert_eq!(timeouts(&set), [2000, 60_000, 500]);
        // The request timeout is capped at `default.api.timeout.ms`.
        assert_eq!(timeouts(&["default.api.timeout.ms=3000"]), [3000, 3000, 10_000]);
    }
}
