//! Parses the schema tables: one block per message, one line per field, and two spaces of indentation per nesting
//! level.
//!
//! The header comment of each table under `crates/*/schemas` describes the format.

use std::num::ParseIntError;

/// An invalid line in a schema table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, {text:?}: {reason}")]
pub struct SchemaError {
    /// The 1-based line number.
    pub line: usize,
    /// The text of the line.
    pub text: String,
    /// Why the line is invalid.
    pub reason: String,
}

/// The result of parsing part of a line; the error is the reason why the line is invalid.
type ParseResult<T> = Result<T, String>;

fn parse_number<T: std::str::FromStr<Err = ParseIntError>>(text: &str) -> ParseResult<T> {
    text.parse().map_err(|error| format!("{text:?}: {error}"))
}

/// An inclusive range of versions; `high` is `i16::MAX` if the range is open-ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// First version.
    pub low: i16,
    /// Last version.
    pub high: i16,
}

impl Versions {
    /// The empty range.
    pub const NONE: Self = Self { low: i16::MAX, high: i16::MIN };

    fn parse(text: &str) -> ParseResult<Self> {
        if text == "none" {
            return Ok(Self::NONE);
        }
        if let Some(low) = text.strip_suffix('+') {
            return Ok(Self { low: parse_number(low)?, high: i16::MAX });
        }
        let (low, high) = text.split_once('-').unwrap_or((text, text));
        Ok(Self { low: parse_number(low)?, high: parse_number(high)? })
    }

    /// Whether `version` is in this range.
    pub fn contains(self, version: i16) -> bool {
        self.low <= version && version <= self.high
    }

    /// The intersection of the two ranges.
    pub fn intersection(self, outer: Self) -> Self {
        Self { low: self.low.max(outer.low), high: self.high.min(outer.high) }
    }

    /// Whether no version is in this range.
    pub fn is_empty(self) -> bool {
        self.low > self.high
    }

    /// Whether every version of `outer` is in this range.
    pub fn covers(self, outer: Self) -> bool {
        self.low <= outer.low && outer.high <= self.high
    }
}

/// Type of a field or element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
    /// A primitive type by its schema name: int8 .. float64, bool, string, bytes, records, uuid.
    Plain(&'static str),
    /// A struct defined in the same message, by name.
    Struct(String),
    /// An array.
    Array(Box<Self>),
}

const PRIMITIVE_TYPES: &[&str] = &[
    "bool", "int8", "int16", "uint16", "int32", "uint32", "int64", "float64", "string", "bytes",
    "records", "uuid",
];

impl Type {
    fn parse(text: &str) -> Self {
        if let Some(element) = text.strip_prefix("[]") {
            return Self::Array(Box::new(Self::parse(element)));
        }
        match PRIMITIVE_TYPES.iter().find(|plain| **plain == text) {
            Some(plain) => Self::Plain(plain),
            None => Self::Struct(text.to_owned()),
        }
    }

    /// The name of this struct type, or of an array's struct element type.
    pub fn struct_name(&self) -> Option<&str> {
        match self {
            Self::Plain(_) => None,
            Self::Struct(name) => Some(name),
            Self::Array(element) => element.struct_name(),
        }
    }
}

/// A field definition.
#[derive(Clone, Debug)]
pub struct Field {
    /// The name in Kafka's schema.
    pub name: String,
    /// The field's type.
    pub ty: Type,
    /// The versions that include the field.
    pub versions: Versions,
    /// Versions in which it may be null.
    pub nullable: Versions,
    /// Tag, and the versions in which it is a tagged field.
    pub tag: Option<(u32, Versions)>,
    /// Default value, as in the table.
    pub default: Option<String>,
    /// Whether encoding silently drops the value in versions without the field, instead of failing.
    pub ignorable: bool,
    /// Whether the field keeps its non-flexible encoding in flexible versions.
    pub classic: bool,
    /// Whether the array usually has one element, so that generated code stores it inline in a `Few`.
    pub few: bool,
}

