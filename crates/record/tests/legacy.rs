//! Tests the conversion of formats 0 and 1, with entries written by Kafka and with invalid entries.

#![cfg(test)]

use std::io::Write;

use bytes::Bytes;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use ottla_record::{
    Batch, BatchError, Compression, DecompressLimits, LegacyError, Record, TimestampType, compress,
    convert_legacy_entry,
};
use ottla_testkit::{Random, ReplayHint, case_count, seed};

const CODECS: [Compression; 3] = [Compression::Gzip, Compression::Snappy, Compression::Lz4];

#[test]
fn converted_records_match_what_kafka_reads() {
    let fixtures = fixtures();
    assert_eq!(fixtures.len(), 20);

    for fixture in fixtures {
        let batch = convert(&fixture.entry).unwrap();
        let header = batch.header();
        let records = read(&batch);
        let lines: Vec<_> = records.iter().map(describe).collect();

        assert_eq!(lines, fixture.records);
        assert_eq!(header.compression(), Ok(fixture.codec));
        assert_eq!(header.attributes.timestamp_type(), fixture.timestamp_type);
        assert_eq!(header.base_offset, records[0].offset);
        assert_eq!(header.last_offset(), records.last().unwrap().offset);
        assert_eq!(Some(header.max_timestamp), records.iter().map(|record| record.timestamp).max());
        assert_eq!((header.producer_id, header.leader_epoch), (None, None));
        assert_eq!(convert(&fixture.entry).unwrap(), batch);
    }
}

#[test]
fn unusual_offsets_are_kept() {
    let max = i64::from(i32::MAX);
    let cases = [
        (wrapper(0, 9, &[3, 5]), [3, 5], 9),
        (wrapper(1, 9, &[-2, 0]), [7, 9], 9),
        (wrapper(1, max, &[0, max]), [0, max], max),
        (wrapper(1, i64::MAX, &[0, 1]), [i64::MAX - 1, i64::MAX], i64::MAX),
    ];

    for (entry, expected, last_offset) in cases {
        let batch = convert(&entry).unwrap();
        let offsets: Vec<_> = read(&batch).iter().map(|record| record.offset.to_wire()).collect();
        assert_eq!(offsets, expected);
        assert_eq!(batch.header().last_offset().to_wire(), last_offset);
    }
}

#[test]
fn invalid_entries_are_rejected() {
    let plain = entry(1, 0, Compression::None, Some(b"v"));
    let gzip = |set: &[u8]| wrap(1, 9, Compression::Gzip, set);
    let cases = [
        (entry(2, 0, Compression::None, None), LegacyError::Magic(2)),
        (entry(1, 0, Compression::Zstd, None), LegacyError::Codec(4)),
        (entry(1, -1, Compression::None, None), LegacyError::Offset(-1)),
        (entry(1, 0, Compression::Gzip, None), LegacyError::EmptyWrapper),
        ([&plain[..], &[0]].concat(), LegacyError::TrailingBytes(1)),
        (gzip(&[]), LegacyError::EmptyWrapper),
        (gzip(&gzip(&plain)), LegacyError::NestedCompression),
        (gzip(&plain[..plain.len() - 1]), LegacyError::Truncated("body")),
        (wrapper(0, 9, &[4, 4]), LegacyError::Offset(4)),
        (wrapper(1, 9, &[0, 5, 3]), LegacyError::Offset(3)),
        (wrapper(1, 1 << 40, &[0, 1 << 31]), LegacyError::Offset(1 << 31)),
        (wrapper(0, 1 << 31, &[0]), LegacyError::Offset(1 << 31)),
        (wrapper(1, 0, &[i64::MIN, i64::MAX]), LegacyError::Offset(i64::MAX)),
        (wrapper(0, 2, &[0, 3]), LegacyError::WrapperOffset { wrapper: 2, last_inner: 3 }),
        (wrapper(1, 2, &[0, 3]), LegacyError::WrapperOffset { wrapper: 2, last_inner: 3 }),
    ];
    for (entry, expected) in cases {
        assert_eq!(convert(&entry), Err(expected));
    }

    let mut corrupt = plain;
    *corrupt.last_mut().unwrap() ^= 1;
    assert!(matches!(convert(&corrupt), Err(LegacyError::Crc { .. })));
    assert!(matches!(convert(&gzip(&corrupt)), Err(LegacyError::Crc { .. })));

    for fixture in fixtures() {
        assert!((0..fixture.entry.len()).all(|len| convert(&fixture.entry[..len]).is_err()));
    }
}

#[test]
fn lz4_header_checksum_is_ignored_only_in_format_0() {
    for magic in [0, 1] {
        let set = entry(magic, 0, Compression::None, Some(b"v"));
        let info = FrameInfo::new()
            .block_size(BlockSize::Max1MB)
            .block_checksums(true)
            .content_checksum(true)
            .content_size(Some(set.len() as u64));
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(&set).unwrap();
        let mut frame = encoder.finish().unwrap();
        assert!(convert(&entry(magic, 0, Compression::Lz4, Some(&frame))).is_ok());

        // The checksum follows the magic, two descriptor bytes and the content size.
        frame[14] ^= 1;
        assert_eq!(convert(&entry(magic, 0, Compression::Lz4, Some(&frame))).is_ok(), magic == 0);
    }
}

