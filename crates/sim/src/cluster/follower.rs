//! The follower side of a broker: one fetch in flight per leader. With `ottla.durability=fsync`, the next fetch waits
//! until the fetched records are synced, or reads ahead.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_quorum::Now;
use ottla_replica::{Fetcher, Position, ReadAhead};
use ottla_types::{NodeId, Offset};

use super::broker::{Broker, Process};
use super::leader::FetchRequest;
use super::replica::{FetchOutcome, PartitionResponse, Truncation};
use super::{Message, Step, StepOutput};
use crate::event::Partition;

/// A fetch that gets no response within this time is considered lost.
const FETCH_TIMEOUT: Duration = Duration::from_millis(4_000);
const BACKOFF: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct LeaderFetcher {
    pub(super) core: Fetcher<Partition>,
    read_ahead: ReadAhead<Partition>,
    in_flight: Option<u64>,
    last_fetch_id: u64,
    /// Replicas that must be synced up to an offset before the next fetch.
    awaiting_sync: BTreeSet<(Partition, Offset)>,
}

impl Process {
    /// Starts fetching a partition from `leader`, or stops fetching it if there is none; returns `leader`.
    pub(super) fn follow(&mut self, id: Partition, leader: Option<NodeId>) -> Option<NodeId> {
        for (node, fetcher) in &mut self.fetchers {
            if Some(*node) != leader {
                fetcher.core.stop_following(id);
            }
        }
        let fetcher = self.fetchers.entry(leader?).or_default();
        fetcher.core.follow(id);
        if let Some(replica) = self.replicas.get(&id) {
            // The leader treats all records below the fetch offset as durable, so first wait for any unsynced records
            // from an earlier leader or from before a crash.
            fetcher.awaiting_sync.insert((id, replica.log().end_offset()));
        }
        leader
    }
}

fn has_records(response: &PartitionResponse) -> bool {
    matches!(response, PartitionResponse::Records { records, .. } if !records.is_empty())
}

impl Broker {
    /// Sends the next fetch to a leader, unless one is in flight.
    pub(super) fn send_fetch(&mut self, leader: NodeId, now: Now, out: &mut StepOutput) {
        let (node_index, generation) = (self.node_index, self.generation);
        let Some(process) = &mut self.process else { return };
        let Process { fetchers, replicas, epoch, .. } = process;
        let Some(fetcher) = fetchers.get_mut(&leader) else { return };
        let is_durable = |(id, end): &(Partition, Offset)| {
            // There is nothing to wait for if the log was truncated or deleted.
            replicas.get(id).is_none_or(|replica| {
                *end <= replica.durable_to() || replica.log().end_offset() < *end
            })
        };
        fetcher.awaiting_sync.retain(|entry| !is_durable(entry));
        if fetcher.in_flight.is_some() || !fetcher.awaiting_sync.is_empty() {
            return;
        }
        let log_end = |id: Partition| replicas.get(&id)?.position(leader);
        let progress = |id| Some((log_end(id)?, replicas.get(&id)?.durable_to()));
        fetcher.awaiting_sync.extend(fetcher.read_ahead.update(progress));
        if !fetcher.awaiting_sync.is_empty() {
            return;
        }
        let position = |id| fetcher.read_ahead.durable_position(id).or_else(|| log_end(id));
        let Some(plan) = fetcher.core.plan(now.mono, position) else {
            if let Some(due) = fetcher.core.poll_timeout() {
                out.schedule(due.since(now.mono), Step::Fetch { node_index, generation, leader });
            }
            return;
        };
        fetcher.last_fetch_id += 1;
        let fetch_id = fetcher.last_fetch_id;
        fetcher.in_flight = Some(fetch_id);
        let positions = plan.fetch.iter().filter_map(|id| {
            let sent = fetcher.core.last_sent_position(*id)?;
            Some((*id, fetcher.read_ahead.read_position(*id).unwrap_or(sent), sent.offset))
        });
        let positions = positions.collect();
        let (node, epoch) = (self.node, *epoch);
        let request =
            FetchRequest { from: node_index, generation, node, epoch, fetch_id, positions };
        out.send(node_index, super::broker_index(leader), Message::Fetch(request));
        out.schedule(
            FETCH_TIMEOUT,
            Step::FetchTimeout { node_index, generation, leader, fetch_id },
        );
    }

