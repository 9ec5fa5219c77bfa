//! Wakes tasks from threads outside their runtime, such as a flusher, at the cost of one thread wakeup instead of two.
//!
//! When another thread wakes a task, tokio wakes a worker, which then wakes a second one to look for further tasks. It
//! does not do that for an I/O event. While all workers are parked, the wakeup therefore travels through a pipe.
//! Otherwise it is direct, because a busy runtime polls for I/O events less promptly than for woken tasks.

use std::cell::Cell;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use ottla_sys::essential;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::runtime::{Handle, RuntimeMetrics};

thread_local! {
    /// Whether this thread has polled a relayed task. It then wakes tasks directly, without reading the state of the
    /// other workers.
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
}

type WakerQueue = Mutex<Vec<Waker>>;

/// The relay of one runtime. Dropping it closes the pipe, which ends its task.
pub(crate) struct WakeRelay {
    queue: Arc<WakerQueue>,
    /// Gets a byte whenever the queue stops being empty. It is nonblocking.
    pipe: File,
    runtime: RuntimeMetrics,
}

/// Takes the place of a task's own waker.
struct RelayedWaker {
    task: Waker,
    relay: Arc<WakeRelay>,
}

impl WakeRelay {
    /// Starts a relay on the current runtime; `None` if that has only one worker.
    pub(crate) fn start() -> io::Result<Option<Arc<Self>>> {
        let runtime = Handle::current().metrics();
        if runtime.num_workers() == 1 {
            return Ok(None);
        }

        let (sender, receiver) = pipe::pipe()?;
        let pipe = File::from(sender.into_nonblocking_fd()?);
        let queue = Arc::default();
        tokio::spawn(essential::task("wake relay", wake_queued(receiver, Arc::clone(&queue))));

        Ok(Some(Arc::new(Self { queue, pipe, runtime })))
    }

