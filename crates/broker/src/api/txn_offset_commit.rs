//! TxnOffsetCommit (28): commits a group's offsets as part of a transaction; they take effect when the transaction
//! commits.
//!
//! As for a Produce request, the broker first asks the transaction coordinator to add the group's offsets topic
//! partition to the transaction (from version 5), or to verify that it is part of it (unless verification is disabled).
//! The rest works as in [`offset_commit`](super::offset_commit).

use std::sync::Arc;

use ottla_coordinator_service::{
    Coordinators, OFFSETS_TOPIC, PartitionVerification, write_markers,
};
use ottla_group::{GroupId, OffsetCommit, Request, TransactionProducer, TxnOffsetCommit};
use ottla_log::{Admission, TransactionalWrite};
use ottla_node_context::NodeContext;
use ottla_partitions::ReplicaManager;
use ottla_protocol::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ottla_protocol::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use ottla_protocol::{ApiKey, OffsetCommitResponse};
use ottla_record::TransactionMarker;
use ottla_txn::TransactionalId;
use ottla_types::{ErrorCode, Generation, ProducerEpoch, ProducerId, Sequence, TopicPartition};

use super::offset_commit::{CommitResponseBuilder, error_response, resolve_topic, to_response};
use crate::error_code::downgrade_error;
use crate::request::{Reply, RequestContext};

/// First version whose clients support `TRANSACTION_ABORTABLE`.
const ABORTABLE_VERSION: i16 = 4;
/// First version in which the group coordinator adds its partition to the transaction for the client (KIP-890).
const IMPLICIT_ADD_VERSION: i16 = 5;
/// First version that identifies topics by id, and supports `GROUP_ID_NOT_FOUND` and `STALE_MEMBER_EPOCH` (KIP-1319).
const TOPIC_IDS_VERSION: i16 = 6;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    replicas: &Arc<ReplicaManager>,
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: TxnOffsetCommitRequest,
) -> Reply<TxnOffsetCommitResponse> {
    let version = ctx.version;
    let image = node.image.load_full();
    let by_id = version >= TOPIC_IDS_VERSION;
    let requested = request.topics.into_iter().map(to_offset_commit_topic);
    let authorized = ctx.check_transactional_id(&request.transactional_id);
    if let Err(code) = authorized.and_then(|()| ctx.check_group(&request.group_id)) {
        return Reply::Now(to_txn_response(error_response(requested, by_id, code), version));
    }

    let mut builder = CommitResponseBuilder::new(by_id);
    let mut topics = Vec::new();
    for topic in requested {
        topics.extend(resolve_topic(&image, ctx, by_id, topic, &mut builder));
    }
    if topics.is_empty() {
        return Reply::Now(to_txn_response(builder.build(), version));
    }

    let group = GroupId::from(&*request.group_id);
    let commit = OffsetCommit {
        group: group.clone(),
        generation: Generation::from_wire(request.generation_id_or_member_epoch),
        member: request.member_id.as_str().into(),
        instance: request.group_instance_id.map(|id| id.as_str().into()),
        retention: None,
        knows_group_id_not_found: version >= TOPIC_IDS_VERSION,
        topics,
    };

    // Only OffsetCommit allows an empty group id.
    if group.is_empty() {
        reject_all(&commit, ErrorCode::InvalidGroupId, &mut builder);
        return Reply::Now(to_txn_response(builder.build(), version));
    }

    let id = TransactionalId::from(&*request.transactional_id);
    let producer = ProducerId::from_wire(request.producer_id);
    let producer = producer.zip(ProducerEpoch::from_wire(request.producer_epoch));
    let Some((producer_id, epoch)) = producer else {
        reject_all(&commit, ErrorCode::InvalidProducerIdMapping, &mut builder);
        return Reply::Now(to_txn_response(builder.build(), version));
    };
    let producer = TransactionProducer { id: producer_id, epoch };

    let node = node.clone();
    let replicas = replicas.clone();
    let coordinators = coordinators.clone();
    Reply::later(async move {
        let verified =
            verify_partition(&node, &replicas, &coordinators, version, id, &group, producer).await;
        let admission = match verified {
            Ok(admission) => admission,
            Err(code) => {
                reject_all(&commit, code, &mut builder);
                return to_txn_response(builder.build(), version);
            }
        };

        let commit_copy = commit.clone();
        let request = Request::TxnOffsetCommit(TxnOffsetCommit { commit, producer });
        let groups = &coordinators.groups;
        let response = groups
            .submit_transactional(groups.partition_for(&group), request, admission)
            .wait()
            .await;

        let Some(response) = response else {
            reject_all(&commit_copy, ErrorCode::NotCoordinator, &mut builder);
            return to_txn_response(builder.build(), version);
        };
        to_txn_response(to_response(response, builder), version)
    })
}

