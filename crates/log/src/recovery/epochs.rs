//! Rebuilds a log's leader epochs when their checkpoint file cannot be used.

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
    let mut epochs = LeaderEpochs::default();
    for segment in segments.iter_mut().filter(|segment| segment.size() > 0) {
        let file = segment.file(location)?;
        let mut window = ReadWindow::default();
        let mut walk = HeaderScanner::new(file, segment.base(), 0, segment.size(), &mut window);
        while let Some(located) = walk.next()? {
            if let Some(epoch) = located.header.leader_epoch {
                epochs.assign(epoch, located.header.base_offset);
            }
        }
    }
    Ok(epochs)
}
