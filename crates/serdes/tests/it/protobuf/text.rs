//! Parsing, printing and normalizing `.proto` text.

use ottla_serdes::{Import, Origin};

use super::{SHOP, expand, parse, schema, short};

/// Confluent indents the empty lines of nested messages. The expected files show those spaces as dots.
#[test]
fn prints_confluents_layout() {
    let shop = schema(SHOP);

    assert_eq!(shop.render(), include_str!("shop.rendered.txt").replace('·', " "));
    assert_eq!(shop.normalize(), include_str!("shop.normalized.txt").replace('·', " "));
}

/// Confluent's text for these is invalid or loses information.
#[test]
fn keeps_what_confluent_loses() {
    let cases = [
        ("message M { optional bytes b = 1 [default = 'a\\xff']; }", "[default = \"a\\377\"]"),
        ("message M { optional double d = 1 [default = 1e-4]; }", "[default = 0.0001]"),
        ("import weak 'google/type/date.proto';", "import weak \"google/type/date.proto\";"),
        ("e: message M { reserved a; }", "edition = \"2023\";\n\nmessage M {\n  reserved a;\n}\n"),
        ("edition = '2024'; local enum E { A = 0; }", "local enum E {"),
    ];
    for (text, expected) in cases {
        let normalized = short(text).normalize();
        assert!(normalized.contains(expected), "{normalized}");
    }
}

#[test]
fn spellings_of_one_schema_have_one_lookup_key() {
    let cases = [
        ("2: message M {}", "message M {};"),
        (
            "3: message M { int32 b = 2; int32 a = 1; }",
            "3: message M { int32 a = 01; int32 b = 0x2; }",
        ),
        ("3: package p; message M { M m = 1; }", "3: package p; message M { . p\n.M m = 1; }"),
        (
            "3: message M { map<string, M> a_b = 1; }",
            "3: message M { repeated ABEntry a_b = 1; \
             message ABEntry { option map_entry = true; string key = 1; .M value = 2; } }",
        ),
        ("option (confluent.file_meta).doc = 'a';", "option (confluent.file_meta) = { doc: 'a' };"),
        ("option (x) = { b: [1] a <c: 2>; d: [] };", "option (x) = { a: { c: 2.0 }, b: 1 };"),
    ];
    for (one, other) in cases {
        assert_eq!(short(one).lookup_key(), short(other).lookup_key());
    }

    assert_ne!(
        short("message A {} message B {}").lookup_key(),
        short("message B {} message A {}").lookup_key()
    );
}

#[test]
fn can_omit_extensions() {
    let text = schema(SHOP).format("ignore_extensions").unwrap();

    assert!(text.contains("(confluent.file_meta)") && text.contains("java_package"));
    assert!(!text.contains("(audit)") && !text.contains("extend") && !text.contains("extensions"));
    assert_eq!(schema(SHOP).format("resolved"), None);
}

