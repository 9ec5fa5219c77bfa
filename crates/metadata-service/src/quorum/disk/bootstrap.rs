//! The bootstrap records that Kafka 4.4 formats into the `0-0` checkpoint (KIP-1170).
//!
//! They are not committed metadata: the first active controller writes them to the log. Ottla 0.1.1 and earlier applied
//! them from the checkpoint and never wrote them, so a log that starts without them is replayed on top of them.

use ottla_metadata::features::check_supported;
use ottla_metadata::{ClusterImage, MetadataRecord, Record};

use super::MetadataDiskError;

/// The metadata in the `0-0` checkpoint, while that is the newest snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct BootstrapImage {
    image: ClusterImage,
    is_applied: bool,
}

impl BootstrapImage {
    pub(super) fn new(image: ClusterImage) -> Self {
        Self { image, is_applied: false }
    }

    /// Whether the metadata includes records that are not in the log. Other nodes get those only from a snapshot.
    pub(super) fn is_applied(&self) -> bool {
        self.is_applied
    }

    /// Applies the bootstrap records to `image` if `batch`, its next batch, shows that the log starts without them.
    pub(super) fn apply_if_not_logged(&mut self, image: &mut ClusterImage, batch: &[Record]) {
        let is_first = image.metadata_version().is_none() && !image.in_transaction();
        // Bootstrap records start with a transaction or, in old metadata versions, with `metadata.version`.
        let skips_bootstrap = batch.first().is_some_and(|record| {
            !matches!(
                record.message(),
                MetadataRecord::BeginTransaction(_) | MetadataRecord::FeatureLevel(_)
            )
        });
        if is_first && skips_bootstrap && self.image.metadata_version().is_some() {
            let end = image.end();
            let epoch = image.epoch();
            *image = self.image.clone();
            image.advance(end, epoch);
            self.is_applied = true;
        }
    }

    /// Checks the feature levels of `image` or, if it has none yet, those that it will get from the bootstrap records.
    pub(super) fn check_features(&self, image: &ClusterImage) -> Result<(), MetadataDiskError> {
        let image = if image.metadata_version().is_some() { image } else { &self.image };
        Ok(image.features().iter().try_for_each(|(name, level)| check_supported(name, *level))?)
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::generated::{
        AbortTransactionRecord, BeginTransactionRecord, EndTransactionRecord, FeatureLevelRecord,
        NoOpRecord,
    };
    use ottla_quorum::{ControlState, SnapshotId};
    use ottla_testkit::TempDir;
    use ottla_types::{LeaderEpoch, MonoTime, Offset};

    use super::super::testing::{append, now, open, write_snapshot_file};
    use super::super::{MetadataCopy, Retention};
    use super::*;

    fn feature(name: &str, feature_level: i16) -> Record {
        Record::new(FeatureLevelRecord { name: name.into(), feature_level })
    }

    #[test]
    fn checkpoint_records_apply_only_below_a_log_that_lacks_them() {
        let version = || feature("metadata.version", 30);
        let begin = || Record::new(BeginTransactionRecord { name: None });
        let abort = || Record::new(AbortTransactionRecord { reason: None });
        let (end, no_op) = (|| Record::new(EndTransactionRecord {}), || Record::new(NoOpRecord {}));
        // Only the checkpoint has `group.version`.
        let formatted = [version(), feature("group.version", 1)];
        let formatted =
            ClusterImage::from_snapshot(&formatted, Offset::ZERO, LeaderEpoch::ZERO).unwrap();
        for (log, has_version, is_applied) in [
            (vec![], false, false),
            (vec![begin(), version(), end(), no_op()], true, false),
            (vec![begin(), abort(), begin(), version(), end()], true, false),
            (vec![version(), no_op()], true, false),
            (vec![no_op(), no_op()], true, true),
        ] {
            let check = |image: &ClusterImage| {
                let found =
                    (image.metadata_version().is_some(), image.feature("group.version") == 1);
                assert_eq!(found, (has_version, is_applied), "{log:?}");
            };
            let dir = TempDir::new("metadata-bootstrap").unwrap();
            write_snapshot_file(dir.path(), SnapshotId::BOOTSTRAP, &formatted);
            let mut disk = open(dir.path(), Retention::default());
            log.iter().for_each(|record| append(&mut disk, record, 0));
            check(&disk.image);
            drop(disk);
            check(&MetadataCopy::read(dir.path()).unwrap().image);
            let mut disk = open(dir.path(), Retention::default());
            check(&disk.image);
            assert_eq!(disk.is_snapshot_due(MonoTime::default()), is_applied);
            disk.write_snapshot(now(0), &ControlState::default()).unwrap();
            assert!(!disk.is_snapshot_due(MonoTime::default()));
            drop(disk);
            check(&open(dir.path(), Retention::default()).image);
        }
    }
}
