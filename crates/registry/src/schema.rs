//! A schema as the registry stores it, and the JSON object that carries it in requests, responses and records.

use std::borrow::Cow;
use std::sync::Arc;

use md5::{Digest, Md5};
use ottla_serdes::SchemaType;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::contract::{Contract, Metadata, RuleSet, STRING_OVERHEAD_BYTES, Visitor, nullable};
use crate::error::{ApiError, code};
use crate::{Guid, SchemaId};

/// The version number that selects the latest version.
pub(crate) const LATEST: i32 = -1;

/// A schema with its id. It never changes, and all versions with that id share it.
#[derive(Debug)]
pub struct StoredSchema {
    pub(crate) context: Arc<str>,
    pub(crate) id: SchemaId,
    pub(crate) guid: Guid,
    pub(crate) content: Content,
    /// The result of [`Content::bytes`].
    pub(crate) bytes: usize,
}

/// Everything that distinguishes one schema from another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    /// Any name, because Confluent's registry can have plugins for more types.
    pub(crate) type_name: Cow<'static, str>,
    pub(crate) text: Arc<str>,
    pub(crate) references: Vec<Reference>,
    pub(crate) contract: Contract,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    /// In the referrer's context, unless it is qualified.
    pub(crate) subject: String,
    pub(crate) version: i32,
}

/// The body of a registration, and the value of a `SCHEMA` record.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SchemaObject {
    pub(crate) id: Option<i32>,
    pub(crate) version: Option<i32>,
    pub(crate) schema: Option<String>,
    #[serde(deserialize_with = "nullable")]
    pub(crate) deleted: bool,
    schema_type: Option<String>,
    #[serde(deserialize_with = "nullable")]
    references: Vec<Reference>,
    metadata: Option<Metadata>,
    rule_set: Option<RuleSet>,
    schema_tags_to_add: Option<Vec<IgnoredAny>>,
    schema_tags_to_remove: Option<Vec<IgnoredAny>>,
    propagate_schema_tags: Option<bool>,
}

impl StoredSchema {
    pub(crate) fn new(context: Arc<str>, id: SchemaId, content: Content) -> Self {
        Self { context, id, guid: content.guid(), bytes: content.bytes(), content }
    }

    /// The id within its context.
    pub fn id(&self) -> SchemaId {
        self.id
    }

    /// The GUID.
    pub fn guid(&self) -> Guid {
        self.guid
    }

    /// The language, or `None` if another registry stored a type that Ottla does not know.
    pub fn schema_type(&self) -> Option<SchemaType> {
        SchemaType::from_name(&self.content.type_name)
    }

    /// The stored text.
    pub fn text(&self) -> &str {
        &self.content.text
    }
}

impl Content {
    pub(crate) fn schema_type(&self) -> Result<SchemaType, ApiError> {
        SchemaType::from_name(&self.type_name).ok_or_else(|| {
            let message =
                format!("unknown schema type {:?}; use AVRO, JSON or PROTOBUF", self.type_name);
            ApiError::new(code::INVALID_SCHEMA, message)
        })
    }

    /// Whether both give a payload the same structure, whatever their contracts are.
    pub(crate) fn has_same_definition(&self, other: &Self) -> bool {
        self.text == other.text
            && self.type_name == other.type_name
            && self.references == other.references
    }

    pub(crate) fn guid(&self) -> Guid {
        let mut digest = Md5::new();
        digest.update(self.text.as_bytes());
        self.visit_additions(&mut |bytes| digest.update(bytes));

        Guid(digest.finalize().into())
    }

    /// The length of the text, plus an estimate for the references and the contract.
    pub(crate) fn bytes(&self) -> usize {
        let mut total = self.text.len();
        self.visit_additions(&mut |bytes| total += bytes.len() + STRING_OVERHEAD_BYTES);
        total
    }

    fn visit_additions(&self, visitor: Visitor<'_>) {
        for reference in &self.references {
            visitor(reference.name.as_bytes());
            visitor(reference.subject.as_bytes());
            visitor(&reference.version.to_be_bytes());
        }

        self.contract.visit(visitor);
    }

    /// Adds the references, the contract and the text to a JSON object.
    pub(crate) fn write_fields(&self, object: &mut Map<String, Value>) {
        if !self.references.is_empty() {
            object.insert("references".to_owned(), json!(self.references));
        }
        if let Some(metadata) = self.contract.metadata.as_deref() {
            object.insert("metadata".to_owned(), json!(metadata));
        }
        if let Some(rule_set) = self.contract.rule_set.as_deref() {
            object.insert("ruleSet".to_owned(), json!(rule_set));
        }

        object.insert("schema".to_owned(), json!(*self.text));
    }
}

impl SchemaObject {
    /// Whether the request asks the registry to change the tags in the schema's text.
    pub(crate) fn edits_tags(&self) -> bool {
        let edits = [&self.schema_tags_to_add, &self.schema_tags_to_remove];
        self.propagate_schema_tags == Some(true)
            || edits.into_iter().flatten().any(|it| !it.is_empty())
    }

    pub(crate) fn into_content(self) -> Content {
        let type_name = match self.schema_type {
            Some(name) if !name.is_empty() => match SchemaType::from_name(&name) {
                Some(known) => Cow::Borrowed(known.name()),
                None => Cow::Owned(name),
            },
            _ => Cow::Borrowed(SchemaType::Avro.name()),
        };

        Content {
            type_name,
            text: self.schema.unwrap_or_default().into(),
            references: self.references,
            contract: Contract::new(self.metadata, self.rule_set),
        }
    }
}
