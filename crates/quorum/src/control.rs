//! Control batches of the metadata log: parsing them, and building the first batch of an epoch.
//!
//! Control records identify the leader ([`Control::LeaderChange`]), the voters ([`Control::Voters`]) and how the voters
//! are stored ([`Control::KRaftVersion`]). [`ControlState`] is the state after a sequence of them. Source: Kafka's
//! `LeaderState.appendStartOfEpochControlRecords`, KIP-595, KIP-853.

use bytes::Bytes;
use ottla_codec::{DecodeError, Message, decode_exact, encode_to_bytes};
use ottla_record::generated::leader_change_message as leader_change;
use ottla_record::generated::{
    KRaftVersionRecord, LeaderChangeMessage, SnapshotFooterRecord, SnapshotHeaderRecord,
    VotersRecord,
};
use ottla_record::{
    Batch, BatchBuilder, BatchError, Compression, ControlType, DecompressLimits, Record,
};
use ottla_types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid, WallTime};

use crate::voters::{KRaftVersion, VoterSet};

/// One control record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// A leader begins its epoch.
    LeaderChange {
        /// The new leader.
        leader: NodeId,
    },
    /// `kraft.version` is finalized.
    KRaftVersion(KRaftVersion),
    /// The new voter set.
    Voters(VoterSet),
    /// A snapshot begins.
    SnapshotHeader {
        /// Append time of the newest record that the snapshot covers.
        last_timestamp: Timestamp,
    },
    /// A snapshot is complete.
    SnapshotFooter,
    /// A record that does not concern the quorum.
    Other,
}

/// Why a control batch failed to parse.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// Not a batch, or a corrupt one.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A record's value does not match the schema of its type.
    #[error(transparent)]
    Value(#[from] DecodeError),
    /// A record's value is well-formed but invalid.
    #[error("{0}")]
    Meaning(&'static str),
}

/// Reads a control batch; returns no records for any other batch.
///
/// # Errors
/// The batch is corrupt, or one of its records is invalid.
pub fn read_control(batch: &Batch) -> Result<Vec<(Offset, Control)>, ControlError> {
    if !batch.header().attributes.is_control() {
        return Ok(Vec::new());
    }
    let records = batch.records(&DecompressLimits::default())?;
    records
        .map(|record| {
            record.map_err(Into::into).and_then(|r| Ok((r.offset, parse_control_record(&r)?)))
        })
        .collect()
}

fn parse_control_record(record: &Record) -> Result<Control, ControlError> {
    let kind = ControlType::of(record)?;
    let value = record.value.clone().unwrap_or_default();
    Ok(match kind {
        ControlType::LeaderChange => {
            let message: LeaderChangeMessage = decode_versioned(value)?;
            let leader = NodeId::from_wire(message.leader_id);
            Control::LeaderChange {
                leader: leader.ok_or(ControlError::Meaning("invalid leader id"))?,
            }
        }
        ControlType::KraftVersion => {
            let message: KRaftVersionRecord = decode_versioned(value)?;
            let version = KRaftVersion::from_level(message.kraft_version);
            Control::KRaftVersion(version.ok_or(ControlError::Meaning("unknown kraft.version"))?)
        }
        ControlType::KraftVoters => {
            let message: VotersRecord = decode_versioned(value)?;
            let voters = VoterSet::from_record(&message);
            let voters = voters.filter(|voters| !voters.is_empty());
            Control::Voters(voters.ok_or(ControlError::Meaning("invalid voter set"))?)
        }
        ControlType::SnapshotHeader => {
            let message: SnapshotHeaderRecord = decode_versioned(value)?;
            let last_timestamp = Timestamp(message.last_contained_log_timestamp);
            Control::SnapshotHeader { last_timestamp }
        }
        ControlType::SnapshotFooter => Control::SnapshotFooter,
        _ => Control::Other,
    })
}

// Decodes a control record's value, which starts with its version. As in Kafka, an unknown newer version is decoded as
// the latest known one; this works because fields added later are tagged.
fn decode_versioned<M: Message>(value: Bytes) -> Result<M, DecodeError> {
    let version = value.first_chunk().map_or(0, |raw| i16::from_be_bytes(*raw));
    decode_exact(value, version.clamp(M::VERSIONS.0, M::VERSIONS.1))
}

/// The state after the control records of a snapshot and a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControlState {
    /// Finalized `kraft.version`.
    pub kraft_version: KRaftVersion,
    /// The latest voter set, if one was recorded.
    pub voters: Option<VoterSet>,
    /// Whether `voters` came from the log or a snapshot of it. False if they came only from the bootstrap checkpoint
    /// (`0-0`): observers never receive that checkpoint, so the first leader must write the voters to the log.
    pub in_log: bool,
}

