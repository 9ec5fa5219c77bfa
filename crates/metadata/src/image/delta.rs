//! Differences between two images, for components that react to metadata changes.
//!
//! The images share unchanged subtrees, which the comparison skips, so its cost depends on the size of the change.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use ottla_types::{NodeId, PartitionIndex, Uuid};

use super::ClusterImage;
use super::broker::{BrokerRegistration, ControllerRegistration};
use super::resource::{ConfigResource, QuotaEntity};
use super::security::{Acl, DelegationToken, ScramCredential, ScramKey};
use super::topic::{PartitionState, TopicImage};

/// A value before and after a change; `None` if it did not exist. At least one is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed<T> {
    /// Before.
    pub old: Option<T>,
    /// After.
    pub new: Option<T>,
}

/// A partition that was created, changed, or deleted with its topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionDelta {
    /// The topic after the change, or before it if it was deleted.
    pub topic: Arc<TopicImage>,
    /// The partition.
    pub partition: PartitionIndex,
    /// Its state before and after.
    pub state: Changed<Arc<PartitionState>>,
}

/// The difference between two images.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ImageDelta {
    /// Features by name, with their levels.
    pub features: Vec<(String, Changed<i16>)>,
    /// Brokers that registered, changed or were removed.
    pub brokers: Vec<(NodeId, Changed<Arc<BrokerRegistration>>)>,
    /// Controllers that registered, changed or were removed.
    pub controllers: Vec<(NodeId, Changed<Arc<ControllerRegistration>>)>,
    /// Created topics.
    pub topics_created: Vec<Arc<TopicImage>>,
    /// Deleted topics; a topic that was deleted and created again is in both lists.
    pub topics_deleted: Vec<Arc<TopicImage>>,
    /// Created, changed and deleted partitions, including those of created and deleted topics.
    pub partitions: Vec<PartitionDelta>,
    /// Resources whose dynamic configs differ.
    pub configs: Vec<ConfigResource>,
    /// Entities whose client quotas differ.
    pub quotas: Vec<QuotaEntity>,
    /// Whether a block of producer ids was allocated.
    pub producer_ids: bool,
    /// ACLs that were created or removed, by id.
    pub acls: Vec<(Uuid, Changed<Arc<Acl>>)>,
    /// SCRAM credentials that were set or removed.
    pub scram: Vec<(ScramKey, Changed<Arc<ScramCredential>>)>,
    /// Delegation tokens that were created, renewed or removed, by id.
    pub tokens: Vec<(String, Changed<Arc<DelegationToken>>)>,
    /// The keys of the changed ACLs, SCRAM credentials and delegation tokens.
    #[deprecated(since = "0.1.1", note = "use `acls`, `scram` and `tokens`")]
    #[allow(deprecated, reason = "kept for backward compatibility")]
    pub kept: Vec<crate::KeptKey>,
}

impl ImageDelta {
    /// Compares two images.
    pub fn between(old: &ClusterImage, new: &ClusterImage) -> Self {
        let mut delta = Self {
            features: collect_changes(old.features.diff(&new.features)),
            brokers: collect_changes(old.brokers.diff(&new.brokers)),
            controllers: collect_changes(old.controllers.diff(&new.controllers)),
            configs: changed_keys(old.configs.diff(&new.configs)),
            quotas: changed_keys(old.quotas.diff(&new.quotas)),
            producer_ids: old.next_producer_id != new.next_producer_id,
            acls: collect_changes(old.acls().diff(new.acls())),
            scram: collect_changes(old.scram_credentials().diff(new.scram_credentials())),
            tokens: collect_changes(old.delegation_tokens().diff(new.delegation_tokens())),
            ..Self::default()
        }
        .with_security_keys();

        for item in old.topics.diff(&new.topics) {
            match item {
                DiffItem::Add(_, topic) => {
                    delta.topics_created.push(Arc::clone(topic));
                    delta
                        .add_all_partitions(topic, |state| Changed { old: None, new: Some(state) });
                }
                DiffItem::Remove(_, topic) => {
                    delta.topics_deleted.push(Arc::clone(topic));
                    delta
                        .add_all_partitions(topic, |state| Changed { old: Some(state), new: None });
                }
                DiffItem::Update { old: (_, before), new: (_, after) } => {
                    let partitions = collect_changes(before.partitions.diff(&after.partitions));
                    delta.partitions.extend(partitions.into_iter().map(|(partition, state)| {
                        PartitionDelta { topic: Arc::clone(after), partition, state }
                    }));
                }
            }
        }

        delta
    }

    /// Whether the images are equal.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn add_all_partitions(
        &mut self,
        topic: &Arc<TopicImage>,
        changed: impl Fn(Arc<PartitionState>) -> Changed<Arc<PartitionState>>,
    ) {
        self.partitions.extend(topic.partitions.iter().map(|(partition, state)| PartitionDelta {
            topic: Arc::clone(topic),
            partition: *partition,
            state: changed(Arc::clone(state)),
        }));
    }
}

fn collect_changes<'a, K: Clone + 'a, V: Clone + 'a>(
    diff: impl Iterator<Item = DiffItem<'a, 'a, K, V>>,
) -> Vec<(K, Changed<V>)> {
    diff.map(|item| match item {
        DiffItem::Add(key, new) => (key.clone(), Changed { old: None, new: Some(new.clone()) }),
        DiffItem::Remove(key, old) => (key.clone(), Changed { old: Some(old.clone()), new: None }),
        DiffItem::Update { old: (key, old), new: (_, new) } => {
            (key.clone(), Changed { old: Some(old.clone()), new: Some(new.clone()) })
        }
    })
    .collect()
}

fn changed_keys<'a, K: Clone + 'a, V: Clone + 'a>(
    diff: impl Iterator<Item = DiffItem<'a, 'a, K, V>>,
) -> Vec<K> {
    collect_changes(diff).into_iter().map(|(key, _)| key).collect()
}