    /// Runs a future whose wakeups use the relay. Call it from a task of the relay's runtime.
    pub(crate) async fn run<F: Future>(self: Arc<Self>, mut future: Pin<&mut F>) -> F::Output {
        let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let waker = Waker::from(Arc::new(RelayedWaker { task, relay: self }));

        poll_fn(|_| {
            IS_WORKER.set(true);
            future.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// The result may be out of date. If a worker has just started a long call, a relayed wakeup waits until the runtime
    /// polls for I/O again, as does a request that arrives at that moment.
    fn are_all_workers_parked(&self) -> bool {
        let is_parked = |worker| self.runtime.worker_park_unpark_count(worker) % 2 == 1;

        (0..self.runtime.num_workers()).all(is_parked)
    }

    fn push(&self, task: &Waker) {
        let mut queue = self.queue.lock();
        let is_first = queue.is_empty();

        // One commit wakes a connection once for each of its requests.
        if !queue.last().is_some_and(|last| last.will_wake(task)) {
            queue.push(task.clone());
        }
        drop(queue);

        if is_first && (&self.pipe).write_all(&[0]).is_err() {
            wake_all(&self.queue, &mut Vec::new());
        }
    }
}

impl Wake for RelayedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !IS_WORKER.get() && self.relay.are_all_workers_parked() {
            self.relay.push(&self.task);
        } else {
            self.task.wake_by_ref();
        }
    }
}

/// The relay's task. A read fails only when the runtime shuts down.
async fn wake_queued(mut pipe: pipe::Receiver, queue: Arc<WakerQueue>) {
    let mut spare = Vec::new();

    // After a short read, tokio waits for the next event without reading again.
    while let Ok(1..) = pipe.read(&mut [0; 16]).await {
        wake_all(&queue, &mut spare);
    }
}

/// `spare` is an empty buffer, which is swapped with the queue's to save allocations.
fn wake_all(queue: &WakerQueue, spare: &mut Vec<Waker>) {
    std::mem::swap(&mut *queue.lock(), spare);
    spare.drain(..).for_each(Waker::wake);
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;
    use std::time::{Duration, Instant};

    use tokio::runtime::{Builder, Runtime};
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn start_runtime(workers: usize) -> (Runtime, Option<Arc<WakeRelay>>) {
        let runtime = Builder::new_multi_thread().worker_threads(workers).enable_io().build();
        let runtime = runtime.unwrap();
        let relay = runtime.block_on(async { WakeRelay::start() }).unwrap();

        (runtime, relay)
    }

    /// A relayed task that responds to each message.
    struct Echo {
        requests: UnboundedSender<()>,
        responses: mpsc::Receiver<()>,
    }

    impl Echo {
        fn spawn(runtime: &Runtime, relay: &Arc<WakeRelay>) -> Self {
            let (requests, mut received) = unbounded_channel();
            let (respond, responses) = mpsc::channel();
            let echo = async move {
                while received.recv().await.is_some() {
                    respond.send(()).unwrap();
                }
            };

            let relay = Arc::clone(relay);
            runtime.spawn(async move { relay.run(pin!(echo)).await });
            Self { requests, responses }
        }

        fn call(&self) {
            self.requests.send(()).unwrap();
            self.responses.recv_timeout(TIMEOUT).unwrap();
        }
    }

    fn wait_until(condition: impl Fn() -> bool) {
        let start = Instant::now();
        while !condition() {
            assert!(start.elapsed() < TIMEOUT);
            std::thread::yield_now();
        }
    }

    #[test]
    fn idle_runtime_unparks_one_worker() {
        const CALLS: u64 = 200;

        let (runtime, relay) = start_runtime(4);
        let relay = relay.unwrap();
        let echo = Echo::spawn(&runtime, &relay);

        for _ in 0..CALLS {
            wait_until(|| relay.are_all_workers_parked());
            echo.call();
        }

        // Direct wakeups take two each. The margin covers the start, and workers that were only about to park.
        let parks: u64 = (0..4).map(|worker| relay.runtime.worker_park_count(worker)).sum();
        assert!(parks < CALLS * 3 / 2, "{parks}");
    }

    #[test]
    fn concurrent_wakeups_are_not_lost() {
        let (runtime, relay) = start_runtime(2);
        let relay = relay.unwrap();

        std::thread::scope(|scope| {
            for _ in 0..3 {
                let echo = Echo::spawn(&runtime, &relay);
                scope.spawn(move || (0..2000).for_each(|_| echo.call()));
            }
        });
    }

    /// The blocked worker was the one that polled for I/O events, so the wakeup must not use the pipe.
    #[test]
    fn blocked_worker_does_not_delay_a_wakeup() {
        let (runtime, relay) = start_runtime(2);
        let relay = relay.unwrap();
        let echo = Echo::spawn(&runtime, &relay);

        let (block, is_told_to_block) = tokio::sync::oneshot::channel();
        let (has_blocked, blocked) = mpsc::channel();
        let (_unblock, unblocked) = mpsc::channel::<()>();
        let blocker = async move {
            is_told_to_block.await.unwrap();
            has_blocked.send(()).unwrap();
            let _ = unblocked.recv();
        };

        let blockers_relay = Arc::clone(&relay);
        runtime.spawn(async move { blockers_relay.run(pin!(blocker)).await });
        wait_until(|| relay.runtime.global_queue_depth() == 0);
        echo.call();
        wait_until(|| relay.are_all_workers_parked());

        block.send(()).unwrap();
        blocked.recv_timeout(TIMEOUT).unwrap();
        echo.call();
    }

    #[test]
    fn task_of_the_relay_ends_after_the_last_relayed_task() {
        let (runtime, relay) = start_runtime(2);
        let echo = Echo::spawn(&runtime, &relay.unwrap());

        echo.call();
        drop(echo);
        wait_until(|| runtime.metrics().num_alive_tasks() == 0);
    }

    #[test]
    fn single_worker_needs_no_relay() {
        assert!(start_runtime(1).1.is_none());
    }
}
