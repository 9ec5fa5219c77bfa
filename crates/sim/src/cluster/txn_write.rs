//! Transactions at the partition leader: a transaction begins in a partition only after its coordinator has added the
//! partition, and ends with the coordinator's marker.

use bytes::Bytes;
use ottla_group::{EndTransaction, Request as GroupRequest, TransactionProducer, TxnOffsetCommit};
use ottla_log::{Admission, AppendOrigin, TransactionGuard, TransactionalWrite};
use ottla_record::TransactionMarker;
use ottla_txn::{
    AddPartitionsToTxn, Markers, Outcome, ProducerIdAndEpoch, Request, Response,
    TransactionVersion, TransactionalId, TxnError,
};
use ottla_types::{ErrorCode, LeaderEpoch, Now, Offset, Sequence};

use super::broker::Broker;
use super::groups::{OFFSETS_TOPIC, leader_of};
use super::replica::{DelayedProduce, NewBatch};
use super::transactions::{TRANSACTION_STATE_TOPIC, marker_partition};
use super::{Message, StepOutput};
use crate::event::Partition;

/// A transactional write from a producer.
#[derive(Clone, Debug)]
pub(crate) struct TxnWrite {
    /// The node or client that receives the response.
    pub(super) from: usize,
    pub(super) request_id: u64,
    pub(super) transactional_id: TransactionalId,
    pub(super) producer: ProducerIdAndEpoch,
    /// The sequence number of the first record.
    pub(super) first_sequence: Sequence,
    pub(super) payload: TxnPayload,
}

/// Records for a partition, or a group's offsets.
#[derive(Clone, Debug)]
pub(crate) enum TxnPayload {
    Records(Partition, Bytes),
    Offsets(TxnOffsetCommit),
}

/// A write that waits until the coordinator has added the partition to its transaction.
pub(crate) type UnverifiedWrite = (TransactionGuard, TxnWrite);

impl Broker {
    /// Appends a transactional write. The first one per transaction and partition waits for AddPartitionsToTxn.
    pub(super) fn handle_txn_write(&mut self, write: TxnWrite, now: Now, out: &mut StepOutput) {
        // A fenced broker does not respond; its clients retry.
        let Some(process) = self.process.as_mut().filter(|process| !process.fenced) else { return };
        let partition = match &write.payload {
            TxnPayload::Records(partition, _) => Some(*partition),
            TxnPayload::Offsets(_) => process.groups.as_ref().map(|groups| groups.partition),
        };
        let replica = partition.and_then(|partition| process.replicas.get_mut(&partition));
        let Some(replica) = replica.filter(|replica| replica.leader().is_some()) else {
            return self.respond_to_write(&write, Err(ErrorCode::NotLeaderOrFollower), out);
        };
        let (producer, epoch) = write.producer;
        let txn_write = TransactionalWrite { producer, epoch, first: write.first_sequence };
        let guard = match replica
            .log_mut()
            .start_transaction_verification(txn_write, true, now.wall)
        {
            Ok(Some(guard)) => guard,
            Ok(None) => return self.append_txn_write(write, Admission::default(), now, out),
            Err(_) => {
                return self.respond_to_write(&write, Err(ErrorCode::InvalidProducerEpoch), out);
            }
        };
        let Some(coordinator) = leader_of(&process.image, TRANSACTION_STATE_TOPIC) else { return };
        let request = Box::new(Request::AddPartitions(AddPartitionsToTxn {
            id: write.transactional_id.clone(),
            producer: write.producer,
            partitions: [replica.log().topic_partition().clone()].into(),
            version: TransactionVersion::V2,
        }));
        self.last_request_id += 1;
        let (from, request_id) = (self.node_index, self.last_request_id);
        process.unverified_writes.insert(request_id, (guard, write));
        let message = Message::TxnRequest { from, request_id, request };
        out.send(self.node_index, super::broker_index(coordinator), message);
    }

