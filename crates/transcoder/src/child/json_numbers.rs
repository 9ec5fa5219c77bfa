//! Finds the numbers in a JSON text that the parser may change: it reads all but 64-bit integers as doubles.

use std::ops::Range;

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Number};

/// A double keeps this many significant digits of any number in its normal range.
pub(super) const EXACT_DIGITS_MAX: usize = 15;

/// A number that is parsed as a double.
pub(super) struct Double {
    /// Where its text is.
    pub(super) range: Range<usize>,
    pub(super) value: f64,
    /// Whether the text may have digits that `value` has lost.
    pub(super) is_rounded: bool,
}

/// The doubles of a valid document, in order.
pub(super) fn find_doubles(json: &[u8]) -> Vec<Double> {
    let mut doubles = Vec::new();
    let mut start = 0;

    while let Some(rest @ [first, ..]) = json.get(start..) {
        if !matches!(first, b'"' | b'-' | b'0'..=b'9') {
            start += 1;
            continue;
        }

        let mut values = Deserializer::from_slice(rest).into_iter::<IgnoredAny>();
        let Some(Ok(_)) = values.next() else { break };
        let range = start..start + values.byte_offset();

        start = range.end;
        if *first != b'"' {
            doubles.extend(parse_double(json, range));
        }
    }
    doubles
}

fn parse_double(json: &[u8], range: Range<usize>) -> Option<Double> {
    let text = std::str::from_utf8(json.get(range.clone())?).ok()?;
    let value = text.parse().ok().filter(Number::is_f64)?.as_f64()?;

    let significant = text.split(['e', 'E']).next()?.trim_matches(['-', '0', '.']);
    let digits = significant.bytes().filter(u8::is_ascii_digit).count();
    let is_rounded = digits > EXACT_DIGITS_MAX || (digits > 0 && !value.is_normal());

    Some(Double { range, value, is_rounded })
}
