//! `ottla storage format` and `ottla storage info`, which operate on the directories of a stopped node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_broker::storage::{self, FormatOptions, InitialVoterSource};
use ottla_cli::{
    BinaryCommand, Cli, Exit, Failure, Render, StorageFormatArgs, StorageInfoArgs, Terminal, Text,
    read_secrets, read_settings,
};
use ottla_config::{BrokerConfig, Loaded};
use ottla_kafka_tools::{FormatRequest, InitialVoters, StorageFormatter};
use ottla_log::{DirectoryError, FsStorage, LogDirectory};
use ottla_metadata::{Bootstrap, features::MetadataVersion};
use ottla_types::{Uuid, WallTime};
use serde::Serialize;

use crate::startup_error::{PortSource, node_failure, storage_failure};

pub(crate) async fn format(args: &StorageFormatArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let loaded = read_settings(Some(&args.config.config), &args.config.overrides, false)?;
    let config = &loaded.config;
    let cluster_id = &args.cluster_id;

    // An unset shell variable gives an empty id.
    if cluster_id.is_empty() || cluster_id.contains(char::is_whitespace) {
        let text = format!("the cluster id {cluster_id:?} is empty or contains white space");
        return Err(
            Failure::usage(text).with_hint("Generate one with `ottla storage random-uuid`.")
        );
    }
    if cluster_id.parse::<Uuid>().is_err() {
        terminal.warn(format!(
            "the cluster id {cluster_id} is not a UUID; if this node joins a cluster, check that it is that cluster's id"
        ));
    }

    let options = format_options(args, config)?;
    if let Some(warning) = check_standalone(&loaded, &options, &args.cluster_id).await? {
        terminal.warn(warning);
    }
    let version = options.bootstrap.metadata_version().name();
    let formatted_dirs = format_directories(config, &options)?;
    let formatted = formatted_dirs.iter().map(|path| path.display().to_string()).collect();
    let metadata_dir = PathBuf::from(&config.dirs.metadata_log_dir);
    terminal.print(&FormatOutput { formatted, metadata_version: version, metadata_dir })?;
    Ok(Exit::Ok)
}

/// Rejects `--standalone` if the cluster already has a quorum. Returns a warning if it may have one that is not running.
pub(crate) async fn check_standalone(
    loaded: &Loaded,
    options: &FormatOptions,
    cluster_id: &str,
) -> Result<Option<String>, Failure> {
    let config = &loaded.config;
    let is_formatted = Path::new(&config.dirs.metadata_log_dir).join("meta.properties").exists();
    if options.voters != InitialVoterSource::Standalone
        || is_formatted
        || storage::may_format_itself(config)
    {
        return Ok(None);
    }

    let warning = "--standalone creates a new quorum, so use it on only one controller; format the others in \
                   controller.quorum.bootstrap.servers with --no-initial-controllers";
    let running = match storage::find_running_controllers(loaded, cluster_id, None).await {
        Ok((running, _)) => running,
        // Key stores may be installed only after formatting.
        Err(error) => return Ok(Some(format!("{warning} (they were not contacted: {error})"))),
    };

    // A controller that is still waiting for its first quorum has epoch 0.
    let Some(member) = running.iter().find(|report| report.epoch.0 > 0) else {
        return Ok(Some(warning.to_owned()));
    };
    let text = format!(
        "cluster {cluster_id} already has a quorum at {}; --standalone would create a second one",
        member.address
    );
    Err(Failure::new(Exit::Conflict, text).with_hint(
        "Format this node with --no-initial-controllers, start it, and run `ottla quorum add`.",
    ))
}

/// The [`ottla_cli::StartupCheck`] of `config check` and `doctor`.
pub(crate) fn check_startup(loaded: &Loaded) -> Result<Vec<String>, Failure> {
    let to_failure = |error| node_failure(&error, &loaded.config, PortSource::ListenersConfig);

    crate::console::node_routes(loaded)?;
    ottla_broker::check_config(loaded, &ottla_cli::SystemLookup).map_err(to_failure)?;
    storage::check_startup(&loaded.config).map_err(to_failure)
}

