//! One partition's plan and jobs: the rules for fencing, cancelling and replanning.

use std::time::Duration;

use ottla_types::{LeaderEpoch, MonoTime, WallTime};

use super::SchedulerConfig;
use super::copy_check::CopyCheck;
use super::job::{JobKind, JobSlots, Outcome};
use crate::planner::{Mode, Plan, Policy};

/// A partition whose segment cannot be copied is verified at most this often.
const SCRUB_INTERVAL: Duration = Duration::from_secs(600);

/// The factor by which other brokers wait longer than the responsible one before they delete a deleted topic's segments.
const FALLBACK_DELAY_FACTOR: u32 = 10;

/// See [`Policy::discard_delay`]. It starts over with each leader epoch.
const DISCARD_DELAY: Duration = Duration::from_secs(24 * 3600);

/// What a broker knows about its standing with the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BrokerStatus {
    /// Running, with a current session and current metadata.
    Unfenced,
    /// Running, but the controller may have elected other leaders without this broker's knowledge.
    MayBeFenced,
    /// Starting, unregistered or shutting down.
    NotRunning,
}

/// What a plan is made from. While it is unchanged, a new plan differs only because time has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlanInputs {
    replica_fingerprint: u64,
    catalog_version: u64,
    policy: Policy,
}

impl PlanInputs {
    /// Combines a [fingerprint](crate::ReplicaView::fingerprint), a [version](crate::PartitionSegments::version) and a
    /// policy.
    pub fn new(replica_fingerprint: u64, catalog_version: u64, policy: Policy) -> Self {
        Self { replica_fingerprint, catalog_version, policy }
    }
}

/// What the caller must do after a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FollowUp {
    /// Write the checkpoints, because an import may have changed the log's offsets.
    WriteCheckpoints,
    /// Scrub the replica, and [report](PartitionState::on_scrub_started) if that starts. No later segment is copied
    /// until the scrubber has repaired the unreadable one.
    Scrub,
}

