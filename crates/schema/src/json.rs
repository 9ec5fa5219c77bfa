//! Decodes messages to JSON using their schema table.
//!
//! There is no encoder here: messages are encoded by the generated code.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_codec::{DecodeError, Reader};
use ottla_types::Uuid;
use serde_json::{Map, Value};

use crate::table::{Field, Message, Type};

/// Which fields a message's JSON includes, and how they are formatted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonStyle {
    /// The format of Kafka's JSON converters: names such as `topicId`, and bytes in base64. Fields absent from the
    /// version, and tagged fields with default values, are omitted.
    Kafka,
    /// The format of `ottla metadata dump`: names such as `topic_id`, and all fields, with defaults for those absent
    /// from the version. Bytes and floating-point numbers are strings, and control characters are escaped.
    Ottla,
}

impl Message {
    /// Decodes one message of this version from `reader` to JSON.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid encoding of the message.
    pub fn read_json(
        &self,
        version: i16,
        reader: &mut Reader,
        style: JsonStyle,
    ) -> Result<Value, DecodeError> {
        let flexible = self.flexible.contains(version);
        Decoder { message: self, version, flexible, style }.read_struct(&self.name, reader)
    }
}

struct Decoder<'a> {
    message: &'a Message,
    version: i16,
    flexible: bool,
    style: JsonStyle,
}

