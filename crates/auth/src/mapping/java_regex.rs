//! Regular expression matching and replacement with Java's semantics.
//!
//! Only expressions with look-around or back-references backtrack, and only up to a limit; a name that exceeds the
//! limit is not mapped to a principal. Names longer than [`NAME_MAX`] match no expression.

use std::iter::Peekable;
use std::str::Chars;

use fancy_regex::{Captures, Regex, RegexBuilder};
use ottla_pattern::Dialect;

/// The maximum number of backtracking steps per search.
const BACKTRACK_LIMIT: usize = 100_000;

/// A search was aborted at [`BACKTRACK_LIMIT`]. The caller must not fall through to the next rule, because Java has no
/// such limit and this rule might have matched.
#[derive(Debug)]
pub(super) struct BacktrackLimitExceeded;

/// The maximum size of a compiled expression, in bytes.
const SIZE_LIMIT: usize = 1 << 20;

/// The maximum length in bytes of a name to match. Replacing all matches can take quadratic time: ten seconds for a
/// 64,000-character name and an expression such as `a*b|a`.
pub(super) const NAME_MAX: usize = 4_096;

#[derive(Clone, Debug)]
pub(super) struct Pattern {
    /// The expression as written.
    unanchored: Box<Regex>,
    /// The expression anchored at both ends.
    anchored: Box<Regex>,
}

impl Pattern {
    /// What cannot be translated, such as `(?x)`, is read in the syntax of `fancy-regex`, as in release 0.1.2.
    pub(super) fn new(text: &str) -> Result<Self, String> {
        let translated = Dialect::Java.translate_with_backtracking(text);

        translated
            .map_err(|error| error.to_string())
            .and_then(|translated| Self::compile(&translated))
            .or_else(|error| Self::compile(&escape_quoted_sections(text)).map_err(|_| error))
    }

    fn compile(text: &str) -> Result<Self, String> {
        let compile = |text: &str| {
            RegexBuilder::new(text)
                .delegate_size_limit(SIZE_LIMIT)
                .backtrack_limit(BACKTRACK_LIMIT)
                .build()
                .map(Box::new)
                .map_err(|error| error.to_string())
        };

        Ok(Self { unanchored: compile(text)?, anchored: compile(&format!(r"\A(?:{text})\z"))? })
    }

    /// Whether all of `text` matches, like Java's `matches`. Always false for text longer than [`NAME_MAX`].
    pub(super) fn is_full_match(&self, text: &str) -> Result<bool, BacktrackLimitExceeded> {
        Ok(text.len() <= NAME_MAX
            && self.anchored.is_match(text).map_err(|_| BacktrackLimitExceeded)?)
    }

    /// The number of capture groups.
    fn group_count(&self) -> usize {
        self.unanchored.captures_len().saturating_sub(1)
    }

    /// Java's `replaceFirst`.
    pub(super) fn replace_first(
        &self,
        text: &str,
        replacement: &Replacement,
    ) -> Result<String, BacktrackLimitExceeded> {
        self.replace(text, replacement, 1)
    }

    /// Java's `replaceAll`: unlike in Rust, an empty match may immediately follow another match.
    pub(super) fn replace_all(
        &self,
        text: &str,
        replacement: &Replacement,
    ) -> Result<String, BacktrackLimitExceeded> {
        self.replace(text, replacement, usize::MAX)
    }

    fn replace(
        &self,
        text: &str,
        replacement: &Replacement,
        limit: usize,
    ) -> Result<String, BacktrackLimitExceeded> {
        let mut result = String::new();
        let mut copied = 0;
        let mut from = 0;

        for _ in 0..limit {
            let captures = self
                .unanchored
                .captures_from_pos(text, from)
                .map_err(|_| BacktrackLimitExceeded)?;
            let Some(captures) = captures else { break };
            let Some(full_match) = captures.get(0) else { break };

            result.push_str(text.get(copied..full_match.start()).unwrap_or_default());
            replacement.expand_into(&captures, &mut result);
            copied = full_match.end();

            // After an empty match, resume the search after the next character.
            let next_char = text.get(copied..).and_then(|rest| rest.chars().next());
            from = match next_char {
                _ if full_match.start() < copied => copied,
                Some(ch) => copied.saturating_add(ch.len_utf8()),
                None => break,
            };
        }

        result.push_str(text.get(copied..).unwrap_or_default());
        Ok(result)
    }
}

