//! TCP as ordered byte streams with delays, bounded buffers and faults. Pipes are streams without a delay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::kernel::Kernel;
use super::objects::{ObjectId, ObjectKind};
use super::scheduler::draw_latency;
use crate::{HostId, LinkState};

// Linux's defaults: `ip_local_port_range`, `tcp_syn_retries`, the result of `tcp_retries2`, and a pipe's size.
const EPHEMERAL_PORTS: Range<u16> = 32_768..61_000;
const SYN_RETRIES: u32 = 6;
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_secs(925);
const PIPE_BYTES: usize = 64 << 10;

/// The typical time from the repair of a link to the next retransmission on it.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(200);

const SLOW_LINK_LATENCY: Duration = Duration::from_millis(150);

/// On average, in state [`LinkState::Resetting`].
const SEGMENTS_PER_RESET: u32 = 16;

pub(super) struct Network {
    /// The last listener on each port, which may be closed, and its host.
    pub(super) ports: BTreeMap<u16, (ObjectId, HostId)>,
    pub(super) powered_off: BTreeSet<HostId>,
    links: BTreeMap<(HostId, HostId), LinkState>,
    last_port: u16,
    latency: Duration,
    /// How many bytes a connection holds in each direction.
    pub(super) buffer_bytes: usize,
}

#[derive(Debug)]
pub(super) enum NetworkEvent {
    /// A socket's SYN arrives, after this many retransmissions.
    Connect(ObjectId, u32),
    Deliver(ObjectId),
    RetransmissionTimeout(ObjectId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SocketState {
    New,
    Listening { backlog: usize },
    Connecting,
    Connected { peer: ObjectId, peer_host: HostId },
    Aborted,
}

pub(super) enum Segment {
    Data(Vec<u8>),
    Fin,
    Reset,
}

pub(super) struct Socket {
    pub(super) state: SocketState,
    pub(super) host: HostId,
    pub(super) is_pipe: bool,
    pub(super) local: SocketAddrV4,
    pub(super) remote: SocketAddrV4,
    /// The connections of a listener that have not been accepted.
    pub(super) accept_queue: VecDeque<ObjectId>,
    /// The segments that are on their way to this socket, with their earliest arrival.
    in_flight: VecDeque<(Duration, Segment)>,
    pub(super) received: VecDeque<u8>,
    /// The bytes in `in_flight` and `received`.
    unread_bytes: usize,
    pub(super) has_received_fin: bool,
    pub(super) has_sent_fin: bool,
    /// Reported once.
    pub(super) error: Option<i32>,
    pub(super) read_timeout: Option<Duration>,
    pub(super) write_timeout: Option<Duration>,
    pub(super) user_timeout: Option<Duration>,
    /// The received bytes from which the socket is readable; at least 1.
    pub(super) low_watermark: usize,
    /// When the connection times out, while it has data that cannot be acknowledged.
    expires_at: Option<Duration>,
    /// The bytes that this socket has sent since then.
    unacknowledged_bytes: usize,
}

impl Socket {
    pub(super) fn new(host: HostId) -> Self {
        let unbound = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);

        Self {
            state: SocketState::New,
            host,
            is_pipe: false,
            local: unbound,
            remote: unbound,
            accept_queue: VecDeque::new(),
            in_flight: VecDeque::new(),
            received: VecDeque::new(),
            unread_bytes: 0,
            has_received_fin: false,
            has_sent_fin: false,
            error: None,
            read_timeout: None,
            write_timeout: None,
            user_timeout: None,
            low_watermark: 1,
            expires_at: None,
            unacknowledged_bytes: 0,
        }
    }
}

/// One end of an established connection. The peer may be closed.
#[derive(Clone, Copy)]
struct Connection {
    host: HostId,
    peer: ObjectId,
    peer_host: HostId,
    is_pipe: bool,
}

impl Network {
    pub(super) fn new(random: &mut Rng) -> Self {
        Self {
            ports: BTreeMap::new(),
            powered_off: BTreeSet::new(),
            links: BTreeMap::new(),
            last_port: EPHEMERAL_PORTS.start,
            latency: Duration::from_micros([50, 300, 2_000][random.usize(..3)]),
            buffer_bytes: [16 << 10, 256 << 10, 4 << 20][random.usize(..3)],
        }
    }

