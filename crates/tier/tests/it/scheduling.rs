//! When jobs start, in which order, and when they are cancelled or retried.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_tier::scheduler::BrokerStatus::{MayBeFenced, NotRunning, Unfenced};
use ottla_tier::scheduler::JobKind::{Copy, CopyCheck, Deletion, Import};
use ottla_tier::scheduler::Outcome::{Failed, NotFound, StoreFailed, Succeeded, Unreadable};
use ottla_tier::scheduler::{
    FollowUp, JobKind, JobQueues, Outcome, PartitionState, PlanInputs, SchedulerConfig,
    deleted_topic_policy,
};
use ottla_tier::{Mode, PartitionId, Plan, Policy, RemoteSegment};
use ottla_types::{LeaderEpoch, MonoTime, Offset, PartitionIndex, TopicId, Uuid, WallTime};

const WRITING_JOBS: &[JobKind] = &[Copy, Deletion, Import];
const NO_JOBS: &[JobKind] = &[];
const EPOCH: Option<LeaderEpoch> = Some(LeaderEpoch(5));

fn config() -> SchedulerConfig {
    let mut config = SchedulerConfig::default();
    config.copies_max = 3;
    config.deletions_max = 2;
    config.task_interval = Duration::from_secs(30);
    config.upload_timeout = Duration::from_secs(900);
    config.retry_backoff = Duration::from_secs(1);
    config.retry_backoff_max = Duration::from_secs(6);
    config
}

fn at(millis: u64) -> MonoTime {
    MonoTime::from_millis(millis)
}

fn id(topic: u8, partition: i32) -> PartitionId {
    (TopicId(Uuid([topic; 16])), PartitionIndex::from_wire(partition).unwrap())
}

fn inputs() -> PlanInputs {
    PlanInputs::new(1, 1, Policy::default())
}

/// A plan with a copy, a deletion and a copy check up to offset 100.
fn full_plan(oldest_uncopied_ms: i64) -> Plan {
    let epochs = [(LeaderEpoch(0), Offset(0))];
    let segment = RemoteSegment::new(Uuid([1; 16]), Offset(0)..Offset(100), &epochs);

    let mut plan = Plan::default();
    plan.copy = Some(Offset(100));
    plan.stats.oldest_uncopied = Some(WallTime::from_millis(oldest_uncopied_ms));
    plan.delete = vec![segment.clone()];
    plan.next_copy = Some(segment);
    plan
}

/// The leader of a read-only partition, so that an import is ready too.
fn leader_with(plan: Plan) -> PartitionState {
    let mut state = PartitionState::default();
    assert_eq!(state.follow_role(EPOCH, Mode::ReadOnly), NO_JOBS);
    state.set_plan(plan, inputs(), &config(), at(0));
    state
}

fn leader() -> PartitionState {
    leader_with(full_plan(0))
}

fn leader_running_all_jobs() -> PartitionState {
    let mut state = leader();
    for &kind in JobKind::ALL {
        state.on_job_started(kind);
    }
    state
}

/// Runs a job without jitter.
fn run_job(
    state: &mut PartitionState,
    kind: JobKind,
    outcome: Outcome,
    now: MonoTime,
) -> Option<FollowUp> {
    state.on_job_started(kind);
    state.on_job_ended(kind, outcome, &config(), now, || 0)
}

fn jobs_where(condition: impl Fn(JobKind) -> bool) -> Vec<JobKind> {
    JobKind::ALL.iter().copied().filter(|kind| condition(*kind)).collect()
}

fn ready_jobs(state: &PartitionState, now: MonoTime) -> Vec<JobKind> {
    jobs_where(|kind| state.is_ready(kind, false, now))
}

/// The milliseconds from `now_ms` until the job is ready.
fn wait_ms(state: &PartitionState, kind: JobKind, now_ms: u64) -> u64 {
    (0..60_000).find(|wait| state.is_ready(kind, false, at(now_ms + wait))).unwrap()
}

