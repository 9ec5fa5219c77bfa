//! Decodes a collector's response according to the OTLP/HTTP specification.

use std::time::Duration;

use axum::http::StatusCode;
use ottla_metrics::collector_error;

/// What to do with a part, given the collector's response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CollectorResponse {
    /// Accepted. `Some` holds the collector's message about a partial success.
    Accepted(Option<String>),
    /// Retry, after the given delay if the collector specified one.
    Retry(Option<Duration>, String),
    /// Do not retry.
    Rejected(String),
    /// Send smaller parts.
    TooLarge,
    /// Send uncompressed parts.
    UnsupportedMediaType,
}

/// Parses a response. `now` is the Unix time.
pub(super) fn parse(
    status: StatusCode,
    retry_after: Option<&str>,
    body: &[u8],
    now: Duration,
) -> CollectorResponse {
    if status.is_success() {
        return CollectorResponse::Accepted(collector_error(true, body));
    }
    let reason = match collector_error(false, body) {
        Some(message) => format!("{status}: {message}"),
        None => status.to_string(),
    };
    match status {
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => CollectorResponse::Retry(
            retry_after.and_then(|text| parse_retry_after(text, now)),
            reason,
        ),
        StatusCode::PAYLOAD_TOO_LARGE => CollectorResponse::TooLarge,
        StatusCode::UNSUPPORTED_MEDIA_TYPE => CollectorResponse::UnsupportedMediaType,
        _ => CollectorResponse::Rejected(reason),
    }
}

/// Parses `Retry-After`: seconds, or a date such as `Sun, 06 Nov 1994 08:49:37 GMT`.
fn parse_retry_after(text: &str, now: Duration) -> Option<Duration> {
    let text = text.trim();
    let retry_delay = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => Duration::from_secs(parse_http_date(text)?).saturating_sub(now),
    };
    Some(retry_delay.min(MAX_RETRY_DELAY))
}

/// Maximum retry delay, so that a bad value cannot stop pushes indefinitely.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// Parses an HTTP date into Unix seconds.
fn parse_http_date(text: &str) -> Option<u64> {
    const MONTHS: &str = "JanFebMarAprMayJunJulAugSepOctNovDec";
    let parts: Vec<&str> = text.split([' ', ':']).collect();
    let [_, day, month, year, hour, minute, second, "GMT"] = parts.as_slice() else { return None };
    let number = |text: &str| text.parse::<u16>().ok().map(u64::from);
    let month = MONTHS.find(month).filter(|at| at.is_multiple_of(3) && month.len() == 3)? / 3;
    let year = number(year).filter(|year| (1970..10_000).contains(year))?;
    // Start the year in March, so that the leap day is its last day.
    let (year, month) = if month < 2 { (year - 1, month + 10) } else { (year, month - 2) };
    let month = u64::try_from(month).ok()?;
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5;
    let days = (days + number(day)?).checked_sub(DAYS_BEFORE_1970)?;
    Some(((days * 24 + number(hour)?) * 60 + number(minute)?) * 60 + number(second)?)
}

/// Days from March 1 of year 0 to the Unix epoch, plus one because days of the month start at 1.
const DAYS_BEFORE_1970: u64 = 719_469;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_parsed_per_otlp_specification() {
        let now = Duration::from_secs(784_111_770);
        let outcome = |status: u16, retry_after| {
            let status = StatusCode::from_u16(status).unwrap();
            match parse(status, retry_after, b"", now) {
                CollectorResponse::Accepted(_) => "accepted".to_owned(),
                CollectorResponse::Retry(None, _) => "retry".to_owned(),
                CollectorResponse::Retry(Some(delay), _) => format!("in {} s", delay.as_secs()),
                CollectorResponse::Rejected(reason) => reason,
                CollectorResponse::TooLarge => "too large".to_owned(),
                CollectorResponse::UnsupportedMediaType => "unsupported media type".to_owned(),
            }
        };
        assert_eq!(outcome(200, None), "accepted");
        assert_eq!(outcome(400, Some("3")), "400 Bad Request");
        assert_eq!(outcome(500, None), "500 Internal Server Error");
        assert_eq!(outcome(413, None), "too large");
        assert_eq!(outcome(415, None), "unsupported media type");
        for busy in [429, 502, 503, 504] {
            assert_eq!(outcome(busy, None), "retry");
            assert_eq!(outcome(busy, Some("30")), "in 30 s");
            assert_eq!(outcome(busy, Some("Sun, 06 Nov 1994 08:49:37 GMT")), "in 7 s");
            assert_eq!(outcome(busy, Some("Sun, 06 Nov 1993 08:49:37 GMT")), "in 0 s");
            assert_eq!(outcome(busy, Some("99999999")), "in 3600 s");
            assert_eq!(outcome(busy, Some("soon")), "retry");
        }
    }

    #[test]
    fn http_dates_parse_to_unix_seconds() {
        for (text, seconds) in [
            ("Thu, 01 Jan 1970 00:00:00 GMT", 0),
            ("Tue, 29 Feb 2000 00:00:01 GMT", 951_782_401),
            ("Wed, 01 Mar 2000 00:00:00 GMT", 951_868_800),
            ("Thu, 31 Dec 2026 23:59:59 GMT", 1_798_761_599),
        ] {
            assert_eq!(parse_http_date(text), Some(seconds), "{text}");
        }
        assert_eq!(parse_http_date("Thu, 18446744073709551615 Jan 1970 00:00:00 GMT"), None);
        assert_eq!(parse_http_date("Thu, 01 anF 1970 00:00:00 GMT"), None);
    }
}
