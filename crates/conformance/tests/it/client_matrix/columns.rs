//! The capabilities that each client is tested for. The expected result is the same for all clients.

use std::fmt::{self, Display, Formatter};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use ottla_conformance::Driver;
use ottla_testkit::{Node, run_ottla_at, wait_until};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);
const PARTITIONS: usize = 6;

/// The fixture for one row of the compatibility table: a node and the driver of one library.
pub(crate) struct LibraryFixture<'a> {
    pub(crate) node: &'a mut Node,
    pub(crate) driver: &'a mut Driver,
}

/// The result of testing one capability.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CapabilityResult {
    Supported,
    /// The library itself lacks the capability, for the given reason.
    Unsupported(String),
}

impl Display for CapabilityResult {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Supported => f.write_str("yes"),
            Self::Unsupported(reason) => write!(f, "no: {reason}"),
        }
    }
}

type CapabilityCheck = fn(&mut LibraryFixture<'_>) -> Result<CapabilityResult>;

pub(crate) const COLUMNS: [(&str, CapabilityCheck); 10] = [
    ("admin", check_admin),
    ("records", check_records),
    ("codecs", check_codecs),
    ("large records", check_large_records),
    ("seek by time", check_seek_by_time),
    ("pause", check_pause),
    ("classic group", |row| check_group(row, "classic")),
    ("consumer group (KIP-848)", |row| check_group(row, "consumer")),
    ("transactions", check_transactions),
    ("kill -9", check_broker_kills),
];

fn check_admin(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    let configs = json!({"retention.ms": "7200000"});
    let create = json!({"do": "create", "topic": "made", "partitions": 3, "configs": configs});
    row.driver.call(&create)?;
    ensure!(row.driver.try_call(&create)?.is_err(), "a topic was created twice");
    // The next request may reach a broker that does not have the topic's metadata yet.
    let describe = json!({"do": "describe", "topic": "made"});
    wait_until("three partitions", TIMEOUT, || {
        row.driver.call(&describe).is_ok_and(|partitions| partitions == json!(3))
    })?;
    let configs = row.driver.call(&json!({"do": "configs", "topic": "made"}))?;
    ensure!(configs["retention.ms"] == json!("7200000"), "{configs}");
    ensure!(row.has_topic("made")?, "the created topic is not listed");
    row.driver.call(&json!({"do": "delete", "topic": "made"}))?;
    wait_until("the topic to be deleted", TIMEOUT, || matches!(row.has_topic("made"), Ok(false)))?;
    Ok(CapabilityResult::Supported)
}

fn check_records(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    row.create_topic("records", 2)?;
    let mut sent = json!([
        {"partition": 0, "key": "k", "value": "v", "timestamp": an_hour_ago()?, "headers": [["h", "1"], ["h", "2"], ["ü", ""]]},
        {"partition": 0, "key": null, "value": "no key"},
        {"partition": 0, "key": "no value", "value": null},
        {"partition": 0, "key": "", "value": ""},
        {"partition": 1, "key": "other", "value": "partition"},
    ]);
    let mut cell = CapabilityResult::Supported;
    for acks in ["all", "1"] {
        let mut produce =
            json!({"do": "produce", "topic": "records", "records": sent, "acks": acks});
        let offsets = match row.call_if_supported(&produce)? {
            Ok(offsets) => offsets,
            Err(unsupported) => {
                replace_empty_with_null(&mut sent);
                (produce["records"], cell) = (sent.clone(), unsupported);
                row.driver.call(&produce)?
            }
        };
        let base = if acks == "all" { 0 } else { 4 };
        let expected =
            json!([[0, base], [0, base + 1], [0, base + 2], [0, base + 3], [1, base / 4]]);
        ensure!(offsets == expected, "acks={acks}: {offsets}");
    }
    let consume = json!({"do": "consume", "topic": "records", "partitions": [0], "count": 8});
    let seen = row.driver.call(&consume)?;
    for (at, record) in seen.as_array().context("the result is not an array")?.iter().enumerate() {
        let expected = &sent[at % 4];
        ensure!(record["offset"] == json!(at), "{record}");
        for field in ["key", "value"] {
            ensure!(record[field] == expected[field], "got {record}, expected {expected}");
        }
        if expected["headers"].is_array() {
            let same = ["headers", "timestamp"].iter().all(|f| record[*f] == expected[*f]);
            ensure!(same, "got {record}, expected {expected}");
        }
    }
    Ok(cell)
}

/// Replaces empty strings with null, for a library that cannot distinguish them.
fn replace_empty_with_null(value: &mut Value) {
    match value {
        Value::String(text) if text.is_empty() => *value = Value::Null,
        Value::Array(inner) => inner.iter_mut().for_each(replace_empty_with_null),
        Value::Object(inner) => inner.values_mut().for_each(replace_empty_with_null),
        _ => {}
    }
}

/// The client compresses records, the broker stores them unchanged, and the client reads them back.
fn check_codecs(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    let (mut uncompressed_size, mut missing_codecs) = (0, Vec::new());
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = format!("codec-{codec}");
        row.create_topic(&topic, 1)?;
        let generate =
            json!({"do": "generate", "topic": topic, "count": 1000, "size": 300, "codec": codec});
        match row.driver.try_call(&generate)? {
            Err(rejected) if rejected.error == "Unsupported" => {
                missing_codecs.push(format!("{codec} ({})", rejected.message));
                continue;
            }
            Err(rejected) => bail!("{codec}: {rejected:?}"),
            Ok(acked) => ensure!(acked == json!(1000), "{codec}: {acked}"),
        }
        row.check_count(&topic, 1000, 300)?;
        let segment = format!("{topic}-0/00000000000000000000.log");
        let mut segments = row.node.all_data_dirs().into_iter().map(|data| data.join(&segment));
        let size = segments.find_map(|path| path.metadata().ok()).context("no segment")?.len();
        if codec == "none" {
            uncompressed_size = size;
        } else {
            ensure!(
                size * 2 < uncompressed_size,
                "{codec} takes {size} bytes, uncompressed {uncompressed_size}"
            );
        }
    }
    Ok(match missing_codecs.is_empty() {
        true => CapabilityResult::Supported,
        false => CapabilityResult::Unsupported(missing_codecs.join(", ")),
    })
}

