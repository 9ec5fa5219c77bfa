//! Lays out a schema for reading. Registries store Avro and JSON schemas on one line.

use serde::de::IgnoredAny;

/// The longest object or array that stays on one line, such as an Avro field.
const INLINE_BYTES_MAX: usize = 100;
/// Indentation multiplies the size of a deeply nested text.
const OUTPUT_BYTES_MAX: usize = 4 << 20;

/// Indents JSON, keeping its strings and numbers as they are spelled. Any other text is returned unchanged.
pub(super) fn indent(text: &str) -> String {
    let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
    let indented = if is_json { indent_json(text) } else { None };

    indented.unwrap_or_else(|| text.trim_end().to_owned())
}

fn indent_json(json: &str) -> Option<String> {
    let mut tokens = Tokens(json);
    let mut output = String::new();
    let mut depth = 0_usize;

    while let Some(token) = tokens.next() {
        match token {
            "{" | "[" => {
                output.push_str(token);
                if let Some(rest) = take_inline(&mut tokens, depth) {
                    output.push_str(&rest);
                } else {
                    depth += 1;
                    start_line(&mut output, depth);
                }
            }
            "}" | "]" => {
                depth = depth.saturating_sub(1);
                start_line(&mut output, depth);
                output.push_str(token);
            }
            "," => {
                output.push(',');
                start_line(&mut output, depth);
            }
            ":" => output.push_str(": "),
            _ => output.push_str(token),
        }

        if output.len() > OUTPUT_BYTES_MAX {
            return None;
        }
    }
    Some(output)
}

/// Consumes the rest of an object or array if it is short and contains no object. The root is inline only if empty.
fn take_inline(tokens: &mut Tokens<'_>, depth: usize) -> Option<String> {
    let bytes_max = if depth == 0 { 1 } else { INLINE_BYTES_MAX };
    let mut ahead = tokens.clone();
    let mut line = String::new();
    let mut open = 1;

    while open > 0 {
        let token = ahead.next()?;
        if token == "{" || line.len() + token.len() > bytes_max {
            return None;
        }

        line.push_str(token);
        match token {
            "[" => open += 1,
            "]" | "}" => open -= 1,
            "," | ":" => line.push(' '),
            _ => {}
        }
    }

    *tokens = ahead;
    Some(line)
}

fn start_line(output: &mut String, depth: usize) {
    output.push('\n');
    output.extend(std::iter::repeat_n("  ", depth));
}

/// The remaining tokens of valid JSON.
#[derive(Clone)]
struct Tokens<'a>(&'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let text = self.0.trim_start();
        let length = match text.chars().next()? {
            '{' | '}' | '[' | ']' | ',' | ':' => 1,
            '"' => quoted_length(text)?,
            _ => text.find([',', '}', ']', ' ', '\t', '\r', '\n']).unwrap_or(text.len()),
        };

        let (token, rest) = text.split_at_checked(length)?;
        self.0 = rest;
        Some(token)
    }
}

/// The length of the string that `text` starts with, including its quotes.
pub(super) fn quoted_length(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate();
    let (_, quote) = bytes.next()?;

    loop {
        match bytes.next()? {
            (at, byte) if byte == quote => return Some(at + 1),
            (_, b'\\') => drop(bytes.next()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_indented_with_one_field_per_line() {
        for (text, expected) in [
            (r#""string""#, r#""string""#),
            ("{ }", "{}"),
            ("syntax = \"proto3\";\n", "syntax = \"proto3\";"),
            (r#"{"a":1"#, r#"{"a":1"#),
            (
                r#"{"doc":"a\",{ü\\","n":1.10e400}"#,
                "{\n  \"doc\": \"a\\\",{ü\\\\\",\n  \"n\": 1.10e400\n}",
            ),
            (
                r#"{"fields":[{"name":"a","type":["null","int"]},{}]}"#,
                "{\n  \"fields\": [\n    {\"name\": \"a\", \"type\": [\"null\", \"int\"]},\n    {}\n  ]\n}",
            ),
        ] {
            assert_eq!(indent(text), expected);
        }
    }

    #[test]
    fn deeply_nested_text_stays_on_one_line() {
        let text = "[".repeat(5_000) + &"]".repeat(5_000);

        assert_eq!(indent(&text), text);
    }
}
