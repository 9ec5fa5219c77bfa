//! Decides from the files on disk how a node starts: resume, begin fresh, or adopt the directory.
//!
//! * **Resume**: Ottla's state file is the newest; raft continues from the end of the metadata log.
//! * **Begin**: there are no files yet.
//! * **Adopt**: `quorum-state` or the metadata log is newer than Ottla's state file, so a Java controller has written
//!   to the directory in the meantime. Ottla's write-ahead log is then obsolete. An empty one starts at the end of the
//!   metadata log, in the highest term found in any file. Only a sole voter may adopt a directory, because other Ottla
//!   voters would have a different log; each of several voters starts as a [standby](crate::Standby) instead.
//!
//! This module does no I/O.

use bytes::Bytes;
use ottla_types::{ErrorOrigin, LeaderEpoch, NodeId, Offset};

use crate::control::ControlState;
use crate::entry::{EntryKind, LogEntry};
use crate::ids::{IdTable, RaftId, ReplicaKey};
use crate::quorum_state::{QuorumState, QuorumStateError};
use crate::snapshot::SnapshotId;
use crate::state_file::{LogPoint, StateFile, StateFileError};
use crate::voters::{KRaftVersion, VoterSet};
use crate::wal::{WalContents, WalError, read_wal};

/// Files found in the metadata directory.
#[derive(Clone, Debug, Default)]
pub struct DiskContents {
    /// `ottla-quorum.state`, if it exists.
    pub state: Option<Bytes>,
    /// `ottla-quorum.wal`, if it exists.
    pub wal: Option<Bytes>,
    /// `quorum-state`, if it exists.
    pub quorum_state: Option<Bytes>,
    /// End offset and last epoch of the recovered metadata log.
    pub log: LogEnds,
    /// The newest complete snapshot that does not end beyond the log, if any, including `0-0`. The metadata image is
    /// loaded from it and from the log that follows it.
    pub snapshot: Option<SnapshotId>,
    /// The state after applying the control records of that snapshot and of the log that follows it.
    pub control: ControlState,
    /// Complete snapshots that end beyond the log end offset, each with its control state. If a crash lost unsynced
    /// batches that one of them covers, or interrupted its installation, the quorum emits
    /// [`crate::Output::InstallSnapshot`] for it. Snapshots that were fetched but never installed are ignored. A caller
    /// that never fetches snapshots may leave this empty and pass its newest one in `snapshot` and `control`.
    pub ahead: Vec<(SnapshotId, ControlState)>,
}

impl DiskContents {
    /// The batches in the write-ahead log that follow the metadata log. They may or may not be committed.
    ///
    /// # Errors
    /// The write-ahead log or the state file is unusable.
    pub fn entries_after_log(&self) -> Result<Vec<LogEntry>, OpenError> {
        let Some(wal) = self.wal.as_ref().filter(|wal| !wal.is_empty()) else {
            return Ok(Vec::new());
        };
        let state = StateFile::decode(self.state.as_ref().ok_or(OpenError::StateMissing)?)?;
        let resumed =
            resume_from_state_file(state, Some(read_wal(wal)?), &with_snapshot_epoch(self), None)?;
        // A write-ahead log that does not match the metadata log is obsolete.
        let Resumption::Resumed(opened) = resumed else { return Ok(Vec::new()) };
        let OpenedState { mut entries, applied, install: None, .. } = *opened else {
            return Ok(Vec::new());
        };
        entries.retain(|entry| entry.index > applied.index && !entry.batch.is_empty());
        Ok(entries)
    }

    /// The offset from which the write-ahead log has all batches of the metadata log. It does not depend on
    /// [`Self::log`]. `None` if the files are missing or corrupt, or if Kafka has used the directory since.
    pub fn wal_start_offset(&self) -> Option<Offset> {
        let state = StateFile::decode(self.state.as_ref()?).ok()?;
        let wal =
            read_wal(self.wal.as_ref()?).ok().filter(|wal| wal.generation == state.generation)?;
        let epoch = QuorumState::parse(self.quorum_state.as_ref()?).ok()?.epoch;

        let start = state.trimmed.end;
        let mut truncated = Self::default();
        truncated.log.end = start;

        let resumed = resume_from_state_file(state, Some(wal), &truncated, Some(epoch));
        matches!(resumed, Ok(Resumption::Resumed(_))).then_some(start)
    }

