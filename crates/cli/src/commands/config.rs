//! `ottla config`: dynamic configs of topics, brokers and groups, and explanations of all keys.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use ottla_admin::doctor::{ConfigReport, check_config};
use ottla_admin::settings::{StartupCheck, read_config_sources, validate_config};
use ottla_admin::topics::require_topic;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::{SystemLookup, pluralize};
use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigEntry, ConfigResource, ResourceType};
use ottla_config::settings_of;
use serde::Serialize;

use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::{Render, TableRow, Text};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::{parse_config, parse_key_value};

/// Commands of `ottla config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show the configs of a topic, broker or group
    Describe(DescribeArgs),
    /// Set or delete configs of a topic, broker or group
    Alter(AlterArgs),
    /// List all topics and brokers, plus any group or client metrics subscription that has configs
    List {
        /// Only list this resource type
        #[arg(value_enum)]
        kind: Option<ResourceKind>,
    },
    /// Explain a config key: meaning, default, valid values, and whether it can be changed at run time
    Explain {
        /// Config key
        key: String,
        /// Also show a broker key's value and line number in this server.properties file
        #[arg(short = 'c', long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// List the broker, topic and group config keys
    Keys {
        /// Only list keys that contain this text
        pattern: Option<String>,
    },
    /// Validate a server.properties, with any KAFKA_* environment variables, and its formatted log directories
    Check {
        /// Path to server.properties
        file: PathBuf,
        /// Set a config, overriding the file and the environment (repeatable)
        #[arg(long = "override", value_name = "KEY=VALUE")]
        overrides: Vec<String>,
        /// Treat unknown keys in the file or in --override as errors, like `ottla server --strict`
        #[arg(long)]
        strict: bool,
        /// This option has no effect: unknown keys are only warnings unless `--strict` is set
        #[arg(long, hide = true, conflicts_with = "strict")]
        lenient: bool,
    },
}

/// Config resource types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResourceKind {
    /// A topic
    Topic,
    /// A broker, by ID
    Broker,
    /// The log levels of a broker
    BrokerLogger,
    /// A client metrics subscription
    ClientMetrics,
    /// A group
    Group,
}

/// Arguments of `ottla config describe`.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// Resource type
    #[arg(value_enum)]
    kind: ResourceKind,
    /// Resource name or ID; omit for the cluster-wide broker default
    name: Option<String>,
    /// Include configs that have their default value
    #[arg(short, long)]
    all: bool,
    /// Include the documentation of each key
    #[arg(long)]
    docs: bool,
}

/// Arguments of `ottla config alter`.
#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    /// Resource type
    #[arg(value_enum)]
    kind: ResourceKind,
    /// Resource name or ID; omit for the cluster-wide broker default
    name: Option<String>,
    /// Set a config (repeatable); times and sizes accept units, such as 7d or 10GB
    #[arg(short, long, alias = "config", short_alias = 'c', value_name = "KEY=VALUE", value_parser = parse_config)]
    set: Vec<(String, String)>,
    /// Delete a config, reverting to the inherited or default value (repeatable)
    #[arg(short, long, alias = "delete-config", value_name = "KEY")]
    delete: Vec<String>,
    /// Append a value to a list config (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    append: Vec<(String, String)>,
    /// Remove a value from a list config (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    subtract: Vec<(String, String)>,
    /// Validate the change without applying it
    #[arg(long)]
    dry_run: bool,
}

impl ResourceKind {
    fn resource_type(self) -> ResourceType {
        match self {
            Self::Topic => ResourceType::Topic,
            Self::Broker => ResourceType::Broker,
            Self::BrokerLogger => ResourceType::BrokerLogger,
            Self::ClientMetrics => ResourceType::ClientMetrics,
            Self::Group => ResourceType::Group,
        }
    }
}

pub(crate) async fn run(
    command: ConfigCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
    check_startup: StartupCheck,
) -> Result<Exit, Failure> {
    match command {
        ConfigCommand::Describe(args) => {
            describe(&create_admin(connection)?, &args, terminal).await
        }
        ConfigCommand::Alter(args) => alter(&create_admin(connection)?, &args, terminal).await,
        ConfigCommand::List { kind } => list(&create_admin(connection)?, kind, terminal).await,
        ConfigCommand::Explain { key, config } => explain(&key, config.as_deref(), terminal),
        ConfigCommand::Keys { pattern } => list_keys(pattern.as_deref(), terminal),
        ConfigCommand::Check { file, overrides, strict, .. } => {
            let report = check_config(&file, &overrides, strict, check_startup)?;
            terminal.print(&report)?;
            Ok(if report.problems.is_empty() { Exit::Ok } else { Exit::Failed })
        }
    }
}

async fn resolve_resource(
    admin: &Admin,
    kind: ResourceKind,
    name: Option<&str>,
) -> Result<ConfigResource, Failure> {
    let name = match (kind, name) {
        (_, Some(name)) => name,
        (ResourceKind::Broker, None) => "",
        (kind, None) => {
            let kind = kind.resource_type().name();
            return Err(Failure::usage(format!("missing {kind} name")));
        }
    };
    if kind == ResourceKind::Topic {
        require_topic(admin, name).await?;
    }
    Ok(ConfigResource::new(kind.resource_type(), name))
}

