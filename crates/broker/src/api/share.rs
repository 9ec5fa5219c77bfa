//! The requests of share groups (KIP-932), and what their handlers have in common.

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
        "share groups are off; the feature share.version=1 turns them on",
    );
    Queues::are_enabled(&parts.node.image.load()).then_some(()).ok_or(off)
}

/// Checks the feature, and the client's right to the group.
fn check_group(parts: &Parts, ctx: &RequestContext, group: &str) -> Result<(), Refusal> {
    check_enabled(parts)?;
    Ok(ctx.check_group(group)?)
}

/// As in Kafka, a member's id is no longer than a UUID.
fn check_member(member: &str) -> Result<(), Refusal> {
    let invalid =
        Refusal::with_text(ErrorCode::InvalidRequest, "a member id has 1 to 36 characters");
    (1..=36).contains(&member.chars().count()).then_some(()).ok_or(invalid)
}

/// Has the share coordinators' topic made, if it is missing.
fn need_topic(parts: &Parts) {
    if parts.node.image.load().topic(SHARE_TOPIC).is_none() {
        parts.topic_creation.create_missing(Vec::from_iter(TopicName::parse(SHARE_TOPIC)), None);
    }
}
