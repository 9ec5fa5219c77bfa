//! An in-memory [`Storage`] that simulates power failures, full disks, I/O errors and bit rot.
//!
//! Changes are recorded until they are synced. [`SimStorage::crash`] returns a possible state of the disk after a power
//! failure: everything that was synced, plus the unsynced changes selected by [`CrashMode`]. [`SimStorage::inject`]
//! makes calls fail, and [`SimStorage::corrupt_file`] corrupts files. All random choices are derived from a given seed.

mod corruption;
mod crash;
mod disk;
mod fault;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ottla_types::WallTime;

use super::{DirEntry, DiskSpace, Storage, StorageFile};
pub use corruption::CorruptionKind;
pub use crash::CrashMode;
use disk::{Disk, FileChange, Node, NodeId};
pub use fault::{CallSite, Fault, Operation};

/// An in-memory disk, shared by its clones.
///
/// Renames must stay within a directory. After a failed sync, the data that it covered stays readable but never
/// becomes durable, although later syncs succeed and cover later writes: Linux behaves the same way.
#[derive(Clone, Debug, Default)]
pub struct SimStorage {
    disk: Arc<Mutex<Disk>>,
}

/// A file of a [`SimStorage`].
#[derive(Debug)]
pub struct SimFile {
    disk: Arc<Mutex<Disk>>,
    node: NodeId,
    path: PathBuf,
}

impl SimStorage {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of syncs of files and directories so far.
    pub fn syncs(&self) -> usize {
        self.lock_disk().faults.syncs
    }

    /// Number of calls so far that modify or sync the disk; each is a possible crash point.
    pub fn crash_point_count(&self) -> usize {
        self.lock_disk().faults.steps
    }

    /// Simulates a power failure at the `number`-th sync from the start: that sync and every later call fail.
    pub fn lose_power_at_sync(&self, number: usize) {
        self.lock_disk().faults.power_lost_at_sync = Some(number);
    }

    /// Simulates a power failure at the `number`-th call counted by [`SimStorage::crash_point_count`]. That call's
    /// changes may survive, like any unsynced change.
    pub fn lose_power_at_step(&self, number: usize) {
        self.lock_disk().faults.power_lost_at_step = Some(number);
    }

    /// Limits the total size of all files, in bytes; `None` removes the limit. A write that does not fit is partly
    /// written.
    pub fn set_capacity(&self, capacity: Option<usize>) {
        self.lock_disk().capacity = capacity;
    }

    /// Accounts for space like a real file system: files and directories occupy whole blocks, so a new or longer name
    /// may fail on a full disk, and a removed file occupies space while it is open.
    pub fn set_block_size(&self, bytes: usize) {
        self.lock_disk().block = Some(bytes.max(1));
    }

    /// Bytes that count against the capacity.
    pub fn used(&self) -> usize {
        self.lock_disk().used_bytes()
    }

    /// Limits the number of open files; `None` removes the limit. Listing and syncing a directory need
    /// a descriptor too.
    pub fn set_descriptor_limit(&self, max: Option<usize>) {
        self.lock_disk().descriptors_max = max;
    }

    /// Simulates killing the process that uses this storage: all its later calls fail. Returns the disk as the next
    /// process sees it, with the same unsynced changes, and without limits or injected faults.
    #[must_use]
    pub fn kill(&self) -> Self {
        let mut disk = self.lock_disk();
        disk.faults.dead = true;

        let mut after = Disk { nodes: disk.nodes.clone(), ..Disk::default() };
        for node in &mut after.nodes {
            if let Node::File(file) = node {
                // Linux reports a write error only once.
                file.sync_failed = false;
            }
        }

        Self { disk: Arc::new(Mutex::new(after)) }
    }

    /// Whether the sync of a directory has failed. A real file system then aborts its journal, and is unusable until it
    /// is mounted again, which [`SimStorage::crash`] simulates.
    pub fn needs_remount(&self) -> bool {
        self.lock_disk().nodes.iter().any(|node| matches!(node, Node::Dir(dir) if dir.sync_failed))
    }

    /// Makes a call fail.
    pub fn inject(&self, fault: Fault) {
        self.lock_disk().faults.add(fault);
    }

    /// Removes all injected faults; does not undo a power failure.
    pub fn clear_faults(&self) {
        self.lock_disk().faults.clear();
    }

    /// Starts recording call sites, for [`SimStorage::sites`].
    pub fn record_sites(&self) {
        self.lock_disk().faults.record_sites();
    }

    /// The recorded call sites, and whether a call at each has failed.
    pub fn sites(&self) -> BTreeMap<CallSite, bool> {
        self.lock_disk().faults.sites()
    }

    /// A possible state of the disk if power failed now.
    #[must_use]
    pub fn crash(&self, mode: CrashMode) -> Self {
        let after = crash::crash(&self.lock_disk(), mode);
        Self { disk: Arc::new(Mutex::new(after)) }
    }