/// Empties a queue without starting a job.
fn drain(queues: &mut JobQueues, kind: JobKind, now: MonoTime) -> Vec<PartitionId> {
    std::iter::from_fn(|| queues.pop(kind, &config(), now)).collect()
}

fn start_all(queues: &mut JobQueues, kind: JobKind, now: MonoTime) -> Vec<PartitionId> {
    let mut started = Vec::new();
    while let Some(partition) = queues.pop(kind, &config(), now) {
        queues.on_job_started(kind);
        started.push(partition);
    }
    started
}

#[test]
fn fencing_allows_only_safe_jobs_and_cancels_the_others() {
    // Found, broker, followed; the jobs that may run, and those that are cancelled.
    let cases: [(bool, _, bool, &[JobKind], &[JobKind]); 9] = [
        (true, Unfenced, true, JobKind::ALL, NO_JOBS),
        (true, Unfenced, false, JobKind::ALL, NO_JOBS),
        (true, MayBeFenced, true, &[Copy, CopyCheck], &[Deletion, Import]),
        (true, MayBeFenced, false, &[CopyCheck], WRITING_JOBS),
        (true, NotRunning, true, NO_JOBS, WRITING_JOBS),
        (true, NotRunning, false, NO_JOBS, WRITING_JOBS),
        (false, Unfenced, true, NO_JOBS, WRITING_JOBS),
        (false, MayBeFenced, true, NO_JOBS, WRITING_JOBS),
        (false, NotRunning, true, NO_JOBS, WRITING_JOBS),
    ];

    for case @ (is_found, broker, is_followed, allowed, cancelled) in cases {
        let mut state = leader_running_all_jobs();
        state.set_found(is_found);

        let may_run = jobs_where(|kind| state.may_run(kind, broker, || is_followed));
        assert_eq!(may_run, allowed, "{case:?}");
        assert_eq!(state.fence(broker, || is_followed), cancelled, "{case:?}");
        assert_eq!(state.fence(broker, || is_followed), NO_JOBS, "again: {case:?}");
    }
}

#[test]
fn followers_are_consulted_only_if_the_broker_may_be_fenced() {
    for (broker, expected_calls) in [(Unfenced, 0), (MayBeFenced, 1), (NotRunning, 0)] {
        let calls = Cell::new(0);
        let is_followed = || {
            calls.set(calls.get() + 1);
            true
        };

        assert_eq!(leader().fence(broker, is_followed), NO_JOBS);
        assert_eq!(calls.get(), expected_calls, "{broker:?}");
    }
}

#[test]
fn role_change_cancels_jobs() {
    let next_epoch = Some(LeaderEpoch(6));
    // The earlier mode, the new epoch and mode; the cancelled jobs, and whether imports continue.
    let cases: [(_, _, _, &[JobKind], bool); 9] = [
        (Mode::ReadOnly, EPOCH, Mode::ReadOnly, NO_JOBS, true),
        (Mode::ReadOnly, next_epoch, Mode::ReadOnly, WRITING_JOBS, true),
        (Mode::ReadOnly, None, Mode::ReadOnly, WRITING_JOBS, false),
        (Mode::ReadOnly, EPOCH, Mode::Enabled, &[Import], false),
        (Mode::Enabled, EPOCH, Mode::CopyDisabled, NO_JOBS, false),
        (Mode::Enabled, next_epoch, Mode::Enabled, &[Copy, Deletion], false),
        (Mode::Enabled, EPOCH, Mode::Disabled, &[Copy, Deletion], false),
        (Mode::Disabled, EPOCH, Mode::Disabled, NO_JOBS, false),
        (Mode::Disabled, EPOCH, Mode::Enabled, &[Copy, Deletion], false),
    ];

    for case @ (earlier_mode, epoch, mode, cancelled, is_importing) in cases {
        let mut state = leader();
        assert_eq!(state.follow_role(EPOCH, earlier_mode), NO_JOBS);
        for kind in ready_jobs(&state, at(0)) {
            state.on_job_started(kind);
        }

        assert_eq!(state.follow_role(epoch, mode), cancelled, "{case:?}");
        assert_eq!(state.is_importing(), is_importing, "{case:?}");
    }
}

