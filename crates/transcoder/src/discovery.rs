//! Finds the schema registry that a cluster's brokers serve.

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ottla_client::{Admin, ClientError, ConfigResource, Login, Node, ResourceType};
use ottla_net::Endpoint;
use ottla_types::{NodeId, Secret};

use crate::{RegistryError, RegistryOptions};

const STATUS_KEY: &str = "ottla.status.schema.registry";

/// Returns the options for the registry of the first broker that reports one, with the credentials and the TLS
/// settings of `admin`. The password is sent only over `https` or to a loopback address.
///
/// # Errors
/// Returns [`RegistryError::Missing`] if no broker serves a registry, and [`RegistryError::Discovery`] if a broker
/// that might serve one cannot be asked.
pub async fn discover_registry(admin: &Admin) -> Result<RegistryOptions, RegistryError> {
    let failed = |error| RegistryError::Discovery(Arc::new(error));
    let cluster = admin.describe_cluster().await.map_err(failed)?;

    let live = cluster.brokers.iter().filter(|broker| !broker.fenced);
    let mut answers: FuturesUnordered<_> = live
        .map(|broker| async move { (broker, registry_url_of(admin, broker.id).await) })
        .collect();

    let mut error = RegistryError::Missing("no broker serves a schema registry".to_owned());
    while let Some((broker, answer)) = answers.next().await {
        match answer {
            Ok(None) => {}
            Ok(Some(url)) if is_on_another_loopback(&url, broker, admin) => {
                error = RegistryError::Missing(format!(
                    "broker {} serves its schema registry only to its own host, at {url}",
                    broker.id
                ));
            }
            Ok(Some(url)) => return Ok(RegistryOptions::for_cluster(url, admin)),
            Err(cause) => error = failed(cause),
        }
    }
    Err(error)
}

/// The URL of the registry that one broker serves; `None` if it serves none, or is not Ottla.
///
/// # Errors
/// Fails if the broker does not respond, or denies the request.
pub async fn registry_url_of(admin: &Admin, broker: NodeId) -> Result<Option<String>, ClientError> {
    let resource = ConfigResource::new(ResourceType::Broker, broker.to_string());
    let entries = admin.describe_configs(&resource, Some(&[STATUS_KEY]), false).await?;

    // Like every status page, the value is JSON: a string, or null.
    let entry = entries.into_iter().find(|entry| entry.name == STATUS_KEY);
    Ok(entry.and_then(|entry| serde_json::from_str(&entry.value?).ok()))
}

/// Whether `url` is a loopback address of a remote broker, which would lead to an unrelated process on this host.
pub fn is_on_another_loopback(url: &str, broker: &Node, admin: &Admin) -> bool {
    let plaintext = url.replacen("https:", "http:", 1);
    let is_loopback_url = Endpoint::parse(&plaintext).is_ok_and(|it| !it.is_remote_plaintext());

    let mut addresses = admin.client().options().bootstrap.iter().chain([&broker.address]);
    is_loopback_url && !addresses.any(|address| is_loopback(&address.host))
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

impl RegistryOptions {
    /// The options for a registry that a broker of `admin`'s cluster serves at `url`; see [`discover_registry`].
    pub fn for_cluster(url: String, admin: &Admin) -> Self {
        let connection = &admin.client().options().connection;

        Self {
            user_info: connection.login.as_ref().and_then(Self::user_info_of),
            tls: connection.outbound.tls.clone(),
            protects_credentials: true,
            timeout: connection.request_timeout,
            ..Self::new(url)
        }
    }

    /// `USER:PASSWORD` of a PLAIN or SCRAM user.
    pub fn user_info_of(login: &Login) -> Option<Secret> {
        match login {
            Login::Plain { user, password }
            | Login::Scram { user, password, is_token: false, .. } => {
                Some(format!("{user}:{}", password.expose()).into())
            }
            _ => None,
        }
    }
}
