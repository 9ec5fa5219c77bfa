//! `ottla migrate run` and `ottla migrate back`: replace one node at a time.

mod discovery;
mod rollout;

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_cli_support::{Signals, pluralize};
use ottla_client::{Admin, Election, QuorumDescription};
use ottla_protocol::DescribeClusterRequest;
use ottla_types::NodeId;

use self::discovery::{Discovered, Listing, Observations, Probe, next_probe};
use self::rollout::{Ending, Observation, Rollout, Step};
use super::hook::Hook;
use super::inventory::{Inventory, Software, Surveyor};
use super::obstacles::{Obstacle, Severity};
use super::state::{PendingStep, State};
use super::{ReplaceArgs, plan, status};
use crate::commands::cluster::nodes::{ClusterNode, admin_for_brokers};
use crate::commands::cluster::restart::Waiter;
use crate::commands::cluster::safety::{check_partitions, check_quorum};
use crate::diagnosis::{LEADERLESS_ADVICE, lags};
use crate::exit::{Exit, Failure};
use crate::output::Text;
use crate::terminal::Terminal;

/// DescribeCluster's endpoint types.
const BROKER_ENDPOINTS: i8 = 1;
const CONTROLLER_ENDPOINTS: i8 = 2;

/// What decides which nodes a command replaces.
#[derive(Clone, Copy)]
struct Options {
    target: Software,
    /// `--node`.
    node: Option<NodeId>,
    /// `--count`.
    count: Option<u32>,
    /// The step that an earlier command has left pending.
    interrupted: Option<PendingStep>,
}

struct Migration<'a> {
    args: &'a ReplaceArgs,
    target: Software,
    surveyor: Surveyor,
    state: State,
    hook: Hook,
    waiter: Waiter,
    terminal: Terminal,
}

pub(super) async fn run(
    args: &ReplaceArgs,
    target: Software,
    surveyor: Surveyor,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let path = &args.state.state;
    let waiter = Waiter { timeout_secs: args.wait, terminal };
    let hook = Hook::lock(&args.command, path, waiter).await?;
    let state = State::read(path, surveyor.admin.describe_cluster().await?.id)?;
    let mut migration = Migration { args, target, surveyor, state, hook, waiter, terminal };
    let inventory = migration.replace_nodes().await?;
    status::print(inventory, &migration.state, &args.state, terminal).map(|()| Exit::Ok)
}

