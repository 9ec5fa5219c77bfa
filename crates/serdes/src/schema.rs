//! A parsed schema of any type.

use std::fmt;

use crate::avro::AvroSchema;
use crate::json::JsonSchema;
use crate::limits::{IMPORTED_BYTES_MAX, IMPORTS_MAX, TEXT_BYTES_MAX};
use crate::memory::HeapSize;
use crate::protobuf::ProtobufSchema;
use crate::{Budget, Comparison, PayloadError, Policy, SchemaError, TooComplex};

/// The schema languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SchemaType {
    /// Apache Avro.
    Avro,
    /// JSON Schema, drafts 4 to 2020-12.
    Json,
    /// Protocol Buffers.
    Protobuf,
}

impl SchemaType {
    /// All types.
    pub const ALL: &[Self] = &[Self::Avro, Self::Json, Self::Protobuf];

    /// The name in the registry's API: `AVRO`, `JSON` or `PROTOBUF`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }

    /// The type with exactly this [name](Self::name).
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.name() == name)
    }
}

impl fmt::Display for SchemaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A schema that another one references.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Import<'a> {
    /// An Avro full name, a Protobuf import path, or the URL of a `$ref`.
    pub name: &'a str,
    /// Its text, which is parsed as [`Origin::Stored`].
    pub text: &'a str,
}

impl<'a> Import<'a> {
    /// An import with this name and text.
    pub fn new(name: &'a str, text: &'a str) -> Self {
        Self { name, text }
    }
}

/// Where a text comes from, which decides how strictly it is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// It is about to be registered.
    New,
    /// A registry has accepted it, possibly under older rules, so that it may have invalid names and defaults.
    Stored,
}

/// A parsed schema, with its imports.
#[derive(Debug)]
pub struct Schema(Parsed);

#[derive(Debug)]
enum Parsed {
    Avro(AvroSchema),
    Json(JsonSchema),
    Protobuf(ProtobufSchema),
}

impl Schema {
    /// Parses `text`. `imports` are its direct and indirect references, each after those that it references itself.
    /// Nothing else is ever resolved. A Protobuf text may also be a base64 `FileDescriptorProto`.
    ///
    /// # Errors
    /// Fails if the text or an import is invalid, or exceeds a [limit](crate::limits).
    pub fn parse(
        schema_type: SchemaType,
        text: &str,
        imports: &[Import<'_>],
        origin: Origin,
    ) -> Result<Self, SchemaError> {
        check_sizes(text, imports)?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);

        Ok(Self(match schema_type {
            SchemaType::Avro => Parsed::Avro(AvroSchema::parse(text, imports, origin)?),
            SchemaType::Json => Parsed::Json(JsonSchema::parse(text, imports, origin)?),
            SchemaType::Protobuf => Parsed::Protobuf(ProtobufSchema::parse(text, imports, origin)?),
        }))
    }

