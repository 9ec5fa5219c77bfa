//! A fetch session with one broker (KIP-227): an incremental request lists only the partitions that changed since the
//! previous request.

use std::collections::BTreeMap;

use ottla_codec::Str;
use ottla_protocol::FetchRequest;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use ottla_types::{LeaderEpoch, Offset};

use super::{ConsumerOptions, PartitionKey};
use crate::admin::duration_to_wire_ms;
use crate::connection::Connection;

/// The partitions of a fetch, with their fetch offsets and current leader epochs.
pub(super) type FetchOffsets = BTreeMap<PartitionKey, (Offset, Option<LeaderEpoch>)>;

#[derive(Debug, Default)]
pub(super) struct FetchSession {
    /// `None` while a fetch task owns the connection.
    pub(super) connection: Option<Connection>,
    pub(super) is_busy: bool,
    /// Whether the next fetch must be a full one: the broker's session may differ from `requested`, or the broker must
    /// report every partition again.
    pub(super) is_stale: bool,
    pub(super) requested: FetchOffsets,
    /// The session id; 0 if the broker has not created a session.
    id: i32,
    epoch: i32,
    full_fetches: usize,
}

impl FetchSession {
    /// Builds the next request of the session, and records `offsets` as requested.
    pub(super) fn build_request(
        &mut self,
        offsets: FetchOffsets,
        options: &ConsumerOptions,
    ) -> FetchRequest {
        let has_session = self.id != 0;
        let is_full = self.is_stale || !has_session;
        self.is_stale = false;

        let previous = std::mem::replace(&mut self.requested, offsets);
        // A full fetch has epoch 0, which makes the broker replace the previous session with a new one.
        // An incremental one wraps around to 1.
        self.epoch = if is_full { 0 } else { self.epoch.checked_add(1).unwrap_or(1) };

        let mut request = FetchRequest {
            max_wait_ms: duration_to_wire_ms(options.max_wait),
            min_bytes: bytes_to_wire(options.min_bytes),
            max_bytes: bytes_to_wire(options.max_bytes),
            isolation_level: i8::from(options.read_committed),
            session_id: self.id,
            session_epoch: self.epoch,
            rack_id: options.rack.as_deref().map(Str::from).unwrap_or_default(),
            ..FetchRequest::default()
        };

        let mut changed: Vec<_> = self
            .requested
            .iter()
            .filter(|(key, position)| is_full || previous.get(key) != Some(position))
            .collect();
        if !has_session {
            // Without a session the broker fills the response in request order, so rotate the partitions for fairness.
            let rotation = self.full_fetches.checked_rem(changed.len()).unwrap_or_default();
            changed.rotate_left(rotation);
            self.full_fetches += 1;
        }

        // Each run of partitions from the same topic becomes one entry.
        for run in changed.chunk_by(|((one, _), _), ((other, _), _)| one == other) {
            let partitions = run.iter().map(|((_, index), (next, epoch))| FetchPartition {
                current_leader_epoch: LeaderEpoch::option_to_wire(*epoch),
                partition: index.to_wire(),
                fetch_offset: next.to_wire(),
                partition_max_bytes: bytes_to_wire(options.partition_max_bytes),
                ..Default::default()
            });
            let topic = run.first().map(|((topic, _), _)| Str::from(&**topic)).unwrap_or_default();
            request.topics.push(FetchTopic {
                topic,
                partitions: partitions.collect(),
                ..Default::default()
            });
        }

        if !is_full {
            self.add_forgotten_partitions(&previous, &mut request);
        }
        request
    }

    /// Removes the partitions that are no longer requested from the broker's session.
    fn add_forgotten_partitions(&self, previous: &FetchOffsets, request: &mut FetchRequest) {
        let removed = previous.keys().filter(|key| !self.requested.contains_key(key));
        for (topic, index) in removed {
            request.forgotten_topics_data.push(ForgottenTopic {
                topic: Str::from(&**topic),
                partitions: vec![index.to_wire()],
                ..Default::default()
            });
        }
    }

    pub(super) fn set_id(&mut self, id: i32) {
        self.id = id;
    }
}

fn bytes_to_wire(bytes: u32) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use ottla_types::PartitionIndex;

    use super::*;

    fn next_request(session: &mut FetchSession, offsets: &[(u32, u64)]) -> String {
        let offsets = offsets
            .iter()
            .map(|(index, next)| (("t".into(), PartitionIndex(*index)), (Offset(*next), None)));
        let request = session.build_request(offsets.collect(), &ConsumerOptions::default());
        let listed: Vec<_> =
            request.topics.iter().flat_map(|it| &it.partitions).map(|it| it.partition).collect();
        let forgotten: Vec<_> =
            request.forgotten_topics_data.iter().flat_map(|it| &it.partitions).collect();
        format!("{}/{} {listed:?} {forgotten:?}", request.session_id, request.session_epoch)
    }

    #[test]
    fn incremental_fetch_lists_only_changed_partitions() {
        let mut session = FetchSession::default();
        assert_eq!(next_request(&mut session, &[(0, 5), (1, 5)]), "0/0 [0, 1] []");
        assert_eq!(next_request(&mut session, &[(0, 5), (1, 5)]), "0/0 [1, 0] []");
        session.set_id(7);
        assert_eq!(next_request(&mut session, &[(0, 5), (1, 6)]), "7/1 [1] []");
        assert_eq!(next_request(&mut session, &[(1, 6), (2, 0)]), "7/2 [2] [0]");
        session.is_stale = true;
        assert_eq!(next_request(&mut session, &[(1, 6)]), "7/0 [1] []");
    }
}
