//! Keeps disk calls from occupying every worker thread.
//!
//! A worker can hand its other tasks to another thread before a call, but that costs more than a typical write. So it
//! does this only while the disk is slow, or if it is the last free worker.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ottla_net::run_blocking;
use ottla_sys::blocking::BlockingCall;
use tokio::runtime::Handle;

/// With one log directory and fewer workers than this, no worker is kept free: all of them are in a call too often.
const WORKERS_TO_KEEP_ONE_FREE: usize = 8;

/// A write that takes this long has stalled, for example because the kernel throttles writeback.
const STALLED_WRITE: Duration = Duration::from_millis(50);
/// For each such period of a stall, one later write is handed off. If the stall had another cause, such as a CPU
/// limit, the handoffs cost only a small fraction of the time that was lost anyway.
const STALL_PER_HANDOFF: Duration = Duration::from_micros(200);
const PENDING_HANDOFFS_MAX: u32 = 20_000;

static HAS_SEVERAL_DIRECTORIES: AtomicBool = AtomicBool::new(false);
static ARE_ALL_DIRECTORIES_SLOW: AtomicBool = AtomicBool::new(false);
/// The number of writes that are still to be handed off because of earlier stalls.
static PENDING_HANDOFFS: AtomicU32 = AtomicU32::new(0);

/// Routes the disk calls of this process through this module.
pub(super) fn install_hook(log_directories: usize) {
    HAS_SEVERAL_DIRECTORIES.fetch_or(log_directories > 1, Relaxed);
    ottla_sys::blocking::set_hook(run_call);
}

/// While all log directories are slow, every call is handed off.
pub(super) fn set_all_directories_slow(is_slow: bool) {
    ARE_ALL_DIRECTORIES_SLOW.store(is_slow, Relaxed);
}

fn run_call(kind: BlockingCall, call: &mut dyn FnMut()) {
    if tokio::task::try_id().is_none() {
        return call();
    }
    match kind {
        BlockingCall::Write => run_write(call),
        BlockingCall::Disk => keep_a_worker_free(call),
        _ => run_blocking(call),
    }
}

fn run_write(write: &mut dyn FnMut()) {
    let mut timed_write = || {
        let started = Instant::now();
        write();
        let elapsed = started.elapsed();
        if elapsed >= STALLED_WRITE {
            let earned = elapsed.as_micros() / STALL_PER_HANDOFF.as_micros();
            let earned = u32::try_from(earned).unwrap_or(u32::MAX);
            let add = |pending: u32| pending.saturating_add(earned).min(PENDING_HANDOFFS_MAX);
            let _ = PENDING_HANDOFFS.fetch_update(Relaxed, Relaxed, |pending| Some(add(pending)));
        }
    };
    match PENDING_HANDOFFS.fetch_update(Relaxed, Relaxed, |pending| pending.checked_sub(1)) {
        Ok(_) => run_blocking(timed_write),
        Err(_) => keep_a_worker_free(&mut timed_write),
    }
}

fn keep_a_worker_free(call: &mut dyn FnMut()) {
    // Cached, because cloning the runtime's handle writes to a counter that all workers share.
    thread_local!(static WORKERS: usize = Handle::current().metrics().num_workers());
    if ARE_ALL_DIRECTORIES_SLOW.load(Relaxed) {
        return run_blocking(call);
    }
    let workers = WORKERS.with(|workers| *workers);
    let has_several_directories = HAS_SEVERAL_DIRECTORIES.load(Relaxed);
    if !has_several_directories && workers < WORKERS_TO_KEEP_ONE_FREE {
        return call();
    }
    let Some(_slot) = InlineSlot::claim(workers - 1) else { return run_blocking(call) };
    if has_several_directories {
        // Other workers cannot steal the task that this one has woken last, and that task may serve a healthy disk. An
        // empty task takes its place.
        drop(tokio::spawn(async {}));
    }
    call();
}

/// A permit to run a call on a worker. Each thread prefers its own slot, so that workers share no counter.
struct InlineSlot(&'static AtomicBool);

#[repr(align(128))]
struct PaddedFlag(AtomicBool);

/// As many slots as `ottla.worker.threads` allows workers.
static SLOTS: [PaddedFlag; 1024] = [const { PaddedFlag(AtomicBool::new(false)) }; 1024];

impl InlineSlot {
    /// Claims one of the first `count` slots.
    fn claim(count: usize) -> Option<Self> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static NUMBER: usize = THREADS.fetch_add(1, Relaxed));
        let (before, after) = {
            let slots = SLOTS.get(..count).unwrap_or(&SLOTS);
            slots.split_at(NUMBER.with(|number| number.checked_rem(slots.len()))?)
        };
        let mut flags = after.iter().chain(before).map(|slot| &slot.0);
        flags.find(|is_taken| !is_taken.load(Relaxed) && !is_taken.swap(true, Relaxed)).map(Self)
    }
}

impl Drop for InlineSlot {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}
