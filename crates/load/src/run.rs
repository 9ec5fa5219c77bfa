//! Executes a run: setup, load, checks, teardown and reporting.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::{Admin, AlterOp, Client, ClientError, ClientOptions, OffsetSpec, Settings};
use ottla_types::LocalBoxFuture;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use crate::action::{RunContext, configure_share_group};
use crate::check::{CheckResults, read_back, share_group};
use crate::dispatch::{Progress, ScenarioRunner};
use crate::error::LoadError;
use crate::measurements::{Measurements, Sample, SeriesKey};
use crate::metric::Metric;
use crate::output::{OmbSeries, Output, Outputs};
use crate::plan::{Action, Plan, Scenario};
use crate::segment::Segment;
use crate::summary::{RunOutcome, Summary};
use crate::topics::CreatedTopics;
use crate::units::{format_duration, millis};
use crate::{faults, topics, verdict};

/// Options for a run that are not part of its plan.
#[derive(Debug)]
#[non_exhaustive]
pub struct RunOptions {
    /// Connection options. The plan's client configs override them.
    pub client: ClientOptions,
    /// Where to write the results.
    pub outputs: Vec<Output>,
    /// The part of the load that this machine generates.
    pub segment: Segment,
    /// The control address of `ottla dev --nodes N`, for injecting faults.
    pub faults: Option<String>,
    /// Whether outputs also report metrics under their xk6-kafka names.
    pub xk6_names: bool,
    /// Files that no output may overwrite, in addition to those that the plan was read from.
    pub protected_files: Vec<PathBuf>,
    /// After `notify_one`, the run skips or abandons its log checks. It still reverts its faults and tears down.
    pub skip_checks: Arc<Notify>,
}

/// A progress event during a run, for display to the user.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// The elapsed time and each scenario's progress. Sent several times per second.
    Running(Duration, &'a [Progress]),
    /// Progress of the log checks: the number of records read back so far, and the number sent.
    Checking(u64, u64),
    /// A warning message.
    Warning(&'a str),
}

struct Run<'a> {
    options: RunOptions,
    admin: Admin,
    outputs: Outputs,
    created: CreatedTopics,
    scenarios: Vec<Arc<ScenarioRunner>>,
    /// Measurements since the last timeline point.
    period: Measurements,
    summary: Summary,
    reported_warnings: usize,
    on_event: &'a mut dyn FnMut(Event<'_>),
}

impl RunOptions {
    /// Options for generating the entire load, with no outputs.
    pub fn new(client: ClientOptions) -> Self {
        Self {
            client,
            outputs: Vec::new(),
            segment: Segment::default(),
            faults: None,
            xk6_names: false,
            protected_files: Vec::new(),
            skip_checks: Arc::default(),
        }
    }
}

/// Executes a plan. If `interrupt` completes, the load stops early but is still checked and reported.
///
/// # Errors
/// Fails if the load cannot start. Later failures are reported in the summary.
pub async fn run(
    plan: Plan,
    options: RunOptions,
    interrupt: impl Future<Output = ()>,
    mut on_event: impl FnMut(Event<'_>),
) -> Result<Summary, LoadError> {
    run_boxed(plan, options, Box::pin(interrupt), &mut on_event).await
}

/// Keeps the load generator in this crate, which is optimized for speed, while its callers are not.
fn run_boxed<'a>(
    plan: Plan,
    options: RunOptions,
    interrupt: LocalBoxFuture<'a, ()>,
    on_event: &'a mut dyn FnMut(Event<'_>),
) -> LocalBoxFuture<'a, Result<Summary, LoadError>> {
    Box::pin(run_plan(plan, options, interrupt, on_event))
}

