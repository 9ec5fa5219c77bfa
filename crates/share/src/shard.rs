//! The share coordinator for one partition of `__share_group_state`.
//!
//! A request sees the effects of all earlier requests, so its response is sent once all records up to its own are
//! committed. The topic is not compacted: each share-partition is snapshotted periodically, and the records before the
//! oldest snapshot still in use are deleted.
//!
//! An update that is too large for one append is split. A snapshot cannot be split, because it replaces all earlier
//! records, so one that is too large is postponed until the state has shrunk.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ottla_coordinator::{Committed, Journal, Machine, Phase, SkippedRecords, Step, Writer};
use ottla_record::{Batch, BatchError, DecompressLimits};
use ottla_types::{AppendFailure, AppendId, LeaderEpoch, MonoTime, Now, Offset, Token, TopicId};

use crate::api::{ShareError, ShareKey, StateEpoch, StateRequest};
use crate::records::{self, Change, Snapshot};
use crate::state::{PersistedState, Update};

/// Settings of a share coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardConfig {
    /// How long a request waits for its record to be committed.
    pub commit_timeout: Duration,
    /// The number of updates to a share-partition between two snapshots.
    pub updates_per_snapshot: u32,
    /// A snapshot older than this is rewritten at the end of the log, so that the log can be pruned past the old copy.
    pub snapshot_age_max: Duration,
    /// How often old snapshots are rewritten and redundant records are deleted.
    pub prune_interval: Duration,
}

impl Default for ShardConfig {
    fn default() -> Self {
        Self {
            commit_timeout: Duration::from_secs(5),
            updates_per_snapshot: 500,
            snapshot_age_max: Duration::from_secs(300),
            prune_interval: Duration::from_secs(300),
        }
    }
}

/// The partition's records before this offset may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PruneOffset(pub Offset);

type ShareResponse = Result<PersistedState, ShareError>;

#[derive(Clone, Debug)]
struct StateEntry {
    snapshot: Snapshot,
    /// The number of updates since the last snapshot.
    updates: u32,
}

/// An uncommitted record, with the entry to restore if its append fails.
#[derive(Debug)]
struct PendingChange {
    key: ShareKey,
    before: Option<StateEntry>,
    /// How `snapshots` changes when the record is committed. A snapshot has `(min_offset, true)`, which sets the key's
    /// offset; a tombstone has `(_, false)`, which removes the key; an update record has `None`.
    replaces: Option<(Offset, bool)>,
}

/// The coordinator for the share-partitions of one `__share_group_state` partition. A
/// [`Driver`](ottla_coordinator::Driver) runs it.
#[derive(Debug)]
pub struct ShareShard {
    phase: Phase,
    config: ShardConfig,
    entries: BTreeMap<ShareKey, StateEntry>,
    /// A lower bound on the offset of each share-partition's latest committed snapshot.
    snapshots: BTreeMap<ShareKey, Offset>,
    journal: Journal<PendingChange, (Token, ShareResponse)>,
    steps: VecDeque<Step<Self>>,
    end: Offset,
    high_watermark: Offset,
    prune_at: Option<MonoTime>,
    /// Topics that were deleted while the shard was loading.
    deleted_topics: Vec<TopicId>,
    /// The maximum size of an append. It is halved whenever the log rejects an append as too large.
    append_bytes: usize,
    skipped_records: SkippedRecords,
}

impl ShareShard {
    /// Creates a shard that must be loaded before it serves requests.
    pub fn new(config: ShardConfig) -> Self {
        Self {
            phase: Phase::Loading,
            config,
            entries: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            journal: Journal::default(),
            steps: VecDeque::new(),
            end: Offset::ZERO,
            high_watermark: Offset::ZERO,
            prune_at: None,
            deleted_topics: Vec::new(),
            append_bytes: APPEND_BYTES_MAX,
            skipped_records: SkippedRecords::default(),
        }
    }

    /// The records that were not applied during the load.
    pub fn skipped_records(&self) -> &SkippedRecords {
        &self.skipped_records
    }

    /// Removes the state of all groups for these topics.
    pub fn topics_deleted(&mut self, topics: &[TopicId]) {
        if self.phase == Phase::Loading {
            return self.deleted_topics.extend_from_slice(topics);
        }
        let keys = self.entries.keys().filter(|key| topics.contains(&key.topic));
        for key in Vec::from_iter(keys.cloned()) {
            self.append(key, Change::Deleted);
        }
    }

