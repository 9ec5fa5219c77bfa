//! The group coordinator in the simulation: its settings, its responses, and its view of topic metadata.

use std::time::Duration;

use ottla_coordinator::Record;
use ottla_group::{
    ConsumerTimes, GroupConfig, GroupError, GroupShard, Request, Response, Topic, TopicInfo, Topics,
};
use ottla_metadata::ClusterImage;
use ottla_types::{ErrorCode, MonoTime, NodeId, Now, PartitionIndex, TopicId};

use super::broker::Broker;
use super::coordinator::{Caller, SimCoordinator};
use super::{ClusterSettings, Message, StepOutput, share, streams};
use crate::event::{BrokerEvent, Event};

/// The single-partition topic that stores the coordinator's records.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";

impl SimCoordinator for GroupShard {
    const TOPIC: &'static str = OFFSETS_TOPIC;

    fn create(cluster_settings: ClusterSettings) -> Self {
        let mut config = GroupConfig::default();
        config.consumer = ConsumerTimes {
            session_timeout: Duration::from_secs(10),
            heartbeat_interval: Duration::from_secs(2),
            assignment_interval: Duration::ZERO,
        };
        // Offsets must not expire when wall clocks jump.
        config.offsets_retention = Duration::from_secs(100 * 365 * 24 * 3600);
        cluster_settings.groups.iter().for_each(|settings| settings.apply_to(&mut config));
        Self::new(config)
    }

    fn to_message(caller: &Caller<Self>, response: Response) -> (Message, Vec<BrokerEvent>) {
        let request_id = caller.request_id;
        if let Response::EndTransaction(result) = response {
            let result = result.map_err(|error| match error {
                GroupError::InvalidProducerEpoch => ErrorCode::InvalidProducerEpoch,
                _ => ErrorCode::NotLeaderOrFollower,
            });
            return (Message::WriteResponse { request_id, result }, Vec::new());
        }
        let broker_events = offset_events(caller, &response);
        (Message::GroupResponse { request_id, response: Box::new(response) }, broker_events)
    }

    fn observe_response(
        caller: &Caller<Self>,
        response: &Response,
        (node_index, now): (usize, MonoTime),
        out: &mut StepOutput,
    ) {
        match (&caller.request, response) {
            (Request::Share(group, _), Response::Share(Ok(response))) => {
                share::observe_heartbeat(group, response, (node_index, now), out);
            }
            _ => streams::observe_response(caller, response, node_index, out),
        }
    }

    fn observe_record(record: &Record) -> Option<Event> {
        streams::observe_record(record)
    }
}

impl Broker {
    /// Passes a client's request to the group coordinator, if this broker has one.
    pub(super) fn handle_group_request(
        &mut self,
        (client, request_id): (usize, u64),
        request: Request,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = self.process.as_mut().filter(|process| !process.fenced) else { return };
        if process.is_session_expired(now.mono) && matches!(request, Request::OffsetFetch(_)) {
            // A real broker responds with NOT_COORDINATOR, and the client rediscovers the coordinator.
            return;
        }
        let Some(groups) = &mut process.groups else { return };
        groups.handle_request(client, request_id, request, now);
        self.process_outputs(now, out);
    }
}

/// One event per offset in a successful OffsetCommit or OffsetFetch response.
fn offset_events(caller: &Caller<GroupShard>, response: &Response) -> Vec<BrokerEvent> {
    let (client, leader_epoch) = (caller.from, caller.epoch.0);
    let mut broker_events = Vec::new();
    match (&caller.request, response) {
        (Request::OffsetCommit(commit), Response::OffsetCommit(topics))
            if commit.group.as_str() != streams::GROUP =>
        {
            let requested = commit.topics.iter().flat_map(|topic| &topic.partitions);
            let results = topics.iter().flat_map(|topic| &topic.partitions);
            let epoch = commit.generation.map_or(0, |generation| generation.0);
            for (requested, (partition, result)) in requested.zip(results) {
                if result.is_ok() {
                    let (partition_index, offset) =
                        (partition.0, requested.offset.0.unsigned_abs());
                    broker_events.push(BrokerEvent::OffsetCommitted {
                        partition_index,
                        offset,
                        client,
                        epoch,
                        leader_epoch,
                    });
                }
            }
        }
        (Request::OffsetFetch(_), Response::OffsetFetch(Ok(topics))) => {
            for (partition, found) in topics.iter().flat_map(|topic| &topic.partitions) {
                let Ok(found) = found else { continue };
                let offset = found.as_ref().map_or(0, |found| found.offset.0.unsigned_abs());
                broker_events.push(BrokerEvent::OffsetFetched {
                    partition_index: partition.0,
                    offset,
                    leader_epoch,
                });
            }
        }
        _ => {}
    }
    broker_events
}

/// The group coordinator's view of the topics in a metadata image.
#[derive(Debug)]
pub(super) struct ImageTopics(pub(super) ClusterImage);

impl Topics for ImageTopics {
    fn version(&self) -> u64 {
        self.0.end().0
    }

    fn find(&self, name: &str) -> Option<TopicInfo> {
        let topic = self.0.topic(name)?;
        let partitions = u32::try_from(topic.partitions.len()).ok()?;
        Some(TopicInfo { id: topic.id, partitions })
    }

    fn name_of(&self, id: TopicId) -> Option<Topic> {
        self.0.topic_by_id(id).map(|topic| topic.name.as_str().into())
    }

    fn racks(&self, _: TopicId, _: PartitionIndex) -> Vec<String> {
        Vec::new()
    }

    fn names(&self) -> Vec<Topic> {
        self.0.topic_ids().keys().map(|name| name.as_str().into()).collect()
    }
}

/// The leader of a single-partition topic, according to `image`.
pub(super) fn leader_of(image: &ClusterImage, topic: &str) -> Option<NodeId> {
    image.topic(topic)?.partitions.values().next()?.leader
}
