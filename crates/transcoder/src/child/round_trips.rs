//! Encodes JSON and decodes it again, through the conversions that the parent requests.

use serde_json::json;

use super::*;

fn schema(text: &str) -> SchemaText {
    SchemaText { text: text.to_owned(), references: Vec::new() }
}

fn encode_avro(text: &str, json: &str) -> Output {
    compile(ConversionSpec::EncodeAvro(schema(text)))?(json.as_bytes())
}

fn encode_protobuf(text: &str, message: Option<&str>, json: &str) -> Output {
    let message = message.map(str::to_owned);

    compile(ConversionSpec::EncodeProtobuf { schema: schema(text), message })?(json.as_bytes())
}

fn decode(spec: ConversionSpec, payload: &[u8]) -> String {
    String::from_utf8(compile(spec).unwrap()(payload).unwrap()).unwrap()
}

/// The type of an Avro logical type, as in `long timestamp-millis`.
fn logical(name: &str) -> String {
    let (underlying, logical) = name.split_once(' ').unwrap();

    json!({"type": underlying, "logicalType": logical}).to_string()
}

const DECIMAL: &str = r#"{"type":"bytes","logicalType":"decimal","precision":5,"scale":2}"#;
const EVENT: &str = r#"["null",
    {"type":"record","name":"a.Created","fields":[{"name":"id","type":"int"}]},
    {"type":"record","name":"a.Deleted","fields":[{"name":"id","type":"int"}]},
    {"type":"record","name":"a.Moved","fields":[{"name":"to","type":"int"}]},
    {"type":"map","values":"int"}]"#;
const ORDER: &str = r#"{"type":"record","name":"Order","namespace":"shop","fields":[
    {"name":"id","type":"long"},
    {"name":"items","default":[],"type":{"type":"array","items":
        {"type":"record","name":"Item","fields":[{"name":"doc","type":"int"}]}}},
    {"name":"gift","type":["Item","null"],"default":{"doc":7}},
    {"name":"tag","type":"bytes","default":"\u00ff"}]}"#;

