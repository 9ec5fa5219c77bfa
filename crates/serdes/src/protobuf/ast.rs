//! The syntax tree of a `.proto` file, with names as they were written.

use std::collections::BTreeMap;

use crate::memory::{HeapSize, heap_size_of_fields};

pub(super) const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub(super) syntax: Syntax,
    /// Empty if there is none.
    pub(super) package: String,
    pub(super) imports: Vec<FileImport>,
    pub(super) options: Vec<Setting>,
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    pub(super) extends: Vec<Extend>,
    pub(super) services: Vec<Service>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Syntax {
    /// Means proto2.
    #[default]
    Unstated,
    Proto2,
    Proto3,
    Edition2023,
    Edition2024,
}

impl Syntax {
    pub(super) fn is_edition(self) -> bool {
        matches!(self, Self::Edition2023 | Self::Edition2024)
    }

    pub(super) fn is_proto2(self) -> bool {
        matches!(self, Self::Unstated | Self::Proto2)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileImport {
    pub(super) kind: ImportKind,
    pub(super) path: String,
}

/// In the order in which imports are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImportKind {
    Plain,
    Public,
    Weak,
    Option,
}

/// The modifier of a type in edition 2024. The values are those of a descriptor.
#[derive(Clone, Copy, Debug)]
pub(super) enum Visibility {
    Local = 1,
    Export = 2,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub(super) name: String,
    pub(super) visibility: Option<Visibility>,
    /// One list for each statement.
    pub(super) reserved: Vec<Vec<Reserved>>,
    pub(super) options: Vec<Setting>,
    /// The fields outside of oneofs.
    pub(super) fields: Vec<Field>,
    pub(super) oneofs: Vec<Oneof>,
    pub(super) extension_ranges: Vec<ExtensionRanges>,
    pub(super) extends: Vec<Extend>,
    pub(super) messages: Vec<Self>,
    pub(super) enums: Vec<Enum>,
}

impl Message {
    /// The fields, with those of oneofs.
    pub(super) fn all_fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().chain(self.oneofs.iter().flat_map(|it| &it.fields))
    }

    /// Whether this is the entry type of a map, spelled out as in a descriptor.
    pub(super) fn is_map_entry(&self) -> bool {
        let has_fields =
            matches!(&self.fields[..], [key, value] if key.number == 1 && value.number == 2);
        has_fields && self.options.iter().any(|it| it.word_of("map_entry") == Some("true"))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) label: Option<Label>,
    pub(super) field_type: FieldType,
    pub(super) name: String,
    pub(super) number: i32,
    pub(super) options: Vec<Setting>,
    pub(super) default: Option<Value>,
    pub(super) json_name: Option<String>,
}

impl Field {
    pub(super) fn new(
        label: Option<Label>,
        field_type: FieldType,
        name: String,
        number: i32,
    ) -> Self {
        Self {
            label,
            field_type,
            name,
            number,
            options: Vec::new(),
            default: None,
            json_name: None,
        }
    }

    /// The fields of the entry type of `map<key, value>`.
    pub(super) fn of_map_entry(key: &str, value: &str) -> [Self; 2] {
        [(key, "key", 1), (value, "value", 2)].map(|(type_name, name, number)| {
            Self::new(None, FieldType::Named(type_name.to_owned()), name.to_owned(), number)
        })
    }

    pub(super) fn is_group(&self) -> bool {
        matches!(self.field_type, FieldType::Group(_))
    }

    /// The name of the entry type that a map field implies: `FooBarEntry` for `foo_bar`.
    pub(super) fn entry_name(&self) -> String {
        let mut name = String::new();
        for word in self.name.split('_') {
            let mut letters = word.chars();
            name.extend(letters.next().map(|it| it.to_ascii_uppercase()));
            name.extend(letters);
        }
        name + "Entry"
    }
}

/// The values are those of a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Label {
    Optional = 1,
    Required = 2,
    Repeated = 3,
}

