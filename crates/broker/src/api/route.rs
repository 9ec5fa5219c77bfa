//! The routing table from API keys to handlers.

use std::sync::Arc;

use ottla_codec::Reader;
use ottla_net::{Handled, ServiceResponse};
use ottla_protocol::*;

use crate::api;
use crate::api::controller::{
    cluster, configs, fetch, partitions, quorum, reassign, registration, scram, topics, voters,
};
use crate::api::forward_errors::ForwardedRequest;
use crate::dispatch::{serve, serve_with_sender};
use crate::parts::NodeParts;
use crate::request::{ListenerKind, RequestContext};

/// Calls the handler for the request's API. The dispatcher handles ApiVersions itself.
pub(crate) fn route(parts: &Arc<NodeParts>, ctx: RequestContext, body: Reader) -> Handled {
    match ctx.kind {
        ListenerKind::Broker => route_broker(parts, ctx, body),
        ListenerKind::Controller => route_controller(parts, ctx, body),
    }
}

fn route_broker(parts: &Arc<NodeParts>, ctx: RequestContext, body: Reader) -> Handled {
    match ctx.api {
        // Records, partitions and cluster metadata.
        ApiKey::Produce => serve(parts, ctx, body, api::produce::handle),
        ApiKey::Fetch => {
            serve_with_sender(parts, ctx, body, api::fetch::request_sender, api::fetch::handle)
        }
        ApiKey::ListOffsets => serve(parts, ctx, body, api::list_offsets::handle),
        ApiKey::Metadata => serve(parts, ctx, body, api::metadata::handle),
        ApiKey::OffsetForLeaderEpoch => {
            serve(parts, ctx, body, api::offset_for_leader_epoch::handle)
        }
        ApiKey::DeleteRecords => serve(parts, ctx, body, api::delete_records::handle),
        ApiKey::DescribeProducers => serve(parts, ctx, body, api::describe_producers::handle),
        ApiKey::DescribeLogDirs => serve(parts, ctx, body, api::log_dirs::describe),
        ApiKey::AlterReplicaLogDirs => serve(parts, ctx, body, api::log_dirs::alter),
        ApiKey::DescribeCluster => serve(parts, ctx, body, api::describe_cluster::handle),
        ApiKey::DescribeTopicPartitions => {
            serve(parts, ctx, body, api::describe_topic_partitions::handle)
        }

        // Consumer groups.
        ApiKey::OffsetCommit => serve(parts, ctx, body, api::offset_commit::handle),
        ApiKey::OffsetFetch => serve(parts, ctx, body, api::offset_fetch::handle),
        ApiKey::FindCoordinator => serve(parts, ctx, body, api::find_coordinator::handle),
        ApiKey::JoinGroup => serve(parts, ctx, body, api::join_group::handle),
        ApiKey::Heartbeat => serve(parts, ctx, body, api::heartbeat::handle),
        ApiKey::LeaveGroup => serve(parts, ctx, body, api::leave_group::handle),
        ApiKey::SyncGroup => serve(parts, ctx, body, api::sync_group::handle),
        ApiKey::DescribeGroups => serve(parts, ctx, body, api::describe_groups::handle),
        ApiKey::ListGroups => serve(parts, ctx, body, api::list_groups::handle),
        ApiKey::DeleteGroups => serve(parts, ctx, body, api::delete_groups::handle),
        ApiKey::OffsetDelete => serve(parts, ctx, body, api::offset_delete::handle),
        ApiKey::ConsumerGroupHeartbeat => {
            serve(parts, ctx, body, api::consumer_group_heartbeat::handle)
        }
        ApiKey::ConsumerGroupDescribe => {
            serve(parts, ctx, body, api::consumer_group_describe::handle)
        }

        // Transactions.
        ApiKey::InitProducerId => serve(parts, ctx, body, api::init_producer_id::handle),
        ApiKey::AddPartitionsToTxn => serve(parts, ctx, body, api::add_partitions_to_txn::handle),
        ApiKey::AddOffsetsToTxn => serve(parts, ctx, body, api::add_offsets_to_txn::handle),
        ApiKey::EndTxn => serve(parts, ctx, body, api::end_txn::handle),
        ApiKey::TxnOffsetCommit => serve(parts, ctx, body, api::txn_offset_commit::handle),
        ApiKey::WriteTxnMarkers => serve(parts, ctx, body, api::write_txn_markers::handle),
        ApiKey::DescribeTransactions => serve(parts, ctx, body, api::describe_transactions::handle),
        ApiKey::ListTransactions => serve(parts, ctx, body, api::list_transactions::handle),

        // Configs, security and quotas.
        ApiKey::IncrementalAlterConfigs => {
            serve(parts, ctx, body, api::alter_configs::handle::<IncrementalAlterConfigsRequest>)
        }
        ApiKey::AlterConfigs => {
            serve(parts, ctx, body, api::alter_configs::handle::<AlterConfigsRequest>)
        }
        ApiKey::DescribeConfigs => serve(parts, ctx, body, api::describe_configs::handle),
        ApiKey::DescribeUserScramCredentials => {
            serve(parts, ctx, body, api::describe_user_scram_credentials::handle)
        }
        ApiKey::DescribeAcls | ApiKey::CreateAcls | ApiKey::DeleteAcls => {
            route_acls(parts, ctx, body)
        }
        ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken => route_tokens(parts, ctx, body),
        ApiKey::DescribeClientQuotas => serve(parts, ctx, body, api::client_quotas::handle),
        ApiKey::ListConfigResources => serve(parts, ctx, body, api::list_config_resources::handle),

        // Share groups.
        ApiKey::ShareGroupHeartbeat => serve(parts, ctx, body, api::share::members::heartbeat),
        ApiKey::ShareGroupDescribe => serve(parts, ctx, body, api::share::members::describe),
        ApiKey::ShareFetch => serve(parts, ctx, body, api::share::fetch::handle),
        ApiKey::ShareAcknowledge => serve(parts, ctx, body, api::share::acknowledge::handle),
        ApiKey::InitializeShareGroupState => serve(parts, ctx, body, api::share::state::initialize),
        ApiKey::ReadShareGroupState => serve(parts, ctx, body, api::share::state::read),
        ApiKey::WriteShareGroupState => serve(parts, ctx, body, api::share::state::write),
        ApiKey::DeleteShareGroupState => serve(parts, ctx, body, api::share::state::delete),
        ApiKey::ReadShareGroupStateSummary => serve(parts, ctx, body, api::share::state::summarize),
        ApiKey::DescribeShareGroupOffsets => serve(parts, ctx, body, api::share::offsets::describe),
        ApiKey::AlterShareGroupOffsets => serve(parts, ctx, body, api::share::offsets::alter),
        ApiKey::DeleteShareGroupOffsets => serve(parts, ctx, body, api::share::offsets::delete),

        // Streams groups.
        ApiKey::StreamsGroupHeartbeat => {
            serve(parts, ctx, body, api::streams_group_heartbeat::handle)
        }
        ApiKey::StreamsGroupDescribe => {
            serve(parts, ctx, body, api::streams_group_describe::handle)
        }
        ApiKey::StreamsGroupTopologyDescriptionUpdate => {
            serve(parts, ctx, body, api::streams_topology_description::handle)
        }

        // These are forwarded unchanged to the active controller.
        ApiKey::CreateTopics => forward::<CreateTopicsRequest>(parts, ctx, body),
        ApiKey::DeleteTopics => forward::<DeleteTopicsRequest>(parts, ctx, body),
        ApiKey::CreatePartitions => forward::<CreatePartitionsRequest>(parts, ctx, body),
        ApiKey::ElectLeaders => forward::<ElectLeadersRequest>(parts, ctx, body),
        ApiKey::AlterPartitionReassignments => {
            forward::<AlterPartitionReassignmentsRequest>(parts, ctx, body)
        }
        ApiKey::ListPartitionReassignments => {
            forward::<ListPartitionReassignmentsRequest>(parts, ctx, body)
        }
        ApiKey::AlterClientQuotas => forward::<AlterClientQuotasRequest>(parts, ctx, body),
        ApiKey::AlterUserScramCredentials => {
            forward::<AlterUserScramCredentialsRequest>(parts, ctx, body)
        }
        ApiKey::UpdateFeatures => forward::<UpdateFeaturesRequest>(parts, ctx, body),
        ApiKey::UnregisterBroker => forward::<UnregisterBrokerRequest>(parts, ctx, body),
        ApiKey::UnregisterController => forward::<UnregisterControllerRequest>(parts, ctx, body),
        ApiKey::DescribeQuorum => forward::<DescribeQuorumRequest>(parts, ctx, body),
        ApiKey::AddRaftVoter => forward::<AddRaftVoterRequest>(parts, ctx, body),
        ApiKey::RemoveRaftVoter => forward::<RemoveRaftVoterRequest>(parts, ctx, body),
        other => no_handler(other),
    }
}

