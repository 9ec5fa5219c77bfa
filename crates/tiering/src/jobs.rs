//! Runs copies, deletions and imports in the background, and reports their outcomes to the driver.

use std::sync::{Arc, mpsc};

use ottla_log::{ExportJob, FsStorage};
use ottla_metrics::table;
use ottla_partitions::Partition;
use ottla_sys::blocking::on_blocking_thread;
use ottla_sys::essential;
use ottla_tier::scheduler::{JobKind, Outcome};
use ottla_tier::{
    JobError, Plan, RemoteSegment, TopicIdPartition, copy_segment_before, delete_segments,
    start_deletion,
};
use ottla_types::Uuid;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::copy_check::find_copy;
use crate::driver::Message;
use crate::imports::Importer;

/// Dropping it cancels the job.
#[must_use]
pub(crate) struct JobHandle {
    _cancel: oneshot::Sender<()>,
}

/// Returns a future that runs `job` until it is cancelled, and then reports its outcome to the driver.
fn cancellable<F: Future<Output = Outcome>>(
    mut report: JobReport,
    job: F,
) -> (JobHandle, impl Future<Output = ()> + use<F>) {
    let (cancel, cancelled) = oneshot::channel();
    let run = async move {
        tokio::select! {
            biased;
            _ = cancelled => {}
            outcome = job => report.outcome = outcome,
        }
        drop(report);
    };
    (JobHandle { _cancel: cancel }, run)
}

/// Tells the driver that a job has ended, even if it panicked.
struct JobReport {
    driver: mpsc::Sender<Message>,
    partition: ottla_tier::PartitionId,
    kind: JobKind,
    outcome: Outcome,
}

impl Drop for JobReport {
    fn drop(&mut self) {
        let Self { partition, kind, outcome, .. } = *self;
        // Sending fails only after the driver has stopped.
        drop(self.driver.send(Message::JobEnded { partition, kind, outcome }));
    }
}

pub(crate) struct JobRunner {
    pub(crate) context: Arc<Context>,
    pub(crate) driver: mpsc::Sender<Message>,
}

impl JobRunner {
    fn report(&self, partition: &TopicIdPartition, kind: JobKind) -> JobReport {
        JobReport {
            driver: self.driver.clone(),
            partition: partition.id(),
            kind,
            outcome: Outcome::Failed,
        }
    }

    fn spawn(
        &self,
        report: JobReport,
        job: impl Future<Output = Outcome> + Send + 'static,
    ) -> JobHandle {
        let (handle, run) = cancellable(report, job);
        self.context.runtime.spawn(run);
        handle
    }

    pub(crate) fn start_copy(
        &self,
        partition: TopicIdPartition,
        replica: Arc<Partition>,
        plan: Plan,
    ) -> JobHandle {
        let context = self.context.clone();
        let report = self.report(&partition, JobKind::Copy);
        let (handle, copy) = cancellable(report, async move {
            let next = plan.after_copy.clone();
            let Some(job) = prepare_copy(&context, &partition, replica, plan).await else {
                return Outcome::Failed;
            };

            context.mark(&table::REMOTE_COPY_REQUESTS, &partition, 1);
            let id = std::iter::repeat_with(ottla_sys::random_bytes)
                .find_map(Uuid::from_random)
                .unwrap_or_default();
            let copied = check_and_copy(&context, &partition, id, job, next).await;
            context.store_check.record_copy(copied.is_ok());

            match &copied {
                Ok(RemoteSegment { offsets, bytes, .. }) => {
                    context.mark(&table::REMOTE_COPY_BYTES, &partition, (*bytes).into());
                    tracing::info!(%partition, base_offset = %offsets.start, bytes, %id, "copied a segment to remote storage");
                }
                Err(error) => {
                    context.mark(&table::REMOTE_COPY_ERRORS, &partition, 1);
                    context.warn(
                        "failed to copy a segment to remote storage; will retry",
                        &partition,
                        error,
                    );
                }
            }
            Outcome::of(&copied)
        });

        // A copy reads the disk and compresses without yielding, so it gets a thread of its own.
        let context = self.context.clone();
        self.context.transfers.spawn_blocking(move || {
            let _running = context.copy_threads.read();
            context.transfers.block_on(copy);
        });
        handle
    }

