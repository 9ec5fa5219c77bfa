//! Reads and writes snapshot files in chunks, so that memory use is the image plus one chunk regardless of snapshot
//! size.
//!
//! `ottla_quorum` defines the header and footer; `ottla_metadata` defines the records.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use ottla_log::storage::{DirEntry, if_exists};
use ottla_log::{FsStorage, Storage, StorageFile};
use ottla_metadata::{ClusterImage, Record, SnapshotLoader};
use ottla_quorum::{ControlState, SnapshotBuilder, SnapshotError, SnapshotId, SnapshotReader};
use ottla_record::{Batch, Batches, batch_len};
use ottla_types::Timestamp;

use super::bootstrap::BootstrapImage;
use super::mirror_feature::MirrorFeatureEnd;
use super::{MetadataDiskError, batch_records, io_error};

/// Number of bytes read or written at a time. A larger batch is read in full.
const CHUNK_SIZE: usize = 4 << 20;
/// Limits for one snapshot batch: `BATCH_RECORDS` records, and about `BATCH_BYTES` bytes of record values.
const BATCH_RECORDS: usize = 1_000;
const BATCH_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct LoadedSnapshot {
    /// The committed metadata, which is empty for the `0-0` checkpoint.
    pub(super) image: ClusterImage,
    pub(super) bootstrap: BootstrapImage,
    pub(super) mirror_feature_end: MirrorFeatureEnd,
    /// `kraft.version` and voters.
    pub(super) control: ControlState,
    /// Append time of the newest record in the snapshot.
    pub(super) last_timestamp: Timestamp,
}

impl LoadedSnapshot {
    /// What a log without a snapshot starts from.
    pub(super) fn empty() -> Self {
        Self {
            image: ClusterImage::new(),
            bootstrap: BootstrapImage::default(),
            mirror_feature_end: MirrorFeatureEnd::default(),
            control: ControlState::default(),
            last_timestamp: Timestamp::NONE,
        }
    }
}

/// Lists a directory; a missing directory is treated as empty.
pub(super) fn list_directory(
    storage: &FsStorage,
    directory: &Path,
) -> Result<Vec<DirEntry>, MetadataDiskError> {
    let listed = if_exists(storage.list(directory)).map_err(|source| io_error(directory, source));
    Ok(listed?.unwrap_or_default())
}

/// The complete snapshots and their sizes in bytes, oldest first.
pub(super) fn list(
    storage: &FsStorage,
    directory: &Path,
) -> Result<Vec<(SnapshotId, u64)>, MetadataDiskError> {
    let entries = list_directory(storage, directory)?;
    let parse_entry =
        |entry: &DirEntry| Some((SnapshotId::from_file_name(&entry.name)?, entry.len));
    let mut entries: Vec<_> = entries.iter().filter_map(parse_entry).collect();
    entries.sort_unstable();
    Ok(entries)
}

pub(super) fn load(
    storage: &FsStorage,
    directory: &Path,
    id: SnapshotId,
) -> Result<LoadedSnapshot, MetadataDiskError> {
    load_in_chunks(storage, &directory.join(id.file_name()), id, CHUNK_SIZE)
}

fn load_in_chunks(
    storage: &FsStorage,
    path: &Path,
    id: SnapshotId,
    chunk_size: usize,
) -> Result<LoadedSnapshot, MetadataDiskError> {
    let corrupt = |source| MetadataDiskError::Snapshot { id, source };
    let mut reader = SnapshotReader::new(id);
    let mut loader = SnapshotLoader::new(id.end, id.epoch);
    let has_trailing_bytes = for_each_batch(storage, path, chunk_size, |batch| {
        let batch = batch.map_err(|error| corrupt(reader.batch_error(error.into())))?;
        if let Some(batch) = reader.read_batch(batch).map_err(corrupt)? {
            for record in batch_records(&batch)? {
                loader.add(&record)?;
            }
        }
        Ok(true)
    })?;
    if has_trailing_bytes {
        return Err(corrupt(SnapshotError::NoFooter));
    }
    let (last_timestamp, control) = reader.finish().map_err(corrupt)?;
    let (image, bootstrap) = match id == SnapshotId::BOOTSTRAP {
        true => (ClusterImage::new(), BootstrapImage::new(loader.finish())),
        false => (loader.finish(), BootstrapImage::default()),
    };
    let mirror_feature_end = MirrorFeatureEnd::of(&image);
    Ok(LoadedSnapshot { image, bootstrap, mirror_feature_end, control, last_timestamp })
}

