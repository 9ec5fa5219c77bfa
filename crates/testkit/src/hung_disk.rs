//! Makes a disk hang for a running program: its threads block in their calls on that disk, and the others continue.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;

use anyhow::{Context as _, Result};

use crate::disk_errors::{DiskCall, matching_path};
use crate::tracer::{StopReason, Tracer};

/// A hang, which ends when this value is dropped. The process is traced with ptrace until then.
#[derive(Debug)]
pub struct HungDisk {
    state: Arc<State>,
    tracer: Option<JoinHandle<Result<()>>>,
}

#[derive(Debug, Default)]
struct State {
    should_stop: AtomicBool,
    blocked_threads: AtomicUsize,
}

impl HungDisk {
    /// Blocks every call of these kinds that process `pid` makes on a path under `dir`. The process must keep making
    /// other system calls, or the hang cannot end.
    pub fn start(pid: u32, dir: &Path, calls: &'static [DiskCall]) -> Result<Self> {
        let state = Arc::<State>::default();
        let dir = PathBuf::from(dir);
        let shared = state.clone();
        let (attached, is_attached) = mpsc::channel();
        // The blocked threads continue when the thread that traces them exits.
        let tracer = std::thread::spawn(move || trace(pid, &dir, calls, &shared, &attached));
        let mut hang = Self { state, tracer: Some(tracer) };
        if is_attached.recv().is_err() {
            hang.join()?;
        }
        Ok(hang)
    }

    /// The number of threads that are blocked in a call.
    pub fn blocked_threads(&self) -> usize {
        self.state.blocked_threads.load(Ordering::Relaxed)
    }

    /// Ends the hang; fails if the process has exited in the meantime.
    pub fn end(mut self) -> Result<()> {
        self.join()
    }

    fn join(&mut self) -> Result<()> {
        self.state.should_stop.store(true, Ordering::Relaxed);
        let Some(tracer) = self.tracer.take() else { return Ok(()) };
        tracer.join().ok().context("the tracer panicked")?
    }
}

impl Drop for HungDisk {
    fn drop(&mut self) {
        self.join().ok();
    }
}

fn trace(
    pid: u32,
    dir: &Path,
    calls: &[DiskCall],
    state: &State,
    attached: &mpsc::Sender<()>,
) -> Result<()> {
    let mut tracer = Tracer::attach(pid)?;
    attached.send(())?;

    while !state.should_stop.load(Ordering::Relaxed) {
        let Some(stop) = tracer.wait()? else { continue };
        let matches = |call: &DiskCall| {
            matching_path(pid, stop.thread, *call, dir).is_ok_and(|path| path.is_some())
        };

        if stop.reason == StopReason::SyscallEntry && calls.iter().any(matches) {
            state.blocked_threads.fetch_add(1, Ordering::Relaxed);
        } else {
            stop.resume()?;
        }
    }
    Ok(())
}
