//! `ottla cluster upgrade`: the release that each node runs, and the feature levels that enable new functionality.
//!
//! The status covers only the nodes that respond. Whether a level change is allowed is finally decided by the
//! controller, which knows the supported features of all registered nodes.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use ottla_client::{Admin, Connection, FeatureUpgrade, ResourceType};
use ottla_metadata::features::{Feature, METADATA_VERSION, MetadataVersion};
use ottla_protocol::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use serde::Serialize;

use super::nodes::{ClusterNode, SOFTWARE_KEYS, list_nodes, ottla_release};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_list, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla cluster upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show each node's release, the features that `finalize` would enable, and any nodes that do not support them yet
    Status,
    /// Upgrade all features except kraft.version to the levels of a release; every node must support those levels
    Finalize {
        /// Kafka release whose feature levels to use, such as 4.4; defaults to 4.3
        #[arg(long, value_name = "VERSION", value_parser = parse_release)]
        to: Option<MetadataVersion>,
        #[command(flatten)]
        how: ConfirmArgs,
    },
    /// Downgrade all features except kraft.version to the levels of an older release, or report why that is impossible
    Downgrade {
        /// Kafka release whose feature levels to use, such as 4.1
        #[arg(long, value_name = "VERSION", value_parser = parse_release)]
        to: MetadataVersion,
        #[command(flatten)]
        how: ConfirmArgs,
    },
}

/// The dry-run and confirmation options.
#[derive(Debug, Args)]
pub(crate) struct ConfirmArgs {
    /// Validate the change without applying it
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn parse_release(text: &str) -> Result<MetadataVersion, String> {
    let oldest = MetadataVersion::MINIMUM;
    let newest = MetadataVersion::MAXIMUM;
    let found = MetadataVersion::parse(text).filter(|version| *version <= newest);
    found.ok_or_else(|| {
        format!("supported releases are {} to {}", oldest.release(), newest.release())
    })
}

type Levels = BTreeMap<String, i16>;

#[derive(Default, Serialize)]
struct NodeStatus {
    id: u32,
    roles: &'static str,
    software: Option<String>,
    /// Minimum and maximum supported level of each feature.
    supports: BTreeMap<String, (i16, i16)>,
    /// The error if the node could not be queried.
    error: Option<String>,
}

#[derive(Debug, Serialize)]
struct LevelChange {
    feature: &'static str,
    from: i16,
    to: i16,
    effect: String,
    /// Whether the change affects the metadata record format, which rules out a downgrade.
    irreversible: bool,
    /// Nodes that do not support the level.
    waits_for: Vec<u32>,
}

#[derive(Serialize)]
struct UpgradeStatus {
    nodes: Vec<NodeStatus>,
    levels: Levels,
    changes: Vec<LevelChange>,
}

pub(crate) fn format_level(feature: &str, level: i16) -> String {
    match MetadataVersion::from_level(level) {
        Some(version) if feature == METADATA_VERSION => version.to_string(),
        _ => level.to_string(),
    }
}

impl Render for UpgradeStatus {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["node", "roles", "software", "supports up to"]);
        for node in &self.nodes {
            let newest = node
                .supports
                .get(METADATA_VERSION)
                .map(|range| format_level(METADATA_VERSION, range.1));
            table.row([
                node.id.to_string(),
                node.roles.to_owned(),
                format_or_dash(node.software.as_ref()),
                format_or_dash(newest),
            ]);
        }
        text.table(&table);

        for (id, error) in
            self.nodes.iter().filter_map(|node| Some((node.id, node.error.as_ref()?)))
        {
            text.line(format!("Failed to query node {id}: {error}"));
        }

        text.blank_line();
        if self.changes.is_empty() {
            let level = self
                .levels
                .get(METADATA_VERSION)
                .map(|level| format_level(METADATA_VERSION, *level));
            return text.line(format!(
                "Nothing to change: metadata.version is {}.",
                format_or_dash(level)
            ));
        }

        let is_downgrade = self.changes.iter().any(|change| change.to < change.from);
        let effect = if is_downgrade { "disables" } else { "enables" };
        let mut table =
            Table::new(&["feature", "current", "target", "blocked by", "reversible", effect]);
        for LevelChange { feature, from, to, effect, irreversible, waits_for } in &self.changes {
            let reversible = if *irreversible { "no" } else { "yes" };
            table.row([
                (*feature).to_owned(),
                format_level(feature, *from),
                format_level(feature, *to),
                if *irreversible && to < from {
                    "metadata format".to_owned()
                } else {
                    format_list(waits_for)
                },
                reversible.to_owned(),
                effect.clone(),
            ]);
        }
        text.table(&table);
    }
}

