//! The commands that the operator runs during the faults, and those that restore the cluster's layout afterwards.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use ottla_client::ResourceType;
use ottla_types::NodeId;

use super::{RECOVERY_TIMEOUT, Run};
use crate::combined::feature::Feature;
use crate::combined::operator::{self, OperatorCommand};
use crate::combined::scaling;
use crate::combined::schedule::{Action, LoadPattern, Phase, Step};
use crate::combined::violation::ViolationKind;
use crate::combined::workload::admin;

/// Time limit for a balance or a drain, once the faults have ended.
const SCALING_TIMEOUT: Duration = Duration::from_secs(240);

impl Run {
    /// Repeats a command until it succeeds.
    pub(super) fn run_command(&mut self, line: &str) -> Result<()> {
        self.run_command_for(RECOVERY_TIMEOUT, line)
    }

    fn run_command_for(&mut self, timeout: Duration, line: &str) -> Result<()> {
        self.command = Some(OperatorCommand::new(line.to_owned()));
        self.watch_until(timeout, |run| run.command.is_none())?;

        if let Some(unfinished) = &self.command {
            bail!(ViolationKind::Unavailable.with_detail(unfinished.describe()));
        }
        Ok(())
    }

    /// Runs a command once. It may fail, but not hang.
    pub(super) fn try_command(&mut self, line: String) -> Result<()> {
        self.command = Some(OperatorCommand::new(line));
        self.watch_until(RECOVERY_TIMEOUT, |run| {
            run.command.as_ref().is_none_or(|it| it.failures > 0)
        })?;

        if let Some(hanging) = self.command.take().filter(|it| it.failures == 0) {
            bail!(ViolationKind::Unavailable.with_detail(hanging.describe()));
        }
        Ok(())
    }

    /// Returns after a random time, when the command may still be running.
    pub(super) fn start_command(&mut self, line: String) -> Result<()> {
        self.command = Some(OperatorCommand::new(line));

        let head_start = Duration::from_millis(1 << self.random.below(10));
        self.watch_until(head_start, |run| run.command.is_none()).map(drop)
    }

    /// Starts a random command shortly before most steps, and kills the previous one if it has not succeeded.
    pub(super) fn run_steps_with_commands(&mut self, phase: &Phase) -> Result<()> {
        let mut features = vec![
            Feature::VoterChanges,
            Feature::InspectionCommands,
            Feature::TransactionVersions,
            Feature::VersionUpgrades,
        ];
        // The bulk topic must stay on its disk.
        if phase.reclaim.is_none() {
            features.push(Feature::PlacementCommands);
        }
        features.retain(|feature| self.context.plan.has(*feature));

        let has_balancer = phase.reclaim.is_none() && self.context.plan.has(Feature::Balancer);
        if has_balancer {
            self.set_balancer_enabled("true")?;
        }

        for step in &phase.steps {
            if !features.is_empty() && !self.random.once_in(4) {
                let feature = *self.random.choose(&features);
                let line =
                    operator::draw_command(feature, &self.context, &self.nodes, &mut self.random);
                self.start_command(line)?;
            }
            self.run_step(step)?;
        }
        self.command = None;

        if has_balancer {
            self.set_balancer_enabled("false")?;
        }

        if features.contains(&Feature::PlacementCommands) {
            self.context.set_load(LoadPattern::Idle);
            self.await_readiness()?;

            let brokers = join_ids(&self.context.members());
            self.run_command(&format!("broker undrain {brokers}"))?;
            self.run_command(&format!("broker maintenance {brokers} --off"))?;
        }
        Ok(())
    }

    fn set_balancer_enabled(&mut self, value: &str) -> Result<()> {
        let context = self.context.clone();
        let configs = [("ottla.balancer.enable", value)];

        self.retry(&format!("setting {configs:?}"), async || {
            admin::set_configs(&context, ResourceType::Broker, "", &configs).await
        })
    }

    /// Makes all controllers voters of a dynamic quorum.
    pub(super) fn add_all_voters(&mut self) -> Result<()> {
        if !self.nodes.has_dynamic_quorum {
            self.run_command(operator::UPGRADE_QUORUM)?;
            self.nodes.set_dynamic_quorum(true)?;
        }

        for controller in self.context.plan.controller_ids() {
            let config = self.nodes.processes.properties_file(controller);
            self.change_voter(controller, true, &format!("quorum add {}", config.display()))?;
        }
        Ok(())
    }

    /// Looks at the quorum before each attempt, because a command that has failed may have taken effect.
    pub(super) fn change_voter(&mut self, node: NodeId, is_voter: bool, line: &str) -> Result<()> {
        let admin = self.context.admin();
        let deadline = Instant::now() + RECOVERY_TIMEOUT;

        loop {
            let quorum =
                self.retry("listing the voters", async || Ok(admin.describe_quorum().await?))?;
            if quorum.voters.iter().any(|voter| voter.id == node) == is_voter {
                return Ok(());
            }

            if deadline < Instant::now() {
                bail!(
                    ViolationKind::Unavailable.with_detail(format!("ottla {line} has no effect"))
                );
            }

            self.try_command(line.to_owned())?;
            self.watch_until(super::RETRY_BACKOFF, |_| false)?;
        }
    }

    /// Starts the absent brokers, and balances the cluster during the steps.
    pub(super) fn grow(&mut self, phase: &Phase) -> Result<()> {
        let context = self.context.clone();
        context.absent_brokers().into_iter().try_for_each(|node| self.nodes.start(node))?;
        context.set_members(context.plan.broker_ids());
        self.retry("adding brokers", async || scaling::ensure_healthy(&context).await)?;
        let balance = format!("cluster balance --yes {}", scaling::THROTTLE);
        self.run_scaling_command(&balance, &phase.steps)?;
        // The command has left out the brokers that were down when it planned.
        self.retry("catching up", async || scaling::ensure_healthy(&context).await)?;
        self.run_scaling_command(&balance, &[])
    }

    /// Drains a random half of the brokers during the steps, then stops and unregisters them.
    pub(super) fn shrink(&mut self, phase: &Phase) -> Result<()> {
        let mut members = self.context.members();
        self.random.shuffle(&mut members);
        let leaving = members.split_off(members.len() / 2);
        let ids = join_ids(&leaving);
        self.run_scaling_command(
            &format!("broker drain {ids} {}", scaling::THROTTLE),
            &phase.steps,
        )?;
        self.nodes.stop(&leaving, RECOVERY_TIMEOUT)?;
        self.context.set_members(members);
        leaving.iter().try_for_each(|id| {
            self.run_scaling_command(&format!("broker unregister {id} --yes"), &[])
        })?;
        self.await_progress()
    }

    /// Runs a command during the faults in `steps`, if there are any, and then again until it succeeds.
    fn run_scaling_command(&mut self, line: &str, steps: &[Step]) -> Result<()> {
        let is_fault = |step: &Step| matches!(step.action, Action::Inject(_));
        let (before, during) = steps.split_at(steps.iter().position(is_fault).unwrap_or(0));
        before.iter().try_for_each(|step| self.run_step(step))?;
        if !during.is_empty() {
            // One move at a time, so that the moves overlap with many faults.
            self.command = Some(OperatorCommand::new(format!("{line} --max-moves 1")));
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
        self.run_command_for(SCALING_TIMEOUT, line)
    }
}

fn join_ids(ids: &[NodeId]) -> String {
    Vec::from_iter(ids.iter().map(NodeId::to_string)).join(" ")
}
