//! Opens and closes listeners while a broker runs, as its dynamic config `listeners` says (KIP-226).

use std::sync::Arc;
use std::time::Duration;

use ottla_config::{BrokerConfig, Listener};
use ottla_controller::lifecycle::Advertised;
use ottla_net::{ListenersHandle, run_blocking};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::listeners::{bind_one, limit_connections, with_real_ports};
use super::reconfigure::apply_security;
use crate::parts::Parts;

/// How often a listener that could not be opened is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Checks that the listeners which a change adds can be bound now.
pub(super) fn check_addresses(parts: &Parts, changed: &BrokerConfig) -> Result<(), String> {
    let current = parts.node.config.load();
    let is_added = |it: &&Listener| !current.listeners.all.contains(it);
    // A port of a listener that the same change removes is still in use here.
    let is_taken_over = |it: &Listener| {
        let mut removed =
            current.listeners.all.iter().filter(|old| !changed.listeners.all.contains(old));
        removed.any(|old| old.port == it.port)
    };
    let mut added = changed.listeners.all.iter().filter(is_added).filter(|it| !is_taken_over(it));
    added.try_for_each(|listener| bind_one(changed, listener, None).map(drop).map_err(with_cause))
}

fn with_cause(error: ottla_net::BindError) -> String {
    let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
    format!("{error}{}", cause.unwrap_or_default())
}

/// Starts the task that keeps the open listeners, which are `open` now, equal to the configured ones.
pub(super) fn follow(
    parts: &Arc<Parts>,
    server: ListenersHandle,
    open: Vec<Listener>,
    advertised: watch::Sender<Vec<Advertised>>,
) -> JoinHandle<()> {
    let mut follower = Follower { parts: parts.clone(), server, open, advertised };
    tokio::spawn(async move {
        loop {
            let is_complete = follower.reconcile().await;
            let changed = follower.parts.listeners_changed.notified();
            if is_complete {
                changed.await;
            } else if tokio::time::timeout(RETRY_INTERVAL, changed).await.is_err() {
                apply_security(&follower.parts);
            }
        }
    })
}

struct Follower {
    parts: Arc<Parts>,
    server: ListenersHandle,
    open: Vec<Listener>,
    advertised: watch::Sender<Vec<Advertised>>,
}

impl Follower {
    /// Returns whether all configured listeners are open.
    async fn reconcile(&mut self) -> bool {
        let config = self.parts.node.config.load_full();
        let (wanted, before) = (&config.listeners.all, self.open.clone());
        self.open.retain(|it| wanted.contains(it));
        for removed in before.iter().filter(|it| !wanted.contains(it)) {
            self.server.remove(&removed.name).await;
            tracing::info!(listener = removed.name, "closed the listener and its connections");
        }
        for added in wanted.iter().filter(|it| !before.contains(it)) {
            match run_blocking(|| self.add(&config, added)) {
                Ok(()) => self.open.push(added.clone()),
                Err(error) => tracing::error!(
                    listener = added.name,
                    error,
                    "cannot open the listener; retrying"
                ),
            }
        }
        if self.open != before {
            limit_connections(&self.parts);
            let mut advertised = config.listeners.advertised.clone();
            advertised.retain(|it| self.open.iter().any(|open| open.name == it.name));
            let advertised = with_real_ports(&advertised, &self.server.addresses());
            self.advertised.send_if_modified(|old| std::mem::replace(old, advertised) != *old);
        }
        self.open.len() == wanted.len()
    }

    fn add(&self, config: &BrokerConfig, listener: &Listener) -> Result<(), String> {
        let name = &listener.name;
        let tls = listener.protocol.has_tls().then(|| {
            self.parts.certificates.load().get(name).cloned().ok_or("its key store is not loaded")
        });
        let bound = bind_one(config, listener, tls.transpose()?).map_err(with_cause)?;
        tracing::info!("listening on {} ({name})", bound.address());
        if config.listeners.advertised.iter().all(|it| it.name != *name) {
            tracing::warn!(
                listener = name,
                "advertised.listeners does not have the listener, so Metadata responses on it name no broker; as in \
                 Kafka, changing that key needs a restart"
            );
        }
        self.server.add(bound);
        Ok(())
    }
}
