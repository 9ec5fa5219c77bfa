//! Formats values for messages.

use chrono::DateTime;

/// Maximum number of names listed on one line.
const MAX_NAMES: usize = 8;

/// Joins the first few names, and counts the others.
pub fn abbreviate_list(names: &[String]) -> String {
    let shown = names.iter().take(MAX_NAMES).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Formats a duration for humans, in its largest unit that gives at least 2: `90 s`, `5 min`, `36 h`, `7 d`.
pub fn format_seconds(seconds: u64) -> String {
    let units = [(86_400, "d"), (3_600, "h"), (60, "min")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));

    format!("{} {unit}", seconds / length)
}

/// Formats a byte count for humans: `17 B`, `3.2 KiB`, `1.0 GiB`.
pub fn format_bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut tenths = u128::from(count) * 10 / 1024;
    let mut units = UNITS.iter();
    let mut unit = units.next();
    while tenths >= 10_240
        && let Some(next) = units.next()
    {
        tenths /= 1024;
        unit = Some(next);
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, unit.unwrap_or(&""))
}

/// Quotes `text`, if necessary, so that a shell treats it as one word.
pub fn shell_quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-:@%+=,/".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
/// Formats a timestamp as an RFC 3339 time in UTC.
pub fn format_time(millis: i64) -> String {
    DateTime::from_timestamp_millis(millis).map_or_else(
        || "a time in the far future".to_owned(),
        |time| time.to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_counts_use_binary_units() {
        let formatted = [0, 1023, 1024, 1_048_575, 1 << 20, 3 << 30, u64::MAX].map(format_bytes);
        assert_eq!(
            formatted,
            ["0 B", "1023 B", "1.0 KiB", "1023.9 KiB", "1.0 MiB", "3.0 GiB", "16383.9 PiB"]
        );
    }

    #[test]
    fn shell_metacharacters_are_quoted() {
        for (text, expected) in
            [("a.b-c", "a.b-c"), ("*", "'*'"), ("it's", r"'it'\''s'"), ("", "''")]
        {
            assert_eq!(shell_quote(text), expected);
        }
    }
}
