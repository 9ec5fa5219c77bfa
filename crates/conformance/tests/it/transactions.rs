//! Transactions with kafka-clients: consumers see committed records but no aborted ones, and offsets are part of the
//! transaction.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_codec::{RecordData, Str};
use ottla_conformance::{Driver, NodeFixture, RawClient, ensure_java, produce_requests, run_tool};
use ottla_protocol::{ApiKey, ProduceResponse};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{Node, NodeKind, NodeOptions, ottla_binary, run_ottla_at, wait_until};
use ottla_types::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the values that a consumer reads from partition 0.
fn consume_values(
    setup: &mut NodeFixture,
    topic: &str,
    isolation: &str,
    count: usize,
) -> Result<Vec<String>> {
    let config = json!({"isolation.level": isolation});
    let consume = json!({"do": "consume", "topic": topic, "partitions": [0], "count": count, "config": config});
    let seen = setup.call(consume)?;
    let seen = seen.as_array().cloned().unwrap_or_default();
    Ok(seen.iter().map(|record| record["value"].as_str().unwrap_or_default().to_owned()).collect())
}

fn run_transactions(
    setup: &mut NodeFixture,
    topic: &str,
    id: &str,
    transactions: Value,
) -> Result<Value> {
    // Use a long timeout: on a busy machine, running Kafka's tools can outlast the default transaction timeout.
    let config = json!({"transactional.id": id, "transaction.timeout.ms": "600000"});
    setup.call(
        json!({"do": "transact", "topic": topic, "config": config, "transactions": transactions}),
    )
}

/// Returns the end offset of partition 0 for an isolation level.
fn end_offset(setup: &mut NodeFixture, topic: &str, isolation: &str) -> Result<u64> {
    let found = setup.call(json!({"do": "listOffsets", "topic": topic, "partition": 0, "spec": "latest", "isolation": isolation}))?;
    found["offset"].as_u64().with_context(|| found.to_string())
}

/// Executes one step of a long-lived producer. Returns the exception name if it fails.
fn run_producer_step(
    setup: &mut NodeFixture,
    name: &str,
    step: &str,
    extra: Value,
) -> Result<Option<String>> {
    let mut command = json!({"do": "producer", "name": name, "step": step});
    let fields = command.as_object_mut().context("the command is not an object")?;
    fields.extend(extra.as_object().cloned().unwrap_or_default());
    Ok(setup.driver.try_call(&command)?.err().map(|rejected| rejected.error))
}

#[test]
fn read_committed_skips_aborted_records() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("money", 1)?;
    let transactions = json!([
        ["commit", "a", "b"],
        ["abort", "c"],
        ["commit", "d"],
        ["abort", "e", "f"],
        ["commit", "g"],
    ]);
    run_transactions(&mut setup, "money", "teller", transactions)?;
    assert_eq!(consume_values(&mut setup, "money", "read_committed", 4)?, ["a", "b", "d", "g"]);
    let all = consume_values(&mut setup, "money", "read_uncommitted", 7)?;
    assert_eq!(all, ["a", "b", "c", "d", "e", "f", "g"]);
    Ok(())
}

#[test]
fn open_transaction_blocks_consumers_until_its_id_is_reused() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("held", 1)?;
    run_transactions(&mut setup, "held", "a", json!([["commit", "1"], ["leave open", "2"]]))?;
    run_transactions(&mut setup, "held", "b", json!([["commit", "3"]]))?;
    // A `read_committed` consumer gets offset 0 and its marker, but no later record, even a committed one.
    wait_until("the first marker", TIMEOUT, || {
        end_offset(&mut setup, "held", "read_committed").is_ok_and(|end| end == 2)
    })?;
    ensure!(4 <= end_offset(&mut setup, "held", "read_uncommitted")?);
    // The next producer with the same transactional id aborts its predecessor's open transaction.
    run_transactions(&mut setup, "held", "a", json!([["commit", "4"]]))?;
    assert_eq!(consume_values(&mut setup, "held", "read_committed", 3)?, ["1", "3", "4"]);
    Ok(())
}

