//! Copies and deletions. Either may be cancelled at any point: every object that can exist has a segment in the
//! catalog, so a later [`Plan`](crate::Plan) repeats or cleans up the work.

use bytes::Bytes;
use ottla_log::{ExportJob, ExportedSegment, Storage};
use ottla_types::Uuid;

use crate::event::Event;
use crate::layout::{Layout, ObjectKeys, SegmentEncoder};
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};
use crate::store::{MetadataLog, ObjectStore, StoreError, Upload as _};

/// Why a copy or a deletion failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// The local segment cannot be read, or is corrupt.
    #[error("failed to read the local segment")]
    Local(#[from] ottla_log::ReadError),
    /// The object store failed.
    #[error("the request to remote storage failed")]
    Store(#[source] StoreError),
    /// The metadata topic is unavailable.
    #[error("failed to write to __remote_log_metadata")]
    Metadata(#[source] StoreError),
    /// No data key could be generated.
    #[error("failed to encrypt the segment: {0}")]
    Encryption(String),
    /// Another leader has started to delete the unfinished copy.
    #[error("another broker has abandoned the copy")]
    Abandoned,
}

/// Verifies a local segment and copies it, as the remote segment with the new, random `id`. Reads the local disk
/// without yielding.
///
/// # Errors
/// See [`JobError`]. Retry with another id.
pub async fn copy_segment<S: Storage>(
    job: ExportJob<S>,
    target: (&TopicIdPartition, Uuid),
    layout: &Layout,
    store: &impl ObjectStore,
    metadata: &impl MetadataLog,
) -> Result<RemoteSegment, JobError> {
    copy_segment_before(job, None, target, layout, store, metadata).await
}

/// Like [`copy_segment`], but keeps the copy from displacing `next`, which is [`Plan::after_copy`](crate::Plan::after_copy).
///
/// # Errors
/// See [`copy_segment`].
pub async fn copy_segment_before<S: Storage>(
    job: ExportJob<S>,
    next: Option<&RemoteSegment>,
    (partition, id): (&TopicIdPartition, Uuid),
    layout: &Layout,
    store: &impl ObjectStore,
    metadata: &impl MetadataLog,
) -> Result<RemoteSegment, JobError> {
    let mut local = job.verify()?;
    let mut segment = RemoteSegment::new(id, local.offsets.clone(), &local.epochs);
    segment.max_timestamp = local.max_timestamp;
    segment.bytes = u32::try_from(local.bytes).unwrap_or(u32::MAX);
    segment.has_no_aborts = local.indexes.transactions.is_empty();

    let keys = layout.keys(partition, &segment);
    let (broker, now) = metadata.author();
    let encoder =
        SegmentEncoder::new(layout, partition, &segment, local.is_compressed, broker, now)
            .map_err(JobError::Encryption)?;

    let started = [Event::CopyStarted(segment.clone())];
    metadata.commit(partition, &started).await.map_err(JobError::Metadata)?;

    let error = match upload(&mut local, encoder, &keys, store).await {
        Ok(stored_bytes) => {
            segment.custom_metadata = layout.custom_metadata(&keys, stored_bytes);
            let mut finished = vec![Event::update(&segment, SegmentState::CopyFinished)];
            // Kafka's catalog would replace `next` with this shorter segment; finishing `next` again restores it.
            if let Some(next) = next.filter(|next| segment.displaces(next)) {
                finished.push(Event::update(next, SegmentState::CopyFinished));
            }

            // After an error the record may still be committed, so the objects must stay.
            metadata.commit(partition, &finished).await.map_err(JobError::Metadata)?;
            if metadata.state(partition, id) == Some(SegmentState::CopyFinished) {
                return Ok(segment);
            }
            JobError::Abandoned
        }
        Err(error) => error,
    };

    // Free the space now. If this fails too, the deletion of the unfinished segment repeats it.
    match (store.delete(keys.all()).await, &error) {
        (Err(cause), JobError::Abandoned) => Err(JobError::Store(cause)),
        _ => Err(error),
    }
}

/// Uploads the three objects and returns their total size. The manifest comes last: it proves that the others exist.
async fn upload<S: Storage>(
    local: &mut ExportedSegment<S>,
    mut encoder: SegmentEncoder,
    keys: &ObjectKeys,
    store: &impl ObjectStore,
) -> Result<u64, JobError> {
    let mut log = store.start_upload(&keys.log());
    let mut stored_bytes = 0;
    while let Some(block) = local.read_next(encoder.block_bytes())? {
        let block = encoder.encode_block(block);
        stored_bytes += block.len();
        log.write(block).await.map_err(JobError::Store)?;
    }
    log.finish().await.map_err(JobError::Store)?;
    let (indexes, manifest) = encoder.finish(&local.indexes);
    stored_bytes += indexes.len() + manifest.len();
    put(store, &keys.indexes(), indexes).await.map_err(JobError::Store)?;
    put(store, &keys.manifest(), manifest).await.map_err(JobError::Store)?;
    Ok(stored_bytes as u64)
}

async fn put(store: &impl ObjectStore, key: &str, bytes: Bytes) -> Result<(), StoreError> {
    let mut upload = store.start_upload(key);
    upload.write(bytes).await?;
    upload.finish().await
}

/// Deletes segments of one partition. The objects of an imported segment stay, because they belong to another topic.
///
/// # Errors
/// See [`JobError`]. The call can be retried.
pub async fn delete_segments(
    segments: &[RemoteSegment],
    partition: &TopicIdPartition,
    layout: &Layout,
    store: &impl ObjectStore,
    metadata: &impl MetadataLog,
) -> Result<(), JobError> {
    start_deletion(segments, partition, metadata).await?;

    let own = segments.iter().filter(|segment| !segment.is_imported());
    let keys = own.flat_map(|segment| layout.keys(partition, segment).all()).collect();
    store.delete(keys).await.map_err(JobError::Store)?;

    commit_state(segments, SegmentState::DeleteFinished, partition, metadata).await
}

/// Records that segments are no longer part of the log. Later plans repeat their deletion.
///
/// # Errors
/// See [`JobError`]. The call can be retried.
pub async fn start_deletion(
    segments: &[RemoteSegment],
    partition: &TopicIdPartition,
    metadata: &impl MetadataLog,
) -> Result<(), JobError> {
    commit_state(segments, SegmentState::DeleteStarted, partition, metadata).await
}

async fn commit_state(
    segments: &[RemoteSegment],
    state: SegmentState,
    partition: &TopicIdPartition,
    metadata: &impl MetadataLog,
) -> Result<(), JobError> {
    let pending = segments.iter().filter(|segment| segment.state < state);
    let events = Vec::from_iter(pending.map(|segment| Event::update(segment, state)));
    if events.is_empty() {
        return Ok(());
    }

    metadata.commit(partition, &events).await.map_err(JobError::Metadata)
}
