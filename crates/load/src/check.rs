//! Log correctness checks. Every record carries a [`RecordStamp`], and the [`Journal`] stores what the clients observed
//! for it. After the load, the topics are read back and compared with the journal.

mod journal;
mod read_back;
pub(crate) mod share_group;
mod verify;

use std::time::Duration;

use ottla_client::ConsumedRecord;
use ottla_record::{TimestampType, crc32c};

pub(crate) use journal::{Journal, RecordPosition};
pub(crate) use read_back::read_back;
pub(crate) use verify::CheckResults;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    Readable,
    NoLoss,
    NoDuplicates,
    Unchanged,
    Order,
    Offsets,
    CommittedOnly,
    ExactlyOnce,
}

impl Check {
    pub(crate) const ALL: [Self; 8] = [
        Self::Readable,
        Self::NoLoss,
        Self::NoDuplicates,
        Self::Unchanged,
        Self::Order,
        Self::Offsets,
        Self::CommittedOnly,
        Self::ExactlyOnce,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Readable => "log readable",
            Self::NoLoss => "nothing lost",
            Self::NoDuplicates => "nothing twice",
            Self::Unchanged => "nothing changed",
            Self::Order => "order by key",
            Self::Offsets => "offsets only grow",
            Self::CommittedOnly => "committed only",
            Self::ExactlyOnce => "exactly once",
        }
    }
}

/// Identifies a generated record. It is sent as a record header, so that the key and value can be anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordStamp {
    /// Distinguishes this run's records from others in the topic.
    pub(crate) run_id: u32,
    pub(crate) writer: u32,
    /// The record's index among those of its writer. Saturates at `u32::MAX`; such records are not checked.
    pub(crate) number: u32,
    /// Scheduled send time, since the Unix epoch.
    pub(crate) due: Duration,
    pub(crate) is_copy: bool,
    /// Of the key and value; 0 if the run has no checks.
    pub(crate) checksum: u32,
}

impl RecordStamp {
    pub(crate) const HEADER: &[u8] = b"load";

    pub(crate) fn checksum(key: Option<&[u8]>, value: Option<&[u8]>) -> u32 {
        key.map_or(1, crc32c).rotate_left(13) ^ value.map_or(1, crc32c)
    }

    /// Whether the record still has the key, value and timestamp that were sent.
    pub(crate) fn matches(self, record: &ConsumedRecord) -> bool {
        // A copy has the timestamp of its source, which that topic's broker may have set.
        let keeps_timestamp = !self.is_copy && record.timestamp_type == TimestampType::CreateTime;
        self.checksum == Self::checksum(record.key.as_deref(), record.value.as_deref())
            && (!keeps_timestamp || record.timestamp.0 == self.due.as_millis() as i64)
    }

    pub(crate) fn encode(self) -> [[u8; 4]; 6] {
        let micros = self.due.as_micros() as u64;
        let writer = self.writer << 1 | u32::from(self.is_copy);
        [self.run_id, writer, self.number, (micros >> 32) as u32, micros as u32, self.checksum]
            .map(u32::to_be_bytes)
    }

    pub(crate) fn from_record(record: &ConsumedRecord) -> Option<Self> {
        let (_, value) = record.headers.iter().find(|(key, _)| key == Self::HEADER)?;
        let words: [[u8; 4]; 6] = value.as_ref()?.as_chunks().0.try_into().ok()?;
        let [run_id, writer, number, high, low, checksum] = words.map(u32::from_be_bytes);
        let due = Duration::from_micros(u64::from(high) << 32 | u64::from(low));
        Some(Self { run_id, writer: writer >> 1, number, due, is_copy: writer & 1 == 1, checksum })
    }
}
