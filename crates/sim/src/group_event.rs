//! Events of share groups and streams groups, as the invariants see them.

use std::ops::Range;

use ottla_group::{MemberId, Task, Tasks};
use ottla_share::{Ack, Member, StateEpoch};
use ottla_types::{LeaderEpoch, Offset};

/// An event of one share-partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareEvent {
    /// The share coordinator confirmed an `InitializeShareGroupState` request.
    Initialized(StateEpoch),
    /// The group coordinator assigned the partition to a member.
    Assigned,
    /// An event of a share-partition leader, with the leader epoch in which that leader was created.
    Leader(LeaderEpoch, LeaderEvent),
    /// The records at these offsets were written to the dead-letter topic and committed there.
    DeadLettered(Range<Offset>),
    /// The run ends. The start offset must have reached this offset by now.
    RunEnded(Offset),
}

/// An event of a share-partition leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderEvent {
    /// It loaded this share-partition start offset, or advanced to it.
    StartOffset(Offset),
    /// It locked records for a member.
    Acquired {
        /// The member.
        member: Member,
        /// The records.
        offsets: Range<Offset>,
        /// Their delivery count, including this delivery.
        delivery_count: u16,
    },
    /// It applied an acknowledgement in memory; the share coordinator may not have stored it yet.
    Acknowledged {
        /// The member.
        member: Member,
        /// The records.
        offsets: Range<Offset>,
        /// The acknowledge type.
        ack: Ack,
    },
    /// It confirmed an acknowledgement to the member, once any resulting state change was stored.
    Confirmed {
        /// The records.
        offsets: Range<Offset>,
        /// The acknowledge type.
        ack: Ack,
    },
    /// It closed the share session of this member.
    SessionClosed(Member),
}

/// An event of the streams group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamsEvent {
    /// The committed metadata of the `__consumer_offsets` partition changed, and now has this leader epoch.
    CoordinatorElected(LeaderEpoch),
    /// A member sent a heartbeat.
    HeartbeatSent {
        /// The member and all tasks that it runs, including those that the heartbeat omits because they are unchanged.
        owner: TaskOwner,
        /// The request id.
        request: u64,
    },
    /// A coordinator responded to a heartbeat with an assignment.
    Assigned {
        /// The member.
        member: MemberId,
        /// The request id.
        request: u64,
        /// All tasks of the member.
        tasks: Tasks,
        /// The coordinator's leader epoch.
        coordinator_epoch: LeaderEpoch,
    },
    /// A coordinator appended the tombstone of this member.
    Removed(MemberId),
    /// A coordinator confirmed a member's offset commit for the input partition of a task.
    OffsetCommitted(MemberId, Task),
    /// The run ends. The group must be stable by now.
    RunEnded {
        /// All tasks of the topology, and whether each is stateful.
        tasks: Vec<(Task, bool)>,
        /// The running members.
        owners: Vec<TaskOwner>,
    },
}

/// A member of the streams group, with the tasks that it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskOwner {
    /// The member.
    pub member: MemberId,
    /// The application instance that the thread belongs to.
    pub process: usize,
    /// Its tasks.
    pub tasks: Tasks,
}
