//! StreamsGroupHeartbeat: updates the member's metadata, the topology, the group epoch, the target assignment and the
//! member's tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_types::WallTime;

use super::assignor::{self, Thread};
use super::current::Progress;
use super::topology::{Layout, are_same, validate};
use super::{Change, Edit, Member, Metadata, StreamsGroup, TargetEpoch, Topology};
use crate::api::{
    GroupError, Refused, StreamsAssignment, StreamsHeartbeat, StreamsResponse, StreamsStatus, Tasks,
};
use crate::config::{GroupConfig, StreamsSettings};
use crate::effects::Effects;
use crate::generated::streams_group_metadata_value::LastAssignmentConfig;
use crate::names::{Epoch, MemberId, Now};
use crate::records::text;
use crate::timers::{Timer, TimerKey};
use crate::topics::KnownTopics;

/// The heartbeat interval while the member is waiting for tasks.
const SOON: Duration = Duration::from_millis(500);

/// The response to a rejected heartbeat.
pub(crate) type Rejection = Result<StreamsResponse, Refused>;

/// Validates a heartbeat and returns the group's resulting resolved topology, which is empty if the member is leaving.
pub(crate) fn check(
    group: &StreamsGroup,
    config: &GroupConfig,
    topics: &mut KnownTopics,
    beat: &StreamsHeartbeat,
) -> Result<Arc<Layout>, Rejection> {
    check_member(group, config, beat).map_err(Err)?;
    if beat.epoch == Epoch::LEFT {
        return Ok(Arc::default());
    }
    let invalid = |text| Ok(StreamsResponse::InvalidTopology(text));
    beat.topology.iter().try_for_each(validate).map_err(invalid)?;
    let new = group.new_topology(beat);
    if new.is_some() && !group.is_empty() && group.topology.is_some() {
        let text = "The topology differs from the one that the group's members are running. Stop all members before \
             changing the topology.";
        return Err(Ok(StreamsResponse::InvalidRequest(text.to_owned())));
    }
    let known =
        group.layout.as_ref().filter(|it| new.is_none() && it.version == topics.now.version());
    let layout = match (known, new.or(group.topology.as_ref())) {
        (Some(layout), _) => layout.clone(),
        (None, Some(topology)) => Arc::new(Layout::of(topology, topics).map_err(invalid)?),
        // The topology record was corrupt. The member resends the topology when it rejoins.
        (None, None) => return Err(Err(GroupError::FencedMemberEpoch.into())),
    };
    for (_, task) in beat.owned.iter().flatten().filter(|_| layout.obstacle.is_none()) {
        let (id, partition) = (&task.subtopology, task.partition);
        let text = match layout.tasks.get(id) {
            Some((count, _)) if (0..*count).contains(&partition) => continue,
            Some((count, _)) => format!(
                "Task {partition} for subtopology {id} is invalid. Number of tasks for this subtopology: {count}"
            ),
            None => format!("Subtopology {id} does not exist in the topology."),
        };
        return Err(Ok(StreamsResponse::InvalidRequest(text)));
    }
    Ok(layout)
}

fn check_member(
    group: &StreamsGroup,
    config: &GroupConfig,
    beat: &StreamsHeartbeat,
) -> Result<(), Refused> {
    let (id, member, most) = (&group.id, &beat.member, config.streams_group_size_max);
    if !group.members.contains_key(member) {
        if beat.epoch != Epoch(0) {
            let text = format!("Member {member} is not a member of group {id}.");
            return Err(Refused::new(GroupError::UnknownMemberId, text));
        }
        if most <= group.members.len() {
            let text = format!(
                "Streams group {id} has reached its maximum of {most} members (group.streams.max.size)."
            );
            return Err(Refused::new(GroupError::GroupMaxSizeReached, text));
        }
    }
    let fits = group.currents.get(member).is_some_and(|it| {
        // The response that carried the latest epoch may have been lost.
        let has_no_more = |owned: &Tasks| owned.iter().all(|task| it.assigned.contains_key(task));
        beat.epoch == it.epoch
            || (beat.epoch == it.previous && beat.owned.as_ref().is_some_and(has_no_more))
    });
    if 0 < beat.epoch.0 && !fits {
        let text = format!(
            "Member {member} sent the invalid member epoch {}. It must abandon all its tasks and rejoin.",
            beat.epoch
        );
        return Err(Refused::new(GroupError::FencedMemberEpoch, text));
    }
    Ok(())
}

