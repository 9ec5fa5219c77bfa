//! Executes one plan. Each phase runs the clients and the fault schedule, followed by recovery and a full check; the
//! run ends with a clean shutdown and a check of the segment files.
//!
//! Everything here runs on the test's thread, which owns the nodes. Every wait also watches for violations.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use ottla_testkit::{Random, wait_for};
use ottla_types::NodeId;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::broker_client::Assignment;
use super::context::Context;
use super::feature::Feature;
use super::injector::Injector;
use super::nodes::Nodes;
use super::plan::Plan;
use super::reclaim::{self, BulkTopic};
use super::scaling::{self, OperatorCommand};
use super::schedule::{Action, Fault, FullDiskScenario, LoadPattern, Phase, Shutdown, Step};
use super::violation::{Violation, ViolationKind};
use super::workload::{self, share, writer};
use super::{interrupt, liveness, recovery, replicas};

/// Time limit for each stage of a recovery, and for the final shutdown.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for a balance or a drain, once the faults have ended.
const SCALING_TIMEOUT: Duration = Duration::from_secs(240);

/// How long a step waits for a write to be acknowledged. A timeout is not an error: active faults may block all writes.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Longest time between two checks for violations.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Run {
    // Fields are dropped in this order: the clients stop before the nodes.
    runtime: Runtime,
    /// The scaling command that has not succeeded yet.
    command: Option<OperatorCommand>,
    injector: Injector,
    pub(super) nodes: Nodes,
    pub(super) context: Arc<Context>,
    random: Random,
}

