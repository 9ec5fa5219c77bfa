//! `ottla consume` and `ottla produce` keep running while their broker is killed and restarted.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeOptions, Process, wait_for, wait_until};

use crate::support::{command, run_ok, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node with the single-partition topic `t`.
fn node_with_topic() -> Result<Node> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("topic create t -p 1", "")?;
    Ok(node)
}

fn lines(numbers: std::ops::Range<u32>) -> String {
    numbers.fold(String::new(), |mut text, number| {
        let _ = writeln!(text, "record {number}");
        text
    })
}

/// The records in a consumer's output, without its status messages.
fn records(consumer: &Process) -> String {
    let output = consumer.output();
    let records = output.lines().filter(|line| line.starts_with("record "));
    records.map(|line| format!("{line}\n")).collect()
}

fn check_consumer(group: &[&str]) -> Result<()> {
    let mut node = node_with_topic()?;
    let bootstrap = node.bootstrap().to_owned();
    let arguments = [&["-b", &bootstrap, "consume", "t", "--from-beginning"], group].concat();
    let log = node.dir().join("consumer.log");
    let mut consumer = Process::start(&mut command(&arguments), &log)?;
    for round in 0..2_u32 {
        run_ok(&["-b", &bootstrap, "produce", "t"], &lines(round * 10..round * 10 + 10))?;
        let all = lines(0..round * 10 + 10);
        let all_arrived = || {
            // A member that has lost its session resumes at the committed offset, so it may read records twice.
            let consumed = records(&consumer);
            if group.is_empty() { consumed == all } else { consumed.ends_with(&all) }
        };
        wait_until("all records", TIMEOUT, all_arrived).with_context(|| consumer.output_tail())?;
        if round == 0 {
            node.kill9()?;
            let noticed = || consumer.output().contains("trying again");
            wait_until("the outage to be noticed", TIMEOUT, noticed)?;
            node.restart()?;
        }
    }
    ensure!(consumer.exit_status().is_none(), "the consumer exited: {}", consumer.output_tail());
    let report_count = consumer.output().matches("trying again").count();
    ensure!(report_count == 1, "the outage must be reported once: {}", consumer.output_tail());
    Ok(())
}

#[test]
fn consumer_resumes_at_its_position_after_broker_restart() {
    check_consumer(&[]).unwrap();
}

#[test]
fn group_member_resumes_after_broker_restart() {
    check_consumer(&["--group", "g"]).unwrap();
}

/// An `ottla produce` process whose input is sent incrementally.
struct ProducerProcess(Child);

impl ProducerProcess {
    fn start(bootstrap: &str) -> Result<Self> {
        let mut command = command(&["-b", bootstrap, "--timeout", "60", "produce", "t"]);
        Ok(Self(command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?))
    }

    fn send(&mut self, text: &str) -> Result<()> {
        let stdin = self.0.stdin.as_mut().context("stdin is closed")?;
        stdin.write_all(text.as_bytes())?;
        Ok(stdin.flush()?)
    }

    fn finish(mut self) -> Result<()> {
        drop(self.0.stdin.take());
        let exit_status = || self.0.try_wait().ok().flatten();
        let status = wait_for("the producer to exit", TIMEOUT, exit_status)?;
        let mut error_output = String::new();
        if let Some(stderr) = &mut self.0.stderr {
            std::io::Read::read_to_string(stderr, &mut error_output)?;
        }
        ensure!(status.success(), "{status}: {error_output}");
        Ok(())
    }
}

impl Drop for ProducerProcess {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn producer_retries_unacknowledged_records() {
    let mut node = node_with_topic().unwrap();
    let bootstrap = node.bootstrap().to_owned();
    let consume = ["-b", &bootstrap, "consume", "t", "--from-beginning", "-e"];
    let mut producer = ProducerProcess::start(&bootstrap).unwrap();
    producer.send(&lines(0..100)).unwrap();
    let written = || run_ok(&consume, "").is_ok_and(|consumed| consumed == lines(0..100));
    wait_until("the first records", TIMEOUT, written).unwrap();
    node.kill9().unwrap();
    // Send slowly, so that most records reach the producer after its first request has failed.
    for number in 100..300 {
        producer.send(&lines(number..number + 1)).unwrap();
        std::thread::park_timeout(Duration::from_millis(5));
    }
    node.restart().unwrap();
    producer.finish().unwrap();
    assert_eq!(run_ok(&consume, "").unwrap(), lines(0..300));
}
