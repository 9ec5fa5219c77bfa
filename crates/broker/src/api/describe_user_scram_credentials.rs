//! DescribeUserScramCredentials (50): the SCRAM credentials in the metadata (KIP-554).
//!
//! Returns only mechanisms and iteration counts. The active controller handles credential changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_metadata::ClusterImage;
use ottla_metadata::controller::ApiError;
use ottla_node_context::NodeContext;
use ottla_protocol::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use ottla_protocol::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult,
};
use ottla_types::ErrorCode;

use super::controller::{authorize_cluster, error_fields};
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    ctx: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> Reply<DescribeUserScramCredentialsResponse> {
    Reply::Now(match authorize_cluster(ctx) {
        Ok(()) => describe(&node.image.load(), &request),
        Err(error) => unauthorized_response(&error, &request),
    })
}

/// The response to an unauthorized client. As in Kafka, each requested user gets the error, with an empty user name.
fn unauthorized_response(
    error: &ApiError,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let (error_code, error_message) = error_fields(error);
    let result = DescribeUserScramCredentialsResult {
        error_code,
        error_message: error_message.clone(),
        ..Default::default()
    };
    let user_count = request.users.as_ref().map_or(0, Vec::len);
    DescribeUserScramCredentialsResponse {
        error_code,
        error_message,
        results: vec![result; user_count],
        ..Default::default()
    }
}

fn describe(
    image: &ClusterImage,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let mut by_user = credentials(image);
    let requested = request.users.as_deref().unwrap_or_default();
    let results = if requested.is_empty() {
        by_user.into_iter().map(|(user, infos)| user_result(user.into(), infos)).collect()
    } else {
        // Each user gets one result, even if the request lists it more than once.
        let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
        for user in requested {
            *occurrences.entry(user.name.as_str()).or_default() += 1;
        }
        let describe_user = |(user, occurrences)| match by_user.remove(user) {
            _ if occurrences > 1 => user_error(
                user,
                ErrorCode::DuplicateResource,
                "Cannot describe SCRAM credentials for the same user twice in a single request: ",
            ),
            Some(infos) => user_result(user.into(), infos),
            None => user_error(
                user,
                ErrorCode::ResourceNotFound,
                "Attempt to describe a user credential that does not exist: ",
            ),
        };
        occurrences.into_iter().map(describe_user).collect()
    };
    DescribeUserScramCredentialsResponse { error_message: None, results, ..Default::default() }
}

/// The credentials of every user, by user name.
fn credentials(image: &ClusterImage) -> BTreeMap<&str, Vec<CredentialInfo>> {
    let mut users: BTreeMap<&str, Vec<CredentialInfo>> = BTreeMap::new();
    for ((mechanism, user), credential) in image.scram_credentials() {
        let info =
            CredentialInfo { mechanism: mechanism.code(), iterations: credential.iterations };
        users.entry(user).or_default().push(info);
    }
    users
}

fn user_result(
    user: Str,
    credential_infos: Vec<CredentialInfo>,
) -> DescribeUserScramCredentialsResult {
    let error_message = None;
    DescribeUserScramCredentialsResult {
        user,
        error_message,
        credential_infos,
        ..Default::default()
    }
}

fn user_error(user: &str, code: ErrorCode, text: &str) -> DescribeUserScramCredentialsResult {
    DescribeUserScramCredentialsResult {
        user: user.into(),
        error_code: code.code(),
        error_message: Some(Str::from(format!("{text}{user}"))),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::generated::{RemoveUserScramCredentialRecord, UserScramCredentialRecord};
    use ottla_protocol::describe_user_scram_credentials_request::UserName;
    use ottla_types::Offset;

    use super::*;

    /// Describes the `requested` users and compares each result with a line of `expected`.
    fn check(requested: Option<&[&str]>, expected: &[&str]) {
        let mut image = ClusterImage::new();
        for (name, mechanism, iterations) in
            [("ada", 1, 4096), ("bob", 2, 8192), ("ada", 2, 5000), ("gone", 1, 4096)]
        {
            let record = UserScramCredentialRecord {
                name: name.into(),
                mechanism,
                iterations,
                ..Default::default()
            };
            image.apply(&record.into(), Offset(1)).unwrap();
        }
        let removal = RemoveUserScramCredentialRecord { name: "gone".into(), mechanism: 1 };
        image.apply(&removal.into(), Offset(2)).unwrap();
        let names =
            |users: &[&str]| users.iter().map(|&name| UserName { name: name.into() }).collect();
        let request = DescribeUserScramCredentialsRequest { users: requested.map(names) };
        let actual: Vec<String> = describe(&image, &request)
            .results
            .iter()
            .map(|result| {
                let infos: Vec<_> =
                    result.credential_infos.iter().map(|i| (i.mechanism, i.iterations)).collect();
                format!("{} {} {infos:?}", result.user, result.error_code)
            })
            .collect();
        assert_eq!(actual, expected);
    }

    #[test]
    fn unauthorized_response_has_one_nameless_result_per_user() {
        let requested = vec![UserName { name: "ada".into() }; 2];
        let request = DescribeUserScramCredentialsRequest { users: Some(requested) };
        let response =
            unauthorized_response(&ErrorCode::ClusterAuthorizationFailed.into(), &request);
        let results: Vec<_> =
            response.results.iter().map(|r| (r.error_code, r.user.as_str())).collect();
        assert_eq!((response.error_code, results), (31, vec![(31, ""); 2]));
    }

    #[test]
    fn describes_all_users_or_only_the_requested_ones() {
        let all = ["ada 0 [(1, 4096), (2, 5000)]", "bob 0 [(2, 8192)]"];
        check(None, &all);
        check(Some(&[]), &all);
        check(Some(&["bob"]), &["bob 0 [(2, 8192)]"]);
        check(Some(&["bob", "gone"]), &["bob 0 [(2, 8192)]", "gone 91 []"]);
        check(Some(&["bob", "ada", "bob", "bob"]), &["ada 0 [(1, 4096), (2, 5000)]", "bob 92 []"]);
    }
}
