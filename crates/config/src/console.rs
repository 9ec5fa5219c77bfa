//! The web console's settings: `ottla.console.*`.

use ottla_types::Secret;

use crate::broker::BrokerConfig;
use crate::broker::security::non_empty_secret;
use crate::load::is_loopback;
use crate::reader::Reader;
use crate::settings::RawConfigs;

/// What the web console may do (`ottla.console.mode`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsoleMode {
    /// The console is not served.
    Off,
    /// Like [`Self::ReadWrite`], but only for a browser on the node's machine that does not use a proxy.
    Local,
    /// The console changes nothing, whatever the user's permissions.
    ReadOnly,
    /// The console does whatever the user is authorized to do.
    ReadWrite,
}

/// A Confluent-compatible schema registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemaRegistryConfig {
    /// The base URL.
    pub url: String,
    /// `USER:PASSWORD` for HTTP Basic authentication.
    pub user_info: Option<Secret>,
    /// A PEM file with the CAs to trust; `None` means the system trust store.
    pub ca_file: Option<String>,
}

/// The web console's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsoleConfig {
    /// The effective mode: `auto` is resolved from the HTTP listener's address.
    pub mode: ConsoleMode,
    /// Host names under which browsers may reach the console, besides `localhost` and IP addresses.
    pub allowed_hosts: Vec<String>,
    /// The Kafka listener that the console connects to, in upper case; `None` selects one.
    pub listener: Option<String>,
    /// The name under which the console shows the cluster.
    pub cluster_name: Option<String>,
    /// The registry for decoding Avro, Protobuf and JSON Schema records.
    pub schema_registry: Option<SchemaRegistryConfig>,
}

const REGISTRY_URL: &str = "ottla.console.schema.registry.url";
const REGISTRY_USER_INFO: &str = "ottla.console.schema.registry.basic.auth.user.info";
const REGISTRY_CA: &str = "ottla.console.schema.registry.ca.location";

impl ConsoleConfig {
    /// Reads validated settings; `config` must have been parsed from `texts`.
    pub fn read(config: &BrokerConfig, texts: &RawConfigs) -> Self {
        let r = Reader::new(texts);
        let text = |name| r.text(name).filter(|text| !text.trim().is_empty());
        let mode = match (&config.http_listener, text("ottla.console.mode").as_deref()) {
            (Some(_), Some("read-only")) => ConsoleMode::ReadOnly,
            (Some(_), Some("read-write")) => ConsoleMode::ReadWrite,
            (Some(at), Some("auto")) if is_loopback(&at.to_string()) => ConsoleMode::Local,
            _ => ConsoleMode::Off,
        };
        let user_info = non_empty_secret(r.value(REGISTRY_USER_INFO));

        Self {
            mode,
            allowed_hosts: r.list("ottla.console.allowed.hosts"),
            listener: text("ottla.console.listener.name").map(|name| name.to_uppercase()),
            cluster_name: text("ottla.console.cluster.name"),
            schema_registry: text(REGISTRY_URL).map(|url| SchemaRegistryConfig {
                url,
                user_info,
                ca_file: text(REGISTRY_CA),
            }),
        }
    }

    /// Warnings about settings that have no effect, or that expose the cluster.
    pub(crate) fn warnings(&self, config: &BrokerConfig, texts: &RawConfigs) -> Vec<String> {
        let mut warnings = Vec::new();
        for host in self.allowed_hosts.iter().filter(|host| host.contains([':', '/', '*'])) {
            warnings.push(format!(
                "ottla.console.allowed.hosts: {host} matches no host; use a host name without a scheme, port or wildcard"
            ));
        }

        if let Some(name) = &self.listener
            && config.roles.broker
        {
            match config.listeners.broker().find(|listener| listener.name == *name) {
                None => warnings.push(format!(
                    "ottla.console.listener.name: this broker has no listener {name}"
                )),
                Some(selected)
                    if !selected.protocol.has_sasl()
                        && config.listeners.broker().any(|it| it.protocol.has_sasl()) =>
                {
                    warnings.push(format!(
                        "ottla.console.listener.name: listener {name} has no SASL, so console users do not sign in \
                         and act as User:ANONYMOUS"
                    ));
                }
                Some(_) => {}
            }
        }

        for key in [REGISTRY_USER_INFO, REGISTRY_CA] {
            if self.schema_registry.is_none() && texts.contains_key(key) {
                warnings.push(format!("{key} has no effect without {REGISTRY_URL}"));
            }
        }

        if matches!(self.mode, ConsoleMode::ReadOnly | ConsoleMode::ReadWrite) {
            warnings.extend(self.access_warnings(config));
        }
        warnings
    }

    /// Warnings about how users reach the console and authenticate.
    fn access_warnings(&self, config: &BrokerConfig) -> Vec<String> {
        let mut warnings = Vec::new();
        let has_sasl = config.listeners.broker().any(|it| {
            it.protocol.has_sasl() && self.listener.as_ref().is_none_or(|name| *name == it.name)
        });
        if !has_sasl && config.http.token.is_some() && config.http.password.is_none() {
            warnings.push(
                "browsers cannot open the console: it has no sign-in, and they cannot send the token; set \
                 ottla.http.password.file too"
                    .to_owned(),
            );
        }

        let exposed = config.http_listener.as_ref().filter(|at| !is_loopback(&at.to_string()));
        let Some(address) = exposed else { return warnings };

        let has_http_login = config.http.has_login();
        if has_sasl && !has_http_login {
            warnings.push(format!(
                "console users sign in on {address}, but its other routes show topic, group and client names to \
                 everybody: set ottla.http.token.file"
            ));
        }

        let uses_passwords = has_sasl || has_http_login;
        if !uses_passwords {
            warnings.push(format!(
                "the console on {address} serves records to other machines without authentication: add a SASL \
                 listener, or set ottla.http.password.file"
            ));
        } else if config.http.tls.is_none() {
            warnings.push(format!(
                "the console on {address} receives passwords without encryption: set \
                 ottla.http.ssl.keystore.location"
            ));
        }
        warnings
    }
}
