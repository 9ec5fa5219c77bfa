//! Finds the target of a `$ref` among a schema's own documents.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::document::{Document, Kind, Value};
use super::graph::{Draft, Place, ResourceId};
use super::uri;
use crate::{Import, SchemaError};

/// The base of a schema without `$id`.
const DEFAULT_BASE_URI: &str = "ottla://schema/";
/// Every relative URI copies its base, so their total is not bounded by the text's size.
const URI_BYTES_MAX: usize = 16 << 20;
/// The keywords whose value is data, in which `$id` has no meaning.
const DATA_KEYWORDS: [&str; 4] = ["const", "default", "enum", "examples"];
/// The keywords whose value maps names to schemas.
const MAP_KEYWORDS: [&str; 6] =
    ["$defs", "definitions", "dependencies", "dependentSchemas", "patternProperties", "properties"];

/// A value, and the resource that it belongs to.
#[derive(Clone, Copy)]
pub(super) struct Located<'d> {
    pub(super) value: Value<'d>,
    pub(super) document: usize,
    pub(super) resource: ResourceId,
    pub(super) draft: Draft,
}

impl Located<'_> {
    pub(super) fn place(self) -> Place {
        Place { document: self.document, index: self.value.index }
    }
}

pub(super) enum Target<'d> {
    Schema(Located<'d>),
    Metaschema,
    PartOfMetaschema,
    Unknown,
}

struct Resource<'d> {
    uri: String,
    root: Located<'d>,
}

#[derive(Default)]
pub(super) struct Resolver<'d> {
    resources: Vec<Resource<'d>>,
    by_place: BTreeMap<Place, Located<'d>>,
    by_uri: BTreeMap<String, Located<'d>>,
    by_import_name: BTreeMap<&'d str, Located<'d>>,
    anchors: BTreeMap<(ResourceId, String), Located<'d>>,
    pub(super) dynamic_anchors: BTreeMap<(ResourceId, String), Located<'d>>,
    /// The children of each container that a pointer has passed, so that no pointer scans it again.
    children: BTreeMap<Place, BTreeMap<Cow<'d, str>, Value<'d>>>,
    uri_bytes: usize,
}

