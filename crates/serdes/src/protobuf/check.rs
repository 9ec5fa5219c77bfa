//! The rules for a new schema. Protobuf's libraries cannot load a schema that breaks them.

use std::collections::BTreeSet;

use super::ast::{
    Enum, Extend, FIELD_NUMBER_MAX, Field, FieldType, File, Label, Message, Range, Reserved,
    Service, Syntax,
};
use super::imports::Imported;
use super::link::Linked;
use super::scalar::Scalar;
use super::types::{Kind, NodeId, Types};

/// Returns the first broken rule.
pub(super) fn check(file: &File, imported: &Imported, linked: &Linked) -> Result<(), String> {
    if let Some(import) = file.imports.iter().find(|it| !imported.contains(&it.path)) {
        return Err(format!(
            "the import \"{}\" is not built in; register it, and add a reference with this name",
            import.path
        ));
    }
    if let Some(name) = &linked.duplicate {
        return Err(format!("{name} is defined twice, in the schema or in an import"));
    }

    let checker = Checker { types: &linked.types, syntax: file.syntax };
    let scope = linked.types.package;
    checker.definitions(scope, &file.messages, &file.enums, &file.extends)?;
    file.services.iter().try_for_each(|it| checker.service(scope, it))
}

struct Checker<'a> {
    types: &'a Types,
    syntax: Syntax,
}

impl Checker<'_> {
    fn definitions(
        &self,
        scope: NodeId,
        messages: &[Message],
        enums: &[Enum],
        extends: &[Extend],
    ) -> Result<(), String> {
        for message in messages {
            self.message(scope, message)?;
        }
        for enumeration in enums {
            let name = &self.types[self.types.inner_scope(scope, &enumeration.name)].full_name;
            self.enumeration(enumeration).map_err(|rule| format!("enum {name}: {rule}"))?;
        }
        extends.iter().try_for_each(|it| self.extend(scope, it))
    }

    fn message(&self, outer: NodeId, message: &Message) -> Result<(), String> {
        let scope = self.types.inner_scope(outer, &message.name);
        let locate = |rule| format!("message {}: {rule}", self.types[scope].full_name);
        self.fields(scope, message).map_err(locate)?;
        self.oneofs(scope, message).map_err(locate)?;

        if message.is_map_entry() {
            self.spelled_out_entry(scope, message).map_err(locate)?;
        }
        message.all_fields().try_for_each(|it| self.group(scope, it))?;
        self.definitions(scope, &message.messages, &message.enums, &message.extends)
    }

    fn group(&self, scope: NodeId, field: &Field) -> Result<(), String> {
        match &field.field_type {
            FieldType::Group(group) => self.message(scope, group),
            _ => Ok(()),
        }
    }

    fn fields(&self, scope: NodeId, message: &Message) -> Result<(), String> {
        let extension_ranges = message.extension_ranges.iter().flat_map(|it| &it.ranges);
        let mut taken = Taken::new(&message.reserved, extension_ranges.copied().collect())?;
        if taken.ranges.iter().any(|it| it.first < 1 || it.last() > FIELD_NUMBER_MAX) {
            return Err(format!("a range must be within 1 to {FIELD_NUMBER_MAX}"));
        }

        let mut numbers = BTreeSet::new();
        for field in message.all_fields() {
            let locate = |rule| format!("field {}: {rule}", field.name);
            self.field(scope, field).map_err(locate)?;
            taken.claim(&field.name, field.number).map_err(locate)?;

            if !numbers.insert(field.number) {
                return Err(locate(format!("another field has the number {}", field.number)));
            }
        }

        for field in &message.fields {
            self.label(field).map_err(|rule| format!("field {}: {rule}", field.name))?;
        }
        Ok(())
    }

    fn oneofs(&self, scope: NodeId, message: &Message) -> Result<(), String> {
        let mut names: BTreeSet<&str> = message.all_fields().map(|it| it.name.as_str()).collect();

        for oneof in &message.oneofs {
            let rule = if oneof.fields.is_empty() {
                "it needs a field"
            } else if !names.insert(&oneof.name) {
                "a field or another oneof has this name"
            } else if oneof.fields.iter().any(|it| self.is_map(scope, it)) {
                "it cannot contain a map"
            } else {
                continue;
            };
            return Err(format!("oneof {}: {rule}", oneof.name));
        }
        Ok(())
    }

    /// Normalization replaces such a message by `map<key, value>`, which must lose nothing.
    fn spelled_out_entry(&self, scope: NodeId, message: &Message) -> Result<(), String> {
        let node = &self.types[scope];
        let is_plain = node.children.is_empty() && node.fields.len() == 2;
        if !is_plain || message.fields.iter().any(|it| it.label == Some(Label::Repeated)) {
            return Err("a map entry must have only a singular key and value".to_owned());
        }
        self.map(scope)
    }

    fn field(&self, scope: NodeId, field: &Field) -> Result<(), String> {
        if !(1..=FIELD_NUMBER_MAX).contains(&field.number)
            || (19_000..20_000).contains(&field.number)
        {
            return Err(format!(
                "the number must be from 1 to {FIELD_NUMBER_MAX}, but not 19000 to 19999"
            ));
        }

        let kind = self.types.field_kind(scope, field);
        match (&field.field_type, kind) {
            (FieldType::Named(name), Kind::Unknown) => return Err(undefined(name)),
            (FieldType::Named(name), Kind::Map(id))
                if field.label != Some(Label::Repeated) || self.types[id].is_implied =>
            {
                return Err(format!(
                    "{name} is the entry type of a map; write map<key, value> instead"
                ));
            }
            (FieldType::Map { .. }, Kind::Map(id)) => self.map(id)?,
            (FieldType::Group(_), _) if !self.syntax.is_proto2() => {
                return Err("only proto2 has groups; use a nested message".to_owned());
            }
            _ => {}
        }

        let Some(default) = &field.default else { return Ok(()) };
        if self.syntax == Syntax::Proto3 || field.label == Some(Label::Repeated) {
            return Err("a proto3 or repeated field cannot have a default".to_owned());
        }
        let text = self.types.default_text(kind, default);
        text.map(drop).ok_or_else(|| "the default is not a value of the field's type".to_owned())
    }

    fn map(&self, entry: NodeId) -> Result<(), String> {
        for member in &self.types[entry].fields {
            let is_key = matches!(member.kind, Kind::Scalar(it) if it == Scalar::String || it.range().is_some());
            match member.kind {
                _ if member.number == 1 && !is_key => {
                    return Err(
                        "the key of a map must be an integer, a bool or a string".to_owned()
                    );
                }
                Kind::Map(_) => return Err("the value of a map cannot be a map".to_owned()),
                Kind::Unknown => return Err(undefined(&member.type_name)),
                _ => {}
            }
        }
        Ok(())
    }

    fn label(&self, field: &Field) -> Result<(), &'static str> {
        let is_map = matches!(field.field_type, FieldType::Map { .. });
        match field.label {
            Some(_) if is_map => Err("a map cannot have a label"),
            None if !is_map && self.syntax.is_proto2() => Err(
                "proto2 needs the label optional, required or repeated; for proto3, begin with syntax = \"proto3\";",
            ),
            Some(Label::Required) if !self.syntax.is_proto2() => {
                Err("only proto2 has the label required")
            }
            Some(Label::Optional) if self.syntax.is_edition() => {
                Err("editions have no label optional")
            }
            _ => Ok(()),
        }
    }

    fn is_map(&self, scope: NodeId, field: &Field) -> bool {
        matches!(self.types.field_kind(scope, field), Kind::Map(_))
    }

    fn enumeration(&self, enumeration: &Enum) -> Result<(), String> {
        if enumeration.values.is_empty() {
            return Err("it needs a value".to_owned());
        }
        // protoc wants zero first, but normalization puts negative values before it.
        if self.syntax == Syntax::Proto3 && enumeration.values.iter().all(|it| it.number != 0) {
            return Err("proto3 needs a value with the number 0".to_owned());
        }

        let mut taken = Taken::new(&enumeration.reserved, Vec::new())?;
        for value in &enumeration.values {
            taken
                .claim(&value.name, value.number)
                .map_err(|rule| format!("value {}: {rule}", value.name))?;
        }
        Ok(())
    }

    fn extend(&self, scope: NodeId, extend: &Extend) -> Result<(), String> {
        let locate = |rule| format!("extend {}: {rule}", extend.extendee);
        self.message_type(scope, &extend.extendee).map_err(locate)?;

        for field in &extend.fields {
            let locate = |rule: &str| locate(format!("field {}: {rule}", field.name));
            if self.is_map(scope, field) {
                return Err(locate("an extension cannot be a map"));
            }

            self.field(scope, field).map_err(|rule| locate(&rule))?;
            self.label(field).map_err(locate)?;
            self.group(scope, field)?;
        }
        Ok(())
    }

    fn service(&self, scope: NodeId, service: &Service) -> Result<(), String> {
        for method in &service.methods {
            for argument in [&method.request, &method.response] {
                self.message_type(scope, &argument.type_name)
                    .map_err(|rule| format!("method {}.{}: {rule}", service.name, method.name))?;
            }
        }
        Ok(())
    }

    fn message_type(&self, scope: NodeId, name: &str) -> Result<(), String> {
        match self.types.resolve(scope, name) {
            Kind::Message(_) => Ok(()),
            Kind::Unknown => Err(undefined(name)),
            _ => Err(format!("{name} is not a message")),
        }
    }
}

