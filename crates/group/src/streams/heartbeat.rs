//! StreamsGroupHeartbeat: updates the member's metadata, the topology, the group epoch, the target assignment and the
//! member's tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_types::WallTime;

use super::assignor::{self, StreamThread};
use super::reconcile::{CurrentAssignment, MemberState, as_active};
use super::regex::{ExpandedTopology, has_regex};
use super::topology::{ResolvedTopology, topologies_equal, validate};
use super::{Change, Member, Metadata, StreamsGroup, TargetEpoch, Topology};
use crate::api::{
    GroupError, RequestRejection, StreamsAssignment, StreamsHeartbeat, StreamsIdentity,
    StreamsResponse, StreamsStatus, Tasks,
};
use crate::config::{GroupConfig, StreamsSettings};
use crate::editor::GroupEditor;
use crate::effects::Effects;
use crate::generated::streams_group_metadata_value::LastAssignmentConfig;
use crate::records::to_wire_str;
use crate::timers::{Timer, TimerKey};
use crate::topics::TopicMetadata;
use crate::types::{Epoch, MemberId, Now};

/// The heartbeat interval while the member is waiting for tasks.
const FAST_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Why a heartbeat is rejected.
pub(crate) enum HeartbeatRejection {
    InvalidRequest(String),
    InvalidTopology(String),
    Group(RequestRejection),
}

impl HeartbeatRejection {
    pub(crate) fn into_response(self) -> Result<StreamsResponse, RequestRejection> {
        match self {
            Self::InvalidRequest(text) => Ok(StreamsResponse::InvalidRequest(text)),
            Self::InvalidTopology(text) => Ok(StreamsResponse::InvalidTopology(text)),
            Self::Group(rejection) => Err(rejection),
        }
    }
}

/// Validates a heartbeat and returns the resolved topology that the group will use; empty if the member is leaving.
pub(crate) fn check_heartbeat(
    group: &StreamsGroup,
    config: &GroupConfig,
    topics: &mut TopicMetadata,
    now: Now,
    heartbeat: &StreamsHeartbeat,
    identity: &StreamsIdentity,
) -> Result<Arc<ResolvedTopology>, HeartbeatRejection> {
    group.check_instance(heartbeat, identity.instance.as_ref())?;
    check_member(group, config, heartbeat, identity).map_err(HeartbeatRejection::Group)?;
    if matches!(heartbeat.epoch, Epoch::LEFT | Epoch::AWAY) {
        return Ok(Arc::default());
    }

    if let Some(topology) = &heartbeat.topology {
        validate(topology).map_err(HeartbeatRejection::InvalidTopology)?;
    }
    let new = group.new_topology(heartbeat);
    if new.is_some() && !group.is_empty() && group.topology.is_some() {
        let text = "The topology differs from the one that the group's members are running. Stop all members before \
             changing the topology.";
        return Err(HeartbeatRejection::InvalidRequest(text.to_owned()));
    }

    let resolved = resolve_topology(group, new, config, topics, now, identity)?;

    // With regular expressions, a member may still own the tasks of a topic that no longer matches.
    let knows_all_tasks = resolved.not_ready_status.is_none() && resolved.expanded.is_none();
    if knows_all_tasks && let Some(owned) = &heartbeat.owned {
        check_tasks_exist(owned, &resolved).map_err(HeartbeatRejection::InvalidRequest)?;
    }
    Ok(resolved)
}

