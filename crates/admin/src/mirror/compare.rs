//! Compares a partition with its source, batch by batch.
//!
//! Each side compacts its own log, so a record may be missing from one of them. That is correct only if a later record
//! has its key.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use ottla_mirror::{Comparison, compare_batches};
use ottla_record::{Batch, DecompressLimits, Record};
use ottla_types::Offset;

use super::batches::RemoteLog;
use crate::{Exit, Failure, Progress};

/// Beyond this, keys of unmatched records are not tracked.
const UNMATCHED_KEYS_MAX: usize = 4_000_000;
/// The first part of a log in which to look for the last common batch, and how fast that grows.
const FIRST_WINDOW: u64 = 1_000;
const WINDOW_GROWTH: u64 = 30;

/// A partition on both clusters.
#[derive(Clone, Copy)]
pub(super) struct LogPair<'a> {
    pub(super) mirror: RemoteLog<'a>,
    pub(super) source: RemoteLog<'a>,
    /// Whether either side may have been compacted.
    pub(super) is_compacted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Compared {
    pub(super) identical: u64,
    /// The batches that compaction has changed on one side, or removed from it.
    pub(super) compacted: u64,
    /// The end of the last batch that both sides have.
    pub(super) common_end: Option<Offset>,
    /// The first difference. The comparison ends there.
    pub(super) difference: Option<(Offset, String)>,
    /// The offsets of records that only one side has, and whose key has no later record, by a hash of the key.
    only_mirrored: HashMap<u64, Offset>,
    only_on_source: HashMap<u64, Offset>,
    hasher: RandomState,
}

impl LogPair<'_> {
    pub(super) async fn compare(
        self,
        offsets: Range<Offset>,
        progress: Option<&dyn Progress>,
    ) -> Result<Compared, Failure> {
        let mut mirror = self.mirror.read(offsets.clone());
        let mut source = self.source.read(offsets.clone());
        let mut ours = mirror.next().await?;
        let mut theirs = source.next().await?;

        let mut compared = Compared::default();
        let mut position = offsets.start;
        while compared.difference.is_none() {
            let (has_ours, has_theirs) = match (&ours, &theirs) {
                (None, None) => break,
                (Some(one), Some(other)) => (!precedes(other, one), !precedes(one, other)),
                (one, other) => (one.is_some(), other.is_some()),
            };
            let one =
                if has_ours { std::mem::replace(&mut ours, mirror.next().await?) } else { None };
            let other = if has_theirs {
                std::mem::replace(&mut theirs, source.next().await?)
            } else {
                None
            };
            compared.add(one.as_ref(), other.as_ref(), self.is_compacted)?;

            let end = one
                .iter()
                .chain(&other)
                .map(|it| it.header().next_offset())
                .fold(position, Offset::max)
                .min(offsets.end);
            progress.inspect(|it| it.advance(end.since(position)));
            position = end;
        }
        Ok(compared)
    }

    /// The offset up to which the two logs are the same within `offsets`; `None` if they have no batch in common. It
    /// reads backwards from the end in growing steps, because logs that agree at one offset agree before it.
    pub(super) async fn find_common_end(self, offsets: Range<Offset>) -> Result<Compared, Failure> {
        let mut window = FIRST_WINDOW;

        loop {
            let start = Offset(offsets.end.0.saturating_sub(window)).max(offsets.start);
            let compared = self.compare(start..offsets.end, None).await?;
            if compared.common_end.is_some() || start == offsets.start {
                return Ok(compared);
            }
            window = window.saturating_mul(WINDOW_GROWTH);
        }
    }
}

fn precedes(one: &Batch, other: &Batch) -> bool {
    one.header().next_offset() <= other.header().base_offset
}

impl Compared {
    fn add(
        &mut self,
        ours: Option<&Batch>,
        theirs: Option<&Batch>,
        is_compacted: bool,
    ) -> Result<(), Failure> {
        let Some(offset) = ours.iter().chain(&theirs).map(|it| it.header().base_offset).min()
        else {
            return Ok(());
        };
        let comparison = ours.zip(theirs).map(|(ours, theirs)| compare_batches(ours, theirs));

        let difference = match comparison {
            Some(Comparison::Identical) => None,
            Some(Comparison::Different) => Some("the batches differ"),
            _ if is_compacted => None,
            Some(_) => Some("the batches differ"),
            None if ours.is_some() => Some("only the mirror has a batch"),
            None => Some("only the source has a batch"),
        };
        if let Some(difference) = difference {
            self.difference = Some((offset, difference.to_owned()));
            return Ok(());
        }

        if matches!(comparison, Some(Comparison::Identical | Comparison::Compacted)) {
            self.common_end = ours.map(|it| it.header().next_offset());
        }
        let is_identical = comparison == Some(Comparison::Identical);
        self.identical += u64::from(is_identical);
        self.compacted += u64::from(!is_identical);

        if !is_identical || !self.only_mirrored.is_empty() || !self.only_on_source.is_empty() {
            self.track_keys(ours, theirs)?;
        }
        Ok(())
    }

    fn track_keys(&mut self, ours: Option<&Batch>, theirs: Option<&Batch>) -> Result<(), Failure> {
        let mut sides: std::collections::BTreeMap<Offset, (Record, bool, bool)> =
            Default::default();
        for (batch, is_ours) in [(ours, true), (theirs, false)] {
            for record in batch.map(read_records).transpose()?.unwrap_or_default() {
                let (_, on_mirror, on_source) =
                    sides.entry(record.offset).or_insert((record, false, false));
                *(if is_ours { on_mirror } else { on_source }) = true;
            }
        }

        // Compaction also removes tombstones and aborted records.
        let is_transactional =
            ours.or(theirs).is_some_and(|it| it.header().attributes.is_transactional());
        for (offset, (record, on_mirror, on_source)) in sides {
            let key = self.hasher.hash_one(&record.key);
            self.only_mirrored.remove(&key);
            self.only_on_source.remove(&key);

            let unmatched =
                if on_mirror { &mut self.only_mirrored } else { &mut self.only_on_source };
            let must_be_replaced = on_mirror != on_source
                && record.value.is_some()
                && record.key.is_some()
                && !is_transactional;
            if must_be_replaced && unmatched.len() < UNMATCHED_KEYS_MAX {
                unmatched.insert(key, offset);
            }
        }
        Ok(())
    }

    /// A key whose last value one side lacks. A side that continues after the compared offsets may have replaced the value
    /// there, so the flags say which sides do not.
    pub(super) fn lost_value(
        &self,
        mirror_has_ended: bool,
        source_has_ended: bool,
    ) -> Option<(Offset, String)> {
        let first = |unmatched: &HashMap<u64, Offset>, side: &str| {
            Some((
                *unmatched.values().min()?,
                format!("only the {side} has this record, the last one of its key"),
            ))
        };

        let missing = if mirror_has_ended { first(&self.only_on_source, "source") } else { None };
        missing
            .or_else(|| if source_has_ended { first(&self.only_mirrored, "mirror") } else { None })
    }
}

/// The records of a batch; none for a marker.
pub(super) fn read_records(batch: &Batch) -> Result<Vec<Record>, Failure> {
    if batch.header().attributes.is_control() {
        return Ok(Vec::new());
    }

    let records = batch.records(&DecompressLimits::default()).and_then(Iterator::collect);
    records.map_err(|error| {
        Failure::new(
            Exit::Failed,
            format!("cannot read the batch at offset {}: {error}", batch.header().base_offset),
        )
    })
}
