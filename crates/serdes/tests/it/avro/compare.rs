//! The messages of comparisons, by example.

use ottla_serdes::Origin;

use super::{compare, parse, record, try_parse, with_field};

fn enumeration(symbols: &str) -> String {
    format!(r#"{{"type":"enum","name":"E","symbols":{symbols}}}"#)
}

fn logical(base: &str, name: &str) -> String {
    format!(r#"{{"type":"{base}","logicalType":"{name}"}}"#)
}

fn decimal(precision: u32, scale: u32) -> String {
    format!(r#"{{"type":"bytes","logicalType":"decimal","precision":{precision},"scale":{scale}}}"#)
}

#[test]
fn problem_names_the_field_and_the_rule() {
    let nested = |item| format!(r#"{{"type":"array","items":{{"type":"map","values":{item}}}}}"#);
    let optional = |fields| format!(r#"["null",{}]"#, record("S", fields));
    let cases: &[(&str, &str, &str)] = &[
        (r#""int""#, r#""long""#, "`f`: the reader's type int cannot read the writer's type long"),
        (&nested(r#""int""#), &nested(r#""string""#), "`f[]{}`: the reader's type int"),
        (r#""int""#, r#"["int","null"]"#, "cannot read the writer's type null"),
        (r#"["null","int"]"#, r#""string""#, "has no branch for the writer's type string"),
        (&record("a.S", ""), &record("a.T", ""), "add `a.T` to the reader's aliases"),
        (&enumeration(r#"["A"]"#), &enumeration(r#"["A","B","C"]"#), "symbols `B`, `C`; add"),
        (
            r#"{"type":"fixed","name":"F","size":1}"#,
            r#"{"type":"fixed","name":"F","size":2}"#,
            "has size 1, but the writer's has size 2",
        ),
        (
            &optional(r#"{"name":"g","type":"int"}"#),
            &optional(""),
            "field `f.g`: the reader's field has no default",
        ),
        (
            &optional(r#"{"name":"g","type":"int","aliases":["h"]}"#),
            &optional(r#"{"name":"g","type":"int"},{"name":"h","type":"int"}"#),
            "field `f.g`: the name and the aliases",
        ),
    ];

    for (reader, writer, expected) in cases {
        let problems = compare(&parse(&with_field(reader)), &parse(&with_field(writer))).problems;
        assert!(matches!(&problems[..], [only] if only.contains(expected)), "{problems:?}");
    }
}

#[test]
fn compatible_change_that_alters_values_has_a_warning() {
    let millis = logical("long", "timestamp-millis");
    let micros = logical("long", "timestamp-micros");
    let cases: &[(&str, &str, Option<&str>)] = &[
        (&decimal(9, 4), &decimal(9, 2), Some("multiplied by 10^-2")),
        (&decimal(5, 2), &decimal(9, 2), Some("has precision 5")),
        (&decimal(9, 2), &decimal(5, 2), None),
        (r#""bytes""#, &decimal(5, 2), Some("logical type is none, but the writer's is decimal")),
        (&micros, &millis, Some("not converted to the reader's unit")),
        (&format!(r#"["null",{micros}]"#), &format!(r#"[{millis},"null"]"#), Some("unit")),
        (&logical("long", "time-micros"), &logical("int", "time-millis"), Some("unit")),
        (&logical("long", "local-timestamp-millis"), &millis, Some("another meaning")),
        (&format!(r#"["null",{millis}]"#), &millis, None),
        (&logical("int", "timestamp-millis"), r#""int""#, None),
        (r#""float""#, r#""int""#, Some("beyond 2^24")),
        (r#""double""#, r#""long""#, Some("beyond 2^53")),
        (r#""double""#, r#""int""#, None),
        (r#"["float","long"]"#, r#""long""#, None),
        (r#""string""#, r#""bytes""#, Some("UTF-8")),
        (r#""bytes""#, r#""string""#, None),
        (&enumeration(r#"["A"],"default":"A""#), &enumeration(r#"["A","B"]"#), Some("`B` with")),
    ];

    for (reader, writer, expected) in cases {
        let comparison = compare(&parse(&with_field(reader)), &parse(&with_field(writer)));

        let is_expected = match (&comparison.warnings[..], expected) {
            ([only], Some(part)) => only.starts_with("field `f`: ") && only.contains(part),
            (warnings, expected) => warnings.is_empty() && expected.is_none(),
        };
        assert!(comparison.is_compatible() && is_expected, "{reader}, {writer}: {comparison:?}");
    }
}

#[test]
fn every_field_with_the_same_problem_is_reported() {
    let fields = |it| format!(r#"{{"name":"a","type":"{it}"}},{{"name":"b","type":"{it}"}}"#);
    let reader = parse(&record("R", &fields("int")));
    let writer = parse(&record("R", &fields("long")));

    let problems = compare(&reader, &writer).problems;
    let places: Vec<&str> = problems.iter().filter_map(|it| it.split(':').next()).collect();
    assert_eq!(places, ["field `a`", "field `b`"]);
}

#[test]
fn change_in_an_import_is_found() {
    let with_import =
        |symbols| try_parse(&with_field(r#""E""#), &[&enumeration(symbols)], Origin::New).unwrap();
    let narrow = with_import(r#"["A"]"#);
    let wide = with_import(r#"["A","B"]"#);

    assert!(compare(&wide, &narrow).is_compatible());
    assert!(!compare(&narrow, &wide).is_compatible());
}

/// `B` reads the writer's `B` only if `x.A` reads its `A`, which it does not. Java assumes so while it checks `x.A`,
/// remembers the result for `B`, and accepts the pair.
#[test]
fn failed_assumption_about_a_recursive_type_is_withdrawn() {
    let first = |name: &str, number: &str| {
        let inner = record("b.B", &format!(r#"{{"name":"back","type":["null","{name}"]}}"#));
        record(name, &format!(r#"{{"name":"b","type":{inner}}},{{"name":"n","type":"{number}"}}"#))
    };
    let outer = |union: String| {
        parse(&record(
            "R",
            &format!(r#"{{"name":"f","type":[{union}]}},{{"name":"g","type":"b.B"}}"#),
        ))
    };
    let reader = outer(format!("{},{}", first("x.A", "int"), record("y.A", "")));
    let writer = outer(first("x.A", "long"));

    let problems = compare(&reader, &writer).problems;
    assert!(matches!(&problems[..], [only] if only.contains("`g.back.n`")), "{problems:?}");
}
