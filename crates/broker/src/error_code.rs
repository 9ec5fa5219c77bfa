//! Maps quorum errors to Kafka error codes, and newer codes to ones that older clients understand.
//!
//! Each match is exhaustive, so a new error does not compile until it is given a code here.

use ottla_protocol::ApiKey;
use ottla_quorum::VoterChangeError;
use ottla_types::ErrorCode;

/// The error code for a rejected voter change in the metadata quorum.
pub(crate) fn voter_change_error(error: &VoterChangeError) -> ErrorCode {
    match error {
        VoterChangeError::NotLeader => ErrorCode::NotLeaderOrFollower,
        VoterChangeError::Static => ErrorCode::UnsupportedVersion,
        // Both conditions are temporary, and clients retry REQUEST_TIMED_OUT.
        VoterChangeError::Busy | VoterChangeError::Timeout(_) => ErrorCode::RequestTimedOut,
        VoterChangeError::Duplicate(_) => ErrorCode::DuplicateVoter,
        VoterChangeError::NotFound(_) | VoterChangeError::LastVoter => ErrorCode::VoterNotFound,
        VoterChangeError::Unsupported(_) => ErrorCode::InvalidRequest,
    }
}

/// Replaces an error code that is newer than the client's API version, because clients do not recover from unknown
/// errors.
pub(crate) fn downgrade_error(api: ApiKey, version: i16, code: ErrorCode) -> ErrorCode {
    let applies = |row: &&(ApiKey, i16, ErrorCode, ErrorCode)| {
        let (row_api, since, newer, _) = **row;
        row_api == api && version < since && newer == code
    };
    NEWER_ERRORS.iter().find(applies).map_or(code, |(.., older)| *older)
}

/// Each row holds the API, the first version that supports the error, the error, and its replacement in older versions.
/// The rows match Kafka.
const NEWER_ERRORS: &[(ApiKey, i16, ErrorCode, ErrorCode)] = &[
    (ApiKey::Fetch, 6, ErrorCode::KafkaStorageError, ErrorCode::NotLeaderOrFollower),
    (ApiKey::ListOffsets, 5, ErrorCode::OffsetNotAvailable, ErrorCode::LeaderNotAvailable),
    (ApiKey::Metadata, 6, ErrorCode::ListenerNotFound, ErrorCode::LeaderNotAvailable),
    (ApiKey::InitProducerId, 4, ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch),
    (ApiKey::AddPartitionsToTxn, 2, ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch),
    (ApiKey::AddOffsetsToTxn, 2, ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch),
    (ApiKey::EndTxn, 2, ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch),
    // Older producers may crash on this error (KAFKA-7296).
    (
        ApiKey::TxnOffsetCommit,
        2,
        ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::CoordinatorNotAvailable,
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_errors_are_downgraded_for_old_versions() {
        let fetch = |version| downgrade_error(ApiKey::Fetch, version, ErrorCode::KafkaStorageError);
        assert_eq!(
            (fetch(5), fetch(6)),
            (ErrorCode::NotLeaderOrFollower, ErrorCode::KafkaStorageError)
        );
        let list =
            |version| downgrade_error(ApiKey::ListOffsets, version, ErrorCode::OffsetNotAvailable);
        assert_eq!(
            (list(4), list(5)),
            (ErrorCode::LeaderNotAvailable, ErrorCode::OffsetNotAvailable)
        );
        assert_eq!(downgrade_error(ApiKey::Fetch, 4, ErrorCode::None), ErrorCode::None);
        for (api, since, newer, older) in NEWER_ERRORS {
            assert!(api.versions().contains(&(since - 1)), "{api}: this version does not exist");
            assert_eq!(downgrade_error(*api, since - 1, *newer), *older);
            assert_eq!(downgrade_error(*api, *since, *newer), *newer);
        }
    }
}