#[test]
fn syntax_errors_have_a_position() {
    let cases = [
        ("message M {\n  optional int32 a = 1\n}", "line 3, column 1: expected ';', but found '}'"),
        ("message M {", "line 1, column 12: expected '}', but found the end of the text"),
        ("/* é */ é", "line 1, column 9: expected a declaration, such as 'message', but found 'é'"),
        (
            "message M {} /* a",
            "column 14: expected a declaration, such as 'message', but found a comment without",
        ),
        (
            "import 'a;",
            "column 8: expected a quoted string, but found a string without a closing quote",
        ),
        ("option a = '\\xZ';", "column 12: the string has an invalid escape"),
        ("syntax = 'proto4';", "column 10: the syntax must be"),
        ("message M {} syntax = 'proto3';", "column 14: expected a declaration"),
        ("enum E { A = 2147483648; }", "column 14: expected a 32-bit integer"),
        (
            "message M { oneof o { optional int32 a = 1; } }",
            "column 23: a field in a oneof cannot have a label",
        ),
        ("{\"type\": \"string\"}", "line 1, column 1: expected a declaration"),
    ];
    for (text, expected) in cases {
        for origin in [Origin::New, Origin::Stored] {
            let error = parse(text, &[], origin).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}

#[test]
fn only_new_schemas_must_keep_the_rules() {
    let cases = [
        (" ", "the schema is empty"),
        ("2:", "the schema is empty"),
        ("package my-app;", "expected a name of letters"),
        ("import 'a.proto';", "the import \"a.proto\" is not built in"),
        ("3: message M { N n = 1; }", "message M: field n: the type N is not defined"),
        ("3: message M { map<int32, N> n = 1; }", "the type N is not defined"),
        ("3: message M { google.type.Date d = 1; }", "the type google.type.Date is not defined"),
        (
            "3: message M {} service S { rpc A (M) returns (N); }",
            "method S.A: the type N is not defined",
        ),
        ("extend bool { optional int32 a = 1; }", "extend bool: bool is not a message"),
        ("package p; message M {} enum M { A = 0; }", "p.M is defined twice"),
        ("3: message M { map<bool, M> a = 1; message AEntry {} }", "M.AEntry is defined twice"),
        (
            "3: message M { int32 a = 1; oneof o { int32 b = 1; } }",
            "another field has the number 1",
        ),
        ("3: message M { int32 a = 1; int32 a = 2; }", "the name is reserved, or used twice"),
        ("3: message M { int32 a = 0; }", "the number must be from 1"),
        ("3: message M { int32 a = 19000; }", "but not 19000 to 19999"),
        ("3: message M { reserved 1, 4 to 6; int32 a = 6; }", "the number 6 is reserved"),
        ("3: message M { reserved 1 to 4, 4; }", "overlaps another"),
        ("3: message M { reserved 0; }", "a range must be within"),
        ("message M { int32 a = 1; }", "proto2 needs the label"),
        ("3: message M { required int32 a = 1; }", "only proto2 has the label required"),
        ("e: message M { optional int32 a = 1; }", "editions have no label optional"),
        ("3: message M { repeated group G = 1 {} }", "only proto2 has groups"),
        ("3: message M { map<float, M> a = 1; }", "the key of a map must be"),
        ("3: message M { repeated map<bool, M> a = 1; }", "a map cannot have a label"),
        ("3: message M { oneof o { map<bool, M> a = 1; } }", "it cannot contain a map"),
        ("3: message M { oneof o {} }", "oneof o: it needs a field"),
        ("3: message M { int32 a = 1 [default = 1]; }", "cannot have a default"),
        ("message M { optional uint32 a = 1 [default = -1]; }", "the default is not a value"),
        ("enum E {}", "enum E: it needs a value"),
        ("3: enum E { A = 1; }", "proto3 needs a value with the number 0"),
    ];
    for (text, expected) in cases {
        let error = parse(&expand(text), &[], Origin::New).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");

        assert!(parse(&expand(text), &[], Origin::Stored).is_ok(), "{text}");
    }
}

#[test]
fn resolves_types_in_imports() {
    let imports = [
        Import::new(
            "base.proto",
            "package a; import 'google/type/money.proto'; message Base {} message Near {}",
        ),
        Import::new("more.proto", "package a.b; import public 'base.proto'; message Near {}"),
    ];
    let text = "3: package a.b.c; import 'more.proto'; message M { Base x = 1; Near y = 2; google.type.Money z = 3; }";
    let normalized = parse(&expand(text), &imports, Origin::New).unwrap().normalize();

    assert!(
        normalized.contains("  .a.Base x = 1;\n  .a.b.Near y = 2;\n  .google.type.Money z = 3;"),
        "{normalized}"
    );
}

#[test]
fn a_stored_schema_needs_no_import_statements() {
    let text = expand("3: package a; message M { Base x = 1; google.protobuf.Any y = 2; }");
    let imports = [Import::new("other", "package a; message Base {}")];
    let normalized = parse(&text, &imports, Origin::Stored).unwrap().normalize();

    assert!(normalized.contains("  .a.Base x = 1;\n  .google.protobuf.Any y = 2;"), "{normalized}");
}

#[test]
fn an_error_names_its_import() {
    let error = parse("import 'a';", &[Import::new("a", "message {")], Origin::New).unwrap_err();

    assert!(error.to_string().starts_with("in the import \"a\": line 1, column 9"), "{error}");
}
