//! Quorum latencies and counters, used only for metrics.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use ottla_metrics::{Counter, Histogram, Meter, Recent};
use ottla_types::{MonoTime, Offset};

/// Recent latencies in milliseconds, and counters.
#[derive(Debug)]
pub struct Latencies {
    /// Time from a proposal to its commit.
    pub commit: Recent,
    /// Time from losing a leader, or from startup, until the next leader is known.
    pub election: Recent,
    /// Records that this node proposed as the leader.
    pub appended: Meter,
    /// Committed records that came from another leader.
    pub fetched: Meter,
    /// Number of leader elections that this node has observed.
    pub leaders: Counter,
    /// Time the quorum thread has been busy, in nanoseconds.
    pub busy: Counter,
    /// Metadata traffic between nodes.
    pub channel: Channel,
    /// Controller request times; set once measurement is enabled.
    pub requests: OnceLock<RequestTimes>,
}

/// Counters for metadata messages exchanged with other nodes.
#[derive(Debug)]
pub struct Channel {
    /// Messages sent.
    pub sent: Counter,
    /// Bytes sent.
    pub sent_bytes: Counter,
    /// Messages received.
    pub received: Counter,
    /// Bytes received.
    pub received_bytes: Counter,
}

impl Channel {
    /// Records a message sent to another node.
    pub(crate) fn sent(&self, bytes: usize) {
        self.sent.add(1);
        self.sent_bytes.add(bytes as u64);
    }

    /// Records a message received from another node.
    pub(crate) fn received(&self, bytes: usize) {
        self.received.add(1);
        self.received_bytes.add(bytes as u64);
    }
}

impl Default for Channel {
    fn default() -> Self {
        let [sent, sent_bytes, received, received_bytes] = [(); 4].map(|()| Counter::small());
        Self { sent, sent_bytes, received, received_bytes }
    }
}

/// Controller request times, excluding commit time.
#[derive(Debug)]
pub struct RequestTimes {
    /// Time from enqueueing a request to the start of processing.
    pub queued: Arc<Histogram>,
    /// Time from the start of processing to the decision.
    pub decided: Arc<Histogram>,
}

impl Default for Latencies {
    fn default() -> Self {
        let meter = || Meter::new(Counter::small());
        Self {
            commit: Recent::default(),
            election: Recent::default(),
            appended: meter(),
            fetched: meter(),
            leaders: Counter::small(),
            busy: Counter::small(),
            channel: Channel::default(),
            requests: OnceLock::new(),
        }
    }
}

/// Times in-progress commits and elections.
#[derive(Debug)]
pub(super) struct Stopwatch {
    latencies: Arc<Latencies>,
    /// End offsets and proposal times of uncommitted proposals.
    uncommitted: VecDeque<(Offset, MonoTime)>,
    leaderless_since: Option<MonoTime>,
}

impl Stopwatch {
    pub(crate) fn start(latencies: Arc<Latencies>, now: MonoTime) -> Self {
        Self { latencies, uncommitted: VecDeque::new(), leaderless_since: Some(now) }
    }

    pub(super) fn proposed(&mut self, records: u64, end: Offset, now: MonoTime) {
        self.latencies.appended.mark(records);
        self.uncommitted.push_back((end, now));
    }

    pub(super) fn committed(&mut self, end: Offset, now: MonoTime) {
        while let Some((_, at)) = self.uncommitted.pop_front_if(|(proposed, _)| *proposed <= end) {
            let took = now.since(at).as_secs_f64() * 1000.0;
            self.latencies.commit.record(now.since(MonoTime::ZERO), took);
        }
    }

    /// Records the queue and processing time of a controller request enqueued at `asked` and started at `begun`.
    pub(super) fn decided(&self, asked: MonoTime, begun: MonoTime, now: MonoTime) {
        if let Some(times) = self.latencies.requests.get() {
            times.queued.record_time(begun.since(asked));
            times.decided.record_time(now.since(begun));
        }
    }

    /// Counts committed records that came from another leader.
    pub(super) fn fetched(&self, records: u64) {
        self.latencies.fetched.mark(records);
    }

    /// Records that the thread has been busy since `woken`.
    pub(super) fn worked(&self, woken: MonoTime, now: MonoTime) {
        let worked = now.since(woken).as_nanos();
        self.latencies.busy.add(u64::try_from(worked).unwrap_or(u64::MAX));
    }

    /// Records that a leader was elected or lost.
    pub(super) fn led(&mut self, there_is_a_leader: bool, now: MonoTime) {
        if !there_is_a_leader {
            self.leaderless_since.get_or_insert(now);
            return;
        }
        self.latencies.leaders.add(1);
        if let Some(since) = self.leaderless_since.take() {
            let took = now.since(since).as_secs_f64() * 1000.0;
            self.latencies.election.record(now.since(MonoTime::ZERO), took);
        }
        // Stop timing commits from earlier epochs.
        self.uncommitted.clear();
    }
}
