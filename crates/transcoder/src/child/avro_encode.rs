//! Encodes JSON as Avro. It takes what decoding prints, and also unions in the wrapper of Avro's JSON encoding.
//!
//! The library's own conversion is not used: it names no field in its errors, ignores unknown fields, and reads neither
//! wrappers nor the text of logical types.

mod unions;

use std::collections::BTreeSet;

use apache_avro::schema::{InnerDecimalSchema, NamesRef, RecordField, RecordSchema, UuidSchema};
use apache_avro::{Schema, Uuid};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::encoding::encode_varint;
use serde_json::{Map, Value};

pub(super) use self::unions::union_to_json;
use super::avro::{AvroSchema, DEFAULT_ATTRIBUTE};
use super::avro_logical::{decimal_bytes, parse_decimal, parse_time};
use super::json_numbers::{EXACT_DIGITS_MAX, find_doubles};
use super::json_path::{Step, describe_at, describe_error};

/// Defaults can nest without end.
const DEPTH_MAX: usize = 256;

struct Encoder<'a> {
    names: &'a NamesRef<'a>,
    /// The bits of the doubles that may have lost digits of their text.
    rounded: &'a BTreeSet<u64>,
    output: Vec<u8>,
    depth: usize,
    /// Whether the value is a default from the schema, where each character of a string of bytes is one byte.
    is_default: bool,
}

/// Why a value does not fit its type.
struct Misfit {
    /// The innermost step comes first.
    path: Vec<Step>,
    reason: String,
}

type Written = Result<(), Misfit>;

pub(super) fn encode(schema: &AvroSchema, json: &[u8]) -> Result<Vec<u8>, String> {
    let value = serde_json::from_slice(json).map_err(|error| describe_error(json, &error))?;
    let resolved = schema.resolve().map_err(|error| format!("invalid Avro schema: {error}"))?;

    let rounded = find_doubles(json).into_iter().filter(|double| double.is_rounded);
    let rounded = BTreeSet::from_iter(rounded.map(|double| double.value.to_bits()));
    let mut encoder = Encoder::new(resolved.get_names(), &rounded);

    let encoded = match &schema.root {
        // Confluent's serializer writes a top-level `bytes` without a length.
        Schema::Bytes => encoder.parse_bytes(&value),
        root => encoder.write(root, &value).map(|()| encoder.output),
    };
    encoded.map_err(|misfit| describe_at(misfit.path.iter().rev(), &misfit.reason))
}

impl<'a> Encoder<'a> {
    fn new(names: &'a NamesRef<'a>, rounded: &'a BTreeSet<u64>) -> Self {
        Self { names, rounded, output: Vec::new(), depth: 0, is_default: false }
    }

    fn write(&mut self, schema: &'a Schema, json: &Value) -> Written {
        if self.depth == DEPTH_MAX {
            return Err(Misfit::new("it is nested too deeply".to_owned()));
        }

        self.depth += 1;
        let written = match (self.resolve(schema), json) {
            (Schema::Union(union), _) => self.write_union(union.variants(), json),
            (Schema::Record(record), Value::Object(fields)) => self.write_record(record, fields),
            (Schema::Array(array), Value::Array(items)) => self.write_array(&array.items, items),
            (Schema::Map(map), Value::Object(entries)) => self.write_map(&map.types, entries),
            (other, _) => self.write_scalar(other, json),
        };
        self.depth -= 1;
        written
    }

