//! The state that the fault schedule and all clients of a run share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use bytes::Bytes;
use ottla_client::{Admin, Client, ClientOptions, ConnectionOptions};
use ottla_testkit::Random;
use ottla_types::{HostPort, NodeId, Timestamp, TopicId};

use super::broker_client::Assignment;
use super::checker::{Checker, PartitionId};
use super::feature::Feature;
use super::nodes::Nodes;
use super::plan::Plan;
use super::schedule::LoadPattern;
use super::violation::Violation;

/// Request timeout; a paused broker never responds.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the client library retries a call.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(8);

/// The counter of the requests at the fast rate since the load was set.
pub(super) const BURST_REQUESTS: &str = "burst_requests";

const PAYLOAD_POOL_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Context {
    pub(super) plan: Plan,
    pub(super) brokers: BTreeMap<NodeId, HostPort>,
    /// The addresses of the schema registries, if the plan has them.
    pub(super) registries: BTreeMap<NodeId, String>,
    pub(super) connection: ConnectionOptions,
    pub(super) log_dirs: BTreeMap<NodeId, Vec<PathBuf>>,
    /// Random bytes. Record values are slices of this buffer, so the checker can keep every value without copying it.
    payload_pool: Bytes,
    initial_topic_ids: OnceLock<BTreeMap<&'static str, TopicId>>,
    /// Stops the random log directory moves, which would keep undoing those of a scaling command.
    pub(super) pauses_directory_moves: AtomicBool,
    members: Mutex<Vec<NodeId>>,
    corrupt_replicas: Mutex<Vec<(NodeId, PartitionId)>>,
    checker: Mutex<Checker>,
    load: Mutex<LoadPattern>,
    first_violation: OnceLock<Violation>,
    counters: Mutex<BTreeMap<&'static str, u64>>,
    /// Each line, and whether it is about an operation.
    timeline: Mutex<Vec<(String, bool)>>,
}

impl Context {
    pub(super) fn new(plan: &Plan, nodes: &Nodes) -> Result<Self> {
        let mut checker = Checker::default();
        for topic in &plan.topics {
            let policy = checker.policy_mut(topic.name);
            policy.is_compacted = topic.is_compacted;
            policy.may_lose_records = topic.may_lose_records;
            policy.may_drop_remote_records = topic.toggles_tiering;
            policy.delete_retention_ms = topic.delete_retention_ms;

            // A step of the clock can pass the delete horizon at once.
            if plan.has(Feature::ClockSkew) {
                policy.delete_retention_ms = topic.delete_retention_ms.map(|_| 0);
            }
        }

        let mut connection = ConnectionOptions::default();
        connection.request_timeout = REQUEST_TIMEOUT;
        connection.outbound.connect_timeout = REQUEST_TIMEOUT;
        nodes.security.of_workload()?.apply(&mut connection);

        Ok(Self {
            connection,
            plan: plan.clone(),
            brokers: nodes.addresses(),
            registries: nodes.registries.clone(),
            log_dirs: plan.broker_ids().into_iter().map(|id| (id, nodes.log_dirs(id))).collect(),
            payload_pool: Random::new(plan.seed).bytes(PAYLOAD_POOL_BYTES).into(),
            initial_topic_ids: OnceLock::new(),
            pauses_directory_moves: AtomicBool::new(false),
            members: Mutex::new(
                plan.broker_ids().into_iter().filter(|id| !plan.joins_later(*id)).collect(),
            ),
            corrupt_replicas: Mutex::default(),
            checker: Mutex::new(checker),
            load: Mutex::new(LoadPattern::Wide),
            first_violation: OnceLock::new(),
            counters: Mutex::default(),
            timeline: Mutex::default(),
        })
    }

    /// The brokers that belong to the cluster now.
    pub(super) fn members(&self) -> Vec<NodeId> {
        lock(&self.members).clone()
    }

    pub(super) fn set_members(&self, members: Vec<NodeId>) {
        *lock(&self.members) = members;
    }

    /// The brokers that have not joined yet, or have been removed.
    pub(super) fn absent_brokers(&self) -> Vec<NodeId> {
        self.plan.broker_ids().into_iter().filter(|id| !self.members().contains(id)).collect()
    }

