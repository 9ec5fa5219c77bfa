//! JoinGroup: admits members and decides whether the group must rebalance.

use bytes::Bytes;
use ottla_types::Uuid;

use super::{ClassicGroup, Member};
use crate::api::{GroupError, JoinGroup, JoinGroupResponse, Response};
use crate::effects::Effects;
use crate::history::GroupChange;
use crate::state::{JoinPhase, State};
use crate::types::{InstanceId, MemberId, Now, ProtocolName, Token};

impl ClassicGroup {
    /// Handles a JoinGroup request. The response is sent immediately, or when the join phase of the rebalance
    /// completes.
    ///
    /// # Errors
    /// Fails if the join is rejected. In that case nothing has changed and no response has been sent.
    pub(crate) fn join(
        &mut self,
        fx: &mut Effects,
        now: Now,
        mut request: JoinGroup,
        token: Token,
    ) -> Result<(), (MemberId, GroupError)> {
        copy_and_dedup_protocols(&mut request.protocols);
        if matches!(self.state, State::Dead) {
            return Err((request.member, GroupError::CoordinatorNotAvailable));
        }
        if !self.accepts_member(fx, &request.member) {
            self.evict(fx, &request.member, GroupError::GroupMaxSizeReached);
            return Err((MemberId::default(), GroupError::GroupMaxSizeReached));
        }
        if !self.supports_protocols(&request.protocol_type, &request.protocols) {
            return Err((request.member, GroupError::InconsistentGroupProtocol));
        }
        if request.member.is_empty() {
            self.join_new_member(fx, now, request, token)
        } else {
            self.join_existing_member(fx, now, request, token)
        }
    }

    /// Whether the size limit allows the member to join. During a rebalance only members that have rejoined are
    /// counted: if the limit was lowered below the group's size, the last members to rejoin are rejected.
    fn accepts_member(&self, fx: &Effects, id: &MemberId) -> bool {
        let member = self.members.get(id);
        match self.state {
            State::Empty | State::Dead => true,
            State::PreparingRebalance(_) => {
                member.is_some_and(|member| member.awaiting_join.is_some())
                    || self.awaiting_join < fx.config.group_size_max
            }
            State::CompletingRebalance | State::Stable => {
                member.is_some() || self.members.len() < fx.config.group_size_max
            }
        }
    }

    fn join_new_member(
        &mut self,
        fx: &mut Effects,
        now: Now,
        request: JoinGroup,
        token: Token,
    ) -> Result<(), (MemberId, GroupError)> {
        let id = new_member_id(request.instance.as_ref(), &request.client_id, request.random);
        if let Some(instance) = &request.instance {
            if let Some(old) = self.static_members.get(instance).cloned() {
                self.replace_static_member(fx, now, request, &old, id, token);
            } else {
                self.add_member_and_rebalance(fx, now, request, id, token);
            }
            return Ok(());
        }

        if !request.member_id_required {
            self.add_member_and_rebalance(fx, now, request, id, token);
            return Ok(());
        }

        // The client must rejoin with its member id before it takes part in a rebalance. Otherwise a client that
        // retries its join would leave dead members in the group (KIP-394).
        if fx.config.pending_members_max <= self.pending_join.len() {
            return Err((MemberId::default(), GroupError::GroupMaxSizeReached));
        }

        self.pending_join.insert(id.clone());
        fx.start_session(now, &self.id, &id, request.session_timeout);
        fx.reject_join(token, &id, GroupError::MemberIdRequired);
        Ok(())
    }

    fn join_existing_member(
        &mut self,
        fx: &mut Effects,
        now: Now,
        request: JoinGroup,
        token: Token,
    ) -> Result<(), (MemberId, GroupError)> {
        let id = request.member.clone();
        if self.pending_join.contains(&id) {
            if request.instance.is_some() {
                // Only dynamic members can be pending.
                return Err((id, GroupError::UnknownServerError));
            }
            self.add_member_and_rebalance(fx, now, request, id, token);
            return Ok(());
        }

        if let Err(error) = self.check_member(&id, request.instance.as_ref()) {
            return Err((id, error));
        }

        let member = self.members.get(&id).expect("membership was checked above");
        let same_protocols = member.protocols == request.protocols;
        match self.state {
            State::PreparingRebalance(_) => self.rejoin(fx, now, request, token),
            // The client may have missed its JoinGroup response, so resend it without a rebalance.
            State::CompletingRebalance if same_protocols => {
                fx.reply(token, Response::JoinGroup(self.join_response(&id)));
            }
            // A follower that rejoins with the same protocols needs no rebalance. In a stable group the leader always
            // triggers one, because it may be rejoining after partitions were added to the group's topics.
            State::Stable if same_protocols && self.leader.as_ref() != Some(&id) => {
                fx.reply(token, Response::JoinGroup(self.join_response(&id)));
            }
            State::CompletingRebalance | State::Stable => self.rejoin(fx, now, request, token),
            State::Empty | State::Dead => return Err((id, GroupError::UnknownMemberId)),
        }

        Ok(())
    }

