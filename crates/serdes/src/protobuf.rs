//! Protobuf schemas, given as `.proto` text or as a base64 `FileDescriptorProto`.
//!
//! Both become a syntax tree (`ast`), which is printed, normalized and serialized. Linking it with its imports gives
//! `types`, which comparison and validation use.

mod ast;
mod check;
mod compare;
mod descriptor_options;
mod from_descriptor;
mod imports;
mod lexer;
mod link;
mod literal;
mod normalize;
mod parse;
mod parse_options;
mod render;
mod scalar;
mod table;
mod to_descriptor;
mod types;
mod validate;
mod wire;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};

use self::ast::File;
use self::imports::Imported;
use self::render::Extensions;
use self::types::{NodeId, NodeKind, Types};
use crate::limits::TEXT_BYTES_MAX;
use crate::memory::heap_size_of_fields;
use crate::{Budget, Comparison, Import, Origin, PayloadError, SchemaError, TooComplex};

/// The longest name, also with its package and enclosing messages.
const NAME_BYTES_MAX: usize = 1024;
/// The limit on what full names and indentation expand a schema to.
const EXPANDED_BYTES_MAX: usize = 8 << 20;
/// How many times longer than a descriptor its text may be, beyond [`DESCRIPTOR_SLACK_BYTES`].
const DESCRIPTOR_GROWTH_MAX: usize = 16;
const DESCRIPTOR_SLACK_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct ProtobufSchema {
    file: Box<File>,
    types: Types,
    normalized: String,
}

/// Which nested messages a message index counts.
#[derive(Clone, Copy)]
enum Counting {
    /// Those in the text, as Confluent's Java serializer and the deserializers do.
    Declared,
    /// Also those that maps and groups imply, as serializers do that index their generated code, such as Python's.
    /// The text does not tell where those were, so they are taken to be first.
    WithImplied,
}

impl ProtobufSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import<'_>],
        origin: Origin,
    ) -> Result<Self, SchemaError> {
        let file = read_file(text, origin)?;
        let mut imported = Imported::default();
        imported.load(file.imports.iter().map(|it| it.path.clone()).collect(), imports)?;

        let mut linked = link::link(&file, &imported)?;
        if origin == Origin::New {
            check::check(&file, &imported, &linked).map_err(SchemaError::Invalid)?;
        }

        let lacks_meta = text.contains("(confluent.") && !imported.contains("confluent/meta.proto");
        if linked.has_unknown_type || lacks_meta {
            imported.load_all(imports)?;
            linked = link::link(&file, &imported)?;
        }

        // What is stored must be short enough to be parsed again.
        let bytes_max = if origin == Origin::New { TEXT_BYTES_MAX } else { EXPANDED_BYTES_MAX };
        render_within(&file, bytes_max)?;
        let normalized =
            normalize::normalize(&file, &linked.types).ok_or_else(|| too_long(bytes_max))?;
        let normalized = render_within(&normalized, bytes_max)?;

        if normalized.is_empty() && origin == Origin::New {
            return Err(SchemaError::Invalid("the schema is empty".to_owned()));
        }
        Ok(Self { file: Box::new(file), types: linked.types, normalized })
    }

    pub(crate) fn render(&self) -> String {
        render::render(&self.file, Extensions::Keep, usize::MAX)
    }

    pub(crate) fn normalize(&self) -> String {
        self.normalized.clone()
    }

    pub(crate) fn format(&self, format: &str) -> Option<String> {
        match format {
            "serialized" => {
                Some(BASE64_STANDARD.encode(to_descriptor::encode(&self.file, &self.types)))
            }
            "ignore_extensions" => Some(render::render(&self.file, Extensions::Omit, usize::MAX)),
            _ => None,
        }
    }

    pub(crate) fn record_name(&self, message_indexes: &[u32]) -> Option<&str> {
        let declared = self.message_at(message_indexes, Counting::Declared);
        let id = declared.or_else(|| self.message_at(message_indexes, Counting::WithImplied))?;
        Some(&self.types[id].full_name)
    }

    pub(crate) fn compare_as_reader(
        &self,
        writer: &Self,
        budget: &mut Budget,
    ) -> Result<Comparison, TooComplex> {
        compare::compare(&self.types, &writer.types, budget)
    }

    /// Where the two ways of counting give different messages, the payload may match either.
    pub(crate) fn validate(
        &self,
        message_indexes: &[u32],
        payload: &[u8],
        budget: &mut Budget,
    ) -> Result<(), PayloadError> {
        let declared = self.message_at(message_indexes, Counting::Declared);
        let result = declared.map(|id| validate::validate(&self.types, id, payload, budget));
        if result == Some(Ok(())) {
            return Ok(());
        }

        match self.message_at(message_indexes, Counting::WithImplied) {
            Some(id) if Some(id) != declared => {
                validate::validate(&self.types, id, payload, budget)
                    .or_else(|error| result.unwrap_or(Err(error)))
            }
            _ => result.unwrap_or_else(|| {
                Err(PayloadError::Invalid(
                    "the message indexes select no message of the schema".to_owned(),
                ))
            }),
        }
    }

    fn message_at(&self, indexes: &[u32], counting: Counting) -> Option<NodeId> {
        let (&first, nested) = indexes.split_first().unwrap_or((&0, &[]));
        let mut id = *self.types.indexed_messages.get(first as usize)?;

        for &index in nested {
            let message = &self.types[id];
            let index = match counting {
                Counting::Declared => index as usize,
                Counting::WithImplied => {
                    (index as usize).checked_sub(message.implied_messages).unwrap_or(index as usize)
                }
            };
            id = *message.messages.get(index)?;
        }
        (self.types[id].kind == NodeKind::Message).then_some(id)
    }
}

/// Parses one file in either form.
fn read_file(text: &str, origin: Origin) -> Result<File, SchemaError> {
    // Every declaration has a semicolon or a brace, which base64 lacks.
    let digits = text.trim_ascii().trim_end_matches('=');
    let is_base64 = digits.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'+' || it == b'/');
    if digits.is_empty() || !is_base64 {
        return parse::parse(text, origin);
    }

    let bytes = BASE64_STANDARD_NO_PAD
        .decode(digits)
        .map_err(|_| from_descriptor::invalid("it is not base64"))?;
    let file = from_descriptor::decode(&bytes)?;

    // The text is what gets stored, so it decides what the schema means. The bound keeps imports linear in their size.
    let bytes_max = text.len() * DESCRIPTOR_GROWTH_MAX + DESCRIPTOR_SLACK_BYTES;
    parse::parse(&render_within(&file, bytes_max)?, origin)
}

fn render_within(file: &File, bytes_max: usize) -> Result<String, SchemaError> {
    let text = render::render(file, Extensions::Keep, bytes_max);
    if text.len() > bytes_max { Err(too_long(bytes_max)) } else { Ok(text) }
}

fn too_long(bytes_max: usize) -> SchemaError {
    SchemaError::TooLarge(format!(
        "the schema's printed or normalized text is longer than {bytes_max} bytes"
    ))
}

heap_size_of_fields! {
    ProtobufSchema { file, types, normalized }
}