/// Resolves the `new` topology, or else the group's own, whose previous resolution is reused while it is current.
fn resolve_topology(
    group: &StreamsGroup,
    new: Option<&Topology>,
    config: &GroupConfig,
    topics: &mut TopicMetadata,
    now: Now,
    identity: &StreamsIdentity,
) -> Result<Arc<ResolvedTopology>, HeartbeatRejection> {
    let previous = if new.is_none() { group.resolved_topology.as_ref() } else { None };
    if let Some(previous) = previous
        && previous.version == topics.image.version()
        && previous.expanded.as_ref().is_none_or(|expanded| !expanded.has_expired(now.mono))
    {
        return Ok(previous.clone());
    }

    let Some(topology) = new.or(group.topology.as_ref()) else {
        // The group has no topology because its record was corrupt. Fence the member, so that it resends the topology.
        return Err(HeartbeatRejection::Group(GroupError::FencedMemberEpoch.into()));
    };

    let mut expanded = previous.and_then(|previous| previous.expanded.clone());
    if has_regex(topology) && expanded.as_ref().is_none_or(|it| !it.is_current(now.mono, topics)) {
        // As in consumer groups, the permissions of this heartbeat's sender apply to the whole group.
        let expires = now.mono.after(config.consumer_regex_refresh_interval);
        let refreshed = ExpandedTopology::expand(topology, topics, &identity.view, expires)
            .map_err(HeartbeatRejection::InvalidTopology)?;
        expanded = Some(Arc::new(refreshed));
    }

    let resolved = ResolvedTopology::resolve(topology, expanded.as_ref(), topics)
        .map_err(HeartbeatRejection::InvalidTopology)?;
    Ok(Arc::new(resolved))
}

fn check_tasks_exist(tasks: &Tasks, resolved: &ResolvedTopology) -> Result<(), String> {
    for (_, task) in tasks {
        let id = &task.subtopology;
        let partition = task.partition;
        let Some((count, _)) = resolved.tasks.get(id) else {
            return Err(format!("Subtopology {id} does not exist in the topology."));
        };
        if !(0..*count).contains(&partition) {
            return Err(format!(
                "Task {partition} for subtopology {id} is invalid. Number of tasks for this subtopology: {count}"
            ));
        }
    }
    Ok(())
}

fn check_member(
    group: &StreamsGroup,
    config: &GroupConfig,
    heartbeat: &StreamsHeartbeat,
    identity: &StreamsIdentity,
) -> Result<(), RequestRejection> {
    let id = &group.id;
    let member = &heartbeat.member;
    let max_size = config.streams_group_size_max;

    if !group.members.contains_key(member) {
        if heartbeat.epoch != Epoch(0) {
            let text = format!("Member {member} is not a member of group {id}.");
            return Err(RequestRejection::new(GroupError::UnknownMemberId, text));
        }
        let replaces =
            identity.instance.as_ref().is_some_and(|it| group.static_members.contains_key(it));
        if max_size <= group.members.len() && !replaces {
            let text = format!(
                "Streams group {id} has reached its maximum of {max_size} members (group.streams.max.size)."
            );
            return Err(RequestRejection::new(GroupError::GroupMaxSizeReached, text));
        }
    }

    let current = group.current_assignments.get(member);
    let is_valid_epoch = current.is_some_and(|current| accepts_epoch(current, heartbeat));

    if heartbeat.epoch.0 > 0 && !is_valid_epoch {
        let text = format!(
            "Member {member} sent the invalid member epoch {}. It must abandon all its tasks and rejoin.",
            heartbeat.epoch
        );
        return Err(RequestRejection::new(GroupError::FencedMemberEpoch, text));
    }
    Ok(())
}

/// Whether the heartbeat has the member's epoch. The previous epoch is accepted too, because the response with the
/// current one may have been lost, but only if the member reports no task outside its current assignment.
fn accepts_epoch(current: &CurrentAssignment, heartbeat: &StreamsHeartbeat) -> bool {
    if heartbeat.epoch == current.epoch {
        return true;
    }
    if heartbeat.epoch != current.previous_epoch || current.epoch == Epoch::AWAY {
        return false;
    }

    let Some(owned) = &heartbeat.owned else { return false };
    owned.iter().all(|key @ (_, task)| {
        current.assigned.contains_key(key) || current.assigned.contains_key(&as_active(task))
    })
}

