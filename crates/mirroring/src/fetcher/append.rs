//! Verifies the batches of a response, and appends them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_log::AppendError;
use ottla_mirror::{Append, FetchResult, SourceBatches};
use ottla_partitions::{FollowError, MirrorRestart};
use ottla_types::{Now, Offset};

use super::Fetcher;
use super::wire::FetchedPartition;
use crate::context::{Context, Error, error_text};
use crate::led_partition::LedPartition;

/// The batches that may wait for the restart of their logs. Converted ones can be far larger than the response.
const RESTARTING_BYTES_MAX: usize = 32 << 20;

/// A response that is being applied.
struct Response {
    context: Arc<Context>,
    connection: u64,
    sent: Now,
}

/// A successful append: its slot, the new log end offset, and its size.
type Appended = (usize, Offset, usize);

impl Fetcher {
    pub(super) async fn append_all(
        &mut self,
        partitions: BTreeMap<usize, Result<FetchedPartition, String>>,
        connection: u64,
        sent: Now,
    ) -> Result<(), Error> {
        let mut fetched = Vec::with_capacity(partitions.len());
        for (slot, result) in partitions {
            match result {
                Ok(data) => fetched.push((slot, self.partition(slot).clone(), data)),
                Err(error) => self.fail(slot, error),
            }
        }
        if fetched.is_empty() {
            return Ok(());
        }

        let response = Response { context: self.context.clone(), connection, sent };
        for (slot, end, bytes) in self.context.change_logs(move || response.apply(fetched)).await? {
            if bytes > 0
                && let Some(slot) = self.slots.get_mut(slot)
            {
                slot.uncommitted.push_back((end, bytes));
            }
        }
        Ok(())
    }
}

impl Response {
    fn apply(&self, fetched: Vec<(usize, Arc<LedPartition>, FetchedPartition)>) -> Vec<Appended> {
        let mut appended = Vec::new();
        let mut restarting = Vec::new();
        let mut restarting_bytes = 0;

        for (slot, partition, data) in fetched {
            let Some(append) = self.plan(&partition, data) else { continue };
            if append.restart_at.is_none() {
                appended.extend(self.append(slot, &partition, &append));
                continue;
            }

            restarting_bytes += batch_bytes(&append);
            restarting.push((slot, partition, append));
            if restarting_bytes > RESTARTING_BYTES_MAX {
                appended.extend(self.restart_and_append(&std::mem::take(&mut restarting)));
                restarting_bytes = 0;
            }
        }

        appended.extend(self.restart_and_append(&restarting));
        appended
    }

    /// Restarts many logs at once, because that rewrites the checkpoint files.
    fn restart_and_append(&self, planned: &[(usize, Arc<LedPartition>, Append)]) -> Vec<Appended> {
        let restarts = Vec::from_iter(planned.iter().map(|(_, partition, append)| MirrorRestart {
            partition: partition.replica.clone(),
            epoch: partition.epoch,
            end: append.end,
            start: append.restart_at.unwrap_or(append.end),
        }));
        let results = self.context.replicas.directories.restart_mirrors(&restarts);

        let mut appended = Vec::new();
        for ((slot, partition, append), is_restarted) in planned.iter().zip(results) {
            if is_restarted {
                appended.extend(self.append(*slot, partition, append));
            } else {
                let error = "failed to restart the local log at the source's offsets";
                self.fail(partition, error.to_owned());
            }
        }
        appended
    }

    fn plan(&self, partition: &LedPartition, data: FetchedPartition) -> Option<Append> {
        let mut result = FetchResult::default();
        result.high_watermark = data.high_watermark;
        result.log_start = data.log_start;
        result.records = SourceBatches::parse(data.records);

        let is_verifying =
            partition.copier.lock().is_verifying() && !result.records.batches.is_empty();
        let last_local = if is_verifying {
            partition.replica.last_mirrored_batch(partition.epoch)
        } else {
            Ok(None)
        };
        let last_local = last_local
            .inspect_err(|code| {
                self.fail(partition, format!("failed to read the local log: {code}"))
            })
            .ok()?;

        partition.update(|copier| {
            if !copier.is_on(self.connection) {
                return None;
            }
            copier.on_fetch(result, last_local.as_ref(), self.sent)
        })
    }

    fn append(&self, slot: usize, partition: &LedPartition, append: &Append) -> Option<Appended> {
        let now = self.context.now();
        let end = append.restart_at.unwrap_or(append.end);

        match partition.replica.append_mirrored(
            partition.epoch,
            end,
            &append.batches,
            append.log_start,
            now.wall,
        ) {
            Ok(()) => {}
            Err(FollowError::Refused(AppendError::Batch(error))) => {
                partition.update(|copier| copier.on_corruption(&error_text(&error), now.mono));
                return None;
            }
            Err(FollowError::Refused(error)) => {
                self.fail(partition, format!("failed to append: {}", error_text(&error)));
                return None;
            }
            Err(_) => {
                self.fail(partition, "the local log has changed or failed".to_owned());
                return None;
            }
        }

        let lost = partition.update(|copier| copier.on_appended(append));
        if lost > 0 {
            let mirror = &partition.topic.link.mirror;
            let name = partition.replica.topic_partition();
            tracing::error!(%mirror, partition = %name, from = %append.end, lost, "the source has deleted records before they were mirrored");
        }

        let end = append.batches.last().map_or(end, |batch| batch.header().next_offset());
        Some((slot, end, batch_bytes(append)))
    }

    fn fail(&self, partition: &LedPartition, error: String) {
        partition.update(|copier| copier.on_error(error, self.context.node.clock.now()));
    }
}

fn batch_bytes(append: &Append) -> usize {
    append.batches.iter().map(|batch| batch.bytes().len()).sum()
}
