//! Durations, sizes and points in time in arguments: `7d`, `10MB`, `2024-01-31T10:00Z`.
//!
//! A number without a unit keeps the unit of its option or config key. Ambiguous forms, such as `10M` or `01/02/2024`,
//! are rejected.

use std::ops::Range;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use ottla_admin::config_units::expand_units;
use ottla_admin::text::format_time;
pub(crate) use ottla_cli_support::units::parse_duration;
use ottla_cli_support::units::{SECOND_MS, parse_duration_in, parse_size};
use ottla_types::Timestamp;

use crate::terminal::Terminal;

/// A point in time from an argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Time {
    pub(crate) millis: i64,
    /// How a doubtful number was read.
    warning: Option<String>,
}

impl Time {
    pub(crate) fn from_millis(millis: i64) -> Self {
        Self { millis, warning: None }
    }

    /// Parses a date, `now`, a duration before now such as `-2h`, or milliseconds since the Unix epoch.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.bytes().all(|byte| byte.is_ascii_digit())
            && let Ok(number) = text.parse()
        {
            return Ok(Self::from_number(number));
        }
        let now = Utc::now().timestamp_millis();
        let millis = match text.strip_prefix('-') {
            Some(duration) => {
                parse_duration(duration).map(|ago| now.saturating_sub_unsigned(ago).max(0))
            }
            None if text == "now" => Some(now),
            None => parse_date(text).or_else(|| parse_explicit_millis(text)),
        };
        millis.filter(|millis| *millis >= 0).map(Self::from_millis).ok_or_else(|| {
            "expected a time such as 2024-01-31, 2024-01-31T10:00:00+01:00, -2h or 1700000000000"
                .to_owned()
        })
    }

    pub(crate) fn is_in_future(&self) -> bool {
        Utc::now().timestamp_millis() < self.millis
    }

    /// The timestamp. Warns if the argument was doubtful.
    pub(crate) fn timestamp(&self, terminal: Terminal) -> Timestamp {
        self.warning.iter().for_each(|warning| terminal.warn(warning));
        Timestamp(self.millis)
    }

    fn from_number(number: i64) -> Self {
        if EPOCH_SECONDS.contains(&number) {
            let millis = number * 1000;
            let warning = format!(
                "read {number} as seconds since the Unix epoch, {}; for milliseconds, write {number}ms",
                format_time(millis)
            );
            return Self { millis, warning: Some(warning) };
        }
        let is_plausible = number == 0 || EPOCH_SECONDS.contains(&(number / 1000));
        let warning = (!is_plausible).then(|| {
            format!("read {number} as milliseconds since the Unix epoch, {}", format_time(number))
        });
        Self { millis: number, warning }
    }
}

/// The years 2001 to 2286 in seconds. As milliseconds, these numbers are all in early 1970.
pub(crate) const EPOCH_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

/// Parses an ISO 8601 date, with an optional time of day and UTC offset.
fn parse_date(text: &str) -> Option<i64> {
    // chrono also accepts years with fewer digits, which would read 01-02-24 as a day in the year 1.
    text.split_once('-').filter(|(year, _)| year.len() == 4)?;
    let text = text.replacen(' ', "T", 1);
    let with_time = |format: &str| {
        let zoned = DateTime::parse_from_str(&text, &format!("{format}%#z")).map(|it| it.to_utc());
        zoned.or_else(|_| NaiveDateTime::parse_from_str(&text, format).map(|it| it.and_utc())).ok()
    };
    let day = || Some(text.parse::<NaiveDate>().ok()?.and_time(NaiveTime::MIN).and_utc());
    let time = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M"].into_iter().find_map(with_time);
    time.or_else(day).map(|time| time.timestamp_millis())
}

/// Parses `1700000000ms`. A short number such as `500ms` is a duration that lacks its minus sign.
fn parse_explicit_millis(text: &str) -> Option<i64> {
    text.strip_suffix("ms")?.parse().ok().filter(|millis| EPOCH_SECONDS.start <= *millis)
}

/// Parses an option in seconds, or a duration with units.
pub(crate) fn parse_seconds(text: &str) -> Result<u64, String> {
    // The limit keeps deadlines from overflowing.
    let seconds = text.parse().ok().or_else(|| parse_duration_in(text, SECOND_MS));
    seconds
        .map(|seconds| seconds.min(u32::MAX.into()))
        .ok_or_else(|| "expected whole seconds, such as 30, 90s, 5m or 1h30m".to_owned())
}

