//! Syncs many logs at once, after a crash and at a clean shutdown; see `docs/decisions/bulk-sync.md`.

use ottla_log::{BulkFlush, LogDirectory, LogError, PartitionLog, Priority, Storage};
use ottla_sys::threads::{self, Mutex};

use super::LogDirectories;
use super::data_dir::DataDir;
use crate::partition::Partition;
use crate::progress::Progress;

/// The number of partitions that are closed together. It bounds the memory of their pending flushes.
const CLOSE_BATCH: usize = 20_000;

impl<S: Storage> LogDirectories<S> {
    /// Makes recovered logs durable before they are served, if there are many, or if they may have gaps from
    /// compaction. The flushers sync the others later.
    pub(super) fn sync_recovered<'a>(
        &self,
        logs: impl Iterator<Item = (usize, &'a mut PartitionLog<S>)>,
    ) {
        let mut by_dir: Vec<Vec<_>> = self.dirs.iter().map(|_| Vec::new()).collect();
        for (dir_index, log) in logs.filter(|(_, log)| log.end_offset().0 > 0) {
            if let Some(logs) = by_dir.get_mut(dir_index) {
                logs.push(log);
            }
        }

        for (dir, mut logs) in self.dirs.iter().zip(by_dir) {
            self.sync_in_bulk(dir, &mut logs);
            sync_possible_gaps(dir, logs);
        }
    }

    fn sync_in_bulk(&self, dir: &DataDir<S>, logs: &mut [&mut PartitionLog<S>]) {
        let unsynced = logs.iter().filter(|log| log.flushed_to() < log.end_offset()).count();
        let Some(directory) = self.bulk_directory(dir, unsynced) else { return };
        let _progress = Progress::start("syncing recovered logs", unsynced);

        let prepared =
            logs.iter_mut().filter_map(|it| Some((it.prepare_bulk_flush(directory)?, it)));
        let prepared: Vec<_> = prepared.collect();
        let is_synced = run(directory, prepared.iter().map(|it| &it.0));

        for (flush, log) in prepared {
            if let Err(error) = log.complete_bulk_flush(flush, is_synced) {
                report_sync_error(dir, log, &error);
            }
        }
    }

    /// Closes all partitions, with `num.recovery.threads.per.data.dir` threads per directory, as Kafka does. Returns
    /// the indexes of the directories in which a partition failed to close.
    pub(super) fn close_partitions(&self) -> Vec<usize> {
        let all = self.partitions.all();
        let failed = Mutex::new(Vec::new());
        let dirs = Vec::from_iter(self.dirs.iter().enumerate());
        let progress = Progress::start("closing logs", all.len());
        for_each_in_parallel(&dirs, dirs.len(), |(dir_index, dir)| {
            let in_dir = all.iter().filter(|it| it.dir_index() == *dir_index);
            let partitions: Vec<&Partition<S>> = in_dir.map(|it| &**it).collect();
            for batch in partitions.chunks(CLOSE_BATCH) {
                if !self.close_batch(dir, batch, &progress) {
                    failed.lock().push(*dir_index);
                }
            }
        });
        std::mem::take(&mut *failed.lock())
    }

    fn close_batch(&self, dir: &DataDir<S>, batch: &[&Partition<S>], progress: &Progress) -> bool {
        let threads = usize::try_from(self.node.config.load().logs.recovery_threads).unwrap_or(1);
        let changed =
            batch.iter().filter(|it| it.with_log(|log| log.needs_closing()) == Some(true));
        if let Some(directory) = self.bulk_directory(dir, changed.count()) {
            let _sync_locks = Vec::from_iter(batch.iter().map(|it| it.lock_syncs()));
            let prepared = Mutex::new(Vec::new());
            for_each_in_parallel(batch, threads, |partition| {
                let flush = partition.prepare_bulk_close(directory);
                prepared.lock().extend(flush.map(|flush| (flush, *partition)));
            });

            let prepared = std::mem::take(&mut *prepared.lock());
            let is_synced = run(directory, prepared.iter().map(|(flush, _)| flush));
            for (flush, partition) in prepared {
                partition.complete_bulk_close(flush, is_synced);
            }
        }

        let is_closed = Mutex::new(true);
        for_each_in_parallel(batch, threads, |partition| {
            let succeeded = partition.close();
            *is_closed.lock() &= succeeded;
            progress.advance_with(succeeded);
        });
        *is_closed.lock()
    }

    /// Returns the directory if `count` logs justify syncing its file system. On a full disk, each log needs the reserve.
    fn bulk_directory<'a>(&self, dir: &'a DataDir<S>, count: usize) -> Option<&'a LogDirectory<S>> {
        let log = dir.if_online()?;
        if count < self.bulk_sync_min || dir.handle.shortage().is_some() {
            return None;
        }
        Some(log)
    }
}

/// Syncs the compacted logs that have rolled since their checkpointed recovery point, so that a new one can cover their gaps.
/// After a power loss, recovery would truncate them at those gaps.
fn sync_possible_gaps<S: Storage>(dir: &DataDir<S>, mut logs: Vec<&mut PartitionLog<S>>) {
    logs.retain(|log| log.config().compact && log.flushed_to() < log.active_segment_base());
    let progress = Progress::start("syncing compacted logs", logs.len());

    for log in logs.into_iter().take_while(|_| !dir.is_offline()) {
        let flush = || dir.handle.running_syncs().track(|| log.flush());
        let flushed = dir.handle.with_reserve(Priority::Housekeeping, flush);

        progress.advance_with(flushed.is_ok());
        if let Err(error) = flushed {
            report_sync_error(dir, log, &error);
        }
    }
}

fn report_sync_error<S: Storage>(dir: &DataDir<S>, log: &PartitionLog<S>, error: &LogError) {
    tracing::error!(partition = %log.topic_partition(), %error, "failed to sync a recovered log");
    dir.report_io_error(error);
}

/// Returns whether the logs are durable.
fn run<'a, S: Storage>(
    directory: &LogDirectory<S>,
    flushes: impl Iterator<Item = &'a BulkFlush<S>>,
) -> bool {
    let flushes: Vec<_> = flushes.collect();
    flushes.is_empty() || directory.run_bulk_flush(&flushes).unwrap_or_else(|error| {
        let dir = directory.path().display();
        tracing::warn!(%dir, %error, "failed to sync the file system; syncing each log instead");
        false
    })
}

fn for_each_in_parallel<T: Sync>(items: &[T], threads: usize, work: impl Fn(&T) + Sync) {
    let queue = Mutex::new(items.iter());
    let drain = || {
        loop {
            let Some(item) = queue.lock().next() else { return };
            work(item);
        }
    };
    threads::with_helper_threads("shutdown", 1..threads.min(items.len()), |_| drain(), drain);
}
