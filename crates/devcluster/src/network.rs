//! The network between the nodes. Every inter-node connection goes through a proxy port in this process, which can hold
//! back data, delay it, or reset the connection.
//!
//! Connections from other processes, such as clients, are never affected. Held data is not lost: it is delivered once
//! the fault is removed, as with TCP retransmission.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use ottla_sys::ConnectionOwner;
use ottla_types::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

/// Maximum size of a forwarded chunk, and maximum number of chunks in flight per direction.
const CHUNK_BYTES: usize = 64 * 1024;
const MAX_CHUNKS_IN_FLIGHT: usize = 64;

/// How many times to search the socket table for the process that opened a connection, and the pause in between.
const LOOKUP_ATTEMPTS: u32 = 100;
const LOOKUP_BACKOFF: Duration = Duration::from_millis(5);

const ACCEPT_BACKOFF: Duration = Duration::from_millis(20);
const BACKLOG: u32 = 1024;

/// The state of the network from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) state: RouteState,
    /// Added latency.
    pub(crate) delay: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RouteState {
    #[default]
    Open,
    /// Data silently stops arriving, as with an unplugged cable.
    Held,
    /// Connections are reset, including new ones.
    Broken,
}

/// The routes that have a fault, keyed by (from, to).
type Routes = BTreeMap<(NodeId, NodeId), Route>;

/// The proxy ports of all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    routes: watch::Sender<Routes>,
    /// The nodes by process ID, used to identify the origin of a connection.
    processes: Arc<Mutex<BTreeMap<u32, NodeId>>>,
}

impl Network {
    /// Opens a proxy for a node's port, and returns the proxy's port. Must be called inside a tokio runtime.
    pub(crate) fn open_proxy(&self, node: NodeId, target: u16) -> io::Result<u16> {
        // This socket never listens. It keeps other processes from getting the port while the proxy is closed.
        let reserved = bind(0)?;
        let port = reserved.local_addr()?.port();
        let network = self.clone();
        let mut listener = bind(port)?.listen(BACKLOG);
        tokio::spawn(async move {
            let _reserved = reserved;
            loop {
                if let Ok(listener) = listener {
                    network.accept_until_node_is_down(listener, node, target).await;
                }
                // Refuse connections for as long as the node does, because that is how its peers detect a crash.
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                while TcpStream::connect(("127.0.0.1", target)).await.is_err() {
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
                listener = bind(port).and_then(|socket| socket.listen(BACKLOG));
            }
        });
        Ok(port)
    }

    /// Starts a node and records its process ID. On a loaded machine the node may connect to other nodes before `start`
    /// returns, so `processes` stays locked until the ID is recorded. Otherwise those connections would be mistaken for
    /// client connections.
    pub(crate) fn start_node(
        &self,
        node: NodeId,
        start: impl FnOnce() -> io::Result<u32>,
    ) -> io::Result<()> {
        let mut processes = self.processes.lock().unwrap_or_else(PoisonError::into_inner);
        let pid = start()?;
        processes.retain(|_, existing| *existing != node);
        processes.insert(pid, node);
        Ok(())
    }

    /// Applies `change` to the route of each (from, to) pair. Only routes with a fault are stored.
    pub(crate) fn change_routes(&self, pairs: &[(NodeId, NodeId)], change: impl Fn(&mut Route)) {
        self.routes.send_modify(|routes| {
            for pair in pairs {
                change(routes.entry(*pair).or_default());
            }
            routes.retain(|_, route| *route != Route::default());
        });
    }

    pub(crate) fn faulty_routes(&self) -> Routes {
        self.routes.borrow().clone()
    }

    async fn accept_until_node_is_down(&self, proxy: TcpListener, to: NodeId, target: u16) {
        let refused = Arc::new(Notify::new());
        loop {
            let accepted = tokio::select! {
                accepted = proxy.accept() => accepted,
                // The node may have started since it refused that connection.
                () = refused.notified() => match TcpStream::connect(("127.0.0.1", target)).await {
                    Ok(_) => continue,
                    Err(_) => return,
                },
            };
            match accepted {
                Ok((inbound, peer)) => {
                    tokio::spawn(self.clone().forward(inbound, peer, to, target, refused.clone()));
                }
                // The client disconnected, or file descriptors are temporarily exhausted.
                Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
            }
        }
    }

    /// Forwards one connection until it closes, fails or is reset. Notifies `refused` if the node is not listening.
    async fn forward(
        self,
        inbound: TcpStream,
        peer: SocketAddr,
        to: NodeId,
        target: u16,
        refused: Arc<Notify>,
    ) {
        let processes = self.processes.clone();
        let proxy = inbound.local_addr();
        let origin =
            tokio::task::spawn_blocking(move || find_source_node(&processes, peer, proxy.ok()?))
                .await;
        let from = origin.ok().flatten();

        let request_link =
            Link { pair: from.map(|from| (from, to)), routes: self.routes.subscribe() };
        let response_link =
            Link { pair: from.map(|from| (to, from)), routes: self.routes.subscribe() };
        let mut watched = request_link.clone();

        let forwarding = async {
            request_link.clone().wait_for_delivery(Instant::now()).await?;
            let outbound = TcpStream::connect(("127.0.0.1", target)).await;
            let outbound = outbound.inspect_err(|_| refused.notify_one())?;
            inbound.set_nodelay(true)?;
            outbound.set_nodelay(true)?;

            let (inbound_read, inbound_write) = inbound.into_split();
            let (outbound_read, outbound_write) = outbound.into_split();
            tokio::try_join!(
                copy_through_link(inbound_read, outbound_write, request_link),
                copy_through_link(outbound_read, inbound_write, response_link)
            )
        };

        // Ignore the result: an error on one side closes the other, which is all that the nodes need to see.
        tokio::select! {
            _ = forwarding => {}
            () = watched.wait_until_broken() => {}
        }
    }
}

fn bind(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([127, 0, 0, 1], port).into())?;
    Ok(socket)
}

