//! Generates record keys and values.

use std::io::Write;
use std::sync::Arc;

use fastrand::Rng;

use crate::error::unknown_name_error;

#[derive(Clone, Debug)]
pub(crate) enum ValueSource {
    /// Random bytes followed by zeros; `compressibility` is the fraction of zeros.
    Generated {
        size: SizeDistribution,
        compressibility: f64,
    },
    Template(Vec<TemplatePart>),
    /// A value chosen at random from this list.
    Fixed(Arc<[Vec<u8>]>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SizeDistribution {
    Between(usize, usize),
    Normal { mean: f64, deviation: f64 },
}

#[derive(Clone, Debug)]
pub(crate) enum TemplatePart {
    Text(String),
    Number,
    Key,
    Time,
    Uuid,
    Integer(i64, i64),
    Letters(usize),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeySpace {
    pub(crate) count: u64,
    pub(crate) distribution: KeyDistribution,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyDistribution {
    Uniform,
    Sequential,
    /// The n-th key is 1/n as frequent as the first.
    Zipf,
}

/// One producer's keys. A key depends only on the record's number, so the checks can find the key of a missing record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeySequence {
    pub(crate) space: KeySpace,
    pub(crate) seed: u64,
}

#[derive(Debug)]
pub(crate) struct RecordGenerator {
    values: ValueSource,
    keys: Option<KeySequence>,
    random: Rng,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Maximum value size in bytes: the default of the broker's `socket.request.max.bytes`.
pub(crate) const VALUE_MAX: usize = 100 << 20;

pub(crate) fn parse_template(text: &str) -> Result<Vec<TemplatePart>, String> {
    let mut parts = text.split("{{");
    let mut pieces = vec![TemplatePart::Text(parts.next().unwrap_or_default().to_owned())];
    for part in parts {
        let (field, text) = part.split_once("}}").ok_or("`{{` has no closing `}}`")?;
        let piece = match field.split_whitespace().collect::<Vec<_>>()[..] {
            ["number"] => Some(TemplatePart::Number),
            ["key"] => Some(TemplatePart::Key),
            ["time"] => Some(TemplatePart::Time),
            ["uuid"] => Some(TemplatePart::Uuid),
            ["int", low, high] => low
                .parse()
                .ok()
                .zip(high.parse().ok())
                .filter(|(low, high)| low <= high)
                .map(|(low, high)| TemplatePart::Integer(low, high)),
            ["letters", count] => {
                count.parse().ok().filter(|count| *count <= VALUE_MAX).map(TemplatePart::Letters)
            }
            _ => None,
        };

        let known = ["number", "key", "time", "uuid", "int LOW HIGH", "letters COUNT"];
        pieces.extend([
            piece.ok_or_else(|| unknown_name_error("field", field.trim(), known))?,
            TemplatePart::Text(text.to_owned()),
        ]);
    }

    Ok(pieces)
}

impl RecordGenerator {
    pub(crate) fn new(values: ValueSource, keys: Option<KeySequence>, seed: u64) -> Self {
        Self { values, keys, random: Rng::with_seed(seed), key: Vec::new(), value: Vec::new() }
    }

    /// Generates the key and value of the record with this sequence number.
    pub(crate) fn next(&mut self, number: u64, millis: i64) -> (Option<&[u8]>, &[u8]) {
        let Self { values, keys, random, key, value } = self;
        key.clear();
        value.clear();
        // Writing to a Vec cannot fail.
        if let Some(keys) = keys {
            let _ = write!(key, "{}", keys.key(number));
        }

        let value = match values {
            ValueSource::Fixed(all) => all.get(random.usize(..all.len())).unwrap_or(value),
            ValueSource::Generated { size, compressibility } => {
                value.resize(size.sample(random), 0);
                let length = (value.len() as f64 * (1.0 - *compressibility)) as usize;
                random.fill(value.get_mut(..length).unwrap_or_default());
                value
            }
            ValueSource::Template(pieces) => {
                let _ = pieces
                    .iter()
                    .try_for_each(|piece| piece.write(number, millis, key, random, value));
                value
            }
        };

        (keys.map(|_| &key[..]), value)
    }
}

impl SizeDistribution {
    fn sample(self, random: &mut Rng) -> usize {
        match self {
            Self::Between(min, max) => random.usize(min..=max),
            Self::Normal { mean, deviation } => {
                // Box-Muller transform.
                let normal = (-2.0 * (1.0 - random.f64()).ln()).sqrt()
                    * (std::f64::consts::TAU * random.f64()).cos();
                ((mean + deviation * normal).round() as usize).min(VALUE_MAX)
            }
        }
    }
}

impl KeySequence {
    pub(crate) fn key(self, number: u64) -> u64 {
        // The multiplier keeps the seeds of neighbouring records and producers apart.
        let seed = self.seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.space.sample(number, &mut Rng::with_seed(seed))
    }
}

impl KeySpace {
    fn sample(self, number: u64, random: &mut Rng) -> u64 {
        match self.distribution {
            KeyDistribution::Uniform => random.u64(..self.count),
            KeyDistribution::Sequential => number % self.count,
            // Rejection sampling: draw rank n with weight ln(1 + 1/n), then accept it with the probability that makes
            // its weight proportional to 1/n. At least 69% of the draws are accepted.
            KeyDistribution::Zipf => loop {
                let rank = (self.count as f64 + 1.0).powf(random.f64()).floor();
                if random.f64() * rank * rank.recip().ln_1p() <= std::f64::consts::LN_2 {
                    break (rank as u64).min(self.count) - 1;
                }
            },
        }
    }
}

impl TemplatePart {
    /// Appends this part to the `value` of the record with this sequence number, time and key.
    fn write(
        &self,
        number: u64,
        millis: i64,
        key: &[u8],
        random: &mut Rng,
        value: &mut Vec<u8>,
    ) -> std::io::Result<()> {
        match self {
            Self::Text(text) => value.write_all(text.as_bytes()),
            Self::Number => write!(value, "{number}"),
            Self::Key => value.write_all(key),
            Self::Time => write!(value, "{millis}"),
            Self::Integer(low, high) => write!(value, "{}", random.i64(*low..=*high)),
            Self::Letters(count) => {
                (0..*count).try_for_each(|_| value.write_all(&[random.u8(b'a'..=b'z')]))
            }
            Self::Uuid => {
                // A version 4 UUID: 122 random bits around the fixed version and variant bits.
                let [a, b, c, d, e] = [32, 16, 12, 14, 48].map(|bits| random.u64(..1 << bits));
                write!(value, "{a:08x}-{b:04x}-4{c:03x}-{:04x}-{e:012x}", 0x8000 | d)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::{Compression, compress};

    use super::*;

    #[test]
    fn values_match_size_and_compressibility() {
        let values = ValueSource::Generated {
            size: SizeDistribution::Normal { mean: 1000.0, deviation: 100.0 },
            compressibility: 0.75,
        };
        let mut generator = RecordGenerator::new(values, None, 1);
        let all: Vec<u8> =
            (0..500).flat_map(|number| generator.next(number, 0).1.to_vec()).collect();
        assert!(all.len().abs_diff(500_000) < 10_000);
        assert!(
            compress(Compression::Zstd.into(), &all).unwrap().len().abs_diff(all.len() / 4) < 5_000
        );
    }

    #[test]
    fn zipf_key_frequency_is_inverse_to_rank() {
        let space = KeySpace { count: 4, distribution: KeyDistribution::Zipf };
        let mut counts = [0_u32; 4];
        (0..25_000)
            .for_each(|number| counts[KeySequence { space, seed: 1 }.key(number) as usize] += 1);
        assert!(
            counts.iter().zip(1..).all(|(count, rank)| count.abs_diff(12_000 / rank) < 300),
            "{counts:?}"
        );
    }

    #[test]
    fn template_fields_are_substituted() {
        let values = ValueSource::Template(
            parse_template(r#"{"k":{{key}},"n":{{ number }},"at":{{time}},"i":{{int 5 5}}}"#)
                .unwrap(),
        );
        let mut generator = RecordGenerator::new(
            values,
            Some(KeySequence {
                space: KeySpace { count: 4, distribution: KeyDistribution::Sequential },
                seed: 1,
            }),
            1,
        );
        assert_eq!(generator.next(6, 9), (Some(&b"2"[..]), &br#"{"k":2,"n":6,"at":9,"i":5}"#[..]));
    }
}