/// Returns the append time of a snapshot's newest record. Reads only the snapshot's header.
pub(super) fn read_last_timestamp(
    storage: &FsStorage,
    directory: &Path,
    id: SnapshotId,
) -> Result<Timestamp, MetadataDiskError> {
    let corrupt = |source| MetadataDiskError::Snapshot { id, source };
    let mut reader = SnapshotReader::new(id);
    for_each_batch(storage, &directory.join(id.file_name()), HEADER_CHUNK_SIZE, |batch| {
        let batch = batch.map_err(|error| corrupt(reader.batch_error(error.into())))?;
        reader.read_batch(batch).map_err(corrupt)?;
        Ok(false)
    })?;
    reader.last_timestamp().ok_or_else(|| corrupt(SnapshotError::NoHeader))
}

/// Read size that is large enough for the header.
const HEADER_CHUNK_SIZE: usize = 4 << 10;

/// Calls `each` for every batch until it returns false. Returns whether there are trailing bytes that do not form a
/// batch.
pub(super) fn for_each_batch(
    storage: &FsStorage,
    path: &Path,
    chunk_size: usize,
    mut each: impl FnMut(Result<Batch, ottla_record::BatchError>) -> Result<bool, MetadataDiskError>,
) -> Result<bool, MetadataDiskError> {
    let wrap_error = |source| io_error(path, source);
    let file = storage.open(path).map_err(wrap_error)?;
    let len = StorageFile::len(&file).map_err(wrap_error)?;

    let mut position = 0;
    let mut rest = Bytes::new();
    while position < len {
        // Read at least the remainder of a partially buffered batch.
        let missing = batch_len(&rest).unwrap_or_default().saturating_sub(rest.len());
        let remaining = usize::try_from(len - position).unwrap_or(usize::MAX);
        let read_len = chunk_size.max(missing).min(remaining);
        let mut buffer = BytesMut::with_capacity(rest.len() + read_len);
        buffer.extend_from_slice(&rest);
        buffer.extend_from_slice(&read_exact(&file, position, read_len).map_err(wrap_error)?);
        position += u64::try_from(read_len).unwrap_or_default();

        let mut batches = Batches::new(buffer.freeze());
        for batch in batches.by_ref() {
            if !each(batch)? {
                return Ok(false);
            }
        }
        rest = batches.rest().clone();
    }
    Ok(!rest.is_empty())
}

/// Reads exactly `len` bytes; fails if the file is too short.
pub(super) fn read_exact<F: StorageFile>(
    file: &F,
    position: u64,
    len: usize,
) -> io::Result<Vec<u8>> {
    let mut content = vec![0; len];
    let mut filled = 0;
    while let Some(space) = content.get_mut(filled..).filter(|space| !space.is_empty()) {
        let at = position + u64::try_from(filled).unwrap_or_default();
        match file.read_at(space, at)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => filled += read,
        }
    }
    Ok(content)
}

/// Writes a snapshot under a temporary name and renames it once it is fsynced.
pub(super) fn write(
    storage: &FsStorage,
    directory: &Path,
    id: SnapshotId,
    builder: SnapshotBuilder,
    image: &ClusterImage,
) -> Result<(), MetadataDiskError> {
    let mut writer = SnapshotWriter {
        file: PartialSnapshot::create_with_suffix(storage, directory, id, PARTIAL_SUFFIX)?,
        builder,
        values: Vec::new(),
        bytes: 0,
    };
    let mut result = Ok(());
    image.write_snapshot(|record| {
        if result.is_ok() {
            result = writer.append(&record);
        }
    });
    result?;
    let file = writer.finish()?;
    file.sync()?;
    file.rename_to_final_name(storage, directory)
}

/// A snapshot being written, or received from another controller, under a temporary name. The temporary file is removed
/// on drop, so that a failed write does not leave the disk full.
pub(crate) struct PartialSnapshot {
    file: <FsStorage as Storage>::File,
    temp_path: PathBuf,
    id: SnapshotId,
    position: u64,
}

