//! Maps coordinator errors to Kafka error codes.
//!
//! The matches are exhaustive, so a new variant does not compile until it is assigned a code.

use ottla_group::GroupError;
use ottla_partitions::Rejection;
use ottla_share::ShareError;
use ottla_txn::TxnError;
use ottla_types::ErrorCode;

/// The error code for a group coordinator error.
pub const fn group_error_code(error: GroupError) -> ErrorCode {
    match error {
        GroupError::UnknownServerError => ErrorCode::UnknownServerError,
        GroupError::CoordinatorLoadInProgress => ErrorCode::CoordinatorLoadInProgress,
        GroupError::CoordinatorNotAvailable => ErrorCode::CoordinatorNotAvailable,
        GroupError::NotCoordinator => ErrorCode::NotCoordinator,
        GroupError::OffsetMetadataTooLarge => ErrorCode::OffsetMetadataTooLarge,
        GroupError::IllegalGeneration => ErrorCode::IllegalGeneration,
        GroupError::InconsistentGroupProtocol => ErrorCode::InconsistentGroupProtocol,
        GroupError::InvalidGroupId => ErrorCode::InvalidGroupId,
        GroupError::UnknownMemberId => ErrorCode::UnknownMemberId,
        GroupError::InvalidSessionTimeout => ErrorCode::InvalidSessionTimeout,
        GroupError::RebalanceInProgress => ErrorCode::RebalanceInProgress,
        GroupError::NonEmptyGroup => ErrorCode::NonEmptyGroup,
        GroupError::GroupIdNotFound => ErrorCode::GroupIdNotFound,
        GroupError::MemberIdRequired => ErrorCode::MemberIdRequired,
        GroupError::GroupMaxSizeReached => ErrorCode::GroupMaxSizeReached,
        GroupError::FencedInstanceId => ErrorCode::FencedInstanceId,
        GroupError::GroupSubscribedToTopic => ErrorCode::GroupSubscribedToTopic,
        GroupError::InvalidProducerEpoch => ErrorCode::InvalidProducerEpoch,
        GroupError::TransactionCoordinatorFenced => ErrorCode::TransactionCoordinatorFenced,
        GroupError::InvalidTxnState => ErrorCode::InvalidTxnState,
        GroupError::UnstableOffsetCommit => ErrorCode::UnstableOffsetCommit,
        GroupError::FencedMemberEpoch => ErrorCode::FencedMemberEpoch,
        GroupError::StaleMemberEpoch => ErrorCode::StaleMemberEpoch,
        GroupError::UnreleasedInstanceId => ErrorCode::UnreleasedInstanceId,
        GroupError::InvalidRegularExpression => ErrorCode::InvalidRegularExpression,
        GroupError::UnsupportedVersion => ErrorCode::UnsupportedVersion,
    }
}

/// Like [`group_error_code`], but keeps the coordinator's error message.
pub(crate) fn group_rejection(rejected: ottla_group::RequestRejection) -> Rejection {
    match (group_error_code(rejected.error), rejected.message) {
        (code, Some(text)) => Rejection::with_message(code, text),
        (code, None) => code.into(),
    }
}

/// The numeric error code for one item of a group response; `None` maps to 0 (success).
pub fn group_wire_code(error: Option<GroupError>) -> i16 {
    error.map_or(ErrorCode::None, group_error_code).code()
}

/// The error code for a transaction coordinator error.
pub const fn txn_error_code(error: TxnError) -> ErrorCode {
    match error {
        TxnError::UnknownServerError => ErrorCode::UnknownServerError,
        TxnError::CoordinatorLoadInProgress => ErrorCode::CoordinatorLoadInProgress,
        TxnError::CoordinatorNotAvailable => ErrorCode::CoordinatorNotAvailable,
        TxnError::NotCoordinator => ErrorCode::NotCoordinator,
        TxnError::InvalidRequest => ErrorCode::InvalidRequest,
        TxnError::InvalidTransactionTimeout => ErrorCode::InvalidTransactionTimeout,
        TxnError::TransactionalIdAuthorizationFailed => {
            ErrorCode::TransactionalIdAuthorizationFailed
        }
        TxnError::UnsupportedVersion => ErrorCode::UnsupportedVersion,
        TxnError::InvalidProducerIdMapping => ErrorCode::InvalidProducerIdMapping,
        TxnError::ProducerFenced => ErrorCode::ProducerFenced,
        TxnError::ConcurrentTransactions => ErrorCode::ConcurrentTransactions,
        TxnError::InvalidTxnState => ErrorCode::InvalidTxnState,
        TxnError::TransactionalIdNotFound => ErrorCode::TransactionalIdNotFound,
    }
}

/// The Kafka error code and message for a share-partition or share coordinator error.
pub(crate) fn share_rejection(error: ShareError) -> Rejection {
    let code = match error {
        ShareError::Loading => ErrorCode::CoordinatorLoadInProgress,
        ShareError::NotCoordinator => ErrorCode::NotCoordinator,
        ShareError::Unavailable => ErrorCode::CoordinatorNotAvailable,
        ShareError::NotStored => ErrorCode::UnknownServerError,
        ShareError::Uninitialized | ShareError::NeverDelivered => ErrorCode::InvalidRequest,
        ShareError::FencedLeader => ErrorCode::FencedLeaderEpoch,
        ShareError::FencedState => ErrorCode::FencedStateEpoch,
        ShareError::NotHeld | ShareError::NotInFlight | ShareError::NoRenewals => {
            ErrorCode::InvalidRecordState
        }
    };
    Rejection::with_message(code, error.to_string())
}

/// Converts a non-retriable share coordinator error into the error for the group's members. A fenced epoch becomes
/// `NOT_LEADER_OR_FOLLOWER`, so that members refresh their metadata and the current leader reloads the state.
pub(crate) fn member_rejection(rejection: &Rejection) -> Rejection {
    let is_fenced =
        [ErrorCode::FencedLeaderEpoch, ErrorCode::FencedStateEpoch].contains(&rejection.code);
    let code =
        if is_fenced { ErrorCode::NotLeaderOrFollower } else { ErrorCode::UnknownServerError };
    Rejection::with_message(
        code,
        rejection.message().unwrap_or_else(|| rejection.code.message()).to_owned(),
    )
}