impl Run {
    pub(super) fn launch(plan: &Plan, binary: &Path) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let nodes = Nodes::launch(plan, binary)?;
        let context = Arc::new(Context::new(plan, &nodes));
        let mut random = Random::new(!plan.seed);
        let injector = Injector::new(Random::new(random.next_u64()));
        Ok(Self { runtime, command: None, injector, nodes, context, random })
    }

    pub(super) fn execute(&mut self) -> Result<()> {
        let context = self.context.clone();
        if context.plan.has(Feature::ShareConsumers) {
            self.retry("configuring the share group", async || {
                share::configure_group(&context).await
            })?;
        }
        let mut assignments = self.recover()?;
        for (number, phase) in (1..).zip(&context.plan.phases) {
            context.log(format!("phase {number}"));
            assignments = self.run_phase(phase)?;
            self.drain_share_group()?;
            self.nodes.check_no_panic()?;
        }

        // Pages whose writeback has failed can be read until the cache is gone.
        if context.plan.is_simulated()
            && context.plan.features.iter().any(|it| it.loses_unsynced_data())
        {
            context.log("final power cut");
            let nodes = Vec::from_iter(
                self.nodes.ids().into_iter().filter(|it| !context.absent_brokers().contains(it)),
            );

            self.nodes.cut_power(&nodes)?;
            nodes.iter().try_for_each(|node| self.nodes.start(*node))?;
            assignments = self.recover()?;
        }

        if context.plan.is_simulated() && 1 < context.plan.brokers {
            for position in 0..context.members().len().min(3) {
                self.retry("electing other replicas", async || {
                    recovery::elect_replica(&context, &assignments, position).await
                })?;
                self.retry("reading all partitions", async || {
                    recovery::verify_all(&context).await
                })?;
            }
        }

        if context.plan.has_store() {
            context.log("checking the object store");
            self.nodes.check_store(context.members()[0])?;
        }
        self.shut_down()?;
        replicas::check_all(&context, &assignments)
    }

    fn run_phase(&mut self, phase: &Phase) -> Result<Vec<Assignment>> {
        self.context.set_load(phase.steps[0].load);
        self.context.pauses_directory_moves.store(false, Ordering::Relaxed);
        let bulk = phase.reclaim.map(|reclaim| self.write_bulk_topic(reclaim)).transpose()?;
        let clients = {
            let _entered = self.runtime.enter();
            workload::spawn(&self.context, &mut self.random)
        };
        self.await_progress()?;
        if self.context.plan.awaits_journal {
            self.context.set_load(LoadPattern::Burst);
            self.watch_until(RECOVERY_TIMEOUT, |run| 0 < run.journal_count())?;
        }

        if let Some((reclaim, bulk)) = phase.reclaim.zip(bulk.as_ref()) {
            self.fill_disk(reclaim, bulk)?;
        }
        phase.single_fault.iter().try_for_each(|fault| self.survive(fault))?;
        match (self.context.plan.scales, self.context.absent_brokers().is_empty()) {
            (false, _) => phase.steps.iter().try_for_each(|step| self.run_step(step))?,
            (true, false) => self.grow(phase)?,
            (true, true) => self.shrink(phase)?,
        }
        self.stop_clients(clients)?;
        self.context.set_load(LoadPattern::Idle);
        if let Some((reclaim, bulk)) = phase.reclaim.zip(bulk.as_ref()) {
            self.reclaim_space(phase, reclaim, bulk)?;
        }
        let (assignments, context) = (self.recover()?, self.context.clone());
        if context.plan.scales {
            self.retry("checking the placement", async || scaling::ensure_scaled(&context).await)?;
        }
        Ok(assignments)
    }

    /// Checks that the cluster works while one fault lasts.
    fn survive(&mut self, fault: &Fault) -> Result<()> {
        let context = self.context.clone();
        let mut random = Random::new(self.random.next_u64());

        context.log(format!("Inject({fault:?}) as the only fault"));
        self.injector.inject(fault, &mut self.nodes, &context)?;
        self.watch_until(liveness::FAILOVER_TIME, |_| false)?;

        let mut probe = liveness::Probe::new(&context, fault);
        self.retry_for(
            liveness::PROBE_TIMEOUT,
            "serving clients during a single fault",
            async || probe.attempt(&mut random).await,
        )?;
        context.add_to_counter("single_faults_survived", 1);

        context.log("healing the single fault");
        fault.conditions().into_iter().try_for_each(|it| self.injector.heal(it, &mut self.nodes))
    }

    /// Starts the absent brokers, and balances the cluster during the steps.
    fn grow(&mut self, phase: &Phase) -> Result<()> {
        let context = self.context.clone();
        context.absent_brokers().into_iter().try_for_each(|node| self.nodes.start(node))?;
        context.set_members(context.plan.broker_ids());
        self.retry("adding brokers", async || scaling::ensure_healthy(&context).await)?;
        let balance = format!("cluster balance --yes {}", scaling::THROTTLE);
        self.run_command(&balance, &phase.steps)?;
        // The command has left out the brokers that were down when it planned.
        self.retry("catching up", async || scaling::ensure_healthy(&context).await)?;
        self.run_command(&balance, &[])
    }

    /// Drains a random half of the brokers during the steps, then stops and unregisters them.
    fn shrink(&mut self, phase: &Phase) -> Result<()> {
        let mut members = self.context.members();
        self.random.shuffle(&mut members);
        let leaving = members.split_off(members.len() / 2);
        let ids = Vec::from_iter(leaving.iter().map(NodeId::to_string)).join(" ");
        self.run_command(&format!("broker drain {ids} {}", scaling::THROTTLE), &phase.steps)?;
        self.nodes.stop(&leaving, RECOVERY_TIMEOUT)?;
        self.context.set_members(members);
        leaving
            .iter()
            .try_for_each(|id| self.run_command(&format!("broker unregister {id} --yes"), &[]))?;
        self.await_progress()
    }

    /// Runs a command during the faults in `steps`, if there are any, and then again until it succeeds.
    fn run_command(&mut self, line: &str, steps: &[Step]) -> Result<()> {
        let is_fault = |step: &Step| matches!(step.action, Action::Inject(_));
        let (before, during) = steps.split_at(steps.iter().position(is_fault).unwrap_or(0));
        before.iter().try_for_each(|step| self.run_step(step))?;
        let log = self.nodes.directory(NodeId(1)).with_file_name("command.log");
        if !during.is_empty() {
            // One move at a time, so that the moves overlap with many faults.
            self.command = Some(OperatorCommand::new(format!("{line} --max-moves 1"), log.clone()));
            let head_start = Duration::from_millis(300 + self.random.below(700));
            self.watch_until(head_start, |run| run.command.is_none())?;
        }
        for step in during {
            if let Some(command) = &mut self.command {
                self.context.add_to_counter("faults_while_scaling", is_fault(step).into());
                if self.random.once_in(6) {
                    command.kill()?;
                }
            }
            self.run_step(step)?;
        }
        self.context.set_load(LoadPattern::Wide);
        self.context.pauses_directory_moves.store(true, Ordering::Relaxed);
        // Resume at the default concurrency: a partition may have hundreds of segments, each copied with an fsync.
        self.command.iter_mut().try_for_each(OperatorCommand::kill)?;
        self.command = Some(OperatorCommand::new(line.to_owned(), log));
        self.watch_until(SCALING_TIMEOUT, |run| run.command.is_none())?;
        let unfinished = self.command.as_ref().map(OperatorCommand::describe);
        unfinished
            .map_or(Ok(()), |detail| Err(ViolationKind::Unavailable.with_detail(detail).into()))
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
            Action::Heal(condition) => self.injector.heal(*condition, &mut self.nodes)?,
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
        for node in self.nodes.ids().into_iter().filter(|id| !context.absent_brokers().contains(id))
        {
            if !self.watch_until(RECOVERY_TIMEOUT, |run| run.nodes.processes.is_ready(node))? {
                bail!(ViolationKind::Unavailable.with_detail(format!("node {node} is not ready")));
            }
        }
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
        self.retry("reading all partitions", async || recovery::verify_all(&context).await)
    }

    fn drain_share_group(&mut self) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.has(Feature::ShareConsumers) {
            return Ok(());
        }
        let mut members = JoinSet::new();
        {
            let _entered = self.runtime.enter();
            share::spawn(&context, &mut members, &mut self.random);
        }
        self.retry("draining the share group", async || {
            recovery::ensure_delivered(&context).await
        })?;
        self.stop_clients(members)
    }

    fn write_bulk_topic(&mut self, reclaim: FullDiskScenario) -> Result<BulkTopic> {
        let context = self.context.clone();
        let bulk = self.retry("creating the bulk topic", async || {
            BulkTopic::create(&context, reclaim).await
        })?;
        let mut written = 0;
        let write =
            async || bulk.write(&context, &mut written, reclaim::topic_bytes(&context)).await;
        self.retry("writing the bulk topic", write)?;
        Ok(bulk)
    }

    /// Fills the disk: a ballast file takes most of the free space, and writes to the bulk topic take the rest.
    fn fill_disk(&mut self, reclaim: FullDiskScenario, bulk: &BulkTopic) -> Result<()> {
        let context = self.context.clone();
        context.log(format!("{reclaim:?}: filling disk {}", bulk.disk));
        self.nodes.disk_mut(reclaim.broker, bulk.disk).fill(reclaim::HEADROOM_BYTES as u64)?;
        let rejected = self.block_on(bulk.write(&context, &mut 0, 16 * reclaim::HEADROOM_BYTES))?;
        context.log(format!("result of filling the bulk topic: {rejected:?}"));
        context.add_to_counter("faults", 1);
        Ok(())
    }

    /// Checks that the remedy frees space and that the cluster recovers, both before the ballast file is removed.
    fn reclaim_space(
        &mut self,
        phase: &Phase,
        reclaim: FullDiskScenario,
        bulk: &BulkTopic,
    ) -> Result<()> {
        let context = self.context.clone();
        // Take any space that became free during the steps, so that the remedy has to work on a completely full disk.
        self.nodes.disk_mut(reclaim.broker, bulk.disk).fill(0)?;
        self.retry("changing configs on a full disk", async || {
            reclaim::change_configs(&context).await
        })?;
        // Skip the read after a power cut: a partition may be unreadable until there is space to replay the journal.
        let is_power_cut =
            |it: &Fault| matches!(it, Fault::Outage { shutdown: Shutdown::PowerCut, .. });
        if !phase.faults().any(is_power_cut) {
            self.retry("reading on a full disk", async || {
                recovery::ensure_readable(&context).await
            })?;
        }
        let log_dir = &context.log_dirs[&reclaim.broker][bulk.disk];
        self.retry("freeing space", async || {
            let applied = bulk.apply_remedy(&context).await;
            let free = ottla_testkit::free_bytes(log_dir)?;
            let detail =
                format!("{free} bytes are free in {log_dir:?} after {reclaim:?}: {applied:?}");
            ensure!(
                reclaim::topic_bytes(&context) as u64 / 2 <= free,
                ViolationKind::SpaceNotFreed.with_detail(detail)
            );
            Ok(())
        })?;
        self.recover()?;
        self.nodes.disk_mut(reclaim.broker, bulk.disk).remove_ballast();
        self.retry("deleting the bulk topic", async || reclaim::delete_topic(&context).await)
    }

    /// Shuts down all nodes: brokers first, because their controlled shutdown needs the dedicated controllers.
    fn shut_down(&mut self) -> Result<()> {
        self.check_violations_and_refill_disks()?;
        self.context.log("final shutdown");
        for group in [self.context.plan.broker_ids(), self.nodes.ids()] {
            let running = group.into_iter().filter(|it| self.nodes.processes.pid(*it).is_some());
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
            self.watch_until(RETRY_BACKOFF, |_| false)?;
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
            && command.poll(&self.context)?
        {
            self.command = None;
        }
        self.injector.refill_disks(&mut self.nodes).context("refilling a disk")
    }
}
