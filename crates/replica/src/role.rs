//! A broker's role for one partition: leader or follower.
//!
//! [`Replica`](crate::Replica) owns the log and passes in its offsets as a [`LogBounds`].

use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset};

use crate::follower::EpochEnd;
use crate::{Assignment, IsrRules, Leader, Position};

/// A partition's replication metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replication {
    /// This broker.
    pub own: NodeId,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The replicas, the ISR and the epochs.
    pub assignment: Assignment,
}

impl Replication {
    /// Whether this broker is the leader.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.own)
    }
}

/// When a replica considers a record durable (`ottla.durability`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// When it is synced to disk.
    Fsync,
    /// When it is in the page cache, as in Kafka.
    Os,
}

impl Durability {
    /// The end offset of the durable records, in a log that ends at `end` and is synced up to `flushed`.
    pub fn durable_end(self, flushed: Offset, end: Offset) -> Offset {
        match self {
            Self::Fsync => flushed,
            Self::Os => end,
        }
    }
}

/// The offset range and last epoch of a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBounds {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The latest leader epoch in the log, even if it has no records.
    pub last_epoch: Option<LeaderEpoch>,
}

/// This broker's role for the partition.
#[derive(Clone, Debug)]
pub enum Role {
    /// This broker is the leader.
    Leader(Leader),
    /// Another broker is the leader, or there is none.
    Follower {
        /// The leader epoch.
        epoch: LeaderEpoch,
        /// The leader, if there is one.
        leader: Option<NodeId>,
        /// Whether there is no leader and no other replica, in which case all durable records are committed.
        alone: bool,
        /// Number of committed records that this replica is missing; known once the leader has sent its high watermark.
        lag: Option<u64>,
    },
}

/// A role transition caused by newer metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleChange {
    /// Remains the leader in the same epoch.
    LeadsOn,
    /// Becomes the leader. The log records the epoch and its start offset before anything is appended, so that
    /// followers with records of a later epoch can find out where to truncate.
    Leads,
    /// Follows another broker, or waits for a leader.
    Follows {
        /// Whether this broker was the leader.
        led: bool,
    },
}

impl Role {
    /// Creates the role for a log that ends at `end`.
    pub fn new(replication: &Replication, end: Offset, now: MonoTime) -> Self {
        let Replication { own, leader, assignment } = replication;
        let epoch = assignment.leader_epoch;
        match leader {
            Some(leader) if leader == own => Self::Leader(Leader::new(*own, assignment, end, now)),
            leader => {
                let alone = leader.is_none() && assignment.replicas.len() == 1;
                Self::Follower { epoch, leader: *leader, alone, lag: None }
            }
        }
    }

    /// Applies newer metadata; the log ends at `end`.
    pub fn apply_metadata(&mut self, new: &Replication, end: Offset, now: MonoTime) -> RoleChange {
        let epoch = new.assignment.leader_epoch;
        if let (Self::Leader(leader), true) = (&mut *self, new.leads())
            && leader.epoch() == epoch
        {
            leader.update(&new.assignment, now);
            return RoleChange::LeadsOn;
        }

        let led = matches!(self, Self::Leader(_));
        *self = Self::new(new, end, now);
        if new.leads() { RoleChange::Leads } else { RoleChange::Follows { led } }
    }

    /// The leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        match self {
            Self::Leader(leader) => leader.epoch(),
            Self::Follower { epoch, .. } => *epoch,
        }
    }

    /// The leader, if any, and the leader epoch. Returns `None` if this broker is the leader.
    pub fn remote_leader(&self) -> Option<(Option<NodeId>, LeaderEpoch)> {
        match self {
            Self::Leader(_) => None,
            Self::Follower { epoch, leader, .. } => Some((*leader, *epoch)),
        }
    }

    /// Number of committed records that this replica is missing.
    pub fn lag(&self) -> u64 {
        match self {
            Self::Leader(_) => 0,
            Self::Follower { lag, .. } => lag.unwrap_or_default(),
        }
    }

    /// Whether a replication quota may throttle the follower. A follower in the ISR is never throttled, because it
    /// could drop out.
    pub fn may_throttle(&self, follower: NodeId) -> bool {
        match self {
            Self::Leader(leader) => !leader.is_in_sync(follower),
            // A follower does not know the ISR, so it considers itself in sync if it has all committed records.
            Self::Follower { lag, .. } => *lag != Some(0),
        }
    }

    /// Whether no other broker has a replica.
    pub fn is_sole_replica(&self) -> bool {
        match self {
            Self::Leader(leader) => leader.replicas() == 1,
            Self::Follower { alone, .. } => *alone,
        }
    }

    /// The high watermark, if this broker can determine it locally. `durable_end` is the end offset of its durable
    /// records.
    pub fn local_high_watermark(&self, durable_end: Offset, rules: &IsrRules) -> Option<Offset> {
        match self {
            Self::Leader(leader) => leader.high_watermark(durable_end, rules),
            Self::Follower { alone, .. } => alone.then_some(durable_end),
        }
    }

    /// The position for a fetch from `from`. Returns `None` if this broker is not following it.
    pub fn position(&self, from: NodeId, log: &LogBounds) -> Option<Position> {
        match self {
            Self::Follower { epoch, leader: Some(leader), .. } if *leader == from => {
                Some(Position {
                    leader_epoch: *epoch,
                    offset: log.end,
                    last_epoch: log.last_epoch,
                    log_start: log.start,
                })
            }
            _ => None,
        }
    }

    /// Whether the response to a fetch is still valid: this broker is still a follower in the same epoch, and its log
    /// end offset has not changed.
    pub fn is_fetch_current(&self, sent: &Position, end: Offset) -> bool {
        let follows = matches!(self, Self::Follower { epoch, alone: false, .. } if *epoch == sent.leader_epoch);
        follows && sent.offset == end
    }
}

/// Validates a request's leader epoch against the current one (KIP-320). A request without an epoch is valid.
///
/// # Errors
/// Fails if the request's epoch is older or newer.
pub fn check_epoch(current: LeaderEpoch, requested: Option<LeaderEpoch>) -> Result<(), ErrorCode> {
    match requested {
        Some(requested) if requested < current => Err(ErrorCode::FencedLeaderEpoch),
        Some(requested) if requested > current => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

/// Whether a reader has records that this log lacks. `last` is the epoch of the reader's last record, `offset` is its
/// fetch offset, and `epoch_end` is the end of that epoch in this log.
pub fn diverges(last: LeaderEpoch, offset: Offset, epoch_end: EpochEnd) -> bool {
    epoch_end.epoch < last || epoch_end.end < offset
}
