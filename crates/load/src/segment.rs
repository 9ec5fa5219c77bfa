//! The part of a load that one machine generates. Segments that together cover 0:1 run every iteration exactly once.

use std::ops::Range;
use std::str::FromStr;

/// An execution segment in k6's `--execution-segment` syntax: `0:1/3`, `25%:50%`, or `1/3` as shorthand for `0:1/3`.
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
            let percent = text.strip_suffix('%').map(|numerator| (numerator, "100"));
            let (numerator, denominator) =
                percent.or_else(|| text.split_once('/')).unwrap_or((text, "1"));
            Some(numerator.trim().parse::<f64>().ok()? / denominator.trim().parse::<f64>().ok()?)
        };
        let (from, to) = text.split_once(':').unwrap_or(("0", text));
        match fraction(from).zip(fraction(to)) {
            Some((from, to)) if from >= 0.0 && from < to && to <= 1.0 => Ok(Self { from, to }),
            _ => Err("expected a range within 0:1, such as 0:1/3 or 25%:50%".to_owned()),
        }
    }
}

impl Segment {
    pub(crate) fn is_full(self) -> bool {
        self == Self::default()
    }

    pub(crate) fn is_first(self) -> bool {
        self.from == 0.0
    }

    /// This segment's share of the indexes `0..count`.
    pub(crate) fn range(self, count: u64) -> Range<u64> {
        let at = |fraction: f64| (count as f64 * fraction).round() as u64;
        at(self.from)..at(self.to)
    }

    pub(crate) fn share_of(self, count: u64) -> u64 {
        self.range(count).end - self.range(count).start
    }

    /// Whether this segment runs iteration `number` of an arrival-rate executor. It does if it contains the fractional
    /// part of `number` times the golden ratio. These fractions are evenly spread, so every segment gets a steady rate.
    pub(crate) fn owns_iteration(self, number: u64) -> bool {
        let position =
            (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 11) as f64 / (1_u64 << 53) as f64;
        (self.from..self.to).contains(&position)
    }
}
