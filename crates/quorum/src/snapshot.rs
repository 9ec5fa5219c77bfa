//! Metadata log snapshots: encodes and decodes Kafka's `.checkpoint` files, without I/O.
//!
//! A snapshot is a sequence of batches with offsets starting at 0: a control batch with the SnapshotHeader (and, at
//! kraft.version 1, KRaftVersion and KRaftVoters), then the records, and finally a control batch with the
//! SnapshotFooter. The records are not interpreted here. Sources: KIP-630, Kafka's `RecordsSnapshotWriter`.

use std::fmt;

use bytes::{Bytes, BytesMut};
use ottla_record::{Batch, BatchBuilder, Batches, BuildError, Compression};
use ottla_types::{LeaderEpoch, Offset, Timestamp, WallTime};

use crate::control::{Control, ControlBatch, ControlError, ControlState};
use crate::voters::KRaftVersion;

/// Identifies a snapshot by the log end offset that it covers and the epoch of the last covered record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// Offset after the last record that is covered.
    pub end: Offset,
    /// Epoch of that record.
    pub epoch: LeaderEpoch,
}

impl SnapshotId {
    /// The checkpoint written by formatting: it covers no records, but may have the initial voters.
    pub const BOOTSTRAP: Self = Self { end: Offset::ZERO, epoch: LeaderEpoch::ZERO };

    /// The snapshot's file name.
    pub fn file_name(self) -> String {
        format!("{self}.checkpoint")
    }

    /// Parses a file name; `None` for other files, such as unfinished (`.part`) or deleted (`.deleted`) snapshots.
    pub fn from_file_name(name: &str) -> Option<Self> {
        let (end, epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
        if end.len() != 20 || epoch.len() != 10 {
            return None;
        }
        let end = Offset::from_wire(end.parse().ok()?)?;
        Some(Self { end, epoch: LeaderEpoch::from_wire(epoch.parse().ok()?)? })
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:010}", self.end.0, self.epoch.0)
    }
}

/// Encodes a snapshot. For a large snapshot, drain the bytes in chunks with [`SnapshotBuilder::take`].
#[derive(Debug)]
pub struct SnapshotBuilder {
    id: SnapshotId,
    now: WallTime,
    next: Offset,
    out: BytesMut,
}

impl SnapshotBuilder {
    /// Begins a snapshot. `last_timestamp` is the append time of the newest record it covers.
    pub fn new(
        id: SnapshotId,
        now: WallTime,
        last_timestamp: Timestamp,
        control: &ControlState,
    ) -> Self {
        let mut header = ControlBatch::new(Offset::ZERO, id.epoch, now);
        header.push_snapshot_header(last_timestamp);
        if let (KRaftVersion::Dynamic, Some(voters)) = (control.kraft_version, &control.voters) {
            header.push_voters(control.kraft_version, voters);
        }
        let mut builder = Self { id, now, next: Offset::ZERO, out: BytesMut::new() };
        builder.push_batch(&header.build());
        builder
    }

    /// Adds one batch with these record values.
    ///
    /// # Errors
    /// The batch is too large for its format.
    ///
    /// # Panics
    /// Panics if there are no records.
    pub fn push<'a>(
        &mut self,
        values: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), BuildError> {
        let builder = BatchBuilder::new(Compression::None).base_offset(self.next);
        let mut builder = builder.leader_epoch(self.id.epoch);
        for value in values {
            builder.push_pair(self.now.timestamp(), None, Some(value));
        }
        self.push_batch(&builder.build()?);
        Ok(())
    }

    /// Number of bytes that have not been taken yet.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether all bytes so far have been taken.
    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// Removes and returns the bytes so far, in file order.
    pub fn take(&mut self) -> Bytes {
        self.out.split().freeze()
    }

    /// Ends the snapshot and returns the rest of the file's bytes.
    pub fn finish(mut self) -> Bytes {
        let mut footer = ControlBatch::new(self.next, self.id.epoch, self.now);
        footer.push_snapshot_footer();
        self.push_batch(&footer.build());
        self.out.freeze()
    }

    fn push_batch(&mut self, bytes: &Bytes) {
        let batch = Batch::parse(bytes.clone()).expect("the batch was just built");
        assert!(batch.header().base_offset == self.next, "snapshot offsets are consecutive");
        self.next = batch.header().next_offset();
        self.out.extend_from_slice(bytes);
    }
}

