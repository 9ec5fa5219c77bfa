//! Remote reads: what they return, and how much they download.

use std::task::Poll;

use ottla_record::Batches;
use ottla_tier::{Compression, ReadError, ReadRequest};
use ottla_types::{Offset, Timestamp};

use crate::fixture::{Consumer, Fixture, START};

const MIB: usize = 1 << 20;

/// Three segments of 6 MB, each with 200 batches.
fn large_log(compression: Compression) -> (Fixture, Vec<u8>) {
    let mut fixture = Fixture::new();
    (fixture.layout.compression, fixture.layout.chunk_bytes) = (compression, 700_000);
    fixture.append_segments(3, 200, 30_000);
    let local = (0..3)
        .flat_map(|at| fixture.log().read_bytes(Offset(at * 200), usize::MAX, Offset(600)).unwrap())
        .collect();
    fixture.tier();
    (fixture, local)
}

#[test]
fn kafka_19462_19763_19795_replay_stays_within_its_limits_and_downloads_each_byte_once() {
    for compression in [Compression::Never, Compression::Always] {
        let ((mut fixture, local), mut consumer) = (large_log(compression), Consumer::new(8 * MIB));
        let (mut offset, mut remote) = (0, Vec::new());
        while offset < 600 {
            let found = consumer.read(&mut fixture, offset, 200_000).unwrap();
            assert!(found.size_bytes() <= 200_000 && consumer.reader.stats().bytes <= 8 * MIB);
            remote.extend_from_slice(&found.to_bytes());
            offset = found.next_offset.0;
        }
        assert!(remote == local);
        let stored: usize =
            fixture.remote.objects.borrow().values().map(|object| object.len()).sum();
        assert_eq!(consumer.downloaded_bytes, stored);
        assert!(consumer.round_trips <= 8, "read-ahead left {} round trips", consumer.round_trips);
    }
}

#[test]
fn any_offset_or_timestamp_takes_two_round_trips() {
    let (mut fixture, _) = large_log(Compression::Never);
    for offset in (0..600).step_by(7) {
        let mut consumer = Consumer::new(16 * MIB);
        let found = consumer.read(&mut fixture, offset, 1).unwrap();
        assert_eq!(
            Batches::new(found.to_bytes())
                .map(|it| it.unwrap().header().base_offset.0)
                .collect::<Vec<_>>(),
            [offset]
        );
        assert!(consumer.round_trips == 2 && consumer.downloaded_bytes < 3 * MIB, "{offset}");

        let (mut consumer, time) =
            (Consumer::new(16 * MIB), Timestamp(START.as_millis() + offset.cast_signed()));
        let found = consumer
            .wait(&fixture, |reader, log| reader.find_timestamp(log, time, fixture.now.mono));
        assert_eq!(found.unwrap().map(|it| it.offset), Some(Offset(offset)));
        assert!(consumer.round_trips <= 3, "{offset}");
    }
}

#[test]
fn kafka_15776_15931_repeated_reads_share_one_download() {
    let (mut fixture, mut consumer) = (Fixture::new(), Consumer::new(MIB));
    fixture.append_segments(1, 3, 30);
    fixture.tier();
    let mut request = ReadRequest::default();
    (request.until, request.max_bytes) = (Offset(3), MIB);
    for _ in 0..2 {
        (0..5).for_each(|_| {
            consumer.wait(&fixture, |reader, log| {
                assert!(reader.read(log, &request, fixture.now.mono).is_pending());
                Poll::Ready(())
            })
        });
        consumer.run_downloads(&fixture);
    }
    assert_eq!(
        (consumer.read(&mut fixture, 0, MIB).unwrap().next_offset, consumer.downloads),
        (Offset(3), 2)
    );
}

#[test]
fn aborted_download_fails_the_read_that_waits_for_it() {
    let (mut fixture, mut consumer) = (Fixture::new(), Consumer::new(MIB));
    fixture.append_segments(1, 3, 30);
    fixture.tier();
    let mut request = ReadRequest::default();
    (request.until, request.max_bytes) = (Offset(3), MIB);
    let read = consumer.wait(&fixture, |reader, log| {
        assert!(reader.read(log, &request, fixture.now.mono).is_pending());
        for download in reader.take_downloads() {
            assert_eq!(reader.complete(download.aborted(), fixture.now.mono).len(), 1);
        }
        Poll::Ready(reader.read(log, &request, fixture.now.mono))
    });
    assert!(matches!(read, Poll::Ready(Err(ReadError::Store(_)))));
    assert_eq!(consumer.reader.stats().bytes, 0);
}