    fn add_member_and_rebalance(
        &mut self,
        fx: &mut Effects,
        now: Now,
        request: JoinGroup,
        id: MemberId,
        token: Token,
    ) {
        if let State::PreparingRebalance(JoinPhase::First { new_member }) = &mut self.state {
            *new_member = true;
        }

        let joined = GroupChange::Joined {
            member: id.clone(),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
        };
        fx.history.record(now, &self.id, joined);

        let member = Member {
            id: id.clone(),
            instance: request.instance,
            client_id: request.client_id,
            client_host: request.client_host,
            rebalance_timeout: request.rebalance_timeout,
            session_timeout: request.session_timeout,
            protocols: request.protocols,
            assignment: Bytes::new(),
            is_new: true,
            awaiting_join: None,
            awaiting_sync: None,
        };
        self.add_member(member, &request.protocol_type);
        self.park_join(fx, &id, token);

        // The member cannot send heartbeats while its join is parked, and a lost connection goes unnoticed. A long
        // initial session timeout removes the member if it is dead.
        fx.start_session(now, &self.id, &id, fx.config.new_member_join_timeout);
        self.start_or_advance_rebalance(fx, now);
    }

    fn rejoin(&mut self, fx: &mut Effects, now: Now, request: JoinGroup, token: Token) {
        let id = request.member.clone();
        if matches!(self.state, State::Stable) {
            let event = GroupChange::Asked(id.clone(), request.reason.clone());
            fx.history.record(now, &self.id, event);
        }
        self.update_member(fx, &id, request, token);
        self.start_or_advance_rebalance(fx, now);
    }

    pub(super) fn update_member(
        &mut self,
        fx: &mut Effects,
        id: &MemberId,
        request: JoinGroup,
        token: Token,
    ) {
        self.adjust_protocol_counts(&request.protocols, true);
        let member = self.members.get_mut(id).expect("the member to update must exist");
        member.rebalance_timeout = request.rebalance_timeout;
        member.session_timeout = request.session_timeout;
        let old_protocols = std::mem::replace(&mut member.protocols, request.protocols);
        self.adjust_protocol_counts(&old_protocols, false);
        self.park_join(fx, id, token);
    }

    pub(super) fn join_response(&self, id: &MemberId) -> JoinGroupResponse {
        let is_leader = self.leader.as_ref() == Some(id);
        JoinGroupResponse {
            error: None,
            generation: Some(self.generation),
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            skip_assignment: false,
            member: id.clone(),
            members: if is_leader { self.joined_members() } else { Vec::new() },
        }
    }
}

/// Copies the metadata out of the request buffer, so that the member does not keep the buffer alive, and drops
/// duplicate protocol names.
pub(crate) fn copy_and_dedup_protocols(protocols: &mut Vec<(ProtocolName, Bytes)>) {
    let mut owned: Vec<(ProtocolName, Bytes)> = Vec::with_capacity(protocols.len());
    for (name, metadata) in protocols.drain(..) {
        if owned.iter().all(|(seen, _)| *seen != name) {
            owned.push((name, Bytes::copy_from_slice(&metadata)));
        }
    }
    *protocols = owned;
}

/// Generates a member id in Kafka's format: the instance id or client id, followed by a hyphenated UUID.
fn new_member_id(instance: Option<&InstanceId>, client_id: &str, random: Uuid) -> MemberId {
    let mut id = instance.map_or(client_id, InstanceId::as_str).to_owned();
    // Kafka strings have a length limit, so a long client id is truncated to leave space for the UUID.
    while id.len() + UUID_LEN > STRING_MAX {
        id.pop();
    }
    for (index, byte) in random.bytes().into_iter().enumerate() {
        if matches!(index, 0 | 4 | 6 | 8 | 10) {
            id.push('-');
        }
        id += &format!("{byte:02x}");
    }
    MemberId::from(id)
}

/// The maximum length of a string in Kafka's formats, in bytes.
const STRING_MAX: usize = 0x7fff;
/// The length of a hyphenated UUID plus the leading hyphen, in bytes.
const UUID_LEN: usize = 37;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_ids_match_kafka_format() {
        let random = Uuid::from_parts(0x0123_4567_89ab_4def, 0x8123_4567_89ab_cdef);
        let id = new_member_id(None, "client", random);
        assert_eq!(id.as_str(), "client-01234567-89ab-4def-8123-456789abcdef");
        let id = new_member_id(Some(&"static".into()), "client", random);
        assert_eq!(id.as_str(), "static-01234567-89ab-4def-8123-456789abcdef");
        let id = new_member_id(None, &"\u{fc}".repeat(STRING_MAX / 2), random);
        assert!(id.len() <= STRING_MAX && STRING_MAX - 2 < id.len(), "{}", id.len());
    }
}
