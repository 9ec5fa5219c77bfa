//! The messages between brokers, controllers and clients of a simulated cluster.

use bytes::Bytes;
use ottla_metadata::controller::{Request, Response};
use ottla_replica::{IsrRequest, Position};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId};

use super::admission::Write;
use super::lead::FetchRequest;
use super::replica::FetchAnswer;
use super::share::{ShareFetchResponse, ShareMessage};
use crate::event::Partition;

/// A message on the network.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    Ask(Ask),
    Answer {
        life: u64,
        about: About,
        response: Response,
    },
    Fetch(FetchRequest),
    Fetched {
        life: u64,
        leader: NodeId,
        exchange: u64,
        answers: Vec<(Partition, Position, FetchAnswer)>,
    },
    Produce {
        partition: Partition,
        records: Bytes,
        all: bool,
    },
    /// A group member's request; dropped if it arrives after the member has timed out and closed its connection.
    Group {
        client: usize,
        number: u64,
        sent: MonoTime,
        request: Box<ottla_group::Request>,
    },
    GroupAnswer {
        number: u64,
        response: Box<ottla_group::Response>,
    },
    /// A request to the transaction coordinator.
    Coordinate {
        from: usize,
        number: u64,
        request: Box<ottla_txn::Request>,
    },
    Coordinated {
        number: u64,
        response: Box<ottla_txn::Response>,
    },
    /// A transactional write, sent to the partition leader.
    Write(Box<Write>),
    /// A transaction marker for one partition, from the coordinator with this leader epoch.
    Mark {
        from: usize,
        number: u64,
        marker: Box<ottla_txn::Markers>,
        epoch: LeaderEpoch,
    },
    /// The result of a write or marker: committed, or an error code.
    Written {
        number: u64,
        result: Result<(), ErrorCode>,
    },
    Share(ShareMessage),
    ShareFetched(ShareFetchResponse),
}

/// A request to the controller.
#[derive(Clone, Debug)]
pub(crate) struct Ask {
    pub(crate) from: usize,
    pub(crate) life: u64,
    pub(crate) about: About,
    pub(crate) request: Request,
}

/// The purpose of a request to the controller.
#[derive(Clone, Debug)]
pub(crate) enum About {
    /// A registration or heartbeat, with its send time.
    Lifecycle(MonoTime),
    Isr {
        number: u64,
        partition: Partition,
        wanted: IsrRequest,
    },
    ProducerId,
    /// The response is ignored.
    Nothing,
}
