//! Decodes Avro to plain JSON: decimals, dates and times as strings, and bytes in base64. The value of a union has a
//! wrapper only if it would not identify its branch.
//!
//! Registries accept schemas that the specification forbids, so only what affects decoding is validated.

use std::collections::BTreeMap;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value as Datum;
use apache_avro::{AvroResult, BigDecimal, Schema, validator};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, NaiveDate, NaiveTime, SecondsFormat, TimeDelta};
use serde_json::{Number, Value, json};

use super::avro_encode::union_to_json;

/// A few bytes can declare a huge array, so one record's allocations are limited.
const ALLOCATION_MAX: usize = 32 << 20;
/// A union and a reference each count as a level, so the library's default rejects ordinary records.
const DEPTH_MAX: usize = 128;
/// Printing a decimal takes quadratic time.
const DECIMAL_BITS_MAX: u64 = 1024;
/// Holds a field's default as JSON text, where the library does not validate it.
pub(super) const DEFAULT_ATTRIBUTE: &str = "ottla.default";

pub(super) struct AvroSchema {
    pub(super) root: Schema,
    referenced: Vec<Schema>,
}

impl AvroSchema {
    /// `referenced` holds names and sources, each after those that it references.
    pub(super) fn parse(source: &str, referenced: &[(String, String)]) -> Result<Self, String> {
        apache_avro::util::max_allocation_bytes(ALLOCATION_MAX);
        apache_avro::util::max_decode_recursion_depth(DEPTH_MAX);
        AnyName::install();

        let references = referenced.iter().map(|(_, source)| simplify(source));
        let references = references.collect::<Result<Vec<_>, _>>()?;
        let parsed = Schema::parse_str_with_list(&simplify(source)?, references);
        let (root, referenced) = parsed.map_err(|error| format!("invalid Avro schema: {error}"))?;
        Ok(Self { root, referenced })
    }

    pub(super) fn resolve(&self) -> AvroResult<ResolvedSchema<'_>> {
        ResolvedSchema::new_with_schemata(self.referenced.iter().chain([&self.root]).collect())
    }

    pub(super) fn to_json(&self, mut bytes: &[u8]) -> Result<String, String> {
        // Confluent's serializer writes a top-level `bytes` without a length.
        if matches!(self.root, Schema::Bytes) {
            return Ok(json!(STANDARD.encode(bytes)).to_string());
        }

        let invalid = |error: apache_avro::Error| {
            // The library's text has advice for programmers, and its own limit even if the process has reached another.
            match error.to_string() {
                text if text.starts_with("Unable to allocate") => {
                    "decoding the record needs too much memory".to_owned()
                }
                text => format!("invalid Avro data: {text}"),
            }
        };

        let resolved = self.resolve().map_err(invalid)?;
        let names = resolved.get_names().clone();
        let reader = GenericDatumReader::builder(&self.root)
            .resolved_writer_schemata(resolved)
            .build()
            .map_err(invalid)?;

        let datum = reader.read_value(&mut bytes).map_err(invalid)?;
        if !bytes.is_empty() {
            return Err(format!("invalid Avro data: {} bytes follow the record", bytes.len()));
        }
        Ok(convert(datum, &self.root, &names)?.to_string())
    }
}

/// Accepts every name.
struct AnyName;

impl AnyName {
    /// Each call fails if a validator is already set, which in the child process can only be this one.
    fn install() {
        let _ = validator::set_schema_name_validator(Box::new(Self));
        let _ = validator::set_schema_namespace_validator(Box::new(Self));
        let _ = validator::set_enum_symbol_name_validator(Box::new(Self));
        let _ = validator::set_record_field_name_validator(Box::new(Self));
    }
}