    fn resolve(&self, schema: &'a Schema) -> &'a Schema {
        match schema {
            Schema::Ref { name } => self.names.get(name).copied().unwrap_or(schema),
            other => other,
        }
    }

    fn write_record(&mut self, record: &'a RecordSchema, given: &Map<String, Value>) -> Written {
        if let Some(unknown) = given.keys().find(|name| !record.lookup.contains_key(*name)) {
            let reason = format!("{} has no such field", record.name.fullname(None));
            return Err(Misfit::new(reason).in_field(unknown));
        }

        record.fields.iter().try_for_each(|field| {
            let written = match given.get(&field.name) {
                Some(value) => self.write(&field.schema, value),
                None => self.write_default(field),
            };
            written.map_err(|misfit| misfit.in_field(&field.name))
        })
    }

    fn write_default(&mut self, field: &'a RecordField) -> Written {
        let text = field.custom_attributes.get(DEFAULT_ATTRIBUTE).and_then(Value::as_str);
        let Some(default) = text.and_then(|text| serde_json::from_str(text).ok()) else {
            return Err(Misfit::new("it is missing, and has no default".to_owned()));
        };

        let was_default = std::mem::replace(&mut self.is_default, true);
        let written = self.write(&field.schema, &default);
        self.is_default = was_default;

        written.map_err(|_| Misfit::new("it is missing, and its default is invalid".to_owned()))
    }

    fn write_array(&mut self, schema: &'a Schema, items: &[Value]) -> Written {
        self.start_block(items.len());

        for (index, item) in items.iter().enumerate() {
            self.write(schema, item).map_err(|misfit| misfit.within(Step::Index(index)))?;
        }
        self.write_long(0);
        Ok(())
    }

    fn write_map(&mut self, schema: &'a Schema, entries: &Map<String, Value>) -> Written {
        self.start_block(entries.len());

        for (key, value) in entries {
            self.write_bytes(key.as_bytes());
            self.write(schema, value).map_err(|misfit| misfit.in_field(key))?;
        }
        self.write_long(0);
        Ok(())
    }

    #[expect(clippy::little_endian_bytes, reason = "Avro's floats are little-endian")]
    fn write_scalar(&mut self, schema: &Schema, json: &Value) -> Written {
        let expected = |what: &str| Misfit::expected(what, json);

        match (schema, json) {
            (Schema::Null, Value::Null) => {}
            (Schema::Boolean, Value::Bool(flag)) => self.output.push(u8::from(*flag)),
            (Schema::String | Schema::Uuid(UuidSchema::String), Value::String(text)) => {
                self.write_bytes(text.as_bytes());
            }
            (Schema::Float, _) => {
                let number = parse_float(json).ok_or_else(|| expected("float"))?;
                self.output.extend(number.to_le_bytes());
            }
            (Schema::Double, _) => {
                let number = parse_double(json).ok_or_else(|| expected("double"))?;
                self.output.extend(number.to_le_bytes());
            }
            (Schema::Enum(symbols), _) => {
                let mut symbols = symbols.symbols.iter().zip(0..);
                let found = symbols.find(|(symbol, _)| json == *symbol);
                let symbol = || expected(&format!("a symbol of {}", type_name(schema)));
                self.write_long(found.ok_or_else(symbol)?.1);
            }
            _ => match underlying_type(schema) {
                "int" | "long" => self.write_long(parse_integer(schema, json)?),
                "bytes" | "fixed" => self.write_binary(schema, json)?,
                _ => return Err(expected(&type_name(schema))),
            },
        }
        Ok(())
    }

    /// Writes `bytes`, a `fixed`, or a logical type that is stored as one of them.
    fn write_binary(&mut self, schema: &Schema, json: &Value) -> Written {
        let expected = |what: String| Misfit::expected(&what, json);

        let bytes = match schema {
            _ if self.is_default => self.parse_bytes(json)?,
            Schema::Decimal(_) if self.is_rounded(json) => {
                return Err(Misfit::new(format!(
                    "a decimal of more than {EXACT_DIGITS_MAX} digits must be a string"
                )));
            }
            // It stores the number of digits after the point, which a double does not keep.
            Schema::BigDecimal if json.is_f64() => {
                return Err(Misfit::new("a big-decimal must be a string".to_owned()));
            }
            Schema::Decimal(decimal) => decimal_bytes(decimal, json).map_err(expected)?,
            Schema::BigDecimal => {
                let (digits, scale) =
                    parse_decimal(json).map_err(expected)?.into_bigint_and_scale();
                let mut inner = Self { output: Vec::new(), ..*self };
                inner.write_bytes(&digits.to_signed_bytes_be());
                inner.write_long(scale);
                inner.output
            }
            Schema::Uuid(_) => {
                let uuid = json.as_str().and_then(|text| Uuid::parse_str(text).ok());
                uuid.ok_or_else(|| expected("a UUID".to_owned()))?.into()
            }
            Schema::Duration(_) => serde_json::from_value(json.clone())
                .map_err(|_| expected("an array of 12 bytes".to_owned()))?,
            _ => self.parse_bytes(json)?,
        };

        match fixed_size(schema) {
            None => self.write_bytes(&bytes),
            Some(size) if size == bytes.len() => self.output.extend(bytes),
            Some(size) => {
                return Err(Misfit::new(format!("expected {size} bytes, found {}", bytes.len())));
            }
        }
        Ok(())
    }

    fn is_rounded(&self, json: &Value) -> bool {
        json.is_f64() && json.as_f64().is_some_and(|it| self.rounded.contains(&it.to_bits()))
    }

    fn parse_bytes(&self, json: &Value) -> Result<Vec<u8>, Misfit> {
        let bytes = json.as_str().and_then(|text| {
            if self.is_default {
                text.chars().map(|it| u8::try_from(it).ok()).collect()
            } else {
                STANDARD.decode(text).ok()
            }
        });
        bytes.ok_or_else(|| Misfit::expected("bytes in base64", json))
    }

    fn start_block(&mut self, count: usize) {
        if count > 0 {
            self.write_length(count);
        }
    }

    fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_length(bytes.len());
        self.output.extend_from_slice(bytes);
    }

