//! A mistake changes nothing that cannot be undone, and its message names the cause.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{NodeOptions, run_with_timeout};

use crate::support::{check_failure, check_line, command, run_line, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn client_file_in_another_syntax_does_not_select_localhost() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let file = node.dir().join("staging");
    let path = file.display().to_string();

    for text in [
        "{\n  \"bootstrap.servers\": \"127.0.0.1:1\"\n}\n",
        "kafka_api:\n  brokers: [127.0.0.1:1]\n",
        "spring.kafka.bootstrap-servers=127.0.0.1:1\n",
        "acks=all\nbootstrap.server=127.0.0.1:1\n",
        "",
    ] {
        std::fs::write(&file, text)?;

        for line in
            ["topic list -F FILE", "-F FILE load producer --topic t", "profile set p --from FILE"]
        {
            let mut command = command(&Vec::from_iter(
                line.split(' ').map(|word| if word == "FILE" { path.as_str() } else { word }),
            ));
            let result = run_with_timeout(command.env("XDG_CONFIG_HOME", node.dir()), "", TIMEOUT)?;
            check_failure(line, &result, 2, &["bootstrap.servers is not set"])?;
        }

        check_failure(
            text,
            &run_line(node.bootstrap(), &format!("topic list -F {path}"), "")?,
            0,
            &[],
        )?;
    }
    Ok(())
}

#[test]
fn invalid_config_adds_no_partitions() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("topic create t -p 1", "")?;

    let result = run_line(node.bootstrap(), "topic alter t -p 3 -c cleanup.policy=compacted", "")?;
    check_failure("alter", &result, 1, &["cleanup.policy"])?;
    check_line(node.bootstrap(), "topic alter t -p 2", "", "increased to 2").map(drop)
}

#[test]
fn produce_names_the_invalid_line_and_doubtful_timestamps() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("topic create t -p 1 -c cleanup.policy=compact", "")?;
    let produce = "produce t --input json -X linger.ms=2000";

    let line = |number| match number {
        57 => "{\"value\":\"v\"}\n",
        _ => "{\"key\":\"k\",\"value\":\"v\"}\n",
    };
    let result = run_line(node.bootstrap(), produce, &String::from_iter((1..=100).map(line)))?;
    check_failure("no key", &result, 1, &["line 57: ", "key", "the first of them on line 1"])?;

    let in_seconds = "{\"key\":\"k\",\"value\":\"v\",\"timestamp_ms\":1800000000}\n";
    check_line(node.bootstrap(), produce, in_seconds, "early 1970").map(drop)
}

#[test]
fn group_id_cannot_control_the_terminal() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("produce t", "one\n")?;

    let consume = "consume t --from-beginning --exit-at-end --group a\x1b[2J\nb";
    let consumed = run_line(node.bootstrap(), consume, "")?;
    let listed = check_line(node.bootstrap(), "group list --no-header", "", "")?;

    ensure!(!consumed.stderr.contains('\x1b'), "{consumed:?}");
    ensure!(listed.starts_with(r"a\u{1b}[2J\nb") && listed.lines().count() == 1, "{listed:?}");
    Ok(())
}

#[test]
fn dry_run_of_trim_ends_as_the_real_command() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str| run_line(node.bootstrap(), line, "a\nb\n");

    for line in
        ["topic create t -p 2", "topic create c -c cleanup.policy=compact", "produce t -p 0"]
    {
        check_failure(line, &run(line)?, 0, &[])?;
    }

    for (arguments, code, expected) in [
        ("t --before 1000", 1, "OFFSET_OUT_OF_RANGE"),
        ("t --before 1", 3, "records of t-1"),
        ("c --before end", 1, "POLICY_VIOLATION"),
        ("c --before end", 1, "cleanup.policy"),
        ("t --before 2 -p 0", 0, ""),
    ] {
        for mode in ["--dry-run", "--yes"] {
            let line = format!("topic trim {arguments} {mode}");
            check_failure(&line, &run(&line)?, code, &[expected])?;
        }
    }
    Ok(())
}

#[test]
fn line_feed_in_a_name_cannot_forge_a_message() -> Result<()> {
    let node = running_node(NodeOptions::default())?;

    for line in ["group describe a\nforged", "group delete a\nforged --dry-run"] {
        let stderr = run_line(node.bootstrap(), line, "")?.stderr;
        ensure!(stderr.contains(r"a\nforged") && !stderr.contains("\nforged"), "{stderr}");
    }
    Ok(())
}

#[test]
fn endless_trust_store_is_rejected_at_the_limit() -> Result<()> {
    let line = "topic list -X security.protocol=SSL -X ssl.truststore.location=/dev/zero";
    check_failure(line, &run_line("127.0.0.1:1", line, "")?, 2, &["the limit is 16 MiB"])
}

#[test]
fn load_says_that_it_writes_into_an_existing_topic() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let file = node.dir().join("load.yaml");

    for (setup, expected) in [
        ("setup: {topics: {t: {partitions: 1}}}", None),
        ("setup: {topics: {t: {partitions: 1}}}", Some("topic t already exists")),
        ("", Some("topic t is already in use")),
    ] {
        std::fs::write(&file, format!("scenarios: {{w: {{topic: t, iterations: 1}}}}\n{setup}\n"))?;

        let result = run_line(node.bootstrap(), &format!("load run {}", file.display()), "")?;

        check_failure(setup, &result, 0, expected.as_slice())?;
        ensure!(
            result.stderr.contains("writes its test records") == expected.is_some(),
            "{}",
            result.stderr
        );
    }
    Ok(())
}
