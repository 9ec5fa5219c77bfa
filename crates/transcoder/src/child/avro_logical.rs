//! Parses the text of Avro's logical types, as decoding prints it. An error is what was expected instead.

use apache_avro::schema::{DecimalSchema, InnerDecimalSchema};
use apache_avro::{BigDecimal, Schema};
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, Utc};
use serde_json::Value;

/// The units of the time types, in nanoseconds.
const DAY: i128 = 86_400 * SECOND;
const SECOND: i128 = 1_000_000_000;
const MILLISECOND: i128 = 1_000_000;
const MICROSECOND: i128 = 1_000;

/// The most characters of a decimal, and its largest exponent. Parsing and scaling take quadratic time.
const DECIMAL_DIGITS_MAX: usize = 2048;

/// The number that a date or time type stores for `text`.
pub(super) fn parse_time(schema: &Schema, text: &str) -> Result<i64, String> {
    let epoch = NaiveDateTime::default();
    let date = || text.parse().map(|it: NaiveDate| it - epoch.date()).ok();
    let time = || text.parse().map(|it: NaiveTime| it - NaiveTime::MIN).ok();
    let utc = || text.parse().map(|it: DateTime<Utc>| it.naive_utc() - epoch).ok();
    let local = || text.parse().map(|it: NaiveDateTime| it - epoch).ok();

    let (parsed, example) = match schema {
        Schema::Date => (date(), "2024-01-31"),
        Schema::TimeMillis | Schema::TimeMicros => (time(), "10:00:00"),
        Schema::TimestampMillis | Schema::TimestampMicros | Schema::TimestampNanos => {
            (utc(), "2024-01-31T10:00:00Z")
        }
        _ => (local(), "2024-01-31T10:00:00"),
    };
    let elapsed: TimeDelta =
        parsed.ok_or_else(|| format!("an integer or a string such as \"{example}\""))?;

    let nanos = i128::from(elapsed.num_seconds()) * SECOND + i128::from(elapsed.subsec_nanos());
    let unit = time_unit(schema);
    if nanos % unit != 0 {
        return Err(format!("a time with at most {} fractional digits", (SECOND / unit).ilog10()));
    }
    i64::try_from(nanos / unit).map_err(|_| "a time within the range of its type".to_owned())
}

fn time_unit(schema: &Schema) -> i128 {
    match schema {
        Schema::Date => DAY,
        Schema::TimeMillis | Schema::TimestampMillis | Schema::LocalTimestampMillis => MILLISECOND,
        Schema::TimeMicros | Schema::TimestampMicros | Schema::LocalTimestampMicros => MICROSECOND,
        _ => 1,
    }
}

pub(super) fn parse_decimal(json: &Value) -> Result<BigDecimal, String> {
    const EXPECTED: &str = "a decimal such as \"12.50\"";

    let text = match json {
        Value::String(text) if text.len() <= DECIMAL_DIGITS_MAX => text.clone(),
        Value::Number(number) => number.to_string(),
        _ => return Err(EXPECTED.to_owned()),
    };
    let decimal: BigDecimal = text.parse().map_err(|_| EXPECTED)?;

    if decimal.fractional_digit_count().unsigned_abs() > DECIMAL_DIGITS_MAX as u64 {
        return Err(EXPECTED.to_owned());
    }
    Ok(decimal)
}

/// The unscaled value in two's complement, extended to the size of a `fixed`. Nothing is rounded.
pub(super) fn decimal_bytes(schema: &DecimalSchema, json: &Value) -> Result<Vec<u8>, String> {
    let DecimalSchema { precision, scale, inner } = schema;
    let misfit = || format!("a decimal of at most {precision} digits, {scale} after the point");

    let decimal = parse_decimal(json)?;
    let scaled = decimal.with_scale(i64::try_from(*scale).map_err(|_| misfit())?);
    if scaled != decimal || scaled.digits() > precision.get() as u64 {
        return Err(misfit());
    }

    let bytes = scaled.as_bigint_and_exponent().0.to_signed_bytes_be();
    let InnerDecimalSchema::Fixed(fixed) = inner else { return Ok(bytes) };

    let sign = if bytes.first().is_some_and(|byte| *byte >= 0x80) { 0xff } else { 0 };
    let padding = fixed.size.checked_sub(bytes.len()).ok_or_else(misfit)?;
    Ok([vec![sign; padding], bytes].concat())
}
