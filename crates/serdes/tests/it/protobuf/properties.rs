//! Seeded properties, and mutations of schemas and payloads.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ottla_serdes::{Origin, Schema};
use ottla_testkit::{Random, ReplayHint, case_count, seed};

use super::generate::Model;
use super::{SHOP, compare, parse, schema, serialized, validate};

/// The accepted changes after which the reader may reject the writer's data. Each has a warning.
const KNOWN_GAPS: [&str; 3] = [
    "type string cannot hold every value of the writer's type bytes",
    "it is repeated only in the writer",
    "only the reader requires it",
];

const FRAGMENTS: &[&str] = &[
    "{", "}", "[", "]", "(", ")", "<", ">", ";", ",", ".", "=", "-", "'", "\"", "\\", "/*", "//",
    "0", "1e9", "max", "group", "stream", "option", "optional", "repeated", "map", "export",
    "Order", "bytes", "default",
];

#[test]
fn an_accepted_reader_takes_the_writers_data() {
    for_each_seed(200, |random| {
        let model = Model::random(random);
        let writer = schema(&model.text());
        let reader = schema(&model.changed(random).text());

        let comparison = compare(&reader, &writer);
        let has_gap =
            comparison.warnings.iter().any(|it| KNOWN_GAPS.iter().any(|gap| it.contains(gap)));

        for index in 0..3 {
            let payload = model.payload(random, index as usize, 0);
            assert_eq!(validate(&writer, &[index], &payload), Ok(()));

            if comparison.is_compatible() && !has_gap {
                assert_eq!(validate(&reader, &[index], &payload), Ok(()));
            }
        }
    });
}

#[test]
fn every_form_of_a_schema_has_one_lookup_key() {
    for_each_seed(40, |random| {
        let original = schema(&Model::random(random).text());

        for text in [original.render(), original.normalize(), serialized(&original)] {
            assert_eq!(schema(&text).lookup_key(), original.lookup_key());
        }
    });
}

#[test]
fn mutated_text_is_rejected_or_stable() {
    let shop = schema(SHOP);
    let text = shop.render();
    let words: Vec<&str> = text.split_whitespace().collect();

    for_each_seed(300, |random| {
        let mut words = words.clone();
        let index = random.index(words.len());
        match random.below(4) {
            0 => drop(words.remove(index)),
            1 => words.insert(index, *random.choose(FRAGMENTS)),
            2 => words[index] = *random.choose(FRAGMENTS),
            _ => words[index] = *random.choose(&words),
        }
        check_if_parsed(&words.join(" "), &shop, random);
    });
}

#[test]
fn mutated_descriptors_are_rejected_or_stable() {
    let shop = schema(SHOP);
    let bytes = BASE64_STANDARD.decode(serialized(&shop)).unwrap();

    for_each_seed(150, |random| {
        let text = BASE64_STANDARD.encode(mutated(bytes.clone(), random));
        check_if_parsed(&text, &shop, random);
    });
}

/// Appending to a valid payload merges into it, and so cannot change the verdict on what is appended.
#[test]
fn mutated_payloads_keep_their_verdict_after_a_valid_one() {
    for_each_seed(40, |random| {
        let model = Model::random(random);
        let schema = schema(&model.text());
        let valid = model.payload(random, 0, 0);

        for _ in 0..20 {
            let payload = mutated(valid.clone(), random);
            let alone = validate(&schema, &[], &payload);

            if !alone.as_ref().is_err_and(|it| it.to_string().contains("required")) {
                assert_eq!(validate(&schema, &[], &[&valid[..], &payload].concat()), alone);
            }
        }
    });
}

fn check_if_parsed(text: &str, other: &Schema, random: &mut Random) {
    let origin = *random.choose(&[Origin::New, Origin::Stored]);
    let Ok(parsed) = parse(text, &[], origin) else { return };
    let again =
        |text: &str| parse(text, &[], origin).unwrap_or_else(|error| panic!("{error}\n{text}"));

    let stored = again(&parsed.render());
    assert_eq!(stored.render(), parsed.render());
    assert_eq!(compare(&stored, &parsed), Default::default());

    let descriptor = serialized(&parsed);
    if origin == Origin::New {
        assert_eq!(again(&parsed.normalize()).normalize(), parsed.normalize());
        assert_eq!(compare(&again(&descriptor), &parsed), Default::default());
    }

    // These must only return.
    compare(&parsed, other);
    validate(&parsed, &[1], &random.bytes(6)).ok();
}

fn mutated(mut bytes: Vec<u8>, random: &mut Random) -> Vec<u8> {
    let index = random.index(bytes.len() + 1);
    let byte = random.next_u64().to_be_bytes()[0];

    match (random.below(8), bytes.get_mut(index)) {
        (0, _) => bytes.truncate(index),
        (1, _) | (_, None) => bytes.insert(index, byte),
        (2, Some(old)) => *old = byte,
        (_, Some(old)) => *old ^= 1 << (byte % 8),
    }
    bytes
}

fn for_each_seed(cases: u64, mut check: impl FnMut(&mut Random)) {
    for seed in (0..case_count(cases)).map(|case| seed(1) + case) {
        let _hint = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-serdes protobuf"
        ));
        check(&mut Random::new(seed));
    }
}
