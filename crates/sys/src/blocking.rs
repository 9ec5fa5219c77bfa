//! Announces calls that a hung disk can block for ever, so that an async runtime can keep a worker thread free.
//!
//! Without a [hook](set_hook), the calls simply run.

use std::cell::Cell;
use std::sync::OnceLock;

/// Why a call may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BlockingCall {
    /// A file system call, which usually returns within microseconds.
    Disk,
    /// A wait for a lock that has already been held for unusually long.
    Lock,
    /// A write to a file, which the kernel pauses if the disk cannot keep up.
    Write,
}

/// Runs the closure exactly once, on the calling thread.
pub type Hook = fn(BlockingCall, &mut dyn FnMut());

static HOOK: OnceLock<Hook> = OnceLock::new();

/// Sets the hook of this process. Only the first call has an effect.
pub fn set_hook(hook: Hook) {
    HOOK.get_or_init(|| hook);
}

thread_local!(static MAY_BLOCK: Cell<bool> = const { Cell::new(false) });

/// Runs `work` without the hook, on a thread that has no other tasks.
pub fn on_blocking_thread<T>(work: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            MAY_BLOCK.set(self.0);
        }
    }
    let _restore = Restore(MAY_BLOCK.replace(true));
    work()
}

pub(crate) fn has_hook() -> bool {
    HOOK.get().is_some()
}

/// Runs a file system call through the hook.
#[inline]
pub fn disk_call<T>(call: impl FnOnce() -> T) -> T {
    run(BlockingCall::Disk, call)
}

/// Runs a write to a file through the hook.
#[inline]
pub fn disk_write<T>(write: impl FnOnce() -> T) -> T {
    run(BlockingCall::Write, write)
}

#[inline]
pub(crate) fn run<T>(kind: BlockingCall, call: impl FnOnce() -> T) -> T {
    let hook = match HOOK.get() {
        Some(hook) if !MAY_BLOCK.get() => hook,
        _ => return call(),
    };

    let mut call = Some(call);
    let mut result = None;
    hook(kind, &mut || result = call.take().map(|call| call()));
    result.expect("the hook runs the call exactly once")
}
