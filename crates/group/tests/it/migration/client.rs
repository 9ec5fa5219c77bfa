//! Simulated clients, which join, heartbeat, sync and leave according to their protocol, and handle the responses.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_group::{
    ConsumerGroupHeartbeat, Epoch, GroupError, Heartbeat, HeartbeatKind, JoinGroup,
    JoinGroupResponse, LeaveGroup, LeavingMember, MemberId, MigrationPolicy, Request, Response,
    SyncGroup,
};
use ottla_types::{Generation, PartitionIndex, Uuid};

use super::wire::{
    decode_assignment, decode_owned_partitions, encode_assignment, encode_subscription,
};
use super::{Client, OwnedPartitions, Protocol, SESSION_MILLIS, Simulation, TOPIC};
use crate::consumer::id;

impl Simulation {
    pub(super) fn start(&mut self, number: usize, protocol: Protocol) {
        self.members += 1;
        let member = format!("m{}", self.members);
        let client = &mut self.clients[number];
        // A restarted process owns nothing, and a dynamic member gets a new id.
        let uses_consumer_protocol = protocol == Protocol::Consumer;
        let member =
            if uses_consumer_protocol { member.as_str().into() } else { MemberId::default() };
        let (instance, last_response_at) = (client.instance.clone(), self.now);
        let (owned, assigned) = (OwnedPartitions::new(), OwnedPartitions::new());
        *client = Client {
            alive: true,
            protocol,
            member,
            instance,
            epoch: None,
            in_flight: None,
            owned,
            assigned,
            last_response_at,
            assigned_at_step: 0,
            response_lost: false,
            needs_rejoin: false,
        };
        self.heartbeat(number);
    }

    pub(super) fn heartbeat(&mut self, number: usize) {
        let client = &mut self.clients[number];
        // The client revokes partitions before the next request acknowledges the revocation.
        client.owned = client.owned.intersection(&client.assigned).copied().collect();
        match (client.protocol, client.epoch) {
            (Protocol::Consumer, _) => self.consumer_heartbeat(number),
            (_, Some(generation)) if !client.needs_rejoin => {
                let request = Heartbeat {
                    group: "g".into(),
                    generation: Generation::from_wire(generation),
                    member: client.member.clone(),
                    instance: client.instance.as_deref().map(Into::into),
                };
                self.send(number, Request::Heartbeat(request));
            }
            _ => self.join(number),
        }
    }

    fn consumer_heartbeat(&mut self, number: usize) {
        let client = &self.clients[number];
        let joining = client.epoch.is_none();
        let full_request = joining || client.response_lost;
        let owned: Vec<PartitionIndex> = match joining {
            true => Vec::new(),
            false => client.owned.iter().map(|index| PartitionIndex(*index)).collect(),
        };
        let owned = if owned.is_empty() { Vec::new() } else { vec![(id(1), owned)] };
        let heartbeat = ConsumerGroupHeartbeat {
            rebalance_timeout: full_request.then_some(Duration::from_secs(60)),
            topics: full_request.then(|| vec![TOPIC.into()]),
            owned: Some(owned),
            ..self.empty_heartbeat(
                number,
                client.epoch.map_or(HeartbeatKind::Join, |e| HeartbeatKind::Stay(Epoch(e))),
            )
        };
        self.send(number, Request::ConsumerGroupHeartbeat(Box::new(heartbeat)));
    }

    fn empty_heartbeat(&self, number: usize, heartbeat: HeartbeatKind) -> ConsumerGroupHeartbeat {
        let client = &self.clients[number];
        ConsumerGroupHeartbeat {
            group: "g".into(),
            member: client.member.clone(),
            beat: heartbeat,
            instance: client.instance.as_deref().map(Into::into),
            rack: None,
            rebalance_timeout: None,
            topics: None,
            regex: None,
            assignor: None,
            owned: None,
            client_id: "c".into(),
            client_host: "/h".into(),
        }
    }

    fn join(&mut self, number: usize) {
        let client = &mut self.clients[number];
        (client.epoch, client.needs_rejoin) = (None, false);
        if client.protocol == Protocol::Eager {
            client.owned.clear();
            client.assigned.clear();
        }
        let metadata = encode_subscription(&client.owned);
        let request = JoinGroup {
            group: "g".into(),
            member: client.member.clone(),
            instance: client.instance.as_deref().map(Into::into),
            client_id: "c".into(),
            client_host: "/h".into(),
            session_timeout: Duration::from_millis(SESSION_MILLIS),
            rebalance_timeout: Duration::from_millis(SESSION_MILLIS),
            protocol_type: "consumer".into(),
            protocols: vec![("p".into(), metadata)],
            random: Uuid::from_parts(1, self.tokens),
            member_id_required: true,
            skip_assignment: true,
            reason: None,
        };
        self.send(number, Request::JoinGroup(request));
    }

    fn sync(&mut self, number: usize, joined: &JoinGroupResponse) {
        let is_leader = joined.leader == joined.member && !joined.skip_assignment;
        let assignments = if is_leader { self.assign(joined) } else { Vec::new() };
        let client = &self.clients[number];
        let request = SyncGroup {
            group: "g".into(),
            generation: joined.generation,
            member: client.member.clone(),
            instance: client.instance.as_deref().map(Into::into),
            protocol_type: Some("consumer".into()),
            protocol_name: Some("p".into()),
            assignments,
        };
        self.send(number, Request::SyncGroup(request));
    }

