//! Selects the node for a command that reads an HTTP listener, when the user names a broker instead of `--http`.

use std::net::{IpAddr, SocketAddr};

use ottla_admin::{Exit, Failure};
use ottla_client::{Admin, ConfigResource, HostPort, Node, ResourceType};

use super::HttpArgs;
use crate::args::{ConnectionArgs, Origin};
use crate::client_config::profiles::Profiles;
use crate::connect::create_admin;
use crate::terminal::Terminal;

const LISTENER_KEY: &str = "ottla.http.listener";
const KEY_STORE_KEY: &str = "ottla.http.ssl.keystore.location";

/// Whether other commands would read a client config file or a profile, which may name another cluster.
fn has_client_configs(connection: &ConnectionArgs) -> bool {
    connection.profile.is_some()
        || connection.command_config.is_some()
        || matches!(Profiles::locate().and_then(|profiles| profiles.current()), Ok(Some(_)))
}

impl ConnectionArgs {
    /// Whether the command line names a broker that can be asked for its HTTP listener.
    pub(crate) fn names_broker(&self) -> bool {
        self.origins.brokers.max(self.origins.profile) == Origin::CommandLine
            || !self.properties.is_empty()
    }
}

impl HttpArgs {
    /// Takes the address from the broker that the command line names, unless `--http` or `OTTLA_HTTP` sets it.
    pub(crate) async fn select_node(
        &mut self,
        connection: &mut ConnectionArgs,
        terminal: Terminal,
    ) -> Result<(), Failure> {
        let origins = connection.origins;
        // A token is preferred to a password, but not one from the environment to one on the command line.
        if origins.http_token < origins.http_password {
            self.http_token_file = None;
        }
        match origins.http {
            Origin::Default if connection.names_broker() => {
                connection.load_configs(false, terminal)?;
                let id = self.discover(connection).await.map_err(|failure| {
                    let hint = failure.hint.as_ref().map(|hint| format!(" {hint}")).unwrap_or_default();
                    failure.with_hint(format!(
                        "This command reads one node's HTTP listener, which --http names directly.{hint}"
                    ))
                })?;
                terminal.info(format!("showing broker {id} at {}", self.http));
            }
            Origin::Default if connection.brokers_given || has_client_configs(connection) => {
                terminal.info(format!(
                    "showing the node at {}; select another with -b or --http",
                    self.http
                ));
            }
            _ => {}
        }
        Ok(())
    }

    /// Sets the address to the HTTP listener of the first bootstrap broker, and returns that broker's ID.
    async fn discover(&mut self, connection: &ConnectionArgs) -> Result<String, Failure> {
        let admin = create_admin(connection)?;
        let broker = find_bootstrap_broker(&admin).await?;
        let id = broker.id.to_string();
        let resource = ConfigResource::new(ResourceType::Broker, id.as_str());
        let entries =
            admin.describe_configs(&resource, Some(&[LISTENER_KEY, KEY_STORE_KEY]), false).await?;
        let value = |key: &str| entries.iter().find(|it| it.name == key)?.value.as_deref();

        let listener = value(LISTENER_KEY).and_then(|text| text.parse::<HostPort>().ok());
        let mut listener = listener.ok_or_else(|| {
            Failure::new(
                Exit::NotFound,
                format!("broker {id} has no HTTP listener ({LISTENER_KEY})"),
            )
        })?;

        let ip = listener.host.parse::<IpAddr>().ok();
        let is_wildcard = ip.is_some_and(|ip| ip.is_unspecified())
            || value(LISTENER_KEY).is_some_and(|text| text.starts_with(':'));
        if is_wildcard {
            listener.host = broker.address.host;
        }
        let scheme = if value(KEY_STORE_KEY).is_some() { "https://" } else { "" };
        self.http = format!("{scheme}{listener}");

        // A loopback address may be on another machine, and the default port may belong to another node.
        let metrics = self.send("/metrics", None).await?;
        match reported_broker_id(&String::from_utf8_lossy(&metrics)) {
            Some(other) if other != id => Err(Failure::new(
                Exit::Conflict,
                format!(
                    "{LISTENER_KEY} of broker {id} is {listener}, but broker {other} responds there"
                ),
            )),
            _ => Ok(id),
        }
    }
}

async fn find_bootstrap_broker(admin: &Admin) -> Result<Node, Failure> {
    let brokers = admin.client().metadata(Some(&[]), false).await?.brokers;
    let bootstrap = admin.client().options().bootstrap.first().cloned().unwrap_or_default();
    if let Some(broker) = brokers.iter().find(|it| it.address == bootstrap || brokers.len() == 1) {
        return Ok(broker.clone());
    }
    let wanted = resolve(&bootstrap).await;
    for broker in brokers {
        if resolve(&broker.address).await.iter().any(|address| wanted.contains(address)) {
            return Ok(broker);
        }
    }
    Err(Failure::new(Exit::NotFound, format!("no live broker advertises {bootstrap}"))
        .with_hint("`ottla broker list` shows the brokers' addresses."))
}

/// A name that does not resolve matches no broker.
async fn resolve(address: &HostPort) -> Vec<SocketAddr> {
    let found = tokio::net::lookup_host((address.host.as_str(), address.port)).await;
    found.map(Iterator::collect).unwrap_or_default()
}

fn reported_broker_id(metrics: &str) -> Option<&str> {
    let labels = metrics.lines().find_map(|line| line.strip_prefix("kafka_broker_info{"))?;
    labels.split(',').find_map(|label| label.strip_prefix("id=\"")?.split('"').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_id_is_read_from_metrics() {
        let metrics =
            "# TYPE kafka_broker_info gauge\nkafka_broker_info{address=\"a:1\",id=\"2\"} 1\n";
        assert_eq!(reported_broker_id(metrics), Some("2"));
        assert_eq!(reported_broker_id("up 1\n"), None);
    }
}
