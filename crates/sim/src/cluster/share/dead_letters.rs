//! A share-partition leader's write to the dead-letter topic (KIP-1191). The records contain only their source offsets.

use std::ops::Range;
use std::time::Duration;

use ottla_record::{BatchBuilder, Compression};
use ottla_share::DeadLetters;
use ottla_types::{MonoTime, Offset, PartitionIndex};

use super::{Context, ShareMessage};
use crate::cluster::broker_index;
use crate::cluster::groups::leader_of;
use crate::event::Partition;

/// The dead-letter topic of all share groups, with one partition.
pub(crate) const DEAD_LETTER_TOPIC: &str = "dlq";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A produce request in flight.
pub(super) struct DeadLetterWrite {
    pub(super) request_id: u64,
    pub(super) offsets: Vec<Range<Offset>>,
    pub(super) deadline: MonoTime,
}

impl DeadLetterWrite {
    /// Sends one batch. If the dead-letter topic has no leader, nothing is sent and the write times out.
    pub(super) fn send(due: Vec<DeadLetters>, cx: &mut Context<'_>) -> Self {
        let offsets = Vec::from_iter(due.into_iter().map(|letters| letters.records.offsets));
        let mut batch = BatchBuilder::new(Compression::None);
        for offset in offsets.iter().flat_map(|range| range.start.0..range.end.0) {
            batch.push_pair(cx.now.wall.timestamp(), None, Some(&offset.to_be_bytes()));
        }
        let records = batch.build().expect("the batch is small");
        let (from, request_id) = (cx.node_index, cx.next_request_id());
        let topic = cx.image.topic(DEAD_LETTER_TOPIC);
        if let Some((topic, leader)) = topic.zip(leader_of(cx.image, DEAD_LETTER_TOPIC)) {
            let partition = Partition(topic.id, PartitionIndex(0));
            cx.send(
                broker_index(leader),
                ShareMessage::DeadLetters { from, request_id, partition, records },
            );
        }
        Self { request_id, offsets, deadline: cx.now.mono.after(REQUEST_TIMEOUT) }
    }
}
