//! The definitions of a file and its imports, as a tree of scopes with resolved field types.

use std::collections::BTreeMap;
use std::iter;
use std::ops::{Index, IndexMut};

use super::ast::{Field, FieldType, Label, Value};
use super::literal;
use super::scalar::Scalar;
use crate::memory::heap_size_of_fields;

#[derive(Debug)]
pub(super) struct Types {
    nodes: Vec<Node>,
    /// The file's own top-level messages, in order.
    pub(super) messages: Vec<NodeId>,
    /// The messages that a first message index counts. A file that only re-exports another stands for that one.
    pub(super) indexed_messages: Vec<NodeId>,
    /// The scope of the file's package.
    pub(super) package: NodeId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeId(usize);

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) kind: NodeKind,
    pub(super) full_name: String,
    /// The length of the package and its dot in `full_name`.
    pub(super) package_bytes: usize,
    pub(super) parent: Option<NodeId>,
    pub(super) children: BTreeMap<String, NodeId>,
    /// The nested `message` declarations, in order.
    pub(super) messages: Vec<NodeId>,
    /// How many more messages a descriptor has here, for maps and groups.
    pub(super) implied_messages: usize,
    /// Whether a map or a group implies this message.
    pub(super) is_implied: bool,
    /// Sorted by number. An extension has one.
    pub(super) fields: Vec<Member>,
    pub(super) required_fields: usize,
    pub(super) oneofs: Vec<String>,
    /// The values of an enum.
    pub(super) values: BTreeMap<String, i32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum NodeKind {
    #[default]
    Package,
    Message,
    MapEntry,
    Enum,
    Extension,
}

/// A field with its type resolved.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) number: i32,
    /// The place in the order of declaration.
    pub(super) position: usize,
    pub(super) label: Option<Label>,
    pub(super) kind: Kind,
    /// As it was written.
    pub(super) type_name: String,
    /// An index into the message's `oneofs`.
    pub(super) oneof: Option<usize>,
    /// The place among the message's required fields.
    pub(super) required_index: Option<usize>,
    /// As in a descriptor. `None` also if it is invalid.
    pub(super) default: Option<String>,
    pub(super) framing: Framing,
    pub(super) requires_utf8: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Scalar(Scalar),
    Enum(NodeId),
    Message(NodeId),
    /// The node is the entry type.
    Map(NodeId),
    /// A stored schema may name a type that nothing defines.
    Unknown,
}

/// How the end of a nested message is marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    Length,
    Group,
    /// The field may have been a group: Confluent's text for a descriptor does not tell.
    Either,
}

impl Types {
    pub(super) const ROOT: NodeId = NodeId(0);

    pub(super) fn new() -> Self {
        let nodes = vec![Node::default()];
        Self { nodes, messages: Vec::new(), indexed_messages: Vec::new(), package: Self::ROOT }
    }

    /// Adds a node to `scope`, in place of any other of this name.
    pub(super) fn add(&mut self, scope: NodeId, name: &str, kind: NodeKind) -> NodeId {
        let id = NodeId(self.nodes.len());
        let parent = &mut self[scope];
        parent.children.insert(name.to_owned(), id);

        let full_name = if scope == Self::ROOT {
            name.to_owned()
        } else {
            format!("{}.{name}", parent.full_name)
        };
        let package_bytes =
            if kind == NodeKind::Package { full_name.len() + 1 } else { parent.package_bytes };
        self.nodes.push(Node {
            kind,
            full_name,
            package_bytes,
            parent: Some(scope),
            ..Node::default()
        });
        id
    }

    pub(super) fn child(&self, scope: NodeId, name: &str) -> Option<NodeId> {
        self[scope].children.get(name).copied()
    }

    /// The scope inside the definition `name`.
    pub(super) fn inner_scope(&self, scope: NodeId, name: &str) -> NodeId {
        self.child(scope, name).unwrap_or(scope)
    }

    /// The type of a field that is declared in `scope`.
    pub(super) fn field_kind(&self, scope: NodeId, field: &Field) -> Kind {
        match &field.field_type {
            FieldType::Named(name) => self.resolve(scope, name),
            FieldType::Group(group) => {
                self.child(scope, &group.name).map_or(Kind::Unknown, Kind::Message)
            }
            FieldType::Map { .. } => {
                self.child(scope, &field.entry_name()).map_or(Kind::Unknown, Kind::Map)
            }
        }
    }

