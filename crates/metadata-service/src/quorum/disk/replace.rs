//! Replaces the quorum's files after a forced recovery, and keeps the old ones as a backup.
//!
//! The new log is prepared in a `partial` directory. Renaming that to `pending` commits the replacement; only renames
//! follow, and the next start or command completes them after a crash. The `pending` directory receives the old files
//! and becomes the backup. All names end in `-stray`, because Kafka rejects other unknown directories.

use std::path::{Path, PathBuf};

use ottla_log::storage::if_exists;
use ottla_log::{FsStorage, LogDirectory, Storage as _};
use ottla_metadata::ClusterImage;
use ottla_partitions::METADATA_TOPIC;
use ottla_quorum::{
    ControlState, KRaftVersion, QuorumState, SnapshotBuilder, SnapshotId, Voter, VoterSet,
};
use ottla_types::WallTime;

use super::{
    MetadataDisk, MetadataDiskError, QUORUM_STATE_FILE, STATE_FILE, WAL_FILE, io_error, log_path,
    read_small_file, snapshot,
};

/// An empty file in the metadata log's directory: this controller has seen that its quorum was recovered without it.
const SUPERSEDED_FILE: &str = "ottla-superseded";
const META_PROPERTIES: &str = "meta.properties";
/// The prefix makes the storage deny other users access to the snapshot, which may contain credentials.
const NEW_LOG: &str = "__cluster_metadata-new";

/// Replaces the metadata with `image`, in a dynamic quorum whose only voter is `voter`. Returns the backup's path.
///
/// # Errors
/// Fails on an I/O error; the next start then finds either the old metadata or the new.
pub fn install_recovered_metadata(
    root: &LogDirectory<FsStorage>,
    image: &ClusterImage,
    voter: Voter,
    now: WallTime,
) -> Result<PathBuf, MetadataDiskError> {
    let storage = root.storage();
    let root = root.path();
    let log = prepare(root)?.join(NEW_LOG);
    create_dir(&log)?;
    let id = SnapshotId { end: image.end(), epoch: image.epoch() };
    let kraft_version = KRaftVersion::Dynamic;
    let voters = Some(VoterSet::new([voter]));
    let control = ControlState { kraft_version, voters, in_log: true };
    snapshot::write(
        storage,
        &log,
        id,
        SnapshotBuilder::new(id, now, now.timestamp(), &control),
        image,
    )?;
    // Verify the snapshot before anything is replaced.
    snapshot::load(storage, &log, id)?;
    let election = QuorumState { epoch: id.epoch, leader: None, voted: None, voters: Vec::new() };
    write_file(&log.join(QUORUM_STATE_FILE), election.render(kraft_version).as_bytes())?;
    commit(root)
}

/// Leaves the node without metadata, so that it starts as an observer. Returns the backup's path.
///
/// # Errors
/// As for [`install_recovered_metadata`].
pub fn set_metadata_aside(root: &LogDirectory<FsStorage>) -> Result<PathBuf, MetadataDiskError> {
    create_dir(&prepare(root.path())?.join(NEW_LOG))?;
    commit(root.path())
}

/// Whether a replacement was committed but interrupted, so that the files in `root` are incomplete.
///
/// # Errors
/// Fails on an I/O error.
pub fn has_pending_replacement(root: &Path) -> Result<bool, MetadataDiskError> {
    exists(&stray_path(root, "pending"))
}

/// Completes an interrupted replacement, if there is one.
///
/// # Errors
/// Fails on an I/O error.
pub fn finish_pending_replacement(root: &LogDirectory<FsStorage>) -> Result<(), MetadataDiskError> {
    if has_pending_replacement(root.path())? {
        let backup = finish(root.path())?;
        tracing::info!(backup = %backup.display(), "completed an interrupted replacement of the metadata log");
    }
    Ok(())
}

/// Checks that the metadata in `root` is not known to predate a forced recovery.
///
/// # Errors
/// Fails if it is, or on an I/O error.
pub fn check_not_superseded(root: &Path) -> Result<(), MetadataDiskError> {
    match exists(&log_path(root).join(SUPERSEDED_FILE))? {
        true => Err(MetadataDiskError::Superseded),
        false => Ok(()),
    }
}

pub(in crate::quorum) fn mark_superseded(root: &Path) -> Result<(), MetadataDiskError> {
    write_file(&log_path(root).join(SUPERSEDED_FILE), &[])
}

impl MetadataDisk {
    /// Writes the current metadata to a backup directory, unless an earlier attempt has. Returns its path.
    pub(in crate::quorum) fn back_up(
        &self,
        control: &ControlState,
        now: WallTime,
    ) -> Result<PathBuf, MetadataDiskError> {
        let image = self.image.stable();
        let id = SnapshotId { end: image.end(), epoch: image.epoch() };
        let backup = stray_path(&self.root, &format!("offset{}", id.end));
        self.space.retry_until_shortage_ends(|| {
            if exists(&backup)? {
                return Ok(());
            }
            let partial = prepare(&self.root)?;
            create_dir(&log_path(&partial))?;
            let builder = SnapshotBuilder::new(id, now, self.last_timestamp, control);
            snapshot::write(&self.storage, &log_path(&partial), id, builder, image)?;
            rename(&partial, &backup)
        })?;
        Ok(backup)
    }
}

