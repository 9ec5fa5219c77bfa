//! Finds the parts of the dirty segments that need not be read a second time.
//!
//! While the offset map is built, consecutive batches are grouped into spans. If all records of a span turn out to be
//! superseded, the rewrite skips its bytes. Their checksums were verified in the first read, and none of them is copied.

use std::collections::VecDeque;
use std::ops::Range;

use ottla_record::BatchHeader;
use ottla_types::Offset;

use super::map::OffsetMap;

/// Consecutive batches of one segment, without an offset gap between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) bytes: Range<u64>,
    pub(crate) offsets: Range<Offset>,
}

/// Spans in log order.
#[derive(Debug, Default)]
pub(crate) struct Spans {
    complete: VecDeque<Span>,
    /// The span that is still shorter than `span_bytes`.
    open: Option<Span>,
    span_bytes: u64,
}

impl Span {
    fn precedes(&self, next: &Self) -> bool {
        (self.bytes.end, self.offsets.end) == (next.bytes.start, next.offsets.start)
    }

    fn join(self, next: &Self) -> Self {
        Self {
            bytes: self.bytes.start..next.bytes.end,
            offsets: self.offsets.start..next.offsets.end,
        }
    }
}

impl Spans {
    /// Spans have at least `span_bytes_min` bytes, or more if that is needed to describe `log_bytes` within `memory`.
    pub(crate) fn new(log_bytes: u64, span_bytes_min: usize, memory: usize) -> Self {
        let spans_max = (memory / size_of::<Span>()) as u64;
        let span_bytes = (log_bytes / (spans_max + 1) + 1).max(span_bytes_min as u64);
        let capacity = usize::try_from(log_bytes / span_bytes).unwrap_or(0);
        Self { complete: VecDeque::with_capacity(capacity), open: None, span_bytes }
    }

    /// Adds a batch that leaves no trace if all its records are superseded.
    pub(crate) fn push(&mut self, position: u64, header: &BatchHeader) {
        let bytes = position..position + header.total_len() as u64;
        let batch = Span { bytes, offsets: header.base_offset..header.next_offset() };
        let span = match self.open.take() {
            Some(open) if open.precedes(&batch) => open.join(&batch),
            _ => batch,
        };
        if span.bytes.end - span.bytes.start < self.span_bytes {
            self.open = Some(span);
        } else {
            self.complete.push_back(span);
        }
    }

    /// Removes and returns the next run of spans in `segment` that has only superseded records.
    pub(crate) fn pop_superseded(
        &mut self,
        map: &OffsetMap,
        segment: Range<Offset>,
    ) -> Option<Span> {
        let is_superseded = |span: &Span| map.are_all_superseded(&span.offsets);
        let mut run = std::iter::from_fn(|| {
            self.complete.pop_front_if(|span| span.offsets.start < segment.end)
        })
        .find(|span| segment.start <= span.offsets.start && is_superseded(span))?;
        while let Some(next) =
            self.complete.pop_front_if(|next| run.precedes(next) && is_superseded(next))
        {
            run = run.join(&next);
        }
        Some(run)
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::{BatchBuilder, Compression};
    use ottla_types::Timestamp;

    use super::*;

    #[test]
    fn spans_stay_within_their_memory() {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push_pair(Timestamp(1), Some(b"k"), None);
        let header = BatchHeader::parse(&builder.build().unwrap()).unwrap();
        let len = header.total_len() as u64;
        for (memory, expected) in [(0, 0), (31, 0), (320, 10), (3200, 100), (1 << 20, 1000)] {
            let mut spans = Spans::new(1000 * len, 1, memory);
            (0..1000).for_each(|at| {
                spans.push(at * len, &BatchHeader { base_offset: Offset(at), ..header })
            });
            assert_eq!(spans.complete.len(), expected);
            assert!(spans.complete.capacity() * size_of::<Span>() <= memory);
        }
    }
}
