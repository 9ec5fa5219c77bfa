//! Tests that the registry's checks detect each kind of violation, and accept similar legitimate histories.

use bytes::Bytes;
use ottla_types::{NodeId, Offset};

use super::*;
use crate::combined::violation::ViolationKind::{self, *};

/// Calls are separated by semicolons, and a call that starts with `&` overlaps the next one. A version is written
/// `SUBJECT/NUMBER/ID/SCHEMA`, and a schema `L1` or `T1` by its kind. In a listing, `-` marks a soft-deleted version.
const HISTORIES: &[(&str, Option<ViolationKind>)] = &[
    // An id or a version names one schema.
    ("put a L1 = a/1/1/L1; put b L1 = b/1/1/L1; put :.c:a L2 = :.c:a/1/1/L2", None),
    ("put a L1 = a/1/1/L1; put b L2 = b/1/1/L2", Some(ReusedSchemaId)),
    ("put a L1 = a/1/1/L1; id a 1 = L2", Some(ReusedSchemaId)),
    ("put a L1 = a/1/1/L1; put a L2 = a/1/2/L2", Some(ReusedSchemaId)),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; put a L2 = a/1/2/L2", Some(ReusedSchemaId)),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; hard a 1 = ok; put a L2 = a/1/2/L2", None),
    (
        "put a L1 = a/1/1/L1; soft a 1 = ok; hard a 1 = ok; put a L2 = a/1/1/L2",
        Some(ReusedSchemaId),
    ),
    (
        "put a L1 = a/1/1/L1; put a L2 = a/1/2/L2; soft a * = ok; hard a * = ok",
        Some(ReusedSchemaId),
    ),
    (
        "put a L1 = a/1/1/L1; soft a 1 = ok; put a L1 = a/2/1/L1; soft a 2 = ok; hard a 2 = ok; put a L2 = a/1/2/L2",
        None,
    ),
    // A write is checked against all earlier ones.
    ("& put a L1 = a/1/1/L1; put a T2 = rejected", None),
    ("& put a L1 = a/1/1/L1; put a T2 = a/2/2/T2", Some(IncompatibleSchemas)),
    ("put a L1 = a/1/1/L1; soft a 1 = doubt; put a T2 = a/2/2/T2", None),
    ("put a L1 = a/1/1/L1; soft a 1 = rejected; put a T2 = a/2/2/T2", Some(IncompatibleSchemas)),
    // An error that says that nothing was changed is true.
    ("put a L1 = doubt; put a L2 = none; list = a/1/1/L1 a/2/2/L2", None),
    ("put a L1 = doubt; list =", None),
    ("put a L1 = rejected; list = a/1/1/L1", Some(PhantomSchema)),
    ("get a 1 = a/1/1/L1; put a L1 = a/1/1/L1", Some(PhantomSchema)),
    ("put a L1 = a/1/1/L1; soft a 1 = rejected; list = -a/1/1/L1", Some(LostSchema)),
    // No 404 follows an acknowledgement.
    ("put a L1 = a/1/1/L1; id a 1 = 404", Some(LostSchema)),
    ("put a L1 = a/1/1/L1; get a 1 = 404", Some(LostSchema)),
    ("put a U1 = a/1/7/U1; id a 7 = 404", Some(LostSchema)),
    ("put a L1 = a/1/1/L1; id a 1 = rejected; id a 2 = 404; id :.c:a 1 = 404; get a 2 = 404", None),
    ("& put a L1 = a/1/1/L1; id a 1 = 404", None),
    ("put a L1 = a/1/1/L1; & get a 1 = 404; soft a * = ok", None),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; id a 1 = 404", Some(LostSchema)),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; hard a 1 = none; id a 1 = 404", None),
    ("soft a * = doubt; put a L1 = a/1/1/L1; get a 1 = 404", Some(LostSchema)),
    ("soft a * = none; put a L1 = a/1/1/L1; get a 1 = 404", None),
    // A listing has the effect of every acknowledged write.
    ("put a L1 = a/1/1/L1; list =", Some(LostSchema)),
    ("put a L1 = doubt; list = a/1/1/L1; list =", Some(LostSchema)),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; list = -a/1/1/L1", None),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; list =", Some(LostSchema)),
    ("put a L1 = a/1/1/L1; soft a * = ok; list = a/1/1/L1", Some(LostSchema)),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; hard a 1 = ok; list = -a/1/1/L1", Some(LostSchema)),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; put a L1 = a/2/1/L1; list = a/2/1/L1", None),
    ("put a L1 = a/1/1/L1; soft a 1 = ok; hard a 1 = ok; put a L1 = none; list = a/1/1/L1", None),
];

