//! Resolves references to the stored schemas that a parser needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_serdes::limits::{IMPORTED_BYTES_MAX, IMPORTS_MAX};
use ottla_serdes::{Import, Origin, Schema};

use crate::error::{ApiError, code, fail};
use crate::schema::{Content, Reference};
use crate::{State, StoredSchema, names};

/// The direct and indirect references of a schema, each after those that it references itself.
#[derive(Default)]
pub(crate) struct Imports {
    entries: Vec<Entry>,
    pub(crate) bytes: usize,
}

struct Entry {
    name: String,
    schema: Arc<StoredSchema>,
}

struct Resolver<'a> {
    state: &'a State,
    /// The first reference of each name wins, which also ends cycles.
    names: BTreeSet<&'a str>,
    imports: Imports,
}

impl Imports {
    pub(crate) fn resolve(
        state: &State,
        context: &str,
        references: &[Reference],
    ) -> Result<Self, ApiError> {
        let mut resolver = Resolver { state, names: BTreeSet::new(), imports: Self::default() };

        resolver.visit(context, references)?;
        Ok(resolver.imports)
    }

    pub(crate) fn parse(&self, content: &Content, origin: Origin) -> Result<Schema, ApiError> {
        let imports: Vec<Import<'_>> =
            self.entries.iter().map(|it| Import::new(&it.name, it.schema.text())).collect();

        Ok(Schema::parse(content.schema_type()?, &content.text, &imports, origin)?)
    }

    /// Whether both resolved to the very same stored schemas.
    pub(crate) fn is_identical(&self, other: &Self) -> bool {
        let mut pairs = self.entries.iter().zip(&other.entries);

        self.entries.len() == other.entries.len()
            && pairs.all(|(left, right)| {
                left.name == right.name && Arc::ptr_eq(&left.schema, &right.schema)
            })
    }
}

impl<'a> Resolver<'a> {
    /// Recurses at most [`IMPORTS_MAX`] deep, because each level adds a name.
    fn visit(&mut self, context: &str, references: &'a [Reference]) -> Result<(), ApiError> {
        for reference in references {
            if !self.names.insert(&reference.name) {
                continue;
            }

            let subject = names::qualify(context, &reference.subject);
            let version = self.state.version(&subject, reference.version, true);
            let schema = &version.ok_or_else(|| missing_reference(reference))?.schema;

            self.imports.bytes += schema.bytes;
            if self.names.len() > IMPORTS_MAX || self.imports.bytes > IMPORTED_BYTES_MAX {
                let limits = format!("{IMPORTS_MAX} schemas or {IMPORTED_BYTES_MAX} bytes");
                let message = format!("the direct and indirect references exceed {limits}");
                return fail(code::TOO_LARGE, message);
            }

            self.visit(&schema.context, &schema.content.references)?;
            self.imports
                .entries
                .push(Entry { name: reference.name.clone(), schema: schema.clone() });
        }
        Ok(())
    }
}

pub(crate) fn missing_reference(reference: &Reference) -> ApiError {
    let Reference { name, subject, version } = reference;
    let message = format!(
        "the reference {name:?} names version {version} of subject {subject:?}, which does not exist \
         or is deleted; register it first"
    );

    ApiError::new(code::INVALID_SCHEMA, message)
}
