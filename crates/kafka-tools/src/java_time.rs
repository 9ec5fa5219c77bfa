//! Parses and formats dates and durations as Java does.

use chrono::{DateTime, Local, Utc};

use crate::early_exit::{EarlyExit, ToolResult};

/// The current time in milliseconds since the Unix epoch.
pub(crate) fn now() -> i64 {
    Utc::now().timestamp_millis()
}

/// Formats epoch milliseconds in the local time zone. `format` must be a valid strftime format; see [`to_strftime`].
pub(crate) fn format_local(millis: i64, format: &str) -> String {
    let time = DateTime::from_timestamp_millis(millis).map(|time| time.with_timezone(&Local));
    time.map_or_else(|| millis.to_string(), |time| time.format(format).to_string())
}

/// Formats a timestamp like a `ZonedDateTime` in UTC.
pub(crate) fn format_utc(millis: i64) -> String {
    let time = DateTime::from_timestamp_millis(millis).unwrap_or_default();
    let text = time.format("%Y-%m-%dT%H:%M:%S%.3f").to_string();
    format!("{}Z[UTC]", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Translates a Java `SimpleDateFormat` pattern to a chrono strftime format.
pub(crate) fn to_strftime(pattern: &str) -> ToolResult<String> {
    const FIELDS: &str = "yyyy=%Y yy=%y MMMM=%B MMM=%b MM=%m M=%-m dd=%d d=%-d EEEE=%A EEE=%a HH=%H H=%-H hh=%I h=%-I \
                          a=%p mm=%M ss=%S SSS=%3f Z=%z XX=%z XXX=%:z";
    let letters: Vec<char> = pattern.chars().collect();
    let mut format = String::new();
    let mut quoted = false;

    for run in letters.chunk_by(char::eq).map(String::from_iter) {
        if run.starts_with('\'') {
            format += &"'".repeat(run.len() / 2);
            quoted ^= run.len() % 2 == 1;
        } else if quoted || !run.starts_with(|letter: char| letter.is_ascii_alphabetic()) {
            format += &run.replace('%', "%%");
        } else {
            let field =
                FIELDS.split(' ').find_map(|pair| pair.strip_prefix(&run)?.strip_prefix('='));
            format += field.ok_or_else(|| {
                EarlyExit::illegal_argument(format!("'{run}' in the date format is not supported"))
            })?;
        }
    }

    Ok(format)
}

/// Parses `YYYY-MM-DDThh:mm:ss.sss` to epoch milliseconds. An optional `Z` or an offset such as `+02:00` may follow;
/// the default is UTC.
pub(crate) fn parse_datetime_ms(text: &str) -> ToolResult<i64> {
    let parse_error = |detail: &str| EarlyExit::Exception {
        class: "java.lang.RuntimeException".to_owned(),
        message: format!("java.text.ParseException: {detail}"),
    };
    if !text.contains('T') {
        return Err(parse_error(
            "Error parsing timestamp. It does not contain a 'T' according to ISO8601 format",
        ));
    }

    let parsed = || {
        let (seconds, rest) = text.split_once('.')?;
        let (millis, zone) = rest.find(['+', '-', 'Z']).map_or((rest, "Z"), |at| rest.split_at(at));
        if millis.len() > 3 {
            return None;
        }

        // Java parses `.5` as five milliseconds, not as a fraction.
        let millis: i64 = millis.parse().ok()?;
        let time = DateTime::parse_from_str(&format!("{seconds}{zone}"), "%Y-%m-%dT%H:%M:%S%#z");
        Some(time.ok()?.timestamp_millis() + millis)
    };
    parsed().ok_or_else(|| parse_error(&format!("Unparseable date: \"{text}\"")))
}

/// Parses `PnDTnHnMn.nS` to milliseconds, like `java.time.Duration`.
pub(crate) fn parse_duration_ms(text: &str) -> ToolResult<i64> {
    try_parse_duration_ms(text).ok_or_else(|| EarlyExit::Exception {
        class: "java.time.format.DateTimeParseException".to_owned(),
        message: "Text cannot be parsed to a Duration".to_owned(),
    })
}

fn try_parse_duration_ms(text: &str) -> Option<i64> {
    let upper = text.to_uppercase();
    let (sign, body) = match upper.strip_prefix('-') {
        Some(body) => (-1.0, body),
        None => (1.0, upper.strip_prefix('+').unwrap_or(&upper)),
    };
    let body = body.strip_prefix('P').filter(|body| !body.is_empty() && !body.ends_with('T'))?;
    let (days, time) = body.split_once('T').unwrap_or((body, ""));

    let mut millis = 0.0;
    add_units(&mut millis, days, &[('D', 86_400_000.0)])?;
    add_units(&mut millis, time, &[('H', 3_600_000.0), ('M', 60_000.0), ('S', 1000.0)])?;
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the cast saturates, which is fine for huge durations"
    )]
    Some((sign * millis) as i64)
}

/// Adds a text such as `1H30M` to `millis`. `units` lists the allowed letters in order, each with its milliseconds.
/// Returns `None` if the text is invalid.
fn add_units(millis: &mut f64, mut text: &str, units: &[(char, f64)]) -> Option<()> {
    for &(unit, unit_ms) in units {
        let Some((number, rest)) = text.split_once(unit) else { continue };
        // Only seconds may have a fraction.
        if unit != 'S' && number.contains('.') {
            return None;
        }

        let count = number.parse::<f64>().ok().filter(|count| count.is_finite())?;
        *millis += count * unit_ms;
        text = rest;
    }
    text.is_empty().then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_simple_date_format_patterns() {
        assert_eq!(
            to_strftime("yyyy-MM-dd'T'HH:mm:ss.SSS '5% o''clock'").unwrap(),
            "%Y-%m-%dT%H:%M:%S.%3f 5%% o'clock"
        );
        assert!(to_strftime("GG").is_err());
    }

    #[test]
    fn parses_datetimes() {
        let check = |text: &str, expected: Option<i64>| {
            assert_eq!(parse_datetime_ms(text).ok(), expected, "{text}");
        };
        check("1970-01-01T00:00:00.000", Some(0));
        check("2024-02-29T12:00:00.250Z", Some(1_709_208_000_250));
        check("2026-11-23T10:00:00.000+02:00", Some(1_795_420_800_000));
        check("2026-11-23T10:00:00.000-0130", Some(1_795_433_400_000));
        check("1969-12-31T23:59:59.999Z", Some(-1));
        for invalid in ["", "2026-11-23", "2026-11-23T10:00:00", "2026-02-29T10:00:00.000", "xTy"] {
            check(invalid, None);
        }
    }

    #[test]
    fn parses_durations() {
        let check = |text: &str, expected: Option<i64>| {
            assert_eq!(parse_duration_ms(text).ok(), expected, "{text}");
        };
        check("P1D", Some(86_400_000));
        check("PT1H30M", Some(5_400_000));
        check("p1dt2h3m4.5s", Some(93_784_500));
        check("-PT1S", Some(-1000));
        for invalid in ["", "P", "PT", "1D", "P1H", "PT1.5H", "PT1S2H"] {
            check(invalid, None);
        }
    }
}