/// Routes ACL requests, on both brokers and controllers.
fn route_acls(parts: &Arc<NodeParts>, ctx: RequestContext, body: Reader) -> Handled {
    match ctx.api {
        ApiKey::DescribeAcls => serve(parts, ctx, body, api::acls::describe),
        ApiKey::CreateAcls => serve(parts, ctx, body, api::acls::create),
        ApiKey::DeleteAcls => serve(parts, ctx, body, api::acls::delete),
        other => no_handler(other),
    }
}

/// Routes delegation token requests, on both brokers and controllers.
fn route_tokens(parts: &Arc<NodeParts>, ctx: RequestContext, body: Reader) -> Handled {
    use api::delegation_tokens as tokens;
    match ctx.api {
        ApiKey::CreateDelegationToken => serve(parts, ctx, body, tokens::create),
        ApiKey::RenewDelegationToken => serve(parts, ctx, body, tokens::renew),
        ApiKey::ExpireDelegationToken => serve(parts, ctx, body, tokens::expire),
        ApiKey::DescribeDelegationToken => serve(parts, ctx, body, tokens::describe),
        other => no_handler(other),
    }
}

fn forward<Q: ForwardedRequest>(
    parts: &Arc<NodeParts>,
    ctx: RequestContext,
    body: Reader,
) -> Handled {
    serve(parts, ctx, body, api::forward::forward::<Q>)
}

