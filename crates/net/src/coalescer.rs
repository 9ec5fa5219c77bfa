//! Decides when a connection holds requests back, so that the service can handle a client's whole window at once.
//!
//! A producer with a backlog keeps [`WINDOW`] requests in flight, and sends the next one for each response. If each is
//! handled on arrival, the first gets an fsync of its own, the others share the next, and they stay split like that.
//! Holding only pays if the rest of the window follows promptly, so it starts when the window is seen to be full, and
//! stops when too many groups stay incomplete. See `docs/decisions/request-coalescing.md`.

use std::time::Duration;

use tokio::time::Instant;

/// The most requests that an idempotent producer has in flight on a connection, and the Java producer's default.
pub(crate) const WINDOW: usize = 5;

/// The limits of the wait for the rest of a window. Between them, it is a quarter of the response time.
const REQUEST_WAIT_MIN: Duration = Duration::from_millis(2);
const REQUEST_WAIT_MAX: Duration = Duration::from_millis(100);
/// The limit of the wait for the responses to earlier requests.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(500);

/// A group that arrives within this part of the response time is a burst, in percent.
const BURST_PERCENT: u32 = 150;
/// A burst also takes at most this long, plus a quarter of the response time. Slower responses do not slow a client
/// that has its requests ready, but they let one at a fixed rate fill most of its window.
const BURST_BASE: Duration = Duration::from_micros(750);

/// A burst adds one credit, up to this limit.
const CREDIT_MAX: u8 = 16;
/// The least credit that any other group costs. A timeout costs more if it is longer than the response time.
const TIMEOUT_PENALTY: u8 = 2;
/// A held request alone suggests that the backlog is gone.
const LONE_TIMEOUT_PENALTY: u8 = CREDIT_MAX / 2;
/// Holding fills the window by itself, so after some groups the client must show that it still has a backlog. Their
/// number doubles while it does, so that a single stall delays few requests.
const ACTIVATION_GROUPS_MIN: u16 = 4;
const ACTIVATION_GROUPS_MAX: u16 = 256;
/// A client with a backlog fills its window again within this many requests, plus one per group of the last activation.
const REFILL_REQUESTS: u16 = 6;
/// The most full windows that are ignored after coalescing has failed repeatedly.
const BACKOFF_MAX: u8 = 64;

/// With slower responses, groups are too rare for their thread wakeups to matter.
const FAST_RESPONSE_MAX: Duration = Duration::from_millis(5);

/// While requests stay unread until their window is complete, one of this many groups is still timed.
const TIMED_GROUP_INTERVAL: u16 = 8;

/// The coalescing state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Coalescer {
    /// Requests are held while this is above zero.
    credit: u8,
    /// The groups of the current or last activation, and how many of them are left.
    activation_groups: u16,
    remaining_groups: u16,
    /// The requests that have been completed since the window was last full.
    requests_since_full: u16,
    /// The number of full windows to ignore after the next failure.
    backoff: u8,
    windows_to_ignore: u8,
    /// When the window was last seen to be full, and how many of those requests still have no response.
    full_window: Option<(Instant, usize)>,
    /// Moving average of the time from a full window to its last response.
    response_time: Option<Duration>,
}

impl Coalescer {
    pub(crate) fn is_active(&self) -> bool {
        self.credit > 0
    }

    /// Whether the recent groups have been bursts, as from a lasting backlog.
    pub(crate) fn has_full_credit(&self) -> bool {
        self.credit == CREDIT_MAX
    }

    /// Whether the next group's requests may stay unread until the last one arrives. It then always looks like a burst.
    pub(crate) fn may_skip_timing(&self) -> bool {
        self.has_full_credit() && !self.remaining_groups.is_multiple_of(TIMED_GROUP_INTERVAL)
    }

    pub(crate) fn has_fast_responses(&self) -> bool {
        self.response_time.is_some_and(|time| time <= FAST_RESPONSE_MAX)
    }

    /// Call it when nothing more can be read. `pending` is the number of requests that the service has not completed.
    pub(crate) fn on_read_blocked(&mut self, pending: usize, now: Instant) {
        if pending != WINDOW || self.full_window.is_some() {
            return;
        }
        self.full_window = Some((now, pending));
        let requests_since_full = std::mem::take(&mut self.requests_since_full);

        if self.windows_to_ignore > 0 {
            self.windows_to_ignore -= 1;
        } else if !self.is_active() {
            self.activate(requests_since_full);
        }
    }

    fn activate(&mut self, requests_since_full: u16) {
        let has_backlog = requests_since_full <= REFILL_REQUESTS + self.activation_groups;
        let groups = if has_backlog { self.activation_groups * 2 } else { 0 };

        self.activation_groups = groups.clamp(ACTIVATION_GROUPS_MIN, ACTIVATION_GROUPS_MAX);
        self.remaining_groups = self.activation_groups;
        self.credit = 1;
    }

