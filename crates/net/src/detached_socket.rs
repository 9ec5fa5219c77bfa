//! A socket that no runtime watches, so that its traffic wakes only the thread that waits for it.
//!
//! A read or write that returns `Pending` registers no waker. It notes what [`DetachedSocket::wait`] must wait for.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::task::Poll;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use tokio::io::ReadBuf;

use crate::output::OutputQueue;
use crate::thread_waker::ThreadWaker;

pub(crate) struct DetachedSocket {
    /// It is nonblocking.
    stream: TcpStream,
    /// Whether a read may return something. It saves the reads that would block.
    is_readable: bool,
    /// What has blocked since the last wait.
    interest: PollFlags,
    /// The receive low watermark for the next wait, and the socket's current one.
    low_watermark: u32,
    applied_low_watermark: u32,
}

impl DetachedSocket {
    /// `stream` must be nonblocking, and have the default low watermark.
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            is_readable: true,
            interest: PollFlags::empty(),
            low_watermark: 1,
            applied_low_watermark: 1,
        }
    }

    pub(crate) fn poll_read(&mut self, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.is_readable {
            match ottla_sys::receive(self.stream.as_fd(), into) {
                Ok(_) => {
                    self.is_readable = into.remaining() == 0;
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }

        self.interest |= PollFlags::IN;
        Poll::Pending
    }

    /// See [`OutputQueue::poll_flush`].
    pub(crate) fn poll_flush(
        &mut self,
        output: &mut OutputQueue,
        written: &mut usize,
    ) -> Poll<io::Result<()>> {
        while !output.is_empty() {
            match output.send(self.stream.as_fd()) {
                Ok(sent) => *written += sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.interest |= PollFlags::OUT;
                    return Poll::Pending;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Takes effect at the next wait, so a value that is replaced before then costs no system call.
    pub(crate) fn set_low_watermark(&mut self, bytes: u32) {
        self.low_watermark = bytes;
    }

    pub(crate) fn apply_low_watermark(&mut self) -> io::Result<()> {
        if self.low_watermark == self.applied_low_watermark {
            return Ok(());
        }

        match ottla_sys::set_receive_low_watermark(self.stream.as_fd(), self.low_watermark) {
            Ok(()) => self.applied_low_watermark = self.low_watermark,
            // A higher value only saves wakeups.
            Err(_) if self.low_watermark > self.applied_low_watermark => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns when a blocked read or write can continue, when the thread is woken, or after `timeout`; possibly earlier.
    pub(crate) fn wait(&mut self, waker: &ThreadWaker, timeout: Duration) -> io::Result<()> {
        self.apply_low_watermark()?;
        let interest = std::mem::replace(&mut self.interest, PollFlags::empty());

        waker.wait(|wakeups, is_woken| {
            let timeout = if is_woken { Duration::ZERO } else { timeout };
            let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
            let mut fds =
                [PollFd::new(&wakeups, PollFlags::IN), PollFd::new(&self.stream, interest)];

            // A failed socket is always ready, so it is left out unless a read or write will report the error.
            let watched = if interest.is_empty() { &mut fds[..1] } else { &mut fds[..] };
            match poll(watched, Some(&timeout)) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }

            let [wakeups, socket] = fds.map(|fd| fd.revents());
            self.is_readable |= !socket.difference(PollFlags::OUT).is_empty();
            Ok(!wakeups.is_empty())
        })
    }
}

impl AsFd for DetachedSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