    /// Skips ports that have ever had a listener, so that a restarted process gets its port back.
    pub(super) fn ephemeral_port(&mut self) -> Option<u16> {
        let mut candidates = (self.last_port + 1..EPHEMERAL_PORTS.end).chain(EPHEMERAL_PORTS);

        self.last_port = candidates.find(|port| !self.ports.contains_key(port))?;
        Some(self.last_port)
    }

    fn link(&self, from: HostId, to: HostId) -> LinkState {
        if self.powered_off.contains(&from) || self.powered_off.contains(&to) {
            return LinkState::Dropping;
        }
        self.links.get(&(from, to)).copied().unwrap_or(LinkState::Open)
    }

    fn has_round_trip(&self, one: HostId, other: HostId) -> bool {
        self.link(one, other) != LinkState::Dropping && self.link(other, one) != LinkState::Dropping
    }
}

impl Kernel {
    pub(super) fn socket(&mut self, id: ObjectId) -> &mut Socket {
        self.objects.socket(id).expect("the socket is open")
    }

    fn connection(&mut self, id: ObjectId) -> Option<Connection> {
        let socket = self.objects.socket(id)?;
        let SocketState::Connected { peer, peer_host } = socket.state else { return None };

        Some(Connection { host: socket.host, peer, peer_host, is_pipe: socket.is_pipe })
    }

    pub(super) fn handle_network_event(&mut self, event: NetworkEvent) {
        match event {
            NetworkEvent::Connect(id, retries) => self.receive_syn(id, retries),
            NetworkEvent::Deliver(id) => self.deliver(id),
            NetworkEvent::RetransmissionTimeout(id) => {
                let expires_at = self.objects.socket(id).and_then(|socket| socket.expires_at);
                if expires_at.is_some_and(|deadline| deadline <= self.scheduler.now()) {
                    self.discard_unsent(id);
                    self.abort(id, libc::ETIMEDOUT);
                }
            }
        }
    }

    pub(super) fn start_connecting(&mut self, id: ObjectId) {
        self.socket(id).state = SocketState::Connecting;

        let round_trip = draw_latency(&mut self.random, 2 * self.network.latency);
        self.scheduler.schedule(round_trip, NetworkEvent::Connect(id, 0));
    }

    fn receive_syn(&mut self, id: ObjectId, retries: u32) {
        let Some(&mut Socket { host, remote, .. }) = self.objects.socket(id) else { return };
        let Some(&(listener, server)) = self.network.ports.get(&remote.port()) else {
            return self.abort(id, libc::ECONNREFUSED);
        };

        if !self.network.has_round_trip(host, server) {
            return self.retransmit_syn(id, retries);
        }
        if self.network.link(host, server) == LinkState::Rejecting {
            return self.abort(id, libc::ECONNREFUSED);
        }

        match self.objects.socket(listener) {
            Some(Socket {
                state: SocketState::Listening { backlog }, local, accept_queue, ..
            }) if local.ip().is_unspecified() || *local == remote => {
                if *backlog < accept_queue.len() {
                    return self.retransmit_syn(id, retries);
                }
            }
            _ => return self.abort(id, libc::ECONNREFUSED),
        }

        let accepted = self.create_peer(id, server);
        self.socket(listener).accept_queue.push_back(accepted);
        self.notify(listener);
        self.notify(id);
    }

    fn retransmit_syn(&mut self, id: ObjectId, retries: u32) {
        if retries > SYN_RETRIES {
            return self.abort(id, libc::ETIMEDOUT);
        }
        self.scheduler
            .schedule(Duration::from_secs(1 << retries), NetworkEvent::Connect(id, retries + 1));
    }

    /// Creates the other end of a connection.
    pub(super) fn create_peer(&mut self, id: ObjectId, peer_host: HostId) -> ObjectId {
        let socket = self.socket(id);
        let peer = Socket {
            state: SocketState::Connected { peer: id, peer_host: socket.host },
            is_pipe: socket.is_pipe,
            local: socket.remote,
            remote: socket.local,
            ..Socket::new(peer_host)
        };

        let peer = self.objects.add(ObjectKind::Socket(Box::new(peer)));
        self.socket(id).state = SocketState::Connected { peer, peer_host };
        peer
    }

    /// How many bytes the socket can send without blocking.
    pub(super) fn send_capacity(&mut self, id: ObjectId) -> usize {
        let Some(connection) = self.connection(id) else { return 0 };
        let buffer_bytes = if connection.is_pipe { PIPE_BYTES } else { self.network.buffer_bytes };

        let unread_bytes = self.objects.socket(connection.peer).map_or(0, |peer| peer.unread_bytes);
        buffer_bytes - unread_bytes.max(self.socket(id).unacknowledged_bytes)
    }

