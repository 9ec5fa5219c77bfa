//! Compares Kafka's three performance tools with ours: the same flags must print the same lines, apart from numbers.

use anyhow::{Result, ensure};
use ottla_conformance::{ToolRunner, ensure_java};

use super::{LoadFixture, start_node};

/// Masks numbers but keeps their format, so `12.345` becomes `N.ddd`. Omits periodic progress lines.
fn masked_output(text: &str) -> String {
    let lines = text.lines().filter(|line| {
        !line.ends_with("max latency.") && !line.contains('\t') && !line.starts_with("In steady")
    });
    let chars: Vec<char> = lines.collect::<Vec<_>>().join("\n").chars().collect();
    chars.chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit()).fold(
        String::new(),
        |masked, run| match run[0] {
            '0'..='9' if masked.ends_with("N.") => masked + &"d".repeat(run.len()),
            '0'..='9' => masked + "N",
            _ => masked + &String::from_iter(run),
        },
    )
}

#[test]
fn perf_tools_print_the_same_lines_as_kafka() -> Result<()> {
    ensure_java!();
    let node = start_node()?;
    let (load, mut java) =
        (LoadFixture::new(node.bootstrap(), "one\ntwo\n")?, ToolRunner::start(node.dir())?);
    let file = load.dir.path().join("plan.yaml").display().to_string();
    for (tool, args, expected) in [
        (
            "producer",
            "--topic t# --num-records 50 --record-size 9 --throughput -1 --producer-props bootstrap.servers=@ acks=1",
            "\n50 records sent",
        ),
        (
            "producer",
            "--topic t# --num-records 30 --payload-file FILE --throughput 500 --warmup-records 10 --bootstrap-server @",
            "20 steady state",
        ),
        (
            "producer",
            "--topic t# --num-records 20 --payload-monotonic --throughput -1 --transaction-duration-ms 5 --bootstrap-server @",
            "20 records",
        ),
        (
            "producer",
            "--topic t# --num-records 0 --payload-monotonic --throughput -1 --bootstrap-server @",
            "should be greater than zero",
        ),
        ("consumer", "--topic t# --messages 100 --timeout 60000 --bootstrap-server @", ", 100, "),
        (
            "consumer",
            "--include t[#] --num-records 100 --hide-header --date-format HH:mm --bootstrap-server @",
            ", 0.0005, ",
        ),
        (
            "consumer",
            "--num-records 1 --bootstrap-server @",
            "Exactly one of the following arguments is required: [topic], [include]",
        ),
        ("e2e", "@ e# 20 all 10", "Will create topic"),
        (
            "e2e",
            "--bootstrap-server @ --topic e# --num-records 5 --producer-acks 1 --record-size 1 --num-headers 2",
            "0\t",
        ),
    ] {
        let args =
            |side| args.replace('@', node.bootstrap()).replace('#', side).replace("FILE", &file);
        let name = if tool == "e2e" {
            "kafka-e2e-latency".to_owned()
        } else {
            format!("kafka-{tool}-perf-test")
        };
        let kafka =
            java.run(&name, &args("1").split(' ').map(String::from).collect::<Vec<_>>(), "")?;
        let ottla =
            load.run_expecting(kafka.code.unwrap_or(-1), &format!("{tool} {}", args("2")))?;
        assert_eq!(masked_output(&ottla.stdout), masked_output(&kafka.stdout), "{}", args("#"));
        for output in [ottla, kafka] {
            ensure!(
                output.stdout.contains(expected)
                    || output
                        .stderr
                        .split_whitespace()
                        .collect::<Vec<_>>()
                        .join(" ")
                        .contains(expected),
                "{expected}: {output:?}"
            );
        }
    }
    Ok(())
}