fn undefined(type_name: &str) -> String {
    format!("the type {type_name} is not defined; define it, or import its file")
}

/// The names and numbers that a field or an enum value cannot have.
struct Taken<'a> {
    names: BTreeSet<&'a str>,
    /// Sorted and disjoint.
    ranges: Vec<Range>,
}

impl<'a> Taken<'a> {
    fn new(reserved: &'a [Vec<Reserved>], mut ranges: Vec<Range>) -> Result<Self, String> {
        let mut names = BTreeSet::new();
        for item in reserved.iter().flatten() {
            match item {
                Reserved::Numbers(range) => ranges.push(*range),
                Reserved::Name(name) => names.extend([name.as_str()]),
            }
        }
        ranges.sort();

        let mut previous_last = None;
        for range in &ranges {
            if range.last() < range.first || previous_last >= Some(range.first) {
                return Err(format!(
                    "the range from {} is empty, or overlaps another",
                    range.first
                ));
            }
            previous_last = Some(range.last());
        }
        Ok(Self { names, ranges })
    }

    fn claim(&mut self, name: &'a str, number: i32) -> Result<(), String> {
        if !self.names.insert(name) {
            return Err("the name is reserved, or used twice".to_owned());
        }

        let range = self.ranges.get(self.ranges.partition_point(|it| it.last() < number));
        if range.is_some_and(|it| it.first <= number) {
            return Err(format!("the number {number} is reserved"));
        }
        Ok(())
    }
}
