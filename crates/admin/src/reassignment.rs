//! Planning and running partition reassignments.
//!
//! Nothing is stored on the client. Running an operation again plans from the cluster's state, and so resumes it.

mod balance;
mod execution;
mod executor;
mod manual;
mod plan_checks;
mod report;
pub(crate) mod snapshot;
mod throttles;

pub use self::balance::{Balance, BalancePlan, BalanceSummary, LoadChange};
pub(crate) use self::execution::Execution;
pub use self::execution::ExecutionOptions;
pub use self::executor::{ExecutionObserver, ExecutionStatus};
pub use self::manual::{
    MoveTarget, PartitionSelection, cancel_reassignments, find_reassignments, move_partitions,
};
pub(crate) use self::plan_checks::{blocked_failure, warn_about_side_effects};
pub use self::report::{ExecutionReport, MoveRow, MoveStatus};
pub use self::throttles::{ThrottleRate, set_throttle};