#[test]
fn kafka_16780_17801_abort_is_found_without_downloading_every_later_segment() {
    for is_marker_remote in [false, true] {
        let (mut fixture, mut consumer) = (Fixture::new(), Consumer::new(MIB));
        fixture.append(Some(1), 30);
        fixture.append(Some(2), 30);
        fixture.append_segments(50, 1, 30);
        fixture.end_transaction(2, false);
        fixture.end_transaction(1, false);
        if is_marker_remote {
            fixture.roll();
        }
        fixture.copy_all();
        fixture.apply_local_retention().unwrap();
        let mut limits = ottla_tier::CacheLimits::default();
        limits.read_ahead_bytes = 0;
        consumer.reader = ottla_tier::RemoteReader::new(fixture.layout.clone(), limits);
        let aborted = consumer.read(&mut fixture, 0, 1).unwrap().aborted;
        assert_eq!(
            aborted.iter().map(|it| (it.producer_id.0, it.last_offset.0)).collect::<Vec<_>>(),
            [(1, 53)]
        );
        assert!(consumer.downloads <= 4, "{} downloads", consumer.downloads);
    }
}

#[test]
fn kafka_15388_read_skips_the_gaps_of_a_formerly_compacted_log() {
    let (mut fixture, mut consumer) = (Fixture::new(), Consumer::new(MIB));
    for offset in [0, 10, 20] {
        let mut batch = ottla_record::BatchBuilder::new(ottla_record::Compression::None)
            .base_offset(Offset(offset));
        batch = batch.leader_epoch(ottla_types::LeaderEpoch(0));
        batch.push_pair(START.timestamp(), None, Some(b"kept"));
        fixture.log().append_with_offsets(batch.build().unwrap(), START).unwrap();
        fixture.roll();
    }
    fixture.restart(fixture.storage.kill());
    fixture.tier();
    assert_eq!(consumer.read(&mut fixture, 3, MIB).unwrap().next_offset, Offset(11));
}

#[test]
fn any_flipped_bit_in_any_object_is_detected() {
    for compression in [Compression::Never, Compression::Always] {
        let mut fixture = Fixture::new();
        fixture.layout.compression = compression;
        fixture.append(Some(1), 10);
        fixture.end_transaction(1, false);
        fixture.roll();
        fixture.tier();
        let intact = fixture.remote.objects.borrow().clone();
        let expected = Consumer::new(MIB).read(&mut fixture, 0, MIB);
        for (key, object) in &intact {
            for at in 0..object.len() {
                let mut changed = object.to_vec();
                changed[at] ^= 1 << (at % 8);
                fixture.remote.objects.borrow_mut().insert(key.clone(), changed.into());
                let read = Consumer::new(MIB).read(&mut fixture, 0, MIB);
                // A zstd frame has bits that do not affect its content.
                let is_harmless = compression == Compression::Always && read == expected;
                assert!(
                    matches!(read, Err(ReadError::Corrupt { .. })) || is_harmless,
                    "{key} at {at}: {read:?}"
                );
            }
            fixture.remote.objects.replace(intact.clone());
        }
    }
}

#[test]
fn batch_that_exceeds_the_cache_is_an_error() {
    let mut fixture = Fixture::new();
    fixture.append_segments(1, 1, 900_000);
    fixture.tier();
    assert!(matches!(
        Consumer::new(MIB / 2).read(&mut fixture, 0, 1),
        Err(ReadError::CacheTooSmall(_))
    ));
}

#[test]
fn largest_timestamp_is_found_in_a_segment_that_has_lost_a_larger_one() {
    let mut fixture = Fixture::new();
    for segment in [&[1000, 500, 900, 900, 600][..], &[700, 100]] {
        for millis in segment {
            fixture.now.wall = START.plus(std::time::Duration::from_millis(*millis));
            fixture.append(None, 600_000);
        }
        fixture.roll();
    }
    fixture.advance(std::time::Duration::from_secs(2));
    fixture.tier();

    for (start, expected) in [(0, 0), (1, 2), (3, 3), (4, 5), (6, 6)] {
        fixture.replica.delete_records(Offset(start)).unwrap();
        let found = Consumer::new(4 * MIB).wait(&fixture, |reader, log| {
            reader.find_max_timestamp(log, Timestamp(0), fixture.now.mono)
        });
        assert_eq!(found.unwrap().map(|it| it.offset), Some(Offset(expected)), "from {start}");
    }
}
