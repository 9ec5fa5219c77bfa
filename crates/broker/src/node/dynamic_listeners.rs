//! Opens and closes listeners at runtime to match the dynamic `listeners` config (KIP-226).

use std::sync::Arc;
use std::time::Duration;

use ottla_config::{BrokerConfig, Listener};
use ottla_metadata_service::lifecycle::AdvertisedListener;
use ottla_net::{ListenersHandle, run_blocking};
use ottla_tls::ServerTls;
use ottla_types::format_with_causes;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::listeners::{apply_connection_limits, bind_one, with_bound_ports};
use super::reconfigure::apply_security;
use crate::parts::NodeParts;

/// How often to retry a listener that failed to open.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Checks that the listeners added by a change can be bound now.
pub(super) fn check_addresses(parts: &NodeParts, changed: &BrokerConfig) -> Result<(), String> {
    let current = parts.node.config.load();
    let is_added = |it: &&Listener| !current.listeners.all.contains(it);
    // Skip a port that this change moves from a removed listener to an added one: the old listener still has it bound.
    let reuses_removed_port = |it: &Listener| {
        let mut removed =
            current.listeners.all.iter().filter(|old| !changed.listeners.all.contains(old));
        removed.any(|old| old.port == it.port)
    };
    let mut added =
        changed.listeners.all.iter().filter(is_added).filter(|it| !reuses_removed_port(it));
    added.try_for_each(|listener| {
        bind_one(changed, listener, None).map(drop).map_err(|error| format_with_causes(&error))
    })
}

/// Listeners, each with its TLS configuration if it uses TLS.
pub(super) type OpenListeners = Vec<(Listener, Option<Arc<ServerTls>>)>;

/// The listeners that a node starts with.
pub(super) struct StaticListeners {
    pub(super) advertised: Vec<Listener>,
    pub(super) open: OpenListeners,
}

impl StaticListeners {
    /// Records the statically configured listeners. Must be called before dynamic configs are applied.
    pub(super) fn capture(parts: &NodeParts) -> Self {
        Self {
            advertised: parts.node.config.load().listeners.advertised.clone(),
            open: configured_listeners(parts),
        }
    }
}

/// The configured listeners with their current certificates.
fn configured_listeners(parts: &NodeParts) -> OpenListeners {
    let config = parts.node.config.load();
    let certificates = parts.certificates.load();
    config
        .listeners
        .all
        .iter()
        .map(|it| (it.clone(), certificates.get(&it.name).cloned()))
        .collect()
}

/// Whether `all` contains this listener with the same certificate instance. A listener that was removed and re-added
/// has a new instance, and only the new instance receives later changes.
fn contains_listener(
    all: &OpenListeners,
    (listener, tls): &(Listener, Option<Arc<ServerTls>>),
) -> bool {
    all.iter().any(|(it, other_tls)| {
        it == listener && other_tls.as_ref().map(Arc::as_ptr) == tls.as_ref().map(Arc::as_ptr)
    })
}

/// Starts the task that keeps the open listeners, initially `open`, in sync with the configuration.
pub(super) fn start_reconciler(
    parts: &Arc<NodeParts>,
    server: ListenersHandle,
    open: OpenListeners,
    advertised: watch::Sender<Vec<AdvertisedListener>>,
) -> JoinHandle<()> {
    let mut reconciler = ListenerReconciler { parts: parts.clone(), server, open, advertised };
    tokio::spawn(ottla_sys::essential::task("listener updates", async move {
        loop {
            let is_complete = reconciler.reconcile().await;
            let changed = reconciler.parts.listeners_changed.notified();
            if is_complete {
                changed.await;
            } else if tokio::time::timeout(RETRY_INTERVAL, changed).await.is_err() {
                apply_security(&reconciler.parts);
            }
        }
    }))
}

struct ListenerReconciler {
    parts: Arc<NodeParts>,
    server: ListenersHandle,
    open: OpenListeners,
    advertised: watch::Sender<Vec<AdvertisedListener>>,
}

impl ListenerReconciler {
    /// Closes removed listeners and opens added ones. Returns whether all configured listeners are now open.
    async fn reconcile(&mut self) -> bool {
        // The config and the certificates are updated separately. If they disagree now, the second update triggers
        // another pass.
        let desired = configured_listeners(&self.parts);
        let previous = self.open.clone();
        let config = self.parts.node.config.load_full();

        self.open.retain(|it| contains_listener(&desired, it));
        let mut is_changed = self.open.len() < previous.len();
        for (removed, _) in previous.iter().filter(|it| !contains_listener(&desired, it)) {
            self.server.remove(&removed.name).await;
            tracing::info!(listener = removed.name, "closed the listener and its connections");
        }

        for (listener, tls) in desired.iter().filter(|it| !contains_listener(&previous, it)) {
            match run_blocking(|| self.open_listener(&config, listener, tls.clone())) {
                Ok(()) => {
                    self.open.push((listener.clone(), tls.clone()));
                    is_changed = true;
                }
                Err(error) => tracing::error!(
                    listener = listener.name,
                    error,
                    "failed to open the listener; retrying"
                ),
            }
        }

        if is_changed {
            apply_connection_limits(&self.parts);
            self.advertise_open_listeners();
        }

        self.open.len() == desired.len()
    }

    /// Publishes the advertised addresses of the open listeners, and notifies the receivers if they have changed.
    fn advertise_open_listeners(&self) {
        let mut advertised = self.parts.node.config.load().listeners.advertised.clone();
        advertised.retain(|it| self.open.iter().any(|(open, _)| open.name == it.name));
        let advertised = with_bound_ports(&advertised, &self.server.addresses());
        self.advertised.send_if_modified(|current| {
            let is_modified = *current != advertised;
            *current = advertised;
            is_modified
        });
    }

    fn open_listener(
        &self,
        config: &BrokerConfig,
        listener: &Listener,
        tls: Option<Arc<ServerTls>>,
    ) -> Result<(), String> {
        let name = &listener.name;
        if listener.protocol.has_tls() != tls.is_some() {
            return Err("its security settings have not been applied".to_owned());
        }
        let bound = bind_one(config, listener, tls).map_err(|error| format_with_causes(&error))?;
        tracing::info!("listening on {} ({name})", bound.address());
        if config.listeners.advertised.iter().all(|it| it.name != *name) {
            tracing::warn!(
                listener = name,
                "the listener is missing from advertised.listeners, so its Metadata responses list no brokers; \
                 as in Kafka, changing that config requires a restart"
            );
        }
        self.server.add(bound);
        Ok(())
    }
}
