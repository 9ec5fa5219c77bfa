//! Translates ECMA-262 regular expressions into the syntax of the `regex` crate, which matches in linear time.
//!
//! Characters are code points. Lookaheads directly after a leading `^` become clauses of their own. Confluent's
//! registry uses Java's expressions, so a leading `(?i)`, `\A` and `\z` work too, and Java's other syntax is
//! unsupported rather than invalid.

use std::ops::RangeInclusive;

use super::parser::{read_hex, read_utf16};

const SOURCE_BYTES_MAX: usize = 32 << 10;
/// The `regex` crate allows 250 levels, and counts up to four for a group.
const NESTING_MAX: usize = 50;
/// It builds a class in quadratic time.
const CLASS_RANGES_MAX: usize = 1000;

const DIGITS: &str = "0-9";
const WORD: &str = "0-9A-Za-z_";
pub(super) const SPACE: &str =
    "\t-\r \u{a0}\u{1680}\u{2000}-\u{200a}\u{2028}\u{2029}\u{202f}\u{205f}\u{3000}\u{feff}";
pub(super) const DOT: &str = "[^\n\r\u{2028}\u{2029}]";

const UNKNOWN_ESCAPE: TranslateError =
    TranslateError::Unsupported("it has a backreference, a lone surrogate or an unknown escape");

/// A text matches the pattern if it satisfies all its clauses.
pub(super) struct Clause {
    pub(super) regex: String,
    pub(super) must_match: bool,
    /// An upper estimate of the automaton's states that are active at once.
    pub(super) active_states: usize,
    /// The number of characters that the text must also have.
    pub(super) length: Option<RangeInclusive<usize>>,
}

pub(super) enum TranslateError {
    Invalid(&'static str),
    Unsupported(&'static str),
}

type Outcome<T> = Result<T, TranslateError>;

pub(super) fn translate(source: &str) -> Outcome<Vec<Clause>> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(TranslateError::Unsupported("it is too long"));
    }

    let mut translator = Translator { rest: source, out: String::new(), ignores_case: false };
    translator.ignores_case = translator.accept("(?i)");
    let is_anchored = translator.accept("^");

    let mut clauses = if is_anchored { translator.leading_lookaheads()? } else { Vec::new() };
    let has_lookaheads = !clauses.is_empty();

    if is_anchored && let Some(clause) = translator.counted_class() {
        clauses.push(clause);
        return Ok(clauses);
    }

    translator.out.push_str(if is_anchored { "^" } else { "" });
    let mut active_states = translator.sequence(0, is_anchored)?;

    if translator.accept("|") {
        // The lookaheads belong to the first alternative only.
        if has_lookaheads {
            return Err(TranslateError::Unsupported("it has a lookahead in an alternative"));
        }
        translator.out.push('|');
        active_states = active_states.saturating_add(translator.alternatives(0)?);
    }

    if !translator.rest.is_empty() {
        return Err(TranslateError::Invalid("the pattern has an unmatched )"));
    }

    clauses.push(Clause { regex: translator.out, must_match: true, active_states, length: None });
    Ok(clauses)
}

/// The methods that translate a part of the pattern return its estimate of active states.
struct Translator<'s> {
    rest: &'s str,
    out: String,
    /// For ASCII only, as in Java.
    ignores_case: bool,
}

enum ClassItem {
    Character(char),
    /// A class in the syntax of the `regex` crate.
    Set(String),
}

struct Repetition {
    min: usize,
    max: Option<usize>,
}