    /// The replicas that the test has corrupted, until it has seen their repair.
    pub(super) fn corrupt_replicas(&self) -> MutexGuard<'_, Vec<(NodeId, PartitionId)>> {
        lock(&self.corrupt_replicas)
    }

    pub(super) fn checker(&self) -> MutexGuard<'_, Checker> {
        lock(&self.checker)
    }

    /// Returns the value of a successful check. Otherwise stores the violation, if it is the first, which ends the run.
    pub(super) fn ok_or_record_violation<T>(&self, checked: Result<T, Violation>) -> Option<T> {
        checked.map_err(|violation| self.first_violation.set(violation)).ok()
    }

    /// Ends the run unless the condition holds, even in a step that is retried.
    pub(super) fn require(&self, condition: bool, violation: Violation) {
        if !condition {
            self.ok_or_record_violation::<()>(Err(violation));
        }
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        self.first_violation.get().cloned()
    }

    /// Remembers the topic ids for [`Self::stable_topic_id`]; only the first call has an effect.
    pub(super) fn set_initial_topic_ids(&self, assignments: &[Assignment]) {
        let ids = assignments.iter().map(|it| (it.partition.topic, it.partition.topic_id));
        self.initial_topic_ids.get_or_init(|| ids.collect());
    }

    /// The id of a topic that is never recreated.
    pub(super) fn stable_topic_id(&self, topic: &str) -> TopicId {
        self.initial_topic_ids.get().expect("topics are created before clients start")[topic]
    }

    pub(super) fn current_load(&self) -> LoadPattern {
        *lock(&self.load)
    }

    pub(super) fn set_load(&self, load: LoadPattern) {
        *lock(&self.load) = load;
        self.set_counter(BURST_REQUESTS, 0);
    }

    /// Increments a counter; the counters show what the run has exercised.
    pub(super) fn add_to_counter(&self, name: &'static str, amount: usize) {
        *lock(&self.counters).entry(name).or_default() += amount as u64;
    }

    pub(super) fn set_counter(&self, name: &'static str, value: usize) {
        lock(&self.counters).insert(name, value as u64);
    }

    pub(super) fn counter(&self, name: &str) -> u64 {
        lock(&self.counters).get(name).copied().unwrap_or_default()
    }

    pub(super) fn counters(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.counters).clone()
    }

    /// Adds a line to the timeline, with the time of day in UTC as in the nodes' logs.
    pub(super) fn log(&self, event: impl AsRef<str>) {
        self.add_to_timeline(event.as_ref(), false);
    }

    pub(super) fn log_operation(&self, event: impl AsRef<str>) {
        self.add_to_timeline(event.as_ref(), true);
    }

    fn add_to_timeline(&self, event: &str, is_operation: bool) {
        let ms = now().0;
        let (hours, minutes, seconds) = (ms / 3_600_000 % 24, ms / 60_000 % 60, ms / 1000 % 60);
        let time = format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}", ms % 1000);
        lock(&self.timeline).push((format!("{time} {event}\n"), is_operation));
    }

    pub(super) fn timeline(&self) -> String {
        lock(&self.timeline).iter().map(|(line, _)| line.as_str()).collect()
    }

    /// The timeline without the operations, which are many, and without repetitions.
    pub(super) fn fault_timeline(&self) -> String {
        let timeline = lock(&self.timeline);
        let events = timeline.iter().filter(|(_, is_operation)| !is_operation);

        let mut lines = Vec::from_iter(events.map(|(line, _)| line.as_str()));
        lines.dedup_by_key(|line| line.split_once(' ').map(|(_, event)| event));
        lines.concat()
    }

    pub(super) fn payload(&self, len: usize, random: &mut Random) -> Bytes {
        let start = random.index(PAYLOAD_POOL_BYTES - len);
        self.payload_pool.slice(start..start + len)
    }

    /// A client without connections or cached metadata.
    pub(super) fn client(&self) -> Client {
        let mut options = ClientOptions::new(self.brokers.values().cloned().collect());
        options.connection = self.connection.clone();
        options.api_timeout = RETRY_TIMEOUT;
        options.metadata_max_age =
            Duration::from_secs(if self.plan.is_simulated() { 5 } else { 1 });
        Client::new(options)
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::new(self.client())
    }
}

/// The wall clock. That of a node is never ahead of it.
pub(super) fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since_epoch.as_millis()).unwrap())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
