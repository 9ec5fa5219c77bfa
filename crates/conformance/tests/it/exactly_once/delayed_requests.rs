//! Requests that the network delivers late, long after the client has moved on.
//!
//! A proxy holds one request while the client retries it on another connection or times out. The proxy delivers the
//! request later. Apache Kafka 4.3.1 passes the same tests (`OTTLA_CONFORMANCE_TARGET=kafka`).

use anyhow::{Context as _, Result, ensure};
use ottla_codec::Str;
use ottla_conformance::{Driver, NodeFixture, Proxy, RawClient, ensure_java};
use ottla_protocol::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use ottla_protocol::{
    ApiKey, EndTxnRequest, EndTxnResponse, ProduceResponse, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use ottla_testkit::{NodeOptions, wait_until};
use ottla_types::ErrorCode;
use serde_json::{Value, json};

use super::TIMEOUT;

/// A node, and a producer that reaches it through a proxy.
struct Fixture {
    setup: NodeFixture,
    proxy: Proxy,
    producer: Driver,
}

impl Fixture {
    fn new(version: i16, config: Value) -> Result<Self> {
        let mut setup = NodeFixture::start()?;
        setup.create_topic("t", 1)?;
        if version < 2 {
            let downgrade = json!({"do": "updateFeatures", "feature": "transaction.version", "level": version, "type": "SAFE_DOWNGRADE"});
            setup.call(downgrade)?;
        }
        let proxy = Proxy::start(setup.node.bootstrap())?;
        let producer = Driver::start(proxy.bootstrap())?;
        let mut fixture = Self { setup, proxy, producer };
        fixture.run_producer_step("init", json!({"config": config}))?;
        Ok(fixture)
    }

    fn run_producer_step(&mut self, step: &str, extra: Value) -> Result<()> {
        let mut command = json!({"do": "producer", "name": "p", "step": step});
        let fields = command.as_object_mut().context("the command is not an object")?;
        fields.extend(extra.as_object().cloned().unwrap_or_default());
        self.producer.call(&command).map(drop)
    }

    fn send(&mut self, value: &str) -> Result<()> {
        self.run_producer_step("send", json!({"topic": "t", "value": value}))
    }

    /// Waits until no transaction is open, and returns the values of all committed records.
    fn committed_values(&mut self) -> Result<Vec<String>> {
        let end = |setup: &mut NodeFixture, isolation: &str| -> Result<u64> {
            let found = setup.call(json!({"do": "listOffsets", "topic": "t", "partition": 0, "spec": "latest", "isolation": isolation}))?;
            found["offset"].as_u64().with_context(|| found.to_string())
        };
        let setup = &mut self.setup;
        wait_until("all transactions to complete", TIMEOUT, || {
            end(setup, "read_committed")
                .is_ok_and(|stable| end(setup, "read_uncommitted").is_ok_and(|last| stable == last))
        })?;
        let config = json!({"isolation.level": "read_committed"});
        let seen = setup.call(json!({"do": "consume", "topic": "t", "partitions": [0], "count": 1000, "timeout_ms": 2000, "config": config}))?;
        let seen = seen.as_array().context("records")?;
        Ok(seen.iter().filter_map(|record| record["value"].as_str().map(str::to_owned)).collect())
    }

    /// Returns the producer id and epoch, as reported by the partition leader.
    fn producer_id_and_epoch(&mut self) -> Result<(i64, i16)> {
        let found =
            self.setup.call(json!({"do": "describeProducers", "topic": "t", "partition": 0}))?;
        let producer =
            found.as_array().and_then(|all| all.first()).with_context(|| found.to_string())?;
        let id = producer["producer_id"].as_i64().with_context(|| found.to_string())?;
        let epoch = producer["epoch"].as_i64().with_context(|| found.to_string())?;
        Ok((id, i16::try_from(epoch)?))
    }
}

fn producer_config() -> Value {
    json!({"transactional.id": "late", "request.timeout.ms": "2000"})
}

const FENCED: [ErrorCode; 2] = [ErrorCode::InvalidProducerEpoch, ErrorCode::ProducerFenced];

/// J18 (KAFKA-17754): the commit of the first transaction arrives in the middle of the third.
#[test]
fn delayed_end_txn_does_not_end_a_later_transaction() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::new(2, producer_config())?;
    fixture.run_producer_step("begin", json!({}))?;
    fixture.send("first")?;
    let held = fixture.proxy.hold_next_request(ApiKey::EndTxn);
    fixture.run_producer_step("commit", json!({}))?;
    fixture.run_producer_step("begin", json!({}))?;
    fixture.send("second")?;
    fixture.run_producer_step("abort", json!({}))?;
    fixture.run_producer_step("begin", json!({}))?;
    fixture.send("half of the third")?;
    let response: EndTxnResponse = held.recv_timeout(TIMEOUT)?.release()?;
    let code = ErrorCode::from_code(response.error_code);
    ensure!(code.is_some_and(|code| FENCED.contains(&code)), "{response:?}");
    fixture.send("the other half")?;
    fixture.run_producer_step("abort", json!({}))?;
    assert_eq!(fixture.committed_values()?, ["first"]);
    Ok(())
}

