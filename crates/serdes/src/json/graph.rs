//! The compiled form of a schema: its subschemas, which refer to each other by index.

use std::collections::{BTreeMap, BTreeSet};

use super::document::{Document, Value};
use super::pattern::{PatternId, Patterns};
use crate::memory::heap_size_of_fields;

#[derive(Debug)]
pub(super) struct Graph {
    /// The schema's own document, and then those of its imports.
    pub(super) documents: Vec<Document<'static>>,
    pub(super) nodes: Vec<Node>,
    /// The dynamic anchors of each resource that has some. A `$recursiveAnchor` has the empty name.
    pub(super) dynamic_anchors: BTreeMap<ResourceId, BTreeMap<String, NodeId>>,
    pub(super) patterns: Patterns,
}

impl Graph {
    #[expect(clippy::indexing_slicing, reason = "the compiler creates a node for every id")]
    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0 as usize]
    }

    /// The JSON of a node, unless it stands for a metaschema.
    pub(super) fn source(&self, id: NodeId) -> Option<Value<'_>> {
        let place = self.node(id).place?;
        Some(self.documents.get(place.document)?.value(place.index))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeId(pub(super) u32);

impl NodeId {
    pub(super) const ROOT: Self = Self(0);
}

/// Identifies a document, or a subschema with its own `$id`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResourceId(pub(super) usize);

/// A value in one of the documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) document: usize,
    pub(super) index: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    #[default]
    V7,
    V2019,
    V2020,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    Null,
    Boolean,
    Integer,
    Number,
    String,
    Array,
    Object,
}

impl Type {
    pub(super) const ALL: [Self; 7] = [
        Self::Null,
        Self::Boolean,
        Self::Integer,
        Self::Number,
        Self::String,
        Self::Array,
        Self::Object,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

/// A subschema. A group of rules is present if it has any of the group's keywords.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) place: Option<Place>,
    pub(super) resource: ResourceId,
    pub(super) draft: Draft,
    /// The schema is `true` or `false`.
    pub(super) literal: Option<bool>,
    /// A keyword of a stored schema that cannot be evaluated. No payload that reaches this node is accepted.
    pub(super) unusable_keyword: Option<&'static str>,

    pub(super) types: Option<Types>,
    pub(super) constant: Option<Box<ValueSet>>,
    pub(super) enumeration: Option<Box<ValueSet>>,
    pub(super) number: Option<Box<NumberRules>>,
    pub(super) string: Option<Box<StringRules>>,
    pub(super) array: Option<Box<ArrayRules>>,
    pub(super) object: Option<Box<ObjectRules>>,
    pub(super) reference: Option<NodeId>,
    pub(super) applicators: Option<Box<Applicators>>,

    pub(super) format: Option<Box<str>>,
    pub(super) has_default: bool,
    /// Kafka Connect's converter has marked it with `"connect.type": "bytes"`.
    pub(super) is_connect_bytes: bool,
}

/// The keyword `type`.
#[derive(Debug)]
pub(super) struct Types {
    /// Without duplicates.
    pub(super) allowed: Box<[Type]>,
    pub(super) is_list: bool,
}

impl Types {
    pub(super) fn describe(&self) -> String {
        let names: Vec<_> = self.allowed.iter().map(|it| it.name()).collect();
        if names.is_empty() { "an empty list".to_owned() } else { names.join(" or ") }
    }
}

/// The values of `enum` or `const`.
#[derive(Debug, Default)]
pub(super) struct ValueSet {
    /// In [`Style::Key`](super::render::Style::Key).
    pub(super) keys: BTreeSet<String>,
    pub(super) has_containers: bool,
}

/// The limits on a length or count, inclusive.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CountLimits {
    pub(super) min: Option<u64>,
    pub(super) max: Option<u64>,
}

/// The numbers are JSON texts.
#[derive(Debug, Default)]
pub(super) struct NumberRules {
    pub(super) bounds: Vec<Bound>,
    pub(super) multiple_of: Option<Box<str>>,
}

#[derive(Debug)]
pub(super) struct Bound {
    pub(super) keyword: &'static str,
    pub(super) limit: Box<str>,
    pub(super) is_upper: bool,
    /// In draft 4, this can also be true of `minimum` and `maximum`.
    pub(super) is_exclusive: bool,
}

#[derive(Debug, Default)]
pub(super) struct StringRules {
    pub(super) length: CountLimits,
    pub(super) pattern: Option<PatternId>,
}

#[derive(Debug, Default)]
pub(super) struct ArrayRules {
    pub(super) count: CountLimits,
    pub(super) is_unique: bool,
    /// The schema of all items.
    pub(super) items: Option<NodeId>,
    /// The schemas of the first items.
    pub(super) tuple: Option<Vec<NodeId>>,
    /// The schema of the items after the tuple. Without a tuple, it has no effect.
    pub(super) additional: Option<NodeId>,
    pub(super) unevaluated: Option<NodeId>,
    pub(super) contains: Option<NodeId>,
    /// Empty before 2019-09, where one match is enough.
    pub(super) contains_count: CountLimits,
}

#[derive(Debug, Default)]
pub(super) struct ObjectRules {
    pub(super) count: CountLimits,
    pub(super) required: BTreeSet<String>,
    pub(super) properties: BTreeMap<String, NodeId>,
    pub(super) patterns: Vec<PatternProperty>,
    pub(super) additional: Option<NodeId>,
    pub(super) unevaluated: Option<NodeId>,
    pub(super) names: Option<NodeId>,
    pub(super) dependent_required: BTreeMap<String, BTreeSet<String>>,
    pub(super) dependent_schemas: BTreeMap<String, NodeId>,
}

#[derive(Debug)]
pub(super) struct PatternProperty {
    pub(super) pattern: PatternId,
    pub(super) schema: NodeId,
}

/// The keywords, other than `$ref`, that apply more schemas to the same value.
#[derive(Debug, Default)]
pub(super) struct Applicators {
    pub(super) dynamic_reference: Option<DynamicReference>,
    pub(super) all_of: Option<Vec<NodeId>>,
    pub(super) any_of: Option<Vec<NodeId>>,
    pub(super) one_of: Option<Vec<NodeId>>,
    pub(super) not: Option<NodeId>,
    pub(super) condition: Option<NodeId>,
    pub(super) then: Option<NodeId>,
    pub(super) otherwise: Option<NodeId>,
}

/// A `$dynamicRef` or `$recursiveRef`.
#[derive(Debug)]
pub(super) struct DynamicReference {
    pub(super) target: NodeId,
    /// The target's dynamic anchor. The outermost resource being evaluated that has this anchor replaces the target.
    pub(super) anchor: Option<String>,
}

heap_size_of_fields! {
    Graph { documents, nodes, dynamic_anchors, patterns }
    NodeId {}
    ResourceId {}
    Type {}
    Node { types, constant, enumeration, number, string, array, object, applicators, format }
    Types { allowed }
    ValueSet { keys }
    NumberRules { bounds, multiple_of }
    Bound { limit }
    StringRules {}
    ArrayRules { tuple }
    ObjectRules { required, properties, patterns, dependent_required, dependent_schemas }
    PatternProperty {}
    Applicators { dynamic_reference, all_of, any_of, one_of }
    DynamicReference { anchor }
}
