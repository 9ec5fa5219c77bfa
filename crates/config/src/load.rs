//! Loads a node's configuration from the file, the environment and the command line.
//!
//! Sources, in increasing order of precedence: built-in defaults (only without a file), file, environment, command
//! line. All errors are reported together. Warnings become [`Notice`]s, which are logged once at startup.

mod key_checks;

use std::{fmt, sync::Arc};

use crate::{
    address::host_port,
    broker::BrokerConfig,
    env,
    error::ConfigError,
    jaas_file,
    java_options::{OTHER_JVM_VARIABLES, SystemProperties},
    properties,
    provider::{Lookup, Providers},
    revocation::RevocationConfig,
    security_checks,
    settings::{Origin, Setting, Settings},
};

/// The sources of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Input {
    /// The path and contents of the file, if there is one.
    pub file: Option<(String, String)>,
    /// Environment variables; only those starting with `KAFKA_` are used.
    pub env: Vec<(String, String)>,
    /// `--override` pairs in the order they were given.
    pub overrides: Vec<(String, String)>,
    /// Whether an unknown key in the file or on the command line is an error.
    pub strict: bool,
}

/// A valid configuration.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// All keys that are set, with their origins.
    pub settings: Settings,
    /// The typed configuration.
    pub config: BrokerConfig,
    /// Warnings and notes for the log.
    pub notices: Vec<Notice>,
}

/// An invalid configuration.
#[derive(Clone, Debug, thiserror::Error)]
pub struct Rejected {
    /// The errors, at least one.
    pub problems: Vec<Problem>,
    /// Warnings and notes for the log.
    pub notices: Vec<Notice>,
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, problem) in self.problems.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            problem.fmt(f)?;
        }
        Ok(())
    }
}

/// An error and the origin of the offending setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where the key was set, if the error concerns a single key.
    pub origin: Option<Origin>,
    /// The error.
    pub error: ConfigError,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Some(origin) => write!(f, "{origin}: {}", self.error),
            None => self.error.fmt(f),
        }
    }
}

/// A one-line warning or note to log at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// An unknown key.
    Unknown {
        /// The key name.
        name: String,
        /// Where it was set.
        origin: Origin,
        /// A known key with a similar name.
        nearest: Option<&'static str>,
    },
    /// A key that has no effect in Ottla.
    Inert {
        /// The key name.
        name: String,
        /// Where it was set.
        origin: Origin,
        /// The reason it has no effect.
        reason: String,
    },
    /// A key that is set more than once in the file; the last value applies.
    Repeated {
        /// The key name.
        name: String,
        /// The location of the repeated setting.
        origin: Origin,
    },
    /// The file does not set `listeners`.
    Loopback {
        /// The loopback listeners used instead.
        listeners: String,
    },
    /// There is no configuration file.
    NoFile,
    /// Valid settings that are probably a mistake.
    Doubtful(String),
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown { name, origin, nearest: Some(nearest) } => {
                write!(f, "{origin}: unknown key {name}; did you mean {nearest}?")
            }
            Self::Unknown { name, origin, nearest: None } => {
                write!(f, "{origin}: unknown key {name}")
            }
            Self::Inert { name, origin, reason } => {
                write!(f, "{origin}: {name} has no effect: {reason}")
            }
            Self::Repeated { name, origin } => {
                write!(f, "{origin}: {name} is set more than once; the last line is used")
            }
            Self::Loopback { listeners } => write!(
                f,
                "listeners is not set: listening on {listeners} only; set listeners to accept connections from \
                 other machines"
            ),
            Self::NoFile => f.write_str(
                "no configuration file: running as a combined broker and controller on loopback, with \
                 replication factor 1 for internal topics",
            ),
            Self::Doubtful(text) => f.write_str(text),
        }
    }
}

/// Loads and validates a configuration.
///
/// # Errors
/// Returns all errors found in the configuration.
pub fn load(input: &Input, lookup: &dyn Lookup) -> Result<Loaded, Rejected> {
    let mut loader = Loader::from_sources(input, lookup);
    loader.check_key_names(input.strict);
    loader.check_quoted_values();
    loader.check_inline_comments();
    loader.default_to_loopback_listeners();
    loader.enable_tiering_for_url();

    let texts = loader.settings.texts();
    loader.check_tiering(&texts, input.strict);
    let config = BrokerConfig::read(&texts);
    if config.as_ref().is_ok_and(|config| !config.security.listeners.is_empty()) {
        loader.problems.append(&mut loader.problems_if_secured);
    }

    match config {
        Ok(config) if loader.problems.is_empty() => {
            loader.warn_about_suspicious_settings(&config);
            let Loader { settings, notices, .. } = loader;
            Ok(Loaded { settings, config, notices })
        }
        outcome => {
            for error in outcome.err().unwrap_or_default() {
                loader.add_problem(error);
            }
            Err(Rejected { problems: loader.problems, notices: loader.notices })
        }
    }
}

