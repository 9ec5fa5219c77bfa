//! Transactions at the partition leader: a transaction begins in a partition only after its coordinator has added the
//! partition, and ends with the coordinator's marker.

use bytes::Bytes;
use ottla_group::{EndTransaction, Request as GroupRequest, TransactionProducer, TxnOffsetCommit};
use ottla_log::{Admission, AppendOrigin, TransactionGuard, TransactionalWrite};
use ottla_record::TransactionMarker;
use ottla_txn::{
    Credentials, Markers, Outcome, Partitions, Request, Response, TransactionVersion,
    TransactionalId, TxnError,
};
use ottla_types::{ErrorCode, LeaderEpoch, Now, Offset, Sequence};

use super::broker::Broker;
use super::groups::{OFFSETS, leader_of};
use super::replica::{NewBatch, Waiting};
use super::transactions::{TRANSACTIONS, only};
use super::{Message, Out};
use crate::event::Partition;

/// A transactional write from a producer.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    /// The node or client that receives the response.
    pub(super) from: usize,
    pub(super) number: u64,
    pub(super) id: TransactionalId,
    pub(super) producer: Credentials,
    /// The sequence number of the first record.
    pub(super) first: Sequence,
    pub(super) what: What,
}

/// Records for a partition, or a group's offsets.
#[derive(Clone, Debug)]
pub(crate) enum What {
    Records(Partition, Bytes),
    Offsets(TxnOffsetCommit),
}

/// A write that waits until the coordinator has added the partition to its transaction.
pub(crate) type Held = (TransactionGuard, Write);

impl Broker {
    /// Handles a transactional write. The transaction's first write to a partition waits for the coordinator to add the
    /// partition.
    pub(super) fn write(&mut self, write: Write, now: Now, out: &mut Out) {
        // A fenced broker does not respond; its clients retry.
        let Some(process) = self.process.as_mut().filter(|process| !process.fenced) else { return };
        let partition = match &write.what {
            What::Records(partition, _) => Some(*partition),
            What::Offsets(_) => process.groups.as_ref().map(|groups| groups.partition),
        };
        let replica = partition.and_then(|partition| process.replicas.get_mut(&partition));
        let Some(replica) = replica.filter(|replica| replica.leader().is_some()) else {
            return self.told(&write, Err(ErrorCode::NotLeaderOrFollower), out);
        };
        let (producer, epoch) = write.producer;
        let asked = TransactionalWrite { producer, epoch, first: write.first };
        let guard = match replica.log_mut().ask_transaction(asked, true, now.wall) {
            Ok(Some(guard)) => guard,
            Ok(None) => return self.admit(write, Admission::default(), now, out),
            Err(_) => return self.told(&write, Err(ErrorCode::InvalidProducerEpoch), out),
        };
        let Some(coordinator) = leader_of(&process.image, TRANSACTIONS) else { return };
        let request = Box::new(Request::AddPartitions(Partitions {
            id: write.id.clone(),
            producer: write.producer,
            partitions: [replica.log().topic_partition().clone()].into(),
            version: TransactionVersion::V2,
        }));
        self.numbers += 1;
        let (from, number) = (self.at, self.numbers);
        process.held.insert(number, (guard, write));
        let message = Message::Coordinate { from, number, request };
        out.send(self.at, super::place(coordinator), message);
    }

    /// Handles the transaction coordinator's response and resumes the write that waits for it.
    pub(super) fn coordinated(
        &mut self,
        number: u64,
        response: &Response,
        now: Now,
        out: &mut Out,
    ) {
        let held = self.process.as_mut().and_then(|process| process.held.remove(&number));
        let Some((guard, write)) = held else { return };
        let code = match response {
            Response::AddPartitions(Ok(())) => {
                return self.admit(write, Admission::Guarded(Some(guard)), now, out);
            }
            Response::AddPartitions(Err(
                TxnError::ProducerFenced | TxnError::InvalidProducerIdMapping,
            )) => ErrorCode::InvalidProducerEpoch,
            _ => ErrorCode::CoordinatorNotAvailable,
        };
        self.told(&write, Err(code), out);
    }

    fn admit(&mut self, write: Write, admission: Admission, now: Now, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        let Write { from, number, ref what, .. } = write;
        match what.clone() {
            What::Records(partition, records) => {
                let origin = AppendOrigin::Client;
                let batch = NewBatch { records, origin, admission };
                self.append_for((from, number), partition, batch, now, out);
            }
            What::Offsets(commit) => match &mut process.groups {
                Some(groups) => {
                    let request = GroupRequest::TxnOffsetCommit(commit);
                    groups.ask_admitted(from, number, request, admission, now);
                }
                None => self.told(&write, Err(ErrorCode::NotLeaderOrFollower), out),
            },
        }
        self.after(now, out);
    }

    /// Appends a batch and responds once it is committed.
    pub(super) fn append_for(
        &mut self,
        who: (usize, u64),
        partition: Partition,
        batch: NewBatch,
        now: Now,
        out: &mut Out,
    ) {
        let replicas = self.process.as_mut().map(|process| &mut process.replicas);
        let replica = replicas.and_then(|replicas| replicas.get_mut(&partition));
        let Some(replica) = replica else { return };
        match replica.append(batch, true, now.wall) {
            Ok(batch) => {
                let end = Offset(batch.end);
                replica.waiting.push(Waiting { end, batch, reply: Some(who) });
            }
            Err(code) => {
                let (to, number) = who;
                out.send(self.at, to, Message::Written { number, result: Err(code) });
            }
        }
    }

    fn told(&self, write: &Write, result: Result<(), ErrorCode>, out: &mut Out) {
        let number = write.number;
        out.send(self.at, write.from, Message::Written { number, result });
    }

    /// Appends a coordinator's marker, which ends a transaction in a partition.
    pub(super) fn mark(
        &mut self,
        who: (usize, u64),
        marker: &Markers,
        epoch: LeaderEpoch,
        now: Now,
        out: &mut Out,
    ) {
        let (Some(process), Some(of)) = (&mut self.process, only(marker)) else { return };
        let (producer, producer_epoch) = marker.producer;
        let committed = marker.outcome == Outcome::Commit;
        let bumps_epochs = marker.version.bumps_epochs();
        let coordinator_epoch = epoch.to_wire();
        if &*of.topic == OFFSETS {
            let producer = TransactionProducer { id: producer, epoch: producer_epoch };
            let end = EndTransaction { producer, committed, coordinator_epoch, bumps_epochs };
            if let Some(groups) = &mut process.groups {
                groups.ask(who.0, who.1, GroupRequest::EndTransaction(end), now);
            }
        } else if let Some(topic) = process.image.topic(&of.topic) {
            let partition = Partition(topic.id, of.partition);
            let epoch = producer_epoch;
            let marker = TransactionMarker { producer, epoch, committed, coordinator_epoch };
            let records = marker.batch(now.wall.timestamp()).expect("a marker is small");
            let origin = AppendOrigin::Marker { bumps_epochs };
            let batch = NewBatch { records, origin, admission: Admission::default() };
            self.append_for(who, partition, batch, now, out);
        }
        self.after(now, out);
    }
}
