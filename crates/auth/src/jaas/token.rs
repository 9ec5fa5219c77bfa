//! A tokenizer equivalent to Java's `StreamTokenizer` with Kafka's settings.

use std::iter::Peekable;
use std::str::Chars;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A word or the contents of a quoted string.
    Text(String),
    /// An unquoted number. Java's tokenizer discards its text, so it is valid neither as a name nor as a value.
    Number,
    /// Any other character.
    Symbol(char),
}

pub(super) struct Tokens<'a>(Peekable<Chars<'a>>);

fn is_word_start(ch: char) -> bool {
    ch.is_ascii_alphabetic() || matches!(ch, '_' | '$') || ch >= '\u{a0}'
}

fn is_number_char(ch: char) -> bool {
    ch.is_ascii_digit() || ch == '.'
}

fn is_word_char(ch: char) -> bool {
    is_word_start(ch) || is_number_char(ch) || ch == '-'
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self(text.chars().peekable())
    }

    fn take_while(&mut self, predicate: impl Fn(char) -> bool) -> String {
        std::iter::from_fn(|| self.0.next_if(|&ch| predicate(ch))).collect()
    }

    /// Skips a comment whose first slash has been consumed.
    fn skip_comment(&mut self) {
        if self.0.next_if_eq(&'*').is_none() {
            // A single slash also starts a line comment, as it does by default in Java's tokenizer.
            self.take_while(|ch| !matches!(ch, '\n' | '\r'));
            return;
        }
        let mut previous = ' ';
        for ch in self.0.by_ref() {
            if (previous, ch) == ('*', '/') {
                return;
            }
            previous = ch;
        }
    }

    /// Reads a quoted string after its opening quote. A line break also terminates it.
    fn read_quoted(&mut self, quote: char) -> String {
        let mut text = String::new();
        while let Some(ch) = self.0.next_if(|ch| !matches!(ch, '\n' | '\r')) {
            match ch {
                _ if ch == quote => break,
                '\\' => text.extend(self.read_escape()),
                _ => text.push(ch),
            }
        }
        text
    }

    /// Reads the escape sequence after a backslash.
    fn read_escape(&mut self) -> Option<char> {
        let ch = self.0.next()?;
        let Some(first) = ch.to_digit(8) else {
            return Some(match ch {
                'a' => '\u{7}',
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\u{b}',
                _ => ch,
            });
        };

        // An octal escape has up to three digits, as long as the value fits in eight bits.
        let mut code = first;
        for _ in 0..if first <= 3 { 2 } else { 1 } {
            let Some(digit) = self.0.next_if(|next| next.is_digit(8)) else { break };
            code = code * 8 + digit.to_digit(8)?;
        }
        char::from_u32(code)
    }
}

impl Iterator for Tokens<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        loop {
            let ch = self.0.next()?;
            return Some(match ch {
                '\0'..=' ' => continue,
                '/' => {
                    self.skip_comment();
                    continue;
                }
                '"' | '\'' => Token::Text(self.read_quoted(ch)),
                '-' if self.0.peek().copied().is_some_and(is_number_char) => {
                    self.take_while(is_number_char);
                    Token::Number
                }
                _ if is_number_char(ch) => {
                    self.take_while(is_number_char);
                    Token::Number
                }
                _ if is_word_start(ch) => {
                    Token::Text(format!("{ch}{}", self.take_while(is_word_char)))
                }
                _ => Token::Symbol(ch),
            });
        }
    }
}
