//! What the nodes of a cluster run, and how they and the topics are configured.

use std::collections::BTreeMap;
use std::fmt;

use ottla_types::NodeId;
use serde::{Deserialize, Serialize};

use super::mirrors::Refusal;
use crate::cluster::nodes::ClusterNode;

/// What a node runs.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Software {
    /// Apache Kafka.
    Kafka,
    /// Any release of Ottla.
    Ottla,
}

impl Software {
    /// The value of `OTTLA_TARGET`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Ottla => "ottla",
        }
    }
}

impl fmt::Display for Software {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kafka => "Kafka",
            Self::Ottla => "Ottla",
        })
    }
}

/// The lowest and highest level of each feature.
pub(super) type FeatureRanges = BTreeMap<String, (i16, i16)>;
/// Configs by key; `None` if the node hides the value.
pub(super) type Configs = BTreeMap<String, Option<String>>;

/// What a node reports about itself.
#[derive(Clone, Debug)]
pub(super) struct NodeReport {
    pub(super) software: Software,
    pub(super) supported: FeatureRanges,
    pub(super) finalized: BTreeMap<String, i16>,
    /// The static and dynamic configs that are set.
    pub(super) configs: Configs,
}

/// A node and its report, or the reason why it gave none.
#[derive(Clone, Debug)]
pub(super) struct InspectedNode {
    pub(super) node: ClusterNode,
    pub(super) report: Result<NodeReport, String>,
}

impl InspectedNode {
    pub(super) fn runs(&self, software: Software) -> bool {
        self.report.as_ref().is_ok_and(|report| report.software == software)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct TopicReport {
    pub(super) name: String,
    /// Whether a partition stops accepting `acks=all` writes while one of its replicas is down.
    pub(super) lacks_spare_replica: bool,
    /// The topic's own configs.
    pub(super) overrides: Configs,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Inventory {
    pub(super) nodes: Vec<InspectedNode>,
    pub(super) topics: Vec<TopicReport>,
    /// The free space of each node's fullest directory, if it reports any.
    pub(super) free_bytes: BTreeMap<NodeId, u64>,
    /// The topics that `ottla tier restore` has created, or why that is unknown. `None` if there can be none.
    pub(super) restored_topics: Option<Result<Vec<String>, String>>,
    /// The partitions with a replica that is being both added and removed.
    pub(super) redirected_moves: Vec<String>,
    /// Why `ottla.mirror.version` cannot be lowered.
    pub(super) mirror_refusal: Option<Refusal>,
}

impl Inventory {
    /// The nodes that run `software`, by id.
    pub(super) fn reports(&self, software: Software) -> impl Iterator<Item = (u32, &NodeReport)> {
        let all = self.nodes.iter().filter(move |it| it.runs(software));
        all.filter_map(|it| Some((it.node.id.0, it.report.as_ref().ok()?)))
    }

    /// The highest finalized level that any node knows of, for each feature.
    pub(super) fn finalized(&self) -> BTreeMap<&str, i16> {
        let mut levels = BTreeMap::new();
        let reports = self.nodes.iter().filter_map(|it| it.report.as_ref().ok());
        for (name, level) in reports.flat_map(|report| &report.finalized) {
            let highest = levels.entry(name.as_str()).or_insert(*level);
            *highest = (*highest).max(*level);
        }
        levels
    }

    /// The levels that all Kafka nodes support; `None` if no node runs Kafka.
    pub(super) fn kafka_features(&self) -> Option<FeatureRanges> {
        let all = self.reports(Software::Kafka).map(|(_, report)| report.supported.clone());
        all.reduce(|common, other| intersect(common, &other))
    }

    /// The nodes that do not run `target`, in the order of their replacement. The quorum leader is the last voter, so
    /// that the leadership changes only once.
    pub(super) fn steps(&self, target: Software) -> Vec<&ClusterNode> {
        let mut nodes =
            Vec::from_iter(self.nodes.iter().filter(|it| !it.runs(target)).map(|it| &it.node));
        let is_later = |node: &ClusterNode| node.is_voter == (target == Software::Ottla);
        nodes.sort_by_key(|node| (is_later(node), node.is_quorum_leader, node.id));
        nodes
    }
}

/// The levels that are in both sets of ranges.
fn intersect(ranges: FeatureRanges, other: &FeatureRanges) -> FeatureRanges {
    let mut common = FeatureRanges::new();
    for (name, (min, max)) in ranges {
        if let Some(&(other_min, other_max)) = other.get(&name) {
            common.insert(name, (min.max(other_min), max.min(other_max)));
        }
    }
    common
}
