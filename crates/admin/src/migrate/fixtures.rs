//! Made-up inventories for tests.

use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use ottla_types::NodeId;

use super::inventory::{Configs, FeatureRanges, InspectedNode, Inventory, NodeReport, Software};
use super::obstacles::features_of_release;
use crate::cluster::nodes::ClusterNode;

const BASE: &str = "process.roles=broker node.id=1 controller.quorum.voters=9@c:9093 controller.listener.names=C \
    listeners=B://:9092 inter.broker.listener.name=B listener.security.protocol.map=B:PLAINTEXT,C:PLAINTEXT";

/// `text` has `key=value` pairs, and keys whose value is hidden.
pub(super) fn configs(text: &str) -> Configs {
    let entry = |word: &str| match word.split_once('=') {
        Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
        None => (word.to_owned(), None),
    };
    text.split_whitespace().map(entry).collect()
}

pub(super) fn release(name: &str) -> FeatureRanges {
    features_of_release(MetadataVersion::parse(name).unwrap())
}

/// One node per letter: b for a broker, c for a controller, x for both; upper case for the quorum leader.
pub(super) fn cluster(shape: &str, software: Software, extra: &str) -> Inventory {
    let node = |id: u32, letter: char| InspectedNode {
        node: ClusterNode {
            id: NodeId(id),
            is_broker: "bxX".contains(letter),
            is_voter: letter != 'b',
            is_quorum_leader: letter.is_uppercase(),
            address: None,
        },
        report: Ok(NodeReport {
            software,
            supported: release("4.3"),
            finalized: [(METADATA_VERSION.to_owned(), 30)].into(),
            configs: configs(&format!("{BASE} {extra}")),
        }),
    };
    let nodes = (1..).zip(shape.chars()).map(|(id, letter)| node(id, letter)).collect();
    Inventory { nodes, ..Inventory::default() }
}