fn check_large_records(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    row.create_topic("large", 1)?;
    let generate =
        json!({"do": "generate", "topic": "large", "count": 5, "size": 900_000, "codec": "none"});
    ensure!(row.driver.call(&generate)? == json!(5), "not every record was acknowledged");
    row.check_count("large", 5, 900_000)?;
    // The client sends the oversized record. The broker rejects it and accepts the next one.
    let create = json!({
        "do": "create", "topic": "small", "partitions": 1, "configs": {"max.message.bytes": "2000"},
    });
    row.driver.call(&create)?;
    wait_until("the topic to be listed", TIMEOUT, || row.has_topic("small").unwrap_or(false))?;
    let mut generate = json!({"do": "generate", "topic": "small", "count": 1, "codec": "none"});
    generate["size"] = json!(3000);
    ensure!(
        row.driver.try_call(&generate)?.is_err(),
        "a record above the topic's limit was accepted"
    );
    generate["size"] = json!(1000);
    row.driver.call(&generate)?;
    row.check_count("small", 1, 1000)?;
    Ok(CapabilityResult::Supported)
}

fn check_seek_by_time(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    row.create_topic("time", 1)?;
    let start = an_hour_ago()?;
    let records: Vec<Value> = (0..10)
        .map(|n| json!({"partition": 0, "value": n.to_string(), "timestamp": start + n * 1000}))
        .collect();
    row.driver.call(&json!({"do": "produce", "topic": "time", "records": records}))?;
    for (timestamp, expected) in
        [(0, json!(0)), (4500, json!(5)), (9000, json!(9)), (9001, Value::Null)]
    {
        let since = json!({"do": "since", "topic": "time", "timestamp": start + timestamp});
        let offset = row.driver.call(&since)?;
        ensure!(offset == expected, "{timestamp} ms after the first record: offset {offset}");
    }
    Ok(CapabilityResult::Supported)
}