/// A struct definition: the message itself or a nested struct.
#[derive(Clone, Debug)]
pub struct Struct {
    /// The name in Kafka's schema.
    pub name: String,
    /// Fields in wire order.
    pub fields: Vec<Field>,
}

/// A message definition.
#[derive(Clone, Debug)]
pub struct Message {
    /// The name in Kafka's schema.
    pub name: String,
    /// One of `request`, `response`, `header`, `data`, `metadata`, `coordinator-key` or `coordinator-value`.
    pub kind: String,
    /// API key or record id.
    pub key: Option<i16>,
    /// The valid versions.
    pub versions: Versions,
    /// The flexible versions, if any.
    pub flexible: Versions,
    /// The listener types that serve the API: `broker`, `controller`.
    pub listeners: Vec<String>,
    /// Whether the highest version is not stable yet.
    pub latest_unstable: bool,
    /// The message itself first, then its inner structs in order of appearance.
    pub structs: Vec<Struct>,
}

impl Field {
    /// The field's name in Kafka's JSON converters, such as `topicId`.
    pub fn json_name(&self) -> String {
        let (first, rest) = self.name.split_at_checked(1).unwrap_or(("", &self.name));
        format!("{}{rest}", first.to_lowercase())
    }

    /// The field's name in generated code, such as `topic_id`.
    pub fn rust_name(&self) -> String {
        rust_name(&self.name)
    }
}

impl Message {
    /// The struct with this name.
    pub fn find(&self, name: &str) -> Option<&Struct> {
        self.structs.iter().find(|inner| inner.name == name)
    }
}

/// Parses a schema table.
///
/// # Errors
/// Returns an error for the first invalid line.
pub fn parse(text: &str) -> Result<Vec<Message>, SchemaError> {
    let mut messages: Vec<Message> = Vec::new();
    let mut open: Vec<OpenStruct> = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let trimmed = line.trim_start();
        if trimmed.is_empty() || trimmed.starts_with('#') {
            continue;
        }
        add_line(&mut messages, &mut open, line).map_err(|reason| SchemaError {
            line: at + 1,
            text: line.to_owned(),
            reason,
        })?;
    }

    // Kafka keeps the definitions of removed APIs and fields, with no valid versions.
    messages.retain(|message| !message.versions.is_empty());
    for message in &mut messages {
        let versions = message.versions;
        for inner in &mut message.structs {
            inner.fields.retain(|field| !field.versions.intersection(versions).is_empty());
        }
        for field in message.structs.iter_mut().flat_map(|inner| &mut inner.fields) {
            // A field that is nullable only in removed versions is not nullable.
            field.nullable = match field.nullable.intersection(versions) {
                remaining if remaining.is_empty() => Versions::NONE,
                _ => field.nullable,
            };
        }
    }

    Ok(messages)
}

/// A struct to which the next lines may add fields.
struct OpenStruct {
    /// The indentation of its fields, in spaces.
    indent: usize,
    /// Its position in [`Message::structs`].
    index: usize,
}

/// Adds a line to the last message, or starts a message. `open` holds the enclosing structs, innermost last.
fn add_line(
    messages: &mut Vec<Message>,
    open: &mut Vec<OpenStruct>,
    line: &str,
) -> ParseResult<()> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let indent = line.len() - line.trim_start().len();
    if indent == 0 {
        messages.push(parse_message_header(&words)?);
        // The first struct is the message's own body.
        *open = vec![OpenStruct { indent: 2, index: 0 }];
        return Ok(());
    }

    let message = messages.last_mut().ok_or("field before the first message")?;
    while open.last().is_some_and(|innermost| innermost.indent > indent) {
        open.pop();
    }

    if words.first() == Some(&"struct") {
        let name = words.get(1).ok_or("struct has no name")?;
        open.push(OpenStruct { indent: indent + 2, index: find_or_add_struct(message, name) });
        return Ok(());
    }

    let field = parse_field(&words)?;
    let struct_index = open.last().ok_or("field outside any struct")?.index;
    if let Some(name) = field.ty.struct_name() {
        // The struct's fields may follow, indented two more spaces, or come later under a `struct` line.
        open.push(OpenStruct { indent: indent + 2, index: find_or_add_struct(message, name) });
    }
    message.structs.get_mut(struct_index).ok_or("field outside any struct")?.fields.push(field);
    Ok(())
}

