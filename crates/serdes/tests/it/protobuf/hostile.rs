//! Inputs that would exhaust the stack, or take quadratic time or space.

use std::thread;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ottla_serdes::limits::{DEPTH_MAX, IMPORTS_MAX, STACK_BYTES_MIN, TEXT_BYTES_MAX};
use ottla_serdes::{Import, Origin, PayloadError, Schema, SchemaError};

use super::{compare, delimited, parse, schema, serialized, short, validate, varint};

/// Enough items that a quadratic step would take many seconds.
const MANY: usize = 8_000;

#[test]
fn nesting_is_limited() {
    let texts: [fn(usize) -> String; 6] = [
        |depth| "message M {".repeat(depth) + &"}".repeat(depth),
        |depth| {
            format!(
                "message M {{{}{}",
                "optional group G = 1 {".repeat(depth - 1),
                "}".repeat(depth)
            )
        },
        |depth| format!("option (a) = {}1{};", "{b: 1 b:".repeat(depth), "}".repeat(depth)),
        |depth| format!("option (a) = [{}{}];", "[".repeat(depth), "]".repeat(depth)),
        |depth| format!("option (a){} = 1;", ".b".repeat(depth)),
        nested_descriptor,
    ];

    on_smallest_stack(move || {
        for text in texts {
            let deepest = schema(&text(DEPTH_MAX));
            exercise(&deepest);
            assert_eq!(schema(&deepest.render()).render(), deepest.render());

            for depth in [DEPTH_MAX + 1, 5_000] {
                assert!(matches!(
                    parse(&text(depth), &[], Origin::Stored),
                    Err(SchemaError::TooLarge(_))
                ));
            }
        }
    });
}

#[test]
fn nesting_in_payloads_is_limited() {
    on_smallest_stack(|| {
        let schema = short("3: message M { M m = 1; }");
        let nested = |depth| (1..depth).fold(Vec::new(), |inner, _| delimited(1, &inner));

        assert_eq!(validate(&schema, &[], &nested(DEPTH_MAX)), Ok(()));
        assert_eq!(validate(&schema, &[], &nested(DEPTH_MAX + 1)), Err(PayloadError::TooComplex));
        assert_eq!(validate(&schema, &[], &vec![0x13; 1 << 20]), Err(PayloadError::TooComplex));
    });
}

#[test]
fn long_lists_and_chains_take_linear_time() {
    let texts = [
        many(|it| format!("message M{it} {{ optional M{} m = 1; }}", it % MANY + 1)),
        format!(
            "message M {{ {} }}",
            many(|it| format!("oneof o{it} {{ M f{it} = {it}; }} reserved {};", it + MANY))
        ),
        format!("enum E {{ {} }}", many(|it| format!("V{it} = {it};"))),
        format!("option (a) = {{ {} }};", many(|it| format!("k{it}: 1 same: {it} "))),
        "import 'confluent/meta.proto';".to_owned()
            + &many(|it| format!("option (confluent.file_meta).tags = '{it}';")),
        format!("message M {{}} /*{}*/", "*".repeat(TEXT_BYTES_MAX - 20)),
    ];

    on_smallest_stack(move || texts.iter().for_each(|it| exercise(&schema(it))));
}

#[test]
fn many_required_fields_are_tracked() {
    let schema =
        schema(&format!("message M {{ {} }}", many(|it| format!("required bool f{it} = {it};"))));
    let payload = |last| {
        (1..=last as u64).flat_map(|it| [varint(it << 3), vec![1]].concat()).collect::<Vec<u8>>()
    };

    assert_eq!(validate(&schema, &[], &payload(MANY)), Ok(()));
    assert!(validate(&schema, &[], &payload(MANY - 1)).is_err());
}

#[test]
fn a_cycle_of_imports_ends() {
    let names: Vec<String> = (0..IMPORTS_MAX).map(|it| it.to_string()).collect();
    let texts: Vec<String> =
        (1..=IMPORTS_MAX).map(|it| format!("import public '{}';", it % IMPORTS_MAX)).collect();
    let imports: Vec<Import<'_>> =
        names.iter().zip(&texts).map(|(name, text)| Import::new(name, text)).collect();

    assert_eq!(parse("import public '0';", &imports, Origin::New).unwrap().record_name(&[]), None);
}

#[test]
fn expansion_is_limited() {
    let long = "p".repeat(1_000);
    let deep = |inner: &str| format!("{}{inner}{}", "message M {".repeat(99), "}".repeat(99));
    let cases = [
        (format!("message {long}{long} {{}}"), "a name is longer"),
        (format!("package {long}; message {long} {{}}"), "the full name"),
        (format!("package p{};", ".p".repeat(100)), "a package has more"),
        (
            format!(
                "package {long}; {}",
                many(|it| format!("message A{it} {{}} message B{it} {{}}"))
            ),
            "the full names",
        ),
        (deep(&format!("option a = [{}];", "1,".repeat(MANY))), "printed or normalized text"),
        (
            deep(&format!("optional {}M m = 1;", "M.".repeat(90)).repeat(50)),
            "too many dotted names",
        ),
        (
            format!("message M {{ extensions {}0 [a = '{long}']; }}", many(|it| format!("{it},"))),
            "share their options",
        ),
    ];

    for (text, expected) in cases {
        let error = parse(&text, &[], Origin::New).unwrap_err();
        assert!(matches!(&error, SchemaError::TooLarge(it) if it.contains(expected)), "{error}");
    }
}

#[test]
fn undefined_extended_type_is_not_multiplied() {
    let fields = many(|it| format!("M a{it} = 1; M b{it} = 1;"));
    let text = format!("extend {} {{ {fields} }}", "p".repeat(1_000));

    assert!(matches!(parse(&text, &[], Origin::Stored), Err(SchemaError::TooLarge(_))));
}

#[test]
fn memory_of_imports_is_limited_and_counted() {
    let text = format!("option a = {}1{};", "{a".repeat(98) + ":", "}".repeat(98)).repeat(1_200);
    let imports = ["a", "b", "c", "d"].map(|name| Import::new(name, &text));
    let error = parse("import 'a'; import 'b'; import 'c'; import 'd';", &imports, Origin::New);

    assert!(error.unwrap_err().to_string().contains("bytes of memory"));
    assert!(schema("import 'confluent/meta.proto';").memory_bytes() > 50_000);
}

fn exercise(schema: &Schema) {
    assert!(!serialized(schema).is_empty());
    assert!(compare(schema, schema).is_compatible());
}

fn many(item: impl Fn(usize) -> String) -> String {
    (1..=MANY).map(item).collect()
}

fn nested_descriptor(depth: usize) -> String {
    let name = delimited(1, b"M");
    let message =
        (1..depth).fold(name.clone(), |inner, _| [name.clone(), delimited(3, &inner)].concat());
    BASE64_STANDARD.encode(delimited(4, &message))
}

fn on_smallest_stack(test: impl FnOnce() + Send + 'static) {
    thread::Builder::new().stack_size(STACK_BYTES_MIN).spawn(test).unwrap().join().unwrap();
}
