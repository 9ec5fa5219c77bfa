//! What Ottla's `kafka-console-consumer` commits when it cannot print every record.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{NodeOptions, TempDir, run_with_timeout};

use crate::support::{binary, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the tool in a shell, with `rest` appended to its command line. Returns stdout and stderr.
fn console_consumer(bootstrap: &str, rest: &str) -> Result<(String, String)> {
    let dir = TempDir::new("console-consumer")?;
    let link = dir.path().join("kafka-console-consumer");
    std::os::unix::fs::symlink(binary(), &link)?;
    let script = format!(r#""$0" --bootstrap-server {bootstrap} --from-beginning {rest}"#);
    let output = run_with_timeout(Command::new("sh").args(["-c", &script]).arg(link), "", TIMEOUT)?;
    Ok((output.stdout, output.stderr))
}

#[test]
fn closed_pipe_commits_the_printed_records_only() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let lines: String = (0..5000).map(|number| format!("{number:0100}\n")).collect();
    node.ottla("produce t", &lines)?;
    console_consumer(node.bootstrap(), "--topic t --group g | head -n 2000")?;
    let (next, _) = console_consumer(node.bootstrap(), "--topic t --group g --max-messages 1")?;
    // The last write may have been read in part, and the pipe holds 64 KiB that `head` never reads.
    ensure!((1950..3000).contains(&next.trim().parse::<u32>()?), "{next}");
    Ok(())
}

#[test]
fn formatter_error_commits_through_the_failing_record() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("produce t", "four\nbad\nnext\n")?;
    let integers = "--value-deserializer org.apache.kafka.common.serialization.IntegerDeserializer";
    let (printed, errors) =
        console_consumer(node.bootstrap(), &format!("--topic t --group g {integers}"))?;
    ensure!(printed.lines().count() == 1 && errors.contains("total of 2 messages"), "{errors}");
    let (next, _) = console_consumer(node.bootstrap(), "--topic t --group g --max-messages 1")?;
    ensure!(next == "next\n", "{next}");
    Ok(())
}

#[test]
fn topic_is_not_created_if_the_config_forbids_it() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let options = "--timeout-ms 1500 --command-property allow.auto.create.topics=false";
    console_consumer(node.bootstrap(), &format!("--topic typo {options}"))?;
    ensure!(!node.ottla("topic list", "")?.contains("typo"));
    Ok(())
}