    pub(crate) fn start_copy_check(
        &self,
        partition: TopicIdPartition,
        copy: RemoteSegment,
    ) -> JobHandle {
        let context = self.context.clone();
        let report = self.report(&partition, JobKind::CopyCheck);
        self.spawn(report, async move { find_copy(&context, &partition, &copy).await })
    }

    pub(crate) fn start_import(
        &self,
        partition: TopicIdPartition,
        importer: Importer,
    ) -> JobHandle {
        let context = self.context.clone();
        let report = self.report(&partition, JobKind::Import);
        self.spawn(report, async move {
            let Err(error) = importer.run(&context, &partition).await else {
                return Outcome::Succeeded;
            };
            context.node.metrics.counter(&table::TIER_IMPORT_ERRORS, &[]).add(1);
            context.warn(
                "failed to import the segments of a read-only topic; will retry",
                &partition,
                &*error,
            );
            Outcome::Failed
        })
    }

    /// With `is_topic_deleted`, nothing is deleted until the controller confirms that.
    pub(crate) fn start_deletion(
        &self,
        partition: TopicIdPartition,
        segments: Vec<RemoteSegment>,
        is_topic_deleted: bool,
    ) -> JobHandle {
        let context = self.context.clone();
        let report = self.report(&partition, JobKind::Deletion);
        self.spawn(report, async move {
            if is_topic_deleted
                && !crate::deleted_topics::confirm_deletion(&context, &partition).await
            {
                return Outcome::Failed;
            }
            let count = segments.len() as u64;
            context.mark(&table::REMOTE_DELETE_REQUESTS, &partition, count);
            let deleted = check_and_delete(&context, &partition, &segments).await;
            match &deleted {
                Ok(()) => tracing::info!(%partition, count, "deleted remote segments"),
                Err(error) => {
                    context.mark(&table::REMOTE_DELETE_ERRORS, &partition, count);
                    context.warn("failed to delete remote segments; will retry", &partition, error);
                }
            }
            Outcome::of(&deleted)
        })
    }
}

/// Opens the segment on a thread of its own, because its disk may hang, and at normal priority, because that takes the
/// partition's lock. Returns `None` if it fails or the plan is outdated.
async fn prepare_copy(
    context: &Context,
    partition: &TopicIdPartition,
    replica: Arc<Partition>,
    plan: Plan,
) -> Option<ExportJob<FsStorage>> {
    let prepare = move || essential::run("tiering", || replica.prepare_tier_copy(&plan));

    // A new thread inherits the priority of the one that starts it, so a worker of the other runtime must do that.
    let start = async { tokio::task::spawn_blocking(|| on_blocking_thread(prepare)).await };
    let prepared = context.runtime.spawn(start).await.ok()?.ok()?;

    prepared.unwrap_or_else(|error| {
        context.mark(&table::REMOTE_COPY_ERRORS, partition, 1);
        context.warn("failed to open a segment for its copy; will retry", partition, &error);
        None
    })
}

async fn check_and_copy(
    context: &Arc<Context>,
    partition: &TopicIdPartition,
    id: Uuid,
    job: ExportJob<FsStorage>,
    next: Option<RemoteSegment>,
) -> Result<RemoteSegment, JobError> {
    context.store_check.before_copy(context, partition).await.map_err(JobError::Store)?;
    let listed = context.rollback_check.list(context, partition).await;

    let segment = copy_segment_before(
        job,
        next.as_ref(),
        (partition, id),
        &context.layout,
        &context.store,
        &context.metadata,
    )
    .await?;
    if let Some(keys) = listed {
        context.rollback_check.mark(context, partition, &keys).await;
    }

    Ok(segment)
}

/// In the wrong store, a deletion would succeed and leave the objects in the right one without their catalog entries.
async fn check_and_delete(
    context: &Context,
    partition: &TopicIdPartition,
    segments: &[RemoteSegment],
) -> Result<(), JobError> {
    if let Err(error) = context.store_check.identify(context).await {
        // If the objects are lost for good, this lets copies resume, and the first of them identifies the store.
        start_deletion(segments, partition, &context.metadata).await?;
        return Err(JobError::Store(error));
    }

    delete_segments(segments, partition, &context.layout, &context.store, &context.metadata).await
}