/// J19 (KIP-890): records that arrive after their transaction was aborted do not open a new transaction. This holds for
/// `transaction.version` 2, which bumps the epoch for each transaction, and for version 1, which does not.
#[test]
fn delayed_produce_does_not_open_a_transaction() -> Result<()> {
    ensure_java!();
    for version in [2, 1] {
        let mut config = producer_config();
        config["request.timeout.ms"] = json!("1000");
        config["delivery.timeout.ms"] = json!("1500");
        config["linger.ms"] = json!("0");
        let mut fixture = Fixture::new(version, config)?;
        fixture.run_producer_step("begin", json!({}))?;
        fixture.send("counts")?;
        fixture.run_producer_step("commit", json!({}))?;
        fixture.run_producer_step("begin", json!({}))?;
        // Hold both the first attempt and the retry, after which the send times out.
        let held = [(); 2].map(|()| fixture.proxy.hold_next_request(ApiKey::Produce));
        ensure!(fixture.send("lost").is_err(), "the send should fail while its requests are held");
        fixture.run_producer_step("abort", json!({}))?;
        let held = Vec::from_iter(held.iter().filter_map(|held| held.try_recv().ok()));
        ensure!(!held.is_empty(), "version {version}: no Produce request was held");
        for request in held {
            let response: ProduceResponse = request.release()?;
            let code = response.responses[0].partition_responses[0].error_code;
            let code = ErrorCode::from_code(code);
            // While the abort is in progress, the error may be retriable; a retry then finds no open transaction.
            ensure!(code != Some(ErrorCode::None), "version {version}: {response:?}");
        }
        assert_eq!(fixture.committed_values()?, ["counts"], "version {version}");
    }
    Ok(())
}

/// J06: a delayed marker from the producer's previous transaction does not end the open one. J21 (KAFKA-9600): EndTxn
/// ends a transaction only if it has the producer's current epoch.
#[test]
fn wrong_epoch_cannot_end_a_transaction() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::new(2, producer_config())?;
    for value in ["first", "second"] {
        fixture.run_producer_step("begin", json!({}))?;
        fixture.send(value)?;
        if value == "first" {
            fixture.run_producer_step("commit", json!({}))?;
        }
    }
    let (producer_id, epoch) = fixture.producer_id_and_epoch()?;
    let mut client = RawClient::connect(fixture.setup.node.bootstrap())?;
    let topics =
        vec![WritableTxnMarkerTopic { name: Str::from_static("t"), partition_indexes: vec![0] }];
    let marker = WritableTxnMarker {
        producer_id,
        producer_epoch: epoch - 1,
        transaction_result: false,
        topics,
        coordinator_epoch: 0,
        transaction_version: 2,
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let response: WriteTxnMarkersResponse = client.call(ApiKey::WriteTxnMarkers, 2, &request)?;
    let code = response.markers[0].topics[0].partitions[0].error_code;
    assert_eq!(ErrorCode::from_code(code), Some(ErrorCode::InvalidProducerEpoch));
    for wrong_epoch in [epoch + 1, epoch - 1] {
        let request = EndTxnRequest {
            transactional_id: Str::from_static("late"),
            producer_id,
            producer_epoch: wrong_epoch,
            committed: false,
        };
        let response: EndTxnResponse = client.call(ApiKey::EndTxn, 5, &request)?;
        ensure!(response.error_code != 0, "epoch {wrong_epoch} instead of {epoch}: {response:?}");
    }
    fixture.run_producer_step("commit", json!({}))?;
    assert_eq!(fixture.committed_values()?, ["first", "second"]);
    Ok(())
}

