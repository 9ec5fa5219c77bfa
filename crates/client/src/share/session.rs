//! A member's share session with one leader. After any request-level error, a new session is opened.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::RecordData;
use ottla_protocol::share_fetch_response::{AcquiredRecords, PartitionData};
use ottla_protocol::{
    ShareAcknowledgeRequest, ShareFetchRequest, share_acknowledge_request as acknowledge,
    share_fetch_request as fetch,
};
use ottla_record::Batches;
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, Uuid};

use super::{Acknowledgement, Member, RETRY_BACKOFF, SharedRecord, is_transient};
use crate::aborted_transactions::AbortedTransactions;
use crate::admin::duration_to_wire_ms;
use crate::connect::ConnectionMode;
use crate::connection::Connection;
use crate::consumer::ConsumedRecord;
use crate::consumer::records::read_batch;
use crate::error::ClientError;

pub(super) type TopicIdPartition = (Uuid, PartitionIndex);
/// Offsets with their acknowledgement types.
pub(super) type PendingAcks = BTreeMap<TopicIdPartition, Vec<(Offset, i8)>>;

/// The acknowledgement type for an acquired offset that has no record.
const GAP: i8 = 0;
const FINAL_EPOCH: i32 = -1;

#[derive(Debug)]
pub(super) struct ShareSession {
    member: Arc<Member>,
    pub(super) node: NodeId,
    /// The connection, with the epoch of the next request.
    open: Option<(Connection, i32)>,
    /// The partitions in the leader's session, with their topic names.
    partitions: BTreeMap<TopicIdPartition, Arc<str>>,
    gaps: PendingAcks,
}

#[derive(Debug, Default)]
pub(super) struct ExchangeOutcome {
    pub(super) records: Vec<SharedRecord>,
    pub(super) unconfirmed: Option<ClientError>,
    pub(super) failure: Option<ClientError>,
}

impl ShareSession {
    pub(super) fn new(member: Arc<Member>, node: NodeId) -> Self {
        Self { member, node, open: None, partitions: BTreeMap::new(), gaps: PendingAcks::new() }
    }

    /// Sends acknowledgements, and fetches from the given partitions.
    pub(super) async fn acknowledge_and_fetch(
        &mut self,
        mut acks: PendingAcks,
        to_fetch: Option<BTreeMap<TopicIdPartition, Arc<str>>>,
    ) -> ExchangeOutcome {
        let mut outcome = ExchangeOutcome::default();
        // Acknowledgements are valid only in the session that acquired the records. If that has closed, report the
        // error that the leader would return.
        if self.open.is_none() && !acks.is_empty() {
            acks.clear();
            let checked =
                self.member.check_error_code(ErrorCode::ShareSessionNotFound.code(), None);
            outcome.unconfirmed = checked.err().map(Into::into);
        }

        // Gaps are acknowledged too, but the application does not wait for those.
        let has_application_acks = !acks.is_empty();
        for (partition_id, gaps) in std::mem::take(&mut self.gaps) {
            acks.entry(partition_id).or_default().extend(gaps);
        }

        // A request that renews locks must not fetch.
        let has_renewal =
            acks.values().flatten().any(|(_, kind)| *kind == Acknowledgement::Renew as i8);
        let result = match to_fetch {
            Some(to_fetch) if !to_fetch.is_empty() && !has_renewal => {
                self.fetch(acks, to_fetch, &mut outcome).await
            }
            _ if acks.is_empty() => Ok(()),
            _ => self.acknowledge(acks, has_renewal, &mut outcome).await,
        };

        if let Err(error) = result {
            self.reset();
            // Drop the fetched records: the leader releases their locks when the session closes.
            outcome.records.clear();
            // If the request carried acknowledgements, the next commit reports the error; otherwise the next poll does,
            // unless the error is transient.
            if has_application_acks {
                outcome.unconfirmed = Some(error);
            } else {
                outcome.failure = if is_transient(&error) { None } else { Some(error) };
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }

        outcome
    }

    /// Abandons the session, and the cached metadata of its topics, whose leaders may have changed.
    fn reset(&mut self) {
        for topic in self.partitions.values() {
            self.member.coordinator.client.forget_topic(topic);
        }
        *self = Self::new(self.member.clone(), self.node);
    }

    /// Returns the connection, opening it if needed, and the epoch for this request. Advances the session epoch.
    async fn connect_and_advance_epoch(&mut self) -> Result<(Connection, i32), ClientError> {
        let (connection, epoch) = match self.open.take() {
            Some(open) => open,
            None => (
                self.member
                    .coordinator
                    .client
                    .connect_to_node(self.node, ConnectionMode::Dedicated)
                    .await?,
                0,
            ),
        };
        self.open = Some((connection.clone(), epoch.checked_add(1).unwrap_or(1)));
        Ok((connection, epoch))
    }

    async fn acknowledge(
        &mut self,
        acks: PendingAcks,
        has_renewal: bool,
        outcome: &mut ExchangeOutcome,
    ) -> Result<(), ClientError> {
        let partitions = acks
            .into_iter()
            .map(|((id, index), offsets)| (id, to_acknowledge_partition(index, offsets)));
        let topics = group_by_topic_id(partitions)
            .map(|(topic_id, partitions)| acknowledge::AcknowledgeTopic { topic_id, partitions });

        let (connection, epoch) = self.connect_and_advance_epoch().await?;
        let request = ShareAcknowledgeRequest {
            is_renew_ack: has_renewal,
            topics: topics.collect(),
            ..self.build_acknowledge_request(epoch)
        };

        let response = connection.send(&request).await?;
        self.member.check_error_code(response.error_code, response.error_message.as_ref())?;

        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            if let Err(rejection) =
                self.member.check_error_code(partition.error_code, partition.error_message.as_ref())
            {
                outcome.unconfirmed = Some(rejection.into());
            }
        }

        Ok(())
    }