async fn run_plan(
    plan: Plan,
    options: RunOptions,
    interrupt: impl Future<Output = ()>,
    mut on_event: impl FnMut(Event<'_>),
) -> Result<Summary, LoadError> {
    if !plan.faults.is_empty() && options.faults.is_none() && options.segment.is_first() {
        return Err(LoadError::Invalid(
            "fault scenarios need --faults ADDRESS; `ottla dev --nodes 3` prints it".to_owned(),
        ));
    }

    let setup_timeout = plan.setup_timeout;
    let mut run = Run {
        admin: Admin::new(Client::new(client_settings(&options, &plan.client)?.client)),
        outputs: Outputs::open(&options, &plan).await.map_err(LoadError::Invalid)?,
        summary: Summary::new(plan, &options.client.bootstrap),
        options,
        created: CreatedTopics::default(),
        scenarios: Vec::new(),
        period: Measurements::default(),
        reported_warnings: 0,
        on_event: &mut on_event,
    };
    run.summary.omb_series = run.outputs.wants_omb_series().then(OmbSeries::default);

    let mut interrupt = pin!(interrupt);
    let prepared = tokio::select! {
        result = timeout(setup_timeout, run.set_up()) => match result {
            Ok(prepared) => prepared,
            Err(_) => Err(LoadError::SetupTimeout(format_duration(millis(setup_timeout)))),
        },
        () = &mut interrupt => Err(LoadError::Interrupted),
    };

    if let Ok(shared) = &prepared {
        // The user must learn about an existing topic before it gets records.
        run.report_warnings();
        run.generate_load(shared, interrupt).await;
        run.judge_scenarios();
        run.run_checks_unless_skipped(shared).await;
    }

    // Clean up even if the setup failed, because it may have created some of the topics.
    run.scenarios.iter().for_each(|scenario| drop(scenario.shut_down()));
    run.reset_share_groups().await;
    run.tear_down().await;
    if prepared.is_ok() {
        run.outputs.finish(&mut run.summary).await;
    }

    run.report_warnings();
    prepared.map(|_| run.summary)
}

fn client_settings(
    options: &RunOptions,
    configs: &BTreeMap<String, String>,
) -> Result<Settings, LoadError> {
    Settings::new(options.client.clone(), configs)
        .map_err(|error| LoadError::Invalid(error.to_string()))
}

/// The scenario's client settings, with defaults suited to load testing.
fn scenario_settings(options: &RunOptions, scenario: &Scenario) -> Result<Settings, LoadError> {
    let mut resolved = client_settings(options, &scenario.client)?;
    let is_unset = |key| !scenario.client.contains_key(key);
    if is_unset("auto.offset.reset")
        && (matches!(scenario.action, Action::Consume) || scenario.source_topic().is_some())
    {
        resolved.consumer.reset = Some(OffsetSpec::Earliest);
    }
    resolved.consumer.read_committed |= is_unset("isolation.level");
    if scenario.source_topic().is_some() {
        resolved.group.commit_interval = None;
    }
    Ok(resolved)
}

impl Run<'_> {
    async fn set_up(&mut self) -> Result<Arc<RunContext>, LoadError> {
        let Summary { plan, warnings, .. } = &mut self.summary;
        let cluster = self.admin.client().metadata(Some(&[]), false).await?.cluster_id;
        if let Some(address) = &self.options.faults
            && !plan.faults.is_empty()
        {
            faults::check_fault_targets(&plan.faults, address, cluster.as_deref())
                .await
                .map_err(LoadError::Invalid)?;
        }

        self.created.create(&self.admin, plan, warnings).await?;

        let id = ottla_cli_support::random_uuid()
            .map_err(|error| ClientError::Invalid(error.to_string()))?;
        let shared = Arc::new(RunContext {
            run_id: u128::from_be_bytes(id.bytes()) as u32,
            clock: Arc::default(),
            segment: self.options.segment,
            start_offsets: topics::end_offsets(&self.admin, plan).await?,
            journal: Default::default(),
        });
        topics::warn_about_used_topics(plan, &shared.start_offsets, warnings);

        for (number, scenario) in plan.scenarios.iter().enumerate() {
            let settings = scenario_settings(&self.options, scenario)?;
            let runner = ScenarioRunner::new(
                number,
                scenario.clone(),
                settings,
                Arc::clone(&shared),
                self.outputs.wants_samples(),
            );

            // Register the runner first, so that it is shut down even if the next steps fail.
            self.scenarios.push(Arc::clone(&runner));
            configure_share_group(&self.admin, &shared, scenario, AlterOp::Set).await?;
            runner.prepare().await?;
        }

        Ok(shared)
    }

    async fn generate_load(
        &mut self,
        shared: &RunContext,
        interrupt: Pin<&mut impl Future<Output = ()>>,
    ) {
        shared.clock.start();
        self.summary.started = shared.clock.to_unix_time(Duration::ZERO);
        self.outputs.start(&self.scenarios, self.summary.started);
        let mut tasks: JoinSet<_> = self.scenarios.iter().map(|it| Arc::clone(it).run()).collect();

        let ended = watch::Sender::new(false);
        let mut faults = JoinSet::new();
        if shared.segment.is_first()
            && let Some(address) = &self.options.faults
        {
            for fault in &self.summary.plan.faults {
                let clock = Arc::clone(&shared.clock);
                faults.spawn(fault.clone().inject(address.clone(), clock, ended.subscribe()));
            }
        }

        let end = self.wait_for_scenarios(shared, &mut tasks, interrupt).await;
        self.finish_measurements(end);
        self.report_progress(end);

        ended.send_replace(true);
        for fault in faults.join_all().await {
            match fault {
                Ok(Some(fault)) => self.summary.faults.push(fault),
                Ok(None) => self.summary.warnings.push(
                    "a fault was not injected because the load ended before its start time"
                        .to_owned(),
                ),
                Err(reason) => self.summary.fail(RunOutcome::Failed, reason),
            }
        }
    }

    async fn run_checks_unless_skipped(&mut self, shared: &RunContext) {
        let skip_checks = Arc::clone(&self.options.skip_checks);
        tokio::select! {
            biased;
            () = skip_checks.notified() => {
                self.summary.early_ending = Some(RunOutcome::Interrupted);
                self.summary.warnings.push("the log was not verified".to_owned());
            }
            () = self.run_checks(shared) => {}
        }
    }

    /// Returns the time at which the last scenario ended.
    async fn wait_for_scenarios(
        &mut self,
        shared: &RunContext,
        tasks: &mut JoinSet<Duration>,
        mut interrupt: Pin<&mut impl Future<Output = ()>>,
    ) -> Duration {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let mut end = Duration::ZERO;
        while !tasks.is_empty() {
            tokio::select! {
                Some(joined) = tasks.join_next() => match joined {
                    Ok(scenario_end) => end = end.max(scenario_end),
                    Err(error) => {
                        let reason = format!("internal error, the results are incomplete: {error}");
                        self.summary.fail(RunOutcome::Failed, reason);
                        end = end.max(shared.clock.elapsed());
                    }
                },
                _ = ticks.tick() => self.tick(shared.clock.elapsed()),
                () = &mut interrupt, if self.summary.early_ending.is_none() => {
                    self.stop(RunOutcome::Interrupted);
                }
            }
        }
        end
    }

    fn finish_measurements(&mut self, end: Duration) {
        self.scenarios.iter().for_each(|scenario| scenario.sample_gauges());
        self.collect_measurements(end);
        if let Some(series) = &mut self.summary.omb_series {
            series.finish(&self.summary.totals, total_backlog(&self.scenarios));
        }

        // Omit a final period shorter than half a second, which would show as a dip in every rate chart, unless it has
        // the records that never got a response.
        if self.period.ends_with_failures(&self.summary.totals) {
            self.period.advance_to(end.max(self.period.from + Duration::from_secs(1)));
        }
        if self.summary.timeline.is_empty() || self.period.seconds() >= 0.5 {
            self.summary.timeline.push(self.period.to_timeline_point());
        }
    }

    fn tick(&mut self, now: Duration) {
        self.scenarios.iter().for_each(|scenario| scenario.advance_backlog_cycle());

        let Summary { plan, totals, .. } = &self.summary;
        let warmup_ends = totals.from < plan.warmup && now >= plan.warmup;
        let is_new_second = now.as_secs() > totals.to.as_secs();

        if is_new_second || warmup_ends {
            self.scenarios.iter().for_each(|scenario| scenario.sample_gauges());
            self.collect_measurements(now);
            self.add_timeline_point_if_due(now);
            self.outputs.publish(&self.summary);

            if let Some(series) = &mut self.summary.omb_series {
                if warmup_ends {
                    *series = OmbSeries::starting_at(now);
                }
                series.close_period_if_due(total_backlog(&self.scenarios));
            }

            if warmup_ends {
                self.summary.totals = Measurements::starting_at(now);
            } else if now >= self.summary.plan.warmup {
                self.stop_if_threshold_crossed();
            }
        }

        self.report_progress(now);
    }

    fn add_timeline_point_if_due(&mut self, now: Duration) {
        // Double the interval between timeline points after every 500 points, so that a week-long run needs only about
        // 5,000 points.
        let interval_seconds = 1 << (self.summary.timeline.len() / 500);
        if now.as_secs() >= self.period.from.as_secs() + interval_seconds {
            let period = std::mem::replace(&mut self.period, Measurements::starting_at(now));
            self.summary.timeline.push(period.to_timeline_point());
        }
    }

    fn stop_if_threshold_crossed(&mut self) {
        let Summary { plan, totals, .. } = &self.summary;
        let Some(crossed) = plan.thresholds.iter().find(|it| it.should_abort(totals)) else {
            return;
        };

        if self.summary.early_ending.is_none() {
            self.summary.warnings.push(format!(
                "stopping the run early: a threshold on {} with abortOnFail was crossed",
                crossed.name
            ));
        }
        self.stop(RunOutcome::Crossed);
    }

    fn stop(&mut self, ending: RunOutcome) {
        self.summary.early_ending.get_or_insert(ending);
        self.scenarios.iter().for_each(|scenario| scenario.stop());
    }

    fn collect_measurements(&mut self, now: Duration) {
        let take = |it: &Arc<ScenarioRunner>| std::mem::take(&mut it.meter.lock().values);
        for (index, values) in
            Vec::from_iter(self.scenarios.iter().map(take)).into_iter().enumerate()
        {
            self.measurements().for_each(|it| it.append(index, &values));
        }
        self.measurements().for_each(|it| it.advance_to(now));
    }

    fn measurements(&mut self) -> impl Iterator<Item = &mut Measurements> {
        let omb_period = self.summary.omb_series.as_mut().map(|series| &mut series.period);
        [&mut self.summary.totals, &mut self.period].into_iter().chain(omb_period)
    }

    fn judge_scenarios(&mut self) {
        for runner in &self.scenarios {
            let progress = runner.progress();
            let records = *runner.records.lock();
            let named = |text| format!("scenario {}: {text}", runner.scenario.name);
            let warnings = verdict::warnings(&runner.scenario, &progress, records);
            self.summary.warnings.extend(warnings.into_iter().map(named));
            for reason in verdict::failures(&self.summary.plan, runner.index, &progress, records) {
                self.summary.fail(RunOutcome::Failed, named(reason));
            }
        }
        self.report_warnings();
    }

    fn report_progress(&mut self, now: Duration) {
        self.report_warnings();
        self.summary.scenarios = self.scenarios.iter().map(|it| it.progress()).collect();
        (self.on_event)(Event::Running(now, &self.summary.scenarios));
    }

    /// Reports new warnings and the first error for each error code.
    fn report_warnings(&mut self) {
        for scenario in &self.scenarios {
            for text in scenario.meter.lock().errors.values_mut().filter(|text| !text.is_empty()) {
                self.summary.warnings.push(format!(
                    "scenario {}: {}",
                    scenario.scenario.name,
                    std::mem::take(text)
                ));
            }
        }
        self.summary.warnings.extend(self.outputs.warnings());
        self.summary
            .warnings
            .iter()
            .skip(self.reported_warnings)
            .for_each(|text| (self.on_event)(Event::Warning(text)));
        self.reported_warnings = self.summary.warnings.len();
    }

    async fn check_share_groups(&mut self) {
        for runner in &self.scenarios {
            let ScenarioRunner { scenario, index, .. } = &**runner;
            let has_received = runner.records.lock().received > 0;
            if !(scenario.is_checked && scenario.owns_share_group() && has_received) {
                continue;
            }

            let plan = &self.summary.plan;
            let end = self.summary.totals.to;
            let counted = share_group::count_skipped(runner, &self.admin, plan.teardown_timeout);
            let failure = match counted.await {
                Ok(skipped) => {
                    runner.meter.lock().increment_counter(Metric::Undelivered, end, skipped);
                    verdict::skipped_records(plan, *index, skipped)
                }
                Err(error) => Some(format!("failed to verify the share group: {error}")),
            };

            if let Some(reason) = failure {
                let reason = format!("scenario {}: {reason}", scenario.name);
                self.summary.fail(RunOutcome::Failed, reason);
            }
        }
    }

    async fn run_checks(&mut self, shared: &RunContext) {
        self.check_share_groups().await;

        let plan = &self.summary.plan;
        let end = self.summary.totals.to;
        let mut progress = |read, sent| (self.on_event)(Event::Checking(read, sent));
        if plan.scenarios.iter().any(|it| !it.checks().is_empty()) {
            progress(0, 0);
        }
        let CheckResults { counts, examples, warnings } =
            read_back(&self.admin, shared, &plan.scenarios, plan.teardown_timeout, &mut progress)
                .await;

        for ((scenario, check), (checked, failed)) in counts {
            if checked == 0 {
                continue;
            }
            let Some(mut meter) = self.scenarios.get(scenario).map(|it| it.meter.lock()) else {
                continue;
            };

            // The totals count every pass as 1 and every failure as 0, but the outputs get one sample per check.
            let key = SeriesKey::tagged(Metric::Checks, check.name());
            meter.add_unsampled(key, 1.0, checked.saturating_sub(failed));
            meter.add_unsampled(key, 0.0, failed);
            meter.buffer_sample(Sample { key, time: end, value: f64::from(failed == 0), times: 1 });
        }

        self.summary.examples = examples;
        self.summary.warnings.extend(warnings);
        self.collect_measurements(end);
        if !self.summary.examples.is_empty() && self.summary.failed_thresholds().is_empty() {
            self.summary.warnings.push(
                "some checks failed, but the file's thresholds on `checks` allow it".to_owned(),
            );
        }
    }

    async fn reset_share_groups(&mut self) {
        for runner in &self.scenarios {
            let reset = configure_share_group(
                &self.admin,
                &runner.shared,
                &runner.scenario,
                AlterOp::Delete,
            );
            let reason = match timeout(self.summary.plan.teardown_timeout, reset).await {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out".to_owned(),
            };
            let group = runner.shared.group_id(&runner.scenario);
            self.summary
                .warnings
                .push(format!("failed to delete the config of share group {group}: {reason}"));
        }
    }

    async fn tear_down(&mut self) {
        if !self.summary.plan.deletes_topics || self.created.is_empty() {
            return;
        }
        if !self.options.segment.is_full() {
            return self.summary.warnings.push(
                "not deleting the topics: other execution segments may still use them".to_owned(),
            );
        }
        if !self.summary.examples.is_empty() {
            return self.summary.warnings.push(
                "not deleting the topics, so that the failed checks can be investigated".to_owned(),
            );
        }

        match timeout(self.summary.plan.teardown_timeout, self.created.delete(&self.admin)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                self.summary.fail(RunOutcome::Failed, format!("teardown failed: {error}"))
            }
            Err(_) => self.summary.fail(
                RunOutcome::TeardownTimeout,
                "the topics were not deleted within `teardownTimeout`".to_owned(),
            ),
        }
    }
}

fn total_backlog(scenarios: &[Arc<ScenarioRunner>]) -> u64 {
    scenarios.iter().map(|it| it.backlog()).sum()
}

const TICK: Duration = Duration::from_millis(200);
