//! Reads the tools' JSON input files. Error messages match Kafka's, with a line number added.
//!
//! Trailing commas are ignored, since they are easily left over when lines are removed.

use ottla_cli_support::read_partition_list;
use ottla_client::TopicPartition;
use ottla_types::PartitionIndex;
use serde_json::Value;

use crate::early_exit::{EarlyExit, ToolResult};

#[derive(Debug)]
pub(crate) struct JsonFile {
    pub value: Value,
    path: String,
    /// The line number of each element of the top-level `partitions` or `topics` array.
    lines: Vec<usize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FileError {
    /// The file could not be read. Holds the reason to print right after the file name; the reason is empty if the file
    /// does not exist.
    Io(String),
    /// The file is not valid JSON; holds the parser's error.
    Syntax(String),
}

impl JsonFile {
    pub(crate) fn load(path: &str) -> Result<Self, FileError> {
        Self::parse(path, &read_partition_list(path).map_err(FileError::Io)?)
            .map_err(FileError::Syntax)
    }

    pub(crate) fn parse(path: &str, text: &str) -> Result<Self, String> {
        let json = strip_trailing_commas(text);
        let value = serde_json::from_slice(&json).map_err(|error| format!("{path}: {error}"))?;
        Ok(Self { value, path: path.to_owned(), lines: element_lines(text) })
    }

    /// Frees the parsed value; the file can still locate errors.
    pub(crate) fn without_value(self) -> Self {
        Self { value: Value::Null, ..self }
    }

    /// Appends the file name and a line number to an exception's message. `element` is an index into `lines`.
    pub(crate) fn with_location(&self, element: usize, exit: EarlyExit) -> EarlyExit {
        match (exit, self.lines.get(element)) {
            (EarlyExit::Exception { class, message }, Some(line)) => EarlyExit::Exception {
                class,
                message: format!("{message} ({}, line {line})", self.path),
            },
            (exit, _) => exit,
        }
    }
}

/// A byte outside a string that is not whitespace, or the opening quote of a string.
struct StructuralByte {
    byte: u8,
    position: usize,
    line: usize,
}

/// Scans lazily, because the collected items could take 24 times the size of the file.
fn structural_bytes(text: &str) -> impl Iterator<Item = StructuralByte> {
    let mut bytes = text.bytes().enumerate();
    let mut line = 1;
    let mut in_string = false;
    let mut is_escaped = false;

    std::iter::from_fn(move || {
        for (position, byte) in bytes.by_ref() {
            line += usize::from(byte == b'\n');
            if is_escaped {
                is_escaped = false;
            } else if in_string {
                is_escaped = byte == b'\\';
                in_string = byte != b'"';
            } else if !byte.is_ascii_whitespace() {
                in_string = byte == b'"';
                return Some(StructuralByte { byte, position, line });
            }
        }
        None
    })
}

/// Replaces trailing commas with spaces, so that the parser's errors keep their positions.
fn strip_trailing_commas(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    let mut tokens = structural_bytes(text).peekable();
    while let Some(token) = tokens.next() {
        let is_trailing_comma = token.byte == b','
            && tokens.peek().is_some_and(|next| matches!(next.byte, b'}' | b']'));
        if is_trailing_comma && let Some(comma) = bytes.get_mut(token.position) {
            *comma = b' ';
        }
    }
    bytes
}

/// The line number of each element of the top-level `partitions` or `topics` array.
fn element_lines(text: &str) -> Vec<usize> {
    let mut lines = Vec::new();
    let mut depth = 0_usize;
    let mut previous = b' ';
    // Whether the latest top-level key is `partitions` or `topics`.
    let mut in_list = false;

    for StructuralByte { byte, position, line } in structural_bytes(text) {
        let starts_item = matches!(previous, b'{' | b'[' | b',');
        if starts_item && depth == 1 && byte == b'"' {
            let rest = text.get(position..).unwrap_or_default();
            in_list = rest.starts_with("\"partitions\"") || rest.starts_with("\"topics\"");
        } else if starts_item && depth == 2 && in_list && byte != b']' {
            lines.push(line);
        }

        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        previous = byte;
    }
    lines
}

/// The `JsonMappingException` that Kafka throws for an invalid value.
pub(crate) fn mapping_exception(message: String) -> EarlyExit {
    let class = "com.fasterxml.jackson.databind.JsonMappingException".to_owned();
    EarlyExit::Exception { class, message }
}

/// The `AdminOperationException` that Kafka throws for a file with unusable contents.
pub(crate) fn admin_operation_exception(message: impl Into<String>) -> EarlyExit {
    let class = "org.apache.kafka.tools.AdminOperationException".to_owned();
    EarlyExit::Exception { class, message: message.into() }
}

/// Returns a required field.
pub(crate) fn field<'v>(value: &'v Value, name: &str) -> ToolResult<&'v Value> {
    let object = value
        .as_object()
        .ok_or_else(|| mapping_exception(format!("Expected JSON object, received {value}")))?;
    object.get(name).ok_or_else(|| mapping_exception(format!("No such field exists: `{name}`")))
}

