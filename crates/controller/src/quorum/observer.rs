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
use ottla_links::{Controllers, NodeContext};
use ottla_metadata::controller::{ApiError, Response, Stats as ControllerStats};
use ottla_quorum::{
    Committed, ControlState, FetchTarget, LogPlace, Next, Observer, QuorumState, ReplicaKey,
    SnapshotId, Voter, VoterChangeError, VoterSet,
};
use ottla_types::{Blame, ErrorCode, LeaderEpoch, NodeId};
use tokio::runtime::Handle;

use super::exchange::{Fetched, LogFetcher};
use super::fetch_snapshot::{self, FetchError};
use super::handle::Command;
use super::{Latencies, MetadataDisk, QuorumHandle, QuorumThread, Status, or_die, write_snapshot};
use crate::publisher::Publisher;

/// Arguments for starting the observer thread.
pub struct ObserverStart {
    /// This node's id and metadata directory id.
    pub own: ReplicaKey,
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
    pub controllers: Arc<Controllers>,
    /// Receives committed metadata.
    pub publisher: Publisher,
}

/// Backoff before the next request if the previous one failed or returned nothing new.
const PAUSE: Duration = Duration::from_millis(50);

/// Starts the thread.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn observe(start: ObserverStart) -> std::io::Result<(QuorumHandle, QuorumThread)> {
    let (commands, inbox) = channel();
    let committed = LogPlace { end: start.disk.image.end(), epoch: start.disk.image.epoch() };
    let observer = Observer::new(committed, start.epoch);
    start.controllers.set(None, start.voters());
    start.controllers.set_committed(committed.end);
    let latencies = Arc::<Latencies>::default();
    let driver = Driver {
        status: Arc::new(ArcSwap::from_pointee(status_of(&observer, &start))),
        observer,
        own_commands: commands.clone(),
        log: LogFetcher::new(start.node.clone(), latencies.clone()),
        runtime: Handle::current(),
        noted: (start.epoch, None),
        warned: false,
        confirmed: false,
        start,
    };
    let handle = QuorumHandle {
        commands,
        status: driver.status.clone(),
        log: driver.start.disk.shared_log(),
        space: driver.start.disk.space.clone(),
        directory: driver.start.disk.directory.clone().into(),
        latencies,
        own: Arc::new(Voter::new(driver.start.own, Vec::new())),
    };
    let thread = std::thread::Builder::new()
        .name("observer".to_owned())
        .spawn(move || driver.run(&inbox))?;
    Ok((handle, QuorumThread(thread)))
}

struct Driver {
    start: ObserverStart,
    observer: Observer,
    /// Lets spawned tasks send responses back to this thread.
    own_commands: Sender<Command>,
    status: Arc<ArcSwap<Status>>,
    log: LogFetcher,
    /// The runtime on which requests are sent.
    runtime: Handle,
    /// Epoch and leader that were last logged and written to `quorum-state`.
    noted: (LeaderEpoch, Option<NodeId>),
    /// Whether a warning about unresponsive controllers has been logged.
    warned: bool,
    /// Whether any controller of this cluster has responded.
    confirmed: bool,
}

impl Driver {
    fn run(mut self, inbox: &Receiver<Command>) -> bool {
        self.publish_image();
        self.ask(Duration::ZERO);
        while let Ok(command) = inbox.recv() {
            match command {
                Command::Fetched(outcome) => self.take(*outcome),
                Command::SnapshotFetched(id, control) => self.install(id, control),
                Command::Request(asked) => {
                    let refused = ApiError::from(ErrorCode::NotController);
                    // The client may have disconnected.
                    let _ = asked.answer.send(Response::Refused(refused));
                }
                Command::Describe(answer) => {
                    let _ = answer.send(None);
                }
                // Commands for controllers only.
                Command::Rules(_)
                | Command::Logs(..)
                | Command::ObserverFetched(..)
                | Command::Peer(_)
                | Command::Ended(_)
                | Command::Greeting(_)
                | Command::HandOver(_) => {}
                Command::Voters(_, answer) => {
                    let _ = answer.send(Err(VoterChangeError::NotLeader));
                }
                Command::Stop => break,
            }
            self.tell();
        }
        self.start.disk.close(self.start.node.clock.wall())
    }

    /// Sends the next Fetch after a delay; the response arrives as a command.
    fn ask(&self, pause: Duration) {
        let address = self.address();
        let (place, own) = (self.observer.fetch(), self.start.own);
        let (log, commands) = (self.log.clone(), self.own_commands.clone());
        self.runtime.spawn(async move {
            tokio::time::sleep(pause).await;
            let outcome = match address {
                Some(address) => log.fetch(address, own, place).await,
                None => Err(FetchError::NoController),
            };
            // Fails only if the observer thread has exited.
            let _ = commands.send(Command::Fetched(Box::new(outcome)));
        });
    }

    fn address(&self) -> Option<HostPort> {
        let ObserverStart { node, controllers, .. } = &self.start;
        match self.observer.target() {
            FetchTarget::Leader(leader) => controllers.address_of_other(node, leader),
            FetchTarget::Anybody(number) => {
                let all = controllers.all_addresses(node);
                all.get(number.checked_rem(all.len())?).cloned()
            }
        }
    }