    /// Computes the leader's assignment: an equal share for each member, excluding partitions that another member still
    /// owns.
    fn assign(&self, joined: &JoinGroupResponse) -> Vec<(MemberId, Bytes)> {
        let previous_owners: BTreeMap<u32, &MemberId> = joined
            .members
            .iter()
            .flat_map(|joined_member| {
                decode_owned_partitions(&joined_member.metadata)
                    .into_iter()
                    .map(|index| (index, &joined_member.member))
            })
            .collect();
        let share = |at: usize, member: &MemberId| -> OwnedPartitions {
            (0..self.cluster.topics[0].2)
                .filter(|index| usize::try_from(*index).unwrap() % joined.members.len() == at)
                .filter(|index| previous_owners.get(index).is_none_or(|owner| *owner == member))
                .collect()
        };
        let members = joined.members.iter().enumerate();
        members
            .map(|(at, joined_member)| {
                (joined_member.member.clone(), encode_assignment(&share(at, &joined_member.member)))
            })
            .collect()
    }

    pub(super) fn handle_response(&mut self, number: usize, response: Response) {
        let lost = !self.quiet && self.random_below(20) == 0;
        let now = self.now;
        let client = &mut self.clients[number];
        if !client.alive {
            return;
        }
        match response {
            _ if lost => {
                client.response_lost = true;
                if client.protocol != Protocol::Consumer {
                    client.epoch = None;
                }
            }
            Response::ConsumerGroupHeartbeat(Ok(reply)) => {
                (client.last_response_at, client.response_lost) = (now, false);
                client.epoch = Some(reply.epoch.0);
                if let Some(topics) = reply.assignment {
                    let all = topics.into_iter().flat_map(|(_, all)| all);
                    client.assigned = all.map(|index| index.0).collect();
                    client.owned.extend(&client.assigned);
                    self.assert_no_double_ownership();
                }
            }
            Response::ConsumerGroupHeartbeat(Err(rejected)) => {
                self.handle_error(number, rejected.error)
            }
            Response::JoinGroup(joined) => match joined.error {
                None => {
                    client.member = joined.member.clone();
                    client.epoch = joined.generation.map(Generation::to_wire);
                    // A leader that skipped the assignment rejoins, in case the topic has gained partitions.
                    client.needs_rejoin = joined.skip_assignment;
                    self.sync(number, &joined);
                }
                Some(GroupError::MemberIdRequired) => {
                    client.member = joined.member;
                    self.join(number);
                }
                Some(error) => self.handle_error(number, error),
            },
            Response::SyncGroup(synced) => match synced.error {
                None => self.handle_assignment(number, &synced.assignment),
                Some(error) => self.handle_error(number, error),
            },
            Response::Heartbeat(Ok(())) => client.last_response_at = now,
            Response::Heartbeat(Err(error)) => self.handle_error(number, error),
            Response::LeaveGroup(_) => {}
            other => panic!("{other:?}"),
        }
    }

    fn handle_assignment(&mut self, number: usize, bytes: &Bytes) {
        let client = &mut self.clients[number];
        client.assigned_at_step = self.steps;
        client.assigned = decode_assignment(bytes);
        let revoked = client.owned.difference(&client.assigned).next().is_some();
        client.owned = client.assigned.clone();
        self.assert_no_double_ownership();
        if revoked {
            self.join(number);
        }
    }

    fn handle_error(&mut self, number: usize, error: GroupError) {
        let client = &mut self.clients[number];
        let uses_consumer_protocol = client.protocol == Protocol::Consumer;
        match error {
            GroupError::CoordinatorNotAvailable => {
                client.response_lost = true;
                if !uses_consumer_protocol {
                    client.epoch = None;
                }
            }
            GroupError::RebalanceInProgress if !uses_consumer_protocol => self.join(number),
            GroupError::FencedMemberEpoch
            | GroupError::UnknownMemberId
            | GroupError::IllegalGeneration => {
                client.owned.clear();
                client.assigned.clear();
                client.epoch = None;
                if !uses_consumer_protocol {
                    client.member = MemberId::default();
                }
            }
            // Another process has this instance id, or the previous process's session has not expired yet.
            GroupError::UnreleasedInstanceId | GroupError::FencedInstanceId => self.stop(number),
            GroupError::GroupIdNotFound if uses_consumer_protocol => {
                let upgrades = [MigrationPolicy::Upgrade, MigrationPolicy::Bidirectional];
                assert!(!upgrades.contains(&self.policy) || client.epoch.is_some());
                self.events.consumers_rejected += 1;
                self.stop(number);
            }
            GroupError::InconsistentGroupProtocol if !uses_consumer_protocol => {
                assert_eq!(self.policy, MigrationPolicy::Disabled);
                self.events.classics_rejected += 1;
                self.stop(number);
            }
            other => panic!("unexpected error {other:?} for {:?}", self.clients[number]),
        }
    }

    fn stop(&mut self, number: usize) {
        let client = &mut self.clients[number];
        client.alive = false;
        client.owned.clear();
        client.in_flight = None;
    }

    /// Shuts a client down cleanly. A static classic member does not send LeaveGroup.
    pub(super) fn leave(&mut self, number: usize) {
        self.stop(number);
        let client = self.clients[number].clone();
        let request = match client.protocol {
            Protocol::Consumer => {
                let heartbeat = if client.instance.is_some() {
                    HeartbeatKind::LeaveForNow
                } else {
                    HeartbeatKind::Leave
                };
                Request::ConsumerGroupHeartbeat(Box::new(self.empty_heartbeat(number, heartbeat)))
            }
            Protocol::Eager | Protocol::Cooperative if client.instance.is_some() => return,
            Protocol::Eager | Protocol::Cooperative => {
                let leaving = LeavingMember { member: client.member, instance: None, reason: None };
                Request::LeaveGroup(LeaveGroup { group: "g".into(), members: vec![leaving] })
            }
        };
        self.send(number, request);
        self.clients[number].in_flight = None;
    }
}
