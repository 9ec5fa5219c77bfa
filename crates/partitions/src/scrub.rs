//! Verifies closed segments in the background at a limited rate, so that corruption is found before a client needs the
//! records.
//!
//! Every `ottla.scrub.interval.ms` a thread reads each log once and exits. Findings are logged, counted, and listed at
//! `/scrub`. Corrupt indexes are rebuilt. Lost records are re-replicated if another replica is in sync; otherwise the
//! partition is left as is, so that its intact records can be served.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ottla_log::{FsStorage, Storage, VerificationReport};
use ottla_node_context::NodeContext;
use ottla_sys::threads::{Condvar, Mutex, Thread};
use ottla_types::{TopicPartition, WallTime};

use crate::directories::LogDirectories;
use crate::io_throttle::Throttle;
use crate::partition::Partition;
use crate::partitions::Partitions;

/// A node's background log verifier.
pub struct LogScrubber<S: Storage = FsStorage> {
    node: Arc<NodeContext>,
    partitions: Arc<Partitions<S>>,
    directories: Arc<LogDirectories<S>>,
    running: Mutex<Option<Thread>>,
    stopped: AtomicBool,
    /// The rate limiter. Its mutex is also the one paired with `wakeup`.
    throttle: Mutex<Throttle>,
    wakeup: Condvar,
    bytes: AtomicU64,
    passes: AtomicU64,
    corrupt: AtomicU64,
    /// The latest result for each partition that has closed segments.
    results: Mutex<BTreeMap<TopicPartition, (WallTime, VerificationReport)>>,
}

impl<S: Storage> LogScrubber<S> {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        partitions: Arc<Partitions<S>>,
        directories: Arc<LogDirectories<S>>,
    ) -> Self {
        Self {
            node,
            partitions,
            directories,
            running: Mutex::default(),
            stopped: AtomicBool::new(false),
            throttle: Mutex::default(),
            wakeup: Condvar::default(),
            bytes: AtomicU64::new(0),
            passes: AtomicU64::new(0),
            corrupt: AtomicU64::new(0),
            results: Mutex::default(),
        }
    }

    /// Starts a pass, unless one is in progress or scrubbing is disabled.
    pub fn start_pass(self: &Arc<Self>) {
        self.start(run_pass);
    }

    /// Verifies a partition that seems to be corrupt. Returns false if a pass is in progress or scrubbing is disabled.
    pub fn start_partition(self: &Arc<Self>, partition: Arc<Partition<S>>) -> bool {
        self.start(move |scrub| _ = scrub_partition(scrub, &partition, &mut 0))
    }

    fn start(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) -> bool {
        let config = self.node.config.load();
        let mut running = self.running.lock();
        let busy = running.as_ref().is_some_and(|thread| !thread.is_finished());
        if config.scrub.bytes_per_second == 0 || busy || self.stopped.load(Ordering::Acquire) {
            return false;
        }
        let scrubber = self.clone();
        let thread = Thread::spawn("scrub".into(), move || work(&scrubber));
        match thread {
            Ok(thread) => *running = Some(thread),
            Err(error) => tracing::error!(%error, "failed to spawn the scrub thread"),
        }
        true
    }

    /// Aborts the current pass and stops scrubbing.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        drop(self.throttle.lock());
        self.wakeup.notify_all();
        let running = self.running.lock().take();
        if running.is_some_and(|thread| !thread.join()) {
            tracing::error!("the scrub thread panicked");
        }
    }

    /// Bytes verified since startup.
    pub fn bytes_verified(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    /// Number of completed passes.
    pub fn completed_passes(&self) -> u64 {
        self.passes.load(Ordering::Acquire)
    }

    /// Number of corrupt partitions in the last pass or so far in the current one, whichever is higher.
    pub fn corrupt_partition_count(&self) -> u64 {
        self.corrupt.load(Ordering::Acquire)
    }

    /// The latest result for each partition, with its time. Partitions without closed segments have no entry.
    pub fn results(&self) -> BTreeMap<TopicPartition, (WallTime, VerificationReport)> {
        self.results.lock().clone()
    }

    fn prune_results(&self, partitions: &[Arc<Partition<S>>]) {
        let hosted: BTreeSet<_> =
            partitions.iter().map(|partition| partition.topic_partition()).collect();
        self.results.lock().retain(|name, _| hosted.contains(name));
    }

    /// Waits until the rate limit allows more reads. Breaks if the node is shutting down or scrubbing is disabled.
    fn wait_for_throttle(&self, bytes: usize) -> ControlFlow<()> {
        self.bytes.fetch_add(bytes as u64, Ordering::AcqRel);
        let rate = self.node.config.load().scrub.bytes_per_second;
        let rate = u32::try_from(rate).unwrap_or(u32::MAX);
        let mut throttle = self.throttle.lock();
        let until = throttle.charge(self.node.clock.now(), bytes, Some(rate.into()));
        loop {
            if self.stopped.load(Ordering::Acquire) || rate == 0 {
                return ControlFlow::Break(());
            }
            let wait = until.since(self.node.clock.now());
            if wait.is_zero() {
                return ControlFlow::Continue(());
            }
            self.wakeup.wait_for(&mut throttle, wait);
        }
    }
}