impl StreamsGroup {
    /// The heartbeat's topology, if it differs from the group's topology and is not older.
    fn new_topology<'a>(&self, beat: &'a StreamsHeartbeat) -> Option<&'a Topology> {
        let is_new = |new: &&Topology| {
            self.topology.as_ref().is_none_or(|old| old.epoch <= new.epoch && !are_same(old, new))
        };
        beat.topology.as_ref().filter(is_new)
    }

    /// Restarts a member's session timer and, if it is revoking tasks, its rebalance timer.
    pub(crate) fn watch(&self, fx: &mut Effects, now: Now, id: &MemberId) {
        let Some(member) = self.members.get(id) else { return };
        fx.start_session(now, &self.id, id, fx.config.streams_of(&self.id).times.session_timeout);
        match self.currents.get(id).filter(|it| it.progress == Progress::Unrevoked) {
            Some(current) => {
                let millis = u64::try_from(member.rebalance_timeout_ms).unwrap_or(0);
                let timer = Timer::Rebalance(self.id.clone(), id.clone(), current.epoch);
                fx.timers.schedule(now.mono.after(Duration::from_millis(millis)), timer);
            }
            None => fx.timers.cancel(&TimerKey::Rebalance(self.id.clone(), id.clone())),
        }
    }

    /// Whether the member is still revoking tasks in this epoch.
    pub(crate) fn is_revoking(&self, id: &MemberId, epoch: Epoch) -> bool {
        self.currents
            .get(id)
            .is_some_and(|it| (it.progress, it.epoch) == (Progress::Unrevoked, epoch))
    }

    fn status(
        &self,
        id: &MemberId,
        layout: &Layout,
        delay: Option<&str>,
    ) -> Vec<(StreamsStatus, String)> {
        let epochs = self
            .members
            .get(id)
            .map(|it| it.topology_epoch)
            .zip(self.topology.as_ref().map(|it| it.epoch));
        let stale = epochs.filter(|(own, newest)| own < newest).map(|(own, newest)| {
            let text = format!(
                "The member's topology epoch {own} is behind the group's topology epoch {newest}."
            );
            (StreamsStatus::StaleTopology, text)
        });
        let delayed = delay.map(|cause| {
            (
                StreamsStatus::AssignmentDelayed,
                format!("Assignment delayed due to the configured {cause}."),
            )
        });
        let shutdown = self.shut_down_by.as_ref().map(|member| {
            let text = format!(
                "Member {member} encountered a fatal error and requested a shutdown of the entire application."
            );
            (StreamsStatus::ShutdownApplication, text)
        });
        [stale, delayed, layout.obstacle.clone(), shutdown].into_iter().flatten().collect()
    }
}