    /// Returns the state to respond with, which is empty unless the request reads it, and the change to write, if any.
    fn process_request(
        &self,
        now: Now,
        key: &ShareKey,
        request: StateRequest,
    ) -> Result<(PersistedState, Option<Change>), ShareError> {
        let entry = self.entries.get(key);
        let current = entry.map(|entry| &entry.snapshot.stored);

        Ok(match request {
            StateRequest::Initialize(epoch, start) => {
                check_state_epoch(current, epoch)?;
                let current_epoch = current.map(|current| current.state_epoch);
                let state_epoch = epoch.or(current_epoch).unwrap_or_default();

                // A retried Initialize may arrive after deliveries have begun, and must not reset their state.
                let is_retry = start.is_none() && current_epoch == Some(state_epoch);

                let records = Update { start, complete: start.map(|_| 0), batches: Vec::new() };
                let leader_epoch = current.map(|current| current.leader_epoch).unwrap_or_default();
                let stored = PersistedState { state_epoch, leader_epoch, records };
                let change = (!is_retry).then(|| next_snapshot_change(now, entry, stored));
                (PersistedState::default(), change)
            }
            StateRequest::Read(leader) => {
                let entry = check_leader_epoch(entry, leader)?;
                let stored = entry.snapshot.stored.clone();
                let update = Update { batches: Vec::new(), ..stored.records };
                // A read by a newer leader stores its epoch, which fences the previous leader.
                let newer_leader = leader.filter(|leader| stored.leader_epoch < *leader);
                let change = newer_leader
                    .map(|leader| self.change_for_update(now, key, entry, leader, update));
                (stored, change)
            }
            StateRequest::Summarize => {
                let mut stored = current.cloned().unwrap_or_default();
                stored.records.batches.clear();
                (stored, None)
            }
            StateRequest::Write(epoch, leader, mut update) => {
                let entry = check_leader_epoch(entry, leader)?;
                check_state_epoch(current, epoch)?;
                let stored = &entry.snapshot.stored;

                // A delayed update may arrive after a newer one, and must not move the start offset backwards.
                if update.start.is_some_and(|start| Some(start) < stored.records.start) {
                    update.start = stored.records.start;
                    update.complete = stored.records.complete;
                }

                let change = self.change_for_update(now, key, entry, stored.leader_epoch, update);
                (PersistedState::default(), Some(change))
            }
            StateRequest::Delete => (PersistedState::default(), entry.map(|_| Change::Deleted)),
        })
    }

    fn change_for_update(
        &self,
        now: Now,
        key: &ShareKey,
        entry: &StateEntry,
        leader_epoch: LeaderEpoch,
        update: Update,
    ) -> Change {
        if self.config.updates_per_snapshot <= entry.updates {
            let mut stored = PersistedState { leader_epoch, ..entry.snapshot.stored.clone() };
            stored.records.merge(&update);
            if self.fits_one_record(key, &stored.records) {
                return next_snapshot_change(now, Some(entry), stored);
            }
        }
        let snapshot_epoch = entry.snapshot.epoch;
        Change::Update { snapshot_epoch, leader_epoch: Some(leader_epoch), update }
    }

    fn fits_one_record(&self, key: &ShareKey, update: &Update) -> bool {
        update.batches.len() <= records::state_batches_max(key, self.append_bytes)
    }

    /// Appends a change. If only some parts of a split update are committed, its request fails, and the state is as if
    /// the leader had sent just those parts.
    fn append(&mut self, key: ShareKey, change: Change) {
        match change {
            Change::Update { snapshot_epoch, leader_epoch, update }
                if !self.fits_one_record(&key, &update) =>
            {
                let batches_max = records::state_batches_max(&key, self.append_bytes);
                for part in update.batches.chunks(batches_max) {
                    let update = Update {
                        start: update.start,
                        complete: update.complete,
                        batches: part.to_vec(),
                    };
                    self.append_record(
                        key.clone(),
                        Change::Update { snapshot_epoch, leader_epoch, update },
                    );
                }
            }
            change => self.append_record(key, change),
        }
    }