fn check_pause(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    row.create_topic("pause", 2)?;
    let records: Vec<Value> =
        (0..20).map(|n| json!({"partition": n % 2, "value": n.to_string()})).collect();
    row.driver.call(&json!({"do": "produce", "topic": "pause", "records": records}))?;
    let pause = json!({"do": "pause", "topic": "pause", "count": 10});
    row.call_if_supported(&pause)?.map_or_else(Ok, |seen| {
        ensure!(seen == json!([[0], [1]]), "{seen}");
        Ok(CapabilityResult::Supported)
    })
}

/// Members join and leave while records are written; every acknowledged record is delivered.
fn check_group(row: &mut LibraryFixture<'_>, protocol: &str) -> Result<CapabilityResult> {
    let name = format!("group-{protocol}");
    row.create_topic(&name, PARTITIONS)?;
    if let Err(unsupported) = row.start_member(&name, "a", protocol)? {
        return Ok(unsupported);
    }
    row.driver.call(&json!({"do": "load.start", "load": name, "topic": name}))?;
    row.wait_for_balance(&["a"])?;
    for member in ["b", "c"] {
        let joined = row.start_member(&name, member, protocol)?;
        ensure!(joined.is_ok(), "{joined:?}");
    }
    row.wait_for_balance(&["a", "b", "c"])?;
    row.driver.call(&json!({"do": "member.stop", "member": "a"}))?;
    row.wait_for_balance(&["b", "c"])?;
    row.drain_and_stop_members(&name, &["b", "c"])
}

/// Consumers see committed records but no aborted ones. A group's offsets are committed or aborted together with the
/// records.
fn check_transactions(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    row.create_topic("exactly", 1)?;
    let all = json!([["commit", "a", "b"], ["abort", "c"], ["commit", "d"], ["abort", "e", "f"]]);
    let transact =
        json!({"do": "transact", "topic": "exactly", "group": "exactly", "transactions": all});
    let offsets = match row.call_if_supported(&transact)? {
        Ok(offsets) => offsets,
        Err(unsupported) => return Ok(unsupported),
    };
    let committed = || {
        let consume = ["consume", "exactly", "--from-beginning", "--exit-at-end"];
        run_ottla_at(row.node.bootstrap(), &[&consume[..], &["--read-committed"]].concat(), "")
    };
    // The commit may be acknowledged before all its markers are written.
    let all = || committed().is_ok_and(|seen| seen == "a\nb\nd\n");
    wait_until("the committed records", TIMEOUT, all)
        .with_context(|| format!("{:?}", committed()))?;
    if offsets == json!(true) {
        let stored = || {
            let describe = ["group", "describe", "exactly", "--output", "json"];
            let text = run_ottla_at(row.node.bootstrap(), &describe, "")?;
            Ok(serde_json::from_str::<Value>(&text)?[0]["offsets"][0]["committed"].clone())
        };
        let is_expected = || stored().is_ok_and(|offset: Value| offset == json!(3));
        let waited = wait_until("the offset of the last commit", TIMEOUT, is_expected);
        waited.with_context(|| format!("{:?}", stored() as Result<Value>))?;
    }
    Ok(CapabilityResult::Supported)
}

/// A producer and a member survive two kills of the node; every acknowledged record is delivered.
fn check_broker_kills(row: &mut LibraryFixture<'_>) -> Result<CapabilityResult> {
    row.create_topic("kills", PARTITIONS)?;
    let joined = row.start_member("kills", "k", "classic")?;
    ensure!(joined.is_ok(), "{joined:?}");
    row.driver.call(&json!({"do": "load.start", "load": "kills", "topic": "kills"}))?;
    for _ in 0..2 {
        let before = row.driver.consumed_count("kills")?;
        wait_until("more records to be consumed", TIMEOUT, || {
            row.driver.consumed_count("kills").is_ok_and(|now| now >= before + 50)
        })?;
        row.node.kill9()?;
        row.node.restart()?;
    }
    row.wait_for_balance(&["k"])?;
    row.drain_and_stop_members("kills", &["k"])
}

