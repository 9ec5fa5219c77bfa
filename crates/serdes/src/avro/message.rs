//! Parts of messages, whose length is bounded whatever the schema contains.

use crate::SchemaError;

const NAME_CHARS_MAX: usize = 120;
/// A longer path is shown as this many steps from its start and from its end.
const PATH_END_STEPS: usize = 5;

/// A step from a value to one inside it.
#[derive(Clone, Copy, Debug)]
pub(super) enum PathStep<'a> {
    Field(&'a str),
    ArrayItem,
    MapValue,
}

/// Names a place in a value, such as "field `lines[].price`".
pub(super) fn place(path: &[PathStep<'_>]) -> String {
    if path.is_empty() {
        return "the top level".to_owned();
    }

    let mut text = String::new();
    let omitted = PATH_END_STEPS..path.len().saturating_sub(PATH_END_STEPS);
    for (index, step) in path.iter().enumerate() {
        match step {
            _ if omitted.contains(&index) && index == omitted.start => text.push_str(".(...)"),
            _ if omitted.contains(&index) => {}
            PathStep::Field(name) if index == 0 => text.push_str(&shorten(name)),
            PathStep::Field(name) => text.push_str(&format!(".{}", shorten(name))),
            PathStep::ArrayItem => text.push_str("[]"),
            PathStep::MapValue => text.push_str("{}"),
        }
    }
    format!("field `{text}`")
}

pub(super) fn quote(name: &str) -> String {
    format!("`{}`", shorten(name))
}

/// Quotes the first few of `names`, and counts the others.
pub(super) fn quote_some(names: &[&str]) -> String {
    const SHOWN_MAX: usize = 5;

    let shown: Vec<String> = names.iter().take(SHOWN_MAX).map(|name| quote(name)).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        others => format!("{} and {others} more", shown.join(", ")),
    }
}

fn shorten(name: &str) -> String {
    let mut chars = name.chars().map(|it| if it.is_control() { '\u{fffd}' } else { it });
    let mut short: String = chars.by_ref().take(NAME_CHARS_MAX).collect();
    if chars.next().is_some() {
        short.push_str("...");
    }
    short
}

/// Prefixes the error's message with its place.
pub(super) fn within(place: &str, error: SchemaError) -> SchemaError {
    match error {
        SchemaError::Invalid(text) => SchemaError::Invalid(format!("{place}: {text}")),
        SchemaError::TooLarge(text) => SchemaError::TooLarge(format!("{place}: {text}")),
    }
}