impl Label {
    pub(super) const ALL: [Self; 3] = [Self::Optional, Self::Required, Self::Repeated];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Optional => "optional",
            Self::Required => "required",
            Self::Repeated => "repeated",
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum FieldType {
    /// A scalar, an enum or a message.
    Named(String),
    Map {
        key: String,
        value: String,
    },
    Group(Box<Message>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Oneof {
    pub(super) name: String,
    pub(super) options: Vec<Setting>,
    pub(super) fields: Vec<Field>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reserved {
    Numbers(Range),
    Name(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Range {
    pub(super) first: i32,
    /// Inclusive. `None` if a single number was written.
    pub(super) to: Option<i32>,
}

impl Range {
    /// The shortest spelling of a range.
    pub(super) fn new(first: i32, last: i32) -> Self {
        Self { first, to: (last != first).then_some(last) }
    }

    pub(super) fn last(self) -> i32 {
        self.to.unwrap_or(self.first)
    }
}

#[derive(Clone, Debug)]
pub(super) struct ExtensionRanges {
    pub(super) ranges: Vec<Range>,
    pub(super) options: Vec<Setting>,
}

#[derive(Clone, Debug)]
pub(super) struct Extend {
    pub(super) extendee: String,
    pub(super) fields: Vec<Field>,
}

impl Extend {
    /// One block for each extended message, in the order of first use.
    pub(super) fn merge(blocks: Vec<Self>) -> Vec<Self> {
        let mut merged: Vec<Self> = Vec::new();
        let mut positions = BTreeMap::new();

        for block in blocks.into_iter().filter(|it| !it.fields.is_empty()) {
            let position = *positions.entry(block.extendee.clone()).or_insert(merged.len());
            match merged.get_mut(position) {
                Some(first) => first.fields.extend(block.fields),
                None => merged.push(block),
            }
        }
        merged
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Enum {
    pub(super) name: String,
    pub(super) visibility: Option<Visibility>,
    pub(super) reserved: Vec<Vec<Reserved>>,
    pub(super) options: Vec<Setting>,
    pub(super) values: Vec<EnumValue>,
}

#[derive(Clone, Debug)]
pub(super) struct EnumValue {
    pub(super) name: String,
    pub(super) number: i32,
    pub(super) options: Vec<Setting>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) options: Vec<Setting>,
    pub(super) methods: Vec<Method>,
}

#[derive(Clone, Debug)]
pub(super) struct Method {
    pub(super) name: String,
    pub(super) request: Argument,
    pub(super) response: Argument,
    pub(super) options: Vec<Setting>,
}

#[derive(Clone, Debug)]
pub(super) struct Argument {
    pub(super) type_name: String,
    pub(super) is_stream: bool,
}

/// An option, such as `(a.b).c = 1`.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) key: Key,
    /// The keys after the first.
    pub(super) path: Vec<Key>,
    pub(super) value: Value,
}

impl Setting {
    pub(super) fn standard(name: &str, value: Value) -> Self {
        Self { key: Key::field(name), path: Vec::new(), value }
    }

    /// Whether this sets the standard option `name` as a whole.
    pub(super) fn is(&self, name: &str) -> bool {
        self.key.is(name) && self.path.is_empty()
    }

    /// The value for the first key: `a.b = 1` is `a = { b: 1 }`.
    pub(super) fn nested_value(&self) -> Value {
        let wrap = |value, key: &Key| Value::Map(vec![Entry { key: key.clone(), value }]);
        self.path.iter().rev().fold(self.value.clone(), wrap)
    }

    fn word_of(&self, name: &str) -> Option<&str> {
        if self.is(name) { self.value.word() } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) name: String,
    pub(super) is_extension: bool,
}

impl Key {
    pub(super) fn field(name: &str) -> Self {
        Self { name: name.to_owned(), is_extension: false }
    }

    /// The spelling inside braces.
    pub(super) fn in_map(&self) -> String {
        if self.is_extension { format!("[{}]", self.name) } else { self.name.clone() }
    }

    pub(super) fn is(&self, field_name: &str) -> bool {
        !self.is_extension && self.name == field_name
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    /// A number, a boolean or an enum value, as it was written.
    Word(String),
    /// A string literal without its escapes. It need not be UTF-8.
    Text(Vec<u8>),
    /// Each key occurs once.
    Map(Vec<Entry>),
    List(Vec<Self>),
}

impl Value {
    pub(super) fn word(&self) -> Option<&str> {
        match self {
            Self::Word(word) => Some(word),
            _ => None,
        }
    }

    /// The items of a list, or else this value alone.
    pub(super) fn into_items(self) -> Vec<Self> {
        match self {
            Self::List(items) => items,
            other => vec![other],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) value: Value,
}

heap_size_of_fields! {
    File { package, imports, options, messages, enums, extends, services }
    FileImport { path }
    Message { name, reserved, options, fields, oneofs, extension_ranges, extends, messages, enums }
    Field { field_type, name, options, default, json_name }
    Oneof { name, options, fields }
    Range {}
    ExtensionRanges { ranges, options }
    Extend { extendee, fields }
    Enum { name, reserved, options, values }
    EnumValue { name, options }
    Service { name, options, methods }
    Method { name, request, response, options }
    Argument { type_name }
    Setting { key, path, value }
    Key { name }
    Entry { key, value }
}

impl HeapSize for FieldType {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Named(name) => name.heap_bytes(),
            Self::Map { key, value } => key.heap_bytes() + value.heap_bytes(),
            Self::Group(group) => group.heap_bytes(),
        }
    }
}

impl HeapSize for Reserved {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Numbers(_) => 0,
            Self::Name(name) => name.heap_bytes(),
        }
    }
}

impl HeapSize for Value {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Word(word) => word.heap_bytes(),
            Self::Text(bytes) => bytes.heap_bytes(),
            Self::Map(entries) => entries.heap_bytes(),
            Self::List(items) => items.heap_bytes(),
        }
    }
}