impl validator::SchemaNameValidator for AnyName {
    /// Returns where the name starts after its namespace.
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Removes what the library would validate, but does not need in order to decode with the writer's schema.
fn simplify(source: &str) -> Result<String, String> {
    let mut schema = serde_json::from_str(source.trim_start_matches('\u{feff}'))
        .map_err(|error| format!("invalid Avro schema: {error}"))?;

    remove_unused(&mut schema);
    Ok(schema.to_string())
}

fn remove_unused(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(remove_unused),
        Value::Object(attributes) => {
            attributes.retain(|name, _| !["aliases", "order", "doc"].contains(&name.as_str()));
            if let Some(default) = attributes.remove("default") {
                attributes.insert(DEFAULT_ATTRIBUTE.to_owned(), default.to_string().into());
            }

            // Serializers do not check that such a string is a UUID.
            let is = |name: &str, value: &str| attributes.get(name).is_some_and(|it| it == value);
            if is("logicalType", "uuid") && is("type", "string") {
                attributes.remove("logicalType");
            }
            attributes.values_mut().for_each(remove_unused);
        }
        _ => {}
    }
}

fn convert(datum: Datum, schema: &Schema, names: &NamesRef<'_>) -> Result<Value, String> {
    let mismatch = || "the Avro data does not match its schema".to_owned();

    Ok(match (datum, schema) {
        (datum, Schema::Ref { name }) => {
            convert(datum, names.get(name).ok_or_else(mismatch)?, names)?
        }
        (Datum::Union(at, inner), Schema::Union(union)) => {
            let branch = union.variants().get(at as usize).ok_or_else(mismatch)?;
            union_to_json(union.variants(), at, convert(*inner, branch, names)?, names)
        }
        (Datum::Record(fields), Schema::Record(record)) => {
            let fields = fields.into_iter().zip(&record.fields);
            let fields = fields
                .map(|((name, datum), field)| Ok((name, convert(datum, &field.schema, names)?)));
            Value::Object(fields.collect::<Result<_, String>>()?)
        }
        (Datum::Array(items), Schema::Array(array)) => items
            .into_iter()
            .map(|it| convert(it, &array.items, names))
            .collect::<Result<_, _>>()?,
        (Datum::Map(entries), Schema::Map(map)) => {
            let entries = BTreeMap::from_iter(entries)
                .into_iter()
                .map(|(key, datum)| Ok((key, convert(datum, &map.types, names)?)));
            Value::Object(entries.collect::<Result<_, String>>()?)
        }
        (Datum::Decimal(digits), Schema::Decimal(decimal)) => decimal_to_json(&BigDecimal::new(
            digits.into(),
            i64::try_from(decimal.scale).map_err(|_| mismatch())?,
        ))?,
        (Datum::BigDecimal(decimal), _) => decimal_to_json(&decimal)?,
        (Datum::Bytes(bytes) | Datum::Fixed(_, bytes), _) => json!(STANDARD.encode(bytes)),
        (Datum::Float(number), _) => float_to_json(&number.to_string()),
        (Datum::Double(number), _) => float_to_json(&number.to_string()),
        (other, _) => match format_time(&other) {
            Some(text) => Value::String(text),
            None => Value::try_from(other).map_err(|error| error.to_string())?,
        },
    })
}

/// A date or a time in ISO 8601; `None` for other types, and for a value that is out of range.
fn format_time(datum: &Datum) -> Option<String> {
    let utc = |time: DateTime<_>, digits| time.to_rfc3339_opts(digits, true);
    let local = |time, digits| utc(time, digits).trim_end_matches('Z').to_owned();
    let time_of_day = |delta: TimeDelta| {
        let (time, wrapped) = NaiveTime::MIN.overflowing_add_signed(delta);
        (wrapped == 0).then(|| time.to_string())
    };

    Some(match *datum {
        Datum::Date(days) => {
            NaiveDate::default().checked_add_signed(TimeDelta::try_days(days.into())?)?.to_string()
        }
        Datum::TimeMillis(millis) => time_of_day(TimeDelta::milliseconds(millis.into()))?,
        Datum::TimeMicros(micros) => time_of_day(TimeDelta::microseconds(micros))?,
        Datum::TimestampMillis(it) => {
            utc(DateTime::from_timestamp_millis(it)?, SecondsFormat::Millis)
        }
        Datum::TimestampMicros(it) => {
            utc(DateTime::from_timestamp_micros(it)?, SecondsFormat::Micros)
        }
        Datum::TimestampNanos(it) => utc(DateTime::from_timestamp_nanos(it), SecondsFormat::Nanos),
        Datum::LocalTimestampMillis(it) => {
            local(DateTime::from_timestamp_millis(it)?, SecondsFormat::Millis)
        }
        Datum::LocalTimestampMicros(it) => {
            local(DateTime::from_timestamp_micros(it)?, SecondsFormat::Micros)
        }
        Datum::LocalTimestampNanos(it) => {
            local(DateTime::from_timestamp_nanos(it), SecondsFormat::Nanos)
        }
        _ => return None,
    })
}

