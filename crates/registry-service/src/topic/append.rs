//! Appends the records of one request, on condition that no other write has preceded them.
//!
//! The condition makes a retry harmless, so the batch is sent again until the leader acknowledges it, or the replay
//! shows which batch has taken its offset.

use std::time::Duration;

use bytes::Bytes;
use ottla_codec::{RecordData, Str};
use ottla_protocol::ProduceRequest;
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_record::{BatchBuilder, Compression};
use ottla_registry::{Record, TOPIC};
use ottla_types::{ErrorCode, MonoTime, Offset};

use super::{Leader, SchemasTopic, Snapshot, describe_error, error_code};
use crate::service::is_managed;

const PRODUCE_TIMEOUT_MS: i32 = 5_000;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// How long an acknowledged write waits for the replay, so that this broker's next request finds it at once.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Appended {
    Committed,
    /// Another write has taken the offset, so this one will never be appended.
    Preempted,
}

#[derive(Debug)]
pub(crate) enum AppendError {
    /// The batch exceeds the topic's `max.message.bytes`.
    TooLarge,
    /// Nothing was written, for this reason.
    Rejected(String),
    /// The write may still take effect. Holds the last problem.
    TimedOut(String),
}

/// A batch whose fate the replay watches.
pub(super) struct PendingBatch {
    offset: Offset,
    records: Vec<Record>,
    is_committed: bool,
    /// Whether the replay has started over, so that compaction may have removed the batch before it was compared.
    is_untracked: bool,
}

/// Why one Produce request has failed.
struct FailedAttempt {
    /// `None` without a response.
    code: Option<ErrorCode>,
    problem: String,
}

impl FailedAttempt {
    fn may_have_appended(&self) -> bool {
        !matches!(
            self.code,
            Some(
                ErrorCode::OffsetOutOfRange
                    | ErrorCode::NotEnoughReplicas
                    | ErrorCode::InvalidRecord
                    | ErrorCode::MessageTooLarge
                    | ErrorCode::RecordListTooLarge
                    | ErrorCode::LeaderNotAvailable
                    | ErrorCode::TopicAuthorizationFailed
                    | ErrorCode::ClusterAuthorizationFailed
            )
        )
    }
}

impl SchemasTopic {
    /// Appends `records` directly after `snapshot`. The caller must hold [`Self::write_turn`].
    pub(crate) async fn append(
        &self,
        snapshot: &Snapshot,
        records: Vec<Record>,
        deadline: MonoTime,
    ) -> Result<Appended, AppendError> {
        let batch = self.build_batch(snapshot.end, &records)?;

        *self.pending.lock() = Some(PendingBatch {
            offset: snapshot.end,
            records,
            is_committed: false,
            is_untracked: false,
        });
        let result = self.send_until_decided(snapshot, batch, deadline).await;
        *self.pending.lock() = None;
        result
    }

    /// Called by the replay for each batch, before its state is published. Another broker's batch with the same records
    /// counts as this one, as it has the same effect.
    pub(super) fn compare_with_pending(&self, offset: Offset, found: &[ottla_record::Record]) {
        let mut pending = self.pending.lock();
        let Some(pending) = pending.as_mut().filter(|it| it.offset == offset) else { return };

        let sent = pending.records.iter().map(|it| (Some(it.key.as_slice()), it.value.as_deref()));
        pending.is_committed =
            sent.eq(found.iter().map(|it| (it.key.as_deref(), it.value.as_deref())));
    }

    pub(super) fn lose_track_of_pending(&self) {
        if let Some(pending) = self.pending.lock().as_mut() {
            pending.is_untracked = true;
        }
    }

    /// The fate of the pending batch, once the replay has passed its offset.
    fn pending_outcome(&self, is_in_doubt: bool) -> Result<Appended, AppendError> {
        match self.pending.lock().as_ref() {
            Some(pending) if pending.is_committed => Ok(Appended::Committed),
            Some(pending) if pending.is_untracked && is_in_doubt => Err(AppendError::TimedOut(
                format!("{TOPIC} was compacted before this broker could read the result"),
            )),
            _ => Ok(Appended::Preempted),
        }
    }

