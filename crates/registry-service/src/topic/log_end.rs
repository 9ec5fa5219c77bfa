//! Brings the state up to date with every write that any broker has acknowledged.
//!
//! One task asks the leader for its high watermark. Callers share a request only if it was sent after they arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_codec::Str;
use ottla_node_context::{BrokerLinks, NodeContext};
use ottla_protocol::ListOffsetsRequest;
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_registry::TOPIC;
use ottla_types::{ErrorCode, Offset, TopicId};
use tokio::sync::{Notify, watch};

use super::{
    CLIENT_ID_SUFFIX, FailureTracker, Leader, SchemasTopic, Snapshot, describe_error, error_code,
};
use crate::context::Context;

/// Enough for a leader election after a crash.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout once the topic has been unavailable for longer than that, so that stale reads stay fast.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(250);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// The ListOffsets timestamp of the high watermark.
const LATEST: i64 = -1;
/// The ListOffsets timestamp of the log start offset.
pub(super) const EARLIEST: i64 = -2;

pub(super) struct EndLookups {
    links: BrokerLinks,
    wanted: Notify,
    /// The number of lookups that have been started.
    started: AtomicU64,
    /// The last lookup that has finished.
    finished: watch::Sender<Lookup>,
    failure: FailureTracker,
}

#[derive(Clone, Copy, Default)]
struct Lookup {
    /// Counts from 1.
    number: u64,
    /// `None` if the lookup has failed.
    end: Option<LogEnd>,
}

#[derive(Clone, Copy)]
enum LogEnd {
    NoTopic,
    At(TopicId, Offset),
}

impl EndLookups {
    pub(super) fn new(node: &Arc<NodeContext>) -> Self {
        Self {
            links: BrokerLinks::new(node.clone(), CLIENT_ID_SUFFIX),
            wanted: Notify::new(),
            started: AtomicU64::new(0),
            finished: watch::Sender::default(),
            failure: FailureTracker::default(),
        }
    }

    /// Waits for a successful lookup that starts after this call.
    async fn next_end(&self) -> LogEnd {
        let mut finished = self.finished.subscribe();
        loop {
            let arrived_after = self.started.load(Ordering::SeqCst);
            self.wanted.notify_one();

            // This cannot fail: `self` owns the sender.
            let lookup = finished.wait_for(|it| it.number > arrived_after).await.map(|it| *it);
            if let Ok(Lookup { end: Some(end), .. }) = lookup {
                return end;
            }
        }
    }
}

/// The task that serves [`SchemasTopic::catch_up`].
pub(crate) async fn look_up_ends(context: Arc<Context>) {
    let topic = &context.topic;
    let lookups = &topic.ends;

    loop {
        // An old failure says nothing about the next lookup.
        if tokio::time::timeout(CATCH_UP_TIMEOUT, lookups.wanted.notified()).await.is_err() {
            lookups.failure.record_success();
            lookups.wanted.notified().await;
        }
        let number = lookups.started.fetch_add(1, Ordering::SeqCst) + 1;

        match topic.look_up_end().await {
            Ok(end) => {
                lookups.failure.record_success();
                lookups.finished.send_replace(Lookup { number, end: Some(end) });
            }
            Err(problem) => {
                lookups.failure.record_failure(topic.node.clock.now(), problem);
                lookups.finished.send_replace(Lookup { number, end: None });
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
    }
}

impl SchemasTopic {
    /// Returns a state that includes every write that was acknowledged before this call, or why there is none.
    pub(crate) async fn catch_up(&self) -> Result<Arc<Snapshot>, String> {
        let caught_up = async {
            let end = self.ends.next_end().await;
            self.wait_for_snapshot(|snapshot| reaches(snapshot, end)).await
        };

        let lookup_failing_for = self.ends.failure.failing_for(self.node.clock.now());
        let is_outage = lookup_failing_for.max(self.replay_failing_for()) > CATCH_UP_TIMEOUT;
        let timeout = if is_outage { OUTAGE_TIMEOUT } else { CATCH_UP_TIMEOUT };

        tokio::time::timeout(timeout, caught_up).await.map_err(|_| {
            let problem = self.ends.failure.problem().or_else(|| self.replay_failure.problem());
            problem.unwrap_or_else(|| format!("timed out reading {TOPIC}"))
        })
    }

    async fn look_up_end(&self) -> Result<LogEnd, String> {
        let Some(leader) = self.leader()? else {
            if self.exists_on_controller().await? {
                return Err(format!("this broker's metadata does not include {TOPIC} yet"));
            }
            return Ok(LogEnd::NoTopic);
        };

        Ok(LogEnd::At(leader.topic, self.list_offset(leader, LATEST).await?))
    }

    pub(super) async fn list_offset(
        &self,
        leader: Leader,
        timestamp: i64,
    ) -> Result<Offset, String> {
        let partition = ListOffsetsPartition {
            current_leader_epoch: leader.epoch.to_wire(),
            timestamp,
            ..Default::default()
        };
        let topic = ListOffsetsTopic { name: Str::from_static(TOPIC), partitions: vec![partition] };
        let request =
            ListOffsetsRequest { replica_id: -1, topics: vec![topic], ..Default::default() };

        let response = tokio::select! {
            biased;
            response = self.ends.links.send(leader.broker, &request) => response,
            () = self.wait_for_other_leader(Some(leader)) => {
                return Err(format!("the leader of {TOPIC} has changed"));
            }
        };
        let response = response.map_err(|error| {
            format!("failed to reach broker {}, the leader of {TOPIC}: {error}", leader.broker)
        })?;

        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        let code = found.map_or(ErrorCode::UnknownServerError, |it| error_code(it.error_code));
        match found.and_then(|it| Offset::from_wire(it.offset)) {
            Some(offset) if code == ErrorCode::None => Ok(offset),
            _ => Err(describe_error(leader, code)),
        }
    }
}

fn reaches(snapshot: &Snapshot, end: LogEnd) -> bool {
    match end {
        LogEnd::NoTopic => snapshot.is_loaded,
        LogEnd::At(topic, offset) => {
            snapshot.is_loaded && snapshot.topic == Some(topic) && snapshot.end >= offset
        }
    }
}
