//! Allocates ports for programs that need to know them before they start.
//!
//! Binding port 0 and closing the socket is not enough: the kernel may give the same port to another test or to an
//! outgoing connection. Ports are therefore allocated in blocks below the ephemeral range. This process listens on the
//! first port of each block until it exits, so other processes that use this module skip the block.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, bail};
use socket2::{Domain, Socket, Type};

/// Ports come from `MIN_PORT..MAX_PORT`; Linux's ephemeral range (`ip_local_port_range`) starts at `MAX_PORT`.
const MIN_PORT: u16 = 10_240;
const MAX_PORT: u16 = 32_768;

/// Ports in a block, including the one that reserves it.
const BLOCK_SIZE: u16 = 64;

/// Returns `127.0.0.1:PORT` with a [`free_port`].
pub fn free_address() -> Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
}

/// Returns a free loopback port; no port is returned twice.
pub fn free_port() -> Result<u16> {
    static PORTS: Mutex<PortAllocator> =
        Mutex::new(PortAllocator { reservations: Vec::new(), next: 0, tried: 0 });
    PORTS.lock().unwrap_or_else(PoisonError::into_inner).allocate()
}

struct PortAllocator {
    /// The listeners that reserve the blocks.
    reservations: Vec<TcpListener>,
    /// The next port to try in the newest block; a multiple of `BLOCK_SIZE` means that the block is used up.
    next: u16,
    /// Number of blocks tried so far.
    tried: u32,
}

impl PortAllocator {
    fn allocate(&mut self) -> Result<u16> {
        loop {
            if self.next.is_multiple_of(BLOCK_SIZE) {
                self.next = self.reserve_block()?;
            }
            let port = self.next;
            self.next += 1;
            if is_free(port) {
                return Ok(port);
            }
        }
    }

    /// Reserves a free block, and returns its first usable port.
    fn reserve_block(&mut self) -> Result<u16> {
        let blocks = u32::from((MAX_PORT - MIN_PORT) / BLOCK_SIZE);
        while self.tried < blocks {
            // The pid selects the first block to try, so that concurrent test processes rarely compete for a block.
            let block = (std::process::id().wrapping_mul(7) + self.tried) % blocks;
            self.tried += 1;
            let first = MIN_PORT + u16::try_from(block)? * BLOCK_SIZE;
            if let Some(listener) = listen(first) {
                self.reservations.push(listener);
                return Ok(first + 1);
            }
        }
        bail!("no free port between {MIN_PORT} and {MAX_PORT}")
    }
}

/// Whether the port can be bound. The test socket does not listen: a child process that another thread is spawning
/// inherits it until exec, and an inherited listening socket would keep the caller from binding the port.
fn is_free(port: u16) -> bool {
    let bind = || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())
    };
    bind().is_ok()
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_are_unique_and_bindable() {
        let ports: Vec<u16> = (0..200).map(|_| free_port().unwrap()).collect();
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 200);
        assert!(
            ports.iter().all(|port| (MIN_PORT..MAX_PORT).contains(port) && listen(*port).is_some())
        );
    }

    #[test]
    fn a_port_with_a_listener_is_not_free() {
        let port = free_port().unwrap();
        let _listener = listen(port).unwrap();
        assert!(!is_free(port));
    }

    #[test]
    fn a_port_can_be_used_while_children_are_started() {
        std::thread::scope(|scope| {
            let start = || std::process::Command::new("true").status().unwrap();
            let children = scope.spawn(move || (0..100).all(|_| start().success()));
            // At most eight blocks, which leaves enough for other tests on a busy machine.
            let ports: Vec<u16> = (0..500).map(|_| free_port().unwrap()).collect();
            assert_eq!(ports.into_iter().find(|port| listen(*port).is_none()), None);
            assert!(children.join().unwrap());
        });
    }

    #[test]
    fn two_processes_never_share_a_block() {
        let mut one = PortAllocator { reservations: Vec::new(), next: 0, tried: 0 };
        let mut other = PortAllocator { reservations: Vec::new(), next: 0, tried: 0 };
        let (a, b) = (one.allocate().unwrap(), other.allocate().unwrap());
        assert_ne!(a / BLOCK_SIZE, b / BLOCK_SIZE);
    }
}
