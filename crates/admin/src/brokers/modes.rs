//! Sets and ends broker modes, which are lists of broker IDs in the cluster-wide defaults.

use std::collections::BTreeSet;

use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType};
use ottla_metadata::controller::{BrokerMode, format_broker_ids};
use ottla_types::{ErrorCode, NodeId};
use tokio::time::Instant;

use crate::Failure;
use crate::reassignment::snapshot::{self, BROKER_TIMEOUT, SETTLE_INTERVAL};

/// Returns false, having changed nothing, if the cluster does not support the mode.
pub(super) async fn set_mode(
    admin: &Admin,
    mode: BrokerMode,
    ids: &BTreeSet<NodeId>,
    is_on: bool,
) -> Result<bool, Failure> {
    let op = if is_on { AlterOp::Append } else { AlterOp::Subtract };
    let change = ConfigAlteration {
        name: mode.config_key().to_owned(),
        op,
        value: Some(format_broker_ids(ids.iter().copied())),
    };

    let resource = ConfigResource::new(ResourceType::Broker, "");
    match admin.alter_configs(&resource, &[change], false).await {
        // Kafka would store an unknown key that is set, but rejects list operations on it.
        Err(error) if error.code() == Some(ErrorCode::InvalidConfig) => return Ok(false),
        result => result?,
    }

    // Wait until the change is visible, for the next command. It is committed even if this times out.
    let started = Instant::now();
    while started.elapsed() < BROKER_TIMEOUT {
        let defaults = snapshot::fetch_defaults(admin).await?;
        if ids.iter().all(|id| snapshot::has_mode(&defaults, mode, *id) == is_on) {
            break;
        }
        tokio::time::sleep(SETTLE_INTERVAL).await;
    }
    Ok(true)
}
