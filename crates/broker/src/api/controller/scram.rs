//! AlterUserScramCredentials (51) on the controller (KIP-554).

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_codec::Str;
use ottla_controller::quorum::ControllerHandle;
use ottla_metadata::controller::{AlterScram, Outcome, Request, Response, ScramUpsertion};
use ottla_protocol::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use ottla_protocol::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};

use super::{ask_audited, mismatched, outcome, right};
use crate::request::{Reply, RequestContext};

/// Handles AlterUserScramCredentials.
pub(crate) fn alter(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> Reply<AlterUserScramCredentialsResponse> {
    let deleted = request.deletions.iter().map(|deletion| deletion.name.to_string());
    let set = request.upsertions.iter().map(|upsertion| upsertion.name.to_string());
    let users: BTreeSet<String> = deleted.chain(set).collect();
    let deletions = request.deletions.iter().map(|one| (one.name.to_string(), one.mechanism));
    let upsertions = request.upsertions.iter().map(|one| ScramUpsertion {
        user: one.name.to_string(),
        mechanism: one.mechanism,
        iterations: one.iterations,
        salt: Bytes::copy_from_slice(&one.salt),
        salted_password: one.salted_password.clone(),
    });
    let changes = AlterScram { deletions: deletions.collect(), upsertions: upsertions.collect() };
    let (decision, rights) = (Request::AlterScram(changes), ctx.rights.clone());
    ask_audited(right(ctx), controller, decision, move |answer| {
        let results: Vec<(String, Outcome)> = match answer {
            Ok(Response::ScramAltered(results)) => results,
            other => {
                let error = other.err().unwrap_or_else(mismatched);
                users.into_iter().map(|user| (user, Err(error.clone()))).collect()
            }
        };
        for (user, _) in results.iter().filter(|(_, result)| result.is_ok()) {
            rights.log_change(format_args!("changed the SCRAM credentials of User:{user}"));
        }
        let results = results.into_iter().map(|(user, result)| {
            let (error_code, error_message) = outcome(&result);
            AlterUserScramCredentialsResult { user: Str::from(user), error_code, error_message }
        });
        AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
    })
}
