//! Replaces one node at a time, in either direction.

mod discovery;
mod rollout;

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::{Admin, Election, QuorumDescription};
use ottla_protocol::DescribeClusterRequest;
use ottla_types::{NodeId, Timestamp};

use self::discovery::{Discovered, Listing, Observations, Probe, next_probe};
use self::rollout::{Ending, Observation, Rollout, Step};
use super::hook::Hook;
use super::inspector::ClusterInspector;
use super::inventory::{Inventory, Software};
use super::obstacles::{Obstacle, Severity};
use super::state::{PendingStep, State, StateOptions};
use super::status::{self, Status};
use super::{mirrors, plan};
use crate::cluster::nodes::{ClusterNode, admin_for_brokers};
use crate::cluster::restart::Waiter;
use crate::cluster::safety::{check_partitions, check_quorum};
use crate::diagnosis::{LEADERLESS_ADVICE, lags};
use crate::{Exit, Failure, Reporter};

/// DescribeCluster's endpoint types.
const BROKER_ENDPOINTS: i8 = 1;
const CONTROLLER_ENDPOINTS: i8 = 2;

/// What a [`Migration`] does.
pub struct MigrationOptions {
    /// What the nodes are to run.
    pub target: Software,
    /// The shell command that stops one node, and starts the target in its place.
    pub command: String,
    /// The maximum number of nodes to replace.
    pub count: Option<u32>,
    /// The only node to replace, even if it is down.
    pub node: Option<NodeId>,
    /// How long to wait for a node to start or catch up.
    pub timeout_secs: u64,
    /// Whether to proceed although a restart makes partitions or the quorum unavailable.
    pub allow_downtime: bool,
    /// The state file, and the Kafka release to go back to.
    pub state: StateOptions,
}

/// What decides which nodes a command replaces.
#[derive(Clone, Copy)]
struct Selection {
    target: Software,
    /// `--node`.
    node: Option<NodeId>,
    /// `--count`.
    count: Option<u32>,
    /// The step that an earlier command has left pending.
    interrupted: Option<PendingStep>,
}

/// A migration to Ottla or back. No other one can use its state file until it is dropped.
pub struct Migration<'a> {
    options: &'a MigrationOptions,
    inspector: ClusterInspector<'a>,
    state: State,
    hook: Hook,
    waiter: Waiter<'a>,
    reporter: &'a dyn Reporter,
}

/// The restarts that [`Migration::prepare`] has found no blocking obstacle to.
pub struct PreparedRestarts {
    nodes: Vec<ClusterNode>,
    inventory: Inventory,
    rollout: Rollout,
}

impl PreparedRestarts {
    /// The steps to confirm. Only their number is binding, because each node is chosen just before its restart.
    pub fn steps(&self) -> &[plan::Step] {
        &self.rollout.planned
    }

    /// Whether the first step replaces a node without which the cluster cannot settle.
    pub fn starts_with_repair(&self) -> bool {
        self.rollout.repair.is_some()
    }
}

impl<'a> Migration<'a> {
    /// Waits for the lock of the state file, and reads that file.
    pub async fn open(
        options: &'a MigrationOptions,
        inspector: ClusterInspector<'a>,
    ) -> Result<Self, Failure> {
        let path = &options.state.path;
        let reporter = inspector.reporter;
        let waiter = Waiter { timeout_secs: options.timeout_secs, reporter };

        let hook = Hook::lock(&options.command, path, waiter).await?;
        let state = State::read(path, inspector.admin.describe_cluster().await?.id)?;
        Ok(Self { options, inspector, state, hook, waiter, reporter })
    }

    /// Plans the restarts, and changes nothing. Fails if an obstacle blocks them, and otherwise warns of each.
    pub async fn prepare(&mut self) -> Result<PreparedRestarts, Failure> {
        let selection = Selection {
            target: self.options.target,
            node: self.options.node,
            count: self.options.count,
            interrupted: self.state.pending,
        };

        let Discovered { nodes, repair } = self.discover(&selection).await?;
        if let Some(id) = selection.node
            && nodes.iter().all(|node| node.id != id)
        {
            let message = format!("node {id} is neither a broker nor a voter");
            return Err(Failure::new(Exit::NotFound, message));
        }

        // The migration also takes down the broker that the user has named.
        self.inspector.admin = admin_for_brokers(&self.inspector.admin, &nodes);
        let inventory = self.inspector.query_all(&nodes).await?;
        self.state.warn_if_missing(&self.options.state.path, &inventory, self.reporter);
        self.state.record_release(&self.options.state);
        self.state.record(&inventory);

        let rollout = Rollout::new(selection, &inventory, repair);
        if !rollout.planned.is_empty() {
            self.check_obstacles(&rollout, &inventory)?;
            self.warn_before_repair(&rollout);
        }
        Ok(PreparedRestarts { nodes, inventory, rollout })
    }

