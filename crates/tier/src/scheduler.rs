//! Decides which jobs of a broker start, in which order, and when they are cancelled or retried.
//!
//! A [`PartitionState`] holds one partition's [`Plan`](crate::Plan) and jobs, and the [`JobQueues`] share the broker's
//! capacity among the partitions. The caller supplies the time and its observations, runs the jobs, and stops those that
//! a method returns as cancelled.

mod copy_check;
mod job;
mod outage;
mod partition;
mod queues;

use std::time::Duration;

pub use job::{JobKind, Outcome};
pub use partition::{BrokerStatus, FollowUp, PartitionState, PlanInputs, deleted_topic_policy};
pub use queues::JobQueues;

/// The broker's settings for jobs.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct SchedulerConfig {
    /// The maximum number of concurrent copies.
    pub copies_max: u32,
    /// The maximum number of concurrent deletions.
    pub deletions_max: u32,
    /// The maximum age of a plan, and the time between two imports of a partition.
    pub task_interval: Duration,
    /// See [`Policy::upload_timeout`](crate::Policy::upload_timeout).
    pub upload_timeout: Duration,
    /// The backoff after a job's first failure. It doubles with each further one.
    pub retry_backoff: Duration,
    /// The limit of that backoff.
    pub retry_backoff_max: Duration,
}
