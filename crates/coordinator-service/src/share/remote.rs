//! Sends Kafka's five share coordinator RPCs to another broker, each for a single share-partition.

use ottla_codec::Str;
use ottla_node_context::BrokerLinks;
use ottla_partitions::Rejection;
use ottla_protocol::{
    DeleteShareGroupStateRequest, InitializeShareGroupStateRequest, ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest, WriteShareGroupStateRequest,
    delete_share_group_state_request as delete, initialize_share_group_state_request as initialize,
    read_share_group_state_request as read, read_share_group_state_summary_request as summary,
    write_share_group_state_request as write,
};
use ottla_share::{PersistedState, ShareKey, StateBatch, StateEpoch, StateRequest, Update};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset};

pub(super) async fn call(
    links: &BrokerLinks,
    to: NodeId,
    key: &ShareKey,
    operation: StateRequest,
) -> Result<PersistedState, Rejection> {
    /// The wire value of an absent epoch or count.
    const ABSENT: i32 = -1;

    /// Sends one RPC and evaluates to the partition's result; returns early on an error.
    macro_rules! exchange {
        ($request:ident, $module:ident :: $topic:ident, $partition:expr) => {{
            let topics =
                vec![$module::$topic { topic_id: key.topic.0, partitions: vec![$partition] }];
            let request = $request { group_id: Str::from(&*key.group), topics };
            let response = links.send(to, &request).await;
            let response = response.map_err(|error| {
                Rejection::with_message(ErrorCode::CoordinatorNotAvailable, error.to_string())
            })?;
            let result = response.results.into_iter().flat_map(|topic| topic.partitions).next();
            let result = result.ok_or(ErrorCode::UnknownServerError)?;
            check_error_code(result.error_code, result.error_message.as_deref())?;
            result
        }};
    }

    let partition = key.partition.to_wire();
    let epoch = |epoch: Option<StateEpoch>| epoch.map_or(ABSENT, |epoch| epoch.0);

    match operation {
        StateRequest::Initialize(state_epoch, start) => {
            let state_epoch = epoch(state_epoch);
            let start_offset = Offset::option_to_wire(start);
            let data = initialize::PartitionData { partition, state_epoch, start_offset };
            exchange!(InitializeShareGroupStateRequest, initialize::InitializeStateData, data);
            Ok(PersistedState::default())
        }
        StateRequest::Read(leader) => {
            let data = read::PartitionData {
                partition,
                leader_epoch: LeaderEpoch::option_to_wire(leader),
            };
            let result = exchange!(ReadShareGroupStateRequest, read::ReadStateData, data);
            let batches = result.state_batches.iter();
            let batches = batches
                .map(|it| (it.first_offset, it.last_offset, it.delivery_state, it.delivery_count));
            Ok(PersistedState {
                state_epoch: StateEpoch(result.state_epoch),
                records: Update::from_wire(result.start_offset, ABSENT, batches),
                ..PersistedState::default()
            })
        }
        StateRequest::Summarize => {
            let data = summary::PartitionData { partition, leader_epoch: ABSENT };
            let result =
                exchange!(ReadShareGroupStateSummaryRequest, summary::ReadStateSummaryData, data);
            Ok(PersistedState {
                state_epoch: StateEpoch(result.state_epoch),
                leader_epoch: LeaderEpoch::from_wire(result.leader_epoch).unwrap_or_default(),
                records: Update::from_wire(
                    result.start_offset,
                    result.delivery_complete_count,
                    std::iter::empty(),
                ),
            })
        }
        StateRequest::Write(state_epoch, leader, update) => {
            let data = write_request_data(partition, epoch(state_epoch), leader, &update);
            exchange!(WriteShareGroupStateRequest, write::WriteStateData, data);
            Ok(PersistedState::default())
        }
        StateRequest::Delete => {
            let data = delete::PartitionData { partition };
            exchange!(DeleteShareGroupStateRequest, delete::DeleteStateData, data);
            Ok(PersistedState::default())
        }
    }
}

fn write_request_data(
    partition: i32,
    state_epoch: i32,
    leader: Option<LeaderEpoch>,
    update: &Update,
) -> write::PartitionData {
    let (start_offset, delivery_complete_count) = update.to_wire();
    let batch = |(first_offset, last_offset, delivery_state, delivery_count)| write::StateBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count,
    };
    let state_batches = update.batches.iter().map(StateBatch::to_wire).map(batch).collect();
    write::PartitionData {
        partition,
        state_epoch,
        leader_epoch: LeaderEpoch::option_to_wire(leader),
        start_offset,
        delivery_complete_count,
        state_batches,
    }
}

fn check_error_code(code: i16, message: Option<&str>) -> Result<(), Rejection> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => {
            Err(Rejection::with_message(code, message.unwrap_or_else(|| code.message()).to_owned()))
        }
    }
}
