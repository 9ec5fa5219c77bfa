//! A consumer group member (KIP-848). It sends heartbeats, resumes its assigned partitions from the group's committed
//! offsets, and commits its progress. Occasionally it pauses for longer than its session timeout without noticing.

use std::collections::BTreeMap;

use ottla_group::{
    CommittedOffset, ConsumerGroupHeartbeat, Epoch, GroupError, HeartbeatKind, MemberId,
    OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, OffsetFetch, OffsetFetchTopic, Request,
    Response, Topic,
};
use ottla_testkit::Random;
use ottla_types::{Generation, MonoTime, PartitionIndex, TopicId};

use super::clients::DATA_TOPIC;

const GROUP: &str = "group";
/// A request that gets no response within this time is abandoned, and the next one is sent on a new connection.
pub(super) const REQUEST_TIMEOUT_MS: u64 = 3_000;

#[derive(Debug)]
pub(crate) struct Member {
    id: MemberId,
    epoch: Option<Epoch>,
    /// The assigned partitions, each with its position; `None` until the committed offset has been fetched.
    owned: BTreeMap<PartitionIndex, Option<u64>>,
    topic: TopicId,
    /// The id and send time of the request in flight.
    in_flight: Option<(u64, MonoTime)>,
    last_request_id: u64,
    turn: u64,
}

impl Member {
    pub(super) fn new(number: usize) -> Self {
        Self {
            id: format!("m{number}").into(),
            epoch: None,
            owned: BTreeMap::new(),
            topic: TopicId::default(),
            in_flight: None,
            last_request_id: 0,
            turn: 0,
        }
    }

    /// Returns the next request, unless one is in flight.
    pub(super) fn poll_request(
        &mut self,
        now: MonoTime,
        random: &mut Random,
    ) -> Option<(u64, Request)> {
        if self
            .in_flight
            .is_some_and(|(_, since)| now.since(since).as_millis() < REQUEST_TIMEOUT_MS.into())
        {
            return None;
        }
        self.turn += 1;
        let request = match self.epoch {
            None => self.heartbeat_request(HeartbeatKind::Join),
            Some(_) if random.once_in(200) => {
                let leave_request = self.heartbeat_request(HeartbeatKind::Leave);
                self.reset_membership();
                leave_request
            }
            Some(epoch) if self.turn.is_multiple_of(2) => {
                self.heartbeat_request(HeartbeatKind::Stay(epoch))
            }
            Some(epoch) => self.fetch_or_commit(epoch, random)?,
        };
        self.last_request_id += 1;
        self.in_flight = Some((self.last_request_id, now));
        Some((self.last_request_id, request))
    }

    fn heartbeat_request(&self, kind: HeartbeatKind) -> Request {
        let is_joining = kind == HeartbeatKind::Join;
        let owned = vec![(self.topic, self.owned.keys().copied().collect())];
        let owned = if self.owned.is_empty() { Vec::new() } else { owned };
        Request::ConsumerGroupHeartbeat(Box::new(ConsumerGroupHeartbeat {
            group: GROUP.into(),
            member: self.id.clone(),
            beat: kind,
            instance: None,
            rack: None,
            rebalance_timeout: is_joining.then_some(std::time::Duration::from_secs(20)),
            topics: is_joining.then(|| vec![DATA_TOPIC.into()]),
            regex: None,
            assignor: None,
            owned: Some(owned),
            client_id: "sim".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
        }))
    }

    fn fetch_or_commit(&mut self, epoch: Epoch, random: &mut Random) -> Option<Request> {
        let unknown =
            self.owned.iter().filter(|(_, position)| position.is_none()).map(|(index, _)| *index);
        let unknown: Vec<PartitionIndex> = unknown.collect();
        if !unknown.is_empty() {
            let topic = OffsetFetchTopic {
                topic: Topic::from(DATA_TOPIC),
                topic_id: self.topic,
                partitions: unknown,
            };
            return Some(Request::OffsetFetch(OffsetFetch {
                group: GROUP.into(),
                member: Some(self.id.clone()),
                member_epoch: Some(epoch),
                topics: Some(vec![topic]),
                require_stable: true,
            }));
        }
        let mut partitions = Vec::new();
        for (partition, position) in &mut self.owned {
            let next = position.unwrap_or_default() + random.below(10);
            *position = Some(next);
            partitions.push(OffsetCommitPartition {
                partition: *partition,
                offset: CommittedOffset(i64::try_from(next).expect("the offset fits in i64")),
                leader_epoch: None,
                metadata: String::new(),
            });
        }
        if partitions.is_empty() {
            return None;
        }
        let topic =
            OffsetCommitTopic { topic: DATA_TOPIC.into(), topic_id: self.topic, partitions };
        Some(Request::OffsetCommit(OffsetCommit {
            group: GROUP.into(),
            generation: Generation::from_wire(epoch.0),
            member: self.id.clone(),
            instance: None,
            retention: None,
            knows_group_id_not_found: true,
            topics: vec![topic],
        }))
    }

    pub(super) fn handle_response(&mut self, request_id: u64, response: Response) {
        if self.in_flight.is_none_or(|(sent_id, _)| sent_id != request_id) {
            return;
        }
        self.in_flight = None;
        match response {
            Response::ConsumerGroupHeartbeat(Ok(heartbeat)) => {
                if heartbeat.epoch == Epoch::LEFT {
                    return;
                }
                self.epoch = Some(heartbeat.epoch);
                let Some(assigned) = heartbeat.assignment else { return };
                let previous = std::mem::take(&mut self.owned);
                for (topic, partitions) in assigned {
                    self.topic = topic;
                    let position =
                        |index: PartitionIndex| (index, previous.get(&index).copied().flatten());
                    self.owned.extend(partitions.into_iter().map(position));
                }
            }
            Response::ConsumerGroupHeartbeat(Err(rejected)) => self.handle_error(rejected.error),
            Response::OffsetFetch(Ok(topics)) => {
                for (partition, found) in topics.into_iter().flat_map(|topic| topic.partitions) {
                    match (found, self.owned.get_mut(&partition)) {
                        (Ok(found), Some(position)) => {
                            *position =
                                Some(found.map_or(0, |found| found.offset.0.unsigned_abs()));
                        }
                        (Err(error), _) => self.handle_error(error),
                        _ => {}
                    }
                }
            }
            Response::OffsetFetch(Err(error)) => self.handle_error(error),
            Response::OffsetCommit(topics) => {
                for (_, result) in topics.into_iter().flat_map(|topic| topic.partitions) {
                    if let Err(error) = result {
                        self.handle_error(error);
                    }
                }
            }
            _ => {}
        }
    }

    fn handle_error(&mut self, error: GroupError) {
        if matches!(error, GroupError::FencedMemberEpoch | GroupError::UnknownMemberId) {
            self.reset_membership();
        }
    }

    fn reset_membership(&mut self) {
        self.epoch = None;
        self.owned.clear();
    }
}
