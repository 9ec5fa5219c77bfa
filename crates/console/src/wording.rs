//! Helpers for composing messages.

/// Formats a count with a singular or plural noun: `1 config`, `2 configs`.
pub fn counted(count: impl std::fmt::Display, what: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {what}{ending}")
}

/// The error message for an unknown topic, suggesting a similar name if one exists.
pub fn unknown_topic<'a>(name: &str, existing: impl Iterator<Item = &'a str>) -> String {
    match ottla_config::nearest(name, existing) {
        Some(near) => format!("topic {name} does not exist; did you mean {near}?"),
        None => format!("topic {name} does not exist"),
    }
}
