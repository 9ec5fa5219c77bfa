//! `ottla cluster`: health, balancing, brokers, features, upgrades, API versions, log directories.

mod balance;
pub(crate) mod health;
mod roll;
mod upgrade;

use clap::Subcommand;
use ottla_admin::diagnosis::Vantage;
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use ottla_client::{Admin, FeatureUpgrade};
use ottla_protocol::ApiKey;
use ottla_types::NodeId;
use serde::Serialize;

pub(super) use self::upgrade::parse_release;
use super::report_failures;
use crate::args::{ConnectionArgs, parse_feature_level};
use crate::connect::create_admin;
use crate::output::{Render, TableRow, Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster ID and brokers
    Info,
    /// Report problems of brokers, disks, partitions and controllers by their cause, and how to fix them
    ///
    /// Exits with code 10 if there is a problem, even if clients are not affected yet. `ottla doctor` also checks this
    /// machine and a node's files.
    Health,
    /// Even out replicas, bytes and leaders across brokers and disks
    ///
    /// Shows the effect on each broker and asks for confirmation. The default throttle is
    /// ottla.balancer.bytes.per.second (100 MB/s). If the command is interrupted, run it again to resume.
    Balance(balance::BalanceArgs),
    /// Print the cluster ID
    Id,
    /// Show or change feature levels
    Features {
        /// Upgrade a feature to this level (repeatable)
        #[arg(long, value_name = "NAME=LEVEL")]
        upgrade: Vec<String>,
        /// Downgrade a feature to this level, provided that no metadata is lost (repeatable)
        #[arg(long, value_name = "NAME=LEVEL", conflicts_with = "upgrade")]
        downgrade: Vec<String>,
        /// Validate the change without applying it
        #[arg(long)]
        dry_run: bool,
    },
    /// Manage release upgrades and the features that they enable: status, finalize, downgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Perform a rolling restart, waiting for all replicas to be in sync before restarting each node
    ///
    /// Restarts brokers first and the active controller last, then elects the preferred leaders. Without --command,
    /// prints the restart order, and exits with code 10 if a broker is fenced or a replica or controller is lagging.
    Roll(roll::RollArgs),
    /// Show the API versions that the bootstrap broker supports
    ApiVersions,
    /// Show each log directory's replica count, size and free space; JSON and YAML output also list the replicas
    LogDirs {
        /// Only show this broker
        #[arg(long, value_name = "ID")]
        broker: Option<u32>,
    },
}

pub(crate) async fn run(
    command: ClusterCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        ClusterCommand::Info => show_info(&admin, terminal).await?,
        ClusterCommand::Health => return health::run(&admin, Vantage::Client, terminal).await,
        ClusterCommand::Balance(args) => return balance::run(&args, &admin, terminal).await,
        ClusterCommand::Id => {
            let id = admin.describe_cluster().await?.id;
            terminal.print(&ClusterId { cluster_id: id })?;
        }
        ClusterCommand::Features { upgrade, downgrade, dry_run } => {
            if upgrade.is_empty() && downgrade.is_empty() {
                show_features(&admin, terminal).await?;
            } else if upgrade.is_empty() {
                let upgrade_type = FeatureUpgrade::SafeDowngrade;
                set_features(&admin, &downgrade, upgrade_type, dry_run, terminal).await?;
            } else {
                set_features(&admin, &upgrade, FeatureUpgrade::Upgrade, dry_run, terminal).await?;
            }
        }
        ClusterCommand::Upgrade(command) => upgrade::run(command, &admin, terminal).await?,
        ClusterCommand::Roll(args) => return roll::run(&args, &admin, terminal).await,
        ClusterCommand::ApiVersions => show_api_versions(&admin, terminal).await?,
        ClusterCommand::LogDirs { broker } => return show_log_dirs(&admin, broker, terminal).await,
    }
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct ClusterId {
    cluster_id: String,
}

impl Render for ClusterId {
    fn text(&self, text: &mut Text) {
        text.line(&self.cluster_id);
    }
}

#[derive(Serialize)]
struct ClusterInfo {
    cluster_id: String,
    controller: Option<u32>,
    brokers: Vec<Broker>,
}

#[derive(Serialize)]
struct Broker {
    id: u32,
    address: String,
    rack: Option<String>,
    fenced: bool,
}

impl Render for ClusterInfo {
    fn text(&self, text: &mut Text) {
        text.field("cluster id", &self.cluster_id);
        text.field("controller", format_or_dash(self.controller));
        text.blank_line();
        let mut table = Table::new(&["broker", "address", "rack", "state"]);
        for broker in &self.brokers {
            let state = if broker.fenced { "fenced" } else { "live" };
            table.row([
                broker.id.to_string(),
                broker.address.clone(),
                format_or_dash(broker.rack.clone()),
                state.to_owned(),
            ]);
        }
        text.table(&table);
    }
}

async fn show_info(admin: &Admin, terminal: Terminal) -> Result<(), Failure> {
    let cluster = admin.describe_cluster().await?;
    let broker = |node: ottla_client::Node| Broker {
        id: node.id.0,
        address: node.address.to_string(),
        rack: node.rack,
        fenced: node.fenced,
    };
    terminal.print(&ClusterInfo {
        cluster_id: cluster.id,
        controller: cluster.controller.map(|id| id.0),
        brokers: cluster.brokers.into_iter().map(broker).collect(),
    })
}

#[derive(Serialize)]
struct FeatureRow {
    feature: String,
    level: Option<i16>,
    supported_min: Option<i16>,
    supported_max: Option<i16>,
}

