//! Properties of generated schemas and data, and fuzzing with mutations of both.

use ottla_serdes::{Origin, Schema};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use serde_json::Value;

use super::generate::Case;
use super::model::Model;
use super::{compare, try_parse, validate};

fn for_each_case(count: u64, mut check: impl FnMut(&Case, &mut Random)) {
    for seed in (0..case_count(count)).map(|case| seed(1_000_000) + case) {
        let _hint = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-serdes avro::properties"
        ));
        let mut random = Random::new(seed);
        check(&Case::generate(&mut random), &mut random);
    }
}

fn parse_in(case: &Case, text: &str, origin: Origin) -> Option<Schema> {
    let imports = case.import_texts();
    try_parse(text, &imports.iter().map(String::as_str).collect::<Vec<_>>(), origin).ok()
}

#[test]
fn written_data_is_valid_but_not_with_a_byte_more_or_less() {
    for_each_case(200, |case, random| {
        let schema = parse_in(case, &case.original.to_string(), Origin::Stored).expect("valid");
        let model = Model::new(&case.imports, &case.original);

        for _ in 0..5 {
            let mut payload = Vec::new();
            if model.write(random, &mut payload).is_none() || model.is_raw_bytes() {
                continue;
            }

            assert_eq!(validate(&schema, &payload), Ok(()), "{}", case.original);
            assert!(validate(&schema, &[&payload[..], &[0]].concat()).is_err());
            assert!(payload.pop().is_none() || validate(&schema, &payload).is_err());
        }
    });
}

#[test]
fn accepted_reader_resolves_the_writers_data() {
    for_each_case(300, |case, random| {
        check_soundness(case, &case.changed, &case.original, random);
        check_soundness(case, &case.original, &case.changed, random);
    });
}

fn check_soundness(case: &Case, reader: &Value, writer: &Value, random: &mut Random) {
    let parse = |schema: &Value| parse_in(case, &schema.to_string(), Origin::Stored);
    let verdict = parse(reader).zip(parse(writer)).map(|it| compare(&it.0, &it.1).is_compatible());
    if verdict != Some(true) {
        return;
    }

    let reader_model = Model::new(&case.imports, reader);
    let writer_model = Model::new(&case.imports, writer);
    for _ in 0..10 {
        if let Some(datum) = writer_model.write(random, &mut Vec::new()) {
            assert!(reader_model.reads(&datum), "{reader} cannot read {writer}");
        }
    }
}

#[test]
fn rendering_is_idempotent_and_keeps_the_meaning() {
    for_each_case(100, |case, _| {
        let schema = parse_in(case, &case.original.to_string(), Origin::New).expect("valid");
        check_renderings(case, &schema);

        let resolved = schema.format("resolved").expect("an Avro format");
        let standalone = try_parse(&resolved, &[], Origin::Stored).expect("needs no imports");
        assert_eq!(standalone.lookup_key(), schema.lookup_key());
    });
}

fn check_renderings(case: &Case, schema: &Schema) {
    for render in [Schema::render, Schema::normalize] {
        let text = render(schema);
        let again = parse_in(case, &text, Origin::Stored).expect(&text);

        assert_eq!(render(&again), text);
        assert_eq!(again.lookup_key(), schema.lookup_key());
        assert_eq!(compare(&again, schema), compare(schema, schema));
    }
}

#[test]
fn mutated_texts_and_payloads_cause_no_panic() {
    for_each_case(100, |case, random| {
        let text = case.original.to_string();
        let original = parse_in(case, &text, Origin::Stored).expect("valid");
        let mut payload = Vec::new();
        Model::new(&case.imports, &case.original).write(random, &mut payload);

        for _ in 0..10 {
            drop(validate(&original, &mutate(&payload, random)));

            let text = String::from_utf8_lossy(&mutate(text.as_bytes(), random)).into_owned();
            let origin = *random.choose(&[Origin::New, Origin::Stored]);
            let Some(mutant) = parse_in(case, &text, origin) else { continue };

            drop(validate(&mutant, &payload));
            compare(&mutant, &original);
            compare(&original, &mutant);
            if origin == Origin::New {
                check_renderings(case, &mutant);
            } else {
                mutant.lookup_key();
            }
        }
    });
}

fn mutate(bytes: &[u8], random: &mut Random) -> Vec<u8> {
    const FRAGMENTS: &[&[u8]] = &[
        b"",
        b".",
        b"1",
        b"-",
        b"e99",
        b"\\u",
        b"\"",
        b"/*",
        b"[",
        b"T1",
        b"\xff\xff\xff\xff\x0f",
    ];

    let start = random.index(bytes.len() + 1);
    let end = bytes.len().min(start + *random.choose(&[0, 0, 1, 1, 8]));
    let source = random.index(bytes.len() + 1);
    let inserted = match random.below(4) {
        0 => random.bytes(1),
        1 => bytes[source..].iter().copied().take(random.index(30)).collect(),
        _ => random.choose(FRAGMENTS).to_vec(),
    };
    [&bytes[..start], &inserted, &bytes[end..]].concat()
}
