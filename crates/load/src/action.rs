//! Workers that execute a scenario's action, one iteration at a time.

mod reader;
mod share;
mod transaction;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ottla_client::{Admin, Client, ClientError, NewTopic, OffsetSpec};
use ottla_types::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

use crate::check::Journal;
use crate::clock::Clock;
use crate::dispatch::{FinishedIteration, ScenarioRunner};
use crate::metric::Metric;
use crate::pacer::Iteration;
use crate::plan::{Action, AdminCall, Scenario};
use crate::segment::Segment;
use crate::topics::{self, Offsets, POLL_INTERVAL};
use reader::Reader;
pub(crate) use reader::start_readers;
use share::ShareWorker;
pub(crate) use share::configure_share_group;
use transaction::TransactionWorker;
use writer::Writer;

/// State shared by all scenarios of a run.
pub(crate) struct RunContext {
    pub(crate) run_id: u32,
    pub(crate) clock: Arc<Clock>,
    pub(crate) segment: Segment,
    /// Each topic's log end offsets before the run. The checks and standalone consumers start reading there.
    pub(crate) start_offsets: BTreeMap<String, Offsets>,
    pub(crate) journal: Mutex<Journal>,
}

impl RunContext {
    /// A name for the scenario that is unique across runs.
    fn unique_name(&self, scenario: &Scenario) -> String {
        format!("load-{:08x}-{}", self.run_id, scenario.name)
    }

    pub(crate) fn group_id(&self, scenario: &Scenario) -> String {
        scenario.group.clone().unwrap_or_else(|| self.unique_name(scenario))
    }
}

/// A task that executes iterations: either a producer shared by many virtual users (VUs), or a VU with its own clients.
pub(crate) struct Worker(WorkerKind);

enum WorkerKind {
    Produce(Box<Writer>),
    Transaction(Box<TransactionWorker>),
    /// A consumer group member. In a `churn` scenario, each iteration joins the group and leaves it after the given
    /// duration (the scenario's `stay`).
    Member(Option<Box<Reader>>, Option<Duration>),
    Share(Box<ShareWorker>),
    Admin(Admin, AdminCall),
}

impl Worker {
    pub(crate) fn new(runner: &Arc<ScenarioRunner>, index: usize) -> Self {
        Self(match runner.scenario.action {
            Action::Produce { .. } => {
                WorkerKind::Produce(Box::new(Writer::new(runner, index, None)))
            }
            Action::Transaction { abort_rate, .. } => {
                WorkerKind::Transaction(Box::new(TransactionWorker::new(runner, index, abort_rate)))
            }
            Action::Share { release_rate } => {
                WorkerKind::Share(Box::new(ShareWorker::new(runner, release_rate)))
            }
            Action::Consume => WorkerKind::Member(None, None),
            Action::Churn { stay } => WorkerKind::Member(None, Some(stay)),
            Action::Admin(call) => {
                WorkerKind::Admin(Admin::new(Client::new(runner.settings.client.clone())), call)
            }
        })
    }

    pub(crate) async fn prepare(&mut self) -> Result<(), ClientError> {
        match &mut self.0 {
            WorkerKind::Produce(writer) => writer.prepare().await,
            WorkerKind::Transaction(transactor) => transactor.writer.prepare().await,
            WorkerKind::Admin(admin, _) => admin.client().connect_to_any_broker().await.map(drop),
            WorkerKind::Member(..) | WorkerKind::Share(_) => Ok(()),
        }
    }

    /// Runs iterations until the inbox is closed. Closing it also interrupts the current iteration.
    pub(crate) async fn run(
        mut self,
        runner: Arc<ScenarioRunner>,
        mut inbox: UnboundedReceiver<Iteration>,
    ) {
        // A writer has its own loop, because its iterations overlap.
        if let WorkerKind::Produce(writer) = self.0 {
            return writer.run(inbox).await;
        }

        while let Some(iteration) = inbox.recv().await {
            let result = tokio::select! {
                result = self.run_iteration(&runner, iteration) => result,
                // A VU gets no iteration while it runs one, so this means that the inbox was closed.
                _ = inbox.recv() => break,
            };
            if let Err(error) = &result {
                runner.record_error(error);
                // Back off, so that immediate errors do not cause a busy loop.
                sleep(POLL_INTERVAL).await;
            }

            let is_rebalance = result.as_ref().is_err_and(is_caused_by_rebalance);
            runner.records.lock().rebalance_aborts += u64::from(is_rebalance);
            let has_failed = result.is_err() && !is_rebalance;
            runner.finish_iterations(&[FinishedIteration { iteration, has_failed }], runner.now());
            tokio::task::coop::consume_budget().await;
        }

        let _ = match self.0 {
            WorkerKind::Transaction(transactor) => timeout(CLOSE_TIMEOUT, transactor.close()).await,
            WorkerKind::Member(Some(reader), _) => timeout(CLOSE_TIMEOUT, reader.close()).await,
            WorkerKind::Share(member) => timeout(CLOSE_TIMEOUT, member.close()).await,
            _ => Ok(()),
        };
    }

