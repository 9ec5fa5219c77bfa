//! Validates peer messages before raft sees them.
//!
//! Raft trusts its peers and panics when a message contradicts committed entries. Peers are authenticated, but one may
//! have a bug, a wiped disk or another quorum's log; its messages must then be rejected and logged instead. A snapshot
//! offer reaches raft only after the snapshot has been fetched.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use ottla_types::Offset;

use crate::control::ControlState;
use crate::entry::{LogEntry, term_to_epoch};
use crate::handover::LogId;
use crate::ids::{RaftId, ReplicaKey};
use crate::io::Output;
use crate::peer::{PeerError, PeerMessage};
use crate::quorum::Quorum;
use crate::recovery::is_recovery_between;
use crate::snapshot::SnapshotId;
use crate::transfer::SnapshotOffer;

// Maximum size of `seen_peers`, the peers that have sent messages but are not in the state file.
const SEEN_PEERS_MAX: usize = 64;

impl Quorum {
    pub(crate) fn receive_message(
        &mut self,
        message: &PeerMessage,
        log: LogId,
    ) -> Result<(), PeerError> {
        if message.cluster_id != self.config.cluster_id {
            return Err(PeerError::Cluster(message.cluster_id.clone()));
        }
        let from = RaftId::from_wire(message.from).ok_or(PeerError::Field("sender"))?;
        if message.to != self.local_id.to_wire() || from == self.local_id {
            return Err(PeerError::Receiver(format!("{:x}", message.to)));
        }
        if message.term == 0 || i32::try_from(message.term).is_err() {
            return Err(PeerError::Field("term"));
        }

        self.check_same_quorum(message)?;
        self.check_sender(from, message.sender()?)?;

        let raft_message = message.to_raft()?;
        self.check_same_log(&raft_message, log)?;

        match raft_message.get_msg_type() {
            MessageType::MsgAppend => self.check_entries(message)?,
            MessageType::MsgSnapshot => return self.handle_snapshot_offer(message, raft_message),
            MessageType::MsgHeartbeat => self.check_heartbeat(&raft_message)?,
            MessageType::MsgAppendResponse if !message.reject => {
                self.check_index(message.term, message.index)?;
            }
            MessageType::MsgAppendResponse if self.rejects_acknowledged_entries(&raft_message) => {
                self.handle_lost_entries(from, raft_message);
                return Ok(());
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                self.check_may_vote()?
            }
            MessageType::MsgRequestVoteResponse => self.record_vote(from, message),
            MessageType::MsgTimeoutNow if self.is_installing_snapshot() => return Ok(()),
            _ => {}
        }

        let is_response = matches!(
            raft_message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        // Raft's only error here is an unknown peer, which can be ignored.
        let is_known_peer = self.raw.step(raft_message).is_ok();
        if is_response && is_known_peer {
            self.on_peer_response(from);
        }
        Ok(())
    }

    // No message may cross a forced recovery. Even a rejected vote carries the new term, with which the old voters
    // could elect a leader that observers prefer. Only a node without metadata may skip ahead.
    fn check_same_quorum(&self, message: &PeerMessage) -> Result<(), PeerError> {
        let local = self.epoch();
        let remote = term_to_epoch(message.term);
        if is_recovery_between(remote, local) {
            return Err(PeerError::Superseded(message.sender()?.node));
        }
        if is_recovery_between(local, remote) && !self.voters.is_empty() {
            return Err(PeerError::Superseded(self.config.own.node));
        }
        Ok(())
    }

    // A node without entries belongs to no log yet. It accepts any, and its responses carry the default id.
    fn check_same_log(&self, message: &Message, log: LogId) -> Result<(), PeerError> {
        let is_from_empty_node = log == LogId::default()
            && match message.get_msg_type() {
                MessageType::MsgAppendResponse => message.reject || message.index == 0,
                MessageType::MsgHeartbeatResponse
                | MessageType::MsgRequestVoteResponse
                | MessageType::MsgRequestPreVoteResponse => true,
                _ => false,
            };
        let is_empty = self.raw.raft.raft_log.last_index() == 0;
        (log == self.log_id() || is_empty || is_from_empty_node)
            .then_some(())
            .ok_or(PeerError::OtherLog)
    }

    // Checks that the sender's node and directory match its raft id, or remembers them if the raft id is unknown.
    fn check_sender(&mut self, from: RaftId, sender: ReplicaKey) -> Result<(), PeerError> {
        if let Some(stored_key) = self.state.ids.key(from) {
            if !stored_key.matches(sender) {
                let text = format!(
                    "raft id {from:?} belongs to replica {stored_key}, but the sender is {sender}"
                );
                return Err(PeerError::Contradiction(text));
            }
        } else if self.seen_peers.len() < SEEN_PEERS_MAX || self.seen_peers.contains_key(&from) {
            self.seen_peers.insert(from, sender);
        }
        Ok(())
    }

    /// The replica with this raft id, from the state file or from its messages.
    pub(crate) fn peer_key(&self, id: RaftId) -> Option<ReplicaKey> {
        self.state.ids.key(id).or_else(|| self.seen_peers.get(&id).copied())
    }

    // An initial voter knows the voter set, and a later one replicates the log before it is added. If a candidate asks
    // a node that has neither, that node is a voter that has lost its log and its votes.
    fn check_may_vote(&self) -> Result<(), PeerError> {
        if self.voters.is_empty() && self.raw.raft.raft_log.last_index() == 0 {
            let text = "the sender counts this replica as a voter, but its log is empty";
            return Err(PeerError::Contradiction(text.to_owned()));
        }
        Ok(())
    }

    fn record_vote(&mut self, from: RaftId, message: &PeerMessage) {
        if self.granted_votes.0 != message.term {
            self.granted_votes = (message.term, [from].into());
        } else {
            self.granted_votes.1.insert(from);
        }
        if message.reject {
            self.granted_votes.1.remove(&from);
        }
    }

    // Rejects a peer's acknowledged or committed `index` if it is beyond the local log. A message with a stale term is
    // not checked.
    fn check_index(&self, term: u64, index: u64) -> Result<(), PeerError> {
        let last = self.raw.raft.raft_log.last_index();
        if term < self.raw.raft.term || index <= last {
            return Ok(());
        }
        Err(PeerError::Contradiction(format!("entry {index} is beyond last local entry {last}")))
    }

    // A commit index beyond the log means that this node has lost entries that it had acknowledged. The leader may have
    // nothing to append, so the heartbeat gets the rejection that an append at that index would get.
    fn check_heartbeat(&mut self, heartbeat: &Message) -> Result<(), PeerError> {
        let checked = self.check_index(heartbeat.term, heartbeat.commit);

        if checked.is_err() {
            let mut append = heartbeat.clone();
            append.set_msg_type(MessageType::MsgAppend);
            append.index = heartbeat.commit;
            append.log_term = heartbeat.term;

            // Raft fails only for a response from an unknown peer.
            let _ = self.raw.step(append);
        }
        checked
    }

    fn rejects_acknowledged_entries(&self, rejection: &Message) -> bool {
        let raft = &self.raw.raft;

        raft.state == StateRole::Leader
            && raft.term == rejection.term
            && raft.prs().get(rejection.from).is_some_and(|it| rejection.reject_hint < it.matched)
    }

    // Raft ignores all responses below a peer's highest acknowledgement, so a wiped peer would not catch up before the next
    // election. A peer that still sends other responses has lost nothing: its rejection was only delayed.
    fn handle_lost_entries(&mut self, from: RaftId, rejection: Message) {
        let peer = self.leading.as_ref().and_then(|leading| leading.peers.get(&from));
        let is_responsive = peer.is_some_and(|peer| {
            self.now.mono.since(peer.last_response) < self.config.fetch_timeout / 2
        });

        let last = self.raw.raft.raft_log.last_index();
        if !is_responsive && let Some(progress) = self.raw.raft.mut_prs().get_mut(rejection.from) {
            progress.matched = 0;
            progress.become_probe();
            progress.next_idx = rejection.index.min(last) + 1;
        }

        // Raft fails only for a response from an unknown peer.
        let _ = self.raw.step(rejection);
    }

    fn check_entries(&self, message: &PeerMessage) -> Result<(), PeerError> {
        let contradiction = |text: String| Err(PeerError::Contradiction(text));
        if (message.index == 0) != (message.log_term == 0) {
            // In raft, term 0 means that the entry does not exist.
            return Err(PeerError::Field("entry term"));
        }

        let mut index = message.index;
        let mut term = message.log_term;
        // The base offset of the next entry in the message; `None` if raft will reject the entries anyway.
        let mut end = self.end_offset_of(message.index, message.log_term);
        for entry in &message.entries {
            if entry.index != index + 1 || entry.term < term || entry.term > message.term {
                let next = format!("entry {} of term {}", entry.index, entry.term);
                return contradiction(format!("{next} cannot follow entry {index} of term {term}"));
            }
            index = entry.index;
            term = entry.term;

            let kind = entry.entry_kind()?;
            let Some(base) = end else { continue };
            let parsed = LogEntry::from_batch(index, term, base, kind, entry.batch.clone());
            let parsed = parsed.map_err(|e| PeerError::Contradiction(e.to_string()))?;
            check_control(&parsed)?;
            end = Some(parsed.end);
        }

        Ok(())
    }

    // The offset after a raft log entry, whether or not the entry has been written yet.
    fn end_offset_of(&self, index: u64, term: u64) -> Option<Offset> {
        let log = &self.raw.raft.raft_log;
        if log.unstable.snapshot.is_some() || !log.match_term(index, term) {
            return None;
        }
        let stable = log.unstable.offset - 1;
        let mut end = self.raw.store().end_offset_after(index.min(stable))?;
        for entry in log.unstable_entries().iter().take_while(|entry| entry.index <= index) {
            end = LogEntry::from_raft(entry, end).ok()?.end;
        }
        Some(end)
    }

    fn handle_snapshot_offer(
        &mut self,
        message: &PeerMessage,
        raft_message: Message,
    ) -> Result<(), PeerError> {
        let offered = message.snapshot.as_ref().ok_or(PeerError::Field("snapshot"))?;
        let id = offered.id()?;
        // The table is only validated here.
        offered.id_table()?;
        if offered.voters.is_empty() || offered.term == 0 || offered.term > message.term {
            return Err(PeerError::Field("snapshot"));
        }

        let local = SnapshotId { end: self.high_watermark(), epoch: self.epoch() };
        if local.before_recovery().is_some() && local.is_on_other_branch(id) {
            return Err(PeerError::Contradiction(format!(
                "snapshot {id} is from another recovery of the quorum"
            )));
        }

        let log = &self.raw.raft.raft_log;
        if offered.index == log.committed && !log.match_term(offered.index, offered.term) {
            let text = format!(
                "snapshot {id} ends at entry {} of term {}, but that entry is committed locally with another term",
                offered.index, offered.term
            );
            return Err(PeerError::Contradiction(text));
        }

        let outdated = message.term < self.raw.raft.term || offered.index <= log.committed;
        if outdated || log.match_term(offered.index, offered.term) {
            // The snapshot is not needed, so raft can respond to the offer without a fetch.
            let _ = self.raw.step(raft_message);
            return Ok(());
        }

        // Record that the leader is alive, but do not pass the offer to raft until the snapshot is fetched: raft's
        // response would make the leader repeat the offer immediately, in an endless loop.
        let raft_core = &mut self.raw.raft;
        if raft_message.term > raft_core.term || raft_core.state != StateRole::Follower {
            raft_core.become_follower(raft_message.term, raft_message.from);
        }
        raft_core.leader_id = raft_message.from;
        raft_core.election_elapsed = 0;

        if has_pending_snapshot(self) {
            return Ok(());
        }

        let leader = message.sender()?;
        let offer = SnapshotOffer { message: raft_message, snapshot: offered.clone() };
        if self.transfer.has_fetched(id) {
            return self.start_install(id, offer);
        }
        if self.transfer.record_offer(id, offer) {
            self.outputs.push_back(Output::FetchSnapshot { from: leader, id });
        }
        Ok(())
    }

    pub(crate) fn on_snapshot_fetched(
        &mut self,
        id: SnapshotId,
        control: ControlState,
    ) -> Result<(), PeerError> {
        let Some(offer) = self.transfer.complete_fetch(id, control) else { return Ok(()) };
        if has_pending_snapshot(self) {
            return Ok(());
        }
        self.start_install(id, offer)
    }

    fn start_install(&mut self, id: SnapshotId, offer: SnapshotOffer) -> Result<(), PeerError> {
        let SnapshotOffer { message, snapshot: offered } = offer;
        for (raft_id, key) in offered.id_table()?.pairs() {
            match self.state.ids.key(raft_id) {
                Some(stored_key) if !stored_key.matches(key) => {
                    let text =
                        format!("raft id {raft_id:?} belongs to replica {stored_key}, not {key}");
                    return Err(PeerError::Contradiction(text));
                }
                _ => self.dirty.state |= self.state.ids.record_mapping(raft_id, key),
            }
        }

        let log = &self.raw.raft.raft_log;
        let stale = message.term < self.raw.raft.term;
        if stale || offered.index <= log.committed || log.match_term(offered.index, offered.term) {
            return Ok(());
        }
        if id.end < self.log_end {
            let text = format!("snapshot {id} ends before the log end offset {}", self.log_end);
            return Err(PeerError::Contradiction(text));
        }

        let _ = self.raw.step(message);
        if self.raw.raft.raft_log.unstable.snapshot.is_some() {
            self.transfer.begin_install(id);
        }
        Ok(())
    }
}

fn has_pending_snapshot(quorum: &Quorum) -> bool {
    quorum.raw.raft.raft_log.unstable.snapshot.is_some()
}

// Validates control records on receipt, because they are parsed again when applied, where an error would be a bug.
fn check_control(entry: &LogEntry) -> Result<(), PeerError> {
    if entry.batch.is_empty() {
        return Ok(());
    }
    let batch = ottla_record::Batch::parse(entry.batch.clone());
    let read = batch.map_err(Into::into).and_then(|batch| crate::control::read_control(&batch));
    read.map(|_| ()).map_err(|error| PeerError::Contradiction(error.to_string()))
}
