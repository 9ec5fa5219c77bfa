//! Prints types as Java Avro does, byte for byte: ids and GUIDs depend on the text.

use std::collections::HashSet;
use std::fmt::Display;

use super::defaults;
use super::document::{Json, Member, Quoted, find_str, java_order, sorted_members};
use super::logical::Logical;
use super::model::{Declaration, Field, Kind, Type, TypeId, Types};
use super::names::Name;

/// Java's code generator adds this property to strings and maps.
const STRING_HINT: &str = "avro.java.string";
/// Java ignores the logical type of a type with one of these properties.
const CLASS_HINTS: &[&str] = &[STRING_HINT, "java-class", "java-key-class", "java-element-class"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    Stored,
    Normalized,
    /// Normalized, and without [`STRING_HINT`].
    LookupKey,
}

/// Defines each named type at its first use, unless its full name is among `known`.
pub(super) fn render(types: &Types, root: TypeId, known: &HashSet<String>, style: Style) -> String {
    let defined = known.iter().map(String::as_str).collect();
    let mut renderer = Renderer { types, style, defined, output: String::new(), stack: Vec::new() };

    renderer.stack.push(Piece::Type { id: root, namespace: "" });
    while let Some(piece) = renderer.stack.pop() {
        match piece {
            Piece::Text(text) => renderer.output.push_str(&text),
            Piece::Type { id, namespace } => renderer.start_type(types.get(id), namespace),
        }
    }
    renderer.output
}

struct Renderer<'a> {
    types: &'a Types,
    style: Style,
    defined: HashSet<&'a str>,
    output: String,
    /// What remains to be written, last piece first. A chain of named types can be too long for recursion.
    stack: Vec<Piece<'a>>,
}

enum Piece<'a> {
    Text(String),
    Type { id: TypeId, namespace: &'a str },
}

