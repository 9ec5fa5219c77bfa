//! JSON Schema, drafts 4, 6, 7, 2019-09 and 2020-12.
//!
//! A schema and its imports are parsed into flat documents, and compiled into one graph of subschemas, in which a
//! `$ref` is an edge. Comparison and validation work on that graph.

mod compatibility;
mod compiler;
mod decimal;
mod document;
mod ecma;
mod graph;
mod keywords;
mod parser;
mod path;
mod pattern;
mod render;
mod resolver;
mod uri;
mod validator;
mod vocabulary;

use self::document::{Document, Value};
use self::graph::{Graph, NodeId};
use self::parser::ParseError;
use self::path::Quoted;
use self::render::Style;
use crate::limits::{DEPTH_MAX, TEXT_BYTES_MAX};
use crate::memory::heap_size_of_fields;
use crate::{Budget, Comparison, Import, Origin, PayloadError, Policy, SchemaError, TooComplex};

/// The bytes of text that cost one step of a [`Budget`].
const BYTES_PER_STEP: usize = 64;

#[derive(Debug)]
pub(crate) struct JsonSchema {
    graph: Graph,
    title: Option<String>,
}

impl JsonSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import<'_>],
        origin: Origin,
    ) -> Result<Self, SchemaError> {
        let own = parse_document(text, "the schema")?;
        let title = own.root().get("title").and_then(Value::as_str).map(String::from);

        let mut documents = vec![own];
        for import in imports {
            let subject = format!("the referenced schema {}", Quoted(import.name));
            documents.push(parse_document(import.text, &subject)?);
        }

        Ok(Self { graph: compiler::compile(documents, imports, origin)?, title })
    }

    pub(crate) fn render(&self) -> String {
        self.write(Style::Stored)
    }

    pub(crate) fn normalize(&self) -> String {
        self.write(Style::Normalized)
    }

    pub(crate) fn record_name(&self) -> Option<&str> {
        self.title.as_deref()
    }

    pub(crate) fn compare_as_reader(
        &self,
        writer: &Self,
        policy: Policy,
        budget: &mut Budget,
    ) -> Result<Comparison, TooComplex> {
        let compiled_bytes =
            || self.graph.patterns.compiled_bytes() + writer.graph.patterns.compiled_bytes();
        let bytes_before = compiled_bytes();
        let comparison = compatibility::compare(&self.graph, &writer.graph, policy, budget)?;

        // One request compares many versions, each of which can have short patterns with large automata.
        budget.spend((compiled_bytes() - bytes_before) / BYTES_PER_STEP)?;
        Ok(comparison)
    }

    pub(crate) fn validate(&self, payload: &[u8], budget: &mut Budget) -> Result<(), PayloadError> {
        validator::validate(&self.graph, payload, budget)
    }

    fn write(&self, style: Style) -> String {
        let root = self.graph.source(NodeId::ROOT);
        root.map(|it| render::to_string(it, style)).unwrap_or_default()
    }
}

/// Returns the document of the rendered text, which has no duplicate keys.
fn parse_document(text: &str, subject: &str) -> Result<Document<'static>, SchemaError> {
    let describe = |error| match error {
        ParseError::TooDeep => {
            SchemaError::TooLarge(format!("{subject} nests more than {DEPTH_MAX} levels deep"))
        }
        ParseError::Syntax { offset, problem } => {
            SchemaError::Invalid(format!("{subject} is not valid JSON: {problem} at byte {offset}"))
        }
    };

    let given = parser::parse(text.into()).map_err(describe)?;
    let rendered = render::to_string(given.root(), Style::Stored);

    // Numbers can grow, and the stored text must be parsed again later.
    if rendered.len() > TEXT_BYTES_MAX {
        return Err(SchemaError::TooLarge(format!(
            "{subject} has {} bytes as stored; the limit is {TEXT_BYTES_MAX}",
            rendered.len()
        )));
    }

    parser::parse(rendered.into()).map_err(describe)
}

/// The steps for reading `text` once.
fn text_steps(text: &str) -> usize {
    1 + text.len() / BYTES_PER_STEP
}

heap_size_of_fields! {
    JsonSchema { graph, title }
}