    // The snapshots that end beyond the log, newest first.
    fn snapshots_beyond_log(&self) -> Vec<(SnapshotId, &ControlState)> {
        let own = self.snapshot.map(|id| (id, &self.control));
        let ahead = self.ahead.iter().map(|(id, control)| (*id, control));
        let ahead = ahead.chain(own).filter(|(id, _)| id.end > self.log.end);
        let mut ahead: Vec<_> = ahead.collect();
        ahead.sort_by_key(|(id, _)| std::cmp::Reverse(*id));
        ahead
    }
}

/// Returns the snapshot to load, which is the newest one that ends at or before `log_end`, and all snapshots that end
/// beyond `log_end` ([`DiskContents::ahead`]).
pub fn choose_snapshots(
    complete: impl IntoIterator<Item = SnapshotId>,
    log_end: Offset,
) -> (Option<SnapshotId>, Vec<SnapshotId>) {
    let (within_log, ahead): (Vec<_>, Vec<_>) =
        complete.into_iter().partition(|id| id.end <= log_end);
    (within_log.into_iter().max(), ahead)
}

/// The end of the metadata log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnds {
    /// Offset after the last batch.
    pub end: Offset,
    /// Epoch of the last batch; `None` if the log has no batch.
    pub last_epoch: Option<LeaderEpoch>,
}

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Ottla's state file is corrupt.
    #[error(transparent)]
    State(#[from] StateFileError),
    /// Ottla's write-ahead log is corrupt.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// Kafka's `quorum-state` is corrupt.
    #[error(transparent)]
    QuorumState(#[from] QuorumStateError),
    /// There is a write-ahead log without its state file, so this node does not know how it has voted.
    #[error("ottla-quorum.wal exists without its ottla-quorum.state")]
    StateMissing,
    /// The write-ahead log does not start right after the trim point in the state file.
    #[error("ottla-quorum.wal starts at entry {first}, expected entry {expected}")]
    WalStart {
        /// First entry in the file.
        first: u64,
        /// The expected first entry.
        expected: u64,
    },
    /// The metadata log has lost records that were synced.
    #[error("the metadata log ends at offset {end}, but had been synced up to offset {synced}")]
    LogBehind {
        /// End of the log.
        end: Offset,
        /// The offset up to which the log was synced.
        synced: Offset,
    },
    /// Another implementation has written to the directory, and this node is not the only voter.
    #[error(
        "the metadata log was last written by another implementation, or quorum files were lost ({evidence}); raft \
         cannot resume from it in a quorum with several voters"
    )]
    Adopt {
        /// The evidence for the other implementation's writes.
        evidence: String,
    },
    /// A voter has no raft id, typically because it was added to `controller.quorum.voters` of an existing quorum.
    #[error(
        "node {0} is listed as a voter, but is not a member of the existing quorum; restore \
         controller.quorum.voters, upgrade to a dynamic quorum (kraft.version=1), then use `ottla quorum add`"
    )]
    UnknownVoter(NodeId),
    /// A voter of a dynamic quorum was formatted with the all-zero directory id, which stands for an unknown directory.
    #[error(
        "voter {0} of the dynamic quorum has the reserved all-zero directory id; format new directories on all \
         initial controllers, with ids from `ottla storage random-uuid`"
    )]
    VoterWithoutDirectory(NodeId),
}

impl OpenError {
    /// The party responsible for the error. An intact file in an unsupported format is an operator error: the wrong
    /// program or release was started on the directory.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            Self::State(StateFileError::Format | StateFileError::Newer(_))
            | Self::Wal(WalError::Newer(_))
            | Self::QuorumState(QuorumStateError::Version(_))
            | Self::Adopt { .. }
            | Self::UnknownVoter(_)
            | Self::VoterWithoutDirectory(_) => ErrorOrigin::Operator,
            Self::State(StateFileError::Damaged | StateFileError::Field(_))
            | Self::QuorumState(QuorumStateError::Json(_) | QuorumStateError::Field(_))
            | Self::Wal(_)
            | Self::StateMissing
            | Self::WalStart { .. }
            | Self::LogBehind { .. } => ErrorOrigin::Disk,
        }
    }
}

