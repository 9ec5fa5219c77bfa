//! Input lines and files with errors: the valid part is used, and the error reports where the invalid part is.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{NodeOptions, TempDir, run_with_timeout};

use crate::support::{
    binary, check_failure, run_json, run_ok, run_ottla, run_ottla_with_input, running_node,
};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn valid_input_is_processed_and_errors_name_the_line() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let bootstrap = node.bootstrap();
    for topic in ["keyed", "large", "tool", "orders"] {
        run_ok(&["-b", bootstrap, "topic", "create", topic, "-p", "1"], "")?;
    }
    let values = |topic: &str| {
        run_ok(&["-b", bootstrap, "consume", topic, "--from-beginning", "--exit-at-end"], "")
    };

    // More lines than fit in one batch, then a line without a key; all have Windows line endings.
    let good: String = (1..=3000).map(|number| format!("k:{number}\r\n")).collect();
    let input = format!("{good}no key\r\nk:after\r\n");
    let result = run_ottla_with_input(&["-b", bootstrap, "produce", "keyed", "-K", ":"], &input)?;
    check_failure(
        "a bad line",
        &result,
        2,
        &["line 3001: ", "\"no key\"", "3000 records delivered"],
    )?;
    ensure!(values("keyed")? == good.replace("k:", "").replace('\r', ""));

    // A record that the broker rejects, on a last line without a line ending.
    let large = "x".repeat(2_000_000);
    let result = run_ottla_with_input(
        &["-b", bootstrap, "produce", "large"],
        &format!("one\ntwo\n{large}"),
    )?;
    check_failure("a large record", &result, 1, &["line 3: ", "MESSAGE_TOO_LARGE", "2 records"])?;
    ensure!(values("large")? == "one\ntwo\n");

    let dir = TempDir::new("bad-input")?;
    let link = dir.path().join("kafka-console-producer.sh");
    std::os::unix::fs::symlink(binary(), &link)?;
    let mut command = std::process::Command::new(link);
    command.args(["--bootstrap-server", bootstrap, "--topic", "tool"]);
    let result = run_with_timeout(&mut command, &format!("one\n{large}\nthree"), TIMEOUT)?;
    check_failure(
        "kafka-console-producer",
        &result,
        1,
        &["(line 2)", "2 records arrived, 1 did not"],
    )?;
    ensure!(values("tool")? == "one\nthree\n");

    // An offsets file as saved by a spreadsheet (BOM, semicolons, CRLF), and a bootstrap address without a host.
    let hostless = format!(":{}", bootstrap.rsplit(':').next().unwrap_or_default());
    run_ok(&["-b", &hostless, "produce", "orders"], "one\ntwo\nthree")?;
    let file = |name: &str, text: &str| -> Result<String> {
        let path = dir.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let reset = |path: &str| {
        run_ottla(&["-b", &hostless, "group", "reset-offsets", "g", "--from-file", path, "--yes"])
    };
    let saved = file("saved.csv", "\u{feff}Topic;Partition;Offset\r\norders;0;2\r\n;;\r\n")?;
    let result = reset(&saved)?;
    ensure!(result.code == Some(0), "{}", result.stderr);
    let misspelt = reset(&file("misspelt.csv", "orders,0,1\nordres,0,1\n")?)?;
    let expected = "misspelt.csv, line 2: topic ordres does not exist; did you mean orders?";
    check_failure("a misspelt topic", &misspelt, 1, &[expected])?;
    let group = run_json(&["-b", bootstrap, "group", "describe", "g"])?;
    ensure!(group[0]["offsets"][0]["committed"] == 2, "{group}");
    Ok(())
}

#[test]
fn errors_in_a_reassignment_file_name_the_line() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("topic create t -p 2", "")?;
    let (link, file) =
        (node.dir().join("kafka-reassign-partitions.sh"), node.dir().join("plan.json"));
    std::os::unix::fs::symlink(binary(), &link)?;
    let entry = |topic: &str, partition: u32, broker: u32| {
        format!(r#"{{"topic": "{topic}", "partition": {partition}, "replicas": [{broker}]}}"#)
    };
    for (second, expected) in [
        (entry("t", 1, 7), "Unknown broker id 7"),
        (entry("t", 2, 1), "Unable to find partition: t-2"),
        (entry("u", 0, 1), "Topic u not found"),
        (entry("t ", 0, 1), "InvalidTopicException"),
    ] {
        std::fs::write(
            &file,
            format!("{{\"partitions\": [\r{},\r\r{second}]}}", entry("t", 0, 1)),
        )?;
        let mut command = std::process::Command::new(&link);
        command.args([
            "--bootstrap-server",
            node.bootstrap(),
            "--execute",
            "--reassignment-json-file",
        ]);
        let output = run_with_timeout(command.arg(&file), "", TIMEOUT)?.stdout;
        ensure!(output.contains(expected) && output.contains("plan.json, line 4)"), "{output}");
    }
    Ok(())
}
