//! Generates the examples in `docs/formats/log.md`: a partition with one record after a clean shutdown, and a journal
//! frame.

use std::path::Path;

use ottla_log::storage::SimStorage;
use ottla_log::{AppendOrigin, Storage as _};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{FieldEncoding, check_example, hex_dump};
use ottla_types::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::common::{DIR, config, create, wall_time};

use FieldEncoding::{Bytes, Int, Text, Varint};

fn read_file(storage: &SimStorage, name: &str) -> Vec<u8> {
    storage.read_small(&Path::new(DIR).join(name)).expect("reads").expect("file exists")
}

#[test]
fn documented_examples_match_the_written_files() {
    let (storage, mut log) = create(config());
    let batch = BatchBuilder::new(Compression::None);
    let mut batch = batch.producer(ProducerId(1000), ProducerEpoch(0), Sequence(0));
    batch.push_pair(Timestamp(1_000_000), Some(b"k1"), Some(b"one"));
    let bytes = batch.build().expect("builds");
    let prepared = log.config().prepare(bytes, AppendOrigin::Client, wall_time(1_000_000));
    log.append(&prepared.expect("acceptable"), LeaderEpoch(3), wall_time(1_000_000))
        .expect("appends");
    log.close().expect("closes");

    let fields = [
        ("baseOffset", Int(8)),
        ("batchLength", Int(4)),
        ("partitionLeaderEpoch", Int(4)),
        ("magic", Int(1)),
        ("crc", Bytes(4)),
        ("attributes", Int(2)),
        ("lastOffsetDelta", Int(4)),
        ("baseTimestamp", Int(8)),
        ("maxTimestamp", Int(8)),
        ("producerId", Int(8)),
        ("producerEpoch", Int(2)),
        ("baseSequence", Int(4)),
        ("records", Int(4)),
        ("length of the record", Varint),
        ("attributes", Int(1)),
        ("timestampDelta", Varint),
        ("offsetDelta", Varint),
        ("keyLength", Varint),
        ("key", Text(2)),
        ("valueLength", Varint),
        ("value", Text(3)),
        ("headers", Varint),
    ];
    let dump = hex_dump(&read_file(&storage, "00000000000000000000.log"), &fields);
    check_example("log.md", "batch", &dump);

    let fields = [("timestamp", Int(8)), ("relativeOffset", Int(4))];
    let dump = hex_dump(&read_file(&storage, "00000000000000000000.timeindex"), &fields);
    check_example("log.md", "timeindex", &dump);

    let fields = [
        ("version", Int(2)),
        ("crc", Bytes(4)),
        ("entries", Int(4)),
        ("producerId", Int(8)),
        ("epoch", Int(2)),
        ("lastSequence", Int(4)),
        ("lastOffset", Int(8)),
        ("offsetDelta", Int(4)),
        ("timestamp", Int(8)),
        ("coordinatorEpoch", Int(4)),
        ("currentTxnFirstOffset", Int(8)),
    ];
    let dump = hex_dump(&read_file(&storage, "00000000000000000001.snapshot"), &fields);
    check_example("log.md", "snapshot", &dump);
    check_example("log.md", "frame", &frame_dump());
}

/// Hex dump of the first journal frame, which contains the record "second" of one partition.
fn frame_dump() -> String {
    let bytes = crate::journal::first_frame();
    let head = [
        ("magic", Text(4)),
        ("version", Int(2)),
        ("zero", Int(2)),
        ("crc", Bytes(4)),
        ("length", Int(4)),
        ("directory", Bytes(16)),
        ("file", Int(8)),
        ("frame", Int(8)),
        ("entry", Int(1)),
        ("partition's directory", FieldEncoding::String),
        ("topic id", Bytes(16)),
        ("first offset of the segment", Int(8)),
        ("incarnation", Int(8)),
        ("position", Int(8)),
        ("length", Int(4)),
    ];
    // Subtract the lengths of the frame header and of the entry header for `t-0`.
    let payload_len = bytes.len() - 48 - (1 + 5 + 16 + 8 + 8 + 8 + 4);
    hex_dump(&bytes, &[&head[..], &[("bytes", Bytes(payload_len))]].concat())
}
