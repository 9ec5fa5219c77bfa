//! Wakes a thread that waits for a socket outside any runtime.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};

const RUNNING: u8 = 0;
const WAITING: u8 = 1;
const WOKEN: u8 = 2;

/// The waiting thread's side. Wakers can outlive it, but keep no file descriptor open.
pub(crate) struct ThreadWaker {
    shared: Arc<Shared>,
    channel: Arc<Channel>,
}

struct Shared {
    state: AtomicU8,
    channel: Weak<Channel>,
}

/// Both ends are closed together, so a write never raises SIGPIPE.
struct Channel {
    sender: UnixStream,
    receiver: UnixStream,
}

impl ThreadWaker {
    pub(crate) fn new() -> io::Result<Self> {
        let (sender, receiver) = UnixStream::pair()?;
        sender.set_nonblocking(true)?;
        receiver.set_nonblocking(true)?;

        let channel = Arc::new(Channel { sender, receiver });
        let shared = Shared { state: AtomicU8::new(RUNNING), channel: Arc::downgrade(&channel) };
        Ok(Self { shared: Arc::new(shared), channel })
    }

    /// It makes a system call only while the thread waits.
    pub(crate) fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.shared))
    }

    /// Calls `wait` with a descriptor that a wakeup makes readable, and with whether one has come already. `wait` returns
    /// whether the descriptor was readable.
    pub(crate) fn wait(
        &self,
        wait: impl FnOnce(BorrowedFd<'_>, bool) -> io::Result<bool>,
    ) -> io::Result<()> {
        let state = &self.shared.state;
        let is_woken = state.compare_exchange(RUNNING, WAITING, SeqCst, SeqCst).is_err();
        let was_readable = wait(self.channel.receiver.as_fd(), is_woken);

        // Unlike a store, this makes visible what the wakers have written before.
        state.swap(RUNNING, SeqCst);

        if was_readable? {
            // A byte that is left, or comes late, only ends the next wait early.
            let _ = (&self.channel.receiver).read(&mut [0; 16]);
        }
        Ok(())
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, SeqCst) == WAITING
            && let Some(channel) = self.channel.upgrade()
        {
            // If the kernel has no memory for this byte, the wait ends at its timeout.
            let _ = (&channel.sender).write(&[0]);
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    /// Waits with a timeout of zero. Returns whether a wakeup had come before, and whether the descriptor was readable.
    fn wait(thread: &ThreadWaker, while_waiting: impl FnOnce()) -> (bool, bool) {
        let mut seen = (false, false);
        let waited = thread.wait(|wakeups, is_woken| {
            while_waiting();
            let mut fds = [PollFd::new(&wakeups, PollFlags::IN)];
            seen = (is_woken, poll(&mut fds, Some(&Timespec::default()))? == 1);
            Ok(seen.1)
        });

        waited.unwrap();
        seen
    }

    #[test]
    fn wakeup_ends_exactly_one_wait() {
        let thread = ThreadWaker::new().unwrap();
        let waker = thread.waker();

        waker.wake_by_ref();
        assert_eq!(wait(&thread, || {}), (true, false));
        assert_eq!(wait(&thread, || {}), (false, false));

        assert_eq!(wait(&thread, || waker.wake_by_ref()), (false, true));
        assert_eq!(wait(&thread, || {}), (false, false));
    }
}
