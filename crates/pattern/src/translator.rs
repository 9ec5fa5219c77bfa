//! Translates the structure of an expression: groups, flags, anchors and repetition.

use std::collections::BTreeSet;

use crate::escape::{self, ANY, Escape};
use crate::scanner::{Flags, Scanner};
use crate::{Dialect, FOLDED_WIDE_CLASSES_MAX, NESTING_MAX, PatternError, class};

const RE2_REPEAT_MAX: u32 = 1000;

const NO_OPERAND: PatternError = PatternError("missing argument to repetition operator");

const BACKTRACKING_GROUPS: [&str; 5] = ["?=", "?!", "?<=", "?<!", "?>"];

/// What the translation is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The `regex` crate, without capture groups, which would only take memory.
    Matching,
    /// The `regex` crate.
    Capturing,
    /// The `fancy-regex` crate.
    Backtracking,
}

struct Translator<'a> {
    scanner: Scanner<'a>,
    target: Target,
    output: String,
    /// Where each open group starts in the output, and the flags outside it.
    open_groups: Vec<(usize, Flags)>,
    group_names: BTreeSet<&'a str>,
    capture_groups: usize,
    operand: Option<Operand>,
    follows_repetition: bool,
    folded_wide_classes: usize,
}

/// The end of the output, to which a repetition would apply.
#[derive(Clone, Copy)]
struct Operand {
    start: usize,
    repetitions: usize,
}

/// Returns the expression in the syntax of the target.
pub(crate) fn translate(
    dialect: Dialect,
    target: Target,
    pattern: &str,
) -> Result<String, PatternError> {
    let unquoted = (dialect == Dialect::Java).then(|| expand_java_quotes(pattern));
    let rest = unquoted.as_deref().unwrap_or(pattern);

    let mut translator = Translator {
        scanner: Scanner { dialect, flags: Flags::default(), rest, may_have_posix_name: true },
        target,
        output: String::new(),
        open_groups: Vec::new(),
        group_names: BTreeSet::new(),
        capture_groups: 0,
        operand: None,
        follows_repetition: false,
        folded_wide_classes: 0,
    };

    while let Some(next) = translator.scanner.next_char() {
        translator.translate_token(next)?;
    }

    if translator.folded_wide_classes > FOLDED_WIDE_CLASSES_MAX {
        Err(PatternError::TOO_LARGE)
    } else if translator.open_groups.is_empty() {
        Ok(translator.output)
    } else {
        Err(PatternError("missing closing )"))
    }
}

