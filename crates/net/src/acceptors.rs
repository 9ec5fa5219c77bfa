//! The listeners of a running server, which can be added and removed.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::listener::BoundListener;
use crate::server::LimitsHandle;

/// Starts the acceptor task for a listener, given the listener's index.
pub(crate) type StartAcceptor = Box<dyn Fn(BoundListener, usize) -> JoinHandle<()> + Send>;

/// Adds listeners to a running server and removes them. Cheap to clone.
#[derive(Clone)]
pub struct ListenersHandle {
    state: Arc<Mutex<State>>,
    limits: LimitsHandle,
}

struct State {
    /// `None` once the server stops.
    start: Option<StartAcceptor>,
    running: Vec<RunningListener>,
}

struct RunningListener {
    name: Arc<str>,
    address: SocketAddr,
    index: usize,
    task: JoinHandle<()>,
}

impl ListenersHandle {
    pub(crate) fn new(start: StartAcceptor, limits: LimitsHandle) -> Self {
        let state = State { start: Some(start), running: Vec::new() };
        Self { state: Arc::new(Mutex::new(state)), limits }
    }

    /// Adds a listener, unless the server has stopped. Must be called inside a tokio runtime.
    pub fn add(&self, listener: BoundListener) {
        let index = self.limits.register_listener(&listener);
        self.add_with_index(listener, index);
    }

    pub(crate) fn add_with_index(&self, listener: BoundListener, index: usize) {
        let mut state = self.state.lock();
        let name = Arc::clone(&listener.name);
        let address = listener.address;
        let task = state.start.as_ref().map(|start| start(listener, index));
        state.running.extend(task.map(|task| RunningListener { name, address, index, task }));
    }

    /// Closes the listeners with this name and, as Kafka does, their connections. Their ports are free afterwards.
    pub async fn remove(&self, name: &str) {
        let removed =
            Vec::from_iter(self.state.lock().running.extract_if(.., |it| *it.name == *name));
        removed.iter().for_each(|it| it.task.abort());
        for RunningListener { index, task, .. } in removed {
            // Wait for the acceptor to exit first, so that it cannot add a connection after the others are closed.
            let _ = task.await;
            self.limits.close_connections_of(index);
        }
    }

    /// Closes the connections of the listeners with this name, without responding to their pending requests.
    pub fn close_connections(&self, name: &str) {
        let indexes = Vec::from_iter(
            self.state.lock().running.iter().filter(|it| *it.name == *name).map(|it| it.index),
        );
        indexes.into_iter().for_each(|index| self.limits.close_connections_of(index));
    }

    /// Names of the current listeners, and the addresses that they are bound to.
    pub fn addresses(&self) -> Vec<(Arc<str>, SocketAddr)> {
        self.state.lock().running.iter().map(|it| (Arc::clone(&it.name), it.address)).collect()
    }

    /// Aborts all acceptor tasks and returns their handles. No listener can be added afterwards.
    pub(crate) fn stop(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.state.lock();
        state.start = None;
        state.running.drain(..).map(|it| it.task).inspect(JoinHandle::abort).collect()
    }
}

impl fmt::Debug for ListenersHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ListenersHandle").field(&self.addresses()).finish()
    }
}