    /// Sometimes splits the bytes, so that the receiver sees a part of a message.
    pub(super) fn send_data(&mut self, id: ObjectId, mut bytes: Vec<u8>) {
        self.trace.record_data(&bytes);

        if bytes.len() > 1 && self.random.u32(..16) == 0 {
            let rest = bytes.split_off(self.random.usize(1..bytes.len()));
            self.send(id, Segment::Data(std::mem::replace(&mut bytes, rest)));
        }
        self.send(id, Segment::Data(bytes));
    }

    pub(super) fn send(&mut self, id: ObjectId, segment: Segment) {
        let Some(connection) = self.connection(id) else { return };
        self.update_retransmission_timeout(id);

        let socket = self.socket(id);
        if let (Segment::Data(bytes), Some(_)) = (&segment, socket.expires_at) {
            socket.unacknowledged_bytes += bytes.len();
        }

        if self.connection(connection.peer).is_none() {
            if matches!(segment, Segment::Data(_)) {
                self.enqueue(id, Segment::Reset);
            }
        } else if self.inbound_link(connection.peer) == LinkState::Resetting
            && self.random.u32(..SEGMENTS_PER_RESET) == 0
        {
            self.enqueue(connection.peer, Segment::Reset);
            self.enqueue(id, Segment::Reset);
        } else {
            self.enqueue(connection.peer, segment);
        }
    }

    fn inbound_link(&mut self, id: ObjectId) -> LinkState {
        match self.connection(id) {
            Some(Connection { host, peer_host, is_pipe: false, .. }) => {
                self.network.link(peer_host, host)
            }
            _ => LinkState::Open,
        }
    }

    fn enqueue(&mut self, receiver: ObjectId, segment: Segment) {
        let now = self.scheduler.now();
        let typical = match self.inbound_link(receiver) {
            LinkState::Slow => SLOW_LINK_LATENCY,
            _ => self.network.latency,
        };
        let latency = draw_latency(&mut self.random, typical);

        let socket = self.socket(receiver);
        if let Segment::Data(bytes) = &segment {
            socket.unread_bytes += bytes.len();
        }

        if socket.is_pipe {
            socket.in_flight.push_back((now, segment));
            self.deliver(receiver);
        } else {
            socket.in_flight.push_back((now + latency, segment));
            self.scheduler.schedule(latency, NetworkEvent::Deliver(receiver));
        }
    }

    fn deliver(&mut self, id: ObjectId) {
        let Some(Connection { host, peer, peer_host, is_pipe }) = self.connection(id) else {
            return;
        };
        if self.socket(id).in_flight.is_empty() {
            return;
        }
        if !is_pipe && self.network.link(peer_host, host) == LinkState::Dropping {
            return self.update_retransmission_timeout(peer);
        }

        let now = self.scheduler.now();
        while let Some((_, segment)) =
            self.socket(id).in_flight.pop_front_if(|(due, _)| *due <= now)
        {
            let socket = self.socket(id);
            match segment {
                Segment::Data(bytes) => socket.received.extend(&bytes),
                Segment::Fin => socket.has_received_fin = true,
                Segment::Reset if socket.has_received_fin => self.abort(id, libc::EPIPE),
                Segment::Reset => self.abort(id, libc::ECONNRESET),
            }
            self.notify(id);
        }
    }

    /// Removes bytes that the application has read.
    pub(super) fn consume(&mut self, id: ObjectId, len: usize) {
        let peer = self.connection(id).map(|connection| connection.peer);
        let blocked_peer =
            peer.filter(|peer| self.connection(*peer).is_some() && self.send_capacity(*peer) == 0);

        let socket = self.socket(id);
        socket.received.drain(..len);
        socket.unread_bytes -= len;

        if let Some(peer) = blocked_peer {
            self.notify(peer);
        }
    }

    /// Starts the timeout of a socket that has sent something, if no acknowledgement can arrive.
    fn update_retransmission_timeout(&mut self, id: ObjectId) {
        let Some(Connection { host, peer_host, is_pipe: false, .. }) = self.connection(id) else {
            return;
        };
        if self.network.has_round_trip(host, peer_host) || self.socket(id).expires_at.is_some() {
            return;
        }

        let timeout = self.socket(id).user_timeout.unwrap_or(RETRANSMISSION_TIMEOUT);
        self.socket(id).expires_at = Some(self.scheduler.now() + timeout);
        self.scheduler.schedule(timeout, NetworkEvent::RetransmissionTimeout(id));
    }

