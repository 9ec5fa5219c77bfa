//! One accepted connection: a single task that reads frames, calls the service and writes the responses in request
//! order.
//!
//! It is a hand-written poll function, because four things make progress at once: pending requests, outgoing responses,
//! incoming bytes and timers. Back-pressure is applied by not reading: while a response does not fit the socket buffer,
//! while the in-flight limit is reached, and while the memory budget is exhausted.

mod dedicated_thread;
mod frame_watermark;
mod held_requests;

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use ottla_codec::Parts;
use ottla_sys::SocketWatch;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};

use self::dedicated_thread::CompleteWindow;
pub(crate) use self::dedicated_thread::dedicated_threads_max;
use self::frame_watermark::FrameWatermark;
use self::held_requests::HeldRequests;
use crate::backlog::BacklogCoalescer;
use crate::blocking::set_may_block;
use crate::budget::{MemoryBudget, MemoryPermit};
use crate::buffer::BufferPool;
use crate::coalescer::Coalescer;
use crate::drain::DrainSignal;
use crate::frame::{FrameReader, ReadStep};
use crate::linger;
use crate::output::OutputQueue;
use crate::service::{ConnectionContext, Handled, ResponseFuture, Service, ServiceResponse};
use crate::stats::NetStats;
use crate::transport::Transport;

/// State that all connections of a server share.
pub(crate) struct SharedServerState<S> {
    pub(crate) service: Arc<S>,
    pub(crate) budget: MemoryBudget,
    pub(crate) pool: Arc<BufferPool>,
    pub(crate) stats: Arc<NetStats>,
    pub(crate) limits: Limits,
    /// One permit for each connection that may have a dedicated thread.
    pub(crate) dedicated_threads: Arc<Semaphore>,
}

