//! Opens and creates the partitions that are assigned to this broker.
//!
//! A new log never overwrites another: an existing directory with the same name is renamed to `-stray`, and its
//! checkpoint entries are removed first.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::{Checkpoint, OpenError, PartitionLog, Priority, Shortage, Storage};
use ottla_metadata::{ClusterImage, ImageDelta, PartitionDelta, PartitionState};
use ottla_types::{DirectoryId, Offset, TopicPartition};

use super::LogDirectories;
use super::assignments::unstarved;
use super::data_dir::{FoundLog, open_error};
use super::find::OnDisk;
use super::offline::{Obstacle, Offline};
use crate::config::{PartitionConfigs, is_internal, is_tiered, replication};
use crate::partition::{Partition, PartitionConfig};
use crate::partitions::PartitionId;

/// Free memory is returned to the operating system after a metadata change that affects more partitions than this.
const MANY: usize = 500;

/// A partition to open or create.
pub(super) struct Wanted<'a> {
    pub(super) id: PartitionId,
    pub(super) name: TopicPartition,
    pub(super) state: &'a PartitionState,
    pub(super) config: Arc<PartitionConfig>,
    /// Whether the partition was assigned to this broker before startup.
    pub(super) expected: bool,
    /// Whether this is a retry for a partition that is currently offline.
    pub(super) is_retry: bool,
    /// Whether the log is known to be incomplete but may be served anyway.
    pub(super) accepts_loss: bool,
}

/// A partition's log, and the index of its log directory.
type Placed<S> = (usize, Box<PartitionLog<S>>);