    /// The type that `name` means in `scope`.
    pub(super) fn resolve(&self, scope: NodeId, name: &str) -> Kind {
        if let Some(scalar) = Scalar::from_name(name) {
            return Kind::Scalar(scalar);
        }

        let kind = self.candidates(scope, name).find_map(|id| match self[id].kind {
            NodeKind::Message => Some(Kind::Message(id)),
            NodeKind::MapEntry => Some(Kind::Map(id)),
            NodeKind::Enum => Some(Kind::Enum(id)),
            NodeKind::Package | NodeKind::Extension => None,
        });
        kind.unwrap_or(Kind::Unknown)
    }

    pub(super) fn resolve_extension(&self, scope: NodeId, name: &str) -> Option<&Node> {
        self.candidates(scope, name).map(|id| &self[id]).find(|it| it.kind == NodeKind::Extension)
    }

    /// What `name` could mean, innermost first. Unlike protoc, Confluent goes on if only its first part matches.
    fn candidates(&self, scope: NodeId, name: &str) -> impl Iterator<Item = NodeId> {
        let (scope, name) = match name.strip_prefix('.') {
            Some(absolute) => (Self::ROOT, absolute),
            None => (scope, name),
        };
        let parts: Vec<&str> = name.split('.').collect();

        let scopes = iter::successors(Some(scope), |&it| self[it].parent);
        scopes
            .filter_map(move |scope| parts.iter().try_fold(scope, |id, part| self.child(id, part)))
    }

    /// The full name of a defined type, with a leading dot.
    pub(super) fn absolute_name(&self, kind: Kind) -> Option<String> {
        kind.node().map(|id| format!(".{}", self[id].full_name))
    }

    /// A default as a descriptor spells it, or `None` if it is not a value of the type.
    pub(super) fn default_text(&self, kind: Kind, value: &Value) -> Option<String> {
        let word = match (kind, value) {
            (Kind::Scalar(Scalar::Bytes), Value::Text(bytes)) => {
                return Some(literal::escape_bytes(bytes));
            }
            (Kind::Scalar(Scalar::String), Value::Text(bytes)) => {
                return String::from_utf8(bytes.clone()).ok();
            }
            _ => value.word()?,
        };

        let is_valid = match kind {
            Kind::Enum(id) => self[id].values.contains_key(word),
            Kind::Scalar(Scalar::Bool) => matches!(word, "true" | "false"),
            Kind::Scalar(Scalar::Float | Scalar::Double) => match literal::decimal(word) {
                Some(number) => return Some(number),
                None => matches!(word, "inf" | "-inf" | "nan" | "-nan"),
            },
            Kind::Scalar(scalar) => {
                let number = literal::integer(word)?;
                return scalar.range()?.contains(&number).then(|| number.to_string());
            }
            _ => false,
        };
        is_valid.then(|| word.to_owned())
    }
}

#[expect(clippy::indexing_slicing, reason = "only `add` creates ids, and no node is ever removed")]
impl Index<NodeId> for Types {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }
}

#[expect(clippy::indexing_slicing, reason = "as for `Index`")]
impl IndexMut<NodeId> for Types {
    fn index_mut(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[id.0]
    }
}

impl Node {
    pub(super) fn name(&self) -> &str {
        self.full_name.rsplit('.').next().unwrap_or_default()
    }

    /// The name without the package.
    pub(super) fn local_name(&self) -> &str {
        self.full_name.get(self.package_bytes..).unwrap_or_default()
    }

    #[inline]
    pub(super) fn field(&self, number: i32) -> Option<&Member> {
        // Most messages number their fields from 1 without gaps.
        let guess = usize::try_from(number).ok().and_then(|it| self.fields.get(it.wrapping_sub(1)));
        if guess.is_some_and(|it| it.number == number) {
            return guess;
        }

        self.fields.get(self.fields.binary_search_by_key(&number, |it| it.number).ok()?)
    }

    pub(super) fn fields_by_name(&self) -> BTreeMap<&str, &Member> {
        self.fields.iter().map(|it| (it.name.as_str(), it)).collect()
    }
}

impl Member {
    pub(super) fn is_repeated(&self) -> bool {
        self.label == Some(Label::Repeated)
    }
}

impl Kind {
    pub(super) fn node(self) -> Option<NodeId> {
        match self {
            Self::Enum(id) | Self::Message(id) | Self::Map(id) => Some(id),
            Self::Scalar(_) | Self::Unknown => None,
        }
    }

    /// The scalar type with the same encoding, if there is one.
    pub(super) fn scalar(self) -> Option<Scalar> {
        match self {
            Self::Scalar(scalar) => Some(scalar),
            Self::Enum(_) => Some(Scalar::Int32),
            _ => None,
        }
    }
}

heap_size_of_fields! {
    Types { nodes, messages, indexed_messages }
    NodeId {}
    Node { full_name, children, messages, fields, oneofs, values }
    Member { name, type_name, default }
}
