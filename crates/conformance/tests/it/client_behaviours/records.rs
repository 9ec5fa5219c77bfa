//! Producing and fetching records: bytes, offsets, size limits and sequence numbers.

use std::io::{Read as _, Write as _};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use ottla_codec::encode_to_bytes;
use ottla_conformance::script::ScriptRunner;
use ottla_conformance::{RawClient, encode_frame};
use ottla_protocol::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{ApiKey, DeleteRecordsRequest, ProduceRequest};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::NodeKind;
use ottla_types::Timestamp;
use serde_json::{Value as Json, json};

use super::{Fixture, hex_bytes, send_script};

/// The length of a batch header, after which the records begin.
const HEADER_BYTES: usize = 61;
/// The positions of the base offset and the leader epoch, which the broker sets.
const BROKER_SET_FIELDS: [std::ops::Range<usize>; 2] = [0..8, 12..16];

fn base_offset(batch: &[u8]) -> i64 {
    batch.get(..8).and_then(|b| b.try_into().ok()).map_or(-1, i64::from_be_bytes)
}

/// A fetch from an offset within a batch returns the whole batch; the consumer skips the records before it.
#[test]
fn a_fetch_inside_a_batch_returns_the_whole_batch() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    fixture.produce("t", "batch:count=5")?;
    fixture.produce("t", "batch:count=5,codec=gzip")?;
    for (offset, base) in [(3, 0), (9, 5)] {
        let actual = hex_bytes(&fixture.fetch("t", offset, "")?["records"]);
        ensure!(base_offset(&actual) == base, "from {offset}: {}", base_offset(&actual));
    }
    Ok(())
}

/// A fetch respects both the response limit and the per-partition limit, but always returns the first batch.
#[test]
fn a_fetch_honours_its_limits_but_returns_a_batch() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("a", 1, "")?;
    fixture.create_topic("b", 1, "")?;
    for topic in ["a", "b"] {
        for _ in 0..10 {
            fixture.produce(topic, "batch:size=10000")?;
        }
    }
    let mut lengths = |max: u32, partition_max: u32| -> Result<Vec<usize>> {
        let topic_entry = |topic: &str| {
            format!(
                r#"{{"topic": "{topic}", "partitions": [{{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": {partition_max}}}]}}"#
            )
        };
        let response = fixture.send(&format!(
            r#"Fetch 11 {{"maxWaitMs": 0, "minBytes": 1, "maxBytes": {max}, "topics": [{}, {}]}}"#,
            topic_entry("a"),
            topic_entry("b")
        ))?;
        let all = response["responses"].as_array().cloned().unwrap_or_default();
        Ok(all.iter().map(|t| hex_bytes(&t["partitions"][0]["records"]).len()).collect())
    };
    let all = lengths(10_000_000, 10_000_000)?;
    ensure!(all.iter().all(|length| (100_000..110_000).contains(length)), "{all:?}");
    let per_partition = lengths(10_000_000, 25_000)?;
    ensure!(per_partition.iter().all(|length| (1..=25_000).contains(length)), "{per_partition:?}");
    let per_response = lengths(30_000, 10_000_000)?;
    ensure!((1..=30_000).contains(&per_response.iter().sum::<usize>()), "{per_response:?}");
    let minimal = lengths(1, 1)?;
    ensure!(minimal[0] > 10_000 && minimal[1] == 0, "{minimal:?}");
    Ok(())
}

