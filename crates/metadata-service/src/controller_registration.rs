//! Registers this controller with the active controller (KIP-919).
//!
//! Registrations provide the controller endpoints for clients of a controller listener, and each controller's supported
//! feature levels for validating feature updates. One task sends a registration whenever the metadata has none for this
//! incarnation. The quorum does not depend on it: an unregistered controller still votes.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_metadata::features::supported_features;
use ottla_node_context::{ForwardError, Forwarder, NodeContext};
use ottla_protocol::controller_registration_request::{
    ControllerRegistrationRequest, Feature, Listener,
};
use ottla_sys::essential;
use ottla_types::{ErrorCode, Offset};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::lifecycle::AdvertisedListener;

/// Initial backoff after a failed registration; doubles with each failure.
const BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long to wait for an accepted registration to appear in the local metadata before resending it.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments for starting the registration task.
pub struct RegistrationArgs {
    /// This node.
    pub node: Arc<NodeContext>,
    /// Sends the registration.
    pub forwarder: Forwarder,
    /// This controller's listeners.
    pub listeners: Vec<AdvertisedListener>,
}

/// Spawns the registration task. Abort the handle to stop it.
pub fn start(start: RegistrationArgs) -> JoinHandle<()> {
    let published = start.node.published.subscribe();
    tokio::spawn(essential::task(
        "controller registration",
        RegistrationTask { args: start, published }.run(),
    ))
}

struct RegistrationTask {
    args: RegistrationArgs,
    /// Offset up to which metadata has been published on this node.
    published: watch::Receiver<Offset>,
}

impl RegistrationTask {
    async fn run(mut self) {
        let mut backoff = BACKOFF;
        // Ends when the metadata publisher stops.
        while self.wait_for(|task| task.needs_registration()).await {
            match self.register().await {
                Ok(()) => {
                    backoff = BACKOFF;
                    let published = self.wait_for(|task| !task.needs_registration());
                    // On timeout the registration is resent.
                    let _ = tokio::time::timeout(PUBLISH_TIMEOUT, published).await;
                }
                Err(error) => {
                    tracing::info!(%error, "failed to register this controller");
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(BACKOFF_MAX);
                }
            }
        }
    }

    /// Waits until `condition` holds, checking after each metadata update. Returns false if the publisher has stopped.
    async fn wait_for(&mut self, condition: impl Fn(&Self) -> bool) -> bool {
        loop {
            self.published.borrow_and_update();
            if condition(self) {
                return true;
            }
            if self.published.changed().await.is_err() {
                return false;
            }
        }
    }

    /// Whether the metadata version supports controller registration and this incarnation is not registered.
    fn needs_registration(&self) -> bool {
        let image = self.args.node.image.load();
        let supported =
            image.metadata_version().is_some_and(|v| v.supports_controller_registration());
        let registration = image.controllers().get(&self.args.node.id());
        let incarnation = self.args.node.identity.incarnation;
        supported && registration.is_none_or(|registration| registration.incarnation != incarnation)
    }

    pub(crate) async fn register(&self) -> Result<(), ForwardError> {
        let response = self.args.forwarder.send(&self.request()).await?;
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => Ok(()),
            other => {
                // The node that rejected the request may no longer be the active controller.
                self.args.forwarder.disconnect().await;
                Err(ForwardError::Rejected(other.unwrap_or(ErrorCode::UnknownServerError)))
            }
        }
    }

    fn request(&self) -> ControllerRegistrationRequest {
        let listeners = self.args.listeners.iter().map(|listener| Listener {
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
            controller_id: self.args.node.id().to_wire(),
            incarnation_id: self.args.node.identity.incarnation.0,
            zk_migration_ready: false,
            listeners: listeners.collect(),
            features: features.collect(),
        }
    }
}
