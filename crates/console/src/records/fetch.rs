//! Fetches batches together with the outcome of their transactions, and single records.

use std::time::Duration;

use ottla_client::{
    Client, ClientError, ConsumedRecord, ConsumerOptions, FetchedBatch, FetchedBatches,
};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde::Serialize;

use super::ScanLimiter;

pub(super) const FETCH_BYTES_MIN: u64 = 16 << 10;
const DECOMPRESSED_BATCH_MAX: usize = 64 << 20;
/// How long a fetch waits for acknowledged records that are not yet visible to consumers.
const FETCH_WAIT: Duration = Duration::from_millis(200);

/// A topic, a partition and an offset.
pub(crate) type Position = (String, PartitionIndex, Offset);

/// Whether consumers with `isolation.level=read_committed` get a transactional record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TransactionState {
    Committed,
    Aborted,
    /// At or after the last stable offset: its transaction, or an earlier one, is still open.
    Uncommitted,
}

/// What a record's batch says about it.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BatchInfo {
    pub(crate) transaction: Option<TransactionState>,
    producer_id: Option<u64>,
    producer_epoch: Option<u16>,
    compression: Option<&'static str>,
}

/// The batches of one response.
pub(super) struct Fetched {
    pub(super) batches: FetchedBatches,
    /// Whether they are below the last stable offset, so that the response lists the aborted transactions.
    pub(super) is_stable: bool,
}

/// Only a `read_committed` fetch tells which transactions were aborted, so that is tried first.
pub(super) async fn fetch(
    client: &Client,
    topic: &str,
    partition: PartitionIndex,
    offset: Offset,
    max_bytes: u64,
    read_committed: bool,
) -> Result<Fetched, ClientError> {
    let mut options = ConsumerOptions::default();
    options.partition_max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
    options.decompress.output_max = DECOMPRESSED_BATCH_MAX;
    options.decompress.ratio_free = DECOMPRESSED_BATCH_MAX;

    options.read_committed = true;
    options.max_wait = if read_committed { FETCH_WAIT } else { Duration::ZERO };
    let batches = client.fetch_batches((topic, partition), offset, &options).await?;
    if read_committed || batches.size() > 0 || !batches.throttle_time().is_zero() {
        return Ok(Fetched { batches, is_stable: true });
    }

    // Stable records can be missing from a response too, for example while they are read from remote storage.
    let is_stable = batches.last_stable_offset().is_some_and(|stable| offset < stable);
    options.read_committed = is_stable;
    options.max_wait = FETCH_WAIT;

    let batches = client.fetch_batches((topic, partition), offset, &options).await?;
    Ok(Fetched { batches, is_stable })
}

impl BatchInfo {
    pub(super) fn of(batch: &FetchedBatch, is_stable: bool) -> Self {
        let header = batch.header();
        let state = match (is_stable, batch.is_aborted()) {
            (false, _) => TransactionState::Uncommitted,
            (true, true) => TransactionState::Aborted,
            (true, false) => TransactionState::Committed,
        };

        Self {
            transaction: header.attributes.is_transactional().then_some(state),
            producer_id: header.producer_id.map(|id| id.0),
            producer_epoch: header.producer_epoch.map(|epoch| epoch.0),
            compression: header.attributes.compression().map(|codec| codec.name()),
        }
    }
}

/// The first record at or after a position; `None` if a few fetches find none.
pub(crate) async fn read_record(
    limiter: &ScanLimiter,
    client: &Client,
    (topic, index, offset): &Position,
) -> Result<Option<(ConsumedRecord, BatchInfo)>, ClientError> {
    let mut next = *offset;

    for _ in 0..3 {
        let Fetched { batches, is_stable } =
            match fetch(client, topic, *index, next, FETCH_BYTES_MIN, false).await {
                Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => return Ok(None),
                other => other?,
            };

        limiter.pace(batches.size()).await;
        if batches.size() == 0 && batches.throttle_time().is_zero() {
            break;
        }

        for batch in batches {
            let batch = batch?;
            let mut records = batch.records_including_aborted()?;

            if let Some(record) =
                records.find(|it| it.as_ref().map_or(true, |it| *offset <= it.offset))
            {
                return Ok(Some((record?, BatchInfo::of(&batch, is_stable))));
            }
            next = batch.next_offset();
        }
    }
    Ok(None)
}

/// The timestamp of the first record at or after a position, if it can be read and has one.
pub(crate) async fn timestamp_at(
    limiter: &ScanLimiter,
    client: &Client,
    position: &Position,
) -> Option<i64> {
    let _permit = limiter.acquire().await;
    let (record, _) = read_record(limiter, client, position).await.ok()??;

    Some(record.timestamp.0).filter(|it| *it >= 0)
}
