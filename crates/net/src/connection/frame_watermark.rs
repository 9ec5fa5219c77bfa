//! Lets a connection sleep until most of a large frame has arrived, instead of waking it for each part. See
//! `docs/decisions/request-coalescing.md`.

use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use tokio::time::Instant;

use super::Connection;
use super::held_requests::{HeldRequests, limit_low_watermark};
use crate::service::Service;
use crate::transport::Transport;

/// The end of a frame is read as it arrives. With Nagle's algorithm, the client holds back up to one segment until the
/// previous one is acknowledged, and a read can trigger that ACK.
const TAIL_BYTES: usize = 64 << 10;
/// Fewer bytes usually arrive at once.
const WATERMARK_MIN: u32 = 64 << 10;
/// Bounds the time that one read takes.
const WATERMARK_MAX: u32 = 1 << 20;
/// The timeouts cannot see bytes below the watermark, so a slower frame is read as it arrives.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The socket's receive low watermark for the frame that is arriving.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum FrameWatermark {
    #[default]
    Unused,
    Raised {
        bytes: u32,
        until: Instant,
    },
    /// It stays at 1 for the rest of the frame. No timeout expires before `grace_end`, so that the bytes that have arrived
    /// in the meantime are read first.
    Expired {
        grace_end: Instant,
    },
}

impl FrameWatermark {
    pub(super) fn is_raised(self) -> bool {
        matches!(self, Self::Raised { .. })
    }

    /// When the connection's timer must fire, given the deadline of its timeouts.
    pub(super) fn adjust_deadline(self, deadline: Instant) -> Instant {
        match self {
            Self::Unused => deadline,
            Self::Raised { until, .. } => until,
            Self::Expired { grace_end } => deadline.max(grace_end),
        }
    }
}

impl<S: Service> Connection<S> {
    /// Call it when nothing more can be read. The watermark never exceeds the bytes that the frame lacks.
    pub(super) fn update_frame_watermark(&mut self) -> io::Result<()> {
        // The wait can add latency, which matters most to a client that sends one request at a time.
        let is_pipelining = !self.slots.is_empty() || self.held.is_some();

        let (current, until) = match self.frame_watermark {
            FrameWatermark::Unused if is_pipelining => (1, self.last_progress + WAIT_MAX),
            FrameWatermark::Raised { bytes, until } => (bytes, until),
            FrameWatermark::Unused | FrameWatermark::Expired { .. } => return Ok(()),
        };

        let bytes = self.wanted_frame_watermark().unwrap_or(1);
        if bytes == current {
            return Ok(());
        }

        match self.stream.set_low_watermark(bytes) {
            Ok(()) => self.frame_watermark = FrameWatermark::Raised { bytes, until },
            // Raising it only saves wake-ups, so a system that rejects that needs no error.
            Err(_) if bytes > current => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn wanted_frame_watermark(&self) -> Option<u32> {
        let before_tail = self.reader.large_frame_free_bytes().checked_sub(TAIL_BYTES)?;
        let bytes = u32::try_from(before_tail).unwrap_or(u32::MAX).min(WATERMARK_MAX);
        if bytes < WATERMARK_MIN || !self.may_raise_watermark() {
            return None;
        }

        // Unread bytes narrow the TCP window, so a small buffer gets no watermark instead of a lower one.
        (limit_low_watermark(bytes, self.stream.as_fd()) == bytes).then_some(bytes)
    }

    /// TLS decrypts a frame while the rest arrives. A burst and a dedicated thread set the watermark themselves.
    fn may_raise_watermark(&self) -> bool {
        matches!(self.stream, Transport::Plain(_))
            && self.thread_permit.is_none()
            && !self.held.as_deref().is_some_and(HeldRequests::is_burst)
    }

    /// Call it when a frame is complete, or no more will be read.
    pub(super) fn reset_frame_watermark(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.frame_watermark).is_raised() {
            self.stream.set_low_watermark(1)?;
        }
        Ok(())
    }

    /// Call it when the timer has fired at the deadline of a raised watermark.
    pub(super) fn expire_frame_watermark(&mut self, now: Instant) -> io::Result<()> {
        self.reset_frame_watermark()?;
        self.frame_watermark = FrameWatermark::Expired { grace_end: now + WAIT_MAX };
        Ok(())
    }
}