fn format_options(
    args: &StorageFormatArgs,
    config: &BrokerConfig,
) -> Result<FormatOptions, Failure> {
    let voters = initial_voters(args, config)?;
    let release = match &args.release_version {
        None => None,
        Some(text) => Some(
            MetadataVersion::parse(text)
                .ok_or_else(|| Failure::usage(format!("unknown release version {text:?}")))?,
        ),
    };
    let levels: BTreeMap<String, i16> = args.feature_levels()?.into_iter().collect();
    let dynamic = voters != InitialVoterSource::Static;
    let mut bootstrap = Bootstrap::new(release, &levels, dynamic)
        .map_err(|error| Failure::usage(error.to_string()))?;
    for (place, user) in read_credentials(&args.add_scram)? {
        let added = bootstrap.add_scram(&user, storage::random_uuid().bytes());
        added.map_err(|error| Failure::usage(format!("{place}{error}")))?;
    }
    let mut options = FormatOptions::new(args.cluster_id.clone(), voters, bootstrap);
    options.ignore_formatted = args.ignore_formatted;
    Ok(options)
}

/// Expands the `--add-scram` arguments. `@FILE` stands for the credentials in that file, one per line, which keeps
/// passwords out of the process list. Each credential comes with the prefix for its errors.
fn read_credentials(arguments: &[String]) -> Result<Vec<(String, String)>, Failure> {
    let mut all = Vec::new();
    for argument in arguments {
        let Some(file) = argument.strip_prefix('@') else {
            all.push((String::new(), argument.clone()));
            continue;
        };
        let text = read_secrets(file.as_ref())
            .map_err(|error| Failure::usage(format!("--add-scram {argument}: {error}")))?;
        let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
        all.extend(
            lines.map(|(number, line)| (format!("{file}, line {number}: "), line.to_owned())),
        );
    }
    Ok(all)
}

/// The environment variable in which Apache's container image takes arguments for `kafka-storage format`.
const FORMAT_ARGS_VARIABLE: &str = "STORAGE_FORMAT_ARGS";

/// The options for formatting directories on a container's first startup, if `STORAGE_FORMAT_ARGS` is set.
pub(crate) fn format_options_from_env(
    config: &BrokerConfig,
) -> Result<Option<FormatOptions>, Failure> {
    let text = std::env::var_os(FORMAT_ARGS_VARIABLE).unwrap_or_default();
    let text = text.to_string_lossy();
    if text.trim().is_empty() {
        return Ok(None);
    }
    parse_format_args(&text, config).map(Some).map_err(|failure| Failure {
        message: format!("environment variable {FORMAT_ARGS_VARIABLE}: {}", failure.message),
        ..failure
    })
}

fn parse_format_args(text: &str, config: &BrokerConfig) -> Result<FormatOptions, Failure> {
    // Strip quotes: Docker Compose passes them through, whereas a shell would remove them.
    let tokens: Vec<&str> =
        text.split_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
    let base_args = ["ottla", "storage", "format", "--config", "-", "--cluster-id", "-"];
    let cli = Cli::from_arguments(base_args.into_iter().chain(tokens)).map_err(|error| {
        let text = error.render().to_string();
        let first_line = text.lines().next().unwrap_or_default();
        Failure::usage(first_line.trim_start_matches("error: ")).with_hint(
            "The variable accepts the arguments of `ottla storage format`; see its --help.",
        )
    })?;
    let Some(BinaryCommand::StorageFormat(mut args)) = cli.binary_command() else {
        return Err(Failure::usage("invalid arguments for `ottla storage format`"));
    };
    let voters_unspecified = !(args.standalone || args.no_initial_controllers)
        && args.initial_controllers.is_none()
        && config.quorum.voters.is_empty();
    // Apply the same `--standalone` default as when `STORAGE_FORMAT_ARGS` is not set.
    args.standalone |= voters_unspecified && storage::may_format_itself(config);
    format_options(&args, config)
}