    fn take(&mut self, outcome: Result<Fetched, FetchError>) {
        let fetched = match outcome {
            Ok(fetched) => fetched,
            Err(FetchError::Refused(ErrorCode::InconsistentClusterId)) if !self.confirmed => {
                return self.give_up(
                    "inconsistent cluster id: this node's directories are formatted with a different cluster id \
                     than the controllers'",
                );
            }
            Err(error) => return self.try_another(&error),
        };
        (self.warned, self.confirmed) = (false, true);
        for (node, address) in fetched.endpoints {
            self.start.controllers.tell_address(node, address);
        }
        match self.observer.answered(fetched.answer) {
            Ok(Next::Append(batches)) => {
                self.append(&batches);
                self.ask(Duration::ZERO);
            }
            Ok(Next::Pause) => self.ask(PAUSE),
            Ok(Next::Snapshot { from, id }) => self.fetch_snapshot(from, id),
            Ok(Next::Truncate(agreed)) => self.truncate(agreed),
            Err(error) => match error.blame() {
                Blame::Client => self.try_another(&error),
                Blame::Operator | Blame::Disk | Blame::Bug => self.give_up(&error.to_string()),
            },
        }
    }

    fn try_another(&mut self, error: &dyn std::error::Error) {
        if std::mem::replace(&mut self.warned, true) {
            tracing::debug!(%error, "metadata fetch failed again");
        } else {
            tracing::warn!(%error, "metadata fetch failed; trying other controllers");
        }
        self.observer.failed();
        self.ask(PAUSE);
    }

    /// Terminates the process; no further requests are sent.
    fn give_up(&self, why: &str) {
        self.start.node.give_up(why.to_owned());
    }

    fn append(&mut self, batches: &[Committed]) {
        let Some(last) = batches.last() else { return };
        let start = &mut self.start;
        for batch in batches {
            let appended = start.disk.append(batch, start.node.clock.wall());
            or_die("appending to the metadata log", appended);
            if batch.control {
                or_die("applying a control batch", start.disk.observe(batch, &mut start.control));
            }
        }
        self.publish_image();
        self.start.controllers.set_committed(last.end);
        let start = &mut self.start;
        if start.disk.snapshot_due(start.node.clock.now()) {
            let _ = write_snapshot(&mut start.disk, start.node.clock.both(), &start.control);
        }
    }

    fn publish_image(&self) {
        self.start.publisher.publish(Arc::new(self.start.disk.image.stable().clone()));
    }

    fn fetch_snapshot(&mut self, from: NodeId, id: SnapshotId) {
        let (node, controllers) = (self.start.node.clone(), self.start.controllers.clone());
        let (commands, epoch) = (self.own_commands.clone(), self.observer.epoch());
        let directory = self.start.disk.directory.clone();
        self.runtime.spawn(async move {
            let fetched =
                fetch_snapshot::fetch(&node, &controllers, from, id, epoch, &directory).await;
            let control = fetched.inspect_err(|error| {
                tracing::warn!(%id, %from, %error, "failed to fetch a metadata snapshot");
            });
            let _ = commands.send(Command::SnapshotFetched(id, control.ok()));
        });
    }

    fn install(&mut self, id: SnapshotId, control: Option<ControlState>) {
        let Some(control) = control else {
            self.observer.failed();
            return self.ask(PAUSE);
        };
        or_die("installing a metadata snapshot", self.start.disk.install(id));
        tracing::info!(%id, "installed a metadata snapshot from the controllers");
        self.start.control = control;
        self.go_on();
    }

    fn truncate(&mut self, agreed: LogPlace) {
        let now = self.start.node.clock.wall();
        match self.start.disk.truncate(agreed, now) {
            Ok(control) => self.start.control = control,
            Err(error) => return self.give_up(&error.to_string()),
        }
        let end = self.start.disk.image.end();
        tracing::warn!(%end, "truncated uncommitted batches from the metadata log");
        self.go_on();
    }

    /// Resumes fetching from the new log end offset.
    fn go_on(&mut self) {
        let image = &self.start.disk.image;
        self.observer.continue_at(LogPlace { end: image.end(), epoch: image.epoch() });
        self.start.controllers.set_committed(image.end());
        self.publish_image();
        self.ask(Duration::ZERO);
    }

    /// Publishes this node's status; logs and persists a leader change.
    fn tell(&mut self) {
        let status = status_of(&self.observer, &self.start);
        let now = (status.epoch, status.leader);
        self.start.controllers.set(status.leader, &status.voters);
        self.status.store(Arc::new(status));
        if self.noted != now {
            self.noted = now;
            match now {
                (epoch, Some(leader)) => {
                    tracing::info!(%epoch, %leader, "the metadata quorum has a leader");
                    self.note_epoch();
                }
                (epoch, None) => {
                    tracing::info!(%epoch, "the metadata quorum leader is unknown")
                }
            }
        }
    }

    /// Writes `quorum-state`, which preserves the latest epoch across restarts.
    fn note_epoch(&self) {
        let (epoch, leader) = self.noted;
        let voters = self.start.voters().keys().map(|key| key.node).collect();
        let state = QuorumState { epoch, leader, voted: None, voters };
        let text = state.render(self.start.control.kraft_version);
        or_die("writing quorum-state", self.start.disk.write_quorum_state(&text.into()));
    }
}

impl ObserverStart {
    /// The voters recorded in the log, falling back to the configured ones.
    fn voters(&self) -> &VoterSet {
        self.control.voters.as_ref().unwrap_or(&self.static_voters)
    }
}

fn status_of(observer: &Observer, start: &ObserverStart) -> Status {
    let leader = observer.leader();
    Status {
        epoch: observer.epoch(),
        leader,
        active: false,
        high_watermark: start.disk.image.end(),
        kraft_version: start.control.kraft_version,
        voters: start.voters().clone(),
        changing_voters: false,
        quorum: observer.stats(start.voters().len()),
        controller: ControllerStats::default(),
        last_timestamp: start.disk.last_timestamp(),
        snapshot: start.disk.newest_snapshot(),
        oldest_snapshot: start.disk.oldest_snapshot(),
    }
}
