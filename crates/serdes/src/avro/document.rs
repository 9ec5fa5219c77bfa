//! JSON as Java Avro reads and writes it. Unlike `serde_json`, it allows comments, keeps integers of any size, and
//! prints other numbers in Java's notation.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::fmt::{self, Write};

use crate::SchemaError;
use crate::limits::DEPTH_MAX;
use crate::memory::{HeapSize, heap_size_of_fields};

/// Jackson's limit, beyond which Java clients cannot parse the schema.
const NUMBER_BYTES_MAX: usize = 1000;

/// A value that nests at most [`DEPTH_MAX`] levels. `Display` prints it without whitespace.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Json {
    Null,
    Bool(bool),
    /// The decimal digits, with their sign.
    Integer(String),
    Double(f64),
    String(String),
    Array(Vec<Self>),
    /// The keys are distinct.
    Object(Vec<Member>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Member {
    pub(super) key: String,
    pub(super) value: Json,
}

impl Json {
    pub(super) fn parse(text: &str) -> Result<Self, SchemaError> {
        let mut reader = Reader { text, rest: text };
        let value = reader.value(0)?;

        reader.skip_blank()?;
        if !reader.rest.is_empty() {
            return Err(reader.invalid("unexpected text after the schema"));
        }
        Ok(value)
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn as_i64(&self) -> Option<i64> {
        match self {
            Self::Integer(digits) => digits.parse().ok(),
            _ => None,
        }
    }

    pub(super) fn as_i32(&self) -> Option<i32> {
        self.as_i64()?.try_into().ok()
    }

    /// A copy with the keys of all objects sorted.
    pub(super) fn sorted(&self) -> Self {
        match self {
            Self::Array(items) => Self::Array(items.iter().map(Self::sorted).collect()),
            Self::Object(members) => Self::Object(sorted_members(members)),
            _ => self.clone(),
        }
    }
}

pub(super) fn find<'a>(members: &'a [Member], key: &str) -> Option<&'a Json> {
    members.iter().find(|it| it.key == key).map(|it| &it.value)
}

/// The value of `key`, if it is a string.
pub(super) fn find_str<'a>(members: &'a [Member], key: &str) -> Option<&'a str> {
    find(members, key)?.as_str()
}

pub(super) fn sorted_members(members: &[Member]) -> Vec<Member> {
    let mut sorted: Vec<Member> =
        members.iter().map(|it| Member { key: it.key.clone(), value: it.value.sorted() }).collect();
    sorted.sort_by(|left, right| java_order(&left.key, &right.key));
    sorted
}

/// Java orders strings by UTF-16 code units.
pub(super) fn java_order(left: &str, right: &str) -> Ordering {
    left.encode_utf16().cmp(right.encode_utf16())
}

struct Reader<'a> {
    text: &'a str,
    rest: &'a str,
}

impl Reader<'_> {
    fn value(&mut self, depth: usize) -> Result<Json, SchemaError> {
        self.skip_blank()?;
        if depth == DEPTH_MAX && self.rest.starts_with(['{', '[']) {
            return Err(SchemaError::TooLarge(format!(
                "{}: the JSON nests more than {DEPTH_MAX} levels deep",
                self.position()
            )));
        }

        if self.eat("{") {
            self.object(depth + 1)
        } else if self.eat("[") {
            self.array(depth + 1)
        } else if self.eat("\"") {
            self.string().map(Json::String)
        } else if self.eat("null") {
            Ok(Json::Null)
        } else if self.eat("true") {
            Ok(Json::Bool(true))
        } else if self.eat("false") {
            Ok(Json::Bool(false))
        } else {
            self.number()
        }
    }

    /// A repeated key has its first position and its last value.
    fn object(&mut self, depth: usize) -> Result<Json, SchemaError> {
        let mut members: Vec<Member> = Vec::new();
        let mut positions = HashMap::new();

        while !self.eat_token("}")? {
            if !members.is_empty() {
                self.expect(",", "expected `,` or `}`")?;
            }
            self.expect("\"", "expected a key in double quotes")?;
            let key = self.string()?;
            self.expect(":", "expected `:`")?;
            let value = self.value(depth)?;

            let position = *positions.entry(key.clone()).or_insert(members.len());
            match members.get_mut(position) {
                Some(member) => member.value = value,
                None => members.push(Member { key, value }),
            }
        }
        Ok(Json::Object(members))
    }

    fn array(&mut self, depth: usize) -> Result<Json, SchemaError> {
        let mut items = Vec::new();
        while !self.eat_token("]")? {
            if !items.is_empty() {
                self.expect(",", "expected `,` or `]`")?;
            }
            items.push(self.value(depth)?);
        }
        Ok(Json::Array(items))
    }

    /// Reads what follows the opening quote.
    fn string(&mut self) -> Result<String, SchemaError> {
        let mut string = String::new();
        loop {
            let plain = self.rest.bytes().take_while(|it| !needs_escape(*it)).count();
            string.push_str(self.advance(plain));

            if self.eat("\"") {
                return Ok(string);
            } else if self.eat("\\") {
                let escaped = self.escape();
                string.push(escaped.ok_or_else(|| self.invalid("invalid escape sequence"))?);
            } else {
                return Err(self.invalid("expected `\"`; control characters must be escaped"));
            }
        }
    }

    fn escape(&mut self) -> Option<char> {
        match self.advance(1) {
            "\"" => Some('"'),
            "\\" => Some('\\'),
            "/" => Some('/'),
            "b" => Some('\u{8}'),
            "f" => Some('\u{c}'),
            "n" => Some('\n'),
            "r" => Some('\r'),
            "t" => Some('\t'),
            "u" => {
                let first = self.code_unit()?;
                let is_pair = (0xd800..0xdc00).contains(&first) && self.eat("\\u");
                let second = if is_pair { self.code_unit()? } else { 0 };
                char::decode_utf16([first, second]).next()?.ok()
            }
            _ => None,
        }
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.advance(4);
        if digits.starts_with('+') {
            return None;
        }
        u16::from_str_radix(digits, 16).ok()
    }

    fn number(&mut self) -> Result<Json, SchemaError> {
        let length = self.rest.bytes().take_while(|it| b"0123456789+-.eE".contains(it)).count();
        let Some(number) = self.rest.get(..length).and_then(parse_number) else {
            return Err(self.invalid("expected a JSON value"));
        };

        self.advance(length);
        Ok(number)
    }

    fn skip_blank(&mut self) -> Result<(), SchemaError> {
        loop {
            let blank = self.rest.bytes().take_while(|it| b" \t\r\n".contains(it)).count();
            self.advance(blank);

            if self.eat("//") {
                self.advance(self.rest.find(['\r', '\n']).unwrap_or(self.rest.len()));
            } else if self.eat("/*") {
                let end = self.rest.find("*/").ok_or_else(|| self.invalid("unclosed comment"))?;
                self.advance(end + 2);
            } else {
                return Ok(());
            }
        }
    }

    fn expect(&mut self, token: &str, problem: &str) -> Result<(), SchemaError> {
        if self.eat_token(token)? { Ok(()) } else { Err(self.invalid(problem)) }
    }

    fn eat_token(&mut self, token: &str) -> Result<bool, SchemaError> {
        self.skip_blank()?;
        Ok(self.eat(token))
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Takes nothing if the text is shorter, or if `bytes` would split a character.
    fn advance(&mut self, bytes: usize) -> &str {
        let (taken, rest) = self.rest.split_at_checked(bytes).unwrap_or(("", self.rest));
        self.rest = rest;
        taken
    }

    fn invalid(&self, problem: &str) -> SchemaError {
        SchemaError::Invalid(format!("invalid JSON at {}: {problem}", self.position()))
    }

    fn position(&self) -> String {
        let before = self.text.strip_suffix(self.rest).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|it| *it != '\n').count() + 1;
        format!("line {line}, column {column}")
    }
}