    fn write_length(&mut self, length: usize) {
        encode_varint(2 * length as u64, &mut self.output);
    }

    fn write_long(&mut self, number: i64) {
        let zigzag = (number << 1) ^ (number >> 63);
        encode_varint(zigzag.cast_unsigned(), &mut self.output);
    }
}

/// The name of a type in a union's wrapper.
fn type_name(schema: &Schema) -> String {
    schema.name().map_or_else(|| underlying_type(schema).to_owned(), |name| name.fullname(None))
}

fn underlying_type(schema: &Schema) -> &'static str {
    match schema {
        _ if fixed_size(schema).is_some() => "fixed",
        Schema::Null => "null",
        Schema::Boolean => "boolean",
        Schema::Int | Schema::Date | Schema::TimeMillis => "int",
        Schema::Long
        | Schema::TimeMicros
        | Schema::TimestampMillis
        | Schema::TimestampMicros
        | Schema::TimestampNanos
        | Schema::LocalTimestampMillis
        | Schema::LocalTimestampMicros
        | Schema::LocalTimestampNanos => "long",
        Schema::Float => "float",
        Schema::Double => "double",
        Schema::String | Schema::Uuid(UuidSchema::String) => "string",
        Schema::Bytes | Schema::Decimal(_) | Schema::BigDecimal | Schema::Uuid(_) => "bytes",
        Schema::Array(_) => "array",
        Schema::Map(_) => "map",
        _ => "a named type",
    }
}

fn fixed_size(schema: &Schema) -> Option<usize> {
    match schema {
        Schema::Fixed(fixed) | Schema::Duration(fixed) | Schema::Uuid(UuidSchema::Fixed(fixed)) => {
            Some(fixed.size)
        }
        Schema::Decimal(decimal) => match &decimal.inner {
            InnerDecimalSchema::Fixed(fixed) => Some(fixed.size),
            InnerDecimalSchema::Bytes => None,
        },
        _ => None,
    }
}

fn parse_integer(schema: &Schema, json: &Value) -> Result<i64, Misfit> {
    let name = underlying_type(schema);

    let number = match json {
        Value::String(text) if !matches!(schema, Schema::Int | Schema::Long) => {
            Some(parse_time(schema, text).map_err(|what| Misfit::expected(&what, json))?)
        }
        _ => json.as_i64(),
    };

    let fits = |number: &i64| name == "long" || i32::try_from(*number).is_ok();
    number.filter(fits).ok_or_else(|| Misfit::expected(name, json))
}

/// JSON has no NaN or infinity, so they are strings.
fn parse_double(json: &Value) -> Option<f64> {
    match json {
        Value::String(text) if !text.contains(|it: char| it.is_ascii_digit()) => text.parse().ok(),
        other => other.as_f64(),
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "rounding is intended, and overflow is checked"
)]
fn parse_float(json: &Value) -> Option<f32> {
    let double = parse_double(json)?;

    Some(double as f32).filter(|float| float.is_finite() == double.is_finite())
}

impl Misfit {
    fn new(reason: String) -> Self {
        Self { path: Vec::new(), reason }
    }

    fn expected(what: &str, found: &Value) -> Self {
        let found = match found {
            Value::Object(_) => "an object".to_owned(),
            Value::Array(_) => "an array".to_owned(),
            Value::String(text) => format!("\"{text:.40}\""),
            scalar => scalar.to_string(),
        };
        Self::new(format!("expected {what}, found {found}"))
    }

    fn in_field(self, name: &str) -> Self {
        self.within(Step::Field(name.to_owned()))
    }

    fn within(mut self, step: Step) -> Self {
        self.path.push(step);
        self
    }
}
