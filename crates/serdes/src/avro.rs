//! Avro schemas, with the behaviour of Confluent's registry on Java Avro 1.12.

mod compare;
mod defaults;
mod document;
mod logical;
mod message;
mod model;
mod names;
mod parse;
mod redefinition;
mod render;
mod resolution;
mod validate;
mod warnings;

use std::collections::HashSet;

use self::model::{Kind, TypeId, Types};
use self::parse::Parser;
use self::render::Style;
use crate::limits::TEXT_BYTES_MAX;
use crate::memory::heap_size_of_fields;
use crate::{Budget, Comparison, Import, Origin, PayloadError, SchemaError, TooComplex};

#[derive(Debug)]
pub(crate) struct AvroSchema {
    types: Types,
    root: TypeId,
    /// The full names of the imports' top-level types. The stored text defines all other types that it uses.
    imported_names: HashSet<String>,
}

impl AvroSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import<'_>],
        origin: Origin,
    ) -> Result<Self, SchemaError> {
        let schema = Self::parse_with_imports(text, imports, origin)?;

        if origin == Origin::New {
            check_storable(&schema.render(), imports)?;
            check_storable(&schema.normalize(), imports)?;
        }
        Ok(schema)
    }

    fn parse_with_imports(
        text: &str,
        imports: &[Import<'_>],
        origin: Origin,
    ) -> Result<Self, SchemaError> {
        let mut parser = Parser::new();
        let mut import_roots = Vec::new();
        for import in imports {
            let root = parser.parse(import.text, Origin::Stored).map_err(|error| {
                message::within(&format!("reference {}", message::quote(import.name)), error)
            })?;
            import_roots.push(root);
        }

        let root = parser.parse(text, origin)?;
        let types = parser.into_types();
        let imported_names = import_roots
            .into_iter()
            .filter_map(|id| types.get(id).name())
            .map(|name| name.full().to_owned())
            .collect();
        Ok(Self { types, root, imported_names })
    }

    pub(crate) fn render(&self) -> String {
        render::render(&self.types, self.root, &self.imported_names, Style::Stored)
    }

    pub(crate) fn normalize(&self) -> String {
        render::render(&self.types, self.root, &self.imported_names, Style::Normalized)
    }

    pub(crate) fn format(&self, format: &str) -> Option<String> {
        if format != "resolved" {
            return None;
        }
        Some(render::render(&self.types, self.root, &HashSet::new(), Style::Stored))
    }

    pub(crate) fn lookup_key(&self) -> String {
        render::render(&self.types, self.root, &HashSet::new(), Style::LookupKey)
    }

    /// Java's name strategies accept only records. Python's name any other type but a union after its `type`.
    pub(crate) fn record_name(&self) -> Option<&str> {
        let root = self.types.get(self.root);
        match root.kind {
            Kind::Union(_) => None,
            _ => Some(root.full_name()),
        }
    }

    pub(crate) fn compare_as_reader(
        &self,
        writer: &Self,
        budget: &mut Budget,
    ) -> Result<Comparison, TooComplex> {
        compare::compare(self, writer, budget)
    }

    pub(crate) fn validate(&self, payload: &[u8], budget: &mut Budget) -> Result<(), PayloadError> {
        validate::validate(&self.types, self.root, payload, budget)
    }
}

/// Checks that a rendered text can be parsed again. It can be longer and deeper than the original, because it defines
/// each type at its first use.
fn check_storable(text: &str, imports: &[Import<'_>]) -> Result<(), SchemaError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(SchemaError::TooLarge(format!(
            "the schema has {} bytes in its stored form; the limit is {TEXT_BYTES_MAX}",
            text.len()
        )));
    }

    AvroSchema::parse_with_imports(text, imports, Origin::Stored).map(drop).map_err(|error| {
        message::within("the stored form, which defines each type at its first use", error)
    })
}

heap_size_of_fields! {
    AvroSchema { types, imported_names }
}
