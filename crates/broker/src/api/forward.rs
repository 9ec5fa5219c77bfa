//! Forwards client requests to the active controller, each wrapped in an Envelope.

use std::net::SocketAddr;

use bytes::Bytes;
use ottla_codec::{Message, Part, Sink, Str, Writer, decode_exact, encode_to_bytes};
use ottla_node_context::{ForwardError, Forwarder};
use ottla_protocol::{
    ApiKey, DefaultPrincipalData, EnvelopeRequest, RequestHeader, ResponseHeader,
};
use ottla_types::ErrorCode;

use super::forward_errors::ForwardedRequest;
use crate::authentication::ClientIdentity;
use crate::request::{Reply, RequestContext};

/// Forwards a client's request in an Envelope and returns the controller's response.
///
/// The request is retried across controller changes. As in Kafka, a timeout returns REQUEST_TIMED_OUT, and a version
/// that the controller does not support closes the connection, so that the client negotiates versions again.
pub(crate) fn forward<Q: ForwardedRequest>(
    forwarder: &Forwarder,
    ctx: &RequestContext,
    request: Q,
) -> Reply<Q::Response> {
    let forwarder = forwarder.clone();
    let ctx = ctx.clone();
    let envelope = match build_envelope(&ctx, &request) {
        Ok(envelope) => envelope,
        Err(error) => return Reply::Close(error.to_string().into()),
    };

    Reply::Later(Box::pin(async move {
        let forwarded = match ctx.api {
            ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter => {
                forwarder.forward_slow(&envelope).await
            }
            _ => forwarder.forward(&envelope).await,
        };
        let error = match forwarded.and_then(|data| decode_response(&ctx, data)) {
            Ok(response) => {
                forwarder.wait_for_committed_metadata().await;
                return Reply::Now(response);
            }
            Err(error) => error,
        };

        let api = ctx.api.name();
        // The client gets no details, because they may contain the controllers' addresses.
        let (code, text) = match error {
            ForwardError::Rejected(ErrorCode::UnsupportedVersion) => {
                return Reply::Close(
                    format!("the controller does not support this {api} request").into(),
                );
            }
            ForwardError::TimedOut(_) => (ErrorCode::RequestTimedOut, TIMED_OUT),
            _ => (ErrorCode::UnknownServerError, FAILED),
        };

        tracing::warn!(%error, "failed to forward {api} to the controller");
        let mut response = request.into_error_response(code.code(), Some(Str::from_static(text)));
        match Q::fit_to_version(&mut response, ctx.version) {
            true => Reply::Now(response),
            false => Reply::Close(text.into()),
        }
    }))
}

const TIMED_OUT: &str = "The broker timed out waiting for the active controller; the request may still take effect. \
                         Either a majority of the controllers is down, or this broker is cut off from them.";
const FAILED: &str =
    "The broker failed to forward the request to the controller; see the broker's log.";

/// Sends a request on behalf of a client, so that the controller applies the client's ACLs and quotas. `ctx` must have
/// the API and version of `request`.
pub(crate) async fn send_for_client<Q: Message, R: Message>(
    forwarder: &Forwarder,
    ctx: &RequestContext,
    request: &Q,
) -> Result<R, ForwardError> {
    decode_response(ctx, forwarder.forward(&build_envelope(ctx, request)?).await?)
}

fn build_envelope<Q: Message>(
    ctx: &RequestContext,
    request: &Q,
) -> Result<EnvelopeRequest, ForwardError> {
    let codec_error = |error: ottla_codec::EncodeError| ForwardError::Codec(error.to_string());
    let header = RequestHeader {
        request_api_key: ctx.api.key(),
        request_api_version: ctx.version,
        correlation_id: ctx.correlation_id,
        client_id: ctx.client_id.clone(),
    };
    let mut writer = Writer::default();
    header.encode(ctx.api.request_header_version(ctx.version), &mut writer).map_err(codec_error)?;
    request.encode(ctx.version, &mut writer).map_err(codec_error)?;

    let address = match ctx.peer {
        SocketAddr::V4(v4) => Bytes::copy_from_slice(&v4.ip().octets()),
        SocketAddr::V6(v6) => Bytes::copy_from_slice(&v6.ip().octets()),
    };
    Ok(EnvelopeRequest {
        request_data: writer.into_bytes(),
        request_principal: Some(principal_data(&ctx.permissions.identity).map_err(codec_error)?),
        client_host_address: address,
    })
}

/// Encodes the client's principal in the format of Kafka's default principal builder.
fn principal_data(identity: &ClientIdentity) -> Result<Bytes, ottla_codec::EncodeError> {
    let principal_data = DefaultPrincipalData {
        type_: Str::from(identity.principal.kind()),
        name: Str::from(identity.principal.name()),
        token_authenticated: identity.by_token,
    };
    let mut writer = Writer::default();
    writer.put_i16(0);
    writer.put(&encode_to_bytes(&principal_data, 0)?);
    Ok(writer.into_bytes())
}

fn decode_response<R: Message>(ctx: &RequestContext, data: Bytes) -> Result<R, ForwardError> {
    let codec_error = |error: ottla_codec::DecodeError| ForwardError::Codec(error.to_string());
    let mut reader = ottla_codec::Reader::new(data);
    ResponseHeader::decode(&mut reader, ctx.api.response_header_version(ctx.version))
        .map_err(codec_error)?;
    decode_exact(reader.rest(), ctx.version).map_err(codec_error)
}

/// Concatenates in-memory parts; returns `None` if any part is a file range.
pub(crate) fn concat_parts(parts: &[Part]) -> Option<Bytes> {
    let mut writer = Writer::default();
    for part in parts {
        match part {
            Part::Bytes(bytes) => writer.put(bytes),
            Part::File(_) => return None,
        }
    }
    Some(writer.into_bytes())
}
