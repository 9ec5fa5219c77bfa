//! Describes and drains brokers, and puts them into maintenance mode.

mod cordon;
mod describe;
mod drain;
mod maintenance;
mod modes;

use std::collections::BTreeSet;

use ottla_planner::Cluster;
use ottla_types::NodeId;

pub use self::describe::{
    BrokerReport, BrokerRow, LogDirRow, Registration, describe_broker, fetch_registration,
    list_brokers,
};
pub use self::drain::{drain, undrain};
pub use self::maintenance::{end_maintenance, start_maintenance};
use crate::{Exit, Failure};

/// Fails with the first of `ids` that is not registered.
fn require_registered(cluster: &Cluster, ids: &[NodeId]) -> Result<BTreeSet<NodeId>, Failure> {
    match ids.iter().find(|id| !cluster.brokers.contains_key(id)) {
        Some(id) => Err(not_registered(*id)),
        None => Ok(ids.iter().copied().collect()),
    }
}

fn not_registered(id: NodeId) -> Failure {
    Failure::new(Exit::NotFound, format!("broker {id} is not registered"))
        .with_hint("Run `ottla broker list` to see the registered brokers.")
}
