//! [`Storage`] on the operating system's files; the only module of this crate that uses `std::fs`.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the only place where the core accesses the file system"
)]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use ottla_sys::blocking::{disk_call, disk_write};
use ottla_types::WallTime;

use super::{
    DirEntry, DiskSpace, IndexFile, PrefixSyncSupport, Shortage, Storage, StorageFile,
    fill_with_random_bytes, if_exists,
};
use path_cache::PathCache;

mod path_cache;

/// The operating system's file system. Clones share the cache of mapped index files and of files kept open for reads.
#[derive(Clone, Debug)]
pub struct FsStorage {
    indexes: Arc<PathCache<Arc<IndexFile>>>,
    read_files: Arc<PathCache<Arc<File>>>,
}

/// The default number of index files that stay mapped.
const CACHED_INDEXES: usize = 1024;
/// The default number of closed segments whose files stay open for reads.
const CACHED_FILES: usize = 64;

/// Extra delay for each sync, in nanoseconds; applies to the entire process.
static SYNC_DELAY: AtomicU64 = AtomicU64::new(0);

/// Delays each sync in this process by `by`, to simulate a slow disk in tests with real nodes.
pub fn delay_syncs(by: Duration) {
    SYNC_DELAY.store(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

fn apply_sync_delay() {
    let delay = SYNC_DELAY.load(Ordering::Relaxed);
    if delay > 0 {
        std::thread::sleep(Duration::from_nanos(delay));
    }
}

impl Default for FsStorage {
    fn default() -> Self {
        Self::with_cache_sizes(CACHED_FILES, CACHED_INDEXES)
    }
}

impl FsStorage {
    /// A storage that keeps this many closed segments open for reads, and this many indexes mapped. The most recently
    /// opened ones are kept.
    pub fn with_cache_sizes(files: usize, indexes: usize) -> Self {
        let indexes = PathCache::new(indexes);
        let read_files = PathCache::new(files);
        Self { indexes: Arc::new(indexes), read_files: Arc::new(read_files) }
    }

    /// Closes cached files at or below a path that is being renamed or removed.
    fn evict(&self, path: &Path) {
        self.read_files.evict_within(path);
        // A removed file occupies space for as long as it is mapped.
        self.indexes.evict_within(path);
    }

    /// Runs a call that needs a file descriptor. If none is available, closes the files cached for reads and retries.
    fn retry_if_out_of_descriptors<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match disk_call(&call) {
            Err(error) if Shortage::of(&error) == Some(Shortage::Descriptors) => {
                self.read_files.clear();
                disk_call(call)
            }
            other => other,
        }
    }
}

/// Whether a file contains metadata records, which include SCRAM credentials and passwords in dynamic configs. Other
/// users get no access to such a file, regardless of the umask.
fn may_contain_secrets(path: &Path) -> bool {
    let starts = |path: &Path, prefix: &str| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    };
    path.parent().is_some_and(|dir| starts(dir, "__cluster_metadata-"))
        || starts(path, "bootstrap.checkpoint")
        || starts(path, "ottla-quorum.wal")
}

impl Storage for FsStorage {
    type File = File;
    type Lock = File;

    fn open(&self, path: &Path) -> io::Result<File> {
        self.retry_if_out_of_descriptors(|| {
            ottla_sys::open_without_atime(OpenOptions::new().read(true).write(true), path)
        })
    }