/// A local replica that is tiered or has remote segments, or a deleted topic's partition.
#[derive(Debug, Default)]
pub struct PartitionState {
    presence: Presence,
    role: Role,
    plan: Plan,
    plan_status: PlanStatus,
    imports: ImportSchedule,
    jobs: JobSlots,
    copy_check: CopyCheck,
    next_scrub_at: MonoTime,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Presence {
    #[default]
    Found,
    /// The partition is kept only until its jobs have ended.
    Missing,
}

/// A job is valid only in the role in which it has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Role {
    /// `None` unless this broker is the leader.
    leader_epoch: Option<LeaderEpoch>,
    is_tiering_disabled: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PlanStatus {
    /// The catalog or the replica is unavailable, or the source is new.
    #[default]
    Suspended,
    Planned {
        inputs: PlanInputs,
        replan_at: MonoTime,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ImportSchedule {
    #[default]
    Off,
    /// This broker leads a read-only partition.
    DueAt(MonoTime),
}

/// A ready job's place in its queue; the lowest starts first. All jobs of one kind have the same variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// The oldest records are copied first.
    OldestUncopied(WallTime),
    /// The import that has waited longest comes first, or the last partitions might never get a turn.
    DueSince {
        millis: u64,
    },
    Equal,
}

/// The policy for a deleted topic's partition. `is_owner` says whether this broker leads its partition of
/// `__remote_log_metadata`.
pub fn deleted_topic_policy(file_delete_delay: Duration, is_owner: bool) -> Policy {
    let factor = if is_owner { 1 } else { FALLBACK_DELAY_FACTOR };
    Policy { delete_delay: file_delete_delay.saturating_mul(factor), ..Policy::default() }
}

/// Fencing and cancellation.
impl PartitionState {
    /// Records whether the broker still has the replica, or the catalog still has the deleted topic's segments.
    pub fn set_found(&mut self, is_found: bool) {
        self.presence = if is_found { Presence::Found } else { Presence::Missing };
    }

    /// See [`set_found`](Self::set_found).
    pub fn is_found(&self) -> bool {
        self.presence == Presence::Found
    }

    /// Whether this broker was the leader when it last [followed its role](Self::follow_role).
    pub fn is_leader(&self) -> bool {
        self.role.leader_epoch.is_some()
    }

    /// Whether this broker leads a read-only partition.
    pub fn is_importing(&self) -> bool {
        self.imports != ImportSchedule::Off
    }

    /// Whether a job may start or continue. Without a controller, only the jobs that free the local disk may.
    ///
    /// `is_followed` says whether all followers that could be elected have fetched within the session timeout. It is
    /// called only if that decides, because finding out takes the partition's lock.
    pub fn may_run(
        &self,
        kind: JobKind,
        broker: BrokerStatus,
        is_followed: impl Fn() -> bool,
    ) -> bool {
        if self.presence == Presence::Missing {
            return false;
        }

        match broker {
            BrokerStatus::Unfenced => true,
            BrokerStatus::NotRunning => false,
            BrokerStatus::MayBeFenced => match kind {
                // A new leader abandons this one's copies after the upload timeout, so its uploads must end before that.
                JobKind::Copy => is_followed(),
                JobKind::CopyCheck => true,
                JobKind::Deletion | JobKind::Import => false,
            },
        }
    }

    /// Cancels the jobs that [may not run](Self::may_run), and returns them.
    #[must_use = "the cancelled jobs must be stopped"]
    pub fn fence(&mut self, broker: BrokerStatus, is_followed: impl Fn() -> bool) -> Vec<JobKind> {
        let mut cancelled = Vec::new();
        for kind in JobKind::CANCELLABLE {
            if !self.may_run(kind, broker, &is_followed) {
                cancelled.extend(self.jobs.cancel(&[kind]));
            }
        }
        cancelled
    }

    /// Cancels the jobs if the leader epoch has changed, or tiering was enabled or disabled, and an import also if the
    /// topic is no longer read-only. Returns the cancelled jobs.
    #[must_use = "the cancelled jobs must be stopped"]
    pub fn follow_role(&mut self, leader_epoch: Option<LeaderEpoch>, mode: Mode) -> Vec<JobKind> {
        let role = Role { leader_epoch, is_tiering_disabled: mode == Mode::Disabled };
        let mut cancelled = Vec::new();
        if role != self.role {
            cancelled = self.jobs.cancel(&JobKind::CANCELLABLE);
        }
        self.role = role;

        let leads_read_only_topic = self.is_leader() && mode == Mode::ReadOnly;
        if !leads_read_only_topic {
            self.imports = ImportSchedule::Off;
            cancelled.extend(self.jobs.cancel(&[JobKind::Import]));
        } else if self.imports == ImportSchedule::Off {
            self.imports = ImportSchedule::DueAt(MonoTime::ZERO);
        }

        cancelled
    }

    /// Records that the replica was replaced by another, or that its topic was deleted. Returns the cancelled jobs.
    #[must_use = "the cancelled jobs must be stopped"]
    pub fn on_source_replaced(&mut self) -> Vec<JobKind> {
        self.plan_status = PlanStatus::Suspended;
        self.imports = ImportSchedule::Off;
        self.jobs.cancel(&JobKind::CANCELLABLE)
    }
}

/// Planning.
impl PartitionState {
    /// The latest plan.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Whether no plan has been made since the last [suspension](Self::suspend), or for this source.
    pub fn is_suspended(&self) -> bool {
        self.plan_status == PlanStatus::Suspended
    }

    /// Adds the broker's delays to a topic's policy, and how far the copies were found in the store. Disabling tiering
    /// forgets the latter.
    pub fn complete_policy(
        &mut self,
        policy: &mut Policy,
        config: &SchedulerConfig,
        is_low_on_space: bool,
    ) {
        if policy.mode == Mode::Disabled {
            self.copy_check = CopyCheck::default();
        }

        policy.upload_timeout = config.upload_timeout;
        policy.discard_delay = DISCARD_DELAY;
        policy.copies_found_to = self.copy_check.found_to(is_low_on_space);
    }

    /// Whether the plan was made from other inputs, or has expired.
    pub fn needs_plan(&self, current: &PlanInputs, now: MonoTime) -> bool {
        match &self.plan_status {
            PlanStatus::Suspended => true,
            PlanStatus::Planned { inputs, replan_at } => inputs != current || *replan_at <= now,
        }
    }

    /// Adopts a plan that was made from `inputs` at `now`.
    pub fn set_plan(
        &mut self,
        plan: Plan,
        inputs: PlanInputs,
        config: &SchedulerConfig,
        now: MonoTime,
    ) {
        if let Some(copied_to) = plan.copied_to {
            self.copy_check.truncate(copied_to);
        }

        let interval_end = now.after(config.task_interval);
        let replan_at = plan.next_change.map_or(interval_end, |at| at.min(interval_end));
        self.plan_status = PlanStatus::Planned { inputs, replan_at };
        self.plan = plan;
    }

    /// Asks for a new plan, even if the inputs stay the same. Jobs may still start from the current one.
    pub fn expire_plan(&mut self, now: MonoTime) {
        if let PlanStatus::Planned { replan_at, .. } = &mut self.plan_status {
            *replan_at = now;
        }
    }

    /// Replaces the plan with an empty one, so that no job starts. Running jobs continue.
    pub fn suspend(&mut self) {
        self.plan = Plan::default();
        self.plan_status = PlanStatus::Suspended;
    }
}

/// Starting and ending jobs.
impl PartitionState {
    /// Whether a job has started and not ended, even if it was cancelled.
    pub fn is_running(&self, kind: JobKind) -> bool {
        self.jobs.get(kind).is_running()
    }

    /// Whether any job [is running](Self::is_running).
    pub fn has_running_job(&self) -> bool {
        JobKind::ALL.iter().any(|kind| self.is_running(*kind))
    }

    /// Whether there is work for a job that is neither running nor backing off. It starts only if it also
    /// [may run](Self::may_run).
    pub fn is_ready(&self, kind: JobKind, is_disk_hung: bool, now: MonoTime) -> bool {
        self.priority(kind, is_disk_hung, now).is_some()
    }

    /// `None` unless the job [is ready](Self::is_ready).
    pub(super) fn priority(
        &self,
        kind: JobKind,
        is_disk_hung: bool,
        now: MonoTime,
    ) -> Option<Priority> {
        if !self.jobs.get(kind).may_start(now) {
            return None;
        }

        match kind {
            // Its copies would block, and leave no slot for the other disks.
            JobKind::Copy if is_disk_hung => None,
            JobKind::Copy if self.plan.copy.is_none() => None,
            JobKind::Copy => self.plan.stats.oldest_uncopied.map(Priority::OldestUncopied),
            JobKind::Deletion => (!self.plan.delete.is_empty()).then_some(Priority::Equal),
            JobKind::CopyCheck => self.plan.next_copy.is_some().then_some(Priority::Equal),
            JobKind::Import => match self.imports {
                ImportSchedule::DueAt(due) if due <= now && !self.is_suspended() => {
                    Some(Priority::DueSince { millis: due.as_millis() })
                }
                ImportSchedule::DueAt(_) | ImportSchedule::Off => None,
            },
        }
    }

    /// The end of the backoff, if the last job of this kind has failed.
    pub(super) fn retry_time(&self, kind: JobKind) -> Option<MonoTime> {
        self.jobs.get(kind).retry_time()
    }

    /// Records that a job has started from the current plan.
    pub fn on_job_started(&mut self, kind: JobKind) {
        self.jobs.get_mut(kind).start();

        if kind == JobKind::CopyCheck
            && let Some(copy) = &self.plan.next_copy
        {
            self.copy_check.start(copy.offsets.end);
        }
    }

    /// Records the end of a job. A failure starts a backoff, with `random_byte` as its jitter, unless the job was
    /// cancelled.
    #[must_use]
    pub fn on_job_ended(
        &mut self,
        kind: JobKind,
        outcome: Outcome,
        config: &SchedulerConfig,
        now: MonoTime,
        random_byte: impl FnOnce() -> u8,
    ) -> Option<FollowUp> {
        self.jobs.get_mut(kind).finish(outcome, config, now, random_byte);
        if kind == JobKind::CopyCheck {
            self.copy_check.record(outcome);
        }

        match outcome {
            Outcome::Succeeded if kind == JobKind::Import && self.is_importing() => {
                self.imports = ImportSchedule::DueAt(now.after(config.task_interval));
                Some(FollowUp::WriteCheckpoints)
            }
            Outcome::Unreadable if self.next_scrub_at <= now => Some(FollowUp::Scrub),
            _ => None,
        }
    }

    /// Records that the scrubber has accepted a [`FollowUp::Scrub`].
    pub fn on_scrub_started(&mut self, now: MonoTime) {
        self.next_scrub_at = now.after(SCRUB_INTERVAL);
    }
}