#[test]
fn each_violation_of_a_history_is_detected() {
    for (text, expected) in HISTORIES {
        let mut history = RegistryHistory::default();
        let mut pending = Vec::new();

        for call in text.split("; ") {
            let (request, response) = call.trim_start_matches("& ").split_once(" =").unwrap();
            let request = parse_request(request);
            pending.push((history.start(NodeId(1), request), parse_response(request, response)));

            if !call.starts_with('&') {
                pending.drain(..).for_each(|(index, response)| history.finish(index, response));
            }
        }

        let result = history.check();
        assert_eq!(result.as_ref().err().map(|it| it.kind), *expected, "{text}: {result:?}");
    }
}

fn parse_request(text: &'static str) -> Request {
    match Vec::from_iter(text.split(' '))[..] {
        ["put", subject, schema] => Request::Register(subject, parse_schema(schema)),
        ["id", subject, id] => Request::ReadId(context_of(subject), id.parse().unwrap()),
        ["get", subject, number] => Request::ReadVersion(subject, number.parse().unwrap()),
        [kind, subject, number] => Request::Delete(Deletion {
            subject,
            number: number.parse().ok(),
            is_permanent: kind == "hard",
        }),
        _ => Request::List,
    }
}

fn parse_response(request: Request, text: &'static str) -> Response {
    match (request, text.trim()) {
        (_, "ok") => Response::Deleted,
        (_, "404") => Response::NotFound,
        (_, "rejected") => Response::Rejected(String::new()),
        (_, "doubt") => Response::InDoubt(String::new()),
        (_, "none") => Response::Missing,
        (Request::ReadId(..), schema) => Response::Schema(parse_schema(schema)),
        (Request::List, versions) => {
            let words = || versions.split_whitespace();
            Response::Listing(Listing {
                live: words().filter(|it| !it.starts_with('-')).map(parse_version).collect(),
                deleted: words().filter_map(|it| it.strip_prefix('-')).map(parse_version).collect(),
            })
        }
        (_, version) => Response::Version(parse_version(version)),
    }
}

fn parse_version(text: &'static str) -> Version {
    let parts = Vec::from_iter(text.split('/'));

    Version {
        subject: parts[0],
        number: parts[1].parse().unwrap(),
        id: parts[2].parse().unwrap(),
        schema: parse_schema(parts[3]),
    }
}

fn parse_schema(text: &str) -> Schema {
    let kind = match &text[..1] {
        "L" => SchemaKind::Long,
        "T" => SchemaKind::Text,
        _ => SchemaKind::Unparsable,
    };
    Schema { kind, serial: text[1..].parse().unwrap() }
}

#[test]
fn only_records_in_confluents_format_are_accepted() {
    let key = r#"{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}"#;
    let value = r#"{"subject":"a","version":1,"id":1,"schema":"\"long\"","deleted":false}"#;
    assert!(check_record(key.as_bytes(), Some(value.as_bytes())).is_ok());
    assert!(check_record(key.as_bytes(), None).is_ok());

    for (old, new) in [
        ("SCHEMA", "HIGHEST_ID"),
        (r#""magic":1"#, r#""magic":0"#),
        (r#""magic":1"#, r#""magic":1,"seq":5"#),
        (r#""subject":"a","version":1,"m"#, r#""version":1,"subject":"a","m"#),
        (r#""version":1"#, r#""version":"1""#),
        (r#""version":1,"id""#, r#""version":2,"id""#),
        (r#""id":1"#, r#""id":2147483648"#),
        (r#","deleted":false"#, ""),
        ("1}", "1"),
        ("false}", "false"),
    ] {
        let result = check_record(
            key.replace(old, new).as_bytes(),
            Some(value.replace(old, new).as_bytes()),
        );
        assert_eq!(result.err().map(|it| it.kind), Some(UnreadableSchemaRecord), "{old}: {new}");
    }
}

#[test]
fn each_violation_of_a_validated_partition_is_detected() {
    // The valid values are a, b and c. The first two are acknowledged at these offsets.
    for (offsets, log, expected) in [
        ([0, 1], "ab", None),
        ([0, 1], "abc", None),
        ([0, 2], "axb", Some(PhantomRecord)),
        ([0, 1], "ac", Some(LostRecord)),
        ([1, 0], "ba", Some(Reordering)),
    ] {
        let mut records = ValidatedRecords::default();
        ["a", "b", "c"].into_iter().for_each(|value| records.register(value.into()));
        (0..).zip(offsets).for_each(|(index, offset)| records.acknowledge(index, Offset(offset)));

        let values = log.bytes().map(|byte| Bytes::from(vec![byte]));
        let result = records.check(&(0..).map(Offset).zip(values).collect());
        assert_eq!(result.err().map(|it| it.kind), expected, "{log}");
    }
}
