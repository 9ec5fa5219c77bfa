//! Builds the [`Types`] of a file and its imports: declares every definition, then resolves the fields.

use std::{mem, ptr};

use super::ast::{Enum, Extend, Field, FieldType, File, Label, Message, Setting, Syntax, Value};
use super::imports::Imported;
use super::scalar::Scalar;
use super::types::{Framing, Kind, Member, NodeId, NodeKind, Types};
use super::{EXPANDED_BYTES_MAX, NAME_BYTES_MAX};
use crate::SchemaError;

/// Each is a scope in which names are looked up.
const PACKAGE_PARTS_MAX: usize = 32;

pub(super) struct Linked {
    pub(super) types: Types,
    /// The full name of something that the file defines, although it was defined already.
    pub(super) duplicate: Option<String>,
    /// Whether the type of any field, also in an import, is undefined.
    pub(super) has_unknown_type: bool,
}

pub(super) fn link(file: &File, imported: &Imported) -> Result<Linked, SchemaError> {
    let mut linker = Linker {
        types: Types::new(),
        pending: Vec::new(),
        extends: Vec::new(),
        name_bytes: 0,
        duplicate: None,
    };

    let reexported = imported.reexported_by(file);
    for import in imported.files() {
        let messages = linker.declare_file(import)?;
        if reexported.is_some_and(|it| ptr::eq(it, import)) {
            linker.types.indexed_messages = messages;
        }
    }

    // The file comes last, so that its definitions replace those of its imports.
    linker.duplicate = None;
    linker.types.messages = linker.declare_file(file)?;
    if reexported.is_none() {
        linker.types.indexed_messages = linker.types.messages.clone();
    }

    linker.count_extendees()?;

    let mut has_unknown_type = false;
    for pending in mem::take(&mut linker.pending) {
        linker.define(&pending)?;
        has_unknown_type |=
            linker.types[pending.id].fields.iter().any(|it| it.kind == Kind::Unknown);
    }
    Ok(Linked { types: linker.types, duplicate: linker.duplicate, has_unknown_type })
}

struct Linker<'a> {
    types: Types,
    pending: Vec<Pending<'a>>,
    extends: Vec<ScopedExtend<'a>>,
    /// The total length of the full names of all definitions and references.
    name_bytes: usize,
    duplicate: Option<String>,
}

/// A node whose fields are not resolved yet.
struct Pending<'a> {
    id: NodeId,
    features: Features,
    source: Source<'a>,
}

struct ScopedExtend<'a> {
    scope: NodeId,
    extend: &'a Extend,
}

