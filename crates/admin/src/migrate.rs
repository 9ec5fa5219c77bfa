//! Replaces a running Kafka cluster with Ottla node by node, and goes back.
//!
//! The live cluster is the source of truth: every operation asks each node what it runs.

mod configs;
#[cfg(test)]
mod fixtures;
mod hook;
mod inspector;
mod inventory;
mod mirrors;
mod obstacles;
mod plan;
mod rehearse;
mod replace;
mod schemas;
mod state;
mod status;

pub use self::inspector::ClusterInspector;
pub use self::inventory::Software;
pub use self::obstacles::{Obstacle, Severity};
pub use self::plan::{Plan, Step, WriteLoad, plan};
pub use self::rehearse::{Rehearsal, rehearse};
pub use self::replace::{Migration, MigrationOptions, PreparedRestarts};
pub use self::state::{PendingStep, StateOptions};
pub use self::status::{NodeRow, Status, status};