fn parse_number(text: &str) -> Option<Json> {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_digit());
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let mantissa = unsigned.split(['e', 'E']).next()?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));

    let has_leading_zero = whole.len() > 1 && whole.starts_with('0');
    if !is_digits(whole) || !is_digits(fraction) || has_leading_zero {
        return None;
    }

    match text {
        _ if text.len() > NUMBER_BYTES_MAX => None,
        "-0" => Some(Json::Integer("0".to_owned())),
        _ if whole == unsigned => Some(Json::Integer(text.to_owned())),
        _ => text.parse().ok().map(Json::Double),
    }
}

fn needs_escape(byte: u8) -> bool {
    byte < b' ' || byte == b'"' || byte == b'\\'
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = |index| if index == 0 { "" } else { "," };
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => value.fmt(f),
            Self::Integer(digits) => f.write_str(digits),
            Self::Double(value) => write_double(f, *value),
            Self::String(text) => Quoted(text).fmt(f),
            Self::Array(items) => {
                f.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", separator(index))?;
                }
                f.write_char(']')
            }
            Self::Object(members) => {
                f.write_char('{')?;
                for (index, member) in members.iter().enumerate() {
                    write!(f, "{}{}:{}", separator(index), Quoted(&member.key), member.value)?;
                }
                f.write_char('}')
            }
        }
    }
}

/// Prints like `Double.toString` of Java 19 and later: the fewest digits, but at least two.
fn write_double(f: &mut fmt::Formatter<'_>, value: f64) -> fmt::Result {
    if value.is_nan() {
        return f.write_str("\"NaN\"");
    }
    if value.is_infinite() {
        return f.write_str(if value > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" });
    }

    let is_plain = value == 0.0 || (1e-3..1e7).contains(&value.abs());
    let shortest = if is_plain { format!("{value}") } else { format!("{value:E}") };
    if shortest.contains('.') {
        f.write_str(&shortest)
    } else if is_plain {
        write!(f, "{shortest}.0")
    } else {
        write!(f, "{value:.1E}")
    }
}

/// Displays a text as a JSON string.
pub(super) struct Quoted<'a>(pub(super) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.bytes().any(needs_escape) {
            return write!(f, "\"{}\"", self.0);
        }

        f.write_char('"')?;
        for character in self.0.chars() {
            match character {
                '"' => f.write_str("\\\""),
                '\\' => f.write_str("\\\\"),
                '\u{8}' => f.write_str("\\b"),
                '\u{c}' => f.write_str("\\f"),
                '\n' => f.write_str("\\n"),
                '\r' => f.write_str("\\r"),
                '\t' => f.write_str("\\t"),
                ..' ' => write!(f, "\\u{:04X}", u32::from(character)),
                _ => f.write_char(character),
            }?;
        }
        f.write_char('"')
    }
}

heap_size_of_fields! {
    Member { key, value }
}

impl HeapSize for Json {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Null | Self::Bool(_) | Self::Double(_) => 0,
            Self::Integer(text) | Self::String(text) => text.heap_bytes(),
            Self::Array(items) => items.heap_bytes(),
            Self::Object(members) => members.heap_bytes(),
        }
    }
}
