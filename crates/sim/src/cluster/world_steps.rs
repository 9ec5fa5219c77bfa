//! Runs the brokers' steps in the world: delivers their messages, schedules their timers, and starts and stops them.

use std::time::Duration;

use ottla_log::storage::CrashMode;
use ottla_metadata::controller::Request;
use ottla_replica::Durability;

use super::crash_detection::connection_id;
use super::message::{ControllerCall, Message};
use super::{Step, StepOutput};
use crate::node::Effects;
use crate::world::{ScheduledAction, Violation, World};

impl World {
    pub(crate) fn run_cluster_step(&mut self, step: Step) -> Result<(), Violation> {
        let step = match step {
            Step::Deliver { to, message } if matches!(*message, Message::ControllerRequest(_)) => {
                let Message::ControllerRequest(call) = *message else { return Ok(()) };
                return self.deliver_to_controller(to, call);
            }
            Step::ConnectionClosed { node_index, from, connection } => {
                return self.on_connection_closed((node_index, from), connection);
            }
            Step::ProbeCompleted { node_index, incarnation, probe } => {
                return self.complete_probe((node_index, incarnation), &probe);
            }
            step => step,
        };
        let now = self.now();
        let mut out = StepOutput::default();
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        if let Step::PublishImage { node_index } = step {
            cluster.is_publish_scheduled[node_index] = false;
            let running = self.nodes[node_index].running.as_ref();
            if let Some(image) = running.and_then(|running| running.machine.image()) {
                let (now, settings) = (cluster.now(node_index, now), cluster.settings);
                cluster.brokers[node_index].publish_metadata(
                    image.stable().clone(),
                    now,
                    settings,
                    &mut out,
                );
            }
        } else {
            cluster.run_step(step, now, &mut self.random, &mut out);
        }
        self.execute_output(out)
    }

    pub(super) fn execute_output(&mut self, out: StepOutput) -> Result<(), Violation> {
        for (node_index, line) in out.log_lines {
            self.log(node_index, &line);
        }
        for call in out.controller_calls {
            let is_active_controller = |node_index: &usize| {
                self.nodes[*node_index]
                    .running
                    .as_ref()
                    .is_some_and(|running| running.leader_epoch.is_some())
            };
            // Several controllers may be active: a deposed one stays active until it learns of its successor.
            let controllers: Vec<usize> =
                (0..self.nodes.len()).filter(is_active_controller).collect();
            if !controllers.is_empty() {
                let to = *self.random.choose(&controllers);
                self.send(call.from, to, Message::ControllerRequest(call));
            }
        }
        for (from, to, message) in out.messages {
            self.send(from, to, message);
        }
        for (delay, step) in out.steps {
            self.schedule(
                u64::try_from(delay.as_nanos()).expect("delay fits in u64"),
                ScheduledAction::Cluster(step),
            );
        }
        let syncs_lazily =
            self.cluster.as_ref().is_some_and(|cluster| cluster.settings.syncs_lazily);
        for (node_index, step) in out.syncs {
            let max_micros = if self.slow_disk == Some(node_index) { 2_000_000 } else { 8_000 };
            let micros =
                100 + self.random.below(if syncs_lazily { 20_000_000 } else { max_micros });
            self.schedule(micros * 1_000, ScheduledAction::Cluster(step));
        }
        out.events.iter().try_for_each(|event| self.observe(event))
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        for delay in self.network.delivery_delays(&mut self.random, from, to) {
            let message = Box::new(message.clone());
            self.schedule(delay, ScheduledAction::Cluster(Step::Deliver { to, message }));
        }
    }

    fn deliver_to_controller(
        &mut self,
        node_index: usize,
        call: ControllerCall,
    ) -> Result<(), Violation> {
        let now = self.now();
        let incarnation = self.nodes[node_index].incarnation;
        let Some(running) = &mut self.nodes[node_index].running else { return Ok(()) };
        let ControllerCall { from, generation, purpose, request } = call;
        if let (Request::Heartbeat(it), Some(controller)) = (&request, running.machine.controller())
        {
            let connection = connection_id(from, generation);
            controller.on_heartbeat_connection(now.mono, (it.node, it.epoch), connection);
        }
        if let Some(token) = running.machine.handle_request(now, request)
            && let Some(cluster) = &mut self.cluster
        {
            cluster
                .pending_calls
                .insert((node_index, incarnation, token), (from, generation, purpose));
        }
        self.propose_all(node_index)
    }