#[test]
fn replaced_source_cancels_jobs_and_needs_a_new_plan() {
    let mut state = leader_running_all_jobs();

    assert_eq!(state.on_source_replaced(), WRITING_JOBS);
    assert!(state.needs_plan(&inputs(), at(0)));
    assert!(!state.is_importing());
}

#[test]
fn cancelled_job_keeps_its_slot_until_it_ends_and_then_has_no_backoff() {
    for &kind in WRITING_JOBS {
        let mut state = leader();
        state.on_job_started(kind);
        assert_eq!(state.fence(NotRunning, || false), [kind]);
        assert!(state.has_running_job());
        assert!(!state.is_ready(kind, false, at(60_000)));

        assert_eq!(state.on_job_ended(kind, Failed, &config(), at(0), || unreachable!()), None);
        assert!(!state.has_running_job());
        assert_eq!(wait_ms(&state, kind, 0), 0, "{kind:?}");
    }
}

#[test]
fn job_is_ready_only_if_it_has_work() {
    let mut suspended = leader();
    suspended.suspend();
    let mut copy_not_due = full_plan(0);
    copy_not_due.copy = None;

    let cases: [(_, _, bool, &[JobKind]); 6] = [
        ("full plan", leader(), false, JobKind::ALL),
        ("hung disk", leader(), true, &[Deletion, Import, CopyCheck]),
        ("copy not due", leader_with(copy_not_due), false, &[Deletion, Import, CopyCheck]),
        ("empty plan", leader_with(Plan::default()), false, &[Import]),
        ("suspended", suspended, false, NO_JOBS),
        ("running", leader_running_all_jobs(), false, NO_JOBS),
    ];

    for (name, state, is_disk_hung, expected) in cases {
        assert_eq!(
            jobs_where(|kind| state.is_ready(kind, is_disk_hung, at(0))),
            expected,
            "{name}"
        );
    }
}

#[test]
fn backoff_doubles_up_to_its_limit_and_resets_after_a_success() {
    // The outcome and the random byte; the backoff in milliseconds.
    let steps = [
        (Failed, 0, 1000),
        (StoreFailed, 0, 2000),
        (NotFound, 0, 4000),
        (Failed, 0, 6000),
        (Failed, 128, 4500),
        (Failed, 255, 3012),
        (Succeeded, 0, 0),
        (Failed, 0, 1000),
    ];

    for kind in [Copy, Deletion, CopyCheck] {
        let mut state = leader();
        let mut now_ms = 0;
        for step @ (outcome, random_byte, backoff_ms) in steps {
            state.on_job_started(kind);
            let _ = state.on_job_ended(kind, outcome, &config(), at(now_ms), || random_byte);

            assert_eq!(wait_ms(&state, kind, now_ms), backoff_ms, "{kind:?} {step:?}");
            now_ms += backoff_ms;
        }
    }
}

#[test]
fn import_repeats_after_the_task_interval_or_a_backoff() {
    let cases = [(Succeeded, Some(FollowUp::WriteCheckpoints), 30_000), (Failed, None, 1000)];

    for (outcome, follow_up, expected_wait_ms) in cases {
        let mut state = leader();
        assert_eq!(run_job(&mut state, Import, outcome, at(0)), follow_up);
        assert_eq!(state.follow_role(Some(LeaderEpoch(6)), Mode::ReadOnly), NO_JOBS);
        assert_eq!(wait_ms(&state, Import, 0), expected_wait_ms, "{outcome:?}");
    }
}

#[test]
fn import_that_succeeds_after_its_cancellation_is_not_repeated() {
    let mut state = leader();
    state.on_job_started(Import);
    assert_eq!(state.follow_role(EPOCH, Mode::Enabled), [Import]);

    assert_eq!(state.on_job_ended(Import, Succeeded, &config(), at(0), || 0), None);
    assert!(!state.is_importing());
}

