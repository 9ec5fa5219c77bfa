//! Parses the batches that a source has served, and compares them with mirrored ones.

use std::cmp::Ordering;

use bytes::{Buf, Bytes};
use ottla_record::format::{LENGTH_AT, MAGIC_AT, OVERHEAD};
use ottla_record::{Batch, BatchError, DecompressLimits, Record, batch_len, convert_legacy_entry};
use ottla_types::Offset;

/// Converted batches can be far larger than the response. The rest of it is fetched again.
const CONVERTED_BYTES_MAX: usize = 32 << 20;

/// The records of one partition in a Fetch response.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SourceBatches {
    /// The complete batches before any corrupt one, with verified checksums. Formats 0 and 1 are converted.
    pub batches: Vec<Batch>,
    /// Why the next batch is corrupt.
    pub corruption: Option<String>,
    /// The size of the next batch, if the response ends within it.
    pub incomplete_len: Option<usize>,
}

impl SourceBatches {
    /// Parses and verifies the records.
    pub fn parse(mut records: Bytes) -> Self {
        let mut parsed = Self::default();
        let mut converted_bytes = 0;

        while converted_bytes < CONVERTED_BYTES_MAX {
            let (len, is_legacy) = match batch_len(&records) {
                Ok(len) => (len, false),
                Err(BatchError::Legacy(_)) => (legacy_len(&records), true),
                Err(BatchError::Truncated { .. }) => break,
                Err(error) => return parsed.corrupt(error.to_string()),
            };
            if records.len() < len {
                parsed.incomplete_len = Some(len);
                break;
            }

            let entry = records.split_to(len);
            let batch = if is_legacy {
                let converted = convert_legacy_entry(&entry, &DecompressLimits::default());
                converted_bytes += converted.as_ref().map_or(0, |it| it.bytes().len());
                converted.map_err(|error| error.to_string())
            } else {
                Batch::parse_checked(entry).map_err(|error| error.to_string())
            };

            match batch {
                Ok(batch) if parsed.end() <= Some(batch.header().base_offset) => {
                    parsed.batches.push(batch)
                }
                Ok(batch) => {
                    return parsed
                        .corrupt(format!("offset {} repeats", batch.header().base_offset));
                }
                Err(reason) => return parsed.corrupt(reason),
            }
        }
        parsed
    }

    /// The offset after the last batch.
    pub fn end(&self) -> Option<Offset> {
        self.batches.last().map(|batch| batch.header().next_offset())
    }

    /// Treats the batches from `high_watermark` on as corrupt. No checksum covers a batch's base offset.
    pub(crate) fn limit_to(&mut self, high_watermark: Offset) {
        let count = self.batches.partition_point(|it| it.header().base_offset < high_watermark);

        if let Some(first) = self.batches.get(count) {
            let offset = first.header().base_offset;
            self.corruption =
                Some(format!("its offset {offset} is beyond the high watermark {high_watermark}"));
            self.batches.truncate(count);
        }
    }

    fn corrupt(self, reason: String) -> Self {
        Self { corruption: Some(reason), ..self }
    }

    /// Whether compaction has removed a record between `next` and the end of the batches.
    pub(crate) fn has_gap(&self, mut next: Offset) -> bool {
        self.batches.iter().map(Batch::header).any(|header| {
            let expected = std::mem::replace(&mut next, header.next_offset());
            expected.plus(header.record_count.into()) < header.next_offset()
        })
    }
}

/// `records` starts with an entry in format 0 or 1, whose length has been checked to be positive.
fn legacy_len(records: &[u8]) -> usize {
    let length = records.get(LENGTH_AT..MAGIC_AT).map_or(0, |mut bytes| bytes.get_u32());
    OVERHEAD + length as usize
}

/// What two batches with a common offset show about the logs that they come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Comparison {
    /// They have the same offsets and checksum.
    Identical,
    /// They are the same batch, although compaction has changed at least one of them.
    Compacted,
    /// They are different batches.
    Different,
    /// Compaction has left nothing that would tell.
    Inconclusive,
}

/// Compares a mirrored batch with one of the source that overlaps it.
pub fn compare_batches(mirrored: &Batch, source: &Batch) -> Comparison {
    let ours = mirrored.header();
    let theirs = source.header();
    let has_same_offsets =
        ours.base_offset == theirs.base_offset && ours.last_offset() == theirs.last_offset();
    if has_same_offsets && ours.crc == theirs.crc {
        return Comparison::Identical;
    }

    // Compaction keeps these, and the offsets of a batch unless it is in format 0 or 1, which has no producer.
    let has_same_producer = ours.producer_id == theirs.producer_id
        && ours.producer_epoch == theirs.producer_epoch
        && ours.attributes.is_control() == theirs.attributes.is_control()
        && ours.attributes.is_transactional() == theirs.attributes.is_transactional();
    let has_producer = ours.producer_id.is_some();
    if !has_same_producer
        || (has_producer && !(has_same_offsets && ours.base_sequence == theirs.base_sequence))
    {
        return Comparison::Different;
    }

    match compare_common_records(mirrored, source) {
        Ok(Some(true)) => Comparison::Compacted,
        Ok(Some(false)) => Comparison::Different,
        Ok(None) if has_producer => Comparison::Compacted,
        Ok(None) | Err(_) => Comparison::Inconclusive,
    }
}

/// Whether the records at the offsets that both batches have are equal; `None` if there are none.
fn compare_common_records(one: &Batch, other: &Batch) -> Result<Option<bool>, BatchError> {
    let limits = DecompressLimits::default();
    let mut ones = one.records(&limits)?;
    let mut others = other.records(&limits)?;

    let mut result = None;
    let mut left = ones.next().transpose()?;
    let mut right = others.next().transpose()?;
    while let (Some(ours), Some(theirs)) = (&left, &right) {
        let order = ours.offset.cmp(&theirs.offset);
        if order == Ordering::Equal {
            if !has_same_content(ours, theirs) {
                return Ok(Some(false));
            }
            result = Some(true);
        }

        if order.is_le() {
            left = ones.next().transpose()?;
        }
        if order.is_ge() {
            right = others.next().transpose()?;
        }
    }
    Ok(result)
}

fn has_same_content(one: &Record, other: &Record) -> bool {
    one.timestamp == other.timestamp
        && one.key == other.key
        && one.value == other.value
        && one.headers == other.headers
}