/// Java replaces `\Q...\E` before it parses, so that also works inside a class.
fn expand_java_quotes(pattern: &str) -> String {
    let mut expanded = String::new();
    let mut rest = pattern;

    while let Some((before, escaped)) = rest.split_once('\\') {
        expanded += before;

        if let Some(quoted) = escaped.strip_prefix('Q') {
            let (text, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            expanded.extend(text.chars().map(|next| class::range(next.into(), next.into())));
            rest = after;
        } else {
            let mut chars = escaped.chars();
            expanded.push('\\');
            expanded.extend(chars.next());
            rest = chars.as_str();
        }
    }
    expanded + rest
}

/// Counts the members of a translated class that may have thousands of code points. An outermost negation is applied
/// after case folding, so it costs nothing.
fn count_wide_classes(class: &str) -> usize {
    let members = class.strip_prefix('[').unwrap_or(class);
    let sets = ["[^", "[:^", r"\p", r"\w"].iter().map(|set| members.matches(set).count());

    let range_ends = members.split(r"-\x{").skip(1);
    let long_ranges = range_ends.filter(|end| end.find('}').is_some_and(|digits| digits > 3));

    sets.sum::<usize>() + long_ranges.count()
}

impl<'a> Translator<'a> {
    fn may_backtrack(&self) -> bool {
        self.target == Target::Backtracking && self.scanner.is_java()
    }

    fn translate_token(&mut self, first: char) -> Result<(), PatternError> {
        let repetition = match first {
            '*' | '+' | '?' => Some(first.to_string()),
            '{' => self.parse_counts()?,
            _ => None,
        };
        if let Some(operator) = repetition {
            return self.repeat(&operator);
        }

        // A `{` without counts is a literal, but RE2/J rejects a repetition after it as if it were nested.
        self.follows_repetition = first == '{';
        let flags = self.scanner.flags;

        match first {
            '(' => self.open_group()?,
            ')' => self.close_group()?,
            '\\' => self.translate_escape()?,
            '[' => {
                let depth = 0;
                let class = class::translate(&mut self.scanner, depth)?;
                self.push_characters(&class);
            }
            '|' => {
                self.output.push('|');
                self.operand = None;
            }
            '^' => self.push_atom(if flags.is_multi_line { "(?m:^)" } else { r"\A" }),
            '$' => self.push_atom(if flags.is_multi_line { "(?m:$)" } else { r"\z" }),
            '.' if flags.dot_matches_newline => self.push_atom(ANY),
            '.' if self.scanner.is_java() => self.push_atom(r"[^\n\r\x85\x{2028}\x{2029}]"),
            '.' => self.push_atom("."),
            literal => self.push_literal(literal.into()),
        }
        Ok(())
    }

    fn translate_escape(&mut self) -> Result<(), PatternError> {
        if self.may_backtrack()
            && let Some(reference) = self.parse_backreference()?
        {
            let flag = if self.scanner.flags.ignores_case { "i" } else { "" };
            self.push_atom(&format!("(?{flag}:{reference})"));
            return Ok(());
        }

        // `fancy-regex` has only Unicode word boundaries.
        let has_ascii_boundaries = self.target != Target::Backtracking;
        let scanner = &mut self.scanner;

        if scanner.skip("A") {
            self.push_atom(r"\A");
        } else if scanner.skip("z") || (scanner.is_java() && scanner.skip("Z")) {
            self.push_atom(r"\z");
        } else if scanner.skip("b") {
            self.push_atom(if has_ascii_boundaries { r"(?-u:\b)" } else { r"\b" });
        } else if scanner.skip("B") {
            self.push_atom(if has_ascii_boundaries { r"(?-u:\B)" } else { r"\B" });
        } else if scanner.skip("Q") {
            let text =
                scanner.take_until(r"\E").unwrap_or_else(|| std::mem::take(&mut scanner.rest));
            text.chars().for_each(|literal| self.push_literal(literal.into()));
        } else {
            match escape::parse(scanner)? {
                Escape::CodePoint(code) => self.push_literal(code),
                Escape::Class(class) => self.push_characters(&class),
            }
        }
        Ok(())
    }

    /// Parses what follows a backslash. Java takes further digits as long as they name a group that has been opened.
    fn parse_backreference(&mut self) -> Result<Option<String>, PatternError> {
        if self.scanner.skip("k<") {
            let name = self.scanner.take_until(">").filter(|name| self.group_names.contains(name));
            return Ok(Some(format!(r"\k<{}>", name.ok_or(PatternError::GROUP_NAME)?)));
        }

        let mut ahead = self.scanner;
        let Ok(mut group @ 1..) = ahead.take_digits(10, 1).parse::<usize>() else {
            return Ok(None);
        };

        loop {
            self.scanner = ahead;
            match ahead.take_digits(10, 1).parse().map(|digit: usize| group * 10 + digit) {
                Ok(longer) if longer <= self.capture_groups => group = longer,
                _ => return Ok(Some(format!(r"\{group}"))),
            }
        }
    }

    fn push_literal(&mut self, code: u32) {
        let literal = class::range(code, code);
        let other_case = class::other_ascii_case(&self.scanner, code, code);

        if other_case.is_empty() {
            self.push_characters(&literal);
        } else {
            self.push_atom(&format!("[{literal}{other_case}]"));
        }
    }

    fn push_characters(&mut self, atom: &str) {
        if self.scanner.flags.ignores_case && !self.scanner.ignores_ascii_case_only() {
            self.folded_wide_classes += count_wide_classes(atom);
            self.push_atom(&format!("(?i:{atom})"));
        } else {
            self.push_atom(atom);
        }
    }

    fn push_atom(&mut self, atom: &str) {
        self.operand = Some(Operand { start: self.output.len(), repetitions: 0 });
        self.output += atom;
    }

    /// Parses what follows a `{`. In RE2, a malformed count is literal text.
    fn parse_counts(&mut self) -> Result<Option<String>, PatternError> {
        let mut ahead = self.scanner;
        let is_java = ahead.is_java();

        let min = ahead.take_digits(10, usize::MAX);
        let max = if ahead.skip(",") { ahead.take_digits(10, usize::MAX) } else { min };

        let has_leading_zero = |digits: &str| digits.len() > 1 && digits.starts_with('0');
        let is_closed = !min.is_empty() && ahead.skip("}");
        if !is_java && (!is_closed || has_leading_zero(min) || has_leading_zero(max)) {
            return Ok(None);
        }

        let limit = if is_java { i32::MAX.cast_unsigned() } else { RE2_REPEAT_MAX };
        let parse = |digits: &str| digits.parse::<u32>().ok().filter(|count| *count <= limit);

        let operator = match (parse(min), parse(max)) {
            (Some(min), _) if is_closed && max.is_empty() => format!("{{{min},}}"),
            (Some(min), Some(max)) if is_closed && min <= max => format!("{{{min},{max}}}"),
            _ => return Err(PatternError::REPEAT_COUNT),
        };
        self.scanner = ahead;
        Ok(Some(operator))
    }

    /// Applies a repetition operator to the last operand, and consumes a lazy `?` or possessive `+` after it.
    fn repeat(&mut self, operator: &str) -> Result<(), PatternError> {
        let is_java = self.scanner.is_java();
        let is_lazy = self.scanner.skip("?");

        if self.follows_repetition && !is_java {
            return Err(PatternError("invalid nested repetition operator"));
        }

        // Java repeats the empty string if a count has no operand of its own.
        if is_java && self.operand.is_none() && operator.starts_with('{') {
            self.push_atom("(?:)");
        }
        let Operand { start, repetitions } = self.operand.ok_or(NO_OPERAND)?;

        let is_possessive = is_java && !is_lazy && self.scanner.skip("+");
        if is_possessive && !self.may_backtrack() {
            return Err(PatternError("possessive quantifiers are not supported"));
        }
        if repetitions >= NESTING_MAX {
            return Err(PatternError::TOO_DEEP);
        }

        // In RE2, a flag group can separate two repetitions of the same operand.
        if repetitions > 0 {
            self.output.insert_str(start, "(?:");
            self.output.push(')');
        }

        self.output += operator;
        if is_lazy != self.scanner.flags.swaps_greed {
            self.output.push('?');
        }
        if is_possessive {
            self.output.insert_str(start, "(?>");
            self.output.push(')');
        }

        // Only in RE2 can a later operator repeat the result.
        self.operand =
            if is_java { None } else { Some(Operand { start, repetitions: repetitions + 1 }) };
        self.follows_repetition = true;
        Ok(())
    }

    fn open_group(&mut self) -> Result<(), PatternError> {
        let outer_flags = self.scanner.flags;
        let Some(opening) = self.parse_group_opening()? else {
            // In Java, flags separate a later repetition from the operand before them.
            if self.scanner.is_java() {
                self.operand = None;
            }
            return Ok(());
        };

        if self.open_groups.len() >= NESTING_MAX {
            return Err(PatternError::TOO_DEEP);
        }
        self.open_groups.push((self.output.len(), outer_flags));
        self.output += &opening;
        self.operand = None;
        Ok(())
    }

    /// Consumes what follows a `(`, and returns the translated opening. Returns `None` for flags that stand alone, such
    /// as `(?i)`, which open no group.
    fn parse_group_opening(&mut self) -> Result<Option<String>, PatternError> {
        let is_java = self.scanner.is_java();

        let backtracking = BACKTRACKING_GROUPS.iter().find(|it| self.scanner.rest.starts_with(*it));
        if is_java && let Some(prefix) = backtracking {
            if !self.may_backtrack() {
                return Err(PatternError("look-around and atomic groups are not supported"));
            }
            self.scanner.skip(prefix);
            return Ok(Some(format!("({prefix}")));
        }

        if self.scanner.skip("?<") || (!is_java && self.scanner.skip("?P<")) {
            let name = self.parse_group_name()?;
            return Ok(Some(self.open_capture_group(format!("(?P<{name}>"))));
        }

        if self.scanner.skip("?") {
            let opens_group = self.parse_flags()?;
            return Ok(opens_group.then(|| "(?:".to_owned()));
        }

        Ok(Some(self.open_capture_group("(".to_owned())))
    }

    fn open_capture_group(&mut self, opening: String) -> String {
        self.capture_groups += 1;
        if self.target == Target::Matching { "(?:".to_owned() } else { opening }
    }

    fn close_group(&mut self) -> Result<(), PatternError> {
        let (start, outer_flags) = self.open_groups.pop().ok_or(PatternError("unexpected )"))?;

        self.output.push(')');
        self.scanner.flags = outer_flags;
        self.operand = Some(Operand { start, repetitions: 0 });
        Ok(())
    }

    fn parse_group_name(&mut self) -> Result<&'a str, PatternError> {
        let name = self.scanner.take_until(">").ok_or(PatternError::GROUP_NAME)?;

        let is_valid = if self.scanner.is_java() {
            name.starts_with(|first: char| first.is_ascii_alphabetic())
                && name.chars().all(|next| next.is_ascii_alphanumeric())
        } else {
            !name.is_empty() && name.chars().all(|next| next.is_ascii_alphanumeric() || next == '_')
        };

        if !is_valid {
            return Err(PatternError::GROUP_NAME);
        }
        if !self.group_names.insert(name) {
            return Err(PatternError("duplicate capture group name"));
        }
        Ok(name)
    }

    /// Applies what follows `(?`. Returns true if that opens a group, and false if the flags stand alone.
    fn parse_flags(&mut self) -> Result<bool, PatternError> {
        let is_java = self.scanner.is_java();
        let mut is_set = true;
        let mut previous = '?';

        loop {
            let next = self.scanner.next_char().ok_or(PatternError::GROUP_SYNTAX)?;
            let flags = &mut self.scanner.flags;

            match next {
                'i' => flags.ignores_case = is_set,
                'm' => flags.is_multi_line = is_set,
                's' => flags.dot_matches_newline = is_set,
                'U' if is_java => {
                    flags.has_unicode_classes = is_set;
                    flags.has_unicode_case = is_set;
                }
                'U' => flags.swaps_greed = is_set,
                'u' if is_java => flags.has_unicode_case = is_set,
                'c' | 'd' | 'x' if is_java => {
                    return Err(PatternError("the flags c, d and x are not supported"));
                }
                '-' if is_set => is_set = false,
                ':' | ')' if is_java || previous != '-' => return Ok(next == ':'),
                _ => return Err(PatternError::GROUP_SYNTAX),
            }
            previous = next;
        }
    }
}
