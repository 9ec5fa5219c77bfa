//! kcat with the librdkafka that Debian ships, invoked the usual way. Shell scripts depend on these command lines.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_record::Batches;
use ottla_testkit::{
    Node, NodeOptions, Process, peer_path, report_skip, run_with_timeout, wait_until,
};
use serde_json::{Value as Json, json};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a kcat command with the common arguments, or `None` if kcat has not been downloaded.
fn kcat(test: &str, node: &Node) -> Option<Command> {
    let dir = peer_path("kcat");
    let program = dir.join("usr/bin/kcat");
    if !program.is_file() {
        report_skip(test, "kcat", &format!("{} does not exist", program.display()));
        return None;
    }
    let mut command = Command::new(program);
    let libraries = format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    command.env("LD_LIBRARY_PATH", dir.join(libraries));
    command.args(["-q", "-b", node.bootstrap()]);
    Some(command)
}

struct Fixture {
    node: Node,
    test: &'static str,
}

impl Fixture {
    /// Returns `None` if kcat is missing.
    fn start(test: &'static str) -> Result<Option<Self>> {
        let node = Node::start_target(NodeOptions::default())?;
        Ok(kcat(test, &node).map(|_| Self { node, test }))
    }

    fn command(&self, args: &str) -> Result<Command> {
        let mut command = kcat(self.test, &self.node).context("kcat is missing")?;
        command.args(args.split_whitespace());
        Ok(command)
    }

    fn run(&self, args: &str, input: &str) -> Result<String> {
        let output = run_with_timeout(&mut self.command(args)?, input, TIMEOUT)?;
        ensure!(output.code == Some(0), "{args}: {output:?}\n{}", self.node.output_tail());
        Ok(output.stdout)
    }
}

#[test]
fn lists_metadata_as_json() -> Result<()> {
    let Some(fixture) = Fixture::start("kcat::lists_metadata_as_json")? else { return Ok(()) };
    fixture.run("-P -t made", "x\n")?;
    let listed: Json = serde_json::from_str(&fixture.run("-L -J", "")?)?;
    let broker = |(id, name)| json!({"id": id, "name": name});
    let brokers: Vec<Json> = (1..).zip(fixture.node.broker_addresses()).map(broker).collect();
    ensure!(listed["brokers"] == json!(brokers), "{listed}");
    let topics = listed["topics"].as_array().cloned().unwrap_or_default();
    let created =
        topics.iter().find(|topic| topic["topic"] == "made").context("the topic is not listed")?;
    ensure!(created["partitions"][0]["leader"].as_u64() > Some(0), "{listed}");
    Ok(())
}

/// Records round-trip unchanged and are compressed on disk. This librdkafka sends them uncompressed if the broker
/// appears not to support the codec.
#[test]
fn records_round_trip_with_each_codec() -> Result<()> {
    let Some(fixture) = Fixture::start("kcat::records_round_trip_with_each_codec")? else {
        return Ok(());
    };
    for (number, codec) in ["none", "gzip", "snappy", "lz4", "zstd"].into_iter().enumerate() {
        let lines: String = (0..200).map(|n| format!("k{n}:{}\n", "value ".repeat(20))).collect();
        let input = format!("key:value\n:no key\nno value:\n{lines}");
        let args =
            format!("-P -t {codec} -p 0 -K: -Z -z {codec} -H h=1 -H other= -X linger.ms=100");
        fixture.run(&args, &input)?;
        let args = format!("-C -t {codec} -o beginning -e -J");
        let read = fixture.run(&args, "")?;
        let records: Vec<Json> =
            read.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        ensure!(records.len() == 203, "{codec}: {}", records.len());
        let pairs = json!([["key", "value"], [null, "no key"], ["no value", null]]);
        for (at, record) in records.iter().enumerate() {
            ensure!(record["offset"] == json!(at) && record["tstype"] == "create", "{record}");
            ensure!(record["headers"] == json!(["h", "1", "other", ""]), "{record}");
            let pair = json!([record["key"], record["payload"]]);
            ensure!(pairs.get(at).is_none_or(|expected| *expected == pair), "{codec}: {record}");
        }
        let segment = fixture.node.data_dir().join(format!("{codec}-0/00000000000000000000.log"));
        // The client sends a batch uncompressed if compression does not make it smaller.
        let batches = Batches::new(std::fs::read(&segment)?.into());
        let codecs = batches.map(|batch| Ok(batch?.header().attributes.0 & 7));
        let codecs = codecs.collect::<Result<Vec<_>>>()?;
        ensure!(codecs.iter().any(|found| usize::from(*found) == number), "{codec}: {codecs:?}");
    }
    Ok(())
}

#[test]
fn produces_a_file_as_one_record_and_queries_offsets() -> Result<()> {
    let test = "kcat::produces_a_file_as_one_record_and_queries_offsets";
    let Some(fixture) = Fixture::start(test)? else { return Ok(()) };
    let file = fixture.node.dir().join("large");
    std::fs::write(&file, "x".repeat(900_000))?;
    fixture.run(&format!("-P -t t -X enable.idempotence=true {}", file.display()), "")?;
    fixture.run("-P -t t -X acks=1", "after\n")?;
    ensure!(fixture.run("-C -t t -o beginning -e -f %o:%S\\n", "")? == "0:900000\n1:5\n");
    ensure!(fixture.run("-C -t t -o -1 -e -f %o:%s\\n", "")? == "1:after\n");
    for (time, offset) in [("-1", 2), ("-2", 0), ("1000", 0)] {
        let output = fixture.run(&format!("-Q -t t:0:{time}"), "")?;
        ensure!(output.trim() == format!("t [0] offset {offset}"), "{time}: {output}");
    }
    Ok(())
}

/// A member and a producer survive a kill of the node; every acknowledged record is read.
#[test]
fn group_resumes_after_a_broker_kill() -> Result<()> {
    let Some(mut fixture) = Fixture::start("kcat::group_resumes_after_a_broker_kill")? else {
        return Ok(());
    };
    let numbers = |from: u32| (from..from + 500).map(|n| format!("n{n}\n")).collect::<String>();
    fixture.run("-P -t t -X acks=all", &numbers(0))?;
    // Without -E, kcat exits when its only broker is down.
    let mut command = fixture.command("-E -u -X auto.offset.reset=earliest -G group t")?;
    let log = fixture.node.dir().join("member");
    let mut member = Process::start(&mut command, &log)?;
    let has_consumed = |member: &Process, count: usize| {
        let output = member.output();
        let seen: BTreeSet<_> = output.lines().filter(|line| line.starts_with('n')).collect();
        seen.len() == count
    };
    wait_until("500 records", TIMEOUT, || has_consumed(&member, 500))
        .with_context(|| member.output_tail())?;
    fixture.node.kill9()?;
    fixture.node.restart()?;
    fixture.run("-P -t t -X acks=all", &numbers(500))?;
    wait_until("1000 records", TIMEOUT, || has_consumed(&member, 1000))
        .with_context(|| member.output_tail())?;
    member.terminate()?;
    member.wait(TIMEOUT)?;
    Ok(())
}
