//! Inputs that try to exhaust the stack, the memory or the CPU.

use std::thread;

use ottla_serdes::limits::{DEPTH_MAX, STACK_BYTES_MIN, TEXT_BYTES_MAX};
use ottla_serdes::{Budget, Origin, PayloadError, Policy, SchemaError};

use super::{assert_mentions, compare, parse, try_parse, validate};

fn on_minimal_stack(test: fn()) {
    let thread = thread::Builder::new().stack_size(STACK_BYTES_MIN).spawn(test);
    thread.expect("a thread").join().expect("the test passes");
}

fn list(count: usize, item: &dyn Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

/// A schema of `count` links, in each of which `NEXT` refers to the next, and then `last`.
fn chain(count: usize, link: &str, last: &str) -> String {
    let links = list(count, &|it| link.replace("NEXT", &format!("{{'$ref':'#/d/{}'}}", it + 1)));
    format!("@2020{{'$ref':'#/d/0','d':[{links},{last}]}}")
}

fn assert_too_large(text: &str, expected: &str) {
    let Err(SchemaError::TooLarge(message)) = try_parse(text, &[], Origin::New) else {
        panic!("no limit was exceeded: {expected}");
    };
    assert_mentions(&message, expected);
}

#[test]
fn nesting_is_accepted_up_to_the_limit() {
    on_minimal_stack(|| {
        let schema =
            |depth: usize| format!("{}true{}", "{'items':".repeat(depth), "}".repeat(depth));
        let payload = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let deepest = parse(&schema(DEPTH_MAX));
        let recursive = parse("{'anyOf':[{'allOf':[{'items':{'$ref':'#'},'uniqueItems':true}]}]}");

        assert_eq!(deepest.normalize(), deepest.render());
        assert!(compare(&deepest, &deepest, Policy::Strict).is_compatible());
        assert_too_large(&schema(DEPTH_MAX + 1), "levels deep");
        assert_too_large(&"[".repeat(TEXT_BYTES_MAX), "levels deep");

        assert_eq!(validate(&recursive, &payload(DEPTH_MAX)), Ok(()));
        assert_eq!(validate(&recursive, &payload(DEPTH_MAX + 1)), Err(PayloadError::TooComplex));
    });
}

#[test]
fn cycles_that_consume_no_payload_end() {
    on_minimal_stack(|| {
        for text in [
            "{'anyOf':[{'$ref':'#'}]}",
            "{'not':{'$ref':'#'}}",
            "{'dependencies':{'a':{'$ref':'#'}}}",
            "@2020{'if':{'$ref':'#'},'unevaluatedProperties':false}",
            "@2020{'$dynamicAnchor':'a','oneOf':[{'$dynamicRef':'#a'}]}",
        ] {
            let schema = parse(text);

            assert!(compare(&schema, &schema, Policy::Strict).is_compatible(), "{text}");
            assert_eq!(validate(&schema, "{'a':1}"), Err(PayloadError::TooComplex), "{text}");
        }
    });
}

#[test]
fn cycle_of_dynamic_references_is_too_complex_at_once() {
    let schema = parse("@2020{'$dynamicRef':'#'}");
    let mut budget = Budget::new(u64::MAX);

    assert!(schema.compare_as_reader(&schema, Policy::Strict, &mut budget).is_err());
}

#[test]
fn long_chains_of_references_are_compared_to_their_end() {
    on_minimal_stack(|| {
        for link in ["NEXT", "{'properties':{'a':NEXT}}", "{'anyOf':[NEXT]}"] {
            let integer = parse(&chain(1100, link, "{'type':'integer'}"));
            let number = parse(&chain(1100, link, "{'type':'number'}"));
            let problems = compare(&integer, &number, Policy::Strict).problems;

            assert_mentions(&problems[0], "the reader has type integer");
            assert!(problems[0].len() < 1000);
            assert!(validate(&integer, "1").is_ok() == link.contains("properties"));
        }
    });
}

#[test]
fn exponential_schemas_are_compared_by_pairs_and_not_validated() {
    for (keyword, payload) in [("allOf", "null"), ("anyOf", "1"), ("oneOf", "1")] {
        let schema = parse(&chain(60, &format!("{{'{keyword}':[NEXT,NEXT]}}"), "{'type':'null'}"));

        assert!(compare(&schema, &schema, Policy::Strict).is_compatible());
        assert_eq!(validate(&schema, payload), Err(PayloadError::TooComplex));
    }
}

#[test]
fn recursive_union_with_a_selecting_property_is_validated_in_linear_time() {
    let branch =
        |kind| format!("{{'properties':{{'child':{{'$ref':'#'}},'kind':{{'const':{kind}}}}}}}");
    let schema = parse(&format!("{{'type':'object','oneOf':[{}]}}", list(5, &branch)));
    let payload = format!("{}{{'kind':0}}{}", "{'child':".repeat(50), ",'kind':4}".repeat(50));

    assert_eq!(validate(&schema, &payload), Ok(()));
}

#[test]
fn wide_unions_are_linear_in_order_and_budgeted_out_of_order() {
    let union = |branch: &dyn Fn(usize) -> usize| {
        parse(&format!("{{'oneOf':[{}]}}", list(1000, &|it| format!("{{'const':{}}}", branch(it)))))
    };
    let writer = union(&|it| it);
    let compare =
        |reader| writer.compare_as_reader(reader, Policy::Strict, &mut Budget::new(100_000));

    let rotated = union(&|it| (it + 500) % 1000);
    let reversed = union(&|it| 999 - it);
    assert!(compare(&rotated).unwrap().is_compatible());
    assert!(compare(&reversed).is_err());
}

#[test]
fn large_enums_and_unique_arrays_are_not_quadratic() {
    let numbers = list(5000, &|it| it.to_string());
    let schema = parse(&format!("{{'items':{{'enum':[{numbers}]}},'uniqueItems':true}}"));

    assert_eq!(validate(&schema, &format!("[{numbers}]")), Ok(()));
    assert!(compare(&schema, &schema, Policy::Strict).is_compatible());
}

#[test]
fn repeated_work_on_a_large_value_exhausts_the_budget() {
    let text = format!("'{}'", "a".repeat(2000));
    let array = format!("[{}]", list(200, &|it| it.to_string()));
    let object = format!("{{{text}:1}}");

    for (keywords, payload) in [
        ("{'minLength':1}", &text),
        ("{'pattern':'a'}", &text),
        ("{'not':{'const':'a'}}", &text),
        ("{'uniqueItems':true}", &array),
        ("{'minProperties':1}", &object),
    ] {
        let schema = parse(&chain(14, "{'allOf':[NEXT,NEXT]}", keywords));
        let mut budget = Budget::new(150_000);
        let outcome = schema.validate(&[], payload.replace('\'', "\"").as_bytes(), &mut budget);

        assert_eq!(outcome, Err(PayloadError::TooComplex), "{keywords}");
    }
}

#[test]
fn patterns_pay_for_their_worst_case() {
    let text = format!("'{}'", "a".repeat(3000));
    let check = |pattern: &str| validate(&parse(&format!("{{'pattern':'{pattern}'}}")), &text);

    assert_eq!(check("^(a+)+$"), Ok(()));
    assert_eq!(check("^a[a-z]{1,4000}$"), Ok(()));
    assert_eq!(check("a[ab]{2500}"), Err(PayloadError::TooComplex));
}

#[test]
fn patterns_share_a_limit_on_memory() {
    let check = |count| {
        let others = list(count, &|it| format!("'{it}':{{'pattern':'{it}'}}"));
        validate(&parse(&format!("{{'pattern':'^a{{1,2000}}$','properties':{{{others}}}}}")), "'a'")
    };

    assert_eq!(check(10), Ok(()));
    assert_mentions(&check(2000).unwrap_err().to_string(), "its share of the memory");
}

#[test]
fn patterns_fit_in_the_room_that_is_counted_for_them() {
    for atom in [
        "a",
        ".",
        "[^a]",
        "[^]",
        "[]",
        r"\\S",
        r"\\W",
        r"[\\s\\D]",
        r"\\b",
        "(a|bc|)",
        "((a*b?){3,})",
        "\u{10000}",
        "[\u{81}-\u{10fffe}]",
        "[^\u{801}\u{10001}\u{20002}]",
        r"\\p{L}",
        r"\\P{Cn}",
        r"\\p{Grapheme_Base}",
        r"[^\\p{Lu}\\p{Mn}]",
    ] {
        let count = if atom.contains(['p', 'P']) { 3 } else { 200 };
        let schema = parse(&format!("{{'pattern':'x{atom}{{1,{count}}}'}}"));

        assert_mentions(&validate(&schema, "''").unwrap_err().to_string(), "does not match");
    }

    assert!(parse("{'pattern':'^[a-z]+-[0-9]{4}$'}").memory_bytes() < 100 << 10);
    assert!(parse(r"{'pattern':'^\\S.{0,250}$'}").memory_bytes() < 3 << 19);
    assert!(parse("{'pattern':'.{3000}'}").memory_bytes() > 4 << 20);
}

#[test]
fn comparison_pays_for_compiling_patterns() {
    let writer = parse("{'properties':{'a':{}}}");
    let is_within_budget = |pattern: &str| {
        let reader = parse(&format!("{{'patternProperties':{{'{pattern}':{{}}}}}}"));
        reader.compare_as_reader(&writer, Policy::Strict, &mut Budget::new(5000)).is_ok()
    };

    assert!(is_within_budget("^x.{2}y"));
    assert!(!is_within_budget("^x.{200}y"));
}

#[test]
fn texts_that_grow_when_compiled_are_limited() {
    let base = "a".repeat(100_000);
    let ids = list(200, &|it| format!("{{'$id':'{it}'}}"));
    assert_too_large(&format!("{{'$id':'http://{base}/','allOf':[{ids}]}}"), "absolute URIs");

    let padding = "a".repeat(TEXT_BYTES_MAX - 50);
    let numbers = list(5, &|_| "1e-6".to_owned());
    assert_too_large(&format!("{{'title':'{padding}','x':[{numbers}]}}"), "as stored");
}