impl TableRow for FeatureRow {
    const HEADER: &'static [&'static str] = &["feature", "level", "supported"];

    fn cells(&self) -> Vec<String> {
        let range = self.supported_min.zip(self.supported_max);
        let range = range.map(|(low, high)| format!("{low}-{high}"));
        vec![self.feature.clone(), format_or_dash(self.level), format_or_dash(range)]
    }
}

async fn show_features(admin: &Admin, terminal: Terminal) -> Result<(), Failure> {
    let features = admin.describe_features().await?;
    let rows = features.into_iter().map(|feature| FeatureRow {
        feature: feature.name,
        level: feature.finalized,
        supported_min: feature.supported.map(|(low, _)| low),
        supported_max: feature.supported.map(|(_, high)| high),
    });
    terminal.print(&rows.collect::<Vec<_>>())
}

async fn set_features(
    admin: &Admin,
    requested: &[String],
    upgrade_type: FeatureUpgrade,
    dry_run: bool,
    terminal: Terminal,
) -> Result<(), Failure> {
    let levels =
        requested.iter().map(|text| parse_feature_level(text)).collect::<Result<Vec<_>, _>>()?;
    let levels: Vec<(&str, i16)> = levels.iter().map(|(name, to)| (name.as_str(), *to)).collect();
    // The current levels only affect the message, so a failure to read them does not prevent the update.
    let before = admin.describe_features().await.unwrap_or_default();
    admin.update_features(&levels, upgrade_type, dry_run).await?;
    let would = if dry_run { "would be " } else { "" };
    let verb = if upgrade_type == FeatureUpgrade::Upgrade { "raised" } else { "lowered" };
    for (name, level) in levels {
        let feature = before.iter().find(|feature| feature.name == name);
        if feature.is_some_and(|feature| feature.finalized.unwrap_or(0) == level) {
            terminal.info(format!("{name} is already at level {level}"));
        } else {
            terminal.info(format!("{name} {would}{verb} to {level}"));
        }
    }
    Ok(())
}

#[derive(Serialize)]
struct ApiVersionRow {
    key: i16,
    name: String,
    min_version: i16,
    max_version: i16,
}

impl TableRow for ApiVersionRow {
    const HEADER: &'static [&'static str] = &["key", "api", "versions"];

    fn cells(&self) -> Vec<String> {
        let versions = format!("{}-{}", self.min_version, self.max_version);
        vec![self.key.to_string(), self.name.clone(), versions]
    }
}

async fn show_api_versions(admin: &Admin, terminal: Terminal) -> Result<(), Failure> {
    let connection = admin.client().connect_to_any_broker().await?;
    let name = |key: i16| match ApiKey::from_key(key) {
        Some(api) => api.name().to_owned(),
        None => format!("key {key}"),
    };
    let mut apis: Vec<ApiVersionRow> = connection
        .api_versions()
        .api_keys
        .iter()
        .map(|api| ApiVersionRow {
            key: api.api_key,
            name: name(api.api_key),
            min_version: api.min_version,
            max_version: api.max_version,
        })
        .collect();
    apis.sort_by_key(|api| api.key);
    terminal.print(&apis)
}

#[derive(Serialize)]
struct LogDirRow {
    broker: u32,
    path: String,
    error: Option<String>,
    total_bytes: Option<u64>,
    usable_bytes: Option<u64>,
    cordoned: bool,
    replicas: Vec<Replica>,
}

#[derive(Serialize)]
struct Replica {
    topic: String,
    partition: u32,
    size_bytes: u64,
    offset_lag: u64,
    future: bool,
}

impl TableRow for LogDirRow {
    const HEADER: &'static [&'static str] =
        &["broker", "directory", "replicas", "used", "free", "state"];

    fn cells(&self) -> Vec<String> {
        let used: u64 = self.replicas.iter().map(|replica| replica.size_bytes).sum();
        let is_full = self.usable_bytes == Some(0);
        let state = match (is_full, self.cordoned) {
            (false, false) => "ok",
            (false, true) => "cordoned",
            (true, false) => "full",
            (true, true) => "full, cordoned",
        };

        vec![
            self.broker.to_string(),
            self.path.clone(),
            self.replicas.len().to_string(),
            format_bytes(used),
            format_or_dash(self.usable_bytes.map(format_bytes)),
            self.error.clone().unwrap_or_else(|| state.to_owned()),
        ]
    }
}

async fn show_log_dirs(
    admin: &Admin,
    broker: Option<u32>,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let brokers: Vec<NodeId> = match broker {
        Some(id) => vec![NodeId(id)],
        None => admin.describe_cluster().await?.brokers.into_iter().map(|node| node.id).collect(),
    };

    let mut rows = Vec::new();
    let mut failures = Vec::new();
    for id in &brokers {
        let dirs = match admin.describe_log_dirs(*id).await {
            Ok(dirs) => dirs,
            Err(error) => {
                failures.push(error.into());
                continue;
            }
        };

        for dir in dirs {
            let replica = |replica: ottla_client::LogDirReplica| Replica {
                topic: replica.topic,
                partition: replica.partition.0,
                size_bytes: replica.size_bytes,
                offset_lag: replica.offset_lag,
                future: replica.is_future,
            };
            rows.push(LogDirRow {
                broker: id.0,
                path: dir.path,
                error: dir.error.map(|error| error.to_string()),
                total_bytes: dir.total_bytes,
                usable_bytes: dir.usable_bytes,
                cordoned: dir.is_cordoned,
                replicas: dir.replicas.into_iter().map(replica).collect(),
            });
        }
    }

    if failures.len() < brokers.len() {
        terminal.print(&rows)?;
    }
    Ok(report_failures(terminal, brokers.len(), failures))
}
