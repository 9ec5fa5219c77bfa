//! Detects a broker that responds, but keeps rejecting all that a follower fetches from it.

use std::time::Duration;

use ottla_protocol::FetchResponse;
use ottla_types::{ErrorCode, MonoTime};

/// Much longer than a new leader needs to apply its metadata.
const LASTING_AFTER: Duration = Duration::from_secs(5);

/// The errors of a broker that is not the leader at all, or that denies the follower.
const REJECTIONS: [ErrorCode; 5] = [
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::UnknownTopicId,
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TopicAuthorizationFailed,
];

#[derive(Debug, Default)]
pub(super) struct Rejections {
    /// Since when every response was a rejection.
    since: Option<MonoTime>,
}

impl Rejections {
    /// Records the response for a session with `fetched` partitions. Returns the error for the operator if the
    /// rejections have lasted.
    pub(super) fn record(
        &mut self,
        response: &FetchResponse,
        fetched: usize,
        now: MonoTime,
    ) -> Option<String> {
        let Some(code) = rejection_of(response, fetched) else {
            self.since = None;
            return None;
        };

        let since = *self.since.get_or_insert(now);
        (now.since(since) >= LASTING_AFTER).then(|| {
            format!("every fetch is rejected with {code}; the metadata of one of them lags, another broker is at that address, or it denies this one")
        })
    }
}

/// The error code, if the whole response or each fetched partition is rejected.
fn rejection_of(response: &FetchResponse, fetched: usize) -> Option<ErrorCode> {
    let as_rejection = |code| REJECTIONS.into_iter().find(|it| it.code() == code);
    if response.error_code != 0 {
        return as_rejection(response.error_code);
    }

    // An incremental response omits the partitions that have neither news nor an error.
    let partitions = response.responses.iter().flat_map(|it| &it.partitions);
    if partitions.clone().count() < fetched {
        return None;
    }

    let mut codes = partitions.map(|it| it.error_code);
    let first = as_rejection(codes.next()?)?;
    codes.all(|code| as_rejection(code).is_some()).then_some(first)
}

#[cfg(test)]
mod tests {
    use ottla_protocol::fetch_response::{FetchableTopicResponse, PartitionData};

    use super::*;

    fn response(codes: &[i16]) -> FetchResponse {
        let partition = |code: &i16| PartitionData { error_code: *code, ..Default::default() };
        let topic = FetchableTopicResponse {
            partitions: codes.iter().map(partition).collect(),
            ..Default::default()
        };

        FetchResponse { responses: vec![topic].into(), ..Default::default() }
    }

    #[test]
    fn only_uninterrupted_rejections_of_all_partitions_are_reported() {
        let rejected = ErrorCode::NotLeaderOrFollower.code();
        let mut rejections = Rejections::default();

        for (millis, codes, fetched, is_reported) in [
            (0, &[rejected, rejected][..], 2, false),
            (4_999, &[rejected], 1, false),
            (5_000, &[rejected], 1, true),
            (6_000, &[rejected, 0], 2, false),
            (7_000, &[rejected], 1, false),
            (11_000, &[], 1, false),
            (12_000, &[rejected], 1, false),
            (17_000, &[rejected], 1, true),
            (18_000, &[rejected], 2, false),
        ] {
            let error = rejections.record(&response(codes), fetched, MonoTime::from_millis(millis));
            assert_eq!(error.is_some(), is_reported, "at {millis} ms");
        }
    }
}
