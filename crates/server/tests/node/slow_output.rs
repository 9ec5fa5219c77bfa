//! `ottla consume` while its output is blocked, or while records disappear under it.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeOptions, Signal, run_with_timeout, send_signal, wait_until};

use crate::support::{binary, run_ok, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);
/// More than a pipe and one poll hold together.
const RECORDS: usize = 8000;

fn filled_node(options: NodeOptions) -> Result<Node> {
    let node = running_node(options)?;
    let lines: String = (0..RECORDS).map(|number| format!("{number:0500}\n")).collect();
    node.ottla("produce t", &lines)?;
    Ok(node)
}

/// A consumer that has printed its first line, and now blocks on its pipe.
struct BlockedConsumer(Child, Lines<BufReader<ChildStdout>>);

impl BlockedConsumer {
    fn start(node: &Node, args: &str) -> Result<Self> {
        let mut command = Command::new(binary());
        command.args(["-b", node.bootstrap(), "consume", "t"]).args(args.split(' '));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no stdout")?).lines();
        let mut consumer = Self(child, lines);
        consumer.1.next().context("no record")??;
        Ok(consumer)
    }

    /// Reads the rest of the output. Returns the number of lines, the exit code and stderr.
    fn finish(mut self) -> Result<(usize, Option<i32>, String)> {
        let count = 1 + self.1.by_ref().count();
        let errors = std::io::read_to_string(self.0.stderr.take().context("no stderr")?)?;
        Ok((count, self.0.wait()?.code(), errors))
    }
}

impl Drop for BlockedConsumer {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn range_fails_if_its_records_are_deleted() -> Result<()> {
    let node = filled_node(NodeOptions::default())?;
    let consumer = BlockedConsumer::start(&node, "--offset :end")?;
    node.ottla("topic trim t --before 7000 -y", "")?;
    let (_, code, errors) = consumer.finish()?;
    ensure!(code == Some(1) && errors.contains("to 7000: the offset is out of range"), "{errors}");
    Ok(())
}

#[test]
fn group_member_warns_if_its_committed_offset_is_out_of_range() -> Result<()> {
    let node = filled_node(NodeOptions::default())?;
    let consume = ["-b", node.bootstrap(), "consume", "t", "-g", "g"];
    run_ok(&[&consume[..], &["--from-beginning", "-n", "10"]].concat(), "")?;
    node.ottla("topic trim t --before 50 -y", "")?;
    let output = run_with_timeout(Command::new(binary()).args(consume).arg("-e"), "", TIMEOUT)?;
    ensure!(output.stderr.contains("t-0 was reset from 10 to 8000"), "{}", output.stderr);
    Ok(())
}

#[test]
fn blocked_member_outlives_its_session_timeout() -> Result<()> {
    let options = NodeOptions::default()
        .with_property("group.min.session.timeout.ms", "100")
        .with_property("group.consumer.min.session.timeout.ms", "100")
        .with_property("group.consumer.session.timeout.ms", "3000")
        .with_property("group.consumer.min.heartbeat.interval.ms", "100")
        .with_property("group.consumer.heartbeat.interval.ms", "200");
    let node = filled_node(options)?;
    let classic = "-X session.timeout.ms=3000 -X heartbeat.interval.ms=200";
    let start = |args: &str| BlockedConsumer::start(&node, &format!("--from-beginning -e {args}"));
    let members = [start(&format!("-g a {classic}"))?, start("-g b -X group.protocol=consumer")?];
    // This member starts last and stops its heartbeats, so its removal shows that the others' sessions were renewed.
    let expiring = start(&format!("-g c {classic} -X max.poll.interval.ms=1000"))?;
    let describe = || node.ottla("group describe c", "");
    wait_until("the removal", TIMEOUT, || !describe().is_ok_and(|it| it.contains("Stable")))?;
    for member in members {
        let (count, code, errors) = member.finish()?;
        ensure!((count, code) == (RECORDS, Some(0)) && !errors.contains("removed"), "{errors}");
    }
    let (_, _, errors) = expiring.finish()?;
    ensure!(errors.contains("was removed from its group"), "{errors}");
    Ok(())
}

#[test]
fn signal_during_a_backlog_commits_the_printed_records() -> Result<()> {
    let node = filled_node(NodeOptions::default())?;
    let consumer = BlockedConsumer::start(&node, "--from-beginning -g g")?;
    send_signal(consumer.0.id(), Signal::INT)?;
    let (count, code, errors) = consumer.finish()?;
    ensure!(code == Some(130), "{errors}");
    let rest = node.ottla("consume t -g g -e", "")?;
    ensure!(count + rest.lines().count() == RECORDS, "{count} and {}", rest.lines().count());
    Ok(())
}

#[test]
fn signal_ends_a_blocked_consumer() -> Result<()> {
    let node = filled_node(NodeOptions::default())?;
    let mut consumer = BlockedConsumer::start(&node, "--from-beginning")?;
    send_signal(consumer.0.id(), Signal::INT)?;
    wait_until("the exit", TIMEOUT, || consumer.0.try_wait().is_ok_and(|it| it.is_some()))?;
    ensure!(consumer.0.wait()?.code() == Some(130));
    Ok(())
}
