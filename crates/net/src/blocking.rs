//! Blocking calls inside synchronous callbacks, which cannot await `spawn_blocking`.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs a function that may block. On a multi-threaded runtime, another thread takes over this thread's tasks in the
/// meantime.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