    fn append_record(&mut self, key: ShareKey, change: Change) {
        let record = records::encode_record(&key, &change);
        let before = self.entries.get(&key).cloned();
        let replaces = self.apply(&key, change).map(|exists| (self.end, exists));
        let pending = PendingChange { key, before, replaces };
        self.journal.push(Writer::Coordinator, vec![record], [pending], [], self.append_bytes);
    }

    /// Applies a change. Returns `Some(true)` for a snapshot, `Some(false)` for a deletion and `None` for an update.
    fn apply(&mut self, key: &ShareKey, change: Change) -> Option<bool> {
        match change {
            Change::Deleted => drop(self.entries.remove(key)),
            Change::Snapshot(snapshot) => {
                self.entries.insert(key.clone(), StateEntry { snapshot, updates: 0 });
            }
            // If the update's snapshot was pruned, skip the update: a later snapshot follows.
            Change::Update { leader_epoch, update, .. } => {
                let StateEntry { snapshot: Snapshot { stored, .. }, updates } =
                    self.entries.get_mut(key)?;
                stored.leader_epoch = stored.leader_epoch.max(leader_epoch.unwrap_or_default());
                stored.records.merge(&update);
                *updates += 1;
                return None;
            }
        }
        Some(self.entries.contains_key(key))
    }

    fn track_committed_snapshot(&mut self, key: ShareKey, replaces: Option<(Offset, bool)>) {
        match replaces {
            Some((at, true)) => self.snapshots.insert(key, at),
            Some((_, false)) => self.snapshots.remove(&key),
            None => None,
        };
    }

    fn complete_committed(&mut self, now: Now) {
        while let Some(committed) = self.journal.next_committed(self.high_watermark) {
            match committed {
                Committed::Change(PendingChange { key, replaces, .. }) => {
                    self.track_committed_snapshot(key, replaces)
                }
                Committed::Waiting((token, response)) => self.reply(token, response),
            }
        }
        self.prune_at.get_or_insert_with(|| now.mono.after(self.config.prune_interval));
    }

    fn reply(&mut self, token: Token, response: ShareResponse) {
        self.steps.push_back(Step::Reply { token, response });
    }

    fn prune(&mut self, now: Now) {
        let oldest = self.snapshots.values().min().copied().unwrap_or(self.high_watermark);
        self.steps.push_back(Step::Effect(PruneOffset(oldest)));
        // Rewrite nothing if the log is idle: every snapshot has been rewritten before and has had no update since.
        let has_changed =
            |it: &StateEntry| it.updates > 0 || it.snapshot.created == it.snapshot.written;
        if !self.entries.values().any(has_changed) {
            return;
        }
        let age = self.config.snapshot_age_max;
        let cold = self.entries.iter().filter(|(key, it)| {
            it.snapshot.written.plus(age) <= now.wall
                && self.fits_one_record(key, &it.snapshot.stored.records)
        });
        for (key, old) in Vec::from_iter(cold.map(|(key, it)| (key.clone(), it.snapshot.clone()))) {
            let renewed = Snapshot { epoch: old.epoch.wrapping_add(1), written: now.wall, ..old };
            self.append(key, Change::Snapshot(renewed));
        }
    }
}

/// Fails if the request has a state epoch that is older than the stored one.
fn check_state_epoch(
    current: Option<&PersistedState>,
    epoch: Option<StateEpoch>,
) -> Result<(), ShareError> {
    match epoch.zip(current) {
        Some((epoch, current)) if epoch < current.state_epoch => Err(ShareError::FencedState),
        _ => Ok(()),
    }
}

/// Returns the entry, unless it is uninitialized or the request's leader epoch is fenced.
fn check_leader_epoch(
    entry: Option<&StateEntry>,
    leader: Option<LeaderEpoch>,
) -> Result<&StateEntry, ShareError> {
    let entry = entry.ok_or(ShareError::Uninitialized)?;
    match leader.is_some_and(|leader| leader < entry.snapshot.stored.leader_epoch) {
        true => Err(ShareError::FencedLeader),
        false => Ok(entry),
    }
}

fn next_snapshot_change(now: Now, before: Option<&StateEntry>, stored: PersistedState) -> Change {
    let epoch = before.map_or(0, |entry| entry.snapshot.epoch.wrapping_add(1));
    Change::Snapshot(Snapshot { stored, epoch, created: now.wall, written: now.wall })
}

