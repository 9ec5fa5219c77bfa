//! Recognizes a cluster in which some nodes run Kafka and others Ottla, as during a migration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, Connection, QuorumDescription, QuorumReplica};
use ottla_types::NodeId;

use super::{Finding, Problem, Severity, check, lags};

/// What follows from brokers of both implementations.
pub const MIXED_BROKERS_ADVICE: &str = "A record acknowledged with acks=all is on every in-sync replica, but \
    only Ottla's replicas fsync it first; on Kafka's it may still be in the page cache.";
/// What follows from voters of both implementations.
pub const MIXED_QUORUM_ADVICE: &str = "A standby does not vote, so the quorum tolerates fewer failures; of three \
    controllers, only the standby may stop. Finish with `ottla migrate run` or `ottla migrate back`.";
/// How to restore a mixed quorum that has no leader.
pub const LEADERLESS_ADVICE: &str = "During a migration, a majority of all voters must be running the same \
    software. Start each stopped controller as it was; `ottla migrate status` says how that was. To start it as Ottla \
    instead, use `ottla migrate run --node ID`. Both need the migration's state file.";

/// The key of the API between Ottla's controllers.
const OTTLA_CONTROLLER_API: i16 = 20_000;
/// How long a node may delay the report. One that does not respond in time stays unidentified.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// The voters that run other software than the leader. Contacts dedicated controllers only if a voter is lagging.
pub(super) async fn find_standbys(
    admin: &Admin,
    quorum: &QuorumDescription,
    brokers: &BTreeMap<NodeId, bool>,
) -> BTreeSet<NodeId> {
    let runs_ottla = async |id: NodeId| match brokers.get(&id) {
        Some(known) => Some(*known),
        None => identify_controller(admin, quorum, id).await,
    };

    let mut standbys = BTreeSet::new();
    let Some(leader) = quorum.leader else { return standbys };
    for voter in quorum.voters.iter().filter(|it| brokers.contains_key(&it.id) || lags(quorum, it))
    {
        // An Ottla leader lists a voter that runs Kafka as an observer too. One with another directory has a new disk.
        let is_same = |it: &&QuorumReplica| {
            it.id == voter.id
                && (it.directory == voter.directory
                    || it.directory.is_zero()
                    || voter.directory.is_zero())
        };
        let is_observer = quorum.observers.iter().filter(is_same).any(|it| !lags(quorum, it));

        let is_standby = match runs_ottla(voter.id).await {
            Some(own) => runs_ottla(leader).await.is_some_and(|leader| leader != own),
            None => is_observer,
        };
        standbys.extend(is_standby.then_some(voter.id));
    }
    standbys
}

async fn identify_controller(
    admin: &Admin,
    quorum: &QuorumDescription,
    id: NodeId,
) -> Option<bool> {
    let (.., address) = quorum.endpoints.iter().find(|it| it.0 == id)?;
    // ApiVersions needs no authentication.
    let mut options = admin.client().options().connection.clone();
    options.login = None;
    let connection = tokio::time::timeout(TIMEOUT, Connection::open(address.clone(), &options))
        .await
        .ok()?
        .ok()?;
    let offers = |key| connection.api_versions().api_keys.iter().any(|api| api.api_key == key);
    // Earlier releases of Ottla offer neither API.
    Some(offers(OTTLA_CONTROLLER_API) || !offers(ottla_protocol::ApiKey::Vote.key()))
}

pub(super) fn check_brokers(runs_ottla: &BTreeMap<NodeId, bool>) -> Option<Finding> {
    let kafka = Vec::from_iter(runs_ottla.iter().filter(|it| !it.1).map(|it| it.0));
    if kafka.is_empty() || kafka.len() == runs_ottla.len() {
        return None;
    }

    let detail = format!(
        "mixed cluster of Kafka and Ottla, with {} on Kafka",
        pluralize(kafka.len(), "broker")
    );
    let problem = Problem { check: check::BROKERS, name: "mixed_brokers" };
    Some(Finding::new(problem, Severity::Warning, detail, MIXED_BROKERS_ADVICE).affecting(kafka))
}

pub(super) fn check_quorum(standbys: &BTreeSet<NodeId>) -> Option<Finding> {
    if standbys.is_empty() {
        return None;
    }

    let count = pluralize(standbys.len(), "controller");
    let detail = format!("mixed quorum of Kafka and Ottla, with {count} on standby");
    let problem = Problem { check: check::QUORUM, name: "mixed_quorum" };
    Some(Finding::new(problem, Severity::Warning, detail, MIXED_QUORUM_ADVICE).affecting(standbys))
}