impl Migration<'_> {
    /// Returns the inventory after the last step.
    async fn replace_nodes(&mut self) -> Result<Inventory, Failure> {
        let options = Options {
            target: self.target,
            node: self.args.node.map(NodeId),
            count: self.args.count,
            interrupted: self.state.pending,
        };

        let Discovered { nodes, repair } = self.discover(&options).await?;
        if let Some(id) = options.node
            && nodes.iter().all(|node| node.id != id)
        {
            let message = format!("node {id} is neither a broker nor a voter");
            return Err(Failure::new(Exit::NotFound, message));
        }

        // The migration also takes down the broker that the user has named.
        self.surveyor.admin = admin_for_brokers(&self.surveyor.admin, &nodes);
        let inventory = self.surveyor.query_all(&nodes).await?;
        self.state.warn_if_missing(&self.args.state.state, &inventory, self.terminal);
        self.state.record_release(&self.args.state);
        self.state.record(&inventory);

        let rollout = Rollout::new(options, &inventory, repair);
        if !rollout.planned.is_empty() {
            self.check_obstacles(&rollout, &inventory)?;
            self.confirm(&rollout)?;
        }
        exit_on_signal(self.terminal)?;

        match self.take_steps(rollout, &nodes, inventory).await? {
            Ending::Unchanged => {}
            Ending::SettleAndElectLeaders => {
                self.wait_until_settled(&nodes).await?;
                self.elect_preferred_leaders().await;
            }
            Ending::OtherNodeDown(other) => {
                return self.finish_without_settling(&nodes, other).await;
            }
        }
        self.check_result().await
    }

    /// Runs the probes that [`next_probe`] asks for.
    async fn discover(&self, options: &Options) -> Result<Discovered, Failure> {
        let stored = self.state.nodes();
        let mut observed = Observations::default();
        loop {
            match next_probe(options, &stored, &observed) {
                Probe::ConnectToInterruptedNode(node) => {
                    observed.interrupted_node_responds = Some(self.responds(&node).await);
                }
                Probe::ListNodes => {
                    let listed = self.surveyor.try_list_nodes(&stored).await?;
                    observed.listing = Some(listed.map_or(Listing::NoController, Listing::Nodes));
                }
                Probe::ConnectToCandidate(node) => {
                    observed.candidate_responds = Some(self.responds(&node).await);
                }
                Probe::AskCluster(node) => {
                    observed.is_missed_by_cluster = self.is_missed_by_cluster(&node).await?;
                    if !observed.is_missed_by_cluster {
                        tokio::time::sleep(Duration::from_secs(1)).await;
                        observed.seconds_waited += 1;
                    }
                }
                Probe::Refuse => {
                    let failure = Failure::new(Exit::Connection, "there is no active controller");
                    return Err(failure.with_hint(LEADERLESS_ADVICE));
                }
                Probe::Done(discovered) => return Ok(discovered),
            }
        }
    }

    /// Takes the steps that [`Rollout::next_step`] asks for.
    async fn take_steps(
        &mut self,
        mut rollout: Rollout,
        nodes: &[ClusterNode],
        mut inventory: Inventory,
    ) -> Result<Ending, Failure> {
        let mut observed = Observation::Nothing;
        loop {
            observed = match rollout.next_step(&inventory, observed) {
                Step::Connect(node) => match self.surveyor.connect(&node).await {
                    Ok(_) => Observation::NodeResponds,
                    Err(_) => Observation::NodeDown,
                },
                Step::FindController => match self.surveyor.list_nodes().await {
                    Err(failure) if failure.exit == Exit::Connection => Observation::NoController,
                    _ => Observation::ControllerActive,
                },
                Step::WaitUntilSettled => {
                    let settled = self.wait_until_settled(nodes).await;
                    inventory = settled.map_err(|failure| self.explain_wait(failure))?;
                    Observation::Settled
                }
                Step::QueryFreeSpace => {
                    self.surveyor.query_log_dirs(&mut inventory).await?;
                    Observation::FreeSpace
                }
                Step::Replace(node) => {
                    self.announce(&rollout, &node);
                    self.replace(&node).await?;
                    rollout.completed += 1;
                    Observation::Nothing
                }
                Step::Skip => {
                    rollout.completed += 1;
                    Observation::Nothing
                }
                Step::Refuse(obstacle) => return Err(self.refusal(&obstacle)),
                Step::Finish(ending) => return Ok(ending),
            };
        }
    }

    fn announce(&self, rollout: &Rollout, node: &ClusterNode) {
        let number = rollout.completed + 1;
        let total = rollout.planned.len();
        let target = self.target;
        let id = node.id;
        let roles = node.roles();
        self.terminal.info(format!("[{number}/{total}] starting {target} on node {id} ({roles})"));
    }

    async fn elect_preferred_leaders(&self) {
        if let Err(error) = self.surveyor.admin.elect_leaders(Election::Preferred, None).await {
            let retry = "run `ottla partition elect` to retry";
            self.terminal.warn(format!("preferred leader election failed; {retry}: {error}"));
        }
    }

    /// Returns a new inventory. Fails if a command for the whole cluster has left a node out.
    async fn check_result(&self) -> Result<Inventory, Failure> {
        let nodes = self.surveyor.list_nodes().await?;
        let inventory = self.surveyor.query_all(&nodes).await?;

        let is_whole_cluster = self.args.count.is_none() && self.args.node.is_none();
        if is_whole_cluster && let Some(left) = inventory.steps(self.target).first() {
            let message = format!("node {} does not run {} yet", left.id, self.target);
            return Err(Failure::new(Exit::Unhealthy, message)
                .with_hint("It has joined or failed meanwhile. Run the same command again."));
        }
        Ok(inventory)
    }

    /// Completes the step of one of several nodes that were down, because the cluster cannot settle without the others.
    async fn finish_without_settling(
        &mut self,
        nodes: &[ClusterNode],
        other: NodeId,
    ) -> Result<Inventory, Failure> {
        let inventory = self.surveyor.query_all(nodes).await?;
        self.complete_step(&inventory)?;
        self.terminal.warn(format!("node {other} was down too; start it, or pass --node {other}"));
        Ok(inventory)
    }

    fn complete_step(&mut self, inventory: &Inventory) -> Result<(), Failure> {
        self.state.record(inventory);
        self.state.pending = None;
        self.state.write(&self.args.state.state)
    }

    async fn responds(&self, node: &ClusterNode) -> bool {
        self.surveyor.connect(node).await.is_ok()
    }

    /// A node that never catches up is a likely reason to go back, but it also blocks the wait before its own step.
    fn explain_wait(&self, failure: Failure) -> Failure {
        if self.target == Software::Ottla || failure.exit != Exit::Unhealthy {
            return failure;
        }
        failure.with_hint(
            "No further nodes were restarted. Fix the problem, then run the same command again. To replace an Ottla node that \
             does not catch up, shut it down, and pass --node.",
        )
    }

    fn refusal(&self, obstacle: &Obstacle) -> Failure {
        let message = format!("cannot migrate to {}: {}", self.target, obstacle.summary());
        Failure::new(Exit::Conflict, message).with_hint(obstacle.advice)
    }

    /// Whether the cluster has lost contact with a node.
    async fn is_missed_by_cluster(&self, node: &ClusterNode) -> Result<bool, Failure> {
        let admin = &self.surveyor.admin;
        if node.is_broker {
            let brokers = admin.describe_cluster().await?.brokers;
            return Ok(brokers.iter().all(|broker| broker.id != node.id || broker.fenced));
        }

        let quorum = admin.describe_quorum().await?;
        let replicas = quorum.voters.iter().chain(&quorum.observers);
        Ok(replicas.filter(|replica| replica.id == node.id).all(|replica| lags(&quorum, replica)))
    }

    /// Fails if an obstacle blocks the rollout, and otherwise warns of each.
    fn check_obstacles(&self, rollout: &Rollout, inventory: &Inventory) -> Result<(), Failure> {
        let kafka_features = self.state.kafka_features(&self.args.state);
        let obstacles = rollout.obstacles(inventory, kafka_features.as_ref());

        let allowed = if self.args.allow_downtime { Severity::Downtime } else { Severity::Warning };
        let mut blocking = obstacles.iter().filter(|obstacle| obstacle.severity < allowed);
        if let Some(first) = blocking.next() {
            for other in blocking {
                self.terminal.warn(format!("also blocking: {}. {}", other.summary(), other.advice));
            }
            return Err(self.refusal(first));
        }

        for obstacle in &obstacles {
            self.terminal.warn(obstacle.summary());
        }
        Ok(())
    }

    fn confirm(&self, rollout: &Rollout) -> Result<(), Failure> {
        if let Some(ClusterNode { id, .. }) = &rollout.repair
            && self.target == Software::Kafka
        {
            self.terminal.warn(format!(
                "make sure that the disks of node {id} are not full; and if Ottla has crashed there, Kafka may refuse its \
                 directories until Ottla has been started and shut down cleanly"
            ));
        }

        if !self.args.yes && self.args.node.is_none() && rollout.repair.is_none() {
            let mut text = Text::default();
            text.table(&plan::steps_table(&rollout.planned));
            text.into_string().split('\n').for_each(|line| self.terminal.info(line));
        }

        let nodes = pluralize(rollout.planned.len(), "node");
        self.terminal.confirm(self.args.yes, &format!("Restart {nodes} with {}?", self.target))
    }

    async fn replace(&mut self, node: &ClusterNode) -> Result<(), Failure> {
        let id = node.id;
        let target = self.target;
        self.state.pending = Some(PendingStep { node: id.0, target });
        self.state.write(&self.args.state.state)?;
        self.hook.run(node, target, self.terminal).await?;

        let runs_target = async || match self.surveyor.query_node(node).await {
            Ok(report) if report.software == target => Ok(()),
            Ok(report) => Err(format!(
                "node {id} still runs {}; the hook must start $OTTLA_TARGET",
                report.software
            )),
            Err(reason) => Err(format!("node {id} has not come back up: {reason}")),
        };

        let hint = match target {
            Software::Ottla => {
                "See the node's log. Fix the problem, then run the same command to resume."
                    .to_owned()
            }
            Software::Kafka => format!(
                "See the node's log, and check the free space of its log.dirs and metadata.log.dir. If Kafka refuses the \
                 directories because Ottla must run first, first use `ottla migrate run --node {id}`. Then run the same command to resume."
            ),
        };
        self.waiter.poll_until_ok(runs_target).await.map_err(|failure| failure.with_hint(hint))
    }

    /// Waits until any node may be restarted, and completes the pending step. Returns the inventory of the nodes.
    async fn wait_until_settled(&mut self, nodes: &[ClusterNode]) -> Result<Inventory, Failure> {
        // Other brokers may still list a restarted one as in sync from before its restart, so it is asked too.
        let pending = self.state.pending.map(|step| step.node);
        let restarted = nodes.iter().find(|it| it.is_broker && Some(it.id.0) == pending);
        let restarted =
            restarted.map(|it| admin_for_brokers(&self.surveyor.admin, std::slice::from_ref(it)));

        let mut since = None;
        let mut inventory = Inventory::default();
        let mut have_voters_changed = false;
        let is_settled = async || {
            let admin = &self.surveyor.admin;
            let surveyor = &self.surveyor;
            let mut quorum = admin.describe_quorum().await.map_err(|error| error.to_string())?;
            have_voters_changed = !has_same_voters(&quorum, nodes);
            if have_voters_changed {
                return Ok(());
            }

            inventory = surveyor.query_nodes(nodes).await;
            for surveyed in &mut inventory.nodes {
                surveyed.node.is_quorum_leader = quorum.leader == Some(surveyed.node.id);
                if let Err(reason) = &surveyed.report {
                    return Err(format!("node {} is down: {reason}", surveyed.node.id));
                }
            }

            check_followers(surveyor, &inventory, &mut quorum).await?;
            check_quorum(&quorum, &mut since)?;
            for admin in restarted.iter().chain([admin]) {
                check_brokers(admin, nodes).await?;
            }
            Ok(())
        };

        self.waiter.poll_until_ok(is_settled).await?;
        if have_voters_changed {
            return Err(Failure::new(Exit::Conflict, "the quorum's voters have changed")
                .with_hint("No further nodes were restarted. Run the same command again."));
        }
        self.complete_step(&inventory).map(|()| inventory)
    }
}

