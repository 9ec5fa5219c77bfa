//! The Kafka ACL codes that filters and validation need.

use std::ops::RangeInclusive;

use ottla_auth::{Operation, PatternFilter, PatternType, Permission, ResourceType};

/// Any value, in filters.
pub(crate) const ANY: i8 = PatternFilter::Any.code();
/// In filters: every literal, wildcard or prefixed pattern that covers the resource name.
pub(crate) const MATCH: i8 = PatternFilter::Match.code();
/// The pattern is a complete name.
pub(crate) const LITERAL: i8 = PatternType::Literal.code();
/// The pattern is a name prefix.
pub(crate) const PREFIXED: i8 = PatternType::Prefixed.code();

pub(crate) const RESOURCE_TYPES: RangeInclusive<i8> =
    ResourceType::Topic.code()..=ResourceType::User.code();
pub(crate) const OPERATIONS: RangeInclusive<i8> =
    Operation::All.code()..=Operation::TwoPhaseCommit.code();
pub(crate) const PERMISSION_TYPES: RangeInclusive<i8> =
    Permission::Deny.code()..=Permission::Allow.code();
