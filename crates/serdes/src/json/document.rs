//! A parsed JSON text, as a flat list of its values.
//!
//! Unlike `serde_json::Value`, it keeps every digit of a number, and needs only eight bytes per value.

use std::borrow::Cow;
use std::iter;

use super::decimal::Decimal;
use super::parser::read_escape;
use crate::memory::{HeapSize, heap_size_of_fields};

#[derive(Debug)]
pub(super) struct Document<'t> {
    pub(super) text: Cow<'t, str>,
    /// The values and keys in the order of the text.
    pub(super) tokens: Vec<Token>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Token {
    /// The offset of the first byte.
    pub(super) start: u32,
    /// For an array or object, the index of the first token after it. Otherwise the offset after the last byte.
    pub(super) end: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// A value in a document.
#[derive(Clone, Copy)]
pub(super) struct Value<'d> {
    document: &'d Document<'d>,
    pub(super) index: u32,
}

/// A property of an object.
pub(super) struct Member<'d> {
    pub(super) name: Cow<'d, str>,
    /// The name as a string value.
    pub(super) key: Value<'d>,
    pub(super) value: Value<'d>,
}

impl Document<'_> {
    pub(super) fn root(&self) -> Value<'_> {
        self.value(0)
    }

    pub(super) fn value(&self, index: u32) -> Value<'_> {
        Value { document: self, index }
    }

    /// The offset of the first object that has two properties of one name.
    pub(super) fn find_duplicate_name(&self) -> Option<u32> {
        let mut names = Vec::new();

        for index in 0..self.root().next_index() {
            let value = self.value(index);
            if value.kind() != Kind::Object {
                continue;
            }

            names.clear();
            names.extend(value.members().map(|it| it.name));
            names.sort_unstable();
            if !names.is_sorted_by(|left, right| left < right) {
                return Some(value.token().start);
            }
        }

        None
    }
}

impl<'d> Value<'d> {
    pub(super) fn kind(self) -> Kind {
        match self.document.text.as_bytes().get(self.token().start as usize) {
            Some(b'{') => Kind::Object,
            Some(b'[') => Kind::Array,
            Some(b'"') => Kind::String,
            Some(b't' | b'f') => Kind::Boolean,
            Some(b'n') | None => Kind::Null,
            Some(_) => Kind::Number,
        }
    }

    pub(super) fn is_container(self) -> bool {
        matches!(self.kind(), Kind::Array | Kind::Object)
    }

    /// The text of a scalar, as it is written. Empty for a container.
    pub(super) fn text(self) -> &'d str {
        if self.is_container() {
            return "";
        }

        let token = self.token();
        self.document.text.get(token.start as usize..token.end as usize).unwrap_or_default()
    }

    pub(super) fn as_bool(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| self.text() == "true")
    }

    pub(super) fn as_number(self) -> Option<Decimal<'d>> {
        (self.kind() == Kind::Number).then(|| Decimal::new(self.text()))
    }

    pub(super) fn as_str(self) -> Option<Cow<'d, str>> {
        let escaped = self.text().strip_prefix('"')?.strip_suffix('"')?;
        Some(unescape(escaped))
    }

    /// The items of an array. Other values have none.
    pub(super) fn items(self) -> impl Iterator<Item = Self> {
        self.children(Kind::Array)
    }

    /// The properties of an object. Other values have none.
    pub(super) fn members(self) -> impl Iterator<Item = Member<'d>> {
        let mut children = self.children(Kind::Object);
        iter::from_fn(move || {
            let key = children.next()?;
            Some(Member { name: key.as_str()?, key, value: children.next()? })
        })
    }

    /// Finds a property in linear time.
    pub(super) fn get(self, name: &str) -> Option<Self> {
        self.members().find(|it| it.name == name).map(|it| it.value)
    }

    /// The number of values and keys in this value, including itself.
    pub(super) fn token_count(self) -> usize {
        (self.next_index() - self.index) as usize
    }

    /// Whether the value at `index` is this one, or inside it.
    pub(super) fn encloses(self, index: u32) -> bool {
        (self.index..self.next_index()).contains(&index)
    }

    fn children(self, kind: Kind) -> impl Iterator<Item = Self> {
        let end = if self.kind() == kind { self.next_index() } else { 0 };
        let mut index = self.index + 1;

        iter::from_fn(move || {
            if index >= end {
                return None;
            }

            let child = self.document.value(index);
            index = child.next_index();
            Some(child)
        })
    }

    fn next_index(self) -> u32 {
        if self.is_container() { self.token().end } else { self.index + 1 }
    }

    fn token(self) -> Token {
        self.document.tokens.get(self.index as usize).copied().unwrap_or_default()
    }
}

fn unescape(mut escaped: &str) -> Cow<'_, str> {
    if !escaped.contains('\\') {
        return Cow::Borrowed(escaped);
    }

    let mut text = String::with_capacity(escaped.len());
    while let Some((plain, escape)) = escaped.split_once('\\') {
        text.push_str(plain);
        escaped = escape;
        text.extend(read_escape(&mut escaped));
    }

    text.push_str(escaped);
    Cow::Owned(text)
}

heap_size_of_fields! {
    Token {}
}

impl HeapSize for Document<'_> {
    fn heap_bytes(&self) -> usize {
        let text_bytes = match &self.text {
            Cow::Borrowed(_) => 0,
            Cow::Owned(text) => text.heap_bytes(),
        };
        text_bytes + self.tokens.heap_bytes()
    }
}