enum Source<'a> {
    Message(&'a Message),
    MapEntry { key: &'a str, value: &'a str },
    Extension(&'a Field),
}

impl<'a> Linker<'a> {
    /// Sets the package, and returns the top-level messages.
    fn declare_file(&mut self, file: &'a File) -> Result<Vec<NodeId>, SchemaError> {
        if file.package.split('.').count() > PACKAGE_PARTS_MAX {
            return Err(SchemaError::TooLarge(format!(
                "a package has more than {PACKAGE_PARTS_MAX} parts"
            )));
        }

        let mut scope = Types::ROOT;
        for part in file.package.split('.').filter(|it| !it.is_empty()) {
            scope = match self.types.child(scope, part) {
                Some(id) => id,
                None => self.add(scope, part, NodeKind::Package)?,
            };
        }
        self.types.package = scope;

        let features = Features::of(file.syntax).with(&file.options);
        self.declare_enums(scope, &file.enums)?;
        self.declare_extends(scope, &file.extends, features)?;
        file.messages.iter().map(|it| self.declare_message(scope, it, features)).collect()
    }

    fn declare_message(
        &mut self,
        scope: NodeId,
        message: &'a Message,
        features: Features,
    ) -> Result<NodeId, SchemaError> {
        let kind = if message.is_map_entry() { NodeKind::MapEntry } else { NodeKind::Message };
        let id = self.add(scope, &message.name, kind)?;
        let features = features.with(&message.options);
        self.pending.push(Pending { id, features, source: Source::Message(message) });

        for field in message.all_fields() {
            self.declare_implied(id, field, features)?;
        }
        for nested in &message.messages {
            let nested = self.declare_message(id, nested, features)?;
            self.types[id].messages.push(nested);
        }

        self.declare_enums(id, &message.enums)?;
        self.declare_extends(id, &message.extends, features)?;
        Ok(id)
    }

    /// Declares the message that a map or a group implies.
    fn declare_implied(
        &mut self,
        scope: NodeId,
        field: &'a Field,
        features: Features,
    ) -> Result<(), SchemaError> {
        let id = match &field.field_type {
            FieldType::Named(_) => return Ok(()),
            FieldType::Group(group) => self.declare_message(scope, group, features)?,
            FieldType::Map { key, value } => {
                let id = self.add(scope, &field.entry_name(), NodeKind::MapEntry)?;
                let features = features.with(&field.options);
                self.pending.push(Pending {
                    id,
                    features,
                    source: Source::MapEntry { key, value },
                });
                id
            }
        };

        self.types[id].is_implied = true;
        self.types[scope].implied_messages += 1;
        Ok(())
    }

    fn declare_enums(&mut self, scope: NodeId, enums: &[Enum]) -> Result<(), SchemaError> {
        for enumeration in enums {
            let id = self.add(scope, &enumeration.name, NodeKind::Enum)?;
            self.types[id].values =
                enumeration.values.iter().map(|it| (it.name.clone(), it.number)).collect();
        }
        Ok(())
    }

    fn declare_extends(
        &mut self,
        scope: NodeId,
        extends: &'a [Extend],
        features: Features,
    ) -> Result<(), SchemaError> {
        for extend in extends {
            self.extends.push(ScopedExtend { scope, extend });

            for field in &extend.fields {
                self.declare_implied(scope, field, features)?;
                let id = self.add(scope, &field.name, NodeKind::Extension)?;
                self.pending.push(Pending { id, features, source: Source::Extension(field) });
            }
        }
        Ok(())
    }

    fn add(&mut self, scope: NodeId, name: &str, kind: NodeKind) -> Result<NodeId, SchemaError> {
        let is_duplicate = self.types.child(scope, name).is_some();
        let id = self.types.add(scope, name, kind);

        let full_name = &self.types[id].full_name;
        if full_name.len() > NAME_BYTES_MAX {
            let message =
                format!("the full name {full_name:.60}... is longer than {NAME_BYTES_MAX} bytes");
            return Err(SchemaError::TooLarge(message));
        }
        if is_duplicate {
            self.duplicate = Some(full_name.clone());
        }

        self.count_name(Some(id))?;
        Ok(id)
    }

    /// A descriptor repeats the extended type in every field. Resolving it can take thousands of lookups, so that
    /// happens once for each block.
    fn count_extendees(&mut self) -> Result<(), SchemaError> {
        for ScopedExtend { scope, extend } in mem::take(&mut self.extends) {
            let id = self.types.resolve(scope, &extend.extendee).node();
            let name = id.map_or(&extend.extendee, |id| &self.types[id].full_name);
            self.count_name_bytes(name.len() * extend.fields.len())?;
        }
        Ok(())
    }

    fn count_name(&mut self, id: Option<NodeId>) -> Result<(), SchemaError> {
        self.count_name_bytes(id.map_or(0, |id| self.types[id].full_name.len()))
    }

    fn count_name_bytes(&mut self, bytes: usize) -> Result<(), SchemaError> {
        self.name_bytes += bytes;
        if self.name_bytes > EXPANDED_BYTES_MAX {
            let message = format!(
                "the full names of the types and their uses exceed {EXPANDED_BYTES_MAX} bytes"
            );
            return Err(SchemaError::TooLarge(message));
        }
        Ok(())
    }

    fn define(&mut self, pending: &Pending<'_>) -> Result<(), SchemaError> {
        let Pending { id, features, .. } = *pending;
        let outer = self.types[id].parent.unwrap_or(Types::ROOT);

        let mut members = match pending.source {
            Source::Message(message) => {
                self.types[id].oneofs = message.oneofs.iter().map(|it| it.name.clone()).collect();
                self.members(id, message, features)
            }
            Source::MapEntry { key, value } => Field::of_map_entry(key, value)
                .iter()
                .map(|it| self.member(id, it, features))
                .collect(),
            Source::Extension(field) => vec![self.member(outer, field, features)],
        };

        for (position, member) in members.iter_mut().enumerate() {
            self.count_name(member.kind.node())?;
            member.position = position;
        }
        // Of a stored schema's fields with one number, only one can be found.
        members.sort_by_key(|it| it.number);
        members.dedup_by_key(|it| it.number);

        let node = &mut self.types[id];
        for member in members.iter_mut().filter(|it| it.label == Some(Label::Required)) {
            member.required_index = Some(node.required_fields);
            node.required_fields += 1;
        }
        node.fields = members;
        Ok(())
    }

    fn members(&self, id: NodeId, message: &Message, features: Features) -> Vec<Member> {
        let mut members: Vec<Member> =
            message.fields.iter().map(|it| self.member(id, it, features)).collect();

        for (index, oneof) in message.oneofs.iter().enumerate() {
            let features = features.with(&oneof.options);
            let member = |field| Member { oneof: Some(index), ..self.member(id, field, features) };
            members.extend(oneof.fields.iter().map(member));
        }
        members
    }

    fn member(&self, scope: NodeId, field: &Field, features: Features) -> Member {
        let features = features.with(&field.options);
        let kind = self.types.field_kind(scope, field);
        let type_name = match &field.field_type {
            FieldType::Named(name) => name.clone(),
            FieldType::Group(group) => group.name.clone(),
            FieldType::Map { key, value } => format!("map<{key}, {value}>"),
        };

        Member {
            name: field.name.clone(),
            number: field.number,
            position: 0,
            label: field.label.or_else(|| features.is_required.then_some(Label::Required)),
            kind,
            type_name,
            oneof: None,
            required_index: None,
            default: field.default.as_ref().and_then(|it| self.types.default_text(kind, it)),
            framing: self.framing(scope, field, kind, features),
            requires_utf8: features.requires_utf8 && kind == Kind::Scalar(Scalar::String),
        }
    }

    fn framing(&self, scope: NodeId, field: &Field, kind: Kind, features: Features) -> Framing {
        let Kind::Message(id) = kind else { return Framing::Length };
        let message = &self.types[id];

        if self.types[scope].kind == NodeKind::MapEntry {
            Framing::Length
        } else if field.is_group() || features.is_delimited {
            Framing::Group
        } else if features.syntax.is_proto2()
            && message.parent == Some(scope)
            && message.name().to_ascii_lowercase() == field.name
        {
            Framing::Either
        } else {
            Framing::Length
        }
    }
}

/// The features of editions that affect the wire format. Each scope inherits them.
#[derive(Clone, Copy)]
struct Features {
    syntax: Syntax,
    is_required: bool,
    is_delimited: bool,
    requires_utf8: bool,
}

impl Features {
    fn of(syntax: Syntax) -> Self {
        Self { syntax, is_required: false, is_delimited: false, requires_utf8: !syntax.is_proto2() }
    }

    fn with(mut self, options: &[Setting]) -> Self {
        if !self.syntax.is_edition() {
            return self;
        }

        for setting in options.iter().filter(|it| it.key.is("features")) {
            let Value::Map(entries) = setting.nested_value() else { continue };
            for entry in entries {
                let word = entry.value.word();
                match entry.key.name.as_str() {
                    "field_presence" => self.is_required = word == Some("LEGACY_REQUIRED"),
                    "message_encoding" => self.is_delimited = word == Some("DELIMITED"),
                    "utf8_validation" => self.requires_utf8 = word != Some("NONE"),
                    _ => {}
                }
            }
        }
        self
    }
}
