//! The records of `__remote_log_metadata`. The conformance tests check them, and the objects, with Kafka itself.

use ottla_testkit::Random;
use ottla_tier::{Event, PartitionSegments, RemoteSegment, SegmentState, metadata_partition};
use ottla_types::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};

use crate::fixture::{START, partition};

fn segment() -> RemoteSegment {
    let epochs = [(7, 20), (1, 0), (4, 15), (3, 15), (2, 5)]
        .map(|(epoch, start)| (LeaderEpoch(epoch), Offset(start)));
    RemoteSegment::new(Uuid([2; 16]), Offset(10)..Offset(20), &epochs)
}

#[test]
fn partitioner_agrees_with_kafka() {
    for (id, expected) in [("tlI5dOGFQhuYHdrWigYhLg", 4), ("Lak0MdnsRk6z7bv2qSZGQg", 2)] {
        assert_eq!(
            metadata_partition((TopicId(id.parse().unwrap()), PartitionIndex(0)), 5),
            PartitionIndex(expected)
        );
    }
}

#[test]
fn epochs_without_records_in_the_segment_are_dropped() {
    assert_eq!(segment().epochs(), [(LeaderEpoch(2), Offset(10)), (LeaderEpoch(4), Offset(15))]);
}

#[test]
fn events_round_trip_and_corrupt_ones_never_panic() {
    let (mut random, mut segments) = (Random::new(1), PartitionSegments::default());
    for event in
        [Event::CopyStarted(segment()), Event::update(&segment(), SegmentState::CopyFinished)]
    {
        let value = event.encode(&partition(), NodeId(1), START);
        assert_eq!(Event::decode(value.clone()), Ok(Some((partition(), event))));
        for _ in 0..5000 {
            let (mut changed, at) = (value.to_vec(), random.index(value.len()));
            changed[at] = random.bytes(1)[0];
            if let Ok(Some((_, event))) = Event::decode(changed.into()) {
                segments.apply(event);
            }
        }
    }
}

#[test]
fn only_kafkas_transitions_are_applied() {
    use SegmentState::{CopyFinished, DeleteFinished, DeleteStarted};
    let mut segments = PartitionSegments::default();
    let update = |state| Event::update(&segment(), state);
    let started = Event::CopyStarted(segment());
    let events = [
        (update(CopyFinished), false),
        (started.clone(), true),
        (update(DeleteFinished), false),
        (update(DeleteStarted), true),
        (started, false),
        (update(CopyFinished), false),
        (update(DeleteFinished), true),
    ];
    for (at, (event, is_applied)) in events.into_iter().enumerate() {
        assert_eq!(segments.apply(event), is_applied, "event {at}");
    }
    assert!(segments.is_empty());
}
