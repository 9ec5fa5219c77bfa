//! Collects the client configs of a command from a profile or a file, and from `-X`.
//!
//! A file may be shared with an application, so an entry that this client cannot apply is only a warning there; with
//! `-X` it is an error. Messages never contain the value of an `ssl.*` or `sasl.*` key.

pub(crate) mod brokers;
pub(crate) mod keys;
pub(crate) mod librdkafka;
mod overrides;
pub(crate) mod profiles;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

pub(crate) use brokers::with_default_ports;
use ottla_admin::Failure;
use ottla_cli_support::{SystemLookup, read_properties};
use ottla_config::properties::{self, Property};
use ottla_types::format_with_causes;
pub(crate) use overrides::override_with;
use profiles::Profiles;

use crate::args::{ConnectionArgs, Origin};
use crate::terminal::Terminal;

/// Client configs by key.
pub(crate) type Properties = BTreeMap<String, String>;

/// The configs of a command, with the keys of Kafka's Java client.
#[derive(Clone, Default)]
pub(crate) struct ClientConfigs {
    pub(crate) properties: Properties,
    /// Where the configs come from, for error messages.
    source: String,
    /// Why the file was read.
    hint: Option<String>,
    /// Whether the file has no entries, or some that were ignored. It may then name brokers in another syntax.
    is_file_doubtful: bool,
    /// Whether there is a file or profile, and neither it nor `-X` sets the brokers.
    lacks_brokers: bool,
}

impl ClientConfigs {
    /// The failure for an error in these configs.
    pub(crate) fn failure(&self, error: &dyn std::error::Error) -> Failure {
        let message = format!("{}: {}", self.source, format_with_causes(error));
        Failure { hint: self.hint.clone(), ..Failure::usage(message) }
    }

    fn add_file(
        &mut self,
        path: &Path,
        is_profile: bool,
        terminal: Terminal,
    ) -> Result<(), Failure> {
        let text = read_properties(path).map_err(|error| self.failure(&error))?;
        let entries = if is_profile { properties::parse(&text) } else { parse_file(&text) };
        let entries = entries.map_err(|error| self.failure(&error))?;
        let (properties, ignored) = select_supported(entries, is_profile);
        self.is_file_doubtful = properties.is_empty() || !ignored.is_empty();
        self.properties = properties;

        for reason in ignored {
            terminal.warn(format!("{}, {reason}; ignoring it", self.source));
        }
        Ok(())
    }

    fn add_overrides(&mut self, arguments: &[String]) -> Result<(), Failure> {
        let overrides = keys::parse_arguments(arguments).map_err(|failure| Failure {
            message: format!("-X: {}", failure.message),
            ..failure
        })?;
        if !overrides.is_empty() {
            let and = if self.source.is_empty() { "" } else { " and " };
            self.source = format!("{}{and}-X", self.source);
        }
        override_with(&mut self.properties, overrides);
        Ok(())
    }

    /// Resolves references such as `${env:NAME}`, and converts librdkafka's security configs.
    fn resolve(&mut self) -> Result<(), Failure> {
        let mut properties = std::mem::take(&mut self.properties);
        librdkafka::remove_shadowed(&mut properties);
        self.properties = ottla_config::resolve_client_settings(properties, &SystemLookup)
            .map_err(|error| self.failure(&error))?;
        librdkafka::convert_security(&mut self.properties).map_err(|error| self.failure(&error))
    }

    /// Warns about credentials that the security protocol does not use.
    fn warn_if_unused(&self, terminal: Terminal) {
        let protocol = self.properties.get("security.protocol");
        let protocol =
            protocol.map_or_else(|| "PLAINTEXT".to_owned(), |it| it.trim().to_uppercase());
        for (prefix, layer) in [("sasl.", "SASL"), ("ssl.", "SSL")] {
            if !protocol.contains(layer)
                && self.properties.keys().any(|key| key.starts_with(prefix))
            {
                terminal.warn(format!(
                    "{}: the {prefix}* configs have no effect with security.protocol={protocol}",
                    self.source
                ));
            }
        }
    }
}

/// Shows only the keys, because values may be passwords.
impl fmt::Debug for ClientConfigs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.properties.keys()).finish()
    }
}