    /// Call it for each completed request, in order.
    pub(crate) fn on_response(&mut self, now: impl FnOnce() -> Instant) {
        let Some((since, remaining)) = &mut self.full_window else {
            self.requests_since_full = self.requests_since_full.saturating_add(1);
            return;
        };
        *remaining -= 1;
        if *remaining > 0 {
            return;
        }

        let sample = now().saturating_duration_since(*since).min(RESPONSE_WAIT_MAX);
        let average = self.response_time.unwrap_or(sample);
        self.response_time = Some((average * 3 + sample) / 4);
        self.full_window = None;
    }

    /// Call it after holding a request; returns whether the held requests must keep waiting.
    pub(crate) fn on_request_held(&mut self, held: usize, pending: usize) -> bool {
        if held + pending > WINDOW {
            // The client has a larger window, so it does not wait for these responses.
            self.deactivate();
            return false;
        }
        held < WINDOW
    }

    /// Call it when the last request of a group has arrived, after the others have waited this long for the client.
    pub(crate) fn on_group_complete(&mut self, wait: Duration) {
        if !self.is_active() {
            return;
        }

        // A producer with a backlog sends its window in a burst. One without fills it too, but only at its own rate.
        if self.is_burst(wait) {
            self.credit = (self.credit + 1).min(CREDIT_MAX);
        } else {
            self.credit = self.credit.saturating_sub(TIMEOUT_PENALTY);
        }
        if self.credit == CREDIT_MAX {
            self.backoff = 0;
        }

        self.remaining_groups -= 1;
        if self.credit == 0 {
            self.deactivate();
        } else if self.remaining_groups == 0 {
            self.credit = 0;
            self.backoff /= 2;
        }

        // This group fills the window too.
        self.windows_to_ignore += u8::from(!self.is_active());
    }

    fn is_burst(&self, wait: Duration) -> bool {
        let Some(response_time) = self.response_time else { return true };
        if wait > response_time * BURST_PERCENT / 100 {
            return false;
        }

        // The first group waits for earlier responses to reach the client, so its time includes a round trip.
        let is_first = self.remaining_groups == self.activation_groups;
        is_first || wait <= BURST_BASE + response_time / 4
    }

    /// Call it when a group is released incomplete, because its wait has expired.
    pub(crate) fn on_timeout(&mut self, held: usize) {
        let response_micros = self.response_time.unwrap_or(REQUEST_WAIT_MIN).as_micros().max(1);
        let scaled =
            u128::from(TIMEOUT_PENALTY) * self.request_wait().as_micros() / response_micros;
        let least = if held == 1 { LONE_TIMEOUT_PENALTY } else { TIMEOUT_PENALTY };
        let penalty = u8::try_from(scaled).unwrap_or(u8::MAX).max(least);

        self.credit = self.credit.saturating_sub(penalty);
        if self.credit == 0 {
            self.deactivate();
            // Requests that arrived late may have filled the window.
            self.windows_to_ignore += u8::from(held == WINDOW);
        }
    }

    pub(crate) fn deactivate(&mut self) {
        self.credit = 0;
        self.windows_to_ignore = self.backoff;
        self.backoff = (2 * self.backoff).clamp(1, BACKOFF_MAX);
    }

    /// How long to wait for the rest of the window, once no earlier request is pending.
    pub(crate) fn request_wait(&self) -> Duration {
        (self.response_time.unwrap_or_default() / 4).clamp(REQUEST_WAIT_MIN, REQUEST_WAIT_MAX)
    }