impl Translator<'_> {
    fn leading_lookaheads(&mut self) -> Outcome<Vec<Clause>> {
        let mut clauses = Vec::new();

        loop {
            let must_match = self.accept("(?=");
            if !must_match && !self.accept("(?!") {
                return Ok(clauses);
            }

            self.out.push('^');
            let active_states = self.group_body(0)?;
            let regex = std::mem::take(&mut self.out);
            clauses.push(Clause { regex, must_match, active_states, length: None });

            if self.repetition()?.is_some() {
                return Err(TranslateError::Unsupported("it repeats a lookahead"));
            }
        }
    }

    /// Translates a rest such as `\p{L}{1,255}$` without its count, which would copy a large automaton many times.
    fn counted_class(&self) -> Option<Clause> {
        if !self.rest.starts_with(['[', '.', '\\']) || is_escaped_assertion(self.rest) {
            return None;
        }

        let mut attempt = Translator { out: "^".to_owned(), ..*self };
        attempt.atom(0).ok()?;
        let Repetition { min, max } = attempt.counted_repetition()?;
        let length = min..=max.unwrap_or(usize::MAX);

        (attempt.rest == "$" && !length.is_empty()).then(|| Clause {
            regex: attempt.out + "*$",
            must_match: true,
            active_states: 2,
            length: Some(length),
        })
    }

    fn alternatives(&mut self, depth: usize) -> Outcome<usize> {
        let mut states = self.sequence(depth, false)?;

        while self.accept("|") {
            self.out.push('|');
            states = states.saturating_add(self.sequence(depth, false)?);
        }

        Ok(states)
    }

    /// `is_aligned` means that the next atom can start at only one offset of the text. Then only one copy of a
    /// repeated character is active at a time.
    fn sequence(&mut self, depth: usize, mut is_aligned: bool) -> Outcome<usize> {
        let mut states = 1_usize;

        while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
            is_aligned &= !self.rest.starts_with('(');
            let mut atom_states = self.atom(depth)?;

            if let Some(Repetition { min, max }) = self.repetition()? {
                let upper = max.map(|it| it.to_string()).unwrap_or_default();
                self.out.push_str(&format!("{{{min},{upper}}}"));

                let copies = if is_aligned { 1 } else { max.unwrap_or(min).max(1) };
                atom_states = atom_states.saturating_mul(copies);
                is_aligned &= max == Some(min);
            }

            states = states.saturating_add(atom_states);
        }

        Ok(states)
    }

    fn atom(&mut self, depth: usize) -> Outcome<usize> {
        if self.repetition()?.is_some() {
            return Err(TranslateError::Invalid("the pattern has a quantifier without an operand"));
        }

        match self.next()? {
            '(' => return self.group(depth),
            '[' => self.class()?,
            '.' => self.out.push_str(DOT),
            anchor @ ('^' | '$') => self.out.push(anchor),
            '\\' if self.accept("b") => self.out.push_str(r"(?-u:\b)"),
            '\\' if self.accept("B") => self.out.push_str(r"(?-u:\B)"),
            '\\' if self.accept("A") => self.out.push('^'),
            '\\' if self.accept("z") => self.out.push('$'),
            '\\' => match self.escape()? {
                ClassItem::Character(character) => self.write_literal(character),
                ClassItem::Set(set) => self.out.push_str(&set),
            },
            character => self.write_literal(character),
        }

        Ok(1)
    }

    fn group(&mut self, depth: usize) -> Outcome<usize> {
        if self.accept("?") && !self.accept(":") {
            let named = self.rest.strip_prefix('<').and_then(|it| it.split_once('>'));

            match named {
                Some((name, rest)) if !name.starts_with(['=', '!']) => self.rest = rest,
                _ => {
                    return Err(TranslateError::Unsupported(
                        "it has flags, a lookbehind, or a lookahead that does not follow a leading ^",
                    ));
                }
            }
        }

        self.group_body(depth)
    }

    fn group_body(&mut self, depth: usize) -> Outcome<usize> {
        if depth == NESTING_MAX {
            return Err(TranslateError::Unsupported("it nests too deeply"));
        }

        self.out.push_str("(?:");
        let states = self.alternatives(depth + 1)?;
        self.out.push(')');

        if !self.accept(")") {
            return Err(TranslateError::Invalid("the pattern has an unmatched ("));
        }
        Ok(states)
    }

    fn repetition(&mut self) -> Outcome<Option<Repetition>> {
        let repetition = if self.accept("*") {
            Repetition { min: 0, max: None }
        } else if self.accept("+") {
            Repetition { min: 1, max: None }
        } else if self.accept("?") {
            Repetition { min: 0, max: Some(1) }
        } else if let Some(counted) = self.counted_repetition() {
            counted
        } else {
            return Ok(None);
        };

        if repetition.max.is_some_and(|max| max < repetition.min) {
            return Err(TranslateError::Invalid("the pattern has a reversed repetition count"));
        }

        // Laziness does not change whether there is a match.
        if !self.accept("?") && self.accept("+") {
            return Err(TranslateError::Unsupported("it has a possessive quantifier"));
        }
        Ok(Some(repetition))
    }

    /// A brace that starts no count stands for itself.
    fn counted_repetition(&mut self) -> Option<Repetition> {
        let inside = self.rest.strip_prefix('{')?;
        let length = inside.find(|it: char| !it.is_ascii_digit() && it != ',')?;
        let (counts, rest) = inside.split_at(length);
        let rest = rest.strip_prefix('}')?;

        let (min, max) = counts.split_once(',').unwrap_or((counts, counts));
        let min = min.parse().ok()?;
        let max = if max.is_empty() { None } else { Some(max.parse().ok()?) };

        self.rest = rest;
        Some(Repetition { min, max })
    }

    fn class(&mut self) -> Outcome<()> {
        let is_negated = self.accept("^");
        if self.accept("]") {
            self.out.push_str(if is_negated { "(?s:.)" } else { r"[^\x00-\x{10FFFF}]" });
            return Ok(());
        }

        self.out.push_str(if is_negated { "[^" } else { "[" });
        for _ in 0..CLASS_RANGES_MAX {
            self.class_range()?;

            if self.accept("]") {
                self.out.push(']');
                return Ok(());
            }
        }

        Err(TranslateError::Unsupported("a class has too many ranges"))
    }

    fn class_range(&mut self) -> Outcome<()> {
        let first = self.class_item()?;
        if self.rest.starts_with("-]") || !self.accept("-") {
            self.write_item(&first);
            return Ok(());
        }

        match (first, self.class_item()?) {
            (ClassItem::Character(low), ClassItem::Character(high)) if low > high => {
                return Err(TranslateError::Invalid("the pattern has a reversed range"));
            }
            (ClassItem::Character(low), ClassItem::Character(high)) => self.write_range(low, high),
            // Next to a set, as in `[\w-.]`, the hyphen stands for itself.
            (first, last) => {
                self.write_item(&first);
                self.write_character('-');
                self.write_item(&last);
            }
        }
        Ok(())
    }

    fn class_item(&mut self) -> Outcome<ClassItem> {
        match self.next()? {
            '\\' if self.accept("b") => Ok(ClassItem::Character('\u{8}')),
            '\\' => self.escape(),
            character => Ok(ClassItem::Character(character)),
        }
    }

    fn escape(&mut self) -> Outcome<ClassItem> {
        let letter = self.next()?;
        let negation = if letter.is_ascii_uppercase() { "^" } else { "" };

        Ok(match letter {
            'd' | 'D' => ClassItem::Set(format!("[{negation}{DIGITS}]")),
            'w' | 'W' => ClassItem::Set(format!("[{negation}{WORD}]")),
            's' | 'S' => ClassItem::Set(format!("[{negation}{SPACE}]")),
            'p' | 'P' => {
                let name = self.braced().ok_or(UNKNOWN_ESCAPE)?;
                ClassItem::Set(format!(r"\{letter}{{{name}}}"))
            }
            _ => ClassItem::Character(self.escaped_character(letter).ok_or(UNKNOWN_ESCAPE)?),
        })
    }

    fn escaped_character(&mut self, letter: char) -> Option<char> {
        match letter {
            'f' => Some('\u{c}'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\u{b}'),
            '0' if !self.rest.starts_with(|it: char| it.is_ascii_digit()) => Some('\0'),
            'c' => {
                let control = self.next().ok().filter(char::is_ascii_alphabetic)?;
                char::from_u32(u32::from(control) % 32)
            }
            'u' | 'x' if self.rest.starts_with('{') => {
                char::from_u32(u32::from_str_radix(&self.braced()?, 16).ok()?)
            }
            'u' => read_utf16(&mut self.rest),
            'x' => char::from_u32(read_hex(&mut self.rest, 2)?),
            _ if letter.is_ascii_alphanumeric() => None,
            _ => Some(letter),
        }
    }

    /// Reads a name or number in braces.
    fn braced(&mut self) -> Option<String> {
        let (name, rest) = self.rest.strip_prefix('{')?.split_once('}')?;
        self.rest = rest;

        let is_name = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_=".contains(&it));
        is_name.then(|| name.to_owned())
    }

    fn write_literal(&mut self, character: char) {
        if self.ignores_case {
            self.out.push('[');
            self.write_range(character, character);
            self.out.push(']');
        } else {
            self.write_character(character);
        }
    }

    fn write_item(&mut self, item: &ClassItem) {
        match item {
            ClassItem::Character(character) => self.write_range(*character, *character),
            ClassItem::Set(set) => self.out.push_str(set),
        }
    }

    fn write_range(&mut self, low: char, high: char) {
        self.write_character(low);
        if high > low {
            self.out.push('-');
            self.write_character(high);
        }

        if self.ignores_case {
            let upper = low.max('A')..=high.min('Z');
            let lower = low.max('a')..=high.min('z');
            self.out.extend(upper.map(|it| it.to_ascii_lowercase()));
            self.out.extend(lower.map(|it| it.to_ascii_uppercase()));
        }
    }

    fn write_character(&mut self, character: char) {
        if character.is_ascii_punctuation() {
            self.out.push_str(&format!(r"\x{:02X}", u32::from(character)));
        } else {
            self.out.push(character);
        }
    }

    fn next(&mut self) -> Outcome<char> {
        let mut characters = self.rest.chars();
        let next = characters.next();
        self.rest = characters.as_str();

        next.ok_or(TranslateError::Invalid("the pattern ends inside a class or an escape"))
    }

    fn accept(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}

fn is_escaped_assertion(pattern: &str) -> bool {
    pattern.strip_prefix('\\').is_some_and(|it| it.starts_with(['b', 'B', 'A', 'z']))
}
