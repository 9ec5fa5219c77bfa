//! What all parts of the service share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_client::{Admin, Client, ClientOptions, HostPort};
use ottla_config::Lookup;
use ottla_node_context::NodeContext;
use ottla_partitions::ReplicaManager;
use ottla_sys::blocking::on_blocking_thread;
use ottla_sys::essential;
use ottla_types::Now;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

use crate::mirror::Mirror;

/// How long a call to either cluster is retried. Every task tries again later.
pub(crate) const API_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct Context {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) replicas: Arc<ReplicaManager>,
    pub(crate) lookup: Arc<dyn Lookup + Send + Sync>,
    pub(crate) mirrors: Mutex<BTreeMap<String, Arc<Mirror>>>,
    pub(crate) store: crate::store::StateStore,
    /// Read-locked while logs are changed, so that none is after the shutdown has set it.
    pub(crate) is_stopped: Arc<RwLock<bool>>,
    connections: AtomicU64,
}

impl Context {
    pub(crate) fn new(
        replicas: &Arc<ReplicaManager>,
        lookup: Arc<dyn Lookup + Send + Sync>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: replicas.node.clone(),
            replicas: replicas.clone(),
            lookup,
            mirrors: Mutex::default(),
            store: crate::store::StateStore::new(replicas.node.clone()),
            is_stopped: Arc::default(),
            connections: AtomicU64::new(0),
        })
    }

    pub(crate) fn now(&self) -> Now {
        self.node.clock.mono_and_wall()
    }

    pub(crate) fn next_connection_id(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn all_mirrors(&self) -> Vec<Arc<Mirror>> {
        self.mirrors.lock().values().cloned().collect()
    }

    /// Changes logs on another thread, so that neither checksums nor a slow disk delay requests.
    pub(crate) async fn change_logs<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let is_stopped = self.is_stopped.clone().read_owned().await;
        if *is_stopped {
            return Err("the broker is shutting down".into());
        }

        let work = move || {
            let _running = is_stopped;
            essential::run("mirror append", || on_blocking_thread(work))
        };
        Ok(tokio::task::spawn_blocking(work).await?)
    }
}

/// Whether a client id is that of a broker's requests for its mirrors.
pub fn is_own_client_id(client_id: &str) -> bool {
    client_id.starts_with("broker-") && client_id.ends_with("-mirror")
}

/// A client of this cluster, with the broker's credentials.
pub(crate) fn local_admin(node: &NodeContext) -> Result<Admin, Error> {
    let listener = node.config.load().listeners.inter_broker.clone();
    let endpoint = node.image.load().endpoint(node.id(), &listener).cloned();
    let endpoint = endpoint.ok_or("this broker is not registered")?;

    let mut options = ClientOptions::new(vec![HostPort::new(endpoint.host, endpoint.port)]);
    options.api_timeout = API_TIMEOUT;
    options.connection.request_timeout = API_TIMEOUT;
    options.connection.client_id = format!("broker-{}-mirror", node.id());
    node.outgoing.load().brokers.apply(&mut options.connection);
    Ok(Admin::new(Client::new(options)))
}

/// A task that ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    pub(crate) fn spawn(
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self(tokio::spawn(essential::task(name, work)))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An error's text for the status and the log. The source chooses parts of it, so its length is limited.
pub(crate) fn error_text(error: &dyn std::fmt::Display) -> String {
    const LEN_MAX: usize = 400;

    let mut text = error.to_string();
    text.truncate(text.floor_char_boundary(LEN_MAX));
    text
}
