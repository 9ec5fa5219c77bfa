//! Finds and cordons brokers: a broker whose log directories are all cordoned gets no new replicas (KIP-1066).

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, Node, ResourceType};
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use ottla_protocol::DescribeLogDirsRequest;
use ottla_types::NodeId;
use tokio::time::Instant;

use super::placement::{Broker, BrokerState, Brokers, PlannedReassignment};
use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;

const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";
/// How long a broker may take to describe its log directories, or to apply a cordon.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a broker is polled until it has applied a cordon.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The cordoned log directories of a broker.
struct CordonedDirs {
    paths: Vec<String>,
    /// Whether they include all its online directories.
    is_complete: bool,
}

/// The racks and states of `nodes`. The `leaving` brokers are not contacted, because they get no replicas anyway.
pub(crate) async fn fetch_brokers(
    admin: &Admin,
    nodes: &[Node],
    leaving: &BTreeSet<NodeId>,
    terminal: Terminal,
) -> Result<Brokers, Failure> {
    let is_supported = supports_cordoning(admin).await?;
    let mut brokers = Brokers::new();
    for node in nodes {
        let id = node.id;
        let mut state = if node.fenced { BrokerState::Down } else { BrokerState::Available };
        if is_supported && !node.fenced && !leaving.contains(&id) {
            match fetch_cordoned_dirs(admin, id).await {
                Ok(dirs) if dirs.is_complete => state = BrokerState::Cordoned,
                Ok(_) => {}
                // If it is cordoned after all, the controller rejects the reassignments to it.
                Err(failure) => {
                    terminal.warn(format!("assuming that broker {id} is not cordoned: {failure}"));
                }
            }
        }
        brokers.insert(id, Broker { rack: node.rack.clone(), state });
    }
    Ok(brokers)
}

/// The ids of the cordoned brokers.
pub(crate) fn cordoned_brokers(brokers: &Brokers) -> Vec<NodeId> {
    let cordoned = brokers.iter().filter(|(_, broker)| broker.state == BrokerState::Cordoned);
    cordoned.map(|(id, _)| *id).collect()
}

/// Warns about each cordoned broker from which `plan` takes replicas that the user did not ask to move.
pub(crate) fn warn_about_displaced_replicas(
    brokers: &Brokers,
    plan: &[PlannedReassignment],
    terminal: Terminal,
) {
    for id in cordoned_brokers(brokers) {
        if plan.iter().any(|entry| !entry.is_running && entry.from.contains(&id)) {
            terminal.warn(format!(
                "the reassigned partitions also leave broker {id}, because the controller rejects a target that \
                 includes a cordoned broker"
            ));
        }
    }
}

/// Cordons a broker that is being drained. A failure is only a warning, because a drain must also work for a broker
/// that is permanently lost, and in a cluster that does not support cordoning.
pub(crate) async fn cordon_broker(admin: &Admin, node: &Node, dry_run: bool, terminal: Terminal) {
    match try_cordon(admin, node, dry_run).await {
        Ok(message) => terminal.info(message),
        Err(failure) => terminal.warn(format!(
            "cannot cordon broker {}: {failure}; new topics and later drains may place replicas on it",
            node.id
        )),
    }
}

/// Returns the message for the user.
async fn try_cordon(admin: &Admin, node: &Node, dry_run: bool) -> Result<String, Failure> {
    let id = node.id;
    // Only the broker itself can validate a new value of the config.
    if node.fenced {
        return Err(Failure::new(Exit::Conflict, "the broker is down"));
    }
    // Check first, because Kafka before 4.3 would store the unknown config without applying it.
    if !supports_cordoning(admin).await? {
        return Err(Failure::new(Exit::Conflict, "cordoning needs metadata.version 4.3-IV0"));
    }
    let before = fetch_cordoned_dirs(admin, id).await?;
    let command = format!("ottla config alter broker {id}");
    let uncordon = format!("{command} --delete {CORDONED_LOG_DIRS}");
    if before.is_complete {
        return Ok(format!("Broker {id} is already cordoned. To undo: `{uncordon}`."));
    }
    if dry_run {
        return Ok(format!("Broker {id} would be cordoned."));
    }
    let resource = ConfigResource::new(ResourceType::Broker, id.to_string());
    let name = CORDONED_LOG_DIRS.to_owned();
    let change = ConfigAlteration { name, op: AlterOp::Set, value: Some("*".to_owned()) };
    admin.alter_configs(&resource, &[change], false).await?;
    // Wait until the broker has applied the config, so that the next command sees it. The config is committed, so the
    // broker is cordoned even if this wait fails.
    let started = Instant::now();
    while started.elapsed() < BROKER_TIMEOUT
        && fetch_cordoned_dirs(admin, id).await.is_ok_and(|dirs| !dirs.is_complete)
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let undo = if before.paths.is_empty() {
        uncordon
    } else {
        format!("{command} --set '{CORDONED_LOG_DIRS}={}'", before.paths.join(","))
    };
    Ok(format!("Cordoned broker {id}: it gets no new replicas. To undo: `{undo}`."))
}

async fn supports_cordoning(admin: &Admin) -> Result<bool, Failure> {
    let features = admin.describe_features().await?;
    let feature = features.iter().find(|feature| feature.name == METADATA_VERSION);
    let Some(level) = feature.and_then(|feature| feature.finalized) else { return Ok(false) };
    // The cluster may be newer than this program.
    let version = MetadataVersion::from_level(level.min(MetadataVersion::LATEST.level()));
    Ok(version.is_some_and(MetadataVersion::supports_cordoned_directories))
}

/// Does not retry, so that a broker that has just failed does not hold up the command.
async fn fetch_cordoned_dirs(admin: &Admin, id: NodeId) -> Result<CordonedDirs, Failure> {
    let request = DescribeLogDirsRequest { topics: Some(Vec::new()) };
    let connection = admin.client().connect_to_broker(id).await?;
    let response = connection.send_capped(&request, i16::MAX, BROKER_TIMEOUT).await?;
    if response.error_code != 0 {
        let message = format!("DescribeLogDirs failed with error code {}", response.error_code);
        return Err(Failure::new(Exit::Failed, message));
    }
    let cordoned = response.results.iter().filter(|dir| dir.is_cordoned);
    let paths: Vec<String> = cordoned.map(|dir| dir.log_dir.as_str().to_owned()).collect();
    let has_usable_dir = response.results.iter().any(|dir| dir.error_code == 0 && !dir.is_cordoned);
    Ok(CordonedDirs { is_complete: !paths.is_empty() && !has_usable_dir, paths })
}
