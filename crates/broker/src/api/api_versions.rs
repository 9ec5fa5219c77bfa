//! ApiVersions (18): the APIs that this listener supports, and the cluster's features.
//!
//! It is served before authentication. A request with an unsupported version gets UNSUPPORTED_VERSION (35) in the
//! version 0 format, with the supported ApiVersions range, so that the client can retry (KIP-511).

use std::sync::Arc;

use ottla_codec::{Message, Reader, Str, Writer};
use ottla_metadata_service::quorum::QuorumHandle;
use ottla_metadata_service::{INQUIRY_VERSION, PEER_API};
use ottla_net::{Handled, ServiceResponse};
use ottla_node_context::{Forwarder, NodeContext};
use ottla_protocol::api_versions_request::ApiVersionsRequest;
use ottla_protocol::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use ottla_protocol::{ApiKey, ResponseHeader};
use ottla_telemetry::RequestSender;
use ottla_types::ErrorCode;

use crate::api;
use crate::api::envelope::is_forwardable;
use crate::dispatch::{self, ClientSession};
use crate::parts::NodeParts;
use crate::request::{ListenerKind, RequestContext};
use crate::request_timer::RequestTimer;

/// Handles a frame whose header is already decoded, and stores the client's software name and version in `session`.
pub(crate) fn handle_frame(
    parts: &Arc<NodeParts>,
    session: &mut ClientSession,
    ctx: RequestContext,
    mut body: Reader,
) -> Handled {
    let request = match ApiVersionsRequest::decode(&mut body, ctx.version) {
        Ok(request) => request,
        Err(error) => {
            return Handled::Now(ServiceResponse::Close(
                format!("failed to decode ApiVersions request: {error}").into(),
            ));
        }
    };
    let timer = RequestTimer::start(parts, &ctx, RequestSender::Client);
    let response = match validate_request(&parts.node, ctx.version, &request) {
        Ok(()) => {
            if ctx.version >= 3 {
                let software = (
                    request.client_software_name.detached(),
                    request.client_software_version.detached(),
                );
                session.client.set_software(software);
            }
            versions_response(&parts.node, &parts.quorum, &parts.forwarder, ctx.kind, ctx.version)
        }
        Err(code) => ApiVersionsResponse { error_code: code.code(), ..Default::default() },
    };
    Handled::Now(dispatch::encode_response(&ctx, response, timer))
}

fn validate_request(
    node: &NodeContext,
    version: i16,
    request: &ApiVersionsRequest,
) -> Result<(), ErrorCode> {
    let is_valid = |text: &str| {
        let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
        !text.is_empty()
            && text.chars().all(is_allowed_char)
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.ends_with(|c: char| c.is_ascii_alphanumeric())
    };
    if version >= 3
        && !(is_valid(&request.client_software_name) && is_valid(&request.client_software_version))
    {
        return Err(ErrorCode::InvalidRequest);
    }

    // KIP-1242: the client has connected to a different cluster or node than it intended.
    let other_cluster =
        request.cluster_id.as_ref().is_some_and(|id| id.as_str() != node.cluster_id());
    let other_node = request.node_id >= 0 && request.node_id != node.id().to_wire();
    if other_cluster || other_node {
        return Err(ErrorCode::RebootstrapRequired);
    }

    Ok(())
}

fn versions_response(
    node: &NodeContext,
    quorum: &QuorumHandle,
    forwarder: &Forwarder,
    kind: ListenerKind,
    version: i16,
) -> ApiVersionsResponse {
    let api_keys = supported_apis(node, forwarder, kind);

    let image = node.image.load();
    let levels = image.features().iter().map(|(name, level)| (name.clone(), *level));
    let kraft_version = quorum.kraft_version();
    let kraft = (kraft_version >= 1).then(|| ("kraft.version".to_owned(), kraft_version));
    let levels = levels.chain(kraft);

    ApiVersionsResponse {
        api_keys,
        supported_features: ottla_metadata::features::supported_features()
            .into_iter()
            // Older clients reject a minimum version of 0 (KAFKA-17011).
            .filter(|(_, range)| version >= 4 || range.min > 0)
            // A cluster without mirrors shows the same features as Kafka.
            .filter(|(name, _)| name != ottla_metadata::mirror::FEATURE || image.feature(name) > 0)
            .map(|(name, range)| SupportedFeatureKey {
                name: Str::from(name),
                min_version: range.min,
                max_version: range.max,
            })
            .collect(),
        finalized_features_epoch: image.end().to_wire() - 1,
        finalized_features: levels
            .map(|(name, level)| FinalizedFeatureKey {
                name: Str::from(name),
                max_version_level: level,
                min_version_level: level,
            })
            .collect(),
        ..Default::default()
    }
}