/// The state that a node starts with.
#[derive(Debug)]
pub(crate) struct OpenedState {
    pub(crate) state: StateFile,
    /// Entries after the trim point.
    pub(crate) entries: Vec<LogEntry>,
    /// The last entry that the metadata log holds.
    pub(crate) applied: LogPoint,
    pub(crate) last_write: u64,
    pub(crate) voters: VoterSet,
    pub(crate) control: ControlState,
    pub(crate) write_state: bool,
    /// Whether the write-ahead log must be rewritten.
    pub(crate) write_wal: bool,
    /// The snapshot whose installation was interrupted: the metadata log must restart at its end offset.
    pub(crate) install: Option<SnapshotId>,
    pub(crate) adopted: bool,
}

impl OpenedState {
    /// The index of the last entry that is known to be committed.
    ///
    /// Voter sets that are two changes apart can have disjoint majorities, and the metadata log may have lost any number
    /// of changes. But a leader proposes one only after the previous one is committed, and raft starts no election until
    /// the committed changes are applied.
    pub(crate) fn commit_index(&self) -> u64 {
        let mut voter_changes = self.entries.iter().filter(|entry| {
            matches!(entry.kind, EntryKind::AddVoter(_) | EntryKind::RemoveVoter(_))
        });
        let second_to_last = voter_changes.nth_back(1).map_or(0, |entry| entry.index);

        self.applied.index.max(second_to_last)
    }
}

pub(crate) fn open(
    own: ReplicaKey,
    static_voters: &VoterSet,
    disk: &DiskContents,
) -> Result<OpenedState, OpenError> {
    let disk = &with_snapshot_epoch(disk);
    let quorum_state =
        disk.quorum_state.as_ref().map(|text| QuorumState::parse(text)).transpose()?;
    let voters_from =
        |control: &ControlState| control.voters.clone().unwrap_or_else(|| static_voters.clone());
    let state = disk.state.as_ref().map(StateFile::decode).transpose()?;
    let wal = disk.wal.as_ref().filter(|wal| !wal.is_empty()).map(read_wal).transpose()?;

    // The state file is written before the write-ahead log of its generation, so it cannot be absent or older.
    if let Some(wal) = &wal
        && state.as_ref().is_none_or(|state| state.generation < wal.generation)
    {
        return Err(OpenError::StateMissing);
    }

    let mut opened = match state {
        None => open_without_state_file(disk, quorum_state.as_ref(), own, &voters_from)?,
        Some(state) => {
            let epoch = quorum_state.as_ref().map(|state| state.epoch);
            match resume_from_state_file(state.clone(), wal, disk, epoch)? {
                Resumption::Resumed(opened) => {
                    OpenedState { voters: voters_from(&opened.control), ..*opened }
                }
                Resumption::ForeignWrites { evidence } => adopt_directory(
                    state,
                    disk,
                    quorum_state.as_ref(),
                    own,
                    &voters_from,
                    evidence,
                )?,
            }
        }
    };

    if opened.state.ids.is_empty() {
        opened.state.ids = IdTable::initial(opened.voters.keys());
        opened.write_state = true;
    }
    update_id_table(&mut opened);
    check_voters_have_raft_ids(&opened)?;
    Ok(opened)
}

fn check_voters_have_raft_ids(opened: &OpenedState) -> Result<(), OpenError> {
    let is_dynamic = opened.control.kraft_version == KRaftVersion::Dynamic;
    match opened.voters.keys().find(|key| opened.state.ids.find(*key).is_none()) {
        None => Ok(()),
        Some(key) if is_dynamic && key.directory.is_none() => {
            Err(OpenError::VoterWithoutDirectory(key.node))
        }
        Some(key) => Err(OpenError::UnknownVoter(key.node)),
    }
}

// Returns a copy of `disk` in which an empty log takes its last epoch from the snapshot, provided that the snapshot
// ends at the log end offset. That is the case after a full truncation.
fn with_snapshot_epoch(disk: &DiskContents) -> DiskContents {
    let mut disk = disk.clone();
    let covers = disk.snapshot.filter(|id| id.end > Offset::ZERO && id.end == disk.log.end);
    disk.log.last_epoch = disk.log.last_epoch.or_else(|| covers.map(|id| id.epoch));
    disk
}

/// This node's raft id: the stored id, or the id derived from its key.
pub(crate) fn local_raft_id(state: &StateFile, own: ReplicaKey) -> RaftId {
    let id = state.ids.raft_id_for(own);
    id.expect("a node knows its own directory id")
}

