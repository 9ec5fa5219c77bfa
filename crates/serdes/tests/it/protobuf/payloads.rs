//! Validation of payloads.

use ottla_serdes::{Budget, PayloadError};

use super::{schema, serialized, short, validate};

const PROTO3: &str = "3: message M { int32 a = 1; string s = 2; repeated sint64 v = 3; repeated float f = 4; M m = 5; \
    map<string, double> p = 6; bytes b = 7; E e = 1000; enum E { A = 0; } }";
const PROTO2: &str = "2: message M { required int32 a = 1; optional string s = 2; optional M m = 3; \
    repeated group G = 4 { required bool b = 1; } }";
const EDITION: &str = "e: option features.utf8_validation = NONE; message M { string s = 1; \
    string t = 2 [features.utf8_validation = VERIFY]; M m = 3 [features = { message_encoding: DELIMITED }]; }";

/// The schema, the payload, and part of the error if there is one.
const CASES: &[(&str, &[u8], &str)] = &[
    (PROTO3, b"", ""),
    (PROTO3, b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", ""),
    (
        PROTO3,
        b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        "a varint is longer than 10 bytes",
    ),
    (PROTO3, b"\x08", "message M, field a (1): the data ends inside a value"),
    (PROTO3, b"\x0a\x01\x00", "its type is int32, but the payload has a length-delimited value"),
    (PROTO3, b"\x12\x02\xc3\xa9\x3a\x01\xff", ""),
    (PROTO3, b"\x12\x01\xff", "field s (2): the string is not UTF-8"),
    (PROTO3, b"\x12\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", "the data ends inside a value"),
    (PROTO3, b"\x18\x01\x1a\x03\x80\x01\x02\x1a\x00", ""),
    (PROTO3, b"\x1a\x01\x80\x08\x01", "field v (3): the data ends inside a value"),
    (PROTO3, b"\x25abcd\x22\x08abcdefgh", ""),
    (PROTO3, b"\x22\x03abc", "field f (4): the data ends inside a value"),
    (
        PROTO3,
        b"\x2a\x04\x2a\x02\x10\x01",
        "field s (2): its type is string, but the payload has a varint",
    ),
    (PROTO3, b"\x2b\x2c", "its type is M, but the payload has a group"),
    (PROTO3, b"\x32\x0c\x0a\x01k\x11abcdefgh", ""),
    (PROTO3, b"\x32\x03\x0a\x01\xff", "message M.PEntry, field key (1): the string is not UTF-8"),
    (PROTO3, b"\xc0\x3e\x09", ""),
    // Unknown fields.
    (PROTO3, b"\x40\x01\x4a\x01\xff\x53\x5b\x08\x01\x5c\x54", ""),
    (PROTO3, b"\x53\x5c", "the start and the end of a group do not match"),
    (PROTO3, b"\x53", "do not match"),
    (PROTO3, b"\x00\x00", "message M: a tag has an invalid field number"),
    (PROTO3, b"\x47", "a tag has an invalid field number or wire type"),
    (PROTO3, b"\x88\x80\x80\x80\x10\x00", "a tag has an invalid field number"),
    (PROTO2, b"\x08\x01\x12\x01\xff\x23\x08\x01\x24", ""),
    (PROTO2, b"", "message M: the required field a is missing"),
    (PROTO2, b"\x1a\x02\x08\x01", "the required field a is missing"),
    (PROTO2, b"\x08\x01\x1a\x00", "the required field a is missing"),
    (PROTO2, b"\x08\x01\x23\x24", "message M.G: the required field b is missing"),
    (
        PROTO2,
        b"\x08\x01\x22\x02\x08\x01",
        "its type is G, but the payload has a length-delimited value",
    ),
    (EDITION, b"\x0a\x01\xff\x1b\x1c", ""),
    (EDITION, b"\x12\x01\xff", "the string is not UTF-8"),
    (EDITION, b"\x1a\x00", "the payload has a length-delimited value"),
];

#[test]
fn checks_the_wire_format() {
    for (text, payload, expected) in CASES {
        match validate(&short(text), &[], payload) {
            Ok(()) => assert_eq!(*expected, "", "{payload:?}"),
            Err(error) => assert!(
                !expected.is_empty() && error.to_string().contains(expected),
                "{payload:?}: {error}"
            ),
        }
    }
}

/// The text of a descriptor does not say that a field is a group.
#[test]
fn accepts_a_group_that_was_registered_as_a_descriptor() {
    let descriptor = schema(&serialized(&short(PROTO2)));

    assert_eq!(validate(&descriptor, &[], b"\x08\x01\x23\x08\x01\x24"), Ok(()));
}

#[test]
fn accepts_either_message_of_an_ambiguous_index() {
    let schema = short(
        "3: message M { map<bool, M> m = 1; message A { bool a = 1; } message B { float b = 1; } }",
    );

    assert_eq!(validate(&schema, &[0, 1], b"\x08\x01"), Ok(()));
    assert_eq!(validate(&schema, &[0, 1], b"\x0dabcd"), Ok(()));
    assert!(validate(&schema, &[0, 1], b"\x0a\x00").unwrap_err().to_string().contains("M.B"));
}

#[test]
fn stops_when_the_budget_is_spent() {
    let result = short(PROTO3).validate(&[], &b"\x08\x01".repeat(20), &mut Budget::new(10));

    assert_eq!(result, Err(PayloadError::TooComplex));
}
