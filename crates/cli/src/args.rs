//! The command line: options of all commands, and the arguments of `server`, `dev` and `storage`.
//!
//! The arguments of the other commands are in the modules of `commands`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::commands::{
    acl::AclCommand, broker::BrokerCommand, client::ClientCommand, cluster::ClusterCommand,
    config::ConfigCommand, consume::ConsumeArgs, doctor::DoctorArgs, generate::GenerateCommand,
    group::GroupCommand, jmx::JmxCommand, link_tools::LinkArgs, load::LoadCommand, log::LogCommand,
    metadata::MetadataCommand, metrics::MetricsCommand, partition::PartitionCommand,
    produce::ProduceArgs, quorum::QuorumCommand, quota::QuotaCommand, security::SecurityCommand,
    top::TopArgs, topic::TopicCommand, txn::TxnCommand, user::UserCommand,
};
use crate::exit::EXIT_CODES;

/// An Apache-Kafka-compatible broker, and the tools for it.
///
/// Without a command it runs the server: `ottla` is `ottla server`.
#[derive(Debug, Parser)]
#[command(name = "ottla", version, after_help = EXIT_CODES, propagate_version = true)]
pub struct Cli {
    /// The command to run; `server` by default.
    #[command(subcommand)]
    pub(crate) command: Option<Command>,

    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,

    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t, value_name = "FORM")]
    pub(crate) output: OutputFormat,

    /// The same as --output json
    #[arg(long, global = true, conflicts_with = "output")]
    pub(crate) json: bool,

    /// When to use colour
    #[arg(long, global = true, value_enum, default_value_t, value_name = "WHEN")]
    pub(crate) color: Color,

    /// Leaves out the header of tables
    #[arg(long, global = true)]
    pub(crate) no_header: bool,

    /// Prints only results, warnings and errors
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
}

/// How brokers are reached.
#[derive(Clone, Debug, Args)]
pub struct ConnectionArgs {
    /// Bootstrap brokers, as host:port[,host:port...]
    #[arg(
        short,
        long,
        global = true,
        env = "OTTLA_BROKERS",
        default_value = "localhost:9092",
        value_name = "HOST:PORT",
        visible_alias = "bootstrap-server"
    )]
    pub brokers: String,

    /// File with settings of a client, as Kafka's tools take it: security.protocol, sasl.*, ssl.*
    #[arg(long, global = true, env = "OTTLA_CLIENT_CONFIG", value_name = "FILE")]
    pub command_config: Option<PathBuf>,

    /// Whether the user gave `brokers`, by option or environment variable.
    #[arg(skip)]
    pub(crate) brokers_given: bool,

    /// Whether to leave out the messages about what the client waits for.
    #[arg(skip)]
    pub(crate) quiet: bool,

    /// Time limit of an operation, in seconds
    #[arg(long, global = true, default_value_t = 30, value_name = "SECONDS")]
    pub timeout: u64,

    /// Name of this client in the broker's logs and quotas
    #[arg(long, global = true, default_value = "ottla", value_name = "NAME", hide = true)]
    pub client_id: String,
}

/// Form of results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// For people
    #[default]
    Text,
    /// JSON
    Json,
    /// YAML
    Yaml,
}

