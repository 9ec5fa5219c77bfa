//! AddOffsetsToTxn (25): adds a group's offsets topic partition to a transaction. Newer clients leave this to the group
//! coordinator (KIP-890).

use std::sync::Arc;

use ottla_coordinators::{CoordinatorAnswer, Coordinators, OFFSETS_TOPIC, txn_error};
use ottla_protocol::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, ApiKey};
use ottla_txn::{Partitions, Request, Response, TransactionVersion, TxnError};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId, TopicName, TopicPartition};

use crate::coordinated::IntoReply;
use crate::error_code::known_to;
use crate::request::{Reply, RequestContext};

/// Handles one request.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> Reply<AddOffsetsToTxnResponse> {
    let version = ctx.version;
    let right = ctx.check_transactional_id(&request.transactional_id);
    if let Err(code) = right.and_then(|()| ctx.check_group(&request.group_id)) {
        let error_code = code.code();
        return Reply::Now(AddOffsetsToTxnResponse { error_code, ..Default::default() });
    }
    let producer = ProducerId::from_wire(request.producer_id);
    let producer = producer.zip(ProducerEpoch::from_wire(request.producer_epoch));
    let topic = TopicName::parse(OFFSETS_TOPIC).ok();
    let asked = match producer.zip(topic) {
        Some((producer, topic)) => {
            let partition =
                TopicPartition::new(topic, coordinators.groups.partition_of(&request.group_id));
            coordinators.transactions.ask(Request::AddPartitions(Partitions {
                id: (&*request.transactional_id).into(),
                producer,
                partitions: [partition].into(),
                version: TransactionVersion::V0,
            }))
        }
        None => {
            CoordinatorAnswer::Now(Response::AddPartitions(Err(TxnError::InvalidProducerIdMapping)))
        }
    };
    asked.reply(move |answer| {
        let Response::AddPartitions(result) = answer else {
            unreachable!("expected an AddPartitions response")
        };
        let code = result.err().map_or(ErrorCode::None, txn_error);
        let code = known_to(ApiKey::AddOffsetsToTxn, version, code);
        AddOffsetsToTxnResponse { error_code: code.code(), ..Default::default() }
    })
}
