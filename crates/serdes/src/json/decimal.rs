//! Exact arithmetic on the text of JSON numbers.

use std::cmp::Ordering;

use crate::{Budget, TooComplex};

/// Ten times a remainder must fit in a `u128`.
const DIVISOR_DIGITS_MAX: i64 = 37;
/// A `u128` has fewer factors of 2 and 5, so more zeros do not change what divides a number.
const ZEROS_MAX: i64 = 128;
const DIVIDED_DIGITS_PER_STEP: usize = 8;

/// The number `0.DIGITS × 10^magnitude`, where the digits have no leading or trailing zeros. Zero has no digits.
#[derive(Clone, Copy)]
pub(super) struct Decimal<'t> {
    is_negative: bool,
    /// The digits, which may contain a decimal point that has no meaning.
    significand: &'t str,
    magnitude: i64,
    /// The position of the last written digit: 2 for `1.50`, and -3 for `1e3`.
    scale: i64,
}

impl<'t> Decimal<'t> {
    /// `text` is a number that the parser has accepted.
    pub(super) fn new(text: &'t str) -> Self {
        let unsigned = text.trim_start_matches('-');
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let exponent: i64 = exponent.parse().unwrap_or(0);

        let fraction = mantissa.split_once('.').map_or("", |(_, fraction)| fraction);
        let scale = count_digits(fraction) - exponent;

        let unpadded = mantissa.trim_start_matches(['0', '.']);
        let significand = unpadded.trim_end_matches(['0', '.']);
        if significand.is_empty() {
            return Self { is_negative: false, significand, magnitude: 0, scale };
        }

        let magnitude = count_digits(unpadded) - scale;
        Self { is_negative: text.starts_with('-'), significand, magnitude, scale }
    }

    pub(super) fn sign(self) -> Ordering {
        if self.is_negative { Ordering::Less } else { self.significand.len().cmp(&0) }
    }

    pub(super) fn compare(self, other: Decimal<'_>) -> Ordering {
        let by_size = self.magnitude.cmp(&other.magnitude);
        let by_size = by_size.then_with(|| self.digits().cmp(other.digits()));

        self.sign().cmp(&other.sign()).then(if self.is_negative {
            by_size.reverse()
        } else {
            by_size
        })
    }

    pub(super) fn is_integer(self) -> bool {
        self.exponent() >= 0
    }

    /// The value of a non-negative integer, or `u64::MAX` if it is larger.
    pub(super) fn to_count(self) -> Option<u64> {
        if self.is_negative || !self.is_integer() {
            return None;
        }

        let append = |count: u64, digit| count.saturating_mul(10).saturating_add(u64::from(digit));
        Some(self.digits().chain(zeros(self.exponent())).fold(0, append))
    }

    pub(super) fn is_multiple_of(
        self,
        divisor: Decimal<'_>,
        budget: &mut Budget,
    ) -> Result<bool, TooComplex> {
        if self.sign().is_eq() || self.compare(divisor).is_eq() {
            return Ok(true);
        }

        let shift = self.exponent() - divisor.exponent();
        if shift < 0 || divisor.sign().is_eq() {
            return Ok(false);
        }
        if count_digits(divisor.significand) > DIVISOR_DIGITS_MAX {
            return Err(TooComplex);
        }

        budget
            .spend(1 + (self.significand.len() + zeros(shift).len()) / DIVIDED_DIGITS_PER_STEP)?;
        let modulus = divisor.digits().fold(0, |sum, digit| sum * 10 + u128::from(digit));
        let dividend = self.digits().chain(zeros(shift));
        Ok(dividend.fold(0, |rest, digit| (rest * 10 + u128::from(digit)) % modulus) == 0)
    }

    /// Writes a text that is equal for equal numbers.
    pub(super) fn write_key(self, out: &mut String) {
        self.write_with_scale(-self.exponent(), out);
    }

    /// Writes the number as Java's `BigDecimal` does, with the trailing zeros that it was written with.
    pub(super) fn write(self, out: &mut String) {
        self.write_with_scale(self.scale, out);
    }

    fn write_with_scale(self, scale: i64, out: &mut String) {
        let length = if self.sign().is_eq() { 1 } else { self.magnitude + scale };
        let exponent = length - 1 - scale;
        let is_plain = scale >= 0 && exponent >= -6;

        if self.is_negative {
            out.push('-');
        }

        let point = if is_plain { exponent + 1 } else { 1 };
        if point <= 0 {
            out.push_str("0.");
            out.extend(zeros(-point).map(|_| '0'));
        }

        let mut digits = self.digits();
        for position in 0..length {
            if position == point && position > 0 {
                out.push('.');
            }
            out.push(char::from(b'0' + digits.next().unwrap_or(0)));
        }

        if !is_plain {
            out.push_str(&format!("E{exponent:+}"));
        }
    }

    /// The power of ten by which the digits, read as an integer, are multiplied.
    fn exponent(self) -> i64 {
        self.magnitude - count_digits(self.significand)
    }

    fn digits(self) -> impl Iterator<Item = u8> {
        self.significand.bytes().filter(u8::is_ascii_digit).map(|it| it - b'0')
    }
}

fn count_digits(text: &str) -> i64 {
    text.bytes().map(|it| i64::from(it.is_ascii_digit())).sum()
}

fn zeros(count: i64) -> impl ExactSizeIterator<Item = u8> {
    std::iter::repeat_n(0, usize::try_from(count.min(ZEROS_MAX)).unwrap_or(0))
}
