//! Removes the spelling that a registry does not store, so that a file can be compared with a stored schema.

use serde_json::Value;

use super::Definition;

/// The keys that come first in an object, in this order. The others are sorted.
const LEADING_KEYS: [&str; 4] = ["name", "namespace", "type", "doc"];
/// Limits the indentation of an unbalanced or deeply nested text.
const DEPTH_MAX: usize = 16;

/// Spells a schema in a fixed way. A text that is not valid is kept as far as possible.
pub(super) fn respell(definition: &Definition) -> Definition {
    let text = &definition.schema;
    let schema = match (definition.schema_type.as_str(), serde_json::from_str(text)) {
        ("PROTOBUF", _) => lay_out_protobuf(text),
        (_, Ok(mut value)) => {
            order_keys(&mut value);
            value.to_string()
        }
        (_, Err(_)) => text.clone(),
    };

    Definition { schema, ..definition.clone() }
}

/// The JSON parser has limited the depth.
fn order_keys(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(order_keys),
        Value::Object(fields) => {
            let rank = |key: &str| LEADING_KEYS.iter().take_while(|it| **it != key).count();
            let mut entries = Vec::from_iter(std::mem::take(fields));
            entries.sort_by(|(one, _), (other, _)| (rank(one), one).cmp(&(rank(other), other)));

            fields.extend(entries);
            fields.values_mut().for_each(order_keys);
        }
        _ => {}
    }
}

/// One statement per line, without comments and blank lines.
fn lay_out_protobuf(text: &str) -> String {
    let mut output = String::new();
    let mut depth = 0_usize;
    let mut previous = ";";

    for token in protobuf_tokens(text) {
        if token == "}" {
            depth = depth.saturating_sub(1);
        }

        if matches!(previous, ";" | "{" | "}") || token == "}" {
            output.push('\n');
            output.push_str(&"  ".repeat(depth.min(DEPTH_MAX)));
        } else if !matches!(previous, "[" | "(" | "<") && !";,:])<>".contains(token) {
            output.push(' ');
        }
        output.push_str(token);

        depth += usize::from(token == "{");
        previous = token;
    }
    output.trim_start().to_owned()
}

fn protobuf_tokens(mut text: &str) -> impl Iterator<Item = &str> {
    let tokens = std::iter::from_fn(move || {
        text = text.trim_start();
        let (token, rest) = text.split_at_checked(protobuf_token_length(text)?)?;
        text = rest;
        Some(token)
    });

    tokens.filter(|token| !token.starts_with("//") && !token.starts_with("/*"))
}

fn protobuf_token_length(text: &str) -> Option<usize> {
    let is_word = |it: char| it.is_alphanumeric() || "_.+-".contains(it);

    let length = match text.chars().next()? {
        '/' if text.starts_with("//") => text.find('\n'),
        '/' if text.starts_with("/*") => text.find("*/").map(|at| at + "*/".len()),
        '"' | '\'' => super::layout::quoted_length(text),
        first if is_word(first) => text.find(|it| !is_word(it)),
        first => Some(first.len_utf8()),
    };
    Some(length.unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_whitespace_and_the_order_of_keys_are_removed() {
        for (schema_type, text, expected) in [
            (
                "PROTOBUF",
                "/* a; */syntax='proto3'; // b\n\nmessage A{\tmap<string,int32> a=1[json_name=\"//;\"];}",
                "syntax = 'proto3';\nmessage A {\n  map<string, int32> a = 1 [json_name = \"//;\"];\n}",
            ),
            ("PROTOBUF", "}} \"open", "}\n}\n\"open"),
            (
                "AVRO",
                r#"{"fields": [{"type": "int", "name": "\u0061"}], "type": "record", "name": "A"}"#,
                r#"{"name":"A","type":"record","fields":[{"name":"a","type":"int"}]}"#,
            ),
            ("JSON", r#"{"b": 1, "a": 2, "type": "object"}"#, r#"{"type":"object","a":2,"b":1}"#),
            ("AVRO", "{ ", "{ "),
        ] {
            let definition = Definition::new(schema_type, text.to_owned(), Vec::new());

            assert_eq!(respell(&definition).schema, expected);
        }
    }
}
