//! Finds and recovers the logs of earlier runs. Partitions of a directory, and segments of a partition, are recovered
//! in parallel.

use std::collections::VecDeque;
use std::path::Path;

use ottla_log::{Checkpoint, LogSize, OpenError, OpenInfo, PartitionLog, Storage, UnrecoveredLog};
use ottla_sys::threads::{self, Mutex};
use ottla_types::Offset;

use super::LogDirectories;
use super::data_dir::{DataDir, FoundLog, to_open_error};
use super::open::OpenRequest;
use crate::partition::{Partition, PartitionConfig};
use crate::progress::Progress;

#[allow(
    clippy::large_enum_variant,
    reason = "freed boxes would lie between the logs' long-lived allocations, where their pages cannot be released"
)]
pub(super) enum LogOnDisk<S: Storage> {
    /// No partition directory exists.
    Missing,
    /// A directory that has not been recovered yet.
    Unrecovered(Box<FoundLog>),
    /// A recovered log, and the index of its log directory.
    Log(usize, PartitionLog<S>),
    /// The error that prevents opening the log, and its directory if known.
    Failed(OpenError, Option<Box<FoundLog>>),
}

impl<S: Storage> LogDirectories<S> {
    /// Finds and claims the directory that the previous run left for a partition.
    pub(super) fn find_log(&self, request: &OpenRequest<'_>) -> LogOnDisk<S> {
        let assigned = request.state.directory(self.node.id());
        let assigned_index = assigned.and_then(|id| self.dir_index_of_assignment(id));

        for (_, dir) in self.dirs_in_search_order(assigned_index) {
            if dir.unclaimed.lock().unreachable.contains(&request.name) {
                let path = Path::new(&dir.path).join(request.name.to_string());
                return LogOnDisk::Failed(OpenError::Exists { path }, None);
            }
        }

        let Some(found) = self.best_candidate(request, assigned_index) else {
            return LogOnDisk::Missing;
        };

        // If this is a future log or the remains of a failed creation, the real log may be in an offline directory.
        let is_in_assigned_dir = assigned_index == Some(found.dir_index);
        let is_misplaced = request.log_expected && !is_in_assigned_dir;
        if let Err(error) = self.ensure_all_dirs_online()
            && (found.future || (is_misplaced && !self.may_have_records(&found)))
        {
            return LogOnDisk::Failed(error, None);
        }

        let Some(dir) = self.dirs.get(found.dir_index) else { return LogOnDisk::Missing };
        if found.is_replicated && !found.future && dir.was_emptied(&found) {
            return LogOnDisk::Missing;
        }

        // A future log is known to have caught up only if the controller has accepted its directory.
        if found.future && request.has_assigned_dir(self.node.id()) && !is_in_assigned_dir {
            tracing::error!(partition = %request.name, path = %found.path.display(), "the log is missing; only the incomplete future log of a move remains");
            if found.is_replicated {
                if let Err(error) = dir.rename_to_stray(&request.name, &found.path) {
                    return LogOnDisk::Failed(error, None);
                }
                dir.unclaimed.lock().futures.remove(&request.name);
                return LogOnDisk::Missing;
            }
        }

        dir.unclaimed.lock().logs(found.future).remove(&request.name);
        LogOnDisk::Unrecovered(Box::new(found))
    }

    /// The directories and their indexes, beginning with the one known to the controller: a disk failure during a move
    /// may leave two logs, and the one there has all records.
    fn dirs_in_search_order(
        &self,
        assigned_index: Option<usize>,
    ) -> impl Iterator<Item = (usize, &DataDir<S>)> {
        let others = (0..self.dirs.len()).filter(move |index| Some(*index) != assigned_index);
        let indexes = assigned_index.into_iter().chain(others);
        indexes.filter_map(|index| Some((index, self.dirs.get(index)?)))
    }