/// J20 (KAFKA-19690): a producer whose transaction timed out gets a stale-epoch error, not INVALID_TXN_STATE.
#[test]
fn timed_out_producer_gets_an_epoch_error() -> Result<()> {
    ensure_java!();
    let mut config = producer_config();
    config["transaction.timeout.ms"] = json!("1000");
    let mut fixture = Fixture::new(2, config)?;
    fixture.run_producer_step("begin", json!({}))?;
    fixture.send("too slow")?;
    let aborted = wait_until("the abort", TIMEOUT, || {
        let setup = &mut fixture.setup;
        let found = setup.call(json!({"do": "listOffsets", "topic": "t", "partition": 0, "spec": "latest", "isolation": "read_committed"}));
        found.is_ok_and(|found| found["offset"] == json!(2))
    });
    aborted?;
    let command =
        json!({"do": "producer", "name": "p", "step": "send", "topic": "t", "value": "late"});
    let rejected = fixture.producer.expect_error(&command)?;
    ensure!(
        ["InvalidProducerEpochException", "ProducerFencedException"].contains(&&*rejected.error),
        "{rejected:?}"
    );
    assert_eq!(fixture.committed_values()?, Vec::<String>::new());
    Ok(())
}

/// J03: the proxy drops every third response, and the producer retries those batches. They are stored once and in
/// order, even with several requests in flight.
#[test]
fn lost_responses_cause_no_duplicates() -> Result<()> {
    const RECORDS: usize = 10_000;
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("t", 1)?;
    let proxy = Proxy::start(setup.node.bootstrap())?;
    proxy.drop_responses(ApiKey::Produce, 3);
    // Producer defaults (idempotent, five requests in flight), with many small batches.
    let config =
        json!({"batch.size": "2000", "retry.backoff.ms": "5", "reconnect.backoff.ms": "5"});
    let generate = json!({"count": RECORDS, "size": 40, "partitions": 1});
    let produce = json!({"do": "produce", "topic": "t", "generate": generate, "config": config});
    Driver::start(proxy.bootstrap())?.call(&produce)?;
    let consume = json!({"do": "consume", "topic": "t", "partitions": [0], "count": RECORDS + 1, "timeout_ms": 3000});
    let seen = setup.call(consume)?;
    let seen = seen.as_array().context("records")?;
    assert_eq!(seen.len(), RECORDS);
    for (number, record) in seen.iter().enumerate() {
        let value = record["value"].as_str().unwrap_or_default();
        ensure!(
            value.starts_with(&format!("record {number} ")),
            "unexpected value at position {number}: {value}"
        );
    }
    Ok(())
}

/// J14: an idle producer can continue after the partition has expired its state and its records have been deleted.
#[test]
fn producer_continues_after_its_state_expires() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with_property("producer.id.expiration.ms", "500")
        .with_property("producer.id.expiration.check.interval.ms", "100")
        .with_property("log.retention.check.interval.ms", "100");
    let mut setup = NodeFixture::start_with(options)?;
    setup.create_topic("t", 1)?;
    let producers = |setup: &mut NodeFixture| -> Result<usize> {
        let found = setup.call(json!({"do": "describeProducers", "topic": "t", "partition": 0}))?;
        found.as_array().map(Vec::len).with_context(|| found.to_string())
    };
    let step = |driver: &mut Driver, step: &str, extra: Value| {
        let mut command = json!({"do": "producer", "name": "p", "step": step});
        if let (Some(fields), Some(extra)) = (command.as_object_mut(), extra.as_object()) {
            fields.extend(extra.clone());
        }
        driver.call(&command).map(drop)
    };
    let mut driver = Driver::start(setup.node.bootstrap())?;
    step(&mut driver, "init", json!({"config": {"transactional.id": "idle"}}))?;
    for value in ["a", "b", "c"] {
        step(&mut driver, "begin", json!({}))?;
        step(&mut driver, "send", json!({"topic": "t", "value": value}))?;
        step(&mut driver, "commit", json!({}))?;
        wait_until("the producer state to expire", TIMEOUT, || {
            producers(&mut setup).is_ok_and(|count| count == 0)
        })?;
        setup.call(json!({"do": "deleteRecords", "topic": "t", "partition": 0, "before": -1}))?;
    }
    Ok(())
}
