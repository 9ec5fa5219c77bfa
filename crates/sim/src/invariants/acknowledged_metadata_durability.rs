//! AcknowledgedMetadataDurability: every result acknowledged to a client is in the image of every later leader.
//!
//! A created topic exists unless a client requested its deletion, and a deleted topic does not exist. A registered
//! broker has its acknowledged epoch or a later one, unless a client requested to unregister it. Allocated producer ids
//! are no longer available for allocation. A config has the acknowledged value or a later one.
//!
//! Source: Kafka's `QuorumController`, which completes a request once its records are committed; Ongaro, dissertation,
//! section 3.6.3 (leader completeness).

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::Uuid;

use super::Invariant;
use crate::event::{AcknowledgedResult, ControllerView, DestructiveRequest, Event, MachineEvent};

/// Checks that every later leader's image has each acknowledged result.
#[derive(Debug, Default)]
pub struct AcknowledgedMetadataDurability {
    created: BTreeSet<Uuid>,
    deleted: BTreeSet<Uuid>,
    deletion_requested: BTreeSet<Uuid>,
    configured: BTreeMap<Uuid, u64>,
    registered: BTreeMap<u32, u64>,
    /// For each broker, the latest epoch that a client requested to unregister.
    unregistered_epochs: BTreeMap<u32, u64>,
    producer_ids_end: u64,
}

impl AcknowledgedMetadataDurability {
    fn record_request(&mut self, request: &DestructiveRequest) {
        match request {
            DestructiveRequest::DeleteTopic(id) => {
                self.deletion_requested.insert(*id);
            }
            DestructiveRequest::Unregister { node, epoch } => {
                let unregistered_epoch = self.unregistered_epochs.entry(*node).or_default();
                *unregistered_epoch = (*unregistered_epoch).max(*epoch);
                self.registered.retain(|broker, registered_epoch| {
                    broker != node || *unregistered_epoch < *registered_epoch
                });
            }
        }
    }

    fn record_result(&mut self, result: &AcknowledgedResult) {
        match result {
            AcknowledgedResult::TopicCreated(id) => {
                self.created.insert(*id);
            }
            AcknowledgedResult::TopicDeleted(id) => {
                self.deleted.insert(*id);
            }
            AcknowledgedResult::Registered { node, epoch } => {
                if self
                    .unregistered_epochs
                    .get(node)
                    .is_none_or(|unregistered_epoch| unregistered_epoch < epoch)
                {
                    let latest = self.registered.entry(*node).or_default();
                    *latest = (*latest).max(*epoch);
                }
            }
            AcknowledgedResult::ProducerIds { end, .. } => {
                self.producer_ids_end = self.producer_ids_end.max(*end);
            }
            AcknowledgedResult::Configured { topic, value } => {
                let latest = self.configured.entry(*topic).or_default();
                *latest = (*latest).max(*value);
            }
        }
    }

    fn check(&self, view: &ControllerView) -> Result<(), String> {
        let exists = |id: &&Uuid| view.topics.contains_key(id);
        if let Some(id) = self.created.difference(&self.deletion_requested).find(|id| !exists(id)) {
            return Err(format!("topic {id} was created but is missing"));
        }
        if let Some(id) = self.deleted.iter().find(exists) {
            return Err(format!("topic {id} was deleted but still exists"));
        }
        for (id, value) in &self.configured {
            let actual = view.topics.get(id);
            if actual.is_some_and(|actual| actual.is_none_or(|actual| actual < *value)) {
                return Err(format!(
                    "retention.ms of topic {id} was set to {value} but is {actual:?}"
                ));
            }
        }
        for (node, epoch) in &self.registered {
            let actual = view.brokers.get(node);
            if actual.is_none_or(|actual| actual < epoch) {
                return Err(format!(
                    "broker {node} was registered with epoch {epoch} but has epoch {actual:?}"
                ));
            }
        }
        if view.next_producer_id < self.producer_ids_end {
            let end = self.producer_ids_end;
            let next = view.next_producer_id;
            return Err(format!(
                "producer ids up to {end} are allocated, but the next free id is {next}"
            ));
        }
        Ok(())
    }
}

impl Invariant for AcknowledgedMetadataDurability {
    fn name(&self) -> &'static str {
        "AcknowledgedMetadataDurability"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Machine { disk, machine_event } = event else { return Ok(()) };
        match machine_event {
            MachineEvent::Requested(request) => self.record_request(request),
            MachineEvent::Acknowledged(result) => self.record_result(result),
            MachineEvent::BecameActive(view) => {
                return self
                    .check(view)
                    .map_err(|problem| format!("{problem} (on leader {disk:?})"));
            }
            MachineEvent::PartitionChanged { .. } => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::slice;
    use std::sync::Arc;

    use super::super::testing::{disk, first_violation};
    use super::*;

    const A: Uuid = Uuid([7; 16]);

    fn check(machine_events: &[MachineEvent], view: &ControllerView) -> bool {
        let machine_events = machine_events
            .iter()
            .cloned()
            .chain([MachineEvent::BecameActive(Arc::new(view.clone()))]);
        let events: Vec<_> = machine_events
            .map(|machine_events| Event::Machine { disk: disk(1), machine_event: machine_events })
            .collect();
        first_violation(AcknowledgedMetadataDurability::default(), &events).is_none()
    }

    #[test]
    fn detects_acknowledged_result_missing_on_new_leader() {
        let empty = ControllerView::default();
        let view = ControllerView {
            topics: BTreeMap::from([(A, Some(5))]),
            brokers: BTreeMap::from([(1, 30)]),
            next_producer_id: 2000,
        };
        let acknowledged = |result: AcknowledgedResult| MachineEvent::Acknowledged(result);
        let created = acknowledged(AcknowledgedResult::TopicCreated(A));
        assert!(
            !check(slice::from_ref(&created), &empty) && check(slice::from_ref(&created), &view)
        );
        assert!(check(
            &[created, MachineEvent::Requested(DestructiveRequest::DeleteTopic(A))],
            &empty
        ));
        let deleted = acknowledged(AcknowledgedResult::TopicDeleted(A));
        assert!(check(slice::from_ref(&deleted), &empty) && !check(&[deleted], &view));
        let set = |value| acknowledged(AcknowledgedResult::Configured { topic: A, value });
        assert!(check(&[set(5)], &view) && !check(&[set(6)], &view));
        let registered = |epoch| acknowledged(AcknowledgedResult::Registered { node: 1, epoch });
        assert!(check(&[registered(30)], &view) && !check(&[registered(31)], &view));
        assert!(!check(&[registered(1)], &empty));
        let unregister =
            |epoch| MachineEvent::Requested(DestructiveRequest::Unregister { node: 1, epoch });
        assert!(
            check(&[registered(5), unregister(5)], &empty)
                && check(&[unregister(5), registered(5)], &empty)
        );
        assert!(!check(&[unregister(4), registered(5)], &empty));
        let ids = |end| acknowledged(AcknowledgedResult::ProducerIds { first: 0, end });
        assert!(check(&[ids(2000)], &view) && !check(&[ids(2001)], &view));
    }
}