#[test]
fn avro_takes_back_what_it_prints() {
    let fixed =
        r#"{"type":"fixed","name":"F","size":3,"logicalType":"decimal","precision":6,"scale":1}"#;
    let uuid = r#"{"type":"fixed","name":"U","size":16,"logicalType":"uuid"}"#;
    let duration = r#"{"type":"fixed","name":"D","size":12,"logicalType":"duration"}"#;

    for (text, json, bytes) in [
        (r#""null""#, "null", &b""[..]),
        (r#""int""#, "-2147483648", b"\xff\xff\xff\xff\x0f"),
        (r#""long""#, "9223372036854775807", b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (r#""float""#, "0.1", b"\xcd\xcc\xcc\x3d"),
        (r#""double""#, r#""-inf""#, b"\0\0\0\0\0\0\xf0\xff"),
        (r#""bytes""#, r#""/wA=""#, b"\xff\0"),
        (r#"{"type":"enum","name":"E","symbols":["A","B"]}"#, r#""B""#, b"\x02"),
        (r#"{"type":"map","values":"boolean"}"#, r#"{"a":true}"#, b"\x02\x02a\x01\0"),
        (r#"["bytes","string"]"#, r#""abcd""#, b"\x02\x08abcd"),
        (r#"["float","double","long"]"#, "3", b"\x04\x06"),
        (r#"["int","double"]"#, "2.0", b"\x02\0\0\0\0\0\0\0\x40"),
        (
            r#"["int",{"type":"map","values":"int"}]"#,
            r#"{"map":{"int":1}}"#,
            b"\x02\x02\x06int\x02\0",
        ),
        (r#"["null","string","bytes"]"#, r#"{"bytes":"YQ=="}"#, b"\x04\x02a"),
        (r#"["string","bytes",{"type":"map","values":"string"}]"#, r#"{"bytes":""}"#, b"\x02\0"),
        (r#"["int","long"]"#, r#"{"long":1}"#, b"\x02\x02"),
        (r#"["float","double"]"#, r#"{"float":0.1}"#, b"\0\xcd\xcc\xcc\x3d"),
        (EVENT, "null", b"\0"),
        (EVENT, r#"{"a.Created":{"id":1}}"#, b"\x02\x02"),
        (EVENT, r#"{"a.Deleted":{"id":1}}"#, b"\x04\x02"),
        (EVENT, r#"{"to":1}"#, b"\x06\x02"),
        (EVENT, r#"{"map":{"to":1}}"#, b"\x08\x02\x04to\x02\0"),
        (EVENT, r#"{"x":1}"#, b"\x08\x02\x02x\x02\0"),
        (DECIMAL, r#""-1.29""#, b"\x04\xff\x7f"),
        (fixed, r#""-0.1""#, b"\xff\xff\xff"),
        (&logical("bytes big-decimal"), r#""1.5""#, b"\x06\x02\x0f\x02"),
        (uuid, r#""61616161-6161-6161-6161-616161616161""#, b"aaaaaaaaaaaaaaaa"),
        (duration, "[1,0,0,0,2,0,0,0,3,0,0,0]", b"\x01\0\0\0\x02\0\0\0\x03\0\0\0"),
        (&logical("int date"), r#""1969-12-31""#, b"\x01"),
        (&logical("int time-millis"), r#""00:00:00.002""#, b"\x04"),
        (&logical("long time-micros"), "-1", b"\x01"),
        (&logical("long timestamp-millis"), r#""1969-12-31T23:59:59.999Z""#, b"\x01"),
        (&logical("long timestamp-nanos"), r#""1970-01-01T00:00:00.000000001Z""#, b"\x02"),
        (&logical("long local-timestamp-micros"), r#""1970-01-01T00:00:00.000003""#, b"\x06"),
    ] {
        assert_eq!(encode_avro(text, json).unwrap(), bytes, "{text}");
        assert_eq!(decode(ConversionSpec::DecodeAvro(schema(text)), bytes), json, "{text}");
    }
}

#[test]
fn avro_fills_defaults_and_takes_other_spellings() {
    let order = |gift: &str| format!(r#"{{"id":1,"items":[],"gift":{gift},"tag":"/w=="}}"#);

    for (text, json, printed) in [
        (ORDER, r#"{"id":1}"#, order(r#"{"doc":7}"#).as_str()),
        (ORDER, r#"{"gift":null,"id":1}"#, &order("null")),
        (ORDER, r#"{"id":1,"gift":{"shop.Item":{"doc":2}}}"#, &order(r#"{"doc":2}"#)),
        (r#"["null","string"]"#, r#"{"string":"a"}"#, r#""a""#),
        (r#"["long","float"]"#, r#"{"float":1}"#, "1.0"),
        (EVENT, r#"{"Deleted":{"id":1}}"#, r#"{"a.Deleted":{"id":1}}"#),
        (DECIMAL, "12.5", r#""12.50""#),
        (DECIMAL, "12.500000000000000000", r#""12.50""#),
        (r#""double""#, "1.000000000000000001", "1.0"),
        (&logical("int date"), "1", r#""1970-01-02""#),
        (
            &logical("long timestamp-millis"),
            r#""2024-01-31T10:00:00+01:00""#,
            r#""2024-01-31T09:00:00.000Z""#,
        ),
    ] {
        let bytes = encode_avro(text, json).unwrap();
        assert_eq!(decode(ConversionSpec::DecodeAvro(schema(text)), &bytes), printed, "{json}");
    }
}

#[test]
fn avro_errors_name_the_field() {
    let endless = r#"{"type":"record","name":"L","fields":[{"name":"a","type":"L","default":{}}]}"#;

    for (text, json, expected) in [
        (ORDER, "{}", "field id: it is missing, and has no default"),
        (ORDER, r#"{"id":1,"di":2}"#, "field di: shop.Order has no such field"),
        (ORDER, r#"{"id":1.5}"#, "field id: expected long, found 1.5"),
        (ORDER, r#"{"id":1,"items":[{"doc":1},{"doc":2147483648}]}"#, "field items[1].doc: "),
        (ORDER, r#"{"id":1,"gift":{"doc":"x"}}"#, "field gift.doc: expected int, found \"x\""),
        (ORDER, r#"{"id":1,"tag":"abc"}"#, "field tag: expected bytes in base64"),
        (ORDER, "[]", "expected shop.Order, found an array"),
        (ORDER, r#"{"id":1} x"#, "invalid JSON at byte 10: trailing characters"),
        (r#"["int","string"]"#, "null", "expected one of int, string, found null"),
        (r#""float""#, "1e39", "expected float"),
        (r#"{"type":"fixed","name":"F","size":2}"#, r#""AA==""#, "expected 2 bytes, found 1"),
        (DECIMAL, r#""1.234""#, "expected a decimal of at most 5 digits, 2 after the point"),
        (EVENT, r#"{"id":1}"#, "it fits both a.Created and a.Deleted; select one"),
        (DECIMAL, "1.000000000000000001", "a decimal of more than 15 digits must be a string"),
        (DECIMAL, "1e-400", "a decimal of more than 15 digits must be a string"),
        (&logical("bytes big-decimal"), "19.90", "a big-decimal must be a string"),
        (DECIMAL, r#""1000""#, "expected a decimal of at most 5 digits"),
        (DECIMAL, r#""1e999999999""#, "expected a decimal such as"),
        (&logical("int time-millis"), r#""10:00:00.0001""#, "expected a time with at most 3 "),
        (&logical("long timestamp-nanos"), r#""2300-01-01T00:00:00Z""#, "expected a time within"),
        (endless, "{}", "field a: it is missing, and its default is invalid"),
    ] {
        let error = encode_avro(text, json).unwrap_err();
        assert!(error.starts_with(expected), "{json}: {error}");
    }
}

const SHOP: &str = r#"syntax = "proto2"; package shop; import "google/protobuf/any.proto";
    message Order { optional int64 order_id = 1; repeated Outer.Item items = 2; optional google.protobuf.Any any = 3; }
    message Outer { map<string, string> tags = 1; message Empty {} message Item { required uint32 count = 1; } }"#;

#[test]
fn protobuf_takes_back_what_it_prints() {
    let unknown =
        r#"{"items":[],"any":{"@type":"/ottla.UnknownType","type_url":"x/Y","value":"Bw=="}}"#;

    for (message, json, bytes) in [
        (
            None,
            r#"{"order_id":"150","items":[{"count":1}]}"#,
            &b"\0\x08\x96\x01\x12\x02\x08\x01"[..],
        ),
        (Some("shop.Order"), unknown, b"\0\x1a\x08\x0a\x03x/Y\x12\x01\x07"),
        (Some("Outer"), r#"{"tags":{"a":"b"}}"#, b"\x02\x02\x0a\x06\x0a\x01a\x12\x01b"),
        (Some("Outer.Item"), r#"{"count":0}"#, b"\x04\x02\x02\x08\0"),
    ] {
        assert_eq!(encode_protobuf(SHOP, message, json).unwrap(), bytes, "{json}");
        assert_eq!(decode(ConversionSpec::DecodeProtobuf(schema(SHOP)), bytes), json);
    }

    assert_eq!(encode_protobuf(SHOP, None, r#"{"orderId":1}"#).unwrap(), b"\0\x08\x01");
}

#[test]
fn protobuf_errors_name_the_field() {
    for (message, json, expected) in [
        (None, r#"{"order_id":true}"#, "field order_id: "),
        (None, r#"{"order_id":[1]}"#, "field order_id: "),
        (None, "{\"items\":[{\"count\":1},\n{\"count\":\"}\\\"\"}]}", "field items[1].count: "),
        (None, r#"{"order_id":1,"di":2}"#, "field di: unrecognized field name"),
        (None, r#"{"items":[{}]}"#, "the required field shop.Outer.Item.count is missing"),
        (None, "{} {}", "invalid JSON at byte 4"),
        (Some("Item"), "{}", "the schema has no message Item; it has: Order, Outer"),
        (Some("google.protobuf.Any"), "{}", "the schema has no message"),
    ] {
        let error = encode_protobuf(SHOP, message, json).unwrap_err();
        assert!(error.starts_with(expected), "{json}: {error}");
    }
}

#[test]
fn protobuf_integers_are_exact_or_rejected() {
    let text = r#"syntax = "proto3"; message M { uint64 u = 1; int64 i = 2; double d = 3; string s = 4; }"#;

    for (field, number, is_accepted) in [
        ("u", "18446744073709551615", true),
        ("u", "18446744073709551616", false),
        ("i", "-9223372036854775809", false),
        ("i", "9007199254740993.0", false),
        ("i", "1.23456789012345e18", false),
        ("i", "1.000000000000000001", false),
        ("i", "1e-400", false),
        ("i", "1.5e3", true),
        ("d", "18446744073709551616", true),
    ] {
        let json = format!(r#"{{"s":"\" 1e30","{field}":{number}}}"#);

        match encode_protobuf(text, None, &json) {
            Ok(_) => assert!(is_accepted, "{json}"),
            Err(error) => {
                assert!(!is_accepted && error.starts_with(&format!("field {field}: ")), "{error}");
            }
        }
    }
}

#[test]
fn json_is_validated_and_kept() {
    let text = r#"{"type":"object","properties":{"price":{"type":"number"}}}"#;
    let validate = compile(ConversionSpec::ValidateJson(schema(text))).unwrap();

    assert_eq!(validate(b" {\"price\": 1.10}\n").unwrap(), b"{\"price\": 1.10}");
    assert!(validate(br#"{"price":"1"}"#).unwrap_err().contains("price"));
    assert!(validate(b"{").is_err());
}

#[test]
fn a_response_has_the_results_that_fit() {
    let statuses = |sizes: &[usize]| {
        let response = respond(sizes.iter().map(|size| Ok(vec![0; *size])));
        Vec::from_iter(items(&response).map(|item| item[0]))
    };

    assert_eq!(statuses(&[0, 9 << 20, 9 << 20, 0]), [SUCCESS, SUCCESS]);
    assert_eq!(statuses(&[MESSAGE_BYTES_MAX, 0]), [FAILURE, SUCCESS]);
}
