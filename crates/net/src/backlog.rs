//! Decides whether a connection holds the [large requests](crate::Service::coalesces_backlog) of a client with a backlog,
//! so that the service can handle its whole window at once.
//!
//! Such a request takes milliseconds to arrive, so unlike the [`Coalescer`](crate::coalescer::Coalescer), this waits for
//! as long as bytes keep arriving. See `docs/decisions/request-coalescing.md`.

use std::time::Duration;

use tokio::time::Instant;

use crate::coalescer::WINDOW;

/// A group is released after this long without traffic. A client on the same machine may have to wait for a CPU.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// The longest that a group is held in all, on a slow network.
const HOLD_MAX: Duration = Duration::from_millis(100);
/// The most requests that are not held after groups have repeatedly stayed incomplete.
const BACKOFF_MAX: u8 = 255;

/// The coalescing state of one connection's large requests.
#[derive(Debug, Default)]
pub(crate) struct BacklogCoalescer {
    /// Whether the client has sent such a request without waiting for the previous response.
    is_pipelining: bool,
    /// The number of requests to ignore after the next incomplete group.
    backoff: u8,
    requests_to_ignore: u8,
}

impl BacklogCoalescer {
    /// Call it after holding a request; returns whether the held requests must keep waiting. `pending` is the number of
    /// earlier requests that the service has not completed.
    pub(crate) fn on_request_held(&mut self, held: usize, pending: usize) -> bool {
        self.is_pipelining |= pending > 0;

        if self.requests_to_ignore > 0 {
            self.requests_to_ignore -= 1;
            return false;
        }
        if held == WINDOW {
            self.backoff /= 2;
            return false;
        }

        // A larger window must not take the connection beyond its in-flight limit.
        self.is_pipelining && held + pending <= WINDOW
    }

    /// When to release an incomplete group. While earlier requests are pending, the client may be unable to send.
    /// `last_traffic` is `None` if it is unknown.
    pub(crate) fn deadline(
        first_arrival: Instant,
        last_traffic: Option<Instant>,
        pending: usize,
    ) -> Instant {
        let limit = first_arrival + HOLD_MAX;

        match last_traffic {
            Some(last_traffic) if pending == 0 => limit.min(last_traffic + PAUSE_MAX),
            _ => limit,
        }
    }

    /// Call it when a group is released at its deadline.
    pub(crate) fn on_timeout(&mut self) {
        self.requests_to_ignore = self.backoff;
        self.backoff = self.backoff.saturating_mul(2).clamp(1, BACKOFF_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipelining() -> BacklogCoalescer {
        BacklogCoalescer { is_pipelining: true, ..BacklogCoalescer::default() }
    }

    /// Sends 10,000 requests from a client that stops once `window` of them are held, and counts the timeouts.
    fn count_timeouts(coalescer: &mut BacklogCoalescer, window: usize) -> usize {
        let mut held = 0;
        let mut timeouts = 0;

        for _ in 0..10_000 {
            held += 1;
            if !coalescer.on_request_held(held, 0) {
                held = 0;
            } else if held == window {
                coalescer.on_timeout();
                timeouts += 1;
                held = 0;
            }
        }
        timeouts
    }

    #[test]
    fn requests_wait_until_all_five_are_held() {
        let mut coalescer = BacklogCoalescer::default();
        let waits = [(1, 4), (2, 0), (4, 1), (5, 0), (1, 0)]
            .map(|(held, pending)| coalescer.on_request_held(held, pending));

        assert_eq!(waits, [true, true, true, false, true]);
    }

    #[test]
    fn synchronous_client_never_waits() {
        assert_eq!(count_timeouts(&mut BacklogCoalescer::default(), 1), 0);
    }

    #[test]
    fn larger_window_is_not_held() {
        assert!(!pipelining().on_request_held(1, WINDOW));
        assert!(!pipelining().on_request_held(4, 2));
    }

    #[test]
    fn smaller_window_rarely_waits_in_vain() {
        for window in 2..WINDOW {
            let timeouts = count_timeouts(&mut pipelining(), window);
            assert!((1..50).contains(&timeouts), "{window}: {timeouts}");
        }
    }

    #[test]
    fn complete_groups_end_the_backoff() {
        let mut coalescer = pipelining();
        count_timeouts(&mut coalescer, 2);
        assert_eq!(count_timeouts(&mut coalescer, WINDOW), 0);

        coalescer.on_timeout();
        assert!(coalescer.on_request_held(1, 0));
    }

    #[test]
    fn trickling_client_cannot_extend_the_wait() {
        let start = Instant::now();

        assert_eq!(BacklogCoalescer::deadline(start, Some(start + HOLD_MAX), 0), start + HOLD_MAX);
    }

    #[test]
    fn client_that_waits_for_responses_has_not_paused() {
        let start = Instant::now();
        let waits =
            [0, 1].map(|pending| BacklogCoalescer::deadline(start, Some(start), pending) - start);

        assert_eq!(waits, [PAUSE_MAX, HOLD_MAX]);
    }

    #[test]
    fn unknown_traffic_is_no_pause() {
        let start = Instant::now();

        assert_eq!(BacklogCoalescer::deadline(start, None, 0), start + HOLD_MAX);
    }
}
