//! Hostile schemas and payloads, on the smallest stack that the crate asks for.

use ottla_serdes::limits::{DEPTH_MAX, STACK_BYTES_MIN, TEXT_BYTES_MAX};
use ottla_serdes::{Budget, Origin, PayloadError, Policy, Schema, SchemaError};

use super::model::write_long;
use super::{compare, parse, record, try_parse, validate, with_field};

fn on_small_stack(test: fn()) {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES_MIN).spawn(test);
    thread.expect("a thread starts").join().expect("the test passes");
}

fn stored(text: &str) -> Schema {
    try_parse(text, &[], Origin::Stored).expect("a valid schema")
}

fn assert_too_large(text: &str, expected: &str) {
    match try_parse(text, &[], Origin::New) {
        Err(SchemaError::TooLarge(message)) => assert!(message.contains(expected), "{message}"),
        other => panic!("{:?}", other.map(drop)),
    }
}

fn join(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

/// A union of records, each of which has `width` fields of the next. The last has a field of type `leaf`.
fn chain(length: usize, width: usize, leaf: &str) -> String {
    let links = join(length, |index| {
        let fields =
            join(width, |field| format!(r#"{{"name":"f{field}","type":"T{}"}}"#, index + 1));
        record(&format!("T{index}"), &fields)
    });
    let last = record(&format!("T{length}"), &format!(r#"{{"name":"end","type":"{leaf}"}}"#));
    format!("[{links},{last}]")
}

#[test]
fn nesting_is_limited() {
    on_small_stack(|| {
        let arrays =
            |depth| r#"{"type":"array","items":"#.repeat(depth) + r#""int""# + &"}".repeat(depth);

        let deepest = parse(&arrays(DEPTH_MAX));
        assert!(compare(&deepest, &deepest).is_compatible());
        assert_eq!(
            validate(&deepest, &[vec![2; DEPTH_MAX + 1], vec![0; DEPTH_MAX]].concat()),
            Ok(())
        );

        assert_too_large(&arrays(DEPTH_MAX + 1), "nests more than 100 levels");
        assert_too_large(&"[".repeat(TEXT_BYTES_MAX), "nests more than 100 levels");
    });
}

#[test]
fn long_chain_of_named_types_needs_no_stack() {
    on_small_stack(|| {
        let narrow = stored(&chain(10_000, 1, "int"));
        let wide = stored(&chain(10_000, 1, "long"));

        let problems = compare(&narrow, &wide).problems;
        assert!(
            matches!(&problems[..], [only] if only.contains("f0.(...).f0") && only.len() < 300)
        );
        assert!(narrow.lookup_key().contains("T10000"));
        assert_eq!(validate(&narrow, b"\x00\x00"), Err(PayloadError::TooComplex));

        assert_too_large(&chain(50, 1, "int"), "the stored form");
    });
}

#[test]
fn exponential_expansion_is_compared_once_and_not_validated() {
    on_small_stack(|| {
        let schema = stored(&chain(60, 2, "null"));

        assert!(schema.compare_as_reader(&schema, Policy::Strict, &mut Budget::new(5000)).is_ok());
        assert_eq!(validate(&schema, b"\x00"), Err(PayloadError::TooComplex));
    });
}

#[test]
fn large_unions_are_compared_in_linear_steps_unless_all_branches_match() {
    let union = |name: fn(usize) -> String| {
        stored(&format!("[{}]", join(1000, |it| record(&name(it), ""))))
    };
    let is_within_budget = |schema: &Schema| {
        schema.compare_as_reader(schema, Policy::Strict, &mut Budget::new(30_000)).is_ok()
    };

    assert!(is_within_budget(&union(|index| format!("T{index}"))));
    assert!(!is_within_budget(&union(|index| format!("n{index}.T"))));
}

#[test]
fn default_that_needs_exponential_backtracking_is_rejected() {
    on_small_stack(|| {
        let both = r#"{"name":"f","type":["A","B"]}"#;
        let union = format!("[{},{}]", record("A", both), record("B", both));
        // The long keys spend the budget in fewer visits.
        let level = format!(r#"{{"{}":0,"f":"#, "k".repeat(2000));
        let default = level.repeat(60) + "0" + &"}".repeat(60);

        assert_too_large(&with_field(&format!(r#"{union},"default":{default}"#)), "too complex");
    });
}

#[test]
fn long_namespace_is_not_multiplied() {
    let fields = join(1000, |index| format!(r#"{{"name":"f{index}","type":"R"}}"#));
    let name = "n".repeat(100_000) + ".R";

    assert_too_large(&record(&name, &fields), "shorten the namespaces");
}

#[test]
fn memory_counts_full_names() {
    let aliases = join(100, |index| format!(r#""a{index}""#));
    let namespace = "n".repeat(10_000);
    let text =
        format!(r#"{{"type":"fixed","name":"{namespace}.F","size":1,"aliases":[{aliases}]}}"#);

    assert!(stored(&text).memory_bytes() > 100 * namespace.len());
}

#[test]
fn text_that_outgrows_the_limit_when_stored_is_rejected() {
    let doc = "d".repeat(TEXT_BYTES_MAX - 1000);
    let numbers = join(200, |_| "1e6".to_owned());

    assert_too_large(
        &format!(r#"{{"type":"int","a":"{doc}","b":[{numbers}]}}"#),
        "in its stored form",
    );
}

#[test]
fn messages_are_few_and_short() {
    let name = "n".repeat(1000);
    let fields = join(1000, |index| format!(r#"{{"name":"f{index}{name}","type":"int"}}"#));

    let problems = compare(&stored(&record("R", &fields)), &stored(&record("R", ""))).problems;
    assert_eq!(problems.len(), 20);
    assert!(problems.iter().all(|it| it.len() < 400));
}

#[test]
fn payloads_of_unbounded_size_or_depth_are_too_complex() {
    on_small_stack(|| {
        let nulls = parse(r#"{"type":"array","items":"null"}"#);
        for count in [i64::MAX, i64::MIN, 1_000_000] {
            let mut payload = Vec::new();
            write_long(count, &mut payload);
            payload.push(0);
            assert_eq!(validate(&nulls, &payload), Err(PayloadError::TooComplex));
        }

        let endless = parse(&with_field(r#""R""#));
        assert_eq!(validate(&endless, b""), Err(PayloadError::TooComplex));

        let list = parse(&with_field(r#"["null","R"]"#));
        assert_eq!(validate(&list, &vec![2; 1 << 20]), Err(PayloadError::TooComplex));
    });
}
