//! Recognizes the Produce requests of a producer with a backlog on many partitions. The Java producer fills them with one
//! batch per partition, up to its `max.request.size`, by default 1 MiB.

use std::ops::RangeInclusive;

use bytes::Bytes;
use ottla_codec::{Message as _, Reader};
use ottla_partitions::Acks;
use ottla_protocol::{ApiKey, ProduceRequest, RequestHeader};

use crate::dispatch::decode_budget;

/// The upper limit bounds a group's memory, and the cost of decoding a request twice.
pub(crate) const FULL_REQUEST_BYTES: RangeInclusive<usize> = 896 << 10..=2 << 20;
/// With fewer, in all or per MiB, a group of five would be too large for the journal, and each partition would need an fsync.
const BATCHES_MIN: usize = 48;

/// Whether a Produce request is well-formed, and has `acks=all` and many batches.
pub(crate) fn gains_from_a_group(frame: &Bytes) -> bool {
    let Some(request) = decode(frame) else { return false };
    let batches: usize = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum();

    Acks::from_wire(request.acks) == Some(Acks::All) && batches >= batches_min(frame.len())
}

fn batches_min(request_bytes: usize) -> usize {
    BATCHES_MIN.max((BATCHES_MIN * request_bytes) >> 20)
}

fn decode(frame: &Bytes) -> Option<ProduceRequest> {
    let [_, _, version @ ..] = *frame.first_chunk::<4>()?;
    let version = i16::from_be_bytes(version);

    let mut reader = Reader::with_budget(frame.clone(), decode_budget(frame.len()));
    RequestHeader::decode(&mut reader, ApiKey::Produce.request_header_version(version)).ok()?;
    ProduceRequest::decode(&mut reader, version).ok()
}

#[cfg(test)]
mod tests {
    use ottla_codec::encode_to_bytes;
    use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};

    use super::*;

    /// Has two topics.
    fn frame(version: i16, partitions_per_topic: i32, acks: i16) -> Bytes {
        let partition = |index| PartitionProduceData { index, records: None };
        let partition_data = (0..partitions_per_topic).map(partition).collect();
        let topic = TopicProduceData { partition_data, ..Default::default() };
        let topic_data = [topic.clone(), topic].into_iter().collect();

        let request = ProduceRequest { acks, topic_data, ..Default::default() };
        let header = RequestHeader { request_api_version: version, ..Default::default() };
        let header = encode_to_bytes(&header, ApiKey::Produce.request_header_version(version));

        [header.unwrap(), encode_to_bytes(&request, version).unwrap()].concat().into()
    }

    #[test]
    fn batches_of_all_topics_count() {
        for version in [3, 9, 13] {
            assert_eq!(
                [23, 24].map(|count| gains_from_a_group(&frame(version, count, -1))),
                [false, true]
            );
        }
    }

    #[test]
    fn larger_request_needs_more_batches() {
        assert_eq!([896 << 10, 1 << 20, 2 << 20].map(batches_min), [48, 48, 96]);
    }

    #[test]
    fn only_acks_all_waits() {
        assert!([0, 1].iter().all(|acks| !gains_from_a_group(&frame(13, 24, *acks))));
    }

    #[test]
    fn truncated_request_does_not_wait() {
        let whole = frame(13, 24, -1);

        assert!((0..whole.len()).all(|len| !gains_from_a_group(&whole.slice(..len))));
    }
}
