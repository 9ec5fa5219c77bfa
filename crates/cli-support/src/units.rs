//! Parses durations and sizes with units, such as `1h30m` and `10MB`.
//!
//! Arguments and load test plans have the same units, but different rules. An argument may become a config value, so it
//! is computed exactly, and rejected if it is ambiguous. A plan follows k6, which ignores case and computes with floats.

use std::time::Duration;

/// The milliseconds in a second.
pub const SECOND_MS: u64 = 1000;
/// The milliseconds in a minute.
pub const MINUTE_MS: u64 = 60 * SECOND_MS;
/// The milliseconds in an hour.
pub const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

const MAX_PLAN_SECONDS: u64 = 365 * DAY_MS / SECOND_MS;

/// Parses a duration with units, such as `1h30m` or `1.5d`, to milliseconds. Units are lowercase, because `1M` could
/// mean a month.
pub fn parse_duration(text: &str) -> Option<u64> {
    let mut total: u64 = 0;
    for term in split_terms(text)? {
        total = total.checked_add(scale(term.number, millis_per_unit(term.unit)?)?)?;
    }
    Some(total)
}

/// Parses a duration that is a whole multiple of `unit` milliseconds, and returns that multiple.
pub fn parse_duration_in(text: &str, unit: u64) -> Option<u64> {
    parse_duration(text).filter(|millis| millis % unit == 0).map(|millis| millis / unit)
}

/// Parses a size with a unit to bytes: `10MB` is 10,000,000 and `10MiB` is 10,485,760.
pub fn parse_size(text: &str) -> Option<u64> {
    let terms = split_terms(text)?;
    let [term] = terms.as_slice() else { return None };
    scale(term.number, bytes_per_unit(&term.unit.to_ascii_lowercase())?)
}

/// Parses a duration in a load test plan, such as `1m30s` or `20us`, up to one year. A bare number means milliseconds.
pub fn parse_plan_duration(text: &str) -> Option<Duration> {
    let seconds_per_unit = |unit: &str| match unit {
        "us" | "µs" => Some(1e-6),
        _ => Some(millis_per_unit(unit)? as f64 / 1e3),
    };
    let seconds = match text.parse::<f64>() {
        Ok(millis) => millis / 1e3,
        Err(_) => sum_plan_terms(text, seconds_per_unit)?,
    };

    let duration = Duration::try_from_secs_f64(seconds).ok()?;
    (duration.as_secs() <= MAX_PLAN_SECONDS).then_some(duration)
}

/// Parses a size in a load test plan, such as `512`, `1KiB` or `1.5 MB`.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the sum is not negative, and `as` saturates"
)]
pub fn parse_plan_size(text: &str) -> Option<u64> {
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }

    let bytes = sum_plan_terms(text, |unit| Some(bytes_per_unit(unit)? as f64))?;
    Some(bytes as u64)
}

fn millis_per_unit(unit: &str) -> Option<u64> {
    match unit {
        "ms" => Some(1),
        "s" => Some(SECOND_MS),
        "m" | "min" => Some(MINUTE_MS),
        "h" => Some(HOUR_MS),
        "d" => Some(DAY_MS),
        "w" => Some(7 * DAY_MS),
        _ => None,
    }
}

fn bytes_per_unit(lowercase_unit: &str) -> Option<u64> {
    match lowercase_unit {
        "b" => Some(1),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        "tb" => Some(1_000_000_000_000),
        "kib" => Some(1 << 10),
        "mib" => Some(1 << 20),
        "gib" => Some(1 << 30),
        "tib" => Some(1 << 40),
        _ => None,
    }
}

/// A number and its unit, neither of them validated. `1h30m` has two terms.
struct Term<'a> {
    number: &'a str,
    unit: &'a str,
}

/// Returns at least one term, or `None` if the text does not end with a unit.
fn split_terms(mut text: &str) -> Option<Vec<Term<'_>>> {
    let mut terms = Vec::new();
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        let unit_len = rest.find(|next: char| !next.is_alphabetic()).unwrap_or(rest.len());
        let (unit, rest) = rest.split_at(unit_len);
        terms.push(Term { number: number.trim(), unit });

        if rest.is_empty() {
            return Some(terms);
        }
        text = rest;
    }
}

/// Multiplies a decimal number by `unit`, rounding down. Fails if a positive number would become zero.
fn scale(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let scaled = u64::try_from(digits.checked_mul(unit.into())? / divisor).ok()?;
    (scaled != 0 || digits == 0).then_some(scaled)
}

/// `unit_value` receives each unit in lowercase.
fn sum_plan_terms(text: &str, unit_value: impl Fn(&str) -> Option<f64>) -> Option<f64> {
    let text = text.to_lowercase();
    let mut sum = 0.0;
    for term in split_terms(&text)? {
        let number: f64 = term.number.parse().ok()?;
        if number < 0.0 {
            return None;
        }
        sum += number * unit_value(term.unit)?;
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_follow_the_rules_of_arguments_or_of_plans() {
        for (text, argument_ms, plan_us) in [
            ("1m30s", Some(90_000), Some(90_000_000)),
            ("1h 2s", Some(3_602_000), Some(3_602_000_000)),
            ("2min", Some(120_000), Some(120_000_000)),
            ("1w", Some(604_800_000), Some(604_800_000_000)),
            ("1.5ms", Some(1), Some(1500)),
            ("1M", None, Some(60_000_000)),
            ("20 us", None, Some(20)),
            ("250", None, Some(250_000)),
            ("366d", Some(31_622_400_000), None),
        ] {
            assert_eq!(parse_duration(text), argument_ms, "{text}");
            assert_eq!(parse_plan_duration(text), plan_us.map(Duration::from_micros), "{text}");
        }

        for invalid in ["", "s", "-1s", "5x", "1m30", "NaN", "-3"] {
            assert_eq!(parse_duration(invalid), None, "{invalid}");
            assert_eq!(parse_plan_duration(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn sizes_follow_the_rules_of_arguments_or_of_plans() {
        for (text, argument, plan) in [
            ("1KiB", Some(1024), Some(1024)),
            ("1.5 MB", Some(1_500_000), Some(1_500_000)),
            ("1TB", Some(1_000_000_000_000), Some(1_000_000_000_000)),
            ("7", None, Some(7)),
            ("1kB 24B", None, Some(1024)),
            ("1,5MB", None, None),
            ("10M", None, None),
        ] {
            assert_eq!(parse_size(text), argument, "{text}");
            assert_eq!(parse_plan_size(text), plan, "{text}");
        }
    }
}
