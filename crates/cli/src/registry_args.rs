//! The options and client configs that say how to reach a schema registry.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_admin::Failure;
use ottla_client::Security;
use ottla_transcoder::{RegistryClient, RegistryOptions, discover_registry};
use ottla_types::Secret;

use crate::args::ConnectionArgs;
use crate::client_config::{Properties, librdkafka};
use crate::connect::{build_client_options, create_admin};
use crate::terminal::Terminal;

const URL_KEY: &str = "schema.registry.url";
const BASIC_SOURCE_KEY: &str = "basic.auth.credentials.source";
const BEARER_SOURCE_KEY: &str = "bearer.auth.credentials.source";

/// Options for connecting to a schema registry.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct RegistryArgs {
    /// Schema registry; the default is the client config schema.registry.url, or else the brokers' own registry
    #[arg(short = 'r', long, global = true, value_name = "URL")]
    pub(crate) registry: Option<String>,

    /// PEM file with the CA of the schema registry's certificate
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) registry_ca_file: Option<PathBuf>,
}

impl RegistryArgs {
    /// A client for the registry that the options or the client configs name, or else for the brokers' own.
    pub(crate) async fn client(
        &self,
        connection: &ConnectionArgs,
        terminal: Terminal,
    ) -> Result<RegistryClient, Failure> {
        let properties = self.applicable_configs(connection, terminal);
        let url = self.registry.as_deref().or_else(|| value(&properties, URL_KEY));

        let mut options = match url {
            Some(url) => RegistryOptions::new(url),
            None => discover_registry(&create_admin(connection)?).await?,
        };
        if connection.timeout > 0 {
            options.timeout = Duration::from_secs(connection.timeout);
        }

        apply_credentials(&mut options, &properties, connection)?;
        self.apply_tls(&mut options, &properties)?;
        Ok(RegistryClient::new(&options)?)
    }

    /// Fails if these options are given, for a command that needs a registry only with `options`.
    pub(crate) fn reject_unused(&self, options: &str) -> Result<(), Failure> {
        if self.registry.is_none() && self.registry_ca_file.is_none() {
            return Ok(());
        }
        Err(Failure::usage(format!("--registry and --registry-ca-file require {options}")))
    }

    /// No configs if they are for another registry than `--registry`, which must not receive its credentials.
    fn applicable_configs(&self, connection: &ConnectionArgs, terminal: Terminal) -> Properties {
        let properties = &connection.configs.properties;
        let (Some(named), Some(configured)) = (&self.registry, value(properties, URL_KEY)) else {
            return properties.clone();
        };

        let is_configured = |url: &str| {
            let url = url.trim().trim_end_matches('/');
            configured.split(',').any(|it| it.trim().trim_end_matches('/') == url)
        };
        if named.split(',').all(is_configured) {
            return properties.clone();
        }

        let keys = properties.keys().map(String::as_str);
        let dropped = Vec::from_iter(keys.filter(|key| is_registry_security_key(key)));
        if !dropped.is_empty() {
            terminal.warn(format!(
                "--registry differs from {URL_KEY}, so these client configs are not used: {}; to use them, \
                 replace --registry with -X {URL_KEY}=URL",
                dropped.join(", ")
            ));
        }
        Properties::new()
    }

    /// Any `schema.registry.ssl.*` config replaces all TLS settings that the registry would inherit from the Kafka
    /// connection. `--registry-ca-file` replaces only the trust store.
    fn apply_tls(
        &self,
        options: &mut RegistryOptions,
        properties: &Properties,
    ) -> Result<(), Failure> {
        let own = properties.iter().filter_map(|(key, value)| {
            let key = key.strip_prefix("schema.registry.").filter(|it| it.starts_with("ssl."))?;
            Some((key.to_owned(), value.clone()))
        });
        let mut tls = Properties::from_iter(own);
        if tls.is_empty() && self.registry_ca_file.is_none() {
            return Ok(());
        }

        let invalid = |error: &dyn std::error::Error| {
            let cause = ottla_types::format_with_causes(error);
            Failure::usage(format!("invalid TLS settings for the schema registry: {cause}"))
        };
        let is_inherited = tls.is_empty() && options.tls.is_some();
        if is_inherited {
            tls.clone_from(properties);
        }
        tls.insert("security.protocol".to_owned(), "SSL".to_owned());

        if let Some(path) = &self.registry_ca_file {
            tls.retain(|key, _| !key.starts_with("ssl.truststore.") && !key.starts_with("ssl.ca."));
            tls.insert("ssl.truststore.type".to_owned(), "PEM".to_owned());
            tls.insert("ssl.truststore.location".to_owned(), path.display().to_string());
            options.ca_file = Some(path.clone());
        }

        // The configs of the Kafka connection are converted already.
        if !is_inherited {
            librdkafka::convert_security(&mut tls).map_err(|error| invalid(&error))?;
        }
        options.tls = Security::from_properties(&tls).map_err(|error| invalid(&error))?.tls;
        Ok(())
    }
}

/// Credentials for the registry replace those that it would inherit from the Kafka connection.
fn apply_credentials(
    options: &mut RegistryOptions,
    properties: &Properties,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let unsupported = |key: &str, supported: &str| {
        Failure::usage(format!("the client config {key} must be {supported}"))
    };

    let user_info = match value(properties, BASIC_SOURCE_KEY) {
        None | Some("USER_INFO") => value(properties, "basic.auth.user.info")
            .or_else(|| value(properties, "schema.registry.basic.auth.user.info"))
            .map(Secret::from),
        Some("SASL_INHERIT") => Some(sasl_user_info(connection)?),
        Some(_) => return Err(unsupported(BASIC_SOURCE_KEY, "USER_INFO or SASL_INHERIT")),
    };
    let bearer_token = match value(properties, BEARER_SOURCE_KEY) {
        None | Some("STATIC_TOKEN") => value(properties, "bearer.auth.token").map(Secret::from),
        Some(_) => return Err(unsupported(BEARER_SOURCE_KEY, "STATIC_TOKEN")),
    };

    if user_info.is_some() || bearer_token.is_some() {
        options.user_info = user_info;
        options.bearer_token = bearer_token;
    }
    Ok(())
}

fn sasl_user_info(connection: &ConnectionArgs) -> Result<Secret, Failure> {
    let login = build_client_options(connection)?.connection.login;

    login.as_ref().and_then(RegistryOptions::user_info_of).ok_or_else(|| {
        Failure::usage(format!("{BASIC_SOURCE_KEY}=SASL_INHERIT needs a PLAIN or SCRAM user"))
    })
}

fn is_registry_security_key(key: &str) -> bool {
    let prefixes = ["basic.auth.", "bearer.auth.", "schema.registry."];

    key != URL_KEY && prefixes.iter().any(|prefix| key.starts_with(prefix))
}

fn value<'a>(properties: &'a Properties, key: &str) -> Option<&'a str> {
    properties.get(key).map(|value| value.trim()).filter(|value| !value.is_empty())
}