impl ConnectionArgs {
    /// Reads the client configs, and takes the brokers from them unless an option names the brokers. Set
    /// `has_own_brokers` if the command's other arguments may name a cluster.
    ///
    /// # Errors
    /// Fails if the profile or the config file cannot be read, or as [`Self::check_default_brokers`] does.
    pub fn load_configs(
        &mut self,
        has_own_brokers: bool,
        terminal: Terminal,
    ) -> Result<(), Failure> {
        let profile = self.select_profile(has_own_brokers)?;
        if let Some(name) = &profile {
            self.command_config = Some(Profiles::locate()?.existing_path(name)?);
        }

        let mut configs = self.read_configs(profile.as_deref(), terminal)?;
        if !has_own_brokers {
            self.check_file_against_environment(&configs, terminal)?;
        }

        if let Some(brokers) = configs.properties.remove("bootstrap.servers") {
            self.apply_configured_brokers(&brokers, profile.is_some());
        }
        self.brokers = with_default_ports(&self.brokers);
        self.configs = configs;

        // Such a command may never use the default brokers, so they are not checked here.
        if has_own_brokers {
            return Ok(());
        }

        self.check_default_brokers()?;
        if self.falls_back_to_localhost() {
            terminal.warn(format!(
                "{}: bootstrap.servers is not set; reading from {}",
                self.configs.source, self.brokers
            ));
        }
        Ok(())
    }

    /// Reads the config file, if any, and applies `-X` to it. `profile` is set if the file is that profile's.
    fn read_configs(
        &self,
        profile: Option<&str>,
        terminal: Terminal,
    ) -> Result<ClientConfigs, Failure> {
        let mut configs = ClientConfigs::default();
        if let Some(path) = &self.command_config {
            configs.source = path.display().to_string();
            configs.hint = Some(match profile {
                Some(name) => format!("Change the profile with `ottla profile set {name}`."),
                None => format!(
                    "{} was specified by --command-config or OTTLA_CLIENT_CONFIG.",
                    path.display()
                ),
            });
            configs.add_file(path, profile.is_some(), terminal)?;
        }

        configs.add_overrides(&self.properties)?;
        configs.resolve()?;
        configs.warn_if_unused(terminal);

        configs.lacks_brokers =
            self.command_config.is_some() && !configs.properties.contains_key("bootstrap.servers");
        Ok(configs)
    }

    /// Uses the configs' `bootstrap.servers`, unless `-b` or `OTTLA_BROKERS` takes precedence.
    fn apply_configured_brokers(&mut self, brokers: &str, has_profile: bool) {
        // OTTLA_BROKERS must not redirect a command that names its profile.
        let is_on_command_line =
            self.origins.profile == Origin::CommandLine || self.overrides_brokers();
        let configs_origin =
            if is_on_command_line { Origin::CommandLine } else { Origin::Environment };
        if self.origins.brokers >= configs_origin {
            return;
        }

        brokers.trim().clone_into(&mut self.brokers);
        self.brokers_given |= is_on_command_line || has_profile;
    }

    /// Call it after [`Self::load_configs`] if the command's other arguments name no cluster after all.
    ///
    /// # Errors
    /// Fails if the command would go to localhost with a file or profile that may be meant for another cluster. Only a
    /// command that changes nothing may do so, and only if the whole file was understood.
    pub fn check_default_brokers(&self) -> Result<(), Failure> {
        if !self.falls_back_to_localhost() {
            return Ok(());
        }

        let failure = missing_brokers(&self.configs.source);
        if self.configs.is_file_doubtful {
            return Err(failure);
        }

        if self.is_read_only {
            return Ok(());
        }
        Err(failure.with_hint(
            "This command can change a cluster, so it does not assume the local one. Pass -b HOST:PORT, such as \
             -b localhost:9092, or set bootstrap.servers or OTTLA_BROKERS.",
        ))
    }

    /// OTTLA_BROKERS takes precedence over a file, but a file on the command line may be meant for another cluster.
    fn check_file_against_environment(
        &self,
        configs: &ClientConfigs,
        terminal: Terminal,
    ) -> Result<(), Failure> {
        let is_named = self.origins.file == Origin::CommandLine && !self.overrides_brokers();
        if !is_named || self.origins.brokers != Origin::Environment {
            return Ok(());
        }

        let problem = match configs.properties.get("bootstrap.servers") {
            Some(named) if brokers::overlap(named, &self.brokers) => return Ok(()),
            Some(named) => format!("names the brokers {}", named.trim()),
            None if configs.properties.is_empty() => "has no client configs".to_owned(),
            None => return Ok(()),
        };

        let message =
            format!("{} {problem}, but OTTLA_BROKERS is {}", configs.source, self.brokers);
        if self.is_read_only {
            terminal.warn(format!("{message}; reading from OTTLA_BROKERS"));
            return Ok(());
        }
        Err(Failure::usage(message).with_hint(
            "This command can change a cluster. Select one with -b HOST:PORT, or unset OTTLA_BROKERS.",
        ))
    }

    fn falls_back_to_localhost(&self) -> bool {
        self.configs.lacks_brokers && !self.brokers_given
    }

