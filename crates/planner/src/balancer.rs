//! Automatic balancing: decides when the active controller plans, and executes the plan.
//!
//! It reacts to events, never to an imbalance as such, so it neither chases a changing load nor undoes an operator's
//! reassignments. Its only durable state is the set of brokers that have received their share. All timers restart with
//! a new controller, which can only delay an action.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use ottla_types::{MonoTime, NodeId, TopicPartition};

use crate::{Actions, Cluster, Goal, Liveness, Partition, Plan, Progress, Scheduler, plan};

/// The settings of automatic balancing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerRules {
    /// How long the brokers must be unchanged, with no move in progress, before anything but an evacuation starts.
    pub delay: Duration,
    /// How long a broker must be down before it is evacuated; `None` for never.
    pub dead_timeout: Option<Duration>,
    /// With more brokers down than this, none is evacuated.
    pub dead_brokers_max: usize,
    /// See [`Scheduler::new`].
    pub moves_per_broker: usize,
}

/// Why the balancer acts, most urgent first.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trigger {
    /// These brokers have been down for the configured time.
    Dead(BTreeSet<NodeId>),
    /// These brokers have a disk above the threshold.
    FullDisk(BTreeSet<NodeId>),
    /// These brokers are draining, and still have replicas.
    Draining(BTreeSet<NodeId>),
    /// These brokers have not received their share yet.
    Joined(BTreeSet<NodeId>),
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, ids) = match self {
            Self::Dead(ids) => ("dead", ids),
            Self::FullDisk(ids) => ("disk above the threshold on", ids),
            Self::Draining(ids) => ("draining", ids),
            Self::Joined(ids) => ("new", ids),
        };
        write!(f, "{what} {}", format_brokers(ids))
    }
}

/// Something to log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BalancerEvent {
    /// A plan has started.
    Started(Trigger, Progress),
    /// The plan that has started leaves these partitions in fewer racks.
    FewerRacks(Trigger, Vec<TopicPartition>),
    /// All moves of a plan have ended.
    Finished(Trigger, Progress),
    /// A plan was dropped because the brokers have changed. Its running moves continue.
    Abandoned(Trigger, Progress),
    /// The balancer cannot do all that it should, for this reason. Reported once while the reason lasts.
    Blocked(Trigger, String),
}

/// The result of one step.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BalancerOutput {
    /// A new value for the durable set of known brokers. Store it before performing the actions.
    pub known_brokers: Option<BTreeSet<NodeId>>,
    /// What to do; report the results to [`Balancer::scheduler`].
    pub actions: Actions,
    /// What to log.
    pub events: Vec<BalancerEvent>,
}

/// Statistics since the balancer was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerStats {
    /// Plans started.
    pub plans: u64,
    /// Moves completed.
    pub completed_moves: usize,
    /// Moves that ended without completing.
    pub failed_moves: usize,
    /// The number of triggers that the balancer cannot act on.
    pub blocked_triggers: usize,
    /// The progress of the current plan.
    pub current: Progress,
}

/// The automatic balancer of one controller epoch.
#[derive(Debug, Default)]
pub struct Balancer {
    /// For each broker, whether it is up, draining, in maintenance and cordoned.
    membership: BTreeMap<NodeId, [bool; 4]>,
    /// When the membership last changed or a move was last in progress.
    stable_since: MonoTime,
    /// The brokers that are down and have replicas.
    down_since: BTreeMap<NodeId, MonoTime>,
    /// After a plan with failed moves, nothing starts before this time.
    retry_at: MonoTime,
    execution: Option<Execution>,
    blocked: Vec<BalancerEvent>,
    stats: BalancerStats,
}

#[derive(Debug)]
struct Execution {
    trigger: Trigger,
    scheduler: Scheduler,
}

impl Balancer {
    /// Looks at the cluster. `known` is the stored value of [`BalancerOutput::known_brokers`].
    pub fn step(
        &mut self,
        now: MonoTime,
        cluster: &Cluster,
        known: &BTreeSet<NodeId>,
        rules: &BalancerRules,
    ) -> BalancerOutput {
        let mut output = BalancerOutput::default();
        let hosts = BTreeSet::from_iter(cluster.partitions.values().flat_map(Partition::target));
        let membership_changed = self.observe(now, cluster, &hosts);

        let mut new_known = known.clone();
        new_known.retain(|id| cluster.brokers.get(id).is_some_and(|broker| !broker.is_draining));

        let triggers = self.find_triggers(now, cluster, &hosts, known, rules);
        let is_preempted = triggers.first().is_some_and(|first| self.is_preempted_by(first));
        if (membership_changed || is_preempted)
            && let Some((trigger, progress)) = self.end_execution()
        {
            output.events.push(BalancerEvent::Abandoned(trigger, progress));
        }

        if self.execution.is_none() && self.retry_at <= now {
            self.start_first(now, cluster, triggers, rules, &mut output.events);
        }

        self.advance_execution(now, cluster, rules, &mut new_known, &mut output);

        output.known_brokers = (new_known != *known).then_some(new_known);
        output
    }

