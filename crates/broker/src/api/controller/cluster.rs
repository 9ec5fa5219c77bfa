//! UpdateFeatures (57), and DescribeCluster (60) on a controller listener.

use std::sync::Arc;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_metadata::controller::{ApiError, Outcome, Request, Response, UpdateFeatures};
use ottla_metadata::features::Feature;
use ottla_metadata_service::quorum::{ControllerHandle, QuorumHandle, VoterRequest};
use ottla_node_context::{ControllerView, NodeContext};
use ottla_protocol::update_features_response::UpdatableFeatureResult;
use ottla_protocol::{
    DescribeClusterRequest, DescribeClusterResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use ottla_quorum::{KRaftVersion, VoterChangeError};
use ottla_types::ErrorCode;

use super::{authorize_cluster_operation, call_controller, error_fields, unexpected_response};
use crate::api;
use crate::error_code::voter_change_error;
use crate::request::{Reply, RequestContext};

/// Handles DescribeCluster. Unlike a broker, a controller requires the Alter permission on the cluster.
pub(crate) fn describe(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    controllers: &Arc<ControllerView>,
    ctx: &RequestContext,
    request: DescribeClusterRequest,
) -> Reply<DescribeClusterResponse> {
    if let Err(error) = authorize_cluster_operation(ctx, Operation::Alter) {
        let (error_code, error_message) = error_fields(&error);
        return Reply::Now(DescribeClusterResponse {
            error_code,
            error_message,
            ..Default::default()
        });
    }
    api::describe_cluster::handle(node, quorum, controllers, ctx, request)
}

pub(crate) fn update_features(
    controller: Option<&ControllerHandle>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: UpdateFeaturesRequest,
) -> Reply<UpdateFeaturesResponse> {
    if let Err(error) = authorize_cluster_operation(ctx, Operation::Alter) {
        let (error_code, error_message) = error_fields(&error);
        return Reply::Now(UpdateFeaturesResponse {
            error_code,
            error_message,
            ..Default::default()
        });
    }

    let version = ctx.version;
    let names: Vec<Str> =
        request.feature_updates.iter().map(|update| update.feature.detached()).collect();
    let updates: Vec<_> = request
        .feature_updates
        .iter()
        .map(|update| {
            let kind = match (version, update.allow_downgrade) {
                (0, true) => SAFE_DOWNGRADE,
                (0, false) => UPGRADE,
                _ => update.upgrade_type,
            };
            (update.feature.to_string(), update.max_version_level, kind)
        })
        .collect();

    let validate_only = request.validate_only;
    let upgrades_kraft = is_kraft_upgrade(quorum, &updates);
    let updates = UpdateFeatures { updates, validate_only };
    let controller_call = call_controller(controller, Request::UpdateFeatures(updates));
    let quorum = quorum.clone();

    Reply::later(async move {
        let outcome = if upgrades_kraft {
            update_with_kraft_upgrade(&quorum, controller_call, validate_only).await
        } else {
            update_outcome(controller_call.await)
        };

        let (error_code, error_message) = outcome.map_or_else(|e| error_fields(&e), |()| (0, None));
        let mut response =
            UpdateFeaturesResponse { error_code, error_message, ..Default::default() };
        if version <= 1 && error_code == 0 {
            let result = |feature| UpdatableFeatureResult { feature, ..Default::default() };
            response.results = names.into_iter().map(result).collect();
        }
        response
    })
}

/// Whether the request upgrades from static to dynamic voters. The controller rejects any other change to
/// `kraft.version`.
fn is_kraft_upgrade(quorum: &QuorumHandle, updates: &[(String, i16, i8)]) -> bool {
    let current = quorum.kraft_version();
    let is_upgrade = |(name, level, kind): &(String, i16, i8)| {
        let level = KRaftVersion::from_level(*level);
        name == Feature::Kraft.name() && level == Some(KRaftVersion::Dynamic) && *kind == UPGRADE
    };
    current == KRaftVersion::Static.level() && updates.iter().any(is_upgrade)
}

/// Upgrades `kraft.version` and updates the other features. `controller_call` sends nothing until it is awaited.
async fn update_with_kraft_upgrade(
    quorum: &QuorumHandle,
    controller_call: impl Future<Output = Result<Response, ApiError>>,
    validate_only: bool,
) -> Outcome {
    // Validate the upgrade first, so that an invalid one changes no other feature.
    upgrade_kraft(quorum, VoterRequest::Upgrade { validate_only: true }).await?;
    update_outcome(controller_call.await)?;

    if validate_only {
        return Ok(());
    }
    upgrade_kraft(quorum, VoterRequest::Upgrade { validate_only: false }).await
}

fn update_outcome(response: Result<Response, ApiError>) -> Outcome {
    match response? {
        Response::FeaturesUpdated(outcome) => outcome,
        _ => Err(unexpected_response()),
    }
}

async fn upgrade_kraft(quorum: &QuorumHandle, upgrade: VoterRequest) -> Outcome {
    let outcome = quorum.change_voters(upgrade).await;
    outcome.map_err(|error| match &error {
        VoterChangeError::NotLeader => {
            api::envelope::report_not_controller();
            ErrorCode::NotController.into()
        }
        VoterChangeError::NotFound(voter) => ApiError::new(
            ErrorCode::InvalidUpdateVersion,
            format!(
                "The update failed for all features since the following feature had an error: Invalid upgrade \
                 of kraft.version from version 0 to 1: controller {voter} has not reported its endpoints to the \
                 leader yet"
            ),
        ),
        other => ApiError::new(voter_change_error(other), other.to_string()),
    })
}

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
