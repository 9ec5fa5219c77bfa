//! Envelope (58) on a controller listener: a client request forwarded by a broker.
//!
//! The inner request is handled as if the client had sent it directly, and its encoded response is embedded in the
//! Envelope response. Only forwardable APIs are accepted.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use ottla_auth::Operation;
use ottla_codec::{Message, Reader};
use ottla_net::{Handled, ServiceResponse};
use ottla_protocol::{
    ApiKey, DefaultPrincipalData, EnvelopeRequest, EnvelopeResponse, RequestHeader,
};
use ottla_types::ErrorCode;

use super::forward::concat_parts;
use crate::api;
use crate::authentication::ClientIdentity;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// APIs that brokers forward to the controller.
const FORWARDABLE: &[ApiKey] = &[
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::AlterConfigs,
    ApiKey::CreatePartitions,
    ApiKey::CreateDelegationToken,
    ApiKey::RenewDelegationToken,
    ApiKey::ExpireDelegationToken,
    ApiKey::ElectLeaders,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::ListPartitionReassignments,
    ApiKey::AlterClientQuotas,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeQuorum,
    ApiKey::UpdateFeatures,
    ApiKey::UnregisterBroker,
    ApiKey::UnregisterController,
    ApiKey::AllocateProducerIds,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
];

/// Whether brokers forward this API to the controller instead of handling it.
pub(crate) fn is_forwardable(api: ApiKey) -> bool {
    FORWARDABLE.contains(&api)
}

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: EnvelopeRequest,
) -> Reply<EnvelopeResponse> {
    // While the ACLs are loading, return NOT_CONTROLLER, which the broker retries. It would not retry an authorization
    // failure.
    if ctx.permissions.is_waiting_for_acls() {
        return Reply::Now(error_response(ErrorCode::NotController));
    }

    // The principal in the envelope is trusted, so only brokers may send one.
    if !ctx.permissions.allows_on_cluster(Operation::ClusterAction) {
        return Reply::Now(error_response(ErrorCode::ClusterAuthorizationFailed));
    }

    // A controller that has just become active may not have loaded its ACLs yet.
    if !parts.quorum.status().active || !parts.authorization.is_loaded() {
        return Reply::Now(error_response(ErrorCode::NotController));
    }

    let (inner, body) = match inner_request(parts, ctx, &request) {
        Ok(inner) => inner,
        Err(code) => return Reply::Now(error_response(code)),
    };
    match api::route(parts, inner, body) {
        Handled::Now(response) => Reply::Now(wrap_response(response)),
        Handled::Later(wait) => Reply::later(wrap_later(wait)),
    }
}

tokio::task_local! {
    /// Whether the inner request was rejected because this node is no longer the active controller.
    static IS_NOT_CONTROLLER: Cell<bool>;
}

/// If the current request was forwarded, makes NOT_CONTROLLER the error of its envelope. The broker then retries with
/// the next controller, whereas clients treat that error as final for several APIs.
pub(crate) fn report_not_controller() {
    // The variable is not set for a request that was sent directly.
    let _ = IS_NOT_CONTROLLER.try_with(|flag| flag.set(true));
}

async fn wrap_later(wait: impl Future<Output = ServiceResponse>) -> EnvelopeResponse {
    let wrapped = async {
        let response = wait.await;
        match IS_NOT_CONTROLLER.with(Cell::get) {
            true => error_response(ErrorCode::NotController),
            false => wrap_response(response),
        }
    };
    IS_NOT_CONTROLLER.scope(Cell::new(false), wrapped).await
}

