//! Kafka's six streams group record types.

use bytes::Bytes;
use ottla_codec::{DecodeError, Reader};

use super::Change;
use super::reconcile::{AssignedTasks, CurrentAssignment, MemberState};
use crate::api::{Record, Task, TaskRole, Tasks};
use crate::generated::{
    StreamsGroupCurrentMemberAssignmentValue as CurrentValue,
    StreamsGroupTargetAssignmentMemberValue as TargetValue,
    streams_group_current_member_assignment_value as current,
    streams_group_target_assignment_member_value as target,
};
use crate::records::{decode_copied_value, encode_key, encode_value};
use crate::types::{Epoch, GroupId, MemberId};

pub(crate) const METADATA: i16 = 17;
pub(crate) const MEMBER: i16 = 19;
const TARGET_EPOCH: i16 = 20;
const TARGET: i16 = 21;
const CURRENT: i16 = 22;
pub(crate) const TOPOLOGY: i16 = 23;

pub(super) fn write(group: &GroupId, change: &Change) -> Record {
    let (id, member, value) = match change {
        Change::Metadata(new) => (METADATA, None, new.as_ref().map(encode_value)),
        Change::Topology(new) => (TOPOLOGY, None, new.as_ref().map(encode_value)),
        Change::TargetEpoch(new) => (TARGET_EPOCH, None, new.as_ref().map(encode_value)),
        Change::Member(member, new) => (MEMBER, Some(member), new.as_ref().map(encode_value)),
        Change::Target(member, new) => (TARGET, Some(member), new.as_ref().map(write_target)),
        Change::Current(member, new) => {
            (CURRENT, Some(member), new.as_ref().map(write_current_assignment))
        }
    };
    Record { key: encode_key(id, group, member), value }
}

fn write_target(tasks: &Tasks) -> Bytes {
    let ids = |(subtopology_id, partitions)| target::TaskIds { subtopology_id, partitions };
    let [active_tasks, standby_tasks, warmup_tasks] = TaskRole::ALL
        .map(|role| role.partitions_by_subtopology(tasks).into_iter().map(ids).collect());
    encode_value(&TargetValue { active_tasks, standby_tasks, warmup_tasks })
}

fn write_current_assignment(current: &CurrentAssignment) -> Bytes {
    let [active_tasks, standby_tasks, warmup_tasks] = encode_tasks(&current.assigned);
    let [active, standby, warmup] = encode_tasks(&current.revoking);
    encode_value(&CurrentValue {
        member_epoch: current.epoch.0,
        previous_member_epoch: current.previous_epoch.0,
        state: current.state as i8,
        active_tasks,
        standby_tasks,
        warmup_tasks,
        active_tasks_pending_revocation: active,
        standby_tasks_pending_revocation: standby,
        warmup_tasks_pending_revocation: warmup,
    })
}

fn encode_tasks(held: &AssignedTasks) -> [Vec<current::TaskIds>; 3] {
    TaskRole::ALL.map(|role| {
        let all = role.partitions_by_subtopology(held.keys()).into_iter().map(
            |(subtopology_id, partitions)| {
                let assignment_epochs = Some(if role == TaskRole::Active {
                    let tasks = role.expand_to_tasks(&subtopology_id, &partitions);
                    tasks.map(|task| held[&task].0).collect()
                } else {
                    Vec::new()
                });
                current::TaskIds { subtopology_id, partitions, assignment_epochs }
            },
        );
        all.collect()
    })
}

/// Decodes a record whose id is [`METADATA`] or between [`MEMBER`] and [`TOPOLOGY`]. `key` must be positioned after the
/// id.
pub(crate) fn read(
    id: i16,
    key: &mut Reader,
    value: Option<&Bytes>,
) -> Result<(GroupId, Change), DecodeError> {
    let group = GroupId::from(&*key.string("group")?);
    let mut member = || key.string("member").map(|member| MemberId::from(&*member));
    let change = match id {
        METADATA => Change::Metadata(decode_copied_value(value)?),
        MEMBER => Change::Member(member()?, decode_copied_value(value)?),
        TARGET_EPOCH => Change::TargetEpoch(decode_copied_value(value)?),
        TARGET => Change::Target(member()?, decode_copied_value(value)?.map(read_target)),
        CURRENT => {
            Change::Current(member()?, decode_copied_value(value)?.map(read_current_assignment))
        }
        _ => Change::Topology(decode_copied_value(value)?),
    };
    Ok((group, change))
}

fn read_target(value: TargetValue) -> Tasks {
    let mut tasks = Tasks::new();
    let lists = [value.active_tasks, value.standby_tasks, value.warmup_tasks];
    for (role, list) in TaskRole::ALL.into_iter().zip(lists) {
        tasks.extend(
            list.iter().flat_map(|ids| role.expand_to_tasks(&ids.subtopology_id, &ids.partitions)),
        );
    }
    tasks
}

fn read_current_assignment(value: CurrentValue) -> CurrentAssignment {
    let epoch = Epoch(value.member_epoch);
    let held = |lists: [Vec<current::TaskIds>; 3]| {
        let mut held = AssignedTasks::new();
        for (role, list) in TaskRole::ALL.into_iter().zip(lists) {
            for ids in list {
                // Records written by Kafka 4.1 have no assignment epochs.
                let mut epochs = ids.assignment_epochs.into_iter().flatten().map(Epoch);
                let since = |task: (TaskRole, Task)| (task, epochs.next().unwrap_or(epoch));
                held.extend(role.expand_to_tasks(&ids.subtopology_id, &ids.partitions).map(since));
            }
        }
        held
    };
    CurrentAssignment {
        epoch,
        previous_epoch: Epoch(value.previous_member_epoch),
        // Treat a state from a newer Kafka version as unreleased, so that the member is reconciled again.
        state: match value.state {
            1 => MemberState::Stable,
            2 => MemberState::Unrevoked,
            _ => MemberState::Unreleased,
        },
        assigned: held([value.active_tasks, value.standby_tasks, value.warmup_tasks]),
        revoking: held([
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ]),
    }
}
