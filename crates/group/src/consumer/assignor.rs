//! The server-side assignors `uniform` and `range`, which assign partitions to members.
//!
//! Members and topics are kept in sorted maps, so the result is deterministic; Kafka iterates over hash tables in some
//! places, in arbitrary order. Neither assignor is rack-aware (as in Kafka 4.3); a rack change only triggers a new
//! target assignment.

mod heterogeneous;
mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::TopicId;

use super::member::Partitions;
use crate::types::{InstanceId, MemberId};

/// A server-side assignor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Assignor {
    /// Assigns about the same number of partitions to every member, and moves as few as possible.
    Uniform,
    /// Assigns each member a contiguous range of each topic, so that co-partitioned topics stay together.
    Range,
}

impl Assignor {
    /// Looks up an assignor by name.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "uniform" => Some(Self::Uniform),
            "range" => Some(Self::Range),
            _ => None,
        }
    }

    /// The assignor's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub(crate) fn assign(self, group: &GroupSpec) -> BTreeMap<MemberId, Partitions> {
        if group.members.is_empty() {
            return BTreeMap::new();
        }
        match self {
            Self::Range => range::assign(group),
            Self::Uniform if group.homogeneous => uniform::assign(group),
            Self::Uniform => heterogeneous::assign(group),
        }
    }
}

/// A member, as input to an assignor.
#[derive(Clone, Debug)]
pub(crate) struct MemberSpec {
    pub(crate) instance: Option<InstanceId>,
    /// Subscribed topics that exist.
    pub(crate) topics: BTreeSet<TopicId>,
    /// The member's previous target assignment.
    pub(crate) previous_target: Partitions,
}

/// A group, as input to an assignor.
#[derive(Clone, Debug)]
pub(crate) struct GroupSpec {
    pub(crate) members: BTreeMap<MemberId, MemberSpec>,
    /// Number of partitions of each subscribed topic.
    pub(crate) partitions: BTreeMap<TopicId, u32>,
    /// Whether all members subscribe to the same topics.
    pub(crate) homogeneous: bool,
}

#[cfg(test)]
mod tests;
