//! DescribeGroups, ListGroups and DeleteGroups.

use bytes::Bytes;

use super::GroupShard;
use crate::api::{
    DescribedGroup, DescribedMember, GroupError, GroupKind, ListGroups, ListedGroup, Response,
};
use crate::classic::{ClassicGroup, Member};
use crate::journal::{Completion, JournalOp};
use crate::registry::Group;
use crate::state::State;
use crate::types::{GroupId, ProtocolName, ProtocolType, Token};

impl GroupShard {
    /// Describes a classic group directly, without going through [`crate::Request::DescribeGroups`].
    pub fn describe_now(&self, group: &GroupId) -> DescribedGroup {
        self.describe(group.clone())
    }

    pub(super) fn describe(&self, id: GroupId) -> DescribedGroup {
        match self.groups.get_visible(&id) {
            Some(Group::Classic(group)) => describe_classic(id, group),
            Some(Group::Consumer(_) | Group::Share(_) | Group::Streams(_)) => {
                let message = format!("Group {id} is not a classic group.");
                not_found_description(id, message)
            }
            None => {
                let message = format!("Group {id} not found.");
                not_found_description(id, message)
            }
        }
    }

    pub(super) fn list(&self, filter: &ListGroups) -> Vec<ListedGroup> {
        let matches_filter = |filter: &[String], name: &str| {
            filter.is_empty() || filter.iter().any(|text| text.trim().eq_ignore_ascii_case(name))
        };

        // Three passes, so that the CPU overlaps the cache misses of many groups. The atomic operation in a clone would
        // make it wait for each.
        let mut groups = Vec::with_capacity(self.groups.len());
        groups.extend(
            self.groups.all_visible().map(|(id, group)| (id, group.state(), kind_of(group))),
        );
        groups.retain(|(_, state, (kind, _))| {
            matches_filter(&filter.states, state) && matches_filter(&filter.kinds, kind.name())
        });
        groups.sort_unstable_by_key(|(id, ..)| *id);

        // Most groups have the same protocol type.
        let mut protocol_type = ProtocolType::default();
        let to_listed = |(id, state, (kind, name)): (&GroupId, _, (_, &str))| {
            if protocol_type.as_str() != name {
                protocol_type = name.into();
            }
            ListedGroup { group: id.clone(), protocol_type: protocol_type.clone(), state, kind }
        };
        groups.into_iter().map(to_listed).collect()
    }

    pub(super) fn delete_groups(&mut self, groups: Vec<GroupId>, token: Token) {
        let mut results = Vec::with_capacity(groups.len());
        let mut records = Vec::new();
        let mut ops = Vec::new();
        for group in groups {
            let result = self.check_delete_group(&group);
            if result.is_ok() {
                self.remove_all_offsets(&group, &mut records, &mut ops);
                self.remove_group(&group, &mut records, &mut ops);
            }
            results.push((group, result));
        }
        let response = Response::DeleteGroups(results);
        if records.is_empty() {
            // A retry finds no group while its deletion is uncommitted, and clients take that for success.
            self.fx.reply_when_committed(token, response);
        } else {
            self.fx.append(records, ops, vec![Completion::Reply { token, response }]);
        }
    }

    fn check_delete_group(&self, id: &GroupId) -> Result<(), GroupError> {
        match self.groups.get(id) {
            None => Err(GroupError::GroupIdNotFound),
            Some(Group::Consumer(group)) if group.is_empty() => Ok(()),
            Some(Group::Share(group)) if group.is_empty() && !group.has_state() => Ok(()),
            Some(Group::Streams(group)) if group.is_empty() => Ok(()),
            Some(Group::Consumer(_) | Group::Share(_) | Group::Streams(_)) => {
                Err(GroupError::NonEmptyGroup)
            }
            Some(Group::Classic(group)) => match group.state() {
                State::Empty => Ok(()),
                State::Dead => Err(GroupError::GroupIdNotFound),
                _ => Err(GroupError::NonEmptyGroup),
            },
        }
    }

    fn remove_all_offsets(
        &mut self,
        group: &GroupId,
        records: &mut Vec<crate::api::Record>,
        ops: &mut Vec<JournalOp>,
    ) {
        let stored = self.offsets.newest_group_offsets(group).into_iter().flatten();
        let mut all: Vec<_> = stored
            .flat_map(|(topic, partitions)| partitions.keys().map(|index| (topic.clone(), *index)))
            .collect();
        all.extend(self.offsets.pending_only_partitions(group));
        for (topic, partition) in all {
            self.remove_offset(group, &topic, partition, records, ops);
        }
    }
}

fn describe_classic(id: GroupId, group: &ClassicGroup) -> DescribedGroup {
    // Member metadata depends on the selected protocol, so both are reported only while the group is stable.
    let stable = matches!(group.state(), State::Stable);
    let protocol = if stable { group.protocol_name.as_ref() } else { None };
    let member = |member: &Member| DescribedMember {
        member: member.id.clone(),
        instance: member.instance.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        metadata: if stable { member.metadata(protocol) } else { Bytes::new() },
        assignment: member.assignment.clone(),
    };
    DescribedGroup {
        group: id,
        error: None,
        error_message: None,
        state: group.state().name(),
        protocol_type: group.protocol_type.clone().unwrap_or_default(),
        protocol_name: protocol.cloned().unwrap_or_default(),
        members: group.members().map(member).collect(),
    }
}

fn not_found_description(group: GroupId, message: String) -> DescribedGroup {
    DescribedGroup {
        group,
        error: Some(GroupError::GroupIdNotFound),
        error_message: Some(message),
        state: State::Dead.name(),
        protocol_type: ProtocolType::default(),
        protocol_name: ProtocolName::default(),
        members: Vec::new(),
    }
}

/// The group's type and protocol type.
fn kind_of(group: &Group) -> (GroupKind, &str) {
    match group {
        Group::Classic(group) => {
            (GroupKind::Classic, group.protocol_type.as_ref().map_or("", ProtocolType::as_str))
        }
        Group::Consumer(_) => (GroupKind::Consumer, crate::subscription::CONSUMER),
        Group::Share(_) => (GroupKind::Share, "share"),
        Group::Streams(_) => (GroupKind::Streams, "streams"),
    }
}