    /// Chooses among the unclaimed logs with the partition's name. Future logs come last.
    fn best_candidate(
        &self,
        request: &OpenRequest<'_>,
        assigned_index: Option<usize>,
    ) -> Option<FoundLog> {
        let mut candidates = Vec::new();
        for future in [false, true] {
            for (dir_index, dir) in self.dirs_in_search_order(assigned_index) {
                let path = dir.unclaimed.lock().logs(future).get(&request.name).cloned();
                let Some(path) = path else { continue };

                let info = dir.build_open_info(
                    request.name.clone(),
                    request.id.0,
                    &request.config,
                    self.node.clock.wall(),
                );
                candidates.push(FoundLog {
                    dir_index,
                    path,
                    info,
                    future,
                    is_replicated: request.state.replicas.len() > 1,
                    is_tiered: request.config.tiering.is_some(),
                    first_own_epoch: request.config.first_own_epoch(),
                    has_shrunk: false,
                    has_changed: false,
                    keeps_gaps: false,
                });
            }
        }

        // Prefer a log with records. The others, left by a deleted topic or failed creation, become `-stray` later.
        if candidates.len() > 1
            && let Some(best) = candidates.iter().position(|found| self.may_have_records(found))
        {
            candidates.swap(0, best);
        }
        candidates.into_iter().next()
    }

    /// Opens the future log of an open partition, so that its move can resume.
    pub(super) fn recover_future_log(
        &self,
        partition: &Partition<S>,
        config: &PartitionConfig,
        dir_index: usize,
        path: &Path,
    ) -> Result<PartitionLog<S>, String> {
        // Do not resume the move of a compacted log. Compaction is paused during a move, but may have run while the
        // future log's directory was offline.
        if partition.is_or_was_compacted() {
            return Err(
                "the topic is compacted, so the future log may contain keys that have since been deleted".into()
            );
        }

        let offline = "its log directory is offline";
        let dir = self.dirs.get(dir_index).ok_or(offline)?;
        let storage = dir.if_online().ok_or(offline)?.storage().clone();
        let name = partition.topic_partition();
        let info =
            dir.build_open_info(name.clone(), partition.topic_id(), config, self.node.clock.wall());

        // Lower its checkpoints first, because the future log may be truncated from now on.
        let limit = |which| {
            Some(if which == Checkpoint::LogStarts { info.log_start } else { Offset::ZERO })
        };
        self.lower_checkpoints(dir_index, name, limit).map_err(|error| error.to_string())?;

        // Use power-loss recovery even if the last shutdown was clean: power may have been lost several restarts ago,
        // while the partition was offline.
        let report = |error: OpenError| {
            dir.report_io_error(&error);
            error.to_string()
        };
        let info = OpenInfo { clean: false, ..info };
        let log = UnrecoveredLog::open(storage, path.to_owned(), info).map_err(report)?;
        if log.topic_id().is_none() {
            return Err("the future log has no topic id".into());
        }

        let log = log.tiered(config.tiering.is_some()).after_power_loss();
        let log = log.first_own_epoch(config.first_own_epoch());
        let (recovered, _) = log.recover().map_err(report)?;
        Ok(recovered)
    }

    /// Returns false if the directory definitely belongs to another topic or has never held a record.
    fn may_have_records(&self, found: &FoundLog) -> bool {
        let Some(dir) = self.dirs.get(found.dir_index).and_then(DataDir::if_online) else {
            return true;
        };
        match UnrecoveredLog::open(dir.storage().clone(), found.path.clone(), found.info.clone()) {
            Ok(log) => log.topic_id().is_some() && !log.is_blank().unwrap_or(false),
            Err(error) => !matches!(error, OpenError::WrongTopic { .. }),
        }
    }

    /// Fails if any log directory is offline, since it might contain the partition.
    pub(super) fn ensure_all_dirs_online(&self) -> Result<(), OpenError> {
        let offline = self.dirs.iter().find(|dir| dir.is_offline());
        offline.map_or(Ok(()), |dir| Err(to_open_error(dir.offline_error())))
    }

