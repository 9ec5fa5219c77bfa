//! Metadata retention: `metadata.max.retention.bytes` and `metadata.max.retention.ms`.
//!
//! Regular log retention is not used, because snapshots determine what may be deleted (KIP-630). While a limit is
//! exceeded and there are at least two snapshots, the oldest is deleted, along with the log up to the end of the second
//! oldest. A follower that needs deleted records starts from the newest snapshot.

use std::time::Duration;

use ottla_log::Storage as _;
use ottla_partitions::FsLog;
use ottla_quorum::SnapshotId;
use ottla_types::{Timestamp, WallTime};

use super::{MetadataDisk, MetadataDiskError, io_error, snapshot};

/// Retention limits; `None` means unlimited.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// Maximum combined size of the log and its snapshots.
    pub bytes: Option<u64>,
    /// A snapshot is deleted once its newest record is older than this, unless it is the only snapshot.
    pub age: Option<Duration>,
}

impl MetadataDisk {
    /// Deletes old snapshots and the log below the oldest retained snapshot.
    pub(in crate::quorum) fn enforce_retention(
        &mut self,
        now: WallTime,
    ) -> Result<(), MetadataDiskError> {
        let mut snapshots = snapshot::list(&self.storage, &self.directory)?;
        // A snapshot that was fetched but is not installed yet is ahead of the log.
        snapshots.retain(|(id, _)| Some(*id) <= self.snapshot);
        let mut total: u64 = snapshots.iter().map(|(_, bytes)| bytes).sum();
        for pair in snapshots.windows(2) {
            let [(oldest, bytes), (next, _)] = pair else { continue };
            if !self.exceeds_size_limit(total) && !self.exceeds_age_limit(*oldest, now)? {
                break;
            }
            self.advance_log_start(*next, now)?;
            self.oldest_snapshot = self.oldest_snapshot.max(Some(*next));

            let path = self.directory.join(oldest.file_name());
            self.storage.remove_file(&path).map_err(|source| io_error(&path, source))?;
            tracing::info!(snapshot = %oldest, "deleted old metadata snapshot and log segments");
            total -= bytes;
        }
        Ok(())
    }

    /// Deletes the snapshots that the log no longer follows after a full truncation. Fetch positions are validated
    /// against the oldest snapshot, so that must not end before the log start offset.
    pub(super) fn delete_snapshots_before_log(&mut self) -> Result<(), MetadataDiskError> {
        let start = self.log.shared.lock().log_start_offset();
        let list = || snapshot::list(&self.storage, &self.directory);
        let snapshots = self.space.retry_until_shortage_ends(list)?;
        let (stale, kept): (Vec<_>, Vec<_>) = snapshots
            .into_iter()
            .map(|(id, _)| id)
            .partition(|id| id.end < start && Some(*id) < self.snapshot);
        self.oldest_snapshot = kept.first().copied();
        for id in stale {
            // The file only takes up space, and the next start tries again.
            if let Err(error) = self.storage.remove_file(&self.directory.join(id.file_name())) {
                tracing::warn!(snapshot = %id, %error, "failed to delete an old metadata snapshot");
            }
        }
        Ok(())
    }

    fn exceeds_size_limit(&self, snapshot_bytes: u64) -> bool {
        let log = u64::try_from(self.log.shared.lock().size_bytes()).unwrap_or(u64::MAX);
        self.retention.bytes.is_some_and(|limit| limit < log.saturating_add(snapshot_bytes))
    }

    fn exceeds_age_limit(&self, id: SnapshotId, now: WallTime) -> Result<bool, MetadataDiskError> {
        let Some(age) = self.retention.age else { return Ok(false) };
        let Timestamp(newest) = snapshot::read_last_timestamp(&self.storage, &self.directory, id)?;
        Ok(newest < now.minus(age).as_millis())
    }

