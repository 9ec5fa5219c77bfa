//! Splits `.proto` text into tokens, and reads names and literals from them.

use super::{NAME_BYTES_MAX, literal};
use crate::limits::DEPTH_MAX;
use crate::{Origin, SchemaError};

const LOOKUPS_MIN: usize = 100_000;
const LOOKUPS_PER_BYTE: usize = 2;

/// A position in the tokens of a text. A token is a word, a quoted string or one other character; the end is empty.
pub(super) struct Tokens<'a> {
    text: &'a str,
    /// The next two tokens.
    ahead: [Token<'a>; 2],
    depth: usize,
    /// Each part of a relative name may be looked up in every enclosing scope. This bounds their product.
    lookups_left: usize,
    origin: Origin,
}

#[derive(Clone, Copy)]
struct Token<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a str, origin: Origin) -> Self {
        let first = scan(text, 0);
        let second = scan(text, first.offset + first.text.len());
        let lookups_left = LOOKUPS_MIN + text.len() * LOOKUPS_PER_BYTE;
        Self { text, ahead: [first, second], depth: 0, lookups_left, origin }
    }

    pub(super) fn peek(&self) -> &'a str {
        self.ahead[0].text
    }

    pub(super) fn peek_second(&self) -> &'a str {
        self.ahead[1].text
    }

    /// The byte offset of the next token.
    pub(super) fn offset(&self) -> usize {
        self.ahead[0].offset
    }

    pub(super) fn advance(&mut self) -> &'a str {
        let [first, second] = self.ahead;
        self.ahead = [second, scan(self.text, second.offset + second.text.len())];
        first.text
    }

    /// Skips the next token if it is `token`.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        let is_next = self.peek() == token;
        if is_next {
            self.advance();
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), SchemaError> {
        if self.accept(token) { Ok(()) } else { Err(self.unexpected(&format!("'{token}'"))) }
    }

    /// Skips empty statements. Returns whether another statement follows, or else skips the block's closing brace.
    pub(super) fn has_statement(&mut self) -> Result<bool, SchemaError> {
        while self.accept(";") {}

        if self.peek().is_empty() {
            return Err(self.unexpected("'}'"));
        }
        Ok(!self.accept("}"))
    }

    /// An identifier or a number.
    pub(super) fn word(&mut self, expected: &str) -> Result<&'a str, SchemaError> {
        let word = self.peek();
        if word == "." || !word.starts_with(|it: char| is_word_part(it) || it == '.') {
            return Err(self.unexpected(expected));
        }

        self.check_length(word)?;
        Ok(self.advance())
    }

    /// Confluent has stored names with hyphens and leading digits, which no Protobuf library accepts.
    pub(super) fn name(&mut self) -> Result<String, SchemaError> {
        let is_valid = match self.origin {
            Origin::New => literal::is_identifier(self.peek()),
            Origin::Stored => !self.peek().starts_with('.'),
        };
        if !is_valid {
            return Err(self.unexpected("a name of letters, digits and underscores"));
        }
        Ok(self.word("a name")?.to_owned())
    }

    /// Names that are joined by dots, possibly after a leading dot.
    pub(super) fn dotted_name(&mut self) -> Result<String, SchemaError> {
        let mut name = String::from(if self.accept(".") { "." } else { "" });
        loop {
            name += &self.name()?;
            self.check_length(&name)?;
            if !self.accept(".") {
                return Ok(name);
            }
            name.push('.');

            if !name.starts_with('.') {
                let left = self.lookups_left.checked_sub(self.depth);
                let message = "too many dotted names are nested this deeply; begin them with a dot";
                self.lookups_left = left.ok_or_else(|| self.too_large(message))?;
            }
        }
    }

    pub(super) fn integer(&mut self) -> Result<i32, SchemaError> {
        let sign = if self.accept("-") { -1 } else { 1 };
        let value = literal::integer(self.peek()).and_then(|it| i32::try_from(sign * it).ok());

        let value = value.ok_or_else(|| self.unexpected("a 32-bit integer"))?;
        self.advance();
        Ok(value)
    }

    pub(super) fn is_at_string(&self) -> bool {
        self.peek().len() > 1 && self.peek().starts_with(['"', '\''])
    }

    /// The bytes of adjacent string literals.
    pub(super) fn bytes(&mut self) -> Result<Vec<u8>, SchemaError> {
        if !self.is_at_string() {
            return Err(self.unexpected("a quoted string"));
        }

        let mut bytes = Vec::new();
        while self.is_at_string()
            && let [_, content @ .., _] = self.peek().as_bytes()
        {
            let part = literal::unescape(content);
            bytes.extend(part.ok_or_else(|| self.error("the string has an invalid escape"))?);
            self.advance();
        }
        Ok(bytes)
    }

    pub(super) fn string(&mut self) -> Result<String, SchemaError> {
        let offset = self.offset();
        let text = String::from_utf8(self.bytes()?);

        let text = text.map_err(|_| self.error_at(offset, "the string is not UTF-8"))?;
        self.check_length(&text)?;
        Ok(text)
    }

    /// Counts `levels` of nesting until [`Self::leave`].
    pub(super) fn enter(&mut self, levels: usize) -> Result<(), SchemaError> {
        self.depth += levels;
        if self.depth > DEPTH_MAX {
            return Err(self.too_large(&format!("the nesting is deeper than {DEPTH_MAX} levels")));
        }
        Ok(())
    }

    pub(super) fn leave(&mut self, levels: usize) {
        self.depth -= levels;
    }

    fn check_length(&self, name: &str) -> Result<(), SchemaError> {
        if name.len() > NAME_BYTES_MAX {
            return Err(self.too_large(&format!("a name is longer than {NAME_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    pub(super) fn unexpected(&self, expected: &str) -> SchemaError {
        let found = match self.peek() {
            "" => "the end of the text".to_owned(),
            "\"" | "'" => "a string without a closing quote".to_owned(),
            "/*" => "a comment without an end".to_owned(),
            token => format!("'{token:.40}'"),
        };
        self.error(&format!("expected {expected}, but found {found}"))
    }

    pub(super) fn error(&self, message: &str) -> SchemaError {
        self.error_at(self.offset(), message)
    }

    pub(super) fn error_at(&self, offset: usize, message: &str) -> SchemaError {
        SchemaError::Invalid(self.locate(offset, message))
    }

    pub(super) fn too_large(&self, message: &str) -> SchemaError {
        SchemaError::TooLarge(self.locate(self.offset(), message))
    }

    fn locate(&self, offset: usize, message: &str) -> String {
        let before = self.text.get(..offset).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|&it| it != '\n').count() + 1;
        format!("line {line}, column {column}: {message}")
    }
}

/// The first token from `offset` on. An unclosed comment or string gives its opening, which no rule accepts.
fn scan(text: &str, offset: usize) -> Token<'_> {
    let rest = skip_blanks(text.get(offset..).unwrap_or_default());
    let offset = text.len() - rest.len();
    let follows_word = text.get(..offset).is_some_and(|it| it.ends_with(is_word_part));

    let length = match rest.as_bytes() {
        [b'/', b'*', ..] => 2,
        [b'"' | b'\'', ..] => string_length(rest.as_bytes()).unwrap_or(1),
        [b'0'..=b'9', ..] => number_length(rest.as_bytes()),
        [b'.', b'0'..=b'9', ..] if !follows_word => number_length(rest.as_bytes()),
        _ if rest.starts_with(is_word_part) => {
            rest.find(|it| !is_word_part(it) && it != '-').unwrap_or(rest.len())
        }
        _ => rest.chars().next().map_or(0, char::len_utf8),
    };
    Token { text: rest.get(..length).unwrap_or_default(), offset }
}

fn skip_blanks(mut rest: &str) -> &str {
    loop {
        rest = rest.trim_ascii_start();

        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |it| it.1);
        } else if let Some((_, after)) = rest.strip_prefix("/*").and_then(|it| it.split_once("*/"))
        {
            rest = after;
        } else {
            return rest;
        }
    }
}

fn string_length(rest: &[u8]) -> Option<usize> {
    let mut length = 1;
    while rest.get(length)? != rest.first()? {
        length += if rest.get(length) == Some(&b'\\') { 2 } else { 1 };
    }
    Some(length + 1)
}

fn number_length(rest: &[u8]) -> usize {
    let continues = |pair: &&[u8]| match pair {
        [b'e' | b'E', b'+'] | [_, b'.' | b'-' | b'_'] => true,
        _ => pair.last().is_some_and(u8::is_ascii_alphanumeric),
    };
    1 + rest.windows(2).take_while(continues).count()
}

fn is_word_part(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