    fn lock_disk(&self) -> MutexGuard<'_, Disk> {
        lock_disk(&self.disk)
    }

    // Starts a call, or returns its injected failure. Once a directory's sync has failed, later syncs of that directory
    // make nothing durable.
    #[track_caller]
    fn begin_call(&self, operation: Operation, path: &Path) -> io::Result<MutexGuard<'_, Disk>> {
        let mut disk = self.lock_disk();
        match disk.faults.begin_call(operation, path)? {
            Ok(()) if operation.needs_descriptor() && disk.is_out_of_descriptors() => {
                Err(io::Error::from_raw_os_error(fault::EMFILE))
            }
            Ok(()) => Ok(disk),
            Err(failure) => {
                let opened = failure.error.raw_os_error() != Some(fault::EMFILE);
                if let (Operation::SyncDir, true, Ok(dir)) = (operation, opened, disk.dir(path)) {
                    dir.sync_failed = true;
                }
                Err(failure.error)
            }
        }
    }

    fn open_node(&self, disk: &mut Disk, node: NodeId, path: &Path) -> SimFile {
        *disk.open.entry(node).or_default() += 1;
        SimFile { disk: Arc::clone(&self.disk), node, path: path.to_path_buf() }
    }
}

fn lock_disk(disk: &Mutex<Disk>) -> MutexGuard<'_, Disk> {
    disk.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Storage for SimStorage {
    type File = SimFile;
    type Lock = ();

    #[track_caller]
    fn open(&self, path: &Path) -> io::Result<SimFile> {
        let mut disk = self.begin_call(Operation::Open, path)?;
        let node = disk.find_file(path)?;
        Ok(self.open_node(&mut disk, node, path))
    }

    #[track_caller]
    fn create(&self, path: &Path) -> io::Result<SimFile> {
        let mut disk = self.begin_call(Operation::Create, path)?;
        let node = disk.create(path)?;
        disk.faults.count_crash_point(Operation::Create)?;
        Ok(self.open_node(&mut disk, node, path))
    }

    #[track_caller]
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.begin_call(Operation::CreateDir, path)?;
        disk.create_dir(path)?;
        disk.faults.count_crash_point(Operation::CreateDir)
    }

    #[track_caller]
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut disk = self.begin_call(Operation::List, path)?;
        let names = disk.dir(path)?.names.clone();
        let entry = |(name, node): (std::ffi::OsString, NodeId)| DirEntry {
            path: path.join(&name),
            name: name.to_string_lossy().into_owned(),
            is_dir: matches!(disk.nodes[node], Node::Dir(_)),
            len: match &disk.nodes[node] {
                Node::Dir(_) => 0,
                Node::File(file) => file.content.len() as u64,
            },
            modified: WallTime::from_millis(0),
        };
        Ok(names.into_iter().map(entry).collect())
    }

    #[track_caller]
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.begin_call(Operation::Rename, from)?;
        disk.rename(from, to)?;
        disk.faults.count_crash_point(Operation::Rename)
    }

    #[track_caller]
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.begin_call(Operation::RemoveFile, path)?;
        disk.remove_file(path)?;
        disk.faults.count_crash_point(Operation::RemoveFile)
    }

    #[track_caller]
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.begin_call(Operation::RemoveDir, path)?;
        disk.remove_dir_all(path)?;
        disk.faults.count_crash_point(Operation::RemoveDir)
    }

    fn supports_file_system_sync(&self, (): &()) -> bool {
        true
    }

    /// The pages are tiny, so that they split the small batches of tests.
    fn prefix_sync_support(&self, (): &()) -> Option<super::PrefixSyncSupport> {
        std::num::NonZeroU64::new(64).map(super::PrefixSyncSupport::new)
    }

    /// Misses the earlier errors of files, as Linux does once another caller has seen them.
    #[track_caller]
    fn sync_file_system(&self, (): &()) -> io::Result<()> {
        let mut disk = self.begin_call(Operation::Sync, Path::new("/"))?;
        disk.faults.count_crash_point(Operation::Sync)?;
        for node in &mut disk.nodes {
            match node {
                Node::Dir(dir) => dir.sync(),
                Node::File(file) => file.sync(),
            }
        }
        Ok(())
    }

    fn is_on_file_system(&self, (): &(), _: &Path) -> bool {
        true
    }

    #[track_caller]
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.begin_call(Operation::SyncDir, path)?;
        disk.faults.count_crash_point(Operation::SyncDir)?;
        disk.dir(path)?.sync();
        Ok(())
    }

    fn space(&self, _: &Path) -> io::Result<Option<DiskSpace>> {
        let disk = self.lock_disk();
        let space = |(total, usable)| DiskSpace { total: total as u64, usable: usable as u64 };
        Ok(disk.capacity.zip(disk.free_space()).map(space))
    }

    #[track_caller]
    fn lock(&self, path: &Path) -> io::Result<Option<()>> {
        let mut disk = self.begin_call(Operation::Lock, path)?;
        if disk.find_file(path).is_err() {
            disk.create(path)?;
        }
        Ok(Some(()))
    }
}

