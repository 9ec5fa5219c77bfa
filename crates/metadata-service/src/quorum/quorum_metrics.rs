//! Quorum latencies and counters, used only for metrics.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use ottla_metrics::{Counter, Histogram, Meter, WindowedStats};
use ottla_types::{MonoTime, Offset};

/// Recent latencies in milliseconds, and counters.
#[derive(Debug)]
pub struct QuorumMetrics {
    /// Time from a proposal to its commit.
    pub commit: WindowedStats,
    /// Time from losing a leader, or from startup, until the next leader is known.
    pub election: WindowedStats,
    /// Records that this node proposed as the leader.
    pub appended: Meter,
    /// Committed records that this node replicated from the leader.
    pub fetched: Meter,
    /// Number of leader elections that this node has observed.
    pub leader_changes: Counter,
    /// Time the quorum thread has been busy, in nanoseconds.
    pub busy_nanos: Counter,
    /// Metadata traffic between nodes.
    pub channel: ChannelMetrics,
    /// Controller request times; they are measured only once this is set.
    pub requests: OnceLock<RequestTimes>,
}

/// Counters for metadata messages exchanged with other nodes.
#[derive(Debug)]
pub struct ChannelMetrics {
    /// Messages sent.
    pub sent: Counter,
    /// Bytes sent.
    pub sent_bytes: Counter,
    /// Messages received.
    pub received: Counter,
    /// Bytes received.
    pub received_bytes: Counter,
}

impl ChannelMetrics {
    pub(crate) fn record_sent(&self, bytes: usize) {
        self.sent.add(1);
        self.sent_bytes.add(bytes as u64);
    }

    pub(crate) fn record_received(&self, bytes: usize) {
        self.received.add(1);
        self.received_bytes.add(bytes as u64);
    }
}

impl Default for ChannelMetrics {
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
    pub processing: Arc<Histogram>,
}

impl Default for QuorumMetrics {
    fn default() -> Self {
        let meter = || Meter::new(Counter::small());
        Self {
            commit: WindowedStats::default(),
            election: WindowedStats::default(),
            appended: meter(),
            fetched: meter(),
            leader_changes: Counter::small(),
            busy_nanos: Counter::small(),
            channel: ChannelMetrics::default(),
            requests: OnceLock::new(),
        }
    }
}

/// Times in-progress commits and elections.
#[derive(Debug)]
pub(super) struct MetricsRecorder {
    metrics: Arc<QuorumMetrics>,
    /// End offsets and proposal times of uncommitted proposals.
    uncommitted: VecDeque<(Offset, MonoTime)>,
    leaderless_since: Option<MonoTime>,
}

impl MetricsRecorder {
    pub(crate) fn start(metrics: Arc<QuorumMetrics>, now: MonoTime) -> Self {
        Self { metrics, uncommitted: VecDeque::new(), leaderless_since: Some(now) }
    }

    pub(super) fn record_proposal(&mut self, records: u64, end: Offset, now: MonoTime) {
        self.metrics.appended.mark(records);
        self.uncommitted.push_back((end, now));
    }

    pub(super) fn record_commit(&mut self, end: Offset, now: MonoTime) {
        while let Some((_, at)) = self.uncommitted.pop_front_if(|(proposed, _)| *proposed <= end) {
            let elapsed_ms = now.since(at).as_secs_f64() * 1000.0;
            self.metrics.commit.record(now.since(MonoTime::ZERO), elapsed_ms);
        }
    }

    /// Records a controller request's queue time and processing time.
    pub(super) fn record_request(
        &self,
        enqueued_at: MonoTime,
        started_at: MonoTime,
        now: MonoTime,
    ) {
        if let Some(times) = self.metrics.requests.get() {
            times.queued.record_time(started_at.since(enqueued_at));
            times.processing.record_time(now.since(started_at));
        }
    }

    pub(super) fn record_fetched(&self, records: u64) {
        self.metrics.fetched.mark(records);
    }

    /// Records that the thread has been busy since `woken`.
    pub(super) fn record_busy_time(&self, woken: MonoTime, now: MonoTime) {
        let nanos = now.since(woken).as_nanos();
        self.metrics.busy_nanos.add(u64::try_from(nanos).unwrap_or(u64::MAX));
    }

    pub(super) fn record_leader_change(&mut self, has_leader: bool, now: MonoTime) {
        if !has_leader {
            self.leaderless_since.get_or_insert(now);
            return;
        }
        self.metrics.leader_changes.add(1);
        if let Some(since) = self.leaderless_since.take() {
            let elapsed_ms = now.since(since).as_secs_f64() * 1000.0;
            self.metrics.election.record(now.since(MonoTime::ZERO), elapsed_ms);
        }
        // Proposals from earlier epochs may never commit, so stop timing them.
        self.uncommitted.clear();
    }
}
