//! Parses and formats durations and sizes as k6 does.

use std::time::Duration;

/// Parses a duration such as `1m30s` or `250ms`, up to one year. A bare number means milliseconds.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 7] = [
        ("us", 1e-6),
        ("µs", 1e-6),
        ("ms", 1e-3),
        ("s", 1.0),
        ("m", 60.0),
        ("h", 3600.0),
        ("d", 86400.0),
    ];
    let seconds = text
        .parse()
        .map(|millis: f64| millis / 1e3)
        .ok()
        .or_else(|| parse_with_units(text, &UNITS))?;
    Duration::try_from_secs_f64(seconds).ok().filter(|time| time.as_secs() <= 365 * 86400)
}

/// Parses a size such as `512`, `1KiB` or `1.5 MB`.
pub(crate) fn parse_size(text: &str) -> Option<u64> {
    const UNITS: [(&str, f64); 7] = [
        ("b", 1.0),
        ("kb", 1e3),
        ("mb", 1e6),
        ("gb", 1e9),
        ("kib", 1024.0),
        ("mib", 1_048_576.0),
        ("gib", 1_073_741_824.0),
    ];
    text.parse().ok().or_else(|| parse_with_units(text, &UNITS).map(|bytes| bytes as u64))
}

fn parse_with_units(text: &str, units: &[(&str, f64)]) -> Option<f64> {
    let letters: Vec<char> = text.to_lowercase().chars().collect();
    let tokens = letters.chunk_by(|one, next| one.is_alphabetic() == next.is_alphabetic());
    let tokens: Vec<String> = tokens.map(String::from_iter).collect();
    if tokens.is_empty() {
        return None;
    }

    let part = |pair: &[String]| {
        let [number, unit] = pair else { return None };
        let number = number.trim().parse().ok().filter(|number: &f64| *number >= 0.0)?;
        Some(number * units.iter().find(|(name, _)| name == unit)?.1)
    };
    tokens.chunks(2).map(part).sum::<Option<f64>>()
}

/// Formats a number without trailing zeros.
pub(crate) fn format_number(value: f64, decimals: usize) -> String {
    let text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1e6
}

pub(crate) fn format_duration(millis: f64) -> String {
    let seconds = (millis / 1e3) as u64;
    match millis {
        0.0 => "0s".to_owned(),
        ..1.0 => format!("{}µs", format_number(millis * 1e3, 2)),
        ..1e3 => format!("{}ms", format_number(millis, 2)),
        ..6e4 => format!("{}s", format_number(millis / 1e3, 2)),
        ..3.6e6 => format!("{}m{}s", seconds / 60, seconds % 60),
        _ => format!("{}h{}m{}s", seconds / 3600, seconds / 60 % 60, seconds % 60),
    }
}

pub(crate) fn format_size(bytes: f64) -> String {
    format_scaled(bytes, [" B", " kB", " MB", " GB", " TB"])
}

/// Formats a count with a metric prefix, such as `12.5k`.
pub(crate) fn format_count(count: f64) -> String {
    format_scaled(count, ["", "k", "M", "G", "T"])
}

fn format_scaled(value: f64, units: [&str; 5]) -> String {
    let steps = units.into_iter().zip([1.0, 1e3, 1e6, 1e9, 1e12]);
    let (unit, scale) =
        steps.rev().find(|(_, scale)| *scale <= value.max(1.0)).unwrap_or(("", 1.0));
    format!("{}{unit}", format_number(value / scale, if value < 10.0 * scale { 2 } else { 1 }))
}

/// Formats a percentage, rounded down so that 100% is only shown for exactly 1.
pub(crate) fn format_percent(rate: f64) -> String {
    format!("{:.2}%", (rate * 1e4 + 1e-9).floor() / 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_durations_and_sizes() {
        for (text, printed) in [
            ("1m30s", "1m30s"),
            ("1.5S", "1.5s"),
            ("250", "250ms"),
            ("20 us", "20µs"),
            ("1h 2s", "1h0m2s"),
        ] {
            assert_eq!(format_duration(millis(parse_duration(text).unwrap())), printed);
        }
        for invalid in ["", "s", "-1s", "5x", "1m30", "NaN", "9999d", "-3"] {
            assert_eq!(parse_duration(invalid), None, "{invalid}");
        }
        assert_eq!(
            ["7", "1KiB", "1.5 MB", "1,5MB"].map(parse_size),
            [Some(7), Some(1024), Some(1_500_000), None]
        );
        assert_eq!(
            [
                format_size(0.0),
                format_size(1_540_000.0),
                format_count(12_500.0),
                format_percent(0.999_999)
            ],
            ["0 B", "1.54 MB", "12.5k", "99.99%"]
        );
    }
}