    /// Proposes all pending batches of a node's controller.
    pub(crate) fn propose_all(&mut self, node_index: usize) -> Result<(), Violation> {
        let now = self.now();
        let mut effects = Effects::default();
        while self.nodes[node_index].propose(now, &mut self.random, &mut effects) {}
        self.process_effects(node_index, effects)?;
        if self.detects_crashes() { self.drive_crash_detection(node_index) } else { Ok(()) }
    }

    /// After each quorum step, sends the controller's responses and schedules new metadata for the node's broker.
    pub(crate) fn handle_metadata_progress(&mut self, node_index: usize) -> Result<(), Violation> {
        let incarnation = self.nodes[node_index].incarnation;
        let (Some(cluster), Some(running)) =
            (&mut self.cluster, &mut self.nodes[node_index].running)
        else {
            return Ok(());
        };
        let mut out = StepOutput::default();
        for (token, response) in running.machine.take_responses() {
            let pending = cluster.pending_calls.remove(&(node_index, incarnation, token));
            if let Some((from, generation, purpose)) = pending {
                out.send(
                    node_index,
                    from,
                    Message::ControllerResponse { generation, purpose, response },
                );
            }
        }
        if let Some(image) = running.machine.image() {
            cluster.record_committed_image(image.stable(), &mut out);
            let published_end =
                cluster.brokers[node_index].process.as_ref().map(|process| process.image.end());
            let has_new_metadata = published_end.is_some_and(|end| end < image.stable().end());
            if has_new_metadata
                && !std::mem::replace(&mut cluster.is_publish_scheduled[node_index], true)
            {
                // Occasionally the metadata publisher stalls.
                let max_micros = if self.random.once_in(50) { 3_000_000 } else { 10_000 };
                let wait = Duration::from_micros(self.random.below(max_micros));
                out.schedule(wait, Step::PublishImage { node_index });
            }
        }
        self.execute_output(out)
    }

    /// Starts the broker on a node that has just started.
    pub(crate) fn start_broker(&mut self, node_index: usize) -> Result<(), Violation> {
        let mut out = StepOutput::default();
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        cluster.evidence.silent.remove(&node_index);
        cluster.brokers[node_index].start(&mut self.random, &mut out);
        self.execute_output(out)
    }

    pub(crate) fn crash_broker(&mut self, node_index: usize, must_keep_power: bool) {
        let Some(cluster) = &mut self.cluster else { return };
        let (seed, killed) = (self.random.next_u64(), self.random.once_in(3) || must_keep_power);
        let power_loss_mode = match seed % 4 {
            0 => CrashMode::Nothing,
            1 => CrashMode::Prefix(seed),
            2 => CrashMode::Subset(seed),
            _ => CrashMode::Blocks { seed, size: 512 },
        };
        // With `ottla.durability=os`, unsynced records survive a power loss only on other brokers. So unless all
        // replicas are in sync, only the process is killed.
        let is_os_durability = cluster.settings.durability == Durability::Os;
        let keeps_power = is_os_durability && !cluster.is_healthy();
        let mode = if killed || keeps_power { CrashMode::Everything } else { power_loss_mode };
        let broker = &mut cluster.brokers[node_index];
        if let Some(process) =
            broker.process.as_ref().filter(|_| is_os_durability && !killed && !keeps_power)
        {
            cluster.last_power_loss = Some((broker.node, process.incarnation));
        }
        cluster.pending_calls.retain(|(controller, ..), _| *controller != node_index);
        if killed || keeps_power {
            self.close_connections(node_index);
        } else {
            cluster.evidence.silent.insert(node_index);
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.brokers[node_index].crash(mode);
        }
    }

    pub(crate) fn stop_broker(&mut self, node_index: usize) {
        self.close_connections(node_index);
        let Some(cluster) = &mut self.cluster else { return };
        cluster.brokers[node_index].stop();
        cluster.pending_calls.retain(|(controller, ..), _| *controller != node_index);
    }

    /// Skews the wall clock of a node by a random amount of up to a day in either direction.
    pub(crate) fn jump_clock(&mut self, node_index: usize) {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        let skew = i64::try_from(self.random.below(2 * DAY_MS))
            .expect("two days in milliseconds fit in i64");
        if let Some(cluster) = &mut self.cluster {
            cluster.clock_skews_ms[node_index] =
                skew - i64::try_from(DAY_MS).expect("a day in milliseconds fits in i64");
        }
        self.log(node_index, "has a wall clock jump");
    }

    pub(crate) fn start_clients(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        for client in 0..cluster.clients.len() {
            let wait = self.random.below(2_000_000_000);
            self.schedule(wait, ScheduledAction::Cluster(Step::Client { client }));
        }
        self.start_group_clients();
    }
}
