//! Sets and ends broker modes, and implements `ottla broker maintenance`.

use std::collections::BTreeSet;

use clap::Args;
use ottla_cli_support::pluralize;
use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, Election, ResourceType};
use ottla_metadata::controller::{BrokerMode, format_broker_ids};
use ottla_planner::{Cluster, Partition};
use ottla_types::{ErrorCode, NodeId};
use tokio::time::Instant;

use super::{list, not_registered};
use crate::commands::reassignment::snapshot::{self, BROKER_TIMEOUT, SETTLE_INTERVAL};
use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;

/// Arguments of `ottla broker maintenance`.
#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    /// Broker IDs
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
    /// End maintenance mode, and give the brokers their leaderships back
    #[arg(long)]
    off: bool,
}

pub(super) async fn maintenance(
    admin: &Admin,
    args: &MaintenanceArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let ids = registered_ids(&snapshot::fetch_assignments(admin).await?, &args.ids)?;
    if !set_mode(admin, BrokerMode::Maintenance, &ids, !args.off).await? {
        return Err(Failure::new(Exit::Conflict, "this cluster does not support maintenance mode").with_hint(
            "The bootstrap broker or the controller runs Apache Kafka or an older Ottla release. A controlled shutdown \
             also moves a broker's leaderships.",
        ));
    }

    let is_named = |id: Option<NodeId>| id.is_some_and(|id| ids.contains(&id));
    let started = Instant::now();
    let cluster = loop {
        let cluster = snapshot::fetch_assignments(admin).await?;
        let may_lead = |id: &NodeId| {
            !ids.contains(id) && cluster.brokers.get(id).is_some_and(|it| !it.in_maintenance)
        };
        let is_pending = |partition: &Partition| match args.off {
            true => is_named(partition.replicas.first().copied().filter(|id| {
                partition.isr.contains(id) && partition.leader.is_some_and(|leader| leader != *id)
            })),
            false => is_named(partition.leader) && partition.isr.iter().any(may_lead),
        };
        let pending = Vec::from_iter(
            cluster
                .partitions
                .iter()
                .filter(|(_, partition)| is_pending(partition))
                .map(|(name, _)| snapshot::to_client(name)),
        );

        if pending.is_empty() {
            break cluster;
        }
        if admin.client().options().api_timeout < started.elapsed() {
            let message =
                format!("timed out waiting for {} to move", pluralize(pending.len(), "leadership"));
            return Err(Failure::new(Exit::Connection, message)
                .with_hint("The mode is stored. Run the same command again to keep waiting."));
        }

        if args.off {
            admin.elect_leaders(Election::Preferred, Some(&pending)).await?;
        }
        tokio::time::sleep(2 * SETTLE_INTERVAL).await;
    };

    if !args.off {
        for id in &ids {
            let led =
                Vec::from_iter(cluster.partitions.iter().filter(|(_, it)| it.leader == Some(*id)));
            if let Some((first, _)) = led.first() {
                let count = pluralize(led.len(), "partition");
                terminal.warn(format!(
                "broker {id} still leads {count}, such as {first}, that no other broker can take over"
            ));
            }
        }
    }

    list(admin, Some(&ids), terminal).await
}

pub(super) fn registered_ids(cluster: &Cluster, ids: &[u32]) -> Result<BTreeSet<NodeId>, Failure> {
    let check = |id: NodeId| cluster.brokers.get(&id).map(|_| id).ok_or_else(|| not_registered(id));
    ids.iter().copied().map(NodeId).map(check).collect()
}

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
    match admin
        .alter_configs(&ConfigResource::new(ResourceType::Broker, ""), &[change], false)
        .await
    {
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
