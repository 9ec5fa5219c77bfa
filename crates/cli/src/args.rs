//! The connection options, and the arguments of `server`, `dev` and `storage`.
//!
//! The arguments of the other commands are in the modules under `commands`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use ottla_client::Admin;

use crate::client_config::ClientConfigs;
use crate::units::parse_seconds;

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
