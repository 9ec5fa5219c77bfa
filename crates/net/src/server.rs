//! The server: accepts connections within the connection limits, runs one task per connection, and drains them on
//! shutdown.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ottla_sys::essential;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinHandle;

use crate::acceptors::ListenersHandle;
use crate::blocking::yield_to_run_queue;
use crate::budget::MemoryBudget;
use crate::buffer::BufferPool;
use crate::connection::{
    Connection, LastActivity, Limits, SharedServerState, dedicated_threads_max,
};
#[cfg(feature = "tls")]
use crate::drain::DrainSignal;
use crate::drain::drain_signal;
#[cfg(feature = "tls")]
use crate::handshake::{HandshakeError, TlsPeer};
#[cfg(feature = "tls")]
use crate::handshake_pool::HandshakePool;
use crate::listener::{BoundListener, canonical, configure_socket};
use crate::quota::{ConnectionLimits, ConnectionQuotas, CountDecision, ListenerInfo, RateDecision};
use crate::service::{ConnectionContext, Service};
use crate::stats::NetStats;
#[cfg(feature = "tls")]
use crate::tls_halves::split;
use crate::transport::Transport;
use crate::wake_relay::WakeRelay;

/// Longer timeouts, such as `Duration::MAX` for "never", would overflow an `Instant`. About 30 years.
const TIMEOUT_MAX: Duration = Duration::from_secs(1_000_000_000);

/// Options of a server. The defaults match Kafka's wherever clients can observe them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerOptions {
    /// `socket.request.max.bytes`: the maximum frame size.
    pub frame_size_max: usize,
    /// Maximum number of in-flight requests per connection; further requests are not read.
    pub in_flight_max: usize,
    /// The initial connection limits.
    pub connections: ConnectionLimits,
    /// `connections.max.idle.ms`.
    pub idle_max: Duration,
    /// How long an incomplete frame may hold memory without progress before its connection is closed. It does not apply
    /// while the connection is throttled, or waits for the service at [`in_flight_max`](Self::in_flight_max).
    pub stall_max: Duration,
    /// The request memory budget for all connections; may be shared by several servers.
    pub budget: MemoryBudget,
    /// Counters of all connections.
    pub stats: Arc<NetStats>,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            frame_size_max: 104_857_600,
            in_flight_max: 64,
            connections: ConnectionLimits::default(),
            idle_max: Duration::from_secs(600),
            stall_max: Duration::from_secs(30),
            budget: MemoryBudget::new(512 << 20),
            stats: Arc::default(),
        }
    }
}

/// Result of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainReport {
    /// Connections that were closed with requests still in flight, because the timeout expired.
    pub cut: usize,
}

/// A running server. Dropping it closes its connections immediately; [`Server::shutdown`] completes the in-flight
/// requests first.
#[derive(Debug)]
pub struct Server {
    addresses: Vec<(Arc<str>, SocketAddr)>,
    stats: Arc<NetStats>,
    budget: MemoryBudget,
    draining: watch::Sender<bool>,
    listeners: ListenersHandle,
    open: Arc<OpenConnections>,
}

impl Server {
    /// Serves `listeners`. Must be called inside a tokio runtime.
    pub fn start<S: Service>(
        listeners: Vec<BoundListener>,
        service: Arc<S>,
        options: ServerOptions,
    ) -> Self {
        let limits = LimitsHandle::new(&listeners, options.connections.clone());
        Self::start_with_limits(listeners, service, options, &limits)
    }