#[test]
fn records_beyond_the_limits_are_rejected() {
    let set = entry(0, 0, Compression::None, Some(&vec![0; 100_000]));
    let limits = DecompressLimits { output_max: 50_000, ..DecompressLimits::default() };
    for codec in CODECS {
        let result = convert_legacy_entry(&wrap(0, 0, codec, &set).into(), &limits);
        assert_eq!(result, Err(BatchError::TooLarge { limit: 50_000 }.into()));
    }

    // Stored blocks have a ratio of 1, so only the recompressed records exceed the limit.
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder.write_all(&set).unwrap();
    let stored = entry(0, 0, Compression::Gzip, Some(&encoder.finish().unwrap()));
    let limits = DecompressLimits { ratio_free: 0, ratio_max: 2, ..DecompressLimits::default() };
    let result = convert_legacy_entry(&stored.into(), &limits);
    assert!(matches!(result, Err(LegacyError::Batch(BatchError::TooLarge { .. }))));
}

#[test]
fn corrupt_entry_gives_an_error_or_a_valid_batch() {
    let seed = seed(1);
    let _hint =
        ReplayHint::new(format!("OTTLA_SEED={seed} cargo test -p ottla-record --test legacy"));
    let mut random = Random::new(seed);
    let fixtures = fixtures();

    for _ in 0..case_count(5_000) {
        let mut bytes = random.choose(&fixtures).entry.clone();
        for _ in 0..=random.below(3) {
            let index = random.index(bytes.len());
            bytes[index] = random.bytes(1)[0];
        }

        // Without a matching CRC, few cases would reach the parser and the codecs.
        if !random.once_in(8) {
            set_crc(&mut bytes);
        }
        if random.once_in(4) {
            let offset = random.next_u64().cast_signed() >> random.below(64);
            let codec = *random.choose(&CODECS);
            bytes = wrap(*random.choose(&[0, 1]), offset, codec, &bytes);
        }

        if let Ok(batch) = convert(&bytes) {
            let records = read(&batch);
            assert!(records.is_sorted_by(|left, right| left.offset < right.offset));
            assert!(records.last().unwrap().offset <= batch.header().last_offset());
        }
    }
}

struct Fixture {
    codec: Compression,
    timestamp_type: TimestampType,
    entry: Vec<u8>,
    records: Vec<&'static str>,
}

fn fixtures() -> Vec<Fixture> {
    include_str!("golden/legacy.txt").split("\n\n").skip(1).map(parse_fixture).collect()
}

fn parse_fixture(paragraph: &'static str) -> Fixture {
    let mut lines = paragraph.lines();
    let fields: Vec<_> = lines.next().unwrap().split(' ').collect();
    let byte_at = |index: usize| u8::from_str_radix(&fields[3][index..index + 2], 16).unwrap();

    Fixture {
        codec: Compression::from_name(fields[1]).unwrap(),
        timestamp_type: match fields[2] {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        },
        entry: (0..fields[3].len()).step_by(2).map(byte_at).collect(),
        records: lines.collect(),
    }
}

fn describe(record: &Record) -> String {
    let hex = |field: &Option<Bytes>| match field {
        None => "null".to_owned(),
        Some(bytes) => format!("x{bytes:x}"),
    };
    let key = hex(&record.key);
    let value = hex(&record.value);
    format!("{} {} {key} {value}", record.offset.0, record.timestamp.0)
}

fn convert(entry: &[u8]) -> Result<Batch, LegacyError> {
    convert_legacy_entry(&Bytes::copy_from_slice(entry), &DecompressLimits::default())
}

fn read(batch: &Batch) -> Vec<Record> {
    let batch = Batch::parse_checked(batch.bytes().clone()).unwrap();
    batch.records(&DecompressLimits::default()).unwrap().map(Result::unwrap).collect()
}

fn wrapper(magic: u8, offset: i64, inner_offsets: &[i64]) -> Vec<u8> {
    let inner = |offset: &i64| entry(magic, *offset, Compression::None, None);
    let set: Vec<_> = inner_offsets.iter().flat_map(inner).collect();
    wrap(magic, offset, Compression::Gzip, &set)
}

fn wrap(magic: u8, offset: i64, codec: Compression, set: &[u8]) -> Vec<u8> {
    entry(magic, offset, codec, Some(&compress(codec.into(), set).unwrap()))
}

fn entry(magic: u8, offset: i64, codec: Compression, value: Option<&[u8]>) -> Vec<u8> {
    let length = |bytes: Option<&[u8]>| {
        bytes.map_or(-1, |bytes| i32::try_from(bytes.len()).unwrap()).to_be_bytes()
    };

    let mut message = vec![0, 0, 0, 0, magic, u8::try_from(codec.id()).unwrap()];
    if magic > 0 {
        message.extend(1_000_i64.to_be_bytes());
    }
    message.extend(length(None));
    message.extend(length(value));
    message.extend(value.unwrap_or_default());

    let mut entry = [&offset.to_be_bytes()[..], &length(Some(&message)), &message].concat();
    set_crc(&mut entry);
    entry
}

fn set_crc(entry: &mut [u8]) {
    let crc = crc_fast::crc32_iso_hdlc(&entry[16..]);
    entry[12..16].copy_from_slice(&crc.to_be_bytes());
}
