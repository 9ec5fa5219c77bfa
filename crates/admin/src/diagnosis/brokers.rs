//! Finds the brokers that clients cannot use: those that are fenced, unregistered or unreachable.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Node, PartitionMetadata};
use ottla_metadata::controller::BrokerMode;
use ottla_types::NodeId;

use super::finding::{format_nodes, format_subject};
use super::observations::BrokerObservation;
use super::{
    Causes, Contact, Finding, Observations, Problem, QuorumState, Severity, Vantage, check,
};
use crate::reassignment::snapshot;
use crate::text::abbreviate_list;

const FENCED: Problem = Problem { check: check::BROKERS, name: "fenced_brokers" };
const UNREACHABLE: Problem = Problem { check: check::BROKERS, name: "unreachable_brokers" };
pub(super) const WRONG_ADDRESS: Problem =
    Problem { check: check::ADVERTISED_LISTENER, name: "wrong_advertised_listener" };

const ADDRESS_ADVICE: &str =
    "Set advertised.listeners to an address at which all clients can reach this broker.";
pub(super) const SHARED_ADDRESS_ADVICE: &str =
    "Clients reach at most one of them. Give each its own address in advertised.listeners.";

pub(super) fn check(observed: &Observations, causes: &mut Causes) {
    check_fenced(observed, causes);
    check_unregistered(observed, causes);

    let sharing = check_shared_addresses(observed, causes);
    check_certificates(observed, causes);
    let live = observed.brokers.iter().filter(|it| !it.node.fenced);

    for broker in live.filter(|it| !sharing.contains(&it.node.id)) {
        if let Some(finding) = check_address(broker) {
            let ids = BTreeSet::from([broker.node.id]);
            add_wrong_address(observed, finding, ids, causes);
        }
    }

    check_unreachable(observed, causes);
}

/// Adds a finding about the addresses of running brokers. It explains no fault within the cluster, unless their
/// followers use the same addresses and fail too.
fn add_wrong_address(
    observed: &Observations,
    finding: Finding,
    ids: BTreeSet<NodeId>,
    causes: &mut Causes,
) {
    let mut finding = finding.naming(&ids);

    let mut fetch_errors = observed.brokers.iter().flat_map(|it| &it.fetch_errors);
    let fails_for_brokers = observed.vantage == Vantage::Broker
        || fetch_errors.any(|it| ids.contains(&NodeId(it.leader)));
    let name = match observed.used_inter_broker_listener() {
        Some(name) if fails_for_brokers => name,
        _ => return causes.add(None, finding),
    };

    finding.detail = format!("{}, on the inter-broker listener {name}", finding.detail);
    finding.advice = format!(
        "Followers fetch from that address. Set {name} in advertised.listeners to an address at which the other brokers, \
         and any clients of that listener, can reach this broker. If it is right, check the network, and the broker's log \
         for a limit of open files or connections."
    );
    causes.add_leader_cause(finding, ids);
}

/// What the address of a fenced broker shows of its process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FencedState {
    Down,
    Unresponsive,
    Closing,
    Running,
}

fn check_fenced(observed: &Observations, causes: &mut Causes) {
    let mut by_state = BTreeMap::<FencedState, BTreeSet<NodeId>>::new();
    for broker in observed.brokers.iter().filter(|it| it.node.fenced) {
        let state = match broker.contact {
            Contact::Refused => FencedState::Down,
            Contact::Responds => FencedState::Running,
            Contact::Closes => FencedState::Closing,
            _ => FencedState::Unresponsive,
        };
        by_state.entry(state).or_default().insert(broker.node.id);
    }

    for (state, ids) in by_state {
        let subject = format_subject("broker", &ids);
        let (detail, advice) = match state {
            FencedState::Down => (
                format!("{subject} down"),
                format!("{} If it does not stay up, see the end of its log, and run `ottla doctor --config FILE` on its machine.", advice_for_stopped(observed, &ids)),
            ),
            FencedState::Unresponsive => (
                format!("{subject} fenced and not responding"),
                format!(
                    "Run `ottla doctor --config FILE` on its machine. A running broker does not respond until it has \
                     joined the cluster, which a wrong controller address, password, certificate, cluster id or \
                     super.users prevents; its console and /readyz say what it waits for. It may also be suspended, cut \
                     off or have a hung disk. If it is not running: {}",
                    advice_for_stopped(observed, &ids)
                ),
            ),
            FencedState::Closing => (
                format!("{subject} fenced and closing connections"),
                "A broker does that while the disk of its metadata log hangs; its log and its /readyz say so. Behind a \
                 proxy, it may also be down or cut off."
                    .to_owned(),
            ),
            FencedState::Running => (
                format!("{subject} running, but fenced"),
                "It cannot reach the active controller, is shutting down, or has a hung disk. Check the network between \
                 the nodes, and the broker's log."
                    .to_owned(),
            ),
        };

        causes.add_cause(Finding::new(FENCED, Severity::Warning, detail, advice).naming(&ids), ids);
    }
}

