//! Share group requests (KIP-932), and helpers common to their handlers.

pub(crate) mod acknowledge;
mod admin;
pub(crate) mod fetch;
pub(crate) mod members;
pub(crate) mod offsets;
pub(crate) mod state;

use ottla_coordinator_service::{SHARE_TOPIC, SharePartitionManager};
use ottla_partitions::Rejection;
use ottla_types::{ErrorCode, TopicName};

use super::response_fields::{error_fields, error_response, to_wire_millis};
use crate::parts::NodeParts;
use crate::request::RequestContext;

fn check_enabled(parts: &NodeParts) -> Result<(), Rejection> {
    let disabled = Rejection::with_static_message(
        ErrorCode::UnsupportedVersion,
        "share groups are disabled; enable them with the feature share.version=1",
    );
    SharePartitionManager::is_enabled(&parts.node.image.load()).then_some(()).ok_or(disabled)
}

/// Checks that share groups are enabled and that the client is authorized for the group.
fn check_group(parts: &NodeParts, ctx: &RequestContext, group: &str) -> Result<(), Rejection> {
    check_enabled(parts)?;
    Ok(ctx.check_group(group)?)
}

/// As in Kafka, a member id must not be longer than a UUID.
fn check_member_id(member: &str) -> Result<(), Rejection> {
    let invalid = Rejection::with_static_message(
        ErrorCode::InvalidRequest,
        "the member id must be 1 to 36 characters long",
    );
    (1..=36).contains(&member.chars().count()).then_some(()).ok_or(invalid)
}

/// Requests creation of the share state topic if it does not exist.
pub(super) fn ensure_state_topic(parts: &NodeParts) {
    if parts.node.image.load().topic(SHARE_TOPIC).is_none() {
        parts.topic_creation.create_missing(Vec::from_iter(TopicName::parse(SHARE_TOPIC)), None);
    }
}