#[test]
fn fenced_producer_cannot_commit() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("fenced", 1)?;
    let config = json!({"config": {"transactional.id": "t"}});
    let send = |value: &str| json!({"topic": "fenced", "value": value});
    for (name, value) in [("old", "lost"), ("new", "kept")] {
        for (action, extra) in
            [("init", config.clone()), ("begin", json!({})), ("send", send(value))]
        {
            assert_eq!(
                run_producer_step(&mut setup, name, action, extra)?,
                None,
                "{name} {action}"
            );
        }
    }
    let rejected = run_producer_step(&mut setup, "old", "commit", json!({}))?
        .context("the replaced producer committed")?;
    ensure!(
        ["ProducerFencedException", "InvalidProducerEpochException"].contains(&&*rejected),
        "{rejected}"
    );
    assert_eq!(run_producer_step(&mut setup, "new", "commit", json!({}))?, None);
    assert_eq!(consume_values(&mut setup, "fenced", "read_committed", 1)?, ["kept"]);
    // An operator can fence a producer too.
    run_producer_step(&mut setup, "new", "begin", json!({}))?;
    assert_eq!(run_producer_step(&mut setup, "new", "send", send("late"))?, None);
    setup.call(json!({"do": "fenceProducers", "ids": ["t"]}))?;
    ensure!(
        run_producer_step(&mut setup, "new", "commit", json!({}))?.is_some(),
        "the fenced producer committed"
    );
    Ok(())
}

/// An operator uses Kafka's own tool to find the transaction that blocks consumers.
#[test]
fn kafka_transactions_tool_lists_and_aborts_open_transactions() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("stuck", 1)?;
    run_transactions(&mut setup, "stuck", "lost", json!([["commit", "1"], ["leave open", "2"]]))?;
    let tool = |arguments: &[&str]| setup.tool_stdout("kafka-transactions", arguments);
    let listed = tool(&["list"])?;
    let row =
        listed.lines().find(|line| line.starts_with("lost")).with_context(|| listed.clone())?;
    ensure!(row.contains("Ongoing"), "{listed}");
    let described = tool(&["describe", "--transactional-id", "lost"])?;
    ensure!(described.contains("Ongoing") && described.contains("stuck-0"), "{described}");
    let producers = tool(&["describe-producers", "--topic", "stuck", "--partition", "0"])?;
    let start = producers.lines().nth(1).and_then(|row| row.split_whitespace().last());
    let start = start.with_context(|| producers.clone())?;
    assert_eq!(start, "2", "{producers}");
    // The coordinator knows the transaction, so it is not reported as hanging.
    let hanging = tool(&[
        "find-hanging",
        "--topic",
        "stuck",
        "--partition",
        "0",
        "--max-transaction-timeout",
        "0",
    ])?;
    assert_eq!(hanging.lines().count(), 1, "{hanging}");
    tool(&["abort", "--topic", "stuck", "--partition", "0", "--start-offset", start])?;
    let end = end_offset(&mut setup, "stuck", "read_committed")?;
    assert_eq!(end, 4, "no transaction should be open");
    Ok(())
}

/// Begins a hanging transaction, which no coordinator knows about. Kafka before 3.6 accepted such a write, because it
/// did not verify the transaction with the coordinator.
fn begin_hanging_transaction(setup: &NodeFixture, topic: &str) -> Result<()> {
    let mut batch = BatchBuilder::new(Compression::None)
        .producer(ProducerId(777), ProducerEpoch(0), Sequence::ZERO)
        .transactional();
    batch.push_pair(Timestamp(1_700_000_000_000), None, Some(b"unseen"));
    let mut request = produce_requests::build_produce_request((topic, 0), -1, b"", 1)?;
    request.transactional_id = Some(Str::from_static("nobody"));
    request.topic_data[0].partition_data[0].records = Some(RecordData::Bytes(batch.build()?));
    let mut client = RawClient::connect(setup.node.bootstrap())?;
    let response: ProduceResponse = client.call(ApiKey::Produce, 9, &request)?;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0, "{response:?}");
    Ok(())
}