impl<'a> Renderer<'a> {
    /// Writes a type up to its first nested type, and leaves the rest on the stack.
    fn start_type(&mut self, current: &'a Type, namespace: &'a str) {
        if let Some(declaration) = &current.declaration {
            return self.start_named(current, declaration, namespace);
        }

        let keyword = current.kind.keyword();
        let properties = self.type_properties(current);
        match &current.kind {
            Kind::Union(branches) => self.start_union(branches, namespace),
            Kind::Array(id) | Kind::Map(id) => {
                let key = if keyword == "array" { "items" } else { "values" };
                self.output.push_str(&format!(r#"{{"type":"{keyword}","{key}":"#));
                self.stack.push(Piece::Text(properties + "}"));
                self.stack.push(Piece::Type { id: *id, namespace });
            }
            _ if properties.is_empty() => self.output.push_str(&Quoted(keyword).to_string()),
            _ => self.output.push_str(&format!(r#"{{"type":"{keyword}"{properties}}}"#)),
        }
    }

    fn start_union(&mut self, branches: &[TypeId], namespace: &'a str) {
        self.output.push('[');
        self.stack.push(Piece::Text("]".to_owned()));

        for (index, id) in branches.iter().enumerate().rev() {
            self.stack.push(Piece::Type { id: *id, namespace });
            if index > 0 {
                self.stack.push(Piece::Text(",".to_owned()));
            }
        }
    }

    fn start_named(&mut self, current: &'a Type, declaration: &'a Declaration, namespace: &str) {
        let name = &declaration.name;
        if !self.defined.insert(name.full()) {
            return self.output.push_str(&Quoted(name.relative_to(namespace)).to_string());
        }

        self.write_header(current, declaration, namespace);
        let end = self.type_properties(current) + &self.type_aliases(declaration) + "}";
        self.stack.push(Piece::Text(end));

        match &current.kind {
            Kind::Record(record) => self.start_fields(&record.fields, name.namespace()),
            Kind::Fixed(size) => push_member(&mut self.output, "size", size),
            Kind::Enum(values) => {
                let symbols = string_array(values.symbols.iter().map(String::as_str).collect());
                push_member(&mut self.output, "symbols", &symbols);
                if let Some(default) = &values.default {
                    push_member(&mut self.output, "default", &Quoted(default));
                }
            }
            _ => {}
        }
    }

    fn write_header(&mut self, current: &Type, declaration: &Declaration, namespace: &str) {
        let Declaration { name, doc, .. } = declaration;
        let is_stored = self.style == Style::Stored;
        let keyword = match &current.kind {
            Kind::Record(record) if record.is_error && is_stored => "error",
            kind => kind.keyword(),
        };

        self.output.push_str(&format!(r#"{{"type":"{keyword}""#));
        push_member(&mut self.output, "name", &Quoted(name.simple()));
        if name.namespace() != namespace {
            push_member(&mut self.output, "namespace", &Quoted(name.namespace()));
        }
        if let Some(doc) = doc
            && (is_stored || !doc.is_empty())
        {
            push_member(&mut self.output, "doc", &Quoted(doc));
        }
    }

    fn start_fields(&mut self, fields: &[Field], namespace: &'a str) {
        self.output.push_str(r#","fields":["#);
        self.stack.push(Piece::Text("]".to_owned()));

        for (index, field) in fields.iter().enumerate().rev() {
            let separator = if index == 0 { "" } else { "," };
            let start = format!(r#"{separator}{{"name":{},"type":"#, Quoted(&field.name));

            self.stack.push(Piece::Text(self.field_end(field)));
            self.stack.push(Piece::Type { id: field.type_id, namespace });
            self.stack.push(Piece::Text(start));
        }
    }

    /// What follows the field's type.
    fn field_end(&self, field: &Field) -> String {
        let mut text = String::new();
        if let Some(doc) = &field.doc {
            push_member(&mut text, "doc", &Quoted(doc));
        }

        match &field.default {
            Some(value) if self.style == Style::Stored => push_member(&mut text, "default", value),
            Some(value) => {
                let value = defaults::normalize(self.types, value, field.type_id);
                push_member(&mut text, "default", &value);
            }
            None => {}
        }
        if let Some(order) = field.order {
            push_member(&mut text, "order", &Quoted(order));
        }

        let mut aliases: Vec<&str> = field.aliases.iter().map(String::as_str).collect();
        if self.style != Style::Stored {
            aliases.sort_by(|left, right| java_order(left, right));
        }
        text + &aliases_member(aliases) + &self.properties(&field.properties, &[]) + "}"
    }

    fn type_aliases(&self, declaration: &Declaration) -> String {
        let mut aliases: Vec<&Name> = declaration.aliases.iter().collect();
        if self.style != Style::Stored {
            aliases.sort_by(|left, right| java_order(left.full(), right.full()));
        }

        let namespace = declaration.name.namespace();
        aliases_member(aliases.into_iter().map(|it| it.relative_to(namespace)).collect())
    }

    /// A valid logical type comes first when normalized, and always on a record or an array, which Java copies.
    fn type_properties(&self, current: &Type) -> String {
        let has_class_hint = CLASS_HINTS
            .iter()
            .any(|key| self.keeps(key) && find_str(&current.properties, key).is_some());
        let is_reordered =
            self.style != Style::Stored || matches!(current.kind, Kind::Record(_) | Kind::Array(_));

        let leading: &[&str] = match Logical::of(self.types, current) {
            _ if has_class_hint || !is_reordered => &[],
            None => &[],
            Some(Logical::Plain(_)) => &["logicalType"],
            Some(Logical::Decimal { scale: 0, .. }) => &["logicalType", "precision"],
            Some(Logical::Decimal { .. }) => &["logicalType", "precision", "scale"],
        };
        self.properties(&current.properties, leading)
    }

    /// Prints the properties, each after a comma, starting with the keys in `leading`.
    fn properties(&self, properties: &[Member], leading: &[&str]) -> String {
        let mut ordered = match self.style {
            Style::Stored => properties.to_vec(),
            Style::Normalized | Style::LookupKey => sorted_members(properties),
        };
        ordered
            .sort_by_key(|it| leading.iter().position(|key| *key == it.key).unwrap_or(usize::MAX));

        let mut text = String::new();
        for member in ordered.iter().filter(|it| self.keeps(&it.key)) {
            push_member(&mut text, &member.key, &member.value);
        }
        text
    }

    fn keeps(&self, property: &str) -> bool {
        self.style != Style::LookupKey || property != STRING_HINT
    }
}

fn aliases_member(aliases: Vec<&str>) -> String {
    let mut text = String::new();
    if !aliases.is_empty() {
        push_member(&mut text, "aliases", &string_array(aliases));
    }
    text
}

fn string_array(texts: Vec<&str>) -> Json {
    Json::Array(texts.into_iter().map(|it| Json::String(it.to_owned())).collect())
}

fn push_member(text: &mut String, key: &str, value: &dyn Display) {
    text.push_str(&format!(",{}:{value}", Quoted(key)));
}