impl Edit<'_> {
    /// Handles a heartbeat that has passed [`check`].
    pub(crate) fn beat(
        &mut self,
        fx: &mut Effects,
        topics: &KnownTopics,
        now: Now,
        (beat, layout): (&StreamsHeartbeat, Arc<Layout>),
    ) -> StreamsAssignment {
        let (id, settings) = (&beat.member, *fx.config.streams_of(&self.group.id));
        if self.group.is_empty() {
            self.group.gathers_until = Some(now.mono.after(settings.initial_delay));
            self.group.shut_down_by = None;
        }
        if beat.shuts_down {
            self.group.shut_down_by.get_or_insert_with(|| id.clone());
        }
        if beat.epoch == Epoch::LEFT {
            self.remove(fx, id);
            return StreamsAssignment { epoch: Epoch::LEFT, ..Default::default() };
        }
        beat.offsets.iter().for_each(|told| self.group.note_offsets(id, told, &layout));
        let has_changed = self.update_member(beat) || self.group.has_caught_up(id, &settings);
        if let Some(new) = self.group.new_topology(beat) {
            self.set(Change::Topology(Some(new.clone())));
        }
        if self.group.layout.replace(layout.clone()).is_none_or(|old| old.hash != layout.hash) {
            self.group.endpoints = None;
        }
        self.update_epoch(fx, has_changed, &layout, &settings);
        let delay = self.assign(now, &layout, &settings);
        let step = self.group.step(id, beat.owned.as_ref());
        let knows = self.group.currents.get(id).is_some_and(|old| {
            let tasks = || step.as_ref().unwrap_or(old).assigned.keys();
            // After a lost response, the client sends its previous epoch or reports different tasks.
            beat.epoch == old.epoch
                && old.assigned.keys().eq(tasks())
                && beat.owned.as_ref().is_none_or(|owned| owned.iter().eq(tasks()))
        });
        if step.is_some() {
            self.set(Change::Current(id.clone(), step));
            self.group.watch(fx, now, id);
        } else {
            fx.start_session(now, &self.group.id, id, settings.times.session_timeout);
        }
        let (endpoints_epoch, endpoints) = self.group.endpoints(&*topics.now);
        let current = self
            .group
            .currents
            .get(id)
            .expect("reconciliation always gives a new member a current assignment");
        // The client waits two heartbeat intervals for missing source topics, so the interval is not shortened in that
        // case.
        let waits = layout.obstacle.is_none()
            && (delay.is_some() || current.progress == Progress::Unreleased);
        StreamsAssignment {
            epoch: current.epoch,
            interval: settings.times.heartbeat_interval.min(if waits {
                SOON
            } else {
                Duration::MAX
            }),
            recovery_lag: settings.recovery_lag,
            offsets_interval: settings.offsets_interval,
            tasks: (!knows).then(|| current.tasks()),
            status: self.group.status(id, &layout, delay),
            endpoints_epoch,
            endpoints: (endpoints_epoch != beat.endpoints_epoch).then_some(endpoints),
            missing_topics: layout.missing.clone(),
        }
    }

    /// Removes a member that has left, or whose session timeout or rebalance timeout has expired.
    pub(crate) fn remove(&mut self, fx: &mut Effects, id: &MemberId) {
        self.set(Change::Current(id.clone(), None));
        self.set(Change::Target(id.clone(), None));
        self.set(Change::Member(id.clone(), None));
        self.bump(fx, self.group.metadata.clone().unwrap_or_default());
        fx.end_session(&self.group.id, id);
        fx.timers.cancel(&TimerKey::Rebalance(self.group.id.clone(), id.clone()));
    }

    fn bump(&mut self, fx: &mut Effects, metadata: Metadata) {
        fx.streams_rebalances += 1;
        self.set(Change::Metadata(Some(Metadata {
            epoch: self.group.epoch().next().0,
            ..metadata
        })));
    }

    /// Stores the member's metadata and returns whether it changed.
    fn update_member(&mut self, beat: &StreamsHeartbeat) -> bool {
        let known = self.group.members.get(&beat.member);
        let first = || Member { instance_id: None, rack_id: None, ..Member::default() };
        let old = known.cloned().unwrap_or_else(first);
        let new = Member {
            instance_id: old.instance_id,
            rack_id: beat.rack.clone().or(old.rack_id),
            client_id: text(&beat.client_id),
            client_host: text(&beat.client_host),
            rebalance_timeout_ms: beat.rebalance_timeout_ms.unwrap_or(old.rebalance_timeout_ms),
            topology_epoch: beat.topology.as_ref().map_or(old.topology_epoch, |it| it.epoch),
            process_id: beat.process.clone().unwrap_or(old.process_id),
            user_endpoint: beat.endpoint.clone().or(old.user_endpoint),
            client_tags: beat.tags.clone().unwrap_or(old.client_tags),
        };
        let has_changed = known != Some(&new);
        if has_changed {
            self.set(Change::Member(beat.member.clone(), Some(new)));
        }
        has_changed
    }

    /// Bumps the group epoch if any input to the assignor has changed.
    fn update_epoch(
        &mut self,
        fx: &mut Effects,
        has_changed: bool,
        layout: &Layout,
        settings: &StreamsSettings,
    ) {
        let ready = self.group.topology.as_ref().filter(|_| layout.obstacle.is_none());
        let standbys = LastAssignmentConfig {
            key: text("num.standby.replicas"),
            value: text(&settings.standbys.to_string()),
        };
        let new = Metadata {
            metadata_hash: layout.hash,
            validated_topology_epoch: ready.map_or(-1, |it| it.epoch),
            last_assignment_configs: Some(vec![standbys]),
            ..self.group.metadata.clone().unwrap_or_default()
        };
        if has_changed || self.group.metadata.as_ref() != Some(&new) {
            self.bump(fx, new);
        }
    }

    /// Recomputes the target assignment if it is stale. If a setting delays the computation, returns its name.
    fn assign(
        &mut self,
        now: Now,
        layout: &Layout,
        settings: &StreamsSettings,
    ) -> Option<&'static str> {
        let group = &*self.group;
        if group.epoch() <= group.assignment_epoch() {
            return None;
        }
        if group.gathers_until.is_some_and(|until| now.mono < until) {
            return Some("initial rebalance delay");
        }
        let last = WallTime::from_millis(
            group.target_epoch.as_ref().map_or(0, |it| it.assignment_timestamp),
        );
        if (last..last.plus(settings.times.assignment_interval)).contains(&now.wall) {
            return Some("assignment interval");
        }
        let nothing = Tasks::new();
        let threads = group.members.iter().map(|(id, member)| Thread {
            process: &member.process_id,
            before: group.targets.get(id).unwrap_or(&nothing),
        });
        let after = assignor::assign(&layout.tasks, &Vec::from_iter(threads), settings.standbys);
        let mut targets: BTreeMap<_, _> = group.members.keys().cloned().zip(after).collect();
        if 0 < settings.warmups {
            group.hold_back(&mut targets, layout, settings);
        }
        targets.retain(|id, tasks| group.targets.get(id) != Some(tasks));
        for (id, tasks) in targets {
            self.set(Change::Target(id, Some(tasks)));
        }
        let (assignment_epoch, assignment_timestamp) = (self.group.epoch().0, now.wall.as_millis());
        self.set(Change::TargetEpoch(Some(TargetEpoch { assignment_epoch, assignment_timestamp })));
        None
    }
}