/// Decodes an `Integer`.
pub(crate) fn decode_integer(value: &Value) -> ToolResult<i32> {
    let number = value.as_i64().and_then(|number| i32::try_from(number).ok());
    number.ok_or_else(|| mapping_exception(format!("Expected `Integer` value, received {value}")))
}

/// Decodes a `String`.
pub(crate) fn decode_string(value: &Value) -> ToolResult<String> {
    let text = value.as_str().map(str::to_owned);
    text.ok_or_else(|| mapping_exception(format!("Expected `String` value, received {value}")))
}

/// Decodes an object with `topic` and `partition` fields.
pub(crate) fn decode_partition(value: &Value) -> ToolResult<TopicPartition> {
    topic_partition(
        &decode_string(field(value, "topic")?)?,
        decode_integer(field(value, "partition")?)?,
    )
}

/// Builds a `TopicPartition`, rejecting a negative partition number.
pub(crate) fn topic_partition(topic: &str, partition: i32) -> ToolResult<TopicPartition> {
    let index = PartitionIndex::from_wire(partition);
    let index = index
        .ok_or_else(|| EarlyExit::illegal_argument("a partition must be a non-negative number"))?;
    Ok(TopicPartition::new(topic, index))
}

pub(crate) fn decode_array(value: &Value) -> ToolResult<&[Value]> {
    let array = value.as_array().map(Vec::as_slice);
    array.ok_or_else(|| mapping_exception(format!("Expected JSON array, received {value}")))
}

/// Like [`decode_array`], with the error message that Kafka uses for typed lists.
pub(crate) fn decode_list(value: &Value) -> ToolResult<&[Value]> {
    let list = value.as_array().map(Vec::as_slice);
    list.ok_or_else(|| mapping_exception(format!("Expected `JSON array` value, received {value}")))
}

/// Checks that the `version` field is 1 or absent.
pub(crate) fn check_version(value: &Value) -> ToolResult<()> {
    match value.get("version").map(decode_integer).transpose()? {
        None | Some(1) => Ok(()),
        Some(other) => {
            Err(admin_operation_exception(format!("Not supported version field value {other}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_commas_are_ignored() {
        for (text, expected) in [
            (r#"{"a": [1, 2, ], }"#, r#"{"a":[1,2]}"#),
            ("{\"a\": [{\"b\": \",]\\\",}\"},\n\n]}", r#"{"a":[{"b":",]\",}"}]}"#),
        ] {
            let file = JsonFile::parse("f", text).unwrap();
            assert_eq!(file.value.to_string(), expected, "{text}");
        }
        let error = JsonFile::parse("f", "{\n\"a\" 1}").unwrap_err();
        assert!(error.starts_with("f: ") && error.contains("line 2"), "{error}");
    }

    #[test]
    fn errors_include_line_of_array_element() {
        let text =
            "{\"notes\": [{}], \"partitions\": [\n{\"topic\": {}},\n\n\"t-0\", ],\n\"version\": 1}";
        let file = JsonFile::parse("f.json", text).unwrap();
        let message = |element| {
            file.with_location(element, mapping_exception("wrong".to_owned())).into_message()
        };
        assert_eq!(message(0), "wrong (f.json, line 2)");
        assert_eq!(message(1), "wrong (f.json, line 4)");
        assert_eq!(message(2), "wrong");
    }
}