impl ControlState {
    /// Applies a log batch, and returns its control records.
    ///
    /// # Errors
    /// Same as [`read_control`].
    pub fn observe(&mut self, batch: &Batch) -> Result<Vec<(Offset, Control)>, ControlError> {
        let controls = read_control(batch)?;
        for (_, control) in &controls {
            match control {
                Control::KRaftVersion(version) => self.kraft_version = *version,
                Control::Voters(voters) => {
                    self.voters = Some(voters.clone());
                    self.in_log = true;
                }
                _ => {}
            }
        }
        Ok(controls)
    }
}

/// The first batch of a new leader.
pub(crate) struct EpochStart<'a> {
    pub(crate) base_offset: Offset,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) now: WallTime,
    pub(crate) leader: NodeId,
    pub(crate) voters: &'a VoterSet,
    pub(crate) granting_voters: &'a [NodeId],
    /// The voter set to append; `Some` if the log has none yet, or if the leader's own endpoints have changed.
    pub(crate) voters_to_write: Option<(KRaftVersion, &'a VoterSet)>,
}

impl EpochStart<'_> {
    pub(crate) fn build(&self) -> Bytes {
        // Kafka 4.3 writes LeaderChangeMessage version 0, which has no directory ids, even for dynamic quorums.
        let voter = |node: NodeId| leader_change::Voter {
            voter_id: node.to_wire(),
            voter_directory_id: Uuid::ZERO,
        };
        let change = LeaderChangeMessage {
            version: 0,
            leader_id: self.leader.to_wire(),
            voters: self.voters.keys().map(|key| voter(key.node)).collect(),
            granting_voters: self.granting_voters.iter().copied().map(voter).collect(),
        };
        let mut batch = ControlBatch::new(self.base_offset, self.epoch, self.now);
        batch.push(ControlType::LeaderChange, &change);
        if let Some((version, voters)) = self.voters_to_write {
            batch.push_voters(version, voters);
        }
        batch.build()
    }
}

/// Builds one batch of control records.
pub(crate) struct ControlBatch {
    builder: BatchBuilder,
    timestamp: Timestamp,
}

impl ControlBatch {
    pub(crate) fn new(base_offset: Offset, epoch: LeaderEpoch, now: WallTime) -> Self {
        let builder = BatchBuilder::new(Compression::None);
        let builder = builder.base_offset(base_offset).leader_epoch(epoch).control();
        Self { builder, timestamp: now.timestamp() }
    }

    pub(crate) fn push<M: Message>(&mut self, kind: ControlType, message: &M) {
        let value = encode_to_bytes(message, M::VERSIONS.0).expect("control records are small");
        self.builder.push_pair(self.timestamp, Some(&kind.key()), Some(&value));
    }

    pub(crate) fn push_voters(&mut self, version: KRaftVersion, voters: &VoterSet) {
        let record = KRaftVersionRecord { version: 0, kraft_version: version.level() };
        self.push(ControlType::KraftVersion, &record);
        self.push(ControlType::KraftVoters, &voters.to_record());
    }

    pub(crate) fn push_snapshot_header(&mut self, last_timestamp: Timestamp) {
        let header =
            SnapshotHeaderRecord { version: 0, last_contained_log_timestamp: last_timestamp.0 };
        self.push(ControlType::SnapshotHeader, &header);
    }

    pub(crate) fn push_snapshot_footer(&mut self) {
        self.push(ControlType::SnapshotFooter, &SnapshotFooterRecord { version: 0 });
    }

    pub(crate) fn build(self) -> Bytes {
        self.builder.build().expect("control batches are small")
    }
}
