//! Holds a connection's requests for as long as its [`Coalescer`](crate::coalescer::Coalescer) or its
//! [`BacklogCoalescer`] decides.

use std::future::Future as _;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::pin::{Pin, pin};
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, Sleep};

use super::Connection;
use crate::backlog::BacklogCoalescer;
use crate::budget::MemoryPermit;
use crate::coalescer::WINDOW;
use crate::service::Service;
use crate::transport::Transport;

/// How late the runtime's timers can fire. A dedicated thread waits equally long.
pub(super) const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// The rules by which a group of requests is held.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupKind {
    /// The requests arrive in a burst; see [`Service::coalesces`].
    Burst,
    /// They are large, and arrive one after another; see [`Service::coalesces_backlog`].
    Backlog,
}

/// Requests that have been read, but not passed to the service yet.
pub(super) struct HeldRequests {
    kind: GroupKind,
    frames: Vec<Bytes>,
    permits: Vec<MemoryPermit>,
    arrivals: Vec<Instant>,
    /// Since when a burst has waited only for the client; for a backlog, when its first request arrived.
    waiting_since: Instant,
    phase: Phase,
    deadline: Instant,
    /// Created when the group first has to wait.
    timer: Option<Pin<Box<Sleep>>>,
    /// The socket's receive low watermark.
    low_watermark: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Earlier requests are pending, so the client cannot send the rest of its window yet.
    AwaitingResponses,
    AwaitingRequests,
    /// The wait is over, but requests that arrived below the low watermark must still be read.
    Expired,
}

impl HeldRequests {
    fn new(kind: GroupKind, phase: Phase, now: Instant, wait: Duration) -> Self {
        Self {
            kind,
            frames: Vec::with_capacity(WINDOW),
            permits: Vec::with_capacity(WINDOW),
            arrivals: Vec::with_capacity(WINDOW),
            phase,
            waiting_since: now,
            deadline: now + wait,
            timer: None,
            low_watermark: 1,
        }
    }

    fn push(&mut self, frame: Bytes, memory: MemoryPermit, arrival: Instant) {
        self.frames.push(frame);
        self.permits.push(memory);
        self.arrivals.push(arrival);
    }

    pub(super) fn is_burst(&self) -> bool {
        self.kind == GroupKind::Burst
    }

    pub(super) fn last_frame(&self) -> Option<&Bytes> {
        self.frames.last()
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// A dedicated thread needs no timer, because its own wait ends at the deadline.
    fn is_past_deadline(&mut self, stream: &Transport, cx: &mut Context<'_>) -> bool {
        let deadline = self.deadline;
        if stream.is_detached() {
            return deadline + TIMER_RESOLUTION <= Instant::now();
        }

        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));

        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(cx).is_ready()
    }

    fn smallest_frame(&self) -> usize {
        self.frames.iter().map(Bytes::len).min().unwrap_or(0)
    }

    fn mean_wait(&self) -> Duration {
        let now = Instant::now();
        let total: Duration = self.arrivals.iter().map(|arrival| now - *arrival).sum();

        total / u32::try_from(self.arrivals.len()).unwrap_or(u32::MAX).max(1)
    }
}

impl<S: Service> Connection<S> {
    /// The kind of group that a request joins; `None` if it must not be held.
    pub(super) fn group_kind_for(&self, frame: &Bytes) -> Option<GroupKind> {
        let service = &self.shared.service;
        let session = self.session.as_ref()?;

        let may_hold = self.shared.limits.in_flight_max > WINDOW;
        if !may_hold || !service.gathers(session) {
            None
        } else if self.coalescer.is_active() && service.coalesces(frame) {
            Some(GroupKind::Burst)
        } else {
            service.coalesces_backlog(frame).then_some(GroupKind::Backlog)
        }
    }

    /// Holds a request, and releases the group if that completes it. Returns true if no more frames may be read.
    pub(super) fn hold(
        &mut self,
        kind: GroupKind,
        frame: Bytes,
        memory: MemoryPermit,
    ) -> io::Result<bool> {
        let is_other_kind = self.held.as_ref().is_some_and(|held| held.kind != kind);
        if is_other_kind && self.release_held()? {
            return Ok(true);
        }

        match kind {
            GroupKind::Burst => self.hold_burst(frame, memory),
            GroupKind::Backlog => self.hold_backlog(frame, memory),
        }
    }

    fn hold_backlog(&mut self, frame: Bytes, memory: MemoryPermit) -> io::Result<bool> {
        let time = self.last_progress;
        let held = self.held.get_or_insert_with(|| {
            let phase = Phase::AwaitingRequests;
            Box::new(HeldRequests::new(GroupKind::Backlog, phase, time, Duration::ZERO))
        });
        held.push(frame, memory, time);

        if self.backlog.on_request_held(held.frames.len(), self.slots.len()) {
            return Ok(false);
        }
        self.release_held()
    }

