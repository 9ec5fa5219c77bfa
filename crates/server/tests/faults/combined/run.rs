//! Executes one plan. Each phase runs the clients and the fault schedule, followed by recovery and a full check; the
//! run ends with a clean shutdown and a check of the segment files.
//!
//! Everything here runs on the test's thread, which owns the nodes. Every wait also watches for violations.

mod commands;
mod coordinators;
mod final_checks;
mod full_disk;
mod procedures;
mod registry;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use ottla_sim_os::DiskState;
use ottla_testkit::{Random, wait_for};
use ottla_types::{NodeId, Timestamp};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::broker_client::Assignment;
use super::context::{Context, now};
use super::feature::Feature;
use super::injector::Injector;
use super::nodes::Nodes;
use super::operator::{self, OperatorCommand};
use super::plan::{Plan, RETENTION_DELAY_MS};
use super::schedule::{Action, Fault, FaultEffect, LoadPattern, Phase, Step};
use super::store::StoreState;
use super::violation::{Violation, ViolationKind};
use super::workload::{self, admin, dead_letters, exactly_once, share, writer};
use super::{imports, interrupt, liveness, metrics, recovery, scaling, security, tiering};
use procedures::ClusterBackup;

/// Time limit for each stage of a recovery, and for the final shutdown.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a step waits for a write to be acknowledged. A timeout is not an error: active faults may block all writes.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Longest time between two checks for violations.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Run {
    // Fields are dropped in this order: the clients stop before the nodes.
    runtime: Runtime,
    /// The command that has not succeeded yet.
    command: Option<OperatorCommand>,
    injector: Injector,
    pub(super) nodes: Nodes,
    pub(super) context: Arc<Context>,
    random: Random,
    backup: ClusterBackup,
}

impl Run {
    pub(super) fn launch(plan: &Plan, binary: &Path) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;

        let retention_start = Timestamp(now().0 + RETENTION_DELAY_MS);
        let nodes = Nodes::launch(plan, binary)?;
        let context = Arc::new(Context::new(plan, &nodes)?);
        context.checker().retention_start =
            plan.has(Feature::DelayedRetention).then_some(retention_start);

