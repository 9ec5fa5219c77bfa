//! Helpers for composing and printing messages.

use std::io::Write as _;

/// Writes to stderr. Unlike `eprint!`, does not panic if stderr is a closed pipe or a full disk: that error cannot be
/// reported anywhere, and the command must still finish its work and return its exit code.
pub fn write_stderr(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

/// Formats a count with a singular or plural noun: `1 config`, `2 configs`, `2 batches`.
pub fn pluralize(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let suffix = match count.as_str() {
        "1" => "",
        _ if noun.ends_with("ch") => "es",
        _ => "s",
    };
    format!("{count} {noun}{suffix}")
}

/// The error message for an unknown topic, suggesting a similar name if one exists.
pub fn unknown_topic<'a>(name: &str, existing: impl Iterator<Item = &'a str>) -> String {
    match ottla_config::nearest(name, existing) {
        Some(similar) => format!("topic {name} does not exist; did you mean {similar}?"),
        None => format!("topic {name} does not exist"),
    }
}
