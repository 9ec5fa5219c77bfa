//! The command line: the global options and the list of commands.

use clap::{Parser, Subcommand};

use crate::args::{ConnectionArgs, DevArgs, ServerArgs, StorageCommand};
use crate::commands::{
    acl::AclCommand, broker::BrokerCommand, client::ClientCommand, cluster::ClusterCommand,
    config::ConfigCommand, console::ConsoleArgs, consume::ConsumeArgs, doctor::DoctorArgs,
    generate::GenerateCommand, group::GroupCommand, jmx::JmxCommand, link_tools::LinkArgs,
    load::LoadCommand, log::LogCommand, metadata::MetadataCommand, metrics::MetricsCommand,
    migrate::MigrateCommand, mirror::MirrorCommand, partition::PartitionCommand,
    produce::ProduceArgs, profile::ProfileCommand, quorum::QuorumCommand, quota::QuotaCommand,
    schema::SchemaArgs, security::SecurityCommand, tier::TierCommand, top::TopArgs,
    topic::TopicCommand, txn::TxnCommand, user::UserCommand,
};
use crate::output::OutputFormat;
use crate::terminal::Color;

/// The list of exit codes in the help text.
const EXIT_CODES: &str = "Exit codes: 0 success, 1 rejected or failed, 2 usage error, 3 partial failure, 4 connection failure or \
     timeout, 5 access denied, 6 not found, 7 already exists or conflict, 10 unhealthy, 130 interrupted.";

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
    /// Manage a schema registry: list, show, diff, register, check, delete, config, import, take-over
    ///
    /// Works with Ottla's registry and any other that has Confluent's API. Without --registry or the client config
    /// schema.registry.url, it uses the registry that the brokers serve.
    Schema(SchemaArgs),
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
    /// Copy any Kafka cluster with its offsets: check, create, status, promote, failover, verify, resync, reverse
    #[command(subcommand)]
    Mirror(MirrorCommand),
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
    /// disks, the schema registry and, on the broker's machine, the open file limit. With --config, also checks a
    /// local node's configuration, directories, certificates and, if no broker responds, ports. If that node is a dedicated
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
