//! The smallest history with each anomaly, and similar histories that are correct.

#![allow(clippy::unwrap_used, reason = "test code fails by panicking")]

use ottla_history::{Operation, check};
use ottla_testkit::scaled;

/// Parses a history with one operation per line: `1 acked 0:7@3` means that client 1 sent value 7 to partition 0, where
/// it got offset 3.
fn history(script: &str) -> Vec<Operation> {
    let line = |(at, line): (usize, &str)| {
        let mut words = line.split_ascii_whitespace();
        let (client, verb) = (words.next().unwrap(), words.next().unwrap());
        let (begun, ended) = (at * 10, at * 10 + 5);
        let rows: Vec<String> = words
            .map(|word| {
                let (partition, rest) = word.split_once(':').unwrap();
                match (verb, rest.split_once('@')) {
                    ("poll", Some((value, offset))) => format!("[{partition},{offset},{value}]"),
                    (_, Some((value, offset))) => format!("[{partition},{value},{offset}]"),
                    ("acked" | "failed" | "unknown", None) => format!("[{partition},{rest},null]"),
                    (_, None) => format!("[{partition},{rest}]"),
                }
            })
            .collect();
        let (key, outcome) = match verb {
            "acked" | "failed" | "unknown" => ("send", Some(verb)),
            "commit" => ("commit", Some("acked")),
            "commit?" => ("commit", Some("unknown")),
            other => (other, None),
        };
        let outcome = outcome.map_or(String::new(), |text| format!(r#","outcome":"{text}""#));
        let rows = rows.join(",");
        let line = format!(
            r#"{{"client":{client},"begun":{begun},"ended":{ended},"{key}":[{rows}]{outcome}}}"#
        );
        Operation::parse_line(&line).unwrap()
    };
    script.lines().map(str::trim).filter(|line| !line.is_empty()).enumerate().map(line).collect()
}

/// The anomalies in a history, as `name` or `name*times`.
fn anomalies_in(script: &str) -> String {
    let report = check(&history(script));
    let name = |(anomaly, count): (&ottla_history::Anomaly, &u64)| match count {
        1 => anomaly.name().to_owned(),
        _ => format!("{}*{count}", anomaly.name()),
    };
    report.counts().iter().map(name).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_anomaly_is_found() {
    for (script, expected) in [
        ("1 acked 0:7@0\n1 acked 0:8@1\n2 poll 0:8@1", "lost-write"),
        ("1 acked 0:7@0\n1 acked 0:8@1\n2 poll 0:7@0", "unseen"),
        ("1 acked 0:7\n2 poll", "unseen"),
        ("1 acked 0:7@0\n2 poll 0:7@0 0:7@1", "duplicate"),
        ("1 unknown 0:7\n2 poll 0:7@0\n3 poll 1:7@0", "duplicate"),
        ("1 acked 0:7@0\n1 unknown 0:8\n2 poll 0:8@0\n3 poll 0:7@0", "inconsistent-offsets"),
        ("1 failed 0:7\n2 poll 0:7@0", "aborted-read"),
        ("2 poll 0:7@0\n3 poll 0:7@0", "phantom"),
        ("1 acked 0:7@1\n1 acked 0:8@0\n2 poll 0:8@0 0:7@1", "nonmonotonic-send"),
        ("1 acked 0:7@1 0:8@0\n2 poll 0:8@0 0:7@1", "int-nonmonotonic-send"),
        ("1 acked 0:7@0 0:8@1\n2 poll 0:7@0 0:8@1\n2 poll 0:8@1", "nonmonotonic-poll"),
        ("1 acked 0:7@0 0:8@1\n2 poll 0:8@1 0:7@0", "int-nonmonotonic-poll"),
        ("1 acked 0:7@0 0:8@1 0:9@2\n3 poll 0:8@1\n2 poll 0:7@0\n2 poll 0:9@2", "poll-skip"),
        ("1 acked 0:7@0 0:8@1 0:9@2\n3 poll 0:8@1\n2 poll 0:7@0 0:9@2", "int-poll-skip"),
        ("1 commit 0:5\n1 commit 0:9\n2 committed 0:5", "lost-commit"),
        ("1 commit 0:5\n2 committed 0:4", "lost-commit"),
    ] {
        assert_eq!(anomalies_in(script), expected, "{script}");
    }
}

#[test]
fn correct_histories_have_no_anomalies() {
    for script in [
        "",
        // A record without a response may or may not be in the log.
        "1 unknown 0:7\n1 unknown 0:8\n2 poll 0:8@0",
        "1 failed 0:7\n1 acked 0:8@0\n2 poll 0:8@0",
        // Control records occupy offsets but have no value.
        "1 acked 0:7@0\n1 acked 0:8@2\n2 poll 0:7@0\n2 poll 0:8@2",
        // After an assignment a client may start at any offset.
        "1 acked 0:7@0 0:8@1\n2 poll 0:7@0 0:8@1\n2 assign\n2 poll 0:7@0",
        // Partitions are independent of each other.
        "1 acked 0:7@5 1:8@0\n2 poll 0:7@5 1:8@0",
        "1 commit 0:5\n2 committed 0:5\n1 commit 0:3\n2 committed 0:3",
        "1 commit? 0:9\n1 commit 0:5\n2 committed 0:9",
        "1 commit? 0:3\n1 commit 0:5\n2 committed 0:3",
    ] {
        assert_eq!(anomalies_in(script), "", "{script}");
    }
}

#[test]
fn a_report_counts_and_shows_examples() {
    let report = check(&history(
        "1 acked 0:7@0 0:8@1\n1 failed 0:9\n1 unknown 0:10\n2 poll 0:8@1\n3 poll 0:8@1",
    ));
    assert_eq!(
        report.to_string(),
        "2 acknowledged, 1 failed, 1 unknown, 1 read\nlost-write: 1\n  client 1, partition 0, offset 0, value 7"
    );
    assert_eq!(report.read_times.iter().next(), Some((&2, &1)));
    assert!(!report.has_only_anomalies(&[]));
    assert!(report.has_only_anomalies(&[ottla_history::Anomaly::LostWrite]));
}

/// The history is so large that a quadratic check would not finish.
#[test]
fn check_scales_to_millions_of_records() {
    use ottla_history::{ClientId, OperationKind, Outcome, Read, Sent, Value};
    use ottla_types::{MonoTime, Offset, PartitionIndex};
    let operation = |client, deed| Operation {
        client: ClientId(client),
        begun: MonoTime::ZERO,
        ended: MonoTime::ZERO,
        deed,
    };
    let location = |at: u64| (PartitionIndex(u32::try_from(at % 8).unwrap()), Offset(at / 8));
    let records = scaled(1_000_000);
    let sends = (0..records).map(|at| {
        let (partition, offset) = location(at);
        let sent = Sent { partition, value: Value(at), offset: Some(offset) };
        operation(1, OperationKind::Send(vec![sent], Outcome::Acked))
    });
    let polls = (0..records).map(|at| {
        let (partition, offset) = location(at);
        operation(2, OperationKind::Poll(vec![Read { partition, offset, value: Value(at) }]))
    });
    let report = check(&sends.chain(polls).collect::<Vec<_>>());
    assert!(report.has_only_anomalies(&[]), "{report}");
    assert_eq!((report.acked, report.read_times[&1]), (scaled(1_000_000), scaled(1_000_000)));
}