        let mut random = Random::new(!plan.seed);
        let injector = Injector::new(Random::new(random.next_u64()));
        Ok(Self {
            runtime,
            command: None,
            injector,
            nodes,
            context,
            random,
            backup: ClusterBackup::default(),
        })
    }

    pub(super) fn execute(&mut self) -> Result<()> {
        let context = self.context.clone();
        self.set_up()?;

        let mut assignments = self.recover()?;
        if context.plan.has(Feature::ReadOnlyTopic) {
            self.retry("creating the read-only topic", async || {
                imports::create_topic(&context).await
            })?;
        }

        for (number, phase) in (1..).zip(&context.plan.phases) {
            context.log(format!("phase {number}"));
            phase.procedure.iter().try_for_each(|procedure| self.prepare(*procedure))?;
            assignments = self.run_phase(phase)?;
            self.check_coordinators()?;
            self.check_registry()?;

            if let Some(procedure) = phase.procedure {
                self.perform(procedure)?;
                assignments = self.recover()?;
            }

            if context.checker().retention_start.take().is_some() {
                self.nodes.remove_retention_delay()?;
            }

            self.drain_share_group()?;
            self.assign_streams_tasks(&assignments)?;
            self.nodes.check_no_panic()?;
        }

        self.finish(assignments)
    }

    fn set_up(&mut self) -> Result<()> {
        let context = self.context.clone();

        if context.plan.has(Feature::Sasl) {
            security::GRANTS.into_iter().try_for_each(|line| self.run_command(line))?;
        }
        if context.plan.has(Feature::ShareConsumers) {
            self.retry("configuring the share group", async || {
                share::configure_group(&context).await
            })?;
        }

        if context.plan.has(Feature::DeadLetters) {
            self.run_command(dead_letters::UPGRADE)?;
            self.retry("configuring dead letters", async || {
                dead_letters::configure(&context).await
            })?;
        }
        if context.plan.has(Feature::ExactlyOnce) {
            self.retry("creating the counters", async || {
                exactly_once::create_topic(&context).await
            })?;
            self.block_on(exactly_once::write_zeros(&context))??;
            self.advance_counters()?;
        }

        // A stale recovery would lose the topic if a broker created it after the backup. `free-by-tiering` fills its disk.
        if context.plan.has_store()
            && (context.plan.has(Feature::StaleQuorumRecovery)
                || context.plan.has(Feature::FreeByTiering)
                || self.random.once_in(2))
        {
            self.retry("creating the remote log metadata topic", async || {
                admin::create_tier_metadata_topic(&context).await
            })?;
        }
        if context.plan.has(Feature::LargeMetadata) {
            for _ in 0..admin::WRITES_PER_TRIM {
                self.retry("ageing the metadata log", async || {
                    admin::write_large_metadata(&context).await
                })?;
            }
        }
        self.set_up_registry()
    }

    fn start(&mut self, nodes: &[NodeId]) -> Result<()> {
        nodes.iter().try_for_each(|node| self.nodes.start(*node))
    }

    fn start_clients(&mut self) -> Result<JoinSet<()>> {
        let clients = {
            let _entered = self.runtime.enter();
            workload::spawn(&self.context, &mut self.random)
        };

        self.await_progress()?;
        Ok(clients)
    }

    fn run_phase(&mut self, phase: &Phase) -> Result<Vec<Assignment>> {
        self.context.set_load(phase.steps[0].load);
        self.context.pauses_directory_moves.store(false, Ordering::Relaxed);
        let bulk = phase.reclaim.map(|reclaim| self.write_bulk_topic(reclaim)).transpose()?;

        let clients = self.start_clients()?;
        if self.context.plan.awaits_journal {
            self.context.set_load(LoadPattern::Burst);
            self.watch_until(RECOVERY_TIMEOUT, |run| 0 < run.journal_count())?;
        }

        if let Some((reclaim, bulk)) = phase.reclaim.zip(bulk.as_ref()) {
            self.fill_disk(reclaim, bulk)?;
        }
        phase.single_fault.iter().try_for_each(|fault| self.survive(fault))?;
        if phase.reclaim.is_none() && phase.single_fault.is_none() {
            self.restart_healthy_broker()?;
        }

        match (self.context.plan.scales, self.context.absent_brokers().is_empty()) {
            (false, _) => self.run_steps_with_commands(phase)?,
            (true, false) => self.grow(phase)?,
            (true, true) => self.shrink(phase)?,
        }
        self.stop_clients(clients)?;
        self.context.set_load(LoadPattern::Idle);
        if let Some((reclaim, bulk)) = phase.reclaim.zip(bulk.as_ref()) {
            self.reclaim_space(phase, reclaim, bulk)?;
        }

        self.await_repairs()?;
        let assignments = self.recover()?;

        let context = self.context.clone();
        if context.plan.has(Feature::VoterChanges) {
            self.add_all_voters()?;
        }
        if context.plan.scales {
            self.retry("checking the placement", async || scaling::ensure_scaled(&context).await)?;
        }
        Ok(assignments)
    }

    /// Unlike one during other faults, this shutdown under load must succeed.
    fn restart_healthy_broker(&mut self) -> Result<()> {
        if !self.context.plan.has(Feature::Restart) || self.random.once_in(2) {
            return Ok(());
        }

        let broker = *self.random.choose(&self.context.members());
        self.context.log(format!("restarting broker {broker} without other faults"));

        self.shut_down(&[broker])?;
        self.nodes.start(broker)
    }

    /// Checks that the cluster works while one fault lasts.
    fn survive(&mut self, fault: &Fault) -> Result<()> {
        let context = self.context.clone();
        let mut random = Random::new(self.random.next_u64());

        let fault = &self.aim_at_active_controller(fault)?;
        context.log(format!("{fault}, as the only fault"));
        self.injector.inject(fault, &mut self.nodes, &context)?;
        context.set_load(LoadPattern::Wide);
        self.watch_until(liveness::FAILOVER_TIME, |_| false)?;

        match fault {
            Fault::Store(StoreState::Rejecting(topic)) => {
                context.set_load(LoadPattern::Idle);
                self.retry("tiering the other topics", async || {
                    tiering::ensure_caught_up(&context, Some(topic)).await
                })?;
            }
            // The command must fail if the quorum needs the voter.
            _ if context.plan.has(Feature::VoterChanges) && self.nodes.has_dynamic_quorum => {
                let voter = *random.choose(&context.plan.controller_ids());
                self.try_command(format!("--timeout 5 quorum remove {voter}"))?;
            }
            _ => {}
        }

        let mut probe = liveness::Probe::new(&context, fault);
        self.retry_for(
            liveness::PROBE_TIMEOUT,
            "serving clients during a single fault",
            async || probe.attempt(&mut random).await,
        )?;
        context.add_to_counter("single_faults_survived", 1);

        // The alerts for a disk need the metrics of its node.
        if let Fault::FullDisk { node, .. }
        | Fault::FaultyDisk { node, state: DiskState::Hung | DiskState::HungSyncs, .. } = fault
        {
            metrics::scrape(&self.nodes.http_address(*node)?)?;
        }

        context.log("healing the single fault");
        fault.conditions().into_iter().try_for_each(|it| self.injector.heal(it, &mut self.nodes))
    }

    /// Usually moves the fault of a controller to the active one, which the plan cannot know.
    fn aim_at_active_controller(&mut self, fault: &Fault) -> Result<Fault> {
        let controllers = self.context.plan.controller_ids();
        if !fault.node().is_some_and(|node| controllers.contains(&node)) || self.random.once_in(3) {
            return Ok(fault.clone());
        }

        let admin = self.context.admin();
        let leader = self.retry("finding the active controller", async || {
            admin.describe_quorum().await?.leader.context("the quorum has no leader")
        })?;
        Ok(fault.clone().moved_to(leader))
    }

    fn run_step(&mut self, step: &Step) -> Result<()> {
        self.check_violations_and_refill_disks()?;
        self.context.log(step.to_string());
        self.context.set_load(step.load);
        match &step.action {
            Action::Inject(fault) => {
                self.context.add_to_counter("journals_at_faults", self.journal_count());
                self.injector.inject(fault, &mut self.nodes, &self.context)?;
                self.context.add_to_counter("faults", 1);
            }
            Action::Heal(condition) => {
                self.injector.heal(*condition, &mut self.nodes)?;

                if let FaultEffect::Down(node) = *condition {
                    self.injector.interrupt_startup(node, &mut self.nodes, &self.context)?;
                }
            }
            Action::Wait => {}
        }
        if step.awaits_progress && step.load != LoadPattern::Idle {
            self.await_progress()?;
        }
        self.watch_until(step.delay, |_| false).map(drop)
    }

    /// Checks that the cluster becomes healthy and has all records, without restarting any node.
    fn recover(&mut self) -> Result<Vec<Assignment>> {
        let (context, mut random) = (self.context.clone(), Random::new(self.random.next_u64()));
        let started = Instant::now();
        self.await_readiness()?;
        self.retry("becoming writable", async || {
            recovery::ensure_writable(&context, &mut random).await
        })?;
        let recovery_ms = u64::try_from(started.elapsed().as_millis())?;
        let longest = context.counter("longest_recovery_ms").max(recovery_ms);
        context.set_counter("longest_recovery_ms", usize::try_from(longest)?);
        // A log directory move is slow on a busy disk, so the timeout restarts whenever a move completes.
        let mut moves = usize::MAX;
        while 0 < moves {
            moves = self
                .retry("finishing moves", async || recovery::count_moves(&context, moves).await)?;
        }
        self.retry("reading all partitions", async || {
            recovery::create_missing_topics(&context).await?;
            recovery::verify_all(&context).await
        })
    }

    fn await_readiness(&mut self) -> Result<()> {
        let mut nodes = self.nodes.ids();
        nodes.retain(|node| !self.context.absent_brokers().contains(node));

        nodes.into_iter().try_for_each(|node| self.await_readiness_of(node))
    }

    fn await_readiness_of(&mut self, node: NodeId) -> Result<()> {
        let is_ready =
            self.watch_until(RECOVERY_TIMEOUT, |run| run.nodes.processes.is_ready(node))?;

        ensure!(
            is_ready,
            ViolationKind::Unavailable.with_detail(format!("node {node} is not ready"))
        );
        Ok(())
    }

    /// The next phase may destroy the other copy of a corrupt batch.
    fn await_repairs(&mut self) -> Result<()> {
        let context = self.context.clone();
        if context.corrupt_replicas().is_empty() {
            return Ok(());
        }

        for log_dir in context.members().iter().flat_map(|broker| &context.log_dirs[broker]) {
            self.retry("repairing corrupt segments", async || operator::verify_logs(log_dir))?;
        }

        context.corrupt_replicas().clear();
        Ok(())
    }

    /// Brokers go first, because their controlled shutdown needs the dedicated controllers.
    fn shut_down(&mut self, nodes: &[NodeId]) -> Result<()> {
        self.check_violations_and_refill_disks()?;

        for group in [self.context.plan.broker_ids(), self.nodes.ids()] {
            let running = group
                .into_iter()
                .filter(|it| nodes.contains(it) && self.nodes.processes.pid(*it).is_some());
            let running = Vec::from_iter(running);
            let statuses = self.nodes.stop(&running, RECOVERY_TIMEOUT)?;
            for node in running {
                let problem = match statuses.get(&node) {
                    Some(status) if status.success() => continue,
                    Some(status) => format!("shut down with {status}"),
                    None => "did not shut down in time".to_owned(),
                };
                bail!(self.nodes.exit_violation(node, &problem));
            }
        }
        Ok(self.nodes.check_no_panic()?)
    }

    fn stop_clients(&mut self, mut clients: JoinSet<()>) -> Result<()> {
        self.context.log("stopping the clients");
        clients.abort_all();
        while let Some(ended) = self.runtime.block_on(clients.join_next()) {
            ensure!(!ended.is_err_and(|error| error.is_panic()), "a client panicked");
        }
        Ok(())
    }

    fn journal_count(&self) -> usize {
        let log_dirs = self.context.log_dirs.values().flatten();
        log_dirs.filter(|log_dir| log_dir.join("ottla-journal").is_dir()).count()
    }

    fn await_progress(&mut self) -> Result<()> {
        let acknowledged = |run: &Self| run.context.counter(writer::ACKNOWLEDGED_BATCHES);
        let before = acknowledged(self);
        self.watch_until(PROGRESS_TIMEOUT, |run| before < acknowledged(run)).map(drop)
    }

    fn retry<T>(&mut self, stage: &str, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        self.retry_for(RECOVERY_TIMEOUT, stage, attempt)
    }

    /// Retries until an attempt succeeds. After the timeout, the last error becomes a violation.
    fn retry_for<T>(
        &mut self,
        timeout: Duration,
        stage: &str,
        mut attempt: impl AsyncFnMut() -> Result<T>,
    ) -> Result<T> {
        self.context.log(stage);
        let deadline = Instant::now() + timeout;
        let mut backoff = RETRY_BACKOFF;

        loop {
            let error = match self.block_on(attempt())? {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if deadline < Instant::now() {
                let detail = format!("{stage} failed for {timeout:?}: {error:#}");
                let unavailable = |_| ViolationKind::Unavailable.with_detail(detail);
                return Err(anyhow!(error.downcast::<Violation>().unwrap_or_else(unavailable)));
            }
            self.watch_until(backoff, |_| false)?;
            backoff = MAX_RETRY_BACKOFF.min(backoff + backoff / 4);
        }
    }

    /// Runs a future while watching for violations. There is no overall timeout, so each request needs its own.
    fn block_on<T>(&mut self, future: impl Future<Output = T>) -> Result<T> {
        let mut future = std::pin::pin!(future);
        loop {
            let slice = async { tokio::time::timeout(WATCH_INTERVAL, &mut future).await };
            let output = self.runtime.block_on(slice);
            self.check_violations_and_refill_disks()?;
            if let Ok(output) = output {
                return Ok(output);
            }
        }
    }

    /// Watches for violations until `condition` holds or `timeout` expires; returns whether the condition held.
    fn watch_until(
        &mut self,
        timeout: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<bool> {
        let outcome =
            wait_for("a condition", timeout, || match self.check_violations_and_refill_disks() {
                Ok(()) => condition(self).then_some(Ok(true)),
                Err(error) => Some(Err(error)),
            });
        outcome.unwrap_or(Ok(false))
    }

    fn check_violations_and_refill_disks(&mut self) -> Result<()> {
        interrupt::ensure_not_interrupted()?;
        self.context.violation().map_or(Ok(()), Err)?;
        self.nodes.check_running()?;
        if let Some(command) = &mut self.command
            && command.poll(&self.context, &self.nodes)?
        {
            self.command = None;
        }
        self.injector.refill_disks(&mut self.nodes).context("refilling a disk")
    }
}