    /// Advances the log start offset to the end of a snapshot and deletes the segments entirely below it.
    fn advance_log_start(
        &mut self,
        id: SnapshotId,
        now: WallTime,
    ) -> Result<(), MetadataDiskError> {
        let delete = |log: &mut FsLog| {
            let end = log.end_offset();
            log.delete_records(id.end, end)?;
            let Some(expiry) = log.expire(now, end)? else { return Ok(None) };
            // A power loss may bring the files back. That is harmless: on startup the log begins at the oldest
            // snapshot.
            Ok(log.delete_expired(expiry)?)
        };
        let Some(files) = self.space.write_using_reserve(|| self.log.modify(now, delete))? else {
            return Ok(());
        };
        // The files can be removed at once, because any reader that still needs them has them open.
        files.remove().map_err(|source| io_error(&self.directory, source))
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::{ClusterImage, MetadataRecord, Record};
    use ottla_quorum::ControlState;
    use ottla_testkit::TempDir;
    use ottla_types::{LeaderEpoch, Offset};

    use super::super::testing::{append, now, open, write_snapshot_file};
    use super::*;

    /// Appends a single-record batch at each of `times`, and writes a snapshot after each.
    fn append_and_snapshot(disk: &mut MetadataDisk, times: &[i64]) {
        for &time in times {
            append(disk, &Record::new(MetadataRecord::NoOp(Default::default())), time);
            disk.write_snapshot(now(time), &ControlState::default()).unwrap().unwrap();
        }
    }

    fn snapshot_ends_and_log_start(disk: &MetadataDisk) -> (Vec<u64>, u64) {
        let snapshots = snapshot::list(&disk.storage, &disk.directory).unwrap();
        let start = disk.log.shared.lock().log_start_offset();
        (snapshots.iter().map(|(id, _)| id.end.0).collect(), start.0)
    }

    #[test]
    fn log_starts_at_oldest_unexpired_snapshot() {
        let dir = TempDir::new("metadata-retention").unwrap();
        let retention = Retention { bytes: None, age: Some(Duration::from_millis(100)) };
        let mut disk = open(dir.path(), retention);
        append_and_snapshot(&mut disk, &[1_000, 2_000, 3_000, 3_050]);
        disk.enforce_retention(WallTime::from_millis(1_050)).unwrap();
        assert_eq!(snapshot_ends_and_log_start(&disk), (vec![1, 2, 3, 4], 0));
        disk.enforce_retention(WallTime::from_millis(3_100)).unwrap();
        assert_eq!(snapshot_ends_and_log_start(&disk), (vec![3, 4], 3));
        // The last snapshot is retained regardless of age.
        disk.enforce_retention(WallTime::from_millis(9_000)).unwrap();
        assert_eq!(snapshot_ends_and_log_start(&disk), (vec![4], 4));
        drop(disk);
        let disk = open(dir.path(), retention);
        assert_eq!(disk.image.end(), Offset(4));
    }

    #[test]
    fn installed_snapshot_becomes_the_oldest() {
        let id = SnapshotId { end: Offset(50), epoch: LeaderEpoch(4) };
        for crash_at in ["never", "before the truncation", "before the deletion"] {
            let dir = TempDir::new("metadata-retention").unwrap();
            let mut disk = open(dir.path(), Retention::default());
            append_and_snapshot(&mut disk, &[1_000, 2_000]);
            write_snapshot_file(dir.path(), id, &ClusterImage::new());
            if crash_at != "before the truncation" {
                disk.install_snapshot(id).unwrap();
            }
            if crash_at == "before the deletion" {
                write_snapshot_file(dir.path(), SnapshotId::BOOTSTRAP, &ClusterImage::new());
            }
            if crash_at != "never" {
                drop(disk);
                disk = open(dir.path(), Retention::default());
            }
            assert_eq!(disk.oldest_snapshot(), Some(id), "{crash_at}");
            assert_eq!(snapshot_ends_and_log_start(&disk), (vec![50], 50), "{crash_at}");
        }
    }

    #[test]
    fn fetched_snapshot_is_ignored_until_it_is_installed() {
        let dir = TempDir::new("metadata-retention").unwrap();
        let mut disk = open(dir.path(), Retention { bytes: Some(1), age: None });
        append_and_snapshot(&mut disk, &[1_000, 2_000]);
        let fetched = SnapshotId { end: Offset(50), epoch: LeaderEpoch(4) };
        write_snapshot_file(dir.path(), fetched, &ClusterImage::new());
        disk.enforce_retention(WallTime::from_millis(3_000)).unwrap();
        assert_eq!(snapshot_ends_and_log_start(&disk), (vec![2, 50], 2));
    }

    #[test]
    fn size_limit_includes_snapshots() {
        let dir = TempDir::new("metadata-retention").unwrap();
        let mut disk = open(dir.path(), Retention { bytes: Some(1), age: None });
        append_and_snapshot(&mut disk, &[1_000, 2_000, 3_000]);
        disk.enforce_retention(WallTime::from_millis(3_000)).unwrap();
        assert_eq!(snapshot_ends_and_log_start(&disk), (vec![3], 3));
        append_and_snapshot(&mut disk, &[4_000]);
        disk.retention = Retention::default();
        disk.enforce_retention(WallTime::from_millis(9_000)).unwrap();
        assert_eq!(snapshot_ends_and_log_start(&disk), (vec![3, 4], 3));
    }
}
