//! AddOffsetsToTxn (25): adds the `__consumer_offsets` partition of a group to a transaction. Newer clients skip this
//! request, because the group coordinator adds the partition during TxnOffsetCommit (KIP-890).

use std::sync::Arc;

use ottla_coordinator_service::{CoordinatorResponse, Coordinators, OFFSETS_TOPIC, txn_error_code};
use ottla_protocol::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, ApiKey};
use ottla_txn::{AddPartitionsToTxn, Request, Response, TransactionVersion, TxnError};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId, TopicName, TopicPartition};

use crate::coordinator_reply::IntoReply;
use crate::error_code::downgrade_error;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> Reply<AddOffsetsToTxnResponse> {
    let version = ctx.version;
    let authorized = ctx.check_transactional_id(&request.transactional_id);
    if let Err(code) = authorized.and_then(|()| ctx.check_group(&request.group_id)) {
        let error_code = code.code();
        return Reply::Now(AddOffsetsToTxnResponse { error_code, ..Default::default() });
    }

    let producer_id = ProducerId::from_wire(request.producer_id);
    let producer = producer_id.zip(ProducerEpoch::from_wire(request.producer_epoch));
    let pending = match (producer, TopicName::parse(OFFSETS_TOPIC)) {
        (Some(producer), Ok(topic)) => {
            let partition =
                TopicPartition::new(topic, coordinators.groups.partition_for(&request.group_id));
            coordinators.transactions.submit(Request::AddPartitions(AddPartitionsToTxn {
                id: (&*request.transactional_id).into(),
                producer,
                partitions: [partition].into(),
                version: TransactionVersion::V0,
            }))
        }
        _ => CoordinatorResponse::Ready(Response::AddPartitions(Err(
            TxnError::InvalidProducerIdMapping,
        ))),
    };

    pending.reply(move |response| {
        let Response::AddPartitions(result) = response else {
            unreachable!("expected an AddPartitions response")
        };
        let code = result.err().map_or(ErrorCode::None, txn_error_code);
        let code = downgrade_error(ApiKey::AddOffsetsToTxn, version, code);
        AddOffsetsToTxnResponse { error_code: code.code(), ..Default::default() }
    })
}
