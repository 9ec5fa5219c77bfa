//! Finds the deletions of topics in the metadata log. The image does not distinguish them from topics that a recovery has lost.

use std::ops::Range;

use ottla_metadata::generated::MetadataRecord;
use ottla_record::{Batch, Batches};
use ottla_types::{Offset, TopicId};

use super::{MetadataDiskError, batch_records};
use crate::quorum::QuorumHandle;

/// Small, because the log is locked during each read.
const READ_BYTES: usize = 256 << 10;

impl QuorumHandle {
    /// The topics that the records at `offsets` remove, as far as the local log still has them. Blocks on disk I/O.
    ///
    /// # Errors
    /// The log is corrupt, or the disk failed.
    pub fn find_removed_topics(
        &self,
        offsets: Range<Offset>,
    ) -> Result<Vec<TopicId>, MetadataDiskError> {
        let mut removed = Vec::new();
        let mut at = offsets.start;

        loop {
            let mut log = self.log().lock();
            let end = offsets.end.min(log.end_offset());
            at = at.max(log.log_start_offset());
            let bytes =
                if at < end { log.read_bytes(at, READ_BYTES, end)? } else { Default::default() };
            drop(log);
            if bytes.is_empty() {
                return Ok(removed);
            }

            for batch in Batches::new(bytes) {
                let batch = batch.and_then(|batch| Batch::parse_checked(batch.into_bytes()));
                let batch = batch.map_err(|source| MetadataDiskError::Batch { at, source })?;
                at = batch.header().next_offset();
                if batch.header().attributes.is_control() {
                    continue;
                }

                for record in batch_records(&batch)? {
                    if let MetadataRecord::RemoveTopic(record) = record.message() {
                        removed.push(TopicId(record.topic_id));
                    }
                }
            }
        }
    }
}