/// Rewrites Java's `\Q...\E` literal sections as escaped text.
fn escape_quoted_sections(text: &str) -> String {
    let mut escaped = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        escaped.push_str(before);
        rest = if let Some(quoted) = after.strip_prefix('Q') {
            let (quoted, after) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            escaped.push_str(&regex::escape(quoted));
            after
        } else {
            let mut after = after.chars();
            escaped.extend(['\\'].into_iter().chain(after.next()));
            after.as_str()
        };
    }
    escaped + rest
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ReplacementPart {
    Literal(char),
    Group(usize),
    Name(String),
}

/// A replacement string with `$1` and `${name}` references and backslash escapes.
#[derive(Clone, Debug)]
pub(super) struct Replacement(Vec<ReplacementPart>);

impl Replacement {
    /// Parses a replacement for `pattern`. A `$N` that refers to a nonexistent group is normally an error. It is kept
    /// as literal text if `unknown_groups_are_literal` is set and the pattern has at least one group.
    pub(super) fn new(
        text: &str,
        pattern: &Pattern,
        unknown_groups_are_literal: bool,
    ) -> Result<Self, String> {
        let groups = pattern.group_count();
        let mut parts = Vec::new();
        let mut chars = text.chars().peekable();

        while let Some(ch) = chars.next() {
            let part = match (ch, chars.peek()) {
                ('\\', None) => return Err("the replacement ends with a backslash".into()),
                ('\\', Some(&escaped)) => {
                    chars.next();
                    ReplacementPart::Literal(escaped)
                }
                ('$', Some('{')) => {
                    chars.next();
                    let name: String = chars.by_ref().take_while(|&ch| ch != '}').collect();
                    let mut group_names = pattern.unanchored.capture_names().flatten();
                    if !group_names.any(|group_name| group_name == name) {
                        return Err(format!("the pattern has no group named `{name}`"));
                    }
                    ReplacementPart::Name(name)
                }
                ('$', Some(next)) => {
                    let Some(first) = digit(*next) else {
                        return Err(
                            "`$` must be followed by a group number or a group name in braces"
                                .into(),
                        );
                    };
                    if first <= groups {
                        chars.next();
                        ReplacementPart::Group(extend_group_number(first, &mut chars, groups))
                    } else if unknown_groups_are_literal && groups > 0 {
                        // The digit is not consumed, so it becomes the next literal.
                        ReplacementPart::Literal('$')
                    } else {
                        return Err(format!("the pattern has no group {first}"));
                    }
                }
                ('$', None) => return Err("the replacement ends with `$`".into()),
                _ => ReplacementPart::Literal(ch),
            };
            parts.push(part);
        }

        Ok(Self(parts))
    }

    fn expand_into(&self, captures: &Captures<'_, str>, result: &mut String) {
        for part in &self.0 {
            let group = match part {
                ReplacementPart::Literal(ch) => {
                    result.push(*ch);
                    continue;
                }
                ReplacementPart::Group(group) => captures.get(*group),
                ReplacementPart::Name(name) => captures.name(name),
            };
            result.push_str(group.map_or("", |group| group.as_str()));
        }
    }
}

/// Appends digits from `chars` to the number `first`, as long as the result is an existing group.
fn extend_group_number(first: usize, chars: &mut Peekable<Chars<'_>>, groups: usize) -> usize {
    let mut group = first;
    while let Some(&next) = chars.peek()
        && let Some(next_digit) = digit(next)
        && let Some(longer) = group.checked_mul(10).and_then(|tens| tens.checked_add(next_digit))
        && longer <= groups
    {
        group = longer;
        chars.next();
    }
    group
}

fn digit(ch: char) -> Option<usize> {
    ch.to_digit(10).and_then(|digit| usize::try_from(digit).ok())
}
