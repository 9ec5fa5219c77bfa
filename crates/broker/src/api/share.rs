//! Share group requests (KIP-932), and helpers common to their handlers.

pub(crate) mod acknowledge;
pub(crate) mod fetch;
pub(crate) mod members;
pub(crate) mod offsets;
mod oversight;
pub(crate) mod state;

use ottla_coordinators::{Queues, SHARE_TOPIC};
use ottla_partitions::Refusal;
use ottla_types::{ErrorCode, TopicName};

use super::outcome::{millis, refused, told};
use crate::parts::Parts;
use crate::request::RequestContext;

fn check_enabled(parts: &Parts) -> Result<(), Refusal> {
    let off = Refusal::with_text(
        ErrorCode::UnsupportedVersion,
        "share groups are disabled; enable them with the feature share.version=1",
    );
    Queues::are_enabled(&parts.node.image.load()).then_some(()).ok_or(off)
}

/// Checks that share groups are enabled and that the client is authorized for the group.
fn check_group(parts: &Parts, ctx: &RequestContext, group: &str) -> Result<(), Refusal> {
    check_enabled(parts)?;
    Ok(ctx.check_group(group)?)
}

/// As in Kafka, a member id must not be longer than a UUID.
fn check_member(member: &str) -> Result<(), Refusal> {
    let invalid = Refusal::with_text(
        ErrorCode::InvalidRequest,
        "the member id must be 1 to 36 characters long",
    );
    (1..=36).contains(&member.chars().count()).then_some(()).ok_or(invalid)
}

/// Requests creation of the share state topic if it does not exist.
fn need_topic(parts: &Parts) {
    if parts.node.image.load().topic(SHARE_TOPIC).is_none() {
        parts.topic_creation.create_missing(Vec::from_iter(TopicName::parse(SHARE_TOPIC)), None);
    }
}