/// Finds the node that opened a connection; `None` if it was a client.
fn find_source_node(
    processes: &Mutex<BTreeMap<u32, NodeId>>,
    peer: SocketAddr,
    proxy: SocketAddr,
) -> Option<NodeId> {
    let (SocketAddr::V4(peer), SocketAddr::V4(proxy)) = (peer, proxy) else { return None };
    let nodes = processes.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let pids: Vec<u32> = nodes.keys().copied().collect();
    for _ in 0..LOOKUP_ATTEMPTS {
        match ottla_sys::find_connection_owner(peer, proxy, &pids).ok()? {
            ConnectionOwner::Of(pid) => return nodes.get(&pid).copied(),
            ConnectionOwner::Foreign => return None,
            ConnectionOwner::Unlisted => std::thread::sleep(LOOKUP_BACKOFF),
        }
    }
    None
}

/// One direction of a connection; `pair` is `None` for client connections.
#[derive(Clone)]
struct Link {
    pair: Option<(NodeId, NodeId)>,
    routes: watch::Receiver<Routes>,
}

impl Link {
    /// Waits until data sent at `sent_at` may be delivered.
    async fn wait_for_delivery(&mut self, sent_at: Instant) -> io::Result<()> {
        let Some(pair) = self.pair else { return Ok(()) };
        let settled =
            self.routes.wait_for(|routes| route_state(routes, pair) != RouteState::Held).await;
        let route = settled.map(|routes| routes.get(&pair).copied().unwrap_or_default());
        match route {
            Ok(Route { state: RouteState::Open, delay }) => {
                if !delay.is_zero() {
                    tokio::time::sleep_until(sent_at + delay).await;
                }
                Ok(())
            }
            _ => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }

    /// Waits until the connection must be reset.
    async fn wait_until_broken(&mut self) {
        let Some((from, to)) = self.pair else { return std::future::pending().await };
        let is_broken = |routes: &Routes| {
            route_state(routes, (from, to)) == RouteState::Broken
                || route_state(routes, (to, from)) == RouteState::Broken
        };
        // An error means that the network was dropped, which also closes the connection.
        let _ = self.routes.wait_for(is_broken).await;
    }
}

fn route_state(routes: &Routes, pair: (NodeId, NodeId)) -> RouteState {
    routes.get(&pair).copied().unwrap_or_default().state
}

async fn copy_through_link(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut link: Link,
) -> io::Result<()> {
    let (queue, mut queued) = mpsc::channel(MAX_CHUNKS_IN_FLIGHT);
    let read = async move {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            let is_eof = from.read_buf(&mut chunk).await? == 0;
            if is_eof || queue.send((Instant::now(), chunk)).await.is_err() {
                return Ok(());
            }
        }
    };
    let write = async move {
        while let Some((sent_at, chunk)) = queued.recv().await {
            link.wait_for_delivery(sent_at).await?;
            to.write_all(&chunk).await?;
        }
        link.wait_for_delivery(Instant::now()).await?;
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Connects through a proxy to a new local listener, and returns the stream and the listener.
    async fn connect(network: &Network, to: u32) -> (TcpStream, TcpListener) {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = target.local_addr().unwrap().port();
        let proxy = network.open_proxy(NodeId(to), port).unwrap();
        (TcpStream::connect(("127.0.0.1", proxy)).await.unwrap(), target)
    }

    async fn read_byte(stream: &mut TcpStream) -> u8 {
        tokio::time::timeout(TIMEOUT, stream.read_u8()).await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn held_data_arrives_after_route_reopens() {
        let network = Network::default();
        network.start_node(NodeId(1), || Ok(std::process::id())).unwrap();
        let (mut source, target) = connect(&network, 2).await;
        source.write_u8(1).await.unwrap();
        let (mut destination, _) = target.accept().await.unwrap();
        assert_eq!(read_byte(&mut destination).await, 1);
        network.change_routes(&[(NodeId(1), NodeId(2))], |route| route.state = RouteState::Held);
        source.write_u8(2).await.unwrap();
        // The opposite direction is open: its byte arrives, but the held one does not.
        destination.write_u8(3).await.unwrap();
        assert_eq!(read_byte(&mut source).await, 3);
        assert!(destination.try_read(&mut [0]).is_err());
        network.change_routes(&[(NodeId(1), NodeId(2))], |route| *route = Route::default());
        assert!(network.faulty_routes().is_empty());
        assert_eq!(read_byte(&mut destination).await, 2);
    }

    #[tokio::test]
    async fn broken_route_resets_node_connections_but_not_clients() {
        let network = Network::default();
        let pair = [(NodeId(2), NodeId(1))];
        network.change_routes(&pair, |route| route.state = RouteState::Broken);
        let (mut client, target) = connect(&network, 2).await;
        client.write_u8(1).await.unwrap();
        assert_eq!(read_byte(&mut target.accept().await.unwrap().0).await, 1);
        network.start_node(NodeId(1), || Ok(std::process::id())).unwrap();
        let (mut source, _target) = connect(&network, 2).await;
        let end = tokio::time::timeout(TIMEOUT, source.read_u8()).await.unwrap();
        assert!(end.is_err());
    }

    #[tokio::test]
    async fn delay_applies_from_send_time() {
        let network = Network::default();
        network.start_node(NodeId(1), || Ok(std::process::id())).unwrap();
        let delay = Duration::from_millis(60);
        network.change_routes(&[(NodeId(1), NodeId(2))], |route| route.delay = delay);
        let (mut source, target) = connect(&network, 2).await;
        let started = Instant::now();
        source.write_u8(1).await.unwrap();
        let (mut destination, _) = target.accept().await.unwrap();
        assert_eq!(read_byte(&mut destination).await, 1);
        assert!(delay <= started.elapsed());
    }
}
