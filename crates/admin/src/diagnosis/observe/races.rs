//! Looks again at what a restart or a reassignment between two requests makes look like a fault.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use ottla_client::{Admin, TopicMetadata, TopicPartition};
use ottla_types::NodeId;

use super::broker;
use crate::diagnosis::observations::BrokerObservation;
use crate::diagnosis::{Contact, Observations};
use crate::partitions::is_healthy;

/// Those of the `running` brokers that refused or closed a connection only because they were restarting.
pub(super) async fn find_restarted(
    admin: &Admin,
    observed: &Observations,
    running: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let is_suspect = |it: &&BrokerObservation| {
        running.contains(&it.node.id) && matches!(it.contact, Contact::Refused | Contact::Closes)
    };

    let changes = observed.brokers.iter().filter(is_suspect).map(async |it| {
        let contact = broker::contact(admin, &it.node, &observed.metadata).await;
        (contact != it.contact).then_some(it.node.id)
    });
    join_all(changes).await.into_iter().flatten().collect()
}

/// Updates the partitions whose reassignment has completed between the metadata and the list of reassignments. Their new
/// replicas would seem to be out of sync.
pub(super) async fn update_reassigned(admin: &Admin, observed: &mut Observations) {
    let Ok(moving) = &observed.reassignments else { return };
    let has_fault = |topic: &TopicMetadata| {
        topic.partitions.iter().any(|it| {
            !is_healthy(it, moving.get(&TopicPartition::new(topic.name.as_str(), it.index)))
        })
    };
    if !observed.metadata.topics.iter().any(has_fault) {
        return;
    }

    // If this fails, the first observation stands.
    let Ok(later) = admin.client().metadata(None, false).await else { return };
    let later = BTreeMap::from_iter(later.topics.into_iter().map(|it| (it.name, it.partitions)));

    for topic in &mut observed.metadata.topics {
        for (old, new) in
            topic.partitions.iter_mut().zip(later.get(&topic.name).into_iter().flatten())
        {
            if old.index == new.index && old.replicas != new.replicas && is_healthy(new, None) {
                old.clone_from(new);
            }
        }
    }
}