impl Machine for ShareShard {
    type Request = (ShareKey, StateRequest);
    type Response = ShareResponse;
    type Effect = PruneOffset;

    fn phase(&self) -> Phase {
        self.phase
    }

    fn replay_batch(&mut self, batch: &Batch) -> Result<(), BatchError> {
        if batch.header().attributes.is_control() {
            return Ok(());
        }
        for record in batch.records(&DecompressLimits::default())? {
            let record = record?;
            let mut skip = |reason| self.skipped_records.push(record.offset, reason);
            match records::decode_record(record.key, record.value, &mut skip) {
                Ok((key, change)) => {
                    let replaces = self.apply(&key, change);
                    self.track_committed_snapshot(
                        key,
                        replaces.map(|exists| (batch.header().base_offset, exists)),
                    );
                }
                Err(reason) => skip(reason),
            }
        }
        Ok(())
    }

    fn begin(&mut self, before: Self, now: Now, end: Offset) {
        assert!(self.phase == Phase::Loading, "a shard can only be loaded once");
        self.phase = Phase::Active;
        self.end = end;
        self.high_watermark = end;
        self.topics_deleted(&before.deleted_topics);
        self.complete_committed(now);
    }

    fn handle(&mut self, now: Now, (key, request): Self::Request, token: Token) {
        let outcome = match self.phase {
            Phase::Loading => return self.reply(token, Err(ShareError::Loading)),
            Phase::Closed => return self.reply(token, Err(ShareError::NotCoordinator)),
            Phase::Active => self.process_request(now, &key, request),
        };
        let response = outcome.map(|(stored, change)| {
            change.into_iter().for_each(|change| self.append(key.clone(), change));
            stored
        });
        if let Some((token, response)) = self.journal.wait_for_uncommitted((token, response)) {
            self.reply(token, response);
        }
    }

    fn handle_timeout(&mut self, now: Now) {
        for (token, _) in self.journal.take_timed_out(now.mono) {
            self.reply(token, Err(ShareError::Unavailable));
        }
        if self.prune_at.is_some_and(|at| at <= now.mono) {
            self.prune_at = Some(now.mono.after(self.config.prune_interval));
            self.prune(now);
        }
    }

    fn poll_timeout(&self) -> Option<MonoTime> {
        self.journal.next_deadline().into_iter().chain(self.prune_at).min()
    }

    fn poll(&mut self) -> Option<Step<Self>> {
        self.steps.pop_front().or_else(|| {
            let (id, writer, records) = self.journal.next_append()?;
            Some(Step::Append { id, writer, records })
        })
    }

    fn appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.end = end;
        self.journal.mark_appended(id, end, now.mono, self.config.commit_timeout);
        self.complete_committed(now);
    }

    fn append_failed(&mut self, _: Now, id: AppendId, failure: AppendFailure) {
        let failed = self.journal.remove_failed_and_later(id);
        for PendingChange { key, before, .. } in failed.changes.into_iter().rev() {
            match before {
                Some(before) => self.entries.insert(key, before),
                None => self.entries.remove(&key),
            };
        }
        let mut error = ShareError::from(failure);
        // The topic's limit is lower than assumed. Return a retriable error, since the retry uses smaller appends.
        if failure == AppendFailure::TooLarge && self.append_bytes > APPEND_BYTES_MIN {
            self.append_bytes /= 2;
            error = ShareError::Unavailable;
        }
        failed.waiting.into_iter().for_each(|(token, _)| self.reply(token, Err(error)));
    }

    fn high_watermark(&mut self, now: Now, high_watermark: Offset) {
        if self.phase == Phase::Active && self.high_watermark < high_watermark {
            self.high_watermark = high_watermark;
            self.complete_committed(now);
        }
    }

    fn close(&mut self, _: Now) {
        self.phase = Phase::Closed;
        self.prune_at = None;
        for (token, _) in self.journal.close() {
            self.reply(token, Err(ShareError::NotCoordinator));
        }
    }
}

/// Records are batched into one append up to this size, half of a topic's default maximum batch size.
const APPEND_BYTES_MAX: usize = 512 << 10;
/// The append size is not lowered below this.
const APPEND_BYTES_MIN: usize = 4 << 10;