    /// Advances the running plan, if there is one, and ends it once it has finished. Updates the `known` brokers.
    fn advance_execution(
        &mut self,
        now: MonoTime,
        cluster: &Cluster,
        rules: &BalancerRules,
        known: &mut BTreeSet<NodeId>,
        output: &mut BalancerOutput,
    ) {
        let Some(Execution { trigger, scheduler }) = &mut self.execution else { return };
        self.stable_since = now;
        output.actions = scheduler.step(now, cluster);

        let progress = scheduler.progress();
        match trigger {
            // If an evacuated broker returns, it is filled like a new one.
            Trigger::Dead(ids) => known.retain(|id| !ids.contains(id)),
            Trigger::Joined(ids) if progress.is_finished() && progress.failed == 0 => {
                known.extend(&*ids)
            }
            Trigger::Joined(_) | Trigger::FullDisk(_) | Trigger::Draining(_) => {}
        }

        if progress.is_finished()
            && let Some((trigger, progress)) = self.end_execution()
        {
            self.retry_at = if progress.failed == 0 { now } else { now.after(rules.delay) };
            output.events.push(BalancerEvent::Finished(trigger, progress));
        }
    }

    /// The scheduler of the current plan.
    pub fn scheduler(&mut self) -> Option<&mut Scheduler> {
        self.execution.as_mut().map(|execution| &mut execution.scheduler)
    }

    /// Returns statistics for metrics.
    pub fn stats(&self) -> BalancerStats {
        let current = self.execution.as_ref().map(|it| it.scheduler.progress()).unwrap_or_default();
        BalancerStats {
            plans: self.stats.plans,
            completed_moves: self.stats.completed_moves + current.done,
            failed_moves: self.stats.failed_moves + current.failed,
            blocked_triggers: self.blocked.len(),
            current,
        }
    }

    /// Updates the timers, and returns whether the membership has changed.
    fn observe(&mut self, now: MonoTime, cluster: &Cluster, hosts: &BTreeSet<NodeId>) -> bool {
        let states = cluster.brokers.iter().map(|(id, it)| {
            (*id, [cluster.is_up(*id), it.is_draining, it.in_maintenance, it.is_cordoned])
        });
        let previous = std::mem::replace(&mut self.membership, states.collect());
        let has_changed = previous != self.membership;

        // A reassignment that waits for a broker to return must not hold up the balancer for ever.
        let is_copying = |it: &Partition| {
            it.is_moving() && it.leader.is_some() && it.target().all(|id| cluster.is_up(id))
        };
        if has_changed || cluster.partitions.values().any(is_copying) {
            self.stable_since = now;
        }

        let since = |id: &NodeId| {
            // Time in maintenance mode does not count, because that downtime is planned.
            let is_planned = cluster.brokers.get(id).is_some_and(|broker| broker.in_maintenance);
            match self.down_since.get(id) {
                Some(since) if !is_planned => *since,
                _ => now,
            }
        };
        self.down_since =
            hosts.iter().filter(|id| !cluster.is_up(**id)).map(|id| (*id, since(id))).collect();

        has_changed
    }

    fn find_triggers(
        &self,
        now: MonoTime,
        cluster: &Cluster,
        hosts: &BTreeSet<NodeId>,
        known: &BTreeSet<NodeId>,
        rules: &BalancerRules,
    ) -> Vec<Trigger> {
        let is_dead =
            |since: MonoTime| rules.dead_timeout.is_some_and(|timeout| timeout < now.since(since));
        let dead =
            BTreeSet::from_iter(self.down_since.iter().filter(|it| is_dead(*it.1)).map(|it| *it.0));
        let [mut full, mut draining, mut joined] = [const { BTreeSet::new() }; 3];
        for (id, broker) in &cluster.brokers {
            let is_full =
                broker.disks.iter().any(|disk| disk.is_above(cluster.disk_threshold_percent));
            full.extend(is_full.then_some(*id));
            draining.extend((broker.is_draining && hosts.contains(id)).then_some(*id));
            joined.extend((broker.is_balanced() && !known.contains(id)).then_some(*id));
        }
        let kinds = [Trigger::Dead, Trigger::FullDisk, Trigger::Draining, Trigger::Joined];
        let all = kinds.into_iter().zip([dead, full, draining, joined]);
        all.filter(|(_, ids)| !ids.is_empty()).map(|(kind, ids)| kind(ids)).collect()
    }

    /// Whether the running plan has to make way. It must not delay an evacuation, and may even be waiting for the dead
    /// broker.
    fn is_preempted_by(&self, trigger: &Trigger) -> bool {
        let Some(running) = &self.execution else { return false };
        let Trigger::Dead(dead) = trigger else { return false };

        if let Trigger::Dead(evacuating) = &running.trigger {
            return !dead.is_subset(evacuating);
        }

        let is_blocked = self
            .blocked
            .iter()
            .any(|event| matches!(event, BalancerEvent::Blocked(blocked, _) if blocked == trigger));
        !is_blocked
    }

