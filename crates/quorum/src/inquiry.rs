//! The request with which Ottla controllers learn each other's state during a [handover](crate::Peers), and with which a
//! standby copies a log or joins a leader.

use bytes::Bytes;
use ottla_types::{LeaderEpoch, Offset};
use prost::Message as _;

use crate::handover::{LogId, PeerState};
use crate::ids::ReplicaKey;
use crate::observer::{FetchOutcome, OffsetAndEpoch};
use crate::peer::{PeerError, directory_bytes, replica_key};
use crate::state_file::StateFile;

/// What the sender of an [`Inquiry`] wants, besides the receiver's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InquiryKind {
    /// Nothing.
    State = 0,
    /// A standby's records after the sender's log.
    Records = 1,
    /// The state with which the sender joins the leader's raft log.
    Join = 2,
}

/// A request from one controller to another.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inquiry {
    /// The sender.
    pub sender: ReplicaKey,
    /// Its state.
    pub state: PeerState,
    /// Its current epoch.
    pub epoch: LeaderEpoch,
    /// What it wants.
    pub kind: InquiryKind,
}

/// The response to an [`Inquiry`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct InquiryResponse {
    /// The receiver's state.
    pub state: PeerState,
    /// For [`InquiryKind::Records`]: the records or the divergence, unless that part of the log was deleted.
    pub news: Option<FetchOutcome>,
    /// For [`InquiryKind::Join`]: the sender's new state, if it has caught up.
    pub join: Option<StateFile>,
}

/// Both directions use this message.
#[derive(Clone, PartialEq, prost::Message)]
struct Wire {
    #[prost(string, tag = "1")]
    cluster_id: String,
    #[prost(uint32, tag = "2")]
    node: u32,
    #[prost(bytes = "bytes", tag = "3")]
    directory: Bytes,
    #[prost(uint32, tag = "4")]
    epoch: u32,
    #[prost(uint32, tag = "5")]
    kind: u32,
    #[prost(message, optional, tag = "6")]
    standby_end: Option<Position>,
    #[prost(uint64, tag = "7")]
    log_id: u64,
    #[prost(uint32, optional, tag = "8")]
    active_epoch: Option<u32>,
    #[prost(bytes = "bytes", optional, tag = "9")]
    records: Option<Bytes>,
    #[prost(message, optional, tag = "10")]
    diverging: Option<Position>,
    #[prost(bytes = "bytes", optional, tag = "11")]
    state_file: Option<Bytes>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Position {
    #[prost(uint64, tag = "1")]
    end: u64,
    #[prost(uint32, tag = "2")]
    epoch: u32,
}

fn parse_epoch(raw: u32) -> Result<LeaderEpoch, PeerError> {
    i32::try_from(raw).ok().and_then(LeaderEpoch::from_wire).ok_or(PeerError::Field("epoch"))
}

impl Position {
    fn new(position: OffsetAndEpoch) -> Self {
        Self { end: position.end.0, epoch: position.epoch.0 }
    }

    fn parse(self) -> Result<OffsetAndEpoch, PeerError> {
        let end = i64::try_from(self.end).ok().and_then(Offset::from_wire);
        let epoch = parse_epoch(self.epoch)?;
        Ok(OffsetAndEpoch { end: end.ok_or(PeerError::Field("offset"))?, epoch })
    }
}

impl Wire {
    fn with_state(state: PeerState) -> Self {
        let mut wire = Self::default();
        match state {
            PeerState::Standby(end) => wire.standby_end = Some(Position::new(end)),
            PeerState::Raft(log, active) => {
                wire.log_id = log.0;
                wire.active_epoch = active.map(|epoch| epoch.0);
            }
            PeerState::Kafka | PeerState::Unreachable => unreachable!("no node reports this state"),
        }
        wire
    }

    fn state(&self) -> Result<PeerState, PeerError> {
        let active = self.active_epoch.map(parse_epoch).transpose()?;
        let end = self.standby_end.map(Position::parse).transpose()?;
        Ok(end.map_or(PeerState::Raft(LogId(self.log_id), active), PeerState::Standby))
    }
}

impl Inquiry {
    /// Asks only for the receiver's state.
    pub fn new(sender: ReplicaKey, state: PeerState, epoch: LeaderEpoch) -> Self {
        Self { sender, state, epoch, kind: InquiryKind::State }
    }

    /// Encodes the request.
    ///
    /// # Panics
    /// If its state is not that of an Ottla controller.
    pub fn encode(&self, cluster_id: &str) -> Bytes {
        let wire = Wire {
            cluster_id: cluster_id.to_owned(),
            node: self.sender.node.0,
            directory: directory_bytes(self.sender),
            epoch: self.epoch.0,
            kind: self.kind as u32,
            ..Wire::with_state(self.state)
        };
        wire.encode_to_vec().into()
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// It is malformed, or from another cluster.
    pub fn parse(bytes: Bytes, cluster_id: &str) -> Result<Self, PeerError> {
        let wire = Wire::decode(bytes)?;
        if wire.cluster_id != cluster_id {
            return Err(PeerError::Cluster(wire.cluster_id));
        }
        let kinds = [InquiryKind::State, InquiryKind::Records, InquiryKind::Join];
        let kind = kinds.into_iter().find(|kind| *kind as u32 == wire.kind);
        Ok(Self {
            sender: replica_key(wire.node, &wire.directory)?,
            state: wire.state()?,
            epoch: parse_epoch(wire.epoch)?,
            kind: kind.ok_or(PeerError::Field("kind"))?,
        })
    }
}

impl InquiryResponse {
    /// A response with only the receiver's state.
    pub fn new(state: PeerState) -> Self {
        Self { state, news: None, join: None }
    }

    /// Encodes the response.
    ///
    /// # Panics
    /// If its state is not that of an Ottla controller.
    pub fn encode(&self) -> Bytes {
        let mut wire = Wire::with_state(self.state);
        match &self.news {
            Some(FetchOutcome::Records(records)) => wire.records = Some(records.clone()),
            Some(FetchOutcome::Diverging(end)) => wire.diverging = Some(Position::new(*end)),
            Some(FetchOutcome::NotLeader | FetchOutcome::Snapshot(_)) | None => {}
        }
        wire.state_file = self.join.as_ref().map(StateFile::encode);
        wire.encode_to_vec().into()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// It is malformed.
    pub fn parse(bytes: Bytes) -> Result<Self, PeerError> {
        let wire = Wire::decode(bytes)?;
        let diverging = wire.diverging.map(Position::parse).transpose()?;
        let join = wire.state_file.as_ref().map(StateFile::decode).transpose();
        Ok(Self {
            state: wire.state()?,
            news: diverging
                .map(FetchOutcome::Diverging)
                .or_else(|| wire.records.map(FetchOutcome::Records)),
            join: join.map_err(|_| PeerError::Field("state file"))?,
        })
    }
}
