//! Parsing and rendering, by example.

use ottla_serdes::Origin;

use super::{parse, record, try_parse, with_field};

const ADDRESS: &str = r#"{"type":"record","name":"Address","namespace":"a","fields":[{"name":"kind","type":{"type":"enum","name":"Kind","symbols":["HOME"]}}]}"#;

#[test]
fn renders_as_java_does() {
    let cases = [
        (r#"{"type": "string"}"#, r#""string""#),
        ("/* a */ \"int\" // b", r#""int""#),
        (r#"{"type":"int","doc":"dropped","a":1,"b":2,"a":3}"#, r#"{"type":"int","a":3,"b":2}"#),
        (
            r#"{"type":"int","n":[1e7,1e-3,1e-4,100.0e0,-0,-0.0,5e-324,123456789012345678901234567890]}"#,
            r#"{"type":"int","n":[1.0E7,0.001,1.0E-4,100.0,0,-0.0,4.9E-324,123456789012345678901234567890]}"#,
        ),
        (
            r#"{"type":"int","s":"\/\u001f\u00e9\ud83d\ude00\n"}"#,
            r#"{"type":"int","s":"/\u001Fé😀\n"}"#,
        ),
        (
            r#"{"aliases":["a.G","b.H"],"x":1,"size":2,"doc":"d","name":"a.F","type":"fixed"}"#,
            r#"{"type":"fixed","name":"F","namespace":"a","doc":"d","size":2,"x":1,"aliases":["G","b.H"]}"#,
        ),
        (
            r#"{"type":"array","a":1,"logicalType":"map","items":{"type":"record","name":"E","fields":[{"name":"key","type":"int"},{"name":"value","type":"int"}]}}"#,
            r#"{"type":"array","items":{"type":"record","name":"E","fields":[{"name":"key","type":"int"},{"name":"value","type":"int"}]},"logicalType":"map","a":1}"#,
        ),
        (
            r#"{"type":"record","name":"V","a":1,"logicalType":"variant","fields":[{"name":"metadata","type":"bytes"},{"name":"value","type":"bytes"}]}"#,
            r#"{"type":"record","name":"V","fields":[{"name":"metadata","type":"bytes"},{"name":"value","type":"bytes"}],"logicalType":"variant","a":1}"#,
        ),
        (
            r#"[{"type":"array","items":"F"},{"type":"fixed","name":"F","size":1}]"#,
            r#"[{"type":"array","items":{"type":"fixed","name":"F","size":1}},"F"]"#,
        ),
    ];

    for (text, expected) in cases {
        assert_eq!(parse(text).render(), expected);
    }
}

#[test]
fn errors_name_the_place_and_the_rule() {
    let twice = r#"{"name":"a","type":"int"},{"name":"a","type":"int"}"#;
    let redefined = r#"{"name":"a","type":{"type":"fixed","name":"F","size":1}},
        {"name":"b","type":{"type":"fixed","name":"F","size":2}}"#;
    let cases = [
        (String::new(), "line 1, column 1: expected a JSON value"),
        ("{\n \"type\": int}".to_owned(), "line 2, column 10: expected a JSON value"),
        (r#"["int",]"#.to_owned(), "column 8: expected a JSON value"),
        (r#"{"type":"int",}"#.to_owned(), "expected a key"),
        (r#"{"type":"int","a":01}"#.to_owned(), "expected a JSON value"),
        (r#""\ud800""#.to_owned(), "invalid escape sequence"),
        (r#""int" "int""#.to_owned(), "unexpected text after the schema"),
        ("1".to_owned(), "the top level: a type must be"),
        (with_field(r#""Missing""#), "field `f` of record `R`: unknown type `Missing`"),
        (with_field(r#"{"type":"map"}"#), "field `f` of record `R`: `values` is missing"),
        (with_field(r#"["int",["long"]]"#), "a union cannot contain a union"),
        (with_field(r#"["int",{"type":"int","a":1}]"#), "branch 2 of the union repeats"),
        (with_field(r#"["R","null","R"]"#), "branch 3 of the union repeats"),
        (with_field(r#""int","order":"up""#), "`order` must be"),
        (with_field(r#"{"type":"fixed","name":"F","size":-1}"#), "fixed `F`: `size` must be"),
        (record("int", ""), "`int` is a primitive type"),
        (record("R", twice), "record `R`: two fields are named `a`"),
        (record("R", redefined), "fixed `F` has two different definitions"),
    ];

    for (text, expected) in cases {
        for origin in [Origin::New, Origin::Stored] {
            let error = try_parse(&text, &[], origin).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}

#[test]
fn only_stored_schemas_may_break_the_newer_rules() {
    let enclosing = record("a.Inner", r#"{"name":"g","type":["null","R"]}"#);
    let cases = [
        (record("my-record", ""), "the name `my-record` is invalid"),
        (record("my-space.R", ""), "the namespace part `my-space` is invalid"),
        (record("R", r#"{"name":"é","type":"int"}"#), "the field name `é` is invalid"),
        (r#"{"type":"enum","name":"E","symbols":["1"]}"#.to_owned(), "the symbol `1` is invalid"),
        (r#"{"type":"enum","name":"E","symbols":[],"default":"A"}"#.to_owned(), "not one of"),
        (with_field(r#""string","default":null"#), "field `f` of record `R`: the default `null`"),
        (with_field(r#""int","default":2147483648"#), "not a value of the field's type, int"),
        (with_field(r#""float","default":"inf""#), "not a value of the field's type, float"),
        (with_field(r#""R","default":{}"#), "the default contains itself"),
        (with_field(&enclosing), "unknown type `a.R`"),
    ];

    for (text, expected) in cases {
        let error = try_parse(&text, &[], Origin::New).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
        try_parse(&text, &[], Origin::Stored).unwrap();
    }
}

#[test]
fn imports_are_stored_by_name_and_resolved_inline() {
    let by_name = with_field(r#""a.Address""#);
    let inline = with_field(ADDRESS);

    for text in [&by_name, &inline] {
        let schema = try_parse(text, &[ADDRESS], Origin::New).unwrap();

        assert_eq!(schema.render(), by_name);
        assert_eq!(schema.normalize(), by_name);
        assert_eq!(schema.format("resolved").as_ref(), Some(&inline));
        assert_eq!(schema.format("serialized"), None);
        assert_eq!(schema.lookup_key(), parse(&inline).lookup_key());
    }
}

#[test]
fn type_nested_in_an_import_is_stored_with_its_definition() {
    let stored = try_parse(&with_field(r#""a.Kind""#), &[ADDRESS], Origin::New).unwrap().render();

    let kind = r#"{"type":"enum","name":"Kind","namespace":"a","symbols":["HOME"]}"#;
    assert_eq!(stored, with_field(kind));
    assert_eq!(try_parse(&stored, &[ADDRESS], Origin::New).unwrap().render(), stored);
}

#[test]
fn normalized_definition_agrees_with_the_import() {
    let import = with_field(&record("S", r#"{"name":"g","type":"double","default":1}"#));
    let schema = try_parse(r#"["S"]"#, &[&import], Origin::New).unwrap();

    let normalized = schema.normalize();
    assert!(normalized.contains(r#""default":1.0"#), "{normalized}");
    try_parse(&normalized, &[&import], Origin::Stored).unwrap();
}

#[test]
fn error_in_an_import_names_the_reference() {
    let error = try_parse(r#""int""#, &[r#""Missing""#], Origin::New).unwrap_err().to_string();
    assert!(error.starts_with("reference `other`: the top level: unknown type"), "{error}");
}

#[test]
fn lookup_key_ignores_spelling_but_not_meaning() {
    let cases = [
        (r#"{"type":"string","avro.java.string":"String"}"#, r#""string""#, true),
        (
            r#"{"type":"string","avro.java.string":"String","a":1,"logicalType":"uuid"}"#,
            r#"{"type":"string","logicalType":"uuid","a":1}"#,
            true,
        ),
        (r#""double","default":1"#, r#""double","default":1.0"#, true),
        (r#""int","aliases":["a","b"]"#, r#""int","aliases":["b","a"]"#, true),
        (r#""int","default":1"#, r#""int","default":2"#, false),
        (r#"["int","null"]"#, r#"["null","int"]"#, false),
    ];

    for (left, right, is_equal) in cases {
        let key = |field_type| parse(&with_field(field_type)).lookup_key();
        assert_eq!(key(left) == key(right), is_equal, "{left} and {right}");
    }
}

/// Confluent drops the default, replaces the character with `?`, and moves the type into the enclosing namespace.
#[test]
fn normalization_keeps_the_meaning_where_confluent_does_not() {
    let cases = [
        with_field(r#"["null","string"],"default":"a""#),
        with_field(r#""bytes","default":"€""#),
        r#"{"type":"record","name":"R","namespace":"a","fields":[{"name":"f","type":{"type":"fixed","name":"F","namespace":"","size":1}}]}"#
            .to_owned(),
    ];

    for text in cases {
        assert_eq!(parse(&text).normalize(), text);
    }
}

#[test]
fn record_name_is_the_full_name_or_the_type() {
    let cases = [
        (ADDRESS, Some("a.Address")),
        (r#"{"type":"fixed","name":"b.F","size":1}"#, Some("b.F")),
        (r#"{"type":"string"}"#, Some("string")),
        (r#"["null","int"]"#, None),
    ];

    for (text, expected) in cases {
        assert_eq!(parse(text).record_name(&[]), expected);
    }
}
