//! Lists brokers and controllers as one set of nodes, and connects directly to each.

use std::collections::BTreeMap;

use ottla_client::{Admin, Client, ClientError, Connection, ConnectionOptions, HostPort};
use ottla_types::NodeId;

/// A broker, a controller, or both.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterNode {
    /// The node id.
    pub(crate) id: NodeId,
    /// Whether it is a registered broker.
    pub(crate) is_broker: bool,
    /// Whether it is a voter of the metadata quorum.
    pub(crate) is_voter: bool,
    /// Whether it is the active controller.
    pub(crate) is_quorum_leader: bool,
    /// The client address of a broker, or the controller address of a dedicated controller. `None` if DescribeQuorum
    /// does not report controller addresses, as in old releases.
    pub(crate) address: Option<HostPort>,
}

/// All registered brokers and all voters, sorted by ID.
pub(crate) async fn list_nodes(admin: &Admin) -> Result<Vec<ClusterNode>, ClientError> {
    let quorum = admin.describe_quorum().await?;
    let mut all = BTreeMap::new();
    for id in quorum.voters.iter().map(|voter| voter.id) {
        let address =
            quorum.endpoints.iter().find(|(node_id, ..)| *node_id == id).map(|(.., at)| at.clone());
        all.insert(
            id,
            ClusterNode {
                id,
                is_broker: false,
                is_voter: true,
                is_quorum_leader: quorum.leader == Some(id),
                address,
            },
        );
    }
    for broker in admin.describe_cluster().await?.brokers {
        let node: &mut ClusterNode = all.entry(broker.id).or_default();
        node.id = broker.id;
        node.is_broker = true;
        node.address = Some(broker.address);
    }
    Ok(all.into_values().collect())
}

/// The configs by which a node is recognized as Ottla; no other Kafka API exposes a node's software.
pub(crate) const SOFTWARE_KEYS: [&str; 2] = ["ottla.version", "ottla.durability"];

/// The Ottla release of a node with these configs, or `None` for Kafka. Kafka returns no value for a key that it does not
/// know, even if the key is set.
pub(crate) fn ottla_release<'a>(
    configs: impl Iterator<Item = (&'a str, Option<&'a str>)> + Clone,
) -> Option<&'a str> {
    let [version, durability] = SOFTWARE_KEYS.map(|key| configs.clone().find(|it| it.0 == key)?.1);
    // The first release has no `ottla.version`.
    version.or_else(|| durability.map(|_| "0.1.0"))
}

/// An admin client with the same credentials that bootstraps from the brokers among `nodes`.
pub(crate) fn admin_for_brokers(admin: &Admin, nodes: &[ClusterNode]) -> Admin {
    let mut options = admin.client().options().clone();
    options.bootstrap = nodes
        .iter()
        .filter(|node| node.is_broker)
        .filter_map(|node| node.address.clone())
        .collect();
    Admin::new(Client::new(options))
}

impl ClusterNode {
    /// The node's roles in `process.roles` format.
    pub(crate) fn roles(&self) -> &'static str {
        match (self.is_broker, self.is_voter) {
            (true, true) => "broker,controller",
            (true, false) => "broker",
            (false, _) => "controller",
        }
    }

    /// Opens a new connection with the client's credentials. This often fails for controllers, which may reject
    /// clients.
    pub(crate) async fn connect(&self, admin: &Admin) -> Result<Connection, String> {
        self.connect_with(&admin.client().options().connection).await
    }

    /// Like [`Self::connect`], with other credentials.
    pub(crate) async fn connect_with(
        &self,
        options: &ConnectionOptions,
    ) -> Result<Connection, String> {
        let address = self.address.clone().ok_or("the quorum does not report its address")?;
        Connection::open(address, options).await.map_err(|error| error.to_string())
    }
}
