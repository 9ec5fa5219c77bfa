//! Turns raft's `Ready` into writes, messages and appends, in a crash-safe order.
//!
//! At most one set of writes is in progress; later entries join the next set, so that many proposals share one sync.
//! Raft runs in asynchronous mode: a follower sends its messages only once the writes that they acknowledge are on
//! disk, while a leader sends its messages immediately.

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Ready, SnapshotStatus};

use crate::entry::{EntryKind, LogEntry, term_to_epoch};
use crate::ids::{IdTable, RaftId};
use crate::io::{CommittedBatch, FileWrite, Output, PersistNumber};
use crate::peer::{PeerId, PeerMessage, PeerSnapshot};
use crate::quorum::Quorum;
use crate::quorum_state::QuorumState;
use crate::snapshot::SnapshotId;
use crate::state_file::LogPoint;
use crate::store::StoredSnapshot;
use crate::wal::{encode_wal_header, encode_wal_write};

#[derive(Debug)]
pub(crate) struct InFlightWrites {
    pub(crate) persist: PersistNumber,
    pub(crate) ready: Option<u64>,
    /// Index of the snapshot that is being installed, if any.
    pub(crate) installing_index: Option<u64>,
    /// Messages that acknowledge these writes; they are sent once the writes complete.
    pub(crate) held_messages: Vec<Message>,
}

impl Quorum {
    /// Handles raft's next `Ready`, or else writes the dirty files; returns whether it did either.
    pub(crate) fn process_next_ready(&mut self) -> bool {
        if self.in_flight.is_some() {
            return false;
        }
        if !self.raw.has_ready() {
            let dirty = self.dirty.state || self.dirty.wal;
            if dirty {
                self.queue_file_writes(None, Vec::new(), &[]);
            }
            return dirty;
        }

        let mut ready = self.raw.ready();
        let number = ready.number();
        let installed = self.install_snapshot(&ready);
        let entries = self.assign_offsets(ready.take_entries());

        if let Some(hard_state) = ready.hs() {
            let vote = RaftId::from_wire(hard_state.vote);
            if (self.state.term, self.state.vote) != (hard_state.term, vote) {
                assert!(self.state.term <= hard_state.term, "the term must not decrease");
                self.state.term = hard_state.term;
                self.state.vote = vote;
                self.dirty.state = true;
            }
        }

        let messages = ready.take_messages();
        let held_messages = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        self.raw.advance_append_async(ready);

        if installed.is_some() {
            self.set_raft_voters();
        }
        self.apply_committed_entries(&committed);
        self.send_all(messages);
        self.queue_file_writes(Some(number), held_messages, &entries);
        self.outputs.extend(installed.map(Output::InstallSnapshot));
        self.maybe_request_snapshot();
        true
    }

    // Queues the writes for all changed files. Their order matters after a crash:
    // * Ottla's state file precedes `quorum-state`, or a newer `quorum-state` would look like a Java node's write.
    // * `quorum-state` precedes any entry of its epoch.
    // * A new write-ahead log follows the state file that records its generation and trim point.
    fn queue_file_writes(
        &mut self,
        ready: Option<u64>,
        held_messages: Vec<Message>,
        entries: &[LogEntry],
    ) {
        let mut writes = Vec::new();
        if std::mem::take(&mut self.dirty.state) {
            writes.push(FileWrite::State(self.state.encode()));
        }

        if let Some(changed) = self.changed_quorum_state() {
            let text = changed.render(self.control.kraft_version);
            writes.push(FileWrite::QuorumState(text.into_bytes().into()));
            self.quorum_state = Some(changed);
        }

        if std::mem::take(&mut self.dirty.wal) {
            let all: Vec<LogEntry> = self.raw.store().entries().cloned().collect();
            // Writes are numbered from 1 in each file, so that a reader can infer the number of a corrupt write.
            self.last_write = if all.is_empty() { 0 } else { 1 };
            let body = encode_wal_write(self.last_write, &all);
            self.wal_bytes = body.len();
            self.retained_wal_bytes = body.len();
            let header = encode_wal_header(self.state.generation);
            writes.push(FileWrite::NewWal([header, body].concat().into()));
        } else if !entries.is_empty() {
            self.last_write += 1;
            let body = encode_wal_write(self.last_write, entries);
            self.wal_bytes += body.len();
            writes.push(FileWrite::Wal(body));
        }

        if writes.is_empty() {
            if let Some(ready) = ready {
                self.raw.on_persist_ready(ready);
            }
            self.send_all(held_messages);
            return;
        }

        let persist = self.push_persist(writes);
        // While a snapshot is being installed, the trim point is past the applied entries.
        let trimmed_index = self.state.trimmed.index;
        let installing_index =
            (self.raw.raft.raft_log.applied < trimmed_index).then_some(trimmed_index);
        self.in_flight = Some(InFlightWrites { persist, ready, installing_index, held_messages });
    }

