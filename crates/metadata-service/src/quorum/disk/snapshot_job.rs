//! Takes a snapshot in three steps, so that the slow one, which encodes and writes the image, can run on any thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::FsStorage;
use ottla_metadata::ClusterImage;
use ottla_quorum::{ControlState, Now, SnapshotBuilder, SnapshotId};
use ottla_types::MonoTime;

use super::{BootstrapImage, MetadataDisk, MetadataDiskError, snapshot};

/// Everything needed to write one snapshot. Batches may be appended to the log while it is written, but the log must
/// not be truncated.
pub(in crate::quorum) struct SnapshotJob {
    pub(in crate::quorum) id: SnapshotId,
    storage: Arc<FsStorage>,
    directory: PathBuf,
    builder: SnapshotBuilder,
    image: ClusterImage,
}

impl SnapshotJob {
    /// Writes the file. Pass the result to [`MetadataDisk::finish_snapshot`].
    pub(in crate::quorum) fn write(self) -> Result<SnapshotId, MetadataDiskError> {
        snapshot::write(&self.storage, &self.directory, self.id, self.builder, &self.image)?;
        Ok(self.id)
    }
}

impl MetadataDisk {
    pub(in crate::quorum) fn is_snapshot_due(&self, now: MonoTime) -> bool {
        let is_due = match self.snapshot_retry_time {
            Some(time) => time <= now,
            None => {
                self.trigger.is_due(now)
                    || self.bootstrap.is_applied()
                    || self.replays_lowered_mirror_feature()
            }
        };
        is_due && !self.image.in_transaction()
    }

    /// Takes a snapshot on this thread. Returns `None` if there is nothing to write.
    pub(in crate::quorum) fn write_snapshot(
        &mut self,
        now: Now,
        control: &ControlState,
    ) -> Result<Option<SnapshotId>, MetadataDiskError> {
        let Some(job) = self.begin_snapshot(now, control)? else { return Ok(None) };
        self.finish_snapshot(now.mono, job.write()).map(Some)
    }

    /// Captures the committed metadata. Returns `None` if nothing has changed or a metadata transaction is open.
    pub(in crate::quorum) fn begin_snapshot(
        &mut self,
        now: Now,
        control: &ControlState,
    ) -> Result<Option<SnapshotJob>, MetadataDiskError> {
        let id = SnapshotId { end: self.image.end(), epoch: self.image.epoch() };
        if self.image.in_transaction() || self.snapshot.is_some_and(|newest| id <= newest) {
            return Ok(None);
        }
        self.trigger.record_snapshot(now.mono);
        // Counts as failed until it is finished.
        self.snapshot_retry_time = Some(now.mono.after(SNAPSHOT_BACKOFF));
        // Flush first, so that the snapshot is not ahead of the log after a crash.
        self.log.modify(now.wall, |log| Ok(log.flush()?))?;
        Ok(Some(SnapshotJob {
            id,
            storage: self.storage.clone(),
            directory: self.directory.clone(),
            builder: SnapshotBuilder::new(id, now.wall, self.last_timestamp, control),
            image: self.image.clone(),
        }))
    }

    /// Records the result of [`SnapshotJob::write`], and returns it.
    pub(in crate::quorum) fn finish_snapshot(
        &mut self,
        now: MonoTime,
        written: Result<SnapshotId, MetadataDiskError>,
    ) -> Result<SnapshotId, MetadataDiskError> {
        self.snapshot_retry_time = written.is_err().then(|| now.after(SNAPSHOT_BACKOFF));
        let id = written?;
        assert!(self.snapshot < Some(id), "a newer snapshot was installed during the write");
        self.snapshot = Some(id);
        self.oldest_snapshot.get_or_insert(id);
        self.bootstrap = BootstrapImage::default();
        Ok(id)
    }
}

/// Backoff after a failed snapshot write.
const SNAPSHOT_BACKOFF: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use ottla_metadata::Record;
    use ottla_metadata::controller::SnapshotTrigger;
    use ottla_metadata::generated::FeatureLevelRecord;
    use ottla_testkit::TempDir;
    use ottla_types::Offset;

    use super::super::Retention;
    use super::super::testing::{append, now, open};
    use super::*;

    /// A disk on which every batch makes a snapshot due, and its first snapshot.
    fn begin(dir: &TempDir) -> (MetadataDisk, SnapshotJob) {
        let mut disk = open(dir.path(), Retention::default());
        disk.trigger = SnapshotTrigger::new(1, None, MonoTime::ZERO);
        append(&mut disk, &feature("metadata.version", 30), 0);
        let job = disk.begin_snapshot(now(0), &ControlState::default()).unwrap().unwrap();
        (disk, job)
    }

    fn feature(name: &str, feature_level: i16) -> Record {
        Record::new(FeatureLevelRecord { name: name.into(), feature_level })
    }

    #[test]
    fn batches_appended_during_a_write_belong_to_the_next_snapshot() {
        let dir = TempDir::new("metadata-snapshot-job").unwrap();
        let (mut disk, job) = begin(&dir);
        append(&mut disk, &feature("group.version", 1), 0);
        let id = disk.finish_snapshot(MonoTime::ZERO, job.write()).unwrap();
        let written = disk.load_snapshot(id).unwrap().image;
        assert_eq!((written.end(), written.feature("group.version")), (Offset(1), 0));
        assert!(disk.is_snapshot_due(MonoTime::ZERO));
        drop(disk);
        assert_eq!(open(dir.path(), Retention::default()).image.feature("group.version"), 1);
    }

    #[test]
    fn failed_snapshot_is_due_again_after_the_backoff() {
        let dir = TempDir::new("metadata-snapshot-job").unwrap();
        let (mut disk, mut job) = begin(&dir);
        job.directory.push("missing");
        assert!(disk.finish_snapshot(MonoTime::ZERO, job.write()).is_err());
        assert_eq!(disk.newest_snapshot(), None);
        assert!(!disk.is_snapshot_due(MonoTime::ZERO));
        assert!(disk.is_snapshot_due(MonoTime::ZERO.after(SNAPSHOT_BACKOFF)));
    }
}