#[test]
fn unreadable_segment_is_scrubbed_at_most_every_ten_minutes() {
    let mut state = leader();
    assert_eq!(run_job(&mut state, Copy, StoreFailed, at(0)), None);
    assert_eq!(run_job(&mut state, Copy, Unreadable, at(0)), Some(FollowUp::Scrub));
    state.on_scrub_started(at(0));

    assert_eq!(run_job(&mut state, Copy, Unreadable, at(599_999)), None);
    assert_eq!(run_job(&mut state, Copy, Unreadable, at(600_000)), Some(FollowUp::Scrub));
}

#[test]
fn plan_is_replaced_when_its_inputs_change_or_it_expires() {
    let mut other_policy = Policy::default();
    other_policy.holds_segments = true;

    // The plan's next change, the current inputs and time; whether a new plan is needed.
    let cases = [
        (None, inputs(), 29_999, false),
        (None, inputs(), 30_000, true),
        (Some(at(5000)), inputs(), 4999, false),
        (Some(at(5000)), inputs(), 5000, true),
        (Some(at(90_000)), inputs(), 30_000, true),
        (None, PlanInputs::new(2, 1, Policy::default()), 0, true),
        (None, PlanInputs::new(1, 2, Policy::default()), 0, true),
        (None, PlanInputs::new(1, 1, other_policy), 0, true),
    ];

    for case @ (next_change, current, now_ms, expected) in cases {
        let mut plan = full_plan(0);
        plan.next_change = next_change;
        assert_eq!(leader_with(plan).needs_plan(&current, at(now_ms)), expected, "{case:?}");
    }

    let mut expired = leader();
    expired.expire_plan(at(0));
    assert!(expired.needs_plan(&inputs(), at(0)));
    assert_eq!(ready_jobs(&expired, at(0)), JobKind::ALL);
}

#[test]
fn found_copies_are_forgotten_after_a_truncation_or_disabling() {
    // The end of the copies in the next plan, and the mode; how far local retention may go.
    let cases = [(100, Mode::Enabled, 100), (40, Mode::Enabled, 40), (100, Mode::Disabled, 0)];

    for case @ (copied_to, mode, found_to) in cases {
        let mut state = leader();
        run_job(&mut state, CopyCheck, Succeeded, at(0));
        let mut plan = Plan::default();
        plan.copied_to = Some(Offset(copied_to));
        state.set_plan(plan, inputs(), &config(), at(0));

        let mut policy = Policy::default();
        policy.mode = mode;
        state.complete_policy(&mut policy, &config(), false);

        assert_eq!(policy.copies_found_to, Some(Offset(found_to)), "{case:?}");
        assert_eq!(policy.upload_timeout, config().upload_timeout);
        assert_eq!(policy.discard_delay, Duration::from_secs(24 * 3600));
    }
}

#[test]
fn other_brokers_wait_ten_times_as_long_to_delete_a_deleted_topic() {
    for (is_owner, delay_secs) in [(true, 60), (false, 600)] {
        let policy = deleted_topic_policy(Duration::from_secs(60), is_owner);
        assert_eq!(policy.delete_delay, Duration::from_secs(delay_secs));
    }
}

#[test]
fn copies_are_ordered_by_topic_failure_then_partition_failure_then_age() {
    // In the expected order: the partition, its oldest uncopied record, and how and when its last copy has failed.
    let partitions = [
        (id(3, 2), 10, None),
        (id(3, 0), 20, None),
        (id(3, 1), 20, None),
        (id(3, 4), 2, Some((Failed, 100))),
        (id(3, 3), 1, Some((Failed, 200))),
        (id(2, 1), 5, None),
        (id(2, 0), 0, Some((StoreFailed, 10))),
        (id(1, 0), 0, Some((StoreFailed, 20))),
    ];

    let mut queues = JobQueues::default();
    let mut states = Vec::new();
    for (partition, oldest_ms, failure) in partitions {
        let mut state = leader_with(full_plan(oldest_ms));
        if let Some((outcome, failed_ms)) = failure {
            run_job(&mut state, Copy, outcome, at(failed_ms));
            queues.on_job_started(Copy);
            queues.on_job_ended(partition.0, Copy, outcome, &config(), at(failed_ms));
        }
        states.push((partition, state));
    }
    for (partition, state) in &states {
        queues.enqueue(*partition, state, false, at(5000));
    }

    assert_eq!(drain(&mut queues, Copy, at(5000)), partitions.map(|(partition, ..)| partition));

    let mut by_partition = partitions.map(|(partition, ..)| partition);
    by_partition.sort();
    assert_eq!(drain(&mut queues, Deletion, at(5000)), by_partition);
}