impl StreamsGroup {
    /// The heartbeat's topology, if it differs from the group's topology and is not older.
    fn new_topology<'a>(&self, heartbeat: &'a StreamsHeartbeat) -> Option<&'a Topology> {
        let is_new = |new: &&Topology| {
            self.topology
                .as_ref()
                .is_none_or(|old| old.epoch <= new.epoch && !topologies_equal(old, new))
        };
        heartbeat.topology.as_ref().filter(is_new)
    }

    /// Restarts a member's session timer and, if it is revoking tasks, its rebalance timer.
    pub(super) fn restart_member_timers(&self, fx: &mut Effects, now: Now, id: &MemberId) {
        let Some(member) = self.members.get(id) else { return };
        fx.start_session(
            now,
            &self.id,
            id,
            fx.config.streams_settings(&self.id).times.session_timeout,
        );
        match self.current_assignments.get(id).filter(|it| it.state == MemberState::Unrevoked) {
            Some(current) => {
                let millis = u64::try_from(member.rebalance_timeout_ms).unwrap_or(0);
                let timer = Timer::Rebalance(self.id.clone(), id.clone(), current.epoch);
                fx.timers.schedule(now.mono.after(Duration::from_millis(millis)), timer);
            }
            None => fx.timers.cancel(&TimerKey::Rebalance(self.id.clone(), id.clone())),
        }
    }

    pub(crate) fn is_revoking(&self, id: &MemberId, epoch: Epoch) -> bool {
        self.current_assignments
            .get(id)
            .is_some_and(|it| (it.state, it.epoch) == (MemberState::Unrevoked, epoch))
    }

    fn member_statuses(
        &self,
        id: &MemberId,
        resolved: &ResolvedTopology,
        delay: Option<&str>,
    ) -> Vec<(StreamsStatus, String)> {
        let mut statuses = Vec::new();

        if let (Some(member), Some(topology)) = (self.members.get(id), &self.topology)
            && member.topology_epoch < topology.epoch
        {
            let text = format!(
                "The member's topology epoch {} is behind the group's topology epoch {}.",
                member.topology_epoch, topology.epoch
            );
            statuses.push((StreamsStatus::StaleTopology, text));
        }

        if let Some(cause) = delay {
            let text = format!("Assignment delayed due to the configured {cause}.");
            statuses.push((StreamsStatus::AssignmentDelayed, text));
        }

        statuses.extend(resolved.not_ready_status.clone());

        if let Some(member) = &self.shutdown_requested_by {
            let text = format!(
                "Member {member} encountered a fatal error and requested a shutdown of the entire application."
            );
            statuses.push((StreamsStatus::ShutdownApplication, text));
        }

        statuses
    }
}

