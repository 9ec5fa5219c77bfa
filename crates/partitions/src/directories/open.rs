//! Opens and creates the partitions that are assigned to this broker.
//!
//! A new log never overwrites another: an existing directory with the same name is renamed to `-stray`, and its
//! checkpoint entries are removed first.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::{Checkpoint, LogDirectory, OpenError, PartitionLog, Priority, Shortage, Storage};
use ottla_metadata::{ClusterImage, ImageDelta, PartitionDelta, PartitionState};
use ottla_types::{DirectoryId, NodeId, Offset, TopicPartition};

use super::LogDirectories;
use super::data_dir::{DataDir, FoundLog, to_open_error};
use super::find_logs::LogOnDisk;
use super::offline::{OfflinePartition, OfflineReason};
use crate::config::{PartitionConfigCache, lacks_tiered_storage, may_use_reserve, to_replication};
use crate::partition::{Partition, PartitionConfig};
use crate::partitions::PartitionId;
use crate::progress::Progress;

/// Free memory is returned to the operating system after a metadata change that affects more partitions than this.
const LARGE_CHANGE_PARTITIONS: usize = 500;

/// A partition to open or create.
pub(super) struct OpenRequest<'a> {
    pub(super) id: PartitionId,
    pub(super) name: TopicPartition,
    pub(super) state: &'a PartitionState,
    pub(super) config: Arc<PartitionConfig>,
    /// Whether the partition was assigned to this broker before startup, and so should already have a log.
    pub(super) log_expected: bool,
    /// Whether this is a retry for a partition that is currently offline.
    pub(super) is_retry: bool,
    /// Whether the log is known to be incomplete but may be served anyway.
    pub(super) accepts_loss: bool,
}

/// A partition's log, and the index of its log directory.
type PlacedLog<S> = (usize, PartitionLog<S>);

/// The log with which a partition is served.
#[allow(clippy::large_enum_variant, reason = "not boxed for the same reason as `LogOnDisk`")]
enum LogToServe<S: Storage> {
    Existing(PlacedLog<S>),
    /// A log must be created.
    New,
    /// The partition is not served.
    Offline,
}