    fn build_acknowledge_request(&self, share_session_epoch: i32) -> ShareAcknowledgeRequest {
        let group_id = Some(self.member.group_id());
        let member_id = Some(self.member.id.clone());
        ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, ..Default::default() }
    }

    async fn fetch(
        &mut self,
        acks: PendingAcks,
        to_fetch: BTreeMap<TopicIdPartition, Arc<str>>,
        outcome: &mut ExchangeOutcome,
    ) -> Result<(), ClientError> {
        let previous = std::mem::replace(&mut self.partitions, to_fetch);

        // A partition joins the session by being listed in a request, so list new ones even without acknowledgements.
        let mut listed = acks;
        for partition_id in self.partitions.keys() {
            if !previous.contains_key(partition_id) {
                listed.entry(*partition_id).or_default();
            }
        }

        // Forget the partitions that have left, and those that are listed only for their acknowledgements.
        let forgotten = previous
            .keys()
            .chain(listed.keys())
            .filter(|partition_id| !self.partitions.contains_key(partition_id));
        let forgotten = group_by_topic_id(forgotten.map(|(id, index)| (*id, index.to_wire())));
        let partitions = listed
            .into_iter()
            .map(|((id, index), offsets)| (id, to_fetch_partition(index, offsets)));

        let (connection, share_session_epoch) = self.connect_and_advance_epoch().await?;
        let options = &self.member.options;
        let limit = |it| i32::try_from(it).unwrap_or(i32::MAX);
        let request = ShareFetchRequest {
            group_id: Some(self.member.group_id()),
            member_id: Some(self.member.id.clone()),
            share_session_epoch,
            max_wait_ms: duration_to_wire_ms(options.max_wait),
            min_bytes: 1,
            max_bytes: limit(options.max_bytes),
            max_records: limit(options.max_records),
            batch_size: limit(options.max_records),
            share_acquire_mode: options.is_record_limit.into(),
            is_renew_ack: false,
            topics: group_by_topic_id(partitions)
                .map(|(topic_id, partitions)| fetch::FetchTopic { topic_id, partitions })
                .collect(),
            forgotten_topics_data: forgotten
                .map(|(topic_id, partitions)| fetch::ForgottenTopic { topic_id, partitions })
                .collect(),
        };

        let timeout =
            self.member.coordinator.client.options().connection.request_timeout + options.max_wait;
        let response = connection.send_capped(&request, i16::MAX, timeout).await?;
        self.member.check_error_code(response.error_code, response.error_message.as_ref())?;

        let mut has_errors = false;
        for topic in response.responses {
            for data in topic.partitions {
                has_errors |= data.error_code != 0;
                self.handle_partition_data(topic.topic_id, data, outcome)?;
            }
        }

        // Back off, or the next fetch would repeat the errors at once.
        if has_errors && outcome.records.is_empty() {
            tokio::time::sleep(RETRY_BACKOFF).await;
        }

        Ok(())
    }

    fn handle_partition_data(
        &mut self,
        topic_id: Uuid,
        data: PartitionData,
        outcome: &mut ExchangeOutcome,
    ) -> Result<(), ClientError> {
        if let Err(rejection) = self
            .member
            .check_error_code(data.acknowledge_error_code, data.acknowledge_error_message.as_ref())
        {
            outcome.unconfirmed = Some(rejection.into());
        }

        let index = PartitionIndex::from_wire(data.partition_index).unwrap_or_default();
        let partition_id = (topic_id, index);
        let Some(topic) = self.partitions.get(&partition_id) else { return Ok(()) };
        if let Err(rejection) =
            self.member.check_error_code(data.error_code, data.error_message.as_ref())
        {
            self.member.coordinator.client.forget_topic(topic);
            let error = ClientError::from(rejection);
            if outcome.failure.is_none() && !is_transient(&error) {
                outcome.failure = Some(error);
            }
        }

        let invalid =
            |reason| ClientError::Records { what: format!("records of {topic}-{index}"), reason };
        let mut records = Vec::new();
        let key = (topic.clone(), index);
        let first = data.acquired_records.first().and_then(|it| Offset::from_wire(it.first_offset));
        if let (RecordData::Bytes(bytes), Some(first)) = (data.records, first) {
            for batch in Batches::new(bytes) {
                let batch = batch.map_err(|error| invalid(error.to_string()))?;
                // The leader has already excluded the offsets of aborted transactions.
                read_batch(
                    &key,
                    &batch,
                    first,
                    &mut AbortedTransactions::new(None),
                    &self.member.options.limits,
                    &mut records,
                )
                .map_err(invalid)?;
            }
        }

        self.deliver_acquired(partition_id, data.acquired_records, records, outcome);
        Ok(())
    }

    /// Adds the acquired records to `outcome`, and skips the others. An acquired offset without a record is a gap.
    fn deliver_acquired(
        &mut self,
        partition_id: TopicIdPartition,
        acquired: Vec<AcquiredRecords>,
        records: Vec<ConsumedRecord>,
        outcome: &mut ExchangeOutcome,
    ) {
        let mut records = records.into_iter().peekable();
        for range in acquired {
            let deliveries = range.delivery_count.unsigned_abs();
            for offset in (range.first_offset..=range.last_offset).filter_map(Offset::from_wire) {
                while records.next_if(|it| it.offset < offset).is_some() {}
                match records.next_if(|it| it.offset == offset) {
                    Some(record) => outcome.records.push(SharedRecord {
                        record,
                        deliveries,
                        leader: self.node,
                        partition_id,
                    }),
                    None => self.gaps.entry(partition_id).or_default().push((offset, GAP)),
                }
            }
        }
    }

    /// Closes the session. If this fails, the leader releases the records when the connection closes.
    pub(super) async fn close(mut self) {
        if !self.gaps.is_empty() {
            self.acknowledge_and_fetch(PendingAcks::new(), None).await;
        }
        if let Some((connection, _)) = &self.open {
            let _ = connection.send(&self.build_acknowledge_request(FINAL_EPOCH)).await;
        }
    }
}