    /// Handles the transaction coordinator's response and resumes the write that waits for it.
    pub(super) fn handle_add_partitions_response(
        &mut self,
        request_id: u64,
        response: &Response,
        now: Now,
        out: &mut StepOutput,
    ) {
        let unverified =
            self.process.as_mut().and_then(|process| process.unverified_writes.remove(&request_id));
        let Some((guard, write)) = unverified else { return };
        let code = match response {
            Response::AddPartitions(Ok(())) => {
                return self.append_txn_write(write, Admission::Guarded(Some(guard)), now, out);
            }
            Response::AddPartitions(Err(
                TxnError::ProducerFenced | TxnError::InvalidProducerIdMapping,
            )) => ErrorCode::InvalidProducerEpoch,
            _ => ErrorCode::CoordinatorNotAvailable,
        };
        self.respond_to_write(&write, Err(code), out);
    }

    fn append_txn_write(
        &mut self,
        write: TxnWrite,
        admission: Admission,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        let TxnWrite { from, request_id, ref payload, .. } = write;
        match payload.clone() {
            TxnPayload::Records(partition, records) => {
                let origin = AppendOrigin::Client;
                let batch = NewBatch { records, origin, admission };
                self.append_and_respond((from, request_id), partition, batch, now, out);
            }
            TxnPayload::Offsets(commit) => match &mut process.groups {
                Some(groups) => {
                    let request = GroupRequest::TxnOffsetCommit(commit);
                    groups.handle_admitted_request(from, request_id, request, admission, now);
                }
                None => self.respond_to_write(&write, Err(ErrorCode::NotLeaderOrFollower), out),
            },
        }
        self.process_outputs(now, out);
    }

    /// Appends a batch and responds once it is committed.
    pub(super) fn append_and_respond(
        &mut self,
        requester: (usize, u64),
        partition: Partition,
        batch: NewBatch,
        now: Now,
        out: &mut StepOutput,
    ) {
        let replicas = self.process.as_mut().map(|process| &mut process.replicas);
        let replica = replicas.and_then(|replicas| replicas.get_mut(&partition));
        let Some(replica) = replica else { return };
        match replica.append(batch, true, now.wall) {
            Ok(batch) => {
                let end = Offset(batch.end);
                replica.delayed_produces.push(DelayedProduce {
                    end,
                    batch,
                    reply_to: Some(requester),
                });
            }
            Err(code) => {
                let (to, request_id) = requester;
                out.send(
                    self.node_index,
                    to,
                    Message::WriteResponse { request_id, result: Err(code) },
                );
            }
        }
    }

    fn respond_to_write(
        &self,
        write: &TxnWrite,
        result: Result<(), ErrorCode>,
        out: &mut StepOutput,
    ) {
        let request_id = write.request_id;
        out.send(self.node_index, write.from, Message::WriteResponse { request_id, result });
    }

    /// Appends a coordinator's marker, which ends a transaction in a partition.
    pub(super) fn handle_txn_marker(
        &mut self,
        requester: (usize, u64),
        marker: &Markers,
        epoch: LeaderEpoch,
        now: Now,
        out: &mut StepOutput,
    ) {
        let (Some(process), Some(target)) = (&mut self.process, marker_partition(marker)) else {
            return;
        };
        let (producer, producer_epoch) = marker.producer;
        let committed = marker.outcome == Outcome::Commit;
        let bumps_epochs = marker.version.bumps_epochs();
        let coordinator_epoch = epoch.to_wire();
        if &*target.topic == OFFSETS_TOPIC {
            let producer = TransactionProducer { id: producer, epoch: producer_epoch };
            let end = EndTransaction { producer, committed, coordinator_epoch, bumps_epochs };
            if let Some(groups) = &mut process.groups {
                groups.handle_request(
                    requester.0,
                    requester.1,
                    GroupRequest::EndTransaction(end),
                    now,
                );
            }
        } else if let Some(topic) = process.image.topic(&target.topic) {
            let partition = Partition(topic.id, target.partition);
            let epoch = producer_epoch;
            let marker = TransactionMarker { producer, epoch, committed, coordinator_epoch };
            let records = marker.batch(now.wall.timestamp()).expect("a marker is small");
            let origin = AppendOrigin::Marker { bumps_epochs };
            let batch = NewBatch { records, origin, admission: Admission::default() };
            self.append_and_respond(requester, partition, batch, now, out);
        }
        self.process_outputs(now, out);
    }
}