impl PartialSnapshot {
    /// Creates an empty file for a fetched snapshot, replacing any leftover from an earlier attempt.
    pub(crate) fn create(
        storage: &FsStorage,
        directory: &Path,
        id: SnapshotId,
    ) -> Result<Self, MetadataDiskError> {
        Self::create_with_suffix(storage, directory, id, FETCHED_SUFFIX)
    }

    fn create_with_suffix(
        storage: &FsStorage,
        directory: &Path,
        id: SnapshotId,
        suffix: &str,
    ) -> Result<Self, MetadataDiskError> {
        let temp_path = directory.join(format!("{}{suffix}", id.file_name()));
        let file = storage.create(&temp_path).map_err(|source| io_error(&temp_path, source))?;
        Ok(Self { file, temp_path, id, position: 0 })
    }

    /// Bytes written so far.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), MetadataDiskError> {
        let result = self.file.write_at(&[bytes], self.position);
        result.map_err(|source| io_error(&self.temp_path, source))?;
        self.position += u64::try_from(bytes.len()).unwrap_or_default();
        Ok(())
    }

    /// Validates a received snapshot and renames it if it is complete; returns its control state.
    pub(crate) fn validate_and_complete(
        self,
        storage: &FsStorage,
        directory: &Path,
    ) -> Result<ControlState, MetadataDiskError> {
        self.sync()?;
        let loaded = load_in_chunks(storage, &self.temp_path, self.id, CHUNK_SIZE)?;
        self.rename_to_final_name(storage, directory).map(|()| loaded.control)
    }

    fn sync(&self) -> Result<(), MetadataDiskError> {
        self.file.sync().map_err(|source| io_error(&self.temp_path, source))
    }

    fn rename_to_final_name(
        self,
        storage: &FsStorage,
        directory: &Path,
    ) -> Result<(), MetadataDiskError> {
        let renamed = storage.rename(&self.temp_path, &directory.join(self.id.file_name()));
        renamed
            .and_then(|()| storage.sync_dir(directory))
            .map_err(|source| io_error(&self.temp_path, source))
    }
}

impl Drop for PartialSnapshot {
    fn drop(&mut self) {
        if let Err(error) = if_exists(FsStorage::default().remove_file(&self.temp_path)) {
            tracing::warn!(path = %self.temp_path.display(), %error, "failed to remove an incomplete snapshot");
        }
    }
}

/// Kafka's suffix for incomplete snapshot files.
const PARTIAL_SUFFIX: &str = ".part";
/// A node may write a snapshot while it fetches one with the same id, so the two need different files.
const FETCHED_SUFFIX: &str = ".fetched.part";

/// Deletes incomplete snapshots left by a crash.
pub(super) fn delete_partial(
    storage: &FsStorage,
    directory: &Path,
) -> Result<(), MetadataDiskError> {
    let entries = list_directory(storage, directory)?;
    let is_partial = |entry: &&DirEntry| {
        let name =
            [FETCHED_SUFFIX, PARTIAL_SUFFIX].iter().find_map(|it| entry.name.strip_suffix(it));
        name.is_some_and(|name| SnapshotId::from_file_name(name).is_some())
    };
    for entry in entries.iter().filter(is_partial) {
        storage.remove_file(&entry.path).map_err(|source| io_error(&entry.path, source))?;
    }
    Ok(())
}

struct SnapshotWriter {
    file: PartialSnapshot,
    builder: SnapshotBuilder,
    values: Vec<Bytes>,
    bytes: usize,
}

impl SnapshotWriter {
    fn append(&mut self, record: &Record) -> Result<(), MetadataDiskError> {
        let value = record.encode()?;
        self.bytes += value.len();
        self.values.push(value);
        if self.values.len() >= BATCH_RECORDS || self.bytes >= BATCH_BYTES {
            self.flush_batch()?;
        }
        if self.builder.len() >= CHUNK_SIZE {
            self.file.write(&self.builder.take())?;
        }
        Ok(())
    }

