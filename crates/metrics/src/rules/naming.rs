//! Sanitizes metric names like jmx_exporter 1.x and its client library.

/// Replaces each run of characters other than letters, digits and `:` with a single `_`.
pub(super) fn safe(name: &str) -> String {
    let mut out = String::with_capacity(name.len() + 1);
    if name.starts_with(|char: char| char.is_ascii_digit()) {
        out.push('_');
    }
    let mut follows = false;
    for char in name.chars() {
        let legal = char.is_ascii_alphanumeric() || char == ':';
        if legal || !follows {
            out.push(if legal { char } else { '_' });
        }
        follows = !legal;
    }
    out
}

/// Converts `AttributeName` to `attribute_name`.
pub(super) fn snake_case(name: &str) -> String {
    let mut out = String::with_capacity(name.len() + 4);
    // No underscore at the start, or within a run of capital letters.
    let mut apart = true;
    for char in name.chars() {
        if char.is_uppercase() && !apart {
            out.push('_');
        }
        out.extend(char.to_lowercase());
        apart = char.is_uppercase() || char == '_';
    }
    out
}

/// Strips the suffixes that the exposition formats reserve for certain metric types.
pub(super) fn without_ending(mut name: &str) -> &str {
    loop {
        let ending = ENDINGS.iter().find(|ending| name.ends_with(**ending));
        match ending {
            Some(ending) if *ending == name => return &name[1..],
            Some(ending) => name = &name[..name.len() - ending.len()],
            None => return name,
        }
    }
}

const ENDINGS: [&str; 4] = ["_total", "_created", "_bucket", "_info"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_legal() {
        let check = |name: &str, expected: &str| assert_eq!(safe(name), expected);
        check("kafka.server_raft-metrics_a--b", "kafka_server_raft_metrics_a_b");
        check("a__b. c", "a_b_c");
        check("99thPercentile", "_99thPercentile");
        check("a:\u{e9}\u{1f600}b", "a:_b");
        check("", "");
    }

    #[test]
    fn capital_letters_begin_words() {
        let check = |name: &str, expected: &str| assert_eq!(snake_case(name), expected);
        check("OneMinuteRate", "one_minute_rate");
        check("JMXUrl_Count", "jmxurl_count");
        check("50thPercentile", "50th_percentile");
    }

    #[test]
    fn endings_are_left_to_the_format() {
        let check = |name: &str, expected: &str| assert_eq!(without_ending(name), expected);
        check("a_total", "a");
        check("a_info_total", "a");
        check("a_count", "a_count");
        check("_total", "total");
    }
}