fn run_pass<S: Storage>(scrub: &LogScrubber<S>) {
    let mut corrupt = 0;
    let partitions = scrub.partitions.all();
    scrub.prune_results(&partitions);
    for partition in partitions {
        if scrub_partition(scrub, &partition, &mut corrupt).is_break() {
            return;
        }
    }
    scrub.corrupt.store(corrupt, Ordering::Release);
    scrub.passes.fetch_add(1, Ordering::AcqRel);
}

/// Verifies and repairs one log, and adds it to `corrupt` if it is. Breaks if scrubbing has been stopped.
fn scrub_partition<S: Storage>(
    scrub: &LogScrubber<S>,
    partition: &Partition<S>,
    corrupt: &mut u64,
) -> ControlFlow<()> {
    match verify(scrub, partition) {
        Ok(None) => {}
        Ok(Some(verified)) => {
            *corrupt += u64::from(!verified.findings.is_empty());
            scrub.corrupt.fetch_max(*corrupt, Ordering::AcqRel);
            log_findings(partition, &verified);
            partition.repair_indexes_and_epochs(&verified);
            if let Some(from) = verified.lost_from() {
                scrub.directories.start_repair(partition, from);
            }
            if verified.stopped {
                return ControlFlow::Break(());
            }
            let result = (scrub.node.clock.wall(), verified);
            scrub.results.lock().insert(partition.topic_partition().clone(), result);
        }
        Err(error) => {
            let name = partition.topic_partition();
            tracing::error!(partition = %name, %error, "failed to read a log for verification");
        }
    }
    ControlFlow::Continue(())
}

/// Verifies one log; `None` if it has no closed segments.
fn verify<S: Storage>(
    scrub: &LogScrubber<S>,
    partition: &Partition<S>,
) -> io::Result<Option<VerificationReport>> {
    let Some(job) = partition.with_log(|log| log.prepare_scrub()).flatten() else {
        return Ok(None);
    };
    let verified = job.run(&mut |bytes| scrub.wait_for_throttle(bytes))?;
    // A log that was deleted in the meantime has no result.
    Ok(partition.with_log(|log| log.complete_scrub(job, verified)))
}

fn log_findings<S: Storage>(partition: &Partition<S>, verified: &VerificationReport) {
    let name = partition.topic_partition();
    for finding in &verified.findings {
        tracing::error!(partition = %name, %finding, "scrub found corruption in a log");
    }
    let VerificationReport { segments, batches, bytes, .. } = verified;
    if verified.findings.is_empty() && !verified.stopped {
        tracing::debug!(partition = %name, segments, batches, bytes, "scrub found no corruption in a log");
    }
}