fn find_or_add_struct(message: &mut Message, name: &str) -> usize {
    if let Some(struct_index) = message.structs.iter().position(|inner| inner.name == name) {
        return struct_index;
    }
    message.structs.push(Struct { name: name.to_owned(), fields: Vec::new() });
    message.structs.len() - 1
}

fn parse_message_header(words: &[&str]) -> ParseResult<Message> {
    let [first, name, kind, attributes @ ..] = words else {
        return Err("expected `message NAME KIND`".to_owned());
    };
    if *first != "message" {
        return Err("an unindented line must start with `message`".to_owned());
    }

    let mut message = Message {
        name: (*name).to_owned(),
        kind: (*kind).to_owned(),
        key: None,
        versions: Versions::NONE,
        flexible: Versions::NONE,
        listeners: Vec::new(),
        latest_unstable: false,
        structs: vec![Struct { name: (*name).to_owned(), fields: Vec::new() }],
    };

    for attribute in attributes {
        match attribute.split_once('=') {
            Some(("key", key)) => message.key = Some(parse_number(key)?),
            Some(("versions", versions)) => message.versions = Versions::parse(versions)?,
            Some(("flexible", versions)) => message.flexible = Versions::parse(versions)?,
            Some(("listeners", names)) => {
                message.listeners = names.split(',').map(str::to_owned).collect();
            }
            None if *attribute == "latest-unstable" => message.latest_unstable = true,
            _ => return Err(format!("unknown attribute {attribute}")),
        }
    }

    Ok(message)
}

fn parse_field(words: &[&str]) -> ParseResult<Field> {
    let [name, ty, versions, attributes @ ..] = words else {
        return Err("expected `NAME TYPE VERSIONS`".to_owned());
    };

    let mut field = Field {
        name: (*name).to_owned(),
        ty: Type::parse(ty),
        versions: Versions::parse(if *versions == "?" { "0+" } else { versions })?,
        nullable: Versions::NONE,
        tag: None,
        default: None,
        ignorable: false,
        classic: false,
        few: false,
    };

    for attribute in attributes {
        match attribute.split_once('=') {
            Some(("nullable", versions)) => field.nullable = Versions::parse(versions)?,
            Some(("default", value)) => field.default = Some(value.to_owned()),
            Some(("tag", tag)) => {
                let (tag, versions) = tag.split_once('@').ok_or("expected `tag=TAG@VERSIONS`")?;
                field.tag = Some((parse_number(tag)?, Versions::parse(versions)?));
            }
            Some(("entity", _)) => {}
            Some(("flexible", "none")) => field.classic = true,
            None if *attribute == "few" => field.few = true,
            None if *attribute == "ignorable" => field.ignorable = true,
            None if matches!(*attribute, "mapkey" | "zerocopy") => {}
            _ => return Err(format!("unknown attribute {attribute}")),
        }
    }

    Ok(field)
}

/// The name of a field or module in generated code: `replica_id` for `ReplicaId`, `kraft_version` for `KRaftVersion`.
pub fn rust_name(name: &str) -> String {
    let mut out = String::new();
    let name = name.replace("KRaft", "Kraft");
    let mut chars = name.chars().peekable();
    let mut previous: Option<char> = None;
    while let Some(ch) = chars.next() {
        let next_lower = chars.peek().is_some_and(char::is_ascii_lowercase);
        let begins_word = previous.is_some_and(|it| !it.is_ascii_uppercase() || next_lower);
        if ch.is_ascii_uppercase() && begins_word {
            out.push('_');
        }
        out.push(ch.to_ascii_lowercase());
        previous = Some(ch);
    }
    match out.as_str() {
        "type" | "match" | "ref" | "self" | "move" => format!("{out}_"),
        _ => out,
    }
}
