//! The part of a load that one machine makes. Segments that meet make all of it, each iteration once.

use std::ops::Range;
use std::str::FromStr;

/// As k6's `--execution-segment`: `0:1/3`, `25%:50%`, or an end alone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Segment {
    from: f64,
    to: f64,
}

impl Default for Segment {
    fn default() -> Self {
        Self { from: 0.0, to: 1.0 }
    }
}

impl FromStr for Segment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let fraction = |text: &str| {
            let percent = text.strip_suffix('%').map(|part| (part, "100"));
            let (part, whole) = percent.or_else(|| text.split_once('/')).unwrap_or((text, "1"));
            Some(part.trim().parse::<f64>().ok()? / whole.trim().parse::<f64>().ok()?)
        };
        let (from, to) = text.split_once(':').unwrap_or(("0", text));
        match fraction(from).zip(fraction(to)) {
            Some((from, to)) if 0.0 <= from && from < to && to <= 1.0 => Ok(Self { from, to }),
            _ => Err("a segment is a part of 0:1, such as 0:1/3 or 25%:50%".to_owned()),
        }
    }
}

impl Segment {
    pub(crate) fn is_whole(self) -> bool {
        self == Self::default()
    }

    pub(crate) fn is_first(self) -> bool {
        self.from == 0.0
    }

    /// Its part of so many things.
    pub(crate) fn range(self, count: u64) -> Range<u64> {
        let at = |fraction: f64| (count as f64 * fraction).round() as u64;
        at(self.from)..at(self.to)
    }

    pub(crate) fn scale(self, count: u64) -> u64 {
        self.range(count).end - self.range(count).start
    }

    /// Multiples of the golden ratio spread evenly, so every segment has an even rate.
    pub(crate) fn has_arrival(self, number: u64) -> bool {
        let place =
            (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 11) as f64 / (1_u64 << 53) as f64;
        (self.from..self.to).contains(&place)
    }
}
