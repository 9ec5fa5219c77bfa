//! Checks the addresses that the brokers advertise on the listeners that this client does not use.
//!
//! An address that a broker cannot connect to may be right for clients behind a port mapping or a load balancer. Unless
//! that is ruled out, it is only an advisory.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::HostPort;
use ottla_config::is_loopback;
use ottla_types::NodeId;

use super::brokers::{SHARED_ADDRESS_ADVICE, WRONG_ADDRESS};
use super::finding::format_nodes;
use super::observations::{BrokerObservation, Endpoint, Listeners, Probe, Vantage};
use super::{Causes, Finding, Gap, Observations, Problem, Severity, check};
use crate::text::abbreviate_list;

const UNCONFIRMED: Problem =
    Problem { check: check::ADVERTISED_LISTENER, name: "unconfirmed_listener" };

pub(super) fn check(observed: &Observations, causes: &mut Causes) {
    let Ok(listeners) = &observed.listeners else { return };
    check_shared_addresses(observed, listeners, causes);

    for endpoint in listeners.endpoints.iter().filter(|it| is_checked(observed, listeners, it)) {
        let fault = if is_wildcard(&endpoint.address) {
            "which is a wildcard address"
        } else if is_certainly_closed(listeners, endpoint) {
            "where nothing listens"
        } else {
            continue;
        };

        let Endpoint { broker, listener, address, .. } = endpoint;
        let detail =
            format!("broker {broker} advertises {address} on listener {listener}, {fault}");
        let advice = format!(
            "Set {listener} in its advertised.listeners to an address at which that listener's clients can reach it."
        );

        let ids = BTreeSet::from([*broker]);
        let finding = Finding::new(WRONG_ADDRESS, Severity::Failed, detail, advice).naming(&ids);
        causes.add_leader_cause(finding, replicating_at(listeners, &[endpoint]));
    }
}

/// What may be wrong with the other listeners, or may be intended.
pub(super) fn advisories(observed: &Observations) -> Vec<Finding> {
    let (Ok(listeners), Vantage::Broker) = (&observed.listeners, observed.vantage) else {
        return Vec::new();
    };

    let live = listeners.endpoints.iter().filter(|it| observed.is_live(it.broker));
    let names = BTreeSet::from_iter(live.map(|it| it.listener.as_str()));

    let others = names.into_iter().filter(|name| *name != listeners.current);
    let found = others.flat_map(|name| {
        [
            check_unconfirmed(listeners, name)
                .or_else(|| check_shared_loopback(observed, listeners, name)),
            check_missing(observed, listeners, name),
        ]
    });
    found.flatten().collect()
}

/// Why a console could not check all other listeners.
pub(super) fn gap(observed: &Observations) -> Option<Gap> {
    if observed.vantage == Vantage::Client {
        return None;
    }

    let gap = match &observed.listeners {
        Err(gap) => gap.clone(),
        Ok(listeners) => {
            let unprobed = listeners.endpoints.iter().filter(|it| it.probe.is_none());
            match unprobed.filter(|it| needs_probe(listeners, it, &observed.brokers)).count() {
                0 => return None,
                count => Gap::unknown(format!("too many addresses; {count} not tried")),
            }
        }
    };
    Some(Gap { detail: format!("other listeners: {}", gap.detail), ..gap })
}

/// Whether only a connection can show that the address works. The replicas' fetches test the inter-broker listener.
pub(super) fn needs_probe(
    listeners: &Listeners,
    endpoint: &Endpoint,
    brokers: &[BrokerObservation],
) -> bool {
    ![&listeners.current, &listeners.inter_broker].contains(&&endpoint.listener)
        && !is_wildcard(&endpoint.address)
        && brokers.iter().any(|it| it.node.id == endpoint.broker && it.is_serving())
}

/// Whether only a listener can use the address.
pub(super) fn is_wildcard(address: &HostPort) -> bool {
    ["0.0.0.0", "::"].contains(&address.host.as_str())
}

/// A client depends on its own listener, which is checked by using it, and on the inter-broker listener.
fn is_checked(observed: &Observations, listeners: &Listeners, endpoint: &Endpoint) -> bool {
    observed.is_live(endpoint.broker)
        && endpoint.listener != listeners.current
        && (observed.vantage == Vantage::Broker || endpoint.listener == listeners.inter_broker)
}

/// The brokers whose followers connect to one of `endpoints`.
fn replicating_at(listeners: &Listeners, endpoints: &[&Endpoint]) -> BTreeSet<NodeId> {
    let inter_broker = endpoints.iter().filter(|it| it.listener == listeners.inter_broker);
    inter_broker.map(|it| it.broker).collect()
}

fn check_shared_addresses(observed: &Observations, listeners: &Listeners, causes: &mut Causes) {
    let mut by_address = BTreeMap::<String, Vec<&Endpoint>>::new();
    for endpoint in listeners.endpoints.iter().filter(|it| observed.is_live(it.broker)) {
        by_address.entry(endpoint.address.to_string()).or_default().push(endpoint);
    }

    for (address, endpoints) in by_address {
        let ids = BTreeSet::from_iter(endpoints.iter().map(|it| it.broker));
        let is_own_listener = |it: &&Endpoint| it.listener == listeners.current;
        let is_reported = endpoints.iter().filter(|it| is_own_listener(it)).count() > 1;
        let is_relevant = endpoints.iter().any(|it| is_checked(observed, listeners, it));
        if ids.len() < 2 || is_reported || !is_relevant || is_local_to_each(listeners, &endpoints) {
            continue;
        }

        let names = BTreeSet::from_iter(endpoints.iter().map(|it| it.listener.as_str()));
        let noun = if names.len() == 1 { "listener" } else { "listeners" };
        let detail = format!(
            "{} advertise the same address, {address}, on {noun} {}",
            format_nodes("broker", &ids),
            Vec::from_iter(names).join(", ")
        );

        let finding = Finding::new(WRONG_ADDRESS, Severity::Failed, detail, SHARED_ADDRESS_ADVICE);
        causes.add_leader_cause(finding.naming(&ids), replicating_at(listeners, &endpoints));
    }
}

