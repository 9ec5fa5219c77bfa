//! Descriptors as input and as output.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ottla_serdes::{Import, Origin};

use super::{SHOP, delimited, parse, schema, serialized, short, validate};

/// Compiled by protoc, in the form that Python's serializer sends.
const SENSOR: &str = include_str!("sensor.base64");

#[test]
fn prints_a_descriptor_in_confluents_layout() {
    assert_eq!(schema(SENSOR).render(), include_str!("sensor.rendered.txt").replace('·', " "));
}

#[test]
fn a_descriptor_survives_being_stored() {
    let stored = schema(SENSOR).render();

    assert_eq!(schema(&serialized(&schema(&stored))).render(), stored);
}

#[test]
fn a_descriptor_can_be_an_import() {
    let text = "import 'sensor.proto'; message M { optional iot.Reading.Place p = 1; }";
    let schema = parse(text, &[Import::new("sensor.proto", SENSOR)], Origin::New).unwrap();

    assert!(validate(&schema, &[], &delimited(1, &[8, 1])).is_err());
}

#[test]
fn serializing_keeps_the_meaning() {
    let cases = [
        "3: message M { optional int32 a = 1; int32 _a = 2; oneof o { M b = 3; } map<sint32, E> c = 4; } \
         enum E { A = 0; }",
        "2: message M { required bytes a = 1 [default = '\\0\\n\\xff']; extensions 5 to max; } \
         extend M { repeated M b = 5; }",
        "2: enum E { reserved -3 to -1, 7 to max; A = 1 [deprecated = true]; } \
         message M { optional E e = 1 [default = A]; }",
        "3: import public 'google/protobuf/empty.proto'; \
         service S { rpc A (stream google.protobuf.Empty) returns (google.protobuf.Empty); }",
        "edition = '2024'; export message M { int32 a = 1 [features = { field_presence: LEGACY_REQUIRED }]; }",
    ];
    for text in cases {
        let original = short(text);
        assert_eq!(schema(&serialized(&original)).normalize(), original.normalize());
    }
}

#[test]
fn serializing_merges_confluents_options_and_drops_custom_ones() {
    let text = schema(&serialized(&schema(SHOP))).render();

    assert!(
        text.contains(
            "option (confluent.message_meta) = {\n    tags: [\n      \"a\",\n      \"b\"\n"
        ),
        "{text}"
    );
    assert!(!text.contains("(audit)"));
}

/// Python's descriptor pool rejects a proto3 enum that begins with another number.
#[test]
fn an_open_enum_is_serialized_with_zero_first() {
    let normalized = short("3: enum E { A = 0; B = -1; }").normalize();

    assert!(schema(&serialized(&schema(&normalized))).render().contains("A = 0;\n  B = -1;"));
}

#[test]
fn rejects_invalid_descriptors() {
    let field = [&delimited(1, b"a")[..], &[0x18, 1, 0x28, 5, 0x48, 3]].concat();
    let cases = [
        (vec![0x22, 9, 0], "the data ends inside a value"),
        (delimited(4, &delimited(1, b"A {} message B")), "is not a valid name"),
        (delimited(12, b"proto9"), "its syntax or edition is unknown"),
        (
            delimited(4, &[delimited(1, b"M"), delimited(2, &field)].concat()),
            "a oneof that does not exist",
        ),
    ];
    for (bytes, expected) in cases {
        let error = parse(&BASE64_STANDARD.encode(bytes), &[], Origin::New).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn message_indexes_select_a_message() {
    let text = short(
        "3: package p; enum E { X = 0; } message A { map<bool, A> m = 1; message B {} } message C {}",
    );
    let sensor = schema(SENSOR);
    let reexport = schema("import public 'google/type/date.proto';");

    let cases: [(_, &[u32], _); 11] = [
        (&text, &[], Some("p.A")),
        (&text, &[1], Some("p.C")),
        (&text, &[2], None),
        // Java's serializer does not count the entry of a `map`, and Python's does.
        (&text, &[0, 0], Some("p.A.B")),
        (&text, &[0, 1], Some("p.A.B")),
        (&text, &[0, 2], None),
        (&text, &[u32::MAX], None),
        (&sensor, &[0, 0], None),
        (&sensor, &[0, 1], Some("iot.Reading.Place")),
        (&sensor, &[0, 1, 0], None),
        (&reexport, &[0], Some("google.type.Date")),
    ];
    for (schema, indexes, expected) in cases {
        assert_eq!(schema.record_name(indexes), expected, "{indexes:?}");
        assert_eq!(validate(schema, indexes, &[]).is_ok(), expected.is_some(), "{indexes:?}");
    }
}