    async fn run_iteration(
        &mut self,
        runner: &Arc<ScenarioRunner>,
        iteration: Iteration,
    ) -> Result<(), ClientError> {
        let join = || {
            Box::new(Reader::new_group_member(
                runner,
                runner.shared.group_id(&runner.scenario),
                &runner.scenario.topics,
            ))
        };

        match &mut self.0 {
            // `run` hands a writer over to its own loop.
            WorkerKind::Produce(_) => {}
            WorkerKind::Transaction(transactor) => transactor.run_transaction(iteration).await?,
            WorkerKind::Share(member) => member.run_iteration().await?,
            WorkerKind::Admin(admin, call) => {
                run_admin_call(admin, *call, runner, iteration).await?;
                runner.meter.lock().record_latency(Metric::Admin, runner.now(), iteration.due, 1);
            }
            WorkerKind::Member(reader, None) => {
                consume_iteration(reader.get_or_insert_with(join), runner).await?;
            }
            WorkerKind::Member(slot, Some(stay)) => {
                join_and_stay(slot.get_or_insert_with(join), runner, iteration, *stay).await?;
                if let Some(reader) = slot.take() {
                    reader.leave().await?;
                }
            }
        }
        Ok(())
    }
}

/// Polls until the scenario's VUs together have consumed one iteration's worth of records, or the reader is done.
async fn consume_iteration(
    reader: &mut Reader,
    runner: &ScenarioRunner,
) -> Result<(), ClientError> {
    while !take_surplus(runner) && !reader.is_done().await? {
        let count = reader.poll().await?.len() as u64;
        runner.surplus.fetch_add(count, Relaxed);
        if count > 0 && runner.is_ending() {
            break;
        }
    }
    Ok(())
}

/// Polls until the reader has joined its group, records how long that took, and keeps polling for `stay`.
async fn join_and_stay(
    reader: &mut Reader,
    runner: &ScenarioRunner,
    iteration: Iteration,
    stay: Duration,
) -> Result<(), ClientError> {
    while !reader.has_joined() {
        reader.poll().await?;
    }

    let joined = runner.now();
    runner.meter.lock().record_latency(Metric::Join, joined, iteration.due, 1);
    while runner.now() < joined + stay && !runner.is_ending() {
        reader.poll().await?;
    }
    Ok(())
}

/// Counts one iteration's worth of the consumed records, if there are enough.
fn take_surplus(runner: &ScenarioRunner) -> bool {
    let take = |surplus: u64| surplus.checked_sub(runner.scenario.records);
    runner.surplus.fetch_update(Relaxed, Relaxed, take).is_ok()
}

/// Whether a healthy coordinator returns this error to a member that commits offsets during a rebalance.
fn is_caused_by_rebalance(error: &ClientError) -> bool {
    use ErrorCode::{IllegalGeneration, RebalanceInProgress, StaleMemberEpoch};
    matches!(error.code(), Some(IllegalGeneration | RebalanceInProgress | StaleMemberEpoch))
}

async fn run_admin_call(
    admin: &Admin,
    call: AdminCall,
    runner: &ScenarioRunner,
    iteration: Iteration,
) -> Result<(), ClientError> {
    let topic_names: Vec<&str> = runner.scenario.topics.iter().map(String::as_str).collect();
    match call {
        AdminCall::Metadata => {
            // `None` requests all topics.
            let selected = if topic_names.is_empty() { None } else { Some(topic_names.as_slice()) };
            admin.client().metadata(selected, false).await?;
        }
        AdminCall::ListGroups => drop(admin.list_groups().await?),
        AdminCall::ListOffsets => {
            for topic in topic_names {
                topics::list_offsets(admin, topic, OffsetSpec::Latest).await?;
            }
        }
        AdminCall::CreateAndDelete => {
            let name =
                format!("load-{:08x}-{}-{}", runner.shared.run_id, runner.index, iteration.number);
            let topic = NewTopic { name: name.clone(), ..NewTopic::default() };
            admin.create_topics(&[topic], false).await?.pop().transpose()?;

            topics::delete(admin, &[name]).await?;
        }
    }

    Ok(())
}

/// The error code name that is reported as the `code` tag of the `kafka_errors` metric.
pub(crate) fn error_tag(error: &ClientError) -> &'static str {
    match (error.code(), error) {
        (Some(code), _) => code.name(),
        (_, ClientError::TimedOut { .. }) => ErrorCode::RequestTimedOut.name(),
        _ if error.is_connection_failure() => ErrorCode::NetworkException.name(),
        _ => CLIENT_ERROR,
    }
}

pub(crate) fn error_codes() -> impl Iterator<Item = &'static str> {
    (-1..i16::MAX).filter_map(ErrorCode::from_code).map(ErrorCode::name).chain([CLIENT_ERROR])
}

const CLIENT_ERROR: &str = "CLIENT_ERROR";
/// Timeout for leaving a group or aborting a transaction at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