fn open_without_state_file(
    disk: &DiskContents,
    quorum_state: Option<&QuorumState>,
    own: ReplicaKey,
    voters_from: &dyn Fn(&ControlState) -> VoterSet,
) -> Result<OpenedState, OpenError> {
    let covered = !disk.snapshots_beyond_log().is_empty();
    if quorum_state.is_some() || disk.log.end > Offset::ZERO || covered {
        let evidence = "there is no ottla-quorum.state".to_owned();
        return adopt_directory(
            StateFile::default(),
            disk,
            quorum_state,
            own,
            voters_from,
            evidence,
        );
    }

    let state = StateFile { generation: 1, ..StateFile::default() };
    Ok(initial_state(
        state,
        Vec::new(),
        LogPoint::default(),
        voters_from(&disk.control),
        &disk.control,
    ))
}

fn initial_state(
    state: StateFile,
    entries: Vec<LogEntry>,
    applied: LogPoint,
    voters: VoterSet,
    control: &ControlState,
) -> OpenedState {
    OpenedState {
        state,
        entries,
        applied,
        last_write: 0,
        voters,
        control: control.clone(),
        write_state: true,
        write_wal: true,
        install: None,
        adopted: false,
    }
}

fn adopt_directory(
    old: StateFile,
    disk: &DiskContents,
    quorum_state: Option<&QuorumState>,
    own: ReplicaKey,
    voters_from: &dyn Fn(&ControlState) -> VoterSet,
    evidence: String,
) -> Result<OpenedState, OpenError> {
    let newest_snapshot = disk.snapshots_beyond_log().first().copied();
    let control = newest_snapshot.map_or(&disk.control, |(_, control)| control);
    let voters = voters_from(control);
    if !voters.is_only_voter(own) {
        // A broker of a static quorum that has been added to `controller.quorum.voters`.
        let previous = quorum_state.map(|state| state.voters.as_slice()).unwrap_or_default();
        if voters.is_voter(own) && !previous.is_empty() && !previous.contains(&own.node) {
            return Err(OpenError::UnknownVoter(own.node));
        }
        return Err(OpenError::Adopt { evidence });
    }

    let install = newest_snapshot.map(|(id, _)| id);
    let end = install.map_or(disk.log.end, |id| id.end);
    let epoch = disk.log.last_epoch.max(install.map(|id| id.epoch));
    let last_term = epoch.map_or(0, |epoch| u64::from(epoch.0));
    let election_term = quorum_state.map_or(0, |state| u64::from(state.epoch.0));

    // The new generation invalidates the old write-ahead log. The trim point never moves backwards.
    let index = old.trimmed.index.max(end.0);
    let trimmed = LogPoint { index, term: last_term, end, epoch };
    let state = StateFile {
        generation: old.generation + 1,
        term: old.term.max(last_term).max(election_term),
        vote: None,
        trimmed,
        ..old
    };

    let opened = initial_state(state, Vec::new(), trimmed, voters, control);
    Ok(OpenedState { install, adopted: true, ..opened })
}

enum Resumption {
    Resumed(Box<OpenedState>),
    /// The files show that another implementation has written to the directory.
    ForeignWrites {
        evidence: String,
    },
}

