//! The description of a group's processor graph (KIP-1331), for display only.
//!
//! It is kept in memory, because Kafka has no record for it. A new coordinator asks a member to send it again.

use std::time::Duration;

use bytes::Bytes;
use ottla_types::MonoTime;

use super::StreamsGroup;
use crate::api::{GroupError, RequestRejection, StreamsResponse};
use crate::types::MemberId;

const DESCRIPTION_BYTES_MAX: usize = 1 << 20;
/// How long to wait for one member's description before asking again.
const REQUEST_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) enum TopologyDescription {
    #[default]
    Missing,
    Requested(MonoTime),
    Stored(Bytes),
    /// Members are not asked again until the topology changes.
    TooLarge,
}

impl StreamsGroup {
    /// Returns whether to ask this member for the description now.
    pub(super) fn request_description(&mut self, now: MonoTime, id: &MemberId) -> bool {
        let is_due = match self.description {
            TopologyDescription::Missing => true,
            TopologyDescription::Requested(at) => at.after(REQUEST_INTERVAL) <= now,
            TopologyDescription::Stored(_) | TopologyDescription::TooLarge => false,
        };
        let asks = is_due
            && self.members.get(id).is_some_and(|it| self.has_topology_epoch(it.topology_epoch));
        if asks {
            self.description = TopologyDescription::Requested(now);
        }
        asks
    }

    pub(crate) fn update_description(
        &mut self,
        member: &MemberId,
        epoch: i32,
        description: Bytes,
    ) -> Result<StreamsResponse, RequestRejection> {
        if !self.members.contains_key(member) {
            let text = format!("Member {member} is not a member of group {}.", self.id);
            return Err(RequestRejection::new(GroupError::UnknownMemberId, text));
        }
        if !self.has_topology_epoch(epoch) {
            let text = format!("Topology epoch {epoch} is not the group's current one.");
            return Ok(StreamsResponse::InvalidRequest(text));
        }
        if description.len() > DESCRIPTION_BYTES_MAX {
            self.description = TopologyDescription::TooLarge;
            let text = format!("The topology description exceeds {DESCRIPTION_BYTES_MAX} bytes.");
            return Ok(StreamsResponse::TopologyDescriptionRejected(text));
        }
        self.description = TopologyDescription::Stored(description);
        Ok(StreamsResponse::TopologyDescriptionStored)
    }

    pub(super) fn stored_description(&self) -> Option<Bytes> {
        let TopologyDescription::Stored(description) = &self.description else { return None };
        Some(description.clone())
    }

    fn has_topology_epoch(&self, epoch: i32) -> bool {
        self.topology.as_ref().is_some_and(|it| it.epoch == epoch)
    }
}