    /// Like [`Server::start`], but uses `limits` instead of `options.connections`, so that the caller can change the
    /// limits before the server starts. The handle must have been created for the same `listeners`.
    pub fn start_with_limits<S: Service>(
        listeners: Vec<BoundListener>,
        service: Arc<S>,
        options: ServerOptions,
        limits: &LimitsHandle,
    ) -> Self {
        let stats = options.stats;
        let (draining, drained) = watch::channel(false);
        let open = Arc::clone(&limits.0);
        let budget = options.budget.clone();
        let addresses = listeners.iter().map(|l| (Arc::clone(&l.name), l.address)).collect();

        let shared = Arc::new(SharedServerState {
            service,
            budget: options.budget.clone(),
            pool: Arc::new(BufferPool::default()),
            stats: Arc::clone(&stats),
            limits: Limits {
                frame_size_max: options.frame_size_max,
                in_flight_max: options.in_flight_max.max(1),
                idle_max: options.idle_max.min(TIMEOUT_MAX),
                stall_max: options.stall_max.min(TIMEOUT_MAX),
            },
            dedicated_threads: Arc::new(Semaphore::new(dedicated_threads_max())),
        });

        let ids = Arc::new(AtomicU64::new(0));
        let open_for_acceptors = Arc::clone(&open);
        // The handle keeps this closure, to start the listeners that are added later too.
        let start_acceptor = move |listener: BoundListener, index| {
            let runtime = listener.runtime.clone();
            let shared = match &listener.options.budget {
                Some(budget) => Arc::new(shared.with_budget(budget.clone())),
                None => Arc::clone(&shared),
            };
            let acceptor = Acceptor {
                listener,
                index,
                shared: Arc::clone(&shared),
                open: Arc::clone(&open_for_acceptors),
                ids: Arc::clone(&ids),
                drained: drained.clone(),
            };

            let ready = Arc::clone(&shared.service).ready(&acceptor.listener.name);
            runtime.spawn(essential::task("acceptor", async move {
                ready.await;
                acceptor.run().await;
            }))
        };

        let handle = ListenersHandle::new(Box::new(start_acceptor), limits.clone());
        for (index, listener) in listeners.into_iter().enumerate() {
            handle.add_with_index(listener, index);
        }
        Self { addresses, stats, budget, draining, listeners: handle, open }
    }

    /// The names and bound addresses of the listeners that the server was started with.
    pub fn addresses(&self) -> &[(Arc<str>, SocketAddr)] {
        &self.addresses
    }

    /// Counters of all connections.
    pub fn stats(&self) -> &Arc<NetStats> {
        &self.stats
    }

    /// The request memory budget.
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// A handle that changes the connection limits.
    pub fn limits(&self) -> LimitsHandle {
        LimitsHandle(Arc::clone(&self.open))
    }

    /// A handle that adds and removes listeners.
    pub fn listeners(&self) -> ListenersHandle {
        self.listeners.clone()
    }

    /// Stops accepting and reading, waits for the in-flight requests to complete, and closes the remaining connections
    /// after `timeout`.
    pub async fn shutdown(self, timeout: Duration) -> DrainReport {
        self.draining.send_replace(true);
        for acceptor in self.listeners.stop() {
            // The port is free once the task that owns the socket has exited.
            let _ = acceptor.await;
        }
        let _ = tokio::time::timeout(timeout, self.open.wait_until_empty()).await;
        DrainReport { cut: self.open.abort_all() }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.listeners.stop();
        self.open.abort_all();
    }
}

/// Changes the limits of a running server. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LimitsHandle(Arc<OpenConnections>);

impl LimitsHandle {
    /// Creates the limits for a server that has not started yet; see [`Server::start_with_limits`].
    pub fn new(listeners: &[BoundListener], limits: ConnectionLimits) -> Self {
        Self(Arc::new(OpenConnections::new(limits, listeners.iter().map(listener_info).collect())))
    }

    /// Registers a listener with the connection quotas, and returns the index under which its connections are counted.
    pub(crate) fn register_listener(&self, listener: &BoundListener) -> usize {
        self.0.table.lock().quota.add_listener(listener_info(listener))
    }

    pub(crate) fn close_connections_of(&self, index: usize) {
        let table = self.0.table.lock();
        let open = table.quota.connections_of(index).filter_map(|id| table.open.get(&id));
        open.filter_map(|open| open.task.as_ref()).for_each(JoinHandle::abort);
    }

