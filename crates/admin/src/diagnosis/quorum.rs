//! Checks the metadata quorum: its leader, its voters, and the brokers that follow it.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::{QuorumDescription, QuorumReplica};
use ottla_types::{NodeId, Uuid};

use super::finding::format_subject;
use super::{Causes, Finding, Gap, Observations, Problem, QuorumState, Severity, check, mixed};
use crate::quorum::QUORUM_CONFLICT_ADVICE;

/// A metadata log follower counts as lagging if it has not caught up for this long.
const MAX_LAG: Duration = Duration::from_secs(10);

const LAGGING: Problem = Problem { check: check::QUORUM, name: "lagging_metadata" };

pub(super) fn gap(observed: &Observations) -> Option<Gap> {
    match &observed.quorum {
        QuorumState::Unchecked(gap) => Some(gap.clone()),
        QuorumState::Led(..) | QuorumState::Leaderless(_) => None,
    }
}

pub(super) fn check_conflict(observed: &Observations, causes: &mut Causes) {
    if let Some(detail) = &observed.quorum_conflict {
        let problem = Problem { check: check::QUORUM, name: "quorum_conflict" };
        causes.add(None, Finding::new(problem, Severity::Failed, detail, QUORUM_CONFLICT_ADVICE));
    }
}

pub(super) fn check_leader(observed: &Observations, causes: &mut Causes) {
    let QuorumState::Leaderless(reason) = &observed.quorum else { return };

    let mut advice = "Start controllers until a majority are running and can reach each other. Until then, topics \
        cannot be created, leaders cannot be elected, and brokers report their last known state. The ISR cannot \
        shrink, so on a partition with an in-sync replica down, writes with acks=all stall and consumers see no new \
        records. A new idempotent producer may wait for a producer id."
        .to_owned();
    if mixed::check_brokers(&observed.runs_ottla()).is_some() {
        advice = format!("{} {advice}", mixed::LEADERLESS_ADVICE);
    }

    // Without a leader the voters are unknown. If one broker is also a controller, the others usually are too.
    let roles =
        observed.brokers.iter().filter_map(|it| it.configs.as_ref().ok()?.get("process.roles"));
    let has_combined_nodes = roles.into_iter().any(|roles| roles.contains("controller"));
    let unusable = observed.brokers.iter().filter(|it| has_combined_nodes && !it.is_serving());
    let cause = causes.find(&Vec::from_iter(unusable.map(|it| it.node.id)));

    let detail = format!("no active controller: {reason}");
    causes.add(
        cause,
        Finding::new(
            Problem { check: check::QUORUM, name: "no_controller" },
            Severity::Failed,
            detail,
            advice,
        ),
    );
}

pub(super) fn check_followers(observed: &Observations, causes: &mut Causes) {
    let Some(quorum) = observed.quorum() else { return };

    if let Some(finding) = mixed::check_quorum(&observed.standbys) {
        causes.add(None, finding);
    }
    check_voters(observed, quorum, causes);
    check_observers(observed, quorum, causes);
}

/// Whether a follower of the metadata log has not caught up for [`MAX_LAG`].
pub(crate) fn lags(quorum: &QuorumDescription, replica: &QuorumReplica) -> bool {
    // Take "now" from the leader's clock: the leader reports its current time as its own last fetch time.
    let now = quorum.voters.iter().chain(&quorum.observers).filter_map(|it| it.last_fetch).max();
    let max_lag_ms = i64::try_from(MAX_LAG.as_millis()).unwrap_or(i64::MAX);

    Some(replica.id) != quorum.leader
        && now.is_some_and(|now| {
            replica.last_caught_up.is_none_or(|then| max_lag_ms < now.0.saturating_sub(then.0))
        })
}

fn check_voters(observed: &Observations, quorum: &QuorumDescription, causes: &mut Causes) {
    let lagging = quorum.voters.iter().filter(|it| lags(quorum, it));
    let ids =
        BTreeSet::from_iter(lagging.map(|it| it.id).filter(|id| !observed.standbys.contains(id)));
    if ids.is_empty() {
        return;
    }

    let tolerated_failures = (quorum.voters.len() - 1) / 2;
    let remaining = match tolerated_failures.saturating_sub(ids.len() + observed.standbys.len()) {
        0 => "no".to_owned(),
        count => count.to_string(),
    };

    let (state, advice) = if ids.iter().all(|id| is_only_broker(observed, *id)) {
        (
            "running without the controller role",
            "Add `controller` to its process.roles, with the controller listener, or run `ottla quorum remove ID`.",
        )
    } else if ids.iter().all(|id| is_reformatted(quorum, *id)) {
        (
            "reformatted and cannot vote",
            "Run `ottla quorum remove ID`, then `ottla quorum add FILE`.",
        )
    } else {
        (
            "down or lagging",
            "Start the controller, and check that it can reach the others. If it was reformatted, run `ottla quorum remove \
             ID`, then `ottla quorum add FILE`.",
        )
    };

    let subject = format_subject("controller", &ids);
    let detail = format!(
        "{subject} {state}, so {remaining} more can fail without the quorum losing its majority"
    );
    let finding = Finding::new(LAGGING, Severity::Warning, detail, advice);

    // This is a symptom only if every voter has a cause: a dedicated controller must not be hidden under the fault of
    // another node.
    let voter_causes: Option<Vec<_>> = ids.iter().map(|id| causes.find(&[*id])).collect();
    let cause = voter_causes.and_then(|indexes| indexes.into_iter().min());
    causes.add(cause, finding.naming(&ids));
}

fn is_only_broker(observed: &Observations, id: NodeId) -> bool {
    let configs =
        observed.brokers.iter().find(|it| it.node.id == id).and_then(|it| it.configs.as_ref().ok());
    configs
        .and_then(|it| it.get("process.roles"))
        .is_some_and(|roles| !roles.contains("controller"))
}

/// Whether a voter's node follows the metadata log with another directory id.
fn is_reformatted(quorum: &QuorumDescription, id: NodeId) -> bool {
    let Some(voter) = quorum.voters.iter().find(|it| it.id == id) else { return false };

    // A plain broker, and any node of a static quorum, may have no directory id.
    quorum.observers.iter().any(|it| {
        it.id == id
            && it.directory != voter.directory
            && ![it.directory, voter.directory].contains(&Uuid::ZERO)
            && !lags(quorum, it)
    })
}

/// Finds live brokers that lag. The leader keeps listing a stopped or unregistered broker for a few minutes.
fn check_observers(observed: &Observations, quorum: &QuorumDescription, causes: &mut Causes) {
    // A node is listed under each directory id that it has had, and a new voter is still listed as an observer.
    let is_lagging = |id: &NodeId| {
        let mut entries = quorum.observers.iter().filter(|it| it.id == *id);
        entries.all(|it| lags(quorum, it)) && quorum.voters.iter().all(|it| it.id != *id)
    };

    let listed = quorum.observers.iter().map(|it| it.id);
    let ids = BTreeSet::from_iter(listed.filter(|id| observed.is_live(*id)).filter(is_lagging));
    if ids.is_empty() {
        return;
    }

    let finding = Finding::new(
        LAGGING,
        Severity::Warning,
        format!("{} lagging behind the metadata log", format_subject("broker", &ids)),
        "Such a broker serves stale metadata; check its log for the cause.",
    );
    let cause = causes.find(&Vec::from_iter(ids.iter().copied()));
    causes.add(cause, finding.naming(&ids));
}