    fn changed_quorum_state(&self) -> Option<QuorumState> {
        let raft = &self.raw.raft;
        // Skip `quorum-state` while the epoch has no leader: the metadata log has no batch from that epoch yet, and a
        // second file write would delay the vote.
        if self.state.term == 0 || raft.leader_id == 0 {
            return None;
        }

        let leader = if raft.term == self.state.term {
            RaftId::from_wire(raft.leader_id).and_then(|id| self.peer_key(id)).map(|key| key.node)
        } else {
            None
        };
        // As in Kafka, a leader's vote for itself is not recorded.
        let is_leader = raft.leader_id == self.local_id.to_wire();
        let voted =
            if is_leader { None } else { self.state.vote.and_then(|id| self.state.ids.key(id)) };

        let epoch = term_to_epoch(self.state.term);
        let voters = self.voters.keys().map(|key| key.node).collect();
        let current = QuorumState { epoch, leader, voted, voters };
        (self.quorum_state.as_ref() != Some(&current)).then_some(current)
    }

    // Assigns offsets to the entries that raft wants to write.
    fn assign_offsets(&mut self, entries: Vec<Entry>) -> Vec<LogEntry> {
        let mut assigned = Vec::with_capacity(entries.len());
        for entry in entries {
            let store = self.raw.mut_store();
            let base = store.end_offset_after(entry.index - 1).expect("entries are consecutive");
            // The entry was checked when it was proposed or received, so a failure here is a bug.
            let entry = LogEntry::from_raft(&entry, base).expect("entries were checked");
            store.append_entry(entry.clone());
            assigned.push(entry);
        }
        assigned
    }

    fn apply_committed_entries(&mut self, committed: &[Entry]) {
        for entry in committed {
            let entry = self.raw.store().entry(entry.index).cloned();
            let entry = entry.expect("committed entries are in the store");
            if !entry.batch.is_empty() {
                self.append_to_metadata_log(&entry);
            }
            self.raw.advance_apply_to(entry.index);
            self.on_entry_applied(&entry);
        }
        self.maybe_request_sync();
    }

    fn append_to_metadata_log(&mut self, entry: &LogEntry) {
        assert_eq!(
            entry.base, self.log_end,
            "a committed batch does not start at the log end offset"
        );
        self.log_end = entry.end;

        let parsed = ottla_record::Batch::parse(entry.batch.clone());
        let batch = parsed.expect("the batch was checked when its offsets were assigned");
        let control = batch.header().attributes.is_control();
        self.outputs.push_back(Output::Append(CommittedBatch {
            base: entry.base,
            end: entry.end,
            epoch: entry.epoch(),
            control,
            batch: entry.batch.clone(),
        }));

        if !control {
            return;
        }
        let before = (self.control.kraft_version, self.control.voters.clone());
        self.control.observe(&batch).expect("control records were checked");
        if before != (self.control.kraft_version, self.control.voters.clone()) {
            self.on_voters_changed(entry);
        }
    }

    fn on_voters_changed(&mut self, entry: &LogEntry) {
        let Some(voters) = self.control.voters.clone() else { return };
        if let EntryKind::AddVoter(id) = entry.kind {
            let added = voters.keys().find(|key| !self.voters.is_voter(*key));
            self.dirty.state |= added.is_some_and(|key| self.state.ids.record_mapping(id, key));
        }

        for key in voters.keys() {
            // Voters that joined later were mapped from their `AddVoter` entries, so a key without a raft id is an
            // initial voter. That happens if the quorum has just become dynamic, or if this node is joining.
            let id = self.state.ids.find(key).unwrap_or_else(|| IdTable::initial_id(key.node));
            self.dirty.state |= self.state.ids.record_mapping(id, key);
        }
        self.dirty.state |= self.state.ids.remove_entries_without_directory();

        self.voters = voters;
        self.voter_history.insert(entry.index, self.voters.clone());
        self.set_raft_voters();
        self.outputs.push_back(Output::VotersChanged {
            voters: self.voters.clone(),
            kraft_version: self.control.kraft_version,
        });
    }

    fn maybe_request_sync(&mut self) {
        let trimmable = self.log_end > self.raw.store().trim_point().end;
        let growth = self.wal_bytes.saturating_sub(self.retained_wal_bytes);
        if growth >= self.config.trim_from && trimmable && !self.syncing {
            self.syncing = true;
            self.outputs.push_back(Output::SyncLog(self.log_end));
        }
    }

    /// Handles a sync of the metadata log up to `end`, which allows trimming the write-ahead log up to there.
    pub(crate) fn on_log_synced(&mut self, end: ottla_types::Offset) {
        self.syncing = false;
        self.retained_wal_bytes = self.wal_bytes;
        assert!(end <= self.log_end, "the synced offset is beyond the log end offset");

        let applied = self.raw.raft.raft_log.applied;
        let store = self.raw.store();
        let synced = |entry: &&LogEntry| entry.index <= applied && entry.end <= end;
        let safe = store.entries().take_while(synced).last().map(|entry| entry.index);
        let Some(safe) = safe else { return };

        let lagging = self.min_matched_index().unwrap_or(safe);
        let retained_bytes: usize = store.entries().map(|entry| entry.batch.len()).sum();
        let to =
            if retained_bytes <= self.config.keep_for_peers { safe.min(lagging) } else { safe };
        if to > store.trim_point().index {
            self.raw.mut_store().trim(to);
            self.state.trimmed = self.raw.store().trim_point();
            self.prune_voter_history();
            self.dirty.state = true;
            self.dirty.wal = true;
        }
    }

