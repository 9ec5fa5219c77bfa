//! The unread part of an expression, and the flags that apply to it.

use crate::Dialect;

/// The flags of `(?i)` and the like. The translation applies them to each atom, and has no flag groups of its own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flags {
    pub(crate) ignores_case: bool,
    pub(crate) is_multi_line: bool,
    pub(crate) dot_matches_newline: bool,
    /// RE2's `U`.
    pub(crate) swaps_greed: bool,
    /// Java's `U`.
    pub(crate) has_unicode_classes: bool,
    /// Java's `u`, which `U` implies.
    pub(crate) has_unicode_case: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scanner<'a> {
    pub(crate) dialect: Dialect,
    pub(crate) flags: Flags,
    pub(crate) rest: &'a str,
    /// Cleared once a search for `:]` has failed, because repeating it would take quadratic time.
    pub(crate) may_have_posix_name: bool,
}

impl<'a> Scanner<'a> {
    pub(crate) fn is_java(&self) -> bool {
        self.dialect == Dialect::Java
    }

    /// Whether case is ignored, but only that of ASCII letters. The `regex` crate has no such mode: its `(?i)k` also
    /// matches the Kelvin sign.
    pub(crate) fn ignores_ascii_case_only(&self) -> bool {
        self.flags.ignores_case && self.is_java() && !self.flags.has_unicode_case
    }

    pub(crate) fn next_char(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next()?;

        self.rest = chars.as_str();
        Some(next)
    }

    /// Returns whether the text was next.
    pub(crate) fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Returns the text before the next `end`, and skips both.
    pub(crate) fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(taken)
    }

    pub(crate) fn take_digits(&mut self, radix: u32, count_max: usize) -> &'a str {
        let digits = self.rest.chars().take(count_max).take_while(|next| next.is_digit(radix));
        let (taken, rest) = self.rest.split_at(digits.count());

        self.rest = rest;
        taken
    }
}
