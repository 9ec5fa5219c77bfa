//! `ottla produce`: JSON input, separators, and input that is too large.

use std::time::Duration;

use anyhow::Result;
use ottla_testkit::{Cluster, NodeOptions, wait_until};

use crate::support::{binary, check_failure, check_line, run_line, running_node};

#[test]
fn json_output_of_consume_is_copied_exactly() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str, stdin: &str, text| check_line(node.bootstrap(), line, stdin, text);
    run("topic create copy -p 2 -c retention.ms=-1", "", "")?;
    let records = concat!(
        r#"{"topic":"copy","partition":1,"offset":0,"timestamp_ms":1700000000000,"key":"k","value":"a\r\nü","headers":[["h","1"],["h",null]]}"#,
        "\n",
        r#"{"topic":"copy","partition":1,"offset":1,"timestamp_ms":5,"key_base64":"/wA=","value_base64":"/g==","headers":[["b","�"]],"headers_base64":[["Yg==","/w=="]]}"#,
        "\n",
        r#"{"topic":"copy","partition":1,"offset":2,"timestamp_ms":7,"key":"","value":null,"headers":[]}"#,
        "\n",
    );
    let saved_on_windows = format!("\u{feff}{}", records.replace('\n', "\r\n\r\n"));
    run("produce copy --input json --keep-partition", &saved_on_windows, "")?;
    assert_eq!(run("consume copy --offset :end --json", "", "")?, records);
    run("produce copy", records, "use --input json")?;
    let invalid = run_line(node.bootstrap(), "produce copy -i json", "{\"value\":\"v\"}\n\n{")?;
    check_failure("invalid JSON", &invalid, 2, &["line 3: invalid JSON", "1 record delivered"])
}

#[test]
fn separators_and_new_topics_are_not_silently_wrong() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str, stdin, text| check_line(node.bootstrap(), line, stdin, text);
    run("topic create orders -p 1", "", "")?;
    run(r"produce orders -K \t", "a\t1\n\n", "")?;
    run(r"produce orders -K \t", "b\t2\rc\t3\r", "each carriage return ends a record")?;
    run(r"produce orders -K : -D \0", "d:4\n\0", "")?;
    assert_eq!(run("consume orders --offset :end -f %k=%v,", "", "")?, "a=1,b=2,c=3,d=4\n,");
    run("produce orders", "a\n\n", "line 2: a blank line is sent as an empty record")?;
    run("produce orders -X acks=0", "a\n", "lost records are not reported")?;
    // The command would outlast the test's timeout if it waited for the linger time.
    run("produce orders -X linger.ms=100s", "a\n", "")?;
    run("produce ordres", "", "")?;
    run(
        "produce ordres",
        "a\n",
        "so the broker created it with 1 partition; did you mean orders?",
    )?;
    Ok(())
}

#[test]
fn oversized_input_is_rejected_with_the_reason() -> Result<()> {
    let options = NodeOptions::default().with_property("socket.request.max.bytes", "1500000");
    let node = running_node(options)?;
    check_line(node.bootstrap(), "topic create t -p 1", "", "")?;
    let large = "x".repeat(2_000_000);
    for (line, stdin, code, expected) in [
        ("produce t", large.as_str(), 1, "line 1: record of 2000000 bytes is larger than"),
        ("produce t -P /dev/zero --max-line-size 2MB", "", 1, "line 1: the line is too large"),
        ("produce t -P /dev/zero --whole", "", 1, "more than 100000000 bytes"),
        ("topic list -F /dev/zero", "", 2, "the limit is 16 MiB"),
        ("server /dev/zero", "", 6, "the limit is 16 MiB"),
    ] {
        check_failure(line, &run_line(node.bootstrap(), line, stdin)?, code, &[expected])?;
    }
    // The limit of a topic applies after compression.
    check_line(node.bootstrap(), "produce t -X compression.codec=zstd", &large, "")?;
    Ok(())
}

#[test]
fn text_input_takes_keys_and_reports_a_conversion() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |line: &str, stdin, text| check_line(node.bootstrap(), line, stdin, text);
    run("topic create t -p 1", "", "")?;
    for (options, stdin) in [("-k a", "1\n"), ("-K :", "b:2\n"), ("--whole", "3")] {
        check_line(node.bootstrap(), &format!("produce t --input text {options}"), stdin, "")?;
        let json = run_line(node.bootstrap(), &format!("produce t --input json {options}"), "")?;
        check_failure(options, &json, 2, &["--input json cannot be used with"])?;
    }
    let file = node.dir().join("utf16.txt");
    std::fs::write(&file, b"\xff\xfe4\0;\x005\0")?;
    let from_file = format!("produce t -P {}", file.display());
    run(&format!("{from_file} -D ;"), "", "UTF-16 byte order mark, and is converted")?;
    // Lines are text, so converting them needs no warning.
    run(&from_file, "", "")?;
    let records = run("consume t --offset :end -f %k=%v,", "", "")?;
    assert_eq!(records, "a=1,b=2,=3,=4,=5,=4;5,");
    Ok(())
}

#[test]
fn retries_limit_the_attempts() -> Result<()> {
    binary();
    let cluster = Cluster::start(3, &[])?;
    let brokers = cluster.bootstrap_of(1);
    check_line(brokers, "topic create t -p 1 -r 3 -c min.insync.replicas=3", "", "")?;
    cluster.stop_node(3)?;
    // Without the limit, the command would retry for longer than the test's timeout.
    for config in ["retries=0", "message.send.max.retries=2"] {
        let line = format!("produce t --timeout 5m -X {config}");
        // While the leader moves, the last attempt may fail with another error.
        wait_until(&line, Duration::from_secs(20), || {
            run_line(brokers, &line, "a\n")
                .is_ok_and(|it| it.code == Some(1) && it.stderr.contains("NOT_ENOUGH_REPLICAS"))
        })?;
    }
    Ok(())
}