    /// Disconnects the peers whose request has blocked its connection's task since the previous call.
    pub fn close_blocked_connections(&self) {
        for (connection, open) in &self.0.table.lock().open {
            match open.activity.watch.shut_down_if_blocked() {
                Ok(false) => {}
                Ok(true) => tracing::warn!(connection, "connection closed: its request is blocked"),
                Err(error) => {
                    tracing::debug!(connection, %error, "a blocked connection is closed already")
                }
            }
        }
    }

    /// Applies new limits. If more connections are open than the new `total_max` allows, the least recently used ones
    /// are closed, as in Kafka.
    pub fn set(&self, limits: ConnectionLimits) {
        let mut table = self.0.table.lock();
        table.quota.set_limits(limits);
        for (group, excess) in table.quota.excess_by_group() {
            table.close_least_recently_used(group, excess);
        }
        drop(table);
        self.0.changed.notify_waiters();
    }
}

fn listener_info(listener: &BoundListener) -> ListenerInfo {
    let options = &listener.options;
    ListenerInfo { name: options.name.clone(), group: options.group, protected: options.protected }
}

/// Open connections and their limits.
#[derive(Debug)]
struct OpenConnections {
    table: Mutex<ConnectionTable>,
    changed: Notify,
    /// The reference instant: quota times and connection activity are measured from it.
    origin: Instant,
    /// Limits how many rejected connections are held open during their throttle time.
    delayed_closes: Arc<Semaphore>,
}

/// Maximum number of rejected connections that are open at once, across all listeners.
const DELAYED_CLOSES_MAX: usize = 1_000;

#[derive(Debug)]
struct ConnectionTable {
    quota: ConnectionQuotas,
    open: HashMap<u64, OpenConnection>,
}

#[derive(Debug)]
struct OpenConnection {
    task: Option<JoinHandle<()>>,
    activity: Arc<LastActivity>,
}

impl ConnectionTable {
    /// Closes `count` connections of the group, least recently active first.
    fn close_least_recently_used(&mut self, group: u8, count: usize) {
        if count == 0 {
            return;
        }

        let started = self.open.iter().filter(|(_, open)| open.task.is_some());
        let mut candidates: Vec<_> =
            started.map(|(id, open)| (open.activity.last_traffic_micros(), *id)).collect();
        candidates.retain(|(_, id)| self.quota.is_evictable(*id, group));
        candidates.sort_unstable();

        for (_, id) in candidates.into_iter().take(count) {
            // Release the quota now, because the connection's task may take a moment to exit.
            self.quota.release(id);
            if let Some(task) = self.open.get(&id).and_then(|open| open.task.as_ref()) {
                tracing::debug!(
                    connection = id,
                    "closing the least recently used connection to stay within max.connections"
                );
                task.abort();
            }
        }
    }
}

impl OpenConnections {
    fn new(limits: ConnectionLimits, listeners: Vec<ListenerInfo>) -> Self {
        let table = ConnectionTable {
            quota: ConnectionQuotas::new(limits, listeners),
            open: HashMap::new(),
        };
        Self {
            table: Mutex::new(table),
            changed: Notify::new(),
            origin: Instant::now(),
            delayed_closes: Arc::new(Semaphore::new(DELAYED_CLOSES_MAX)),
        }
    }

    /// Waits until the limits allow the connection, and counts it. Fails if its IP address is over a per-IP limit; the
    /// error is the delay after which the connection must be closed.
    async fn admit(
        self: &Arc<Self>,
        id: u64,
        listener_index: usize,
        group: u8,
        ip: IpAddr,
    ) -> Result<Admission, Duration> {
        let decision =
            self.table.lock().quota.check_rate(listener_index, ip, self.origin.elapsed());
        match decision {
            RateDecision::Reject(delay) => return Err(delay),
            RateDecision::Accept(Duration::ZERO) => {}
            RateDecision::Accept(delay) => tokio::time::sleep(delay).await,
        }

        loop {
            // Register for the notification before the check, so that a change right after the check is not missed.
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();

            // The block releases the lock before the wait.
            {
                let mut table = self.table.lock();
                match table.quota.try_admit(id, listener_index, ip) {
                    CountDecision::Rejected => return Err(Duration::ZERO),
                    CountDecision::Full => {}
                    CountDecision::Admitted { excess } => {
                        table.close_least_recently_used(group, excess);
                        let activity = Arc::new(LastActivity::new(self.origin));
                        let open = OpenConnection { task: None, activity: Arc::clone(&activity) };
                        table.open.insert(id, open);
                        return Ok(Admission { open: Arc::clone(self), id, activity });
                    }
                }
            }
            changed.await;
        }
    }

