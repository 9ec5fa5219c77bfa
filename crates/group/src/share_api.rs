//! Share group requests and responses (KIP-932).
//!
//! Share-partition state is stored by the share coordinators. If a response contains [`ShareStatePartitions`], the
//! caller sends that work to the share coordinators, then reports the result to the shard in another request.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{PartitionIndex, TopicId};

use crate::consumer_api::{ConsumerGroupHeartbeatResponse, DescribedConsumerGroup};
use crate::types::{Epoch, MemberId, Topic};

/// Partitions by topic.
pub type PartitionSet = BTreeMap<TopicId, BTreeSet<PartitionIndex>>;

/// A request for one share group.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum ShareRequest {
    /// Joins, stays in or leaves the group.
    Heartbeat(Box<ShareHeartbeat>),
    /// Describes the group.
    Describe,
    /// Lists the partitions whose share state is initialized.
    Partitions,
    /// Starts resetting the start offsets of these partitions. The group must be empty, and is created if it does not
    /// exist.
    Reset(PartitionSet),
    /// Reports the result of the initialization that a heartbeat or reset requested. Prefer
    /// [`Self::CompleteInitialization`], which also handles overlapping initializations of the same partitions.
    Initialized {
        /// All partitions whose initialization was requested.
        asked: PartitionSet,
        /// The partitions that were initialized successfully.
        done: PartitionSet,
    },
    /// Starts deleting the state of these topics, or of all topics if `None`. The group must be empty.
    Delete(Option<Vec<TopicId>>),
    /// Completes a deletion: the state of these topics has been deleted.
    Deleted(Vec<TopicId>),
    /// Reports the result of the initialization that a heartbeat or reset requested. The response lists the partitions
    /// in `done` that stay uninitialized, because an initialization with a later epoch may still replace their state.
    CompleteInitialization {
        /// The work being completed.
        work: ShareStatePartitions,
        /// The partitions that the share coordinators have initialized.
        done: PartitionSet,
    },
}

/// A heartbeat from a share group member. Fields that are `None` are unchanged.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareHeartbeat {
    /// The client-generated member id.
    pub member: MemberId,
    /// The member epoch: 0 to join, [`Epoch::LEFT`] to leave.
    pub epoch: Epoch,
    /// The client's rack.
    pub rack: Option<String>,
    /// The subscribed topic names.
    pub topics: Option<Vec<Topic>>,
    /// The client id.
    pub client_id: String,
    /// The client address.
    pub client_host: String,
}

/// The response to a [`ShareRequest`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum ShareResponse {
    /// Response to a heartbeat, with the partitions to initialize.
    Heartbeat(ConsumerGroupHeartbeatResponse, ShareStatePartitions),
    /// The group's description.
    Described(Box<DescribedConsumerGroup>),
    /// Response to any other request.
    Work(ShareStatePartitions),
}

/// Partitions whose state the caller must initialize, read or delete at the share coordinators; may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareStatePartitions {
    /// The group epoch, which becomes the partitions' state epoch.
    pub epoch: Epoch,
    /// The partitions.
    pub partitions: PartitionSet,
}
