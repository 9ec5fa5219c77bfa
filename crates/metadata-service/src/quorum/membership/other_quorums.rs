//! Detects controllers that have this cluster's id but belong to another quorum.
//!
//! If the other quorum replaced this one in a forced recovery, this node stops. In any other case it is unknown which
//! quorum has the data that matters, so the leader only reports the conflict.

use std::time::Duration;

use ottla_client::HostPort;
use ottla_quorum::is_recovery_between;

use super::MembershipArgs;
use crate::quorum::disk::mark_superseded;
use crate::quorum::{ControllerReport, MetadataDiskError, QuorumStatus, probe_controllers};

/// The interval between probes starts short, because the nodes of a new cluster start at about the same time.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A lasting conflict is logged again after this many probes.
const PROBES_PER_LOG_LINE: u64 = 12;

pub(super) async fn watch_for_other_quorums(args: &MembershipArgs) {
    let MembershipArgs { node, quorum, .. } = args;
    let mut interval = INTERVAL_MIN;
    let mut suspects = Vec::new();
    for round in 0_u64.. {
        let addresses = addresses_to_probe(args).await;
        let outgoing = node.outgoing.load_full();
        let (mut reports, _) =
            probe_controllers(addresses, node.cluster_id(), &outgoing.controllers).await;

        let status = quorum.status();
        let recovered =
            reports.iter().find(|report| is_recovery_between(status.epoch, report.epoch));
        // A controller that knows no voters has no metadata, and may join any quorum.
        if let Some(recovered) = recovered
            && !status.voters.is_empty()
        {
            return stop_superseded_node(args, recovered).await;
        }

        reports.retain(|report| status.active && is_other_quorum(args, &status, report));
        // A single report may be outdated by an election or a voter change.
        let confirmed = reports.iter().filter(|report| suspects.contains(*report));
        let confirmed: Vec<_> = confirmed.map(|report| report.address.to_string()).collect();
        let is_new = node.quorum_conflict.set(&confirmed);
        if let Some(conflict) = node.quorum_conflict.describe()
            && (is_new || round % PROBES_PER_LOG_LINE == 0)
        {
            tracing::error!(
                "{conflict}; see \"Several quorums with one cluster id\" in docs/operate/quorum.md"
            );
        }

        let has_unconfirmed = confirmed.len() < reports.len();
        tokio::time::sleep(if has_unconfirmed { INTERVAL_MIN } else { interval }).await;
        interval = (interval * 2).min(INTERVAL_MAX);
        suspects = reports;
    }
}

/// A follower leaves probing to its leader, and the leader skips its followers, so a healthy quorum sends no probes.
async fn addresses_to_probe(args: &MembershipArgs) -> Vec<HostPort> {
    let MembershipArgs { node, controllers, quorum, .. } = args;
    let mut addresses = args.other_addresses();
    if addresses.is_empty() || quorum.leader().is_some_and(|leader| leader != node.id()) {
        return Vec::new();
    }
    let recently = Some(node.clock.wall().minus(INTERVAL_MAX));
    let voters = quorum.describe().await.map(|view| view.voters).unwrap_or_default();
    for follower in voters.iter().filter(|voter| recently < voter.last_fetch) {
        let known = controllers.remote_address(node, follower.key.node);
        addresses.retain(|address| Some(address) != known.as_ref());
    }
    addresses
}

/// Whether a report contradicts the status of this node, the leader. A lagging voter's report does not.
fn is_other_quorum(
    args: &MembershipArgs,
    status: &QuorumStatus,
    report: &ControllerReport,
) -> bool {
    let Some(leader) = report.leader else { return false };
    let is_elsewhere = report.leader_address.as_ref().is_some_and(|at| !args.is_advertised(at));
    // In a static quorum, the reported address may come from the other node's config.
    let has_endpoints = status.voters.iter().all(|voter| !voter.endpoints.is_empty());
    status.voters.get(leader).is_none()
        || is_recovery_between(report.epoch, status.epoch)
        || status.epoch <= report.epoch
            && (leader != args.node.id() || has_endpoints && is_elsewhere)
}

async fn stop_superseded_node(args: &MembershipArgs, recovered: &ControllerReport) {
    tracing::error!(address = %recovered.address, epoch = %recovered.epoch, "found a controller of a recovered quorum");
    // The marker keeps this node from starting again while the recovered quorum is unreachable.
    let root = args.quorum.disk_space().dir().to_owned();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || mark_superseded(&root)).await {
        let error: &(dyn std::error::Error + 'static) = &error;
        tracing::error!(error, "failed to mark the metadata log as superseded");
    }
    args.node.report_fatal(MetadataDiskError::Superseded.to_string());
}
