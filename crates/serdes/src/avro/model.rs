//! Parsed Avro types. They refer to each other by index, so that dropping or printing a long chain does not recurse.

use std::collections::{HashMap, HashSet};

use super::document::{Json, Member};
use super::message::quote;
use super::names::Name;
use crate::memory::{HeapSize, heap_size_of_fields};

/// The types of a schema and of its imports.
#[derive(Debug, Default)]
pub(super) struct Types(Vec<Type>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct TypeId(usize);

impl Types {
    pub(super) fn add(&mut self, new: Type) -> TypeId {
        self.0.push(new);
        TypeId(self.0.len() - 1)
    }

    pub(super) fn replace(&mut self, id: TypeId, new: Type) {
        if let Some(slot) = self.0.get_mut(id.0) {
            *slot = new;
        }
    }

    pub(super) fn get(&self, id: TypeId) -> &Type {
        static UNDEFINED: Type = Type::new(Kind::Undefined);
        self.0.get(id.0).unwrap_or(&UNDEFINED)
    }
}

#[derive(Debug)]
pub(super) struct Type {
    pub(super) kind: Kind,
    /// Present for a record, an enum and a fixed.
    pub(super) declaration: Option<Box<Declaration>>,
    /// The attributes that Avro does not reserve, `logicalType` included.
    pub(super) properties: Vec<Member>,
}

impl Type {
    pub(super) const fn new(kind: Kind) -> Self {
        Self { kind, declaration: None, properties: Vec::new() }
    }

    pub(super) fn name(&self) -> Option<&Name> {
        self.declaration.as_ref().map(|it| &it.name)
    }

    pub(super) fn aliases(&self) -> &[Name] {
        self.declaration.as_ref().map_or(&[], |it| &it.aliases)
    }

    /// The full name or, without one, the keyword. It is unique among the branches of a union.
    pub(super) fn full_name(&self) -> &str {
        self.name().map_or_else(|| self.kind.keyword(), Name::full)
    }

    /// Names the type in a message.
    pub(super) fn describe(&self) -> String {
        match self.name() {
            Some(name) => format!("{} {}", self.kind.keyword(), quote(name.full())),
            None => self.kind.keyword().to_owned(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Declaration {
    pub(super) name: Name,
    pub(super) doc: Option<String>,
    pub(super) aliases: Vec<Name>,
}

#[derive(Debug)]
pub(super) enum Kind {
    Primitive(Primitive),
    Record(Box<Record>),
    Enum(Box<Enum>),
    /// The size in bytes.
    Fixed(usize),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    /// A named type whose definition has not been parsed to its end. A parsed schema has none.
    Undefined,
}

impl Kind {
    pub(super) fn keyword(&self) -> &'static str {
        match self {
            Self::Primitive(primitive) => primitive.name(),
            Self::Record(_) => "record",
            Self::Enum(_) => "enum",
            Self::Fixed(_) => "fixed",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Undefined => "undefined",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Primitive {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
}

impl Primitive {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "null" => Self::Null,
            "boolean" => Self::Boolean,
            "int" => Self::Int,
            "long" => Self::Long,
            "float" => Self::Float,
            "double" => Self::Double,
            "bytes" => Self::Bytes,
            "string" => Self::String,
            _ => return None,
        })
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Record {
    /// Whether its `type` is `error`, as in an RPC protocol.
    pub(super) is_error: bool,
    pub(super) fields: Vec<Field>,
    /// The index in `fields` of each name.
    pub(super) positions: HashMap<String, usize>,
}

impl Record {
    pub(super) fn field(&self, name: &str) -> Option<&Field> {
        self.fields.get(*self.positions.get(name)?)
    }
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) type_id: TypeId,
    pub(super) doc: Option<String>,
    pub(super) default: Option<Json>,
    /// `descending` or `ignore`; `None` is ascending.
    pub(super) order: Option<&'static str>,
    pub(super) aliases: Vec<String>,
    pub(super) properties: Vec<Member>,
}

#[derive(Debug, Default)]
pub(super) struct Enum {
    pub(super) symbols: Vec<String>,
    pub(super) symbol_set: HashSet<String>,
    /// In a stored schema, this may be none of the symbols.
    pub(super) default: Option<String>,
}

heap_size_of_fields! {
    Types { 0 }
    TypeId {}
    Type { kind, declaration, properties }
    Declaration { name, doc, aliases }
    Record { fields, positions }
    Field { name, doc, default, aliases, properties }
    Enum { symbols, symbol_set, default }
}

impl HeapSize for Kind {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Record(record) => record.heap_bytes(),
            Self::Enum(values) => values.heap_bytes(),
            Self::Union(branches) => branches.heap_bytes(),
            Self::Primitive(_)
            | Self::Fixed(_)
            | Self::Array(_)
            | Self::Map(_)
            | Self::Undefined => 0,
        }
    }
}
