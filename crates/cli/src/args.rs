//! The command line: global options, and the arguments of `server`, `dev` and `storage`.
//!
//! The arguments of the other commands are in the modules under `commands`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use ottla_client::Admin;

use crate::client_config::ClientConfigs;
use crate::commands::{
    acl::AclCommand, broker::BrokerCommand, client::ClientCommand, cluster::ClusterCommand,
    config::ConfigCommand, console::ConsoleArgs, consume::ConsumeArgs, doctor::DoctorArgs,
    generate::GenerateCommand, group::GroupCommand, jmx::JmxCommand, link_tools::LinkArgs,
    load::LoadCommand, log::LogCommand, metadata::MetadataCommand, metrics::MetricsCommand,
    migrate::MigrateCommand, partition::PartitionCommand, produce::ProduceArgs,
    profile::ProfileCommand, quorum::QuorumCommand, quota::QuotaCommand, security::SecurityCommand,
    tier::TierCommand, top::TopArgs, topic::TopicCommand, txn::TxnCommand, user::UserCommand,
};
use crate::exit::EXIT_CODES;
use crate::units::parse_seconds;

/// An Apache Kafka-compatible broker and its command-line tools.
///
/// Without a command, `ottla` runs `ottla server`.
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

    /// Shorthand for --output json
    #[arg(long, global = true, conflicts_with = "output")]
    pub(crate) json: bool,

    /// When to use colour
    #[arg(long, global = true, value_enum, default_value_t, value_name = "WHEN")]
    pub(crate) color: Color,

    /// Omit table headers
    #[arg(long, global = true)]
    pub(crate) no_header: bool,

    /// Print only results, warnings and errors; does not affect a node's log
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,

    /// Warnings about the global options that have no effect on the command.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
}

/// Options for connecting to the brokers.
#[derive(Clone, Debug, Default, Args)]
pub struct ConnectionArgs {
    /// Bootstrap brokers, as host:port[,host:port...]; the default port is 9092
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

    /// Client config file, with the keys of Kafka's Java client or of librdkafka
    #[arg(short = 'F', long, global = true, env = "OTTLA_CLIENT_CONFIG", value_name = "FILE")]
    pub command_config: Option<PathBuf>,

    /// Take the brokers and client configs from this profile; see `ottla profile`
    #[arg(long, global = true, env = "OTTLA_PROFILE", value_name = "NAME")]
    pub(crate) profile: Option<String>,

    /// Set a client config, overriding the file or profile (repeatable); `ottla profile keys` lists the keys
    #[arg(short = 'X', long = "command-property", global = true, value_name = "KEY=VALUE")]
    pub(crate) properties: Vec<String>,

    /// The configs from the file or profile and from `properties`, once they are loaded.
    #[arg(skip)]
    pub(crate) configs: ClientConfigs,

    #[arg(skip)]
    pub(crate) origins: Origins,

    /// Whether the user set `brokers` explicitly, by option, environment variable or named profile.
    #[arg(skip)]
    pub brokers_given: bool,

    /// Whether the command never changes the cluster.
    #[arg(skip)]
    pub(crate) is_read_only: bool,

    /// Whether to suppress messages about what the client is waiting for.
    #[arg(skip)]
    pub(crate) quiet: bool,

    /// Timeout for each Kafka protocol operation, in seconds or as in 2m; `ottla doctor` limits the timeout to 5 seconds
    #[arg(long, global = true, default_value_t = 30, value_name = "DURATION", value_parser = parse_seconds)]
    pub timeout: u64,

    /// Client ID, used in broker logs and for quotas
    #[arg(long, global = true, default_value = "ottla", value_name = "NAME", hide = true)]
    pub client_id: String,

    /// An existing client, which replaces all other options.
    #[arg(skip)]
    pub(crate) admin: Option<Admin>,
}

impl ConnectionArgs {
    pub(crate) fn with_admin(admin: Admin) -> Self {
        Self { admin: Some(admin), ..Self::default() }
    }
}

/// Where the values of the connection options come from.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origins {
    pub(crate) brokers: Origin,
    pub(crate) file: Origin,
    pub(crate) profile: Origin,
    pub(crate) timeout: Origin,
    pub(crate) client_id: Origin,
    pub(crate) http: Origin,
    pub(crate) http_token: Origin,
    pub(crate) http_password: Origin,
}

