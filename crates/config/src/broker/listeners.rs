//! Listeners, advertised listeners and their validation.
//!
//! The validation rules match Kafka's.

use std::{collections::BTreeMap, net::IpAddr};

use ottla_types::NodeId;

use crate::{
    address::{Listener, SecurityProtocol, Voter, parse_listener_endpoint},
    error::ConfigError,
    reader::Reader,
    value::split_list,
};

/// The roles of a node (`process.roles`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Roles {
    /// Whether the node is a broker.
    pub broker: bool,
    /// Whether the node is a KRaft controller.
    pub controller: bool,
}

impl Roles {
    pub(super) fn read(r: &Reader<'_>) -> Self {
        let roles = r.list("process.roles");
        let has_role = |role: &str| roles.iter().any(|other| other == role);
        Self { broker: has_role("broker"), controller: has_role("controller") }
    }

    /// Whether the node runs in combined mode, as both broker and controller.
    pub fn is_combined(self) -> bool {
        self.broker && self.controller
    }
}

/// Listeners and advertised addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listeners {
    /// All listeners of this node.
    pub all: Vec<Listener>,
    /// The advertised broker listeners, used by clients and other brokers.
    pub advertised: Vec<Listener>,
    /// The advertised controller listeners.
    pub advertised_controller: Vec<Listener>,
    /// Names of controller listeners; brokers use the first to reach controllers.
    pub controller_names: Vec<String>,
    /// The name of the inter-broker listener.
    pub inter_broker: String,
    /// Security protocol of every known listener name.
    pub protocols: BTreeMap<String, SecurityProtocol>,
}

impl Listeners {
    /// The broker listeners.
    pub fn broker(&self) -> impl Iterator<Item = &Listener> {
        self.all.iter().filter(|listener| !self.is_controller(&listener.name))
    }

    /// The controller listeners.
    pub fn controller(&self) -> impl Iterator<Item = &Listener> {
        self.all.iter().filter(|listener| self.is_controller(&listener.name))
    }

    /// Whether `name` is a controller listener name.
    pub fn is_controller(&self, name: &str) -> bool {
        self.controller_names.iter().any(|other| other == name)
    }

    pub(super) fn read(r: &mut Reader<'_>, roles: Roles, id: NodeId, voters: &[Voter]) -> Self {
        let controller_names: Vec<String> =
            r.list("controller.listener.names").iter().map(|name| name.to_uppercase()).collect();
        let entries = r.list("listeners");
        let protocols = read_protocol_map(r, &controller_names, &entries);
        let all = parse_listeners(r, "listeners", &entries, &protocols);
        check_distinct_ports(r, &all);

        let explicit = r.is_set("advertised.listeners").then(|| {
            let entries = r.list("advertised.listeners");
            parse_listeners(r, "advertised.listeners", &entries, &protocols)
        });
        let is_controller = |name: &str| controller_names.iter().any(|other| other == name);
        let (controller_advertised, broker_advertised) = match &explicit {
            Some(explicit) => explicit.iter().cloned().partition(|l| is_controller(&l.name)),
            None => {
                let broker = all.iter().filter(|l| !is_controller(&l.name)).cloned();
                (Vec::new(), broker.map(without_ipv6_wildcard).collect())
            }
        };

        let advertised_controller = advertised_controller_listeners(
            &controller_names,
            &controller_advertised,
            &all,
            id,
            voters,
        );
        let inter_broker = read_inter_broker_listener_name(r, roles, &protocols);

        Self {
            all,
            advertised: broker_advertised,
            advertised_controller,
            controller_names,
            inter_broker,
            protocols,
        }
    }
}

/// Reads `listener.security.protocol.map`. If it is not set, controller listeners default to PLAINTEXT unless TLS or
/// SASL is in use.
fn read_protocol_map(
    r: &mut Reader<'_>,
    controller_names: &[String],
    entries: &[String],
) -> BTreeMap<String, SecurityProtocol> {
    let name = "listener.security.protocol.map";
    let text = r.text(name).unwrap_or_default();

    let mut map = BTreeMap::new();
    for entry in split_list(&text) {
        let (listener, protocol) = entry.rsplit_once(':').unwrap_or((&entry, ""));
        match SecurityProtocol::parse(protocol.trim()) {
            Some(protocol) => drop(map.insert(listener.trim().to_uppercase(), protocol)),
            None => r.problems.push(ConfigError::rule_violation(format!(
                "Invalid security protocol `{}` defined in {name}",
                protocol.trim()
            ))),
        }
    }

    let listener_names = entries.iter().filter_map(|entry| entry.split(':').next());
    let mut all_names = listener_names.chain(controller_names.iter().map(String::as_str));
    if !r.is_set(name) && !all_names.any(is_secure_protocol) {
        for controller in controller_names {
            map.entry(controller.clone()).or_insert(SecurityProtocol::Plaintext);
        }
    }

    map
}

