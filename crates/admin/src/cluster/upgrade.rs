//! The release that each node runs, and the feature levels that enable new functionality.
//!
//! The status covers only the nodes that respond. Whether a level change is allowed is finally decided by the
//! controller, which knows the supported features of all registered nodes.

use std::collections::BTreeMap;

use ottla_client::{Admin, Connection, FeatureUpgrade, ResourceType};
use ottla_metadata::features::{Feature, METADATA_VERSION, MetadataVersion};
use ottla_protocol::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use serde::Serialize;

use super::comma_separated;
use super::nodes::{ClusterNode, SOFTWARE_KEYS, list_nodes, ottla_release};
use crate::{Exit, Failure};

type Levels = BTreeMap<String, i16>;

/// The release and features of one node.
#[derive(Default, Serialize)]
pub struct NodeStatus {
    /// The node id.
    pub id: u32,
    /// The node's roles in `process.roles` format.
    pub roles: &'static str,
    /// Its software's name and version; `None` if its configs cannot be read.
    pub software: Option<String>,
    /// Minimum and maximum supported level of each feature.
    pub supports: BTreeMap<String, (i16, i16)>,
    /// The error if the node could not be queried.
    pub error: Option<String>,
}

/// A change of one feature's level.
#[derive(Debug, Serialize)]
pub struct LevelChange {
    /// The feature's name.
    pub feature: &'static str,
    /// The finalized level.
    pub from: i16,
    /// The target level.
    pub to: i16,
    /// What the change enables or disables.
    pub effect: String,
    /// Whether the change affects the metadata record format, which rules out a downgrade.
    pub irreversible: bool,
    /// Nodes that do not support the level.
    pub waits_for: Vec<u32>,
}

/// What each node supports, and the changes that lead to the feature levels of a release.
#[derive(Serialize)]
pub struct UpgradeStatus {
    /// All brokers and voters.
    pub nodes: Vec<NodeStatus>,
    /// The finalized level of each feature.
    pub levels: Levels,
    /// The changes in the requested direction.
    pub changes: Vec<LevelChange>,
    #[serde(skip)]
    direction: FeatureUpgrade,
}

/// Formats a level of `metadata.version` as in `4.3-IV0`, and any other as a number.
pub fn format_level(feature: &str, level: i16) -> String {
    match MetadataVersion::from_level(level) {
        Some(version) if feature == METADATA_VERSION => version.to_string(),
        _ => level.to_string(),
    }
}

impl UpgradeStatus {
    /// Queries the nodes, and plans the changes towards `release` that go in `direction`.
    pub async fn fetch(
        admin: &Admin,
        release: MetadataVersion,
        direction: FeatureUpgrade,
    ) -> Result<Self, Failure> {
        let features = admin.describe_features().await?.into_iter();
        let levels =
            features.filter_map(|feature| Some((feature.name, feature.finalized?))).collect();

        let mut nodes = Vec::new();
        for member in list_nodes(admin).await? {
            nodes.push(query_node(admin, &member).await);
        }

        let mut changes = plan_level_changes(&levels, &nodes, release);
        changes
            .retain(|change| (change.from < change.to) == (direction == FeatureUpgrade::Upgrade));
        Ok(Self { nodes, levels, changes, direction })
    }

    /// Fails if a change is impossible or would break a group, or if the controller would reject it.
    pub async fn validate(&self, admin: &Admin) -> Result<(), Failure> {
        self.changes.iter().try_for_each(LevelChange::check)?;

        let disables_consumer_protocol =
            |change: &LevelChange| change.feature == Feature::Group.name() && change.to == 0;
        if self.changes.iter().any(disables_consumer_protocol) {
            check_consumer_protocol_unused(admin).await?;
        }

        admin.update_features(&self.updates(), self.direction, true).await?;
        Ok(())
    }

    /// Makes the changes. Call [`Self::validate`] first, because the controller does not check the groups.
    pub async fn apply(&self, admin: &Admin) -> Result<(), Failure> {
        admin.update_features(&self.updates(), self.direction, false).await?;
        Ok(())
    }

    fn updates(&self) -> Vec<(&str, i16)> {
        self.changes.iter().map(|change| (change.feature, change.to)).collect()
    }
}