fn system_properties(input: &Input, lookup: &dyn Lookup) -> SystemProperties {
    let options = input.env.iter().find(|(variable, _)| variable == "KAFKA_OPTS");
    SystemProperties::read(options.map_or("", |(_, options)| options), lookup)
}

/// The settings with their origins, even if the configuration is invalid.
pub fn settings_of(input: &Input, lookup: &dyn Lookup) -> Settings {
    Loader::from_sources(input, lookup).settings
}

#[derive(Default)]
pub(crate) struct Loader {
    pub(crate) settings: Settings,
    pub(crate) notices: Vec<Notice>,
    pub(crate) problems: Vec<Problem>,
    /// Problems that stop the node only if a listener uses TLS or SASL.
    problems_if_secured: Vec<Problem>,
    /// True if there is no config file. The error for a missing key then names the environment variable to set.
    is_env_only: bool,
    /// The keys that come from a JAAS file. They exist for every listener, also those without SASL.
    derived_keys: Vec<String>,
}

impl Loader {
    fn from_sources(input: &Input, lookup: &dyn Lookup) -> Self {
        let mut loader = Self { is_env_only: input.file.is_none(), ..Self::default() };
        loader.read_file(input);
        loader.read_environment(input);
        loader.read_overrides(input);
        loader.apply_built_in_defaults(input);
        loader.read_jaas_file(input, lookup);
        loader.read_java_options(input, lookup);
        loader.resolve_references(lookup);
        loader
    }

    fn add_problem(&mut self, error: ConfigError) {
        let origin = match &error {
            ConfigError::Missing { name } if self.is_env_only => {
                Some(Origin::Env { variable: env::variable_for_key(name) })
            }
            _ => self.origin_of(&error).cloned(),
        };
        self.problems.push(Problem { origin, error });
    }

    /// The origin of the error's key or, failing that, of the first key mentioned in its message. Skips built-in
    /// defaults, which the user did not set.
    fn origin_of(&self, error: &ConfigError) -> Option<&Origin> {
        let text = error.to_string();
        let key_name = match error {
            ConfigError::Value { name, .. } | ConfigError::List { name, .. } => name,
            _ => "",
        };
        let mentioned =
            text.split(|char: char| !(char.is_ascii_alphanumeric() || "._-".contains(char)));
        let names =
            std::iter::once(key_name).chain(mentioned.map(|word| word.trim_end_matches('.')));
        let mut origins =
            names.filter_map(|name| self.settings.get(name)).map(|setting| &setting.origin);
        origins.find(|origin| **origin != Origin::BuiltIn)
    }

    fn read_file(&mut self, input: &Input) {
        let Some((path, text)) = &input.file else { return };
        let path: Arc<str> = path.as_str().into();
        let origin = |line| Origin::File { path: path.clone(), line };

        for entry in properties::parse_entries(text) {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    let origin = Some(origin(error.line));
                    self.problems.push(Problem {
                        origin,
                        error: ConfigError::rule_violation(error.to_string()),
                    });
                    continue;
                }
            };

