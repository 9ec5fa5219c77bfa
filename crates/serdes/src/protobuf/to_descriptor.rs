//! Writes a `FileDescriptorProto`. The numbers are those of `google/protobuf/descriptor.proto` in the table.

use std::collections::BTreeSet;

use super::ast::{
    Enum, EnumValue, Extend, Field, FieldType, File, ImportKind, Label, Message, Range, Reserved,
    Service, Setting, Syntax, Value,
};
use super::descriptor_options::Target;
use super::types::{Kind, NodeId, Types};
use super::wire::Writer;

const TYPE_GROUP: i32 = 10;
const TYPE_MESSAGE: i32 = 11;
const TYPE_ENUM: i32 = 14;

pub(super) fn encode(file: &File, types: &Types) -> Vec<u8> {
    let encoder = Encoder { types, syntax: file.syntax };
    let scope = types.package;

    // Confluent's name for every file. Clients replace it.
    let mut out = named("default");
    if !file.package.is_empty() {
        out.string(2, &file.package);
    }
    imports(file, &mut out);

    for message in &file.messages {
        out.message(4, &encoder.message(scope, message));
    }
    for field in file.extends.iter().flat_map(|it| &it.fields) {
        encoder.implied_message(scope, field, 4, &mut out);
    }
    for enumeration in &file.enums {
        out.message(5, &encoder.enumeration(enumeration));
    }
    for service in &file.services {
        out.message(6, &encoder.service(scope, service));
    }

    encoder.extends(scope, &file.extends, 7, &mut out);
    Target::FILE.encode(&file.options, &mut out);
    syntax(file.syntax, &mut out);
    out.0
}

fn imports(file: &File, out: &mut Writer) {
    let mut seen = BTreeSet::new();

    // Option imports are last, and so do not shift the indexes.
    for (import, index) in file.imports.iter().filter(|it| seen.insert(&it.path)).zip(0..) {
        out.string(if import.kind == ImportKind::Option { 15 } else { 3 }, &import.path);
        match import.kind {
            ImportKind::Public => out.integer(10, index),
            ImportKind::Weak => out.integer(11, index),
            ImportKind::Plain | ImportKind::Option => {}
        }
    }
}

fn syntax(syntax: Syntax, out: &mut Writer) {
    match syntax {
        Syntax::Unstated => {}
        Syntax::Proto2 => out.string(12, "proto2"),
        Syntax::Proto3 => out.string(12, "proto3"),
        Syntax::Edition2023 | Syntax::Edition2024 => {
            out.string(12, "editions");
            out.integer(14, if syntax == Syntax::Edition2023 { 1000 } else { 1001 });
        }
    }
}

struct Encoder<'a> {
    types: &'a Types,
    syntax: Syntax,
}