fn to_acknowledge_partition(
    index: PartitionIndex,
    offsets: Vec<(Offset, i8)>,
) -> acknowledge::AcknowledgePartition {
    let batches = ack_ranges(offsets).map(|(first_offset, last_offset, kind)| {
        acknowledge::AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: vec![kind],
        }
    });
    acknowledge::AcknowledgePartition {
        partition_index: index.to_wire(),
        acknowledgement_batches: batches.collect(),
    }
}

fn to_fetch_partition(index: PartitionIndex, offsets: Vec<(Offset, i8)>) -> fetch::FetchPartition {
    let batches = ack_ranges(offsets).map(|(first_offset, last_offset, kind)| {
        fetch::AcknowledgementBatch { first_offset, last_offset, acknowledge_types: vec![kind] }
    });
    fetch::FetchPartition {
        partition_index: index.to_wire(),
        acknowledgement_batches: batches.collect(),
    }
}

/// Merges acknowledgements into ranges of consecutive offsets with the same type, as (first, last, type). If an offset
/// was acknowledged twice, the later acknowledgement wins.
fn ack_ranges(mut all: Vec<(Offset, i8)>) -> impl Iterator<Item = (i64, i64, i8)> {
    all.reverse();
    all.sort_by_key(|(offset, _)| *offset);
    all.dedup_by_key(|(offset, _)| *offset);
    let ack_ranges = all.chunk_by(|one, next| (one.0.next(), one.1) == *next);
    let to_range = |run: &[(Offset, i8)]| {
        Some((run.first()?.0.to_wire(), run.last()?.0.to_wire(), run.first()?.1))
    };
    Vec::from_iter(ack_ranges.filter_map(to_range)).into_iter()
}

fn group_by_topic_id<T>(
    all: impl Iterator<Item = (Uuid, T)>,
) -> std::collections::btree_map::IntoIter<Uuid, Vec<T>> {
    let mut topics: BTreeMap<Uuid, Vec<T>> = BTreeMap::new();
    all.for_each(|(id, item)| topics.entry(id).or_default().push(item));
    topics.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unordered_acknowledgements_are_merged_into_ranges() {
        let all = [(3, 4), (0, 1), (2, 1), (1, 1), (7, 1), (4, 2), (3, 2)]
            .map(|(at, kind)| (Offset(at), kind));
        assert_eq!(Vec::from_iter(ack_ranges(all.to_vec())), [(0, 2, 1), (3, 4, 2), (7, 7, 1)]);
    }
}
