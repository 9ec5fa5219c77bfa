//! Blocking calls inside synchronous callbacks, which cannot await `spawn_blocking`, and yielding next to such calls.

use std::cell::Cell;
use std::task::Poll;

use tokio::runtime::{Handle, RuntimeFlavor};

thread_local!(static SERVICE_MAY_BLOCK: Cell<bool> = const { Cell::new(false) });

/// Whether a service may wait for a disk now, in its call or in the first poll of a response. That is so if the
/// connection has a [dedicated thread](crate::Service::wants_dedicated_thread), and all requests of its client have
/// been read.
pub fn may_block() -> bool {
    SERVICE_MAY_BLOCK.get()
}

pub(crate) fn set_may_block(may_block: bool) {
    SERVICE_MAY_BLOCK.set(may_block);
}

/// Runs a function that may block. On a multi-threaded runtime, another thread takes over this thread's tasks in the
/// meantime.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Lets other tasks run. `yield_now` would park this task in a list that only its current worker reads, so it would
/// stall if that worker then blocked on a hung disk. Other workers can steal it from the run queue.
pub(crate) async fn yield_to_run_queue() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
