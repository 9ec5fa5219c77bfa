//! Durable appends from many threads, with group commit.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_log::{FlushJob, FsStorage, LogConfig, PreparedAppend};

use crate::fixtures::{EPOCH, Log, NOW, batch, config, create_log, prepare_append};
use crate::harness::{Harness, TempDir};

const BATCH_BYTES: usize = 4 << 10;
/// The name and thread count of each workload.
const WORKLOADS: [(&str, usize); 2] = [("commit, 16 threads", 16), ("commit, 1 thread", 1)];

pub(crate) fn run(harness: &mut Harness) {
    for (workload, threads) in WORKLOADS {
        run_workload(harness, workload, threads);
    }
}

fn run_workload(harness: &Harness, workload: &'static str, threads: usize) {
    let milliseconds = harness.scale.apply(3_200) as u64;
    let limit = Duration::from_millis(milliseconds);
    let batch = &batch(BATCH_BYTES);
    let report = move |contestant, commits: u64| {
        harness.report(workload, contestant, commits as f64 / limit.as_secs_f64(), "commits/s");
    };
    harness.run_interleaved(vec![
        Box::new(move |dir: &TempDir| {
            report(
                "pwrite, fdatasync",
                count_group_commits(RawLog::new(dir.path(), batch), threads, limit),
            );
        }),
        Box::new(move |dir: &TempDir| {
            report(
                "ottla",
                count_group_commits(OttlaLog::new(dir.path(), batch, false), threads, limit),
            );
        }),
        Box::new(move |dir: &TempDir| {
            let log = OttlaLog::new(dir.path(), batch, true);
            report("ottla, preallocated", count_group_commits(log, threads, limit));
        }),
    ]);
}

/// A log that many threads append to while a single thread fsyncs on their behalf.
trait DurableLog: Send {
    type Job;
    /// Appends one batch and returns the new end of the log.
    fn append(&mut self) -> u64;
    /// Prepares an fsync, or returns `None` if there is nothing to sync.
    fn prepare_sync(&mut self) -> Option<Self::Job>;
    /// Performs the fsync while other threads keep appending.
    fn sync(job: &Self::Job);
    /// Completes an fsync and returns the end of the durable part of the log.
    fn complete_sync(&mut self, job: Self::Job) -> u64;
}

struct RawLog {
    file: Arc<File>,
    batch: Bytes,
    end: u64,
}

impl RawLog {
    fn new(dir: &Path, batch: &Bytes) -> Self {
        let file = Arc::new(File::create(dir.join("raw")).unwrap());
        Self { file, batch: batch.clone(), end: 0 }
    }
}

impl DurableLog for RawLog {
    type Job = (Arc<File>, u64);

    fn append(&mut self) -> u64 {
        self.file.write_all_at(&self.batch, self.end).unwrap();
        self.end += self.batch.len() as u64;
        self.end
    }

    fn prepare_sync(&mut self) -> Option<Self::Job> {
        Some((Arc::clone(&self.file), self.end))
    }

    fn sync(job: &Self::Job) {
        job.0.sync_data().unwrap();
    }

    fn complete_sync(&mut self, job: Self::Job) -> u64 {
        job.1
    }
}

struct OttlaLog {
    log: Log,
    prepared: PreparedAppend,
}

impl OttlaLog {
    fn new(dir: &Path, batch: &Bytes, preallocate: bool) -> Self {
        let config = Arc::new(LogConfig { preallocate, ..*config(1 << 30) });
        Self { log: create_log(dir, 0, &config), prepared: prepare_append(&config, batch) }
    }
}

impl DurableLog for OttlaLog {
    type Job = FlushJob<FsStorage>;

    fn append(&mut self) -> u64 {
        self.log.append(&self.prepared, EPOCH, NOW).unwrap().last_offset.0 + 1
    }

    fn prepare_sync(&mut self) -> Option<Self::Job> {
        self.log.prepare_flush()
    }

    fn sync(job: &Self::Job) {
        job.run().unwrap();
    }

    fn complete_sync(&mut self, job: Self::Job) -> u64 {
        self.log.complete_flush(job, Ok(())).unwrap().0
    }
}

struct GroupCommit<C> {
    state: Mutex<CommitState<C>>,
    appended: Condvar,
    durable: Condvar,
}

struct CommitState<C> {
    log: C,
    end: u64,
    durable: u64,
    stopped: bool,
}

/// Counts the commits of all threads within `limit`. Each thread waits until its append is durable.
fn count_group_commits<C: DurableLog>(log: C, threads: usize, limit: Duration) -> u64 {
    let state = CommitState { log, end: 0, durable: 0, stopped: false };
    let group_commit =
        GroupCommit { state: Mutex::new(state), appended: Condvar::new(), durable: Condvar::new() };
    std::thread::scope(|scope| {
        scope.spawn(|| flush_loop(&group_commit));
        let commits = count_commits(threads, limit, || {
            let mut state = group_commit.state.lock().unwrap();
            let end = state.log.append();
            state.end = end;
            group_commit.appended.notify_one();
            while state.durable < end {
                state = group_commit.durable.wait(state).unwrap();
            }
        });
        group_commit.state.lock().unwrap().stopped = true;
        group_commit.appended.notify_one();
        commits
    })
}

fn flush_loop<C: DurableLog>(group_commit: &GroupCommit<C>) {
    let mut state = group_commit.state.lock().unwrap();
    while !state.stopped {
        if state.durable == state.end {
            state = group_commit.appended.wait(state).unwrap();
            continue;
        }
        let Some(job) = state.log.prepare_sync() else { continue };
        drop(state);
        C::sync(&job);
        state = group_commit.state.lock().unwrap();
        state.durable = state.log.complete_sync(job);
        group_commit.durable.notify_all();
    }
}

/// Calls `commit` in a loop on each thread for `limit`, and returns the total number of calls.
fn count_commits(threads: usize, limit: Duration, commit: impl Fn() + Sync) -> u64 {
    let done = AtomicU64::new(0);
    let deadline = Instant::now() + limit;
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while Instant::now() < deadline {
                    commit();
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    done.into_inner()
}