#[test]
fn import_that_has_waited_longest_starts_first() {
    // In the expected order: the partition, and its last import. Times within one millisecond are equal.
    let partitions = [
        (id(1, 3), None),
        (id(1, 1), Some((Succeeded, MonoTime::from_nanos(1_900_000)))),
        (id(1, 2), Some((Succeeded, MonoTime::from_nanos(1_100_000)))),
        (id(1, 0), Some((Succeeded, at(2)))),
        (id(0, 0), Some((Failed, at(0)))),
    ];

    let mut queues = JobQueues::default();
    for (partition, last_import) in partitions {
        let mut state = leader();
        if let Some((outcome, ended_at)) = last_import {
            run_job(&mut state, Import, outcome, ended_at);
        }
        queues.enqueue(partition, &state, false, at(60_000));
    }

    assert_eq!(drain(&mut queues, Import, at(60_000)), partitions.map(|(partition, _)| partition));
}

#[test]
fn each_kind_has_a_limit_that_blocked_copies_do_not_count_towards() {
    // The kind and its limit; how many more start once two copies are blocked.
    let cases = [(Copy, 3, 2), (Deletion, 2, 0), (Import, 16, 0), (CopyCheck, 64, 0)];

    for (kind, limit, extra) in cases {
        let mut queues = JobQueues::default();
        for partition in 0..100 {
            queues.enqueue(id(1, partition), &leader(), false, at(0));
        }
        assert_eq!(start_all(&mut queues, kind, at(0)).len(), limit, "{kind:?}");

        queues.set_blocked_copies(2);
        assert_eq!(start_all(&mut queues, kind, at(0)).len(), extra, "{kind:?}");

        queues.on_job_ended(id(1, 0).0, kind, Succeeded, &config(), at(0));
        assert_eq!(start_all(&mut queues, kind, at(0)).len(), 1, "{kind:?}");
    }
}

#[test]
fn during_an_outage_one_copy_of_a_failing_topic_probes_the_store() {
    let failing = [id(1, 0), id(1, 1)];
    let healthy = [id(2, 0), id(2, 1)];
    let all = [failing, healthy].concat();

    // The number of failures, the time and the ready partitions; those that start.
    let cases: [(_, _, &[PartitionId], &[PartitionId]); 4] = [
        (2, 0, &failing, &failing),
        (3, 999, &failing, &[]),
        (3, 1000, &failing, &failing[..1]),
        (3, 999, &all, &healthy),
    ];

    for case @ (failures, now_ms, ready, expected) in cases {
        let mut queues = JobQueues::default();
        for _ in 0..failures {
            queues.on_job_started(Copy);
            queues.on_job_ended(failing[0].0, Copy, StoreFailed, &config(), at(0));
        }
        for partition in ready {
            queues.enqueue(*partition, &leader(), false, at(now_ms));
        }

        assert_eq!(start_all(&mut queues, Copy, at(now_ms)), expected, "{case:?}");
    }
}

/// What the caller knows about a job that has not ended.
struct ModelJob {
    epoch: Option<LeaderEpoch>,
    is_disabled: bool,
    source: u32,
    is_cancelled: bool,
}

/// One partition under random events.
#[derive(Default)]
struct Model {
    state: PartitionState,
    jobs: BTreeMap<JobKind, ModelJob>,
    epoch: Option<LeaderEpoch>,
    mode: Mode,
    source: u32,
    now: MonoTime,
}

