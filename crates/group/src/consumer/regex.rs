//! Regex subscriptions. Kafka uses RE2; the `regex` crate has nearly the same syntax and also matches in linear time.
//! This file adds what differs: `\Q...\E` quoting and RE2's error messages.

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::{self, ErrorKind};

/// The size limit of a compiled expression. Kafka has none, but any client can send a pattern.
const COMPILED_BYTES_MAX: usize = 1 << 20;
const NESTING_MAX: u32 = 250;

/// Compiles an expression that must match the entire topic name.
///
/// # Errors
/// Returns RE2's error message if the expression is invalid.
pub fn compile(pattern: &str) -> Result<Regex, String> {
    let pattern = expand_quoted_literals(pattern);
    if let Err(error) =
        ast::parse::ParserBuilder::new().nest_limit(NESTING_MAX).build().parse(&pattern)
    {
        return Err(re2_message(error.kind()).to_owned());
    }
    let anchored = format!(r"\A(?:{pattern})\z");
    RegexBuilder::new(&anchored)
        .size_limit(COMPILED_BYTES_MAX)
        .nest_limit(NESTING_MAX + 2)
        .build()
        .map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => "expression too large".to_owned(),
            _ => "invalid character class range".to_owned(),
        })
}

/// Checks that an expression (in RE2 syntax) is valid as a subscription.
///
/// # Errors
/// Returns RE2's error message if the expression is invalid.
pub fn check(pattern: &str) -> Result<(), String> {
    compile(pattern).map(|_| ())
}

/// Replaces quoted literals (`\Q...\E`) with their escaped equivalents.
fn expand_quoted_literals(pattern: &str) -> String {
    let mut plain = String::with_capacity(pattern.len());
    let mut rest = pattern;
    while let Some(at) = rest.find('\\') {
        let (before, from) = rest.split_at(at);
        plain.push_str(before);
        if let Some(quoted) = from.strip_prefix(r"\Q") {
            let (text, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            plain.push_str(&regex::escape(text));
            rest = after;
        } else {
            // Copies the backslash and the character it escapes.
            let escape_len: usize = from.chars().take(2).map(char::len_utf8).sum();
            let (escape, after) = from.split_at(escape_len);
            plain.push_str(escape);
            rest = after;
        }
    }
    plain.push_str(rest);
    plain
}

fn re2_message(kind: &ErrorKind) -> &'static str {
    match kind {
        ErrorKind::ClassUnclosed => "missing closing ]",
        ErrorKind::ClassRangeInvalid
        | ErrorKind::ClassRangeLiteral
        | ErrorKind::ClassEscapeInvalid
        | ErrorKind::UnicodeClassInvalid => "invalid character class range",
        ErrorKind::GroupUnclosed => "missing closing )",
        ErrorKind::GroupUnopened => "unexpected )",
        ErrorKind::GroupNameDuplicate { .. } => "duplicate capture group name",
        ErrorKind::GroupNameEmpty
        | ErrorKind::GroupNameInvalid
        | ErrorKind::GroupNameUnexpectedEof => "invalid named capture",
        ErrorKind::RepetitionMissing => "missing argument to repetition operator",
        ErrorKind::RepetitionCountInvalid => "invalid repeat count",
        ErrorKind::EscapeUnexpectedEof => "trailing backslash at end of expression",
        ErrorKind::FlagUnrecognized
        | ErrorKind::FlagUnexpectedEof
        | ErrorKind::FlagDuplicate { .. }
        | ErrorKind::FlagRepeatedNegation { .. }
        | ErrorKind::FlagDanglingNegation
        | ErrorKind::UnsupportedLookAround => "invalid or unsupported Perl syntax",
        ErrorKind::NestLimitExceeded(_) => "expression nests too deeply",
        _ => "invalid escape sequence",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_entire_names_and_reports_re2_errors() {
        let matches = |pattern: &str, name: &str| compile(pattern).unwrap().is_match(name);
        assert!(matches("foo.*", "foobar"));
        assert!(!matches("foo", "foobar"));
        assert!(matches("a|b", "b") && !matches("a|b", "ab"));
        assert!(matches(r"\Qa.b\E-[0-9]+", "a.b-12") && !matches(r"\Qa.b\E", "axb"));
        let error = |pattern: &str| compile(pattern).unwrap_err();
        assert_eq!(error("["), "missing closing ]");
        assert_eq!(error("("), "missing closing )");
        assert_eq!(error("a)"), "unexpected )");
        assert_eq!(error("*a"), "missing argument to repetition operator");
        assert_eq!(error("(?<!a)"), "invalid or unsupported Perl syntax");
        assert_eq!(error(r"a\"), "trailing backslash at end of expression");
        assert_eq!(error("a{1000}{1000}{1000}"), "expression too large");
    }
}