/// When to use colour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// Colour on a terminal; honours NO_COLOR, CLICOLOR_FORCE and TERM
    #[default]
    Auto,
    /// Always
    Always,
    /// Never
    Never,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Runs a node: broker, controller or both
    Server(ServerArgs),
    /// Runs a throw-away node, or a cluster of them, for development
    Dev(DevArgs),
    /// Formats and inspects a node's directories, as kafka-storage does
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Topics: list, describe, create, alter, delete, trim
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Partitions: list, move to other brokers, elect leaders
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// Sends records from stdin or a file, one a line
    Produce(ProduceArgs),
    /// Prints records
    Consume(ConsumeArgs),
    /// Loads any Kafka cluster and checks what it kept: run, producer, consumer, e2e
    #[command(subcommand)]
    Load(LoadCommand),
    /// Consumer groups: list, describe, history, reset-offsets, delete
    #[command(subcommand)]
    Group(GroupCommand),
    /// Transactions: list, describe, find open ones, abort, fence
    #[command(subcommand)]
    Txn(TxnCommand),
    /// Configs of topics, brokers and groups, and the list of keys
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Brokers: list, describe, drain, unregister
    #[command(subcommand)]
    Broker(BrokerCommand),
    /// The cluster: health, brokers, features, upgrades, restarts, API versions, log directories
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// The metadata quorum
    #[command(subcommand)]
    Quorum(QuorumCommand),
    /// Reads, checks and repairs the files of partitions, without a broker
    #[command(subcommand)]
    Log(LogCommand),
    /// Reads the metadata log and its snapshots, without a broker
    #[command(subcommand)]
    Metadata(MetadataCommand),
    /// Clients that are connected to a node: list, show
    #[command(subcommand)]
    Client(ClientCommand),
    /// Client quotas and their use: list, alter, top
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Certificates, users and settings for a protected cluster: init, renew
    #[command(subcommand)]
    Security(SecurityCommand),
    /// Users who log in with a password: list, add, password, delete
    #[command(subcommand)]
    User(UserCommand),
    /// ACLs, which say who may do what: list, grant, revoke, explain
    #[command(subcommand)]
    Acl(AclCommand),
    /// The busiest topics, partitions and clients of a node
    Top(TopArgs),
    /// Metrics of a node: list, get, watch
    #[command(subcommand)]
    Metrics(MetricsCommand),
    /// Metrics of a node as Kafka's MBeans: read, search, list
    #[command(subcommand)]
    Jmx(JmxCommand),
    /// Checks whether clients can use the cluster from here, and says what to do if not
    ///
    /// It checks the bootstrap address, the addresses that brokers advertise, partitions, internal
    /// topics, the metadata quorum, clocks, disks and, on the broker's machine, the limit on open
    /// files; with --config also a node of this machine: configuration, directories, certificates,
    /// ports. It changes nothing. It compares this machine's clock with that of the quorum's leader, and does
    /// not check whether NTP runs.
    Doctor(DoctorArgs),
    /// Dashboards for Grafana, alerting rules for Prometheus, manual pages
    #[command(subcommand)]
    Generate(GenerateCommand),
    /// Makes links with the names of Kafka's tools, such as kafka-topics.sh
    LinkTools(LinkArgs),
    /// Prints the version
    Version,
    /// Prints a completion script for a shell
    Completion {
        /// The shell
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

/// Arguments of `ottla server`.
#[derive(Clone, Debug, Default, Args)]
pub struct ServerArgs {
    /// Kafka's server.properties; without it, a broker and controller on loopback with its data in ./data
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,

    /// Sets a key, overriding the file and the environment; may be given several times
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,

    /// Rules of the Prometheus JMX exporter that name the metrics, as `ottla.metrics.rules` does
    #[arg(long, value_name = "FILE")]
    pub metrics_rules: Option<String>,

    /// Refuses to start on an unknown key
    #[arg(long)]
    pub strict: bool,

    /// Format of the log
    #[arg(long, value_enum, default_value_t, value_name = "FORM", env = "OTTLA_LOG_FORMAT")]
    pub log_format: LogFormat,

    /// Process that started this one; the node is killed when it ends
    #[arg(long, value_name = "PID", hide = true)]
    pub parent: Option<u32>,
}

/// Form of a node's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Lines for people
    #[default]
    Text,
    /// One JSON object a line
    Json,
}

/// Arguments of `ottla dev`.
#[derive(Clone, Debug, Args)]
pub struct DevArgs {
    /// Number of brokers; each runs in its own process if there are several
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub nodes: u32,

    /// Number of separate controllers; with 0, each broker is a controller as well
    #[arg(long, default_value_t = 0, value_name = "N", hide_default_value = true, value_parser = clap::value_parser!(u32).range(0..=9))]
    pub controllers: u32,

    /// Port of the first broker, the next ones use the ports after it; any free port by default
    #[arg(long, default_value_t = 0, value_name = "PORT", hide_default_value = true)]
    pub port: u16,

    /// Data directory, kept at the end; by default a temporary one that is removed
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,