/// The source of an option's value, in order of precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    #[default]
    Default,
    Environment,
    CommandLine,
}

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text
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
    /// Use colour on a terminal; honours NO_COLOR, CLICOLOR_FORCE and TERM
    #[default]
    Auto,
    /// Always
    Always,
    /// Never
    Never,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node: broker, controller or both
    Server(ServerArgs),
    /// Run a throwaway node or cluster for development
    Dev(DevArgs),
    /// Serve the web console for any Kafka-compatible cluster
    ///
    /// If the client configs select SASL without credentials, users sign in with their own. If they include
    /// credentials, or --listen is not a loopback address, the command prints an access code for the browser.
    Console(ConsoleArgs),
    /// Format and inspect a node's storage directories, like kafka-storage
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Manage topics: list, describe, create, alter, delete, trim
    #[command(subcommand)]
    Topic(TopicCommand),
    /// List and reassign partitions, throttle reassignments, and elect leaders
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// Produce records from stdin or a file, one per line
    Produce(ProduceArgs),
    /// Consume and print records
    Consume(ConsumeArgs),
    /// Manage named sets of brokers and client configs: list, show, set, use, delete, keys
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Load-test any Kafka cluster and check for data loss: run, producer, consumer, e2e
    #[command(subcommand)]
    Load(LoadCommand),
    /// Manage groups: list, describe, history, delete, reset-offsets, delete-offsets, release, archive
    #[command(subcommand)]
    Group(GroupCommand),
    /// Manage transactions: list, describe, find open transactions, abort, fence
    #[command(subcommand)]
    Txn(TxnCommand),
    /// Inspect tiered storage, and restore from it: status, check, restore
    #[command(subcommand)]
    Tier(TierCommand),
    /// Manage topic, broker and group configs, and look up config keys
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Manage brokers: list, describe, drain, unregister
    #[command(subcommand)]
    Broker(BrokerCommand),
    /// Manage the cluster: health, brokers, features, upgrades, restarts, API versions, log directories
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Replace a running Kafka cluster node by node, and go back: plan, rehearse, run, status, back
    #[command(subcommand)]
    Migrate(MigrateCommand),
    /// Manage the KRaft metadata quorum
    #[command(subcommand)]
    Quorum(QuorumCommand),
    /// Inspect, verify and repair partition log files offline
    #[command(subcommand)]
    Log(LogCommand),
    /// Inspect the metadata log and its snapshots offline
    #[command(subcommand)]
    Metadata(MetadataCommand),
    /// List and inspect the clients connected to a node
    #[command(subcommand)]
    Client(ClientCommand),
    /// Manage client quotas and show their usage: list, alter, top
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Generate certificates, users and configs for a secure cluster: init, renew
    #[command(subcommand)]
    Security(SecurityCommand),
    /// Manage SCRAM users: list, add, password, delete
    #[command(subcommand)]
    User(UserCommand),
    /// Manage ACLs: list, grant, revoke, explain
    #[command(subcommand)]
    Acl(AclCommand),
    /// Show a node's busiest topics, partitions and clients
    Top(TopArgs),
    /// Show a node's metrics: list, get, watch
    #[command(subcommand)]
    Metrics(MetricsCommand),
    /// Show a node's metrics as Kafka MBeans: read, search, list
    #[command(subcommand)]
    Jmx(JmxCommand),
    /// Check whether clients can use the cluster from this machine, and suggest fixes
    ///
    /// Checks the bootstrap address, advertised listeners, partitions, the offsets topic, the metadata quorum, clocks,
    /// disks and, on the broker's machine, the open file limit. With --config, also checks a local node's
    /// configuration, directories, certificates and, if no broker responds, ports. If that node is a dedicated
    /// controller, the cluster and port checks require --brokers. Makes no changes. The clock check compares this
    /// machine with the quorum leader; it does not check whether NTP is running.
    Doctor(DoctorArgs),
    /// Generate Grafana dashboards, Prometheus alerting rules and man pages
    #[command(subcommand)]
    Generate(GenerateCommand),
    /// Create links named after Kafka's tools, such as kafka-topics.sh
    LinkTools(LinkArgs),
    /// Print the version
    Version,
    /// Print a shell completion script
    Completion {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

/// Arguments of `ottla server`.
#[derive(Clone, Debug, Default, Args)]
pub struct ServerArgs {
    /// Path to server.properties; without it, the default is a broker and controller on localhost, with data in ./data
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,

    /// Set a config, overriding the file and the environment (repeatable)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,

    /// Prometheus JMX exporter rules file that determines the metric names; same as the `ottla.metrics.rules` config
    #[arg(long, value_name = "FILE")]
    pub metrics_rules: Option<String>,

    /// Refuse to start if a config key in the file or in --override is unknown
    #[arg(long)]
    pub strict: bool,

    /// Log format
    #[arg(long, value_enum, default_value_t, value_name = "FORM", env = "OTTLA_LOG_FORMAT")]
    pub log_format: LogFormat,

    /// Parent process; the node is killed when the parent exits
    #[arg(long, value_name = "PID", hide = true)]
    pub parent: Option<u32>,
}

/// Format of a node's log output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// Arguments of `ottla dev`.
#[derive(Clone, Debug, Args)]
pub struct DevArgs {
    /// Number of brokers, at most 100; with several brokers or with --controllers, each node runs in its own process
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub nodes: u32,

    /// Number of dedicated controllers, at most 9; by default, each broker is also a controller
    #[arg(long, default_value_t = 0, value_name = "N", hide_default_value = true, value_parser = clap::value_parser!(u32).range(0..=9))]
    pub controllers: u32,

    /// Port of the first broker; the other brokers use the following ports. By default, free ports are chosen
    #[arg(long, default_value_t = 0, value_name = "PORT", hide_default_value = true)]
    pub port: u16,

    /// Data directory, kept on exit; defaults to a temporary directory that is deleted on exit
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,

    /// Format of the message that is printed when the brokers are ready
    #[arg(long, value_enum, default_value_t, value_name = "FORM")]
    pub format: DevFormat,

    /// Set a config (repeatable); with several nodes, per-node configs such as listeners are rejected
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,
}

impl DevArgs {
    /// Whether the nodes run in several processes.
    pub fn is_cluster(&self) -> bool {
        self.nodes > 1 || self.controllers > 0
    }
}

/// Format of the message that `ottla dev` prints when the node is ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum DevFormat {
    /// Human-readable summary
    #[default]
    Text,
    /// One line of JSON with the bootstrap address
    Json,
}

