//! Allocates node ports, which must be known before a node starts and must still be free when it restarts.
//!
//! An ephemeral port could go to an outgoing connection while its node is down, so the allocator takes blocks of ports
//! below the ephemeral range. It reserves a block by keeping the block's first port bound, which makes allocators in
//! other processes skip it.

use std::io;
use std::net::{TcpListener, UdpSocket};

/// Ports are allocated from here up to the start of Linux's ephemeral range (`ip_local_port_range`).
const FIRST_PORT: u16 = 10_240;
const EPHEMERAL_START: u16 = 32_768;

/// Ports per block, including the one that reserves the block.
const BLOCK_SIZE: u16 = 64;

/// A port allocator that returns each port only once.
#[derive(Debug, Default)]
pub(crate) struct FreePorts {
    reservations: Vec<TcpListener>,
    /// UDP sockets that reserve the TCP ports with the same numbers, which nodes must be able to bind.
    single_reservations: Vec<UdpSocket>,
    /// The unused ports of the current block.
    remaining: std::ops::Range<u16>,
    /// Number of blocks tried so far.
    tried: u16,
}

impl FreePorts {
    /// Returns a free loopback port.
    ///
    /// # Errors
    /// Fails if there is no free port.
    pub(crate) fn take(&mut self) -> io::Result<u16> {
        loop {
            let Some(port) = self.remaining.next() else {
                self.reserve_block()?;
                continue;
            };
            if TcpListener::bind(("127.0.0.1", port)).is_ok() {
                return Ok(port);
            }
        }
    }

    /// Reserves a loopback port outside the blocks, unless it is in use or another allocator has reserved it.
    pub(crate) fn try_reserve(&mut self, port: u16) -> bool {
        let Ok(reservation) = UdpSocket::bind(("127.0.0.1", port)) else { return false };
        if TcpListener::bind(("127.0.0.1", port)).is_err() {
            return false;
        }

        self.single_reservations.push(reservation);
        true
    }

    fn reserve_block(&mut self) -> io::Result<()> {
        const BLOCKS: u16 = (EPHEMERAL_START - FIRST_PORT) / BLOCK_SIZE;
        // Spread processes with consecutive PIDs across different blocks.
        let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap_or_default();
        while self.tried < BLOCKS {
            let first = FIRST_PORT + (start * 7 + self.tried) % BLOCKS * BLOCK_SIZE;
            self.tried += 1;
            if let Ok(listener) = TcpListener::bind(("127.0.0.1", first)) {
                self.reservations.push(listener);
                self.remaining = first + 1..first + BLOCK_SIZE;
                return Ok(());
            }
        }
        Err(io::Error::other(format!("no free port between {FIRST_PORT} and {EPHEMERAL_START}")))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn allocators_never_return_the_same_port() {
        let (mut one, mut other) = (FreePorts::default(), FreePorts::default());
        let ports: BTreeSet<u16> = (0..200)
            .map(|at| if at % 2 == 0 { &mut one } else { &mut other }.take().unwrap())
            .collect();
        assert_eq!(ports.len(), 200);
        assert!(ports.iter().all(|port| (FIRST_PORT..EPHEMERAL_START).contains(port)));
    }

    #[test]
    fn port_is_reserved_only_once_and_only_if_free() {
        let mut one = FreePorts::default();
        let mut other = FreePorts::default();
        let port = one.take().unwrap();

        let holder = TcpListener::bind(("127.0.0.1", port)).unwrap();
        assert!(!one.try_reserve(port));

        let free = one.take().unwrap();
        assert!(one.try_reserve(free));
        assert!(!other.try_reserve(free));
        drop(holder);
    }
}
