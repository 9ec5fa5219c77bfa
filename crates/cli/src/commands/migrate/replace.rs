//! `ottla migrate run` and `ottla migrate back`: replace one node at a time.

use std::collections::BTreeSet;

use ottla_cli_support::{Signals, pluralize};
use ottla_client::{Admin, Election, QuorumDescription};
use ottla_protocol::DescribeClusterRequest;
use ottla_types::NodeId;

use super::hook::Hook;
use super::inventory::{Inventory, Software, SurveyedNode, Surveyor};
use super::obstacles::{self, Obstacle, Severity};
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

/// Twice Kafka's default `broker.session.timeout.ms`.
const CRASH_DETECTION_SECONDS: u32 = 18;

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
        let (nodes, urgent) = self.list_nodes().await?;
        if let Some(id) = self.args.node.filter(|id| nodes.iter().all(|it| it.id.0 != *id)) {
            return Err(Failure::new(
                Exit::NotFound,
                format!("node {id} is neither a broker nor a voter"),
            ));
        }

        // The migration also takes down the broker that the user has named.
        self.surveyor.admin = admin_for_brokers(&self.surveyor.admin, &nodes);
        let mut inventory = self.surveyor.query_all(&nodes).await?;
        self.state.warn_if_missing(&self.args.state.state, &inventory, self.terminal);
        self.state.record_release(&self.args.state);
        self.state.record(&inventory);

        let down = urgent.filter(|id| inventory.steps(self.target).iter().any(|it| it.id.0 == *id));
        let total = self.confirm(&inventory, down)?;
        exit_on_signal(self.terminal)?;

        for number in 1..=total {
            let urgent = nodes.iter().find(|it| number == 1 && Some(it.id.0) == down);
            let node = match urgent {
                Some(node) if self.is_still_urgent(node).await => node.clone(),
                _ => {
                    let settled = self.wait_until_settled(&nodes).await;
                    inventory = settled.map_err(|failure| self.explain_wait(failure))?;

                    // An urgent node that has come up meanwhile keeps its step, so that `--count` adds no other node.
                    let chosen = urgent.map(|it| it.id.0).or(self.args.node);
                    let mut steps = inventory.steps(self.target).into_iter();
                    let next = steps.find(|it| chosen.is_none_or(|id| id == it.id.0));
                    let Some(next) = next else { if urgent.is_some() { continue } else { break } };
                    let next = next.clone();
                    self.check_free_space(&mut inventory, next.id).await?;
                    next
                }
            };

            let id = node.id;
            let roles = node.roles();
            let target = self.target;
            self.terminal
                .info(format!("[{number}/{total}] starting {target} on node {id} ({roles})"));
            self.replace(&node).await?;
        }

        let is_also_down =
            |surveyed: &&SurveyedNode| surveyed.report.is_err() && Some(surveyed.node.id.0) != down;
        if total > 0
            && let Some(other) = inventory.nodes.iter().find(is_also_down)
        {
            return self.finish_without_settling(&nodes, other.node.id).await;
        }

        if total > 0 || self.state.pending.is_some() {
            self.wait_until_settled(&nodes).await?;
            if let Err(error) = self.surveyor.admin.elect_leaders(Election::Preferred, None).await {
                let retry = "run `ottla partition elect` to retry";
                self.terminal.warn(format!("preferred leader election failed; {retry}: {error}"));
            }
        }

        let inventory = self.surveyor.query_all(&self.surveyor.list_nodes().await?).await?;
        match inventory.steps(self.target).first() {
            Some(left) if self.args.count.is_none() && self.args.node.is_none() => {
                Err(Failure::new(
                    Exit::Unhealthy,
                    format!("node {} does not run {} yet", left.id, self.target),
                )
                .with_hint("It has joined or failed meanwhile. Run the same command again."))
            }
            _ => Ok(inventory),
        }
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

    /// Lists the nodes, and the one to replace without waiting, because the cluster cannot settle as it is. That is the node
    /// of an interrupted step or of `--node`, if it is down, or if it is a voter and the quorum has no leader.
    async fn list_nodes(&self) -> Result<(Vec<ClusterNode>, Option<u32>), Failure> {
        let pending = self.state.pending.map(|step| step.node);
        let chosen = self.args.node.or(pending);
        let stored = self.state.nodes();
        let find = |nodes: &[ClusterNode]| nodes.iter().find(|it| Some(it.id.0) == chosen).cloned();

        if let Some(node) = find(&stored)
            && chosen == pending
            && self.surveyor.connect(&node).await.is_err()
        {
            return Ok((stored, chosen));
        }

        let nodes = match self.surveyor.try_list_nodes(&stored).await? {
            None if find(&stored).is_some_and(|it| it.is_voter) => return Ok((stored, chosen)),
            None => {
                let failure = Failure::new(Exit::Connection, "there is no active controller");
                return Err(failure.with_hint(LEADERLESS_ADVICE));
            }
            // Kafka 3.9 does not list a fenced broker, and so a combined node would pass for a controller.
            Some(listed) => match find(&stored)
                .filter(|it| it.is_broker && find(&listed).is_none_or(|now| !now.is_broker))
            {
                Some(_) => stored,
                None => listed,
            },
        };

        let is_down = match find(&nodes) {
            Some(node) => {
                self.surveyor.connect(&node).await.is_err() && self.is_missed_soon(&node).await?
            }
            None => false,
        };
        let urgent = if is_down { chosen } else { None };
        Ok((nodes, urgent))
    }

    /// A node that responds is restarted without the checks only if there is no controller within the full timeout.
    async fn is_still_urgent(&self, node: &ClusterNode) -> bool {
        self.surveyor.connect(node).await.is_err()
            || self.surveyor.list_nodes().await.is_err_and(|it| it.exit == Exit::Connection)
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

    /// A disk may have filled up since the start of the command.
    async fn check_free_space(
        &self,
        inventory: &mut Inventory,
        next: NodeId,
    ) -> Result<(), Failure> {
        self.surveyor.query_log_dirs(inventory).await?;
        obstacles::full_disk(inventory, next).map_or(Ok(()), |it| Err(self.refusal(&it)))
    }

    fn refusal(&self, obstacle: &Obstacle) -> Failure {
        let message = format!("cannot migrate to {}: {}", self.target, obstacle.summary());
        Failure::new(Exit::Conflict, message).with_hint(obstacle.advice)
    }

    /// The cluster notices a crash only after a session timeout.
    async fn is_missed_soon(&self, node: &ClusterNode) -> Result<bool, Failure> {
        for _ in 0..CRASH_DETECTION_SECONDS {
            if self.is_missed_by_cluster(node).await? {
                return Ok(true);
            }
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
        Ok(false)
    }

    /// Whether the cluster has lost contact with a node too; a firewall may keep only this process from reaching it.
    async fn is_missed_by_cluster(&self, node: &ClusterNode) -> Result<bool, Failure> {
        let admin = &self.surveyor.admin;
        if node.is_broker {
            return Ok(admin
                .describe_cluster()
                .await?
                .brokers
                .iter()
                .all(|it| it.id != node.id || it.fenced));
        }
        let quorum = admin.describe_quorum().await?;
        Ok(quorum
            .voters
            .iter()
            .chain(&quorum.observers)
            .filter(|it| it.id == node.id)
            .all(|it| lags(&quorum, it)))
    }

    /// Checks for obstacles and asks for confirmation. Returns the number of nodes to replace.
    fn confirm(&self, inventory: &Inventory, down: Option<u32>) -> Result<usize, Failure> {
        let mut steps = plan::steps(inventory, self.target);
        steps.retain(|step| self.args.node.is_none_or(|id| id == step.node));

        // An interrupted step counts, so that repeating the command does not add a second canary.
        let has_finished = |step: PendingStep| {
            step.target == self.target && steps.iter().all(|it| it.node != step.node)
        };
        let finished = usize::from(self.state.pending.is_some_and(has_finished));
        steps.truncate(self.args.count.map_or(usize::MAX, |count| count as usize - finished));
        if steps.is_empty() {
            return Ok(0);
        }

        let mut obstacles = match self.target {
            Software::Ottla => obstacles::to_ottla(inventory),
            Software::Kafka => {
                obstacles::to_kafka(inventory, self.state.kafka_features(&self.args.state).as_ref())
            }
        };
        if let Some(id) = down.map(NodeId) {
            obstacles::lower_for_repair(
                &mut obstacles,
                inventory,
                id,
                self.target,
                steps.len() == 1,
            );
        }

        let allowed = if self.args.allow_downtime { Severity::Downtime } else { Severity::Warning };
        if let Some(first) = obstacles.first().filter(|it| it.severity < allowed) {
            let others = obstacles.iter().skip(1).filter(|it| it.severity < allowed);
            others.for_each(|it| {
                self.terminal.warn(format!("also blocking: {}. {}", it.summary(), it.advice))
            });
            return Err(self.refusal(first));
        }

        obstacles.iter().for_each(|it| self.terminal.warn(it.summary()));
        if let Some(id) = down
            && self.target == Software::Kafka
        {
            self.terminal.warn(format!(
                "make sure that the disks of node {id} are not full; and if Ottla has crashed there, Kafka may refuse its \
                 directories until Ottla has been started and shut down cleanly"
            ));
        }

        if !self.args.yes && self.args.node.is_none() && down.is_none() {
            let mut text = Text::default();
            text.table(&plan::steps_table(&steps));
            text.into_string().split('\n').for_each(|line| self.terminal.info(line));
        }

        let question = format!("Restart {} with {}?", pluralize(steps.len(), "node"), self.target);
        self.terminal.confirm(self.args.yes, &question).map(|()| steps.len())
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