/// Applies advice that is worded for one broker to all of `ids`.
fn for_each(ids: &BTreeSet<NodeId>, advice: &str) -> String {
    if ids.len() == 1 {
        advice.to_owned()
    } else {
        format!("{advice} This applies to each of them.")
    }
}

fn advice_for_stopped(observed: &Observations, ids: &BTreeSet<NodeId>) -> String {
    let mut by_advice = BTreeMap::<&str, BTreeSet<NodeId>>::new();
    for id in ids {
        by_advice.entry(advice_for_one_stopped(observed, *id)).or_default().insert(*id);
    }

    let sentences = by_advice.iter().map(|(advice, ids)| match by_advice.len() {
        1 => for_each(ids, advice),
        _ => format!("For {}: {advice}", format_nodes("broker", ids)),
    });
    Vec::from_iter(sentences).join(" ")
}

fn advice_for_one_stopped(observed: &Observations, id: NodeId) -> &'static str {
    let is_draining = |id| snapshot::has_mode(&observed.defaults, BrokerMode::Draining, id);
    let nodes = observed.brokers.iter().map(|it| &it.node);
    let targets = Vec::from_iter(nodes.filter(|node| !node.fenced && !is_draining(node.id)));

    let partitions = observed.metadata.topics.iter().flat_map(|topic| &topic.partitions);
    let hosted = Vec::from_iter(partitions.filter(|partition| partition.replicas.contains(&id)));
    let has_target = |partition: &&PartitionMetadata| {
        targets.iter().any(|node| !partition.replicas.contains(&node.id))
    };

    // A user without permissions on the cluster may not see all of the broker's topics.
    let sees_cluster = observed.brokers.iter().any(|it| it.configs.is_ok());

    if hosted.is_empty() && !sees_cluster {
        "Start the broker."
    } else if hosted.is_empty() && is_draining(id) {
        "The broker is drained and stopped. Remove it with `ottla broker unregister ID`."
    } else if hosted.is_empty() {
        "Start the broker. If it is no longer needed, remove it with `ottla broker unregister ID`."
    } else if hosted.iter().all(has_target) {
        "Start the broker. If it is permanently lost, reassign its replicas with `ottla broker drain ID` and remove \
         it with `ottla broker unregister ID`."
    } else {
        "Start the broker. If it is permanently lost, add a broker to replace it: too few remain to take its replicas."
    }
}

/// Finds brokers that have replicas but are not listed. Kafka before 4.0 does not list fenced brokers.
fn check_unregistered(observed: &Observations, causes: &mut Causes) {
    const MISSING: Problem = Problem { check: check::BROKERS, name: "missing_brokers" };

    let (running, down): (BTreeSet<_>, BTreeSet<_>) = observed
        .unlisted_brokers()
        .into_iter()
        .partition(|id| observed.still_fetching.contains(id));

    if !running.is_empty() {
        let finding = Finding::new(
            MISSING,
            Severity::Warning,
            format!(
                "{} running, but not listed on this listener",
                format_subject("broker", &running)
            ),
            "Clients and replicas see only the brokers that have a listener of the same name, so compare `listeners` on all \
             brokers. If they agree, the broker is starting or has not registered; see its log.",
        );
        causes.add_cause(finding.naming(&running), running);
    }

    if !down.is_empty() {
        let finding = Finding::new(
            MISSING,
            Severity::Warning,
            format!("{} down or unregistered", format_subject("broker", &down)),
            for_each(
                &down,
                "Start the broker. If it is permanently lost, reassign its replicas with `ottla partition move`.",
            ),
        );
        causes.add_cause(finding.naming(&down), down);
    }
}

/// Finds the live brokers that advertise the same address, and returns them.
fn check_shared_addresses(observed: &Observations, causes: &mut Causes) -> BTreeSet<NodeId> {
    let mut by_address = BTreeMap::<String, BTreeSet<NodeId>>::new();
    for broker in observed.brokers.iter().filter(|it| !it.node.fenced) {
        by_address.entry(broker.node.address.to_string()).or_default().insert(broker.node.id);
    }
    by_address.retain(|_, ids| ids.len() > 1);

    for (address, ids) in &by_address {
        let detail =
            format!("{} advertise the same address, {address}", format_nodes("broker", ids));
        let finding = Finding::new(WRONG_ADDRESS, Severity::Failed, detail, SHARED_ADDRESS_ADVICE);

        // A shared address is wrong from every machine.
        let replicates = observed.used_inter_broker_listener().is_some();
        let leaders = if replicates { ids.clone() } else { BTreeSet::new() };
        causes.add_leader_cause(finding.naming(ids), leaders);
    }
    by_address.into_values().flatten().collect()
}