/// Creates the `partial` directory with a copy of `meta.properties`, which identifies the backup's cluster and node.
fn prepare(root: &Path) -> Result<PathBuf, MetadataDiskError> {
    let storage = FsStorage::default();
    let partial = stray_path(root, "partial");
    if_exists(storage.remove_dir_all(&partial)).map_err(|source| io_error(&partial, source))?;
    create_dir(&partial)?;
    if let Some(meta) = read_small_file(&storage, &root.join(META_PROPERTIES))? {
        write_file(&partial.join(META_PROPERTIES), &meta)?;
    }
    Ok(partial)
}

fn commit(root: &Path) -> Result<PathBuf, MetadataDiskError> {
    rename(&stray_path(root, "partial"), &stray_path(root, "pending"))?;
    finish(root)
}

fn finish(root: &Path) -> Result<PathBuf, MetadataDiskError> {
    remaining_renames(root)?.iter().try_for_each(|(from, to)| rename(from, to))?;
    let mut number = 1_u64;
    loop {
        let backup = stray_path(root, &format!("backup{number}"));
        if !exists(&backup)? {
            return rename(&stray_path(root, "pending"), &backup).map(|()| backup);
        }
        number += 1;
    }
}

/// The new log is moved last, so the files in `root` are old ones for as long as it is in the `pending` directory.
fn remaining_renames(root: &Path) -> Result<Vec<(PathBuf, PathBuf)>, MetadataDiskError> {
    let pending = stray_path(root, "pending");
    let mut renames = Vec::new();
    if exists(&pending.join(NEW_LOG))? {
        for name in [STATE_FILE, WAL_FILE, &format!("{METADATA_TOPIC}-0")] {
            if exists(&root.join(name))? {
                renames.push((root.join(name), pending.join(name)));
            }
        }
        renames.push((pending.join(NEW_LOG), log_path(root)));
    }
    Ok(renames)
}

pub(super) fn stray_path(root: &Path, purpose: &str) -> PathBuf {
    root.join(format!("{METADATA_TOPIC}-0.{purpose}-stray"))
}

fn exists(path: &Path) -> Result<bool, MetadataDiskError> {
    path.try_exists().map_err(|source| io_error(path, source))
}

fn write_file(path: &Path, content: &[u8]) -> Result<(), MetadataDiskError> {
    FsStorage::default().replace_small(path, content).map_err(|source| io_error(path, source))
}

fn create_dir(path: &Path) -> Result<(), MetadataDiskError> {
    FsStorage::default().create_dir(path).map_err(|source| io_error(path, source))?;
    sync_parent(path)
}

fn rename(from: &Path, to: &Path) -> Result<(), MetadataDiskError> {
    FsStorage::default().rename(from, to).map_err(|source| io_error(from, source))?;
    sync_parent(to).and_then(|()| sync_parent(from))
}

fn sync_parent(path: &Path) -> Result<(), MetadataDiskError> {
    let parent = path.parent().unwrap_or(path);
    FsStorage::default().sync_dir(parent).map_err(|source| io_error(parent, source))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn replacement_is_completed_after_a_crash_at_any_rename() {
        let dir = ottla_testkit::TempDir::new("replace").unwrap();
        let root = dir.path();
        let files =
            |root: &Path| [root.join(STATE_FILE), root.join(WAL_FILE), log_path(root).join("data")];
        let read = |root: &Path| files(root).map(|path| fs::read_to_string(path).ok());
        create_dir(&log_path(root)).unwrap();
        for done in 0..=4 {
            files(root).iter().for_each(|path| fs::write(path, done.to_string()).unwrap());
            let old = read(root);
            // An attempt that crashed before its commit leaves nothing in the next one.
            fs::write(prepare(root).unwrap().join(NEW_LOG), "leftover").unwrap();
            let partial = prepare(root).unwrap();
            create_dir(&partial.join(NEW_LOG)).unwrap();
            fs::write(partial.join(NEW_LOG).join("data"), "new").unwrap();
            rename(&partial, &stray_path(root, "pending")).unwrap();
            for (from, to) in &remaining_renames(root).unwrap()[..done] {
                rename(from, to).unwrap();
            }
            finish_pending_replacement(&LogDirectory::open(Default::default(), root).unwrap())
                .unwrap();
            assert_eq!(read(root), [None, None, Some("new".to_owned())]);
            assert_eq!(read(&stray_path(root, &format!("backup{}", done + 1))), old);
            assert!(!has_pending_replacement(root).unwrap());
        }
    }
}