/// An open transaction may change the group's offsets, so a new member waits for it to complete before fetching them
/// (KIP-447).
#[test]
fn ottla_consumer_waits_for_pending_transactional_offsets() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("in", 1)?;
    run_ottla_at(setup.node.bootstrap(), &["produce", "in"], "copied\nnot yet\n")?;
    let offsets = json!({"topic": "in", "group": "g", "offset": 1});
    let config = json!({"config": {"transactional.id": "t"}});
    for (action, extra) in [("init", config), ("begin", json!({})), ("offsets", offsets)] {
        assert_eq!(run_producer_step(&mut setup, "copier", action, extra)?, None, "{action}");
    }
    let bootstrap = setup.node.bootstrap().to_owned();
    let read = std::thread::spawn(move || {
        let consume = ["consume", "in", "--group", "g", "--from-beginning", "--exit-at-end"];
        run_ottla_at(&bootstrap, &consume, "")
    });
    let describe = ["group", "describe", "g", "--output", "json"];
    wait_until("the member to be assigned its partition", TIMEOUT, || {
        let text = run_ottla_at(setup.node.bootstrap(), &describe, "").unwrap_or_default();
        read.is_finished() || text.contains("\"Stable\"")
    })?;
    assert_eq!(run_producer_step(&mut setup, "copier", "commit", json!({}))?, None);
    let seen = read.join().map_err(|_| anyhow::anyhow!("the consumer thread panicked"))??;
    assert_eq!(seen, "not yet\n");
    Ok(())
}

/// Ottla's commands list open transactions, including a hanging one, and abort both kinds.
#[test]
fn ottla_txn_lists_and_aborts_open_and_hanging_transactions() -> Result<()> {
    ensure_java!();
    let options =
        NodeOptions::default().with_property("transaction.partition.verification.enable", "false");
    let mut setup = NodeFixture::start_with(options)?;
    setup.create_topic("open", 1)?;
    setup.create_topic("hangs", 1)?;
    run_transactions(&mut setup, "open", "busy", json!([["leave open", "1"]]))?;
    begin_hanging_transaction(&setup, "hangs")?;
    let ottla = |arguments: &[&str]| -> Result<(Option<i32>, Value)> {
        let out = Command::new(ottla_binary()?)
            .args(["--brokers", setup.node.bootstrap(), "--output", "json", "txn"])
            .args(arguments)
            .output()?;
        let printed = serde_json::from_slice(&out.stdout).unwrap_or_default();
        Ok((out.status.code(), printed))
    };
    let (code, printed) = ottla(&["open"])?;
    let row = |topic: &str| {
        let rows = printed.as_array().into_iter().flatten();
        rows.clone().find(|row| row["topic"] == json!(topic)).cloned().unwrap_or_default()
    };
    let (busy, hanging) = (row("open"), row("hangs"));
    assert_eq!((&busy["transactional_id"], &busy["hangs"]), (&json!("busy"), &json!(false)));
    assert_eq!((&hanging["transactional_id"], &hanging["hangs"]), (&Value::Null, &json!(true)));
    assert_eq!(code, Some(10), "the exit code should signal a hanging transaction: {printed}");
    assert_eq!(ottla(&["abort", "hangs", "0", "7", "--yes"])?.0, Some(6), "no such transaction");
    assert_eq!(ottla(&["abort", "hangs", "0", "0", "--yes"])?.0, Some(0));
    let (_, listed) = ottla(&["list"])?;
    assert_eq!((&listed[0]["id"], &listed[0]["state"]), (&json!("busy"), &json!("Ongoing")));
    let (_, described) = ottla(&["describe", "busy"])?;
    assert_eq!(described[0]["partitions"], json!(["open-0"]), "{described}");
    assert_eq!(ottla(&["fence", "busy", "--yes"])?.0, Some(0));
    wait_until("all transactions to complete", TIMEOUT, || {
        ottla(&["open"]).is_ok_and(|seen| seen == (Some(0), json!([])))
    })
}

#[test]
fn timed_out_transaction_is_aborted() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with_property("transaction.abort.timed.out.transaction.cleanup.interval.ms", "200");
    let mut setup = NodeFixture::start_with(options)?;
    setup.create_topic("slow", 1)?;
    let config = json!({"config": {"transactional.id": "s", "transaction.timeout.ms": "1000"}});
    let send = json!({"topic": "slow", "value": "x"});
    for (action, extra) in [("init", config), ("begin", json!({})), ("send", send)] {
        assert_eq!(run_producer_step(&mut setup, "s", action, extra)?, None, "{action}");
    }
    wait_until("the abort", TIMEOUT, || {
        end_offset(&mut setup, "slow", "read_committed").is_ok_and(|end| end == 2)
    })?;
    ensure!(
        run_producer_step(&mut setup, "s", "commit", json!({}))?.is_some(),
        "the timed-out transaction committed"
    );
    Ok(())
}

