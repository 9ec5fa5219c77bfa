//! Schema validation on produce.

use anyhow::{Result, ensure};
use bytes::Bytes;
use ottla_client::{Client, ClientOptions, OutgoingRecord, Producer, ProducerOptions};
use ottla_record::{BatchBuilder, Compression, NewRecord};
use ottla_testkit::{Node, NodeOptions, free_address, wait_until};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId, Sequence, Timestamp};
use serde_json::json;

use super::{RawProducer, TIMEOUT, avro, start};
use crate::protocols::metric;

const VALUES: &str = "-c confluent.value.schema.validation=true";
const PAYLOADS: &str =
    "-c confluent.value.schema.validation=true -c ottla.schema.validation.level=payload";

fn framed(id: i32, payload: &[u8]) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], payload].concat()
}

fn batch(compression: Compression, values: &[&[u8]]) -> Result<Bytes> {
    let mut batch = BatchBuilder::new(compression);
    values.iter().for_each(|value| batch.push_pair(Timestamp(1), None, Some(value)));
    Ok(batch.build()?)
}

fn create_topic(node: &Node, topic: &str, configs: &str) -> Result<()> {
    node.ottla(format!("topic create {topic} -p 1 {configs}").trim(), "").map(drop)
}

/// Checks that a batch is accepted if `expected` is empty, and otherwise rejected with that text.
fn check(producer: &mut RawProducer, topic: &str, batch: Bytes, expected: &str) -> Result<()> {
    let result = producer.produce(topic, batch)?;
    let code = if expected.is_empty() { ErrorCode::None } else { ErrorCode::InvalidRecord };

    let message = result.error_message.as_deref().unwrap_or_default();
    ensure!(
        result.error_code == code.code() && message.contains(expected),
        "{expected}: {result:?}"
    );
    Ok(())
}

#[test]
fn id_must_be_registered_under_the_topics_subject() -> Result<()> {
    let (node, registry) = start(NodeOptions::default())?;
    create_topic(&node, "t", VALUES)?;
    let mut producer = RawProducer::connect(node.bootstrap())?;
    check(&mut producer, "t", batch(Compression::None, &[&framed(1, b"")])?, "schema id 1")?;

    let own = framed(registry.register("t-value", &avro("R", "int"))?, b"any payload");
    let other = framed(registry.register("other-value", &avro("S", "int"))?, b"\x02");
    for compression in [Compression::None, Compression::Zstd] {
        check(&mut producer, "t", batch(compression, &[&own, &own])?, "")?;
        check(&mut producer, "t", batch(compression, &[&own, &other])?, "under subject t-value")?;
    }

    // Too highly compressed for the request's thread.
    let zeros = framed(1, &vec![0; 1 << 20]);
    check(&mut producer, "t", batch(Compression::Zstd, &[&zeros])?, "")?;
    check(&mut producer, "t", batch(Compression::Zstd, &[&zeros, &other])?, "t-value")?;

    let result = producer.produce("t", batch(Compression::Lz4, &[&own, b"{}", &own, b""])?)?;
    ensure!(result.record_errors.iter().map(|it| it.batch_index).eq([1, 3]), "{result:?}");

    let with_header = |value: Option<&[u8]>, id: &[u8]| {
        let headers = [(&b"__value_schema_id"[..], Some(id))];
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(&NewRecord {
            timestamp: Timestamp(1),
            key: Some(b"k"),
            value,
            headers: &headers,
        });
        batch.build()
    };
    check(&mut producer, "t", with_header(Some(b"no prefix"), &own[..5])?, "")?;
    check(&mut producer, "t", with_header(Some(&own), &other[..5])?, "schema id 2")?;
    check(&mut producer, "t", with_header(None, b"")?, "")?;

    let mut corrupt = batch(Compression::None, &[&own])?.to_vec();
    let magic_at = corrupt.len() - own.len() - 1;
    corrupt[magic_at] = 9;
    let result = producer.produce("t", corrupt.into())?;
    ensure!(result.error_code == ErrorCode::CorruptMessage.code(), "{result:?}");

    node.ottla("topic alter t --config confluent.value.schema.validation=false", "")?;
    wait_until("validation to end", TIMEOUT, || {
        batch(Compression::None, &[b"{}"]).and_then(|it| check(&mut producer, "t", it, "")).is_ok()
    })
}

#[test]
fn payloads_of_all_types_are_checked_under_their_record_names() -> Result<()> {
    let (node, registry) = start(NodeOptions::default())?;
    let strategy = "-c redpanda.value.subject.name.strategy=TopicRecordNameStrategy";
    create_topic(&node, "t", &format!("{PAYLOADS} {strategy}"))?;

    let proto = "syntax = \"proto3\"; package p; message A {} message B { string s = 1; }";
    let object = json!({"title": "J", "type": "object", "required": ["n"]}).to_string();
    let avro = registry.register("t-R", &avro("R", "string"))?;
    let proto = registry.register("t-p.B", &json!({"schemaType": "PROTOBUF", "schema": proto}))?;
    let json = registry.register("t-J", &json!({"schemaType": "JSON", "schema": object}))?;

    let mut producer = RawProducer::connect(node.bootstrap())?;
    for (id, payload, expected) in [
        (avro, &b"\x02x"[..], ""),
        (avro, b"\x04x", "does not match schema id 1"),
        (proto, b"\x02\x02\x0a\x01x", ""),
        (proto, b"\x02\x02\x0a\x01\xff", "does not match schema id 2"),
        (proto, b"\x00", "under subject t-RECORD_NAME"),
        (json, b"{\"n\":1}", ""),
        (json, b"{}", "does not match schema id 3"),
        (4, b"", "not registered"),
    ] {
        check(&mut producer, "t", batch(Compression::None, &[&framed(id, payload)])?, expected)?;
    }
    Ok(())
}