/// Returns a timestamp in epoch milliseconds that is recent enough for its records to survive retention.
fn an_hour_ago() -> Result<u128> {
    Ok(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis() - 3_600_000)
}

impl LibraryFixture<'_> {
    fn create_topic(&mut self, name: &str, partitions: usize) -> Result<()> {
        let create =
            json!({"do": "create", "topic": name, "partitions": partitions, "configs": {}});
        self.driver.call(&create)?;
        wait_until("the topic to be listed", TIMEOUT, || self.has_topic(name).unwrap_or(false))
    }

    fn has_topic(&mut self, name: &str) -> Result<bool> {
        let names = self.driver.call(&json!({"do": "topics"}))?;
        Ok(names.as_array().context("the result is not an array")?.contains(&json!(name)))
    }

    /// Returns the driver's response, or `Err(CapabilityResult::Unsupported)` if the library lacks the feature.
    fn call_if_supported(
        &mut self,
        command: &Value,
    ) -> Result<std::result::Result<Value, CapabilityResult>> {
        match self.driver.try_call(command)? {
            Ok(response) => Ok(Ok(response)),
            Err(rejected) if rejected.error == "Unsupported" => {
                Ok(Err(CapabilityResult::Unsupported(rejected.message)))
            }
            Err(rejected) => bail!("{command}: {rejected:?}"),
        }
    }

    fn check_count(&mut self, topic: &str, count: u64, size: u64) -> Result<()> {
        let count_all = json!({"do": "count", "topic": topic, "partitions": [0], "count": count});
        let seen = self.driver.call(&count_all)?;
        let sum = count * (count - 1) / 2;
        let expected = json!({"count": count, "bytes": count * size, "sum": sum});
        ensure!(seen == expected, "{topic}: {seen}");
        Ok(())
    }

    fn start_member(
        &mut self,
        group: &str,
        member: &str,
        protocol: &str,
    ) -> Result<std::result::Result<Value, CapabilityResult>> {
        self.call_if_supported(&json!({
            "do": "member.start", "member": member, "group": group, "topic": group, "protocol": protocol,
        }))
    }

    /// Waits until all partitions are distributed across these members and each member has at least one.
    fn wait_for_balance(&mut self, members: &[&str]) -> Result<()> {
        let mut last = Vec::new();
        let waited = wait_until("a balanced group", TIMEOUT, || {
            let member_state =
                |member: &&str| self.driver.call(&json!({"do": "member.state", "member": member}));
            last = members.iter().map(member_state).filter_map(Result::ok).collect();
            let assignments = last.iter().map(|state| state["assigned"].as_array().cloned());
            let assignments: Vec<Vec<Value>> = assignments.map(Option::unwrap_or_default).collect();
            let mut all: Vec<String> = assignments.iter().flatten().map(Value::to_string).collect();
            all.sort();
            all.dedup();
            let total: usize = assignments.iter().map(Vec::len).sum();
            assignments.iter().all(|o| !o.is_empty())
                && (all.len(), total) == (PARTITIONS, PARTITIONS)
        });
        waited.with_context(|| format!("{last:?}"))
    }

    /// Stops the producer, waits until the group has consumed every acknowledged record, and stops the members.
    fn drain_and_stop_members(&mut self, name: &str, members: &[&str]) -> Result<CapabilityResult> {
        let load = self.driver.call(&json!({"do": "load.stop", "load": name}))?;
        ensure!(load["failed"] == json!([]), "{load}");
        let acknowledged = load["acknowledged"].as_u64().unwrap_or_default();
        ensure!(acknowledged >= 100, "{load}");
        let all = || self.driver.consumed_count(name).is_ok_and(|seen| seen == acknowledged);
        wait_until("every record to be delivered", TIMEOUT, all)
            .with_context(|| format!("{:?} of {acknowledged}", self.driver.consumed_count(name)))?;
        for member in members {
            let state = self.driver.call(&json!({"do": "member.state", "member": member}))?;
            ensure!(state["error"].is_null(), "{member}: {state}");
            self.driver.call(&json!({"do": "member.stop", "member": member}))?;
        }
        Ok(CapabilityResult::Supported)
    }
}
