//! The validation of payloads, by example.

use super::{parse, validate, with_field};

const INTS: &str = r#"{"type":"array","items":"int"}"#;
const NULLS: &str = r#"{"type":"array","items":"null"}"#;
const FLAGS: &str = r#"{"type":"map","values":"boolean"}"#;
const ENUM: &str = r#"{"type":"enum","name":"E","symbols":["A","B"]}"#;

#[test]
fn accepts_valid_payloads() {
    let cases: &[(&str, &[u8])] = &[
        (r#""null""#, b""),
        (r#""int""#, b"\xff\xff\xff\xff\x0f"),
        (r#""int""#, b"\x80\x00"),
        (r#""long""#, b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (r#""string""#, b"\x04\xc3\xa9"),
        (r#""bytes""#, b"\x02\xff"),
        (ENUM, b"\x02"),
        (INTS, b"\x02\x01\x03\x06\x01\x80\x01\x00"),
        (NULLS, b"\xd0\x0f\x00"),
        (FLAGS, b"\x02\x02k\x01\x00"),
        (r#"["null","R"]"#, b"\x02\x02\x00"),
    ];

    for (field_type, payload) in cases {
        assert_eq!(validate(&parse(&with_field(field_type)), payload), Ok(()), "{field_type}");
    }
}

#[test]
fn rejection_names_the_field_and_the_rule() {
    let cases: &[(&str, &[u8], &str)] = &[
        (r#""null""#, b"\x00", "the top level, near byte 0: the payload continues"),
        (r#""boolean""#, b"\x02", "field `f`, near byte 1: a boolean"),
        (r#""int""#, b"\xff\xff\xff\xff\x1f", "32 bits"),
        (r#""int""#, b"\x80\x80\x80\x80\x80\x00", "32 bits"),
        (r#""long""#, b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", "64 bits"),
        (r#""double""#, b"1234567", "ends before"),
        (r#""bytes""#, b"\x01", "negative"),
        (r#""bytes""#, b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01", "ends before"),
        (r#""string""#, b"\x02\xff", "UTF-8"),
        (ENUM, b"\x04", "no symbol"),
        (ENUM, b"\x01", "no symbol"),
        (INTS, b"\x02\x01", "ends before"),
        (INTS, b"\x01\x04\x01\x00", "size of the block"),
        (INTS, b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01\x00", "field `f[]`, near byte 11"),
        (FLAGS, b"\x02\x02\xff\x01\x00", "field `f{}`, near byte 3: a string"),
        (r#"["null","R"]"#, b"\x02\x04", "field `f.f`, near byte 2: the union has no branch"),
        ("[]", b"\x00", "no branch"),
    ];

    for (field_type, payload, expected) in cases {
        let error = validate(&parse(&with_field(field_type)), payload).unwrap_err().to_string();
        assert!(error.contains(expected), "{field_type}: {error}");
    }
}

#[test]
fn top_level_bytes_have_no_length() {
    assert_eq!(validate(&parse(r#""bytes""#), b"\x01 any bytes"), Ok(()));
}