impl<S: Storage> LogDirectories<S> {
    /// Opens or creates the partitions assigned to this broker, and returns those that can be served.
    pub(crate) fn open_partitions<'a>(
        &self,
        changes: &[(&'a PartitionDelta, &'a PartitionState)],
        image: &ClusterImage,
    ) -> Vec<(Arc<Partition<S>>, &'a PartitionState)> {
        let expected = !self.has_metadata.swap(true, Ordering::AcqRel);
        if changes.is_empty() {
            return Vec::new();
        }
        let waited = self.awaiting_resources();
        let mut configs = PartitionConfigs::default();
        let (mut all, mut on_disk) = (Vec::new(), Vec::new());
        for (changed, state) in changes {
            let mut wanted = Wanted {
                id: (changed.topic.id, changed.partition),
                name: TopicPartition::new(changed.topic.name.clone(), changed.partition),
                state,
                config: configs.of(&self.node, image, &changed.topic.name),
                expected,
                is_retry: false,
                accepts_loss: false,
            };
            match self.look_for(&mut wanted) {
                Some(found) if is_tiered(image, &wanted.name.topic) => {
                    self.reject_tiered(&wanted, found)
                }
                Some(found) => {
                    all.push(wanted);
                    on_disk.push(found);
                }
                None => {}
            }
        }
        self.recover_all(&mut on_disk);
        // Assess all logs before creating any, so that a single checkpoint rewrite removes all their entries.
        let judged = all.into_iter().zip(on_disk).filter_map(|(wanted, found)| {
            let log = self.judge(&wanted, found)?;
            Some((wanted, log))
        });
        let judged: Vec<_> = judged.collect();
        self.forget_sizes(judged.iter().map(|(wanted, _)| &wanted.name));
        let open = |(wanted, log): (Wanted<'a>, Option<Placed<S>>)| {
            let placed = log.map_or_else(|| self.create(&wanted), Ok);
            let placed = placed.map_err(|error| self.fail_to_open(&wanted, &error, None)).ok()?;
            Some((self.serve(&wanted, placed)?, wanted.state))
        };
        let opened: Vec<_> = judged.into_iter().filter_map(open).collect();
        opened.iter().for_each(|(partition, _)| self.adopt_checkpoints(partition));
        match self.awaiting_resources() {
            replicas if waited < replicas => {
                tracing::error!(
                    replicas,
                    "replicas are offline until disk space or file descriptors become available"
                );
            }
            0 if 0 < waited => {
                tracing::info!("replicas are no longer waiting for disk space or file descriptors")
            }
            _ => {}
        }
        opened
    }

    /// Returns the log to serve, `Some(None)` if one must be created, or `None` if the partition is offline.
    fn judge(&self, wanted: &Wanted<'_>, found: OnDisk<S>) -> Option<Option<Placed<S>>> {
        let log = match found {
            OnDisk::Failed(error, found) => {
                self.fail_to_open(wanted, &error, found);
                return None;
            }
            OnDisk::Unrecovered(_) => unreachable!("all logs were recovered"),
            OnDisk::Log(place, log) => Some((place, log)),
            OnDisk::Nothing => {
                // The directory that the controller has assigned may be offline.
                let elsewhere = wanted.state.directory(self.node.id()).is_some_and(|id| {
                    id != DirectoryId::UNASSIGNED && id != DirectoryId::MIGRATING
                }) && self.assigned_place(wanted).is_none();
                // A sole replica may be in an offline directory even without an assignment: a broker accepts records
                // before the controller knows the directory.
                let is_only = wanted.expected && wanted.state.replicas.len() == 1;
                if (elsewhere || is_only)
                    && let Err(error) = self.check_complete()
                {
                    self.fail_to_open(wanted, &error, None);
                    return None;
                }
                None
            }
        };
        if self.must_wait_for_others(wanted, log.as_ref().map(|(place, log)| (*place, &**log))) {
            let obstacle = Obstacle::Incomplete { log, confirmed: false };
            self.set_offline(wanted, wanted.offline(obstacle, None));
            return None;
        }
        if log.is_none() {
            self.release_checkpoints(&wanted.name);
        }
        Some(log)
    }

    fn fail_to_open(&self, wanted: &Wanted<'_>, error: &OpenError, found: Option<Box<FoundLog>>) {
        let (partition, source) = (&wanted.name, std::error::Error::source(error));
        let remedy = match Obstacle::<S>::of(error) {
            // It is retried every second, and `open_partitions` logs all such partitions in one line.
            Obstacle::Shortage => None,
            Obstacle::Unreachable => Some(
                "its path is a file or a dangling symbolic link; restore the directory and restart the broker",
            ),
            Obstacle::Corrupt => Some(
                "it will be re-replicated if another replica becomes leader; otherwise stop the broker and run \
                 `ottla log repair` on its directory",
            ),
            _ => Some("check the disk"),
        };
        if let Some(remedy) = remedy {
            tracing::error!(%partition, %error, source, "the partition is offline: {remedy}");
        }
        self.set_offline(wanted, wanted.offline(Obstacle::of(error), found));
    }

    fn reject_tiered(&self, wanted: &Wanted<'_>, found: OnDisk<S>) {
        if !wanted.is_retry {
            tracing::error!(partition = %wanted.name, "the partition is offline: its topic has remote.storage.enable=true, and Ottla has no tiered \
                 storage; reassign it to Kafka brokers");
        }
        let found = match found {
            OnDisk::Unrecovered(found) => Some(found),
            _ => None,
        };
        self.set_offline(wanted, wanted.offline(Obstacle::Tiered, found));
    }

    /// Returns an error message if this broker has a log of a tiered topic, in which case it must not start. It would
    /// report the first local offset as the log start offset, and Kafka would delete all remote segments below that.
    pub(crate) fn tiered_log(&self, delta: &ImageDelta, image: &ClusterImage) -> Option<String> {
        if self.has_metadata.load(Ordering::Acquire) {
            return None;
        }
        let own = |changed: &&PartitionDelta| {
            changed.state.new.as_ref().is_some_and(|new| new.replicas.contains(&self.node.id()))
        };
        let tiered =
            delta.partitions.iter().filter(|it| is_tiered(image, &it.topic.name)).filter(own);
        let mut names = tiered.map(|it| TopicPartition::new(it.topic.name.clone(), it.partition));
        let is_here =
            |name: &_| self.dirs.iter().any(|dir| dir.left.lock().partitions.contains_key(name));
        let TopicPartition { topic, .. } = names.find(is_here)?;
        Some(format!(
            "topic {topic} has remote.storage.enable=true, and Ottla has no tiered storage. No partition was \
             changed. Start Kafka on this node again, and reassign the topic to other brokers or disable its \
             tiered storage"
        ))
    }

    /// Creates the partition for a log and starts serving it.
    fn serve(&self, wanted: &Wanted<'_>, (place, log): Placed<S>) -> Option<Arc<Partition<S>>> {
        let dir = self.dirs.get(place)?;
        // Any log of the previous run with this name has been adopted, or renamed out of the way.
        dir.left.lock().partitions.remove(&wanted.name);
        let checkpoints = dir.checkpoints.lock();
        let [committed, cleaned] = [Checkpoint::HighWatermarks, Checkpoint::CleanerOffsets]
            .map(|which| checkpoints.get(which, &wanted.name));
        drop(checkpoints);
        let cleaned = cleaned.map(|cleaned| cleaned.min(log.end_offset()));
        let replication = replication(wanted.state, self.node.id());
        let (handle, config, now) =
            (dir.handle.clone(), wanted.config.clone(), self.node.clock.now());
        let partition =
            Arc::new(Partition::new(*log, handle, config, &replication, committed, now));
        cleaned.into_iter().for_each(|offset| partition.set_cleaned_to(offset));
        partition.sync_soon();
        partition.watch_age();
        self.partitions.insert(partition.clone());
        self.offline.lock().remove(&wanted.id);
        self.resume_move(&partition, &wanted.config);
        // The directory's failure may have been handled before the partition was registered.
        if dir.is_offline() {
            partition.fail();
        }
        Some(partition)
    }

    /// Replaces the previous run's checkpoint entries with the open partition's offsets, immediately if the log ends
    /// below them.
    fn adopt_checkpoints(&self, partition: &Partition<S>) {
        let (place, name) = (partition.directory(), partition.topic_partition());
        let end = partition.with_log(|log| log.end_offset());
        if self.lower_checkpoints(place, name, |_| end).is_err() {
            self.write_checkpoints_soon();
        }
        self.release_checkpoints(name);
    }

    pub(super) fn release_checkpoints(&self, name: &TopicPartition) {
        self.dirs.iter().for_each(|dir| dir.checkpoints.lock().release(name));
    }

    /// Finishes applying a metadata change, once all of its partitions are open.
    pub(crate) fn metadata_applied(&self, delta: &ImageDelta, image: &ClusterImage) {
        if delta.partitions.len() > MANY {
            self.metadata_loaded.store(true, Ordering::Release);
        }
        // An unfenced broker has all metadata up to its registration. Before that, a partition found on disk may be
        // unknown only because its metadata records have not arrived yet.
        let own = image.broker(self.node.id());
        if own.is_some_and(|own| !own.fenced && own.incarnation == self.node.identity.incarnation)
            && !self.strays_set.swap(true, Ordering::AcqRel)
        {
            self.set_strays();
        }
    }

    /// Renames logs that are not in the metadata to `-stray` instead of deleting them.
    fn set_strays(&self) {
        let offline: BTreeSet<_> = self.offline.lock().values().map(|it| it.name.clone()).collect();
        for dir in &self.dirs {
            let mut left = dir.left.lock();
            let unknown = |name: &TopicPartition, _: &mut PathBuf| !offline.contains(name);
            left.unreachable.retain(|name| offline.contains(name));
            let mut strays = std::mem::take(&mut left.surplus);
            strays.extend(left.partitions.extract_if(.., unknown));
            strays.extend(left.futures.extract_if(.., unknown));
            drop(left);
            for (partition, path) in strays {
                // Errors are already logged, and the next startup retries.
                let _ = dir.set_stray(&partition, &path);
            }
            dir.checkpoints.lock().release_except(&offline);
        }
    }

    /// The online directory in which the controller expects the replica.
    fn assigned_place(&self, wanted: &Wanted<'_>) -> Option<usize> {
        let id = wanted.state.directory(self.node.id())?;
        let place = self.place_of(id).or_else(|| self.place_of(unstarved(id)))?;
        self.dirs.get(place).is_some_and(|dir| !dir.is_offline()).then_some(place)
    }

    fn create(&self, wanted: &Wanted<'_>) -> Result<Placed<S>, OpenError> {
        let name = &wanted.name;
        let usable = |place: &usize| self.dirs.len() == 1 || self.has_space(*place);
        let place =
            self.take_preferred(name).or_else(|| self.assigned_place(wanted).filter(usable));
        let place = place.or_else(|| self.emptiest()).ok_or_else(no_directory)?;
        let dir = self.dirs.get(place).ok_or_else(no_directory)?;
        let opened = dir.online().ok_or_else(no_directory)?;
        self.finish_deletions_of(name).map_err(open_error)?;
        if !is_internal(&name.topic) && !dir.handle.admits_records() {
            let source = io::ErrorKind::StorageFull.into();
            return Err(OpenError::Disk { path: opened.path().to_owned(), source });
        }
        self.lower_checkpoints(place, name, |_| None).map_err(open_error)?;
        let create = || {
            let (storage, config) = (opened.storage().clone(), wanted.config.log.clone());
            let (id, now) = (Some(wanted.id.0), self.node.clock.wall());
            PartitionLog::create(
                storage,
                opened.path(),
                name.clone(),
                id,
                Offset::ZERO,
                config,
                now,
            )
        };
        let create = || match is_internal(&name.topic) {
            true => dir.handle.with_reserve(Priority::InternalTopic, create),
            false => create(),
        };
        let path = opened.partition_path(name);
        let log = match create() {
            Err(OpenError::Exists { path: taken }) if taken == path => {
                Err(OpenError::Exists { path })
            }
            Err(OpenError::Exists { .. } | OpenError::WrongTopic { .. }) => {
                dir.set_stray(name, &path).and_then(|()| create())
            }
            created => created,
        };
        Ok((place, Box::new(log.inspect_err(|error| dir.report(error))?)))
    }

    fn has_space(&self, place: usize) -> bool {
        self.dirs.get(place).is_some_and(|dir| dir.handle.shortage() != Some(Shortage::Space))
    }

    /// The directory with the fewest partitions among those with free space. If all were cordoned after the controller
    /// chose this broker, returns the first one, as Kafka does.
    fn emptiest(&self) -> Option<usize> {
        let mut counts = vec![0_usize; self.dirs.len()];
        for partition in self.partitions.all() {
            if let Some(count) = counts.get_mut(partition.directory()) {
                *count += 1;
            }
        }
        let online = |place: &usize| self.dirs.get(*place).is_some_and(|dir| !dir.is_offline());
        let open = |place: &usize| self.dirs.get(*place).is_some_and(|dir| !dir.is_cordoned());
        let mut places = (0..self.dirs.len()).filter(online);
        let load = |place: &usize| (!self.has_space(*place), counts.get(*place).copied());
        places.clone().filter(open).min_by_key(load).or_else(|| places.next())
    }
}

impl Wanted<'_> {
    fn offline<S: Storage>(
        &self,
        obstacle: Obstacle<S>,
        found: Option<Box<FoundLog>>,
    ) -> Offline<S> {
        Offline { name: self.name.clone(), obstacle, found, expected: self.expected }
    }
}

fn no_directory() -> OpenError {
    let source = io::Error::other("every log directory is offline");
    OpenError::Disk { path: PathBuf::new(), source }
}