impl Decoder<'_> {
    fn read_struct(&self, name: &str, reader: &mut Reader) -> Result<Value, DecodeError> {
        let fields = self.fields(name);
        let mut values: Vec<Option<Value>> = Vec::with_capacity(fields.len());
        for field in fields {
            let is_inline = field.versions.contains(self.version) && self.tag(field).is_none();
            values.push(if is_inline { Some(self.read_field(field, reader)?) } else { None });
        }

        if self.flexible {
            self.read_tagged_fields(fields, &mut values, reader)?;
        }
        Ok(self.struct_to_json(fields, values))
    }

    /// Stores each tagged field in `values`, which has a slot for each of `fields`. Skips unknown tags.
    fn read_tagged_fields(
        &self,
        fields: &[Field],
        values: &mut [Option<Value>],
        reader: &mut Reader,
    ) -> Result<(), DecodeError> {
        let count = reader.uvarint(FIELD)?;
        for _ in 0..count {
            let tag = reader.uvarint(FIELD)?;
            let len = usize::try_from(reader.uvarint(FIELD)?).unwrap_or(usize::MAX);
            let mut inner = Reader::new(reader.bytes_exact(FIELD, len)?);

            let mut slots = fields.iter().zip(values.iter_mut());
            if let Some((field, value)) = slots.find(|(field, _)| self.tag(field) == Some(tag)) {
                *value = Some(self.read_field(field, &mut inner)?);
            }
        }
        Ok(())
    }

    /// A value is `None` if its field was not in the input.
    fn struct_to_json(&self, fields: &[Field], values: Vec<Option<Value>>) -> Value {
        let mut object = Map::new();
        for (field, value) in fields.iter().zip(values) {
            match self.style {
                JsonStyle::Kafka => {
                    let is_default = |value: &Value| {
                        self.tag(field).is_some() && *value == self.default_value(field)
                    };
                    if let Some(value) = value.filter(|value| !is_default(value)) {
                        object.insert(field.json_name(), value);
                    }
                }
                JsonStyle::Ottla => {
                    let value = value.unwrap_or_else(|| self.default_value(field));
                    object.insert(field.rust_name(), value);
                }
            }
        }

        Value::Object(object)
    }

    fn fields(&self, name: &str) -> &[Field] {
        self.message.find(name).map_or(&[], |found| &found.fields)
    }

    /// The field's tag, if it is a tagged field in this version.
    fn tag(&self, field: &Field) -> Option<u32> {
        field.tag.filter(|(_, versions)| versions.contains(self.version)).map(|(tag, _)| tag)
    }

    fn read_field(&self, field: &Field, reader: &mut Reader) -> Result<Value, DecodeError> {
        let is_nullable_struct =
            matches!(field.ty, Type::Struct(_)) && field.nullable.contains(self.version);
        // Kafka marks a null struct with -1, but with 0 in a tagged field.
        let null_max = if self.tag(field).is_some() { 0 } else { -1 };
        if is_nullable_struct && reader.i8(FIELD)? <= null_max {
            return Ok(Value::Null);
        }
        self.read_value(&field.ty, self.flexible && !field.classic, reader)
    }

    fn read_value(
        &self,
        ty: &Type,
        compact: bool,
        reader: &mut Reader,
    ) -> Result<Value, DecodeError> {
        Ok(match ty {
            Type::Struct(name) => self.read_struct(name, reader)?,
            Type::Array(element) => {
                let Some(len) = read_len(compact, reader, LengthWidth::Int32)? else {
                    return Ok(Value::Null);
                };
                let elements = (0..len).map(|_| self.read_value(element, compact, reader));
                Value::Array(elements.collect::<Result<_, _>>()?)
            }
            Type::Plain("bool") => Value::from(reader.bool(FIELD)?),
            Type::Plain("int8") => Value::from(reader.i8(FIELD)?),
            Type::Plain("int16") => Value::from(reader.i16(FIELD)?),
            Type::Plain("int32") => Value::from(reader.i32(FIELD)?),
            Type::Plain("int64") => Value::from(reader.i64(FIELD)?),
            Type::Plain("uint16") => Value::from(reader.u16(FIELD)?),
            Type::Plain("uint32") => Value::from(reader.u32(FIELD)?),
            Type::Plain("float64") => self.float_to_json(reader.f64(FIELD)?),
            Type::Plain("uuid") => Value::from(Uuid(reader.array16(FIELD)?).to_string()),
            Type::Plain("string") => match read_blob(compact, reader, LengthWidth::Int16)? {
                None => Value::Null,
                Some(bytes) => self.text_to_json(&String::from_utf8_lossy(&bytes)),
            },
            // `bytes` and `records`.
            Type::Plain(_) => match read_blob(compact, reader, LengthWidth::Int32)? {
                None => Value::Null,
                Some(bytes) => self.bytes_to_json(&bytes),
            },
        })
    }

    fn float_to_json(&self, value: f64) -> Value {
        match self.style {
            JsonStyle::Kafka => Value::from(value),
            JsonStyle::Ottla => Value::from(format!("{value:?}")),
        }
    }

    fn text_to_json(&self, text: &str) -> Value {
        match self.style {
            JsonStyle::Kafka => Value::from(text),
            JsonStyle::Ottla => Value::from(printable_text(text)),
        }
    }

    fn bytes_to_json(&self, bytes: &[u8]) -> Value {
        match self.style {
            JsonStyle::Kafka => Value::from(STANDARD.encode(bytes)),
            JsonStyle::Ottla => Value::from(printable_bytes(bytes)),
        }
    }

    fn default_value(&self, field: &Field) -> Value {
        let default = field.default.as_deref();
        if default == Some("null") {
            return Value::Null;
        }
        match &field.ty {
            Type::Plain("bool") => Value::from(default == Some("true")),
            Type::Plain("uuid") => Value::from(Uuid::ZERO.to_string()),
            Type::Plain("string") => Value::from(default.unwrap_or_default().trim_matches('"')),
            Type::Plain("bytes" | "records") => Value::from(""),
            Type::Plain("float64") => self.float_to_json(0.0),
            Type::Plain(_) => {
                Value::from(default.and_then(|text| text.parse::<i64>().ok()).unwrap_or(0))
            }
            Type::Array(_) => Value::Array(Vec::new()),
            Type::Struct(name) => {
                let fields = self.fields(name).iter();
                fields.map(|inner| (inner.rust_name(), self.default_value(inner))).collect()
            }
        }
    }
}

/// Replaces non-printable characters with escapes such as `\0` and `\u{7}`.
fn printable_text(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.escape_debug();
    while let Some(ch) = chars.next() {
        match if ch == '\\' { chars.next() } else { None } {
            None => out.push(ch),
            Some('n') => out.push('\n'),
            Some('t') => out.push('\t'),
            Some(plain @ ('\\' | '"' | '\'')) => out.push(plain),
            Some(other) => out.extend([ch, other]),
        }
    }
    out
}

