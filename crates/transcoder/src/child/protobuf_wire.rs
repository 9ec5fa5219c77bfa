//! Decodes Protobuf without a schema. Fields are named by their numbers, and their types are guessed.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value, json};

/// Deeper content is shown as bytes.
const DEPTH_MAX: usize = 32;

pub(super) fn to_json(bytes: &[u8]) -> Result<String, String> {
    let body = split_registry_header(bytes).map_or(bytes, |(_, body)| body);
    let fields = read_message(body, DEPTH_MAX).ok_or("the data is not a Protobuf message")?;

    Ok(fields.to_string())
}

/// The message indexes and the message, if `bytes` start with a schema id. No message starts with a zero byte.
pub(super) fn split_registry_header(bytes: &[u8]) -> Option<(Vec<usize>, &[u8])> {
    match bytes {
        [0, _, _, _, _, rest @ ..] => split_indexes(rest),
        _ => None,
    }
}

/// Splits off the message's position in its file: a count and that many indexes, all zigzag varints. A count of 0 means
/// the first message.
pub(super) fn split_indexes(mut bytes: &[u8]) -> Option<(Vec<usize>, &[u8])> {
    let mut next =
        || usize::try_from(decode_varint(&mut bytes).ok().filter(|it| it % 2 == 0)? / 2).ok();

    let indexes = match next()? {
        0 => vec![0],
        count => (0..count).map(|_| next()).collect::<Option<_>>()?,
    };
    Some((indexes, bytes))
}

fn read_message(mut bytes: &[u8], depth: usize) -> Option<Value> {
    let mut fields = Map::new();

    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let value = read_value(&mut bytes, wire_type, depth)?;

        // A single value is never an array.
        match fields.get_mut(&number.to_string()) {
            Some(Value::Array(values)) => values.push(value),
            Some(first) => *first = json!([first.take(), value]),
            None => drop(fields.insert(number.to_string(), value)),
        }
    }
    Some(Value::Object(fields))
}

#[expect(clippy::little_endian_bytes, reason = "Protobuf's fixed-width numbers are little-endian")]
fn read_value(bytes: &mut &[u8], wire_type: WireType, depth: usize) -> Option<Value> {
    match wire_type {
        WireType::Varint => Some(json!(decode_varint(bytes).ok()?.cast_signed())),
        WireType::ThirtyTwoBit => {
            let raw = bytes.split_off(..4)?.try_into().ok()?;
            Some(fixed_to_json(
                &f32::from_le_bytes(raw).to_string(),
                i32::from_le_bytes(raw).into(),
            ))
        }
        WireType::SixtyFourBit => {
            let raw = bytes.split_off(..8)?.try_into().ok()?;
            Some(fixed_to_json(&f64::from_le_bytes(raw).to_string(), i64::from_le_bytes(raw)))
        }
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
            Some(delimited_to_json(bytes.split_off(..length)?, depth))
        }
        WireType::StartGroup | WireType::EndGroup => None,
    }
}

/// Read as floating-point numbers, ordinary integers are tiny.
fn fixed_to_json(float: &str, integer: i64) -> Value {
    match float.parse::<f64>() {
        Ok(number) if (1e-9..1e15).contains(&number.abs()) => json!(number),
        _ => json!(integer),
    }
}

fn delimited_to_json(content: &[u8], depth: usize) -> Value {
    let text = std::str::from_utf8(content).ok();
    if let Some(text) = text.filter(|text| !text.contains(char::is_control)) {
        return json!(text);
    }

    let nested = depth.checked_sub(1).and_then(|depth| read_message(content, depth));
    let lines = text.filter(|text| text.chars().all(|it| !it.is_control() || it.is_whitespace()));

    nested
        .or_else(|| lines.map(|text| json!(text)))
        .unwrap_or_else(|| json!({"base64": STANDARD.encode(content)}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_decoded_by_their_wire_type() {
        let message = b"\x08\x96\x01\x12\x04lamp\x1a\x02\x08\x05\x08\x01\x25\x00\x00\xc0\x3f\x2d\x07\0\0\0\x32\x01\xff";
        let expected =
            r#"{"1":[150,1],"2":"lamp","3":{"1":5},"4":1.5,"5":7,"6":{"base64":"/w=="}}"#;

        assert_eq!(to_json(message).unwrap(), expected);
        assert_eq!(to_json(&[b"\0\0\0\0\x07\0", &message[..]].concat()).unwrap(), expected);
    }

    #[test]
    fn other_data_is_an_error() {
        for bytes in [&b"\x08"[..], b"\x12\x7fa", b"{\"a\":1}", b"\0"] {
            assert!(to_json(bytes).is_err(), "{bytes:?}");
        }
    }
}