impl Encoder<'_> {
    fn message(&self, outer: NodeId, message: &Message) -> Writer {
        let scope = self.types.inner_scope(outer, &message.name);
        let mut out = named(&message.name);
        self.fields(scope, message, &mut out);

        // Implied messages come last, so that message indexes mean the same here as in the text.
        for nested in &message.messages {
            out.message(3, &self.message(scope, nested));
        }
        for field in message.all_fields().chain(message.extends.iter().flat_map(|it| &it.fields)) {
            self.implied_message(scope, field, 3, &mut out);
        }
        for enumeration in &message.enums {
            out.message(4, &self.enumeration(enumeration));
        }

        for statement in &message.extension_ranges {
            for range in &statement.ranges {
                let mut range = half_open_range(*range);
                Target::EXTENSION_RANGE.encode(&statement.options, &mut range);
                out.message(5, &range);
            }
        }
        for item in message.reserved.iter().flatten() {
            match item {
                Reserved::Numbers(range) => out.message(9, &half_open_range(*range)),
                Reserved::Name(name) => out.string(10, name),
            }
        }

        self.extends(scope, &message.extends, 6, &mut out);
        Target::MESSAGE.encode(&message.options, &mut out);
        if let Some(visibility) = message.visibility {
            out.integer(11, visibility as i32);
        }
        out
    }

    /// Each optional field of proto3 is alone in a oneof. These follow the real ones.
    fn fields(&self, scope: NodeId, message: &Message, out: &mut Writer) {
        let mut oneof_count = 0;
        let mut members = Writer::default();
        for oneof in message.oneofs.iter().filter(|it| !it.fields.is_empty()) {
            let mut declaration = named(&oneof.name);
            Target::ONEOF.encode(&oneof.options, &mut declaration);
            out.message(8, &declaration);

            for field in &oneof.fields {
                let mut field = self.field(scope, field);
                field.integer(9, oneof_count);
                members.message(2, &field);
            }
            oneof_count += 1;
        }

        let names =
            message.all_fields().map(|it| &it.name).chain(message.oneofs.iter().map(|it| &it.name));
        let mut names: BTreeSet<String> = names.cloned().collect();
        for field in &message.fields {
            let mut encoded = self.field(scope, field);
            if self.is_proto3_optional(field) {
                out.message(8, &named(&unused_oneof_name(field, &mut names)));
                encoded.integer(9, oneof_count);
                oneof_count += 1;
            }
            out.message(2, &encoded);
        }
        out.0.append(&mut members.0);
    }

    fn field(&self, scope: NodeId, field: &Field) -> Writer {
        let kind = self.types.field_kind(scope, field);
        let label = if matches!(kind, Kind::Map(_)) { Some(Label::Repeated) } else { field.label };
        let mut out = named(&field.name);
        out.integer(3, field.number);
        out.integer(4, label.unwrap_or(Label::Optional) as i32);

        match (kind, &field.field_type) {
            (Kind::Scalar(scalar), _) => out.integer(5, scalar as i32),
            (Kind::Enum(_), _) => out.integer(5, TYPE_ENUM),
            (Kind::Unknown, FieldType::Named(name)) => out.string(6, name),
            (_, FieldType::Group(_)) => out.integer(5, TYPE_GROUP),
            _ => out.integer(5, TYPE_MESSAGE),
        }
        if let Some(name) = self.types.absolute_name(kind) {
            out.string(6, &name);
        }

        if self.syntax != Syntax::Proto3
            && let Some(default) =
                field.default.as_ref().and_then(|it| self.types.default_text(kind, it))
        {
            out.string(7, &default);
        }
        Target::FIELD.encode(&field.options, &mut out);
        if let Some(name) = &field.json_name {
            out.string(10, name);
        }
        if self.is_proto3_optional(field) {
            out.integer(17, 1);
        }
        out
    }

    fn is_proto3_optional(&self, field: &Field) -> bool {
        self.syntax == Syntax::Proto3 && field.label == Some(Label::Optional)
    }

    /// Adds the message that a map or a group implies to the field `number` of `out`.
    fn implied_message(&self, scope: NodeId, field: &Field, number: i32, out: &mut Writer) {
        match &field.field_type {
            FieldType::Named(_) => {}
            FieldType::Group(group) => out.message(number, &self.message(scope, group)),
            FieldType::Map { key, value } => {
                out.message(number, &self.message(scope, &map_entry(field, key, value)))
            }
        }
    }

    fn extends(&self, scope: NodeId, extends: &[Extend], number: i32, out: &mut Writer) {
        for extend in extends {
            let extendee = self.type_name(scope, &extend.extendee);
            for field in &extend.fields {
                let mut field = self.field(scope, field);
                field.string(2, &extendee);
                out.message(number, &field);
            }
        }
    }

    fn enumeration(&self, enumeration: &Enum) -> Writer {
        let mut out = named(&enumeration.name);

        // An open enum must begin with zero, but normalization puts negative values first.
        let mut values: Vec<&EnumValue> = enumeration.values.iter().collect();
        if !self.syntax.is_proto2() && values.first().is_some_and(|it| it.number != 0) {
            values.sort_by_key(|it| it.number != 0);
        }
        for value in values {
            let mut encoded = named(&value.name);
            encoded.integer(2, value.number);
            Target::ENUM_VALUE.encode(&value.options, &mut encoded);
            out.message(2, &encoded);
        }

        Target::ENUM.encode(&enumeration.options, &mut out);
        for item in enumeration.reserved.iter().flatten() {
            match item {
                Reserved::Numbers(range) => out.message(4, &bounds(range.first, range.last())),
                Reserved::Name(name) => out.string(5, name),
            }
        }
        if let Some(visibility) = enumeration.visibility {
            out.integer(6, visibility as i32);
        }
        out
    }

    fn service(&self, scope: NodeId, service: &Service) -> Writer {
        let mut out = named(&service.name);

        for method in &service.methods {
            let mut encoded = named(&method.name);
            encoded.string(2, &self.type_name(scope, &method.request.type_name));
            encoded.string(3, &self.type_name(scope, &method.response.type_name));
            Target::METHOD.encode(&method.options, &mut encoded);

            if method.request.is_stream {
                encoded.integer(5, 1);
            }
            if method.response.is_stream {
                encoded.integer(6, 1);
            }
            out.message(2, &encoded);
        }

        Target::SERVICE.encode(&service.options, &mut out);
        out
    }

    fn type_name(&self, scope: NodeId, name: &str) -> String {
        self.types.absolute_name(self.types.resolve(scope, name)).unwrap_or_else(|| name.to_owned())
    }
}

/// The entry type of a map field. As in protoc, its key and value get the features of the field.
fn map_entry(field: &Field, key: &str, value: &str) -> Message {
    let mut fields = Field::of_map_entry(key, value);
    for member in &mut fields {
        member.options = field.options.iter().filter(|it| it.key.is("features")).cloned().collect();
    }

    let options = vec![Setting::standard("map_entry", Value::Word("true".to_owned()))];
    Message { name: field.entry_name(), options, fields: fields.into(), ..Message::default() }
}

/// protoc's name, or else one with the field's number.
fn unused_oneof_name(field: &Field, names: &mut BTreeSet<String>) -> String {
    let mut name =
        if field.name.starts_with('_') { field.name.clone() } else { format!("_{}", field.name) };
    if names.contains(&name) {
        name = format!("X{name}_{}", field.number.unsigned_abs());
    }

    names.insert(name.clone());
    name
}

fn named(name: &str) -> Writer {
    let mut out = Writer::default();
    out.string(1, name);
    out
}

fn half_open_range(range: Range) -> Writer {
    bounds(range.first, range.last().saturating_add(1))
}

fn bounds(start: i32, end: i32) -> Writer {
    let mut out = Writer::default();
    out.integer(1, start);
    out.integer(2, end);
    out
}