fn inner_request(
    parts: &NodeParts,
    ctx: &RequestContext,
    request: &EnvelopeRequest,
) -> Result<(RequestContext, Reader), ErrorCode> {
    let address = decode_ip(&request.client_host_address).ok_or(ErrorCode::InvalidRequest)?;
    let identity = decode_identity(request.request_principal.as_ref(), address)?;

    // An undecodable inner request gets UNSUPPORTED_VERSION, whereas an invalid envelope gets INVALID_REQUEST.
    let decode_failed = |_| ErrorCode::UnsupportedVersion;
    let mut peek = Reader::new(request.request_data.clone());
    let key = peek.i16("request_api_key").map_err(decode_failed)?;
    let version = peek.i16("request_api_version").map_err(decode_failed)?;
    let api = ApiKey::from_key(key).ok_or(ErrorCode::UnsupportedVersion)?;
    if !is_forwardable(api) {
        return Err(ErrorCode::InvalidRequest);
    }
    if !api::is_supported(ctx.kind, api, version) {
        return Err(ErrorCode::UnsupportedVersion);
    }

    let mut body = Reader::new(request.request_data.clone());
    let header = RequestHeader::decode(&mut body, api.request_header_version(version))
        .map_err(decode_failed)?;

    let inner_request = RequestContext {
        api,
        version,
        correlation_id: header.correlation_id,
        client_id: header.client_id,
        listener: ctx.listener.clone(),
        kind: ctx.kind,
        peer: SocketAddr::new(address, 0),
        connection: ctx.connection.clone(),
        bytes: u64::try_from(request.request_data.len()).unwrap_or(u64::MAX),
        received: ctx.received,
        started: ctx.started,
        forwarded: true,
        fetch_header_tags: None,
        permissions: parts.authorization.permissions(identity.into(), api.name(), ctx.received),
    };
    Ok((inner_request, body))
}

/// Decodes the client identity sent by the forwarding broker.
fn decode_identity(
    principal: Option<&Bytes>,
    address: IpAddr,
) -> Result<ClientIdentity, ErrorCode> {
    let read = |bytes: &Bytes| {
        let mut reader = Reader::new(bytes.clone());
        let version = reader.i16("version").ok()?;
        let data = DefaultPrincipalData::decode(&mut reader, version).ok()?;
        let principal = format!("{}:{}", data.type_, data.name).parse().ok()?;
        let by_token = data.token_authenticated;
        let host = ottla_auth::host_name(address);
        Some(ClientIdentity { principal, by_token, host })
    };
    principal.and_then(read).ok_or(ErrorCode::PrincipalDeserializationFailure)
}

fn decode_ip(bytes: &Bytes) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes.as_ref()) {
        return Some(IpAddr::from(v4));
    }
    <[u8; 16]>::try_from(bytes.as_ref()).ok().map(|v6| IpAddr::from(v6).to_canonical())
}

fn wrap_response(response: ServiceResponse) -> EnvelopeResponse {
    match response {
        ServiceResponse::Send(parts) | ServiceResponse::SendAndClose(parts, _) => {
            match concat_parts(&parts) {
                Some(data) => EnvelopeResponse { response_data: Some(data), error_code: 0 },
                None => error_response(ErrorCode::UnknownServerError),
            }
        }
        ServiceResponse::Nothing => EnvelopeResponse { response_data: None, error_code: 0 },
        ServiceResponse::Close(reason) => {
            tracing::warn!(%reason, "failed to handle forwarded request");
            error_response(ErrorCode::UnsupportedVersion)
        }
    }
}

fn error_response(code: ErrorCode) -> EnvelopeResponse {
    EnvelopeResponse { response_data: None, error_code: code.code() }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::controller::Response;

    use super::*;
    use crate::api::controller::into_result;

    #[tokio::test]
    async fn only_not_controller_becomes_the_error_of_the_envelope() {
        for (inner, outer) in [
            (ErrorCode::NotController, ErrorCode::NotController),
            (ErrorCode::InvalidRequest, ErrorCode::None),
        ] {
            let handler = async {
                assert!(into_result(Response::Refused(inner.into())).is_err());
                ServiceResponse::Nothing
            };
            assert_eq!(wrap_later(handler).await.error_code, outer.code());
        }
    }
}
