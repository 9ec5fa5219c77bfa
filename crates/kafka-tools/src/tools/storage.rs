//! `kafka-storage`.
//!
//! The formatting itself is done by the binary, which contains the broker code: see [`Disk`].

mod directories;

use std::collections::BTreeMap;
use std::fs;

use ottla_config::properties::decode;
use ottla_config::{BrokerConfig, Input, load};
use ottla_console::SystemLookup;
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use ottla_metadata::{Bootstrap, BootstrapError, MetadataRecord};

use crate::argparse4j::{Argument, Grammar, Level, Refused, Words, flag, required, text};
use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult, uncaught};
use crate::feature_levels::{self, Unknown};
use crate::output::print_line;
use directories::Found;

/// The storage operations that need broker code, and that the binary therefore provides.
pub trait Disk {
    /// Validates the value of `--initial-controllers`.
    ///
    /// # Errors
    /// Returns a message if the value is invalid.
    fn check_voters(&self, text: &str, config: &BrokerConfig) -> Result<(), String>;

    /// Formats one directory.
    ///
    /// # Errors
    /// Returns a message if formatting fails.
    fn format(&self, directory: &str, order: &FormatOrder) -> Result<(), String>;
}

/// The parameters for formatting a node's directories.
#[derive(Clone, Debug)]
pub struct FormatOrder {
    /// The node's configuration.
    pub config: BrokerConfig,
    /// The cluster id.
    pub cluster_id: String,
    /// The bootstrap metadata of a new cluster: feature levels and SCRAM users.
    pub bootstrap: Bootstrap,
    /// The initial voters.
    pub voters: OrderedVoters,
}

/// Initial voters of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderedVoters {
    /// The static voters of `controller.quorum.voters`.
    Static,
    /// Only this node (`--standalone`).
    Standalone,
    /// The voters given with `--initial-controllers`, unparsed.
    Initial(String),
    /// No voters: the initial controllers are formatted on other nodes.
    None,
}

const CONFIG: Argument = required(text(&["--config", "-c"], "The node's config file."));
const RELEASE: Argument =
    text(&["--release-version", "-r"], "Use the feature levels of this release.");
const FEATURE: Argument =
    text(&["--feature", "-f"], "A feature level, as feature=level; may be repeated.");

