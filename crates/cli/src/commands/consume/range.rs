//! The syntax of `--offset`: a start position, and optionally an end position after a colon.

use ottla_admin::Failure;

use crate::units::{Time, parse_duration};

/// A position in each partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Earliest,
    Latest,
    Offset(u64),
    AfterStart(u64),
    BeforeEnd(u64),
    /// The first record at or after this time, or the latest offset if there is none.
    Time(Time),
}

/// The records to consume; `end` is exclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OffsetRange {
    pub(super) start: Position,
    pub(super) end: Option<Position>,
}

impl OffsetRange {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let range = Self::parse_position_or_pair(text).ok_or_else(|| {
            let hint = match text.split('@').next() {
                Some("s" | "e") => "Write @START for kcat's s@START, and @START:END or :@END for e@END.",
                Some("stored") => "To resume at the committed offsets, use --group.",
                _ => "Valid positions: beginning, end, 42, +10, -10, @2024-01-31T10:00, @-2h, @1700000000000. \
                      Valid ranges: 10:20, -10:end, @-2h:-1h.",
            };
            Failure::usage(format!("invalid position or range {text:?}")).with_hint(hint)
        })?;

        if range.is_reversed() {
            let failure = Failure::usage(format!("the range {text} ends before it starts"));
            return Err(match range.start {
                Position::Time(_) => failure.with_hint(
                    "A duration after a date counts from that date. To end an hour ago, write @DATE:@-1h.",
                ),
                _ => failure,
            });
        }

        Ok(range)
    }

    fn parse_position_or_pair(text: &str) -> Option<Self> {
        if let Some(start) = Position::parse(text) {
            return Some(Self { start, end: None });
        }

        // Times contain colons too, so try each colon as the separator.
        text.match_indices(':')
            .find_map(|(at, _)| Self::parse_pair(text.get(..at)?, text.get(at + 1..)?))
    }

    /// Whether the end is before the start. Only positions of the same kind can be compared.
    fn is_reversed(&self) -> bool {
        match (&self.start, &self.end) {
            (Position::Offset(start), Some(Position::Offset(end)))
            | (Position::AfterStart(start), Some(Position::AfterStart(end))) => end < start,
            (Position::BeforeEnd(start), Some(Position::BeforeEnd(end))) => start < end,
            (Position::Time(start), Some(Position::Time(end))) => end.millis < start.millis,
            _ => false,
        }
    }

    /// As in rpk, a leading `@` makes both sides times, and a duration after a date, even a negative one, counts from
    /// that date.
    fn parse_pair(start_text: &str, end_text: &str) -> Option<Self> {
        let start = match start_text {
            "" | "@" => Position::Earliest,
            text => Position::parse(text)?,
        };
        let (sign, duration) = end_text.strip_prefix('-').map_or((1, end_text), |rest| (-1, rest));
        let millis = parse_duration(duration).and_then(|millis| i64::try_from(millis).ok());
        let end = match (&start, millis) {
            _ if end_text.is_empty() => None,
            (Position::Time(time), Some(millis)) if !start_text.starts_with("@-") => {
                Some(Position::Time(Time::from_millis(time.millis.checked_add(sign * millis)?)))
            }
            _ if start_text.starts_with('@') && !end_text.starts_with('@') && end_text != "end" => {
                Some(Position::Time(Time::parse(end_text).ok()?))
            }
            _ => Some(Position::parse(end_text)?),
        };
        Some(Self { start, end })
    }
}

impl Position {
    fn parse(text: &str) -> Option<Self> {
        match (text, text.split_at_checked(1)) {
            ("beginning" | "start" | "earliest" | "oldest", _) => Some(Self::Earliest),
            ("end" | "latest" | "newest", _) => Some(Self::Latest),
            (_, Some(("+", count))) => count.parse().ok().map(Self::AfterStart),
            (_, Some(("-", count))) => count.parse().ok().map(Self::BeforeEnd),
            (_, Some(("@", time))) => Time::parse(time).ok().map(Self::Time),
            _ => text.parse().ok().map(Self::Offset),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Position::{AfterStart, BeforeEnd, Earliest, Latest, Offset};
    use super::*;

    #[test]
    fn parses_positions_and_ranges() {
        let hour =
            |hour: i64| Position::Time(Time::from_millis(1_706_659_200_000 + hour * 3_600_000));
        for (text, start, end) in [
            ("beginning", Earliest, None),
            ("end", Latest, None),
            ("42", Offset(42), None),
            ("42:", Offset(42), None),
            ("+3", AfterStart(3), None),
            ("-3:end", BeforeEnd(3), Some(Latest)),
            (":7", Earliest, Some(Offset(7))),
            ("5:7", Offset(5), Some(Offset(7))),
            ("@1706659200000", hour(0), None),
            ("@2024-01-31T10:00:00", hour(10), None),
            ("@2024-01-31T10:00:2024-01-31T12:00+01:00", hour(10), Some(hour(11))),
            ("@2024-01-31T10:00:00Z:@2024-02-01", hour(10), Some(hour(24))),
            ("@2024-01-31T10:00:2h", hour(10), Some(hour(12))),
            ("@2024-01-31:end", hour(0), Some(Latest)),
            ("@:2024-01-31", Earliest, Some(hour(0))),
            ("5:@2024-01-31", Offset(5), Some(hour(0))),
        ] {
            assert_eq!(OffsetRange::parse(text).unwrap(), OffsetRange { start, end }, "{text}");
        }
        for invalid in ["", "x", "-", "@", "@-1", "+x", "é", "7:5", "1:2:3", "@-1h:-2h", "@-2h:1h"]
        {
            assert!(OffsetRange::parse(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn negative_duration_after_a_date_is_rejected() {
        for start in ["@2024-01-31", "@2024-01-31T10:00", "@2024-01-31T10:00:00Z", "@1706659200000"]
        {
            let failure = OffsetRange::parse(&format!("{start}:-1h")).unwrap_err();
            assert!(failure.message.ends_with("ends before it starts"), "{failure}");
            assert!(OffsetRange::parse(&format!("{start}:@-1h")).is_ok());
        }
        assert!(OffsetRange::parse("@-2h:-1h").is_ok() && OffsetRange::parse("@:-1h").is_ok());
    }
}
