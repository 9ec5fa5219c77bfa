//! Compares Kafka's three performance tools with ours: the same flags must print the same lines, apart from the
//! numbers.

use anyhow::{Result, ensure};
use ottla_conformance::{Tools, ensure_java};

use super::{Load, node};

/// Replaces each number with `N` and each decimal place with `d`. Omits periodic progress lines.
fn shape(text: &str) -> String {
    let lines = text.lines().filter(|line| {
        !line.ends_with("max latency.") && !line.contains('\t') && !line.starts_with("In steady")
    });
    let letters: Vec<char> = lines.collect::<Vec<_>>().join("\n").chars().collect();
    letters.chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit()).fold(
        String::new(),
        |shape, run| match run[0] {
            '0'..='9' if shape.ends_with("N.") => shape + &"d".repeat(run.len()),
            '0'..='9' => shape + "N",
            _ => shape + &String::from_iter(run),
        },
    )
}

#[test]
fn they_print_what_kafkas_print() -> Result<()> {
    ensure_java!();
    let node = node()?;
    let (load, mut java) =
        (Load::new(node.bootstrap(), "one\ntwo\n")?, Tools::start(node.folder())?);
    let file = load.folder.path().join("plan.yaml").display().to_string();
    for (tool, words, has) in [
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
        let words =
            |side| words.replace('@', node.bootstrap()).replace('#', side).replace("FILE", &file);
        let name = if tool == "e2e" {
            "kafka-e2e-latency".to_owned()
        } else {
            format!("kafka-{tool}-perf-test")
        };
        let theirs =
            java.run(&name, &words("1").split(' ').map(String::from).collect::<Vec<_>>(), "")?;
        let ours = load.ends_with(theirs.code.unwrap_or(-1), &format!("{tool} {}", words("2")))?;
        assert_eq!(shape(&ours.stdout), shape(&theirs.stdout), "{}", words("#"));
        for ran in [ours, theirs] {
            ensure!(
                ran.stdout.contains(has)
                    || ran.stderr.split_whitespace().collect::<Vec<_>>().join(" ").contains(has),
                "{has}: {ran:?}"
            );
        }
    }
    Ok(())
}
