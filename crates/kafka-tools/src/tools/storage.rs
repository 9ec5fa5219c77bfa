//! `kafka-storage`.
//!
//! The formatting itself is done by the binary, which contains the broker code: see [`StorageFormatter`].

mod directories;

use std::collections::BTreeMap;
use std::fs;

use ottla_cli_support::SystemLookup;
use ottla_config::properties::decode;
use ottla_config::{BrokerConfig, Input, load};
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use ottla_metadata::{Bootstrap, BootstrapError, MetadataRecord};

use crate::argparse4j::{
    Argument, CommandSpec, Grammar, ParseError, ParsedArgs, flag, required, string_argument,
};
use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult, uncaught_exception};
use crate::feature_levels::{self, UnknownDependency};
use crate::output::print_line;
use directories::DirectoryScan;

/// The storage operations that need broker code. This crate does not contain that code, so the binary implements them.
pub trait StorageFormatter {
    /// Validates the value of `--initial-controllers`.
    ///
    /// # Errors
    /// Returns a message if the value is invalid.
    fn check_voters(&self, text: &str, config: &BrokerConfig) -> Result<(), String>;

    /// Formats one directory.
    ///
    /// # Errors
    /// Returns a message if formatting fails.
    fn format(&self, directory: &str, request: &FormatRequest) -> Result<(), String>;
}

/// The parameters for formatting a node's directories.
#[derive(Clone, Debug)]
pub struct FormatRequest {
    /// The node's configuration.
    pub config: BrokerConfig,
    /// The cluster id.
    pub cluster_id: String,
    /// The bootstrap metadata of a new cluster: feature levels and SCRAM users.
    pub bootstrap: Bootstrap,
    /// The initial voters.
    pub voters: InitialVoters,
}

/// Initial voters of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitialVoters {
    /// The static voters of `controller.quorum.voters`.
    Static,
    /// Only this node (`--standalone`).
    Standalone,
    /// The voters given with `--initial-controllers`, unparsed.
    Initial(String),
    /// No voters: the initial controllers are formatted on other nodes.
    None,
}

const CONFIG: Argument = required(string_argument(&["--config", "-c"], "The node's config file."));
const RELEASE: Argument =
    string_argument(&["--release-version", "-r"], "Use the feature levels of this release.");
const FEATURE: Argument =
    string_argument(&["--feature", "-f"], "A feature level, as feature=level; may be repeated.");