#[derive(Serialize)]
struct ConfigRow {
    name: String,
    value: Option<String>,
    source: &'static str,
    read_only: bool,
    sensitive: bool,
    synonyms: Vec<BTreeMap<&'static str, Option<String>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    documentation: Option<String>,
}

impl Render for Vec<ConfigRow> {
    fn text(&self, text: &mut Text) {
        if self.iter().any(|entry| entry.documentation.is_some()) {
            for entry in self {
                text.blank_line();
                text.line(format!("{}={} ({})", entry.name, entry.display_value(), entry.source));
                text.line(format!("  {}", entry.documentation.as_deref().unwrap_or("-")));
            }
            return;
        }
        let mut table = Table::new(&["key", "value", "source"]);
        for entry in self {
            table.row([entry.name.clone(), entry.display_value(), entry.source.to_owned()]);
        }
        text.table(&table);
    }
}

impl ConfigRow {
    fn from_entry(entry: ConfigEntry) -> Self {
        let synonym = |synonym: ottla_client::ConfigSynonym| {
            BTreeMap::from([
                ("name", Some(synonym.name)),
                ("value", synonym.value),
                ("source", Some(synonym.source.name().to_owned())),
            ])
        };
        Self {
            name: entry.name,
            value: entry.value,
            source: entry.source.name(),
            read_only: entry.read_only,
            sensitive: entry.sensitive,
            synonyms: entry.synonyms.into_iter().map(synonym).collect(),
            documentation: entry.documentation,
        }
    }

    fn display_value(&self) -> String {
        match &self.value {
            _ if self.sensitive => ottla_config::HIDDEN.to_owned(),
            Some(value) => value.clone(),
            None => "-".to_owned(),
        }
    }
}

async fn describe(admin: &Admin, args: &DescribeArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let resource = resolve_resource(admin, args.kind, args.name.as_deref()).await?;
    let entries = admin.describe_configs(&resource, None, args.docs).await?;
    let is_shown = |entry: &ConfigEntry| {
        args.all
            || args.kind == ResourceKind::BrokerLogger
            || entry.source.is_dynamic()
            || entry.source == ottla_client::ConfigSource::StaticBroker
    };
    let entries: Vec<_> = entries.into_iter().filter(is_shown).map(ConfigRow::from_entry).collect();
    terminal.print(&entries)?;
    if !args.all {
        terminal.info("Default values are omitted; use --all to show them.");
    }
    Ok(Exit::Ok)
}

async fn alter(admin: &Admin, args: &AlterArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let change = |op, name: &str, value: Option<&str>| ConfigAlteration {
        name: name.to_owned(),
        op,
        value: value.map(str::to_owned),
    };
    let mut changes = Vec::new();
    let pairs = [
        (AlterOp::Set, &args.set),
        (AlterOp::Append, &args.append),
        (AlterOp::Subtract, &args.subtract),
    ];
    for (op, pairs) in pairs {
        changes.extend(pairs.iter().map(|(name, value)| change(op, name, Some(value))));
    }
    changes.extend(args.delete.iter().map(|name| change(AlterOp::Delete, name, None)));

    if changes.is_empty() {
        return Err(Failure::usage(
            "nothing to alter: specify --set, --delete, --append or --subtract",
        ));
    }

    let resource = resolve_resource(admin, args.kind, args.name.as_deref()).await?;
    admin.alter_configs(&resource, &changes, args.dry_run).await.map_err(|error| {
        let failure = Failure::from(error);
        suggest_key(args.kind, &changes, failure)
    })?;

    if args.kind == ResourceKind::Group {
        super::group::warn_if_misspelt(admin, &resource.name, terminal).await;
    }
    if args.kind == ResourceKind::Broker {
        changes
            .iter()
            .filter_map(|change| unknown_key_warning(&change.name))
            .for_each(|warning| terminal.warn(warning));
    }

    let would = if args.dry_run { "would be " } else { "" };
    terminal.info(format!("{resource}: {} {would}changed", pluralize(changes.len(), "config")));
    Ok(Exit::Ok)
}

/// A warning if a broker key is probably misspelled. Brokers accept unknown keys, because plugins may define them.
fn unknown_key_warning(name: &str) -> Option<String> {
    use ottla_config::table;
    if table::broker_key(name).is_some() {
        return None;
    }
    let warning = format!("{name} is not a known broker config");
    match ottla_config::nearest(name, table::broker_keys().map(|key| key.name)) {
        Some(similar) => Some(format!("{warning}; did you mean {similar}?")),
        None => name
            .starts_with("ottla.")
            .then(|| format!("{warning}; `ottla config keys ottla.` lists them")),
    }
}

