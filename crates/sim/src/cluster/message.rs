//! The messages between brokers, controllers and clients of a simulated cluster.

use bytes::Bytes;
use ottla_metadata::controller::{Request, Response};
use ottla_replica::{IsrRequest, Position};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId};

use super::leader::FetchRequest;
use super::replica::PartitionResponse;
use super::share::{ShareFetchResponse, ShareMessage};
use super::txn_write::TxnWrite;
use crate::event::Partition;

#[derive(Clone, Debug)]
pub(crate) enum Message {
    ControllerRequest(ControllerCall),
    ControllerResponse {
        generation: u64,
        purpose: CallPurpose,
        response: Response,
    },
    Fetch(FetchRequest),
    FetchResponse {
        generation: u64,
        leader: NodeId,
        fetch_id: u64,
        responses: Vec<(Partition, Position, PartitionResponse)>,
    },
    Produce {
        partition: Partition,
        records: Bytes,
        acks_all: bool,
    },
    /// A group member's request; dropped if it arrives after the member has timed out and closed its connection.
    GroupRequest {
        client: usize,
        request_id: u64,
        sent_at: MonoTime,
        request: Box<ottla_group::Request>,
    },
    GroupResponse {
        request_id: u64,
        response: Box<ottla_group::Response>,
    },
    TxnRequest {
        from: usize,
        request_id: u64,
        request: Box<ottla_txn::Request>,
    },
    TxnResponse {
        request_id: u64,
        response: Box<ottla_txn::Response>,
    },
    /// A transactional write, sent to the partition leader.
    TxnWrite(Box<TxnWrite>),
    /// A transaction marker for one partition. `epoch` is the coordinator epoch of the sender.
    WriteTxnMarker {
        from: usize,
        request_id: u64,
        marker: Box<ottla_txn::Markers>,
        epoch: LeaderEpoch,
    },
    /// The result of a write or marker: committed, or an error code.
    WriteResponse {
        request_id: u64,
        result: Result<(), ErrorCode>,
    },
    Share(ShareMessage),
    ShareFetchResponse(ShareFetchResponse),
}

#[derive(Clone, Debug)]
pub(crate) struct ControllerCall {
    pub(crate) from: usize,
    pub(crate) generation: u64,
    pub(crate) purpose: CallPurpose,
    pub(crate) request: Request,
}

#[derive(Clone, Debug)]
pub(crate) enum CallPurpose {
    /// A registration or heartbeat, with its send time.
    Lifecycle(MonoTime),
    AlterPartition {
        request_id: u64,
        partition: Partition,
        isr_request: IsrRequest,
    },
    ProducerId,
    /// The response is ignored.
    FireAndForget,
}
