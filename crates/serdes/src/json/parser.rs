//! Parses JSON as RFC 8259 defines it.

use std::borrow::Cow;

use super::document::{Document, Token};
use crate::limits::DEPTH_MAX;

/// Confluent's parser has the same limit.
const NUMBER_BYTES_MAX: usize = 1000;
const EXPONENT_DIGITS_MAX: usize = 9;

/// No error quotes the text.
pub(super) enum ParseError {
    TooDeep,
    Syntax { offset: usize, problem: &'static str },
}

pub(super) fn parse(text: Cow<'_, str>) -> Result<Document<'_>, ParseError> {
    let mut parser = Parser { text: &text, offset: 0, tokens: Vec::new() };
    parser.value(0)?;

    parser.skip_whitespace();
    if parser.peek().is_some() {
        return Err(parser.error("text follows the value"));
    }

    let tokens = parser.tokens;
    Ok(Document { text, tokens })
}

struct Parser<'t> {
    text: &'t str,
    offset: usize,
    tokens: Vec<Token>,
}

impl Parser<'_> {
    fn value(&mut self, depth: usize) -> Result<(), ParseError> {
        self.skip_whitespace();
        let start = self.narrow(self.offset)?;

        match self.peek() {
            Some(b'[') => return self.container(b']', depth),
            Some(b'{') => return self.container(b'}', depth),
            Some(b'"') => self.string()?,
            Some(b'-' | b'0'..=b'9') => self.number()?,
            _ => self.literal()?,
        }

        let end = self.narrow(self.offset)?;
        self.tokens.push(Token { start, end });
        Ok(())
    }

    fn container(&mut self, closer: u8, depth: usize) -> Result<(), ParseError> {
        if depth >= DEPTH_MAX {
            return Err(ParseError::TooDeep);
        }

        let index = self.tokens.len();
        let start = self.narrow(self.offset)?;
        self.tokens.push(Token { start, end: 0 });
        self.offset += 1;

        self.skip_whitespace();
        while !self.accept(closer) {
            let is_first = self.tokens.len() == index + 1;
            if !is_first && !self.accept(b',') {
                return Err(self.error("expected a comma or a closing bracket"));
            }

            if closer == b'}' {
                self.name(depth)?;
            }
            self.value(depth + 1)?;
            self.skip_whitespace();
        }

        let end = self.narrow(self.tokens.len())?;
        if let Some(token) = self.tokens.get_mut(index) {
            token.end = end;
        }
        Ok(())
    }

    fn name(&mut self, depth: usize) -> Result<(), ParseError> {
        self.skip_whitespace();
        if self.peek() != Some(b'"') {
            return Err(self.error("expected a property name"));
        }
        self.value(depth)?;

        self.skip_whitespace();
        if self.accept(b':') { Ok(()) } else { Err(self.error("expected a colon")) }
    }

    fn string(&mut self) -> Result<(), ParseError> {
        self.offset += 1;

        loop {
            match self.peek() {
                None => return Err(self.error("a string does not end")),
                Some(..0x20) => return Err(self.error("unescaped control character")),
                Some(b'"') => break,
                Some(b'\\') => self.escape()?,
                Some(_) => self.offset += 1,
            }
        }

        self.offset += 1;
        Ok(())
    }

    fn escape(&mut self) -> Result<(), ParseError> {
        let mut rest = self.text.get(self.offset + 1..).unwrap_or_default();
        if read_escape(&mut rest).is_none() {
            return Err(self.error("invalid escape sequence or unpaired surrogate"));
        }

        self.offset = self.text.len() - rest.len();
        Ok(())
    }

    fn number(&mut self) -> Result<(), ParseError> {
        let start = self.offset;

        self.accept(b'-');
        if !self.accept(b'0') {
            self.digits()?;
        }
        if self.accept(b'.') {
            self.digits()?;
        }

        let mut exponent_digits = 0;
        if self.accept(b'e') || self.accept(b'E') {
            if !self.accept(b'+') {
                self.accept(b'-');
            }
            exponent_digits = self.digits()?;
        }

        if exponent_digits > EXPONENT_DIGITS_MAX || self.offset - start > NUMBER_BYTES_MAX {
            return Err(self.error("a number has too many digits"));
        }
        Ok(())
    }

    fn digits(&mut self) -> Result<usize, ParseError> {
        let start = self.offset;
        while matches!(self.peek(), Some(b'0'..=b'9')) {
            self.offset += 1;
        }

        match self.offset - start {
            0 => Err(self.error("expected a digit")),
            count => Ok(count),
        }
    }

    fn literal(&mut self) -> Result<(), ParseError> {
        let rest = self.text.get(self.offset..).unwrap_or_default();
        let word = ["true", "false", "null"].into_iter().find(|it| rest.starts_with(it));

        self.offset += word.ok_or_else(|| self.error("expected a value"))?.len();
        Ok(())
    }

    fn skip_whitespace(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.offset += 1;
        }
    }

    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.offset += usize::from(is_next);
        is_next
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.offset).copied()
    }

    fn narrow(&self, position: usize) -> Result<u32, ParseError> {
        u32::try_from(position).map_err(|_| self.error("the text is too long"))
    }

    fn error(&self, problem: &'static str) -> ParseError {
        ParseError::Syntax { offset: self.offset, problem }
    }
}

/// Reads what follows a backslash, and advances `rest` past it.
pub(super) fn read_escape(rest: &mut &str) -> Option<char> {
    let (letter, tail) = rest.split_at_checked(1)?;
    *rest = tail;

    match letter {
        "\"" | "\\" | "/" => letter.chars().next(),
        "b" => Some('\u{8}'),
        "f" => Some('\u{c}'),
        "n" => Some('\n'),
        "r" => Some('\r'),
        "t" => Some('\t'),
        "u" => read_utf16(rest),
        _ => None,
    }
}

/// Reads what follows `\u`: four hexadecimal digits, and the second escape of a surrogate pair.
pub(super) fn read_utf16(rest: &mut &str) -> Option<char> {
    let first = read_hex(rest, 4)?;
    if let Some(character) = char::from_u32(first) {
        return Some(character);
    }

    *rest = rest.strip_prefix("\\u")?;
    let second = read_hex(rest, 4)?;
    char::decode_utf16([u16::try_from(first).ok()?, u16::try_from(second).ok()?]).next()?.ok()
}

/// Reads exactly `count` hexadecimal digits.
pub(super) fn read_hex(rest: &mut &str, count: usize) -> Option<u32> {
    let (digits, tail) = rest.split_at_checked(count)?;
    if digits.starts_with('+') {
        return None;
    }

    let number = u32::from_str_radix(digits, 16).ok()?;
    *rest = tail;
    Some(number)
}
