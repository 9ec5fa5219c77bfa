//! One step of the balancer: collects reports, runs the pure [`Balancer`], and turns its output into requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_codec::{Message as _, Reader, encode_to_bytes};
use ottla_config::{BalancerConfig, Layers};
use ottla_metadata::controller::{
    AlterConfigs, AlterReassignments, ConfigOp, ElectLeaders, Outcome, Request, Response,
    format_broker_ids, parse_broker_ids,
};
use ottla_metadata::{ClusterImage, ConfigResource};
use ottla_node_context::NodeContext;
use ottla_planner::throttle::{Change, Changes, Traffic};
use ottla_planner::{Actions, Balancer, BalancerEvent, BalancerRules, Cluster};
use ottla_types::{
    BrokerEpoch, MonoTime, NodeId, Offset, PartitionIndex, TopicName, TopicPartition,
};

use super::wire::{UsageReport, UsageRequest};
use super::{BalancerHandle, snapshot};

const KNOWN_BROKERS_KEY: &str = "ottla.balancer.known.brokers";
/// How long a broker may take to report before it counts as unresponsive.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// Unused throttles are removed if two sweeps in a row find them, because a client sets them before it starts a move.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Driver {
    node: Arc<NodeContext>,
    handle: BalancerHandle,
    /// The settings, and the layers that they were read from.
    config: BalancerConfig,
    layers: Arc<Layers>,
    balancer: Balancer,
    /// The active brokers.
    brokers: BTreeMap<NodeId, BrokerUsage>,
    next_check: MonoTime,
    next_sweep: MonoTime,
    unused_throttles: Changes,
}

struct BrokerUsage {
    epoch: BrokerEpoch,
    report: Option<(MonoTime, UsageReport)>,
    /// Since when a report has been outstanding.
    requested_at: Option<MonoTime>,
}

/// The config changes for the throttles of one step.
struct ThrottleChanges {
    released: Changes,
    applied: Changes,
}

impl Driver {
    pub(super) fn new(node: Arc<NodeContext>, handle: BalancerHandle) -> Self {
        let layers = node.layers.load_full();
        Self {
            node,
            handle,
            config: BalancerConfig::read(layers.texts()),
            layers,
            balancer: Balancer::default(),
            brokers: BTreeMap::new(),
            next_check: MonoTime::ZERO,
            next_sweep: MonoTime::ZERO,
            unused_throttles: Changes::new(),
        }
    }

    /// Whether to take a step. The image must have reached `committed`, so that it shows the previous step's changes.
    pub(super) fn is_due(&self, committed: Offset) -> bool {
        let is_reconfigured = !Arc::ptr_eq(&self.layers, &self.node.layers.load());
        committed <= *self.node.published.borrow()
            && (self.config.is_enabled
                || is_reconfigured
                || self.next_sweep <= self.node.clock.now())
    }

    /// Returns the requests for the controller. May take a second in a large cluster.
    pub(super) fn step(&mut self) -> Vec<Request> {
        let now = self.node.clock.now();
        let image = self.node.image.load_full();
        self.reload_config();
        self.receive_reports(now, &image);

        let mut requests = Vec::new();
        let mut to_brokers = BTreeMap::new();
        if self.next_sweep <= now {
            self.next_sweep = now.after(SWEEP_INTERVAL);
            requests.extend(self.sweep_throttles(now, &image, &mut to_brokers));
        }

        if self.config.is_enabled {
            let awaits_report =
                self.brokers.values().any(|usage| usage.report.is_none() && !usage.is_overdue(now));
            // Alternate with a sweep, whose changes the image does not show yet.
            let has_swept = !requests.is_empty();
            let is_due = self.next_check <= now || self.balancer.scheduler().is_some();
            if is_due && !has_swept && !awaits_report {
                self.next_check = now.after(self.config.interval);
                requests = self.balance(now, &image, &mut to_brokers);
            }

            self.request_reports(now, &mut to_brokers);
        }

        self.send_to_brokers(now, to_brokers);
        requests
    }

    /// Adds a usage request for each broker that the running plan watches, or that has no recent report.
    fn request_reports(&mut self, now: MonoTime, to_brokers: &mut BTreeMap<NodeId, UsageRequest>) {
        let scheduler = self.balancer.scheduler();
        let watched = scheduler.map(|scheduler| scheduler.watched_brokers()).unwrap_or_default();
        for (id, usage) in &self.brokers {
            if watched.contains(id) || usage.recent_report(now, self.config.interval).is_none() {
                to_brokers.entry(*id).or_default();
            }
        }
    }