/// Commands of `ottla storage`.
#[derive(Clone, Debug, Subcommand)]
pub enum StorageCommand {
    /// Format a node's storage directories for a cluster
    Format(StorageFormatArgs),
    /// Show how a node's storage directories are formatted
    Info(StorageInfoArgs),
    /// Print a new random cluster or directory ID
    RandomUuid,
    /// Show the feature levels of a release
    VersionMapping {
        /// Release or metadata version, such as 4.3 or 4.3-IV0; defaults to 4.3
        #[arg(short, long, value_name = "VERSION")]
        release_version: Option<String>,
    },
    /// Show the dependencies of a feature level
    FeatureDependencies {
        /// Feature level whose dependencies to show (repeatable)
        #[arg(short, long = "feature", value_name = "NAME=LEVEL", required = true)]
        features: Vec<String>,
    },
}

/// Arguments of `ottla storage format`, the same as those of `kafka-storage format`.
#[derive(Clone, Debug, Args)]
pub struct StorageFormatArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flattened")]
    pub config: StorageInfoArgs,

    /// Cluster ID; generate one with `ottla storage random-uuid`
    #[arg(short = 't', long, value_name = "ID")]
    pub cluster_id: String,

    /// Skip directories that are already formatted
    #[arg(short = 'g', long)]
    pub ignore_formatted: bool,

    /// Release that determines the initial feature levels; defaults to 4.3
    #[arg(short, long, value_name = "VERSION")]
    pub release_version: Option<String>,

    /// Initial level of a feature (repeatable)
    #[arg(short, long = "feature", value_name = "NAME=LEVEL")]
    pub features: Vec<String>,

    /// SCRAM credential to add, as SCRAM-SHA-512=[name=ada,password=...], or @FILE to read one per line (repeatable)
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    pub add_scram: Vec<String>,

    /// Make this controller the only voter of a dynamic quorum
    #[arg(short, long, conflicts_with_all = ["initial_controllers", "no_initial_controllers"])]
    pub standalone: bool,

    /// Initial voters of a dynamic quorum, as id@host:port:directory-id,...
    #[arg(short = 'I', long, value_name = "VOTERS", conflicts_with = "no_initial_controllers")]
    pub initial_controllers: Option<String>,

    /// Format without initial voters, to join an existing dynamic quorum
    #[arg(short = 'N', long)]
    pub no_initial_controllers: bool,
}

/// The node configuration that a storage command operates on.
#[derive(Clone, Debug, Args)]
pub struct StorageInfoArgs {
    /// The node's server.properties
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    pub config: PathBuf,

    /// Set a config, overriding the file and the environment (repeatable)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,
}

impl StorageFormatArgs {
    /// The requested feature levels, by name.
    ///
    /// # Errors
    /// Fails if an argument is not of the form `name=level`.
    pub fn feature_levels(&self) -> Result<Vec<(String, i16)>, crate::Failure> {
        self.features.iter().map(|text| parse_feature_level(text)).collect()
    }
}

pub(crate) fn parse_feature_level(text: &str) -> Result<(String, i16), crate::Failure> {
    let parsed = text.split_once('=').and_then(|(name, level)| {
        Some((name.trim().to_owned(), level.trim().parse().ok().filter(|level| *level >= 0)?))
    });
    parsed.ok_or_else(|| {
        crate::Failure::usage(format!(
            "invalid feature {text:?}: expected NAME=LEVEL, for example metadata.version=30"
        ))
    })
}

/// Parses a `key=value` config argument.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => Err("expected key=value".to_owned()),
    }
}