#[test]
fn fetch_waits_for_min_bytes_up_to_max_wait() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let fetch_request = |max_wait: u32, bytes: u32| {
        format!(
            r#"Fetch 11 {{"maxWaitMs": {max_wait}, "minBytes": {bytes}, "maxBytes": 1000000, "topics": [{{"topic": "t", "partitions": [{{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000000}}]}}]}}"#
        )
    };
    let started = Instant::now();
    let response = fixture.send(&fetch_request(500, 1))?;
    ensure!(started.elapsed().as_millis() >= 450, "{:?}", started.elapsed());
    ensure!(
        hex_bytes(&response["responses"][0]["partitions"][0]["records"]).is_empty(),
        "{response}"
    );
    // This fetch would wait for ten minutes, but new records complete it.
    let mut waiting = ScriptRunner::connect(&fixture.node)?;
    let waiter =
        std::thread::spawn(move || send_script(&mut waiting, &fetch_request(600_000, 100)));
    while !waiter.is_finished() {
        fixture.produce("t", "batch:")?;
    }
    let response = waiter.join().ok().context("the fetching thread panicked")??;
    let actual = hex_bytes(&response["responses"][0]["partitions"][0]["records"]).len();
    ensure!(actual >= 100, "{actual}");
    Ok(())
}

/// If more data is available than fits in the response, the fetch must return at once instead of waiting for
/// `minBytes`.
#[test]
fn lagging_fetch_does_not_wait_for_min_bytes() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, r#"{"name": "segment.bytes", "value": "1048576"}"#)?;
    for _ in 0..3 {
        fixture.produce("t", "batch:size=400000")?;
    }
    let mut fetch = |min_bytes: u32, max: u32, partition_max: u32| -> Result<usize> {
        let response = fixture.send(&format!(
            r#"Fetch 11 {{"maxWaitMs": 600000, "minBytes": {min_bytes}, "maxBytes": {max}, "topics": [{{"topic": "t", "partitions": [{{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": {partition_max}}}]}}]}}"#
        ))?;
        Ok(hex_bytes(&response["responses"][0]["partitions"][0]["records"]).len())
    };
    // Only one 400 kB batch fits in 500 kB, so both fetches return less than `minBytes`. The first fetch hits the
    // partition limit, the second the response limit.
    ensure!((400_000..500_000).contains(&fetch(500_000, 9_000_000, 500_000)?));
    ensure!((400_000..500_000).contains(&fetch(9_000_000, 500_000, 9_000_000)?));
    // A fetch reads from one segment only, so it returns two batches. The third is in the next segment.
    ensure!((800_000..900_000).contains(&fetch(9_000_000, 9_000_000, 9_000_000)?));
    Ok(())
}