impl<S: Storage> LogDirectories<S> {
    /// Opens or creates the partitions assigned to this broker, and returns those that can be served.
    pub(crate) fn open_partitions<'a>(
        &self,
        changes: &[(&'a PartitionDelta, &'a PartitionState)],
        image: &ClusterImage,
    ) -> Vec<(Arc<Partition<S>>, &'a PartitionState)> {
        // The partitions in the first image were assigned before startup, and so should already have a log.
        let log_expected = !self.has_metadata.swap(true, Ordering::AcqRel);
        if changes.is_empty() {
            return Vec::new();
        }

        let previously_waiting = self.count_awaiting_resources();

        let (requests, mut on_disk) = self.find_openable_logs(changes, image, log_expected);
        self.recover_all(&mut on_disk);
        let logs = self.choose_logs(&requests, on_disk);

        // Retries are not reported, because a full disk causes one every second.
        let new_logs = requests
            .iter()
            .zip(&logs)
            .filter(|(request, log)| !request.is_retry && matches!(log, LogToServe::New));
        let progress = Progress::start("creating logs", new_logs.count());
        let opened = self.create_and_serve_logs(requests, logs, &progress);

        self.replace_preserved_checkpoints(opened.iter().map(|(partition, _)| &**partition));
        for (partition, _) in &opened {
            self.rename_duplicates(partition.topic_partition());
        }

        let replicas = self.count_awaiting_resources();
        if replicas > previously_waiting {
            tracing::error!(
                replicas,
                "replicas are offline until disk space or file descriptors become available"
            );
        } else if replicas == 0 && previously_waiting > 0 {
            tracing::info!("replicas are no longer waiting for disk space or file descriptors");
        }
        opened
    }

    /// Returns the partitions that may be opened now and, in the same order, what the directories hold for them.
    fn find_openable_logs<'a>(
        &self,
        changes: &[(&'a PartitionDelta, &'a PartitionState)],
        image: &ClusterImage,
        log_expected: bool,
    ) -> (Vec<OpenRequest<'a>>, Vec<LogOnDisk<S>>) {
        let mut configs = PartitionConfigCache::default();
        let mut requests = Vec::new();
        let mut on_disk = Vec::new();

        for (changed, state) in changes {
            let mut request = OpenRequest {
                id: (changed.topic.id, changed.partition),
                name: TopicPartition::new(changed.topic.name.clone(), changed.partition),
                state,
                config: configs.for_topic(&self.node, image, &changed.topic.name),
                log_expected,
                is_retry: false,
                accepts_loss: false,
            };
            match self.find_openable_log(&mut request) {
                Some(found) if lacks_tiered_storage(&self.node, image, &request.name.topic) => {
                    self.reject_tiered(&request, found)
                }
                Some(found) => {
                    requests.push(request);
                    on_disk.push(found);
                }
                None => {}
            }
        }
        (requests, on_disk)
    }

    /// Decides for all partitions which log to serve, before any log is created. A single checkpoint rewrite then
    /// removes the stale entries of all logs that must be created.
    fn choose_logs(
        &self,
        requests: &[OpenRequest<'_>],
        on_disk: Vec<LogOnDisk<S>>,
    ) -> Vec<LogToServe<S>> {
        let recovered = on_disk.into_iter().zip(requests);
        let mut logs: Vec<_> =
            recovered.map(|(found, request)| self.log_to_serve(request, found)).collect();

        let served =
            requests.iter().zip(&logs).filter(|(_, log)| !matches!(log, LogToServe::Offline));
        self.forget_sizes(served.map(|(request, _)| &request.name));

        self.sync_recovered(logs.iter_mut().filter_map(|log| match log {
            LogToServe::Existing((dir_index, log)) => Some((*dir_index, log)),
            LogToServe::New | LogToServe::Offline => None,
        }));
        logs
    }

    /// Creates the missing logs, and starts serving each partition that has a log.
    fn create_and_serve_logs<'a>(
        &self,
        requests: Vec<OpenRequest<'a>>,
        logs: Vec<LogToServe<S>>,
        progress: &Progress,
    ) -> Vec<(Arc<Partition<S>>, &'a PartitionState)> {
        let mut opened = Vec::new();
        for (request, log) in requests.into_iter().zip(logs) {
            let placed = match log {
                LogToServe::Existing(placed) => Ok(placed),
                LogToServe::New => {
                    let created = self.create_log(&request);
                    if !request.is_retry {
                        progress.advance_with(created.is_ok());
                    }
                    created
                }
                LogToServe::Offline => continue,
            };

            match placed {
                Ok(placed) => {
                    if let Some(partition) = self.start_serving(&request, placed) {
                        opened.push((partition, request.state));
                    }
                }
                Err(error) => self.handle_open_failure(&request, &error, None),
            }
        }
        opened
    }

    /// Chooses a partition's log, or takes the partition offline.
    fn log_to_serve(&self, request: &OpenRequest<'_>, found: LogOnDisk<S>) -> LogToServe<S> {
        let log = match found {
            LogOnDisk::Failed(error, found) => {
                self.handle_open_failure(request, &error, found);
                return LogToServe::Offline;
            }
            LogOnDisk::Unrecovered(_) => unreachable!("all logs were recovered"),
            LogOnDisk::Log(dir_index, log) => Some((dir_index, log)),
            LogOnDisk::Missing => {
                if self.may_be_in_offline_dir(request)
                    && let Err(error) = self.ensure_all_dirs_online()
                {
                    self.handle_open_failure(request, &error, None);
                    return LogToServe::Offline;
                }
                None
            }
        };

        let borrowed = log.as_ref().map(|(dir_index, log)| (*dir_index, log));
        if self.check_for_lost_records(request, borrowed) {
            let log = log.map(|(dir_index, log)| (dir_index, Box::new(log)));
            let reason = OfflineReason::Incomplete { log, confirmed: false };
            self.set_offline(request, request.to_offline_partition(reason, None));
            return LogToServe::Offline;
        }

        match log {
            Some(placed) => LogToServe::Existing(placed),
            None => {
                self.stop_preserving_checkpoints(&request.name);
                LogToServe::New
            }
        }
    }

    /// Whether a log that was not found could be in a directory that is offline, if there is one.
    fn may_be_in_offline_dir(&self, request: &OpenRequest<'_>) -> bool {
        if request.has_assigned_dir(self.node.id()) && self.assigned_dir_index(request).is_none() {
            return true;
        }

        // A sole replica needs no assignment: a broker accepts records before the controller knows the directory.
        request.log_expected && request.state.replicas.len() == 1
    }

    fn handle_open_failure(
        &self,
        request: &OpenRequest<'_>,
        error: &OpenError,
        found: Option<Box<FoundLog>>,
    ) {
        let partition = &request.name;
        let source = std::error::Error::source(error);
        let remedy = match OfflineReason::<S>::from_error(error) {
            // Log nothing here: opening is retried every second, and `open_partitions` logs one line for all such
            // partitions.
            OfflineReason::Shortage => None,
            OfflineReason::Unreachable => Some(
                "its path is a file or a dangling symbolic link; restore the directory and restart the broker",
            ),
            // The error names the remedy for a sole replica, which depends on the file.
            OfflineReason::Corrupt if matches!(error, OpenError::Malformed { .. }) => {
                Some("it will be re-replicated if another replica becomes leader")
            }
            OfflineReason::Corrupt => Some(
                "it will be re-replicated if another replica becomes leader; otherwise stop the broker and run \
                 `ottla log repair` on its directory",
            ),
            _ => Some("check the disk"),
        };
        if let Some(remedy) = remedy {
            tracing::error!(%partition, %error, source, "the partition is offline: {remedy}");
        }
        self.set_offline(
            request,
            request.to_offline_partition(OfflineReason::from_error(error), found),
        );
    }

    fn reject_tiered(&self, request: &OpenRequest<'_>, found: LogOnDisk<S>) {
        if !request.is_retry {
            tracing::error!(partition = %request.name, "the partition is offline: its topic has remote.storage.enable=true, but this broker has no \
                 tiered storage; set ottla.tier.url and restart the broker");
        }
        let found = match found {
            LogOnDisk::Unrecovered(found) => Some(found),
            _ => None,
        };
        self.set_offline(request, request.to_offline_partition(OfflineReason::Tiered, found));
    }

    /// Returns an error message if this broker has a log of a tiered topic but no tiered storage. It would
    /// report the first local offset as the log start offset, and the leader would delete all remote segments below that.
    pub(crate) fn tiered_log_error(
        &self,
        delta: &ImageDelta,
        image: &ClusterImage,
    ) -> Option<String> {
        if self.has_metadata.load(Ordering::Acquire) {
            return None;
        }
        let is_local = |changed: &&PartitionDelta| {
            changed.state.new.as_ref().is_some_and(|new| new.replicas.contains(&self.node.id()))
        };
        let tiered = delta
            .partitions
            .iter()
            .filter(|it| lacks_tiered_storage(&self.node, image, &it.topic.name))
            .filter(is_local);
        let mut names = tiered.map(|it| TopicPartition::new(it.topic.name.clone(), it.partition));
        let is_on_disk = |name: &_| {
            self.dirs.iter().any(|dir| dir.unclaimed.lock().partitions.contains_key(name))
        };
        let TopicPartition { topic, .. } = names.find(is_on_disk)?;
        Some(format!(
            "topic {topic} has remote.storage.enable=true, but tiered storage is not enabled on this broker. No \
             partition was changed. Restore the broker's remote.log.storage.system.enable and rsm.config settings, \
             or set ottla.tier.url"
        ))
    }

    /// Creates the partition for a log and starts serving it.
    fn start_serving(
        &self,
        request: &OpenRequest<'_>,
        (dir_index, log): PlacedLog<S>,
    ) -> Option<Arc<Partition<S>>> {
        let dir = self.dirs.get(dir_index)?;
        // Any log of the previous run with this name has been adopted, or renamed out of the way.
        dir.unclaimed.lock().partitions.remove(&request.name);
        let checkpoints = dir.checkpoints.lock();
        let committed = checkpoints.get(Checkpoint::HighWatermarks, &request.name);
        let cleaned = checkpoints.get(Checkpoint::CleanerOffsets, &request.name);
        drop(checkpoints);
        let cleaned = cleaned.map(|cleaned| cleaned.min(log.end_offset()));

        let replication = to_replication(request.state, self.node.id());
        let handle = dir.handle.clone();
        let config = request.config.clone();
        let now = self.node.clock.now();
        let partition = Arc::new(Partition::new(log, handle, config, &replication, committed, now));
        if let Some(offset) = cleaned {
            partition.set_cleaned_offset(offset);
        }
        partition.sync_soon();
        partition.track_flush_age();

        // Lock before requests can see the partition, or one could start a second move before the first is resumed.
        let move_lock = self.lock_if_move_interrupted(&partition);
        self.partitions.insert(partition.clone());
        self.offline.lock().remove(&request.id);
        if let Some(move_lock) = &move_lock {
            self.resume_move(move_lock, &partition, &request.config);
        }
        drop(move_lock);

        // If the directory has just failed, its failure handling may have missed this partition.
        if dir.is_offline() {
            partition.take_offline();
        }
        Some(partition)
    }

    /// Lets the offsets of open partitions replace the previous run's checkpoint entries.
    fn replace_preserved_checkpoints<'a>(
        &self,
        partitions: impl Iterator<Item = &'a Partition<S>>,
    ) {
        // A write covers all partitions of its directory, so a retry for each would take quadratic time.
        let mut failed_dirs = BTreeSet::new();

        for partition in partitions {
            let dir_index = partition.dir_index();
            if !failed_dirs.contains(&dir_index) && !self.correct_checkpoints(partition) {
                failed_dirs.insert(dir_index);
            }
            self.stop_preserving_checkpoints(partition.topic_partition());
        }

        if !failed_dirs.is_empty() {
            self.write_checkpoints_soon();
        }
    }

    /// Rewrites the entries that are beyond the log end offset or missing. Returns whether that succeeded.
    fn correct_checkpoints(&self, partition: &Partition<S>) -> bool {
        let end = partition.with_log(|log| log.end_offset());
        if self
            .lower_checkpoints(partition.dir_index(), partition.topic_partition(), |_| end)
            .is_err()
        {
            return false;
        }

        // Without a recovery point after them, recovery would take the gaps of a compacted log for lost writes.
        let needed = partition.with_log(|log| {
            let last_gap_end =
                if log.config().compact { log.active_segment_base() } else { Offset::ZERO };
            log.closed_segments().next().map(|_| last_gap_end.min(log.recovery_point()))
        });
        needed.flatten().is_none_or(|offset| self.ensure_recovery_point(partition, offset))
    }

    pub(super) fn stop_preserving_checkpoints(&self, name: &TopicPartition) {
        self.dirs.iter().for_each(|dir| dir.checkpoints.lock().stop_preserving(name));
    }

    /// Finishes applying a metadata change, once all of its partitions are open.
    pub(crate) fn on_metadata_applied(&self, delta: &ImageDelta, image: &ClusterImage) {
        let deleted: usize = delta.topics_deleted.iter().map(|topic| topic.partitions.len()).sum();
        if delta.partitions.len() + deleted > LARGE_CHANGE_PARTITIONS {
            self.should_release_memory.store(true, Ordering::Release);
        }
        // An unfenced broker has all metadata up to its registration. Before that, a partition found on disk may be
        // unknown only because its metadata records have not arrived yet.
        let registration = image.broker(self.node.id());
        if registration.is_some_and(|registration| {
            !registration.fenced && registration.incarnation == self.node.identity.incarnation
        }) && !self.strays_renamed.swap(true, Ordering::AcqRel)
        {
            self.rename_strays();
        }
    }

    /// Renames logs that are not in the metadata to `-stray` instead of deleting them.
    fn rename_strays(&self) {
        let offline: BTreeSet<_> = self.offline.lock().values().map(|it| it.name.clone()).collect();
        for dir in &self.dirs {
            let mut unclaimed = dir.unclaimed.lock();
            let unknown = |name: &TopicPartition, _: &mut PathBuf| !offline.contains(name);
            unclaimed.unreachable.retain(|name| offline.contains(name));
            let mut strays = std::mem::take(&mut unclaimed.extra_futures);
            strays.extend(unclaimed.partitions.extract_if(.., unknown));
            strays.extend(unclaimed.futures.extract_if(.., unknown));
            drop(unclaimed);
            for (partition, path) in strays {
                // Errors are already logged, and the next startup retries.
                let _ = dir.rename_to_stray(&partition, &path);
            }
            dir.checkpoints.lock().preserve_only(&offline);
        }
    }

    /// Renames the other directories of a partition that [`Self::rename_strays`] has skipped because it was offline. Kafka
    /// refuses to start with two of the same name.
    pub(super) fn rename_duplicates(&self, name: &TopicPartition) {
        if !self.strays_renamed.load(Ordering::Acquire) {
            return;
        }

        for dir in self.dirs.iter().filter(|dir| !dir.handle.is_hung()) {
            let Some(path) = dir.unclaimed.lock().partitions.remove(name) else { continue };

            // Errors are already logged, and the next startup retries.
            let _ = dir.rename_to_stray(name, &path);
        }
    }

    /// The online directory in which the controller expects the replica.
    fn assigned_dir_index(&self, request: &OpenRequest<'_>) -> Option<usize> {
        let id = request.state.directory(self.node.id())?;
        let dir_index = self.dir_index_of_assignment(id)?;
        self.dirs.get(dir_index).is_some_and(|dir| !dir.is_offline()).then_some(dir_index)
    }

    fn create_log(&self, request: &OpenRequest<'_>) -> Result<PlacedLog<S>, OpenError> {
        let name = &request.name;
        let usable = |dir_index: &usize| self.dirs.len() == 1 || self.can_take_records(*dir_index);
        let dir_index = self
            .take_preferred_dir(name)
            .or_else(|| self.assigned_dir_index(request).filter(usable));
        let dir_index =
            dir_index.or_else(|| self.least_loaded_dir()).ok_or_else(no_online_directory_error)?;
        let dir = self.dirs.get(dir_index).ok_or_else(no_online_directory_error)?;
        let opened = dir.if_online().ok_or_else(no_online_directory_error)?;

        self.finish_deletions_of(name).map_err(to_open_error)?;
        if !may_use_reserve(&name.topic) && !dir.handle.admits_records() {
            let source = io::ErrorKind::StorageFull.into();
            return Err(OpenError::Disk { path: opened.path().to_owned(), source });
        }
        self.lower_checkpoints(dir_index, name, |_| None).map_err(to_open_error)?;

        let create = || self.create_log_files(request, dir, opened);

        let path = opened.partition_path(name);
        let created = match create() {
            // Something other than a directory has the name, such as a symbolic link whose target is missing.
            Err(OpenError::Exists { path: taken }) if taken == path => {
                Err(OpenError::Exists { path })
            }
            // Move the files of another log out of the way, and try again.
            Err(OpenError::Exists { .. } | OpenError::WrongTopic { .. }) => {
                dir.rename_to_stray(name, &path).and_then(|()| create())
            }
            created => created,
        };
        let log = created.inspect_err(|error| dir.report_io_error(error))?;
        Ok((dir_index, log))
    }

    /// Creates an empty log in `opened`, the files of `dir`. An internal topic may use the disk reserve.
    fn create_log_files(
        &self,
        request: &OpenRequest<'_>,
        dir: &DataDir<S>,
        opened: &LogDirectory<S>,
    ) -> Result<PartitionLog<S>, OpenError> {
        let create = || {
            let storage = opened.storage().clone();
            let name = request.name.clone();
            let config = request.config.log.clone();
            let id = Some(request.id.0);
            let now = self.node.clock.wall();
            PartitionLog::create(storage, opened.path(), name, id, Offset::ZERO, config, now)
        };
        let create_tracked = || dir.handle.running_syncs().track(create);

        if may_use_reserve(&request.name.topic) {
            dir.handle.with_reserve(Priority::InternalTopic, create_tracked)
        } else {
            create_tracked()
        }
    }

    fn can_take_records(&self, dir_index: usize) -> bool {
        let handle = self.dirs.get(dir_index).map(|dir| &dir.handle);
        handle.is_some_and(|it| it.shortage() != Some(Shortage::Space) && !it.is_slow())
    }

    /// The uncordoned directory with the fewest partitions, preferring those with free space. If all were cordoned
    /// after the controller chose this broker, returns the first online directory, as Kafka does.
    fn least_loaded_dir(&self) -> Option<usize> {
        let online =
            |dir_index: &usize| self.dirs.get(*dir_index).is_some_and(|dir| !dir.is_offline());
        let uncordoned =
            |dir_index: &usize| self.dirs.get(*dir_index).is_some_and(|dir| !dir.is_cordoned());
        let mut dir_indexes = (0..self.dirs.len()).filter(online);
        let load = |dir_index: &usize| {
            let count = self.dirs.get(*dir_index).map(|dir| &dir.handle.partition_count);
            (!self.can_take_records(*dir_index), count.map(|it| it.load(Ordering::Relaxed)))
        };
        dir_indexes.clone().filter(uncordoned).min_by_key(load).or_else(|| dir_indexes.next())
    }
}

impl OpenRequest<'_> {
    /// Whether the controller has recorded a directory for the replica, or that the replica is lost.
    pub(super) fn has_assigned_dir(&self, node: NodeId) -> bool {
        let assigned = self.state.directory(node);
        assigned.is_some_and(|id| id != DirectoryId::UNASSIGNED && id != DirectoryId::MIGRATING)
    }

    fn to_offline_partition<S: Storage>(
        &self,
        reason: OfflineReason<S>,
        found: Option<Box<FoundLog>>,
    ) -> OfflinePartition<S> {
        OfflinePartition { name: self.name.clone(), reason, found, log_expected: self.log_expected }
    }
}

fn no_online_directory_error() -> OpenError {
    let source = io::Error::other("every log directory is offline");
    OpenError::Disk { path: PathBuf::new(), source }
}
