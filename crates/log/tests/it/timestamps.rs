//! Batch headers with wrong timestamps: some clients leave the max timestamp at 0 or -1. The leader recomputes it from
//! the records, and older logs are repaired when they are opened.

#![allow(clippy::indexing_slicing, reason = "test code may panic")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::storage::SimStorage;
use ottla_log::{AppendError, AppendOrigin, LogConfig, Storage, StorageFile, verify};
use ottla_record::{Batch, BatchBuilder, Compression, crc32c, format};
use ottla_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::common::{DIR, Log, config, create, read_offsets, reopen, timestamped_batch, wall_time};

const HOUR: i64 = 3600 * 1000;
const DAY: i64 = 24 * HOUR;
const NOW: i64 = 20_000 * DAY;
const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];
const EPOCH: LeaderEpoch = LeaderEpoch(0);

/// A batch at `offset` whose records have these timestamps, with `header_max` as the max timestamp in its header.
fn batch(codec: Compression, times: &[i64], header_max: i64, offset: u64) -> Bytes {
    let id = (ProducerId(offset), ProducerEpoch(0), Sequence(0));
    let mut builder =
        BatchBuilder::new(codec).base_offset(Offset(offset)).producer(id.0, id.1, id.2);
    for time in times {
        builder.push_pair(Timestamp(*time), Some(b"k"), Some(b"0123456789"));
    }
    let mut bytes = builder.build().expect("builds").to_vec();
    bytes[format::MAX_TIMESTAMP_AT..][..8].copy_from_slice(&header_max.to_be_bytes());
    let crc = crc32c(&bytes[format::ATTRIBUTES_AT..]);
    bytes[format::CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

fn append(log: &mut Log, batch: Bytes) -> Result<Timestamp, AppendError> {
    let prepared = log.config().prepare(batch, AppendOrigin::Client, wall_time(NOW))?;
    log.append(&prepared, EPOCH, wall_time(NOW)).map(|info| info.max_timestamp)
}

/// Returns (whether retention keeps every segment, the offset of the record with the max timestamp, the offset of the
/// first record with a timestamp of `NOW` or later).
fn query_retention_and_timestamps(log: &mut Log) -> (bool, Option<u64>, Option<u64>) {
    let kept = log.expired_segments(wall_time(NOW), log.end_offset()).expect("decides").is_empty();
    let max_timestamp_offset =
        log.max_timestamp_offset().expect("reads").map(|found| found.offset.0);
    let found = log.offset_for_timestamp(Timestamp(NOW)).expect("reads");
    (kept, max_timestamp_offset, found.map(|found| found.offset.0))
}

#[test]
fn max_timestamp_is_computed_from_the_records() {
    let retention = LogConfig { retention: Some(Duration::from_secs(3600)), ..config() };
    for codec in CODECS {
        for header_max in [0, -1, NOW - 1, NOW - 2 * HOUR, NOW + 2 * HOUR, NOW + 400_000 * DAY] {
            let (_, mut log) = create(retention);
            let result = append(&mut log, batch(codec, &[NOW, NOW + 7, NOW - 3], header_max, 0));
            assert_eq!(result.expect("appends"), Timestamp(NOW + 7), "{codec:?}, {header_max}");
            let stored = log.read_bytes(Offset(0), 1 << 20, log.end_offset()).expect("reads");
            let stored = Batch::parse_checked(stored).expect("valid CRC");
            assert_eq!(
                stored.header().max_timestamp,
                Timestamp(NOW + 7),
                "consumers see the corrected header"
            );
            assert_eq!(
                query_retention_and_timestamps(&mut log),
                (true, Some(1), Some(0)),
                "{codec:?}, {header_max}"
            );
            // The producer's state expires after a day, and not earlier.
            assert_eq!(log.expire_producers(wall_time(NOW + DAY)), 0);
            assert_eq!(log.expire_producers(wall_time(NOW + 7 + DAY)), 1);
        }
    }
}

#[test]
fn timestamp_limits_apply_to_records_not_the_header() {
    let hour = Duration::from_secs(3600);
    let before = LogConfig { timestamp_before_max: hour, ..config() };
    let after = LogConfig { timestamp_after_max: hour / 2, ..config() };
    for codec in CODECS {
        for (limit, out_of_range) in [(&before, NOW - 2 * HOUR), (&after, NOW + HOUR)] {
            for header_max in [0, -1, NOW, out_of_range] {
                let (_, mut log) = create(*limit);
                let rejected =
                    append(&mut log, batch(codec, &[NOW, out_of_range, NOW], header_max, 0));
                assert!(
                    matches!(rejected, Err(AppendError::Records(_))),
                    "{codec:?}, {rejected:?}"
                );
                let result = append(&mut log, batch(codec, &[NOW, NOW], header_max, 0));
                assert_eq!(result.expect("appends"), Timestamp(NOW), "{codec:?}, {header_max}");
            }
        }
    }
}

/// A three-segment log from a leader that trusted the clients' headers: an old record with a correct header, and recent
/// records whose headers have timestamp 0 or none.
fn log_with_wrong_headers(codec: Compression, clean: bool) -> (SimStorage, Arc<LogConfig>) {
    let retention = Some(Duration::from_secs(3600));
    let config = LogConfig { segment_bytes: 150, index_interval_bytes: 1, retention, ..config() };
    let (storage, mut log) = create(config);
    let headers = [(NOW - 9 * HOUR, NOW - 9 * HOUR), (NOW, 0), (NOW + 1, -1)];
    for (offset, (time, header_max)) in (0..).zip(headers) {
        log.append_with_offsets(batch(codec, &[time], header_max, offset), wall_time(NOW))
            .expect("appends");
    }
    assert_eq!(log.segment_count(), 3);
    assert_eq!(
        query_retention_and_timestamps(&mut log),
        (false, Some(2), Some(1)),
        "a follower also uses the record timestamps"
    );
    log.close().expect("closes");
    for (offset, (_, header_max)) in (0_u64..).zip(headers) {
        let entry = [&header_max.to_be_bytes()[..], &[0; 4]].concat();
        write(&storage, &format!("{offset:020}.timeindex"), &entry);
    }
    for at in 1..=3 {
        let name = format!("{at:020}.snapshot");
        let path = Path::new(DIR).join(&name);
        let mut snapshot = storage.read_small(&path).expect("reads").expect("file exists");
        for (entry, (_, header_max)) in snapshot[10..].chunks_mut(46).zip(headers) {
            entry[26..34].copy_from_slice(&header_max.to_be_bytes());
        }
        let crc = crc32c(&snapshot[6..]);
        snapshot[2..6].copy_from_slice(&crc.to_be_bytes());
        write(&storage, &name, &snapshot);
    }
    let config = Arc::clone(log.config());
    if !clean {
        storage
            .remove_file(&Path::new(DIR).join("00000000000000000002.timeindex"))
            .expect("removes");
    }
    (SimStorage::clone(&storage), config)
}

fn write(storage: &SimStorage, name: &str, content: &[u8]) {
    let file = storage.create(&Path::new(DIR).join(name)).expect("creates");
    file.write_at(&[content], 0).expect("writes");
}

#[test]
fn corrupt_time_index_does_not_expire_recent_records() {
    for timestamp in [0, 1, NOW - 2 * HOUR] {
        let retention = Some(Duration::from_secs(3600));
        let (storage, mut log) = create(LogConfig { segment_bytes: 150, retention, ..config() });
        for offset in 0..3 {
            log.append_with_offsets(batch(Compression::None, &[NOW], NOW, offset), wall_time(NOW))
                .expect("appends");
        }
        log.close().expect("closes");
        write(
            &storage,
            &format!("{:020}.timeindex", 0),
            &[&timestamp.to_be_bytes()[..], &[0; 4]].concat(),
        );
        let (mut log, _) = reopen(&storage, log.config(), true, 3);
        let (kept, _, first_offset) = query_retention_and_timestamps(&mut log);
        assert_eq!((kept, first_offset), (true, Some(0)), "{timestamp}");
    }
}

#[test]
fn log_with_wrong_header_timestamps_is_repaired_on_open() {
    for (codec, clean) in CODECS.into_iter().flat_map(|codec| [(codec, true), (codec, false)]) {
        let (storage, config) = log_with_wrong_headers(codec, clean);
        let (mut log, _) = reopen(&storage, &config, clean, if clean { 3 } else { 1 });
        let expired = log.expired_segments(wall_time(NOW), Offset(3)).expect("decides");
        assert_eq!(
            expired.iter().map(|one| one.base_offset.0).collect::<Vec<_>>(),
            [0],
            "{codec:?}"
        );
        assert_eq!(
            query_retention_and_timestamps(&mut log),
            (false, Some(2), Some(1)),
            "{codec:?}, {clean}"
        );
        // The producer of the old record has been idle for nine hours.
        assert_eq!(log.expire_producers(wall_time(NOW + DAY - HOUR)), 1, "{codec:?}, {clean}");
        let duplicate = batch(codec, &[NOW], 0, 0).to_vec();
        let duplicate = with_producer(duplicate, 1);
        let prepared =
            config.prepare(duplicate, AppendOrigin::Client, wall_time(NOW)).expect("fine");
        let info = log.append(&prepared, EPOCH, wall_time(NOW)).expect("accepted as a duplicate");
        assert!(info.duplicate && info.base_offset == Offset(1), "{info:?}");
        assert_eq!(read_offsets(&mut log), [0, 1, 2]);
        // The repaired files are correct from now on.
        log.close().expect("closes");
        let verified =
            verify(&storage, Path::new(DIR), &mut |_| std::ops::ControlFlow::Continue(()));
        let findings = verified.expect("reads").findings;
        assert!(findings.is_empty(), "{findings:?}");
    }
}

fn with_producer(mut batch: Vec<u8>, id: i64) -> Bytes {
    batch[format::PRODUCER_ID_AT..][..8].copy_from_slice(&id.to_be_bytes());
    let crc = crc32c(&batch[format::ATTRIBUTES_AT..]);
    batch[format::CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

#[test]
fn time_based_roll_uses_record_timestamps() {
    let config = LogConfig { segment_age_max: Duration::from_secs(3600), ..config() };
    let (_, mut log) = create(config);
    for (time, header_max) in [(NOW, 0), (NOW + 1, NOW + 400_000 * DAY), (NOW + 2, -1)] {
        append(&mut log, batch(Compression::None, &[time], header_max, 0)).expect("appends");
    }
    assert_eq!(log.segment_count(), 1);
}

#[test]
fn max_timestamp_offset_is_the_first_record_if_none_has_a_timestamp() {
    for header_max in [0, -1] {
        let (_, mut log) = create(config());
        assert_eq!(query_retention_and_timestamps(&mut log), (true, None, None));
        append(&mut log, batch(Compression::None, &[-1, -1], header_max, 0)).expect("appends");
        assert_eq!(query_retention_and_timestamps(&mut log), (true, Some(0), None));
    }
}

#[test]
fn lookups_agree_with_a_scan_while_the_log_changes() {
    let (_, mut log) = create(config());
    let mut times: Vec<i64> = Vec::new();
    let mut check = |log: &mut Log, added: &[i64]| {
        times.truncate(usize::try_from(log.end_offset().0).expect("fits"));
        for time in added {
            log.append(&timestamped_batch(log, *time), EPOCH, wall_time(*time)).expect("appends");
            log.roll(wall_time(*time)).expect("rolls");
        }
        times.extend(added);
        let start = log.log_start_offset().0;
        for target in (1..100).rev() {
            let expected = (0..).zip(&times).find(|(at, time)| start <= *at && target <= **time);
            let found = log.offset_for_timestamp(Timestamp(target)).expect("reads");
            assert_eq!(
                found.map(|it| it.offset.0),
                expected.map(|it| it.0),
                "{target} in {times:?}"
            );
        }
    };
    check(&mut log, &[10, 40, 20, 30, 50, 45]);
    log.truncate_to(Offset(2)).expect("truncates");
    check(&mut log, &[80, 15, 60]);
    log.delete_records(Offset(3), log.end_offset()).expect("deletes");
    check(&mut log, &[70, 90]);
}