/// Whether a listener is named after a protocol with TLS or SASL.
fn is_secure_protocol(listener_name: &str) -> bool {
    SecurityProtocol::parse(listener_name)
        .is_some_and(|protocol| protocol != SecurityProtocol::Plaintext)
}

fn parse_listeners(
    r: &mut Reader<'_>,
    key: &str,
    entries: &[String],
    protocols: &BTreeMap<String, SecurityProtocol>,
) -> Vec<Listener> {
    let mut listeners: Vec<Listener> = Vec::new();
    for entry in entries {
        let Some((name, host, port)) = parse_listener_endpoint(entry) else {
            let reason = "expected NAME://host:port";
            r.problems.push(ConfigError::invalid_value(key, entry, reason));
            continue;
        };
        let name = name.to_uppercase();
        let Some(protocol) = protocols.get(&name).copied() else {
            let reason = format!("No security protocol defined for listener {name}");
            r.problems.push(ConfigError::invalid_value(key, entry, reason));
            continue;
        };
        r.require(!listeners.iter().any(|other| other.name == name), || {
            format!("Each listener must have a different name, {key}: {}", entries.join(","))
        });
        listeners.push(Listener { name, protocol, host, port });
    }
    listeners
}

/// Two listeners may share a port only when one is bound to an IPv4 and the other to an IPv6
/// address. Port 0 may repeat.
fn check_distinct_ports(r: &mut Reader<'_>, all: &[Listener]) {
    for (at, listener) in all.iter().enumerate() {
        let has_same_port = |other: &&Listener| other.port == listener.port && other.port != 0;
        let families_differ = |other: &Listener| {
            let ip = |l: &Listener| l.host.as_deref().and_then(|host| host.parse::<IpAddr>().ok());
            match (ip(listener), ip(other)) {
                (Some(one), Some(two)) => one.is_ipv4() != two.is_ipv4(),
                _ => false,
            }
        };
        let has_conflict =
            all.iter().take(at).filter(has_same_port).any(|other| !families_differ(other));
        r.require(!has_conflict, || {
            format!(
                "Each listener must have a different port unless exactly one listener has an \
                 IPv4 address and the other IPv6 address, port: {}",
                listener.port
            )
        });
    }
}

/// Clears the host if it is `::`, which means all interfaces and is not an address that clients can connect to.
/// `0.0.0.0` is kept, so that validation rejects it as Kafka does.
fn without_ipv6_wildcard(mut listener: Listener) -> Listener {
    listener.host = listener.host.filter(|host| host != "::");
    listener
}

/// Computes the advertised controller listeners, falling back to the bound addresses. If the first controller listener
/// is bound to a wildcard address, it advertises this node's address from `controller.quorum.voters`.
fn advertised_controller_listeners(
    names: &[String],
    explicit: &[Listener],
    all: &[Listener],
    id: NodeId,
    voters: &[Voter],
) -> Vec<Listener> {
    let mut listeners = Vec::new();
    for (at, name) in names.iter().enumerate() {
        if let Some(listener) = explicit.iter().find(|listener| listener.name == *name) {
            listeners.push(listener.clone());
            continue;
        }
        let Some(listener) = all.iter().find(|listener| listener.name == *name) else { continue };
        let mut listener = listener.clone();
        if listener.host.as_deref().is_none_or(|host| host == "0.0.0.0" || host == "::") {
            listener.host = None;
            if let Some(voter) = voters.iter().find(|voter| voter.id == id && at == 0) {
                listener.host = Some(voter.address.host.clone());
                listener.port = voter.address.port;
            }
        }
        listeners.push(listener);
    }
    listeners
}

fn read_inter_broker_listener_name(
    r: &mut Reader<'_>,
    roles: Roles,
    protocols: &BTreeMap<String, SecurityProtocol>,
) -> String {
    let protocol = r.text("security.inter.broker.protocol").unwrap_or_default();
    let Some(name) = r.text("inter.broker.listener.name") else { return protocol };
    let name = name.to_uppercase();
    r.require(!r.is_set("security.inter.broker.protocol"), || {
        "Only one of inter.broker.listener.name and security.inter.broker.protocol should be set."
            .to_owned()
    });
    r.require(!roles.broker || protocols.contains_key(&name), || {
        format!(
            "Listener with name {name} defined in inter.broker.listener.name not found in \
             listener.security.protocol.map."
        )
    });
    name
}
