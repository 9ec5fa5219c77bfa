//! Drives the metadata observer on a broker-only node, which replicates the controllers' metadata log.
//!
//! As on a controller, this is a single thread with the same handle type. It appends committed batches to the local
//! `__cluster_metadata-0` and passes the image to the [publisher](crate::publisher). Requests are sent one at a time
//! from separate tasks. [`Observer`] interprets the responses.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_client::HostPort;
use ottla_metadata::controller::Stats as ControllerStats;
use ottla_node_context::{ControllerView, NodeContext};
use ottla_quorum::{
    CommittedBatch, ControlState, FetchTarget, Observer, ObserverAction, OffsetAndEpoch,
    QuorumState, ReplicaKey, SnapshotId, Voter, VoterSet,
};
use ottla_sys::essential;
use ottla_types::{ErrorCode, ErrorOrigin, LeaderEpoch, MonoTime, NodeId};
use tokio::runtime::Handle;

use super::fetch_snapshot::{self, FetchError};
use super::handle::{BusyFlag, Command};
use super::log_fetcher::{FetchResult, LogFetcher};
use super::{
    MetadataDisk, QuorumHandle, QuorumMetrics, QuorumStatus, QuorumThread, exit_on_error, snapshots,
};
use crate::publisher::Publisher;

/// Arguments for starting the observer thread.
pub struct ObserverArgs {
    /// This node's id and metadata directory id.
    pub replica_key: ReplicaKey,
    /// The metadata log's files.
    pub disk: MetadataDisk,
    /// The metadata log's control state.
    pub control: ControlState,
    /// The latest epoch known to the previous run.
    pub epoch: LeaderEpoch,
    /// `controller.quorum.voters`.
    pub static_voters: VoterSet,
    /// This node.
    pub node: Arc<NodeContext>,
    /// Receives updates of the quorum state.
    pub controllers: Arc<ControllerView>,
    /// Receives committed metadata.
    pub publisher: Publisher,
}

/// Backoff before the next Fetch if the previous one failed or did not reach a leader.
const BACKOFF: Duration = Duration::from_millis(50);
/// Minimum interval between two warnings about failed fetches.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Starts the thread.
///
/// # Errors
/// Fails on an I/O error, or if the thread cannot be spawned.
pub fn start_observer(args: ObserverArgs) -> std::io::Result<(QuorumHandle, QuorumThread)> {
    // The node may have been a voter.
    args.disk.remove_shutdown_guard().map_err(std::io::Error::other)?;

    let (commands, inbox) = channel();
    let committed = OffsetAndEpoch { end: args.disk.image.end(), epoch: args.disk.image.epoch() };
    let observer = Observer::new(committed, args.epoch);
    args.controllers.set_leader_and_voters(None, args.voters());
    args.controllers.set_committed(committed.end);
    let metrics = Arc::<QuorumMetrics>::default();
    let driver = ObserverDriver {
        status: Arc::new(ArcSwap::from_pointee(build_status(&observer, &args))),
        observer,
        command_sender: commands.clone(),
        fetcher: LogFetcher::new(args.node.clone(), metrics.clone()),
        runtime: Handle::current(),
        last_leader: (args.epoch, None),
        last_warning: None,
        busy: BusyFlag::new(args.node.clock),
        cluster_id_confirmed: false,
        has_obstacle: false,
        args,
    };

    let handle = QuorumHandle {
        commands,
        status: driver.status.clone(),
        log: driver.args.disk.shared_log(),
        space: driver.args.disk.space.clone(),
        directory: driver.args.disk.directory.clone().into(),
        metrics,
        busy: driver.busy.clone(),
        status_lifetime: Duration::MAX,
        local_voter: Arc::new(Voter::new(driver.args.replica_key, Vec::new())),
    };
    let thread = std::thread::Builder::new()
        .name("observer".to_owned())
        .spawn(move || essential::run("observer", || driver.run(&inbox)))?;
    Ok((handle, QuorumThread(thread)))
}

struct ObserverDriver {
    args: ObserverArgs,
    observer: Observer,
    /// Lets spawned tasks send responses back to this thread.
    command_sender: Sender<Command>,
    status: Arc<ArcSwap<QuorumStatus>>,
    fetcher: LogFetcher,
    runtime: Handle,
    /// Epoch and leader that were last logged and written to `quorum-state`.
    last_leader: (LeaderEpoch, Option<NodeId>),
    /// When a failed fetch was last logged as a warning.
    last_warning: Option<MonoTime>,
    busy: BusyFlag,
    /// Whether any controller of this cluster has responded.
    cluster_id_confirmed: bool,
    /// Whether a failed fetch has set the obstacle to the registration.
    has_obstacle: bool,
}

