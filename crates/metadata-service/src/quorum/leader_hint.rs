//! The leader that a controller names in its responses.
//!
//! A Kafka broker keeps the first address that it gets for a leader until the epoch ends. Given a leader without an
//! address, it takes one from its own voter set, and fails if that has none. A controller that cannot vouch for the
//! address therefore names no leader, and the broker asks another controller.

use ottla_client::HostPort;
use ottla_node_context::NodeContext;
use ottla_quorum::{KRaftVersion, Voter, VoterSet};
use ottla_types::NodeId;

use super::{QuorumHandle, QuorumStatus};

/// The leader of an epoch, as a response names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node id.
    pub id: NodeId,
    /// Its address, if it has the listener that the request arrived on.
    pub address: Option<HostPort>,
}

impl QuorumHandle {
    /// The leader of `status.epoch` for a response on `listener`; `None` if it is unknown or its address may be stale.
    pub fn leader_hint(
        &self,
        node: &NodeContext,
        status: &QuorumStatus,
        listener: &str,
    ) -> Option<LeaderHint> {
        let leader = status.leader?;
        let config = node.config.load();
        let image = node.image.load();
        // The addresses of the configured voters are those of the first controller listener.
        let is_first_listener =
            config.listeners.controller_names.first().is_some_and(|name| name == listener);
        let configured = if is_first_listener {
            config.quorum.voters.iter().find(|voter| voter.id == leader)
        } else {
            None
        };
        let registered = image.controllers().get(&leader).and_then(|registration| {
            registration.listeners.iter().find(|endpoint| endpoint.name == listener)
        });

        let sources = AddressSources {
            local: &self.local_voter,
            voters: status.has_epoch_start.then_some(&status.voters),
            configured: configured.map(|voter| voter.address.clone()),
            registered: registered.map(|it| HostPort::new(it.host.clone(), it.port)),
        };
        let mut hint = sources.resolve(leader, listener)?;

        // A listener that is bound to an IP address advertises it, but the certificate has the voter's configured name.
        let is_ip = |address: &HostPort| address.host.parse::<std::net::IpAddr>().is_ok();
        if status.kraft_version == KRaftVersion::Static
            && hint.address.as_ref().is_some_and(is_ip)
            && let Some(voter) = configured.filter(|it| !is_ip(&it.address))
            && config.security.listeners.contains_key(listener)
        {
            hint.address = Some(voter.address.clone());
        }

        Some(hint)
    }
}

/// Where the leader's address may come from, in order of preference.
struct AddressSources<'a> {
    local: &'a Voter,
    /// `None` until this node has applied the epoch's first batch, in which a leader records a changed address.
    voters: Option<&'a VoterSet>,
    configured: Option<HostPort>,
    /// Last, because a controller registers its new address only after the election.
    registered: Option<HostPort>,
}

impl AddressSources<'_> {
    fn resolve(self, id: NodeId, listener: &str) -> Option<LeaderHint> {
        let voter = if id == self.local.key.node { Some(self.local) } else { self.voters?.get(id) };
        let endpoint = voter.and_then(|it| it.endpoints.iter().find(|it| it.name == listener));
        let address = endpoint.map(|it| HostPort::new(it.host.clone(), it.port));
        Some(LeaderHint { id, address: address.or(self.configured).or(self.registered) })
    }
}

#[cfg(test)]
mod tests {
    use ottla_quorum::{Endpoint, ReplicaKey};

    use super::*;

    fn voter(id: u32, host: Option<&str>) -> Voter {
        let endpoint = |host: &str| Endpoint { name: "C".into(), host: host.into(), port: 1 };
        Voter::new(ReplicaKey::of_node(NodeId(id)), host.map(endpoint).into_iter().collect())
    }

    #[test]
    fn stale_address_is_never_named() {
        let local = voter(1, Some("own"));
        let recorded = VoterSet::new([voter(1, Some("old")), voter(2, Some("recorded"))]);
        let fixed = VoterSet::new([voter(1, None), voter(2, None)]);
        for (leader, voters, configured, expected) in [
            (1, None, None, Some("own")),
            (1, Some(&recorded), None, Some("own")),
            (1, Some(&fixed), Some("configured"), Some("own")),
            (2, None, Some("configured"), None),
            (2, Some(&recorded), Some("configured"), Some("recorded")),
            (2, Some(&fixed), Some("configured"), Some("configured")),
            (2, Some(&fixed), None, Some("registered")),
        ] {
            let address = |host: &str| HostPort::new(host.to_owned(), 1);
            let (configured, registered) = (configured.map(address), Some(address("registered")));
            let sources = AddressSources { local: &local, voters, configured, registered };
            let id = NodeId(leader);
            let expected = expected.map(|host| LeaderHint { id, address: Some(address(host)) });
            assert_eq!(sources.resolve(id, "C"), expected);
        }
    }
}
