//! The result of executing reassignment plans.

use std::collections::BTreeMap;

use ottla_planner::{Move, MoveState};
use serde::Serialize;

use crate::Failure;

/// The outcome of a drain, move or balance.
#[derive(Debug)]
pub struct ExecutionReport {
    /// The moves, sorted by partition.
    pub moves: Vec<MoveRow>,
    /// The failures of the moves, followed by at most one for everything that could not be planned.
    pub failures: Vec<Failure>,
    /// The number of failures if nothing had succeeded.
    pub total: usize,
}

/// The reassignment of one partition.
#[derive(Debug, Serialize)]
pub struct MoveRow {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// The broker IDs of the old replicas.
    pub from: Vec<u32>,
    /// The broker IDs of the new replicas.
    pub to: Vec<u32>,
    /// How far the move has got.
    pub state: MoveStatus,
    /// The bytes to copy.
    pub bytes: u64,
    /// The chosen log directories, by broker.
    pub log_dirs: BTreeMap<u32, String>,
}

/// The state of a move when its operation ends. Scripts rely on the serialized names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum MoveStatus {
    /// Not started, as in a dry run.
    #[serde(rename = "planned")]
    Planned,
    /// Started, and not waited for.
    #[serde(rename = "begun")]
    InProgress,
    /// Completed, or its topic was deleted.
    #[serde(rename = "done")]
    Done,
    /// Rejected by the controller, or a replica is not in the planned log directory.
    #[serde(rename = "refused")]
    Rejected,
    /// Cancelled by another client, or outdated before it started.
    #[serde(rename = "given up")]
    Cancelled,
}

impl MoveRow {
    pub(super) fn new(planned: &Move, state: MoveState) -> Self {
        let state = match state {
            MoveState::Pending => MoveStatus::Planned,
            MoveState::Running => MoveStatus::InProgress,
            MoveState::Done => MoveStatus::Done,
            MoveState::Rejected | MoveState::Misplaced => MoveStatus::Rejected,
            _ => MoveStatus::Cancelled,
        };

        Self {
            topic: planned.partition.topic.to_string(),
            partition: planned.partition.partition.0,
            from: planned.from.iter().map(|id| id.0).collect(),
            to: planned.to.iter().map(|id| id.0).collect(),
            state,
            bytes: planned.copied_bytes(),
            log_dirs: planned.placements.iter().map(|it| (it.broker.0, it.path.clone())).collect(),
        }
    }
}
