//! The verdicts and warnings of comparisons.

use ottla_serdes::{Budget, Import, Origin, Policy, Schema};

use super::{SHOP, compare, expand, parse, schema, serialized, short};

/// The writer, the reader, and part of the expected message.
type Case = (&'static str, &'static str, &'static str);

const HARMLESS: &[Case] = &[
    ("3: int32 a = 1;", "3: int32 b = 1; string c = 2;", ""),
    ("3: int32 a = 1; string b = 2;", "3: string b = 2;", ""),
    (
        "3: uint32 a = 1; sint32 b = 2; string c = 3;",
        "3: int64 a = 1; sint64 b = 2; bytes c = 3;",
        "",
    ),
    ("3: E a = 1; enum E { A = 0; }", "3: int32 a = 1;", ""),
    ("3: E a = 1; enum E { A = 0; B = 1; }", "3: F a = 1; enum F { A = 0; C = 2; }", ""),
    ("3: int32 a = 1;", "3: repeated int32 a = 1;", ""),
    (
        "2: optional string a = 1; required M b = 2;",
        "2: repeated string a = 1; optional M b = 2;",
        "",
    ),
    ("3: int32 a = 1;", "3: oneof o { int32 a = 1; int32 b = 2; }", ""),
    ("3: oneof o { int32 a = 1; int32 b = 2; }", "3: int32 a = 1; oneof p { int32 b = 2; }", ""),
    ("3: oneof o { int32 a = 1; int32 b = 2; }", "3: ", ""),
    ("3: map<int32, M> a = 1; map<bool, M> c = 2;", "3: map<int64, .M> b = 1;", ""),
];

const HARMFUL: &[Case] = &[
    ("3: int32 a = 1;", "3: int32 a = 2;", "message M, field a (1): the reader numbers it 2"),
    ("3: bool a = 1;", "3: int64 b = 1;", "the reader uses its number for b, of another type"),
    (
        "3: int64 a = 1;",
        "3: int32 a = 1;",
        "type int32 cannot hold every value of the writer's type int64",
    ),
    ("3: int32 a = 1;", "3: uint64 a = 1;", "cannot hold every value"),
    ("3: fixed32 a = 1;", "3: sfixed32 a = 1;", "cannot hold every value"),
    ("3: map<bool, bytes> a = 1;", "3: map<bool, string> a = 1;", "cannot hold every value"),
    ("3: repeated int32 a = 1;", "3: int32 a = 1;", "it is repeated only in the writer"),
    ("2: optional string a = 1;", "2: required string a = 1;", "only the reader requires it"),
    ("2: optional int32 a = 1 [default = 1];", "2: optional int32 a = 1;", "another default"),
    ("e: M a = 1;", "e: M a = 1 [features.message_encoding = DELIMITED];", "as a group"),
    (
        "3: E a = 1; enum E { A = 0; B = 1; }",
        "3: E a = 1; enum E { A = 0; B = 2; }",
        "enum M.E: B is 2 in the reader, but 1 in the writer",
    ),
    ("3: } message N {", "3: } message O {} message N {", "message N has another position"),
];

const INCOMPATIBLE: &[Case] = &[
    ("3: message N {}", "3: ", "the reader lacks the writer's message M.N"),
    (
        "3: } package a; message N {",
        "3: } message N {",
        "the reader's package is \"\", but the writer's is \"a\"",
    ),
    ("2: ", "2: required int32 a = 1;", "message M, field a (1): the reader requires it"),
    ("2: required int32 a = 1;", "2: ", "the writer requires it"),
    (
        "e: ",
        "e: int32 a = 1 [features.field_presence = LEGACY_REQUIRED];",
        "the reader requires it",
    ),
    (
        "3: float a = 1;",
        "3: double a = 1;",
        "the reader's type double cannot read the writer's type float",
    ),
    ("3: int32 a = 1;", "3: sint32 a = 1;", "cannot read"),
    ("3: bytes a = 1;", "3: M a = 1;", "cannot read"),
    (
        "3: M a = 1; message N {}",
        "3: N a = 1; message N {}",
        "type M.N cannot read the writer's type M",
    ),
    ("3: map<bool, M> a = 1;", "3: repeated M a = 1;", "the writer's type map<bool, M>"),
    ("3: map<bool, M> a = 1;", "3: map<string, M> a = 1;", "cannot read"),
    (
        "3: optional int32 a = 1;",
        "3: repeated int32 a = 1;",
        "repeated in the reader, but optional in the writer",
    ),
    (
        "3: oneof o { M a = 1; M b = 2; }",
        "3: M a = 1;",
        "field b (2): the reader lacks this member",
    ),
    ("3: oneof o { M a = 1; }", "3: oneof o { M b = 2; }", "the reader lacks this member"),
    ("3: M a = 1; M b = 2;", "3: oneof o { M a = 1; M b = 2; }", "in a oneof with field 1"),
    (
        "3: M a = 1; oneof o { M b = 2; }",
        "3: oneof o { M a = 1; M b = 2; }",
        "the writer can set both",
    ),
    ("3: message N { float a = 1; }", "3: message N { int32 a = 1; }", "message M.N, field a (1)"),
];

#[test]
fn harmless_changes_have_no_message() {
    for (writer, reader, _) in HARMLESS {
        assert_eq!(compare(&message(reader), &message(writer)), Default::default(), "{reader}");
    }
}

#[test]
fn harmful_changes_have_a_warning() {
    for (writer, reader, expected) in HARMFUL {
        let result = compare(&message(reader), &message(writer));

        assert!(result.is_compatible(), "{result:?}");
        assert!(
            matches!(&result.warnings[..], [it] if it.contains(expected)),
            "{reader}: {result:?}"
        );
    }
}

#[test]
fn incompatible_changes_have_a_problem() {
    for (writer, reader, expected) in INCOMPATIBLE {
        let result = compare(&message(reader), &message(writer));
        assert!(
            matches!(&result.problems[..], [it] if it.contains(expected)),
            "{reader}: {result:?}"
        );
    }
}

#[test]
fn a_descriptor_can_replace_its_text() {
    let text = schema(SHOP);
    let descriptor = schema(&serialized(&text));

    assert_eq!(compare(&descriptor, &text), Default::default());
    assert_eq!(compare(&text, &descriptor), Default::default());
}

#[test]
fn a_stored_schema_with_a_duplicate_message_reads_itself() {
    let stored =
        parse("message M { float a = 1; } message M { bool a = 1; }", &[], Origin::Stored).unwrap();

    assert!(compare(&stored, &stored).is_compatible());
}

#[test]
fn only_the_imported_messages_in_use_are_compared() {
    let with_import = |import: &str| {
        let text = expand("3: import 'a'; message M { map<bool, A> a = 1; }");
        parse(&text, &[Import::new("a", &expand(import))], Origin::New).unwrap()
    };
    let writer = with_import("3: message A { A next = 1; float x = 2; } message Unused {}");

    assert!(compare(&with_import("3: message A { A next = 1; }"), &writer).is_compatible());
    assert!(!compare(&with_import("3: message A { double x = 2; }"), &writer).is_compatible());
}

#[test]
fn stops_when_the_budget_is_spent() {
    let shop = schema(SHOP);

    assert!(shop.compare_as_reader(&shop, Policy::Strict, &mut Budget::new(20)).is_err());
}

/// A schema whose message `M` has this body.
fn message(body: &str) -> Schema {
    let (syntax, body) = body.split_at(2);
    short(&format!("{syntax} message M {{ {body} }}"))
}
