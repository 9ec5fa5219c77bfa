//! Replication settings.

use std::time::Duration;

use super::quotas::QuotaWindow;
use crate::reader::Reader;

/// Replication limits and timeouts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// How often high watermarks are checkpointed.
    pub high_watermark_checkpoint_interval: Duration,
    /// Whether consumers are redirected to an in-sync replica in their own rack.
    pub rack_aware_reads: bool,
    /// A follower that has not caught up for this long is removed from the ISR.
    pub lag_max: Duration,
    /// The number of fetcher connections to each source broker.
    pub fetchers: u32,
    /// The maximum backoff after a failed follower Fetch.
    pub fetch_backoff: Duration,
    /// How long a follower waits for a response.
    pub socket_timeout: Duration,
    /// How long a leader may hold a follower's Fetch.
    pub fetch_wait_max: Duration,
    /// The minimum bytes a leader waits for before responding to a follower's Fetch.
    pub fetch_bytes_min: u64,
    /// The maximum bytes a follower requests per partition.
    pub fetch_bytes_max: u64,
    /// The maximum bytes a follower requests per response.
    pub fetch_response_bytes_max: u64,
    /// The rate limit for moving replicas between log directories, in bytes per second.
    pub alter_dirs_bytes_per_second: u64,
    /// The leader-side replication throttle, in bytes per second.
    pub leader_bytes_per_second: u64,
    /// The follower-side replication throttle, in bytes per second.
    pub follower_bytes_per_second: u64,
    /// The window over which the replication throttles are measured.
    pub quota_window: QuotaWindow,
}

impl ReplicationConfig {
    pub(super) fn read(r: &Reader<'_>) -> Self {
        Self {
            high_watermark_checkpoint_interval: r
                .millis("replica.high.watermark.checkpoint.interval.ms"),
            rack_aware_reads: r
                .text("replica.selector.class")
                .is_some_and(|class| class.ends_with(".RackAwareReplicaSelector")),
            lag_max: r.millis("replica.lag.time.max.ms"),
            fetchers: r.count("num.replica.fetchers"),
            fetch_backoff: r.millis("replica.fetch.backoff.ms"),
            socket_timeout: r.millis("replica.socket.timeout.ms"),
            fetch_wait_max: r.millis("replica.fetch.wait.max.ms"),
            fetch_bytes_min: r.bytes("replica.fetch.min.bytes"),
            fetch_bytes_max: r.bytes("replica.fetch.max.bytes"),
            fetch_response_bytes_max: r.bytes("replica.fetch.response.max.bytes"),
            alter_dirs_bytes_per_second: r.bytes("replica.alter.log.dirs.io.max.bytes.per.second"),
            leader_bytes_per_second: r.bytes("leader.replication.throttled.rate"),
            follower_bytes_per_second: r.bytes("follower.replication.throttled.rate"),
            quota_window: QuotaWindow::read(r, "replication.quota.window"),
        }
    }
}