    fn open_for_blocks(&self, path: &Path) -> io::Result<File> {
        self.retry_if_out_of_descriptors(|| {
            ottla_sys::open_for_direct_io(OpenOptions::new().read(true).write(true), path)
        })
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        self.retry_if_out_of_descriptors(|| {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(true).truncate(true);
            options.mode(if may_contain_secrets(path) { 0o660 } else { 0o666 });
            ottla_sys::open_without_atime(&mut options, path)
        })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        disk_call(|| fs::create_dir_all(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in self.retry_if_out_of_descriptors(|| fs::read_dir(path))? {
            let entry = entry?;
            // The file may have been removed since the directory was listed, for example a `.deleted` one.
            let Some(mut metadata) = if_exists(entry.metadata())? else { continue };
            if metadata.is_symlink() {
                // A link whose target is unreachable stays in the list, so that its name is not reused.
                metadata = fs::metadata(entry.path()).unwrap_or(metadata);
            }
            let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                path: entry.path(),
                is_dir: metadata.is_dir(),
                len: metadata.len(),
                modified: WallTime::default().plus(modified),
            });
        }
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.evict(from);
        self.evict(to);
        disk_call(|| fs::rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.evict(path);
        disk_call(|| fs::remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.evict(path);
        self.retry_if_out_of_descriptors(|| fs::remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        apply_sync_delay();
        let dir = self.retry_if_out_of_descriptors(|| File::open(path))?;
        disk_call(|| dir.sync_all())
    }

    fn supports_file_system_sync(&self, lock: &File) -> bool {
        ottla_sys::supports_file_system_sync(lock)
    }

    fn sync_file_system(&self, lock: &File) -> io::Result<()> {
        apply_sync_delay();
        disk_call(|| ottla_sys::sync_file_system(lock))
    }

    fn is_on_file_system(&self, lock: &File, path: &Path) -> bool {
        use std::os::unix::fs::MetadataExt as _;
        matches!((lock.metadata(), fs::metadata(path)), (Ok(lock), Ok(path)) if lock.dev() == path.dev())
    }

    fn prefix_sync_support(&self, lock: &File) -> Option<PrefixSyncSupport> {
        Some(PrefixSyncSupport {
            alignment: ottla_sys::prefix_sync_alignment(lock)?.try_into().ok()?,
            is_write_through: ottla_sys::is_on_write_through_device(lock),
        })
    }

    fn link_target(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        match fs::read_link(path) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
            target => if_exists(target),
        }
    }

    fn space(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        // Some network and user-space file systems report no size.
        let space = disk_call(|| ottla_sys::writable_space(path))?;
        Ok((space.total > 0).then_some(space))
    }

    fn open_index(&self, path: &Path) -> io::Result<Arc<IndexFile>> {
        let file = self.retry_if_out_of_descriptors(|| File::open(path))?;
        let len = usize::try_from(StorageFile::len(&file)?).map_err(io::Error::other)?;
        let index = match disk_call(|| ottla_sys::MappedFile::map(&file, len))? {
            Some(mapped) => Arc::new(IndexFile::mapped(mapped)),
            None => {
                let content = self.read_small(path)?.ok_or(io::ErrorKind::NotFound)?;
                return Ok(Arc::new(IndexFile::from_bytes(content)));
            }
        };
        self.indexes.insert(path, Arc::clone(&index));
        Ok(index)
    }

    fn keep_for_reads(&self, path: &Path, file: &Arc<File>) {
        self.read_files.insert(path, Arc::clone(file));
    }

    fn lock(&self, path: &Path) -> io::Result<Option<File>> {
        // Do not truncate: the file must not be changed before the lock is held.
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        Ok(ottla_sys::lock_exclusive(&file)?.then_some(file))
    }
}

impl StorageFile for File {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        loop {
            match disk_call(|| FileExt::read_at(self, buffer, position)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    fn write_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        disk_write(|| ottla_sys::write_all_at(self, parts, position))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        disk_call(|| Self::set_len(self, len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let is_allocated = disk_call(|| ottla_sys::allocate(self, len))?;
        if is_allocated { Ok(()) } else { fill_with_random_bytes(self, len) }
    }

    fn len(&self) -> io::Result<u64> {
        disk_call(|| self.metadata()).map(|metadata| metadata.len())
    }

    fn set_modified(&self, time: WallTime) -> io::Result<()> {
        let millis = u64::try_from(time.as_millis()).unwrap_or(0);
        disk_call(|| Self::set_modified(self, UNIX_EPOCH + Duration::from_millis(millis)))
    }

    fn sync(&self) -> io::Result<()> {
        apply_sync_delay();
        disk_call(|| self.sync_data())
    }

    fn sync_prefix(&self, len: u64) -> io::Result<()> {
        apply_sync_delay();
        disk_call(|| ottla_sys::sync_prefix(self, len))
    }

    fn write_back_prefix(&self, len: u64) -> io::Result<()> {
        disk_call(|| ottla_sys::write_back_prefix(self, len))
    }

    fn start_writeback(&self, range: std::ops::Range<u64>) {
        // The sync writes whatever this call did not, and reports any write error.
        let _ = disk_call(|| ottla_sys::start_writeback(self, range));
    }

    fn drop_cache(&self, position: u64) -> io::Result<()> {
        disk_call(|| ottla_sys::drop_page_cache(self, position)).map_err(io::Error::other)
    }

    fn check_write_errors(&self) -> io::Result<()> {
        disk_call(|| ottla_sys::check_write_errors(self))
    }

    fn lend(this: &Arc<Self>) -> Option<Arc<Self>> {
        Some(Arc::clone(this))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use ottla_testkit::TempDir;

    use super::*;

    #[test]
    fn index_cache_is_bounded() {
        let dir = TempDir::new("indexes").unwrap();
        let path = dir.path().join("0.index");
        fs::write(&path, [7; 16]).unwrap();
        let storage = FsStorage::default();
        let open = || Arc::downgrade(&storage.clone().open_index(&path).unwrap());
        let all: Vec<Weak<IndexFile>> = (0..=CACHED_INDEXES).map(|_| open()).collect();
        let cached: Vec<bool> = all.iter().map(|index| index.upgrade().is_some()).collect();
        assert_eq!(cached.iter().filter(|cached| **cached).count(), CACHED_INDEXES);
        assert_eq!(cached.first(), Some(&false), "the oldest entry is evicted first");
        drop(storage);
        assert!(all.iter().all(|index| index.upgrade().is_none()));
    }

    #[test]
    fn cached_file_stays_open_until_renamed_or_removed() {
        let temp_dir = TempDir::new("reads").unwrap();
        let storage = FsStorage::default();
        let read = |path: &Path| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, [7; 16]).unwrap();
            let file = Arc::new(storage.open(path).unwrap());
            storage.keep_for_reads(path, &file);
            Arc::downgrade(&file)
        };
        let (dir, path) = (temp_dir.path().join("t-0"), temp_dir.path().join("t-0/0.log"));
        let other = read(&temp_dir.path().join("t-00/0.log"));
        let renamed = read(&path);
        storage.rename(&path, &temp_dir.path().join("t-0/0.log.deleted")).unwrap();
        assert!(renamed.upgrade().is_none());
        let (removed, replaced) = (read(&path), read(&temp_dir.path().join("t-0/1.log")));
        storage.rename(&path, &temp_dir.path().join("t-0/1.log")).unwrap();
        assert!(removed.upgrade().is_none() && replaced.upgrade().is_none());
        let moved = read(&path);
        storage.rename(&dir, &temp_dir.path().join("t-0-delete")).unwrap();
        assert!(moved.upgrade().is_none());
        let removed = read(&path);
        storage.remove_dir_all(&dir).unwrap();
        assert!(removed.upgrade().is_none() && other.upgrade().is_some());
        let all: Vec<_> = (0..CACHED_FILES).map(|_| read(&path)).collect();
        assert!(other.upgrade().is_none(), "the oldest entry is evicted first");
        assert!(all.iter().all(|file| file.upgrade().is_some()));
        storage.remove_file(&path).unwrap();
        assert!(all.iter().all(|file| file.upgrade().is_none()));
    }

    #[test]
    fn opened_index_matches_file_contents() {
        let dir = TempDir::new("indexes").unwrap();
        let storage = FsStorage::default();
        for content in [vec![], vec![1; 8], vec![2; 10_000]] {
            let path = dir.path().join("0.index");
            fs::write(&path, &content).unwrap();
            let index = storage.open_index(&path).unwrap();
            let mut out = vec![0; content.len()];
            assert!(index.copy_to(0, &mut out));
            assert_eq!(out, content);
            assert!(!index.copy_to(1, &mut out) || content.is_empty());
            let file = File::options().write(true).open(&path).unwrap();
            file.set_len(0).unwrap();
            assert!(index.copy_to(0, &mut out), "an evicted index stays readable");
        }
        assert!(storage.open_index(&dir.path().join("1.index")).is_err());
    }
}
