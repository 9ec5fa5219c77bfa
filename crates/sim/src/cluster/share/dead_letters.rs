//! A share-partition leader's write to the dead-letter topic (KIP-1191). The records contain only their source offsets.

use std::ops::Range;
use std::time::Duration;

use ottla_record::{BatchBuilder, Compression};
use ottla_share::DeadLetters;
use ottla_types::{MonoTime, Offset, PartitionIndex};

use super::{Context, ShareMessage};
use crate::cluster::groups::leader_of;
use crate::cluster::place;
use crate::event::Partition;

/// The dead-letter topic of all share groups, with one partition.
pub(crate) const DEAD_LETTERS: &str = "dlq";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A produce request in flight.
pub(super) struct DeadLetterWrite {
    pub(super) number: u64,
    pub(super) offsets: Vec<Range<Offset>>,
    pub(super) deadline: MonoTime,
}

impl DeadLetterWrite {
    /// Sends one batch. While the topic has no leader, the write just times out.
    pub(super) fn send(due: Vec<DeadLetters>, cx: &mut Context<'_>) -> Self {
        let offsets = Vec::from_iter(due.into_iter().map(|letters| letters.records.offsets));
        let mut batch = BatchBuilder::new(Compression::None);
        for offset in offsets.iter().flat_map(|range| range.start.0..range.end.0) {
            batch.push_pair(cx.now.wall.timestamp(), None, Some(&offset.to_be_bytes()));
        }
        let records = batch.build().expect("the batch is small");
        let (from, number) = (cx.at, cx.next_number());
        let topic = cx.image.topic(DEAD_LETTERS);
        if let Some((topic, leader)) = topic.zip(leader_of(cx.image, DEAD_LETTERS)) {
            let partition = Partition(topic.id, PartitionIndex(0));
            cx.send(place(leader), ShareMessage::DeadLetters { from, number, partition, records });
        }
        Self { number, offsets, deadline: cx.now.mono.after(REQUEST_TIMEOUT) }
    }
}
