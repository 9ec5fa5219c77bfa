//! The quorum's files: the metadata log, its snapshots, the write-ahead log and the state files.
//!
//! Also maintains the image of the committed metadata, because every batch passes through here on its way to disk.
//! `ottla_quorum` decides what is written and when.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::storage::if_exists;
use ottla_log::{
    AppendError, FsStorage, LogConfig, LogDirectory, LogError, OpenError, ReadError, Storage,
    StorageFile,
};
use ottla_metadata::controller::SnapshotTrigger;
use ottla_metadata::features::UnsupportedLevel;
use ottla_metadata::{ApplyError, ClusterImage, Record};
use ottla_partitions::{FsLog, METADATA_TOPIC};
use ottla_quorum::{
    CommittedBatch, ControlError, ControlState, DiskContents, FetchOutcome, FileWrite, LogEnds,
    Now, OffsetAndEpoch, PersistRequest, SnapshotError, SnapshotId,
};
use ottla_record::{Batch, BatchError, Batches, DecompressLimits};
use ottla_types::{MonoTime, Offset, Timestamp, WallTime};
use parking_lot::Mutex;

mod bootstrap;
mod copy;
mod log;
mod mirror_feature;
mod observer_log;
mod removed_topics;
mod replace;
mod retention;
mod role;
mod snapshot;
mod snapshot_job;
mod space;
#[cfg(test)]
mod testing;

use bootstrap::BootstrapImage;
pub use copy::MetadataCopy;
use log::{LogOpenOptions, MetadataLog};
use mirror_feature::MirrorFeatureEnd;
pub use observer_log::is_observer_log;
pub(super) use replace::mark_superseded;
pub use replace::{
    check_not_superseded, finish_pending_replacement, has_pending_replacement,
    install_recovered_metadata, set_metadata_aside,
};
pub use retention::Retention;
pub use role::starts_as_standby;
use snapshot::LoadedSnapshot;
pub(crate) use snapshot::PartialSnapshot;
pub(super) use snapshot_job::SnapshotJob;
pub use space::MetadataSpace;

/// Name of the write-ahead log in the metadata directory.
pub const WAL_FILE: &str = "ottla-quorum.wal";
const STATE_FILE: &str = "ottla-quorum.state";
/// File that stores the latest epoch and its leader, in Kafka's format.
pub const QUORUM_STATE_FILE: &str = "quorum-state";
/// Number of log bytes replayed at a time.
const REPLAY_BYTES: usize = 4 << 20;

