//! Registers this controller with the active controller (KIP-919).
//!
//! The registrations give clients of a controller listener the controller endpoints, and give feature updates the
//! levels that each controller supports. One task sends a registration whenever the metadata contains none for this
//! incarnation. The quorum does not depend on it: a controller votes whether or not it is registered.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_links::{ForwardError, Forwarder, NodeContext};
use ottla_metadata::features::supported_features;
use ottla_protocol::controller_registration_request::{
    ControllerRegistrationRequest, Feature, Listener,
};
use ottla_types::{ErrorCode, Offset};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::lifecycle::Advertised;

/// Initial backoff after a failed registration; doubles with each failure.
const BACKOFF: Duration = Duration::from_millis(100);
/// Maximum backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long to wait for an accepted registration to appear in the local metadata before resending it.
const EFFECTIVE_WITHIN: Duration = Duration::from_secs(5);

/// Arguments for starting the registration task.
pub struct Start {
    /// This node.
    pub node: Arc<NodeContext>,
    /// Sends the registration.
    pub forwarder: Forwarder,
    /// This controller's listeners.
    pub listeners: Vec<Advertised>,
}

/// Spawns the registration task. Abort the handle to stop it.
pub fn start(start: Start) -> JoinHandle<()> {
    let published = start.node.published.subscribe();
    tokio::spawn(Task { start, published }.run())
}

struct Task {
    start: Start,
    /// Offset up to which metadata has been published on this node.
    published: watch::Receiver<Offset>,
}

impl Task {
    async fn run(mut self) {
        let mut pause = BACKOFF;
        // Ends when the metadata publisher stops.
        while self.wait_for(|task| task.is_wanted()).await {
            match self.register().await {
                Ok(()) => {
                    pause = BACKOFF;
                    let effective = self.wait_for(|task| !task.is_wanted());
                    // On timeout the registration is resent.
                    let _ = tokio::time::timeout(EFFECTIVE_WITHIN, effective).await;
                }
                Err(error) => {
                    tracing::info!(%error, "failed to register this controller");
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(BACKOFF_MAX);
                }
            }
        }
    }

    /// Waits until `condition` holds, checking after each metadata update. Returns false if the publisher has stopped.
    async fn wait_for(&mut self, wanted: impl Fn(&Self) -> bool) -> bool {
        loop {
            self.published.borrow_and_update();
            if wanted(self) {
                return true;
            }
            if self.published.changed().await.is_err() {
                return false;
            }
        }
    }

    /// Whether the metadata version supports controller registration and this incarnation is not registered.
    fn is_wanted(&self) -> bool {
        let image = self.start.node.image.load();
        let supported = image.metadata_version().is_some_and(|v| v.controller_registration());
        let own = image.controllers().get(&self.start.node.id());
        let incarnation = self.start.node.identity.incarnation;
        supported && own.is_none_or(|own| own.incarnation != incarnation)
    }

    pub(crate) async fn register(&self) -> Result<(), ForwardError> {
        let response = self.start.forwarder.send(&self.request()).await?;
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => Ok(()),
            other => {
                // The node that rejected the request may no longer be the active controller.
                self.start.forwarder.forget().await;
                Err(ForwardError::Refused(other.unwrap_or(ErrorCode::UnknownServerError)))
            }
        }
    }

    fn request(&self) -> ControllerRegistrationRequest {
        let listeners = self.start.listeners.iter().map(|listener| Listener {
            name: Str::from(listener.name.as_str()),
            host: Str::from(listener.host.as_str()),
            port: listener.port,
            security_protocol: listener.protocol.id(),
        });
        let features = supported_features();
        let features = features.iter().map(|(name, range)| Feature {
            name: Str::from(name.as_str()),
            min_supported_version: range.min,
            max_supported_version: range.max,
        });
        ControllerRegistrationRequest {
            controller_id: self.start.node.id().to_wire(),
            incarnation_id: self.start.node.identity.incarnation.0,
            zk_migration_ready: false,
            listeners: listeners.collect(),
            features: features.collect(),
        }
    }
}
