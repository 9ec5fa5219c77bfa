//! Rebuilds a log's leader epochs from its batches.

use ottla_types::{LeaderEpoch, Offset};

use crate::batch_scanner::HeaderScanner;
use crate::epochs::LeaderEpochs;
use crate::error::ReadError;
use crate::read_window::ReadWindow;
use crate::segment::{LogLocation, Segment};
use crate::storage::Storage;

/// Reads the leader epochs from the headers of all batches.
pub(crate) fn read_epochs<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
) -> Result<LeaderEpochs, ReadError> {
    read_epochs_before(location, segments, Offset(u64::MAX))
}

/// As [`read_epochs`], but stops at `end`, so that a later corrupt header does not matter.
pub(super) fn read_epochs_before<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    end: Offset,
) -> Result<LeaderEpochs, ReadError> {
    let mut epochs = LeaderEpochs::default();
    for segment in segments.iter_mut().filter(|it| it.size() > 0 && it.base() < end) {
        let file = segment.file(location)?;
        let mut window = ReadWindow::default();
        let mut walk = HeaderScanner::new(file, segment.base(), 0, segment.size(), &mut window);
        while let Some(located) = walk.next()? {
            if let Some(epoch) = located.header.leader_epoch {
                epochs.assign(epoch, located.header.base_offset);
            }
            if located.header.next_offset() >= end {
                break;
            }
        }
    }
    Ok(epochs)
}

/// Where a leader epoch first appears in a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct EpochBoundary {
    pub(super) epoch: LeaderEpoch,
    pub(super) first_batch: Offset,
    /// The offset after the previous batch of the segment, if there is one.
    pub(super) previous_end: Option<Offset>,
}

impl EpochBoundary {
    /// Adds the epoch to `epochs`. Compaction may have removed the batches just before it, and only the checkpoint
    /// `stored` knows the epochs that start in that gap. `earlier_end` is where the batches of earlier segments end.
    pub(super) fn assign(
        &self,
        epochs: &mut LeaderEpochs,
        stored: Option<&LeaderEpochs>,
        earlier_end: Offset,
    ) {
        let gap = self.previous_end.unwrap_or(earlier_end)..self.first_batch;
        let stored = stored.map(LeaderEpochs::entries).unwrap_or_default();
        let first = stored.partition_point(|(_, start)| *start < gap.start);

        for (epoch, start) in stored.iter().skip(first).take_while(|(_, start)| *start < gap.end) {
            if epochs.latest() < Some(*epoch) && *epoch <= self.epoch {
                epochs.assign(*epoch, *start);
            }
        }

        epochs.assign(self.epoch, self.first_batch);
    }
}
