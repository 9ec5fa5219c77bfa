//! Builds the client options for a mirror's source.
//!
//! The broker sends what it reads to an address that a client has chosen. So it reads only below
//! `ottla.mirror.secrets.dir`, and never uses its own environment, JAAS file, key store or Kerberos ticket.

use std::path::{Component, Path};
use std::sync::Arc;

use ottla_auth::JaasModule;
use ottla_client::{ClientOptions, Login, Settings};
use ottla_config::{Lookup, MirrorConfig, RawConfigs, resolve_client_settings};

use crate::context::{API_TIMEOUT, Context, Error};

/// The limit on responses other than those to Fetch.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Reads the files again, so that new connections get renewed secrets.
pub(crate) async fn source_options(
    context: &Arc<Context>,
    config: &Arc<MirrorConfig>,
) -> Result<ClientOptions, Error> {
    let context = context.clone();
    let config = config.clone();

    tokio::task::spawn_blocking(move || {
        let dir = MirrorConfig::secrets_dir(context.node.layers.load().texts());
        let mut options = build_options(&config, &SecretsDir { dir, files: &*context.lookup })?;

        if !config.client.contains_key("client.id") {
            options.connection.client_id = format!("ottla-mirror-{}", config.name);
        }
        Ok(options)
    })
    .await?
}

fn build_options(config: &MirrorConfig, secrets: &SecretsDir<'_>) -> Result<ClientOptions, Error> {
    let texts = resolve_client_settings(config.client.clone(), secrets)?;
    secrets.check_paths(&texts)?;

    let mut options = ClientOptions::new(config.source.clone());
    options.api_timeout = API_TIMEOUT;
    let mut options = Settings::new(options, &texts)?.client;
    options.connection.cluster_id.clone_from(&config.cluster_id);
    options.connection.outbound.response_size_max = RESPONSE_BYTES_MAX;

    match &options.connection.login {
        Some(Login::Kerberos(login)) if login.keytab.is_none() || login.cache.is_some() => {
            Err("a mirror's Kerberos configuration needs useKeyTab=true and a keyTab, and no ticketCache".into())
        }
        Some(Login::Kerberos(_) | Login::Tokens(_)) | None => Ok(options),
        Some(login) if login.reads_environment_or_files() => {
            Err("a mirror does not use the broker's environment; set the credentials in sasl.jaas.config".into())
        }
        Some(_) => Ok(options),
    }
}

struct SecretsDir<'a> {
    dir: Option<String>,
    files: &'a dyn Lookup,
}

impl SecretsDir<'_> {
    /// Checks the client configs and JAAS options that name a file.
    fn check_paths(&self, texts: &RawConfigs) -> Result<(), Error> {
        for (key, value) in texts {
            self.check_setting(key, value)?;
        }

        // The client reports a malformed text.
        let modules =
            texts.get("sasl.jaas.config").and_then(|text| JaasModule::parse_all(text).ok());
        for module in modules.unwrap_or_default() {
            module
                .options()
                .try_for_each(|(key, value)| self.check_setting(key, value.expose()))?;
        }
        Ok(())
    }

    fn check_setting(&self, key: &str, value: &str) -> Result<(), String> {
        let value = value.trim();
        let url_path =
            value.split_at_checked(5).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("file:"));
        let url_path = url_path.map(|(_, path)| path.strip_prefix("//localhost").unwrap_or(path));

        let path = match key {
            "keyTab" => Some(value.strip_prefix("file:").unwrap_or(value)),
            _ if key.ends_with(".url") => url_path,
            _ if key.ends_with(".location") || key.ends_with(".file") => Some(value),
            _ => None,
        };
        match path {
            Some(path) if !path.is_empty() => {
                self.check(path).map_err(|reason| format!("{key}: {reason}"))
            }
            _ => Ok(()),
        }
    }

    fn check(&self, path: &str) -> Result<(), String> {
        let dir = self
            .dir
            .as_deref()
            .ok_or("a mirror reads no files unless the brokers set ottla.mirror.secrets.dir")?;
        let outside = || format!("the file is outside ottla.mirror.secrets.dir, {dir}");

        // Compare the text first, so that an error does not show which other files exist.
        let path = Path::new(path);
        if !path.starts_with(dir) || path.components().any(|it| it == Component::ParentDir) {
            return Err(outside());
        }

        let resolve = |path: &Path| {
            path.canonicalize()
                .map_err(|error| format!("cannot read the file on the broker: {error}"))
        };
        if resolve(path)?.starts_with(resolve(Path::new(dir))?) { Ok(()) } else { Err(outside()) }
    }
}

impl Lookup for SecretsDir<'_> {
    fn env(&self, _name: &str) -> Option<String> {
        None
    }

    fn file(&self, path: &str) -> Result<String, String> {
        self.check(path)?;
        self.files.file(path)
    }
}
