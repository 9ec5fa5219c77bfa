//! State shared by all threads of a run: the controller, the machines, the model, and the first violation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_metadata::controller::{Request, Response};
use ottla_metadata::{ImageDelta, PartitionState};
use ottla_node_context::SharedImage;
use ottla_partitions::PartitionId;
use ottla_sys::threads::Thread;
use ottla_types::NodeId;
use parking_lot::Mutex;

use crate::controller::ActiveController;
use crate::history::History;
use crate::host::Host;
use crate::plan::Plan;
use crate::process::{Broker, Process};
use crate::scheduler::{Signal, now};

/// Event counts, by name.
pub type EventCounts = BTreeMap<String, u64>;

/// The stages of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Faults,
    Recovery,
    Finished,
}

/// Results that outlive a run.
#[derive(Debug, Default)]
pub(crate) struct RunResults {
    pub(crate) violation: Option<String>,
    pub(crate) counts: EventCounts,
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    state: Mutex<State>,
    findings: Arc<Mutex<RunResults>>,
    /// Notified when the metadata changes.
    pub(crate) published: Signal,
    stage_changed: Signal,
}

pub(crate) struct State {
    pub(crate) stage: Stage,
    pub(crate) controller: ActiveController,
    pub(crate) hosts: Vec<Host>,
    pub(crate) history: History,
}

impl State {
    pub(crate) fn host(&mut self, id: NodeId) -> &mut Host {
        self.hosts.iter_mut().find(|host| host.id == id).expect("every broker has a host")
    }

    /// The committed state of a partition.
    pub(crate) fn partition(&self, (topic, index): PartitionId) -> Option<Arc<PartitionState>> {
        self.controller.image.topic_by_id(topic)?.partitions.get(&index).cloned()
    }
}

impl World {
    pub(crate) fn new(plan: Plan, findings: Arc<Mutex<RunResults>>) -> Arc<Self> {
        let hosts = (1..=plan.brokers).map(|id| Host::new(NodeId(id), &plan)).collect();
        let (controller, history) = (ActiveController::new(), History::default());
        let state = Mutex::new(State { stage: Stage::Faults, controller, hosts, history });
        Arc::new(Self {
            plan,
            state,
            findings,
            published: Signal::new(),
            stage_changed: Signal::new(),
        })
    }

    /// Accesses the shared state without yielding to another thread.
    pub(crate) fn with_state<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.state.try_lock().expect("no thread yields while holding the state lock"))
    }

    pub(crate) fn spawn(
        self: &Arc<Self>,
        name: String,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> Thread {
        let world = self.clone();
        Thread::spawn(name, move || work(&world)).expect("simulated threads always start")
    }

    pub(crate) fn stage(&self) -> Stage {
        self.with_state(|state| state.stage)
    }

    pub(crate) fn enter_stage(&self, stage: Stage) {
        self.with_state(|state| state.stage = state.stage.max(stage));
        self.stage_changed.notify();
    }

    /// Sleeps for `time`, or until the run is past `stage`. Returns false if it is past `stage`.
    pub(crate) fn sleep_in_stage(&self, stage: Stage, time: Duration) -> bool {
        let until = now() + time;
        while self.stage() <= stage && self.stage_changed.wait(until.saturating_sub(now())) {}
        self.stage() <= stage
    }

    /// Records a violation, and ends the run.
    pub(crate) fn report_violation(&self, description: impl std::fmt::Display) {
        if self.stage() < Stage::Finished {
            tracing::error!("VIOLATION: {description}");
            self.findings.lock().violation =
                Some(format!("at {:.3} s: {description}", now().as_secs_f64()));
            self.enter_stage(Stage::Finished);
        }
    }

    pub(crate) fn count_event(&self, event: &str, times: usize) {
        let counts = &mut self.findings.lock().counts;
        match counts.get_mut(event) {
            Some(count) => *count += times as u64,
            None => _ = counts.insert(event.to_owned(), times as u64),
        }
    }

    pub(crate) fn image(&self) -> SharedImage {
        self.with_state(|state| state.controller.image.clone())
    }

    /// All partitions in the committed metadata.
    pub(crate) fn partitions(&self) -> Vec<(PartitionId, Arc<PartitionState>)> {
        let (image, mut all) = (self.image(), Vec::new());
        for topic in image.topics().values() {
            all.extend(
                topic.partitions.iter().map(|(index, state)| ((topic.id, *index), state.clone())),
            );
        }
        all.sort_by_key(|(id, _)| *id);
        all
    }

    pub(crate) fn broker_ids(&self) -> Vec<NodeId> {
        (1..=self.plan.brokers).map(NodeId).collect()
    }

    /// The broker with this id, if it has opened its directories and is not shutting down.
    pub(crate) fn broker(&self, id: NodeId) -> Option<Arc<Broker>> {
        self.with_state(|state| state.host(id).process.as_deref().and_then(Process::broker))
    }

    pub(crate) fn send_to_controller(&self, request: Request) -> Response {
        self.with_controller(|controller| controller.handle(request))
    }

    /// Calls the controller and publishes the resulting metadata.
    pub(crate) fn with_controller<T>(&self, call: impl FnOnce(&mut ActiveController) -> T) -> T {
        self.with_state(|State { controller, history, .. }| {
            let before = controller.image.clone();
            let result = call(controller);
            if before.end() == controller.image.end() {
                return result;
            }
            for changed in ImageDelta::between(&before, &controller.image).partitions {
                let (Some(old), Some(new)) = (&changed.state.old, &changed.state.new) else { continue };
                let PartitionState { leader, leader_epoch, replicas, isr, elr, recovery, .. } = &**new;
                let (topic, index) = (&changed.topic.name, changed.partition);
                tracing::info!(?leader, %leader_epoch, ?replicas, ?isr, ?elr, ?recovery, "metadata of {topic}-{index}");
                let history = history.partition_mut((changed.topic.id, index));
                for node in old.replicas.iter().filter(|node| !new.replicas.contains(node)) {
                    history.reported_durable.remove(node);
                    history.unassigned_at.insert(*node, controller.image.end());
                }
            }
            self.published.notify();
            result
        })
    }
}
