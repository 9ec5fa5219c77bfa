//! Builds the Fetch response from the read results and applies the client's quota.

use std::time::Duration;

use ottla_codec::{InlineVec, RecordData, Str};
use ottla_partitions::{PartitionKey, QuotaSide, ReadOutcome, TopicKey};
use ottla_protocol::ApiKey;
use ottla_protocol::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use ottla_types::{ErrorCode, NodeId, Offset};

use super::{PendingFetch, ReadResult};
use crate::error_code::downgrade_error;
use crate::fetch_session::{FetchContext, PartitionSummary};
use crate::parts::broker_endpoints;

/// First version whose responses include the current leader (KIP-951).
const LEADER_HINTS_VERSION: i16 = 16;

impl PendingFetch {
    pub(super) fn build_response(&self, read: ReadResult) -> FetchResponse {
        let (may_send, throttle_time) = self.apply_quota(read.bytes);
        let throttle_time_ms = i32::try_from(throttle_time.as_millis()).unwrap_or(i32::MAX);
        if !may_send {
            let session_id = self.context.session_id();
            return FetchResponse { throttle_time_ms, session_id, ..FetchResponse::default() };
        }

        if read.throttled > 0 {
            let config = self.parts.node.config.load();
            let now = self.parts.node.clock.now();
            self.parts.replicas.throttles.record(
                QuotaSide::Leader,
                read.throttled,
                &config.replication,
                now,
            );
        }

        let mut response = FetchResponse { throttle_time_ms, ..FetchResponse::default() };
        let mut summaries = InlineVec::new();
        let opens_session = matches!(self.context, FetchContext::Full { .. });
        let mut leaders = Vec::new();
        for (key, outcome) in read.outcomes {
            let caught_up = outcome.as_ref().is_ok_and(|found| found.caught_up);
            let data = self.partition_data(&key, outcome, &mut leaders);
            let summary = summarize(&data, caught_up);
            if self.context.record_and_check_inclusion(&key, summary) {
                push_partition(&mut response, &key, data);
            }
            if opens_session {
                summaries.push((key, summary));
            }
        }

        let now = self.parts.node.clock.now();
        let random_id = || i32::from_be_bytes(ottla_sys::random_bytes()) & i32::MAX;
        response.session_id = self.parts.sessions.open_session_if_requested(
            now,
            &self.context,
            &summaries,
            self.changed.as_ref(),
            random_id,
        );

        if self.ctx.version >= LEADER_HINTS_VERSION {
            response.node_endpoints = self.node_endpoints(&leaders);
        }
        response
    }

    /// Returns whether the quota allows sending `bytes`, and the throttle time.
    fn apply_quota(&self, bytes: usize) -> (bool, Duration) {
        let quotas = &self.parts.quotas;
        if self.replica.is_some() || !quotas.has_client_quotas() {
            return (true, Duration::ZERO);
        }
        quotas.try_charge_fetch(
            bytes,
            &self.ctx,
            &self.parts.node.config.load().quotas,
            self.parts.node.clock.now(),
        )
    }