    fn build_batch(&self, expected_end: Offset, records: &[Record]) -> Result<Bytes, AppendError> {
        let now = self.node.clock.wall().timestamp();

        // Plus one, because a base offset of zero means no condition.
        let mut batch = BatchBuilder::new(Compression::None).base_offset(expected_end.next());
        for record in records {
            batch.push_pair(now, Some(&record.key), record.value.as_deref());
        }
        batch.build().map_err(|_| AppendError::TooLarge)
    }

    async fn send_until_decided(
        &self,
        snapshot: &Snapshot,
        batch: Bytes,
        deadline: MonoTime,
    ) -> Result<Appended, AppendError> {
        let has_advanced = |new: &Snapshot| new.topic != snapshot.topic || new.end > snapshot.end;
        let mut is_in_doubt = false;

        loop {
            let time_left = self.node.clock.time_until(deadline);
            let Ok(attempt) = tokio::time::timeout(time_left, self.produce(snapshot, &batch)).await
            else {
                return Err(AppendError::TimedOut(format!(
                    "the leader of {TOPIC} has not responded"
                )));
            };
            let Err(mut failed) = attempt else {
                drop(
                    tokio::time::timeout(READ_BACK_TIMEOUT, self.wait_for_snapshot(has_advanced))
                        .await,
                );
                return Ok(Appended::Committed);
            };

            is_in_doubt |= failed.may_have_appended();
            if matches!(
                failed.code,
                Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
            ) && !is_in_doubt
            {
                return Err(AppendError::TooLarge);
            }

            if tokio::time::timeout(RETRY_BACKOFF, self.wait_for_snapshot(has_advanced))
                .await
                .is_ok()
            {
                return self.pending_outcome(is_in_doubt);
            }

            let is_handed_back = !is_managed(&self.node.image.load());
            if is_handed_back {
                failed.problem = format!("this registry no longer manages {TOPIC}");
            }
            if is_handed_back || self.node.clock.time_until(deadline) <= RETRY_BACKOFF {
                let error = if is_in_doubt { AppendError::TimedOut } else { AppendError::Rejected };
                return Err(error(failed.problem));
            }
        }
    }

    async fn produce(&self, snapshot: &Snapshot, batch: &Bytes) -> Result<(), FailedAttempt> {
        let not_sent =
            |problem| FailedAttempt { code: Some(ErrorCode::LeaderNotAvailable), problem };
        let leader = self.leader().map_err(not_sent)?.filter(|it| Some(it.topic) == snapshot.topic);
        let leader = leader.ok_or_else(|| not_sent(format!("{TOPIC} was deleted")))?;

        let response = self.producer.send(leader.broker, &produce_request(leader, batch)).await;
        let response = response.map_err(|error| FailedAttempt {
            code: None,
            problem: format!("failed to write {TOPIC} on broker {}: {error}", leader.broker),
        })?;

        let result = response.responses.first().and_then(|it| it.partition_responses.first());
        let code = result.map_or(ErrorCode::UnknownServerError, |it| error_code(it.error_code));
        let cause = match code {
            ErrorCode::None => return Ok(()),
            ErrorCode::InvalidRecord => Some("it may run Kafka or an older release of Ottla"),
            ErrorCode::KafkaStorageError => Some("its disk is full or has failed"),
            _ => result.and_then(|it| it.error_message.as_deref()),
        };

        let mut problem = describe_error(leader, code);
        if let Some(cause) = cause {
            problem = format!("{problem}: {cause}");
        }
        Err(FailedAttempt { code: Some(code), problem })
    }
}

fn produce_request(leader: Leader, batch: &Bytes) -> ProduceRequest {
    let partition =
        PartitionProduceData { index: 0, records: Some(RecordData::Bytes(batch.clone())) };
    let topic = TopicProduceData {
        name: Str::from_static(TOPIC),
        topic_id: leader.topic.0,
        partition_data: [partition].into_iter().collect(),
    };

    ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: PRODUCE_TIMEOUT_MS,
        topic_data: [topic].into_iter().collect(),
    }
}
