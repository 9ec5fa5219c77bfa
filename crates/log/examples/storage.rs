//! A custom `Storage` implementation that wraps the file system and counts syncs.
//!
//! `cargo run -p ottla-log --example storage`

#![allow(clippy::print_stdout, reason = "an example prints its results")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a storage implementation accesses files directly"
)]

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_log::storage::DirEntry;
use ottla_log::{AppendOrigin, FsStorage, LogConfig, PartitionLog, Storage, StorageFile};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition, WallTime};

/// Forwards all calls to the file system and counts the syncs.
#[derive(Debug, Default)]
struct CountingStorage {
    inner: FsStorage,
    syncs: Arc<AtomicU64>,
}

#[derive(Debug)]
struct CountingFile {
    inner: Arc<<FsStorage as Storage>::File>,
    syncs: Arc<AtomicU64>,
}

impl CountingStorage {
    fn wrap_file(&self, inner: <FsStorage as Storage>::File) -> CountingFile {
        CountingFile { inner: Arc::new(inner), syncs: Arc::clone(&self.syncs) }
    }
}

impl Storage for CountingStorage {
    type File = CountingFile;
    type Lock = <FsStorage as Storage>::Lock;

    fn open(&self, path: &Path) -> io::Result<Self::File> {
        self.inner.open(path).map(|file| self.wrap_file(file))
    }
    fn create(&self, path: &Path) -> io::Result<Self::File> {
        self.inner.create(path).map(|file| self.wrap_file(file))
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.list(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.inner.sync_dir(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Option<Self::Lock>> {
        self.inner.lock(path)
    }
}

impl StorageFile for CountingFile {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        StorageFile::read_at(&*self.inner, buffer, position)
    }
    fn write_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        StorageFile::write_at(&*self.inner, parts, position)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        StorageFile::set_len(&*self.inner, len)
    }
    fn len(&self) -> io::Result<u64> {
        StorageFile::len(&*self.inner)
    }
    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        StorageFile::sync(&*self.inner)
    }
    fn lend(this: &Arc<Self>) -> Option<Arc<std::fs::File>> {
        StorageFile::lend(&this.inner)
    }
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let parent = std::env::temp_dir().join(format!("ottla-storage-{}", std::process::id()));
    let storage = Arc::new(CountingStorage::default());
    let syncs = Arc::clone(&storage.syncs);
    let partition = TopicPartition::parse("counted-0").ok_or("invalid partition name")?;
    let config = Arc::new(LogConfig::default());
    let now = WallTime::from_millis(0);
    let mut log = PartitionLog::create(storage, &parent, partition, None, Offset(0), config, now)?;

    for _ in 0..100 {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push_pair(Timestamp(0), None, Some(b"value"));
        let prepared = log.config().prepare(batch.build()?, AppendOrigin::Client, now)?;
        log.append(&prepared, LeaderEpoch(0), now)?;
    }
    assert_eq!(syncs.load(Ordering::Relaxed), 0, "an append does not sync");

    // Syncs the segment file, the partition directory and its parent directory.
    log.flush()?;
    let first_flush_syncs = syncs.load(Ordering::Relaxed);
    println!("100 appends became durable with {first_flush_syncs} syncs");
    assert!((1..10).contains(&first_flush_syncs));

    log.flush()?;
    assert_eq!(
        syncs.load(Ordering::Relaxed),
        first_flush_syncs,
        "a second flush has nothing to sync"
    );

    std::fs::remove_dir_all(parent)?;
    Ok(())
}