impl ObserverDriver {
    fn run(mut self, inbox: &Receiver<Command>) -> bool {
        self.publish_image();
        self.send_fetch(Duration::ZERO);
        self.busy.set(false);

        while let Ok(command) = inbox.recv() {
            self.busy.set(true);
            match command {
                Command::Fetched(outcome) => self.handle_fetch_result(*outcome),
                Command::SnapshotFetched(id, control) => self.install_snapshot(id, control),
                Command::Stop => break,
                other => other.reject(),
            }
            self.publish_status();
            self.busy.set(false);
        }
        self.args.disk.close(self.args.node.clock.wall())
    }

    /// Sends the next Fetch after a delay; the response arrives as a command.
    fn send_fetch(&self, delay: Duration) {
        let address = self.controller_address();
        let position = self.observer.fetch_position();
        let replica_key = self.args.replica_key;
        let fetcher = self.fetcher.clone();
        let commands = self.command_sender.clone();
        self.runtime.spawn(essential::task("metadata fetch", async move {
            tokio::time::sleep(delay).await;
            let outcome = match address {
                Some(address) => fetcher.fetch(address, Some(replica_key), position).await,
                None => Err(FetchError::NoController),
            };
            // Fails only if the observer thread has exited.
            let _ = commands.send(Command::Fetched(Box::new(outcome)));
        }));
    }

    fn controller_address(&self) -> Option<HostPort> {
        let ObserverArgs { node, controllers, .. } = &self.args;
        match self.observer.target() {
            FetchTarget::Leader(leader) => controllers.remote_address(node, leader),
            FetchTarget::Anybody(number) => {
                let addresses = controllers.all_addresses(node);
                addresses.get(number.checked_rem(addresses.len())?).cloned()
            }
        }
    }

    /// Keeps the reason why a broker cannot start, if it cannot even fetch the metadata.
    fn record_startup_obstacle(&mut self, error: Option<&FetchError>) {
        let obstacle = error.and_then(crate::startup_obstacle::of_fetch);

        // One unreachable controller does not disprove what another has responded.
        if obstacle.is_some() || (error.is_none() && self.has_obstacle) {
            self.has_obstacle = obstacle.is_some();
            self.args.node.registration.set_obstacle(obstacle);
        }
    }

    fn handle_fetch_result(&mut self, outcome: Result<FetchResult, FetchError>) {
        self.record_startup_obstacle(outcome.as_ref().err());

        let fetched = match outcome {
            Ok(fetched) => fetched,
            Err(FetchError::Rejected(ErrorCode::InconsistentClusterId))
                if !self.cluster_id_confirmed =>
            {
                return self.fail_fatally(
                    "inconsistent cluster id: this node's directories are formatted with a different cluster id \
                     than the controllers'",
                );
            }
            Err(error) => return self.try_another_controller(&error),
        };
        self.cluster_id_confirmed = true;
        if let Err(reason) = self.args.check_same_recovery(&fetched.response) {
            return self.fail_fatally(reason);
        }

        for (node, address) in fetched.endpoints {
            self.args.controllers.learn_address(node, address);
        }
        match self.observer.handle_response(fetched.response) {
            Ok(ObserverAction::Append(batches)) => {
                self.append(&batches);
                self.send_fetch(Duration::ZERO);
            }
            Ok(ObserverAction::Pause) => self.send_fetch(BACKOFF),
            Ok(ObserverAction::Snapshot { from, id }) => self.fetch_snapshot(from, id),
            Ok(ObserverAction::Truncate(agreed)) => self.truncate(agreed),
            Err(error) => match error.blame() {
                ErrorOrigin::Client => self.try_another_controller(&error),
                ErrorOrigin::Operator | ErrorOrigin::Disk | ErrorOrigin::Bug => {
                    self.fail_fatally(&error.to_string())
                }
            },
        }
    }

    fn try_another_controller(&mut self, error: &dyn std::error::Error) {
        let now = self.args.node.clock.now();
        if self.last_warning.is_some_and(|at| now.since(at) < WARNING_INTERVAL) {
            tracing::debug!(%error, "metadata fetch failed again");
        } else {
            self.last_warning = Some(now);
            let cause = self.has_obstacle.then(|| self.args.node.registration.obstacle()).flatten();
            tracing::warn!(%error, cause, "metadata fetch failed; trying other controllers");
        }
        self.observer.on_fetch_failed();
        self.send_fetch(BACKOFF);
    }

    /// Reports a fatal error, which stops the node. No further Fetch is sent.
    fn fail_fatally(&self, reason: &str) {
        self.args.node.report_fatal(reason.to_owned());
    }

    fn append(&mut self, batches: &[CommittedBatch]) {
        let Some(last) = batches.last() else { return };
        let args = &mut self.args;
        for batch in batches {
            let appended = args.disk.append(batch, args.node.clock.wall());
            exit_on_error("appending to the metadata log", appended);
            if batch.control {
                exit_on_error(
                    "applying a control batch",
                    args.disk.apply_control_records(batch, &mut args.control),
                );
            }
        }
        self.publish_image();
        self.args.controllers.set_committed(last.end);
        let args = &mut self.args;
        if args.disk.is_snapshot_due(args.node.clock.now()) {
            let now = args.node.clock.mono_and_wall();
            let written = args.disk.write_snapshot(now, &args.control);
            snapshots::log_and_enforce_retention(&mut args.disk, now.wall, written);
        }
    }

