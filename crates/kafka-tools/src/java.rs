//! Java and Scala behaviour that is visible in the tools' output: hash map iteration order, number formatting, and
//! topic regexes.

use std::collections::BTreeMap;

use ottla_types::PartitionIndex;
use regex::Regex;

use crate::early_exit::{EarlyExit, ToolResult};

/// `String.hashCode`.
pub(crate) fn hash(text: &str) -> u32 {
    let step = |hash: u32, unit: u16| hash.wrapping_mul(31).wrapping_add(u32::from(unit));
    text.encode_utf16().fold(0, step)
}

/// `TopicPartition.hashCode`.
pub(crate) fn partition_hash(topic: &str, partition: PartitionIndex) -> u32 {
    (31 + partition.0).wrapping_mul(31).wrapping_add(hash(topic))
}

/// The default initial capacity of a Java `HashMap`.
pub(crate) const HASH_MAP_CAPACITY: usize = 16;

/// Sorts `items` into the iteration order of a `HashMap` with this initial capacity. Keys in the same bucket stay in
/// insertion order.
pub(crate) fn sort_in_hash_map_order<T>(
    items: &mut [T],
    capacity: usize,
    key: impl Fn(&T) -> &str,
) {
    sort_in_hash_map_order_by(items, capacity, |item| hash(key(item)));
}

/// Like [`sort_in_hash_map_order`], with a custom hash function.
pub(crate) fn sort_in_hash_map_order_by<T>(
    items: &mut [T],
    capacity: usize,
    hash: impl Fn(&T) -> u32,
) {
    let mut size = capacity.max(1).next_power_of_two();
    while size * 3 / 4 < items.len() {
        size *= 2;
    }

    let mask = u32::try_from(size - 1).unwrap_or(u32::MAX);
    items.sort_by_key(|item| {
        let hash = hash(item);
        (hash ^ (hash >> 16)) & mask
    });
}

/// Sorts distinct keys, given in insertion order, into the iteration order of an immutable Scala set or map.
pub(crate) fn scala_order(keys: Vec<String>) -> Vec<String> {
    let len = keys.len();
    scala_filtered_order(keys, len)
}

/// Like [`scala_order`], for the keys left after filtering a collection of `original_len` keys. The original size
/// matters because Scala keeps insertion order for up to four keys, and uses a hash trie for more.
pub(crate) fn scala_filtered_order(keys: Vec<String>, original_len: usize) -> Vec<String> {
    if original_len <= 4 { keys } else { scala_trie_order(keys, 0) }
}

/// Orders the keys below a Scala hash trie node at depth `level`: first the keys stored in the node itself, then those
/// in its child nodes.
fn scala_trie_order(keys: Vec<String>, level: u32) -> Vec<String> {
    let mut slots: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for key in keys {
        let slot = (scala_hash(&key) >> (5 * level)) & 31;
        slots.entry(slot).or_default().push(key);
    }
    let (leaves, children): (Vec<_>, Vec<_>) =
        slots.into_values().partition(|keys| keys.len() == 1);
    let child_keys = children.into_iter().flat_map(|keys| {
        // Level 6 uses the last two bits of the hash; keys with the same hash stay in insertion order.
        if level < 6 { scala_trie_order(keys, level + 1) } else { keys }
    });
    leaves.into_iter().flatten().chain(child_keys).collect()
}

/// `Hashing.improve` applied to a string's hash code.
fn scala_hash(text: &str) -> u32 {
    let hash = hash(text);
    let hash = hash.wrapping_add(!(hash << 9));
    let hash = hash ^ (hash >> 14);
    let hash = hash.wrapping_add(hash << 4);
    hash ^ (hash >> 10)
}

/// `List.toString`.
pub(crate) fn format_list(items: impl IntoIterator<Item = impl ToString>) -> String {
    format!("[{}]", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", "))
}

/// `Double.toString`.
pub(crate) fn format_double(value: f64) -> String {
    if value == 0.0 || !value.is_finite() || (1e-3..1e7).contains(&value.abs()) {
        return match value {
            _ if value.is_nan() => "NaN".to_owned(),
            _ if value.is_infinite() => {
                if value > 0.0 { "Infinity" } else { "-Infinity" }.to_owned()
            }
            _ => format!("{value:?}"),
        };
    }
    let text = format!("{value:E}");
    match text.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text,
    }
}

