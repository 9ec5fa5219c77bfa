//! The calls on sockets and pipes. The hosts have only TCP, on the IPv4 loopback addresses.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use anyhow::Result;
use syscalls::Sysno;

use super::descriptors::reserve_descriptor;
use super::{CallError, CallResult, SUCCESS, checked, count, errno, unsupported};
use crate::supervisor::kernel::Kernel;
use crate::supervisor::network::{Segment, Socket, SocketState};
use crate::supervisor::objects::{ObjectId, ObjectKind};
use crate::supervisor::tracee::{Buffer, Call, total_len};

/// Linux's default `somaxconn`.
const MAX_BACKLOG: u32 = 4096;

fn read_address(call: &Call) -> Result<SocketAddrV4> {
    let bytes = call.tid.read(call.args[1], 8)?;
    let ip = Ipv4Addr::new(bytes[4], bytes[5], bytes[6], bytes[7]);

    Ok(SocketAddrV4::new(ip, u16::from_be_bytes([bytes[2], bytes[3]])))
}

fn write_address(call: &Call, address: SocketAddrV4) -> Result<()> {
    let family = (libc::AF_INET as u16).to_ne_bytes();
    let fields = [&family[..], &address.port().to_be_bytes(), &address.ip().octets(), &[0; 8]];

    write_with_len(call, 1, &fields.concat())
}

/// Fills the optional buffer in argument `index`. The next argument points to its length.
fn write_with_len(call: &Call, index: usize, bytes: &[u8]) -> Result<()> {
    if call.args[index] == 0 {
        return Ok(());
    }

    let capacity = call.tid.read_u32(call.args[index + 1])? as usize;
    call.tid.write(call.args[index], &bytes[..bytes.len().min(capacity)])?;
    call.tid.write(call.args[index + 1], &(bytes.len() as u32).to_ne_bytes())
}

/// Returns the `MSG_` flags of a call.
fn message_flags(call: &Call) -> CallResult<i32> {
    let flags = match call.kind {
        Sysno::recvfrom | Sysno::sendto => call.int(3),
        Sysno::sendmsg => call.int(2),
        _ => 0,
    };

    if flags & !(libc::MSG_PEEK | libc::MSG_NOSIGNAL | libc::MSG_MORE | libc::MSG_DONTWAIT) != 0 {
        return unsupported("this message flag");
    }
    Ok(flags)
}

impl Kernel {
    fn socket_of(&mut self, call: &Call) -> CallResult<ObjectId> {
        let id = self.target_of(call).filter(|id| self.objects.socket(*id).is_some());
        id.ok_or(CallError::Errno(libc::ENOTSOCK))
    }

    /// `result` is the address of the two descriptors.
    pub(super) fn create_pipe(&mut self, call: &Call, result: u64) -> CallResult {
        checked(call.execute()?)?;

        let host = self.host_of(call);
        let mut socket = Socket::new(host);
        socket.is_pipe = true;

        let first = self.objects.add(ObjectKind::Socket(Box::new(socket)));
        let second = self.create_peer(first, host);
        for (id, address) in [(first, result), (second, result + 4)] {
            self.install_with_flags(call, call.tid.read_u32(address)? as i32, id, call.int(1));
        }
        SUCCESS
    }

    pub(super) fn create_socket(&mut self, call: &Call) -> CallResult {
        let kind = call.int(1) & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
        if (call.int(0), kind) != (libc::AF_INET, libc::SOCK_STREAM) {
            return errno(libc::EAFNOSUPPORT);
        }

        let socket = Socket::new(self.host_of(call));
        self.create_descriptor(call, ObjectKind::Socket(Box::new(socket)), call.int(1))
    }

    fn ephemeral_port(&mut self) -> CallResult<u16> {
        self.network.ephemeral_port().ok_or(CallError::Errno(libc::EADDRNOTAVAIL))
    }

    fn ensure_no_other_listener(&mut self, id: ObjectId, port: u16) -> CallResult<()> {
        let owner = self.network.ports.get(&port).filter(|(owner, _)| *owner != id);

        match owner.and_then(|(owner, _)| self.objects.socket(*owner)) {
            Some(Socket { state: SocketState::Listening { .. }, .. }) => errno(libc::EADDRINUSE),
            _ => Ok(()),
        }
    }

    /// Behaves as if every socket had `SO_REUSEADDR`.
    pub(super) fn bind(&mut self, call: &Call) -> CallResult {
        let id = self.socket_of(call)?;
        let mut address = read_address(call)?;
        if !address.ip().is_loopback() && !address.ip().is_unspecified() {
            return errno(libc::EADDRNOTAVAIL);
        }

        if address.port() == 0 {
            address.set_port(self.ephemeral_port()?);
        }
        self.ensure_no_other_listener(id, address.port())?;

        self.socket(id).local = address;
        SUCCESS
    }

    pub(super) fn listen(&mut self, call: &Call) -> CallResult {
        let id = self.socket_of(call)?;
        let port = self.socket(id).local.port();
        self.ensure_no_other_listener(id, port)?;

        let backlog = (call.args[1] as u32).min(MAX_BACKLOG) as usize;
        self.socket(id).state = SocketState::Listening { backlog };
        self.network.ports.insert(port, (id, self.host_of(call)));
        SUCCESS
    }

    pub(super) fn accept(&mut self, call: &Call) -> CallResult {
        let listener = self.socket_of(call)?;
        let Some(&id) = self.socket(listener).accept_queue.front() else {
            return self.wait_until_ready(call, listener, None);
        };

        let descriptor = reserve_descriptor(call, call.int(3))?;
        self.socket(listener).accept_queue.pop_front();
        self.install_with_flags(call, descriptor, id, call.int(3));

        write_address(call, self.socket(id).remote)?;
        count(descriptor as usize)
    }

