//! Workers that execute a scenario's action, one iteration at a time.

mod reader;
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
use crate::dispatch::Running;
use crate::metric::Metric;
use crate::pacer::Iteration;
use crate::plan::{Action, AdminCall, Scenario};
use crate::segment::Segment;
use crate::topics::{self, Offsets, PAUSE};
use reader::Reader;
pub(crate) use reader::start_readers;
use transaction::Transactor;
use writer::Writer;

/// State shared by all scenarios of a run.
pub(crate) struct Shared {
    pub(crate) run: u32,
    pub(crate) clock: Arc<Clock>,
    pub(crate) segment: Segment,
    /// Each topic's end offsets before the run, where reading starts.
    pub(crate) starts: BTreeMap<String, Offsets>,
    pub(crate) journal: Mutex<Journal>,
}

impl Shared {
    /// A name for the scenario that is unique across runs.
    fn name_for(&self, scenario: &Scenario) -> String {
        format!("load-{:08x}-{}", self.run, scenario.name)
    }

    pub(crate) fn group_of(&self, scenario: &Scenario) -> String {
        scenario.group.clone().unwrap_or_else(|| self.name_for(scenario))
    }
}

/// Either a producer shared by many virtual users (VUs), or one VU with its own clients.
pub(crate) struct Worker(Kind);

enum Kind {
    Produce(Box<Writer>),
    Transaction(Box<Transactor>),
    /// A consumer group member. If a duration is set, each iteration joins the group and leaves after that long.
    Member(Option<Box<Reader>>, Option<Duration>),
    Admin(Admin, AdminCall),
}

impl Worker {
    pub(crate) fn new(running: &Arc<Running>, place: usize) -> Self {
        Self(match running.scenario.action {
            Action::Produce { .. } => Kind::Produce(Box::new(Writer::new(running, place, None))),
            Action::Transaction { abort_rate, .. } => {
                Kind::Transaction(Box::new(Transactor::new(running, place, abort_rate)))
            }
            Action::Consume => Kind::Member(None, None),
            Action::Churn { stay } => Kind::Member(None, Some(stay)),
            Action::Admin(call) => {
                Kind::Admin(Admin::new(Client::new(running.settings.client.clone())), call)
            }
        })
    }

    pub(crate) async fn prepare(&mut self) -> Result<(), ClientError> {
        match &mut self.0 {
            Kind::Produce(writer) => writer.prepare().await,
            Kind::Transaction(transactor) => transactor.writer.prepare().await,
            Kind::Admin(admin, _) => admin.client().bootstrap().await.map(drop),
            Kind::Member(..) => Ok(()),
        }
    }

    /// Runs iterations until the inbox is closed. Closing it also interrupts the current iteration.
    pub(crate) async fn run(
        mut self,
        running: Arc<Running>,
        mut inbox: UnboundedReceiver<Iteration>,
    ) {
        if let Kind::Produce(writer) = self.0 {
            return writer.run(inbox).await;
        }
        while let Some(iteration) = inbox.recv().await {
            let done = tokio::select! {
                done = self.iterate(&running, iteration) => done,
                _ = inbox.recv() => break,
            };
            if let Err(error) = done {
                running.note_error(&error);
                // Back off, so that immediate errors do not cause a busy loop.
                sleep(PAUSE).await;
            }
            running.finish(&[iteration], running.now());
            tokio::task::coop::consume_budget().await;
        }
        let _ = match self.0 {
            Kind::Transaction(transactor) => timeout(CLOSE_MAX, transactor.close()).await,
            Kind::Member(Some(reader), _) => timeout(CLOSE_MAX, reader.close()).await,
            _ => Ok(()),
        };
    }

    async fn iterate(
        &mut self,
        running: &Arc<Running>,
        iteration: Iteration,
    ) -> Result<(), ClientError> {
        let join = || {
            Box::new(Reader::member(
                running,
                running.shared.group_of(&running.scenario),
                &running.scenario.topics,
            ))
        };
        match &mut self.0 {
            Kind::Produce(_) => {}
            Kind::Transaction(transactor) => transactor.transact(iteration).await?,
            Kind::Admin(admin, call) => {
                administer(admin, *call, running, iteration).await?;
                running.meter.lock().time(Metric::Admin, running.now(), iteration.due, 1);
            }
            Kind::Member(reader, None) => {
                let reader = reader.get_or_insert_with(join);
                let take = |surplus: u64| surplus.checked_sub(running.scenario.records);
                while running.surplus.fetch_update(Relaxed, Relaxed, take).is_err()
                    && !running.is_ending()
                {
                    running.surplus.fetch_add(reader.poll().await?.len() as u64, Relaxed);
                }
            }
            Kind::Member(slot, Some(stay)) => {
                let reader = slot.get_or_insert_with(join);
                while !reader.has_joined() {
                    reader.poll().await?;
                }
                let joined = running.now();
                running.meter.lock().time(Metric::Join, joined, iteration.due, 1);
                while running.now() < joined + *stay {
                    reader.poll().await?;
                }
                if let Some(reader) = slot.take() {
                    reader.close().await;
                }
            }
        }
        Ok(())
    }
}

async fn administer(
    admin: &Admin,
    call: AdminCall,
    running: &Running,
    iteration: Iteration,
) -> Result<(), ClientError> {
    let named: Vec<&str> = running.scenario.topics.iter().map(String::as_str).collect();
    match call {
        AdminCall::Metadata => {
            drop(admin.client().metadata((!named.is_empty()).then_some(&named), false).await?)
        }
        AdminCall::ListGroups => drop(admin.list_groups().await?),
        AdminCall::ListOffsets => {
            for topic in named {
                topics::offsets(admin, topic, OffsetSpec::Latest).await?;
            }
        }
        AdminCall::CreateAndDelete => {
            let name =
                format!("load-{:08x}-{}-{}", running.shared.run, running.number, iteration.number);
            admin
                .create_topics(&[NewTopic { name: name.clone(), ..NewTopic::default() }], false)
                .await?
                .pop()
                .transpose()?;
            topics::delete(admin, &[name]).await?;
        }
    }
    Ok(())
}

/// The value of the `code` tag for an error.
pub(crate) fn code_of(error: &ClientError) -> &'static str {
    match (error.code(), error) {
        (Some(code), _) => code.name(),
        (_, ClientError::TimedOut { .. }) => ErrorCode::RequestTimedOut.name(),
        _ if error.is_connection() => ErrorCode::NetworkException.name(),
        _ => CLIENT_ERROR,
    }
}

pub(crate) fn error_codes() -> impl Iterator<Item = &'static str> {
    (-1..i16::MAX).filter_map(ErrorCode::from_code).map(ErrorCode::name).chain([CLIENT_ERROR])
}

const CLIENT_ERROR: &str = "CLIENT_ERROR";
/// Timeout for leaving a group or aborting a transaction at shutdown.
const CLOSE_MAX: Duration = Duration::from_secs(10);