    /// Returns whether the step's remaining requests may be sent.
    pub(super) fn handle_response(&mut self, response: Response) -> bool {
        let error = match response {
            Response::Refused(error) => Some(error),
            Response::ConfigsAltered(results) => {
                results.into_iter().find_map(|(_, result)| result.err())
            }
            Response::ReassignmentsAltered(topics) => {
                for (topic, results) in &topics {
                    for (index, result) in results {
                        self.record_reassignment_result(topic, *index, result);
                    }
                }
                None
            }
            // The scheduler repeats an election until it sees the new leader.
            _ => None,
        };

        if let Some(error) = &error {
            tracing::warn!(%error, "a request of the balancer failed; retrying");
        }
        error.is_none()
    }

    fn record_reassignment_result(&mut self, topic: &str, index: i32, result: &Outcome) {
        let Ok(topic) = TopicName::parse(topic) else { return };
        let Some(index) = PartitionIndex::from_wire(index) else { return };
        let Some(scheduler) = self.balancer.scheduler() else { return };

        let partition = TopicPartition::new(topic, index);
        match result {
            Ok(()) => scheduler.confirm(&partition),
            Err(error) => {
                tracing::warn!(%partition, %error, "the controller rejected a reassignment of the balancer");
                scheduler.reject(&partition);
            }
        }
    }

    fn reload_config(&mut self) {
        let previous = std::mem::replace(&mut self.layers, self.node.layers.load_full());
        if Arc::ptr_eq(&previous, &self.layers) {
            return;
        }

        let config = BalancerConfig::read(self.layers.texts());
        if config.is_enabled != self.config.is_enabled {
            tracing::info!(
                "automatic balancing is {}",
                if config.is_enabled { "enabled" } else { "disabled" }
            );
            self.balancer = Balancer::default();
            self.brokers = BTreeMap::new();
        }
        self.config = config;
        self.next_check = MonoTime::ZERO;
    }

    fn receive_reports(&mut self, now: MonoTime, image: &ClusterImage) {
        let active = image.brokers().values().filter(|broker| broker.is_active());
        let active = BTreeMap::from_iter(active.map(|broker| (broker.id, broker.epoch)));
        if !active.keys().eq(self.brokers.keys()) {
            self.next_check = now;
        }
        self.brokers.retain(|id, usage| active.get(id) == Some(&usage.epoch));

        let mut reports = std::mem::take(&mut self.handle.0.lock().reports);
        for (id, epoch) in active {
            let usage = self.brokers.entry(id).or_insert(BrokerUsage {
                epoch,
                report: None,
                requested_at: None,
            });

            if let Some((sender_epoch, bytes)) = reports.remove(&id)
                && sender_epoch == epoch
                && usage.requested_at.is_some()
            {
                let version = 0;
                match UsageReport::decode(&mut Reader::new(bytes), version) {
                    Ok(report) => {
                        usage.report = Some((now, report));
                        usage.requested_at = None;
                    }
                    Err(error) => {
                        tracing::warn!(broker = %id, %error, "ignoring an invalid disk usage report")
                    }
                }
            }

            if usage.is_overdue(now) {
                usage.report = None;
            }
        }
    }

    fn send_to_brokers(&mut self, now: MonoTime, mut requests: BTreeMap<NodeId, UsageRequest>) {
        let mut encoded = BTreeMap::new();
        for (id, usage) in &mut self.brokers {
            let is_awaited = usage.requested_at.is_some() && !usage.is_overdue(now);
            let repeated = is_awaited.then(UsageRequest::default);
            if let Some(request) = requests.remove(id).or(repeated) {
                usage.requested_at.get_or_insert(now);
                encoded.insert(
                    *id,
                    encode_to_bytes(&request, 0).expect("the paths were decoded from a report"),
                );
            }
        }

        let stats = self.balancer.stats();
        let mut mailbox = self.handle.0.lock();
        mailbox.requests = encoded;
        mailbox.stats = stats;
    }