    fn publish_image(&self) {
        self.args.publisher.publish(Arc::new(self.args.disk.image.stable().clone()));
    }

    fn fetch_snapshot(&mut self, from: NodeId, id: SnapshotId) {
        if let Err(reason) = self.args.prepare_for_snapshot(id) {
            return self.fail_fatally(reason);
        }
        let node = self.args.node.clone();
        let controllers = self.args.controllers.clone();
        let commands = self.command_sender.clone();
        let epoch = self.observer.epoch();
        let space = fetch_snapshot::prepare(&mut self.args.disk, node.clock.wall());
        self.runtime.spawn(essential::task("snapshot fetch", async move {
            let fetched = fetch_snapshot::fetch(&node, &controllers, from, id, epoch, space).await;
            let control = fetched.inspect_err(|error| {
                let source = std::error::Error::source(error);
                tracing::warn!(%id, %from, %error, source, "failed to fetch a metadata snapshot");
            });
            let _ = commands.send(Command::SnapshotFetched(id, control.ok()));
        }));
    }

    fn install_snapshot(&mut self, id: SnapshotId, control: Option<ControlState>) {
        let Some(control) = control else {
            self.observer.on_fetch_failed();
            return self.send_fetch(BACKOFF);
        };
        let previous = self.args.disk.image.clone();
        exit_on_error("installing a metadata snapshot", self.args.disk.install_snapshot(id));
        self.args.log_changes_since_recovery(&previous);
        tracing::info!(%id, "installed a metadata snapshot from the controllers");
        self.args.control = control;
        self.resume_fetching();
    }

    fn truncate(&mut self, agreed: OffsetAndEpoch) {
        let now = self.args.node.clock.wall();
        match self.args.disk.truncate(agreed, now) {
            Ok(control) => self.args.control = control,
            Err(error) => return self.fail_fatally(&error.with_causes()),
        }
        let end = self.args.disk.image.end();
        tracing::warn!(%end, "truncated uncommitted batches from the metadata log");
        self.resume_fetching();
    }

    /// Resumes fetching from the new log end offset.
    fn resume_fetching(&mut self) {
        let image = &self.args.disk.image;
        self.observer.continue_at(OffsetAndEpoch { end: image.end(), epoch: image.epoch() });
        self.args.controllers.set_committed(image.end());
        self.publish_image();
        self.send_fetch(Duration::ZERO);
    }

    /// Publishes this node's status; logs and persists a leader change.
    fn publish_status(&mut self) {
        let status = build_status(&self.observer, &self.args);
        let current = (status.epoch, status.leader);
        self.args.controllers.set_leader_and_voters(status.leader, &status.voters);
        self.status.store(Arc::new(status));
        if self.last_leader != current {
            self.last_leader = current;
            match current {
                (epoch, Some(leader)) => {
                    tracing::info!(%epoch, %leader, "the metadata quorum has a leader");
                    self.persist_epoch();
                }
                (epoch, None) => {
                    tracing::info!(%epoch, "the metadata quorum leader is unknown")
                }
            }
        }
    }

    /// Writes `quorum-state`, which preserves the latest epoch across restarts.
    fn persist_epoch(&self) {
        let (epoch, leader) = self.last_leader;
        let voters = self.args.voters().keys().map(|key| key.node).collect();
        let state = QuorumState { epoch, leader, voted: None, voters };
        let text = state.render(self.args.control.kraft_version);
        exit_on_error("writing quorum-state", self.args.disk.write_quorum_state(&text.into()));
    }
}

impl ObserverArgs {
    /// The voters recorded in the log, falling back to the configured ones.
    fn voters(&self) -> &VoterSet {
        self.control.voters.as_ref().unwrap_or(&self.static_voters)
    }
}

fn build_status(observer: &Observer, args: &ObserverArgs) -> QuorumStatus {
    let leader = observer.leader();
    QuorumStatus {
        epoch: observer.epoch(),
        leader,
        has_epoch_start: args.disk.image.epoch() == observer.epoch(),
        active: false,
        is_mixed: false,
        caught_up_until: None,
        high_watermark: args.disk.image.end(),
        kraft_version: args.control.kraft_version,
        voters: args.voters().clone(),
        changing_voters: false,
        quorum: observer.stats(args.voters().len()),
        controller: ControllerStats::default(),
        last_timestamp: args.disk.last_timestamp(),
        snapshot: args.disk.newest_snapshot(),
        oldest_snapshot: args.disk.oldest_snapshot(),
        replays_mirror_feature: args.disk.replays_mirror_feature(),
    }
}