    fn abort(&mut self, id: ObjectId, error: i32) {
        let socket = self.socket(id);
        socket.state = SocketState::Aborted;
        socket.error = Some(error);
        socket.expires_at = None;
        socket.in_flight.clear();

        self.notify(id);
    }

    /// Ends a connection without a FIN. The peer gets a reset only in response to data, which it may have sent already.
    fn discard_unsent(&mut self, id: ObjectId) {
        let Some(Connection { peer, .. }) = self.connection(id) else { return };
        if self.connection(peer).is_none() {
            return;
        }

        let receiver = self.socket(peer);
        receiver.in_flight.clear();
        receiver.unread_bytes = receiver.received.len();

        if !self.socket(id).in_flight.is_empty() || self.send_capacity(peer) == 0 {
            self.update_retransmission_timeout(peer);
            self.enqueue(peer, Segment::Reset);
        }
    }

    /// Does nothing for another kind of object.
    pub(super) fn close_socket(&mut self, id: ObjectId) {
        let Some(socket) = self.objects.socket(id) else { return };
        let has_unread_data = socket.unread_bytes > 0;
        let is_powered_off = self.network.powered_off.contains(&socket.host);

        for unaccepted in std::mem::take(&mut socket.accept_queue) {
            self.send(unaccepted, Segment::Reset);
            self.release(unaccepted);
        }

        if self.socket(id).is_pipe {
            self.send(id, Segment::Fin);
            self.send(id, Segment::Reset);
        } else if is_powered_off {
            self.discard_unsent(id);
        } else if has_unread_data {
            // A reset discards what has not left the host yet.
            if self.random.bool() {
                self.discard_unsent(id);
            }
            self.send(id, Segment::Reset);
        } else {
            self.send(id, Segment::Fin);
        }
    }

    pub(super) fn socket_readiness(&mut self, id: ObjectId) -> i32 {
        use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};

        let is_writable = self.send_capacity(id) > 0;
        let buffer_bytes = self.network.buffer_bytes;
        let socket = self.socket(id);
        let is_readable = socket.received.len() >= socket.low_watermark.min(buffer_bytes);
        let is_closed = socket.state == SocketState::Aborted
            || (socket.has_received_fin && socket.has_sent_fin);

        let conditions = [
            (is_readable || !socket.accept_queue.is_empty(), EPOLLIN),
            (is_writable || socket.has_sent_fin, EPOLLOUT),
            (socket.has_received_fin, EPOLLIN | EPOLLRDHUP),
            (socket.error.is_some() && !socket.is_pipe, EPOLLERR),
            (is_closed, EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLHUP),
        ];
        conditions.iter().filter(|(holds, _)| *holds).fold(0, |all, (_, events)| all | events)
    }

    pub(super) fn set_link(&mut self, from: HostId, to: HostId, state: LinkState) {
        if self.network.links.insert((from, to), state).unwrap_or(LinkState::Open) != state {
            self.update_connections(|one, other| [(from, to), (to, from)].contains(&(one, other)));
        }
    }

    pub(super) fn power_on(&mut self, host: HostId) {
        if self.network.powered_off.remove(&host) {
            self.update_connections(|_, peer_host| peer_host == host);
        }
    }

    /// Applies new link states to the connections between the selected hosts.
    fn update_connections(&mut self, is_selected: impl Fn(HostId, HostId) -> bool) {
        for id in self.objects.ids() {
            let Some(Connection { host, peer_host, is_pipe: false, .. }) = self.connection(id)
            else {
                continue;
            };
            if !is_selected(host, peer_host) {
                continue;
            }

            let links = [self.network.link(host, peer_host), self.network.link(peer_host, host)];
            if links.contains(&LinkState::Rejecting) {
                self.abort(id, libc::ECONNRESET);
            } else if !links.contains(&LinkState::Dropping) {
                self.socket(id).expires_at = None;
                self.socket(id).unacknowledged_bytes = 0;
                self.notify(id);
            }

            let delay = draw_latency(&mut self.random, RETRANSMISSION_DELAY);
            self.scheduler.schedule(delay, NetworkEvent::Deliver(id));
        }
    }
}
