//! Cordons brokers (KIP-1066).

use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType};
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use ottla_planner::Cluster;
use ottla_types::NodeId;
use tokio::time::Instant;

use crate::reassignment::snapshot::{self, BROKER_TIMEOUT, SETTLE_INTERVAL};
use crate::{Exit, Failure};

/// Cordons or uncordons all log directories of a broker, and waits until it reports the change.
pub(super) async fn set_cordon(
    admin: &Admin,
    cluster: &Cluster,
    id: NodeId,
    is_cordoned: bool,
) -> Result<(), Failure> {
    let verb = if is_cordoned { "cordon" } else { "uncordon" };
    let conflict =
        |reason| Err(Failure::new(Exit::Conflict, format!("cannot {verb} broker {id}: {reason}")));

    // Only the broker itself can validate a new value of the config.
    if !cluster.is_up(id) {
        return conflict("the broker is down");
    }
    // Check first, because Kafka before 4.3 would store the unknown config without applying it.
    if !supports_cordoning(admin).await? {
        return conflict("cordoning needs metadata.version 4.3-IV0");
    }

    let op = if is_cordoned { AlterOp::Set } else { AlterOp::Delete };
    let change = ConfigAlteration {
        name: "cordoned.log.dirs".to_owned(),
        op,
        value: is_cordoned.then(|| "*".to_owned()),
    };
    let resource = ConfigResource::new(ResourceType::Broker, id.to_string());
    admin.alter_configs(&resource, &[change], false).await?;

    let started = Instant::now();
    while started.elapsed() < BROKER_TIMEOUT {
        let responses = snapshot::describe_log_dirs(admin, vec![id], false).await;
        if responses.values().flatten().any(|it| snapshot::is_cordoned(it) == is_cordoned) {
            return Ok(());
        }
        tokio::time::sleep(SETTLE_INTERVAL).await;
    }

    conflict(
        "the change has had no effect; check cordoned.log.dirs in the broker's properties file",
    )
}

async fn supports_cordoning(admin: &Admin) -> Result<bool, Failure> {
    let features = admin.describe_features().await?;
    let feature = features.iter().find(|feature| feature.name == METADATA_VERSION);
    let Some(level) = feature.and_then(|feature| feature.finalized) else { return Ok(false) };

    // The cluster may be newer than this program.
    let version = MetadataVersion::from_level(level.min(MetadataVersion::LATEST.level()));
    Ok(version.is_some_and(MetadataVersion::supports_cordoned_directories))
}