/// A failure to read or write the metadata directory.
#[expect(missing_docs, reason = "the error messages document the variants")]
#[derive(Debug, thiserror::Error)]
pub enum MetadataDiskError {
    #[error("{}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("failed to open the metadata log")]
    Open(#[from] OpenError),
    #[error("failed to read the quorum files")]
    Quorum(#[from] ottla_quorum::OpenError),
    #[error("failed to read the metadata log")]
    Read(#[from] ReadError),
    #[error("failed to append to the metadata log")]
    Append(#[from] AppendError),
    #[error("failed to modify the metadata log")]
    Log(#[from] LogError),
    #[error("corrupt batch at offset {at} of the metadata log")]
    Batch {
        at: Offset,
        #[source]
        source: BatchError,
    },
    #[error("invalid control batch in the metadata log")]
    Control(#[from] ControlError),
    #[error("snapshot {id} is corrupt")]
    Snapshot {
        id: SnapshotId,
        #[source]
        source: SnapshotError,
    },
    #[error("failed to decode the metadata record at offset {at}")]
    Record {
        at: Offset,
        #[source]
        source: ottla_codec::DecodeError,
    },
    #[error("a metadata record is inconsistent with earlier records")]
    Apply(#[source] ApplyError),
    #[error(transparent)]
    Level(#[from] UnsupportedLevel),
    #[error("failed to build a snapshot batch")]
    Build(#[from] ottla_record::BuildError),
    #[error("failed to encode a metadata record")]
    Encode(#[from] ottla_codec::EncodeError),
    #[error(
        "the controllers have lost metadata: their log contains epoch {} only up to offset {}, which is before \
         this node's snapshot {snapshot}", agreed.epoch, agreed.end
    )]
    Lost { snapshot: SnapshotId, agreed: OffsetAndEpoch },
    #[error(
        "the metadata log ends at offset {end}, but the committed batch starts at offset {base}"
    )]
    Gap { end: Offset, base: Offset },
    #[error("the quorum was recovered without this controller; run `ottla quorum rejoin` on it")]
    Superseded,
}

impl MetadataDiskError {
    /// The message, followed by all its causes. Only the last one shows, for example, that the disk is full.
    pub fn with_causes(&self) -> String {
        let chain =
            std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source());

        // Some messages already end with their cause.
        let mut messages = Vec::from_iter(chain.map(ToString::to_string));
        messages.dedup_by(|cause, message| message.ends_with(cause.as_str()));
        messages.join(": ")
    }
}

impl From<ApplyError> for MetadataDiskError {
    fn from(error: ApplyError) -> Self {
        match error {
            ApplyError::Level(level) => Self::Level(level),
            other => Self::Apply(other),
        }
    }
}

/// The quorum's files and the metadata image built from them.
pub struct MetadataDisk {
    storage: Arc<FsStorage>,
    /// The metadata log directory, which contains the write-ahead log.
    root: PathBuf,
    /// The metadata partition's directory.
    pub(crate) directory: PathBuf,
    log: MetadataLog,
    pub(crate) space: Arc<MetadataSpace>,
    /// The committed metadata.
    pub(crate) image: ClusterImage,
    bootstrap: BootstrapImage,
    mirror_feature_end: MirrorFeatureEnd,
    snapshot: Option<SnapshotId>,
    oldest_snapshot: Option<SnapshotId>,
    trigger: SnapshotTrigger,
    /// When to retry a failed snapshot.
    snapshot_retry_time: Option<MonoTime>,
    retention: Retention,
    wal: Option<(<FsStorage as Storage>::File, u64)>,
    last_timestamp: Timestamp,
}

impl MetadataDisk {
    /// Reads all files and builds the metadata image. Also returns the on-disk state from which the quorum starts.
    ///
    /// # Errors
    /// Fails on a corrupt file or an I/O error.
    pub fn open(
        root: &LogDirectory<FsStorage>,
        clean: bool,
        is_controller: bool,
        config: LogConfig,
        now: Now,
        trigger: SnapshotTrigger,
        retention: Retention,
    ) -> Result<(Self, DiskContents), MetadataDiskError> {
        let space = Arc::new(MetadataSpace::new(root.path(), root.reserve().clone()));
        space.write_using_reserve(|| finish_pending_replacement(root))?;
        let storage = root.storage().clone();
        let root = root.path();
        check_not_superseded(root)?;
        let directory = log_path(root);

        settle_quorum_files(&storage, root)?;
        let mut contents = read_quorum_files(&storage, root)?;

        snapshot::delete_partial(&storage, &directory)?;
        let snapshots = snapshot::list(&storage, &directory)?;
        let newest = snapshots.last().map(|(id, _)| *id);
        let mut state = match newest {
            Some(id) => snapshot::load(&storage, &directory, id)?,
            None => LoadedSnapshot::empty(),
        };
        let snapshot_end = newest.map_or(Offset::ZERO, |id| id.end);

        let options = LogOpenOptions {
            clean,
            replaceable_from: if clean {
                None
            } else {
                first_replaceable_offset(root, &contents, is_controller, snapshot_end)?
            },
            // Start the log at the oldest snapshot: a power loss may have brought back deleted segments below it.
            log_start_offset: snapshots.first().map_or(Offset::ZERO, |(id, _)| id.end),
            config: Arc::new(config),
            now: now.wall,
        };
        let log = open_log(&storage, root, &space, &options, snapshot_end)?;

        contents.log = replay(&mut log.shared.lock(), &mut state)?;
        let LoadedSnapshot { image, bootstrap, mirror_feature_end, control, last_timestamp } =
            state;
        // Check only after replay, because a later record may have downgraded a feature.
        bootstrap.check_features(&image)?;
        contents.snapshot = newest;
        contents.control = control;

        let wal = match contents.wal {
            None => None,
            Some(_) => Some(open_wal(&storage, &root.join(WAL_FILE))?),
        };
        let mut disk = Self {
            storage,
            root: root.to_owned(),
            directory,
            log,
            space,
            image,
            bootstrap,
            mirror_feature_end,
            snapshot: newest,
            oldest_snapshot: None,
            trigger,
            snapshot_retry_time: None,
            retention,
            wal,
            last_timestamp,
        };
        disk.delete_snapshots_before_log()?;
        Ok((disk, contents))
    }

    /// The metadata log, for other threads to read.
    pub(crate) fn shared_log(&self) -> Arc<Mutex<FsLog>> {
        self.log.shared.clone()
    }

    /// The end of the metadata log.
    pub(super) fn end(&self) -> OffsetAndEpoch {
        OffsetAndEpoch { end: self.image.end(), epoch: self.image.epoch() }
    }

    /// The records after `from` for a standby that copies this log, or where its log diverges. `None` if that part of
    /// the log was deleted.
    pub(super) fn read_after(
        &self,
        from: OffsetAndEpoch,
    ) -> Result<Option<FetchOutcome>, MetadataDiskError> {
        let mut log = self.log.shared.lock();
        let start = log.log_start_offset();
        let end = log.end_offset();
        let start_epoch = self.oldest_snapshot.filter(|it| it.end == start).map(|it| it.epoch);
        let is_at_start =
            from.end == start && (start == Offset::ZERO || start_epoch == Some(from.epoch));

        if !is_at_start {
            let known = log.end_offset_for_epoch(from.epoch).filter(|it| start < it.end_offset);
            let Some(known) = known else { return Ok(None) };
            if from.end <= start {
                return Ok(None);
            }
            if known.epoch != from.epoch || known.end_offset < from.end {
                let agreed = OffsetAndEpoch { end: known.end_offset, epoch: known.epoch };
                return Ok(Some(FetchOutcome::Diverging(agreed)));
            }
        }

        Ok(Some(FetchOutcome::Records(log.read_bytes(from.end, REPLAY_BYTES, end)?)))
    }

    /// Append time of the last applied record.
    pub(super) fn last_timestamp(&self) -> Timestamp {
        self.last_timestamp
    }

    /// The newest complete snapshot.
    pub(crate) fn newest_snapshot(&self) -> Option<SnapshotId> {
        self.snapshot
    }

    /// The oldest retained complete snapshot.
    pub(crate) fn oldest_snapshot(&self) -> Option<SnapshotId> {
        self.oldest_snapshot
    }

    /// Writes and fsyncs the state that the quorum needs to be durable.
    pub(super) fn persist(&mut self, persist: &PersistRequest) -> Result<(), MetadataDiskError> {
        for write in &persist.writes {
            match write {
                FileWrite::State(bytes) => self.replace_file(&self.root.join(STATE_FILE), bytes)?,
                FileWrite::QuorumState(bytes) => {
                    self.replace_file(&self.directory.join(QUORUM_STATE_FILE), bytes)?;
                }
                FileWrite::NewWal(bytes) => {
                    let path = self.root.join(WAL_FILE);
                    self.wal = None;
                    self.replace_file(&path, bytes)?;
                }
                FileWrite::Wal(bytes) => self.append_wal(bytes)?,
            }
        }
        Ok(())
    }

    fn replace_file(&self, path: &Path, bytes: &Bytes) -> Result<(), MetadataDiskError> {
        let replace = || self.storage.replace_small(path, bytes);
        self.space.retry_until_shortage_ends(|| replace().map_err(|source| io_error(path, source)))
    }

    fn append_wal(&mut self, bytes: &Bytes) -> Result<(), MetadataDiskError> {
        let path = self.root.join(WAL_FILE);
        if self.wal.is_none() {
            self.wal =
                Some(self.space.retry_until_shortage_ends(|| open_wal(&self.storage, &path))?);
        }
        let Some((file, end)) = &mut self.wal else { return Ok(()) };
        let failed = |source| io_error(&path, source);
        self.space.retry_until_shortage_ends(|| file.write_at(&[bytes], *end).map_err(failed))?;
        // Never retry a failed fsync: the kernel may have dropped the dirty pages.
        file.sync().map_err(failed)?;
        *end += u64::try_from(bytes.len()).unwrap_or_default();
        Ok(())
    }

    /// Modifies the metadata log, retrying for as long as a resource shortage prevents it.
    fn modify_log<T>(
        &self,
        now: WallTime,
        mut change: impl FnMut(&mut FsLog) -> Result<T, MetadataDiskError>,
    ) -> Result<T, MetadataDiskError> {
        self.space.retry_until_shortage_ends(|| self.log.modify(now, &mut change))
    }

    fn load_snapshot(&self, id: SnapshotId) -> Result<LoadedSnapshot, MetadataDiskError> {
        self.space.retry_until_shortage_ends(|| snapshot::load(&self.storage, &self.directory, id))
    }

    /// Appends a committed batch and applies it to the image.
    pub(super) fn append(
        &mut self,
        committed: &CommittedBatch,
        now: WallTime,
    ) -> Result<(), MetadataDiskError> {
        self.modify_log(now, |log| match log.end_offset() {
            end if end == committed.base => {
                Ok(log.append_with_offsets(committed.batch.clone(), now)?)
            }
            end => Err(MetadataDiskError::Gap { end, base: committed.base }),
        })?;
        let batch = parse_batch(committed.batch.clone(), committed.base)?;
        apply_batch(&mut self.image, &mut self.bootstrap, &batch)?;
        self.mirror_feature_end.observe(&self.image);
        self.last_timestamp = batch.header().max_timestamp;
        let bytes = u64::try_from(committed.batch.len()).unwrap_or_default();
        self.trigger.record_applied_bytes(bytes);
        Ok(())
    }

    /// Applies the control records of a batch to `control`.
    pub fn apply_control_records(
        &self,
        committed: &CommittedBatch,
        control: &mut ControlState,
    ) -> Result<(), MetadataDiskError> {
        control.observe(&parse_batch(committed.batch.clone(), committed.base)?)?;
        Ok(())
    }

    /// Replaces `quorum-state`, Kafka's record of the last election.
    pub(super) fn write_quorum_state(&self, text: &Bytes) -> Result<(), MetadataDiskError> {
        self.replace_file(&self.directory.join(QUORUM_STATE_FILE), text)
    }

    /// Truncates the log to where it diverges from the leader's log, and rebuilds the image. `agreed` is an epoch and
    /// its end offset in the leader's log. Returns the control state at the new log end offset.
    pub(super) fn truncate(
        &mut self,
        agreed: OffsetAndEpoch,
        now: WallTime,
    ) -> Result<ControlState, MetadataDiskError> {
        let truncation_offset = self.modify_log(now, |log| {
            Ok(match log.end_offset_for_epoch(agreed.epoch) {
                Some(local) if local.epoch == agreed.epoch => local.end_offset.min(agreed.end),
                Some(local) => local.end_offset,
                None => log.log_start_offset(),
            })
        })?;

        let start = match self.snapshot {
            Some(snapshot) if truncation_offset < snapshot.end => {
                return Err(MetadataDiskError::Lost { snapshot, agreed });
            }
            Some(snapshot) => self.load_snapshot(snapshot)?,
            None => LoadedSnapshot::empty(),
        };

        let replayed = self.modify_log(now, |log| {
            if truncation_offset == Offset::ZERO {
                log.truncate_fully(truncation_offset, now)?;
            } else {
                log.truncate_to(truncation_offset)?;
            }
            // Clone it, because `modify_log` runs this closure again after a resource shortage.
            let mut state = start.clone();
            replay(log, &mut state)?;
            Ok(state)
        })?;

        self.image = replayed.image;
        self.last_timestamp = replayed.last_timestamp;
        self.bootstrap = replayed.bootstrap;
        self.mirror_feature_end = replayed.mirror_feature_end;
        Ok(replayed.control)
    }

    pub(super) fn sync_log(&mut self, now: WallTime) -> Result<(), MetadataDiskError> {
        self.modify_log(now, |log| Ok(log.flush()?)).map(drop)
    }

    /// Fully truncates the metadata log and restarts it at the snapshot's end offset.
    pub(super) fn install_snapshot(&mut self, id: SnapshotId) -> Result<(), MetadataDiskError> {
        let loaded = self.load_snapshot(id)?;
        let now = WallTime::default();
        self.modify_log(now, |log| Ok(log.truncate_fully(id.end, now)?))?;
        self.image = loaded.image;
        self.bootstrap = loaded.bootstrap;
        self.mirror_feature_end = loaded.mirror_feature_end;
        self.snapshot = Some(id);
        self.last_timestamp = loaded.last_timestamp;
        self.delete_snapshots_before_log()
    }

    /// Syncs everything before a clean shutdown; returns whether that succeeded.
    pub(super) fn close(&mut self, now: WallTime) -> bool {
        let closed =
            self.space.write_using_reserve(|| self.log.modify(now, |log| Ok(log.close()?)));
        let source = closed.as_ref().err().and_then(std::error::Error::source);
        if let Err(error) = &closed {
            tracing::error!(%error, source, "failed to close the metadata log");
        }
        closed.is_ok()
    }
}

/// The metadata partition's directory in the metadata log directory `root`.
pub(super) fn log_path(root: &Path) -> PathBuf {
    root.join(format!("{METADATA_TOPIC}-0"))
}

/// Makes the quorum's files read as they are on disk, because this process acknowledges what it finds in them. The
/// previous one may have ended after a failed fsync, or between a rename and the sync of its directory.
fn settle_quorum_files(storage: &FsStorage, root: &Path) -> Result<(), MetadataDiskError> {
    let wal = root.join(WAL_FILE);
    let dropped = storage.open(&wal).and_then(|file| file.drop_cache(0));
    if_exists(dropped).map_err(|source| io_error(&wal, source))?;

    for directory in [root, &log_path(root)] {
        if_exists(storage.sync_dir(directory)).map_err(|source| io_error(directory, source))?;
    }

    Ok(())
}

fn read_quorum_files(storage: &FsStorage, root: &Path) -> Result<DiskContents, MetadataDiskError> {
    Ok(DiskContents {
        state: read_small_file(storage, &root.join(STATE_FILE))?,
        wal: read_small_file(storage, &root.join(WAL_FILE))?,
        quorum_state: read_small_file(storage, &log_path(root).join(QUORUM_STATE_FILE))?,
        ..Default::default()
    })
}

fn io_error(path: &Path, source: io::Error) -> MetadataDiskError {
    MetadataDiskError::Io { path: path.to_owned(), source }
}

fn read_small_file(storage: &FsStorage, path: &Path) -> Result<Option<Bytes>, MetadataDiskError> {
    let content = storage.read_small(path).map_err(|source| io_error(path, source))?;
    Ok(content.map(Bytes::from))
}

fn open_wal(
    storage: &FsStorage,
    path: &Path,
) -> Result<(<FsStorage as Storage>::File, u64), MetadataDiskError> {
    let file = storage.open(path).map_err(|source| io_error(path, source))?;
    // Sync first: a killed process may have left unsynced entries, which this process will acknowledge as durable.
    StorageFile::sync(&file).map_err(|source| io_error(path, source))?;
    let len = StorageFile::len(&file).map_err(|source| io_error(path, source))?;
    Ok((file, len))
}

/// Applies the batches that the image does not contain yet; returns the log's end offset and last epoch.
fn replay(log: &mut FsLog, state: &mut LoadedSnapshot) -> Result<LogEnds, MetadataDiskError> {
    let LoadedSnapshot { image, bootstrap, mirror_feature_end, control, last_timestamp } = state;
    let end = log.end_offset();
    let mut from = image.end().max(log.log_start_offset());
    while from < end {
        let bytes = log.read_bytes(from, REPLAY_BYTES, end)?;
        for batch in Batches::new(bytes) {
            // Verify the checksum so that corrupt data is never applied as metadata.
            let batch = batch.and_then(|batch| Batch::parse_checked(batch.into_bytes()));
            let batch = batch.map_err(|source| MetadataDiskError::Batch { at: from, source })?;
            from = batch.header().next_offset();
            control.observe(&batch)?;
            if batch.header().base_offset >= image.end() {
                apply_batch(image, bootstrap, &batch)?;
                mirror_feature_end.observe(image);
            }
            *last_timestamp = batch.header().max_timestamp;
        }
    }
    Ok(LogEnds { end, last_epoch: log.latest_epoch() })
}

fn parse_batch(bytes: Bytes, at: Offset) -> Result<Batch, MetadataDiskError> {
    Batch::parse(bytes).map_err(|source| MetadataDiskError::Batch { at, source })
}

fn apply_batch(
    image: &mut ClusterImage,
    bootstrap: &mut BootstrapImage,
    batch: &Batch,
) -> Result<(), MetadataDiskError> {
    let header = batch.header();
    let epoch = header.leader_epoch.unwrap_or_default();
    if header.attributes.is_control() {
        image.advance(header.next_offset(), epoch);
        return Ok(());
    }
    let records = batch_records(batch)?;
    bootstrap.apply_if_not_logged(image, &records);
    Ok(image.apply_batch(header.base_offset, epoch, &records)?)
}

fn batch_records(batch: &Batch) -> Result<Vec<Record>, MetadataDiskError> {
    let at = batch.header().base_offset;
    let records = batch
        .records(&DecompressLimits::default())
        .map_err(|source| MetadataDiskError::Batch { at, source })?;
    records
        .map(|record| {
            let record = record.map_err(|source| MetadataDiskError::Batch { at, source })?;
            Record::decode(record.value.unwrap_or_default())
                .map_err(|source| MetadataDiskError::Record { at: record.offset, source })
        })
        .collect()
}

/// Reads a chunk of a snapshot file. Returns the file size and the chunk, or `None` if the file does not exist.
pub fn read_snapshot_part(
    directory: &Path,
    id: SnapshotId,
    position: u64,
    max_bytes: usize,
) -> io::Result<Option<(u64, Bytes)>> {
    let file = FsStorage::default().open(&directory.join(id.file_name()));
    let Some(file) = if_exists(file)? else { return Ok(None) };
    let size = StorageFile::len(&file)?;
    let remaining = usize::try_from(size.saturating_sub(position)).unwrap_or(usize::MAX);
    let part = snapshot::read_exact(&file, position, remaining.min(max_bytes))?;
    Ok(Some((size, Bytes::from(part))))
}

/// The offset from which the log's batches can be restored after an unclean shutdown.
///
/// The log is not synced before a commit. A voter has the batches in its write-ahead log. Brokers and standbys fetch
/// them again, but truncate nothing that a snapshot has synced: a quorum recovery may need their copy.
fn first_replaceable_offset(
    root: &Path,
    disk: &DiskContents,
    is_controller: bool,
    snapshot_end: Offset,
) -> Result<Option<Offset>, MetadataDiskError> {
    if !is_controller || (disk.wal.is_none() && role::is_standby(root)?) {
        return Ok(Some(snapshot_end));
    }
    Ok(disk.wal_start_offset())
}

/// Opens the metadata log, and makes sure that it does not end before the newest snapshot.
fn open_log(
    storage: &Arc<FsStorage>,
    root: &Path,
    space: &MetadataSpace,
    options: &LogOpenOptions,
    snapshot_end: Offset,
) -> Result<MetadataLog, MetadataDiskError> {
    let log = space.write_using_reserve(|| MetadataLog::open(storage, root, options))?;
    if log.shared.lock().end_offset() < snapshot_end {
        // The process crashed after fetching a snapshot but before truncating the log to its end offset.
        let now = options.now;
        space.write_using_reserve(|| {
            log.modify(now, |log| Ok(log.truncate_fully(snapshot_end, now)?))
        })?;
    }
    Ok(log)
}
