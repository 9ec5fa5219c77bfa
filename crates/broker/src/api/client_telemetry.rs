//! GetTelemetrySubscriptions (71) and PushTelemetry (72): clients push their metrics to the broker (KIP-714).
//!
//! Kafka supports these APIs only with a receiver plugin. Ottla needs none: it serves the pushed metrics at `/metrics`.

use std::sync::Arc;

use ottla_codec::{Reader, Str};
use ottla_net::Handled;
use ottla_node_context::NodeContext;
use ottla_protocol::{
    ApiKey, GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
    PushTelemetryRequest, PushTelemetryResponse,
};
use ottla_record::{BatchError, Compression, DecompressLimits, decompress};
use ottla_telemetry::{ClientAttributes, Telemetry};
use ottla_types::{ErrorCode, Uuid};

use crate::dispatch::{ClientSession, serve};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};
use crate::storage::random_uuid;

/// Codecs that a push may use, in order of preference.
const CODECS: [Compression; 4] =
    [Compression::Zstd, Compression::Lz4, Compression::Gzip, Compression::Snappy];

/// Handles a frame whose header is already decoded. The session provides the client software name and version.
pub(crate) fn handle_frame(
    parts: &Arc<NodeParts>,
    session: &ClientSession,
    ctx: RequestContext,
    body: Reader,
) -> Handled {
    let software = session.client.software().cloned();
    match ctx.api {
        ApiKey::PushTelemetry => {
            serve(parts, ctx, body, |parts: &Arc<NodeParts>, ctx: &RequestContext, request| {
                let error_code = match push(&parts.node, &parts.telemetry, ctx, software, request) {
                    Ok(()) => ErrorCode::None,
                    Err(error) => error,
                };
                let error_code = error_code.code();
                Reply::Now(PushTelemetryResponse { error_code, ..Default::default() })
            })
        }
        _ => serve(parts, ctx, body, |parts: &Arc<NodeParts>, ctx: &RequestContext, request| {
            Reply::Now(get_subscriptions(&parts.node, &parts.telemetry, ctx, software, &request))
        }),
    }
}

fn get_subscriptions(
    node: &NodeContext,
    telemetry: &Telemetry,
    ctx: &RequestContext,
    software: Option<(Str, Str)>,
    request: &GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let id = Some(request.client_instance_id).filter(|id| !id.is_zero());
    let id = id.unwrap_or_else(random_uuid);
    let properties = client_properties(ctx, id, software);

    let image = node.image.load();
    match telemetry.client_metrics.get_subscription(&image, id, properties, node.clock.now()) {
        Ok(subscription) => GetTelemetrySubscriptionsResponse {
            client_instance_id: id,
            subscription_id: subscription.subscription,
            accepted_compression_types: CODECS
                .map(|codec| codec.id().try_into().unwrap_or(0))
                .into(),
            push_interval_ms: i32::try_from(subscription.interval.as_millis()).unwrap_or(i32::MAX),
            telemetry_max_bytes: i32::try_from(node.config.load().telemetry_max_bytes)
                .unwrap_or(i32::MAX),
            // Prometheus expects cumulative sums.
            delta_temporality: false,
            requested_metrics: subscription.metrics.into_iter().map(Str::from).collect(),
            ..Default::default()
        },
        Err(error) => {
            GetTelemetrySubscriptionsResponse { error_code: error.code(), ..Default::default() }
        }
    }
}

fn push(
    node: &NodeContext,
    telemetry: &Telemetry,
    ctx: &RequestContext,
    software: Option<(Str, Str)>,
    request: PushTelemetryRequest,
) -> Result<(), ErrorCode> {
    let id = request.client_instance_id;
    if id == Uuid::ZERO || id == Uuid::ONE {
        return Err(ErrorCode::InvalidRequest);
    }

    let attributes = client_properties(ctx, id, software);
    let image = node.image.load();
    let clients = &telemetry.client_metrics;
    clients.validate_push(
        &image,
        id,
        attributes,
        request.subscription_id,
        request.terminating,
        node.clock.now(),
    )?;

    let codec = u16::try_from(request.compression_type).ok().and_then(Compression::from_id);
    let codec = codec.ok_or_else(|| clients.reject_unsupported_compression(id))?;
    let max_bytes = node.config.load().telemetry_max_bytes;
    let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
    if max_bytes < request.metrics.len() {
        return Err(ErrorCode::TelemetryTooLarge);
    }

    // As in Kafka, the size limit also applies to the decompressed payload.
    let limits = DecompressLimits { output_max: max_bytes, ..DecompressLimits::default() };
    let metrics = decompress(codec, &request.metrics, &limits).map_err(|error| match error {
        BatchError::TooLarge { .. } => ErrorCode::TelemetryTooLarge,
        _ => ErrorCode::InvalidRecord,
    })?;

    clients.store(id, &metrics)
}

/// The client properties that subscriptions match on. They also become metric labels.
fn client_properties(
    ctx: &RequestContext,
    id: Uuid,
    software: Option<(Str, Str)>,
) -> ClientAttributes {
    let (name, version) = software.unwrap_or_default();
    vec![
        ("client_instance_id", id.to_string()),
        ("client_id", ctx.client_id_or_empty().to_owned()),
        ("client_software_name", name.to_string()),
        ("client_software_version", version.to_string()),
        ("client_source_address", ottla_net::format_like_java(ctx.peer)),
        ("client_source_port", ctx.peer.port().to_string()),
    ]
}
