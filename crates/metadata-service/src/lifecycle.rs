//! The broker lifecycle: registration, heartbeats, unfencing and controlled shutdown.
//!
//! One task registers the broker, reports its applied metadata offset, asks to be unfenced once it has caught up to its
//! own registration, and requests controlled shutdown. The startup sequence follows Kafka's
//! (kafka.server.BrokerLifecycleManager). A second task sends the directory [`assignments`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_codec::Str;
use ottla_config::{FailureDetectionConfig, SecurityProtocol};
use ottla_metadata::features::MetadataVersion;
use ottla_node_context::{BrokerPhase, ForwardError, Forwarder, NodeContext};
use ottla_partitions::ReplicaManager;
use ottla_protocol::broker_registration_request::{BrokerRegistrationRequest, Feature, Listener};
use ottla_protocol::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use ottla_sys::essential;
use ottla_types::{BrokerEpoch, DirectoryId, ErrorCode, MonoTime, Offset};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::HeartbeatWithLogReports;
use crate::quorum::QuorumHandle;
use crate::quorum::balancer::{HeartbeatResponse, UsageReporter};

mod assignments;
mod stalled_metadata;

use stalled_metadata::MetadataStall;

fn phase_message(phase: BrokerPhase) -> &'static str {
    match phase {
        BrokerPhase::Starting => "the broker is catching up with the cluster metadata",
        BrokerPhase::Recovery => "the broker has caught up and is waiting to be unfenced",
        BrokerPhase::Running => "the broker has been unfenced and is serving clients",
        BrokerPhase::Unregistered => "the broker is no longer registered",
        BrokerPhase::PendingShutdown => "controlled shutdown started",
        BrokerPhase::Stopped => "the broker is ready to shut down",
    }
}

/// An advertised listener, with its port resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvertisedListener {
    /// Name of the listener.
    pub name: String,
    /// Host that clients connect to.
    pub host: String,
    /// Port that clients connect to.
    pub port: u16,
    /// Security protocol of the listener.
    pub protocol: SecurityProtocol,
}

/// Arguments for starting the lifecycle task.
pub struct LifecycleArgs {
    /// This broker's replicas and log directories.
    pub replicas: Arc<ReplicaManager>,
    /// Sends requests to the active controller.
    pub forwarder: Forwarder,
    /// The thread that writes this node's metadata log.
    pub quorum: QuorumHandle,
    /// The advertised listeners. When they change, the broker updates its registration.
    pub listeners: watch::Receiver<Vec<AdvertisedListener>>,
    /// Broker epoch of the previous run, if it shut down cleanly.
    pub previous_epoch: Option<BrokerEpoch>,
}

/// Handle to the lifecycle task.
pub struct Lifecycle {
    node: Arc<NodeContext>,
    stop: watch::Sender<bool>,
    tasks: [JoinHandle<()>; 2],
}

impl Lifecycle {
    /// Starts the task.
    pub fn start(start: LifecycleArgs) -> Self {
        let node = start.replicas.node.clone();
        let (stop, stopping) = watch::channel(false);
        let published = node.published.subscribe();
        let listeners = start.listeners.borrow().clone();

        let forwarder = start.forwarder.with_own_connection("directories");
        let assignments = tokio::spawn(essential::task(
            "directory assignments",
            assignments::run(start.replicas.clone(), forwarder),
        ));

        let driver = LifecycleTask {
            args: start,
            node: node.clone(),
            stopping,
            published,
            listeners,
            was_running: false,
            usage: UsageReporter::default(),
            stall: MetadataStall::default(),
        };
        Self {
            node,
            stop,
            tasks: [tokio::spawn(essential::task("heartbeats", driver.run())), assignments],
        }
    }

