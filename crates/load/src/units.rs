//! Formats durations, sizes and counts as k6 does.

use std::time::Duration;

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
    fn formats_durations_and_sizes() {
        for (millis, printed) in [
            (90_000.0, "1m30s"),
            (1500.0, "1.5s"),
            (250.0, "250ms"),
            (0.02, "20µs"),
            (3_602_000.0, "1h0m2s"),
        ] {
            assert_eq!(format_duration(millis), printed);
        }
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
