//! Detects when a node's metadata includes everything that was committed before the node started.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::parts::NodeParts;

/// How often the quorum status is polled; it changes without a notification.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the task that marks the ACLs as loaded once the node has caught up.
pub(super) fn spawn_acl_loading_task(parts: &Arc<NodeParts>) -> Option<JoinHandle<()>> {
    let parts = parts.authorization.is_enabled().then(|| parts.clone())?;
    Some(tokio::spawn(ottla_sys::essential::task("ACL loading", async move {
        let mut published = parts.node.published.subscribe();
        while !has_caught_up(&parts) {
            let _ = tokio::time::timeout(STATUS_POLL_INTERVAL, published.changed()).await;
        }
        parts.authorization.complete_loading();
    })))
}

/// Whether the node has applied all records committed before it started. Seeing its own registration proves this,
/// because that record was written after the start.
pub(super) fn has_caught_up(parts: &NodeParts) -> bool {
    let node = &parts.node;
    let status = parts.quorum.status();
    let image = node.image.load();
    let incarnation = node.identity.incarnation;
    let Some(version) = image.metadata_version() else { return false };
    let controller = image.controllers().get(&node.id());
    // Two kinds of node may rely on the image having reached the current leader epoch instead of on a registration: the
    // active controller, and a controller-only node whose metadata version has no controller registration.
    let relies_on_epoch =
        status.active || !node.is_broker() && !version.supports_controller_registration();
    image.is_registered(node.id(), incarnation)
        || controller.is_some_and(|registration| registration.incarnation == incarnation)
        || relies_on_epoch && status.leader.is_some() && image.epoch() == status.epoch
}
