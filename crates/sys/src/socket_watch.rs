//! Lets a watchdog shut down a socket whose owner is blocked, without a second file descriptor.

#![allow(
    unsafe_code,
    reason = "borrows a descriptor across threads; the call has a SAFETY comment"
)]

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};

use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown};

/// The call that the owner of a socket is in, if any.
#[derive(Debug, Default)]
pub struct SocketWatch(Mutex<Option<Call>>);

#[derive(Debug)]
struct Call {
    socket: RawFd,
    is_seen: bool,
}

/// Ends the call, also if it panics.
struct CallGuard<'a>(&'a SocketWatch);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

impl SocketWatch {
    /// Runs a call that may block. Until it returns, another thread can shut `socket` down.
    pub fn run<T>(&self, socket: BorrowedFd<'_>, call: impl FnOnce() -> T) -> T {
        let _guard = CallGuard(self);
        *self.0.lock() = Some(Call { socket: socket.as_raw_fd(), is_seen: false });

        call()
    }

    /// Shuts the socket down if one call has been running since the previous check, and returns whether it did.
    ///
    /// # Errors
    /// The socket is no longer connected.
    pub fn shut_down_if_blocked(&self) -> io::Result<bool> {
        let mut running = self.0.lock();
        let Some(call) = running.take_if(|call| std::mem::replace(&mut call.is_seen, true)) else {
            return Ok(false);
        };

        // SAFETY: `run` borrows the descriptor, and cannot return while `running` holds the lock.
        let socket = unsafe { BorrowedFd::borrow_raw(call.socket) };
        shutdown(socket, Shutdown::Both)?;

        drop(running);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn only_a_call_that_spans_two_checks_is_shut_down() {
        let (socket, mut peer) = UnixStream::pair().unwrap();
        let watch = SocketWatch::default();
        let check = || watch.shut_down_if_blocked().unwrap();

        assert!(!watch.run(socket.as_fd(), check));
        assert!(!watch.run(socket.as_fd(), check));
        assert!(!check());

        assert_eq!(watch.run(socket.as_fd(), || [check(), check(), check()]), [false, true, false]);
        assert_eq!(peer.read(&mut [0]).unwrap(), 0);
    }
}
