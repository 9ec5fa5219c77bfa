//! Reads the committed records of `_schemas` from its leader, and publishes the state at each high watermark.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Str;
use ottla_metadata::ConfigResource;
use ottla_node_context::{BrokerLink, BrokerPhase, send_downgraded};
use ottla_protocol::FetchRequest;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::fetch_response::PartitionData;
use ottla_record::{Batch, BatchError, Batches, DecompressLimits, Record};
use ottla_registry::TOPIC;
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, TopicId};

use super::load_timer::LoadTimer;
use super::log_end::EARLIEST;
use super::{Leader, SchemasTopic, Snapshot, describe_error, error_code};
use crate::context::Context;

const FETCH_WAIT_MS: i32 = 5_000;
/// Small, because requests are served on the same thread while a response is applied.
const FETCH_BYTES_MAX: i32 = 1 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Errors are normal while leadership moves, so only longer failures are logged.
const WARNING_DELAY: Duration = Duration::from_secs(10);
/// Unreadable records beyond this number are only counted.
const LOGGED_RECORDS_MAX: usize = 20;

pub(crate) async fn replay(context: Arc<Context>) {
    let topic = &context.topic;
    let mut phase = topic.node.registration.phase.subscribe();
    // This cannot fail: the node owns the sender.
    drop(phase.wait_for(|phase| *phase >= BrokerPhase::Running).await);

    let mut replay = Replay::new(topic);
    let mut has_warned = false;
    loop {
        let Err(problem) = replay.step().await else {
            topic.replay_failure.record_success();
            if std::mem::take(&mut has_warned) {
                tracing::info!("the schema registry can read {TOPIC} again");
            }
            continue;
        };

        if !has_warned && topic.replay_failing_for() >= WARNING_DELAY {
            tracing::warn!(
                problem,
                "the schema registry cannot read {TOPIC}; it serves only known schemas"
            );
            has_warned = true;
        }
        topic.replay_failure.record_failure(topic.node.clock.now(), problem);
        replay.link = None;
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

struct Replay<'a> {
    topic: &'a SchemasTopic,
    /// The state so far, which may be ahead of the published one.
    snapshot: Snapshot,
    /// The leader epoch of the last batch, with which a leader detects that its log has diverged.
    last_epoch: Option<LeaderEpoch>,
    link: Option<(NodeId, BrokerLink)>,
    load_timer: LoadTimer,
}

impl<'a> Replay<'a> {
    fn new(topic: &'a SchemasTopic) -> Self {
        Self {
            topic,
            snapshot: Snapshot::default(),
            last_epoch: None,
            link: None,
            load_timer: LoadTimer::default(),
        }
    }

    /// Applies one response, or waits for a change of the leader.
    async fn step(&mut self) -> Result<(), String> {
        let topic = self.topic;
        self.track_topic(topic.node.image.load().topic(TOPIC).map(|it| it.id));

        let leader = topic.leader()?;
        if leader.map(|it| it.topic) != self.snapshot.topic {
            // The metadata has changed between the two reads.
            return Ok(());
        }
        let Some(leader) = leader else {
            self.publish();
            topic.replay_failure.record_success();
            topic.wait_for_other_leader(None).await;
            return Ok(());
        };

        if self.last_epoch.is_none() {
            self.load_timer.start(topic.node.clock.now());
        }

        let data = tokio::select! {
            biased;
            data = self.fetch(leader) => data?,
            () = topic.wait_for_other_leader(Some(leader)) => {
                // The next response on the connection would wait for the abandoned one.
                self.link = None;
                return Ok(());
            }
        };
        self.handle_response(leader, data).await
    }

    /// Discards the state if the topic is new, or was deleted or recreated.
    fn track_topic(&mut self, id: Option<TopicId>) {
        if self.snapshot.topic == id {
            return;
        }
        if self.snapshot.end > Offset::ZERO {
            tracing::error!(
                "{TOPIC} was deleted; its schemas are gone, and their ids will be assigned again"
            );
        }

        self.snapshot = Snapshot { topic: id, ..Snapshot::default() };
        self.last_epoch = None;
        self.topic.publish(self.snapshot.clone());
    }

    async fn fetch(&mut self, leader: Leader) -> Result<PartitionData, String> {
        let partition = FetchPartition {
            current_leader_epoch: leader.epoch.to_wire(),
            fetch_offset: self.snapshot.end.to_wire(),
            last_fetched_epoch: self.last_epoch.map_or(-1, LeaderEpoch::to_wire),
            partition_max_bytes: FETCH_BYTES_MAX,
            ..Default::default()
        };
        let fetched = FetchTopic {
            topic: Str::from_static(TOPIC),
            topic_id: leader.topic.0,
            partitions: [partition].into_iter().collect(),
        };

        // While loading or after a failure, even an empty response is news.
        let is_idle = self.snapshot.is_loaded && self.topic.replay_failure.problem().is_none();
        let request = FetchRequest {
            max_wait_ms: if is_idle { FETCH_WAIT_MS } else { 0 },
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            topics: [fetched].into_iter().collect(),
            ..Default::default()
        };

        let node = &self.topic.node;
        self.link.take_if(|(broker, _)| *broker != leader.broker);
        let (_, link) = self.link.get_or_insert_with(|| {
            let client_id = format!("broker-{}-schema-reader", node.id());
            (leader.broker, BrokerLink::new(leader.broker, client_id))
        });

        let sent =
            async { send_downgraded(&link.connect(node, FETCH_TIMEOUT).await?, &request).await };
        let response = sent.await.map_err(|error| {
            format!("failed to fetch {TOPIC} from broker {}: {error}", leader.broker)
        })?;

        let code = error_code(response.error_code);
        let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        data.ok_or_else(|| describe_error(leader, code))
    }

    async fn handle_response(&mut self, leader: Leader, data: PartitionData) -> Result<(), String> {
        let code = error_code(data.error_code);
        if code == ErrorCode::OffsetOutOfRange || data.diverging_epoch.end_offset >= 0 {
            if self.last_epoch.is_some() {
                tracing::error!(
                    offset = %self.snapshot.end,
                    "{TOPIC} has lost records, so schemas may be missing and their ids be assigned again; reading it again"
                );
            }
            return self.restart(leader).await;
        }
        if code != ErrorCode::None {
            return Err(describe_error(leader, code));
        }

        let start = self.snapshot.end;
        let records = data.records.and_then(|it| it.as_bytes().cloned()).unwrap_or_default();
        if self.may_have_missed_tombstones(&records) {
            return self.restart(leader).await;
        }
        self.apply_batches(records)?;

        if self.snapshot.end.to_wire() >= data.high_watermark {
            self.publish();
        } else if self.snapshot.end == start {
            return Err(format!(
                "broker {} returned no records of {TOPIC} at offset {start}",
                leader.broker
            ));
        }
        Ok(())
    }

    /// Whether compaction has overtaken the replay, and may have removed tombstones for entries of this state.
    fn may_have_missed_tombstones(&mut self, next_records: &Bytes) -> bool {
        if self.snapshot.is_loaded {
            return skips_offsets(next_records.clone(), self.snapshot.end);
        }

        // While loading, skipped offsets are normal.
        let node = &self.topic.node;
        let overrides = node.image.load().config(&ConfigResource::topic(TOPIC)).cloned();
        let (config, _) = node.layers.load().topic_config(&overrides.unwrap_or_default());

        self.last_epoch.is_some()
            && self.load_timer.has_expired(node.clock.now(), config.tombstone_retention)
    }

    /// Starts over at the log start offset. Meanwhile, the old state still serves the ids that it knows.
    async fn restart(&mut self, leader: Leader) -> Result<(), String> {
        self.topic.lose_track_of_pending();
        self.topic
            .publish(Snapshot { is_loaded: false, ..Snapshot::clone(&self.topic.snapshot()) });
        self.snapshot = Snapshot { topic: Some(leader.topic), ..Snapshot::default() };
        self.last_epoch = None;

        // The pause keeps a leader that rejects its own log start offset from causing a busy loop.
        tokio::time::sleep(RETRY_BACKOFF).await;
        let log_start = self.topic.list_offset(leader, EARLIEST).await?;
        if log_start > Offset::ZERO {
            tracing::warn!(%log_start, "the first records of {TOPIC} were deleted, so schemas may be missing");
        }
        self.snapshot.end = log_start;
        Ok(())
    }

    /// A corrupt batch stops the replay: skipping it could assign its ids again.
    fn apply_batches(&mut self, bytes: Bytes) -> Result<(), String> {
        let start = self.snapshot.end;

        for batch in Batches::new(bytes) {
            match batch.and_then(|batch| self.apply_batch(batch)) {
                Ok(()) => {}
                // A response may end with part of a batch. If it is corrupt, the next response starts with it.
                Err(_) if self.snapshot.end > start => break,
                Err(error) => return Err(format!("{TOPIC} is corrupt at offset {start}: {error}")),
            }
        }
        Ok(())
    }

    fn apply_batch(&mut self, batch: Batch) -> Result<(), BatchError> {
        let batch = Batch::parse_checked(batch.into_bytes())?;
        let header = batch.header();

        if !header.attributes.is_control() {
            let records = batch.records(&DecompressLimits::default())?;
            let records = records.collect::<Result<Vec<_>, _>>()?;
            self.topic.compare_with_pending(header.base_offset, &records);

            if !records.is_empty() {
                self.snapshot.last_record_epoch = header.leader_epoch;
            }

            let start = self.snapshot.end;
            records.iter().filter(|it| it.offset >= start).for_each(|it| self.apply_record(it));
        }

        self.snapshot.end = self.snapshot.end.max(header.next_offset());
        self.last_epoch = header.leader_epoch;
        Ok(())
    }

    fn apply_record(&mut self, record: &Record) {
        let state = &mut self.snapshot.state;
        let applied = state.apply(record.offset, record.key.as_deref(), record.value.as_deref());

        if let Err(error) = applied
            && state.stats().unreadable_records <= LOGGED_RECORDS_MAX
        {
            tracing::warn!(offset = %record.offset, %error, "skipping an unreadable record of {TOPIC}");
        }
    }

    fn publish(&mut self) {
        let is_unchanged =
            self.snapshot.is_loaded && self.topic.snapshot().end == self.snapshot.end;
        if !is_unchanged {
            self.snapshot.is_loaded = true;
            self.load_timer = LoadTimer::default();
            self.topic.publish(self.snapshot.clone());
        }
    }
}

/// Whether the batches lack a record between `start` and their end.
fn skips_offsets(bytes: Bytes, start: Offset) -> bool {
    let mut next = start;

    Batches::new(bytes).map_while(Result::ok).any(|batch| {
        let header = batch.header();
        let expected = std::mem::replace(&mut next, header.next_offset());
        header.base_offset > expected || header.record_count <= header.last_offset_delta
    })
}
