//! The simulated streams group (KIP-1071): its topology, and the events for its coordinator's responses and records.
//!
//! A stateless subtopology reads the data topic, and gains tasks as that topic gains partitions. It writes to a
//! repartition topic, which a stateful subtopology reads. The members process no records.

mod member;

use ottla_codec::{Message as _, Reader};
use ottla_coordinator::Record;
use ottla_group::generated::streams_group_topology_value::{Subtopology, TopicInfo};
use ottla_group::generated::{StreamsGroupMemberMetadataKey, StreamsGroupTopologyValue};
use ottla_group::{
    GroupShard, OffsetCommit, Request, Response, StreamsAssignment, StreamsRequest,
    StreamsResponse, Task,
};
use ottla_metadata::ClusterImage;
use ottla_metadata::controller::{CreateTopics, NewTopic, Request as ControllerRequest};

use super::clients::DATA_TOPIC;
use super::coordinator::Caller;
use super::{CallPurpose, ControllerCall, StepOutput};
use crate::event::Event;
use crate::group_event::StreamsEvent;
pub(super) use member::StreamsMember;

/// The application id.
pub(super) const GROUP: &str = "application";
const REPARTITION: &str = "application-repartition";
const CHANGELOG: &str = "application-changelog";
const STATELESS: &str = "0";
const STATEFUL: &str = "1";
const STATEFUL_TASKS: i32 = 3;
/// The record type of `StreamsGroupMemberMetadataKey`.
const MEMBER_RECORD: i16 = 19;

fn topology() -> StreamsGroupTopologyValue {
    let topic = |name: &str, partitions| {
        vec![TopicInfo {
            name: name.into(),
            partitions,
            replication_factor: 3,
            ..Default::default()
        }]
    };
    let stateless = Subtopology {
        subtopology_id: STATELESS.into(),
        source_topics: vec![DATA_TOPIC.into()],
        repartition_sink_topics: vec![REPARTITION.into()],
        ..Default::default()
    };
    let stateful = Subtopology {
        subtopology_id: STATEFUL.into(),
        repartition_source_topics: topic(REPARTITION, STATEFUL_TASKS),
        state_changelog_topics: topic(CHANGELOG, 0),
        ..Default::default()
    };
    StreamsGroupTopologyValue { epoch: 0, subtopologies: vec![stateless, stateful] }
}

/// All tasks of the topology, and whether each is stateful.
pub(super) fn all_tasks(image: &ClusterImage) -> Vec<(Task, bool)> {
    let inputs = image.topic(DATA_TOPIC).into_iter().flat_map(|topic| topic.partitions.keys());
    let stateless = inputs.map(|index| (task_for_input(DATA_TOPIC, index.to_wire()), false));
    stateless.chain((0..STATEFUL_TASKS).map(|it| (task_for_input(REPARTITION, it), true))).collect()
}

fn task_for_input(topic: &str, partition: i32) -> Task {
    Task { subtopology: if topic == DATA_TOPIC { STATELESS } else { STATEFUL }.into(), partition }
}

fn input_topic(task: &Task) -> &'static str {
    if task.subtopology.as_str() == STATELESS { DATA_TOPIC } else { REPARTITION }
}

/// Reports assignments and offset commits, and creates the internal topics that a response lists as missing.
pub(super) fn observe_response(
    caller: &Caller<GroupShard>,
    response: &Response,
    node_index: usize,
    out: &mut StepOutput,
) {
    match (&caller.request, response) {
        (
            Request::Streams(_, StreamsRequest::Heartbeat(heartbeat)),
            Response::Streams(Ok(StreamsResponse::Heartbeat(assignment))),
        ) => {
            create_internal_topics(assignment, node_index, out);
            let Some(tasks) = assignment.tasks.clone() else { return };
            out.events.push(Event::Streams(StreamsEvent::Assigned {
                member: heartbeat.member.clone(),
                request: caller.request_id,
                tasks,
                coordinator_epoch: caller.epoch,
            }));
        }
        (
            Request::OffsetCommit(OffsetCommit { group, member, .. }),
            Response::OffsetCommit(topics),
        ) if group.as_str() == GROUP => {
            for topic in topics {
                for (index, _) in topic.partitions.iter().filter(|(_, result)| result.is_ok()) {
                    let task = task_for_input(&topic.topic, index.to_wire());
                    let event = StreamsEvent::OffsetCommitted(member.clone(), task);
                    out.events.push(Event::Streams(event));
                }
            }
        }
        _ => {}
    }
}

fn create_internal_topics(assignment: &StreamsAssignment, node_index: usize, out: &mut StepOutput) {
    let topics = Vec::from_iter(assignment.missing_topics.iter().map(|topic| NewTopic {
        name: topic.name.to_string(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: vec![("min.insync.replicas".to_owned(), Some("2".to_owned()))],
        ..NewTopic::default()
    }));
    if !topics.is_empty() {
        let request =
            ControllerRequest::CreateTopics(CreateTopics { topics, validate_only: false });
        out.call_controller(ControllerCall {
            from: node_index,
            generation: 0,
            purpose: CallPurpose::FireAndForget,
            request,
        });
    }
}

/// Returns a removal event if this group coordinator record is a member's tombstone.
pub(super) fn observe_record(record: &Record) -> Option<Event> {
    let mut key = Reader::new(record.key.clone());
    if record.value.is_some() || key.i16("record type") != Ok(MEMBER_RECORD) {
        return None;
    }
    let key = StreamsGroupMemberMetadataKey::decode(&mut key, 0).expect("a well-formed key");
    Some(Event::Streams(StreamsEvent::Removed(key.member_id.as_str().into())))
}