/// A complete snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Append time of the newest record that it covers.
    pub last_timestamp: Timestamp,
    /// `kraft.version` and voters.
    pub control: ControlState,
    /// The batches of records between header and footer.
    pub batches: Vec<Batch>,
}

/// Why the bytes are not a complete snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// A batch is corrupt.
    #[error("failed to read batch {number} of the snapshot")]
    Batch {
        /// The batch's zero-based index.
        number: usize,
        /// The cause.
        #[source]
        source: ControlError,
    },
    /// There is no header at the start, so this is not a snapshot.
    #[error("the snapshot does not begin with a header")]
    NoHeader,
    /// There is no footer at the end: the file is unfinished or was truncated.
    #[error("the snapshot does not end with a footer")]
    NoFooter,
}

impl Snapshot {
    /// Reads a snapshot that is entirely in memory.
    ///
    /// # Errors
    /// The snapshot is corrupt or incomplete.
    pub fn read(id: SnapshotId, bytes: Bytes) -> Result<Self, SnapshotError> {
        let mut reader = SnapshotReader::new(id);
        let mut batches = Vec::new();
        let mut iter = Batches::new(bytes);
        for batch in iter.by_ref() {
            batches.extend(
                reader.read_batch(batch.map_err(|error| reader.batch_error(error.into()))?)?,
            );
        }
        if !iter.rest().is_empty() {
            return Err(SnapshotError::NoFooter);
        }
        let (last_timestamp, control) = reader.finish()?;
        Ok(Self { last_timestamp, control, batches })
    }
}

/// Reads a snapshot batch by batch, so that it need not fit in memory.
#[derive(Debug)]
pub struct SnapshotReader {
    id: SnapshotId,
    batch_index: usize,
    progress: ReadState,
    control: ControlState,
}

/// How far the snapshot has been read. The timestamp is the one from the snapshot header.
#[derive(Clone, Copy, Debug)]
enum ReadState {
    BeforeHeader,
    AfterHeader(Timestamp),
    AfterFooter(Timestamp),
}

impl SnapshotReader {
    /// Starts reading a snapshot.
    pub fn new(id: SnapshotId) -> Self {
        let control = ControlState::default();
        Self { id, batch_index: 0, progress: ReadState::BeforeHeader, control }
    }

    /// Reads the next batch; returns it unless it is a control batch.
    ///
    /// # Errors
    /// The batch is corrupt, is not expected here, or follows the footer.
    pub fn read_batch(&mut self, batch: Batch) -> Result<Option<Batch>, SnapshotError> {
        let batch = Batch::parse_checked(batch.into_bytes());
        let batch = batch.map_err(|error| self.batch_error(error.into()))?;
        if matches!(self.progress, ReadState::AfterFooter(_)) {
            return Err(SnapshotError::NoFooter);
        }

        let controls = self.control.observe(&batch);
        for (_, record) in controls.map_err(|error| self.batch_error(error))? {
            self.progress = match (self.progress, record) {
                (ReadState::BeforeHeader, Control::SnapshotHeader { last_timestamp }) => {
                    ReadState::AfterHeader(last_timestamp)
                }
                (ReadState::AfterHeader(time), Control::SnapshotFooter) => {
                    ReadState::AfterFooter(time)
                }
                (same, _) => same,
            };
        }

        if matches!(self.progress, ReadState::BeforeHeader) {
            return Err(SnapshotError::NoHeader);
        }

        self.batch_index += 1;
        Ok(Some(batch).filter(|batch| !batch.header().attributes.is_control()))
    }

    /// Wraps an error from parsing the next batch, adding that batch's index.
    pub fn batch_error(&self, source: ControlError) -> SnapshotError {
        SnapshotError::Batch { number: self.batch_index, source }
    }

    /// Append time of the newest record that the snapshot covers, once the header has been read.
    pub fn last_timestamp(&self) -> Option<Timestamp> {
        match self.progress {
            ReadState::BeforeHeader => None,
            ReadState::AfterHeader(time) | ReadState::AfterFooter(time) => Some(time),
        }
    }