    fn partition_data(
        &self,
        key: &PartitionKey,
        outcome: Result<ReadOutcome, ErrorCode>,
        leaders: &mut Vec<i32>,
    ) -> PartitionData {
        let mut data = PartitionData {
            partition_index: key.1,
            high_watermark: -1,
            records: Some(RecordData::default()),
            ..Default::default()
        };

        let stats = &self.parts.replicas.stats;
        match outcome {
            Ok(found) => {
                match self.replica {
                    None => stats.record_fetch(&found),
                    Some(_) => stats.record_replication_out(found.bytes(), found.is_reassignment),
                }

                data.high_watermark = found.high_watermark.to_wire();
                data.last_stable_offset = found.last_stable.to_wire();
                data.log_start_offset = found.log_start.to_wire();
                data.aborted_transactions =
                    found.aborted.map(|all| all.iter().map(aborted_to_wire).collect());
                if let Some((epoch, end)) = found.diverging {
                    let epoch = ottla_types::LeaderEpoch::option_to_wire(epoch);
                    let end_offset = Offset::option_to_wire(end);
                    data.diverging_epoch = EpochEndOffset { epoch, end_offset };
                }
                data.preferred_read_replica = NodeId::option_to_wire(found.preferred_read_replica);
                data.records = Some(found.records);
                // Unlike other errors, this one comes with the log start offset, which Kafka 3 followers use.
                if found.is_moved_to_tiered_storage {
                    data.error_code = ErrorCode::OffsetMovedToTieredStorage.code();
                }
            }
            Err(code) => {
                stats.record_failed_fetch(code);
                data.error_code = downgrade_error(ApiKey::Fetch, self.ctx.version, code).code();

                // As in Kafka, `aborted_transactions` is an empty list if the partition is unknown or unauthorized, and
                // null for other errors.
                let failed_before_read = matches!(
                    code,
                    ErrorCode::UnknownTopicOrPartition
                        | ErrorCode::UnknownTopicId
                        | ErrorCode::TopicAuthorizationFailed
                );
                data.aborted_transactions = failed_before_read.then(Vec::new);

                if let Some(leader) = self.leader_hint(key, code) {
                    // Followers get node endpoints from the metadata instead.
                    if self.replica.is_none() {
                        leaders.push(leader.leader_id);
                    }
                    data.current_leader = leader;
                }
            }
        }

        data
    }

    /// The partition's current leader, if the response to this error should name it.
    fn leader_hint(&self, key: &PartitionKey, code: ErrorCode) -> Option<LeaderIdAndEpoch> {
        let is_misdirected =
            matches!(code, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch);
        if self.ctx.version < LEADER_HINTS_VERSION || !is_misdirected {
            return None;
        }

        let (id, name) = match &key.0 {
            TopicKey::Id(id) => (Some(*id), ""),
            TopicKey::Name(name) => (None, &**name),
        };
        let (leader_id, leader_epoch) = self.parts.replicas.current_leader(id, name, key.1)?;
        Some(LeaderIdAndEpoch { leader_id, leader_epoch })
    }

    fn node_endpoints(&self, leaders: &[i32]) -> Vec<NodeEndpoint> {
        broker_endpoints(&self.parts.node.image.load(), leaders, &self.ctx.listener)
            .into_iter()
            .map(|node| NodeEndpoint {
                node_id: node.id,
                host: node.host,
                port: node.port,
                rack: node.rack,
            })
            .collect()
    }
}

/// What a fetch session needs to know to decide whether a response includes this partition.
fn summarize(data: &PartitionData, caught_up: bool) -> PartitionSummary {
    // A fetcher ignores the high watermark of such a response, so the next one must repeat it.
    let is_rejected = data.error_code != 0 || data.diverging_epoch.end_offset >= 0;
    PartitionSummary {
        high_watermark: if is_rejected { -1 } else { data.high_watermark },
        log_start_offset: data.log_start_offset,
        must_send: data.error_code != 0
            || data.records.as_ref().is_some_and(|records| !records.is_empty())
            || data.diverging_epoch.epoch >= 0
            || data.preferred_read_replica >= 0,
        caught_up,
    }
}

fn aborted_to_wire(aborted: &ottla_log::AbortedTransaction) -> AbortedTransaction {
    AbortedTransaction {
        producer_id: aborted.producer_id.to_wire(),
        first_offset: aborted.first_offset.to_wire(),
    }
}

/// Adds a partition, merging consecutive partitions of the same topic as Kafka does.
fn push_partition(response: &mut FetchResponse, key: &PartitionKey, data: PartitionData) {
    let is_same_topic = |topic: &FetchableTopicResponse| match &key.0 {
        TopicKey::Id(id) => topic.topic_id == id.0,
        TopicKey::Name(name) => topic.topic == **name,
    };
    if let Some(last) = response.responses.last_mut().filter(|last| is_same_topic(last)) {
        last.partitions.push(data);
        return;
    }
    let (topic, topic_id) = match &key.0 {
        TopicKey::Id(id) => (Str::default(), id.0),
        TopicKey::Name(name) => (name.clone(), Default::default()),
    };
    response.responses.push(FetchableTopicResponse {
        topic,
        topic_id,
        partitions: InlineVec::from_buf([data]),
    });
}