/// Whether brokers on different hosts share a loopback address, as for a sidecar or a health check on each host.
fn is_local_to_each(listeners: &Listeners, endpoints: &[&Endpoint]) -> bool {
    let working = endpoints.iter().filter_map(|it| working_address(listeners, it.broker));
    let hosts = BTreeSet::from_iter(working.map(|address| &address.host));

    hosts.len() == endpoints.len()
        && endpoints
            .iter()
            .all(|it| it.listener != listeners.inter_broker && is_loopback(&it.address.to_string()))
}

/// The broker's address on the listener that this client uses.
fn working_address(listeners: &Listeners, broker: NodeId) -> Option<&HostPort> {
    let mut own = listeners.endpoints.iter().filter(|it| it.broker == broker);
    own.find(|it| it.listener == listeners.current).map(|it| &it.address)
}

/// Whether the connection was refused by the very host at which the broker has just responded on another port.
fn is_certainly_closed(listeners: &Listeners, endpoint: &Endpoint) -> bool {
    let working = working_address(listeners, endpoint.broker);
    let (Some(working), Some(Probe::Refused)) = (working, &endpoint.probe) else { return false };

    let is_same_host = endpoint.address.host == working.host
        || (is_loopback(&endpoint.address.to_string()) && is_loopback(&working.to_string()));

    // In a container, the address may be a port that its host publishes. Then no other broker's would work.
    let mut peers = listeners.endpoints.iter().filter(|it| it.listener == endpoint.listener);
    is_same_host && peers.any(|it| it.probe == Some(Probe::Connects))
}

fn check_unconfirmed(listeners: &Listeners, name: &str) -> Option<Finding> {
    let mut ids = BTreeSet::new();
    let mut attempts = Vec::new();

    for endpoint in listeners.endpoints.iter().filter(|it| it.listener == name) {
        let reason = match &endpoint.probe {
            Some(Probe::Refused) if !is_certainly_closed(listeners, endpoint) => {
                "connection refused"
            }
            Some(Probe::Failed(error)) => error,
            Some(Probe::Refused | Probe::Connects) | None => continue,
        };

        ids.insert(endpoint.broker);
        attempts.push(format!("{}: {reason}", endpoint.address));
    }
    if ids.is_empty() {
        return None;
    }

    let detail = format!(
        "this broker's machine cannot connect to {} on listener {name} ({})",
        format_nodes("broker", &ids),
        abbreviate_list(&attempts)
    );
    let advice = "The advertised address may still be right for clients in another network, as with Docker's published \
        ports or a load balancer. To be sure, run `ottla doctor` on such a client's machine.";

    Some(Finding::new(UNCONFIRMED, Severity::Warning, detail, advice).naming(&ids))
}

/// A copied `localhost` address looks the same as a sidecar's listener.
fn check_shared_loopback(
    observed: &Observations,
    listeners: &Listeners,
    name: &str,
) -> Option<Finding> {
    let mut by_address = BTreeMap::<String, Vec<&Endpoint>>::new();
    for endpoint in
        listeners.endpoints.iter().filter(|it| it.listener == name && observed.is_live(it.broker))
    {
        by_address.entry(endpoint.address.to_string()).or_default().push(endpoint);
    }

    let mut shared = by_address.into_iter().filter(|(_, endpoints)| endpoints.len() > 1);
    let (address, endpoints) = shared.find(|(_, it)| is_local_to_each(listeners, it))?;

    let ids = BTreeSet::from_iter(endpoints.iter().map(|it| it.broker));
    let detail = format!(
        "{} advertise the same address, {address}, on listener {name}",
        format_nodes("broker", &ids)
    );
    let advice = "That suits a sidecar or a health check on each broker's machine. Other clients reach only one broker there; \
        for them, give each broker an address of its own in advertised.listeners.";

    Some(Finding::new(UNCONFIRMED, Severity::Warning, detail, advice).naming(&ids))
}

fn check_missing(observed: &Observations, listeners: &Listeners, name: &str) -> Option<Finding> {
    let registered = listeners.endpoints.iter().map(|it| it.broker);
    let mut ids = BTreeSet::from_iter(registered.filter(|id| observed.is_live(*id)));

    for endpoint in listeners.endpoints.iter().filter(|it| it.listener == name) {
        ids.remove(&endpoint.broker);
    }
    if ids.is_empty() {
        return None;
    }

    let detail = format!("listener {name} is missing on {}", format_nodes("broker", &ids));
    let advice = "Its clients cannot use the partitions and groups that such a broker leads. If it has clients, add it to \
        `listeners` and advertised.listeners on every broker.";

    let problem = Problem { check: check::ADVERTISED_LISTENER, name: "missing_listener" };
    Some(Finding::new(problem, Severity::Warning, detail, advice).naming(&ids))
}
