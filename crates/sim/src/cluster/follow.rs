//! The follower side of a broker: one fetch in flight per leader. The next fetch is sent only when the fetched records
//! are as durable as configured.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_quorum::Now;
use ottla_replica::{Fetcher, Position};
use ottla_types::{NodeId, Offset};

use super::broker::{Broker, Process};
use super::lead::FetchRequest;
use super::replica::{Cut, FetchAnswer, Taken};
use super::{Message, Out, Step};
use crate::event::Partition;

/// A fetch that gets no response within this time is considered lost.
const FETCH_PATIENCE: Duration = Duration::from_millis(4_000);
const BACKOFF: Duration = Duration::from_millis(500);

/// The fetch state for one leader.
#[derive(Default)]
pub(crate) struct Source {
    pub(super) core: Fetcher<Partition>,
    exchange: Option<u64>,
    exchanges: u64,
    /// Replicas that must be synced up to an offset before the next fetch.
    syncing: BTreeSet<(Partition, Offset)>,
}

impl Process {
    /// Starts fetching a partition from `leader`, or stops fetching it if there is none; returns `leader`.
    pub(super) fn follow(&mut self, id: Partition, leader: Option<NodeId>) -> Option<NodeId> {
        for (node, source) in &mut self.sources {
            if Some(*node) != leader {
                source.core.leave(id);
            }
        }
        let source = self.sources.entry(leader?).or_default();
        source.core.follow(id);
        if let Some(replica) = self.replicas.get(&id) {
            // Records from an earlier leader, or from before a crash, may not be durable yet, but the first fetch
            // offset implies that they are.
            source.syncing.insert((id, replica.log().end_offset()));
        }
        leader
    }
}

impl Broker {
    /// Sends the next fetch to a leader, unless one is in flight.
    pub(super) fn fetch(&mut self, leader: NodeId, now: Now, out: &mut Out) {
        let (at, life) = (self.at, self.life);
        let Some(process) = &mut self.process else { return };
        let Process { sources, replicas, epoch, .. } = process;
        let Some(source) = sources.get_mut(&leader) else { return };
        let durable = |(id, end): &(Partition, Offset)| {
            // There is nothing to wait for if the log was truncated or deleted.
            replicas.get(id).is_none_or(|replica| {
                *end <= replica.durable_to() || replica.log().end_offset() < *end
            })
        };
        source.syncing.retain(|waits| !durable(waits));
        if source.exchange.is_some() || !source.syncing.is_empty() {
            return;
        }
        let position = |id: Partition| replicas.get(&id)?.position(leader);
        let Some(plan) = source.core.plan(now.mono, position) else {
            if let Some(due) = source.core.poll_timeout() {
                out.step(due.since(now.mono), Step::Fetch { at, life, leader });
            }
            return;
        };
        source.exchanges += 1;
        let exchange = source.exchanges;
        source.exchange = Some(exchange);
        let asked = plan.fetch.iter().filter_map(|id| Some((*id, source.core.sent(*id)?)));
        let asked = asked.collect();
        let (node, epoch) = (self.node, *epoch);
        let request = FetchRequest { from: at, life, node, epoch, exchange, asked };
        out.send(at, super::place(leader), Message::Fetch(request));
        out.step(FETCH_PATIENCE, Step::FetchLate { at, life, leader, exchange });
    }

    /// Handles a fetch timeout by resetting the connection and fetching again.
    pub(super) fn fetch_late(&mut self, leader: NodeId, exchange: u64, now: Now, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        let Some(source) = process.sources.get_mut(&leader) else { return };
        if source.exchange == Some(exchange) {
            source.exchange = None;
            source.core.restart();
            self.fetch(leader, now, out);
        }
    }

    /// Handles a leader's fetch response.
    pub(super) fn take(
        &mut self,
        leader: NodeId,
        exchange: u64,
        answers: Vec<(Partition, Position, FetchAnswer)>,
        now: Now,
        out: &mut Out,
    ) {
        let Some(process) = &mut self.process else { return };
        let Process { sources, replicas, .. } = process;
        let Some(source) = sources.get_mut(&leader) else { return };
        if source.exchange != Some(exchange) {
            return;
        }
        source.exchange = None;
        source.core.answered(0);
        let mut cuts: Vec<(Partition, Position, Cut, Option<FetchAnswer>)> = Vec::new();
        for (id, sent, answer) in answers {
            let Some(replica) = replicas.get_mut(&id) else { continue };
            match replica.take(&sent, answer.clone(), now.wall) {
                Taken::Nothing | Taken::Moved => source.core.succeeded(id),
                Taken::Grown => {
                    source.core.succeeded(id);
                    source.syncing.insert((id, replica.log().end_offset()));
                }
                Taken::Failed => source.core.failed(id, now.mono, BACKOFF),
                Taken::Cut(cut) => {
                    replica.distrust_recovery_point();
                    cuts.push((id, sent, cut, None));
                }
                Taken::Begins(first) => {
                    replica.distrust_recovery_point();
                    cuts.push((id, sent, Cut::StartOver(first), Some(answer)));
                }
            }
        }
        if !cuts.is_empty() {
            // After a power loss, no recovery point may be beyond its log end offset.
            process.write_recovery_points();
        }
        let Process { sources, replicas, .. } = process;
        for (id, sent, cut, answer) in cuts {
            let replica = replicas.get_mut(&id).expect("the replica was found above");
            replica.cut(&sent, cut, now.wall);
            let again = Position { offset: replica.log().end_offset(), ..sent };
            let taken = answer.map(|answer| replica.take(&again, answer, now.wall));
            if let (Some(Taken::Grown), Some(source)) = (taken, sources.get_mut(&leader)) {
                source.syncing.insert((id, replica.log().end_offset()));
            }
        }
        self.after(now, out);
        self.fetch(leader, now, out);
    }

    /// Completes the sync of a replica's log and resumes fetching.
    pub(super) fn synced(&mut self, id: Partition, now: Now, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        let Some(replica) = process.replicas.get_mut(&id) else { return };
        replica.synced();
        let leaders: Vec<NodeId> = process.sources.keys().copied().collect();
        self.after(now, out);
        for leader in leaders {
            self.fetch(leader, now, out);
        }
    }
}
