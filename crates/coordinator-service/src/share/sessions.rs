//! Share sessions: the partitions that each member fetches from this broker, and the epoch of its next request.
//!
//! A session is closed by its final request or when the connection that opened it closes. Only opening and closing a
//! session take a broker-wide lock.

use std::collections::BTreeSet;

use dashmap::DashMap;
use ottla_share::{Group, Member};
use ottla_types::{ErrorCode, TopicId};
use parking_lot::Mutex;

/// A topic id and partition index, as they appear in a request.
pub type TopicIdPartition = (TopicId, i32);

/// All share sessions on a broker.
#[derive(Debug, Default)]
pub struct ShareSessions {
    by_member: DashMap<(Group, Member), Session>,
    /// Locked before `by_member` whenever a session is added or removed.
    index: Mutex<SessionIndex>,
}

#[derive(Debug, Default)]
struct SessionIndex {
    by_group: BTreeSet<(Group, Member)>,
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
        &self,
        id: &(Group, Member),
        connection: u64,
        max_sessions: usize,
    ) -> Result<(), ErrorCode> {
        let mut index = self.index.lock();
        self.remove_locked(&mut index, id);
        if max_sessions <= index.by_group.len() {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        self.by_member
            .insert(id.clone(), Session { epoch: 1, connection, partitions: BTreeSet::new() });
        index.by_group.insert(id.clone());
        index.by_connection.insert((connection, id.0.clone(), id.1.clone()));
        Ok(())
    }

    /// Validates a request's epoch and advances the session.
    ///
    /// # Errors
    /// Fails if there is no session or the epoch is not the expected one.
    pub fn advance_epoch(&self, id: &(Group, Member), epoch: i32) -> Result<(), ErrorCode> {
        if epoch == Self::INITIAL_EPOCH {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        let mut session = self.by_member.get_mut(id).ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch != session.epoch && epoch != Self::FINAL_EPOCH {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Updates a session's partitions and returns them, each with whether it is new to the session. Their order rotates
    /// with each request, so that none starves. Does nothing if the session was replaced since the request's `epoch` was
    /// validated.
    pub fn update(
        &self,
        id: &(Group, Member),
        epoch: i32,
        requested: impl Iterator<Item = TopicIdPartition>,
        forgotten: impl Iterator<Item = TopicIdPartition>,
    ) -> Vec<(TopicIdPartition, bool)> {
        let session = self.by_member.get_mut(id);
        let next_epoch = epoch.checked_add(1).unwrap_or(1);
        let Some(mut session) = session.filter(|it| it.epoch == next_epoch) else {
            return Vec::new();
        };

        let added = BTreeSet::from_iter(requested.filter(|key| session.partitions.insert(*key)));
        for partition in forgotten {
            session.partitions.remove(&partition);
        }

        let mut partitions =
            Vec::from_iter(session.partitions.iter().map(|key| (*key, added.contains(key))));
        let rotation = usize::try_from(session.epoch - 1).unwrap_or(0) % partitions.len().max(1);
        partitions.rotate_left(rotation);
        partitions
    }

    /// Whether the member has a session.
    pub fn contains(&self, id: &(Group, Member)) -> bool {
        self.by_member.contains_key(id)
    }

    /// The number of sessions and their total number of partitions.
    pub fn session_and_partition_counts(&self) -> (usize, usize) {
        (self.by_member.len(), self.by_member.iter().map(|session| session.partitions.len()).sum())
    }

    pub(super) fn has_group(&self, group: &Group) -> bool {
        let index = self.index.lock();
        let mut entries = index.by_group.range((group.clone(), Member::default())..);
        entries.next().is_some_and(|id| id.0 == *group)
    }

    pub(super) fn opened_by(&self, connection: u64) -> Vec<(Group, Member)> {
        let index = self.index.lock();
        let entries =
            index.by_connection.range((connection, Group::default(), Member::default())..);
        entries.take_while(|it| it.0 == connection).map(|it| (it.1.clone(), it.2.clone())).collect()
    }

    pub(super) fn remove(&self, id: &(Group, Member)) {
        self.remove_locked(&mut self.index.lock(), id);
    }

    pub(super) fn clear(&self) {
        let mut index = self.index.lock();
        *index = SessionIndex::default();
        self.by_member.clear();
    }

    fn remove_locked(&self, index: &mut SessionIndex, id: &(Group, Member)) {
        if let Some((id, session)) = self.by_member.remove(id) {
            index.by_group.remove(&id);
            index.by_connection.remove(&(session.connection, id.0, id.1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_session_is_served_while_the_broker_wide_lock_is_held() {
        let (sessions, id) = (ShareSessions::default(), ("g".into(), "m".into()));
        let [first, second] = [0, 1].map(|index| (TopicId::default(), index));
        sessions.open(&id, 7, 1).unwrap();
        sessions.update(&id, 0, [first].into_iter(), std::iter::empty());
        let index = sessions.index.lock();
        sessions.advance_epoch(&id, 1).unwrap();
        let partitions = sessions.update(&id, 1, [first, second].into_iter(), std::iter::empty());
        assert_eq!(partitions, [(second, true), (first, false)]);
        assert!(sessions.contains(&id));
        drop(index);
        sessions.open(&id, 7, 1).unwrap();
        assert_eq!(sessions.update(&id, 1, [first].into_iter(), std::iter::empty()), []);
        let other = ("g".into(), "other".into());
        assert_eq!(sessions.open(&other, 8, 1), Err(ErrorCode::ShareSessionLimitReached));
        sessions.remove(&id);
        assert!(!sessions.has_group(&id.0) && sessions.opened_by(7).is_empty());
    }
}
