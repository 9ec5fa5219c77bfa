//! Opening many partitions after a clean shutdown.

use std::sync::Arc;

use ottla_log::{
    Checkpoint, FsStorage, LogConfig, LogDirectory, Offsets, PartitionDir, PartitionDirKind,
};

use crate::fixtures::{batch, config, create_log, fill, open_log};
use crate::harness::{Harness, timed};

const PARTITIONS: usize = 10_000;

pub(crate) fn run(harness: &mut Harness) {
    let dir = harness.temp_dir();
    let count = harness.scale.apply(PARTITIONS);
    let config = config(1 << 30);
    let batch = batch(4 << 10);
    let storage = Arc::new(FsStorage::default());
    let mut recovery_points = Offsets::new();
    for number in 0..count {
        let mut log = create_log(dir.path(), number, &config);
        fill(&mut log, &batch, 2 * batch.len());
        // Like a clean shutdown, but without the 10,000 fsyncs, which are slow and do not affect how the logs are
        // opened.
        log.close().unwrap();
        recovery_points.insert(log.topic_partition().clone(), log.end_offset());
    }
    let directory = LogDirectory::open(Arc::clone(&storage), dir.path()).unwrap();
    directory.write_checkpoint(Checkpoint::RecoveryPoints, &recovery_points).unwrap();
    drop(directory);
    for (contestant, threads) in [("ottla", 1), ("ottla, two threads", 2)] {
        let (time, opened) = timed(|| {
            let directory = LogDirectory::open(Arc::clone(&storage), dir.path()).unwrap();
            let recovery_points = directory.read_checkpoint(Checkpoint::RecoveryPoints).unwrap();
            let dirs = directory.partitions().unwrap();
            let parts = dirs.chunks(dirs.len().div_ceil(threads));
            std::thread::scope(|scope| {
                let open_all = |dirs| open_all(&storage, dirs, &recovery_points, &config);
                let running: Vec<_> =
                    parts.map(|part| scope.spawn(move || open_all(part))).collect();
                running.into_iter().map(|thread| thread.join().unwrap()).sum::<usize>()
            })
        });
        assert_eq!(opened, count);
        harness.report("opening 10,000 partitions", contestant, time.as_secs_f64() * 1e3, "ms");
    }
}

fn open_all(
    storage: &Arc<FsStorage>,
    dirs: &[PartitionDir],
    recovery_points: &Offsets,
    config: &Arc<LogConfig>,
) -> usize {
    let mut logs = Vec::with_capacity(dirs.len());
    for dir in dirs {
        let PartitionDirKind::Live(partition) = &dir.kind else { continue };
        let number = usize::try_from(partition.partition.0).unwrap();
        let end = recovery_points.get(partition).copied();
        logs.push(open_log(storage, &dir.path, number, config, end).recover().unwrap().0);
    }
    logs.len()
}