    /// Starts a plan for the most urgent trigger that allows one.
    fn start_first(
        &mut self,
        now: MonoTime,
        cluster: &Cluster,
        triggers: Vec<Trigger>,
        rules: &BalancerRules,
        events: &mut Vec<BalancerEvent>,
    ) {
        let previously_blocked = std::mem::take(&mut self.blocked);
        let is_stable = rules.delay <= now.since(self.stable_since);

        for trigger in triggers {
            let is_evacuation = matches!(trigger, Trigger::Dead(_));
            if !is_stable && !is_evacuation {
                continue;
            }
            if let Some(reason) = self.find_objection(cluster, &trigger, rules) {
                self.blocked.push(BalancerEvent::Blocked(trigger, reason));
                continue;
            }

            let goal = match &trigger {
                Trigger::Dead(ids) | Trigger::Draining(ids) => Goal::Drain(ids.clone()),
                Trigger::FullDisk(_) => Goal::FreeDisks,
                Trigger::Joined(_) => Goal::Balance,
            };
            let mut plan = plan(cluster, &goal);
            plan.moves.retain(|it| !it.is_running);

            // New brokers are balanced only once, so most partitions must be able to take part.
            if goal == Goal::Balance && cluster.partitions.len() < 10 * plan.skipped {
                let reason = "over a tenth of the partitions have a replica that is out of sync";
                self.blocked.push(BalancerEvent::Blocked(trigger, reason.to_owned()));
                continue;
            }

            // The moves that are possible start even if others are not.
            if let Some(reason) = describe_shortfall(&plan, &goal) {
                self.blocked.push(BalancerEvent::Blocked(trigger.clone(), reason));
            }

            // An empty plan for new brokers still runs, because only a finished plan makes them known.
            if plan.moves.is_empty() && goal != Goal::Balance {
                continue;
            }

            let scheduler = Scheduler::new(plan.moves, Some(rules.moves_per_broker));
            events.push(BalancerEvent::Started(trigger.clone(), scheduler.progress()));
            if !plan.fewer_racks.is_empty() {
                events.push(BalancerEvent::FewerRacks(trigger.clone(), plan.fewer_racks));
            }
            self.stats.plans += 1;
            self.execution = Some(Execution { trigger, scheduler });
            break;
        }

        // Report each reason only once while it lasts.
        events.extend(self.blocked.iter().filter(|it| !previously_blocked.contains(it)).cloned());
    }

    /// The reason not to act on `trigger` now, if there is one.
    fn find_objection(
        &self,
        cluster: &Cluster,
        trigger: &Trigger,
        rules: &BalancerRules,
    ) -> Option<String> {
        let mut down = BTreeSet::from_iter(self.down_since.keys().copied());
        match trigger {
            Trigger::Dead(_) => {
                // Evacuated brokers still count here, so that a slowly spreading outage is not followed to its end.
                let members = cluster.brokers.iter().filter(|(_, broker)| !broker.is_draining);
                let (up, absent): (BTreeSet<_>, BTreeSet<_>) =
                    members.map(|(id, _)| *id).partition(|id| cluster.is_up(*id));
                let too_many_to_evacuate = self.down_since.len() > rules.dead_brokers_max;
                let is_outage = too_many_to_evacuate || up.len() <= absent.len();

                down.extend(absent);
                is_outage.then(|| {
                    format!(
                        "too many brokers are down ({}); start them, or drain those that are lost",
                        format_brokers(&down)
                    )
                })
            }
            Trigger::Joined(_) => {
                for (id, broker) in &cluster.brokers {
                    if broker.liveness == Liveness::Unresponsive || broker.in_maintenance {
                        down.insert(*id);
                    }
                }

                (!down.is_empty()).then(|| {
                    format!(
                        "waiting for {}: down, in maintenance mode or not reporting disk usage",
                        format_brokers(&down)
                    )
                })
            }
            Trigger::FullDisk(_) | Trigger::Draining(_) => None,
        }
    }

    fn end_execution(&mut self) -> Option<(Trigger, Progress)> {
        self.stats = self.stats();
        self.execution.take().map(|execution| (execution.trigger, self.stats.current))
    }
}

/// Why the plan does not reach its goal, if it does not.
fn describe_shortfall(plan: &Plan, goal: &Goal) -> Option<String> {
    if let Some((partition, obstacle)) = plan.blocked.first() {
        return Some(format!("cannot reassign {partition}: {obstacle}"));
    }
    if plan.moves.is_empty() && *goal == Goal::FreeDisks {
        return Some(
            "no replica can move to another disk; add disk space or delete data".to_owned(),
        );
    }
    None
}

fn format_brokers(ids: &BTreeSet<NodeId>) -> String {
    let noun = if ids.len() == 1 { "broker" } else { "brokers" };
    format!("{noun} {}", Vec::from_iter(ids.iter().map(NodeId::to_string)).join(", "))
}