    /// Requests controlled shutdown and waits for the controller's approval, or until `timeout` elapses or
    /// `no_controller_left` completes. If `timeout` is `None` (`controlled.shutdown.enable=false`), does not wait.
    pub async fn shut_down(
        self,
        timeout: Option<Duration>,
        no_controller_left: impl Future<Output = ()>,
    ) {
        if let Some(timeout) = timeout {
            self.stop.send_replace(true);
            let mut phase = self.node.registration.phase.subscribe();
            let stopped = phase.wait_for(|phase| *phase == BrokerPhase::Stopped);
            tokio::select! {
                _ = stopped => {}
                () = no_controller_left => tracing::warn!("no controller remains to approve the controlled shutdown"),
                () = tokio::time::sleep(timeout) => {
                    tracing::warn!("timed out waiting for the controller to approve the controlled shutdown");
                }
            }
        }
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

struct LifecycleTask {
    args: LifecycleArgs,
    node: Arc<NodeContext>,
    stopping: watch::Receiver<bool>,
    /// Offset up to which metadata has been published on this node.
    published: watch::Receiver<Offset>,
    /// The listeners in the current registration.
    listeners: Vec<AdvertisedListener>,
    /// Whether the broker has reached the `Running` phase, and so has opened its listeners.
    was_running: bool,
    usage: UsageReporter,
    stall: MetadataStall,
}

/// Tracks log directory failures that have not been reported to the controller yet.
#[derive(Debug, Default)]
struct DirectoryFailures {
    /// Number of offline directories in the last acknowledged heartbeat.
    reported: usize,
    /// When an unreported failure was first seen.
    since: Option<MonoTime>,
}

impl DirectoryFailures {
    fn mark_reported(&mut self, offline: usize) {
        *self = Self { reported: offline, since: None };
    }

    /// How long a failure has gone unreported, or `None` if all are reported.
    fn unreported_duration(&mut self, offline: usize, now: MonoTime) -> Option<Duration> {
        (self.reported < offline).then(|| now.since(*self.since.get_or_insert(now)))
    }
}

const BACKOFF: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Short enough to reach a newly elected controller before it suspects this broker of having crashed.
const HEARTBEAT_BACKOFF_MAX: Duration = Duration::from_millis(200);
/// The lower bound of [`LifecycleTask::response_timeout`], so that a short heartbeat interval still allows for a slow
/// commit.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(2);

impl LifecycleTask {
    async fn run(mut self) {
        let Some(mut epoch) = self.register_with_timeout().await else { return };

        let mut failures = DirectoryFailures::default();
        let mut unregistered = false;
        let mut backoff = BACKOFF;
        loop {
            let stopping = *self.stopping.borrow();
            let sent = self.node.clock.now();
            // Count them first: a directory that fails during the request is not part of it.
            let offline = self.args.replicas.directories.offline_directory_count();
            match self.send_heartbeat(epoch, stopping).await {
                Ok(response) => {
                    unregistered = false;
                    backoff = BACKOFF;
                    self.record_accepted_heartbeat(sent, &response);
                    if supports_directories(&self.node) {
                        failures.mark_reported(offline);
                    }
                    self.stop_if_failure_unreported(&mut failures);

                    self.update_phase(&response, stopping);
                    if *self.node.registration.phase.borrow() == BrokerPhase::Stopped {
                        return;
                    }

                    // Re-registering clears the cordoned directories, so report them in a heartbeat right away.
                    if self.amend_registration(&mut epoch).await {
                        continue;
                    }
                    self.wait_until_heartbeat_due(self.heartbeat_interval(stopping)).await;
                }
                Err(ForwardError::Rejected(
                    ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered,
                )) => {
                    if stopping {
                        // The broker is not registered, so it has no leaderships to hand over.
                        self.node.registration.phase.send_replace(BrokerPhase::Stopped);
                        return;
                    }
                    let is_first_rejection = !unregistered;
                    self.wait_while_unregistered(is_first_rejection).await;
                    unregistered = true;
                }
                Err(error) => {
                    tracing::debug!(%error, "broker heartbeat failed");
                    record_disconnection(&self.node);
                    self.stop_if_failure_unreported(&mut failures);
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(HEARTBEAT_BACKOFF_MAX);
                }
            }
        }
    }

    /// Records the send time, because the controller cannot have renewed the session earlier than that.
    fn record_accepted_heartbeat(&self, sent: MonoTime, response: &BrokerHeartbeatResponse) {
        self.node.registration.record_heartbeat(sent);
        if !response.is_fenced {
            self.node.registration.renew_lease(sent);
        }
    }

    /// Re-registers, keeping the broker epoch, if the registration lacks log directories or the listeners have changed.
    /// Returns true only if changed listeners were registered.
    async fn amend_registration(&mut self, epoch: &mut i64) -> bool {
        let listeners = self.args.listeners.borrow_and_update().clone();
        if !self.needs_directory_registration() && listeners == self.listeners {
            return false;
        }
        let registered = std::mem::replace(&mut self.listeners, listeners);
        match self.try_to_register(self.response_timeout()).await {
            Ok(new_epoch) => {
                *epoch = new_epoch;
                registered != self.listeners
            }
            Err(error) => {
                self.listeners = registered;
                tracing::warn!(%error, "failed to register log directories or listeners; retrying");
                false
            }
        }
    }

    /// Waits one heartbeat interval, or until shutdown. Called after the operator has unregistered this broker or
    /// another process has taken its id. As in Kafka, the broker does not re-register, because that would undo either
    /// action.
    async fn wait_while_unregistered(&mut self, is_first_rejection: bool) {
        if is_first_rejection {
            self.node.registration.phase.send_replace(BrokerPhase::Unregistered);
            tracing::error!(
                "this broker was unregistered, or another broker registered with the same node.id; restart it \
                 to rejoin the cluster"
            );
        }
        let interval = self.node.config.load().lifecycle.heartbeat_interval;
        let _ = tokio::time::timeout(interval, self.stopping.wait_for(|stopping| *stopping)).await;
    }

    /// Whether this process registered before the metadata supported log directories and must now add them.
    fn needs_directory_registration(&self) -> bool {
        let node = &self.node;
        let image = node.image.load();
        let registration = image.broker(node.id());
        let registration = registration
            .filter(|registration| registration.incarnation == node.identity.incarnation);
        supports_directories(node)
            && registration.is_some_and(|registration| registration.directories.is_empty())
    }

    /// Stops the node if a log directory failure cannot be reported to the controller in time. Otherwise this broker
    /// would remain the leader of the partitions in that directory.
    fn stop_if_failure_unreported(&self, failures: &mut DirectoryFailures) {
        let node = &self.node;
        let limit = node.config.load().lifecycle.directory_failure_timeout;
        let offline = self.args.replicas.directories.offline_directory_count();
        if failures.unreported_duration(offline, node.clock.now()).is_some_and(|time| limit < time)
        {
            node.fatal.send_replace(Some(format!(
                "failed to report a log directory failure to the controller within {} ms \
                 (log.dir.failure.timeout.ms)",
                limit.as_millis()
            )));
        }
    }

    async fn wait_until_heartbeat_due(&mut self, interval: Duration) {
        let catching_up = *self.node.registration.phase.borrow() < BrokerPhase::Running;
        // Reconnect at once, because the controller suspects a broker without a connection of having crashed.
        let disconnected = async {
            self.args.forwarder.wait_until_disconnected().await;
            record_disconnection(&self.node);
            tokio::time::sleep(BACKOFF).await;
        };
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            () = disconnected => {}
            () = self.node.registration.lease_wanted.notified() => {}
            changed = self.stopping.changed(), if !*self.stopping.borrow() => {
                if changed.is_err() { std::future::pending::<()>().await; }
            }
            Ok(()) = self.args.listeners.changed() => {}
            _ = self.published.changed(), if catching_up => {}
            () = self.args.replicas.directories.heartbeat_soon.notified() => {}
        }
    }

    /// How long a registered broker waits for a response before it sends the next heartbeat on a new connection. The
    /// session is renewed when a heartbeat arrives, so it survives both a dead connection and a controller whose
    /// commits are stalled.
    fn response_timeout(&self) -> Duration {
        self.node.config.load().lifecycle.heartbeat_interval.max(RESPONSE_TIMEOUT_MIN)
    }

    fn heartbeat_interval(&self, stopping: bool) -> Duration {
        if stopping || *self.node.registration.phase.borrow() < BrokerPhase::Running {
            BACKOFF
        } else {
            self.node.config.load().lifecycle.heartbeat_interval
        }
    }

    fn update_phase(&self, response: &BrokerHeartbeatResponse, stopping: bool) {
        // Stay fenced until the unfencing record is applied locally. The leader changes are committed with that record,
        // so until then this broker would reject requests for partitions that it leads.
        let node = &self.node;
        let is_fenced = response.is_fenced || !node.image.load().is_active(node.id());
        let phase = match (stopping, response.is_caught_up, is_fenced) {
            (true, _, _) if response.should_shut_down => BrokerPhase::Stopped,
            (true, _, _) => BrokerPhase::PendingShutdown,
            (false, _, false) => BrokerPhase::Running,
            (false, true, true) => BrokerPhase::Recovery,
            (false, false, true) => BrokerPhase::Starting,
        };
        let before = self.node.registration.phase.send_replace(phase);
        if before != phase {
            tracing::info!("{}", phase_message(phase));
        }
    }

    /// Performs the initial registration; stops the node if no controller accepts it in time.
    async fn register_with_timeout(&self) -> Option<i64> {
        let node = &self.node;
        let limit = node.config.load().lifecycle.registration_timeout;
        let registered = tokio::time::timeout(limit, self.register()).await.ok();
        if registered.is_none() {
            let cause =
                node.registration.obstacle().unwrap_or_else(|| {
                "no active controller has responded; check that a majority of the voters is running and reachable".to_owned()
            });
            node.fatal.send_replace(Some(format!(
                "unable to register with the controller quorum within {} ms \
                 (initial.broker.registration.timeout.ms): {cause}",
                limit.as_millis()
            )));
        }
        registered
    }

    /// Retries until the controller accepts the registration.
    pub(crate) async fn register(&self) -> i64 {
        let mut backoff = BACKOFF;
        let mut last_logged = None;
        let mut has_set_obstacle = false;
        let timeout = self.node.config.load().network.controller_timeout;
        loop {
            match self.try_to_register(timeout).await {
                Ok(epoch) => return epoch,
                Err(ForwardError::Rejected(code)) if code != ErrorCode::NotController => {
                    let obstacle = format!(
                        "the controller rejects its registration: {}",
                        rejection_reason(code)
                    );
                    self.node.registration.set_obstacle(Some(obstacle));
                    has_set_obstacle = true;

                    // Log only when the error code changes. After a crash, the first attempts are expected to fail,
                    // until the controller has noticed it.
                    let is_expected =
                        code == ErrorCode::DuplicateBrokerRegistration && backoff < BACKOFF_MAX;
                    if !is_expected && last_logged != Some(code) {
                        last_logged = Some(code);
                        tracing::warn!(%code, "the controller rejected the broker registration: {}", rejection_reason(code));
                    }
                    self.args.forwarder.disconnect().await;
                }
                Err(error) => {
                    tracing::debug!(%error, "broker registration failed; retrying");

                    // Clear the obstacle only if an earlier attempt has set it.
                    let obstacle = crate::startup_obstacle::of_registration(&error);
                    if obstacle.is_some() || has_set_obstacle {
                        has_set_obstacle = obstacle.is_some();
                        self.node.registration.set_obstacle(obstacle);
                    }
                }
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn try_to_register(&self, timeout: Duration) -> Result<i64, ForwardError> {
        let request = self.registration_request();
        let response = self.args.forwarder.send_with_timeout(&request, timeout).await?;
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {
                self.node.registration.set_epoch(response.broker_epoch);
                tracing::debug!(epoch = response.broker_epoch, "registered the broker");
                Ok(response.broker_epoch)
            }
            other => Err(ForwardError::Rejected(other.unwrap_or(ErrorCode::UnknownServerError))),
        }
    }

    /// The log directories to register: the online ones at first, and the already registered ones when re-registering.
    /// Omitting a failed directory then would hide the failure, because the controller moves leadership only when a
    /// heartbeat reports the directory as offline.
    fn directories_to_register(&self) -> Vec<DirectoryId> {
        let node = &self.node;
        let image = self.node.image.load();
        let registration = image
            .broker(node.id())
            .filter(|registration| registration.incarnation == node.identity.incarnation);
        match registration.filter(|registration| !registration.directories.is_empty()) {
            Some(registration) => registration.directories.clone(),
            None => self.args.replicas.directories.online_directories(),
        }
    }

    fn registration_request(&self) -> BrokerRegistrationRequest {
        let node = &self.node;
        let listeners = self.listeners.iter().map(|listener| Listener {
            name: Str::from(listener.name.as_str()),
            host: Str::from(listener.host.as_str()),
            port: listener.port,
            security_protocol: listener.protocol.id(),
        });
        let features = ottla_metadata::features::supported_features();

        BrokerRegistrationRequest {
            broker_id: node.id().to_wire(),
            cluster_id: Str::from(node.cluster_id()),
            incarnation_id: node.identity.incarnation.0,
            listeners: listeners.collect(),
            features: features
                .iter()
                .map(|(name, range)| Feature {
                    name: Str::from(name.as_str()),
                    min_supported_version: range.min,
                    max_supported_version: range.max,
                })
                .collect(),
            rack: node.config.load().rack.as_deref().map(Str::from),
            log_dirs: self.directories_to_register().into_iter().map(|id| id.0).collect(),
            previous_broker_epoch: BrokerEpoch::option_to_wire(self.args.previous_epoch),
            ..Default::default()
        }
    }

    async fn send_heartbeat(
        &mut self,
        epoch: i64,
        stopping: bool,
    ) -> Result<BrokerHeartbeatResponse, ForwardError> {
        let published_end = self.published.borrow_and_update().to_wire();
        let image = self.node.image.load_full();
        self.was_running |= *self.node.registration.phase.borrow() == BrokerPhase::Running;
        let is_unreachable =
            !self.was_running && self.node.registration.has_closed_listener.load(Ordering::Acquire);
        let is_starting = !image.is_active(self.node.id());
        let is_stale = self.check_for_stale_metadata(is_starting);

        let replicas = &self.args.replicas;
        let is_unready = || is_starting && (is_unreachable || replicas.must_stay_fenced(&image));
        let supports_cordoning =
            image.metadata_version().is_some_and(MetadataVersion::supports_cordoned_directories);
        let ids = |directories: Vec<DirectoryId>| directories.iter().map(|id| id.0).collect();

        let heartbeat = BrokerHeartbeatRequest {
            broker_id: self.node.id().to_wire(),
            broker_epoch: epoch,
            current_metadata_offset: published_end - 1,
            want_fence: !stopping && (is_stale || is_unready()),
            want_shut_down: stopping,
            offline_log_dirs: ids(replicas.directories.offline_directories()),
            cordoned_log_dirs: supports_cordoning
                .then(|| ids(replicas.directories.cordoned_directories())),
        };
        let request = HeartbeatWithLogReports {
            heartbeat,
            logs: replicas.directories.leaderless_logs(&image),
            usage: self.usage.take_report(),
        };

        let HeartbeatResponse { heartbeat: response, usage_request } =
            self.args.forwarder.send_with_timeout(&request, self.response_timeout()).await?;
        if let Some(request) = usage_request
            && !stopping
        {
            self.usage.handle(request, replicas);
        }

        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {
                if !is_stale && !response.is_fenced {
                    self.node.registration.has_stale_metadata.store(false, Ordering::Relaxed);
                }
                Ok(response)
            }
            other => Err(ForwardError::Rejected(other.unwrap_or(ErrorCode::UnknownServerError))),
        }
    }

    /// Whether the broker must ask to be fenced because applying metadata has stalled. Announces a new stall.
    fn check_for_stale_metadata(&mut self, is_starting: bool) -> bool {
        let registration = &self.node.registration;
        let is_stalled = self.stall.check(&self.args.replicas, &self.args.quorum);
        let was_stalled = registration.has_stale_metadata.fetch_or(is_stalled, Ordering::Relaxed);
        if is_stalled && !was_stalled {
            registration.metadata_stalled.notify_one();
        }

        // After a stall, the metadata stays stale at least until it shows the fencing.
        is_stalled || (was_stalled && !is_starting)
    }
}

/// Whether the metadata records broker log directories, as it does from metadata.version 3.7-IV2 (KIP-858).
fn supports_directories(node: &NodeContext) -> bool {
    node.image.load().metadata_version().is_some_and(MetadataVersion::supports_directory_assignment)
}

/// Explains a rejected registration, for the log.
pub(crate) fn rejection_reason(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::DuplicateBrokerRegistration => {
            "another process is still registered with this broker id; if it has stopped, its session expires \
             within broker.session.timeout.ms; if it is running, two brokers have the same node.id"
        }
        ErrorCode::UnsupportedVersion => {
            "this release does not support a feature level that the cluster has finalized; run the same release \
             as the other nodes (see `ottla cluster upgrade status`)"
        }
        ErrorCode::ClusterAuthorizationFailed => {
            "the controller is still loading its ACLs, or this node's principal lacks the ClusterAction permission; \
             if this lasts, add it to super.users on the controllers (their audit log shows the principal)"
        }
        other => other.message(),
    }
}

/// A broker cannot read the controllers' setting of crash detection, so it goes by its own.
fn record_disconnection(node: &NodeContext) {
    if FailureDetectionConfig::read(node.layers.load().texts()).detects_crashes {
        node.registration.is_disconnected.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreported_time_starts_at_first_unreported_failure() {
        let at = |seconds: u64| MonoTime::from_millis(seconds * 1000);
        let mut failures = DirectoryFailures::default();
        assert_eq!(failures.unreported_duration(0, at(1)), None);
        assert_eq!(failures.unreported_duration(1, at(2)), Some(Duration::ZERO));
        assert_eq!(failures.unreported_duration(2, at(5)), Some(Duration::from_secs(3)));
        failures.mark_reported(2);
        assert_eq!(failures.unreported_duration(2, at(9)), None);
        assert_eq!(failures.unreported_duration(3, at(10)), Some(Duration::ZERO));
    }
}
