//! A classic group: its members, the protocols they support, and its state.
//!
//! The submodules handle requests and rebalances; this file holds the state and maintains its invariants. A request is
//! "parked" while its response is delayed, like a request in Kafka's purgatory.

mod convert;
mod join;
mod leave;
mod rebalance;
mod static_replacement;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_types::{Generation, WallTime};

pub(crate) use join::copy_and_dedup_protocols;
pub(crate) use static_replacement::StaticReplacement;

use crate::api::{GroupError, JoinGroupResponse, JoinedMember, Response, SyncGroupResponse};
use crate::effects::Effects;
use crate::state::State;
use crate::subscription;
use crate::types::{GroupId, InstanceId, MemberId, Now, ProtocolName, ProtocolType, Token, Topic};

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: MemberId,
    pub(crate) instance: Option<InstanceId>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) rebalance_timeout: Duration,
    pub(crate) session_timeout: Duration,
    /// The supported protocols in order of preference, without duplicates.
    pub(crate) protocols: Vec<(ProtocolName, Bytes)>,
    pub(crate) assignment: Bytes,
    /// Whether the member is still waiting for its first JoinGroup to complete, and so cannot send heartbeats.
    pub(crate) is_new: bool,
    awaiting_join: Option<Token>,
    pub(crate) awaiting_sync: Option<Token>,
}

/// The persistent fields of a [`Member`], read from the log or taken from a consumer group that is downgraded.
#[derive(Debug)]
pub(crate) struct RestoredMember {
    pub(crate) id: MemberId,
    pub(crate) instance: Option<InstanceId>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance_timeout: Duration,
    pub(crate) protocols: Vec<(ProtocolName, Bytes)>,
    pub(crate) assignment: Bytes,
}

impl Member {
    /// The member's metadata for `protocol`; empty if the member does not support it.
    pub(crate) fn metadata(&self, protocol: Option<&ProtocolName>) -> Bytes {
        let found = self.protocols.iter().find(|(name, _)| Some(name) == protocol);
        found.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    pub(crate) fn from_record(restored: RestoredMember) -> Self {
        let RestoredMember {
            id,
            instance,
            client_id,
            client_host,
            session_timeout,
            rebalance_timeout,
            protocols,
            assignment,
        } = restored;

        Self {
            id,
            instance,
            client_id,
            client_host,
            rebalance_timeout,
            session_timeout,
            protocols,
            assignment,
            is_new: false,
            awaiting_join: None,
            awaiting_sync: None,
        }
    }

    /// Whether to ignore the member's session timeout: a member cannot heartbeat while its request is parked. A new
    /// member is the exception, because its timeout (`new_member_join_timeout`) is the only way to detect that it has
    /// died.
    fn ignores_session_timeout(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }
}

#[derive(Debug)]
pub(crate) struct ClassicGroup {
    pub(crate) id: GroupId,
    state: State,
    /// When the group entered this state; `None` if loaded from an old record.
    pub(crate) state_since: Option<WallTime>,
    pub(crate) generation: Generation,
    pub(crate) protocol_type: Option<ProtocolType>,
    pub(crate) protocol_name: Option<ProtocolName>,
    pub(crate) leader: Option<MemberId>,
    members: BTreeMap<MemberId, Member>,
    /// Member id of each static member.
    static_members: BTreeMap<InstanceId, MemberId>,
    /// Member ids that were issued (KIP-394) to clients that have not joined yet.
    pending_join: BTreeSet<MemberId>,
    /// Members that have not yet fetched their assignment for this generation.
    pending_sync: BTreeSet<MemberId>,
    /// The number of members that support each protocol. Counts are never zero.
    supported_protocols: BTreeMap<ProtocolName, usize>,
    /// The number of members with a parked JoinGroup request.
    awaiting_join: usize,
    /// The topics that the members subscribe to; `None` if the members are not consumers or their subscriptions cannot
    /// be parsed.
    subscribed_topics: Option<BTreeSet<Topic>>,
}

impl ClassicGroup {
    pub(crate) fn new(id: GroupId, now: WallTime) -> Self {
        Self::from_record(id, Some(now))
    }