/// Formats the configured directories, and returns those that were not already formatted.
fn format_directories(
    config: &BrokerConfig,
    options: &FormatOptions,
) -> Result<Vec<PathBuf>, Failure> {
    let mut directories = storage::open_directories(config).map_err(|e| storage_failure(&e))?;
    storage::format(config, &mut directories, options, wall_time()).map_err(|e| storage_failure(&e))
}

/// Formats any unformatted directories of a node with a static quorum, and returns the cluster id. If `cluster_id` is
/// `None`, the id is read from the directories or generated.
pub(crate) fn format_for_static_quorum(
    properties: &Path,
    cluster_id: Option<&str>,
) -> Result<String, Failure> {
    let config = read_settings(Some(properties), &[], false)?.config;
    let bootstrap = Bootstrap::new(None, &BTreeMap::new(), false).map_err(|error| {
        Failure::new(Exit::Failed, format!("failed to create the bootstrap metadata: {error}"))
    })?;
    let voters =
        if config.roles.controller { InitialVoterSource::Static } else { InitialVoterSource::None };
    let found = || {
        storage::read_meta_properties(&config)
            .into_iter()
            .find_map(|(_, found)| found.ok().flatten())
    };
    let cluster_id = cluster_id
        .map(str::to_owned)
        .or_else(|| found().map(|meta| meta.cluster_id))
        .unwrap_or_else(|| storage::random_uuid().to_string());
    let mut options = FormatOptions::new(cluster_id.clone(), voters, bootstrap);
    options.ignore_formatted = true;
    format_directories(&config, &options)?;
    Ok(cluster_id)
}

fn initial_voters(
    args: &StorageFormatArgs,
    config: &BrokerConfig,
) -> Result<InitialVoterSource, Failure> {
    let is_static = !config.quorum.voters.is_empty();
    let has_voter_flag =
        args.standalone || args.initial_controllers.is_some() || args.no_initial_controllers;
    if is_static && has_voter_flag {
        return Err(Failure::usage(
            "controller.quorum.voters is set, so --standalone, --initial-controllers and \
             --no-initial-controllers cannot be used",
        ));
    }

    if args.standalone {
        if !config.roles.controller {
            return Err(Failure::usage(
                "--standalone requires a controller, but this node does not have the controller role",
            ));
        }
        return Ok(InitialVoterSource::Standalone);
    }
    if let Some(text) = &args.initial_controllers {
        let voters = storage::parse_voters(text, config).map_err(Failure::usage)?;
        return Ok(InitialVoterSource::Initial(voters));
    }
    if args.no_initial_controllers || !config.roles.controller {
        return Ok(InitialVoterSource::None);
    }
    if is_static {
        return Ok(InitialVoterSource::Static);
    }

    Err(Failure::usage("controller.quorum.voters is not set, and no argument specifies the initial voters")
        .with_hint(
            "Use --standalone to make this node the only controller, as in a single-node cluster; \
             --initial-controllers to list several; or --no-initial-controllers if other nodes are the initial \
             voters.",
        ))
}

/// Formats local log directories when this binary is invoked as `kafka-storage`.
pub(crate) struct LocalStorageFormatter;

impl StorageFormatter for LocalStorageFormatter {
    fn check_voters(&self, text: &str, config: &BrokerConfig) -> Result<(), String> {
        storage::parse_voters(text, config).map(|_| ())
    }