            let origin = origin(entry.line);
            if self.settings.contains(&entry.key) {
                let name = entry.key.clone();
                self.notices.push(Notice::Repeated { name, origin: origin.clone() });
            }
            self.settings.set(&entry.key, &entry.value, origin);
        }
    }

    fn read_environment(&mut self, input: &Input) {
        // If both an Apache-style and a Bitnami-style variable set a key, the Apache one takes precedence.
        let (bitnami, apache): (Vec<_>, Vec<_>) =
            input.env.iter().partition(|(variable, _)| env::is_bitnami(variable));
        for (variable, text) in bitnami.into_iter().chain(apache) {
            let Some(key) = env::key_for_setting(variable, text) else { continue };
            if let Some(Setting { text: other, origin: Origin::Env { variable: first }, .. }) =
                self.settings.get(&key)
                && other != text
            {
                let text = format!(
                    "environment variables {first} and {variable} both set {key}; {variable} is used"
                );
                self.notices.push(Notice::Doubtful(text));
            }
            self.settings.set(&key, text, Origin::Env { variable: variable.clone() });
        }
    }

    fn read_overrides(&mut self, input: &Input) {
        for (key, text) in &input.overrides {
            self.settings.set(key, text, Origin::Override);
        }
    }

    /// Imports the login modules from the JAAS file named in `KAFKA_OPTS`.
    fn read_jaas_file(&mut self, input: &Input, lookup: &dyn Lookup) {
        let java = system_properties(input, lookup);
        let Some(path) = java.jaas_file() else { return };
        match jaas_file::derive_jaas_settings(path, &java, lookup, &self.settings.texts()) {
            Ok(found) => {
                for (key, text, line) in found {
                    self.report_replaced_jaas_config(&key, path);
                    self.settings.set(&key, &text, Origin::File { path: path.into(), line });
                    self.derived_keys.push(key);
                }
            }
            Err(error) => {
                let error = ConfigError::rule_violation(format!(
                    "JAAS file {path} (set in KAFKA_OPTS): {error}"
                ));
                self.problems.push(Problem { origin: None, error });
            }
        }
    }

    /// Warns if the JAAS file's module for `key` replaces a `sasl.jaas.config` that has no mechanism prefix.
    fn report_replaced_jaas_config(&mut self, key: &str, path: &str) {
        let listener = key.split('.').nth(2).unwrap_or_default();
        for name in [&format!("listener.name.{listener}.sasl.jaas.config"), "sasl.jaas.config"] {
            let Some(Setting { origin, .. }) = self.settings.get(name) else { continue };
            let notice = Notice::Doubtful(format!(
                "{origin}: as in Kafka, JAAS file {path} takes precedence over {name}; to override the file, set \
                 listener.name.LISTENER.MECHANISM.sasl.jaas.config"
            ));
            if !self.notices.contains(&notice) {
                self.notices.push(notice);
            }
        }
    }

    fn read_java_options(&mut self, input: &Input, lookup: &dyn Lookup) {
        let java = system_properties(input, lookup);
        let origin = || Origin::Env { variable: "KAFKA_OPTS".to_owned() };

        // Java's `checkRevocation` option overrides `ottla.ssl.crl.fetch.enable=false`, because Kafka would honor it.
        if java.checks_revocation() {
            self.settings.set(RevocationConfig::FETCH_KEY, "true", origin());
        }

        self.notices.extend(java.ignored_properties().map(|(name, reason)| Notice::Inert {
            name: format!("-D{name}"),
            origin: origin(),
            reason: reason.to_owned(),
        }));

        for variable in OTHER_JVM_VARIABLES {
            let java = SystemProperties::read(&lookup.env(variable).unwrap_or_default(), lookup);
            self.notices.extend(java.supported_properties().map(|name| Notice::Inert {
                name: format!("-D{name}"),
                origin: Origin::Env { variable: variable.to_owned() },
                reason: "Ottla reads Java options only from KAFKA_OPTS; move it there".to_owned(),
            }));
            self.notices.extend(java.ignored_properties().map(|(name, reason)| Notice::Inert {
                name: format!("-D{name}"),
                origin: Origin::Env { variable: variable.to_owned() },
                reason: reason.to_owned(),
            }));
        }
    }

    fn resolve_references(&mut self, lookup: &dyn Lookup) {
        let texts = self.settings.texts();
        let providers = match Providers::read_with_implicit(&texts) {
            Ok(providers) => providers,
            Err(error) => return self.add_problem(error),
        };
        for (name, text) in &texts {
            match providers.resolve(name, text, lookup) {
                Ok(Some(text)) => self.settings.replace_text(name, text),
                Ok(None) => {}
                Err(error) => self.add_problem(error),
            }
        }
    }

    fn check_tiering(&mut self, texts: &crate::RawConfigs, strict: bool) {
        // A dedicated controller needs only the switch, to accept tiered topics.
        if texts.get("process.roles").is_some_and(|roles| !roles.contains("broker")) {
            return;
        }
        let ignored = match crate::TieringConfig::read(texts) {
            Ok(Some(config)) => config.ignored,
            Ok(None) => vec![(
                "ottla.tier.url".to_owned(),
                "remote.log.storage.system.enable is false".to_owned(),
            )],
            Err(errors) => return errors.into_iter().for_each(|error| self.add_problem(error)),
        };
        for (name, reason) in ignored {
            let origin = self.settings.get(&name).map(|setting| setting.origin.clone());
            if strict && reason.starts_with("did you mean") {
                let error = ConfigError::rule_violation(format!("unknown key {name}; {reason}"));
                self.problems.push(Problem { origin, error });
                continue;
            }
            self.notices.extend(origin.map(|origin| Notice::Inert { name, origin, reason }));
        }
    }

    fn warn_about_suspicious_settings(&mut self, config: &BrokerConfig) {
        let texts = self.settings.texts();
        self.warn_about_ineffective_security_settings(config, &texts);

        let super_users = config.security.authorizer.iter().flat_map(|it| &it.super_users);
        for user in super_users.filter(|user| user.replace(' ', "").contains(",User:")) {
            let text = format!(
                "super.users: {user} is parsed as one principal; separate principals with `;`"
            );
            self.notices.push(Notice::Doubtful(text));
        }

        if let Some(selector) = self.settings.get("replica.selector.class")
            && !selector.text.trim().is_empty()
            && security_checks::kafka_class_name(&selector.text).is_none()
        {
            let class = &selector.text;
            let text = format!(
                "replica.selector.class has no effect: Java class {class} cannot be loaded"
            );
            self.notices.push(Notice::Doubtful(text));
        }

        let lifecycle = &config.lifecycle;
        let heartbeat = lifecycle.heartbeat_interval;
        let session = lifecycle.session_timeout;
        if session < heartbeat * 2 {
            self.notices.push(Notice::Doubtful(format!(
                "broker.heartbeat.interval.ms ({} ms) is more than half of \
                 broker.session.timeout.ms ({} ms): one lost heartbeat may fence the broker",
                heartbeat.as_millis(),
                session.as_millis()
            )));
        }

        let exposed = config.http_listener.as_ref().filter(|at| !is_loopback(&at.to_string()));
        if let Some(address) = exposed
            && !config.http.has_login()
        {
            self.notices.push(Notice::Doubtful(format!(
                "ottla.http.listener {address} exposes topic and client names to other machines without \
                 authentication: set ottla.http.token.file or ottla.http.password.file, or listen on 127.0.0.1"
            )));
        }

        let console = crate::ConsoleConfig::read(config, &texts).warnings(config, &texts);
        self.notices.extend(console.into_iter().map(Notice::Doubtful));

        // The node reports an error in these settings when it opens the listener.
        if let Ok(Some(registry)) = crate::RegistryConfig::read(config, &texts) {
            self.notices.extend(registry.exposure_warning(config).map(Notice::Doubtful));
        }

        for listener in &config.listeners.advertised {
            if listener.host.is_none() && config.roles.broker {
                self.notices.push(Notice::Doubtful(format!(
                    "listener {} has no host in listeners or advertised.listeners: advertising \
                     this machine's canonical hostname, which all clients and brokers must be able to resolve",
                    listener.name
                )));
            }
        }
    }

    fn warn_about_ineffective_security_settings(
        &mut self,
        config: &BrokerConfig,
        texts: &crate::RawConfigs,
    ) {
        let unused = self.settings.iter().filter(|(name, setting)| {
            security_checks::is_unused(name, &setting.text, &config.security)
        });
        let unused: Vec<&str> = unused.map(|(name, _)| name).collect();
        if !unused.is_empty() {
            let plaintext = if config.security.listeners.is_empty() {
                "listeners are PLAINTEXT and "
            } else {
                ""
            };
            let text =
                format!("no effect while {plaintext}there is no authorizer: {}", unused.join(", "));
            self.notices.push(Notice::Doubtful(text));
        }

        for (name, setting) in self.settings.iter() {
            if !self.derived_keys.iter().any(|derived| derived == name)
                && let Some(reason) =
                    security_checks::ineffective_reason(name, texts, &config.security)
            {
                let name = name.to_owned();
                let origin = setting.origin.clone();
                self.notices.push(Notice::Inert { name, origin, reason });
            }
        }
    }
}

/// Parses the `KEY=VALUE` argument of `--override`.
///
/// # Errors
/// Fails if the `=` or the key is missing.
pub fn parse_override(text: &str) -> Result<(String, String), ConfigError> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err(ConfigError::rule_violation(format!("expected KEY=VALUE, got {text:?}"))),
    }
}

/// Whether an address can only be reached from this machine.
pub fn is_loopback(address: &str) -> bool {
    let host = host_port(address).map_or_else(|| address.to_owned(), |parsed| parsed.host);
    match host.parse::<std::net::IpAddr>() {
        Ok(ip) => ip.is_loopback(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}