    pub(super) fn connect(&mut self, call: &Call) -> CallResult {
        let id = self.socket_of(call)?;

        if self.socket(id).state == SocketState::New {
            let remote = read_address(call)?;
            if !remote.ip().is_loopback() {
                return errno(libc::ENETUNREACH);
            }

            if self.socket(id).local.port() == 0 {
                self.socket(id).local =
                    SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.ephemeral_port()?);
            }
            self.socket(id).remote = remote;
            self.start_connecting(id);
        }

        if self.socket(id).state != SocketState::Connecting {
            return self.socket(id).error.take().map_or(SUCCESS, errno);
        }
        if self.objects.get(id).is_nonblocking {
            return errno(libc::EINPROGRESS);
        }
        self.wait_until_ready(call, id, None)
    }

    pub(super) fn receive(&mut self, call: &Call, id: ObjectId, buffers: &[Buffer]) -> CallResult {
        let flags = message_flags(call)?;
        let socket = self.socket(id);

        if !socket.received.is_empty() || socket.has_received_fin || total_len(buffers) == 0 {
            let len = socket.received.len().min(total_len(buffers));
            call.tid.scatter(buffers, &socket.received.make_contiguous()[..len])?;

            if flags & libc::MSG_PEEK == 0 {
                self.consume(id, len);
            }
            return count(len);
        }

        let timeout = socket.read_timeout;
        match socket.state {
            SocketState::Aborted => socket.error.take().map_or_else(|| count(0), errno),
            SocketState::New | SocketState::Listening { .. } => errno(libc::ENOTCONN),
            _ if flags & libc::MSG_DONTWAIT != 0 => errno(libc::EAGAIN),
            _ => self.wait_until_ready(call, id, timeout),
        }
    }

    pub(super) fn wait_for_send_capacity(
        &mut self,
        call: &Call,
        id: ObjectId,
    ) -> CallResult<usize> {
        let flags = message_flags(call)?;
        let socket = self.socket(id);
        if socket.state == SocketState::Aborted || socket.has_sent_fin {
            return errno(socket.error.take().unwrap_or(libc::EPIPE));
        }

        let timeout = socket.write_timeout;
        match self.send_capacity(id) {
            0 if flags & libc::MSG_DONTWAIT != 0 => errno(libc::EAGAIN),
            0 => self.wait_until_ready(call, id, timeout),
            capacity => Ok(capacity),
        }
    }

    pub(super) fn shutdown(&mut self, call: &Call) -> CallResult {
        let id = self.socket_of(call)?;
        let socket = self.socket(id);
        if !matches!(socket.state, SocketState::Connected { .. }) {
            return errno(libc::ENOTCONN);
        }

        socket.has_received_fin |= call.int(1) != libc::SHUT_WR;
        if call.int(1) != libc::SHUT_RD {
            socket.has_sent_fin = true;
            self.send(id, Segment::Fin);
        }

        self.notify(id);
        SUCCESS
    }

    pub(super) fn socket_address(&mut self, call: &Call) -> CallResult {
        let id = self.socket_of(call)?;
        let socket = self.socket(id);

        match (call.kind, socket.state) {
            (Sysno::getsockname, _) => write_address(call, socket.local)?,
            (_, SocketState::Connected { .. }) => write_address(call, socket.remote)?,
            _ => return errno(libc::ENOTCONN),
        }
        SUCCESS
    }

    pub(super) fn getsockopt(&mut self, call: &Call) -> CallResult {
        let id = self.socket_of(call)?;
        let value = match (call.int(1), call.int(2)) {
            (libc::SOL_SOCKET, libc::SO_ERROR) => self.socket(id).error.take().unwrap_or(0),
            (libc::SOL_SOCKET, libc::SO_SNDBUF | libc::SO_RCVBUF) => {
                self.network.buffer_bytes as i32
            }
            _ => return unsupported("this socket option"),
        };

        write_with_len(call, 3, &value.to_ne_bytes())?;
        SUCCESS
    }

    pub(super) fn setsockopt(&mut self, call: &Call) -> CallResult {
        let id = self.socket_of(call)?;
        let socket = self.socket(id);

        let unless_zero = |timeout: Duration| Some(timeout).filter(|it| !it.is_zero());
        let read_timeval = || {
            let fields = call.tid.read_words(call.args[3], 2)?;
            anyhow::Ok(unless_zero(
                Duration::from_secs(fields[0]) + Duration::from_micros(fields[1]),
            ))
        };

        match (call.int(1), call.int(2)) {
            (libc::SOL_SOCKET, libc::SO_RCVTIMEO) => socket.read_timeout = read_timeval()?,
            (libc::SOL_SOCKET, libc::SO_SNDTIMEO) => socket.write_timeout = read_timeval()?,
            (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => {
                let millis = call.tid.read_u32(call.args[3])?;
                socket.user_timeout = unless_zero(Duration::from_millis(millis.into()));
            }
            (libc::SOL_SOCKET, libc::SO_RCVLOWAT) => {
                socket.low_watermark = (call.tid.read_u32(call.args[3])? as usize).max(1);
                if socket.received.len() >= socket.low_watermark {
                    self.notify(id);
                }
            }
            // The seed chooses buffer sizes and delays, and a run ends before the first keepalive.
            (
                libc::SOL_SOCKET,
                libc::SO_REUSEADDR | libc::SO_KEEPALIVE | libc::SO_SNDBUF | libc::SO_RCVBUF,
            )
            | (libc::IPPROTO_TCP, libc::TCP_NODELAY | libc::TCP_NOTSENT_LOWAT) => {}
            _ => return unsupported("this socket option"),
        }
        SUCCESS
    }
}
