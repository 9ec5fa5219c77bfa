//! Helpers for the tests of the metadata directory.

use std::path::Path;
use std::sync::Arc;

use ottla_log::{FsStorage, LogConfig, LogDirectory};
use ottla_metadata::controller::SnapshotTrigger;
use ottla_metadata::{ClusterImage, Record};
use ottla_quorum::{CommittedBatch, ControlState, Now, SnapshotBuilder, SnapshotId};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{LeaderEpoch, MonoTime, Timestamp, WallTime};

use super::{MetadataDisk, Retention, log_path, snapshot};

pub(super) fn now(wall_ms: i64) -> Now {
    Now { mono: MonoTime::default(), wall: WallTime::from_millis(wall_ms) }
}

pub(super) fn open(root: &Path, retention: Retention) -> MetadataDisk {
    let config = LogConfig { segment_bytes: 1, ..LogConfig::default() };
    let trigger = SnapshotTrigger::new(u64::MAX, None, MonoTime::default());
    let root = LogDirectory::open(Arc::new(FsStorage::default()), root).unwrap();
    MetadataDisk::open(&root, true, true, config, now(0), trigger, retention).unwrap().0
}

/// Appends a single-record batch in epoch 1.
pub(super) fn append(disk: &mut MetadataDisk, record: &Record, wall_ms: i64) {
    let base = disk.image.end();
    let epoch = LeaderEpoch(1);
    let mut batch = BatchBuilder::new(Compression::None).base_offset(base).leader_epoch(epoch);
    batch.push_pair(Timestamp(wall_ms), None, Some(&record.encode().unwrap()));
    let batch = batch.build().unwrap();
    let committed = CommittedBatch { base, end: base.next(), epoch, control: false, batch };
    disk.append(&committed, now(wall_ms).wall).unwrap();
}

/// Puts a snapshot into the metadata log directory `root`, as formatting or a snapshot fetch does.
pub(super) fn write_snapshot_file(root: &Path, id: SnapshotId, image: &ClusterImage) {
    std::fs::create_dir_all(log_path(root)).unwrap();
    let builder = SnapshotBuilder::new(id, now(0).wall, Timestamp(0), &ControlState::default());
    snapshot::write(&FsStorage::default(), &log_path(root), id, builder, image).unwrap();
}
