//! Decodes Avro to plain JSON: unions without a wrapper, decimals as strings, and bytes in base64.

use std::collections::BTreeMap;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value as Datum;
use apache_avro::{BigDecimal, Schema};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// A few bytes can declare a huge array, so one record's allocations are limited.
const ALLOCATION_MAX: usize = 32 << 20;
/// A union and a reference each count as a level, so the library's default rejects ordinary records.
const DEPTH_MAX: usize = 128;
/// Printing a decimal takes quadratic time.
const DECIMAL_BITS_MAX: u64 = 1024;

pub(super) struct AvroSchema {
    root: Schema,
    referenced: Vec<Schema>,
}

impl AvroSchema {
    /// `referenced` holds names and sources, each after those that it references.
    pub(super) fn parse(source: &str, referenced: &[(String, String)]) -> Result<Self, String> {
        apache_avro::util::max_allocation_bytes(ALLOCATION_MAX);
        apache_avro::util::max_decode_recursion_depth(DEPTH_MAX);
        let parsed =
            Schema::parse_str_with_list(source, referenced.iter().map(|(_, source)| source));
        let (root, referenced) = parsed.map_err(|error| format!("invalid Avro schema: {error}"))?;
        Ok(Self { root, referenced })
    }

    pub(super) fn to_json(&self, mut bytes: &[u8]) -> Result<String, String> {
        // Confluent's serializer writes a top-level `bytes` without a length.
        if matches!(self.root, Schema::Bytes) {
            return Ok(json!(STANDARD.encode(bytes)).to_string());
        }
        let invalid = |error: apache_avro::Error| format!("invalid Avro data: {error}");
        let schemas = Vec::from_iter(self.referenced.iter().chain([&self.root]));
        let resolved = ResolvedSchema::new_with_schemata(schemas).map_err(invalid)?;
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

fn convert(datum: Datum, schema: &Schema, names: &NamesRef<'_>) -> Result<Value, String> {
    let mismatch = || "the Avro data does not match its schema".to_owned();
    Ok(match (datum, schema) {
        (datum, Schema::Ref { name }) => {
            convert(datum, names.get(name).ok_or_else(mismatch)?, names)?
        }
        (Datum::Union(at, inner), Schema::Union(union)) => {
            convert(*inner, union.variants().get(at as usize).ok_or_else(mismatch)?, names)?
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
        (other, _) => Value::try_from(other).map_err(|error| error.to_string())?,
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
    text.parse().map_or_else(|_| json!(text), Value::Number)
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
    fn huge_arrays_and_deep_recursion_are_errors() {
        let nulls = AvroSchema::parse(r#"{"type":"array","items":"null"}"#, &[]).unwrap();
        assert!(nulls.to_json(b"\xfe\xff\xff\x0f\x00").is_err());
        let list = r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#;
        let list = AvroSchema::parse(list, &[]).unwrap();
        assert_eq!(list.to_json(&[2, 0]).unwrap(), r#"{"next":{"next":null}}"#);
        let worker = crate::worker::Worker::start().unwrap();
        let nested = move |levels| list.to_json(&[vec![2; levels], vec![0]].concat()).is_ok();
        assert_eq!(
            worker.spawn(async move || [40, 1 << 20].map(nested)).blocking_recv(),
            Ok([true, false])
        );
    }
}