    /// Creates an empty group that is restored from the log or downgraded; the caller fills in the rest.
    pub(crate) fn from_record(id: GroupId, state_since: Option<WallTime>) -> Self {
        Self {
            id,
            state: State::Empty,
            state_since,
            generation: Generation::ZERO,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_join: BTreeSet::new(),
            pending_sync: BTreeSet::new(),
            supported_protocols: BTreeMap::new(),
            awaiting_join: 0,
            subscribed_topics: None,
        }
    }

    /// Whether some client knows that the group exists: it has a pending member, or a join phase has completed.
    pub(crate) fn is_known_to_clients(&self) -> bool {
        !self.pending_join.is_empty() || self.generation > Generation::ZERO
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Transitions to `state`; see [`State`] for the allowed transitions.
    pub(crate) fn transition_to(&mut self, state: State, now: WallTime) {
        assert!(
            self.state.can_transition_to(&state),
            "invalid state transition of group {} from {:?} to {state:?}",
            self.id,
            self.state
        );
        self.state = state;
        self.state_since = Some(now);
    }

    /// Sets the state of a loaded or downgraded group to Stable, bypassing the transition check.
    pub(crate) fn restore_as_stable(&mut self) {
        assert!(!self.members.is_empty(), "a stable group must have members");
        self.state = State::Stable;
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    pub(crate) fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id)
    }

    /// Whether the group only stores offsets: it never had members, and none is about to join.
    pub(crate) fn is_simple(&self) -> bool {
        self.protocol_type.is_none()
            && matches!(self.state, State::Empty)
            && self.pending_join.is_empty()
    }

    /// Whether the group has no members, so that a group of another type may replace it.
    pub(crate) fn is_replaceable(&self) -> bool {
        matches!(self.state, State::Empty)
    }

    /// Whether any client was issued a member id and has not joined yet.
    pub(crate) fn has_pending_joins(&self) -> bool {
        !self.pending_join.is_empty()
    }

    pub(crate) fn has_instance(&self, instance: &InstanceId) -> bool {
        self.static_members.contains_key(instance)
    }

    /// The ids with an active session: all members and pending members.
    pub(crate) fn session_member_ids(&self) -> Vec<MemberId> {
        self.members.keys().chain(&self.pending_join).cloned().collect()
    }

    /// Discards the member ids that were issued but never used.
    pub(crate) fn clear_pending_members(&mut self) {
        self.pending_join.clear();
    }

    pub(crate) fn start_all_sessions(&self, fx: &mut Effects, now: Now) {
        for member in self.members.values() {
            fx.start_session(now, &self.id, &member.id, member.session_timeout);
        }
    }

    /// Whether the protocol type is `consumer`, so that subscriptions can be parsed.
    pub(crate) fn uses_consumer_protocol_type(&self) -> bool {
        self.protocol_type.as_deref() == Some(subscription::CONSUMER)
    }

