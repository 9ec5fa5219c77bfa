//! A tokenizer equivalent to Java's `StreamTokenizer` with Kafka's settings.

use std::iter::Peekable;
use std::str::Chars;

/// A JAAS token.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A word or the contents of a quoted string.
    Text(String),
    /// An unquoted number. Java does not preserve its text.
    Number,
    /// Any other character.
    Sign(char),
}

pub(super) struct Tokens<'a>(Peekable<Chars<'a>>);

/// Whether a word can start with this character.
fn begins_word(letter: char) -> bool {
    letter.is_ascii_alphabetic() || matches!(letter, '_' | '$') || letter >= '\u{a0}'
}

fn belongs_to_number(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

fn belongs_to_word(letter: char) -> bool {
    begins_word(letter) || belongs_to_number(letter) || letter == '-'
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self(text.chars().peekable())
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> String {
        std::iter::from_fn(|| self.0.next_if(|&letter| belongs(letter))).collect()
    }

    /// Skips a comment whose first slash has been consumed.
    fn skip_comment(&mut self) {
        if self.0.next_if_eq(&'*').is_none() {
            // A single slash also starts a line comment, as it does by default in Java's tokenizer.
            self.take_while(|letter| !matches!(letter, '\n' | '\r'));
            return;
        }
        let mut before = ' ';
        for letter in self.0.by_ref() {
            if (before, letter) == ('*', '/') {
                return;
            }
            before = letter;
        }
    }

    /// Reads a quoted string after its opening quote. A line break also terminates it.
    fn quoted(&mut self, quote: char) -> String {
        let mut text = String::new();
        while let Some(letter) = self.0.next_if(|letter| !matches!(letter, '\n' | '\r')) {
            match letter {
                _ if letter == quote => break,
                '\\' => text.extend(self.escaped()),
                _ => text.push(letter),
            }
        }
        text
    }

    /// Reads the escape sequence after a backslash.
    fn escaped(&mut self) -> Option<char> {
        let letter = self.0.next()?;
        let Some(first) = letter.to_digit(8) else {
            return Some(match letter {
                'a' => '\u{7}',
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\u{b}',
                _ => letter,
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
            let letter = self.0.next()?;
            return Some(match letter {
                '\0'..=' ' => continue,
                '/' => {
                    self.skip_comment();
                    continue;
                }
                '"' | '\'' => Token::Text(self.quoted(letter)),
                '-' if self.0.peek().copied().is_some_and(belongs_to_number) => {
                    self.take_while(belongs_to_number);
                    Token::Number
                }
                _ if belongs_to_number(letter) => {
                    self.take_while(belongs_to_number);
                    Token::Number
                }
                _ if begins_word(letter) => {
                    Token::Text(format!("{letter}{}", self.take_while(belongs_to_word)))
                }
                _ => Token::Sign(letter),
            });
        }
    }
}
