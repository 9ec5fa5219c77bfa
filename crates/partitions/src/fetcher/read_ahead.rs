//! Decides when a fetcher sends its next request without waiting for the sync; see [`ottla_replica::ReadAhead`].

use std::sync::Arc;
use std::time::Duration;

use ottla_log::Storage;
use ottla_protocol::fetch_response::{FetchResponse, PartitionData};
use ottla_record::BatchHeader;
use ottla_replica::Position;
use ottla_types::Offset;

use super::{FetcherTask, Key};
use crate::partition::Partition;
use crate::purgatory::RequestWaiter;

/// An in-sync follower reads ahead only if a fetch takes at most this many syncs. Reading ahead saves the time of one
/// sync per fetch, but delays an acknowledgement by up to one fetch.
const MAX_SYNCS_PER_FETCH: u32 = 3;

impl<S: Storage> FetcherTask<S> {
    /// Whether the next fetch should overlap the sync of this response, which arrived after `fetch_time`.
    pub(super) fn should_read_ahead(&self, response: &FetchResponse, fetch_time: Duration) -> bool {
        let config = self.node.config.load();
        let all = || response.responses.iter().flat_map(|topic| &topic.partitions);
        let bytes = |data: &PartitionData| data.records.as_ref().map_or(0, |it| it.len() as u64);
        // A response holds whole batches, so it rarely reaches a limit exactly.
        let is_full = all().any(|data| config.replication.fetch_bytes_max / 2 < bytes(data))
            || config.replication.fetch_response_bytes_max / 2 < all().map(bytes).sum();
        if !is_full || self.leader_ignores_read_ahead {
            return false;
        }

        // No producer waits for the acknowledgement of records that are already committed.
        let is_catching_up = all().filter(|data| bytes(data) > 0).all(starts_below_high_watermark);
        let sync_time = self.partitions.values().next().map(|partition| partition.sync_time());
        is_catching_up || fetch_time <= sync_time.unwrap_or_default() * MAX_SYNCS_PER_FETCH
    }

    /// Whether a partition's response continues at the read-ahead position. Anything else refers to the fetch offset,
    /// and must be fetched again once that is the end of the log.
    pub(super) fn continues_read_ahead(&mut self, data: &PartitionData, from: &Position) -> bool {
        let is_repeated = first_offset(data).is_some_and(|first| first < from.offset);
        self.leader_ignores_read_ahead |= is_repeated;
        !is_repeated && data.error_code == 0 && data.diverging_epoch.end_offset < 0
    }

    /// Advances the fetch offsets to what has become durable, and waits while too many responses are unsynced.
    pub(super) async fn update_read_ahead(&mut self) {
        for (key, _) in self.read_ahead.read_positions() {
            self.core.mark_position_changed(key);
        }
        loop {
            let leader = self.leader;
            let partitions = &self.partitions;
            let pending =
                self.read_ahead.update(|key| partitions.get(&key)?.fetch_progress(leader));
            if pending.is_empty() {
                return;
            }
            let wait = RequestWaiter::new(pending.len());
            for (key, offset) in pending {
                if !partitions.get(&key).is_some_and(|it| it.wake_when_durable_to(offset, &wait)) {
                    wait.count_down();
                }
            }
            wait.wait_until_done().await;
        }
    }

    /// Returns the partitions that must be durable before the next fetch.
    pub(super) fn stop_read_ahead(&mut self) -> Vec<Arc<Partition<S>>> {
        let partition = |key: Key| {
            self.core.mark_position_changed(key);
            self.partitions.get(&key).cloned()
        };
        self.read_ahead.stop().filter_map(partition).collect()
    }
}

fn first_offset(data: &PartitionData) -> Option<Offset> {
    let header = BatchHeader::parse(data.records.as_ref()?.as_bytes()?).ok()?;
    Some(header.base_offset)
}

fn starts_below_high_watermark(data: &PartitionData) -> bool {
    first_offset(data).is_some_and(|first| first.to_wire() < data.high_watermark)
}
