//! Names a place in a JSON document, for error messages.

use std::fmt::Write as _;

use serde_json::error::Category;

/// One step into an object or an array.
#[derive(Debug)]
pub(super) enum Step {
    Field(String),
    Index(usize),
}

/// The reason after the path, as in `items[2].price: reason`.
pub(super) fn describe_at<'a>(path: impl IntoIterator<Item = &'a Step>, reason: &str) -> String {
    let mut text = String::new();

    for step in path {
        let _ = match step {
            Step::Field(name) if text.is_empty() => write!(text, "{name:.80}"),
            Step::Field(name) => write!(text, ".{name:.80}"),
            Step::Index(index) => write!(text, "[{index}]"),
        };
    }
    if text.is_empty() { reason.to_owned() } else { format!("field {text}: {reason}") }
}

/// Describes an error in deserializing `json`: by its field if the syntax is valid, and otherwise by its position.
pub(super) fn describe_error(json: &[u8], error: &serde_json::Error) -> String {
    let text = error.to_string();
    let reason = text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);

    let earlier_lines = json.split(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let offset = earlier_lines.map(|line| line.len() + 1).sum::<usize>() + error.column();

    if error.classify() != Category::Data {
        return format!("invalid JSON at byte {offset}: {reason}");
    }
    describe_at(&open_path(json.get(..offset).unwrap_or(json)), reason)
}

/// The path of the value in which the start of a valid document ends.
fn open_path(start: &[u8]) -> Vec<Step> {
    // An object has no step until its next field name has been read.
    let mut levels: Vec<Option<Step>> = Vec::new();
    let mut rest = start;

    while let Some((byte, mut after)) = rest.split_first() {
        match (byte, levels.last_mut()) {
            // A rejected array is the culprit itself, not its first item.
            (b'[', _) if !after.is_empty() => levels.push(Some(Step::Index(0))),
            (b'{', _) => levels.push(None),
            (b']' | b'}', _) => drop(levels.pop()),
            (b',', Some(Some(Step::Index(index)))) => *index += 1,
            (b',', Some(level)) => *level = None,
            (b'"', level) => {
                let mut strings = serde_json::Deserializer::from_slice(rest).into_iter();
                let Some(Ok(string)) = strings.next() else { break };

                if let Some(level @ None) = level {
                    *level = Some(Step::Field(string));
                }
                after = rest.get(strings.byte_offset()..).unwrap_or_default();
            }
            _ => {}
        }
        rest = after;
    }
    levels.into_iter().flatten().collect()
}
