//! Maintenance mode: a broker stays in sync, but leads no partition that another broker can take over.

use std::collections::BTreeSet;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, Election};
use ottla_metadata::controller::BrokerMode;
use ottla_planner::{Cluster, Partition};
use ottla_types::NodeId;
use tokio::time::Instant;

use super::modes::set_mode;
use super::require_registered;
use crate::reassignment::snapshot::{self, SETTLE_INTERVAL};
use crate::{Exit, Failure, Reporter};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transition {
    Start,
    End,
}

/// Puts the brokers into maintenance mode, and waits until their leaderships have moved. Warns about those that cannot.
pub async fn start_maintenance(
    admin: &Admin,
    ids: &[NodeId],
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    let ids = store_mode(admin, ids, Transition::Start).await?;
    let cluster = wait_for_leaders(admin, &ids, Transition::Start).await?;

    for id in &ids {
        let led =
            Vec::from_iter(cluster.partitions.iter().filter(|(_, it)| it.leader == Some(*id)));
        if let Some((first, _)) = led.first() {
            let count = pluralize(led.len(), "partition");
            reporter.warn(&format!(
                "broker {id} still leads {count}, such as {first}, that no other broker can take over"
            ));
        }
    }
    Ok(())
}

/// Ends maintenance mode, and elects the brokers where they are the preferred replica and in sync.
pub async fn end_maintenance(admin: &Admin, ids: &[NodeId]) -> Result<(), Failure> {
    let ids = store_mode(admin, ids, Transition::End).await?;
    wait_for_leaders(admin, &ids, Transition::End).await?;
    Ok(())
}

async fn store_mode(
    admin: &Admin,
    ids: &[NodeId],
    transition: Transition,
) -> Result<BTreeSet<NodeId>, Failure> {
    let ids = require_registered(&snapshot::fetch_assignments(admin).await?, ids)?;

    let is_on = transition == Transition::Start;
    let is_supported = set_mode(admin, BrokerMode::Maintenance, &ids, is_on).await?;
    if !is_supported {
        let failure =
            Failure::new(Exit::Conflict, "this cluster does not support maintenance mode");
        return Err(failure.with_hint(
            "The bootstrap broker or the controller runs Apache Kafka or an older Ottla release. A controlled shutdown \
             also moves a broker's leaderships.",
        ));
    }
    Ok(ids)
}

/// Returns the first state of the cluster in which no leadership is left to move.
async fn wait_for_leaders(
    admin: &Admin,
    ids: &BTreeSet<NodeId>,
    transition: Transition,
) -> Result<Cluster, Failure> {
    let started = Instant::now();
    loop {
        let cluster = snapshot::fetch_assignments(admin).await?;
        let pending = cluster.partitions.iter().filter(|(_, partition)| match transition {
            Transition::Start => can_hand_over(&cluster, partition, ids),
            Transition::End => can_take_back(partition, ids),
        });
        let pending = Vec::from_iter(pending.map(|(name, _)| snapshot::to_client(name)));
        if pending.is_empty() {
            return Ok(cluster);
        }

        if started.elapsed() > admin.client().options().api_timeout {
            let message =
                format!("timed out waiting for {} to move", pluralize(pending.len(), "leadership"));
            return Err(Failure::new(Exit::Connection, message)
                .with_hint("The mode is stored. Run the same command again to keep waiting."));
        }

        if transition == Transition::End {
            admin.elect_leaders(Election::Preferred, Some(&pending)).await?;
        }
        tokio::time::sleep(2 * SETTLE_INTERVAL).await;
    }
}

/// Whether one of `ids` leads the partition, and another in-sync replica may take over.
fn can_hand_over(cluster: &Cluster, partition: &Partition, ids: &BTreeSet<NodeId>) -> bool {
    let may_lead = |id: &NodeId| {
        !ids.contains(id) && cluster.brokers.get(id).is_some_and(|broker| !broker.in_maintenance)
    };
    partition.leader.is_some_and(|leader| ids.contains(&leader))
        && partition.isr.iter().any(may_lead)
}

/// Whether one of `ids` is the preferred replica and in sync, while another broker leads.
fn can_take_back(partition: &Partition, ids: &BTreeSet<NodeId>) -> bool {
    let Some(preferred) = partition.replicas.first() else { return false };
    ids.contains(preferred)
        && partition.isr.contains(preferred)
        && partition.leader.is_some_and(|leader| leader != *preferred)
}
