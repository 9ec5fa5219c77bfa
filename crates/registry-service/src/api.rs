//! Executes requests on a state that is recent enough, and commits their records.

use std::sync::Arc;
use std::time::Duration;

use ottla_config::RegistryConfig;
use ottla_registry::{
    ApiError, Operation, Outcome, Request, RequestKind, Resource, Settings, TOPIC, execute,
};
use ottla_types::MonoTime;
use serde_json::json;

use crate::Caller;
use crate::context::Context;
use crate::service::{is_managed, is_restoring};
use crate::topic::{AppendError, Appended, Snapshot, mirror_obstacle, owning_mirror};

/// Below the timeouts of Confluent's clients, so that they get the reason.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// Below the timeout of `ottla doctor`, which would otherwise take the registry for unreachable.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request may wait for a thread and run on it.
const WORKER_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest pause after losing a race with another broker.
const JITTER_MICROS_MAX: u64 = 5_000;

/// Error codes of the API. The first three digits are the HTTP status.
pub(crate) mod code {
    pub(crate) const UNAUTHENTICATED: u32 = 40101;
    pub(crate) const DENIED: u32 = 40301;
    pub(crate) const NOT_PERMITTED_IN_MODE: u32 = 42205;
    pub(crate) const TOO_LARGE: u32 = 42209;
    pub(crate) const STORE_ERROR: u32 = 50001;
    pub(crate) const TIMED_OUT: u32 = 50002;
    pub(crate) const UNAVAILABLE: u32 = 50301;
}

pub(crate) struct Api {
    context: Arc<Context>,
    settings: Settings,
    replication_factor: u32,
}

/// A request and its sender.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) request: Arc<Request>,
    pub(crate) caller: Arc<dyn Caller>,
}

impl Api {
    pub(crate) fn new(context: Arc<Context>, config: &RegistryConfig) -> Self {
        let mut settings = Settings::default();
        context.node.cluster_id().clone_into(&mut settings.cluster_id);
        settings.rejects_warnings = config.rejects_warnings;
        settings.text_bytes_max = usize::try_from(config.text_bytes_max).unwrap_or(usize::MAX);

        Self { context, settings, replication_factor: config.replication_factor }
    }

    /// A write must not be cancelled, or it could take effect without a line in the audit log.
    pub(crate) async fn handle(&self, call: &Call) -> Result<Outcome, ApiError> {
        let latest = self.context.topic.snapshot();

        match call.request.kind() {
            RequestKind::Static => self.execute(call, latest).await,
            RequestKind::ById => match self.execute(call, latest).await {
                Ok(outcome) if !outcome.is_provisional => Ok(outcome),
                _ => Ok(self.execute_on_current(call).await?.1),
            },
            RequestKind::Write => self.write(call).await,
            _ => Ok(self.execute_on_current(call).await?.1),
        }
    }

    /// The response to `GET /ottla/status`.
    pub(crate) async fn status(&self, caller: &dyn Caller) -> Result<String, ApiError> {
        if !caller.require(Operation::DescribeConfigs, Resource::Cluster) {
            return Err(ApiError::new(
                code::DENIED,
                "the status needs DescribeConfigs on the cluster",
            ));
        }

        let topic = &self.context.topic;
        let problem = match tokio::time::timeout(STATUS_TIMEOUT, topic.catch_up()).await {
            Ok(caught_up) => caught_up.err(),
            Err(_) => Some(format!("timed out reading {TOPIC} to its end")),
        };
        let snapshot = topic.snapshot();
        let image = self.context.node.image.load_full();
        let mirror = owning_mirror(&image);
        // The registry will create a missing topic itself.
        let is_managed = mirror.is_none() && (snapshot.topic.is_none() || is_managed(&image));
        let is_restoring = is_restoring(&image);

        let describe = move || {
            let stats = snapshot.state.stats();
            let mut obstacles = snapshot.state.takeover_obstacles();
            obstacles.extend(mirror_obstacle(&image));

            json!({
                "managed": is_managed,
                "restoring": is_restoring,
                "mirror": mirror,
                "promoted": snapshot.is_unwritten_since_promotion(&image),
                "current": problem.is_none(),
                "offset": snapshot.end.0,
                "subjects": stats.subjects,
                "versions": stats.versions,
                "unreadable_records": stats.unreadable_records,
                "highest_ids": highest_ids(&snapshot.state),
                "takeover_obstacles": obstacles,
                "handback_warnings": snapshot.state.handback_warnings(),
                "problem": problem,
            })
            .to_string()
        };
        self.context.readers.run(describe).await.ok_or_else(internal_error)
    }