/// Finds the live brokers with which the TLS handshake fails.
fn check_certificates(observed: &Observations, causes: &mut Causes) {
    const TLS_FAILURE: Problem = Problem { check: check::ADVERTISED_LISTENER, name: "tls_failure" };

    for broker in observed.brokers.iter().filter(|it| !it.node.fenced) {
        let Contact::Insecure(reason) = &broker.contact else { continue };
        let Node { id, address, .. } = &broker.node;

        let detail = format!("the TLS handshake with broker {id} at {address} fails: {reason}");
        let advice = "Its certificate must be valid, be signed by a CA that the clients trust, and name the host in its \
            advertised.listeners. `ottla doctor --config FILE` on its machine checks that.";

        let ids = BTreeSet::from([*id]);
        let leaders = if observed.used_inter_broker_listener().is_some() {
            ids.clone()
        } else {
            BTreeSet::new()
        };
        causes.add_leader_cause(
            Finding::new(TLS_FAILURE, Severity::Failed, detail, advice).naming(&ids),
            leaders,
        );
    }
}

/// Finds an advertised address that is certainly wrong.
fn check_address(BrokerObservation { node, contact, .. }: &BrokerObservation) -> Option<Finding> {
    let advertises = format!("broker {} advertises {}", node.id, node.address);

    let (detail, advice) = match contact {
        Contact::Wildcard => {
            (advertises, format!("Clients cannot connect to a wildcard address. {ADDRESS_ADVICE}"))
        }
        Contact::OtherCluster(id) => (
            format!(
                "{advertises}, but from this machine that address reaches a broker of cluster {id}"
            ),
            format!("{ADDRESS_ADVICE} The name localhost resolves to each client's own machine."),
        ),
        Contact::OtherBroker => (
            format!("{advertises}, but from this machine that address reaches another broker"),
            ADDRESS_ADVICE.to_owned(),
        ),
        _ => return None,
    };
    Some(Finding::new(WRONG_ADDRESS, Severity::Failed, detail, advice))
}

/// Finds the brokers that the metadata lists as live, but that do not respond.
fn check_unreachable(observed: &Observations, causes: &mut Causes) {
    // Without a serving broker, the bootstrap broker is among them, and it has just responded at another address.
    let includes_bootstrap = !observed.brokers.iter().any(BrokerObservation::is_serving);

    let live = observed.brokers.iter().filter(|it| !it.node.fenced);
    let attempts = live.filter_map(|it| Some((it.node.id, describe_failed_attempt(it)?)));
    let (running, unknown): (BTreeMap<_, _>, BTreeMap<_, _>) =
        attempts.partition(|(id, _)| includes_bootstrap || observed.still_fetching.contains(id));

    if !unknown.is_empty() {
        let ids = BTreeSet::from_iter(unknown.keys().copied());
        let attempts = abbreviate_list(&Vec::from_iter(unknown.into_values()));
        let finding = unreachable_finding(observed, &ids, &attempts);
        causes.add_cause(finding.naming(&ids), ids);
    }

    if !running.is_empty() {
        let ids = BTreeSet::from_iter(running.keys().copied());
        let attempts = abbreviate_list(&Vec::from_iter(running.into_values()));
        let finding = wrong_address_finding(observed, &ids, &attempts);
        add_wrong_address(observed, finding, ids, causes);
    }
}

/// The address and the error, if no broker responded there.
fn describe_failed_attempt(broker: &BrokerObservation) -> Option<String> {
    let reason = match &broker.contact {
        Contact::Refused => "connection refused",
        Contact::Silent => "timed out",
        Contact::Closes => "connection closed",
        Contact::Failed(error) => error,
        Contact::Responds
        | Contact::Insecure(_)
        | Contact::Wildcard
        | Contact::OtherCluster(_)
        | Contact::OtherBroker => {
            return None;
        }
    };
    Some(format!("{}: {reason}", broker.node.address))
}

fn wrong_address_finding(
    observed: &Observations,
    ids: &BTreeSet<NodeId>,
    attempts: &str,
) -> Finding {
    let subject = format_subject("broker", ids);
    let detail = format!("{subject} not reachable at the advertised address ({attempts})");
    let mut brokers = observed.brokers.iter().filter(|it| ids.contains(&it.node.id));
    let may_listen = brokers.any(|it| matches!(it.contact, Contact::Silent | Contact::Closes));

    let advice = if may_listen {
        "The broker is running. Either its advertised.listeners is wrong for this machine, a firewall or proxy blocks \
         that address, or it has reached its limit of open files or connections, which its log would say."
            .to_owned()
    } else {
        format!(
            "Clients use a bootstrap address only to discover the advertised ones. {ADDRESS_ADVICE}"
        )
    };
    Finding::new(WRONG_ADDRESS, Severity::Failed, detail, advice)
}

fn unreachable_finding(observed: &Observations, ids: &BTreeSet<NodeId>, attempts: &str) -> Finding {
    let subject = format_subject("broker", ids);
    let advice = match observed.quorum {
        QuorumState::Leaderless(_) => {
            "Start the broker. If it is running, the brokers that do respond are cut off from it: check the network. \
             Without an active controller, no broker is fenced, and no partition gets a new leader."
        }
        _ => {
            "If it has just stopped, the controller fences it within seconds. If this lasts, check that its \
             advertised.listeners can be reached from this machine."
        }
    };
    let detail = format!("{subject} down or unreachable ({attempts})");
    Finding::new(UNREACHABLE, Severity::Failed, detail, for_each(ids, advice))
}
