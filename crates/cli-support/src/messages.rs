//! Helpers for composing messages.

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