    fn hold_burst(&mut self, frame: Bytes, memory: MemoryPermit) -> io::Result<bool> {
        let held = self.held.get_or_insert_with(|| {
            let (phase, wait) = if self.slots.is_empty() {
                (Phase::AwaitingRequests, self.coalescer.request_wait())
            } else {
                (Phase::AwaitingResponses, self.coalescer.response_wait())
            };
            Box::new(HeldRequests::new(GroupKind::Burst, phase, Instant::now(), wait))
        });
        held.push(frame, memory, self.last_progress);

        if self.coalescer.on_request_held(held.frames.len(), self.slots.len()) {
            self.reader.set_collecting(true);
            return Ok(false);
        }

        if held.phase == Phase::Expired {
            self.coalescer.on_timeout(held.frames.len());
        } else if held.frames.len() == WINDOW {
            self.coalescer.on_group_complete(
                self.last_progress.saturating_duration_since(held.waiting_since),
            );

            let window_bytes = bytes_until_last_request(held.smallest_frame(), 0, 0);
            self.on_complete_window(window_bytes);
        }
        self.release_held()
    }

    /// Passes the held requests, if any, to the service. Returns true if no more frames may be read.
    pub(super) fn release_held(&mut self) -> io::Result<bool> {
        let restored = self.set_low_watermark(1);
        let Some(held) = self.held.take() else { return Ok(false) };

        if held.is_burst() {
            self.reader.set_collecting(false);
        }

        self.context.set_coalescing_time(held.mean_wait());
        let is_last = self.dispatch_together(held.frames, held.permits);
        self.context.set_coalescing_time(Duration::ZERO);

        restored.map(|()| is_last)
    }

    /// Call it when nothing more can be read. Returns true if it has released the held requests.
    pub(super) fn poll_held(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        self.coalescer.on_read_blocked(self.slots.len(), self.last_progress);
        let Some(held) = &mut self.held else { return Ok(false) };

        if held.kind == GroupKind::Backlog {
            // Bytes below the watermark are not seen.
            let last_traffic = (!self.frame_watermark.is_raised()).then_some(self.last_progress);

            held.deadline =
                BacklogCoalescer::deadline(held.waiting_since, last_traffic, self.slots.len());
            if !held.is_past_deadline(&self.stream, cx) {
                return Ok(false);
            }

            self.backlog.on_timeout();
            return self.release_held().map(|_| true);
        }

        if held.phase == Phase::Expired {
            self.coalescer.on_timeout(held.frames.len());
            return self.release_held().map(|_| true);
        }

        if held.phase == Phase::AwaitingResponses && self.slots.is_empty() {
            held.phase = Phase::AwaitingRequests;
            held.waiting_since = Instant::now();
            held.deadline = held.waiting_since + self.coalescer.request_wait();
        }

        if held.is_past_deadline(&self.stream, cx) {
            held.phase = Phase::Expired;
            self.set_low_watermark(1)?;

            // Unlike a plain wake-up, this lets the runtime poll the sockets first.
            let _ = pin!(tokio::task::yield_now()).poll(cx);
            return Ok(false);
        }

        let received = self.reader.buffered_len() + self.stream.undecrypted_bytes_max();
        let bytes = bytes_until_last_request(held.smallest_frame(), held.frames.len(), received);

        // This only saves wake-ups, so a system that rejects it needs no error.
        let _ = self.set_low_watermark(limit_low_watermark(bytes, self.stream.as_fd()));
        Ok(false)
    }

    pub(super) fn set_low_watermark(&mut self, bytes: u32) -> io::Result<()> {
        if let Some(held) = &mut self.held
            && held.low_watermark != bytes
        {
            self.stream.set_low_watermark(bytes)?;
            held.low_watermark = bytes;
        }
        Ok(())
    }
}

/// The number of further bytes with which the last request of a window has probably begun to arrive.
fn bytes_until_last_request(frame_len: usize, held: usize, buffered: usize) -> u32 {
    let before_last = (WINDOW - 1).saturating_sub(held);
    // The margin covers the size fields, and batches that are slightly larger.
    let margin = if before_last == 0 { 0 } else { frame_len / 8 };
    let bytes = (before_last * frame_len + margin).saturating_sub(buffered) + 1;

    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// For a higher value, Linux may resize the receive buffer and shrink the TCP window.
pub(super) fn limit_low_watermark(bytes: u32, socket: BorrowedFd<'_>) -> u32 {
    if bytes == 1 {
        return bytes;
    }

    let buffer_bytes = socket2::SockRef::from(&socket).recv_buffer_size().unwrap_or(0);
    u32::try_from(buffer_bytes / 4).unwrap_or(u32::MAX).clamp(1, bytes)
}