impl<'d> Resolver<'d> {
    /// Indexes the schema's own document, and returns its root.
    pub(super) fn add_schema(&mut self, own: &'d Document<'d>) -> Result<Located<'d>, SchemaError> {
        let root = Located {
            value: own.root(),
            document: 0,
            resource: ResourceId::default(),
            draft: Draft::default(),
        };
        self.add_document(root, DEFAULT_BASE_URI.to_owned())
    }

    /// Indexes an import. Its name is relative to the base URI of `schema`, and its default draft is that of `schema`.
    pub(super) fn add_import(
        &mut self,
        schema: Located<'d>,
        import: &Import<'d>,
        document: usize,
        value: Value<'d>,
    ) -> Result<(), SchemaError> {
        let name = uri::split_fragment(import.name).0;
        let uri = self.absolute_uri(schema.resource, name)?;
        let root = self.add_document(Located { value, document, ..schema }, uri)?;

        self.by_import_name.entry(name.trim_start_matches("./")).or_insert(root);
        Ok(())
    }

    fn add_document(&mut self, root: Located<'d>, uri: String) -> Result<Located<'d>, SchemaError> {
        let retrieved = self.add_resource(root, uri.clone());
        let identified = self.index(retrieved)?;

        // Both URIs name the resource that has the document's anchors.
        if let Some(named) = self.by_uri.get_mut(&uri)
            && named.place() == root.place()
        {
            *named = identified;
        }
        Ok(identified)
    }

    fn add_resource(&mut self, root: Located<'d>, uri: String) -> Located<'d> {
        let draft = declared_draft(root.value).unwrap_or(root.draft);
        let root = Located { resource: ResourceId(self.resources.len()), draft, ..root };

        self.by_place.insert(root.place(), root);
        self.by_uri.entry(uri.clone()).or_insert(root);
        self.resources.push(Resource { uri, root });
        root
    }

    /// Records the identifiers in `schema` and below it. The parser limits the depth of this recursion.
    fn index(&mut self, schema: Located<'d>) -> Result<Located<'d>, SchemaError> {
        let schema = self.index_id(schema)?;
        self.index_anchors(schema);

        for value in schema.value.items() {
            self.index(Located { value, ..schema })?;
        }

        for member in schema.value.members() {
            if MAP_KEYWORDS.contains(&&*member.name) {
                for entry in member.value.members() {
                    self.index(Located { value: entry.value, ..schema })?;
                }
            } else if member.value.is_container() && !DATA_KEYWORDS.contains(&&*member.name) {
                self.index(Located { value: member.value, ..schema })?;
            }
        }

        Ok(schema)
    }

    fn index_id(&mut self, mut schema: Located<'d>) -> Result<Located<'d>, SchemaError> {
        let keyword = if schema.draft == Draft::V4 { "id" } else { "$id" };
        let Some(id) = schema.value.get(keyword).and_then(Value::as_str) else {
            return Ok(schema);
        };

        // The old drafts ignore the siblings of `$ref`, but Confluent resolves imports against the root's id.
        let is_root = schema.value.index == 0;
        if schema.draft < Draft::V2019 && !is_root && schema.value.get("$ref").is_some() {
            return Ok(schema);
        }

        let (address, anchor) = uri::split_fragment(&id);
        if !address.is_empty() {
            let uri = self.absolute_uri(schema.resource, address)?;
            if self.resources.get(schema.resource.0).is_some_and(|it| it.uri != uri) {
                schema = self.add_resource(schema, uri);
            }
        }

        if !anchor.is_empty() {
            self.anchors.entry((schema.resource, uri::decode(anchor))).or_insert(schema);
        }
        Ok(schema)
    }

    fn index_anchors(&mut self, schema: Located<'d>) {
        if schema.draft < Draft::V2019 {
            return;
        }

        let names = [
            schema.value.get("$anchor").and_then(Value::as_str).map(String::from),
            self.dynamic_anchor(schema),
        ];
        for name in names.into_iter().flatten() {
            self.anchors.entry((schema.resource, name)).or_insert(schema);
        }

        if let Some(name) = self.dynamic_anchor(schema) {
            self.dynamic_anchors.entry((schema.resource, name)).or_insert(schema);
        }
    }

    fn dynamic_anchor(&self, schema: Located<'d>) -> Option<String> {
        if schema.draft == Draft::V2020 {
            return schema.value.get("$dynamicAnchor")?.as_str().map(String::from);
        }

        let is_resource_root = self.by_place.contains_key(&schema.place());
        let is_recursive = schema.value.get("$recursiveAnchor")?.as_bool()?;
        (is_resource_root && is_recursive).then(String::new)
    }

    /// Locates `value`, which is inside `parent`.
    pub(super) fn locate(&self, parent: Located<'d>, value: Value<'d>) -> Located<'d> {
        let child = Located { value, ..parent };
        self.by_place.get(&child.place()).copied().unwrap_or(child)
    }

    pub(super) fn resolve(
        &mut self,
        from: ResourceId,
        reference: &str,
    ) -> Result<Target<'d>, SchemaError> {
        let (address, fragment) = uri::split_fragment(reference);

        let root = if address.is_empty() {
            self.resources.get(from.0).map(|it| it.root)
        } else {
            let uri = self.absolute_uri(from, address)?;

            // An import's own references are named relative to it, and not to the schema being parsed.
            let by_name = self.by_import_name.get(address.trim_start_matches("./"));
            let root = self.by_uri.get(&uri).or(by_name).copied();

            if root.is_none() && is_metaschema(&uri) {
                let is_whole = fragment.is_empty();
                return Ok(if is_whole { Target::Metaschema } else { Target::PartOfMetaschema });
            }
            root
        };

        let target = root.and_then(|it| self.find_fragment(it, &uri::decode(fragment)));
        Ok(target.map_or(Target::Unknown, Target::Schema))
    }

    fn find_fragment(&mut self, root: Located<'d>, fragment: &str) -> Option<Located<'d>> {
        if fragment.is_empty() {
            return Some(root);
        }

        let Some(pointer) = fragment.strip_prefix('/') else {
            return self.anchors.get(&(root.resource, fragment.to_owned())).copied();
        };

        self.follow_pointer(root, pointer).or_else(|| {
            // Confluent also finds a document's `definitions` under `$defs`.
            let definition = pointer.strip_prefix("$defs/")?;
            self.follow_pointer(root, &format!("definitions/{definition}"))
        })
    }

    fn follow_pointer(&mut self, root: Located<'d>, pointer: &str) -> Option<Located<'d>> {
        pointer.split('/').try_fold(root, |parent, segment| {
            let name = segment.replace("~1", "/").replace("~0", "~");
            let children = self.children.entry(parent.place());
            let child = *children.or_insert_with(|| children_by_name(parent.value)).get(&*name)?;

            Some(self.locate(parent, child))
        })
    }

    fn absolute_uri(&mut self, from: ResourceId, address: &str) -> Result<String, SchemaError> {
        let base = self.resources.get(from.0).map_or(DEFAULT_BASE_URI, |it| &it.uri);

        self.uri_bytes += base.len() + address.len();
        if self.uri_bytes > URI_BYTES_MAX {
            return Err(SchemaError::TooLarge(format!(
                "the absolute URIs of the schema's $id and $ref keywords exceed {URI_BYTES_MAX} bytes"
            )));
        }

        Ok(uri::resolve(base, address))
    }
}

fn children_by_name(parent: Value<'_>) -> BTreeMap<Cow<'_, str>, Value<'_>> {
    if parent.kind() == Kind::Object {
        return parent.members().map(|it| (it.name, it.value)).collect();
    }
    parent.items().enumerate().map(|(position, item)| (position.to_string().into(), item)).collect()
}

/// An unknown `$schema` counts as none, as in Confluent's registry.
fn declared_draft(schema: Value<'_>) -> Option<Draft> {
    draft_of(schema.get("$schema")?.as_str()?.trim_end_matches('#'))
}

fn is_metaschema(uri: &str) -> bool {
    match uri.split_once("/meta/") {
        Some((draft, _vocabulary)) => draft_of(&format!("{draft}/schema")) >= Some(Draft::V2019),
        None => draft_of(uri).is_some(),
    }
}

fn draft_of(uri: &str) -> Option<Draft> {
    let address = uri.strip_prefix("http://").or_else(|| uri.strip_prefix("https://"))?;

    match address.strip_prefix("json-schema.org/")? {
        "schema" | "draft-04/schema" => Some(Draft::V4),
        "draft-06/schema" => Some(Draft::V6),
        "draft-07/schema" => Some(Draft::V7),
        "draft/2019-09/schema" => Some(Draft::V2019),
        "draft/2020-12/schema" => Some(Draft::V2020),
        _ => None,
    }
}
