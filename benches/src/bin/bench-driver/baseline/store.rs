//! The baseline server's data file and its in-memory batch index. It holds one topic at a time.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use ottla_codec::{FileRange, Part};
use parking_lot::{Condvar, Mutex, MutexGuard};

pub(super) struct Store {
    pub(super) topic: Mutex<Topic>,
    pub(super) appended: Condvar,
    /// The number of bytes fsynced so far, and whether an fsync is in progress; `None` if the server never fsyncs.
    synced: Option<Mutex<(u64, bool)>>,
    sync_ended: Condvar,
    path: PathBuf,
}

pub(super) struct Topic {
    pub(super) file: Arc<File>,
    pub(super) partitions: Vec<Vec<StoredBatch>>,
    /// The file length in bytes. Consumers read only up to `visible`, which advances after fsync and replication.
    pub(super) written: u64,
    visible: u64,
}

pub(super) struct StoredBatch {
    pub(super) next_offset: i64,
    pub(super) position: u64,
    pub(super) len: usize,
}

impl Store {
    pub(super) fn create(dir: &Path, syncs: bool) -> Result<Self> {
        let path = dir.join(format!("baseline-{}", std::process::id()));
        Ok(Self {
            topic: Mutex::new(Topic::create(&path, 0)?),
            appended: Condvar::new(),
            sync_ended: Condvar::new(),
            synced: syncs.then(Mutex::default),
            path,
        })
    }

    pub(super) fn replace_topic(&self, partitions: usize) -> Result<()> {
        std::fs::remove_file(&self.path)?;
        self.synced.iter().for_each(|synced| synced.lock().0 = 0);
        *self.topic.lock() = Topic::create(&self.path, partitions)?;
        Ok(())
    }

    /// Syncs the file up to `end`. Concurrent callers share one fsync.
    pub(super) fn sync(&self, end: u64) -> Result<()> {
        let Some(mut synced) = self.synced.as_ref().map(Mutex::lock) else { return Ok(()) };
        self.sync_ended.wait_while(&mut synced, |(done, is_busy)| *is_busy && *done < end);
        if end <= synced.0 {
            return Ok(());
        }
        synced.1 = true;
        let topic = self.topic.lock();
        let (file, written) = (Arc::clone(&topic.file), topic.written);
        drop(topic);
        MutexGuard::unlocked(&mut synced, || file.sync_data())?;
        *synced = (written, false);
        self.sync_ended.notify_all();
        Ok(())
    }

    pub(super) fn make_visible_up_to(&self, end: u64) {
        if 0 < end {
            let mut topic = self.topic.lock();
            topic.visible = topic.visible.max(end);
            self.appended.notify_all();
        }
    }
}

impl Topic {
    fn create(path: &Path, partitions: usize) -> Result<Self> {
        let partitions = std::iter::repeat_with(Vec::new).take(partitions).collect();
        Ok(Self { file: Arc::new(File::create_new(path)?), partitions, written: 0, visible: 0 })
    }

    fn batches(&self, partition: i32) -> &[StoredBatch] {
        let all =
            self.partitions.get(partition.unsigned_abs() as usize).map_or(&[][..], Vec::as_slice);
        all.split_at(all.partition_point(|it| it.position < self.visible)).0
    }

    pub(super) fn end_offset(&self, partition: i32) -> i64 {
        self.batches(partition).last().map_or(0, |last| last.next_offset)
    }

    /// Returns the batches from `offset` on, up to `bytes_max` bytes; the first batch may exceed the limit.
    pub(super) fn read(&self, partition: i32, offset: i64, bytes_max: usize) -> Vec<Part> {
        let (all, mut parts, mut bytes) = (self.batches(partition), Vec::new(), 0);
        for StoredBatch { position, len, .. } in
            all.iter().skip(all.partition_point(|it| it.next_offset <= offset))
        {
            bytes += len;
            match parts.last_mut() {
                Some(_) if bytes_max < bytes => break,
                Some(Part::File(last)) if last.position + last.len as u64 == *position => {
                    last.len += len
                }
                _ => parts.push(Part::File(FileRange {
                    file: Arc::clone(&self.file),
                    position: *position,
                    len: *len,
                })),
            }
        }
        parts
    }
}