    /// Recovers all logs that have not been recovered yet.
    pub(super) fn recover_all(&self, logs: &mut [LogOnDisk<S>]) {
        let mut queues: Vec<VecDeque<_>> = self.dirs.iter().map(|_| VecDeque::new()).collect();
        for slot in logs {
            if let LogOnDisk::Unrecovered(found) = slot
                && let Some(queue) = queues.get_mut(found.dir_index)
            {
                queue.push_back(slot);
            }
        }

        let progress = Progress::start("loading logs", queues.iter().map(VecDeque::len).sum());
        let count = usize::try_from(self.node.config.load().logs.recovery_threads).unwrap_or(1);
        let helpers: Vec<_> =
            queues.iter().map(|queue| count.min(queue.len().saturating_sub(1))).collect();
        let queues: Vec<_> = queues.into_iter().map(Mutex::new).collect();

        let work = |queue: &Mutex<VecDeque<&mut LogOnDisk<S>>>| {
            loop {
                // The lock is released before a log is opened.
                let next = queue.lock().pop_front();
                let Some(slot) = next else { return };
                if let LogOnDisk::Unrecovered(found) = std::mem::replace(slot, LogOnDisk::Missing) {
                    *slot = self.recover(found);
                    progress.advance();
                }
            }
        };

        let helpers =
            queues.iter().zip(helpers).flat_map(|(queue, count)| std::iter::repeat_n(queue, count));
        threads::with_helper_threads("recovery", helpers, work, || queues.iter().for_each(work));
    }

    fn recover(&self, mut found: Box<FoundLog>) -> LogOnDisk<S> {
        let Some(dir) = self.dirs.get(found.dir_index) else { return LogOnDisk::Missing };
        let threads = self.node.config.load().logs.recovery_threads;
        let recovered = if found.info.accept_damage {
            dir.recover_without_corruption(&found, threads)
        } else {
            dir.recover(&found, threads)
        };

        let stored = dir.unclaimed.lock().sizes.get(&found.info.partition).copied();
        let size = recovered.as_ref().ok().and_then(Option::as_ref).map(LogSize::of);
        // `has_changed` limits this to one more recovery.
        if let (Some(stored), Some(size)) = (stored, size)
            && stored != size
            && !found.future
            && !found.has_changed
        {
            drop(recovered);
            tracing::error!(
                partition = %found.info.partition,
                bytes = size.bytes, expected_bytes = stored.bytes,
                first_segment = %size.first, expected_first_segment = %stored.first,
                "the log has changed since the shutdown; recovering it as after an unclean shutdown. If \
                 the change was intended and the partition stays offline, stop the broker and run `ottla log \
                 repair --accept-damage` on its directory"
            );
            found.has_changed = true;

            found.info.clean = false;
            found.has_shrunk = found.is_replicated && size.has_shrunk_from(stored);
            if found.has_shrunk {
                found.info.recovery_point = Offset::ZERO;
            }
            return self.recover(found);
        }

        Self::adopt_recovered(dir, &found, recovered)
            .unwrap_or_else(|error| LogOnDisk::Failed(error, Some(found)))
    }

    /// Promotes a recovered future log, and renames a directory that has no usable log of this topic to `-stray`.
    fn adopt_recovered(
        dir: &DataDir<S>,
        found: &FoundLog,
        recovered: Result<Option<PartitionLog<S>>, OpenError>,
    ) -> Result<LogOnDisk<S>, OpenError> {
        let partition = &found.info.partition;
        let rename_to_stray =
            || dir.rename_to_stray(partition, &found.path).map(|()| LogOnDisk::Missing);
        match recovered {
            Ok(Some(mut log)) if found.future => match log.promote() {
                Ok(()) => {
                    tracing::info!(%partition, dir = dir.path, "completed an interrupted replica move");
                    Ok(LogOnDisk::Log(found.dir_index, log))
                }
                Err(source) => {
                    dir.handle.report_error(&source);
                    Err(OpenError::Disk { path: found.path.clone(), source })
                }
            },
            Ok(Some(log)) => Ok(LogOnDisk::Log(found.dir_index, log)),
            Ok(None) => rename_to_stray(),
            // The topic was deleted and recreated with the same name while this broker was down.
            Err(OpenError::WrongTopic { .. }) => {
                rename_to_stray().inspect(|_| dir.checkpoints.lock().stop_preserving(partition))
            }
            Err(error) => Err(error),
        }
    }
}
