//! Dispatches each request to its handler, and decides whether its records may be split.

use super::op::ControllerOperation;
use super::request::{AlterConfigs, ApiError, Request, Response};

/// Whether an operation's records may be split across batches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SplitPolicy {
    /// Atomic: the records must fit in one batch.
    Never,
    /// Atomic: the records are wrapped in a metadata transaction if they do not fit in one batch.
    Transaction,
    /// The records are independent and may be split.
    Allowed,
}

impl ControllerOperation<'_> {
    pub(super) fn dispatch(&mut self, request: Request) -> Result<Response, ApiError> {
        match request {
            Request::RegisterBroker(request) => self.register_broker(request),
            Request::Heartbeat(request) => self.heartbeat(&request),
            Request::UnregisterBroker(node) => self.unregister_broker(node),
            Request::RegisterController(request) => self.register_controller(request),
            Request::CreateTopics(request) => self.create_topics(request),
            Request::DeleteTopics(request) => self.delete_topics(&request),
            Request::CreatePartitions(request) => self.create_partitions(&request),
            Request::AlterPartition(request) => self.alter_partition(&request),
            Request::ElectLeaders(request) => self.elect_leaders(request),
            Request::AlterReassignments(request) => self.alter_reassignments(&request),
            Request::ListReassignments(requested) => {
                Ok(self.list_reassignments(requested.as_deref()))
            }
            Request::AssignReplicasToDirs(request) => self.assign_replicas_to_dirs(&request),
            Request::AlterConfigs(request) => self.alter_configs(&request),
            Request::ReplaceConfigs(request) => self.replace_configs(&request),
            Request::AlterQuotas(request) => self.alter_quotas(&request),
            Request::UpdateFeatures(request) => self.update_features(&request),
            Request::AllocateProducerIds { broker, epoch } => {
                self.allocate_producer_ids(broker, epoch)
            }
            Request::CreateAcls(acls) => Ok(self.create_acls(acls)),
            Request::DeleteAcls(filters) => self.delete_acls(&filters),
            Request::AlterScram(request) => Ok(self.alter_scram(&request)),
            Request::CreateToken(request) => self.create_token(request),
            Request::RenewToken(request) => self.renew_token(&request),
            Request::ExpireToken(request) => self.expire_token(&request),
        }
    }
}

/// Whether a request's records may be split. Broker lifecycle, ISR, directory and election requests change each
/// partition independently; all other requests are atomic.
pub(super) fn split_policy(request: &Request) -> SplitPolicy {
    match request {
        Request::RegisterBroker(_)
        | Request::Heartbeat(_)
        | Request::UnregisterBroker(_)
        | Request::AlterPartition(_)
        | Request::AssignReplicasToDirs(_)
        | Request::ElectLeaders(_) => SplitPolicy::Allowed,
        // The records of 10,000 partitions, the most allowed, fill a batch; topic and config records may overflow it.
        Request::CreateTopics(_) => SplitPolicy::Transaction,
        // Disabling ELR changes every offline partition.
        Request::UpdateFeatures(_) => SplitPolicy::Transaction,
        // The promotion or cut of a mirror changes every partition of its topic.
        Request::AlterConfigs(request) if changes_mirror(request) => SplitPolicy::Transaction,
        Request::RegisterController(_)
        | Request::DeleteTopics(_)
        | Request::CreatePartitions(_)
        | Request::AlterReassignments(_)
        | Request::ListReassignments(_)
        | Request::AlterConfigs(_)
        | Request::ReplaceConfigs(_)
        | Request::AlterQuotas(_)
        | Request::AllocateProducerIds { .. }
        | Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::AlterScram(_)
        | Request::CreateToken(_)
        | Request::RenewToken(_)
        | Request::ExpireToken(_) => SplitPolicy::Never,
    }
}

fn changes_mirror(request: &AlterConfigs) -> bool {
    let mut ops = request.resources.iter().flat_map(|(_, ops)| ops);
    ops.any(|(name, _)| name.starts_with(crate::mirror::PREFIX))
}
