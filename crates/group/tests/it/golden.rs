//! Compares every record that the coordinator writes with the same record written by Kafka 4.3.1.

use bytes::Bytes;
use ottla_testkit::{FieldEncoding, check_example, hex_dump};

use crate::script;

const SCRIPT: &str = "\
config delay=0
at 1000
commit g t-0:5@3:hello id=7
commit g t-1:6 retention=5000
offset-delete g t-0
join h instance=i
join h client=b v=3
at 1000
sync h i~1 gen=1 assign=i~1:one,b~2:two
leave h b~2 i~1/i
delete h
";

#[test]
fn records_match_kafka() {
    let expected_lines =
        include_str!("../golden/records.txt").lines().filter(|line| !line.starts_with('#'));
    let log = script::run_and_return_log(SCRIPT);
    assert_eq!(log.len(), expected_lines.clone().count());
    // The record names, in script order.
    let names = [
        "offset",
        "offset-expiring",
        "offset-gone",
        "group-new",
        "group",
        "group-empty",
        "group-gone",
    ];
    for (record, name) in log.iter().zip(names) {
        let line =
            expected_lines.clone().find(|line| line.split(' ').next() == Some(name)).unwrap();
        let hex = |bytes: Option<&Bytes>| bytes.map_or_else(|| "-".to_owned(), hex);
        let actual = format!("{name} {} {}", hex(record.key.as_ref()), hex(record.value.as_ref()));
        assert_eq!(actual, line);
    }
}

fn hex(bytes: &Bytes) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn format_doc_example_matches_offset_record() {
    let log = script::run_and_return_log("at 1000\ncommit readers orders-0:5@3:hello id=7");
    let key = [
        ("id", FieldEncoding::Int(2)),
        ("group", FieldEncoding::String),
        ("topic", FieldEncoding::String),
        ("partition", FieldEncoding::Int(4)),
    ];
    let value = [
        ("version", FieldEncoding::Int(2)),
        ("offset", FieldEncoding::Int(8)),
        ("leaderEpoch", FieldEncoding::Int(4)),
        ("metadata", FieldEncoding::CompactString),
        ("commitTimestamp", FieldEncoding::Int(8)),
        ("tagged fields", FieldEncoding::Uvarint),
        ("tag", FieldEncoding::Uvarint),
        ("length", FieldEncoding::Uvarint),
        ("topicId", FieldEncoding::Bytes(16)),
    ];
    let key = hex_dump(log[0].key.as_ref().unwrap(), &key);
    let value = hex_dump(log[0].value.as_ref().unwrap(), &value);
    check_example("group.md", "offset", &format!("key\n{key}\nvalue\n{value}"));
}
