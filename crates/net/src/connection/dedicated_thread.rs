//! Serves a connection on a thread of its own while its client sends full windows.
//!
//! Such a client can send nothing until its window has been synced. On a runtime, the window goes from a worker to the
//! thread that syncs, and back. A dedicated thread can [wait for the disk](crate::may_block) itself, and delays no other
//! connection by that. See `docs/decisions/dedicated-thread.md`.

use std::io;
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::net::TcpStream;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::held_requests::{HeldRequests, TIMER_RESOLUTION, limit_low_watermark};
use super::{CloseReason, Connection};
use crate::blocking::set_may_block;
use crate::coalescer::WINDOW;
use crate::detached_socket::DetachedSocket;
use crate::service::Service;
use crate::stats::NetStats;
use crate::thread_waker::ThreadWaker;
use crate::transport::Transport;

/// A connection returns to the runtime after this time without a complete window.
const IDLE_MAX: Duration = Duration::from_millis(100);

/// The most dedicated threads of a server. With more busy clients, the workers are awake anyway, and syncs are shared.
pub(crate) fn dedicated_threads_max() -> usize {
    let runtime = Handle::try_current().ok();
    let runtime = runtime.filter(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);

    runtime.map_or(0, |runtime| runtime.metrics().num_workers().div_ceil(2))
}

/// What a client's last window suggests about its next one.
#[derive(Clone, Copy)]
pub(super) struct CompleteWindow {
    received: Instant,
    /// With this many bytes, its last request had begun to arrive.
    bytes: u32,
}

/// Adds the current thread's CPU time to the server's statistics, periodically and when it is dropped.
struct CpuTimeReporter {
    stats: Arc<NetStats>,
    reported_nanos: u64,
    next_report: Instant,
}

impl CpuTimeReporter {
    /// Reading the clock takes a system call.
    const INTERVAL: Duration = Duration::from_millis(100);

    fn new(stats: Arc<NetStats>) -> Self {
        Self { stats, reported_nanos: 0, next_report: Instant::now() + Self::INTERVAL }
    }

    fn report_if_due(&mut self, now: Instant) {
        if now >= self.next_report {
            self.next_report = now + Self::INTERVAL;
            self.report();
        }
    }

    fn report(&mut self) {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        let Ok(nanos) = u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec) else { return };

        let added = nanos.saturating_sub(self.reported_nanos);
        self.stats.dedicated_thread_cpu_nanos.fetch_add(added, Relaxed);
        self.reported_nanos = nanos;
    }
}

impl Drop for CpuTimeReporter {
    fn drop(&mut self) {
        self.report();
    }
}

/// The connection, and the reason if it has ended.
type Served<S> = (Connection<S>, Option<CloseReason>);

/// The task's side of the thread. Dropping it, as when the task is aborted, makes the thread drop the connection.
struct ThreadHandle<S: Service> {
    result: oneshot::Receiver<Served<S>>,
    waker: Waker,
    /// The socket's descriptor for the return to the runtime.
    spare_socket: Option<std::net::TcpStream>,
}

