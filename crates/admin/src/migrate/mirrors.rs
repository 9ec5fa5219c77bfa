//! The way back to Kafka for a cluster that has had a mirror: `ottla.mirror.version` must leave its metadata first.

use std::collections::BTreeSet;

use ottla_client::FeatureUpgrade;
use ottla_config::MirrorConfig;
use ottla_metadata::mirror::{FEATURE, MirrorLink, SOURCE};
use ottla_types::ErrorCode;

use super::inspector::ClusterInspector;
use super::inventory::{Inventory, Software};
use super::obstacles::{Kind, Obstacles, Severity};
use crate::Failure;
use crate::cluster::restart::Waiter;

const REPLAY_STATUS: &str = "ottla.status.metadata.mirror.feature";

const MIRROR: Kind = Kind {
    problem: "mirror_exists",
    severity: Severity::Blocker,
    advice: "Promote or delete its topics, and run `ottla mirror delete`.",
};
const FEATURE_STAYS: Kind = Kind {
    problem: "mirror_feature_in_use",
    severity: Severity::Blocker,
    advice: "Kafka could take a new producer's records for duplicates of mirrored ones. Repeat the command later, while \
     all nodes run.",
};
const FEATURE_ENDS: Kind = Kind {
    problem: "mirror_feature_lowered",
    severity: Severity::Warning,
    advice: "Promoted topics become ordinary ones, and `ottla mirror reverse` no longer finds them.",
};

/// Why the feature cannot be lowered.
#[derive(Clone, Debug)]
pub(super) enum Refusal {
    /// The controller's reason.
    Rejected(String),
    /// Why that is unknown.
    Unchecked(String),
}

fn has_feature(inventory: &Inventory) -> bool {
    inventory.finalized().get(FEATURE).is_some_and(|level| *level > 0)
}

/// Asks the controller, without changing anything.
pub(super) async fn query_refusal(
    inspector: &ClusterInspector<'_>,
    inventory: &Inventory,
) -> Option<Refusal> {
    if !has_feature(inventory) {
        return None;
    }
    // It could not confirm its snapshot.
    if let Some(down) = inventory.nodes.iter().find(|it| it.report.is_err()) {
        return Some(Refusal::Unchecked(format!("node {} is down", down.node.id)));
    }

    let levels = [(FEATURE, 0)];
    let checked = inspector.admin.update_features(&levels, FeatureUpgrade::SafeDowngrade, true);
    let error = checked.await.err()?;

    Some(match error.code() {
        Some(ErrorCode::InvalidUpdateVersion) => Refusal::Rejected(error.to_string()),
        _ => Refusal::Unchecked(error.to_string()),
    })
}

pub(super) fn check_way_to_kafka(inventory: &Inventory, found: &mut Obstacles) {
    if !has_feature(inventory) {
        return;
    }

    let keys = inventory.reports(Software::Ottla).flat_map(|(_, report)| report.configs.keys());
    let mirrors = BTreeSet::from_iter(keys.filter_map(|key| Some(MirrorConfig::split_key(key)?.0)));
    let detail = |mirror: &str| format!("Kafka cannot run mirror {mirror}");
    mirrors.iter().for_each(|mirror| found.add(MIRROR, detail(mirror), None));

    for topic in &inventory.topics {
        let link = topic.overrides.get(SOURCE).and_then(|it| MirrorLink::parse(it.as_deref()?));
        if let Some(link) = link {
            found.add(MIRROR, detail(&link.mirror), Some(topic.name.clone()));
        }
    }

    match &inventory.mirror_refusal {
        _ if !mirrors.is_empty() => {}
        Some(Refusal::Rejected(reason)) => found.add(FEATURE_STAYS, reason.clone(), None),
        Some(Refusal::Unchecked(reason)) => {
            found.add(FEATURE_STAYS, format!("{FEATURE} cannot be lowered: {reason}"), None);
        }
        None => found.add(FEATURE_ENDS, format!("{FEATURE} will be lowered to 0 first"), None),
    }
}

/// Lowers the feature, and waits until no node would replay it. An interrupted run may have lowered it already.
pub(super) async fn remove_feature(
    inspector: &ClusterInspector<'_>,
    inventory: &Inventory,
    waiter: Waiter<'_>,
) -> Result<(), Failure> {
    if has_feature(inventory) {
        inspector.reporter.info(&format!("lowering {FEATURE} to 0"));
        inspector
            .admin
            .update_features(&[(FEATURE, 0)], FeatureUpgrade::SafeDowngrade, false)
            .await?;
    }

    for it in inventory.nodes.iter().filter(|it| it.runs(Software::Ottla)) {
        let check = async || match inspector.query_status(&it.node, REPLAY_STATUS).await? {
            Some(replays) if replays == "true" => {
                Err(format!("node {} has no metadata snapshot without {FEATURE}", it.node.id))
            }
            _ => Ok(()),
        };
        waiter.poll_until_ok(check).await?;
    }
    Ok(())
}
