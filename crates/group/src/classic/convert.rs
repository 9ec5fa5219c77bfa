//! Downgrades a consumer group to a classic group once only classic members remain (KIP-848).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ottla_types::Generation;

use super::{ClassicGroup, Member, RestoredMember};
use crate::consumer::ConsumerGroup;
use crate::consumer_protocol;
use crate::effects::Effects;
use crate::state::State;
use crate::subscription::CONSUMER;
use crate::topics::Topics;
use crate::types::{MemberId, Now, ProtocolName, ProtocolType};

impl ClassicGroup {
    /// Builds a stable classic group from a consumer group's classic members, excluding those in `leaving`. Returns
    /// `None` if they have no assignor in common.
    pub(crate) fn from_consumer(
        group: &ConsumerGroup,
        leaving: &BTreeSet<MemberId>,
        topics: &dyn Topics,
        now: Now,
    ) -> Option<Self> {
        let mut classic = Self::from_record(group.id.clone(), Some(now.wall));
        classic.generation = Generation::from_wire(group.epoch.0)?;

        for (id, member) in group.members().filter(|(id, _)| !leaving.contains(*id)) {
            let subscription = &member.subscription;
            let classic_metadata = subscription.classic.as_ref()?;
            let to_protocol = |(name, metadata): &(String, Bytes)| {
                (ProtocolName::from(name.as_str()), metadata.clone())
            };
            let timeout = |millis: i32| Duration::from_millis(u64::try_from(millis).unwrap_or(0));
            let member = Member::from_record(RestoredMember {
                id: id.clone(),
                // A corrupt log may contain duplicate instance ids.
                instance: subscription
                    .instance
                    .clone()
                    .filter(|instance| !classic.has_instance(instance)),
                client_id: subscription.client_id.clone(),
                client_host: subscription.client_host.clone(),
                session_timeout: timeout(classic_metadata.session_timeout_ms),
                rebalance_timeout: timeout(subscription.rebalance_timeout_ms),
                protocols: classic_metadata.protocols.iter().map(to_protocol).collect(),
                assignment: Bytes::new(),
            });
            classic.add_member(member, &ProtocolType::from(CONSUMER));
        }

        classic.protocol_name = Some(classic.select_protocol()?);
        classic.restore_as_stable();
        classic.update_subscribed_topics();

        // An assignment is encoded according to the member's metadata for the selected protocol, so this comes last.
        let protocol = classic.protocol_name.clone();
        for member in classic.members.values_mut() {
            let metadata = member.metadata(protocol.as_ref());
            let target = group.classic_target_assignment(&member.id, topics);
            member.assignment = consumer_protocol::write_assignment(&target, &metadata);
        }

        Some(classic)
    }

    /// Resumes a classic group after its upgrade to a consumer group failed to be written to the log. The members'
    /// requests were rejected in the meantime, so the members must rejoin.
    pub(crate) fn resume_after_failed_upgrade(&mut self, fx: &mut Effects, now: Now) {
        self.start_all_sessions(fx, now);
        match self.state {
            State::Stable | State::CompletingRebalance => self.prepare_rebalance(fx, now),
            State::PreparingRebalance(_) => self.schedule_join_timeout(fx, now),
            State::Empty | State::Dead => {}
        }
    }
}