    /// Handles a fetch timeout by resetting the connection and fetching again.
    pub(super) fn handle_fetch_timeout(
        &mut self,
        leader: NodeId,
        fetch_id: u64,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        let Some(fetcher) = process.fetchers.get_mut(&leader) else { return };
        if fetcher.in_flight == Some(fetch_id) {
            fetcher.in_flight = None;
            fetcher.core.restart();
            self.send_fetch(leader, now, out);
        }
    }

    pub(super) fn handle_fetch_response(
        &mut self,
        leader: NodeId,
        fetch_id: u64,
        responses: Vec<(Partition, Position, PartitionResponse)>,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        let Process { fetchers, replicas, .. } = process;
        let Some(fetcher) = fetchers.get_mut(&leader) else { return };
        if fetcher.in_flight != Some(fetch_id) {
            return;
        }
        fetcher.in_flight = None;
        fetcher.core.advance_session(0);
        let mut truncations: Vec<(Partition, Position, Truncation, Option<PartitionResponse>)> =
            Vec::new();
        // A broker decides by the size of the response and its timing, so any mix of both modes must be safe.
        let mut reads_ahead = fetch_id % 8 < 6 && responses.iter().any(|(.., it)| has_records(it));
        for (id, sent, response) in responses {
            let Some(replica) = replicas.get_mut(&id) else { continue };
            let is_error = !matches!(response, PartitionResponse::Records { .. });
            if is_error && fetcher.read_ahead.read_position(id).is_some() {
                reads_ahead = false;
                continue;
            }
            match replica.apply_fetch_response(&sent, response.clone(), now.wall) {
                FetchOutcome::Unchanged | FetchOutcome::Stale => fetcher.core.record_success(id),
                FetchOutcome::Appended if reads_ahead => {
                    fetcher.core.record_success(id);
                    fetcher.read_ahead.record_append(id, sent);
                }
                FetchOutcome::Appended => {
                    fetcher.core.record_success(id);
                    fetcher.awaiting_sync.insert((id, replica.log().end_offset()));
                }
                FetchOutcome::Failed => fetcher.core.record_failure(id, now.mono, BACKOFF),
                FetchOutcome::Truncate(truncation) => {
                    replica.begin_truncation();
                    truncations.push((id, sent, truncation, None));
                }
                FetchOutcome::RestartAt(first) => {
                    replica.begin_truncation();
                    truncations.push((
                        id,
                        sent,
                        Truncation::FullyAndStartAt(first),
                        Some(response),
                    ));
                }
            }
        }
        if !reads_ahead {
            let log_end = |id| Some((id, replicas.get(&id)?.log().end_offset()));
            fetcher.awaiting_sync.extend(fetcher.read_ahead.stop().filter_map(log_end));
        }
        if !truncations.is_empty() {
            // Checkpoint before truncating, or a power loss could leave a recovery point beyond the log end offset.
            process.write_recovery_points();
        }
        let Process { fetchers, replicas, .. } = process;
        for (id, sent, truncation, response) in truncations {
            let replica = replicas.get_mut(&id).expect("the replica was found above");
            replica.truncate(&sent, truncation, now.wall);
            let new_position = Position { offset: replica.log().end_offset(), ..sent };
            let outcome = response
                .map(|response| replica.apply_fetch_response(&new_position, response, now.wall));
            if let (Some(FetchOutcome::Appended), Some(fetcher)) =
                (outcome, fetchers.get_mut(&leader))
            {
                fetcher.awaiting_sync.insert((id, replica.log().end_offset()));
            }
        }
        self.process_outputs(now, out);
        self.send_fetch(leader, now, out);
    }

    /// Completes the sync of a replica's log and resumes fetching.
    pub(super) fn handle_sync_complete(&mut self, id: Partition, now: Now, out: &mut StepOutput) {
        let Some(process) = &mut self.process else { return };
        let Some(replica) = process.replicas.get_mut(&id) else { return };
        replica.complete_sync();
        let leaders: Vec<NodeId> = process.fetchers.keys().copied().collect();
        self.process_outputs(now, out);
        for leader in leaders {
            self.send_fetch(leader, now, out);
        }
    }
}