/// Returns the records of `__transaction_state` as Kafka's console consumer prints them, with timestamps and producer
/// ids masked.
fn transaction_log_records(kind: NodeKind) -> Result<Vec<Value>> {
    let node = Node::start(kind, NodeOptions::default())?;
    let mut driver = Driver::start(node.bootstrap())?;
    driver.call(&json!({"do": "createTopics", "topic": "t", "partitions": 2}))?;
    let transactions = json!([["commit", "a"], ["abort", "b"], ["commit"], ["leave open", "c"]]);
    for (id, timeout) in [("first", "50000"), ("second", "60000"), ("first", "70000")] {
        let config = json!({"transactional.id": id, "transaction.timeout.ms": timeout});
        let transact =
            json!({"do": "transact", "topic": "t", "config": config, "transactions": transactions});
        driver.call(&transact)?;
    }
    let consume = [
        "--bootstrap-server",
        node.bootstrap(),
        "--topic",
        "__transaction_state",
        "--from-beginning",
        "--formatter",
        "org.apache.kafka.tools.consumer.TransactionLogMessageFormatter",
        "--timeout-ms",
        "5000",
    ];
    let output = run_tool("kafka-console-consumer", &consume, "")?;
    let mut records = Vec::new();
    // The tool prints the records without line breaks between them, followed by the reason it exited.
    let printed = serde_json::Deserializer::from_str(&output.stdout).into_iter::<Value>();
    for mut record in printed.map_while(std::result::Result::ok) {
        let data = record["value"]["data"].as_object_mut().context("the record has no value")?;
        for (name, value) in data.iter_mut() {
            let differs = name.contains("Timestamp") || name.to_lowercase().ends_with("producerid");
            if differs && value.as_i64().is_some_and(|number| 0 <= number) {
                *value = json!("some");
            }
        }
        records.push(record);
    }
    // Records from different partitions arrive in any order.
    records.sort_by_key(|record| record["key"].to_string());
    Ok(records)
}

/// Kafka's formatter prints the same records for Ottla's `__transaction_state` as for Kafka's.
#[test]
fn transaction_log_records_match_kafka() -> Result<()> {
    ensure_java!();
    let ottla = transaction_log_records(NodeKind::Ottla)?;
    let kafka = transaction_log_records(NodeKind::Kafka)?;
    ensure!(20 < ottla.len(), "{ottla:#?}");
    for (number, (ottla, kafka)) in ottla.iter().zip(&kafka).enumerate() {
        assert_eq!(ottla, kafka, "record {number}");
    }
    assert_eq!(ottla.len(), kafka.len());
    Ok(())
}

/// Copied records and their source offsets are committed atomically.
#[test]
fn topic_to_topic_copy_is_exactly_once() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("in", 3)?;
    setup.create_topic("out", 2)?;
    let generate = json!({"count": 2000, "size": 20, "partitions": 3});
    setup.call(json!({"do": "produce", "topic": "in", "generate": generate}))?;
    // Two processes in sequence: the second resumes where the first stopped.
    for (count, number) in [(900, 1), (2000 - 900, 2)] {
        let config = json!({"transactional.id": "copier"});
        let copy = json!({"do": "copy", "from": "in", "to": "out", "group": "copiers", "count": count, "abort": 3, "config": config});
        let copied = setup.call(copy)?;
        ensure!(
            count <= copied["copied"].as_i64().unwrap_or_default(),
            "process {number}: {copied}"
        );
        if 2000 <= copied["copied"].as_i64().unwrap_or_default() + 900 {
            break;
        }
    }
    let config = json!({"isolation.level": "read_committed"});
    let seen = setup.call(json!({"do": "consume", "topic": "out", "count": 2001, "timeout_ms": 5000, "config": config}))?;
    let seen = seen.as_array().context("records")?;
    let mut keys: Vec<&str> = seen.iter().filter_map(|record| record["key"].as_str()).collect();
    keys.sort_unstable();
    keys.dedup();
    assert_eq!((seen.len(), keys.len()), (2000, 2000), "each record should be copied exactly once");
    Ok(())
}
