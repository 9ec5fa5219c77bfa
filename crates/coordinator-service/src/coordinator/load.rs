//! Loads a shard by reading its partition from start to end.
//!
//! The records are replayed into a new state machine without holding a lock; the shard responds with
//! `COORDINATOR_LOAD_IN_PROGRESS` until that state machine is swapped in. As in Kafka, if the partition cannot be read,
//! this broker is not its coordinator.

use std::sync::Arc;
use std::time::Duration;

use ottla_coordinator::{Machine, replay};
use ottla_log::{ReadError, Shortage};
use ottla_partitions::Partition;
use ottla_record::BatchError;
use ottla_types::{ErrorCode, ErrorOrigin, MonoTime, Offset};
use tokio::task::JoinError;

use super::{CoordinatorKind, Shard};

/// What went wrong while loading the partitions that a coordinator currently leads.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadProblems {
    /// Records that were not applied.
    pub skipped_records: u64,
    /// Partitions that are not served because they failed to load.
    pub failed_partitions: u64,
}

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("the partition no longer exists on this broker")]
    PartitionRemoved,
    #[error("no batch found at offset {0}, which is below the log end offset")]
    MissingBatch(Offset),
    #[error("failed to read the log")]
    Read(#[from] ReadError),
    #[error("failed to decode a batch")]
    Batch(#[from] BatchError),
    #[error("the partition is unavailable: {0}")]
    Unavailable(ErrorCode),
    #[error(
        "the record at offset {0} cannot be decoded and may hold committed state; to load the partition without it, \
         add the partition to ottla.coordinator.skip.undecodable.partitions"
    )]
    Undecodable(Offset),
}

impl LoadError {
    /// Classifies the error for logging. Losing the partition during a load is normal, so that case maps to
    /// [`ErrorOrigin::Client`], which is not logged as an error.
    fn blame(&self) -> ErrorOrigin {
        match self {
            Self::PartitionRemoved | Self::Unavailable(_) => ErrorOrigin::Client,
            Self::Read(error) => error.blame(),
            Self::MissingBatch(_) | Self::Batch(_) | Self::Undecodable(_) => ErrorOrigin::Disk,
        }
    }
}

/// Replays the partition, waits until it is committed, and activates the shard. On failure, closes the shard.
pub(super) async fn load_shard<K: CoordinatorKind>(shard: Arc<Shard<K>>) {
    let env = shard.env();
    let started = env.clock.now();
    let failure = match replay_with_retry(&shard).await {
        Ok(Ok((machine, end))) => match wait_until_committed(shard.partition(), end).await {
            Ok(()) => {
                shard.finish_loading(machine, end);
                let now = env.clock.now();
                let took = now.since(started);
                env.load_times.record(now.since(MonoTime::ZERO), took.as_secs_f64() * 1000.0);
                let partition = shard.partition().topic_partition();
                tracing::debug!(%partition, %end, ?took, "finished loading {}", K::SUBJECT);
                return;
            }
            Err(error) => Some(error),
        },
        Ok(Err(error)) => Some(error),
        Err(_) => None,
    };

    if !shard.is_closed() {
        close_after_failed_load(&shard, failure);
    }
}

/// `failure` is `None` if the load panicked.
fn close_after_failed_load<K: CoordinatorKind>(shard: &Arc<Shard<K>>, failure: Option<LoadError>) {
    let partition = shard.partition().topic_partition();
    let subject = K::SUBJECT;
    let source = failure.as_ref().and_then(std::error::Error::source);
    match &failure {
        Some(error) if error.blame() == ErrorOrigin::Client => {
            tracing::info!(%partition, %error, "stopped loading {subject}");
        }
        Some(error) => tracing::error!(%partition, %error, source, "failed to load {subject}"),
        None => tracing::error!(%partition, "loading {subject} panicked"),
    }

    let has_failed = failure.is_none_or(|error| error.blame() != ErrorOrigin::Client);
    shard.load_problems.lock().failed_partitions = has_failed.into();
    shard.close();
}

/// Replays the log into a new state machine, retrying for as long as no file descriptor is available.
async fn replay_with_retry<K: CoordinatorKind>(
    shard: &Shard<K>,
) -> Result<Result<(K::Machine, Offset), LoadError>, JoinError> {
    loop {
        let mut machine = shard.context().new_machine();
        let chunk_size = shard.context().load_buffer_size();
        let partition = shard.partition().clone();
        let reading =
            move || replay_log(&partition, chunk_size, &mut machine).map(|end| (machine, end));
        match tokio::task::spawn_blocking(|| ottla_sys::blocking::on_blocking_thread(reading))
            .await?
        {
            Err(error) if Shortage::of(&error).is_some() && !shard.is_closed() => {}
            Err(error) => return Ok(Err(error)),
            Ok(loaded) => return Ok(check_skipped_records(shard, &loaded.0).map(|()| loaded)),
        }
        tokio::time::sleep(SHORTAGE_BACKOFF).await;
    }
}

/// Reports the records that the replay skipped. Fails if committed state may be missing, unless the operator accepts
/// that.
fn check_skipped_records<K: CoordinatorKind>(
    shard: &Shard<K>,
    machine: &K::Machine,
) -> Result<(), LoadError> {
    let partition = shard.partition().topic_partition();
    let skipped = K::skipped_records(machine);
    let total = skipped.count();
    shard.load_problems.lock().skipped_records = total;
    for (offset, reason) in skipped.samples() {
        tracing::error!(%partition, %offset, %reason, total, "failed to apply a record while loading {}", K::SUBJECT);
    }
    match skipped.first_undecodable() {
        Some(offset) if !shard.env().skips_undecodable.contains(&partition.to_string()) => {
            Err(LoadError::Undecodable(offset))
        }
        _ => Ok(()),
    }
}

const SHORTAGE_BACKOFF: Duration = Duration::from_millis(500);

/// Waits until the log is committed up to `end`: after a crash its last records may not be durable yet.
async fn wait_until_committed(partition: &Partition, end: Offset) -> Result<(), LoadError> {
    loop {
        match partition.wait_until_offset_committed(end).await {
            Ok(()) => return Ok(()),
            Err(ErrorCode::RequestTimedOut) => {}
            // No election would reload the shard when the disk responds again.
            Err(ErrorCode::KafkaStorageError) if partition.is_hung() => {
                tokio::time::sleep(SHORTAGE_BACKOFF).await
            }
            Err(code) => return Err(LoadError::Unavailable(code)),
        }
    }
}

/// Replays the entire log; returns its end offset.
fn replay_log(
    partition: &Partition,
    chunk_size: usize,
    machine: &mut impl Machine,
) -> Result<Offset, LoadError> {
    let range = partition.with_log(|log| (log.log_start_offset(), log.end_offset()));
    let (mut next, end) = range.ok_or(LoadError::PartitionRemoved)?;
    while next < end {
        let bytes = partition.with_log(|log| log.read_bytes(next, chunk_size, end));
        let bytes = bytes.ok_or(LoadError::PartitionRemoved)??;
        let read = replay(machine, next, bytes)?;
        if read == next {
            return Err(LoadError::MissingBatch(next));
        }
        next = read;
    }
    Ok(end)
}