/// Like [`parse_seconds`], for an option that must be in `1..=MAX`.
pub(crate) fn parse_seconds_up_to<const MAX: u64>(text: &str) -> Result<u64, String> {
    let seconds = parse_seconds(text)?;
    match seconds {
        0 => Err("expected at least 1 second".to_owned()),
        _ if seconds > MAX => Err(format!("expected at most {MAX} seconds")),
        _ => Ok(seconds),
    }
}

/// Parses an option in milliseconds, or a duration with units.
pub(crate) fn parse_millis(text: &str) -> Result<u64, String> {
    let millis = text.parse().ok().or_else(|| parse_duration(text));
    millis.ok_or_else(|| "expected milliseconds, or a duration such as 90s, 12h or 7d".to_owned())
}

/// Parses an option in bytes, or a size with a unit.
pub(crate) fn parse_bytes<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let bytes = text.parse().ok().or_else(|| parse_size(text));
    bytes
        .and_then(|bytes| T::try_from(bytes).ok())
        .ok_or_else(|| "expected bytes, or a size such as 500kB, 10MB or 1GiB".to_owned())
}

/// Parses a `key=value` config argument.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => Err("expected key=value".to_owned()),
    }
}

/// Parses a `key=value` config argument, with [`expand_units`].
pub(crate) fn parse_config(text: &str) -> Result<(String, String), String> {
    let (key, value) = parse_key_value(text)?;
    let value = expand_units(&key, &value);
    Ok((key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_values_are_converted_to_the_unit_of_their_key() {
        for (argument, expected) in [
            ("retention.ms=7d", "604800000"),
            ("retention.ms=1h30m", "5400000"),
            ("retention.ms=1.5s", "1500"),
            ("log.retention.hours=1w", "168"),
            ("retention.bytes=10MB", "10000000"),
            ("segment.bytes=1.5 GiB", "1610612736"),
            ("producer_byte_rate=1MiB/s", "1048576"),
            ("retention.ms=-1", "-1"),
            // Ambiguous, inexact, overflowing or of the wrong kind: left for the broker to reject.
            ("retention.ms=1M", "1M"),
            ("retention.ms=0.1ms", "0.1ms"),
            ("retention.ms=1h30", "1h30"),
            ("retention.ms=10MB", "10MB"),
            ("retention.ms=99999999999999w", "99999999999999w"),
            ("retention.bytes=10M", "10M"),
            ("retention.bytes=1,5GB", "1,5GB"),
            ("log.retention.hours=90m", "90m"),
            ("client.id=7d", "7d"),
        ] {
            assert_eq!(parse_config(argument).unwrap().1, expected, "{argument}");
        }
    }

    #[test]
    fn options_keep_their_unit_for_plain_numbers() {
        assert_eq!(["90", "90s", "1m30s"].map(parse_seconds), [Ok(90), Ok(90), Ok(90)]);
        assert_eq!((parse_millis("90"), parse_bytes::<u64>("90")), (Ok(90), Ok(90)));
        for invalid in ["", "s", "500ms", "-1s", "0", "2m"] {
            assert!(parse_seconds_up_to::<60>(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn dates_and_epoch_times_are_parsed() {
        let expected = Time::from_millis(1_706_695_200_000);
        for text in [
            "1706695200000",
            "1706695200000ms",
            "2024-01-31T10:00",
            "2024-01-31 10:00:00",
            "2024-01-31T10:00:00.000Z",
            "2024-01-31T11:00+01:00",
        ] {
            assert_eq!(Time::parse(text).as_ref(), Ok(&expected), "{text}");
        }
        assert_eq!(Time::parse("2024-01-31").unwrap().millis, 1_706_659_200_000);
        let ago = Time::parse("-2h").unwrap().millis;
        assert!((7_200_000..7_260_000).contains(&(Time::parse("now").unwrap().millis - ago)));
        for invalid in
            ["", "-3", "2h", "500ms", "01/02/2024", "01-02-24", "2024-02-30", "1969-12-31"]
        {
            assert!(Time::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn doubtful_numbers_get_a_warning() {
        for (text, millis, expected) in [
            (
                "1706695200",
                1_706_695_200_000,
                "as seconds since the Unix epoch, 2024-01-31T10:00:00Z",
            ),
            ("20240131", 20_240_131, "1970-01-01"),
            ("1706695200000000", 1_706_695_200_000_000, "as milliseconds"),
        ] {
            let time = Time::parse(text).unwrap();
            assert_eq!(time.millis, millis);
            assert!(time.warning.as_ref().unwrap().contains(expected), "{time:?}");
        }
    }
}