/// `Double.parseDouble`, which also accepts a type suffix such as `1.0f`.
pub(crate) fn parse_double(text: &str) -> Option<f64> {
    let text = text.trim();
    let plain = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    // Excludes spellings such as `inf`, which Rust accepts and Java does not.
    let is_numeric =
        plain.trim_start_matches(['+', '-']).starts_with(|c: char| c.is_ascii_digit() || c == '.');
    match text.trim_start_matches(['+', '-']) {
        "NaN" => Some(f64::NAN),
        "Infinity" => Some(if text.starts_with('-') { f64::NEG_INFINITY } else { f64::INFINITY }),
        _ if is_numeric => plain.parse().ok(),
        _ => None,
    }
}

/// The topic filter for options such as `kafka-topics --topic`.
#[derive(Debug)]
pub(crate) struct IncludeList(Regex);

impl IncludeList {
    /// Parses a comma-separated list of regular expressions.
    pub(crate) fn new(text: &str) -> ToolResult<Self> {
        let quotes = ['"', '\''];
        let text = text.trim().replace(',', "|").replace(' ', "");
        let text = text.trim_matches(quotes);
        let regex = ottla_pattern::Dialect::Java.compile_anchored(text).map_err(|_| {
            EarlyExit::Exception {
                class: "java.lang.RuntimeException".to_owned(),
                message: format!("{text} is an invalid regex."),
            }
        })?;
        Ok(Self(regex))
    }

    pub(crate) fn allows(&self, topic: &str) -> bool {
        self.0.is_match(topic)
    }
}

/// Whether `topic` is one of Kafka's internal topics.
pub(crate) fn is_internal_topic(topic: &str) -> bool {
    ["__consumer_offsets", "__transaction_state", "__share_group_state"].contains(&topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_codes_and_map_order_match_java() {
        assert_eq!(hash("hello"), 99_162_322);
        assert_eq!(hash(""), 0);
        // The expected orders were printed by Java 17.
        let mut items = ["retention.ms", "cleanup.policy", "a", "b", "flush.ms", "ü"];
        sort_in_hash_map_order(&mut items, 16, |item| item);
        assert_eq!(items, ["a", "cleanup.policy", "b", "flush.ms", "retention.ms", "ü"]);
        let mut topics: Vec<String> = (0..13).map(|number| format!("topic-{number}")).collect();
        sort_in_hash_map_order(&mut topics, 16, |item| item);
        let numbers: Vec<&str> = topics.iter().map(|topic| &topic["topic-".len()..]).collect();
        assert_eq!(numbers.join(" "), "6 7 8 9 0 1 2 3 10 4 11 5 12");
        // "Aa" and "BB" have the same hash.
        for mut keys in [["x", "Aa", "BB"], ["BB", "x", "Aa"]] {
            let inserted: Vec<&str> = keys.into_iter().filter(|key| *key != "x").collect();
            sort_in_hash_map_order(&mut keys, 16, |key| key);
            assert_eq!(keys.into_iter().filter(|key| *key != "x").collect::<Vec<_>>(), inserted);
        }
    }

    #[test]
    fn set_order_matches_scala() {
        // The expected orders are those of Scala 2.13's `HashSet`.
        for (inserted, expected) in [
            ("d c b a", "d c b a"),
            ("a b c d e f", "e f a b c d"),
            ("Aa BB x y z AaAa BBBB AaBB", "x y z Aa BB AaAa BBBB AaBB"),
            (
                "t-0 t-1 t-2 t-3 t-4 t-5 t-6 t-7 t-8 t-9 t-10 t-11 t-12",
                "t-7 t-4 t-6 t-1 t-8 t-2 t-10 t-5 t-0 t-12 t-9 t-3 t-11",
            ),
        ] {
            let keys = inserted.split(' ').map(str::to_owned).collect();
            assert_eq!(scala_order(keys).join(" "), expected);
        }
    }

    #[test]
    fn doubles_format_and_parse_as_in_java() {
        for (value, expected) in [
            (0.0, "0.0"),
            (1024.0, "1024.0"),
            (0.25, "0.25"),
            (9_999_999.0, "9999999.0"),
            (1e7, "1.0E7"),
            (12_345_678.5, "1.23456785E7"),
            (-0.0005, "-5.0E-4"),
            (f64::NEG_INFINITY, "-Infinity"),
        ] {
            assert_eq!(format_double(value), expected);
            assert_eq!(parse_double(expected), Some(value));
        }
        for (text, expected) in
            [(" 1e3 ", Some(1000.0)), ("5d", Some(5.0)), ("inf", None), ("x", None), ("", None)]
        {
            assert_eq!(parse_double(text), expected, "{text}");
        }
    }

    #[test]
    fn include_list_matches_whole_topic_names() {
        let list = IncludeList::new("\"a.*, b\"").unwrap();
        assert!(list.allows("abc") && list.allows("b") && !list.allows("cb"));
        assert!(IncludeList::new("[").is_err());
    }
}