/// KIP-227: an incremental fetch returns only changed partitions, and none that the client has removed from the
/// session.
#[test]
fn fetch_sessions_add_and_remove_partitions() -> Result<()> {
    let mut fixture = Fixture::start()?;
    for topic in ["a", "b"] {
        fixture.create_topic(topic, 1, "")?;
        fixture.produce(topic, "batch:")?;
    }
    let topic_entry = |topic: &str, offset: u32| {
        format!(
            r#"{{"topic": "{topic}", "partitions": [{{"partition": 0, "fetchOffset": {offset}, "partitionMaxBytes": 1000000}}]}}"#
        )
    };
    let fetch = |id: &str, epoch: i32, topics: &str, forgotten: &str| {
        format!(
            r#"Fetch 11 {{"maxWaitMs": 0, "minBytes": 1, "maxBytes": 1000000, "sessionId": {id}, "sessionEpoch": {epoch}, "topics": [{topics}], "forgottenTopicsData": [{forgotten}]}}"#
        )
    };
    let both = format!("{}, {}", topic_entry("a", 0), topic_entry("b", 0));
    let first = fixture.send(&fetch("0", 0, &both, ""))?;
    let id = first["sessionId"].to_string();
    ensure!(id != "0" && first["responses"].as_array().map(Vec::len) == Some(2), "{first}");
    let caught_up = format!("{}, {}", topic_entry("a", 1), topic_entry("b", 1));
    let second = fixture.send(&fetch(&id, 1, &caught_up, ""))?;
    ensure!(second["responses"] == json!([]), "no partition has changed: {second}");
    for topic in ["a", "b"] {
        fixture.produce(topic, "batch:")?;
    }
    let third = fixture.send(&fetch(&id, 2, "", r#"{"topic": "a", "partitions": [0]}"#))?;
    let names: Vec<&Json> =
        third["responses"].as_array().into_iter().flatten().map(|t| &t["topic"]).collect();
    ensure!(names == [&json!("b")], "{third}");
    let wrong = fixture.send(&fetch(&id, 9, "", ""))?;
    ensure!(wrong["errorCode"] == 71, "INVALID_FETCH_SESSION_EPOCH: {wrong}");
    Ok(())
}

#[test]
fn fetch_reports_log_start_offset_and_high_watermark() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    for _ in 0..3 {
        fixture.produce("t", "batch:count=2")?;
    }
    let deleted = fixture.send(r#"DeleteRecords 2 {"topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "offset": 3}]}], "timeoutMs": 20000}"#)?;
    ensure!(deleted["topics"][0]["partitions"][0]["lowWatermark"] == 3, "{deleted}");
    for isolation in [0, 1] {
        let actual = fixture.fetch("t", 3, &format!(r#""isolationLevel": {isolation},"#))?;
        let offsets =
            json!([actual["logStartOffset"], actual["highWatermark"], actual["lastStableOffset"]]);
        ensure!(offsets == json!([3, 6, 6]), "{offsets}");
        // The list of aborted transactions is empty with `read_committed`, and null otherwise.
        ensure!(actual["abortedTransactions"].as_array().map_or(0, Vec::len) == 0, "{actual}");
    }
    let out_of_range = fixture.fetch("t", 2, "")?;
    ensure!(
        (&out_of_range["errorCode"], &out_of_range["logStartOffset"]) == (&json!(1), &json!(-1)),
        "{out_of_range}"
    );
    Ok(())
}

/// A timestamp lookup finds the exact record, even in a compressed batch. Without a match, it returns -1 and no error.
#[test]
fn timestamp_lookups_are_exact() -> Result<()> {
    let mut fixture = Fixture::start()?;
    // Disable retention, which would soon delete these old records.
    fixture.create_topic("t", 2, r#"{"name": "retention.ms", "value": "-1"}"#)?;
    fixture.produce("t", "batch:count=5,time=1000")?;
    fixture.produce("t", "batch:count=5,time=2000,codec=lz4")?;
    let mut lookup = |partition: u32, isolation: u32, time: i64| -> Result<Json> {
        let response = fixture.send(&format!(r#"ListOffsets 7 {{"replicaId": -1, "isolationLevel": {isolation}, "topics": [{{"name": "t", "partitions": [{{"partitionIndex": {partition}, "timestamp": {time}}}, {{"partitionIndex": 77, "timestamp": -1}}]}}]}}"#))?;
        let partitions =
            response["topics"][0]["partitions"].as_array().cloned().unwrap_or_default();
        let other = partitions.iter().find(|p| p["partitionIndex"] == 77).context("no entry")?;
        ensure!(other["errorCode"] == 3, "{response}");
        let entry = partitions.iter().find(|p| p["partitionIndex"] == json!(partition));
        let entry = entry.context("the partition is missing")?;
        ensure!(entry["errorCode"] == 0, "{response}");
        Ok(json!([entry["offset"], entry["timestamp"]]))
    };
    assert_eq!(lookup(0, 0, 1003)?, json!([3, 1003]));
    assert_eq!(lookup(0, 0, 1500)?, json!([5, 2000]));
    assert_eq!(lookup(0, 0, 2002)?, json!([7, 2002]));
    assert_eq!(lookup(0, 0, 2005)?, json!([-1, -1]));
    assert_eq!(lookup(0, 0, -1)?, json!([10, -1]));
    assert_eq!(lookup(0, 1, -1)?, json!([10, -1]));
    assert_eq!(lookup(0, 0, -2)?, json!([0, -1]));
    assert_eq!(lookup(0, 0, -3)?, json!([9, 2004]));
    assert_eq!(lookup(1, 0, -3)?, json!([-1, -1]));
    Ok(())
}

/// Kafka Streams purges its repartition topics every 30 seconds.
#[test]
fn delete_records_can_be_repeated() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let delete = |fixture: &mut Fixture, offset: i64| -> Result<Json> {
        let response = fixture.send(&format!(r#"DeleteRecords 2 {{"topics": [{{"name": "t", "partitions": [{{"partitionIndex": 0, "offset": {offset}}}]}}], "timeoutMs": 20000}}"#))?;
        let partition = &response["topics"][0]["partitions"][0];
        Ok(json!([partition["lowWatermark"], partition["errorCode"]]))
    };
    for round in 1..=20 {
        fixture.produce("t", "batch:count=3")?;
        assert_eq!(delete(&mut fixture, round * 3 - 1)?, json!([round * 3 - 1, 0]));
        // Deleting the same records again is a no-op, not an error.
        assert_eq!(delete(&mut fixture, round * 3 - 1)?, json!([round * 3 - 1, 0]));
    }
    assert_eq!(delete(&mut fixture, -1)?, json!([60, 0]), "deleting up to the high watermark");
    assert_eq!(delete(&mut fixture, 61)?, json!([-1, 1]), "deleting beyond the high watermark");
    Ok(())
}

#[test]
fn batch_over_max_message_bytes_is_rejected() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, r#"{"name": "max.message.bytes", "value": "2000"}"#)?;
    ensure!(
        fixture.produce("t", "batch:size=1000")?["errorCode"] == 0,
        "the small batch should be accepted"
    );
    ensure!(fixture.produce("t", "batch:size=3000")?["errorCode"] == 10, "MESSAGE_TOO_LARGE");
    // The same records fit when they are compressed.
    ensure!(
        fixture.produce("t", "batch:size=3000,codec=gzip")?["errorCode"] == 0,
        "the compressed batch should be accepted"
    );
    Ok(())
}

#[test]
fn a_compacted_topic_rejects_records_without_keys() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, r#"{"name": "cleanup.policy", "value": "compact"}"#)?;
    ensure!(
        fixture.produce("t", "batch:key=k")?["errorCode"] == 0,
        "a record with a key should be accepted"
    );
    let rejected = fixture.produce("t", "batch:count=2")?;
    ensure!(rejected["errorCode"] == 87, "INVALID_RECORD: {rejected}");
    let indexes: Vec<&Json> = rejected["recordErrors"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|e| &e["batchIndex"])
        .collect();
    ensure!(indexes == [&json!(0), &json!(1)], "{rejected}");
    Ok(())
}

/// J04: Java producers are idempotent by default. InitProducerId works without a transactional id, a duplicate batch
/// gets its original offset, a sequence gap is an error, and all of this holds after a broker restart.
#[test]
fn duplicate_batch_gets_its_original_offset() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let actual = fixture.send("InitProducerId 4 {\"transactionalId\": null, \"transactionTimeoutMs\": 60000}\n  until errorCode = 0")?;
    ensure!(actual["producerEpoch"] == 0, "{actual}");
    let id = actual["producerId"].to_string();
    // The broker expires a producer whose last record is more than a day old.
    let now = std::time::UNIX_EPOCH.elapsed()?.as_millis();
    let send = |fixture: &mut Fixture, sequence: u32| -> Result<Json> {
        let response = fixture
            .produce("t", &format!("batch:count=2,time={now},producer={id}:0:{sequence}"))?;
        Ok(json!([response["errorCode"], response["baseOffset"]]))
    };
    for number in 0..7_u32 {
        assert_eq!(send(&mut fixture, number * 2)?, json!([0, number * 2]));
    }
    fixture.node.kill9()?;
    fixture.node.restart()?;
    fixture.runner = ScriptRunner::connect(&fixture.node)?;
    // Ottla restores a producer's last five batches after a restart; Kafka restores only the last one.
    let remembered: &[u32] =
        if NodeKind::under_test() == NodeKind::Ottla { &[6, 2, 4, 3, 5] } else { &[6] };
    for number in remembered {
        assert_eq!(send(&mut fixture, number * 2)?, json!([0, number * 2]), "a duplicate batch");
    }
    // Error 45 is OUT_OF_ORDER_SEQUENCE_NUMBER, after which a producer retries.
    assert_eq!(send(&mut fixture, 0)?[0], 45, "a duplicate older than the last five batches");
    assert_eq!(send(&mut fixture, 40)?[0], 45, "a sequence gap");
    assert_eq!(send(&mut fixture, 14)?, json!([0, 14]), "the next sequence number");
    ensure!(fixture.fetch("t", 0, "")?["highWatermark"] == 16);
    Ok(())
}

/// A fetch returns each batch as the producer sent it, with every codec and with nulls, empty values and timestamps.
#[test]
fn batches_are_fetched_byte_for_byte() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let mut sent = Vec::new();
    for codec in [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        let mut builder = BatchBuilder::new(codec);
        builder.push_pair(Timestamp(1_700_000_000_123), None, None);
        builder.push_pair(Timestamp(1_600_000_000_000), Some(b""), Some(b""));
        builder.push_pair(Timestamp(1_700_000_000_124), Some(b"k"), None);
        builder.push_pair(Timestamp(1_700_000_000_125), None, Some(b"\0\xff\xfe"));
        let batch = builder.build()?.to_vec();
        let response = fixture.produce("t", &ottla_testkit::codec::to_hex(&batch))?;
        ensure!(response["errorCode"] == 0, "{response}");
        sent.push(batch);
    }
    let mut actual = hex_bytes(&fixture.fetch("t", 0, "")?["records"]);
    for (number, mut sent) in sent.into_iter().enumerate() {
        let rest = actual.split_off(sent.len());
        ensure!(base_offset(&actual) == i64::try_from(number * 4)?, "{}", base_offset(&actual));
        for range in BROKER_SET_FIELDS {
            sent[range.clone()].fill(0);
            actual[range].fill(0);
        }
        ensure!(actual == sent, "codec {number}");
        actual = rest;
    }
    ensure!(actual.is_empty(), "{} trailing bytes", actual.len());
    Ok(())
}

/// Snappy with xerial framing (Java, kafkajs) and without framing (librdkafka), and LZ4 with independent blocks.
#[test]
fn alternative_snappy_and_lz4_framings_are_accepted() -> Result<()> {
    let mut plain = BatchBuilder::new(Compression::None);
    plain.push_pair(Timestamp(1_700_000_000_000), Some(b"key"), Some(b"value"));
    let plain = plain.build()?.to_vec();
    let (header, records) = plain.split_at(HEADER_BYTES);
    let length = u8::try_from(records.len())?;
    ensure!(length < 60, "the records must fit in one Snappy literal");
    let snappy = [&[length, (length - 1) << 2], records].concat();
    let xerial = [
        &b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01"[..],
        &u32::try_from(snappy.len())?.to_be_bytes(),
        &snappy,
    ];
    // An LZ4 frame with independent, uncompressed blocks and without checksums.
    let lz4 = [&b"\x04\x22\x4d\x18\x60\x40\x82"[..], &[length, 0, 0, 0x80], records, &[0; 4]];
    for (validation, recompress) in [("records", "producer"), ("records", "gzip"), ("", "lz4")] {
        let options = ottla_testkit::NodeOptions::default();
        // Record validation is configurable in Ottla; Kafka always validates.
        let options = if validation.is_empty() {
            options
        } else {
            options.with_property("ottla.produce.validation", validation)
        };
        let mut fixture = Fixture::start_with(options)?;
        let config = format!(r#"{{"name": "compression.type", "value": "{recompress}"}}"#);
        fixture.create_topic("t", 1, &config)?;
        for (codec, compressed) in [(2, &snappy), (2, &xerial.concat()), (3, &lz4.concat())] {
            let batch =
                ottla_conformance::script::with_compressed_records(header, codec, compressed)?;
            let response = fixture.produce("t", &ottla_testkit::codec::to_hex(&batch))?;
            ensure!(response["errorCode"] == 0, "codec {codec}, {recompress}: {response}");
        }
        let actual = hex_bytes(&fixture.fetch("t", 0, "")?["records"]);
        ensure!(!actual.is_empty(), "the fetch returned no records");
    }
    Ok(())
}

/// On a single broker, a record is committed by the time it is acknowledged, even with `acks=1`.
#[test]
fn high_watermark_covers_acknowledged_records() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    fixture.create_topic("other", 1, "")?;
    fixture.produce("other", "batch:")?;
    for end in 1..=40 {
        fixture.send(
            r#"Produce 9 {"acks": 1, "timeoutMs": 20000, "topicData": [{"name": "t", "partitionData": [{"index": 0, "records": "batch:count=1"}]}]}"#,
        )?;
        let seen = match end % 4 {
            3 => {
                let from = |topic: &str, offset: i64| {
                    format!(
                        r#"{{"topic": "{topic}", "partitions": [{{"partition": 0, "fetchOffset": {offset}, "partitionMaxBytes": 100000}}]}}"#
                    )
                };
                let topics = [from("t", end - 1), from("other", 0)].join(", ");
                let fetched = fixture.send(&format!(
                    r#"Fetch 11 {{"maxWaitMs": 0, "minBytes": 1, "maxBytes": 100000, "topics": [{topics}]}}"#
                ))?;
                fetched["responses"][0]["partitions"][0]["highWatermark"].clone()
            }
            0 => fixture.fetch("t", end - 1, "")?["highWatermark"].clone(),
            kind => {
                let offset = if kind == 1 { end } else { -1 };
                let deleted = fixture.send(&format!(
                    r#"DeleteRecords 2 {{"timeoutMs": 20000, "topics": [{{"name": "t", "partitions": [{{"partitionIndex": 0, "offset": {offset}}}]}}]}}"#
                ))?;
                deleted["topics"][0]["partitions"][0]["lowWatermark"].clone()
            }
        };
        ensure!(seen == end, "the high watermark is {seen}, expected {end}");
    }
    Ok(())
}

/// In DeleteRecords, offset -1 means the high watermark at the time the request arrives. Records produced after the
/// request must survive, however long the fsync takes.
#[test]
fn delete_records_keeps_records_pipelined_after_it() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let mut batch = BatchBuilder::new(Compression::None);
    batch.push_pair(Timestamp(1), None, Some(b"value"));
    let partition_data =
        [PartitionProduceData { index: 0, records: Some(batch.build()?.into()) }].into();
    let topic = TopicProduceData { name: "t".into(), partition_data, ..Default::default() };
    let produce = ProduceRequest {
        acks: 1,
        timeout_ms: 20_000,
        topic_data: [topic].into(),
        ..Default::default()
    };
    let produce = encode_frame(ApiKey::Produce, 9, 1, &encode_to_bytes(&produce, 9)?)?;
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions }];
    let delete = DeleteRecordsRequest { topics, timeout_ms: 20_000 };
    let delete = encode_frame(ApiKey::DeleteRecords, 2, 1, &encode_to_bytes(&delete, 2)?)?;
    let requests = [&produce[..], &delete, &produce].concat();
    let mut stream = RawClient::connect(fixture.node.bootstrap())?.into_stream();
    for last in (1..40).step_by(2) {
        stream.write_all(&requests)?;
        for _response in 0..3 {
            let mut length = [0; 4];
            stream.read_exact(&mut length)?;
            stream.read_exact(&mut vec![0; usize::try_from(i32::from_be_bytes(length))?])?;
        }
        let fetched = fixture.fetch("t", last, "")?;
        ensure!(fetched["logStartOffset"] == last, "expected log start offset {last}: {fetched}");
    }
    Ok(())
}
