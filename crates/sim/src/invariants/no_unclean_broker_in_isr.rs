//! NoUncleanBrokerInIsr: a broker that returns after an unclean shutdown is in neither the ISR nor the ELR, because it
//! may have lost unsynced records.
//!
//! Source: KIP-966; Kafka's `ClusterControlManager.registerBroker`.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_metadata::PartitionState;
use ottla_types::NodeId;

use super::Invariant;
use crate::event::{Event, Partition};

/// Checks that an unclean shutdown removes a broker from every ISR and ELR.
#[derive(Debug, Default)]
pub struct NoUncleanBrokerInIsr {
    states: BTreeMap<Partition, Arc<PartitionState>>,
}

impl Invariant for NoUncleanBrokerInIsr {
    fn name(&self) -> &'static str {
        "NoUncleanBrokerInIsr"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Metadata { partition, state, .. } => {
                self.states.insert(*partition, Arc::clone(state));
            }
            Event::Registered { node, clean: false } => {
                let node = NodeId(*node);
                let is_in_isr_or_elr =
                    |state: &PartitionState| state.isr.contains(&node) || state.elr.contains(&node);
                if let Some((partition, state)) =
                    self.states.iter().find(|(_, s)| is_in_isr_or_elr(s))
                {
                    let (isr, elr) = (&state.isr, &state.elr);
                    return Err(format!(
                        "broker {node} registered after an unclean shutdown, but {partition:?} has ISR {isr:?} \
                         and ELR {elr:?}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{first_violation, metadata_event};
    use super::*;

    #[test]
    fn detects_unclean_broker_in_isr() {
        let check = |events: &[Event]| first_violation(NoUncleanBrokerInIsr::default(), events);
        let registered = |clean| Event::Registered { node: 2, clean };
        assert!(check(&[metadata_event(1, 1, &[1, 2]), registered(false)]).is_some());
        assert_eq!(check(&[metadata_event(1, 1, &[1, 2]), registered(true)]), None);
        assert_eq!(
            check(&[metadata_event(1, 1, &[1, 2]), metadata_event(1, 2, &[1]), registered(false)]),
            None
        );
    }
}
