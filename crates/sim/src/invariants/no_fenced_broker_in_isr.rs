//! NoFencedBrokerInIsr: a broker that is fenced or shutting down is not in any ISR, unless it is the only member.
//! Otherwise commits would wait for it, and it could be elected leader.
//!
//! Source: KIP-841.

use super::Invariant;
use crate::event::Event;

/// Checks that inactive brokers are removed from every ISR.
#[derive(Debug)]
pub struct NoFencedBrokerInIsr;

impl Invariant for NoFencedBrokerInIsr {
    fn name(&self) -> &'static str {
        "NoFencedBrokerInIsr"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Metadata { partition, state, inactive }
                if state.isr.len() > 1 && !inactive.is_empty() =>
            {
                Err(format!(
                    "inactive brokers {inactive:?} are in the ISR of {partition:?}: {:?}",
                    state.isr
                ))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::NodeId;

    use super::super::testing::{first_violation, metadata_event};
    use super::*;

    #[test]
    fn detects_fenced_broker_in_isr() {
        let check = |isr: &[u32], fenced: &[u32]| {
            let mut event = metadata_event(1, 1, isr);
            if let Event::Metadata { inactive, .. } = &mut event {
                *inactive = fenced.iter().copied().map(NodeId).collect();
            }
            first_violation(NoFencedBrokerInIsr, &[event])
        };
        assert!(check(&[1, 2], &[2]).is_some());
        assert_eq!(check(&[1, 2], &[]), None);
        assert_eq!(check(&[1], &[1]), None);
    }
}