    // Keeps the voter set at the trim point and all later sets.
    fn prune_voter_history(&mut self) {
        let trimmed = self.state.trimmed.index;
        if let Some((&newest, _)) = self.voter_history.range(..=trimmed).next_back() {
            self.voter_history = self.voter_history.split_off(&newest);
        }
    }

    pub(crate) fn on_snapshot_written(&mut self, id: SnapshotId) {
        self.snapshot_requested = false;
        let Some(point) = self.raw.store().point_ending_at(id.end) else { return };
        let voters = self.voter_history.range(..=point.index).next_back().map(|(_, set)| set);
        let ids = voters.into_iter().flat_map(|set| set.keys());
        let voters = ids.filter_map(|key| self.state.ids.find(key)).collect();
        self.raw.mut_store().register_snapshot(StoredSnapshot { point, id, voters });
    }

    fn maybe_request_snapshot(&mut self) {
        let is_needed = self.raw.store().take_snapshot_needed();
        if is_needed && !self.snapshot_requested && !self.is_start_uncommitted() {
            self.snapshot_requested = true;
            self.outputs.push_back(Output::SnapshotNeeded);
        }
    }

    // Installs the snapshot that raft has accepted, which is already complete on disk.
    fn install_snapshot(&mut self, ready: &Ready) -> Option<SnapshotId> {
        if ready.snapshot().is_empty() {
            return None;
        }
        let (id, control) = self.transfer.finish_install();

        let metadata = ready.snapshot().get_metadata();
        let voters = metadata.get_conf_state().get_voters().iter();
        let voters = voters.filter_map(|id| RaftId::from_wire(*id)).collect();
        let index = metadata.index;
        let term = metadata.term;
        let point = LogPoint { index, term, end: id.end, epoch: Some(id.epoch) };
        self.raw.mut_store().install(StoredSnapshot { point, id, voters });

        assert!(self.log_end <= id.end, "a snapshot must cover all committed records");
        self.log_end = id.end;
        self.control = control;
        self.voters =
            self.control.voters.clone().unwrap_or_else(|| self.config.static_voters.clone());
        self.voter_history.clear();
        self.voter_history.insert(index, self.voters.clone());

        self.state.trimmed = point;
        // Entries of the old write-ahead log must not be read as entries after the snapshot.
        self.state.generation += 1;
        self.dirty.state = true;
        self.dirty.wal = true;
        self.syncing = false;
        Some(id)
    }

    pub(crate) fn send_all(&mut self, messages: Vec<Message>) {
        for mut message in messages {
            self.extend_past_empty_entry(&mut message);
            let Some(to) = RaftId::from_wire(message.to).and_then(|id| self.peer_key(id)) else {
                continue;
            };

            let offers_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let snapshot = offers_snapshot.then(|| self.snapshot_offer(&message)).flatten();
            if offers_snapshot && snapshot.is_none() {
                // A newer snapshot has replaced the one that raft offered.
                self.raw.report_snapshot(message.to, SnapshotStatus::Failure);
                continue;
            }

            let own = self.config.own;
            let wire = PeerMessage::from_raft(&message, &self.config.cluster_id, own, snapshot);
            self.outputs
                .push_back(Output::Send { to, message: wire.encode_with_log_id(self.log_id()) });
            if offers_snapshot {
                // Report success at once, although the offer may be lost and the fetch takes time. Raft then keeps
                // probing the peer's position, and repeats the offer for as long as the peer needs the snapshot.
                self.raw.report_snapshot(message.to, SnapshotStatus::Finish);
            }
        }
    }

    // Kafka's log has no place for raft's empty entry, so no voter may acknowledge it without the epoch's first batch.
    fn extend_past_empty_entry(&self, message: &mut Message) {
        let is_empty = |entry: &&Entry| entry.data.is_empty() && entry.context.is_empty();
        let Some(last) = message.entries.last().filter(is_empty) else { return };
        let log = &self.raw.raft.raft_log;
        let next = last.index + 1;
        if log.match_term(next, last.term) {
            let context = raft::GetEntriesContext::empty(false);
            message.entries.extend(log.slice(next, next + 1, None, context).unwrap_or_default());
        }
    }

    fn snapshot_offer(&self, message: &Message) -> Option<PeerSnapshot> {
        let metadata = message.get_snapshot().get_metadata();
        let id = self.raw.store().snapshot_at(metadata.index)?;
        Some(PeerSnapshot {
            index: metadata.index,
            term: metadata.term,
            end: id.end.0,
            epoch: id.epoch.0,
            voters: metadata.get_conf_state().get_voters().to_vec(),
            ids: self.state.ids.pairs().map(|(id, key)| PeerId::new(id, key)).collect(),
        })
    }
}