    async fn write(&self, call: &Call) -> Result<Outcome, ApiError> {
        let Context { node, topic, .. } = &*self.context;
        let deadline = node.clock.now().after(WRITE_TIMEOUT);
        let mut turn = None;

        while node.clock.now() < deadline {
            let (snapshot, mut outcome) = self.execute_on_current(call).await?;
            if outcome.records.is_empty() {
                return Ok(outcome);
            }

            // Most registrations change nothing, so only the others queue up.
            if turn.is_none() {
                let waiting =
                    tokio::time::timeout(node.clock.time_until(deadline), topic.write_turn.lock());
                let Ok(guard) = waiting.await else { break };
                turn = Some(guard);
                if !Arc::ptr_eq(&snapshot, &topic.snapshot()) {
                    continue;
                }
            }

            if !self.prepare_topic(&snapshot, deadline).await? {
                continue;
            }

            let records = std::mem::take(&mut outcome.records);
            let change = outcome.audit.as_deref().unwrap_or("changed the schema registry");
            match topic.append(&snapshot, records, deadline).await {
                Ok(Appended::Preempted) => {}
                Ok(Appended::Committed) => {
                    call.caller.log_change(change);
                    return Ok(outcome);
                }
                Err(error) => {
                    // If the write commits later, the client's retry changes nothing, and so logs nothing.
                    if matches!(error, AppendError::TimedOut(_)) {
                        call.caller.log_change(&format!("possibly {change}"));
                    }
                    return Err(error.into());
                }
            }

            let jitter = u64::from_be_bytes(ottla_sys::random_bytes()) % JITTER_MICROS_MAX;
            tokio::time::sleep(Duration::from_micros(jitter)).await;
        }

        Err(ApiError::new(
            code::TIMED_OUT,
            "timed out waiting for other writes; nothing was changed",
        ))
    }

    /// Returns whether a request's records may follow `snapshot`. Otherwise it has taken a step towards that, and the
    /// request must be executed again. The caller holds the turn to write.
    async fn prepare_topic(
        &self,
        snapshot: &Arc<Snapshot>,
        deadline: MonoTime,
    ) -> Result<bool, ApiError> {
        let Context { node, topic, .. } = &*self.context;
        let image = node.image.load_full();

        if let Some(obstacle) = mirror_obstacle(&image) {
            let message = format!("this registry is read-only: {obstacle}");
            return Err(ApiError::new(code::NOT_PERMITTED_IN_MODE, message));
        }
        if snapshot.topic.is_none() {
            let created = topic.create(self.replication_factor).await;
            created.map_err(|problem| ApiError::new(code::STORE_ERROR, problem))?;
            return Ok(false);
        }

        match (snapshot.promotion_record(&image), is_managed(&image)) {
            (None, true) => return Ok(true),
            (None, false) => return Err(read_only_error()),
            (Some(record), true) => {
                // If another broker has written first, the next attempt sees that.
                topic.append(snapshot, vec![record], deadline).await?;
            }
            (Some(_), false) => self.take_over_promoted_topic(snapshot.clone()).await?,
        }
        Ok(false)
    }

    async fn take_over_promoted_topic(&self, snapshot: Arc<Snapshot>) -> Result<(), ApiError> {
        let failed = |code, reason: String| {
            let message = format!(
                "this registry could not take over the promoted topic {TOPIC}; run `ottla schema take-over`: {reason}"
            );
            ApiError::new(code, message)
        };

        // The obstacles name subjects, which the caller may not be allowed to describe.
        let is_blocked = move || !snapshot.state.takeover_obstacles().is_empty();
        if self.context.readers.run(is_blocked).await.ok_or_else(internal_error)? {
            let reason = "it has records that Ottla does not serve".to_owned();
            return Err(failed(code::NOT_PERMITTED_IN_MODE, reason));
        }

        self.context.topic.take_over().await.map_err(|reason| failed(code::STORE_ERROR, reason))
    }

