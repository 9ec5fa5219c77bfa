//! Compiles the subschemas that can be reached from a schema's root, without recursion.

use std::collections::{BTreeMap, VecDeque};

use super::document::{Document, Value};
use super::graph::{Graph, Node, NodeId, Place, ResourceId, Type, Types, ValueSet};
use super::keywords;
use super::path::{Quoted, pointer_to};
use super::pattern::Patterns;
use super::render::{self, Style};
use super::resolver::{Located, Resolver, Target};
use crate::{Import, Origin, SchemaError};

/// A subschema takes three bytes of text, and fifty times as much memory.
const NODES_MAX: u32 = 200_000;
/// A `$ref` into a `const` makes its content a schema too, so the same text can be copied many times.
const VALUE_BYTES_MAX: usize = 16 << 20;

/// `documents` are the schema's own and then one for each import.
pub(super) fn compile(
    documents: Vec<Document<'static>>,
    imports: &[Import<'_>],
    origin: Origin,
) -> Result<Graph, SchemaError> {
    let mut compiler = Compiler {
        documents: &documents,
        imports,
        origin,
        resolver: Resolver::default(),
        patterns: Patterns::default(),
        ids: BTreeMap::new(),
        pending: VecDeque::new(),
        node_count: 0,
        value_bytes: 0,
    };

    compiler.add_documents()?;
    let dynamic_anchors = compiler.add_dynamic_anchors()?;
    let nodes = compiler.compile_pending()?;
    compiler.reject_reference_cycles(&nodes)?;

    let patterns = compiler.patterns;
    Ok(Graph { documents, nodes, dynamic_anchors, patterns })
}

pub(super) struct Compiler<'d> {
    documents: &'d [Document<'d>],
    imports: &'d [Import<'d>],
    origin: Origin,
    pub(super) resolver: Resolver<'d>,
    pub(super) patterns: Patterns,
    ids: BTreeMap<Place, NodeId>,
    /// The subschemas that have an id but no node yet, in the order of their ids.
    pending: VecDeque<Target<'d>>,
    node_count: u32,
    value_bytes: usize,
}

impl<'d> Compiler<'d> {
    fn add_documents(&mut self) -> Result<(), SchemaError> {
        let Some((own, imported)) = self.documents.split_first() else {
            return Err(SchemaError::Invalid("the schema is empty".to_owned()));
        };

        let root = self.resolver.add_schema(own)?;
        for (position, (import, document)) in self.imports.iter().zip(imported).enumerate() {
            self.resolver.add_import(root, import, position + 1, document.root())?;
        }

        if !keywords::is_schema(root.value) {
            return Err(self.error(root.place(), "a schema must be an object or a boolean"));
        }
        self.add(Target::Schema(root)).map(drop)
    }

    fn add_dynamic_anchors(
        &mut self,
    ) -> Result<BTreeMap<ResourceId, BTreeMap<String, NodeId>>, SchemaError> {
        let mut by_resource = BTreeMap::<_, BTreeMap<_, _>>::new();

        for ((resource, name), schema) in self.resolver.dynamic_anchors.clone() {
            let id = self.add(Target::Schema(schema))?;
            by_resource.entry(resource).or_default().insert(name, id);
        }

        Ok(by_resource)
    }

    /// Returns the id that the target's node has, or will have.
    pub(super) fn add(&mut self, target: Target<'d>) -> Result<NodeId, SchemaError> {
        let id = NodeId(self.node_count);

        if let Target::Schema(schema) = target {
            let known = *self.ids.entry(schema.place()).or_insert(id);
            if known != id {
                return Ok(known);
            }
        }

        if self.node_count == NODES_MAX {
            let message = format!("the schema has more than {NODES_MAX} subschemas");
            return Err(SchemaError::TooLarge(message));
        }

        self.node_count += 1;
        self.pending.push_back(target);
        Ok(id)
    }

    pub(super) fn value_set(
        &mut self,
        values: &mut dyn Iterator<Item = Value<'_>>,
    ) -> Result<Box<ValueSet>, SchemaError> {
        let mut set = ValueSet::default();

        for value in values {
            let key = render::to_string(value, Style::Key);
            self.value_bytes += key.len();
            set.keys.insert(key);
            set.has_containers |= value.is_container();
        }

        if self.value_bytes > VALUE_BYTES_MAX {
            let message = format!("the values of enum and const exceed {VALUE_BYTES_MAX} bytes");
            return Err(SchemaError::TooLarge(message));
        }
        Ok(Box::new(set))
    }

    fn compile_pending(&mut self) -> Result<Vec<Node>, SchemaError> {
        let mut nodes = Vec::new();

        while let Some(target) = self.pending.pop_front() {
            nodes.push(match target {
                Target::Schema(schema) => keywords::compile(self, schema)?,
                Target::Metaschema => any_schema(),
                Target::PartOfMetaschema | Target::Unknown => {
                    Node { unusable_keyword: Some("$ref"), ..Node::default() }
                }
            });
        }

        nodes.shrink_to_fit();
        Ok(nodes)
    }

    /// A cycle of `$ref`s alone has no meaning. Once this has passed, every chain of references ends.
    fn reject_reference_cycles(&self, nodes: &[Node]) -> Result<(), SchemaError> {
        let mut reached_from = vec![None; nodes.len()];

        for start in 0..nodes.len() {
            let mut current = start;

            while let Some((node, mark)) = nodes.get(current).zip(reached_from.get_mut(current)) {
                if let Some(place) = node.place
                    && *mark == Some(start)
                {
                    return Err(self.error(place, "its $ref leads back to itself"));
                }

                let (None, Some(next)) = (*mark, node.reference) else { break };
                *mark = Some(start);
                current = next.0 as usize;
            }
        }

        Ok(())
    }

    /// Whether a malformed keyword in `schema` is an error. Imports have been accepted before.
    pub(super) fn is_strict(&self, schema: Located<'d>) -> bool {
        self.origin == Origin::New && schema.document == 0
    }

    pub(super) fn error(&self, place: Place, problem: &str) -> SchemaError {
        let document = self.documents.get(place.document);
        let pointer = document.map(|it| pointer_to(it, place.index)).unwrap_or_default();
        let import = place.document.checked_sub(1).and_then(|it| self.imports.get(it));

        SchemaError::Invalid(match import {
            Some(import) => format!("at {pointer} of {}: {problem}", Quoted(import.name)),
            None => format!("at {pointer}: {problem}"),
        })
    }
}

/// What stands for a draft's metaschema: the keywords of the value are not checked.
fn any_schema() -> Node {
    let types = Types { allowed: [Type::Object, Type::Boolean].into(), is_list: true };
    Node { types: Some(types), ..Node::default() }
}
