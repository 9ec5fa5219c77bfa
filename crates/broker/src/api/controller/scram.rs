//! AlterUserScramCredentials (51) on the controller (KIP-554).

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_codec::Str;
use ottla_metadata::controller::{AlterScram, Outcome, Request, Response, ScramUpsertion};
use ottla_metadata_service::quorum::ControllerHandle;
use ottla_protocol::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use ottla_protocol::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};

use super::{authorize_cluster, outcome_fields, send_audited, unexpected_response};
use crate::request::{Reply, RequestContext};

pub(crate) fn alter(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> Reply<AlterUserScramCredentialsResponse> {
    let deleted = request.deletions.iter().map(|deletion| deletion.name.to_string());
    let upserted = request.upsertions.iter().map(|upsertion| upsertion.name.to_string());
    let users: BTreeSet<String> = deleted.chain(upserted).collect();

    let deletions = request.deletions.iter().map(|entry| (entry.name.to_string(), entry.mechanism));
    let upsertions = request.upsertions.iter().map(|entry| ScramUpsertion {
        user: entry.name.to_string(),
        mechanism: entry.mechanism,
        iterations: entry.iterations,
        salt: Bytes::copy_from_slice(&entry.salt),
        salted_password: entry.salted_password.clone(),
    });
    let changes = AlterScram { deletions: deletions.collect(), upsertions: upsertions.collect() };
    let controller_request = Request::AlterScram(changes);

    let permissions = ctx.permissions.clone();
    send_audited(authorize_cluster(ctx), controller, controller_request, move |response| {
        let results: Vec<(String, Outcome)> = match response {
            Ok(Response::ScramAltered(results)) => results,
            other => {
                let error = other.err().unwrap_or_else(unexpected_response);
                users.into_iter().map(|user| (user, Err(error.clone()))).collect()
            }
        };

        for (user, _) in results.iter().filter(|(_, result)| result.is_ok()) {
            permissions.log_change(format_args!("changed the SCRAM credentials of User:{user}"));
        }

        let results = results.into_iter().map(|(user, result)| {
            let (error_code, error_message) = outcome_fields(&result);
            AlterUserScramCredentialsResult { user: Str::from(user), error_code, error_message }
        });
        AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
    })
}