async fn query_node(admin: &Admin, member: &ClusterNode) -> NodeStatus {
    let mut status = NodeStatus { id: member.id.0, roles: member.roles(), ..NodeStatus::default() };
    match member.connect(admin).await {
        Ok(connection) => {
            let features = connection.api_versions().supported_features.iter();
            status.supports = features
                .map(|feature| {
                    (feature.name.to_string(), (feature.min_version, feature.max_version))
                })
                .collect();
            status.software = fetch_software_version(&connection, member).await;
        }
        Err(error) => status.error = Some(error),
    }
    status
}

/// The node's software name and version; `None` if the client is not allowed to read its configs.
async fn fetch_software_version(connection: &Connection, member: &ClusterNode) -> Option<String> {
    let resources = vec![DescribeConfigsResource {
        resource_type: ResourceType::Broker.code(),
        resource_name: member.id.to_string().into(),
        configuration_keys: Some(SOFTWARE_KEYS.map(Into::into).into()),
    }];
    let response =
        connection.send(&DescribeConfigsRequest { resources, ..Default::default() }).await.ok()?;
    let configs = &response.results.first().filter(|result| result.error_code == 0)?.configs;
    let version = ottla_release(configs.iter().map(|it| (it.name.as_str(), it.value.as_deref())));
    Some(version.map_or_else(|| "Apache Kafka".to_owned(), |version| format!("Ottla {version}")))
}

/// The changes needed to reach the default feature levels of `release`.
fn plan_level_changes(
    levels: &Levels,
    nodes: &[NodeStatus],
    release: MetadataVersion,
) -> Vec<LevelChange> {
    let level_of = |feature: &str| levels.get(feature).copied();
    let current =
        level_of(METADATA_VERSION).and_then(MetadataVersion::from_level).unwrap_or(release);

    let mut all = vec![LevelChange {
        feature: METADATA_VERSION,
        from: level_of(METADATA_VERSION).unwrap_or(0),
        to: release.level(),
        effect: differing_capabilities(current, release),
        irreversible: current.formats_differ(release),
        waits_for: nodes_without_support(nodes, METADATA_VERSION, release.level()),
    }];

    for feature in Feature::ALL {
        let from = level_of(feature.name()).unwrap_or(0);
        let to = feature.default_level(release);

        let effect = match feature {
            // A `kraft.version` upgrade needs config changes on every node, so it is done separately (docs/operate/quorum.md).
            Feature::Kraft => continue,
            Feature::Transaction => "protection against hanging transactions (KIP-890)",
            Feature::Group => "group.protocol=consumer (KIP-848)",
            Feature::EligibleLeaderReplicas => "eligible leader replicas (KIP-966)",
            // An operator can enable level 2 (dead-letter queues) on its own; keep it unless the release is lowered.
            Feature::Share
                if from == 2 && release == MetadataVersion::LATEST && current <= release =>
            {
                continue;
            }
            Feature::Share if from > 0 && to > 0 => "dead-letter queues (KIP-1191)",
            Feature::Share => "share groups",
            Feature::Streams => "streams groups",
        };

        all.push(LevelChange {
            feature: feature.name(),
            from,
            to,
            effect: effect.to_owned(),
            irreversible: false,
            waits_for: nodes_without_support(nodes, feature.name(), to),
        });
    }

    all.retain(|change| change.from != change.to);
    all
}

/// The ids of the nodes that have responded, and do not support this level.
fn nodes_without_support(nodes: &[NodeStatus], feature: &str, level: i16) -> Vec<u32> {
    let lacks_support = |node: &&NodeStatus| {
        let (min, max) = node.supports.get(feature).copied().unwrap_or_default();
        node.error.is_none() && !(min..=max).contains(&level)
    };
    nodes.iter().filter(lacks_support).map(|node| node.id).collect()
}

