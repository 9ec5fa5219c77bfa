//! Appends batches whose offsets and epochs are already assigned, as a follower receives them from its leader. The
//! producer state is updated but not validated, because the leader has done that.

use bytes::Bytes;
use ottla_record::format::HEADER_LEN;
use ottla_record::{Batch, BatchHeader, Batches};
use ottla_types::{LeaderEpoch, WallTime};

use super::PartitionLog;
use super::append::{AppendInfo, max_timestamp, read_marker};
use crate::error::AppendError;
use crate::producer::Marker;
use crate::segment::Outgoing;
use crate::storage::Storage;

/// A complete batch with a verified checksum.
struct Given {
    batch: Batch,
    /// The header with the actual maximum timestamp, because an old leader may have stored a wrong one.
    header: BatchHeader,
    /// The parsed marker, if the batch is a transaction marker.
    marker: Option<Marker>,
}

impl<S: Storage> PartitionLog<S> {
    /// Appends batches from the leader of `epoch`, like [`PartitionLog::append_given`], stopping at the first batch of
    /// a later epoch. A delayed response may contain records from after the next election, and only the next leader can
    /// confirm where they belong (KAFKA-18723).
    ///
    /// # Errors
    /// See [`PartitionLog::append_given`].
    pub fn append_as_follower(
        &mut self,
        records: Bytes,
        epoch: LeaderEpoch,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.append_checked(records, Some(epoch), now)
    }

    /// Appends batches with their existing offsets and epochs, from a committed log or from this log's copy in another
    /// directory. Checksums are verified, and an incomplete last batch is ignored. Offsets may have gaps but must not
    /// decrease.
    ///
    /// Returns `None` if there is no complete batch.
    ///
    /// # Errors
    /// A batch is corrupt, its offsets are below the log end offset, or the disk failed.
    pub fn append_given(
        &mut self,
        records: Bytes,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.append_checked(records, None, now)
    }

    fn append_checked(
        &mut self,
        records: Bytes,
        newest: Option<LeaderEpoch>,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.prove_end()?;
        // Validate all batches before writing anything.
        let given = self.check_given(records, newest)?;
        let (Some(first), Some(last)) = (given.first(), given.last()) else { return Ok(None) };
        let info = AppendInfo {
            base_offset: first.header.base_offset,
            last_offset: last.header.last_offset(),
            max_timestamp: max_timestamp(given.iter().map(|given| &given.header)),
            log_append_time: None,
            log_start_offset: self.log_start,
            bytes: given.iter().map(|given| given.batch.bytes().len()).sum(),
            duplicate: false,
        };
        let mut rest = given.as_slice();
        while !rest.is_empty() {
            let (together, behind) = rest.split_at(in_one_segment(rest));
            self.append_some_given(together, now)?;
            rest = behind;
        }
        Ok(Some(info))
    }

    fn check_given(
        &self,
        records: Bytes,
        newest: Option<LeaderEpoch>,
    ) -> Result<Vec<Given>, AppendError> {
        let mut given = Vec::new();
        let mut expected = self.end;
        for batch in Batches::new(records) {
            let batch = batch?;
            if newest.is_some_and(|newest| Some(newest) < batch.header().leader_epoch) {
                break;
            }
            let batch = Batch::parse_checked(batch.into_bytes())?;
            let first = batch.header().base_offset;
            if first < expected {
                return Err(AppendError::UnexpectedOffset { first, end: expected });
            }
            expected = batch.header().next_offset();
            let limits = &self.config.decompress_limits;
            let marker = read_marker(&batch, limits)?;
            let header = batch.header().with_true_time(batch.bytes(), limits);
            given.push(Given { batch, header, marker });
        }
        Ok(given)
    }

    fn append_some_given(&mut self, given: &[Given], now: WallTime) -> Result<(), AppendError> {
        let outgoing: Vec<_> = given.iter().map(outgoing).collect();
        self.write(&outgoing, now)?;
        for Given { header, marker, .. } in given {
            if let Some(epoch) = header.leader_epoch {
                self.epochs.assign(epoch, header.base_offset);
            }
            self.note_producer(header, *marker);
        }
        Ok(())
    }
}

/// The number of leading batches, at least one, that fit in a segment starting with the first: its indexes hold offsets
/// up to 2^31 above the base offset.
fn in_one_segment(given: &[Given]) -> usize {
    let Some(first) = given.first() else { return 0 };
    let base = first.header.base_offset;
    let near =
        |given: &&Given| given.header.last_offset().since(base) <= i32::MAX.unsigned_abs().into();
    given.iter().take_while(near).count().max(1)
}

fn outgoing(given: &Given) -> Outgoing<'_> {
    let (head, body) = given.batch.bytes().split_at(HEADER_LEN);
    Outgoing { header: given.header, head, body }
}
