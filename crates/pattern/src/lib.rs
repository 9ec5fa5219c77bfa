//! Regular expressions in RE2's and Java's syntax.
//!
//! The `regex` crate reads the same text differently: its `\w` covers all of Unicode, it rejects `[\w-.]`, and `\<` or
//! `[a--b]` are operators. So each expression is parsed in its own dialect, and written in a form with only one meaning.

#![doc = include_str!("../README.md")]

mod class;
mod escape;
mod scanner;
mod translator;

use regex::{Regex, RegexBuilder};

use crate::translator::Target;

/// Kafka has no such limits, but any client can send an RE2 pattern. Java's come from operators.
const RE2_COMPILED_BYTES_MAX: usize = 1 << 20;
const JAVA_COMPILED_BYTES_MAX: usize = 10 << 20;
/// Ignoring case in a class that covers most of Unicode takes milliseconds.
const FOLDED_WIDE_CLASSES_MAX: usize = 32;
const NESTING_MAX: usize = 250;
/// The `regex` crate compiles recursively. It counts a group, its repetition, an alternation and a sequence as one level
/// each; 1,000 levels overflow a stack of 2 MiB in a debug build.
const TRANSLATED_NESTING_MAX: u32 = 260;

/// The syntax of a regular expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dialect {
    /// RE2/J 1.8.
    Re2,
    /// `java.util.regex` of Java 17, as far as it needs no backtracking.
    Java,
}

/// Why an expression was rejected, in RE2's words where it has the same error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct PatternError(&'static str);

impl PatternError {
    const CLASS_RANGE: Self = Self("invalid character class range");
    const ESCAPE: Self = Self("invalid escape sequence");
    const GROUP_NAME: Self = Self("invalid named capture");
    const GROUP_SYNTAX: Self = Self("invalid or unsupported Perl syntax");
    const REPEAT_COUNT: Self = Self("invalid repeat count");
    const TOO_DEEP: Self = Self("expression nests too deeply");
    const TOO_LARGE: Self = Self("expression too large");
}

impl Dialect {
    /// Compiles an expression that may match any part of a text.
    ///
    /// # Errors
    /// The expression is invalid, unsupported or too large.
    pub fn compile(self, pattern: &str) -> Result<Regex, PatternError> {
        self.build(&translator::translate(self, Target::Matching, pattern)?)
    }

    /// Compiles an expression that must match the whole text, as with Java's `matches`.
    ///
    /// # Errors
    /// See [`Self::compile`].
    pub fn compile_anchored(self, pattern: &str) -> Result<Regex, PatternError> {
        let translated = translator::translate(self, Target::Matching, pattern)?;
        self.build(&format!(r"\A(?:{translated})\z"))
    }

    /// Returns the expression in the syntax of the `regex` crate. Its groups capture, with their numbers and names.
    ///
    /// # Errors
    /// The expression is invalid or unsupported.
    pub fn translate(self, pattern: &str) -> Result<String, PatternError> {
        translator::translate(self, Target::Capturing, pattern)
    }

    /// Like [`Self::translate`], but for the `fancy-regex` crate, which also has Java's look-around, atomic groups,
    /// possessive quantifiers and backreferences.
    ///
    /// # Errors
    /// The expression is invalid or unsupported.
    pub fn translate_with_backtracking(self, pattern: &str) -> Result<String, PatternError> {
        translator::translate(self, Target::Backtracking, pattern)
    }

    fn build(self, translated: &str) -> Result<Regex, PatternError> {
        let bytes_max =
            if self == Self::Re2 { RE2_COMPILED_BYTES_MAX } else { JAVA_COMPILED_BYTES_MAX };

        let mut builder = RegexBuilder::new(translated);
        builder.size_limit(bytes_max).nest_limit(TRANSLATED_NESTING_MAX);

        // A translation has no other syntax error.
        builder.build().map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => PatternError::TOO_LARGE,
            _ => PatternError::TOO_DEEP,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "0f8fad5b-d9cb-469f-a165-70867728950e";

    fn matches(dialect: Dialect, pattern: &str, text: &str) -> bool {
        dialect.compile_anchored(pattern).unwrap().is_match(text)
    }

    #[test]
    fn everyday_patterns_work_in_both_dialects() {
        for dialect in [Dialect::Re2, Dialect::Java] {
            assert!(matches(dialect, r"^\w{8}-\w{4}-\w{4}-\w{4}-\w{12}$", UUID));
            assert!(matches(dialect, r"[\w-.]{1,249}", UUID));
            assert!(matches(dialect, &[r"x\w+"; 500].join("|"), "xy"));
            assert!(matches(dialect, r"\Qa.b\E\<", "a.b<") && !matches(dialect, r"\Qa.b", "axb"));
            assert!(!matches(dialect, r"\w|\d", "é") && !matches(dialect, "a|b", "ab"));
        }
    }

    #[test]
    fn same_text_can_mean_different_things() {
        for (pattern, in_re2, in_java) in
            [("[a-c&&b-d]", "a", "b"), ("[[:digit:]]", "1", "g"), (r"(?U)\w+?", "ab", "é")]
        {
            assert!(matches(Dialect::Re2, pattern, in_re2), "{pattern}");
            assert!(matches(Dialect::Java, pattern, in_java), "{pattern}");
            assert!(
                !matches(Dialect::Re2, pattern, in_java)
                    || !matches(Dialect::Java, pattern, in_re2)
            );
        }
    }

    #[test]
    fn translated_groups_keep_their_numbers_and_names() {
        let translated = Dialect::Java.translate(r"(?:x)(?i:y)([\w-.]+)\<(?<rest>(.)+)").unwrap();
        let regex = Regex::new(&translated).unwrap();
        let groups = regex.captures("xYa-b<cd").unwrap();

        assert_eq!([&groups[1], &groups[2], &groups["rest"], &groups[3]], ["a-b", "cd", "cd", "d"]);
        assert!(Dialect::Java.translate("(?=a)").is_err());
    }

    #[test]
    fn parentheses_cannot_escape_the_anchors() {
        assert!(Dialect::Java.compile_anchored("a)|(?:b").is_err());
    }

    #[test]
    fn size_and_nesting_are_limited() {
        let nested = |depth| format!("{}a{}", "(a|b".repeat(depth), ")*".repeat(depth));
        let error = |pattern: &str| Dialect::Re2.compile(pattern).err();

        assert_eq!(error(&nested(64)), None);
        assert_eq!(
            error(&format!("{}a{}", "(".repeat(129), "){2,}".repeat(129))),
            Some(PatternError::TOO_LARGE)
        );
        assert_eq!(error(&nested(NESTING_MAX)), Some(PatternError::TOO_DEEP));
        assert_eq!(error(&"(".repeat(30_000)), Some(PatternError::TOO_DEEP));
        assert_eq!(error(&format!("a{}", "*(?i)".repeat(5000))), Some(PatternError::TOO_DEEP));
        assert_eq!(error(&format!("(?i){}", r"[\W]".repeat(4000))), Some(PatternError::TOO_LARGE));
        assert_eq!(error("((a{1000}){1000}){1000}"), Some(PatternError::TOO_LARGE));
        assert_eq!(Dialect::Java.compile(&"[".repeat(30_000)).err(), Some(PatternError::TOO_DEEP));
    }
}