impl<S: Service> Drop for ThreadHandle<S> {
    fn drop(&mut self) {
        self.result.close();
        self.waker.wake_by_ref();

        // A hung disk may block the thread, and the client must not wait for that.
        if let Some(socket) = &self.spare_socket {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

impl<S: Service> Connection<S> {
    /// Call it before the held requests, a complete window, are released.
    pub(super) fn on_complete_window(&mut self, bytes: u32) {
        let last_frame = self.held.as_deref().and_then(HeldRequests::last_frame);
        let is_wanted = |frame| self.shared.service.wants_dedicated_thread(frame);
        let is_whole_window = self.slots.is_empty() && self.reader.buffered_len() == 0;
        if !is_whole_window || !last_frame.is_some_and(is_wanted) {
            return;
        }

        if self.stream.is_detached() {
            self.complete_window = Some(CompleteWindow { received: self.last_progress, bytes });

            // The responses may be ready before a read blocks again.
            self.coalescer.on_read_blocked(WINDOW, self.last_progress);
            set_may_block(true);
        } else if matches!(self.stream, Transport::Plain(_))
            && self.thread_permit.is_none()
            && self.coalescer.has_full_credit()
            && self.coalescer.has_fast_responses()
            && self.shared.dedicated_threads.available_permits() > 0
        {
            self.thread_permit = self.shared.dedicated_threads.clone().try_acquire_owned().ok();
        }
    }

    /// Returns the connection at once if the thread cannot be started; `None` if the service has panicked there.
    pub(super) async fn serve_on_dedicated_thread(
        mut self,
        permit: OwnedSemaphorePermit,
    ) -> Option<Served<S>> {
        let (start, mut thread, detached) = match self.start_thread(permit) {
            Ok(started) => started,
            Err(error) => {
                tracing::debug!(peer = %self.context.peer, %error, "failed to start a dedicated thread");
                self.coalescer.deactivate();
                return Some((self, None));
            }
        };

        tracing::debug!(peer = %self.context.peer, "connection moved to a dedicated thread");

        // This closes the descriptor that the runtime watches.
        self.stream = Transport::Detached(DetachedSocket::new(detached));
        start.send(self).ok()?;

        let (mut connection, close_reason) = (&mut thread.result).await.ok()?;
        let failure =
            connection.attach_socket(thread.spare_socket.take()?).err().map(CloseReason::Io);
        Some((connection, close_reason.or(failure)))
    }

    /// Acquires all that can be lacking, and starts a thread that waits for the connection. Also returns the thread's
    /// descriptor of the socket.
    fn start_thread(
        &mut self,
        permit: OwnedSemaphorePermit,
    ) -> io::Result<(oneshot::Sender<Self>, ThreadHandle<S>, std::net::TcpStream)> {
        self.set_low_watermark(1)?;
        let duplicate = || self.stream.as_fd().try_clone_to_owned().map(Into::into);
        let detached = duplicate()?;
        let spare_socket = Some(duplicate()?);

        let thread_waker = ThreadWaker::new()?;
        let waker = thread_waker.waker();
        let (start, started) = oneshot::channel::<Self>();
        let (finish, result) = oneshot::channel();
        let runtime = Handle::current();

        std::thread::Builder::new().name("connection".to_owned()).spawn(move || {
            // It is first, because the service may need the runtime when a panic drops the connection.
            let _runtime = runtime.enter();
            let Ok(mut connection) = started.blocking_recv() else { return };

            let close_reason = connection.serve_detached(&thread_waker, || finish.is_closed());
            drop(permit);

            // If the task has been aborted, this drops the connection.
            let _ = finish.send((connection, close_reason));
        })?;

        Ok((start, ThreadHandle { result, waker, spare_socket }, detached))
    }

    fn attach_socket(&mut self, spare: std::net::TcpStream) -> io::Result<()> {
        if let Transport::Detached(socket) = &mut self.stream {
            socket.apply_low_watermark()?;
        }

        self.stream = Transport::Plain(TcpStream::from_std(spare)?);
        Ok(())
    }

    /// The thread's loop. Returns `None` if the connection is still open.
    fn serve_detached(
        &mut self,
        thread_waker: &ThreadWaker,
        is_aborted: impl Fn() -> bool,
    ) -> Option<CloseReason> {
        let waker = thread_waker.waker();
        let mut cx = Context::from_waker(&waker);
        let mut idle_deadline = Instant::now() + IDLE_MAX;
        let mut cpu_time = CpuTimeReporter::new(self.shared.stats.clone());

        while !is_aborted() {
            if let Poll::Ready(close_reason) = self.poll(&mut cx) {
                return Some(close_reason);
            }

            let window = self.complete_window.take();
            if let Some(window) = window {
                idle_deadline = window.received + IDLE_MAX;
            }

            let now = Instant::now();
            cpu_time.report_if_due(now);
            if now >= idle_deadline || !self.coalescer.has_fast_responses() {
                break;
            }

            if let Err(error) = self.wait_detached(thread_waker, window, idle_deadline) {
                return Some(CloseReason::Io(error));
            }
        }
        None
    }

    /// If `window` has just got its responses, waits for the whole next one, instead of its first request.
    fn wait_detached(
        &mut self,
        waker: &ThreadWaker,
        window: Option<CompleteWindow>,
        deadline: Instant,
    ) -> io::Result<()> {
        let is_between_windows = self.held.is_none()
            && self.slots.is_empty()
            && self.output.is_empty()
            && self.reader.buffered_len() == 0;
        let Transport::Detached(socket) = &mut self.stream else { return Ok(()) };

        if is_between_windows
            && self.coalescer.may_skip_timing()
            && let Some(window) = window
        {
            socket.set_low_watermark(limit_low_watermark(window.bytes, socket.as_fd()));
            let waited = socket.wait(waker, self.coalescer.request_wait() + TIMER_RESOLUTION);
            socket.set_low_watermark(1);

            return waited;
        }

        let held_deadline = self.held.as_ref().map(|held| held.deadline() + TIMER_RESOLUTION);
        let deadline = held_deadline.map_or(deadline, |held| held.min(deadline));
        socket.wait(waker, deadline.saturating_duration_since(Instant::now()))
    }
}
