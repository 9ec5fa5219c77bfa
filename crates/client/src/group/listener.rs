//! Notifies the application of changes to a member's assignment.

use std::fmt;

use ottla_types::PartitionIndex;

/// A change of a member's assignment; see [`crate::GroupConsumer::set_rebalance_listener`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RebalanceEvent {
    /// A rebalance has completed, and added these partitions; there may be none.
    Assigned(PartitionList),
    /// The member has released these partitions, in a rebalance or because it is leaving.
    Revoked(PartitionList),
    /// The member was fenced, so other members may already own these partitions.
    Lost(PartitionList),
}

type PartitionList = Vec<(String, PartitionIndex)>;

#[derive(Default)]
pub(super) struct Listener(pub(super) Option<Box<dyn FnMut(RebalanceEvent) + Send + Sync>>);

impl Listener {
    pub(super) fn notify_assigned(&mut self, added: PartitionList) {
        if let Some(listener) = &mut self.0 {
            listener(RebalanceEvent::Assigned(added));
        }
    }

    /// Reports revoked or lost partitions, if there are any.
    pub(super) fn notify_removed<'a>(
        &mut self,
        event: fn(PartitionList) -> RebalanceEvent,
        removed: impl IntoIterator<Item = &'a (String, PartitionIndex)>,
    ) {
        let Some(listener) = &mut self.0 else { return };
        let removed: PartitionList = removed.into_iter().cloned().collect();
        if !removed.is_empty() {
            listener(event(removed));
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").finish_non_exhaustive()
    }
}