    fn attach_task(&self, id: u64, task: JoinHandle<()>) {
        // The entry is missing if the task has already exited.
        if let Some(open) = self.table.lock().open.get_mut(&id) {
            open.task = Some(task);
        }
    }

    async fn wait_until_empty(&self) {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if self.table.lock().open.is_empty() {
                return;
            }
            changed.await;
        }
    }

    fn abort_all(&self) -> usize {
        let mut table = self.table.lock();
        let tasks: Vec<_> = table.open.values_mut().filter_map(|open| open.task.take()).collect();
        drop(table);
        tasks.iter().for_each(JoinHandle::abort);
        tasks.len()
    }
}

/// A guard for an admitted connection. Dropping it removes the connection from the table and releases its quota.
struct Admission {
    open: Arc<OpenConnections>,
    id: u64,
    activity: Arc<LastActivity>,
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut table = self.open.table.lock();
        let removed = table.open.remove(&self.id);
        table.quota.release(self.id);
        drop(table);
        drop(removed);
        self.open.changed.notify_waiters();
    }
}

struct Acceptor<S: Service> {
    listener: BoundListener,
    index: usize,
    shared: Arc<SharedServerState<S>>,
    open: Arc<OpenConnections>,
    ids: Arc<AtomicU64>,
    drained: watch::Receiver<bool>,
}