pub(super) async fn run(
    command: UpgradeCommand,
    admin: &Admin,
    terminal: Terminal,
) -> Result<(), Failure> {
    let (to, direction, confirmation) = match command {
        UpgradeCommand::Status => (None, FeatureUpgrade::Upgrade, None),
        UpgradeCommand::Finalize { to, how } => (to, FeatureUpgrade::Upgrade, Some(how)),
        UpgradeCommand::Downgrade { to, how } => {
            (Some(to), FeatureUpgrade::SafeDowngrade, Some(how))
        }
    };

    let features = admin.describe_features().await?.into_iter();
    let levels = features.filter_map(|feature| Some((feature.name, feature.finalized?))).collect();
    let mut nodes = Vec::new();
    for member in list_nodes(admin).await? {
        nodes.push(query_node(admin, &member).await);
    }

    let mut changes = plan_level_changes(&levels, &nodes, to.unwrap_or(MetadataVersion::LATEST));
    changes.retain(|change| (change.from < change.to) == (direction == FeatureUpgrade::Upgrade));
    let status = UpgradeStatus { nodes, levels, changes };
    terminal.print(&status)?;

    let Some(confirmation) = confirmation else { return Ok(()) };
    if status.changes.is_empty() {
        return Ok(());
    }

    status.changes.iter().try_for_each(LevelChange::check)?;
    if status.changes.iter().any(|change| change.feature == Feature::Group.name() && change.to == 0)
    {
        check_consumer_protocol_unused(admin).await?;
    }

    let updates: Vec<_> = status.changes.iter().map(|change| (change.feature, change.to)).collect();
    admin.update_features(&updates, direction, true).await?;
    if confirmation.dry_run {
        terminal.info("The controller would accept this change. Nothing was changed.");
        return Ok(());
    }

    terminal.confirm(confirmation.yes, "Change these feature levels?")?;
    admin.update_features(&updates, direction, false).await?;
    terminal.info("Feature levels updated.");
    Ok(())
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
    let change = |feature, to, effect: String, irreversible| {
        let lacks_support = |node: &&NodeStatus| {
            let (min, max) = node.supports.get(feature).copied().unwrap_or_default();
            node.error.is_none() && !(min..=max).contains(&to)
        };
        let waits_for = nodes.iter().filter(lacks_support).map(|node| node.id).collect();
        LevelChange {
            feature,
            from: levels.get(feature).copied().unwrap_or(0),
            to,
            effect,
            irreversible,
            waits_for,
        }
    };

    let current = levels
        .get(METADATA_VERSION)
        .copied()
        .and_then(MetadataVersion::from_level)
        .unwrap_or(release);
    let mut all = vec![change(
        METADATA_VERSION,
        release.level(),
        differing_capabilities(current, release),
        current.formats_differ(release),
    )];

    for feature in Feature::ALL {
        let effect = match feature {
            // A `kraft.version` upgrade needs config changes on every node, so it is done separately (docs/operate/quorum.md).
            Feature::Kraft => continue,
            Feature::Transaction => "protection against hanging transactions (KIP-890)",
            Feature::Group => "group.protocol=consumer (KIP-848)",
            Feature::EligibleLeaderReplicas => "eligible leader replicas (KIP-966)",
            // An operator can enable level 2 (dead-letter queues) on its own; keep it unless the release is lowered.
            Feature::Share
                if levels.get(feature.name()) == Some(&2)
                    && release == MetadataVersion::LATEST
                    && current <= release =>
            {
                continue;
            }
            Feature::Share
                if levels.get(feature.name()).is_some_and(|level| *level > 0)
                    && feature.default_level(release) > 0 =>
            {
                "dead-letter queues (KIP-1191)"
            }
            Feature::Share => "share groups",
            Feature::Streams => "streams groups",
        };
        all.push(change(feature.name(), feature.default_level(release), effect.to_owned(), false));
    }

    all.retain(|change| change.from != change.to);
    all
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
            format!("{feature} {to} is not supported by node {}", format_list(&self.waits_for));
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
    let text = format!("group.version 0 would break these groups: {}", format_list(&active_groups));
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
            plan_level_changes(&levels, &[node(1, 30), node(2, 27)], parse_release(to).unwrap())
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
            let changes = plan_level_changes(&levels, &[], parse_release(to).unwrap());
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
