//! `ottla console`: its arguments, and the client that they describe. The binary serves the console.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::Failure;
use ottla_client::{ClientOptions, HostPort};
use ottla_config::SchemaRegistryConfig;

use crate::args::ConnectionArgs;
use crate::connect::build_client_options;
use crate::http::read_secret;
use crate::terminal::Terminal;

/// Arguments of `ottla console`.
#[derive(Clone, Debug, Args)]
pub struct ConsoleArgs {
    /// Address to serve the console on; port 0 selects a free port
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9400", value_parser = parse_listen_address)]
    pub listen: HostPort,
    /// Name of the cluster, such as production, to show on every page and before each change
    #[arg(long)]
    pub name: Option<String>,
    /// Reject all changes
    #[arg(long)]
    pub read_only: bool,
    /// Host name under which browsers may reach the console, besides localhost and IP addresses (repeatable)
    #[arg(long = "allowed-host", value_name = "NAME")]
    pub allowed_hosts: Vec<String>,
    /// Confluent-compatible schema registry, for decoding Avro, Protobuf and JSON Schema records
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// File containing USER:PASSWORD for the schema registry
    #[arg(long, value_name = "FILE", requires = "schema_registry")]
    schema_registry_user_file: Option<PathBuf>,
    /// PEM file with the CA of the schema registry's certificate; defaults to the system trust store
    #[arg(long, value_name = "FILE", requires = "schema_registry")]
    schema_registry_ca: Option<String>,
}

/// How `ottla console` connects to the cluster.
#[derive(Clone, Debug)]
pub struct ConsoleClient {
    /// The client's options.
    pub options: ClientOptions,
    /// The SASL mechanisms that users sign in with; empty if the options are complete.
    pub mechanisms: Vec<String>,
    /// Whether the options include a password, a token, a Kerberos login or a client certificate.
    pub has_credentials: bool,
}

const PASSWORD_MECHANISMS: [&str; 3] = ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"];

/// Unlike a broker's address, it may have port 0.
fn parse_listen_address(text: &str) -> Result<HostPort, &'static str> {
    ottla_config::host_port(text).ok_or("expected HOST:PORT, such as 127.0.0.1:9400")
}

impl ConsoleArgs {
    /// The schema registry's settings.
    ///
    /// # Errors
    /// Fails if the credentials file cannot be read.
    pub fn schema_registry(&self) -> Result<Option<SchemaRegistryConfig>, Failure> {
        let Some(url) = &self.schema_registry else { return Ok(None) };
        let read = |file: &PathBuf| read_secret(file, "--schema-registry-user-file");
        let user_info = self.schema_registry_user_file.as_ref().map(read).transpose()?;
        let mut config = SchemaRegistryConfig::default();
        config.url.clone_from(url);
        config.user_info = user_info.as_deref().map(Into::into);
        config.ca_file.clone_from(&self.schema_registry_ca);
        Ok(Some(config))
    }
}

impl ConnectionArgs {
    /// Reads the client configs. If they select SASL but have no credentials, each user signs in with their own.
    ///
    /// # Errors
    /// Fails if the configs are unreadable or invalid.
    pub fn into_console_client(mut self, terminal: Terminal) -> Result<ConsoleClient, Failure> {
        self.load_configs(false, terminal)?;

        let properties = &mut self.configs.properties;
        let text = |key: &str| properties.get(key).map(|it| it.trim().to_uppercase());
        let transport =
            text("security.protocol").and_then(|it| Some(it.strip_prefix("SASL_")?.to_owned()));
        let mechanism = text("sasl.mechanism");

        let mut mechanisms = Vec::new();
        if let Some(transport) = transport
            && !properties.contains_key("sasl.jaas.config")
        {
            let is_selected = |it: &&str| mechanism.as_ref().is_none_or(|selected| selected == it);
            mechanisms
                .extend(PASSWORD_MECHANISMS.into_iter().filter(is_selected).map(str::to_owned));
            if !mechanisms.is_empty() {
                properties.insert("security.protocol".to_owned(), transport);
            }
        }

        let has_key = properties.keys().any(|key| key.starts_with("ssl.keystore."));
        let options = build_client_options(&self)?;
        let has_credentials = has_key || options.connection.login.is_some();
        Ok(ConsoleClient { options, mechanisms, has_credentials })
    }
}