/// Checks that the group's offsets topic partition is part of the transaction.
async fn verify_partition(
    node: &NodeContext,
    replicas: &Arc<ReplicaManager>,
    coordinators: &Coordinators,
    version: i16,
    id: TransactionalId,
    group: &GroupId,
    producer: TransactionProducer,
) -> Result<Admission, ErrorCode> {
    let adds_partitions = version >= IMPLICIT_ADD_VERSION;
    let hosted = replicas.partitions.find(None, OFFSETS_TOPIC);
    let partition =
        hosted.and_then(|topic| topic.partition(coordinators.groups.partition_for(group)));
    let partition = partition.ok_or(ErrorCode::NotCoordinator)?;
    let write =
        TransactionalWrite { producer: producer.id, epoch: producer.epoch, first: Sequence::ZERO };

    // Even with verification disabled, a write after a hanging transaction is verified, because only that aborts it.
    let is_verification_disabled =
        !adds_partitions && !node.config.load().transactions.verification;
    if is_verification_disabled
        && partition.with_log_unless_hung(|log| log.has_transaction_before(write)) == Some(false)
    {
        return Ok(Admission::Free);
    }

    let checked =
        partition.start_transaction_verification(write, adds_partitions, node.clock.wall());
    let Some(guard) = checked.map_err(|rejection| to_coordinator_error(rejection.code))? else {
        // The transaction is already open in this partition.
        return Ok(Admission::default());
    };

    let entry = PartitionVerification {
        id,
        producer: (producer.id, producer.epoch),
        partitions: [partition.topic_partition().clone()].into(),
        adds_partitions,
        supports_abortable: version >= ABORTABLE_VERSION,
    };
    let outcomes = entry.verify(&coordinators.verifier).await;
    let code = outcomes.into_values().next().unwrap_or(ErrorCode::UnknownServerError);
    if code != ErrorCode::None {
        return Err(to_coordinator_error(code));
    }

    let abort_marker = partition
        .with_log_unless_hung(|log| log.abort_marker_before(write, guard))
        .ok_or(ErrorCode::NotCoordinator)?;
    if let Some(marker) = abort_marker {
        abort_hanging_transaction(replicas, coordinators, partition.topic_partition(), marker)
            .await;

        // The marker invalidates the guard. The client's retry is verified again, and also repeats a failed abort.
        return Err(ErrorCode::CoordinatorLoadInProgress);
    }

    Ok(Admission::Guarded(Some(guard)))
}

/// Discards the offsets of a transaction whose marker is lost. The producer's next commit would publish them.
async fn abort_hanging_transaction(
    replicas: &Arc<ReplicaManager>,
    coordinators: &Coordinators,
    partition: &TopicPartition,
    marker: TransactionMarker,
) {
    let topic = WritableTxnMarkerTopic {
        name: OFFSETS_TOPIC.into(),
        partition_indexes: vec![partition.partition.to_wire()],
    };
    let abort = WritableTxnMarker {
        producer_id: marker.producer.to_wire(),
        producer_epoch: marker.epoch.to_wire(),
        transaction_result: false,
        topics: vec![topic],
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: 0,
    };

    let results = write_markers(replicas, &coordinators.groups, vec![abort]).await;
    let mut partitions = results.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
    let result = partitions.next().and_then(|it| ErrorCode::from_code(it.error_code));
    tracing::warn!(%partition, producer = %marker.producer, ?result, "aborting a hanging transaction, because its producer has begun another");
}

/// Maps a partition leader error to the corresponding group coordinator error.
const fn to_coordinator_error(code: ErrorCode) -> ErrorCode {
    match code {
        // Clients retry COORDINATOR_LOAD_IN_PROGRESS without looking up the group coordinator, which has not moved.
        ErrorCode::NetworkException => ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        code => code,
    }
}

fn reject_all(commit: &OffsetCommit, code: ErrorCode, builder: &mut CommitResponseBuilder) {
    for topic in &commit.topics {
        for partition in &topic.partitions {
            let index = partition.partition.to_wire();
            builder.add(&topic.topic, topic.topic_id, index, code.code());
        }
    }
}

fn to_offset_commit_topic(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    });
    let partitions = partitions.collect();
    OffsetCommitRequestTopic { name: topic.name, topic_id: topic.topic_id, partitions }
}

fn to_txn_response(response: OffsetCommitResponse, version: i16) -> TxnOffsetCommitResponse {
    let code_for_version = |code: i16| {
        let downgrade = |code| downgrade_error(ApiKey::TxnOffsetCommit, version, code).code();
        ErrorCode::from_code(code).map_or(code, downgrade)
    };
    let topics = response.topics.into_iter().map(|topic| TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .into_iter()
            .map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: code_for_version(partition.error_code),
            })
            .collect(),
    });
    TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() }
}