    fn sweep_throttles(
        &mut self,
        now: MonoTime,
        image: &ClusterImage,
        to_brokers: &mut BTreeMap<NodeId, UsageRequest>,
    ) -> Option<Request> {
        let (throttles, reassigning) = snapshot::throttles(image);
        if throttles.is_managed(Traffic::LogDirs) {
            to_brokers.extend(self.brokers.keys().map(|id| (*id, UsageRequest::default())));
        }

        let may_be_moving_logs = |usage: &BrokerUsage| {
            let Some(report) = usage.recent_report(now, 2 * SWEEP_INTERVAL) else { return true };
            report.0.iter().flat_map(|(_, logs)| logs).any(|log| log.is_future)
        };
        let mut unused = throttles.release_replicas(&reassigning);
        let is_executing = self.balancer.scheduler().is_some();
        unused.extend(throttles.release_rates(|traffic| match traffic {
            _ if is_executing => true,
            Traffic::Replication => throttles.throttles_any(&reassigning),
            _ => self.brokers.values().any(may_be_moving_logs),
        }));

        // A throttle is removed only once two sweeps in a row have found it unused.
        let previous = std::mem::take(&mut self.unused_throttles);
        let (expired, not_expired) = unused
            .into_iter()
            .partition(|(resource, changes)| previous.get(resource) == Some(changes));
        self.unused_throttles = not_expired;
        alter_configs(expired)
            .inspect(|_| tracing::info!("removing the throttles of completed moves"))
    }

    /// Runs the balancer once. Returns its requests for the controller, in the order in which they must be applied.
    fn balance(
        &mut self,
        now: MonoTime,
        image: &ClusterImage,
        to_brokers: &mut BTreeMap<NodeId, UsageRequest>,
    ) -> Vec<Request> {
        let cluster = self.describe_cluster(image);
        let output = self.balancer.step(now, &cluster, &known_brokers(image), &self.rules());

        output.events.iter().for_each(log_event);
        if output.events.iter().any(|event| matches!(event, BalancerEvent::Finished(..))) {
            // The next plan must not use sizes from before this one.
            self.brokers.clear();
        }

        request_placements(image, &output.actions, to_brokers);
        let throttles = self.throttle_changes(image, &cluster, &output.actions);

        let mut requests = Vec::new();
        requests.extend(output.known_brokers.and_then(store_known_brokers));
        requests.extend(alter_configs(throttles.released));
        requests.extend(alter_configs(throttles.applied));
        requests.extend(partition_requests(&output.actions));
        requests
    }

    /// The metadata and the brokers' latest reports, as the balancer's input.
    fn describe_cluster(&self, image: &ClusterImage) -> Cluster {
        let report_of = |id| {
            let (_, report) = self.brokers.get(&id)?.report.as_ref()?;
            Some(report)
        };
        let mut cluster = snapshot::cluster(image, report_of);
        cluster.disk_threshold_percent = self.config.disk_threshold_percent;
        cluster
    }

    fn rules(&self) -> BalancerRules {
        let mut rules = BalancerRules::default();
        rules.delay = self.config.delay;
        rules.dead_timeout = self.config.dead_timeout;
        rules.dead_brokers_max = self.config.dead_brokers_max as usize;
        rules.moves_per_broker = self.config.moves_per_broker as usize;
        rules
    }

    fn throttle_changes(
        &mut self,
        image: &ClusterImage,
        cluster: &Cluster,
        actions: &Actions,
    ) -> ThrottleChanges {
        let (throttles, mut in_use) = snapshot::throttles(image);
        let scheduler = self.balancer.scheduler();
        // Whether any move of this partition is outside the balancer's current plan.
        let is_foreign = |name: &TopicPartition| {
            !scheduler.as_ref().is_some_and(|scheduler| scheduler.contains(name))
        };

        let has_foreign_moves = |traffic| match traffic {
            Traffic::Replication => {
                throttles.throttles_any(in_use.iter().filter(|name| is_foreign(name)))
            }
            _ => cluster.partitions.iter().any(|(name, partition)| {
                partition.logs.iter().any(|log| log.is_future) && is_foreign(name)
            }),
        };
        let applied =
            throttles.apply(&actions.throttle, self.config.bytes_per_second, has_foreign_moves);

        let managed = throttles.managed_partitions().into_iter();
        in_use.extend(managed.filter(|name| is_foreign(name) && !actions.ended.contains(name)));
        ThrottleChanges { released: throttles.release_replicas(&in_use), applied }
    }
}

impl BrokerUsage {
    fn is_overdue(&self, now: MonoTime) -> bool {
        self.requested_at.is_some_and(|at| now.since(at) > REPORT_TIMEOUT)
    }