    /// Finishes reading; returns [`Snapshot::last_timestamp`] and [`Snapshot::control`].
    ///
    /// # Errors
    /// The snapshot is incomplete.
    pub fn finish(mut self) -> Result<(Timestamp, ControlState), SnapshotError> {
        let last_timestamp = match self.progress {
            ReadState::BeforeHeader => return Err(SnapshotError::NoHeader),
            ReadState::AfterHeader(_) => return Err(SnapshotError::NoFooter),
            ReadState::AfterFooter(last_timestamp) => last_timestamp,
        };
        // The bootstrap checkpoint's voters are not in the log yet.
        self.control.in_log &= self.id != SnapshotId::BOOTSTRAP;
        Ok((last_timestamp, self.control))
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::{DirectoryId, NodeId, Uuid};

    use super::*;
    use crate::ids::ReplicaKey;
    use crate::voters::{Voter, VoterSet};

    fn id() -> SnapshotId {
        SnapshotId { end: Offset(1234), epoch: LeaderEpoch(5) }
    }

    fn snapshot(control: &ControlState) -> Bytes {
        let now = WallTime::from_millis(1_700_000_000_000);
        let mut builder = SnapshotBuilder::new(id(), now, Timestamp(77), control);
        builder.push([b"one".as_slice(), b"two"]).unwrap();
        builder.push([b"three".as_slice()]).unwrap();
        builder.finish()
    }

    fn dynamic_control_state() -> ControlState {
        let key = ReplicaKey::new(NodeId(1), DirectoryId(Uuid::from_parts(1, 2)));
        let voters = VoterSet::new([Voter::new(key, Vec::new())]);
        let kraft_version = KRaftVersion::Dynamic;
        ControlState { kraft_version, voters: Some(voters), in_log: true }
    }

    #[test]
    fn file_names_match_kafka() {
        assert_eq!(id().file_name(), "00000000000000001234-0000000005.checkpoint");
        assert_eq!(SnapshotId::from_file_name(&id().file_name()), Some(id()));
        for other in ["1234-5.checkpoint", "00000000000000001234-0000000005.checkpoint.part", "x"] {
            assert_eq!(SnapshotId::from_file_name(other), None, "{other}");
        }
    }

    #[test]
    fn snapshot_round_trips() {
        for control in
            [ControlState { in_log: false, ..ControlState::default() }, dynamic_control_state()]
        {
            let read = Snapshot::read(id(), snapshot(&control)).unwrap();
            assert_eq!((read.last_timestamp, &read.control), (Timestamp(77), &control));
            let offsets =
                |batch: &Batch| (batch.header().base_offset.0, batch.header().record_count);
            let first = if control.voters.is_some() { 3 } else { 1 };
            let offsets: Vec<_> = read.batches.iter().map(offsets).collect();
            assert_eq!(offsets, [(first, 2), (first + 2, 1)]);
        }
    }

    #[test]
    fn chunked_output_equals_unchunked_output() {
        let now = WallTime::from_millis(1_700_000_000_000);
        let mut builder = SnapshotBuilder::new(id(), now, Timestamp(77), &dynamic_control_state());
        let mut pieces = vec![builder.take()];
        assert!(builder.is_empty());
        builder.push([b"one".as_slice(), b"two"]).unwrap();
        pieces.push(builder.take());
        builder.push([b"three".as_slice()]).unwrap();
        pieces.push(builder.finish());
        assert_eq!(pieces.concat(), snapshot(&dynamic_control_state()));
    }

    #[test]
    fn data_after_footer_is_rejected() {
        let complete = snapshot(&dynamic_control_state());
        let twice = [complete.clone(), complete].concat();
        assert!(matches!(Snapshot::read(id(), twice.into()), Err(SnapshotError::NoFooter)));
    }

    #[test]
    fn truncated_or_corrupt_snapshot_is_rejected() {
        let complete = snapshot(&dynamic_control_state());
        for cut in 0..complete.len() {
            assert!(Snapshot::read(id(), complete.slice(..cut)).is_err(), "truncated at {cut}");
        }
        let headless =
            complete.slice(Batches::new(complete.clone()).next().unwrap().unwrap().bytes().len()..);
        assert!(matches!(Snapshot::read(id(), headless), Err(SnapshotError::NoHeader)));
        let mut flipped = complete.to_vec();
        flipped[90] ^= 1;
        assert!(matches!(Snapshot::read(id(), flipped.into()), Err(SnapshotError::Batch { .. })));
    }

    #[test]
    fn bootstrap_checkpoint_voters_are_not_in_log() {
        let now = WallTime::from_millis(0);
        let id = SnapshotId::BOOTSTRAP;
        let bytes = SnapshotBuilder::new(id, now, Timestamp(0), &dynamic_control_state()).finish();
        let read = Snapshot::read(id, bytes).unwrap();
        assert_eq!(
            (read.control.in_log, read.control.voters),
            (false, dynamic_control_state().voters)
        );
    }
}
