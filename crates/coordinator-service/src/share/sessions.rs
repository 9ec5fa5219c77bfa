//! Share sessions: the partitions that each member fetches from this broker, and the epoch of its next request.
//!
//! A session is closed by its final request or when the connection that opened it closes.

use std::collections::{BTreeMap, BTreeSet};

use ottla_share::{Group, Member};
use ottla_types::{ErrorCode, TopicId};

/// A topic id and partition index, as they appear in a request.
pub type TopicIdPartition = (TopicId, i32);

/// All share sessions on a broker.
#[derive(Debug, Default)]
pub struct ShareSessions {
    by_member: BTreeMap<(Group, Member), Session>,
    by_connection: BTreeSet<(u64, Group, Member)>,
}

#[derive(Debug)]
struct Session {
    /// The epoch expected in the next request.
    epoch: i32,
    connection: u64,
    partitions: BTreeSet<TopicIdPartition>,
}

impl ShareSessions {
    /// The epoch of a session's first request.
    pub const INITIAL_EPOCH: i32 = 0;
    /// The epoch of a session's final request.
    pub const FINAL_EPOCH: i32 = -1;

    /// Opens a session, replacing any earlier session of the member.
    ///
    /// # Errors
    /// Fails if `max_sessions` sessions already exist.
    pub fn open(
        &mut self,
        id: &(Group, Member),
        connection: u64,
        max_sessions: usize,
    ) -> Result<(), ErrorCode> {
        self.remove(id);
        if max_sessions <= self.by_member.len() {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        self.by_member
            .insert(id.clone(), Session { epoch: 1, connection, partitions: BTreeSet::new() });
        self.by_connection.insert((connection, id.0.clone(), id.1.clone()));
        Ok(())
    }

    /// Validates a request's epoch and advances the session.
    ///
    /// # Errors
    /// Fails if there is no session or the epoch is not the expected one.
    pub fn advance_epoch(&mut self, id: &(Group, Member), epoch: i32) -> Result<(), ErrorCode> {
        if epoch == Self::INITIAL_EPOCH {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        let session = self.by_member.get_mut(id).ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch != session.epoch && epoch != Self::FINAL_EPOCH {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Updates a session's partitions and returns them. Their order rotates with each request, so that none starves.
    pub fn update(
        &mut self,
        id: &(Group, Member),
        added: impl Iterator<Item = TopicIdPartition>,
        forgotten: impl Iterator<Item = TopicIdPartition>,
    ) -> Vec<TopicIdPartition> {
        let Some(session) = self.by_member.get_mut(id) else { return Vec::new() };
        session.partitions.extend(added);
        for partition in forgotten {
            session.partitions.remove(&partition);
        }
        let mut partitions = Vec::from_iter(session.partitions.iter().copied());
        let rotation = usize::try_from(session.epoch - 1).unwrap_or(0) % partitions.len().max(1);
        partitions.rotate_left(rotation);
        partitions
    }

    /// Whether the member has a session.
    pub fn contains(&self, id: &(Group, Member)) -> bool {
        self.by_member.contains_key(id)
    }

    /// Whether the member's session includes the partition.
    pub fn has_partition(&self, id: &(Group, Member), partition: TopicIdPartition) -> bool {
        self.by_member.get(id).is_some_and(|session| session.partitions.contains(&partition))
    }

    /// The number of sessions and their total number of partitions.
    pub fn session_and_partition_counts(&self) -> (usize, usize) {
        (
            self.by_member.len(),
            self.by_member.values().map(|session| session.partitions.len()).sum(),
        )
    }

    pub(super) fn has_group(&self, group: &Group) -> bool {
        let mut entries = self.by_member.range((group.clone(), Member::default())..);
        entries.next().is_some_and(|(id, _)| id.0 == *group)
    }

    pub(super) fn opened_by(&self, connection: u64) -> Vec<(Group, Member)> {
        let entries = self.by_connection.range((connection, Group::default(), Member::default())..);
        entries.take_while(|it| it.0 == connection).map(|it| (it.1.clone(), it.2.clone())).collect()
    }

    pub(super) fn remove(&mut self, id: &(Group, Member)) {
        if let Some(session) = self.by_member.remove(id) {
            self.by_connection.remove(&(session.connection, id.0.clone(), id.1.clone()));
        }
    }
}
