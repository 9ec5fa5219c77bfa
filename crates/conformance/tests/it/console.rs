//! `kafka-get-offsets` with every `--time` value, and the input and output of the console clients.

use anyhow::{Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java, tool_class};
use serde_json::json;

/// Writes three records, of which the second has the largest timestamp, and deletes the first.
fn setup_with_timestamps() -> Result<NodeFixture> {
    let mut setup = NodeFixture::start()?;
    setup.create_topic("times", 2)?;
    let records = json!([
        {"partition": 0, "value": "a", "timestamp": 1000},
        {"partition": 0, "value": "b", "timestamp": 5000},
        {"partition": 0, "value": "c", "timestamp": 3000},
    ]);
    setup.call(json!({"do": "produce", "topic": "times", "records": records}))?;
    setup.call(json!({"do": "deleteRecords", "topic": "times", "partition": 0, "before": 1}))?;
    Ok(setup)
}

#[test]
fn get_offsets_accepts_every_time_spec() -> Result<()> {
    ensure_java!();
    let mut setup = setup_with_timestamps()?;
    let (tool, bootstrap) = (tool_class("kafka-get-offsets")?, setup.node.bootstrap().to_owned());
    for (time, expected) in [
        ("-1", "times:0:3\ntimes:1:0"),
        ("latest", "times:0:3\ntimes:1:0"),
        ("-2", "times:0:1\ntimes:1:0"),
        ("earliest", "times:0:1\ntimes:1:0"),
        // A partition without a matching record is not printed.
        ("-3", "times:0:1"),
        ("max-timestamp", "times:0:1"),
        ("-4", "times:0:1\ntimes:1:0"),
        ("earliest-local", "times:0:1\ntimes:1:0"),
        ("-5", ""),
        ("latest-tiered", ""),
        ("-6", ""),
        ("earliest-pending-upload", ""),
        ("4000", "times:0:1"),
        ("2000", "times:0:1"),
        ("6000", ""),
    ] {
        let command = json!({"do": "tool", "class": tool, "arguments": ["--bootstrap-server", bootstrap, "--topic", "times", "--time", time]});
        let out = setup.call(command)?;
        assert_eq!(out["out"].as_str().map(str::trim), Some(expected), "--time {time}: {out}");
    }
    Ok(())
}

#[test]
fn get_offsets_filters_partitions() -> Result<()> {
    ensure_java!();
    let setup = setup_with_timestamps()?;
    for (filter, expected) in [
        (["--topic", "tim.*", "--partitions", "1"].as_slice(), "times:1:0"),
        (&["--topic-partitions", "times:0"], "times:0:3"),
        (&["--topic-partitions", "t.*:0-2"], "times:0:3\ntimes:1:0"),
    ] {
        assert_eq!(setup.tool_stdout("kafka-get-offsets", filter)?.trim(), expected, "{filter:?}");
    }
    Ok(())
}

#[test]
fn console_consumer_prints_the_requested_fields() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("lines", 1)?;
    let producer_args = [
        "--topic",
        "lines",
        "--reader-property",
        "parse.key=true",
        "--reader-property",
        "parse.headers=true",
        "--reader-property",
        "null.marker=NIL",
        "--command-property",
        "compression.type=zstd",
    ];
    let lines = "h1:v1,h2:v2\tk1\tone\nh1:v1\tNIL\ttwo\nNIL\tk3\tNIL\n";
    setup.tool_stdout_with_input("kafka-console-producer", &producer_args, lines)?;
    let properties = [
        "print.key=true",
        "print.offset=true",
        "print.partition=true",
        "print.headers=true",
        "print.timestamp=true",
        "key.separator=|",
        "headers.separator=;",
        "null.literal=nil",
    ];
    let mut consumer_args = vec!["--topic", "lines", "--from-beginning", "--max-messages", "3"];
    consumer_args.extend(["--group", "readers"]);
    consumer_args.extend(properties.iter().flat_map(|p| ["--formatter-property", p]));
    let out = setup.tool_stdout("kafka-console-consumer", &consumer_args)?;
    let rows: Vec<Vec<&str>> = out.lines().map(|l| l.split('|').collect()).collect();
    ensure!(rows.iter().all(|r| r[0].starts_with("CreateTime:")), "{out}");
    let rest: Vec<&[&str]> = rows.iter().map(|r| &r[1..]).collect();
    assert_eq!(
        rest,
        [
            ["Partition:0", "Offset:0", "h1:v1;h2:v2", "k1", "one"],
            ["Partition:0", "Offset:1", "h1:v1", "nil", "two"],
            ["Partition:0", "Offset:2", "NO_HEADERS", "k3", "nil"],
        ]
    );
    // The group has committed its offsets, so it only reads records produced after that.
    setup.tool_stdout_with_input(
        "kafka-console-producer",
        &["--topic", "lines"],
        "four\nfive\n",
    )?;
    let next = ["--topic", "lines", "--group", "readers", "--max-messages", "1"];
    assert_eq!(setup.tool_stdout("kafka-console-consumer", &next)?, "four\n");
    // The previous run committed its offset after `four`, so the group resumes at `five`.
    assert_eq!(setup.tool_stdout("kafka-console-consumer", &next)?, "five\n");
    let at = ["--topic", "lines", "--partition", "0", "--offset", "1", "--max-messages", "2"];
    assert_eq!(setup.tool_stdout("kafka-console-consumer", &at)?, "two\nnull\n");
    Ok(())
}
