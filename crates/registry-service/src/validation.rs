//! Validates produced batches against the schemas of their topic.

mod framing;
mod prefixes;
mod records;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_config::SchemaValidationConfig;
use ottla_metrics::{Definition, label, table};
use ottla_partitions::Rejection;
use ottla_record::DecompressLimits;
use ottla_registry::State;
use ottla_types::{ErrorCode, MonoTime};
use tokio::sync::Semaphore;

use self::records::{BatchCheck, Freshness, Rules, Verdict};
use crate::context::Context;
use crate::topic::Snapshot;

/// Below the default timeouts of producers, so that they get the error and retry.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps the work on a thread that serves records proportional to the size of the request.
const INLINE_LIMITS: DecompressLimits =
    DecompressLimits { output_max: 4 << 20, ratio_free: 0, ratio_max: 16 };

/// Validates the batches of one topic.
pub struct TopicValidator {
    context: Arc<Context>,
    rules: Rules,
}

struct Job {
    batch: Bytes,
    threads: Arc<Semaphore>,
    deadline: MonoTime,
}

impl std::fmt::Debug for TopicValidator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TopicValidator").field(&self.rules.topic).finish()
    }
}

impl TopicValidator {
    pub(crate) fn new(context: Arc<Context>, topic: &str, config: SchemaValidationConfig) -> Self {
        Self { context, rules: Rules::new(topic, config) }
    }

    /// Validates a batch on this thread if that needs only known ids and little decompression. Returns `None` if it needs
    /// [`Self::validate`]. A topic that only counts accepts every batch at once.
    pub fn try_validate(self: &Arc<Self>, batch: &Bytes) -> Option<Result<(), Rejection>> {
        if !self.rules.needs_schemas() {
            let snapshot = self.context.topic.snapshot();
            let check = self.batch_check(&snapshot.state, Freshness::MaybeStale, INLINE_LIMITS);

            match check.run(batch, &|| false) {
                // The batch may only exceed these limits.
                Verdict::UnknownId | Verdict::Malformed(_) => {}
                verdict => return Some(self.conclude(verdict)),
            }
        }

        if self.rules.config.rejects {
            return None;
        }
        self.count_in_background(batch);
        Some(Ok(()))
    }

    fn count_in_background(self: &Arc<Self>, batch: &Bytes) {
        let Some(memory) = self.context.reserve_detached(batch.len()) else {
            return self.count(&table::SCHEMA_UNCHECKED_BATCHES, 1);
        };

        // A slice would keep its whole request in memory.
        let batch = Bytes::copy_from_slice(batch);
        let counting = self.clone().validate(batch, self.context.counting_threads.clone());
        self.context.runtime.spawn(async move { drop((counting.await, memory)) });
    }

    /// Validates a batch for which [`Self::try_validate`] has no result, on the registry's threads. If an id is unknown,
    /// it reads `_schemas` to its end. `threads` limits the threads of one client, so that it cannot delay all others.
    ///
    /// # Errors
    /// Returns `INVALID_RECORD` with the invalid records, or a retriable error if the registry is unavailable.
    pub async fn validate(
        self: Arc<Self>,
        batch: Bytes,
        threads: Arc<Semaphore>,
    ) -> Result<(), Rejection> {
        let job = Job { batch, threads, deadline: self.context.node.clock.now().after(TIMEOUT) };
        let topic = &self.context.topic;

        let checked = async {
            match self.check_on_worker(&job, topic.snapshot(), Freshness::MaybeStale).await {
                Verdict::UnknownId => {}
                verdict => return verdict,
            }

            match topic.catch_up().await {
                Ok(current) => self.check_on_worker(&job, current, Freshness::Current).await,
                Err(problem) => Verdict::Unchecked(problem),
            }
        };

        let verdict = tokio::time::timeout(TIMEOUT, checked).await;
        self.conclude(verdict.unwrap_or_else(|_| Verdict::timed_out()))
    }

    async fn check_on_worker(
        self: &Arc<Self>,
        job: &Job,
        snapshot: Arc<Snapshot>,
        freshness: Freshness,
    ) -> Verdict {
        let _thread = job.threads.acquire().await;

        let validator = self.clone();
        let batch = job.batch.clone();
        let deadline = job.deadline;
        let work = move || {
            let check =
                validator.batch_check(&snapshot.state, freshness, DecompressLimits::default());
            check.run(&batch, &|| validator.context.node.clock.now() > deadline)
        };

        let verdict = self.context.validators.run(work).await;
        verdict.unwrap_or_else(|| Verdict::Unchecked("validation was aborted".to_owned()))
    }

    fn batch_check<'a>(
        &'a self,
        state: &'a State,
        freshness: Freshness,
        limits: DecompressLimits,
    ) -> BatchCheck<'a> {
        BatchCheck { rules: &self.rules, state, cache: &self.context.cache, freshness, limits }
    }

    /// Counts a failure, and returns it unless the topic only counts.
    fn conclude(&self, verdict: Verdict) -> Result<(), Rejection> {
        let rejection = match verdict {
            Verdict::Valid => return Ok(()),
            Verdict::Malformed(rejection) => {
                self.count(&table::SCHEMA_INVALID_RECORDS, 1);
                rejection
            }
            Verdict::Invalid { count, errors } => {
                self.count(&table::SCHEMA_INVALID_RECORDS, count);
                invalid_records(errors)
            }
            Verdict::Unchecked(problem) => {
                self.count(&table::SCHEMA_UNCHECKED_BATCHES, 1);
                unchecked_batch(&problem)
            }
            Verdict::UnknownId => unreachable!("a current state has no unknown ids"),
        };

        if self.rules.config.rejects { Err(rejection) } else { Ok(()) }
    }

    fn count(&self, metric: &'static Definition, amount: u64) {
        let labels = label::Topic { topic: self.rules.topic.as_str() };
        self.context.node.metrics.counter(metric, &labels.pairs()).add(amount);
    }
}

fn invalid_records(errors: Vec<(i32, String)>) -> Rejection {
    let first =
        errors.first().map(|(index, reason)| format!("record {index} of the batch: {reason}"));
    let message = format!("schema validation failed for {}", first.unwrap_or_default());

    let mut rejection = Rejection::with_message(ErrorCode::InvalidRecord, message);
    rejection.record_errors = errors;
    rejection
}

/// All clients retry this error, and know that nothing was written.
fn unchecked_batch(problem: &str) -> Rejection {
    let message = format!("failed to validate the records' schemas: {problem}");
    Rejection::with_message(ErrorCode::NotEnoughReplicas, message)
}