/// Says how to resume before the process exits. It does not wait for a running hook.
fn exit_on_signal(terminal: Terminal) -> std::io::Result<()> {
    let mut signals = Signals::new()?;
    tokio::spawn(async move {
        let code = signals.next().await;
        terminal
            .warn("interrupted; a running hook continues. Run the same command again to resume.");
        std::process::exit(code.into());
    });
    Ok(())
}

/// The order of the steps and the obstacles were derived from the voters among `nodes`.
fn has_same_voters(quorum: &QuorumDescription, nodes: &[ClusterNode]) -> bool {
    let planned = BTreeSet::from_iter(nodes.iter().filter(|it| it.is_voter).map(|it| it.id));
    planned == quorum.voters.iter().map(|it| it.id).collect()
}

/// A leader reports the voters that run the other software as lagging. Checks those, and removes them from `quorum`.
async fn check_followers(
    surveyor: &Surveyor,
    inventory: &Inventory,
    quorum: &mut QuorumDescription,
) -> Result<(), String> {
    let runs_kafka =
        |id: NodeId| inventory.nodes.iter().any(|it| it.node.id == id && it.runs(Software::Kafka));
    if !quorum.leader.is_some_and(runs_kafka) {
        for voter in quorum.voters.iter_mut().filter(|it| runs_kafka(it.id)) {
            let observer = quorum.observers.iter().find(|it| it.id == voter.id);
            voter.last_caught_up = observer.and_then(|it| it.last_caught_up);
        }
        return Ok(());
    }
    quorum.voters.retain(|it| runs_kafka(it.id));
    // A standby names a controller only while it is caught up; a broker's listener names any broker as that.
    for standby in inventory.nodes.iter().filter(|it| it.node.is_voter && it.runs(Software::Ottla))
    {
        let node = &standby.node;
        let endpoint_type = if node.is_broker { BROKER_ENDPOINTS } else { CONTROLLER_ENDPOINTS };
        let request = DescribeClusterRequest { endpoint_type, ..Default::default() };
        let response = surveyor.connect(node).await?.send(&request).await;
        let named = NodeId::from_wire(response.map_err(|error| error.to_string())?.controller_id);
        if named.is_none() || !node.is_broker && named != quorum.leader {
            return Err(format!("controller {} has not caught up; see its log", node.id));
        }
    }
    Ok(())
}

async fn check_brokers(admin: &Admin, nodes: &[ClusterNode]) -> Result<(), String> {
    let brokers = admin.describe_cluster().await.map_err(|error| error.to_string())?.brokers;
    // Kafka 3.9 does not list fenced brokers.
    let is_live = |id| brokers.iter().any(|it| it.id == id && !it.fenced);
    match nodes.iter().find(|it| it.is_broker && !is_live(it.id)) {
        Some(fenced) => Err(format!("broker {} is fenced", fenced.id)),
        None => check_partitions(admin).await,
    }
}

#[cfg(test)]
mod tests;
