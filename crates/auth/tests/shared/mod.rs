//! Helpers for the randomized tests: reproducible cases, message corruption, and strings with special characters.

#![allow(dead_code, reason = "each test binary uses only some helpers")]

use std::fmt::Debug;

use ottla_testkit::{Random, ReplayHint, case_count, seed};

/// A marker contained in every password, key and token in these tests, and nowhere else.
pub(crate) const SECRET_MARKER: &str = "hunter2";

/// Runs `check` repeatedly with a seeded, reproducible random generator.
pub(crate) fn with_random(file: &str, test: &str, default_cases: u64, check: impl Fn(&mut Random)) {
    let seed = seed(7);
    let command = format!("OTTLA_SEED={seed} cargo test -p ottla-auth --test {file} {test}");
    let _replay = ReplayHint::new(command);
    let mut random = Random::new(seed);
    for _ in 0..case_count(default_cases) {
        check(&mut random);
    }
}

/// Returns `message` with a few bytes changed, removed or duplicated, or with its end truncated.
pub(crate) fn corrupt(message: &[u8], random: &mut Random) -> Vec<u8> {
    let mut message = message.to_vec();
    for _ in 0..=random.below(3) {
        let at = random.index(message.len());
        match random.below(8) {
            0..=2 => message[at] = *random.choose(b",=nrpcsia;/\\$\"'{}[]().:*@\x01\0\xc3\xff "),
            3 => drop(message.remove(at)),
            4 => message.insert(at, message[at]),
            5 => message[at] ^= 1 << random.below(8),
            6 => {
                let piece = message[at..at + random.index(message.len() - at)].to_vec();
                message.splice(at..at, piece);
            }
            _ => message.truncate(at + 1),
        }
        if message.is_empty() {
            message.push(b',');
        }
    }
    message
}

pub(crate) fn corrupt_text(text: &str, random: &mut Random) -> String {
    String::from_utf8_lossy(&corrupt(text.as_bytes(), random)).into_owned()
}

/// A random string of up to `max_chars` characters, many of them special to one of the parsers.
pub(crate) fn random_text(random: &mut Random, max_chars: u64) -> String {
    const CHARS: [char; 32] = [
        'a', 'B', '7', ' ', '"', '\'', '\\', ',', '=', ';', '/', '*', '$', '{', '}', '(', ')', '[',
        ']', '.', ':', '@', '#', '-', '_', '\n', '\r', '\t', '\u{1}', 'ü', '\u{a0}', '😀',
    ];
    (0..random.below(max_chars + 1)).map(|_| *random.choose(&CHARS)).collect()
}

/// Asserts that neither the `Debug` output nor the error message of `result` contains a secret.
pub(crate) fn assert_no_secret_leak<T: Debug, E: Debug + ToString>(result: &Result<T, E>) {
    let output = match result {
        Ok(value) => format!("{value:?}"),
        Err(error) => format!("{error:?} {}", error.to_string()),
    };
    assert!(!output.contains(SECRET_MARKER), "secret leaked: {output}");
}