/// Formats bytes as a string, escaping those outside printable ASCII as `\xNN`.
fn printable_bytes(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        match byte {
            b'\r' => text.push_str("\\r"),
            0 => text.push_str("\\0"),
            b'\n' | b'\t' | b' '..=b'~' => text.push(char::from(*byte)),
            other => text.push_str(&format!("\\x{other:02x}")),
        }
    }
    text
}

fn read_blob(
    compact: bool,
    reader: &mut Reader,
    width: LengthWidth,
) -> Result<Option<Bytes>, DecodeError> {
    let len = read_len(compact, reader, width)?;
    len.map(|len| reader.bytes_exact(FIELD, len)).transpose()
}

/// Reads the length of a field; `None` for null.
fn read_len(
    compact: bool,
    reader: &mut Reader,
    width: LengthWidth,
) -> Result<Option<usize>, DecodeError> {
    let len = match width {
        _ if compact => i64::from(reader.uvarint(FIELD)?) - 1,
        LengthWidth::Int16 => i64::from(reader.i16(FIELD)?),
        LengthWidth::Int32 => i64::from(reader.i32(FIELD)?),
    };
    // A negative length is null. A length above the remaining bytes is invalid; `skip` returns the error for it.
    let len = usize::try_from(len).ok();
    match len.filter(|len| reader.remaining() < *len) {
        Some(len) => reader.skip(FIELD, len).map(|()| None),
        None => Ok(len),
    }
}

/// The width of a non-compact length prefix.
#[derive(Clone, Copy)]
enum LengthWidth {
    Int16,
    Int32,
}

/// The placeholder field name in decode errors.
const FIELD: &str = "a field";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Table;

    static TABLE: Table = Table::new(
        "\
message First kind key=0 versions=0 flexible=none
  a int8 0+

message Second kind key=1 versions=0-2 flexible=1+
  Name string 0+
  Items []Item 0+
    Id uuid 0+
    More []Part 1+ nullable=1+
  Level int16 1+ tag=0@1+ default=-1
  Note string 2 nullable=2 tag=1@2 default=null
  struct Part 1+
    Data bytes 1+
",
    );

    fn check(version: i16, bytes: &[u8], expected: &str) {
        let message = TABLE.by_key("kind", 1).unwrap();
        assert!(message.versions.contains(version) && !message.versions.contains(3));
        let decoded = {
            let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
            message.read_json(version, &mut reader, JsonStyle::Kafka)
        };
        let text = decoded.map_or_else(|_| "unreadable".to_owned(), |value| value.to_string());
        assert_eq!(text, expected, "{bytes:?}");
    }

    #[test]
    fn messages_decode_to_json_using_their_schema() {
        let id = [0; 16];
        let old = [&[0, 1, b'x', 0, 0, 0, 1][..], &id].concat();
        let zero = Uuid::ZERO;
        check(0, &old, &format!(r#"{{"name":"x","items":[{{"id":"{zero}"}}]}}"#));
        let new = [&[2, b'x', 2][..], &id, &[2, 2, 255, 0, 0], &[1, 0, 2, 0, 7]].concat();
        let item = format!(r#"{{"id":"{zero}","more":[{{"data":"/w=="}}]}}"#);
        check(1, &new, &format!(r#"{{"name":"x","items":[{item}],"level":7}}"#));
        check(2, &[1, 1, 1, 1, 1, 0], r#"{"name":"","items":[]}"#);
        check(2, &[1, 1, 1, 1, 2, 3, b'n'], r#"unreadable"#);
        check(2, &[1, 1, 1, 1, 2, 2, b'n'], r#"{"name":"","items":[],"note":"n"}"#);
        check(0, &[0, 9, b'x'], "unreadable");
        assert!(TABLE.by_name("First").is_some() && TABLE.by_name("Item").is_none());
    }
}