impl Model {
    fn step(&mut self, random: &mut Random) {
        self.now = self.now.after(Duration::from_millis(random.below(5000)));
        let kind = *random.choose(JobKind::ALL);

        match random.below(12) {
            0 => self.change_role(random),
            1 => self.fence(random),
            2 => self.state.suspend(),
            3 => {
                self.source += 1;
                let cancelled = self.state.on_source_replaced();
                self.stop(cancelled);
            }
            4 | 5 => self.state.set_plan(full_plan(0), inputs(), &config(), self.now),
            6 | 7 => self.end_job(kind, random),
            _ => self.start_job(kind),
        }
    }

    fn change_role(&mut self, random: &mut Random) {
        let modes = [Mode::Enabled, Mode::CopyDisabled, Mode::ReadOnly, Mode::Disabled];
        self.mode = *random.choose(&modes);
        self.epoch = *random.choose(&[None, EPOCH, Some(LeaderEpoch(6))]);

        let cancelled = self.state.follow_role(self.epoch, self.mode);
        self.stop(cancelled);
    }

    fn fence(&mut self, random: &mut Random) {
        let broker = *random.choose(&[Unfenced, MayBeFenced, NotRunning]);
        let is_followed = random.once_in(2);
        self.state.set_found(!random.once_in(4));

        let cancelled = self.state.fence(broker, || is_followed);
        self.stop(cancelled);

        if broker != Unfenced || !self.state.is_found() {
            assert!(self.live_job(Deletion).is_none() && self.live_job(Import).is_none());
            assert!(self.live_job(Copy).is_none() || broker == MayBeFenced && is_followed);
        }
    }

    fn start_job(&mut self, kind: JobKind) {
        if !self.state.is_ready(kind, false, self.now) {
            return;
        }

        self.state.on_job_started(kind);
        let job = ModelJob {
            epoch: self.epoch,
            is_disabled: self.mode == Mode::Disabled,
            source: self.source,
            is_cancelled: false,
        };
        assert!(self.jobs.insert(kind, job).is_none(), "two jobs of kind {kind:?}");
    }

    fn end_job(&mut self, kind: JobKind, random: &mut Random) {
        if self.jobs.remove(&kind).is_none() {
            return;
        }

        let outcome = *random.choose(&[Succeeded, Unreadable, StoreFailed, NotFound, Failed]);
        let _ = self.state.on_job_ended(kind, outcome, &config(), self.now, || random.bytes(1)[0]);
    }

    fn stop(&mut self, cancelled: Vec<JobKind>) {
        for kind in cancelled {
            assert!(self.live_job(kind).is_some(), "no job of kind {kind:?} to cancel");
            self.jobs.get_mut(&kind).unwrap().is_cancelled = true;
        }
    }

    fn live_job(&self, kind: JobKind) -> Option<&ModelJob> {
        self.jobs.get(&kind).filter(|job| !job.is_cancelled)
    }

    fn check(&self) {
        for &kind in JobKind::ALL {
            assert_eq!(self.state.is_running(kind), self.jobs.contains_key(&kind));
        }

        for job in WRITING_JOBS.iter().filter_map(|kind| self.live_job(*kind)) {
            assert_eq!(job.epoch, self.epoch);
            assert_eq!(job.is_disabled, self.mode == Mode::Disabled);
            assert_eq!(job.source, self.source);
        }
        if self.live_job(Import).is_some() {
            assert!(self.epoch.is_some() && self.mode == Mode::ReadOnly);
        }
    }
}

#[test]
fn no_writing_job_outlives_its_role_or_source_uncancelled() {
    for seed in (0..case_count(300)).map(|case| seed(1) + case) {
        let _hint = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-tier scheduling"
        ));
        let mut random = Random::new(seed);

        let mut model = Model::default();
        model.change_role(&mut random);
        for _ in 0..300 {
            model.step(&mut random);
            model.check();
        }
    }
}
