//! A share consumer's membership in its group: heartbeats, member epoch and assignment.

use ottla_group::{
    Epoch, GroupError, GroupId, MemberId, Request, Response, ShareHeartbeat, ShareRequest,
    ShareResponse,
};
use ottla_types::MonoTime;

use crate::cluster::clients::DATA_TOPIC;
use crate::cluster::connection::CoordinatorConnection;
use crate::cluster::group_clients::ClientContext;
use crate::event::Partition;

/// The membership of one share consumer, from its start to its shutdown or crash.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) group: GroupId,
    pub(super) member: MemberId,
    pub(super) assignment: Vec<Partition>,
    epoch: Epoch,
    /// Whether the next heartbeat includes the subscription. As in the Java client, it is sent on joining and after a
    /// failed heartbeat.
    sends_subscription: bool,
    next_heartbeat: MonoTime,
}

impl Membership {
    pub(super) fn new(group: GroupId, member: MemberId) -> Self {
        Self {
            group,
            member,
            assignment: Vec::new(),
            epoch: Epoch(0),
            sends_subscription: true,
            next_heartbeat: MonoTime::ZERO,
        }
    }

    /// Sends a heartbeat if one is due.
    pub(super) fn poll(
        &mut self,
        connection: &mut CoordinatorConnection,
        cx: &mut ClientContext<'_>,
    ) {
        self.sends_subscription |= connection.cancel_if_timed_out(cx.now);
        if connection.is_idle() && self.next_heartbeat <= cx.now {
            connection.send(self.heartbeat_request(self.epoch), cx.image, cx.now, cx.out);
        }
    }

    pub(super) fn leave(&self, connection: &mut CoordinatorConnection, cx: &mut ClientContext<'_>) {
        connection.send(self.heartbeat_request(Epoch::LEFT), cx.image, cx.now, cx.out);
    }

    fn heartbeat_request(&self, epoch: Epoch) -> Request {
        let heartbeat = ShareHeartbeat {
            member: self.member.clone(),
            epoch,
            rack: None,
            topics: self.sends_subscription.then(|| vec![DATA_TOPIC.into()]),
            client_id: "sim".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
        };
        Request::Share(self.group.clone(), ShareRequest::Heartbeat(Box::new(heartbeat)))
    }

    pub(super) fn handle_response(&mut self, response: Response, now: MonoTime) {
        match response {
            // Ignore the response to the leave heartbeat of the consumer's previous membership.
            Response::Share(Ok(ShareResponse::Heartbeat(it, _))) if it.epoch == Epoch::LEFT => {}
            Response::Share(Ok(ShareResponse::Heartbeat(response, _))) => {
                (self.epoch, self.sends_subscription) = (response.epoch, false);
                self.next_heartbeat = now.after(response.interval.unwrap_or_default());
                if let Some(topics) = response.assignment {
                    let partitions = topics.into_iter().flat_map(|(topic, partitions)| {
                        partitions.into_iter().map(move |index| Partition(topic, index))
                    });
                    self.assignment = partitions.collect();
                }
            }
            Response::Share(Err(rejected)) => {
                self.sends_subscription = true;
                if let GroupError::FencedMemberEpoch | GroupError::UnknownMemberId = rejected.error
                {
                    (self.epoch, self.assignment) = (Epoch(0), Vec::new());
                }
            }
            other => panic!("unexpected response to a share group heartbeat: {other:?}"),
        }
    }
}