impl SimFile {
    #[track_caller]
    fn run_sync(&self, sync: impl FnOnce(&mut disk::FileNode)) -> io::Result<()> {
        let (mut disk, entered) = self.begin_call(Operation::Sync)?;
        if let Err(failure) = entered {
            disk.file(self.node).fail_sync();
            return Err(failure.error);
        }

        disk.faults.count_crash_point(Operation::Sync)?;
        sync(disk.file(self.node));
        Ok(())
    }

    #[track_caller]
    fn begin_call(
        &self,
        operation: Operation,
    ) -> io::Result<(MutexGuard<'_, Disk>, Result<(), fault::InjectedFailure>)> {
        let mut disk = lock_disk(&self.disk);
        let entered = disk.faults.begin_call(operation, &self.path)?;
        Ok((disk, entered))
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        if let Entry::Occupied(mut open) = lock_disk(&self.disk).open.entry(self.node) {
            *open.get_mut() -= 1;
            if *open.get() == 0 {
                open.remove();
            }
        }
    }
}

impl StorageFile for SimFile {
    #[track_caller]
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let (mut disk, entered) = self.begin_call(Operation::Read)?;
        entered.map_err(|failure| failure.error)?;
        let at = usize::try_from(position).map_err(io::Error::other)?;
        let rest = disk.file(self.node).content.get(at..).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    #[track_caller]
    fn write_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        let (mut disk, entered) = self.begin_call(Operation::Write)?;
        let at = usize::try_from(position).map_err(io::Error::other)?;
        let mut bytes = parts.concat();
        let old = disk.file(self.node).content.len();

        let mut outcome = Ok(());
        if old < at + bytes.len()
            && let Some(limit) = disk.max_file_len(old)
            && limit < at + bytes.len()
        {
            bytes.truncate(limit.saturating_sub(at));
            outcome = Err(io::ErrorKind::StorageFull.into());
        }
        if let Err(failure) = entered {
            bytes.truncate(failure.bytes);
            outcome = Err(failure.error);
        }

        if !bytes.is_empty() {
            disk.file(self.node).apply_change(FileChange::Write(at, bytes));
        }
        disk.faults.count_crash_point(Operation::Write)?;
        outcome
    }

    #[track_caller]
    fn set_len(&self, len: u64) -> io::Result<()> {
        let (mut disk, entered) = self.begin_call(Operation::SetLen)?;
        entered.map_err(|failure| failure.error)?;
        let len = usize::try_from(len).map_err(io::Error::other)?;
        disk.file(self.node).apply_change(FileChange::SetLen(len));
        disk.faults.count_crash_point(Operation::SetLen)
    }

    #[track_caller]
    fn allocate(&self, len: u64) -> io::Result<()> {
        let missing = len.saturating_sub(self.len()?);
        let zeros = vec![0; usize::try_from(missing).map_err(io::Error::other)?];
        self.write_at(&[&zeros], len - missing)
    }

    #[track_caller]
    fn len(&self) -> io::Result<u64> {
        let (mut disk, entered) = self.begin_call(Operation::Len)?;
        entered.map_err(|failure| failure.error)?;
        Ok(disk.file(self.node).content.len() as u64)
    }

    fn drop_cache(&self, position: u64) -> io::Result<()> {
        let position = usize::try_from(position).map_err(io::Error::other)?;
        lock_disk(&self.disk).file(self.node).drop_cache(position);
        Ok(())
    }

    fn check_write_errors(&self) -> io::Result<()> {
        let has_failed = lock_disk(&self.disk).file(self.node).sync_failed;
        if has_failed { Err(io::Error::other("an earlier write has failed")) } else { Ok(()) }
    }

    #[track_caller]
    fn sync(&self) -> io::Result<()> {
        self.run_sync(disk::FileNode::sync)
    }

    #[track_caller]
    fn sync_prefix(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        self.run_sync(|file| file.sync_prefix(len))
    }

    #[track_caller]
    fn write_back_prefix(&self, _: u64) -> io::Result<()> {
        self.run_sync(|_| ())
    }

    #[expect(
        clippy::disallowed_types,
        reason = "the trait requires the type; a simulated file has no OS file"
    )]
    fn lend(_: &Arc<Self>) -> Option<Arc<std::fs::File>> {
        None
    }
}

/// SplitMix64: good enough to select crash states, and the same on every machine.
#[derive(Debug)]
struct Random(u64);

impl Random {
    fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number below `bound`; 0 if `bound` is 0.
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        usize::try_from(mixed % bound.max(1) as u64).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
