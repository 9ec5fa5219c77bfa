//! Durations and sizes as config values: `retention.ms=7d`. A key's name states its unit.

use ottla_cli_support::units::{HOUR_MS, MINUTE_MS, SECOND_MS, parse_duration_in, parse_size};

/// The unit that a config key's name states.
#[derive(Clone, Copy)]
enum KeyUnit {
    /// A duration, in multiples of this many milliseconds.
    Duration(u64),
    Bytes,
    BytesPerSecond,
}

impl KeyUnit {
    fn of(key: &str) -> Option<Self> {
        let ends_with = |suffixes: &[&str]| suffixes.iter().any(|suffix| key.ends_with(suffix));
        Some(match key.rsplit('.').next()? {
            "ms" => Self::Duration(1),
            "seconds" => Self::Duration(SECOND_MS),
            "minutes" => Self::Duration(MINUTE_MS),
            "hours" => Self::Duration(HOUR_MS),
            _ if ends_with(&[".bytes", "buffer.size", "batch.size", "request.size", ".memory"]) => {
                Self::Bytes
            }
            _ if ends_with(&["_byte_rate", ".throttled.rate", ".bytes.per.second"]) => {
                Self::BytesPerSecond
            }
            _ => return None,
        })
    }
}

/// Converts a duration or size to a number in the unit that the key's name states. Any other value is unchanged, so
/// that the broker or the client validates it.
pub fn expand_units(key: &str, value: &str) -> String {
    let text = value.trim();
    let number = KeyUnit::of(key).and_then(|unit| match unit {
        KeyUnit::Duration(millis) => parse_duration_in(text, millis),
        KeyUnit::Bytes => parse_size(text),
        KeyUnit::BytesPerSecond => parse_size(text.strip_suffix("/s").unwrap_or(text)),
    });
    number.map_or_else(|| value.to_owned(), |number| number.to_string())
}

/// Lists the units that [`expand_units`] accepts for a key, if it accepts any.
pub fn describe_units(key: &str) -> Option<String> {
    let units = match KeyUnit::of(key)? {
        KeyUnit::Duration(_) => "ms, s, m, h, d and w in lower case, as in 7d",
        KeyUnit::Bytes | KeyUnit::BytesPerSecond => {
            "kB, MB, GB, TB, KiB, MiB, GiB and TiB, as in 10GB"
        }
    };
    Some(format!("the units of {key} are {units}"))
}
