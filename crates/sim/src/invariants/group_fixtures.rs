//! Share and streams group events for the invariants' tests.

use std::ops::Range;

use ottla_group::{Task, TaskRole, Tasks};
use ottla_share::{Ack, ShareKey};
use ottla_types::{LeaderEpoch, MonoTime, Offset, PartitionIndex, TopicId};

use crate::event::Event;
use crate::group_event::{LeaderEvent, ShareEvent, StreamsEvent, TaskOwner};

pub(super) fn offsets(range: Range<u64>) -> Range<Offset> {
    Offset(range.start)..Offset(range.end)
}

/// An event of the only share-partition, at time zero.
pub(super) fn share_event(event: ShareEvent) -> Event {
    let (topic, partition) = (TopicId::default(), PartitionIndex(0));
    Event::Share {
        key: ShareKey { group: "g".into(), topic, partition },
        time: MonoTime::ZERO,
        event,
    }
}

pub(super) fn at_second(second: u64, mut event: Event) -> Event {
    if let Event::Share { time, .. } = &mut event {
        *time = MonoTime::from_millis(second * 1000);
    }
    event
}

pub(super) fn leader_event(epoch: u32, event: LeaderEvent) -> Event {
    share_event(ShareEvent::Leader(LeaderEpoch(epoch), event))
}

pub(super) fn start_offset_event(epoch: u32, offset: u64) -> Event {
    leader_event(epoch, LeaderEvent::StartOffset(Offset(offset)))
}

pub(super) fn acquired_event(
    epoch: u32,
    member: &str,
    range: Range<u64>,
    delivery_count: u16,
) -> Event {
    let (member, offsets) = (member.into(), offsets(range));
    leader_event(epoch, LeaderEvent::Acquired { member, offsets, delivery_count })
}

pub(super) fn acknowledged_event(epoch: u32, member: &str, range: Range<u64>, ack: Ack) -> Event {
    leader_event(
        epoch,
        LeaderEvent::Acknowledged { member: member.into(), offsets: offsets(range), ack },
    )
}

pub(super) fn task(partition: i32) -> Task {
    Task { subtopology: "0".into(), partition }
}

fn tasks(all: &[(TaskRole, i32)]) -> Tasks {
    all.iter().map(|(role, partition)| (*role, task(*partition))).collect()
}

pub(super) fn task_owner(member: &str, process: usize, owned: &[(TaskRole, i32)]) -> TaskOwner {
    TaskOwner { member: member.into(), process, tasks: tasks(owned) }
}

/// A heartbeat that lists no tasks, and its response from the coordinator of epoch 1.
pub(super) fn assignment_events(
    member: &str,
    process: usize,
    assigned: &[(TaskRole, i32)],
) -> Vec<Event> {
    let sent = StreamsEvent::HeartbeatSent { owner: task_owner(member, process, &[]), request: 1 };
    let (member, tasks, coordinator_epoch) = (member.into(), tasks(assigned), LeaderEpoch(1));
    let response = StreamsEvent::Assigned { member, request: 1, tasks, coordinator_epoch };
    vec![Event::Streams(sent), Event::Streams(response)]
}