    fn recent_report(&self, now: MonoTime, age_max: Duration) -> Option<&UsageReport> {
        self.report.as_ref().filter(|(at, _)| now.since(*at) < age_max).map(|(_, report)| report)
    }
}

fn known_brokers(image: &ClusterImage) -> BTreeSet<NodeId> {
    let configs = image.config(&ConfigResource::every_broker());
    let list = configs.and_then(|configs| configs.get(KNOWN_BROKERS_KEY));
    list.into_iter().flat_map(|list| parse_broker_ids(list)).collect()
}

fn store_known_brokers(ids: BTreeSet<NodeId>) -> Option<Request> {
    let change = (KNOWN_BROKERS_KEY, Change::Set(format_broker_ids(ids)));
    alter_configs(Changes::from([(None, vec![change])]))
}

/// Asks the brokers to put replicas into the log directories that the plan has chosen.
fn request_placements(
    image: &ClusterImage,
    actions: &Actions,
    to_brokers: &mut BTreeMap<NodeId, UsageRequest>,
) {
    for (name, placement) in &actions.place {
        let UsageRequest(placements) = to_brokers.entry(placement.broker).or_default();
        if let Some(topic) = image.topic(&name.topic) {
            placements.push(((topic.id, name.partition), placement.path.as_str().into()));
        }
    }
}

fn alter_configs(changes: Changes) -> Option<Request> {
    let operation = |(key, change): (&str, Change)| {
        let operation = match change {
            Change::Set(value) => ConfigOp::Set(Some(value)),
            Change::Delete => ConfigOp::Delete,
            Change::Append(value) => ConfigOp::Append(Some(value)),
            Change::Subtract(value) => ConfigOp::Subtract(Some(value)),
        };
        (key.to_owned(), operation)
    };
    // The records of one request must fit in one batch. Only a sweep can have more, and the next one continues.
    const RESOURCES_MAX: usize = 1_000;
    let resources =
        Vec::from_iter(changes.into_iter().take(RESOURCES_MAX).map(|(topic, changes)| {
            let resource = topic
                .map_or_else(ConfigResource::every_broker, |it| ConfigResource::topic(it.as_str()));
            (resource, changes.into_iter().map(operation).collect())
        }));
    (!resources.is_empty()).then_some(Request::AlterConfigs(AlterConfigs {
        resources,
        validate_only: false,
        forwarded: false,
    }))
}

fn partition_requests(actions: &Actions) -> Vec<Request> {
    let mut requests = Vec::new();
    if !actions.reassign.is_empty() {
        let topics = actions.reassign.iter().map(|(name, to)| {
            let target = to.iter().map(|id| id.to_wire()).collect();
            (name.topic.to_string(), vec![(name.partition.to_wire(), Some(target))])
        });
        requests.push(Request::AlterReassignments(AlterReassignments {
            topics: topics.collect(),
            factor_may_change: false,
        }));
    }

    if !actions.elect.is_empty() {
        const PREFERRED: i8 = 0;
        let partitions = actions
            .elect
            .iter()
            .map(|name| (name.topic.to_string(), vec![name.partition.to_wire()]));
        requests.push(Request::ElectLeaders(ElectLeaders {
            kind: PREFERRED,
            partitions: Some(partitions.collect()),
        }));
    }
    requests
}

fn log_event(event: &BalancerEvent) {
    match event {
        BalancerEvent::Started(trigger, it) => {
            tracing::info!(
                moves = it.pending,
                bytes = it.remaining_bytes,
                "the balancer started a plan: {trigger}"
            );
        }
        BalancerEvent::Finished(trigger, it) => {
            tracing::info!(
                done = it.done,
                failed = it.failed,
                "the balancer finished a plan: {trigger}"
            );
        }
        BalancerEvent::Abandoned(trigger, it) => {
            tracing::info!(
                done = it.done,
                running = it.running,
                "the balancer dropped a plan, because the brokers have changed: {trigger}"
            );
        }
        BalancerEvent::Blocked(trigger, reason) => {
            tracing::warn!("the balancer is blocked: {trigger}: {reason}")
        }
        BalancerEvent::FewerRacks(trigger, partitions) => {
            tracing::warn!(
                partitions = partitions.len(),
                "the balancer's plan leaves partitions in fewer racks, because no broker in another rack can take \
                 their replicas: {trigger}"
            );
        }
        other => tracing::info!(event = ?other, "balancer event"),
    }
}