    /// Whether any member subscribes to the topic. If the consumers' subscriptions cannot be parsed, the group is
    /// treated as subscribed to all topics.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains(topic),
            None => self.uses_consumer_protocol_type(),
        }
    }

    /// Whether the members are consumers and all their subscriptions could be parsed.
    pub(crate) fn has_known_subscription(&self) -> bool {
        self.subscribed_topics.is_some()
    }

    /// The longest rebalance timeout among the members.
    pub(crate) fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    /// Rejects a member that is unknown or was fenced by another member with the same instance id.
    pub(crate) fn check_member(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<(), GroupError> {
        if let Some(instance) = instance {
            match self.static_members.get(instance) {
                None => return Err(GroupError::UnknownMemberId),
                Some(owner_id) if owner_id != member => return Err(GroupError::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.contains_key(member) { Ok(()) } else { Err(GroupError::UnknownMemberId) }
    }

    /// Adds a member; the first one becomes the leader.
    pub(crate) fn add_member(&mut self, member: Member, protocol_type: &ProtocolType) {
        if self.members.is_empty() {
            self.protocol_type = Some(protocol_type.clone());
        }
        assert!(
            self.protocol_type.as_ref() == Some(protocol_type),
            "all members must have the same protocol type"
        );
        if let Some(instance) = &member.instance {
            let previous = self.static_members.insert(instance.clone(), member.id.clone());
            assert!(previous.is_none(), "instance ids must be unique");
        }
        self.leader.get_or_insert_with(|| member.id.clone());
        self.pending_join.remove(&member.id);
        self.awaiting_join += usize::from(member.awaiting_join.is_some());
        self.adjust_protocol_counts(&member.protocols, true);
        let previous = self.members.insert(member.id.clone(), member);
        assert!(previous.is_none(), "member ids must be unique");
    }

    /// Removes a member or a pending member. Its parked requests must already be completed.
    pub(crate) fn remove_member(&mut self, id: &MemberId) {
        if let Some(member) = self.members.remove(id) {
            assert!(
                member.awaiting_join.is_none(),
                "a parked join must be completed before the member is removed"
            );
            assert!(
                member.awaiting_sync.is_none(),
                "a parked sync must be completed before the member is removed"
            );
            self.adjust_protocol_counts(&member.protocols, false);
            if let Some(instance) = &member.instance {
                self.static_members.remove(instance);
            }
        }

        if self.leader.as_ref() == Some(id) {
            self.leader = self.members.keys().next().cloned();
        }

        self.pending_join.remove(id);
        self.pending_sync.remove(id);
        self.check_invariants();
    }

    /// Parks a JoinGroup request. If the member already has one parked (the client retried), the earlier request is
    /// rejected.
    fn park_join(&mut self, fx: &mut Effects, id: &MemberId, token: Token) {
        let member = self.members.get_mut(id).expect("the joining member must exist");
        match member.awaiting_join.replace(token) {
            Some(earlier) => fx.reject_join(earlier, id, GroupError::RebalanceInProgress),
            None => self.awaiting_join += 1,
        }
        self.check_invariants();
    }

    /// Responds to the member's parked JoinGroup request, if any.
    fn respond_to_join(
        &mut self,
        fx: &mut Effects,
        id: &MemberId,
        response: impl FnOnce() -> JoinGroupResponse,
    ) {
        let member = self.members.get_mut(id).expect("the member must exist");
        if let Some(token) = member.awaiting_join.take() {
            self.awaiting_join -= 1;
            fx.reply(token, Response::JoinGroup(response()));
        }
    }

    /// Responds to the member's parked SyncGroup request; returns whether there was one.
    fn respond_to_sync(
        &mut self,
        fx: &mut Effects,
        id: &MemberId,
        response: SyncGroupResponse,
    ) -> bool {
        let member = self.members.get_mut(id).expect("the member must exist");
        let token = member.awaiting_sync.take();
        if let Some(token) = token {
            fx.reply(token, Response::SyncGroup(response));
        }
        token.is_some()
    }

    /// Rejects all parked requests of a member.
    pub(crate) fn reject_parked_requests(
        &mut self,
        fx: &mut Effects,
        id: &MemberId,
        error: GroupError,
    ) {
        self.respond_to_join(fx, id, || JoinGroupResponse {
            error: Some(error),
            ..JoinGroupResponse::default()
        });
        let response = SyncGroupResponse { error: Some(error), ..SyncGroupResponse::default() };
        self.respond_to_sync(fx, id, response);
    }

    /// Rejects the parked requests of all members, because the group is being removed.
    pub(crate) fn reject_all_parked(&mut self, fx: &mut Effects, error: GroupError) {
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            self.reject_parked_requests(fx, &id, error);
        }
        assert!(self.awaiting_join == 0, "no join may remain parked");
    }

    /// The member whose parked JoinGroup request has this token, if any.
    pub(crate) fn member_awaiting_join(&self, token: Token) -> Option<MemberId> {
        let mut members = self.members.values();
        members.find(|member| member.awaiting_join == Some(token)).map(|member| member.id.clone())
    }

    /// Selects the protocol with the most votes among those that all members support. The leader's preference breaks
    /// ties. (In Kafka, ties depend on hash table order.)
    fn select_protocol(&self) -> Option<ProtocolName> {
        let member_count = self.members.len();
        let candidate =
            |name: &ProtocolName| self.supported_protocols.get(name) == Some(&member_count);
        let mut votes: BTreeMap<&ProtocolName, usize> = BTreeMap::new();
        for member in self.members.values() {
            let vote = member.protocols.iter().map(|(name, _)| name).find(|name| candidate(name));
            *votes.entry(vote?).or_default() += 1;
        }
        let leader = self.members.get(self.leader.as_ref()?)?;
        let mut chosen: Option<(&ProtocolName, usize)> = None;
        for (name, _) in &leader.protocols {
            let count = votes.get(name).copied().unwrap_or(0);
            if chosen.is_none_or(|(_, max_votes)| max_votes < count) && count > 0 {
                chosen = Some((name, count));
            }
        }
        chosen.map(|(name, _)| name.clone())
    }

    /// Whether a member with these protocols can join the group.
    fn supports_protocols(&self, protocol_type: &str, protocols: &[(ProtocolName, Bytes)]) -> bool {
        if matches!(self.state, State::Empty) {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let member_count = self.members.len();
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|(name, _)| {
                self.supported_protocols.get(name).copied().unwrap_or(0) == member_count
            })
    }

    fn adjust_protocol_counts(&mut self, protocols: &[(ProtocolName, Bytes)], increment: bool) {
        for (name, _) in protocols {
            let count = self.supported_protocols.entry(name.clone()).or_default();
            if increment {
                *count += 1;
            } else {
                assert!(*count > 0, "a protocol's support count must not go negative");
                *count -= 1;
            }
            if *count == 0 {
                self.supported_protocols.remove(name);
            }
        }
    }

    /// Recomputes `subscribed_topics` from the members' metadata.
    pub(crate) fn update_subscribed_topics(&mut self) {
        self.subscribed_topics = None;
        if !self.uses_consumer_protocol_type() {
            return;
        }
        let mut topics = BTreeSet::new();
        if !self.members.is_empty() {
            let Some(protocol) = &self.protocol_name else { return };
            for member in self.members.values() {
                let metadata = member.metadata(Some(protocol));
                let Some(names) = subscription::parse_topics(&metadata) else { return };
                topics.extend(names);
            }
        }
        self.subscribed_topics = Some(topics);
    }

    /// The member list for the leader's JoinGroup response.
    fn joined_members(&self) -> Vec<JoinedMember> {
        let member = |member: &Member| JoinedMember {
            member: member.id.clone(),
            instance: member.instance.clone(),
            metadata: member.metadata(self.protocol_name.as_ref()),
        };
        self.members.values().map(member).collect()
    }

    pub(crate) fn assignments(&self) -> BTreeMap<MemberId, Bytes> {
        let member = |member: &Member| (member.id.clone(), member.assignment.clone());
        self.members.values().map(member).collect()
    }

    fn check_invariants(&self) {
        assert!(
            self.awaiting_join <= self.members.len(),
            "there cannot be more parked joins than members"
        );
        assert!(
            self.static_members.len() <= self.members.len(),
            "every instance id must map to a member"
        );
        assert!(
            self.pending_sync.len() <= self.members.len(),
            "there cannot be more pending syncs than members"
        );
        assert!(
            self.leader.is_some() || self.members.is_empty(),
            "a non-empty group must have a leader"
        );
    }
}
