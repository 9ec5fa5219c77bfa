//! Compares stored texts and verdicts with those that Confluent's Java client gave for the same generated cases.

use ottla_serdes::{Origin, Schema};
use ottla_testkit::{Random, case_count};

use super::generate::Case;
use super::{compare, try_parse};

const RECORDED: &str = include_str!("oracle/results.txt");
const RECORDED_CASES: u64 = 1000;
const COLUMNS: [&str; 9] = [
    "the case itself; record the results again if the generator has changed",
    "whether the original can be registered",
    "whether the changed schema can be registered",
    "the original's stored text",
    "the original's normalized text",
    "the original's resolved text",
    "the changed schema's stored text",
    "whether the changed schema reads the original",
    "whether the original reads the changed schema",
];
/// Confluent's client threw an exception. Ottla is more lenient with stored schemas.
const FAILED: &str = "!";

#[test]
fn agrees_with_confluents_client() {
    let cases: Vec<Case> = (0..case_count(RECORDED_CASES))
        .map(|seed| Case::generate(&mut Random::new(seed)))
        .collect();
    // The input of `Oracle.java`.
    for case in &cases {
        println!("\ncase\t{}", texts(case).join("\t"));
    }
    assert!(RECORDED.lines().count() as u64 >= RECORDED_CASES, "too few cases are recorded");

    let mut differences = Vec::new();
    for (seed, (case, line)) in cases.iter().zip(RECORDED.lines()).enumerate() {
        let recorded: Vec<&str> = line.split(' ').collect();
        assert_eq!(recorded.len(), COLUMNS.len());

        for (column, result) in results(case).iter().enumerate() {
            let is_exempt =
                recorded[column] == FAILED || column == 4 && case.is_normalized_differently;
            if !is_exempt && digest(result) != recorded[column] {
                differences.push(format!("case {seed}, {}: {result}", COLUMNS[column]));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn texts(case: &Case) -> Vec<String> {
    [vec![case.original.to_string(), case.changed.to_string()], case.import_texts()].concat()
}

fn results(case: &Case) -> [String; 9] {
    let texts = texts(case);
    let imports: Vec<&str> = texts[2..].iter().map(String::as_str).collect();
    let original = try_parse(&texts[0], &imports, Origin::Stored).ok();
    let changed = try_parse(&texts[1], &imports, Origin::Stored).ok();

    let flag = |value: bool| if value { "y" } else { "n" }.to_owned();
    let is_registrable = |text| Some(flag(try_parse(text, &imports, Origin::New).is_ok()));
    let reads = |reader: &Option<Schema>, writer: &Option<Schema>| {
        Some(flag(compare(reader.as_ref()?, writer.as_ref()?).is_compatible()))
    };

    [
        Some(texts.join("\t")),
        is_registrable(&texts[0]),
        is_registrable(&texts[1]),
        original.as_ref().map(Schema::render),
        original.as_ref().map(Schema::normalize),
        original.as_ref().and_then(|it| it.format("resolved")),
        changed.as_ref().map(Schema::render),
        reads(&changed, &original),
        reads(&original, &changed),
    ]
    .map(|result| result.unwrap_or_else(|| FAILED.to_owned()))
}

/// A single character as it is; otherwise the low 24 bits of Java's `String.hashCode`.
fn digest(text: &str) -> String {
    if text.len() == 1 {
        return text.to_owned();
    }

    let hash =
        text.encode_utf16().fold(0u32, |hash, it| hash.wrapping_mul(31).wrapping_add(it.into()));
    format!("{:06x}", hash & 0xff_ffff)
}