const fn command(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
    exclusive: &'static [&'static str],
) -> Level {
    Level { name, about, arguments, exclusive, one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: command("kafka-storage", "The Kafka storage tool.", &[], &[]),
    commands: &[
        command("info", "Show information about the node's log directories.", &[CONFIG], &[]),
        command(
            "format",
            "Format the node's log directories.",
            &[
                CONFIG,
                required(text(&["--cluster-id", "-t"], "The cluster id.")),
                text(
                    &["--add-scram", "-S"],
                    "A SCRAM credential to add, as SCRAM-SHA-256=[name=...,password=...]; may be repeated.",
                ),
                flag(&["--ignore-formatted", "-g"], "Skip directories that are already formatted."),
                RELEASE,
                FEATURE,
                flag(&["--standalone", "-s"], "Make this node the only initial controller."),
                flag(
                    &["--no-initial-controllers", "-N"],
                    "Format without initial voters, to join an existing quorum.",
                ),
                text(
                    &["--initial-controllers", "-I"],
                    "The initial voters, as a comma-separated list of id@host:port:directory-id.",
                ),
            ],
            &["standalone", "no-initial-controllers", "initial-controllers"],
        ),
        command("version-mapping", "Show the feature levels of a release.", &[RELEASE], &[]),
        command(
            "feature-dependencies",
            "Show the dependencies of feature levels.",
            &[required(FEATURE)],
            &[],
        ),
        command("random-uuid", "Print a random UUID.", &[], &[]),
    ],
};

/// Runs the tool.
pub(super) fn run(arguments: &[String], disk: &dyn Disk) -> ToolResult<()> {
    let read = expanded(arguments).and_then(|words| GRAMMAR.parse(&words));
    let words = read.map_err(|refused| GRAMMAR.exit(refused))?;
    match words.command {
        "info" => directories::info(&directories::of(&configuration(&words)?)),
        "format" => format(&words, disk),
        "version-mapping" => {
            print_line(
                &feature_levels::mapping(words.one("release-version"))
                    .map_err(EarlyExit::stderr)?,
            );
            Ok(())
        }
        "feature-dependencies" => dependencies(&words),
        _ => {
            let drawn = ottla_console::random_uuid();
            print_line(&drawn.map_err(|error| uncaught(RUNTIME, &error.to_string()))?.to_string());
            Ok(())
        }
    }
}

/// Replaces each `@file` argument with the lines of that file.
fn expanded(arguments: &[String]) -> Result<Vec<String>, Refused> {
    let mut words = Vec::new();
    for word in arguments {
        let Some(path) = word.strip_prefix('@') else {
            words.push(word.clone());
            continue;
        };
        let text = fs::read_to_string(path)
            .map_err(|_| GRAMMAR.refuse(format!("Could not read arguments from file '{path}'")))?;
        words.extend(text.lines().map(str::to_owned));
    }
    Ok(words)
}

const RUNTIME: &str = "java.lang.RuntimeException";
const ILLEGAL: &str = "java.lang.IllegalArgumentException";

fn configuration(words: &Words) -> ToolResult<BrokerConfig> {
    let path = words.one("config").unwrap_or_default();
    // Report an unreadable file with the same message as the other tools.
    let unread = |exit: EarlyExit| {
        exit.caught(|_, full| EarlyExit::stderr(format!("Exception in thread \"main\" {full}")))
    };
    Properties::load(path).map_err(unread)?;
    let text = decode(&fs::read(path).unwrap_or_default());
    let input = Input { file: Some((path.to_owned(), text)), ..Input::default() };
    let loaded = load(&input, &SystemLookup).map_err(|rejected| {
        let problem = rejected.problems.first().map(|problem| problem.error.to_string());
        let class = "org.apache.kafka.common.config.ConfigException";
        uncaught(class, &problem.unwrap_or_default())
    })?;
    Ok(loaded.config)
}

fn dependencies(words: &Words) -> ToolResult<()> {
    for text in words.all("feature") {
        let (name, level) = text.split_once('=').ok_or_else(|| {
            EarlyExit::stderr(format!(
                "Invalid feature format: {text}. Expected format: 'feature=version' (e.g. \
                 'group.version=1')"
            ))
        })?;
        let (name, level) = (name.trim(), level.trim());
        let level: i16 = level.parse().map_err(|_| {
            EarlyExit::stderr(format!("Invalid version format: {level} for feature {name}"))
        })?;
        let text = feature_levels::needs(name, level).map_err(|unknown| {
            EarlyExit::stderr(match unknown {
                Unknown::Version => format!("Unknown metadata.version {level}"),
                Unknown::Feature => format!("Unknown feature: {name}"),
                Unknown::Level => {
                    format!("Feature level {level} is not supported for feature {name}")
                }
            })
        })?;
        print_line(&text);
    }
    Ok(())
}

fn format(words: &Words, disk: &dyn Disk) -> ToolResult<()> {
    let config = configuration(words)?;
    let release = words.one("release-version").map(|text| feature_levels::release(text, false));
    let release = release.transpose().map_err(EarlyExit::stderr)?;
    let chosen = chosen_levels(words)?;
    let dynamic = config.quorum.voters.is_empty();
    let voters = voters(words, &config, disk)?;
    let mut bootstrap = Bootstrap::new(release, &chosen, dynamic).map_err(|error| {
        let text = error.to_string();
        match error {
            BootstrapError::Feature(_) | BootstrapError::NoSuchVersion(_) => {
                uncaught(ILLEGAL, &text)
            }
            _ => EarlyExit::stderr(text),
        }
    })?;
    for argument in words.all("add-scram") {
        let salt = ottla_console::random_uuid();
        let salt = salt.map_err(|error| uncaught(RUNTIME, &error.to_string()))?;
        let added = bootstrap.add_scram(argument, salt.bytes());
        added.map_err(|error| EarlyExit::stderr(error.to_string()))?;
    }
    let cluster_id = words.one("cluster-id").unwrap_or_default().to_owned();
    let found = Found::look(&directories::of(&config));
    found.verify(&cluster_id, config.node_id.to_wire()).map_err(|text| uncaught(RUNTIME, &text))?;
    if let Some(first) = found.formatted.first().filter(|_| !words.has("ignore-formatted")) {
        return Err(EarlyExit::stderr(format!(
            "Log directory {} is already formatted. Use --ignore-formatted to ignore this \
             directory and format the others.",
            first.path
        )));
    }
    for path in &found.unreadable {
        print_line(&format!("I/O error trying to read log directory {path}. Ignoring..."));
    }
    if !found.unreadable.is_empty() && found.empty.is_empty() && found.formatted.is_empty() {
        return Err(EarlyExit::stderr("No available log directories to format."));
    }
    if found.empty.is_empty() {
        print_line("All of the log directories are already formatted.");
        return Ok(());
    }
    print_line(&shown(&bootstrap));
    let order = FormatOrder { config, cluster_id, bootstrap, voters };
    for path in &found.empty {
        let version = order.bootstrap.metadata_version();
        print_line(&format!(
            "Formatting {} {path} with {METADATA_VERSION} {version}.",
            kind(path, &order)
        ));
        disk.format(path, &order).map_err(|error| {
            EarlyExit::stderr(format!("Error while writing meta.properties file {path}: {error}"))
        })?;
    }
    Ok(())
}

fn chosen_levels(words: &Words) -> ToolResult<BTreeMap<String, i16>> {
    let mut chosen = BTreeMap::new();
    for text in words.all("feature") {
        let parsed = feature_levels::name_and_level(text);
        let (name, level) = parsed.map_err(|wrong| uncaught(RUNTIME, &wrong))?;
        chosen.insert(name.to_owned(), level);
    }
    Ok(chosen)
}

fn voters(words: &Words, config: &BrokerConfig, disk: &dyn Disk) -> ToolResult<OrderedVoters> {
    let initial = words.one("initial-controllers");
    let standalone = words.has("standalone");
    if !config.quorum.voters.is_empty() {
        if initial.is_some() || standalone {
            return Err(EarlyExit::stderr(
                "You cannot specify controller.quorum.voters and format the node with \
                 --initial-controllers or --standalone. If you want to use dynamic quorum, please \
                 remove controller.quorum.voters and specify controller.quorum.bootstrap.servers \
                 instead.",
            ));
        }
        return Ok(OrderedVoters::Static);
    }
    if let Some(text) = initial {
        disk.check_voters(text, config).map_err(|text| uncaught(ILLEGAL, &text))?;
        return Ok(OrderedVoters::Initial(text.to_owned()));
    }
    match (standalone, config.roles.controller) {
        (true, true) => Ok(OrderedVoters::Standalone),
        (true, false) => Err(EarlyExit::stderr("You can only use --standalone on a controller.")),
        (false, true) if !words.has("no-initial-controllers") => Err(EarlyExit::stderr(
            "Because controller.quorum.voters is not set on this controller, you must specify one \
             of the following: --standalone, --initial-controllers, or --no-initial-controllers.",
        )),
        (false, _) => Ok(OrderedVoters::None),
    }
}

fn shown(bootstrap: &Bootstrap) -> String {
    let record = |name: &str, level: i16| {
        format!(
            "ApiMessageAndVersion(FeatureLevelRecord(name='{name}', featureLevel={level}) at \
             version 0)"
        )
    };
    let version = MetadataVersion::level(bootstrap.metadata_version());
    let mut records = vec![record(METADATA_VERSION, version)];
    let others = bootstrap.levels().iter().filter(|(name, level)| {
        // kraft.version is not stored as a feature record.
        0 < **level && ![METADATA_VERSION, "kraft.version"].contains(&name.as_str())
    });
    records.extend(others.map(|(name, level)| record(name, *level)));
    // Kafka also prints the salt and the keys; they are hidden here.
    records.extend(bootstrap.records().iter().filter_map(|record| match record.message() {
        MetadataRecord::UserScramCredential(user) => Some(format!(
            "ApiMessageAndVersion(UserScramCredentialRecord(name='{}', mechanism={}, \
             salt=[hidden], storedKey=[hidden], serverKey=[hidden], iterations={}) at version 0)",
            user.name, user.mechanism, user.iterations
        )),
        _ => None,
    }));
    format!(
        "Bootstrap metadata: BootstrapMetadata(records=[{}], metadataVersionLevel={version}, \
         source=format command)",
        records.join(", ")
    )
}

fn kind(path: &str, order: &FormatOrder) -> &'static str {
    if path != order.config.dirs.metadata_log_dir {
        return "data directory";
    }
    let own = order.config.node_id.to_string();
    match &order.voters {
        OrderedVoters::Static | OrderedVoters::None => "metadata directory",
        OrderedVoters::Standalone => "dynamic metadata voter directory",
        OrderedVoters::Initial(text) => {
            let mut ids = text.split(',').filter_map(|entry| entry.split('@').next());
            if ids.any(|id| id.trim() == own) {
                "dynamic metadata voter directory"
            } else {
                "dynamic metadata directory"
            }
        }
    }
}