    /// Executes a request on a state that includes all acknowledged writes. During an outage, the last state serves
    /// the results that are useful even if they are stale.
    async fn execute_on_current(&self, call: &Call) -> Result<(Arc<Snapshot>, Outcome), ApiError> {
        let topic = &self.context.topic;
        let problem = match topic.catch_up().await {
            Ok(current) => return Ok((current.clone(), self.execute(call, current).await?)),
            Err(problem) => problem,
        };

        let unavailable = ApiError::new(
            code::UNAVAILABLE,
            format!("the schema registry is unavailable: {problem}"),
        );
        let stale = topic.snapshot();
        if !stale.is_loaded {
            return Err(unavailable);
        }

        match self.execute(call, stale.clone()).await {
            // The condition of the append proves that the state was current.
            Ok(outcome) if !outcome.records.is_empty() => Ok((stale, outcome)),
            Ok(outcome) if !outcome.is_provisional && tolerates_stale_state(&call.request) => {
                Ok((stale, outcome))
            }
            Err(error) if error.code() == code::DENIED => Err(error),
            _ => Err(unavailable),
        }
    }

    async fn execute(&self, call: &Call, snapshot: Arc<Snapshot>) -> Result<Outcome, ApiError> {
        let is_quick = call.request.is_quick(&snapshot.state);
        let context = self.context.clone();
        let settings = self.settings.clone();
        let Call { request, caller } = call.clone();
        let work = move || execute(&snapshot.state, &context.cache, &settings, &*caller, &request);

        if is_quick {
            return work();
        }

        let Context { parsers, readers, .. } = &*self.context;
        let pool = if call.request.may_parse_schemas() { parsers } else { readers };
        match tokio::time::timeout(WORKER_TIMEOUT, pool.run(work)).await {
            Ok(result) => result.unwrap_or_else(|| Err(internal_error())),
            Err(_) => Err(ApiError::new(
                code::UNAVAILABLE,
                "the schema registry is overloaded; try again",
            )),
        }
    }
}

/// Producers must be able to start with a schema that is already registered. A verdict on compatibility, or the
/// success of another write that changes nothing, could be wrong.
fn tolerates_stale_state(request: &Request) -> bool {
    match request.kind() {
        RequestKind::Write => request.name() == "register",
        _ => request.name() != "check_compatibility",
    }
}

fn read_only_error() -> ApiError {
    let message = format!(
        "this registry is read-only, because it does not manage {TOPIC}: stop any other registry that uses the \
         topic, and run `ottla schema take-over`; or finish an interrupted `ottla tier restore`"
    );
    ApiError::new(code::NOT_PERMITTED_IN_MODE, message)
}

pub(crate) fn internal_error() -> ApiError {
    ApiError::new(code::STORE_ERROR, "the request has failed unexpectedly; see the broker's log")
}

impl From<AppendError> for ApiError {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::TooLarge => Self::new(
                code::TOO_LARGE,
                format!("the change exceeds max.message.bytes of {TOPIC}"),
            ),
            AppendError::Rejected(problem) => {
                Self::new(code::STORE_ERROR, format!("nothing was changed: {problem}"))
            }
            AppendError::TimedOut(problem) => Self::new(
                code::TIMED_OUT,
                format!("timed out, and the change may still take effect: {problem}"),
            ),
        }
    }
}

/// The highest id that each context has assigned or reserved, by context name. A reservation of no ids lists them.
fn highest_ids(state: &ottla_registry::State) -> Option<serde_json::Value> {
    let mut record: serde_json::Value =
        serde_json::from_slice(&state.reserve_ids(0).value?).ok()?;

    record.get_mut("highestIds").map(serde_json::Value::take)
}