fn resume_from_state_file(
    state: StateFile,
    wal: Option<WalContents>,
    disk: &DiskContents,
    quorum_epoch: Option<LeaderEpoch>,
) -> Result<Resumption, OpenError> {
    let trimmed = state.trimmed;
    // Ignore a write-ahead log of another generation. A crash between writing the state file and writing the new
    // write-ahead log leaves the obsolete one, or none.
    let valid = wal.filter(|wal| wal.generation == state.generation);
    let is_missing = valid.is_none();
    let WalContents { mut entries, last_write, torn, .. } = valid.unwrap_or_default();
    let write_wal = torn || is_missing;
    entries.retain(|entry| entry.index > trimmed.index);

    if let Some(first) = entries.first()
        && (first.index != trimmed.index + 1 || first.base != trimmed.end)
    {
        return Err(OpenError::WalStart { first: first.index, expected: trimmed.index + 1 });
    }

    let newest = disk.log.last_epoch.max(quorum_epoch);
    if let Some(newer) = newest.filter(|epoch| u64::from(epoch.0) > state.term) {
        let evidence = format!("epoch {newer} is newer than Ottla's term {}", state.term);
        return Ok(Resumption::ForeignWrites { evidence });
    }

    let log = disk.log;
    if let Some((id, control, point)) = snapshot_to_reinstall(disk, trimmed, &entries) {
        let opened = initial_state(state, entries, point, VoterSet::default(), control);
        let opened =
            OpenedState { last_write, write_state: false, write_wal, install: Some(id), ..opened };
        return Ok(Resumption::Resumed(Box::new(opened)));
    }

    if log.end < trimmed.end {
        return Err(OpenError::LogBehind { end: log.end, synced: trimmed.end });
    }

    let Some(applied) = find_log_end(log, trimmed, &entries) else {
        let LogEnds { end, last_epoch: epoch, .. } = log;
        let evidence = format!(
            "the log ends at offset {end} in epoch {epoch:?}, which matches no write-ahead log entry"
        );
        return Ok(Resumption::ForeignWrites { evidence });
    };

    let opened = initial_state(state, entries, applied, VoterSet::default(), &disk.control);
    let opened = OpenedState { last_write, write_state: false, write_wal, ..opened };
    Ok(Resumption::Resumed(Box::new(opened)))
}

/// The trim point or the entry at which the metadata log ends; `None` if none has the log's end offset and epoch.
fn find_log_end(log: LogEnds, trimmed: LogPoint, entries: &[LogEntry]) -> Option<LogPoint> {
    if log.end == trimmed.end {
        let epoch_matches = log.last_epoch.is_none() || log.last_epoch == trimmed.epoch;
        return epoch_matches.then_some(trimmed);
    }

    let last = entries.iter().find(|entry| entry.end == log.end && !entry.batch.is_empty())?;
    let epoch = Some(last.epoch());
    if epoch != log.last_epoch {
        return None;
    }
    Some(LogPoint { index: last.index, term: last.term, end: last.end, epoch })
}

// Finds a snapshot that ends beyond the log and whose raft index is known. It either ends at the trim point (its
// installation was interrupted) or at a write-ahead log entry (the metadata log lost unsynced batches).
fn snapshot_to_reinstall<'a>(
    disk: &'a DiskContents,
    trimmed: LogPoint,
    entries: &[LogEntry],
) -> Option<(SnapshotId, &'a ControlState, LogPoint)> {
    let locate = |(id, control): (SnapshotId, &'a ControlState)| {
        let end = id.end;
        let epoch = Some(id.epoch);
        if end == trimmed.end && epoch == trimmed.epoch {
            return Some((id, control, trimmed));
        }
        let entry = entries.iter().find(|entry| entry.end == end && !entry.batch.is_empty());
        let entry = entry.filter(|entry| Some(entry.epoch()) == epoch)?;
        Some((id, control, LogPoint { index: entry.index, term: entry.term, end, epoch }))
    };
    disk.snapshots_beyond_log().into_iter().find_map(locate)
}

// Adds the raft ids and directory ids of voters that are in the metadata log but not yet in the state file.
fn update_id_table(opened: &mut OpenedState) {
    use crate::entry::EntryKind;
    let applied = opened.applied.index;
    for entry in opened.entries.iter().filter(|entry| entry.index <= applied) {
        let EntryKind::AddVoter(id) = entry.kind else { continue };
        if opened.state.ids.key(id).is_some() {
            continue;
        }

        let known_keys: Vec<ReplicaKey> = opened.state.ids.pairs().map(|(_, key)| key).collect();
        let batch = ottla_record::Batch::parse(entry.batch.clone());
        let mut control = ControlState::default();
        let read = batch.ok().and_then(|batch| control.observe(&batch).ok());
        let voters = read.and(control.voters).unwrap_or_default();
        for key in voters.keys().filter(|key| !known_keys.contains(key)) {
            if opened.state.ids.raft_id_for(key) == Some(id) {
                opened.state.ids.record_mapping(id, key);
                opened.write_state = true;
            }
        }
    }

    for key in opened.voters.keys() {
        if let Some(id) = opened.state.ids.find(key) {
            opened.write_state |= opened.state.ids.record_mapping(id, key);
        }
    }

    if opened.control.kraft_version == KRaftVersion::Dynamic {
        opened.write_state |= opened.state.ids.remove_entries_without_directory();
    }
}