    /// Format of the message that the node is ready
    #[arg(long, value_enum, default_value_t, value_name = "FORM")]
    pub format: DevFormat,

    /// Sets a key of the configuration; may be given several times
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,
}

impl DevArgs {
    /// Whether the nodes run in several processes.
    pub fn is_cluster(&self) -> bool {
        1 < self.nodes || 0 < self.controllers
    }
}

/// Format of the message of `ottla dev` that the node is ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum DevFormat {
    /// A few lines for people
    #[default]
    Text,
    /// One line of JSON with the bootstrap address
    Json,
}

/// Commands of `ottla storage`.
#[derive(Clone, Debug, Subcommand)]
pub enum StorageCommand {
    /// Formats a node's directories for a cluster
    Format(StorageFormatArgs),
    /// Shows how a node's directories are formatted
    Info(StorageInfoArgs),
    /// Prints a new random id for a cluster or directory
    RandomUuid,
    /// Shows the features that belong to a release
    VersionMapping {
        /// Release or metadata version, such as 4.3 or 4.3-IV0; the newest by default
        #[arg(short, long, value_name = "VERSION")]
        release_version: Option<String>,
    },
    /// Shows which levels of other features a feature's level requires
    FeatureDependencies {
        /// The feature and its level; may be given several times
        #[arg(short, long = "feature", value_name = "NAME=LEVEL", required = true)]
        features: Vec<String>,
    },
}

/// Arguments of `ottla storage format`; those of Kafka's tool.
#[derive(Clone, Debug, Args)]
pub struct StorageFormatArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flattened")]
    pub config: StorageInfoArgs,

    /// Id of the cluster; `ottla storage random-uuid` prints a new one
    #[arg(short = 't', long, value_name = "ID")]
    pub cluster_id: String,

    /// Skips directories that are formatted already
    #[arg(short = 'g', long)]
    pub ignore_formatted: bool,

    /// Release whose feature levels the cluster starts with
    #[arg(short, long, value_name = "VERSION")]
    pub release_version: Option<String>,

    /// Initial level of a feature; may be given several times
    #[arg(short, long = "feature", value_name = "NAME=LEVEL")]
    pub features: Vec<String>,

    /// User who can log in from the first start, as SCRAM-SHA-512=[name=ada,password=...], or @FILE with one a line; may be
    /// given several times
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    pub add_scram: Vec<String>,

    /// Makes this controller the only voter of a dynamic quorum
    #[arg(short, long, conflicts_with_all = ["initial_controllers", "no_initial_controllers"])]
    pub standalone: bool,

    /// Initial voters of a dynamic quorum, as id@host:port:directory-id,...
    #[arg(short = 'I', long, value_name = "VOTERS", conflicts_with = "no_initial_controllers")]
    pub initial_controllers: Option<String>,

    /// Formats without initial voters; the controllers that are formatted elsewhere define them
    #[arg(short = 'N', long)]
    pub no_initial_controllers: bool,
}

/// Which configuration a storage command is about.
#[derive(Clone, Debug, Args)]
pub struct StorageInfoArgs {
    /// The node's server.properties
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    pub config: PathBuf,

    /// Sets a key, overriding the file; may be given several times
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,
}

impl StorageFormatArgs {
    /// The requested feature levels, by name.
    ///
    /// # Errors
    /// When one of them is not `name=level`.
    pub fn feature_levels(&self) -> Result<Vec<(String, i16)>, crate::Failure> {
        self.features.iter().map(|text| feature_level(text)).collect()
    }
}

pub(crate) fn feature_level(text: &str) -> Result<(String, i16), crate::Failure> {
    let parsed = text.split_once('=').and_then(|(name, level)| {
        Some((name.trim().to_owned(), level.trim().parse().ok().filter(|level| *level >= 0)?))
    });
    parsed.ok_or_else(|| {
        crate::Failure::usage(format!(
            "{text:?} is not NAME=LEVEL, for example metadata.version=30"
        ))
    })
}

/// `key=value`, as configs are given.
pub(crate) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => Err("expected key=value".to_owned()),
    }
}