impl GroupEditor<'_, StreamsGroup> {
    /// Handles a heartbeat that has passed [`check_heartbeat`].
    pub(crate) fn handle_heartbeat(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        instance: Option<&Str>,
        resolved: Arc<ResolvedTopology>,
    ) -> StreamsAssignment {
        let id = &heartbeat.member;
        let settings = *self.fx.config.streams_settings(&self.group.id);
        if self.group.is_empty() {
            self.group.initial_delay_deadline = Some(self.now.mono.after(settings.initial_delay));
        }

        self.update_membership(heartbeat, instance);
        if matches!(heartbeat.epoch, Epoch::LEFT | Epoch::AWAY) {
            return StreamsAssignment { epoch: heartbeat.epoch, ..Default::default() };
        }

        if let Some(reported) = &heartbeat.offsets {
            self.group.update_task_offsets(id, reported, &resolved);
        }
        let needs_new_epoch =
            self.update_member(heartbeat, instance) || self.group.has_caught_up(id, &settings);

        self.update_topology(heartbeat, &resolved);

        self.update_epoch(needs_new_epoch, &resolved, &settings);
        let delay = self.update_target_assignment(&resolved, &settings);
        let is_up_to_date = self.reconcile(heartbeat, &settings);

        // Clients that report task offsets also support topology descriptions.
        let needs_topology_description =
            heartbeat.offsets.is_some() && self.group.request_description(self.now.mono, id);
        let (endpoints_epoch, endpoints) = self.group.endpoints(&*self.topics.image);
        let current = self
            .group
            .current_assignments
            .get(id)
            .expect("reconciliation always gives a new member a current assignment");

        // Shorten the heartbeat interval only if the topology is ready: the client gives up on missing source topics
        // after two intervals.
        let is_waiting = resolved.not_ready_status.is_none()
            && (delay.is_some() || current.state == MemberState::Unreleased);
        let mut interval = settings.times.heartbeat_interval;
        if is_waiting {
            interval = interval.min(FAST_HEARTBEAT_INTERVAL);
        }

        StreamsAssignment {
            epoch: current.epoch,
            interval,
            recovery_lag: settings.recovery_lag,
            offsets_interval: settings.offsets_interval,
            tasks: (!is_up_to_date).then(|| current.assigned_tasks()),
            status: self.group.member_statuses(id, &resolved, delay),
            endpoints_epoch,
            endpoints: (endpoints_epoch != heartbeat.endpoints_epoch).then_some(endpoints),
            missing_topics: resolved.missing_internal_topics.clone(),
            needs_topology_description,
        }
    }

    /// Stores the heartbeat's topology if it is new, and caches the resolved one.
    fn update_topology(&mut self, heartbeat: &StreamsHeartbeat, resolved: &Arc<ResolvedTopology>) {
        if let Some(new) = self.group.new_topology(heartbeat) {
            self.apply(Change::Topology(Some(new.clone())));
        }

        let previous = self.group.resolved_topology.replace(resolved.clone());
        if previous.is_none_or(|previous| previous.hash != resolved.hash) {
            self.group.endpoints = None;
        }
    }

    /// Handles a shutdown request, a departure, or the return of a static member.
    fn update_membership(&mut self, heartbeat: &StreamsHeartbeat, instance: Option<&Str>) {
        let id = &heartbeat.member;
        let group = &mut *self.group;
        if group.shutdown_requested_by.is_some() && group.members.keys().all(|it| group.is_away(it))
        {
            group.shutdown_requested_by = None;
        }
        if heartbeat.shuts_down {
            group.shutdown_requested_by.get_or_insert_with(|| id.clone());
        }
        match (heartbeat.epoch, instance) {
            (Epoch::LEFT, _) => self.remove_member(id),
            (Epoch::AWAY, _) => self.mark_away(id),
            (Epoch(0), Some(instance)) => self.take_over_instance(heartbeat, instance),
            _ => {}
        }
    }

    /// Moves the member towards its target, and returns whether it already knows its tasks.
    fn reconcile(&mut self, heartbeat: &StreamsHeartbeat, settings: &StreamsSettings) -> bool {
        let id = &heartbeat.member;
        let next_assignment = self.group.next_assignment(id, heartbeat.owned.as_ref());
        let is_up_to_date = self.group.current_assignments.get(id).is_some_and(|old| {
            let tasks = || next_assignment.as_ref().unwrap_or(old).assigned.keys();
            // Detect a lost response: the client then sends its previous epoch or reports different tasks.
            heartbeat.epoch == old.epoch
                && old.assigned.keys().eq(tasks())
                && heartbeat.owned.as_ref().is_none_or(|owned| owned.iter().eq(tasks()))
        });
        if next_assignment.is_some() {
            self.apply(Change::Current(id.clone(), next_assignment));
            self.group.restart_member_timers(self.fx, self.now, id);
        } else {
            self.fx.start_session(self.now, &self.group.id, id, settings.times.session_timeout);
        }
        is_up_to_date && heartbeat.epoch != Epoch(0)
    }

    /// Removes a member that has left, or whose session timeout or rebalance timeout has expired.
    pub(crate) fn remove_member(&mut self, id: &MemberId) {
        self.remove_member_records(id);
        self.bump_epoch(self.group.metadata.clone().unwrap_or_default());
        // As in Kafka 4.4, the next member of an empty group does not wait for the assignment interval.
        if self.group.is_empty() {
            self.apply(Change::TargetEpoch(Some(TargetEpoch {
                assignment_epoch: self.group.epoch().0,
                assignment_timestamp: 0,
            })));
        }
    }

    pub(super) fn remove_member_records(&mut self, id: &MemberId) {
        self.apply(Change::Current(id.clone(), None));
        self.apply(Change::Target(id.clone(), None));
        self.apply(Change::Member(id.clone(), None));
        self.fx.end_session(&self.group.id, id);
        self.fx.timers.cancel(&TimerKey::Rebalance(self.group.id.clone(), id.clone()));
    }

    fn bump_epoch(&mut self, metadata: Metadata) {
        self.fx.streams_rebalances += 1;
        self.apply(Change::Metadata(Some(Metadata {
            epoch: self.group.epoch().next().0,
            ..metadata
        })));
    }

    /// Stores the member's metadata and returns whether the change requires a rebalance.
    fn update_member(&mut self, heartbeat: &StreamsHeartbeat, instance: Option<&Str>) -> bool {
        let existing = self.group.members.get(&heartbeat.member);
        let initial = || Member { instance_id: None, rack_id: None, ..Member::default() };
        let old = existing.cloned().unwrap_or_else(initial);
        let retained_endpoint = if heartbeat.epoch == Epoch(0) { None } else { old.user_endpoint };
        let new = Member {
            instance_id: instance.cloned().or(old.instance_id),
            rack_id: heartbeat.rack.clone().or(old.rack_id),
            client_id: to_wire_str(&heartbeat.client_id),
            client_host: to_wire_str(&heartbeat.client_host),
            rebalance_timeout_ms: heartbeat
                .rebalance_timeout_ms
                .unwrap_or(old.rebalance_timeout_ms),
            topology_epoch: heartbeat.topology.as_ref().map_or(old.topology_epoch, |it| it.epoch),
            process_id: heartbeat.process.clone().unwrap_or(old.process_id),
            user_endpoint: heartbeat.endpoint.clone().or(retained_endpoint),
            client_tags: heartbeat.tags.clone().unwrap_or(old.client_tags),
        };

        if existing == Some(&new) {
            return false;
        }

        // A static member may return with another client id, host or endpoint.
        let keeps_assignment = instance.is_some()
            && existing.is_some_and(|old| {
                (old.topology_epoch, &old.process_id, &old.rack_id, &old.client_tags)
                    == (new.topology_epoch, &new.process_id, &new.rack_id, &new.client_tags)
            });
        self.apply(Change::Member(heartbeat.member.clone(), Some(new)));
        !keeps_assignment
    }

    /// Bumps the group epoch if any input to the assignor has changed.
    fn update_epoch(
        &mut self,
        has_changed: bool,
        resolved: &ResolvedTopology,
        settings: &StreamsSettings,
    ) {
        let ready =
            if resolved.not_ready_status.is_none() { self.group.topology.as_ref() } else { None };
        let standbys = LastAssignmentConfig {
            key: to_wire_str("num.standby.replicas"),
            value: to_wire_str(&settings.standbys.to_string()),
        };
        let new = Metadata {
            metadata_hash: resolved.hash,
            validated_topology_epoch: ready.map_or(-1, |it| it.epoch),
            last_assignment_configs: Some(vec![standbys]),
            ..self.group.metadata.clone().unwrap_or_default()
        };

        if has_changed || self.group.metadata.as_ref() != Some(&new) {
            self.bump_epoch(new);
        }
    }

    /// Recomputes a stale target assignment. If a configured delay postpones this, returns the name of that delay.
    fn update_target_assignment(
        &mut self,
        resolved: &ResolvedTopology,
        settings: &StreamsSettings,
    ) -> Option<&'static str> {
        let group = &*self.group;
        if group.epoch() <= group.assignment_epoch() {
            return None;
        }
        if group.initial_delay_deadline.is_some_and(|until| self.now.mono < until) {
            return Some("initial rebalance delay");
        }

        let last = WallTime::from_millis(
            group.target_epoch.as_ref().map_or(0, |it| it.assignment_timestamp),
        );
        if (last..last.plus(settings.times.assignment_interval)).contains(&self.now.wall) {
            return Some("assignment interval");
        }

        let no_tasks = Tasks::new();
        let threads = group.members.iter().map(|(id, member)| StreamThread {
            process: &member.process_id,
            previous_tasks: group.targets.get(id).unwrap_or(&no_tasks),
        });
        let after = assignor::assign(&resolved.tasks, &Vec::from_iter(threads), settings.standbys);
        let mut targets: BTreeMap<_, _> = group.members.keys().cloned().zip(after).collect();
        if settings.warmups > 0 {
            group.defer_moves_until_warm(&mut targets, resolved, settings);
        }

        targets.retain(|id, tasks| group.targets.get(id) != Some(tasks));
        for (id, tasks) in targets {
            self.apply(Change::Target(id, Some(tasks)));
        }

        let assignment_epoch = self.group.epoch().0;
        let assignment_timestamp = self.now.wall.as_millis();
        self.apply(Change::TargetEpoch(Some(TargetEpoch {
            assignment_epoch,
            assignment_timestamp,
        })));
        None
    }
}