    /// The schema's language.
    pub fn schema_type(&self) -> SchemaType {
        match &self.0 {
            Parsed::Avro(_) => SchemaType::Avro,
            Parsed::Json(_) => SchemaType::Json,
            Parsed::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// An estimate of the schema's memory, for the limit of a cache. It includes room for the patterns of a JSON
    /// schema, which are compiled on first use, and so never changes. It takes time linear in the schema's size.
    pub fn memory_bytes(&self) -> usize {
        let heap_bytes = match &self.0 {
            Parsed::Avro(schema) => schema.heap_bytes(),
            Parsed::Json(schema) => schema.heap_bytes(),
            Parsed::Protobuf(schema) => schema.heap_bytes(),
        };
        size_of::<Self>() + heap_bytes
    }

    /// The text that Confluent's registry stores for this schema. Parsing and rendering it again does not change it.
    pub fn render(&self) -> String {
        match &self.0 {
            Parsed::Avro(schema) => schema.render(),
            Parsed::Json(schema) => schema.render(),
            Parsed::Protobuf(schema) => schema.render(),
        }
    }

    /// The text that it stores with `normalize=true`.
    pub fn normalize(&self) -> String {
        match &self.0 {
            Parsed::Avro(schema) => schema.normalize(),
            Parsed::Json(schema) => schema.normalize(),
            Parsed::Protobuf(schema) => schema.normalize(),
        }
    }

    /// A text that is equal for schemas that differ only in spelling, and so read and write the same data. It is the
    /// normalized text, for Avro with its imports inlined and without the hint `avro.java.string`.
    pub fn lookup_key(&self) -> String {
        match &self.0 {
            Parsed::Avro(schema) => schema.lookup_key(),
            Parsed::Json(schema) => schema.normalize(),
            Parsed::Protobuf(schema) => schema.normalize(),
        }
    }

    /// The text in one of the API's formats, such as `resolved` for Avro and `serialized` for Protobuf. `None` if this
    /// type has no such format.
    pub fn format(&self, format: &str) -> Option<String> {
        match &self.0 {
            Parsed::Avro(schema) => schema.format(format),
            Parsed::Json(_) => None,
            Parsed::Protobuf(schema) => schema.format(format),
        }
    }

    /// The name that the subject name strategies use: the full name of an Avro type, a JSON schema's title, or the
    /// full name of the Protobuf message at `message_indexes`. Empty indexes select the first message.
    pub fn record_name(&self, message_indexes: &[u32]) -> Option<&str> {
        match &self.0 {
            Parsed::Avro(schema) => schema.record_name(),
            Parsed::Json(schema) => schema.record_name(),
            Parsed::Protobuf(schema) => schema.record_name(message_indexes),
        }
    }

    /// Checks by Confluent's rules whether this schema can read data that was written with `writer`.
    ///
    /// # Errors
    /// Fails if the budget runs out.
    pub fn compare_as_reader(
        &self,
        writer: &Self,
        policy: Policy,
        budget: &mut Budget,
    ) -> Result<Comparison, TooComplex> {
        match (&self.0, &writer.0) {
            (Parsed::Avro(own), Parsed::Avro(other)) => own.compare_as_reader(other, budget),
            (Parsed::Protobuf(own), Parsed::Protobuf(other)) => {
                own.compare_as_reader(other, budget)
            }
            (Parsed::Json(own), Parsed::Json(other)) => {
                own.compare_as_reader(other, policy, budget)
            }
            _ => {
                let mut comparison = Comparison::default();
                comparison.add_problem(|| {
                    format!(
                        "the reader's schema type is {}, but the writer's is {}",
                        self.schema_type(),
                        writer.schema_type()
                    )
                });
                Ok(comparison)
            }
        }
    }

    /// Checks that `payload` is exactly one value of this schema. The payload is what follows the schema id and, for
    /// Protobuf, the `message_indexes`.
    ///
    /// # Errors
    /// Fails if the payload does not match, or the budget runs out.
    pub fn validate(
        &self,
        message_indexes: &[u32],
        payload: &[u8],
        budget: &mut Budget,
    ) -> Result<(), PayloadError> {
        match &self.0 {
            Parsed::Avro(schema) => schema.validate(payload, budget),
            Parsed::Json(schema) => schema.validate(payload, budget),
            Parsed::Protobuf(schema) => schema.validate(message_indexes, payload, budget),
        }
    }
}

fn check_sizes(text: &str, imports: &[Import<'_>]) -> Result<(), SchemaError> {
    let imported_bytes: usize = imports.iter().map(|it| it.name.len() + it.text.len()).sum();

    let message = if text.len() > TEXT_BYTES_MAX {
        format!("the schema has {} bytes; the limit is {TEXT_BYTES_MAX}", text.len())
    } else if imports.len() > IMPORTS_MAX {
        format!("the schema references {} schemas; the limit is {IMPORTS_MAX}", imports.len())
    } else if imported_bytes > IMPORTED_BYTES_MAX {
        format!(
            "the referenced schemas have {imported_bytes} bytes; the limit is {IMPORTED_BYTES_MAX}"
        )
    } else {
        return Ok(());
    };
    Err(SchemaError::TooLarge(message))
}