    /// How long to wait for the responses to earlier requests, which the client needs before it can send more.
    pub(crate) fn response_wait(&self) -> Duration {
        (self.response_time.unwrap_or_default() * 2).clamp(REQUEST_WAIT_MIN, RESPONSE_WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills the window, and completes its requests after `response_time`.
    fn fill_window(coalescer: &mut Coalescer, response_time: Duration) {
        let start = Instant::now();
        coalescer.on_read_blocked(WINDOW, start);
        for _ in 0..WINDOW {
            coalescer.on_response(|| start + response_time);
        }
    }

    /// Its next activation has the most groups.
    fn after_long_backlog() -> Coalescer {
        Coalescer { activation_groups: ACTIVATION_GROUPS_MAX, ..Coalescer::default() }
    }

    fn active() -> Coalescer {
        let mut coalescer = after_long_backlog();
        fill_window(&mut coalescer, REQUEST_WAIT_MIN);
        coalescer
    }

    #[test]
    fn only_a_window_of_five_activates_it() {
        for pending in 0..10 {
            let mut coalescer = Coalescer::default();
            coalescer.on_read_blocked(pending, Instant::now());
            assert_eq!(coalescer.is_active(), pending == WINDOW, "{pending}");
        }
    }

    #[test]
    fn requests_wait_until_all_five_are_held() {
        let mut coalescer = active();
        let waits = [(1, 4), (2, 0), (4, 1), (5, 0)]
            .map(|(held, pending)| coalescer.on_request_held(held, pending));

        assert_eq!(waits, [true, true, true, false]);
        assert!(coalescer.is_active());
    }

    #[test]
    fn larger_window_deactivates_it() {
        let mut coalescer = active();
        assert!(!coalescer.on_request_held(1, WINDOW));
        assert!(!coalescer.is_active());
    }

    #[test]
    fn client_that_never_completes_a_group_is_rarely_delayed() {
        let mut coalescer = Coalescer::default();
        let mut delays = 0;
        for _ in 0..1000 {
            fill_window(&mut coalescer, Duration::ZERO);
            while coalescer.is_active() {
                coalescer.on_timeout(2);
                delays += 1;
            }
        }

        assert!((10..25).contains(&delays), "{delays}");
    }

    #[test]
    fn untimed_groups_do_not_hide_the_end_of_a_backlog() {
        let mut coalescer = active();
        (0..=CREDIT_MAX).for_each(|_| coalescer.on_group_complete(Duration::ZERO));
        assert!(coalescer.may_skip_timing());

        for _ in 0..TIMED_GROUP_INTERVAL + u16::from(CREDIT_MAX / TIMEOUT_PENALTY) {
            let is_timed = !coalescer.may_skip_timing();
            coalescer.on_group_complete(REQUEST_WAIT_MIN * 2 * u32::from(is_timed));
        }
        assert!(!coalescer.is_active());
    }

    #[test]
    fn occasional_timeouts_keep_it_active_unless_responses_are_much_faster() {
        for (response_micros, stays_active) in [(2000, true), (200, false)] {
            let mut coalescer = after_long_backlog();
            fill_window(&mut coalescer, Duration::from_micros(response_micros));

            for _ in 0..5 {
                coalescer.on_group_complete(Duration::ZERO);
            }
            coalescer.on_timeout(3);
            assert_eq!(coalescer.is_active(), stays_active);
        }
    }

    #[test]
    fn two_lone_requests_end_it_after_a_backlog() {
        let mut coalescer = active();
        for _ in 0..100 {
            coalescer.on_group_complete(Duration::ZERO);
        }

        coalescer.on_timeout(1);
        coalescer.on_timeout(1);
        assert!(!coalescer.is_active());
    }

    /// The groups in each activation, for a client that fills its window by itself after this many other requests.
    fn activation_lengths(requests_until_full: u16) -> [u16; 8] {
        let mut coalescer = Coalescer::default();

        [0; 8].map(|mut groups| {
            for _ in 0..requests_until_full {
                coalescer.on_response(Instant::now);
            }
            fill_window(&mut coalescer, REQUEST_WAIT_MIN);

            while coalescer.is_active() {
                coalescer.on_group_complete(Duration::ZERO);
                fill_window(&mut coalescer, REQUEST_WAIT_MIN);
                groups += 1;
            }
            groups
        })
    }

    #[test]
    fn activations_grow_only_while_the_window_fills_without_holding() {
        assert_eq!(activation_lengths(5), [4, 8, 16, 32, 64, 128, 256, 256]);
        assert_eq!(activation_lengths(50), [4; 8]);
    }

    #[test]
    fn producer_at_a_fixed_rate_ends_it_soon_after_its_backlog() {
        let mut coalescer = active();
        for _ in 0..100 {
            coalescer.on_group_complete(Duration::ZERO);
        }

        let mut delayed_groups = 0;
        while coalescer.is_active() {
            coalescer.on_group_complete(REQUEST_WAIT_MIN * 2);
            fill_window(&mut coalescer, REQUEST_WAIT_MIN);
            delayed_groups += 1;
        }
        assert_eq!(delayed_groups, 8);
    }

    /// The groups that are held after a stall, if the first takes `first_wait` to arrive, and the others `wait`.
    fn held_groups(response_time: Duration, first_wait: Duration, wait: Duration) -> u16 {
        let mut coalescer = after_long_backlog();
        fill_window(&mut coalescer, response_time);

        let mut groups = 0;
        while coalescer.is_active() {
            coalescer.on_group_complete(if groups == 0 { first_wait } else { wait });
            fill_window(&mut coalescer, response_time);
            groups += 1;
        }
        groups
    }

    #[test]
    fn slow_responses_do_not_make_a_fixed_rate_look_like_a_backlog() {
        for response_time in [1_500, 2_000, 3_000].map(Duration::from_micros) {
            // Half of this producer's window is ready when the responses arrive, and the rest takes as long again.
            let wait = response_time;
            assert_eq!(held_groups(response_time, wait, wait), 2, "{response_time:?}");
        }
    }

    #[test]
    fn backlog_is_held_despite_a_round_trip_or_large_requests() {
        for micros in [[1_500, 700, 700], [3_000, 1_800, 300], [40_000, 9_000, 9_000]] {
            let [response_time, first_wait, wait] = micros.map(Duration::from_micros);
            let groups = held_groups(response_time, first_wait, wait);

            assert_eq!(groups, ACTIVATION_GROUPS_MAX, "{micros:?}");
        }
    }

    #[test]
    fn waits_follow_the_response_time_within_limits() {
        for (response, expected) in [(0, [2, 2]), (40, [10, 80]), (60_000, [100, 500])] {
            let mut coalescer = Coalescer::default();
            fill_window(&mut coalescer, Duration::from_millis(response));

            let waits = [coalescer.request_wait(), coalescer.response_wait()];
            assert_eq!(waits, expected.map(Duration::from_millis));
        }
    }
}
