//! Generates the record keys and values for `kafka-producer-perf-test`.

use fastrand::Rng;
use ottla_pattern::Dialect;

use super::{parse_argument, parse_positive_argument, usage_error};
use crate::argparse4j::ParsedArgs;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::print_line;

pub(super) struct RecordSource {
    random: Rng,
    values: ValueSource,
    keys: Option<KeyDistribution>,
    key: String,
}

/// How keys are picked from `0..count`.
#[derive(Clone, Copy)]
enum KeyDistribution {
    RoundRobin { count: u64 },
    Random { count: u64 },
}

enum ValueSource {
    /// Consecutive slices of length `bytes` from a pool of random letters; `at` is the current position in the pool.
    Letters {
        pool: Vec<u8>,
        bytes: usize,
        at: usize,
    },
    Lines(Vec<String>),
    Numbers(String),
}

/// The size of the pool of random letters. A typical batch is too small to contain the same slice twice, so values
/// compress no better than freshly generated ones.
const POOL_BYTES: usize = 4 << 20;

impl RecordSource {
    pub(super) fn new(args: &ParsedArgs) -> ToolResult<Self> {
        let seed = parse_argument::<i64>(args, "random-seed", "Long")?.unwrap_or_default();
        let mut random = Rng::with_seed(seed.cast_unsigned());

        let distribution = args.value("key-distribution").unwrap_or("none").to_lowercase();
        let keys = match (distribution.as_str(), parse_positive_argument(args, "record-key-range")?)
        {
            ("none", None) => None,
            ("range", Some(count)) => Some(KeyDistribution::RoundRobin { count }),
            ("random", Some(count)) => Some(KeyDistribution::Random { count }),
            _ => {
                return Err(usage_error(
                    "--key-distribution must be range or random with --record-key-range, and none without it.",
                ));
            }
        };

        let record_size = parse_positive_argument(args, "record-size")?;
        let values = if let Some(bytes) = record_size.and_then(|size| usize::try_from(size).ok()) {
            let mut pool = vec![0; POOL_BYTES + bytes];
            random.fill(&mut pool);
            pool.iter_mut().for_each(|byte| *byte = b'A' + *byte % 26);
            ValueSource::Letters { pool, bytes, at: 0 }
        } else if let Some(path) = args.value("payload-file") {
            let delimiter = args.value("payload-delimiter").unwrap_or("\n");
            ValueSource::Lines(read_payloads(path, delimiter)?)
        } else {
            ValueSource::Numbers(String::new())
        };

        Ok(Self { random, values, keys, key: String::new() })
    }

    pub(super) fn next(&mut self, number: u64) -> (Option<&[u8]>, &[u8]) {
        match self.keys {
            Some(KeyDistribution::RoundRobin { count }) => self.key = (number % count).to_string(),
            Some(KeyDistribution::Random { count }) => {
                self.key = self.random.u64(..count).to_string()
            }
            None => {}
        }

        let value = match &mut self.values {
            ValueSource::Letters { pool, bytes, at } => {
                *at = (*at + *bytes) % POOL_BYTES;
                pool.get(*at..*at + *bytes)
            }
            ValueSource::Lines(payloads) => {
                payloads.get(self.random.usize(..payloads.len())).map(String::as_bytes)
            }
            ValueSource::Numbers(text) => {
                *text = number.to_string();
                Some(text.as_bytes())
            }
        };
        (self.keys.map(|_| self.key.as_bytes()), value.unwrap_or_default())
    }
}

fn read_payloads(path: &str, delimiter: &str) -> ToolResult<Vec<String>> {
    print_line(&format!("Reading payloads from: {}", std::path::absolute(path)?.display()));
    let text = match ottla_cli_support::read_text(path) {
        Err(reason) if !reason.is_empty() => {
            return Err(EarlyExit::illegal_argument(format!("{path}{reason}")));
        }
        text => text.unwrap_or_default(),
    };

    // Every line ending in `text` is an LF by now, so a CR in the delimiter, literal or escaped, would never match.
    let delimiter = ["\r\n", r"\r\n", "\r", r"\r"]
        .iter()
        .fold(delimiter.to_owned(), |delimiter, cr| delimiter.replace(cr, "\n"));
    let delimiter = Dialect::Java
        .compile(&delimiter)
        .map_err(|error| EarlyExit::illegal_argument(error.to_string()))?;

    // Blank lines would become empty records, and so skew the results.
    let payloads = delimiter.split(&text).filter(|payload| !payload.trim().is_empty());
    let payloads: Vec<String> = payloads.map(str::to_owned).collect();
    if payloads.is_empty() {
        return Err(EarlyExit::illegal_argument("File does not exist or empty file provided."));
    }

    print_line(&format!("Number of records read: {}", payloads.len()));
    Ok(payloads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_endings_and_blank_lines_do_not_change_the_payloads() {
        let path = std::env::temp_dir().join(format!("ottla-payloads-{}", std::process::id()));
        for (text, delimiter) in [
            ("\u{feff}a\r\n\r\nb\r\n \r\n", "\n"),
            ("a\r\nb", r"\r\n"),
            ("a\rb", "\r"),
            ("a,b,\n", ","),
        ] {
            std::fs::write(&path, text).unwrap();
            let payloads = read_payloads(path.to_str().unwrap(), delimiter);
            std::fs::remove_file(&path).unwrap();
            assert_eq!(payloads.unwrap(), ["a", "b"], "{text:?}");
        }
    }
}
