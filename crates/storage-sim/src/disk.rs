//! A simulated disk whose calls take time, yield to other threads, and can trigger a fault.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ottla_log::storage::{DirEntry, DiskSpace, SimFile, SimStorage};
use ottla_log::{Storage, StorageFile};

use crate::scheduler::{Signal, preempt, sleep, with_random};

/// Triggers a fault just before a chosen disk call of a broker. A random delay would rarely hit that moment.
#[derive(Debug)]
pub(crate) struct FaultTrigger {
    /// Number of mutating disk calls left until the trigger fires; 0 if it is not armed.
    calls_left: AtomicU64,
    /// Whether only structural calls count towards `calls_left`: directory creation, renames, removals and `set_len`.
    structural: AtomicBool,
    tripped: Signal,
}

impl FaultTrigger {
    pub(crate) fn new() -> Self {
        Self {
            calls_left: AtomicU64::new(0),
            structural: AtomicBool::new(false),
            tripped: Signal::new(),
        }
    }

    /// Blocks until the broker is about to make a randomly chosen upcoming call, or until `timeout` elapses.
    pub(crate) fn wait(&self, timeout: Duration) {
        let structural = with_random(|random| random.once_in(2));
        self.structural.store(structural, Relaxed);
        self.calls_left
            .store(1 + with_random(|it| it.below(if structural { 12 } else { 60 })), Relaxed);
        self.tripped.wait(timeout);
        self.calls_left.store(0, Relaxed);
    }

    fn on_disk_call(&self, is_structural: bool) {
        preempt();
        let counts = is_structural || !self.structural.load(Relaxed);
        if counts
            && self.calls_left.fetch_update(Relaxed, Relaxed, |remaining| remaining.checked_sub(1))
                == Ok(1)
        {
            self.tripped.notify();
            // Let the waiting thread inject its fault first: this pause ends only once all other threads are blocked.
            sleep(Duration::from_micros(1));
        }
    }
}

/// State shared by all files of a disk.
#[derive(Debug)]
pub(crate) struct Device {
    pub(crate) tripwire: Arc<FaultTrigger>,
    /// Upper bound on the typical duration of a sync, in microseconds.
    pub(crate) sync_micros: u64,
    /// The reported size of the file system. Unlike `Volume::capacity`, it does not shrink during a `FullDisk` fault.
    pub(crate) total_bytes: u64,
}

impl Device {
    /// Simulates a slow sync. The data is synced at a random moment during the call, so writes made after that moment
    /// are still unsynced when the call returns.
    fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.tripwire.on_disk_call(false);
        let max_micros =
            self.sync_micros * if with_random(|random| random.once_in(200)) { 50 } else { 1 };
        let [before, after] =
            [(); 2].map(|()| Duration::from_micros(with_random(|it| it.below(max_micros / 2))));
        sleep(before);
        let synced = sync();
        sleep(after);
        synced
    }
}

#[derive(Debug)]
pub(crate) struct Disk {
    pub(crate) storage: SimStorage,
    pub(crate) device: Arc<Device>,
}

#[derive(Debug)]
pub(crate) struct File {
    file: SimFile,
    path: PathBuf,
    device: Arc<Device>,
}

impl Disk {
    fn wrap_file(&self, file: SimFile, path: &Path) -> File {
        File { file, path: path.to_owned(), device: self.device.clone() }
    }
}

/// Logs a call that modifies the disk.
fn log_call<T>(call: std::fmt::Arguments<'_>, path: &Path, result: io::Result<T>) -> io::Result<T> {
    tracing::debug!(
        error = result.as_ref().err().map(tracing::field::display),
        "{}: {call}",
        path.display()
    );
    result
}

impl Storage for Disk {
    type File = File;
    type Lock = ();

    fn open(&self, path: &Path) -> io::Result<File> {
        preempt();
        self.storage.open(path).map(|file| self.wrap_file(file, path))
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        self.device.tripwire.on_disk_call(false);
        log_call(format_args!("create"), path, self.storage.create(path))
            .map(|file| self.wrap_file(file, path))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.device.tripwire.on_disk_call(true);
        log_call(format_args!("create directory"), path, self.storage.create_dir(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        preempt();
        self.storage.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // Renames of `.tmp` files do not count as structural. Otherwise most faults would hit checkpoint writes, which
        // are frequent.
        self.device.tripwire.on_disk_call(from.extension().is_none_or(|suffix| suffix != "tmp"));
        log_call(format_args!("rename to {}", to.display()), from, self.storage.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.device.tripwire.on_disk_call(true);
        log_call(format_args!("remove"), path, self.storage.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.device.tripwire.on_disk_call(true);
        log_call(format_args!("remove directory"), path, self.storage.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.device
            .sync(|| log_call(format_args!("sync directory"), path, self.storage.sync_dir(path)))
    }

    fn supports_file_system_sync(&self, lock: &()) -> bool {
        self.storage.supports_file_system_sync(lock)
    }

    fn sync_file_system(&self, lock: &()) -> io::Result<()> {
        let sync = || self.storage.sync_file_system(lock);
        self.device.sync(|| log_call(format_args!("sync file system"), Path::new("/"), sync()))
    }

    fn is_on_file_system(&self, lock: &(), path: &Path) -> bool {
        self.storage.is_on_file_system(lock, path)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<()>> {
        self.storage.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        let mut space = self.storage.space(path)?;
        space.iter_mut().for_each(|space| space.total = self.device.total_bytes);
        Ok(space)
    }
}

impl StorageFile for File {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        preempt();
        self.file.read_at(buffer, position)
    }

    fn write_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        self.device.tripwire.on_disk_call(false);
        let len: usize = parts.iter().map(|part| part.len()).sum();
        log_call(
            format_args!("write {len} at {position}"),
            &self.path,
            self.file.write_at(parts, position),
        )
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.device.tripwire.on_disk_call(true);
        log_call(format_args!("set length {len}"), &self.path, self.file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.device.tripwire.on_disk_call(false);
        log_call(format_args!("allocate {len}"), &self.path, self.file.allocate(len))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn drop_cache(&self, position: u64) -> io::Result<()> {
        self.file.drop_cache(position)
    }

    fn check_write_errors(&self) -> io::Result<()> {
        self.file.check_write_errors()
    }

    fn sync(&self) -> io::Result<()> {
        self.device.sync(|| log_call(format_args!("sync"), &self.path, self.file.sync()))
    }

    fn lend(_: &Arc<Self>) -> Option<Arc<std::fs::File>> {
        None
    }
}