    fn flush_batch(&mut self) -> Result<(), MetadataDiskError> {
        if !self.values.is_empty() {
            self.builder.push(self.values.iter().map(AsRef::as_ref))?;
            self.values.clear();
            self.bytes = 0;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<PartialSnapshot, MetadataDiskError> {
        self.flush_batch()?;
        self.file.write(&self.builder.take())?;
        self.file.write(&self.builder.finish())?;
        Ok(self.file)
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::generated::{ConfigRecord, FeatureLevelRecord};
    use ottla_testkit::TempDir;
    use ottla_types::{LeaderEpoch, Offset, WallTime};

    use super::*;

    const ID: SnapshotId = SnapshotId { end: Offset(70_000), epoch: LeaderEpoch(3) };

    /// An image whose snapshot spans several batches: `configs` configs of `bytes` bytes each.
    fn image(configs: usize, bytes: usize) -> ClusterImage {
        let mut image = ClusterImage::new();
        let version = FeatureLevelRecord { name: "metadata.version".into(), feature_level: 30 };
        image.apply(&version.into(), Offset(1)).unwrap();
        for number in 0..configs {
            let record = ConfigRecord {
                resource_type: 2,
                resource_name: format!("topic-{number}").into(),
                name: "follower.replication.throttled.replicas".into(),
                value: Some("x".repeat(bytes).into()),
            };
            image.apply(&record.into(), Offset(2)).unwrap();
        }
        image.advance(ID.end, ID.epoch);
        image
    }

    fn write_to_temp_dir(image: &ClusterImage) -> TempDir {
        let dir = TempDir::new("metadata-snapshot").unwrap();
        let control = ControlState::default();
        let wall = WallTime::from_millis(1_000);
        let builder = SnapshotBuilder::new(ID, wall, Timestamp(77), &control);
        write(&FsStorage::default(), dir.path(), ID, builder, image).unwrap();
        dir
    }

    #[test]
    fn snapshot_round_trips_with_any_chunk_size() {
        let image = image(3_500, 10);
        let dir = write_to_temp_dir(&image);
        for chunk_size in [1_000, 4_096, 100_000, CHUNK_SIZE] {
            let loaded = load_in_chunks(
                &FsStorage::default(),
                &dir.path().join(ID.file_name()),
                ID,
                chunk_size,
            )
            .unwrap();
            assert!(loaded.image == image, "chunk size {chunk_size}");
            assert_eq!((loaded.image.end(), loaded.image.epoch()), (ID.end, ID.epoch));
            assert_eq!(loaded.last_timestamp, Timestamp(77));
        }
        assert_eq!(
            read_last_timestamp(&FsStorage::default(), dir.path(), ID).unwrap(),
            Timestamp(77)
        );
    }

    #[test]
    fn large_snapshot_is_written_in_chunks() {
        let image = image(400, 30_000);
        let dir = write_to_temp_dir(&image);
        let [(id, bytes)] = list(&FsStorage::default(), dir.path()).unwrap()[..] else {
            panic!("expected exactly one snapshot")
        };
        assert!(id == ID && bytes > 2 * CHUNK_SIZE as u64);
        assert!(load(&FsStorage::default(), dir.path(), ID).unwrap().image == image);
    }

    #[test]
    fn truncated_or_corrupt_snapshot_is_rejected() {
        let dir = write_to_temp_dir(&image(2_500, 10));
        let path = dir.path().join(ID.file_name());
        let content = std::fs::read(&path).unwrap();
        for len in [0, 1, 60, 61, 200, content.len() - 100, content.len() - 1] {
            std::fs::write(&path, &content[..len]).unwrap();
            assert!(load_in_chunks(&FsStorage::default(), &path, ID, 512).is_err(), "{len}");
        }
        let extended = [content.as_slice(), b"more"].concat();
        std::fs::write(&path, extended).unwrap();
        assert!(load(&FsStorage::default(), dir.path(), ID).is_err());
    }

    #[test]
    fn partial_snapshots_are_deleted() {
        let dir = write_to_temp_dir(&image(1, 1));
        let part = dir.path().join(format!("{}{PARTIAL_SUFFIX}", ID.file_name()));
        std::fs::write(&part, b"half").unwrap();
        std::fs::write(dir.path().join("other.part"), b"").unwrap();
        let fetched = PartialSnapshot::create(&FsStorage::default(), dir.path(), ID).unwrap();
        assert_eq!(std::fs::read(&part).unwrap(), b"half");
        delete_partial(&FsStorage::default(), dir.path()).unwrap();
        assert!(!fetched.temp_path.exists());
        assert!(!part.exists() && dir.path().join("other.part").exists());
        assert_eq!(list(&FsStorage::default(), dir.path()).unwrap().len(), 1);
    }
}