    /// Replaces the nodes, and returns the status after the last step.
    pub async fn execute(&mut self, restarts: PreparedRestarts) -> Result<Status, Failure> {
        let PreparedRestarts { nodes, inventory, rollout } = restarts;

        let inventory = match self.take_steps(rollout, &nodes, inventory).await? {
            Ending::Unchanged => self.check_result().await?,
            Ending::SettleAndElectLeaders => {
                self.wait_until_settled(&nodes).await?;
                self.elect_preferred_leaders().await;
                self.check_result().await?
            }
            Ending::OtherNodeDown(other) => self.finish_without_settling(&nodes, other).await?,
        };

        Ok(status::summarize(&inventory, &self.state, &self.options.state))
    }

    /// Runs the probes that [`next_probe`] asks for.
    async fn discover(&self, selection: &Selection) -> Result<Discovered, Failure> {
        let stored = self.state.nodes();
        let mut observed = Observations::default();
        loop {
            match next_probe(selection, &stored, &observed) {
                Probe::ConnectToInterruptedNode(node) => {
                    observed.interrupted_node_responds = Some(self.responds(&node).await);
                }
                Probe::ListNodes => {
                    let listed = self.inspector.try_list_nodes(&stored).await?;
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
                Step::Connect(node) => match self.inspector.connect(&node).await {
                    Ok(_) => Observation::NodeResponds,
                    Err(_) => Observation::NodeDown,
                },
                Step::FindController => match self.inspector.list_nodes().await {
                    Err(failure) if failure.exit == Exit::Connection => Observation::NoController,
                    _ => Observation::ControllerActive,
                },
                Step::WaitUntilSettled => {
                    let settled = self.wait_until_settled(nodes).await;
                    inventory = settled.map_err(|failure| self.explain_wait(failure))?;
                    Observation::Settled
                }
                Step::QueryFreeSpace => {
                    self.inspector.query_log_dirs(&mut inventory).await?;
                    Observation::FreeSpace
                }
                Step::Replace(node) => {
                    if self.options.target == Software::Kafka {
                        mirrors::remove_feature(&self.inspector, &inventory, self.waiter).await?;
                    }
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
        let target = self.options.target;
        let id = node.id;
        let roles = node.roles();
        self.reporter.info(&format!("[{number}/{total}] starting {target} on node {id} ({roles})"));
    }

    async fn elect_preferred_leaders(&self) {
        if let Err(error) = self.inspector.admin.elect_leaders(Election::Preferred, None).await {
            let retry = "run `ottla partition elect` to retry";
            self.reporter.warn(&format!("preferred leader election failed; {retry}: {error}"));
        }
    }

    /// Returns a new inventory. Fails if a command for the whole cluster has left a node out.
    async fn check_result(&self) -> Result<Inventory, Failure> {
        let nodes = self.inspector.list_nodes().await?;
        let inventory = self.inspector.query_all(&nodes).await?;

        let is_whole_cluster = self.options.count.is_none() && self.options.node.is_none();
        if is_whole_cluster && let Some(left) = inventory.steps(self.options.target).first() {
            let message = format!("node {} does not run {} yet", left.id, self.options.target);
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
        let inventory = self.inspector.query_all(nodes).await?;
        self.complete_step(&inventory)?;
        self.reporter.warn(&format!("node {other} was down too; start it, or pass --node {other}"));
        Ok(inventory)
    }

    fn complete_step(&mut self, inventory: &Inventory) -> Result<(), Failure> {
        self.state.record(inventory);
        self.state.pending = None;
        self.state.write(&self.options.state.path)
    }

    async fn responds(&self, node: &ClusterNode) -> bool {
        self.inspector.connect(node).await.is_ok()
    }

    /// A node that never catches up is a likely reason to go back, but it also blocks the wait before its own step.
    fn explain_wait(&self, failure: Failure) -> Failure {
        if self.options.target == Software::Ottla || failure.exit != Exit::Unhealthy {
            return failure;
        }
        failure.with_hint(
            "No further nodes were restarted. Fix the problem, then run the same command again. To replace an Ottla node that \
             does not catch up, shut it down, and pass --node.",
        )
    }

    fn refusal(&self, obstacle: &Obstacle) -> Failure {
        let message = format!("cannot migrate to {}: {}", self.options.target, obstacle.summary());
        Failure::new(Exit::Conflict, message).with_hint(obstacle.advice)
    }

    /// Whether the cluster has lost contact with a node.
    async fn is_missed_by_cluster(&self, node: &ClusterNode) -> Result<bool, Failure> {
        let admin = &self.inspector.admin;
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
        let kafka_features = self.state.kafka_features(&self.options.state);
        let obstacles = rollout.obstacles(inventory, kafka_features.as_ref());

        let allowed =
            if self.options.allow_downtime { Severity::Downtime } else { Severity::Warning };
        let mut blocking = obstacles.iter().filter(|obstacle| obstacle.severity < allowed);
        if let Some(first) = blocking.next() {
            for other in blocking {
                self.reporter.warn(&format!(
                    "also blocking: {}. {}",
                    other.summary(),
                    other.advice
                ));
            }
            return Err(self.refusal(first));
        }

        for obstacle in &obstacles {
            self.reporter.warn(&obstacle.summary());
        }
        Ok(())
    }

    fn warn_before_repair(&self, rollout: &Rollout) {
        if let Some(ClusterNode { id, .. }) = &rollout.repair
            && self.options.target == Software::Kafka
        {
            self.reporter.warn(&format!(
                "make sure that the disks of node {id} are not full; and if Ottla has crashed there, Kafka may refuse its \
                 directories until Ottla has been started and shut down cleanly"
            ));
        }
    }

    async fn replace(&mut self, node: &ClusterNode) -> Result<(), Failure> {
        let id = node.id;
        let target = self.options.target;
        self.state.pending = Some(PendingStep { node: id.0, target });
        self.state.write(&self.options.state.path)?;
        self.hook.run(node, target, self.reporter).await?;

        let runs_target = async || match self.inspector.query_node(node).await {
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
            restarted.map(|it| admin_for_brokers(&self.inspector.admin, std::slice::from_ref(it)));

        let mut since = None;
        let mut inventory = None;
        let poll = async || {
            inventory =
                check_settled(&self.inspector, nodes, restarted.as_ref(), &mut since).await?;
            Ok(())
        };
        self.waiter.poll_until_ok(poll).await?;

        let Some(inventory) = inventory else {
            return Err(Failure::new(Exit::Conflict, "the quorum's voters have changed")
                .with_hint("No further nodes were restarted. Run the same command again."));
        };
        self.complete_step(&inventory)?;
        Ok(inventory)
    }
}

/// The order of the steps and the obstacles were derived from the voters among `nodes`.
fn has_same_voters(quorum: &QuorumDescription, nodes: &[ClusterNode]) -> bool {
    let planned = BTreeSet::from_iter(nodes.iter().filter(|it| it.is_voter).map(|it| it.id));
    planned == quorum.voters.iter().map(|it| it.id).collect()
}

/// A leader reports the voters that run the other software as lagging. Checks those, and removes them from `quorum`.
async fn check_followers(
    inspector: &ClusterInspector<'_>,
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
        let response = inspector.connect(node).await?.send(&request).await;
        let named = NodeId::from_wire(response.map_err(|error| error.to_string())?.controller_id);
        if named.is_none() || !node.is_broker && named != quorum.leader {
            return Err(format!("controller {} has not caught up; see its log", node.id));
        }
    }
    Ok(())
}

/// Returns the inventory if any node may be restarted, `None` if the quorum's voters have changed, and otherwise the
/// reason to wait. `since` is the state that [`check_quorum`] keeps between polls.
async fn check_settled(
    inspector: &ClusterInspector<'_>,
    nodes: &[ClusterNode],
    restarted: Option<&Admin>,
    since: &mut Option<Timestamp>,
) -> Result<Option<Inventory>, String> {
    let admin = &inspector.admin;
    let mut quorum = admin.describe_quorum().await.map_err(|error| error.to_string())?;
    if !has_same_voters(&quorum, nodes) {
        return Ok(None);
    }

    let mut inventory = inspector.query_nodes(nodes).await;
    for inspected in &mut inventory.nodes {
        inspected.node.is_quorum_leader = quorum.leader == Some(inspected.node.id);
        if let Err(reason) = &inspected.report {
            return Err(format!("node {} is down: {reason}", inspected.node.id));
        }
    }

    check_followers(inspector, &inventory, &mut quorum).await?;
    check_quorum(&quorum, since)?;
    for admin in restarted.into_iter().chain([admin]) {
        check_brokers(admin, nodes).await?;
    }
    Ok(Some(inventory))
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