/// Lists the metadata capabilities that only one of the two versions supports.
fn differing_capabilities(one: MetadataVersion, other: MetadataVersion) -> String {
    let differs = |has: fn(MetadataVersion) -> bool, name| (has(one) != has(other)).then_some(name);
    let names = [
        differs(MetadataVersion::supports_scram, "SCRAM users"),
        differs(MetadataVersion::supports_delegation_tokens, "delegation tokens"),
        differs(MetadataVersion::supports_controller_registration, "controller registration"),
        differs(MetadataVersion::supports_directory_assignment, "multiple log directories"),
        differs(MetadataVersion::supports_elr, "eligible leader replicas"),
        differs(MetadataVersion::supports_cordoned_directories, "cordoned directories"),
        differs(MetadataVersion::supports_cidr_acls, "ACLs for subnets"),
        differs(MetadataVersion::supports_controller_unregistration, "controller unregistration"),
    ];
    let names: Vec<_> = names.into_iter().flatten().collect();
    if names.is_empty() { "newer inter-node request versions".to_owned() } else { names.join(", ") }
}

impl LevelChange {
    fn check(&self) -> Result<(), Failure> {
        let feature = self.feature;
        let to = format_level(self.feature, self.to);
        if let Some(current) = MetadataVersion::from_level(self.from)
            && self.irreversible
            && self.to < self.from
        {
            let lowest = MetadataVersion::supported()
                .find(|older| !older.formats_differ(current))
                .unwrap_or(current);
            let text = format!(
                "cannot downgrade {feature} to {to}: the metadata record format changed in {lowest}"
            );
            return Err(Failure::new(Exit::Conflict, text).with_hint(format!(
                "The lowest possible level is {lowest}. Use `ottla cluster features --downgrade` to disable \
                 individual features."
            )));
        }

        if self.waits_for.is_empty() {
            return Ok(());
        }
        let text =
            format!("{feature} {to} is not supported by node {}", comma_separated(&self.waits_for));
        Err(Failure::new(Exit::Conflict, text).with_hint(
            "Upgrade every node first (`ottla cluster roll`), or choose another release with --to.",
        ))
    }
}

/// Fails if a non-empty group uses `group.protocol=consumer`; the controller does not check this before disabling it.
async fn check_consumer_protocol_unused(admin: &Admin) -> Result<(), Failure> {
    let groups = admin.list_groups().await?.into_iter();
    let active_groups = groups
        .filter(|group| group.kind.eq_ignore_ascii_case("consumer") && group.state != "Empty");
    let active_groups: Vec<_> = active_groups.map(|group| group.id).collect();
    if active_groups.is_empty() {
        return Ok(());
    }
    let text =
        format!("group.version 0 would break these groups: {}", comma_separated(&active_groups));
    Err(Failure::new(Exit::Conflict, text)
        .with_hint("Switch their consumers from group.protocol=consumer to classic first."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_change_is_blocked_by_nodes_without_support() {
        let node = |id, newest| NodeStatus {
            id,
            supports: [(METADATA_VERSION.to_owned(), (7, newest))].into(),
            ..Default::default()
        };
        let levels = [(METADATA_VERSION.to_owned(), 25)].into();
        let first = |to| {
            plan_level_changes(
                &levels,
                &[node(1, 30), node(2, 27)],
                MetadataVersion::parse(to).unwrap(),
            )
            .remove(0)
        };
        assert!(first("4.1").check().is_ok() && !first("4.1").irreversible);
        assert!(first("4.3").irreversible);
        assert_eq!(
            first("4.3").check().unwrap_err().message,
            "metadata.version 4.3-IV0 is not supported by node 2"
        );
        assert!(first("3.9").check().unwrap_err().message.contains("format changed in 4.0-IV1"));
    }

    #[test]
    fn levels_of_4_4_are_planned_in_both_directions() {
        let plan = |metadata, share, to| {
            let mut levels = Levels::from_iter(Feature::ALL.iter().map(|feature| {
                (feature.name().to_owned(), feature.default_level(MetadataVersion::LATEST))
            }));
            levels.insert(METADATA_VERSION.to_owned(), metadata);
            levels.insert(Feature::Share.name().to_owned(), share);
            let changes = plan_level_changes(&levels, &[], MetadataVersion::parse(to).unwrap());
            Vec::from_iter(changes.iter().map(|it| format!("{}: {}", it.to, it.effect)))
        };
        assert_eq!(
            plan(30, 1, "4.4"),
            ["33: ACLs for subnets, controller unregistration", "2: dead-letter queues (KIP-1191)"]
        );
        assert_eq!(plan(31, 2, "4.3")[1], "1: dead-letter queues (KIP-1191)");
        assert!(plan(30, 2, "4.3").is_empty());
    }
}