#[test]
fn counting_accepts_invalid_records() -> Result<()> {
    let (node, _) =
        start(NodeOptions::default().with_property("ottla.http.listener", &free_address()?))?;
    create_topic(&node, "t", &format!("{VALUES} -c ottla.schema.validation.action=count"))?;

    let unknown = framed(9, b"");
    let values = [&[&b"{}"[..]; 150][..], &[&unknown]].concat();
    check(
        &mut RawProducer::connect(node.bootstrap())?,
        "t",
        batch(Compression::None, &values)?,
        "",
    )?;

    wait_until("the count", TIMEOUT, || {
        metric(&node, "ottla_schema_validation_invalid_records_total").is_ok_and(|it| it == 151.0)
    })
}

#[test]
fn idempotent_batch_is_not_overtaken_while_the_registry_is_unavailable() -> Result<()> {
    let (node, registry) = start(NodeOptions::default())?;
    create_topic(&node, "t", VALUES)?;
    create_topic(&node, "counted", &format!("{VALUES} -c ottla.schema.validation.action=count"))?;
    node.ottla("topic create _schemas -p 2", "")?;

    let value = framed(1, b"\x02");
    let idempotent = |sequence, value: Option<&[u8]>| {
        let first = Sequence::from_wire(sequence).unwrap();
        let mut batch =
            BatchBuilder::new(Compression::None).producer(ProducerId(7), ProducerEpoch(0), first);
        batch.push_pair(Timestamp(1), Some(b"k"), value);
        batch.build()
    };
    let mut producer = RawProducer::connect(node.bootstrap())?;
    let mut produce_both = || -> Result<[i16; 2]> {
        let first = producer.produce("t", idempotent(0, Some(&value))?)?;
        Ok([first.error_code, producer.produce("t", idempotent(1, None)?)?.error_code])
    };

    ensure!(produce_both()? == [ErrorCode::NotEnoughReplicas.code(); 2]);
    check(
        &mut RawProducer::connect(node.bootstrap())?,
        "counted",
        batch(Compression::None, &[&value])?,
        "",
    )?;

    node.ottla("topic delete _schemas --yes", "")?;
    wait_until("a registration", TIMEOUT, || {
        registry.register("t-value", &avro("R", "int")).is_ok()
    })?;
    ensure!(produce_both()? == [0, 0]);
    Ok(())
}

#[test]
fn later_requests_do_not_overtake_one_that_waits_for_validation() -> Result<()> {
    let (node, registry) = start(NodeOptions::default())?;
    create_topic(&node, "t", PAYLOADS)?;
    let value = framed(registry.register("t-value", &avro("R", "int"))?, b"\x02");

    // Large batches take longer to validate than those after them.
    let sizes = [5000, 1, 1].repeat(10);
    let mut producer = RawProducer::connect(node.bootstrap())?;
    for size in &sizes {
        producer.send("t", -1, batch(Compression::None, &vec![&*value; *size])?)?;
    }

    let mut end = 0;
    for size in sizes {
        let result = producer.receive()?;
        ensure!(result.error_code == 0 && result.base_offset == end, "expected {end}: {result:?}");
        end += i64::try_from(size)?;
    }

    // With acks=0, a producer may disconnect at once.
    producer.send("t", 0, batch(Compression::None, &vec![&*value; 5000])?)?;
    drop(producer);
    wait_until("the unacknowledged batch", TIMEOUT, || {
        node.consume("t").is_ok_and(|text| i64::try_from(text.lines().count()) == Ok(end + 5000))
    })
}

#[test]
fn transactions_are_validated_and_then_verified() -> Result<()> {
    let (node, registry) = start(NodeOptions::default())?;
    create_topic(&node, "t", PAYLOADS)?;
    let id = registry.register("t-value", &json!({"schema": "\"string\""}))?;

    let produce = async {
        let client = Client::new(ClientOptions::new(vec![node.bootstrap().parse()?]));
        let mut options = ProducerOptions::default();
        options.transactional_id = Some("id".into());
        let mut producer = Producer::new(client, options);

        for (payload, is_valid) in [(&b"\x02a"[..], true), (b"\x04b", false), (b"\x02c", true)] {
            let value = Some(framed(id, payload).into());
            let delivery =
                producer.send("t", OutgoingRecord { value, ..Default::default() }).await?;
            ensure!(delivery.await?.is_ok() == is_valid);

            if is_valid {
                producer.commit().await?;
            } else {
                producer.abort().await?;
            }
        }
        Ok(())
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(produce)?;

    let consumed = node.consume("t")?;
    ensure!(consumed.lines().filter_map(|it| it.chars().last()).eq(['a', 'c']), "{consumed:?}");
    Ok(())
}
