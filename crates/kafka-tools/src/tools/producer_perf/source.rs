//! Generates the record keys and values for `kafka-producer-perf-test`.

use fastrand::Rng;
use regex::Regex;

use super::{parsed, positive, refused};
use crate::argparse4j::Words;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::print_line;

pub(super) struct Source {
    random: Rng,
    values: Values,
    /// The number of distinct keys, and whether they are picked at random.
    keys: Option<(u64, bool)>,
    key: String,
}

enum Values {
    /// Consecutive slices of length `bytes` from a pool of random letters; `at` is the current position in the pool.
    Letters {
        pool: Vec<u8>,
        bytes: usize,
        at: usize,
    },
    Lines(Vec<String>),
    Numbers(String),
}

/// Large enough that no batch of typical size contains the same slice twice, so values compress like freshly generated
/// random letters.
const POOL_BYTES: usize = 4 << 20;

impl Source {
    pub(super) fn new(words: &Words) -> ToolResult<Self> {
        let mut random = Rng::with_seed(
            parsed::<i64>(words, "random-seed", "Long")?.unwrap_or_default().cast_unsigned(),
        );
        let spread = words.one("key-distribution").unwrap_or("none").to_lowercase();
        let keys = match (spread.as_str(), positive(words, "record-key-range")?) {
            ("none", None) => None,
            ("range" | "random", Some(count)) => Some((count, spread == "random")),
            _ => {
                return Err(refused(
                    "--record-key-range goes together with --key-distribution range or random.",
                ));
            }
        };
        let values = match (
            positive(words, "record-size")?.and_then(|it| usize::try_from(it).ok()),
            words.one("payload-file"),
        ) {
            (Some(bytes), _) => {
                let mut pool = vec![0; POOL_BYTES + bytes];
                random.fill(&mut pool);
                pool.iter_mut().for_each(|byte| *byte = b'A' + *byte % 26);
                Values::Letters { pool, bytes, at: 0 }
            }
            (_, Some(path)) => {
                Values::Lines(lines(path, words.one("payload-delimiter").unwrap_or("\n"))?)
            }
            _ => Values::Numbers(String::new()),
        };
        Ok(Self { random, values, keys, key: String::new() })
    }

    pub(super) fn next(&mut self, number: u64) -> (Option<&[u8]>, &[u8]) {
        if let Some((count, is_random)) = self.keys {
            self.key =
                if is_random { self.random.u64(..count) } else { number % count }.to_string();
        }
        let value = match &mut self.values {
            Values::Letters { pool, bytes, at } => {
                *at = (*at + *bytes) % POOL_BYTES;
                pool.get(*at..*at + *bytes)
            }
            Values::Lines(all) => all.get(self.random.usize(..all.len())).map(String::as_bytes),
            Values::Numbers(text) => {
                *text = number.to_string();
                Some(text.as_bytes())
            }
        };
        (self.keys.map(|_| self.key.as_bytes()), value.unwrap_or_default())
    }
}

fn lines(path: &str, delimiter: &str) -> ToolResult<Vec<String>> {
    print_line(&format!("Reading payloads from: {}", std::path::absolute(path)?.display()));
    let text = match ottla_console::read_text(path) {
        Err(why) if !why.is_empty() => {
            return Err(EarlyExit::illegal_argument(format!("{path}{why}")));
        }
        text => text.unwrap_or_default(),
    };
    let delimiter =
        Regex::new(delimiter).map_err(|error| EarlyExit::illegal_argument(error.to_string()))?;
    let mut all: Vec<String> = delimiter.split(&text).map(str::to_owned).collect();
    all.pop_if(|last| last.is_empty());
    if all.is_empty() {
        return Err(EarlyExit::illegal_argument("File does not exist or empty file provided."));
    }
    print_line(&format!("Number of records read: {}", all.len()));
    Ok(all)
}