impl<S: Service> Acceptor<S> {
    async fn run(self) {
        let relay = WakeRelay::start().unwrap_or_else(|error| {
            tracing::warn!(listener = %self.listener.name, %error, "failed to create a pipe; responses take slightly more CPU time");
            None
        });

        let mut last_logged: Option<Instant> = None;
        loop {
            let accepted = match crate::is_near_open_files_max() {
                true => Err(io::Error::other("nearly all file descriptors are in use")),
                false => self.listener.accept().await,
            };
            match accepted {
                Ok((stream, peer)) => {
                    if last_logged.take_if(|at| at.elapsed() > ACCEPT_LOG_INTERVAL).is_some() {
                        tracing::info!(listener = %self.listener.name, "accepting connections again");
                    }
                    self.serve(stream, peer, relay.clone()).await;
                    // Yield, so that a long backlog does not delay the requests of connected clients.
                    yield_to_run_queue().await;
                }
                Err(error) if is_per_connection_error(&error) => {}
                Err(error) => {
                    // The process is out of file descriptors or memory. Retrying immediately will not help; connections
                    // must close first.
                    if last_logged.is_none_or(|at| at.elapsed() > ACCEPT_LOG_INTERVAL) {
                        last_logged = Some(Instant::now());
                        let listener = &self.listener.name;
                        tracing::error!(%listener, %error, "failed to accept a connection; new connections wait in the backlog; raise the open \
                             file limit (ulimit -n, LimitNOFILE=)");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    /// Serves a connection once the limits allow it. As in Kafka, the listener's later connections wait in the backlog
    /// until then.
    async fn serve(&self, stream: TcpStream, peer: SocketAddr, relay: Option<Arc<WakeRelay>>) {
        let ip = peer.ip();
        let id = self.ids.fetch_add(1, Relaxed);
        let group = self.listener.options.group;
        let admission = match self.open.admit(id, self.index, group, ip).await {
            Ok(admission) => admission,
            Err(delay) => {
                self.reject(stream, peer, delay);
                return;
            }
        };

        if configure_socket(&stream, &self.listener.options).is_err() {
            return;
        }
        let Ok(local) = stream.local_addr().map(canonical) else { return };

        let mut context = self.new_context(id, local, peer);
        NetStats::add(&self.shared.stats.accepted, 1);

        let shared = Arc::clone(&self.shared);
        let mut drain = drain_signal(self.drained.clone());
        let activity = Arc::clone(&admission.activity);
        #[cfg(feature = "tls")]
        let handshakes = self.listener.handshakes.clone();

        let task = tokio::spawn(async move {
            // The guard releases the connection's quota when the task ends, even if it is aborted or panics.
            let _admission = admission;
            let _closed = CountOnCloseGuard(Arc::clone(&shared.stats));
            #[cfg(not(feature = "tls"))]
            let stream = Transport::Plain(stream);
            #[cfg(feature = "tls")]
            let stream = match handshakes {
                None => Transport::Plain(stream),
                Some(pool) => {
                    // Boxed, so that plaintext connections do not pay for the handshake future's memory.
                    let handshake =
                        Box::pin(accept_tls(&shared, &mut context, stream, &pool, &mut drain));
                    let Some(stream) = handshake.await else { return };
                    stream
                }
            };

            let connection =
                pin!(Connection::new(shared, Arc::new(context), stream, activity, drain).run());
            match relay {
                Some(relay) => relay.run(connection).await,
                None => connection.await,
            }
        });

        self.open.attach_task(id, task);
    }

    fn new_context(&self, id: u64, local: SocketAddr, peer: SocketAddr) -> ConnectionContext {
        ConnectionContext {
            id,
            // A copy, because requests clone it, and connections must not share its reference count.
            listener: Arc::from(&*self.listener.name),
            listener_index: self.index,
            local,
            peer,
            #[cfg(feature = "tls")]
            tls: None,
            received_bytes: AtomicU64::default(),
            sent_bytes: AtomicU64::default(),
            throttled_ms: AtomicU64::default(),
            throttle_ms: AtomicU32::default(),
            coalescing_micros: AtomicU32::default(),
        }
    }

    /// Closes a connection that exceeds a per-IP limit.
    fn reject(&self, stream: TcpStream, peer: SocketAddr, delay: Duration) {
        NetStats::add(&self.shared.stats.refused, 1);
        tracing::debug!(listener = %self.listener.name, %peer, "rejected connection: per-IP connection limit or creation rate exceeded");

        // Delay the close, because the client would otherwise reconnect immediately. Each delayed close holds a
        // file descriptor, so their number is limited.
        if !delay.is_zero()
            && let Ok(permit) = Arc::clone(&self.open.delayed_closes).try_acquire_owned()
        {
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                drop((stream, permit));
            });
        }
    }
}

/// The server side of a TLS handshake; `None` if it fails or the server stops.
#[cfg(feature = "tls")]
async fn accept_tls<S: Service>(
    shared: &SharedServerState<S>,
    context: &mut ConnectionContext,
    stream: TcpStream,
    pool: &HandshakePool,
    stopping: &mut DrainSignal,
) -> Option<Transport> {
    let listener = &context.listener;
    let peer = context.peer;
    let result = tokio::select! {
        result = pool.run_handshake(stream) => result,
        () = stopping => return None,
    };

    match result {
        Ok((stream, session)) => {
            NetStats::add(&shared.stats.handshakes, 1);
            context.tls = Some(TlsPeer::from_session(&session));
            Some(Transport::Tls(Box::new(split(stream, *session, &shared.pool))))
        }
        Err(HandshakeError::Rejected(reason)) => {
            NetStats::add(&shared.stats.failed_handshakes, 1);
            shared.service.handshake_failed(listener);
            tracing::info!(%listener, %peer, %reason, "TLS handshake failed");
            None
        }
        Err(HandshakeError::ConnectionLost(error)) => {
            tracing::debug!(%listener, %peer, %error, "connection lost during the TLS handshake");
            None
        }
    }
}

struct CountOnCloseGuard(Arc<NetStats>);

impl Drop for CountOnCloseGuard {
    fn drop(&mut self) {
        NetStats::add(&self.0.closed, 1);
    }
}

fn is_per_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// Backoff after an error on the listening socket itself (Kafka's acceptor retries immediately).
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const ACCEPT_LOG_INTERVAL: Duration = Duration::from_secs(10);
