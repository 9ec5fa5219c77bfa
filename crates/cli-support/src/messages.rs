//! Helpers for composing and printing messages.

use std::borrow::Cow;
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

/// Escapes control characters as in Rust string literals, so that a name from a cluster, such as a group id, can
/// neither control the terminal nor forge a line.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.contains(char::is_control) {
        return text.into();
    }

    let mut escaped = String::new();
    for next in text.chars() {
        if next.is_control() {
            escaped.extend(next.escape_default());
        } else {
            escaped.push(next);
        }
    }
    escaped.into()
}
