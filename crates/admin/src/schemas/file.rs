//! Reads a schema from a file, and finds out its type.

use std::io::Read;

use ottla_cli_support::decode_text;
use serde_json::Value;

use crate::Failure;

/// Far above the limit of any registry, which is about 1 MiB.
const FILE_BYTES_MAX: u64 = 16 << 20;

const JSON_SCHEMA_KEYWORDS: &str =
    "$schema $id $ref $defs definitions properties oneOf anyOf allOf";
const PROTOBUF_KEYWORDS: &str = "syntax edition package import message enum";

/// Reads a schema in UTF-8 or UTF-16, without a byte order mark and with `\n` as its line ending. Messages call the
/// input `name`.
///
/// # Errors
/// Fails if the input cannot be read, or is empty, too large or not text.
pub fn read_schema_text(name: &str, input: &mut dyn Read) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let mut input = input.take(FILE_BYTES_MAX);
    input
        .read_to_end(&mut bytes)
        .map_err(|error| Failure::usage(format!("failed to read {name}: {error}")))?;
    if input.limit() == 0 {
        let limit_mib = FILE_BYTES_MAX >> 20;
        return Err(Failure::usage(format!("{name} is too large: the limit is {limit_mib} MiB")));
    }

    let text = decode_text(&bytes).map_err(|error| Failure::usage(format!("{name}, {error}")))?;
    if text.trim().is_empty() {
        return Err(Failure::usage(format!("{name} is empty")));
    }
    Ok(text)
}

/// The schema type that the file's extension or else its text shows; `None` if they leave it open.
pub fn detect_schema_type(file_name: &str, text: &str) -> Option<&'static str> {
    let extension = file_name.rsplit_once('.').map(|(_, it)| it.to_ascii_lowercase());

    // Avro schemas are also saved as `.json`.
    match extension.as_deref() {
        Some("avsc") => Some("AVRO"),
        Some("proto") => Some("PROTOBUF"),
        _ if text.trim_start().starts_with(['{', '[', '"']) => detect_json_dialect(text),
        _ => text.lines().any(is_protobuf_statement).then_some("PROTOBUF"),
    }
}

/// `{"type": "string"}` and a few others are valid in both languages.
fn detect_json_dialect(text: &str) -> Option<&'static str> {
    let Value::Object(fields) = serde_json::from_str(text).ok()? else { return Some("AVRO") };

    match fields.get("type").and_then(Value::as_str) {
        Some(
            "record" | "enum" | "fixed" | "map" | "int" | "long" | "float" | "double" | "bytes",
        ) => Some("AVRO"),
        Some("object" | "integer" | "number") => Some("JSON"),
        _ => JSON_SCHEMA_KEYWORDS.split(' ').any(|it| fields.contains_key(it)).then_some("JSON"),
    }
}

fn is_protobuf_statement(line: &str) -> bool {
    let first_word = line.trim_start().split([' ', '\t', '=']).next();

    PROTOBUF_KEYWORDS.split(' ').any(|keyword| Some(keyword) == first_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(mut bytes: &[u8]) -> Result<String, String> {
        read_schema_text("a.avsc", &mut bytes).map_err(|failure| failure.message)
    }

    #[test]
    fn files_saved_on_windows_equal_clean_ones() {
        let clean = "{\n  \"doc\": \"größe\"\n}\n";
        let windows = clean.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}");

        for bytes in [
            windows.clone().into_bytes(),
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ] {
            assert_eq!(read(&bytes).as_deref(), Ok(clean), "{bytes:?}");
        }
    }

    #[test]
    fn input_that_is_not_text_is_rejected() {
        for (bytes, expected) in [
            (&b" \r\n"[..], "a.avsc is empty"),
            (b"{\n\"\xf6\"}", "a.avsc, line 2: the byte 0xf6 is not UTF-8"),
            (b"\xff\xfe\0\0{\0\0\0", "a.avsc, line 1: the file is UTF-32 or binary"),
        ] {
            assert!(read(bytes).unwrap_err().starts_with(expected), "{expected}");
        }

        let endless = read_schema_text("a.avsc", &mut std::io::repeat(b' '));
        assert!(endless.unwrap_err().message.contains("too large"));
    }

    #[test]
    fn type_comes_from_the_extension_or_the_text() {
        for (name, text, expected) in [
            ("a.AVSC", "{", Some("AVRO")),
            ("a.proto", "", Some("PROTOBUF")),
            ("a.json", r#"{"type": "record", "properties": 1}"#, Some("AVRO")),
            ("a.json", r#"{"type": "object"}"#, Some("JSON")),
            ("-", r#"["null", "int"]"#, Some("AVRO")),
            ("-", r#"{"$schema": "x", "type": "string"}"#, Some("JSON")),
            ("-", "// Orders\nsyntax=\"proto3\";", Some("PROTOBUF")),
            ("-", r#"{"type": "string"}"#, None),
            ("a.json", r#"{"type": "object",}"#, None),
            ("-", "messages", None),
        ] {
            assert_eq!(detect_schema_type(name, text), expected, "{text}");
        }
    }
}