    fn format(&self, directory: &str, request: &FormatRequest) -> Result<(), String> {
        let config = &request.config;
        let voters = match &request.voters {
            InitialVoters::Static => InitialVoterSource::Static,
            InitialVoters::Standalone => InitialVoterSource::Standalone,
            InitialVoters::Initial(text) => {
                InitialVoterSource::Initial(storage::parse_voters(text, config)?)
            }
            InitialVoters::None => InitialVoterSource::None,
        };
        let options = FormatOptions::new(&request.cluster_id, voters, request.bootstrap.clone());
        let opened = LogDirectory::open(Arc::new(FsStorage::default()), Path::new(directory));
        let formatted_dirs = opened
            .map_err(Into::into)
            .and_then(|opened| storage::format(config, &mut [opened], &options, wall_time()));
        formatted_dirs.map(|_| ()).map_err(|error| ottla_cli::format_with_causes(&error))
    }
}

pub(crate) fn wall_time() -> WallTime {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    WallTime::from_millis(0).plus(now.unwrap_or_default())
}

/// Prints each directory's `meta.properties`.
pub(crate) fn print_storage_info(
    args: &StorageInfoArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let config = read_config(args)?;
    let directories: Vec<DirectoryInfo> = storage::read_meta_properties(&config)
        .into_iter()
        .map(|(path, found)| match found {
            Ok(Some(meta)) => DirectoryInfo {
                path,
                state: "formatted",
                cluster_id: Some(meta.cluster_id),
                node_id: Some(meta.node_id.to_wire()),
                directory_id: meta.directory_id.map(|id| id.to_string()),
                problem: None,
            },
            Ok(None) => DirectoryInfo { path, state: "not formatted", ..Default::default() },
            Err(problem) => DirectoryInfo {
                path,
                state: "unusable",
                problem: Some(problem),
                ..Default::default()
            },
        })
        .collect();

    let healthy = directories.iter().all(|directory| directory.state == "formatted");
    terminal.print(&InfoOutput { directories })?;
    Ok(if healthy { Exit::Ok } else { Exit::Failed })
}

fn read_config(args: &StorageInfoArgs) -> Result<BrokerConfig, Failure> {
    Ok(read_settings(Some(&args.config), &args.overrides, false)?.config)
}

#[derive(Serialize)]
struct FormatOutput {
    formatted: Vec<String>,
    metadata_version: &'static str,
    #[serde(skip)]
    metadata_dir: PathBuf,
}

impl Render for FormatOutput {
    fn text(&self, text: &mut Text) {
        if self.formatted.is_empty() {
            text.line("All of the log directories are already formatted.");
        }
        for path in &self.formatted {
            let version = self.metadata_version;
            let kind = if Path::new(path) == self.metadata_dir { "metadata" } else { "data" };
            text.line(format!(
                "Formatting {kind} directory {path} with metadata.version {version}."
            ));
        }
    }
}

#[derive(Default, Serialize)]
struct DirectoryInfo {
    path: String,
    state: &'static str,
    cluster_id: Option<String>,
    node_id: Option<i32>,
    directory_id: Option<String>,
    problem: Option<String>,
}

#[derive(Serialize)]
struct InfoOutput {
    directories: Vec<DirectoryInfo>,
}

impl Render for InfoOutput {
    fn text(&self, text: &mut Text) {
        for directory in &self.directories {
            // The text output shows a locked directory as "in use"; only the JSON output reports it as `unusable`.
            let locked = DirectoryError::Locked(directory.path.clone().into()).to_string();
            if directory.problem.as_ref() == Some(&locked) {
                text.line(format!("{}: in use", directory.path));
                text.line(format!(
                    "  {locked}; for a running node's cluster id, run `ottla cluster id`"
                ));
                continue;
            }
            text.line(format!("{}: {}", directory.path, directory.state));
            if let (Some(cluster_id), Some(node)) = (&directory.cluster_id, directory.node_id) {
                let id = directory.directory_id.as_deref().unwrap_or("none");
                text.line(format!("  cluster.id={cluster_id} node.id={node} directory.id={id}"));
            }
            if let Some(problem) = &directory.problem {
                text.line(format!("  {problem}"));
            }
        }
    }
}