fn decimal_to_json(decimal: &BigDecimal) -> Result<Value, String> {
    let (digits, scale) = decimal.as_bigint_and_exponent();
    match digits.bits().max(scale.unsigned_abs()) <= DECIMAL_BITS_MAX {
        true => Ok(json!(decimal.to_plain_string())),
        false => Err("a decimal is too large to display".to_owned()),
    }
}

/// JSON has no NaN or infinity, so they stay strings.
fn float_to_json(text: &str) -> Value {
    text.parse().ok().and_then(Number::from_f64).map_or_else(|| json!(text), Value::Number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_decode_with_references_unions_and_decimals() {
        let money = r#"{"type":"record","name":"Money","namespace":"shop","fields":[
            {"name":"amount","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}}]}"#;
        let order = r#"{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"id","type":"long"},
            {"name":"note","type":["null","string"]},{"name":"prices","type":{"type":"array","items":"Money"}},
            {"name":"ratio","type":"float"}]}"#;
        let schema =
            AvroSchema::parse(order, &[("shop.Money".to_owned(), money.to_owned())]).unwrap();
        let bytes = b"\x36\x02\x06foo\x02\x04\x04\xe2\x00\x00\x00\xc0\x7f";
        let expected = r#"{"id":27,"note":"foo","prices":[{"amount":"12.50"}],"ratio":"NaN"}"#;
        assert_eq!(schema.to_json(bytes).unwrap(), expected);
        assert!(
            schema.to_json(&[&bytes[..], b"x"].concat()).unwrap_err().contains("1 bytes follow")
        );
    }

    #[test]
    fn schemas_that_registries_accept_decode() {
        let source = r#"{"type":"record","name":"my-order","namespace":"1st-shop.eu","doc":null,"fields":[
            {"name":"id","type":"string","default":null,"order":"any"},
            {"name":"größe","type":["null","long"],"default":"null"},
            {"name":"uuid","type":{"type":"string","logicalType":"uuid"}},
            {"name":"state","type":{"type":"enum","name":"State","symbols":["in-transit"],"default":"none"}},
            {"name":"previous","type":"1st-shop.eu.State"},
            {"name":"day","type":{"type":"int","logicalType":"date"}},
            {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}}]}"#;

        let json = AvroSchema::parse(source, &[])
            .unwrap()
            .to_json(b"\x02a\x02\x04\x02x\0\0\x02\x02")
            .unwrap();
        let expected = json!({
            "id": "a", "größe": 2, "uuid": "x", "state": "in-transit", "previous": "in-transit",
            "day": "1970-01-02", "at": "1970-01-01T00:00:00.001Z",
        });
        assert_eq!(json, expected.to_string());
    }

    #[test]
    fn huge_arrays_and_deep_recursion_are_errors() {
        let nulls = AvroSchema::parse(r#"{"type":"array","items":"null"}"#, &[]).unwrap();
        assert!(nulls.to_json(b"\xfe\xff\xff\x0f\x00").is_err());
        let list = r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#;
        let list = AvroSchema::parse(list, &[]).unwrap();
        assert_eq!(list.to_json(&[2, 0]).unwrap(), r#"{"next":{"next":null}}"#);
        let nested = move |levels| list.to_json(&[vec![2; levels], vec![0]].concat()).is_ok();
        let thread = std::thread::Builder::new().stack_size(crate::sandbox::STACK_BYTES);
        let results = thread.spawn(move || [40, 1 << 20].map(nested)).unwrap().join().unwrap();
        assert_eq!(results, [true, false]);
    }
}
