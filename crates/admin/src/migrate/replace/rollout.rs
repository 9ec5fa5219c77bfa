//! Chooses the next node to restart, as a pure function of the inventory and the latest observation.

use ottla_types::NodeId;

use super::Selection;
use crate::cluster::nodes::ClusterNode;
use crate::migrate::inventory::{FeatureRanges, Inventory, Software};
use crate::migrate::obstacles::{self, Obstacle};
use crate::migrate::plan;

/// The restarts of one command, and how far they have got.
pub(super) struct Rollout {
    selection: Selection,
    /// The node to replace first, without waiting for the cluster to settle.
    pub(super) repair: Option<ClusterNode>,
    /// The steps to confirm. Only their number is binding, because each node is chosen just before its restart.
    pub(super) planned: Vec<plan::Step>,
    /// How many of them were taken or skipped.
    pub(super) completed: usize,
}

/// The latest observation since the previous restart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Observation {
    Nothing,
    NodeDown,
    NodeResponds,
    NoController,
    ControllerActive,
    /// The cluster has settled, and the inventory is from that moment.
    Settled,
    /// The inventory of the settled cluster also has the nodes' free space.
    FreeSpace,
}

/// What to do next.
pub(super) enum Step {
    /// Connect to the node to repair, which may have come up meanwhile.
    Connect(ClusterNode),
    /// Wait for an active controller, for the full timeout.
    FindController,
    WaitUntilSettled,
    QueryFreeSpace,
    Replace(ClusterNode),
    /// Count a planned step as completed, and restart nothing.
    Skip,
    Refuse(Obstacle),
    Finish(Ending),
}

/// What is left to do after the last restart.
pub(super) enum Ending {
    /// No node was restarted, by this command or by an interrupted one.
    Unchanged,
    SettleAndElectLeaders,
    /// The cluster cannot settle without this node, which was down too.
    OtherNodeDown(NodeId),
}

impl Rollout {
    /// Ignores `repair` if that node already runs the target.
    pub(super) fn new(selection: Selection, inventory: &Inventory, repair: Option<NodeId>) -> Self {
        let remaining = inventory.steps(selection.target);
        let repair = remaining.into_iter().find(|node| Some(node.id) == repair).cloned();

        let mut planned = plan::steps(inventory, selection.target);
        if let Some(id) = selection.node {
            planned.retain(|step| step.node == id.0);
        }

        if let Some(count) = selection.count {
            // An interrupted step counts, so that repeating the command does not add a second canary.
            let has_finished = selection.interrupted.is_some_and(|interrupted| {
                interrupted.target == selection.target
                    && planned.iter().all(|step| step.node != interrupted.node)
            });
            planned.truncate((count as usize).saturating_sub(usize::from(has_finished)));
        }

        Self { selection, repair, planned, completed: 0 }
    }

    /// The obstacles to the planned steps, most severe first. `kafka` are the features of the release to go back to.
    pub(super) fn obstacles(
        &self,
        inventory: &Inventory,
        kafka: Option<&FeatureRanges>,
    ) -> Vec<Obstacle> {
        let target = self.selection.target;
        let mut found = match target {
            Software::Ottla => obstacles::to_ottla(inventory),
            Software::Kafka => obstacles::to_kafka(inventory, kafka),
        };

        if let Some(node) = &self.repair {
            let is_only_step = self.planned.len() == 1;
            obstacles::lower_for_repair(&mut found, inventory, node.id, target, is_only_step);
        }
        found
    }

    pub(super) fn next_step(&self, inventory: &Inventory, observed: Observation) -> Step {
        if self.completed == self.planned.len() {
            return Step::Finish(self.ending(inventory));
        }

        let repair = if self.completed == 0 { self.repair.as_ref() } else { None };
        if let Some(node) = repair {
            match observed {
                Observation::Nothing => return Step::Connect(node.clone()),
                // A node that responds is restarted without the checks only if there is no controller.
                Observation::NodeResponds => return Step::FindController,
                Observation::NodeDown | Observation::NoController => {
                    return Step::Replace(node.clone());
                }
                Observation::ControllerActive | Observation::Settled | Observation::FreeSpace => {}
            }
        }

        if !matches!(observed, Observation::Settled | Observation::FreeSpace) {
            return Step::WaitUntilSettled;
        }

        // A node that no longer needs its repair keeps its step, so that `--count` adds no other node.
        let required = repair.map(|node| node.id).or(self.selection.node);
        let remaining = inventory.steps(self.selection.target);
        let next = remaining.into_iter().find(|node| required.is_none_or(|id| id == node.id));
        let node = match next {
            Some(node) => node,
            None if repair.is_some() => return Step::Skip,
            None => return Step::Finish(self.ending(inventory)),
        };

        // A disk may have filled up since the start of the command.
        if observed != Observation::FreeSpace {
            return Step::QueryFreeSpace;
        }

        match obstacles::full_disk(inventory, node.id) {
            Some(obstacle) => Step::Refuse(obstacle),
            None => Step::Replace(node.clone()),
        }
    }

    fn ending(&self, inventory: &Inventory) -> Ending {
        if self.planned.is_empty() {
            return match self.selection.interrupted {
                Some(_) => Ending::SettleAndElectLeaders,
                None => Ending::Unchanged,
            };
        }

        let repaired = self.repair.as_ref().map(|node| node.id);
        let mut down = inventory.nodes.iter().filter(|inspected| inspected.report.is_err());
        match down.find(|inspected| Some(inspected.node.id) != repaired) {
            Some(other) => Ending::OtherNodeDown(other.node.id),
            None => Ending::SettleAndElectLeaders,
        }
    }
}