/// Adds a "did you mean" hint to the failure if one of the keys is unknown.
fn suggest_key(kind: ResourceKind, changes: &[ConfigAlteration], failure: Failure) -> Failure {
    use ottla_config::table;
    let names: Vec<&str> = match kind {
        ResourceKind::Topic => table::TOPIC.iter().map(|key| key.name).collect(),
        ResourceKind::Broker => table::broker_keys().map(|key| key.name).collect(),
        ResourceKind::Group => table::GROUP.iter().map(|key| key.name).collect(),
        ResourceKind::BrokerLogger | ResourceKind::ClientMetrics => Vec::new(),
    };
    let unknown = changes.iter().find(|change| !names.contains(&change.name.as_str()));
    match unknown {
        Some(change) if !names.is_empty() => {
            ottla_admin::suggest::with_suggestion(&change.name, names.into_iter(), failure)
        }
        _ => failure,
    }
}

#[derive(Serialize)]
struct ResourceRow {
    kind: &'static str,
    name: String,
}

impl TableRow for ResourceRow {
    const HEADER: &'static [&'static str] = &["kind", "name"];

    fn cells(&self) -> Vec<String> {
        vec![self.kind.to_owned(), self.name.clone()]
    }
}

async fn list(
    admin: &Admin,
    kind: Option<ResourceKind>,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let kinds = match kind {
        Some(kind) => vec![kind.resource_type()],
        None => ResourceType::ALL.to_vec(),
    };
    let mut rows = Vec::new();
    for kind in kinds {
        let found = admin.list_config_resources(kind).await?;
        rows.extend(
            found
                .into_iter()
                .map(|resource| ResourceRow { kind: resource.kind.name(), name: resource.name }),
        );
    }
    terminal.print(&rows)?;
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct KeyExplanation {
    key: String,
    text: String,
}

impl Render for KeyExplanation {
    fn text(&self, text: &mut Text) {
        self.text.trim_end().lines().for_each(|line| text.line(line));
    }
}

fn explain(key: &str, file: Option<&Path>, terminal: Terminal) -> Result<Exit, Failure> {
    let mut problems = Vec::new();
    let settings = match file {
        None => None,
        Some(path) => {
            let input = read_config_sources(Some(path), &[], false)?;
            // The file may be invalid: the key is still explained, and the errors are printed after it.
            if let Err(rejected) = validate_config(&input) {
                problems.extend(rejected.problems.iter().map(ToString::to_string));
            }
            Some(settings_of(&input, &SystemLookup))
        }
    };
    let text = ottla_config::explain(key, settings.as_ref()).map_err(|message| {
        Failure::new(Exit::NotFound, message)
            .with_hint("Run `ottla config keys TEXT` to search for keys.")
    })?;
    terminal.print(&KeyExplanation { key: key.to_owned(), text })?;
    if !problems.is_empty() {
        terminal.info(format!("A node cannot start with this file:\n{}", problems.join("\n")));
    }
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct KeyRow {
    key: &'static str,
    kind: &'static str,
    resource: &'static str,
    doc: &'static str,
}

impl TableRow for KeyRow {
    const HEADER: &'static [&'static str] = &["key", "resource", "type"];

    fn cells(&self) -> Vec<String> {
        [self.key, self.resource, self.kind].map(str::to_owned).into()
    }
}

fn list_keys(pattern: Option<&str>, terminal: Terminal) -> Result<Exit, Failure> {
    use ottla_config::table;
    let key_row = |resource, key: &'static ottla_config::Key| KeyRow {
        key: key.name,
        kind: key.kind.name(),
        resource,
        doc: key.doc,
    };
    let broker = table::broker_keys().map(|key| key_row("broker", key));
    let topic = table::TOPIC.iter().map(|key| key_row("topic", key));
    let group = table::GROUP.iter().map(|key| key_row("group", key));
    let all = broker.chain(topic).chain(group);
    let rows: Vec<_> =
        all.filter(|row| pattern.is_none_or(|part| row.key.contains(part))).collect();
    terminal.print(&rows)?;
    Ok(Exit::Ok)
}

impl Render for ConfigReport {
    fn text(&self, text: &mut Text) {
        for problem in &self.problems {
            text.line(format!("error    {problem}"));
        }
        for notice in &self.notices {
            text.line(format!("notice   {notice}"));
        }
        if self.problems.is_empty() {
            text.line(format!("{}: configuration is valid", self.file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_broker_keys_get_a_warning() {
        for (name, expected) in [
            ("ottla.balancer.enabled", "did you mean ottla.balancer.enable?"),
            ("log.retention.byte", "did you mean log.retention.bytes?"),
            ("ottla.no.such.thing", "ottla config keys"),
        ] {
            assert!(unknown_key_warning(name).unwrap().contains(expected), "{name}");
        }
        for name in [
            "ottla.balancer.enable",
            "leader.replication.throttled.rate",
            "listener.name.internal.ssl.keystore.location",
            "com.example.plugin.option",
        ] {
            assert_eq!(unknown_key_warning(name), None);
        }
    }
}
