//! Sanitizes metric names like jmx_exporter 1.x and the Prometheus Java client that it uses.

/// Replaces each run of characters other than letters, digits and `:` with a single `_`.
pub(super) fn sanitize(name: &str) -> String {
    let mut out = String::with_capacity(name.len() + 1);
    if name.starts_with(|char: char| char.is_ascii_digit()) {
        out.push('_');
    }
    let mut after_underscore = false;
    for char in name.chars() {
        let is_valid = char.is_ascii_alphanumeric() || char == ':';
        if is_valid || !after_underscore {
            out.push(if is_valid { char } else { '_' });
        }
        after_underscore = !is_valid;
    }
    out
}

/// Converts `AttributeName` to `attribute_name`.
pub(super) fn snake_case(name: &str) -> String {
    let mut out = String::with_capacity(name.len() + 4);
    // No underscore at the start, or within a run of capital letters.
    let mut skip_underscore = true;
    for char in name.chars() {
        if char.is_uppercase() && !skip_underscore {
            out.push('_');
        }
        out.extend(char.to_lowercase());
        skip_underscore = char.is_uppercase() || char == '_';
    }
    out
}

/// Strips the suffixes that the exposition formats reserve for certain metric types.
pub(super) fn strip_reserved_suffixes(mut name: &str) -> &str {
    loop {
        let suffix = RESERVED_SUFFIXES.iter().find(|suffix| name.ends_with(**suffix));
        match suffix {
            Some(suffix) if *suffix == name => return &name[1..],
            Some(suffix) => name = &name[..name.len() - suffix.len()],
            None => return name,
        }
    }
}

const RESERVED_SUFFIXES: [&str; 4] = ["_total", "_created", "_bucket", "_info"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_characters_become_underscores() {
        let check = |name: &str, expected: &str| assert_eq!(sanitize(name), expected);
        check("kafka.server_raft-metrics_a--b", "kafka_server_raft_metrics_a_b");
        check("a__b. c", "a_b_c");
        check("99thPercentile", "_99thPercentile");
        check("a:\u{e9}\u{1f600}b", "a:_b");
        check("", "");
    }

    #[test]
    fn snake_case_splits_at_capitals() {
        let check = |name: &str, expected: &str| assert_eq!(snake_case(name), expected);
        check("OneMinuteRate", "one_minute_rate");
        check("JMXUrl_Count", "jmxurl_count");
        check("50thPercentile", "50th_percentile");
    }

    #[test]
    fn reserved_suffixes_are_stripped() {
        let check =
            |name: &str, expected: &str| assert_eq!(strip_reserved_suffixes(name), expected);
        check("a_total", "a");
        check("a_info_total", "a");
        check("a_count", "a_count");
        check("_total", "total");
    }
}
