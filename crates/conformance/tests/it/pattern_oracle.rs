//! Generated regular expressions must be accepted, rejected and matched as by RE2/J and by Java.

use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_conformance::ensure_java;
use ottla_pattern::Dialect;
use ottla_testkit::{Java, Random, ReplayHint, case_count, seed};

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/java/pattern-oracle/PatternOracle.java");
const ORACLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Whole constructs and their fragments, so that about half of the expressions are invalid.
const TOKENS: &str = r"a a a b b A 1 - - _ . . * * + ? ? | | ( ( ) ) ) [ [ ] ] ] [^ ^ $ { } , : < > & ~ \
    {2} {0,1} {1,} {,2} {2,1} {01} {1001} (?: (?i) (?i: (?-i) (?s) (?-) (?) (? (?<n> (?P<m> (?<1>
    \w \W \d \D \s \S \b \B \A \z \Z \Q \E \- \. \< \] \t \v \h \e \y \0 \1 \141 \0141 \x61 \x{62} \x6 \u0061 \x{D800}
    \pL \p{Lu} \PL \p{^L} \p{Latin} \p{IsLatin} \p{Alpha} \p{Any} \p{Foo} [:alpha:] [:^digit:] [:foo:]
    [a-b] [\w-.] [\w-_] [\d-a-f] [a--] [b-a] [a-c&&[^b]] [a[b]] [^a[b]] []a] [\x{D800}-\x{DFFF}]";

const TEXTS: [&str; 27] = [
    "", "a", "b", "A", "B", "1", "-", "_", ".", "[", "]", "{", "<", "&", ":", " ", "\t", "\x0B",
    "aa", "ab", "ba", "aA", "a-", "a1", "a]", "aaa", "a{",
];

/// RE2/J has another message for an unmatched parenthesis.
fn normalize(line: &str) -> &str {
    if line.ends_with("internal error") { "error unexpected )" } else { line }
}

fn is_known_limit(message: &str) -> bool {
    message.ends_with("not supported") || message == "expression too large"
}

fn evaluate(dialect: Dialect, pattern: &str, texts: &[&str]) -> String {
    match dialect.compile_anchored(pattern) {
        Ok(regex) => {
            texts.iter().map(|text| if regex.is_match(text) { '1' } else { '0' }).collect()
        }
        Err(error) if is_known_limit(&error.to_string()) => "unsupported".to_owned(),
        Err(error) if dialect == Dialect::Re2 => format!("error {error}"),
        Err(_) => "error".to_owned(),
    }
}

/// Flags, classes and letters whose meaning depends on each other. The texts include a Kelvin sign and a long s.
const CASE_FLAGS: &str = "(?:) (?i) (?U) (?iU)";
const CASE_CLASSES: &str = r"k S é [a-z] [^k] [Z-a] [é] [a-z&&[^k]] \w \W \p{Lu} \P{Ll} \p{IsLt} \p{IsLowercase}
    \p{Alnum} \p{Alpha} \p{ASCII} \p{Blank} \p{Cntrl} \p{Digit} \p{Graph} \p{Lower} \p{Print} \p{Punct} \p{Space}
    \p{Upper} \p{XDigit} \p{IsAlnum} \p{IsPunct} \p{IsUpper}";
const CASE_TEXTS: &str = "aAkKsSzZéÉßǅ中٣1_$¿ \t\u{A0}\u{85}\u{2028}\u{212A}\u{17F}";

fn compare(dialect: Dialect, name: &str, further: (&[&str], &[&str])) -> Result<()> {
    let (seed, count) = (seed(1), case_count(5000));
    let _replay = ReplayHint::new(format!(
        "OTTLA_SEED={seed} OTTLA_CASES={count} cargo xtask test --suite java pattern_oracle"
    ));

    let tokens = [&Vec::from_iter(TOKENS.split_whitespace()), further.0].concat();
    let texts = [&TEXTS, further.1].concat();

    let mut random = Random::new(seed);
    let generate = |_| (0..=random.below(6)).map(|_| *random.choose(&tokens)).collect::<String>();
    let patterns: Vec<String> = (0..count).map(generate).collect();

    compare_patterns(dialect, name, &patterns, &texts)
}

fn compare_patterns(
    dialect: Dialect,
    name: &str,
    patterns: &[String],
    texts: &[&str],
) -> Result<()> {
    let encoded_texts = Vec::from_iter(texts.iter().map(|text| BASE64.encode(text)));
    let arguments = [name].into_iter().chain(encoded_texts.iter().map(String::as_str));
    let input: String = patterns.iter().map(|pattern| BASE64.encode(pattern) + "\n").collect();

    let output = Java::find()?.run(ORACLE, &Vec::from_iter(arguments), &input, ORACLE_TIMEOUT)?;
    let expected = Vec::from_iter(output.stdout.lines().map(normalize));
    ensure!(expected.len() == patterns.len(), "{}", output.stderr);

    let mut differences = Vec::new();
    let mut matching = 0;

    for (pattern, expected) in patterns.iter().zip(expected) {
        let found = evaluate(dialect, pattern, texts);
        matching += usize::from(found.contains('1'));

        if found != expected && found != "unsupported" && expected != "crash" {
            differences.push(format!("{pattern}\n  {name}: {expected}\n  here: {found}"));
        }
    }

    differences.sort_by_key(String::len);
    differences.truncate(30);
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    ensure!(matching > patterns.len() / 10, "only {matching} expressions match a text");
    Ok(())
}

#[test]
fn patterns_mean_the_same_as_in_re2() -> Result<()> {
    ensure_java!();
    compare(
        Dialect::Re2,
        "re2",
        (&["(?m)", "(?U)", "&&", "é", r"\n"], &["\n", "a\n", "a\nb", "é", "É"]),
    )
}

#[test]
fn patterns_mean_the_same_as_in_java() -> Result<()> {
    ensure_java!();
    compare(Dialect::Java, "java", (&["(?u)", r"\cI", r"\H", r"\V"], &[]))
}

#[test]
fn case_and_unicode_flags_mean_the_same_as_in_java() -> Result<()> {
    ensure_java!();

    let mut patterns = Vec::new();
    for flags in CASE_FLAGS.split(' ') {
        patterns.extend(CASE_CLASSES.split_whitespace().map(|class| format!("{flags}{class}")));
    }

    // With both flags, the `regex` crate also folds this set, which is a documented difference.
    patterns.retain(|pattern| pattern != r"(?iU)\p{ASCII}");

    let texts = Vec::from_iter(CASE_TEXTS.split_inclusive(|_| true));
    compare_patterns(Dialect::Java, "java", &patterns, &texts)
}
