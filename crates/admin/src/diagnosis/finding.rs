//! The results of a diagnosis. Their fields are part of the JSON output of `ottla cluster health`.

use std::collections::BTreeSet;

use ottla_client::ClientError;
use ottla_types::{ErrorCode, NodeId};
use serde::Serialize;

use crate::text::abbreviate_list;

/// The names of the checks.
pub(crate) mod check {
    /// Whether clients can use the advertised addresses.
    pub(crate) const ADVERTISED_LISTENER: &str = "advertised listener";
    /// Whether the brokers run and replicate.
    pub(crate) const BROKERS: &str = "brokers";
    /// Which replicas of a leaderless partition have all committed records.
    pub(crate) const ELIGIBLE_REPLICAS: &str = "eligible leader replicas";
    /// Whether groups, transactions and new topics can work.
    pub(crate) const INTERNAL_TOPICS: &str = "internal topics";
    /// The brokers' disks.
    pub(crate) const LOG_DIRECTORIES: &str = "log directories";
    /// Whether each topic has as many replicas as its `min.insync.replicas`.
    pub(crate) const MIN_ISR: &str = "min ISR";
    /// Leaders and in-sync replicas.
    pub(crate) const PARTITIONS: &str = "partitions";
    /// The controllers, and the brokers that follow them.
    pub(crate) const QUORUM: &str = "metadata quorum";
    /// Whether reassignments can complete.
    pub(crate) const REASSIGNMENTS: &str = "reassignments";
    /// Whether the followers can fetch from their leaders.
    pub(crate) const REPLICATION: &str = "replication";
}

/// How much a finding affects clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster works, but another failure may cause a partial outage.
    Warning,
    /// Part of the cluster is unavailable.
    Failed,
}

/// Something that is wrong.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// A stable name for scripts, such as `offline_partitions`.
    pub problem: &'static str,
    /// For a cause, the highest severity of it and its symptoms.
    pub severity: Severity,
    /// What is wrong, without a full stop.
    pub detail: String,
    /// What to do, in full sentences.
    pub advice: String,
    /// The affected partitions, brokers or controllers.
    pub affected: Vec<String>,
    /// Whether `detail` already names everything in `affected`.
    pub detail_names_affected: bool,
    /// For a symptom, the `problem` of its cause: the closest earlier finding that has no cause itself.
    pub cause: Option<&'static str>,
    /// The name of the check, such as `partitions`.
    pub check: &'static str,
}

/// A kind of [`Finding`].
#[derive(Clone, Copy)]
pub(super) struct Problem {
    /// One of the names in [`check`].
    pub(super) check: &'static str,
    /// As in [`Finding::problem`].
    pub(super) name: &'static str,
}

impl Finding {
    pub(super) fn new(
        problem: Problem,
        severity: Severity,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            problem: problem.name,
            severity,
            detail: detail.into(),
            advice: advice.into(),
            affected: Vec::new(),
            detail_names_affected: false,
            cause: None,
            check: problem.check,
        }
    }

    /// Sets the affected resources, which are listed after the detail.
    pub(super) fn affecting<T: ToString>(self, affected: impl IntoIterator<Item = T>) -> Self {
        Self { affected: affected.into_iter().map(|it| it.to_string()).collect(), ..self }
    }

    /// Sets the affected nodes, which the detail names.
    pub(super) fn naming(self, nodes: &BTreeSet<NodeId>) -> Self {
        Self { detail_names_affected: true, ..self.affecting(nodes) }
    }

    /// The detail, with the first affected resources.
    pub fn summary(&self) -> String {
        if self.affected.is_empty() || self.detail_names_affected {
            return self.detail.clone();
        }
        format!("{}: {}", self.detail, abbreviate_list(&self.affected))
    }

    /// The advice, unless that of the cause is enough.
    pub fn own_advice(&self) -> Option<&str> {
        let is_needed = self.cause.is_none() || self.severity == Severity::Failed;
        is_needed.then_some(&self.advice)
    }
}

/// Why something could not be checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Gap {
    /// The reason for scripts.
    pub reason: GapKind,
    /// The reason for people.
    pub detail: String,
}

/// The kinds of [`Gap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum GapKind {
    /// The user lacks a permission.
    NotPermitted,
    /// It depends on something that is starting, or that another finding reports.
    NotReady,
    /// A request failed, or the brokers do not support it.
    Unknown,
}

impl Gap {
    pub(super) fn not_permitted(permission: &str) -> Self {
        Self {
            reason: GapKind::NotPermitted,
            detail: format!("not permitted; it needs {permission}"),
        }
    }

    pub(super) fn not_ready(detail: &str) -> Self {
        Self { reason: GapKind::NotReady, detail: detail.to_owned() }
    }

    pub(super) fn no_controller() -> Self {
        Self::not_ready("there is no active controller")
    }

    pub(super) fn unknown(cause: impl std::fmt::Display) -> Self {
        Self { reason: GapKind::Unknown, detail: format!("unknown: {cause}") }
    }

    /// The gap that a failed request leaves. `permission` is what the request needs.
    pub(super) fn from_error(error: &ClientError, permission: &str) -> Self {
        match error.code() {
            Some(ErrorCode::ClusterAuthorizationFailed | ErrorCode::TopicAuthorizationFailed) => {
                Self::not_permitted(permission)
            }
            _ => Self::unknown(error),
        }
    }
}

/// A check that could not be made, or only in part.
#[derive(Debug, Serialize)]
pub struct Unchecked {
    /// The name of the check, such as `partitions`.
    pub check: &'static str,
    /// Why.
    #[serde(flatten)]
    pub gap: Gap,
}

/// Formats `broker 1` or `brokers 1, 2`.
pub(super) fn format_nodes(noun: &str, ids: &BTreeSet<NodeId>) -> String {
    let suffix = if ids.len() == 1 { "" } else { "s" };
    let ids = Vec::from_iter(ids.iter().map(ToString::to_string));

    format!("{noun}{suffix} {}", ids.join(", "))
}

/// Formats `broker 1 is` or `brokers 1, 2 are`.
pub(super) fn format_subject(noun: &str, ids: &BTreeSet<NodeId>) -> String {
    let verb = if ids.len() == 1 { "is" } else { "are" };
    format!("{} {verb}", format_nodes(noun, ids))
}

/// Formats `a`, `a and b` or `a, b and c`.
pub(super) fn join_with_and(items: &[&str]) -> String {
    match items {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}