const fn subcommand_spec(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
    exclusive: &'static [&'static str],
) -> CommandSpec {
    CommandSpec { name, about, arguments, exclusive, one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: subcommand_spec("kafka-storage", "The Kafka storage tool.", &[], &[]),
    commands: &[
        subcommand_spec(
            "info",
            "Show information about the node's log directories.",
            &[CONFIG],
            &[],
        ),
        subcommand_spec(
            "format",
            "Format the node's log directories.",
            &[
                CONFIG,
                required(string_argument(&["--cluster-id", "-t"], "The cluster id.")),
                string_argument(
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
                string_argument(
                    &["--initial-controllers", "-I"],
                    "The initial voters, as a comma-separated list of id@host:port:directory-id.",
                ),
            ],
            &["standalone", "no-initial-controllers", "initial-controllers"],
        ),
        subcommand_spec(
            "version-mapping",
            "Show the feature levels of a release.",
            &[RELEASE],
            &[],
        ),
        subcommand_spec(
            "feature-dependencies",
            "Show the dependencies of feature levels.",
            &[required(FEATURE)],
            &[],
        ),
        subcommand_spec("random-uuid", "Print a random UUID.", &[], &[]),
    ],
};

pub(super) fn run(arguments: &[String], formatter: &dyn StorageFormatter) -> ToolResult<()> {
    let parsed = expand_argument_files(arguments).and_then(|args| GRAMMAR.parse(&args));
    let args = parsed.map_err(|parse_error| GRAMMAR.early_exit_for(parse_error))?;
    match args.command {
        "info" => {
            directories::print_info(&directories::configured_directories(&load_config(&args)?))
        }
        "format" => format(&args, formatter),
        "version-mapping" => {
            print_line(
                &feature_levels::version_mapping(args.value("release-version"))
                    .map_err(EarlyExit::fail_with_stderr)?,
            );
            Ok(())
        }
        "feature-dependencies" => print_dependencies(&args),
        _ => {
            let uuid = ottla_cli_support::random_uuid();
            print_line(
                &uuid
                    .map_err(|error| uncaught_exception(RUNTIME_EXCEPTION, &error.to_string()))?
                    .to_string(),
            );
            Ok(())
        }
    }
}

/// Replaces each `@file` argument with the non-blank lines of that file.
fn expand_argument_files(arguments: &[String]) -> Result<Vec<String>, ParseError> {
    let mut args = Vec::new();
    for arg in arguments {
        let Some(path) = arg.strip_prefix('@') else {
            args.push(arg.clone());
            continue;
        };
        let text = ottla_cli_support::read_text(path).map_err(|reason| {
            GRAMMAR.usage_error(format!("Could not read arguments from file '{path}'{reason}"))
        })?;
        args.extend(text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned));
    }
    Ok(args)
}

const RUNTIME_EXCEPTION: &str = "java.lang.RuntimeException";
const ILLEGAL_ARGUMENT: &str = "java.lang.IllegalArgumentException";

fn load_config(args: &ParsedArgs) -> ToolResult<BrokerConfig> {
    let path = args.value("config").unwrap_or_default();

    // Load the file once just to check that it is readable, so that the error matches that of the other tools.
    let read_error = |exit: EarlyExit| {
        exit.catch(|_, full| {
            EarlyExit::fail_with_stderr(format!("Exception in thread \"main\" {full}"))
        })
    };
    Properties::load(path).map_err(read_error)?;

    let text = decode(&fs::read(path).unwrap_or_default());
    let input = Input { file: Some((path.to_owned(), text)), ..Input::default() };
    let loaded = load(&input, &SystemLookup).map_err(|rejected| {
        let problem = rejected.problems.first().map(|problem| problem.error.to_string());
        let class = "org.apache.kafka.common.config.ConfigException";
        uncaught_exception(class, &problem.unwrap_or_default())
    })?;
    Ok(loaded.config)
}

fn print_dependencies(args: &ParsedArgs) -> ToolResult<()> {
    for text in args.values("feature") {
        let (name, level) = text.split_once('=').ok_or_else(|| {
            EarlyExit::fail_with_stderr(format!(
                "Invalid feature format: {text}. Expected format: 'feature=version' (e.g. \
                 'group.version=1')"
            ))
        })?;
        let name = name.trim();
        let level = level.trim();
        let level: i16 = level.parse().map_err(|_| {
            EarlyExit::fail_with_stderr(format!(
                "Invalid version format: {level} for feature {name}"
            ))
        })?;
        let text = feature_levels::describe_dependencies(name, level).map_err(|unknown| {
            EarlyExit::fail_with_stderr(match unknown {
                UnknownDependency::Version => format!("Unknown metadata.version {level}"),
                UnknownDependency::Feature => format!("Unknown feature: {name}"),
                UnknownDependency::Level => {
                    format!("Feature level {level} is not supported for feature {name}")
                }
            })
        })?;
        print_line(&text);
    }
    Ok(())
}

fn format(args: &ParsedArgs, formatter: &dyn StorageFormatter) -> ToolResult<()> {
    let config = load_config(args)?;

    let release = args.value("release-version").map(feature_levels::parse_release);
    let release = release.transpose().map_err(EarlyExit::fail_with_stderr)?;
    let levels = requested_feature_levels(args)?;
    let has_dynamic_quorum = config.quorum.voters.is_empty();
    let voters = initial_voters(args, &config, formatter)?;
    let mut bootstrap = Bootstrap::new(release, &levels, has_dynamic_quorum).map_err(|error| {
        let text = error.to_string();
        match error {
            BootstrapError::Feature(_) | BootstrapError::NoSuchVersion(_) => {
                uncaught_exception(ILLEGAL_ARGUMENT, &text)
            }
            _ => EarlyExit::fail_with_stderr(text),
        }
    })?;

    for argument in args.values("add-scram") {
        let salt = ottla_cli_support::random_uuid();
        let salt =
            salt.map_err(|error| uncaught_exception(RUNTIME_EXCEPTION, &error.to_string()))?;
        let added = bootstrap.add_scram(argument, salt.bytes());
        added.map_err(|error| EarlyExit::fail_with_stderr(error.to_string()))?;
    }

    let cluster_id = args.value("cluster-id").unwrap_or_default().to_owned();
    let scan = scan_directories(args, &config, &cluster_id)?;
    if scan.empty.is_empty() {
        print_line("All of the log directories are already formatted.");
        return Ok(());
    }

    print_line(&bootstrap_metadata_to_string(&bootstrap));
    let request = FormatRequest { config, cluster_id, bootstrap, voters };
    for path in &scan.empty {
        let version = request.bootstrap.metadata_version();
        print_line(&format!(
            "Formatting {} {path} with {METADATA_VERSION} {version}.",
            directory_description(path, &request)
        ));
        formatter.format(path, &request).map_err(|error| {
            EarlyExit::fail_with_stderr(format!(
                "Error while writing meta.properties file {path}: {error}"
            ))
        })?;
    }

    Ok(())
}

/// Fails if the directories belong to another node or cluster, or if one is formatted and may not be ignored.
fn scan_directories(
    args: &ParsedArgs,
    config: &BrokerConfig,
    cluster_id: &str,
) -> ToolResult<DirectoryScan> {
    let scan = DirectoryScan::scan(&directories::configured_directories(config));
    scan.verify(cluster_id, config.node_id.to_wire())
        .map_err(|text| uncaught_exception(RUNTIME_EXCEPTION, &text))?;
    if let Some(first) = scan.formatted.first()
        && !args.has("ignore-formatted")
    {
        return Err(EarlyExit::fail_with_stderr(format!(
            "Log directory {} is already formatted. Use --ignore-formatted to ignore this \
             directory and format the others.",
            first.path
        )));
    }

    for path in &scan.unreadable {
        print_line(&format!("I/O error trying to read log directory {path}. Ignoring..."));
    }
    if !scan.unreadable.is_empty() && scan.empty.is_empty() && scan.formatted.is_empty() {
        return Err(EarlyExit::fail_with_stderr("No available log directories to format."));
    }
    Ok(scan)
}

fn requested_feature_levels(args: &ParsedArgs) -> ToolResult<BTreeMap<String, i16>> {
    let mut levels = BTreeMap::new();
    for text in args.values("feature") {
        let parsed = feature_levels::parse_feature_level(text);
        let (name, level) =
            parsed.map_err(|message| uncaught_exception(RUNTIME_EXCEPTION, &message))?;
        levels.insert(name.to_owned(), level);
    }
    Ok(levels)
}

fn initial_voters(
    args: &ParsedArgs,
    config: &BrokerConfig,
    formatter: &dyn StorageFormatter,
) -> ToolResult<InitialVoters> {
    let initial = args.value("initial-controllers");
    let standalone = args.has("standalone");
    if !config.quorum.voters.is_empty() {
        if initial.is_some() || standalone {
            return Err(EarlyExit::fail_with_stderr(
                "You cannot specify controller.quorum.voters and format the node with \
                 --initial-controllers or --standalone. If you want to use dynamic quorum, please \
                 remove controller.quorum.voters and specify controller.quorum.bootstrap.servers \
                 instead.",
            ));
        }
        return Ok(InitialVoters::Static);
    }

    if let Some(text) = initial {
        formatter
            .check_voters(text, config)
            .map_err(|text| uncaught_exception(ILLEGAL_ARGUMENT, &text))?;
        return Ok(InitialVoters::Initial(text.to_owned()));
    }

    match (standalone, config.roles.controller) {
        (true, true) => Ok(InitialVoters::Standalone),
        (true, false) => {
            Err(EarlyExit::fail_with_stderr("You can only use --standalone on a controller."))
        }
        (false, true) if !args.has("no-initial-controllers") => Err(EarlyExit::fail_with_stderr(
            "Because controller.quorum.voters is not set on this controller, you must specify one \
             of the following: --standalone, --initial-controllers, or --no-initial-controllers.",
        )),
        (false, _) => Ok(InitialVoters::None),
    }
}

fn bootstrap_metadata_to_string(bootstrap: &Bootstrap) -> String {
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
        **level > 0 && ![METADATA_VERSION, "kraft.version"].contains(&name.as_str())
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

fn directory_description(path: &str, request: &FormatRequest) -> &'static str {
    if path != request.config.dirs.metadata_log_dir {
        return "data directory";
    }
    let node_id = request.config.node_id.to_string();
    match &request.voters {
        InitialVoters::Static | InitialVoters::None => "metadata directory",
        InitialVoters::Standalone => "dynamic metadata voter directory",
        InitialVoters::Initial(text) => {
            let mut ids = text.split(',').filter_map(|entry| entry.split('@').next());
            if ids.any(|id| id.trim() == node_id) {
                "dynamic metadata voter directory"
            } else {
                "dynamic metadata directory"
            }
        }
    }
}
