//! The options that say how this command and the brokers reach a mirror's source.

use std::path::{Path, PathBuf};

use clap::Args;
use ottla_admin::Failure;
use ottla_admin::mirror::{Definition, SecretStorage, Settings, prepare_client_configs};
use ottla_client::Admin;
use ottla_config::RawConfigs;

use super::Session;
use crate::args::ConnectionArgs;
use crate::client_config::{read_unresolved, with_default_ports};
use crate::connect::{build_client_options, start_client};

/// The client configs for a source.
#[derive(Debug, Args)]
pub(super) struct CredentialArgs {
    /// A client config file for the source, with its TLS and SASL settings
    #[arg(long, value_name = "FILE")]
    pub(super) source_config: Option<PathBuf>,
    /// The path of a copy of that file on every broker, in ottla.mirror.secrets.dir; the brokers read the secrets from it
    #[arg(long, value_name = "PATH", requires = "source_config", conflicts_with = "store_secrets")]
    secrets_file: Option<String>,
    /// Keep the file's secrets unencrypted in the metadata log instead
    #[arg(long, requires = "source_config")]
    store_secrets: bool,
}

impl CredentialArgs {
    /// Adds the source and its client configs to a definition. A check stores nothing, so it accepts any secret.
    pub(super) fn add_to(
        &self,
        settings: &mut Settings,
        address: &str,
        is_check: bool,
    ) -> Result<(), Failure> {
        settings.insert("source".to_owned(), Some(with_default_ports(address)));
        let Some(path) = &self.source_config else { return Ok(()) };

        let storage = match &self.secrets_file {
            Some(path) => SecretStorage::File(path.clone()),
            None if self.store_secrets => SecretStorage::Metadata,
            None if is_check => SecretStorage::Nowhere,
            None => SecretStorage::References,
        };
        let (configs, file_keys) = read_unresolved(path)?;
        let configs = prepare_client_configs(configs, &file_keys, &storage)?;
        settings
            .extend(configs.into_iter().map(|(key, value)| (format!("client.{key}"), Some(value))));
        Ok(())
    }
}

impl Session<'_> {
    /// A client of the cluster at `address`, with none of the credentials for this one.
    pub(super) fn connect(
        self,
        address: &str,
        file: Option<&Path>,
        cluster_id: Option<&String>,
    ) -> Result<Admin, Failure> {
        let args = match file {
            Some(path) => self.connection.with_config_file(path, self.terminal)?,
            None => self.connection.with_configs("the source", RawConfigs::new()),
        };
        self.connect_with(args, address, cluster_id)
    }

    /// A client of a mirror's source. Without a file, it uses the mirror's client configs, unless they have secrets.
    pub(super) fn connect_to_source(
        self,
        definition: &Definition,
        file: Option<&Path>,
    ) -> Result<Admin, Failure> {
        let config = &definition.config;
        let address = Vec::from_iter(config.source.iter().map(ToString::to_string)).join(",");
        if file.is_some() {
            return self.connect(&address, file, config.cluster_id.as_ref());
        }

        // The definition is the cluster's, so it must not choose files that this machine sends somewhere.
        let names_files = config
            .client
            .keys()
            .any(|key| [".location", ".file", ".url"].iter().any(|it| key.ends_with(it)));
        if names_files || !definition.hidden_keys.is_empty() {
            let message = format!(
                "this command connects to the source of mirror {}, which needs credentials",
                config.name
            );
            return Err(Failure::usage(message).with_hint("Pass --source-config FILE."));
        }

        let args =
            self.connection.with_configs(&format!("mirror {}", config.name), config.client.clone());
        self.connect_with(args, &address, config.cluster_id.as_ref())
    }

    fn connect_with(
        self,
        mut args: ConnectionArgs,
        address: &str,
        cluster_id: Option<&String>,
    ) -> Result<Admin, Failure> {
        args.brokers = with_default_ports(address);
        let mut options = build_client_options(&args)?;
        options.connection.cluster_id = cluster_id.cloned();

        Ok(Admin::new(start_client(options, self.connection)))
    }
}