    /// These arguments with the client configs of another file, and no others.
    pub(crate) fn with_config_file(
        &self,
        path: &Path,
        terminal: Terminal,
    ) -> Result<Self, Failure> {
        let mut configs =
            ClientConfigs { source: path.display().to_string(), ..ClientConfigs::default() };
        configs.add_file(path, false, terminal)?;
        configs.resolve()?;
        configs.properties.remove("bootstrap.servers");
        Ok(Self { configs, ..self.clone() })
    }

    /// These arguments with other client configs, whose references are not resolved. `source` names them in errors.
    pub(crate) fn with_configs(&self, source: &str, properties: Properties) -> Self {
        let configs =
            ClientConfigs { properties, source: source.to_owned(), ..ClientConfigs::default() };
        Self { configs, ..self.clone() }
    }

    /// The profile to use. The current profile applies only if nothing else selects a cluster, so that its credentials
    /// are not sent to other brokers.
    fn select_profile(&self, has_own_brokers: bool) -> Result<Option<String>, Failure> {
        let origins = self.origins;
        match origins.profile.cmp(&origins.file) {
            std::cmp::Ordering::Greater => Ok(self.profile.clone()),
            std::cmp::Ordering::Less => Ok(None),
            _ if self.profile.is_some() => Err(Failure::usage(
                "both a profile and a client config file are specified",
            )
            .with_hint(
                "Use either --profile (OTTLA_PROFILE) or --command-config (OTTLA_CLIENT_CONFIG).",
            )),
            _ if has_own_brokers || self.brokers_given || self.overrides_brokers() => Ok(None),
            _ => Profiles::locate().map_or(Ok(None), |profiles| profiles.current()),
        }
    }

    fn overrides_brokers(&self) -> bool {
        self.override_keys().any(|key| key == "bootstrap.servers")
    }

    /// Whether `-X` sets more than the brokers and the security configs.
    pub(crate) fn overrides_tuning(&self) -> bool {
        let is_security = |key: &str| key.contains("ssl.") || key.starts_with("sasl.");
        self.override_keys().any(|key| {
            !is_security(key) && !["bootstrap.servers", "security.protocol"].contains(&key)
        })
    }

    fn override_keys(&self) -> impl Iterator<Item = &str> {
        let keys = self.properties.iter().filter_map(|argument| argument.split('=').next());
        keys.map(|key| librdkafka::java_name(key.trim()))
    }
}

pub(crate) fn missing_brokers(source: &str) -> Failure {
    Failure::usage(format!("{source}: bootstrap.servers is not set")).with_hint(
        "Add the line bootstrap.servers=HOST:PORT, or pass -b. The file must have Java's or librdkafka's key=value \
         syntax, not JSON or YAML.",
    )
}

/// The configs of a file with the keys of Kafka's Java client and with unresolved references, and the keys that the file
/// itself has.
pub(crate) fn read_unresolved(path: &Path) -> Result<(Properties, Vec<String>), Failure> {
    let configs = ClientConfigs { source: path.display().to_string(), ..ClientConfigs::default() };
    let text = read_properties(path).map_err(|error| configs.failure(&error))?;
    let entries = parse_file(&text).map_err(|error| configs.failure(&error))?;

    let keys = entries.iter().map(|entry| entry.key.clone()).collect();
    let (mut properties, _) = select_supported(entries, false);
    librdkafka::remove_shadowed(&mut properties);
    librdkafka::convert_security(&mut properties).map_err(|error| configs.failure(&error))?;

    // Their secrets are in Java's keys now.
    properties.retain(|key, _| !librdkafka::keys().any(|it| it == key));
    Ok((properties, keys))
}

/// Parses a client config file in Java's or librdkafka's syntax.
pub(crate) fn parse_file(text: &str) -> Result<Vec<Property>, properties::SyntaxError> {
    librdkafka::parse_file(text).map_or_else(|| properties::parse(text), Ok)
}

/// The entries that this client can apply, and the line number and reason for each other entry.
pub(crate) fn select_supported(
    entries: Vec<Property>,
    is_profile: bool,
) -> (Properties, Vec<String>) {
    let mut supported = Properties::new();
    let mut ignored = Vec::new();
    for Property { key, value, line } in entries {
        let entry = match key.as_str() {
            "group.instance.id" if !is_profile => Err(format!(
                "{key} could fence an application that uses this file, so only -X or a profile can set it"
            )),
            _ => keys::normalize(&key, &value),
        };
        match entry {
            Ok(entry) => supported.extend([entry]),
            Err(reason) if ignored.len() < MAX_WARNINGS => {
                ignored.push(format!("line {line}: {reason}"))
            }
            Err(_) if ignored.len() == MAX_WARNINGS => {
                ignored.push(format!("line {line} and later: more unsupported content"));
            }
            Err(_) => {}
        }
    }
    (supported, ignored)
}

/// Limits the output for a file that is not a client config at all.
const MAX_WARNINGS: usize = 20;
