//! This broker's access to `_schemas`, and the state that results from it.
//!
//! There is no registry leader. Every broker replays the committed records as a consumer, and
//! [appends](SchemasTopic::append) on condition that the log still ends where its state does.

mod append;
mod creation;
mod load_timer;
mod log_end;
mod mirror;
mod repair;
mod replay;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_node_context::{BrokerLinks, Forwarder, NodeContext};
use ottla_registry::{State, TOPIC};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, TopicId};
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use append::{AppendError, Appended};
pub(crate) use log_end::look_up_ends;
pub(crate) use mirror::{mirror_obstacle, owning_mirror};
pub(crate) use repair::repair;
pub(crate) use replay::replay;

/// The end of the client id with which a broker asks for the log end.
const CLIENT_ID_SUFFIX: &str = "schema-registry";

/// Whether a ListOffsets request comes from a broker's registry. The leader must confirm its leadership before it
/// responds, or a deposed one would hide schemas that its successor has acknowledged.
pub fn is_registry_client(client_id: &str) -> bool {
    client_id.starts_with("broker-") && client_id.ends_with(CLIENT_ID_SUFFIX)
}

/// The state after a prefix of the log.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    pub(crate) state: State,
    /// `None` if the topic does not exist.
    pub(crate) topic: Option<TopicId>,
    /// The offset after the prefix.
    pub(crate) end: Offset,
    /// The leader epoch of the last record. Markers and empty batches do not count.
    last_record_epoch: Option<LeaderEpoch>,
    /// False until the replay has reached the high watermark, and while it starts over.
    pub(crate) is_loaded: bool,
}

pub(crate) struct SchemasTopic {
    node: Arc<NodeContext>,
    controller: Forwarder,
    snapshot: ArcSwap<Snapshot>,
    /// Notified when `snapshot` is replaced.
    published: watch::Sender<()>,
    replay_failure: FailureTracker,
    ends: log_end::EndLookups,
    /// Held by the one request that may append.
    pub(crate) write_turn: tokio::sync::Mutex<()>,
    /// The batch that this request has sent, or is about to.
    pending: Mutex<Option<append::PendingBatch>>,
    producer: BrokerLinks,
}

/// The partition's leader, according to this broker's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leader {
    topic: TopicId,
    broker: NodeId,
    epoch: LeaderEpoch,
}

impl SchemasTopic {
    pub(crate) fn new(node: Arc<NodeContext>, controller: Forwarder) -> Self {
        Self {
            ends: log_end::EndLookups::new(&node),
            producer: BrokerLinks::new(node.clone(), "schema-writer"),
            node,
            controller,
            snapshot: ArcSwap::default(),
            published: watch::Sender::new(()),
            replay_failure: FailureTracker::default(),
            write_turn: tokio::sync::Mutex::new(()),
            pending: Mutex::default(),
        }
    }

    /// The latest state, which may be stale.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// How long the replay has been failing; zero if it is not.
    pub(crate) fn replay_failing_for(&self) -> Duration {
        self.replay_failure.failing_for(self.node.clock.now())
    }

    fn publish(&self, snapshot: Snapshot) {
        self.snapshot.store(Arc::new(snapshot));
        self.published.send_replace(());
    }

    async fn wait_for_snapshot(&self, accepts: impl Fn(&Snapshot) -> bool) -> Arc<Snapshot> {
        let mut published = self.published.subscribe();
        loop {
            let snapshot = self.snapshot();
            if accepts(&snapshot) {
                return snapshot;
            }
            // This cannot fail: `self` owns the sender.
            let _ = published.changed().await;
        }
    }

    /// Returns `None` if this broker's metadata has no such topic.
    fn leader(&self) -> Result<Option<Leader>, String> {
        let image = self.node.image.load();
        let Some(topic) = image.topic(TOPIC) else { return Ok(None) };

        let count = topic.partitions.len();
        let (Some(partition), 1) = (topic.partitions.values().next(), count) else {
            return Err(format!("{TOPIC} has {count} partitions, but must have one"));
        };
        let Some(broker) = partition.leader else {
            return Err(format!("{TOPIC} has no leader; `ottla cluster health` shows why"));
        };
        Ok(Some(Leader { topic: topic.id, broker, epoch: partition.leader_epoch }))
    }

    /// Completes when the metadata no longer shows `known`, so that a request to a hung leader can be abandoned.
    async fn wait_for_other_leader(&self, known: Option<Leader>) {
        let mut published = self.node.published.subscribe();
        while self.leader() == Ok(known) {
            // This cannot fail: the node owns the sender.
            let _ = published.changed().await;
        }
    }
}

/// The latest of an unbroken series of failures, and when the series began.
#[derive(Default)]
struct FailureTracker(Mutex<Option<(MonoTime, String)>>);

impl FailureTracker {
    fn record_failure(&self, now: MonoTime, problem: String) {
        let mut failure = self.0.lock();
        let since = failure.take().map_or(now, |(since, _)| since);
        *failure = Some((since, problem));
    }

    fn record_success(&self) {
        *self.0.lock() = None;
    }

    fn failing_for(&self, now: MonoTime) -> Duration {
        self.0.lock().as_ref().map_or(Duration::ZERO, |(since, _)| now.since(*since))
    }

    fn problem(&self) -> Option<String> {
        self.0.lock().as_ref().map(|(_, problem)| problem.clone())
    }
}

fn error_code(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
}

/// Describes a leader's error response.
fn describe_error(leader: Leader, code: ErrorCode) -> String {
    let advice = match code {
        ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed => {
            "; the brokers' principal needs Read and Write on it, and ClusterAction"
        }
        _ => "",
    };
    format!("broker {} responded with {code} for {TOPIC}{advice}", leader.broker)
}