/// The APIs of a listener of this kind. A broker limits their versions to the controller's, once it knows them.
fn supported_apis(
    node: &NodeContext,
    forwarder: &Forwarder,
    kind: ListenerKind,
) -> Vec<ApiVersion> {
    let mut advertised = api::advertised_versions(kind);
    if !node.layers.load().is_client_telemetry_enabled() {
        advertised.retain(|(api, ..)| {
            !matches!(api, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry)
        });
    }

    let controller_versions = match kind {
        ListenerKind::Broker => forwarder.api_versions(),
        ListenerKind::Controller => None,
    };
    let mut apis = Vec::with_capacity(advertised.len());
    for (api, min_version, max_version) in advertised {
        let local = ApiVersion { api_key: api.key(), min_version, max_version };
        match &controller_versions {
            Some(controller) => apis.extend(common_versions(api, local, controller)),
            None => apis.push(local),
        }
    }

    if kind == ListenerKind::Controller {
        // This tells other controllers and `ottla migrate` that the node is not Kafka.
        apis.push(ApiVersion { api_key: PEER_API, min_version: 0, max_version: INQUIRY_VERSION });
    }
    apis
}

/// The versions to advertise for an API. For a forwarded API, these are the versions that the controller also supports.
fn common_versions(
    api: ApiKey,
    local: ApiVersion,
    controller: &[ApiVersion],
) -> Option<ApiVersion> {
    if !is_forwardable(api) {
        return Some(local);
    }
    let remote = controller.iter().find(|remote| remote.api_key == local.api_key)?;
    let common = ApiVersion {
        api_key: local.api_key,
        min_version: local.min_version.max(remote.min_version),
        max_version: local.max_version.min(remote.max_version),
    };
    (common.min_version <= common.max_version).then_some(common)
}

/// The response to an ApiVersions request with an unsupported version, in the version 0 format.
pub(crate) fn unsupported_version_response(correlation_id: i32) -> ServiceResponse {
    let versions = ApiKey::ApiVersions.versions();
    let response = ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion.code(),
        api_keys: vec![ApiVersion {
            api_key: ApiKey::ApiVersions.key(),
            min_version: *versions.start(),
            max_version: ApiKey::ApiVersions.latest_stable_version(),
        }],
        ..Default::default()
    };
    let mut writer = Writer::default();
    let header = ResponseHeader { correlation_id };
    match header.encode(0, &mut writer).and_then(|()| response.encode(0, &mut writer)) {
        Ok(()) => ServiceResponse::Send(writer.into_parts()),
        Err(error) => {
            ServiceResponse::Close(format!("failed to encode ApiVersions response: {error}").into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The controller supports fewer APIs and versions than the broker, as an Apache Kafka 4.0 controller does.
    #[test]
    fn forwarded_apis_advertise_only_versions_the_controller_supports() {
        let range = |api: ApiKey, min_version, max_version| ApiVersion {
            api_key: api.key(),
            min_version,
            max_version,
        };
        let controller = [
            range(ApiKey::Fetch, 4, 17),
            range(ApiKey::CreateTopics, 2, 7),
            range(ApiKey::AddRaftVoter, 0, 0),
            range(ApiKey::DescribeQuorum, 5, 6),
        ];
        let advertised = |api, min, max| {
            let advertised = common_versions(api, range(api, min, max), &controller)?;
            Some((advertised.min_version, advertised.max_version))
        };
        assert_eq!(advertised(ApiKey::AddRaftVoter, 0, 1), Some((0, 0)));
        assert_eq!(advertised(ApiKey::CreateTopics, 3, 8), Some((3, 7)));
        assert_eq!(advertised(ApiKey::DescribeQuorum, 0, 2), None, "no version in common");
        assert_eq!(
            advertised(ApiKey::RemoveRaftVoter, 0, 0),
            None,
            "the controller does not support it"
        );
        assert_eq!(
            advertised(ApiKey::Fetch, 4, 18),
            Some((4, 18)),
            "the broker handles it locally"
        );
        assert_eq!(
            advertised(ApiKey::Metadata, 0, 13),
            Some((0, 13)),
            "the broker handles it locally"
        );
    }
}