fn route_controller(parts: &Arc<NodeParts>, ctx: RequestContext, body: Reader) -> Handled {
    match ctx.api {
        ApiKey::DescribeCluster => serve(parts, ctx, body, cluster::describe),
        ApiKey::Envelope => serve(parts, ctx, body, api::envelope::handle),
        ApiKey::Fetch => {
            serve_with_sender(parts, ctx, body, api::fetch::request_sender, fetch::fetch)
        }
        ApiKey::FetchSnapshot => serve(parts, ctx, body, fetch::fetch_snapshot),
        ApiKey::BrokerRegistration => serve(parts, ctx, body, registration::register_broker),
        ApiKey::BrokerHeartbeat => serve(parts, ctx, body, registration::heartbeat),
        ApiKey::ControllerRegistration => {
            serve(parts, ctx, body, registration::register_controller)
        }
        ApiKey::UnregisterBroker => serve(parts, ctx, body, registration::unregister_broker),
        ApiKey::UnregisterController => {
            serve(parts, ctx, body, api::controller::unregister_controller::handle)
        }
        ApiKey::AllocateProducerIds => serve(parts, ctx, body, registration::allocate_producer_ids),
        ApiKey::AssignReplicasToDirs => serve(parts, ctx, body, registration::assign_replicas),
        ApiKey::CreateTopics => serve(parts, ctx, body, topics::create),
        ApiKey::DeleteTopics => serve(parts, ctx, body, topics::delete),
        ApiKey::CreatePartitions => serve(parts, ctx, body, topics::create_partitions),
        ApiKey::AlterPartition => serve(parts, ctx, body, partitions::alter),
        ApiKey::ElectLeaders => serve(parts, ctx, body, partitions::elect),
        ApiKey::AlterPartitionReassignments => serve(parts, ctx, body, reassign::alter),
        ApiKey::ListPartitionReassignments => serve(parts, ctx, body, reassign::list),
        ApiKey::IncrementalAlterConfigs => serve(parts, ctx, body, configs::incremental_alter),
        ApiKey::AlterConfigs => serve(parts, ctx, body, configs::legacy_alter),
        ApiKey::AlterClientQuotas => serve(parts, ctx, body, configs::alter_quotas),
        ApiKey::UpdateFeatures => serve(parts, ctx, body, cluster::update_features),
        ApiKey::DescribeQuorum => serve(parts, ctx, body, quorum::describe),
        ApiKey::Vote => serve(parts, ctx, body, super::controller::kraft::vote),
        ApiKey::BeginQuorumEpoch => serve(parts, ctx, body, super::controller::kraft::begin_epoch),
        ApiKey::EndQuorumEpoch => serve(parts, ctx, body, super::controller::kraft::end_epoch),
        ApiKey::AddRaftVoter => serve(parts, ctx, body, voters::add),
        ApiKey::RemoveRaftVoter => serve(parts, ctx, body, voters::remove),
        ApiKey::UpdateRaftVoter => serve(parts, ctx, body, voters::update),
        ApiKey::AlterUserScramCredentials => serve(parts, ctx, body, scram::alter),
        ApiKey::DescribeAcls | ApiKey::CreateAcls | ApiKey::DeleteAcls => {
            route_acls(parts, ctx, body)
        }
        ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken => route_tokens(parts, ctx, body),
        ApiKey::DescribeUserScramCredentials => {
            serve(parts, ctx, body, api::describe_user_scram_credentials::handle)
        }
        ApiKey::DescribeConfigs => serve(parts, ctx, body, api::describe_configs::handle),
        other => no_handler(other),
    }
}

fn no_handler(api: ApiKey) -> Handled {
    // Unreachable: a test checks that every advertised API has a handler above.
    Handled::Now(ServiceResponse::Close(format!("no handler for {api} on this listener").into()))
}
