//! Warnings for commands that consume as a group member.

use ottla_client::{GroupConsumer, RebalanceEvent};

/// Calls `warn` whenever the member has been removed from its group.
pub fn warn_if_fenced(member: &mut GroupConsumer, warn: impl Fn(&str) + Send + Sync + 'static) {
    member.set_rebalance_listener(move |event| {
        if let RebalanceEvent::Lost(_) = event {
            warn(
                "this consumer was removed from its group, so the records since its last commit are delivered \
                 again; if its output was blocked, raise max.poll.interval.ms",
            );
        }
    });
}