impl<S> SharedServerState<S> {
    pub(crate) fn with_budget(&self, budget: MemoryBudget) -> Self {
        Self {
            service: self.service.clone(),
            budget,
            pool: self.pool.clone(),
            stats: self.stats.clone(),
            limits: self.limits,
            dedicated_threads: self.dedicated_threads.clone(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) frame_size_max: usize,
    pub(crate) in_flight_max: usize,
    pub(crate) idle_max: Duration,
    pub(crate) stall_max: Duration,
}

#[derive(Debug)]
pub(crate) enum CloseReason {
    /// The peer closed the connection.
    Peer,
    /// There was no traffic for too long.
    Idle,
    /// An incomplete frame holds memory, and the rest of it arrives too slowly or not at all; or no memory becomes free.
    Stalled,
    /// The server is shutting down, and all responses have been sent.
    Drained,
    /// The frame or its request was malformed, or the service closed the connection.
    Rejected(String),
    /// The socket failed.
    Io(io::Error),
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The time of the last traffic on a connection; the server uses it to choose idle connections to close.
#[derive(Debug)]
pub(crate) struct LastActivity {
    origin: std::time::Instant,
    last_us: AtomicU64,
    /// Covers the calls of the service, which a hung disk can block.
    pub(crate) watch: SocketWatch,
}

impl LastActivity {
    pub(crate) fn new(origin: std::time::Instant) -> Self {
        let activity = Self { origin, last_us: AtomicU64::new(0), watch: SocketWatch::default() };
        activity.record(Instant::now());
        activity
    }

    /// Microseconds since a reference instant that all connections share.
    pub(crate) fn last_traffic_micros(&self) -> u64 {
        self.last_us.load(Relaxed)
    }

    fn record(&self, now: Instant) {
        let since = now.into_std().saturating_duration_since(self.origin);
        self.last_us.store(u64::try_from(since.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }
}

/// The progress of an incomplete frame that holds memory from the budget.
#[derive(Clone, Copy)]
struct PartialFrame {
    /// When the frame began to hold memory.
    since: Instant,
    /// The number of bytes received since then.
    received_bytes: usize,
}

pub(crate) struct Connection<S: Service> {
    shared: Arc<SharedServerState<S>>,
    context: Arc<ConnectionContext>,
    /// `None` once the service has been notified that the connection closed.
    session: Option<S::Session>,
    stream: Transport,
    reader: FrameReader,
    frame_watermark: FrameWatermark,
    coalescer: Coalescer,
    backlog: BacklogCoalescer,
    /// These requests follow those in `slots`.
    held: Option<Box<HeldRequests>>,
    /// Set when the connection is about to move to a dedicated thread.
    thread_permit: Option<OwnedSemaphorePermit>,
    /// On a dedicated thread, the window that has been dispatched since the thread last waited for one.
    complete_window: Option<CompleteWindow>,
    slots: VecDeque<RequestSlot>,
    output: OutputQueue,
    /// Set as soon as a request has decided to close the connection, even if earlier ones are still pending.
    has_queued_close: bool,
    /// Set when the connection must be closed once the output is written.
    closing: Option<String>,
    waiting_for_budget: Option<Pin<Box<dyn Future<Output = MemoryPermit> + Send>>>,
    drain: Option<DrainSignal>,
    last_progress: Instant,
    activity: Arc<LastActivity>,
    partial_frame: Option<PartialFrame>,
    timer: Pin<Box<Sleep>>,
    /// The connection is muted until this timer fires, because the client is throttled.
    throttle: Option<Pin<Box<Sleep>>>,
}

/// One in-flight request. Responses are written in slot order.
struct RequestSlot {
    state: SlotState,
    /// Released when the response is queued for writing.
    _memory: MemoryPermit,
}

enum SlotState {
    Pending { response: ResponseFuture, needs_poll: bool },
    Done(ServiceResponse),
}

enum ReadOutcome {
    /// Bytes were read, frames were dispatched, or a limit was reached; the poll loop must run again.
    Progress,
    /// Nothing to read now.
    Blocked,
}

impl<S: Service> Connection<S> {
    pub(crate) fn new(
        shared: Arc<SharedServerState<S>>,
        context: Arc<ConnectionContext>,
        stream: Transport,
        activity: Arc<LastActivity>,
        drain: DrainSignal,
    ) -> Self {
        let now = Instant::now();
        Self {
            session: Some(shared.service.open(&context)),
            reader: FrameReader::new(Arc::clone(&shared.pool)),
            frame_watermark: FrameWatermark::Unused,
            coalescer: Coalescer::default(),
            backlog: BacklogCoalescer::default(),
            held: None,
            thread_permit: None,
            complete_window: None,
            slots: VecDeque::new(),
            output: OutputQueue::default(),
            has_queued_close: false,
            closing: None,
            waiting_for_budget: None,
            drain: Some(drain),
            last_progress: now,
            activity,
            partial_frame: None,
            timer: Box::pin(tokio::time::sleep_until(now + shared.limits.idle_max)),
            throttle: None,
            shared,
            context,
            stream,
        }
    }

    /// Serves the connection until it closes, and logs the reason.
    pub(crate) async fn run(mut self) {
        let close_reason = loop {
            let permit = match std::future::poll_fn(|cx| self.poll_on_runtime(cx)).await {
                ControlFlow::Continue(permit) => permit,
                ControlFlow::Break(close_reason) => break close_reason,
            };

            // Boxed, so that other connections do not pay for this future's memory.
            let served = Box::pin(self.serve_on_dedicated_thread(permit));
            let Some((connection, close_reason)) = served.await else { return };
            self = connection;
            if let Some(close_reason) = close_reason {
                break close_reason;
            }
        };

        let listener = &self.context.listener;
        let peer = self.context.peer;
        if matches!(close_reason, CloseReason::Idle) {
            NetStats::add(&self.shared.stats.expired, 1);
        }
        match &close_reason {
            CloseReason::Rejected(reason) => {
                NetStats::add(&self.shared.stats.malformed, 1);
                tracing::warn!(%listener, %peer, %reason, "connection closed");
            }
            CloseReason::Stalled if self.waiting_for_budget.is_some() => {
                tracing::warn!(%listener, %peer, "connection closed: timed out waiting for request memory; raise queued.max.request.bytes");
            }
            CloseReason::Stalled => {
                tracing::warn!(%listener, %peer, "connection closed: timed out receiving a request");
            }
            CloseReason::Io(error) => tracing::debug!(%listener, %peer, %error, "connection lost"),
            CloseReason::Peer | CloseReason::Idle | CloseReason::Drained => {
                tracing::debug!(%listener, %peer, reason = ?close_reason, "connection closed");
            }
        }

        self.close(&close_reason).await;
    }

    /// Releases the request memory. After a rejection or a shutdown, lingers so that the peer gets the last response.
    async fn close(&mut self, close_reason: &CloseReason) {
        self.discard_unhandled_requests();
        self.close_session();
        self.stream.send_close_notify();
        match (close_reason, self.drain.take()) {
            (CloseReason::Rejected(_), Some(stopping)) => {
                linger::wait_for_peer_close(&mut self.stream, stopping).await;
            }
            (CloseReason::Rejected(_) | CloseReason::Drained, _) => {
                linger::linger_on_shutdown(&mut self.stream).await
            }
            (
                CloseReason::Peer | CloseReason::Idle | CloseReason::Stalled | CloseReason::Io(_),
                _,
            ) => {}
        }
    }

    /// Drops the requests that have not reached the service, and releases their memory.
    fn discard_unhandled_requests(&mut self) {
        // If these fail, lingering only lasts until its timeout.
        let _ = self.set_low_watermark(1);
        let _ = self.reset_frame_watermark();

        self.held = None;
        self.waiting_for_budget = None;
        self.reader = FrameReader::new(Arc::clone(&self.shared.pool));
    }

    /// Notifies the service, once, that the connection has closed.
    fn close_session(&mut self) {
        // Pending requests are dropped first, so that `closed` is the last call for this connection.
        self.held = None;
        self.slots.clear();
        if let Some(session) = self.session.take() {
            self.shared.service.closed(session, &self.context);
        }
    }

    /// Ready when the connection has ended, or is to move to a dedicated thread.
    fn poll_on_runtime(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ControlFlow<CloseReason, OwnedSemaphorePermit>> {
        let polled = self.poll(cx);

        match (polled, self.thread_permit.take()) {
            (Poll::Ready(close_reason), _) => Poll::Ready(ControlFlow::Break(close_reason)),
            (Poll::Pending, Some(permit)) => Poll::Ready(ControlFlow::Continue(permit)),
            (Poll::Pending, None) => Poll::Pending,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        self.mark_all_for_polling();
        for _ in 0..ROUNDS_MAX {
            if let Some(close_reason) = self.write_responses(cx) {
                return Poll::Ready(close_reason);
            }
            match self.handle_requests(cx) {
                Err(close_reason) => return Poll::Ready(self.final_flush(cx, close_reason)),
                Ok(ReadOutcome::Progress) => {}
                // A dedicated thread can outlive the runtime's timers. Without progress, it soon returns to them.
                Ok(ReadOutcome::Blocked) if self.stream.is_detached() => return Poll::Pending,
                Ok(ReadOutcome::Blocked) => return self.poll_timeouts(cx),
            }
        }
        // Yield, so that other connections on this thread are served.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads if that is allowed. Requests are held only while further ones can be read.
    fn handle_requests(&mut self, cx: &mut Context<'_>) -> Result<ReadOutcome, CloseReason> {
        if self.has_queued_close {
            self.discard_unhandled_requests();
            return Ok(ReadOutcome::Blocked);
        }

        let is_reading = self.may_read(cx);
        if !is_reading {
            // The budget would grant memory that this connection cannot use yet.
            self.waiting_for_budget = None;
        }
        let outcome = if is_reading { self.poll_read(cx) } else { Ok(ReadOutcome::Blocked) };

        match outcome {
            Ok(ReadOutcome::Blocked) if is_reading && self.waiting_for_budget.is_none() => {
                self.update_frame_watermark()?;

                let has_released = self.poll_held(cx)?;
                Ok(if has_released { ReadOutcome::Progress } else { ReadOutcome::Blocked })
            }
            Ok(ReadOutcome::Blocked) | Err(_) if self.held.is_some() => {
                self.release_held()?;
                outcome.map(|_| ReadOutcome::Progress)
            }
            outcome => outcome,
        }
    }

    /// Collects responses and writes as much as the socket accepts; returns the close reason if the connection has
    /// ended.
    fn write_responses(&mut self, cx: &mut Context<'_>) -> Option<CloseReason> {
        self.poll_slots(cx);
        set_may_block(false);

        if let Err(error) = self.collect_responses() {
            return Some(CloseReason::Io(error));
        }
        if let Poll::Ready(Err(error)) = self.flush(cx) {
            return Some(CloseReason::Io(error));
        }
        if !self.output.is_empty() {
            return None;
        }
        if let Some(reason) = self.closing.take() {
            return Some(CloseReason::Rejected(reason));
        }
        let is_idle = self.slots.is_empty() && self.held.is_none();
        (self.is_draining(cx) && is_idle).then_some(CloseReason::Drained)
    }

    fn flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut written = 0;
        let flushed = self.stream.poll_flush(&mut self.output, cx, &mut written);
        if written > 0 {
            NetStats::add(&self.shared.stats.traffic.local().sent_bytes, written);
            NetStats::add(&self.context.sent_bytes, written);
            self.record_progress();
        }
        flushed
    }

    fn record_progress(&mut self) {
        self.last_progress = Instant::now();
        self.activity.record(self.last_progress);
    }

    fn mark_all_for_polling(&mut self) {
        for slot in &mut self.slots {
            if let SlotState::Pending { needs_poll, .. } = &mut slot.state {
                *needs_poll = true;
            }
        }
    }

    /// Polls the pending requests: all of them after a wake-up, otherwise only new ones. They run concurrently, so
    /// polling only the oldest is not enough.
    fn poll_slots(&mut self, cx: &mut Context<'_>) {
        let socket = self.stream.as_fd();
        for slot in &mut self.slots {
            if let SlotState::Pending { response, needs_poll } = &mut slot.state
                && std::mem::take(needs_poll)
                && let Poll::Ready(response) =
                    self.activity.watch.run(socket, || response.as_mut().poll(cx))
            {
                self.has_queued_close |= response.closes_connection();
                slot.state = SlotState::Done(response);
            }
        }
    }

    /// Moves completed responses to the output, stopping at the first pending request to preserve request order.
    fn collect_responses(&mut self) -> io::Result<()> {
        while self.closing.is_none() {
            let Some(RequestSlot { state: SlotState::Done(_), .. }) = self.slots.front() else {
                return Ok(());
            };
            if self.is_waiting_at_in_flight_limit() {
                // Reading resumes, so the stall timeout starts again, even if there is no response to write.
                self.record_progress();
            }

            let Some(RequestSlot { state: SlotState::Done(response), .. }) = self.slots.pop_front()
            else {
                return Ok(());
            };
            self.coalescer.on_response(Instant::now);
            match response {
                ServiceResponse::Send(parts) => self.enqueue(parts)?,
                ServiceResponse::Nothing => {}
                ServiceResponse::Close(reason) => self.closing = Some(reason.into_owned()),
                ServiceResponse::SendAndClose(parts, reason) => {
                    self.enqueue(parts)?;
                    self.closing = Some(reason.into_owned());
                }
            }
        }
        self.slots.clear();
        Ok(())
    }

    fn enqueue(&mut self, parts: Parts) -> io::Result<()> {
        self.output.push_frame(parts)
    }

    fn may_read(&mut self, cx: &mut Context<'_>) -> bool {
        self.output.is_empty()
            && self.slots.len() < self.shared.limits.in_flight_max
            && !self.is_draining(cx)
            && !self.is_throttled(cx)
    }

    fn is_throttled(&mut self, cx: &mut Context<'_>) -> bool {
        if self.context.throttle_ms.load(Relaxed) > 0 {
            let time = Duration::from_millis(self.context.throttle_ms.swap(0, Relaxed).into());
            let last = self.throttle.as_ref().map(|throttle| throttle.deadline());
            let until = last.into_iter().fold(Instant::now() + time, Instant::max);
            self.throttle = Some(Box::pin(tokio::time::sleep_until(until)));
        }

        self.end_expired_throttle(cx);
        self.throttle.is_some()
    }

    fn end_expired_throttle(&mut self, cx: &mut Context<'_>) {
        if let Some(throttle) = &mut self.throttle
            && throttle.as_mut().poll(cx).is_ready()
        {
            self.throttle = None;
            self.record_progress();
        }
    }

    fn is_draining(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(drain) = &mut self.drain else { return true };
        if drain.as_mut().poll(cx).is_ready() {
            self.drain = None;
        }
        self.drain.is_none()
    }

    /// Passes the buffered complete frames to the service; if there are none, reads from the socket once.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Result<ReadOutcome, CloseReason> {
        if let Some(wait) = &mut self.waiting_for_budget {
            let Poll::Ready(permit) = wait.as_mut().poll(cx) else {
                return Ok(ReadOutcome::Blocked);
            };
            self.waiting_for_budget = None;
            self.reader.grant(permit);
        }

        let mut has_read_frame = false;
        while self.slots.len() < self.shared.limits.in_flight_max
            && self.context.throttle_ms.load(Relaxed) == 0
        {
            let configured = self.shared.limits.frame_size_max;
            let Some(session) = &self.session else { return Err(CloseReason::Drained) };
            let limit = self.shared.service.frame_size_max(session, configured);

            match self.reader.next_frame(limit, &self.shared.budget) {
                Err(error) => {
                    // Requests before the malformed frame still get their responses.
                    self.release_held()?;
                    self.close_after_pending(error.to_string());
                    return Ok(ReadOutcome::Progress);
                }
                Ok(ReadStep::Frame(frame, memory)) => {
                    has_read_frame = true;
                    self.partial_frame = None;
                    self.reset_frame_watermark()?;

                    let is_last = if let Some(kind) = self.group_kind_for(&frame) {
                        self.hold(kind, frame, memory)?
                    } else {
                        // The held requests arrived earlier, so they go first. One of them may close the connection.
                        let is_closing = self.release_held()?;
                        is_closing || self.dispatch(limit, frame, memory)
                    };
                    if is_last {
                        return Ok(ReadOutcome::Progress);
                    }
                }
                Ok(ReadStep::NeedBudget(need)) => {
                    let wait = self.shared.budget.clone().acquire_for_frame(need);
                    self.waiting_for_budget = Some(Box::pin(wait));
                    return Ok(ReadOutcome::Progress);
                }
                Ok(ReadStep::NeedBytes) if has_read_frame => return Ok(ReadOutcome::Progress),
                Ok(ReadStep::NeedBytes) => return self.read_from_socket(cx),
            }
        }
        Ok(ReadOutcome::Progress)
    }

    fn read_from_socket(&mut self, cx: &mut Context<'_>) -> Result<ReadOutcome, CloseReason> {
        match self.reader.poll_fill(cx, &mut self.stream, &self.shared.budget) {
            Poll::Pending => Ok(ReadOutcome::Blocked),
            Poll::Ready(Ok(0)) => Err(CloseReason::Peer),
            Poll::Ready(Ok(bytes)) => {
                NetStats::add(&self.shared.stats.traffic.local().received_bytes, bytes);
                NetStats::add(&self.context.received_bytes, bytes);
                self.record_progress();
                if let Some(partial) = &mut self.partial_frame {
                    partial.received_bytes += bytes;
                }
                Ok(ReadOutcome::Progress)
            }
            Poll::Ready(Err(error)) => Err(CloseReason::Io(error)),
        }
    }

    /// Passes a frame to the service, along with any further buffered frames if the service accepts several. Returns
    /// true if no more frames may be read.
    fn dispatch(&mut self, limit: usize, frame: bytes::Bytes, memory: MemoryPermit) -> bool {
        let Some(session) = &mut self.session else { return true };
        let socket = self.stream.as_fd();
        let shared = &self.shared;

        let accepts_many = shared.service.gathers(session);
        // `frame` itself takes one slot.
        let mut free_slots = shared.limits.in_flight_max - self.slots.len() - 1;
        let mut next_buffered_frame = || {
            if !accepts_many {
                return None;
            }
            free_slots = free_slots.checked_sub(1)?;
            match self.reader.next_frame(limit, &shared.budget) {
                Ok(ReadStep::Frame(frame, memory)) => Some((frame, memory)),
                _ => None,
            }
        };

        let Some((second_frame, second_memory)) = next_buffered_frame() else {
            // A single frame is passed on its own, which needs no allocation.
            NetStats::add(&shared.stats.traffic.local().requests, 1);
            let handled = self
                .activity
                .watch
                .run(socket, || shared.service.call(session, &self.context, frame));
            return self.push_slot(handled, memory);
        };

        let mut frames = vec![frame, second_frame];
        let mut permits = vec![memory, second_memory];
        while let Some((frame, memory)) = next_buffered_frame() {
            frames.push(frame);
            permits.push(memory);
        }
        self.dispatch_together(frames, permits)
    }

    /// Passes several frames to the service in one call. Returns true if no more frames may be read.
    fn dispatch_together(&mut self, frames: Vec<bytes::Bytes>, permits: Vec<MemoryPermit>) -> bool {
        let Some(session) = &mut self.session else { return true };
        let socket = self.stream.as_fd();
        let shared = &self.shared;

        NetStats::add(&shared.stats.traffic.local().requests, frames.len());
        let results = self
            .activity
            .watch
            .run(socket, || shared.service.call_run(session, &self.context, frames));
        results.into_iter().zip(permits).any(|(handled, memory)| self.push_slot(handled, memory))
    }

    /// Queues the service's result for a request; returns true if that result closes the connection.
    fn push_slot(&mut self, handled: Handled, memory: MemoryPermit) -> bool {
        let is_last = handled.is_last();
        let state = match handled {
            Handled::Now(response) => SlotState::Done(response),
            Handled::Later(response) => SlotState::Pending { response, needs_poll: true },
        };
        self.slots.push_back(RequestSlot { state, _memory: memory });
        self.has_queued_close |= is_last;
        is_last
    }

    fn close_after_pending(&mut self, reason: String) {
        self.push_slot(ServiceResponse::Close(reason.into()).into(), MemoryPermit::none());
    }

    /// After the peer has closed its side, makes one last attempt to write the completed responses.
    fn final_flush(&mut self, cx: &mut Context<'_>, close_reason: CloseReason) -> CloseReason {
        if matches!(close_reason, CloseReason::Peer) && self.collect_responses().is_ok() {
            let _ = self.flush(cx);
        }
        close_reason
    }

    /// Checks the idle and stall timeouts. The timer is not reset on every read or write; instead, when it fires before
    /// the current deadline, it is set again.
    fn poll_timeouts(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        // A throttle suspends the timeouts, so it must also end while the connection is not trying to read.
        self.end_expired_throttle(cx);

        loop {
            let holds_memory = self.throttle.is_none()
                && !self.is_waiting_at_in_flight_limit()
                && (self.reader.holds_budget() || self.waiting_for_budget.is_some());
            let limits = &self.shared.limits;
            let timeout =
                if holds_memory { limits.stall_max.min(limits.idle_max) } else { limits.idle_max };

            let mut deadline = self.last_progress + timeout;
            let is_receiving_frame = holds_memory && self.waiting_for_budget.is_none();
            if is_receiving_frame {
                deadline = deadline.min(self.minimum_rate_deadline());
            } else {
                self.partial_frame = None;
            }

            let deadline = self.frame_watermark.adjust_deadline(deadline);
            if deadline < self.timer.deadline() {
                self.timer.as_mut().reset(deadline);
            }
            if self.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }

            let now = Instant::now();
            if now < deadline {
                self.timer.as_mut().reset(deadline);
                continue;
            }

            if self.frame_watermark.is_raised() {
                if let Err(error) = self.expire_frame_watermark(now) {
                    return Poll::Ready(CloseReason::Io(error));
                }
                continue;
            }

            if holds_memory {
                return Poll::Ready(CloseReason::Stalled);
            }
            // A throttled connection is never idle. One with a pending request is idle only if the peer has stopped
            // reading responses.
            if self.throttle.is_none() && (self.slots.is_empty() || !self.output.is_empty()) {
                return Poll::Ready(CloseReason::Idle);
            }

            // The peer is waiting for this server, so start the timeout again.
            self.last_progress = now;
            self.timer.as_mut().reset(now + timeout);
        }
    }

    /// Whether only the service keeps the connection from reading, so that the peer has not stalled.
    fn is_waiting_at_in_flight_limit(&self) -> bool {
        self.slots.len() >= self.shared.limits.in_flight_max && self.output.is_empty()
    }

    /// When the incomplete frame falls below the minimum average rate; the first call starts the measurement. Every
    /// byte resets the stall timeout, so without this limit a peer could hold memory indefinitely by trickling bytes.
    fn minimum_rate_deadline(&mut self) -> Instant {
        let new_frame = PartialFrame { since: self.last_progress, received_bytes: 0 };
        let partial = *self.partial_frame.get_or_insert(new_frame);

        let allowance_ms = partial.received_bytes as u64 * 1000 / MIN_BYTES_PER_SECOND;
        partial.since + self.shared.limits.stall_max + Duration::from_millis(allowance_ms)
    }
}

/// Notifies the service of the close even if the task was aborted or panicked.
impl<S: Service> Drop for Connection<S> {
    fn drop(&mut self) {
        self.close_session();
    }
}

/// The minimum average receive rate of a frame that holds memory, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 1 << 10;

/// Loop iterations per wake-up before the task yields.
const ROUNDS_MAX: usize = 32;
