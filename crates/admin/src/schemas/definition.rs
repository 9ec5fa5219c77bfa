//! A schema as the registry's API transfers it.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

/// What a schema id names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all(deserialize = "camelCase"))]
pub struct Definition {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    #[serde(default = "avro", deserialize_with = "type_or_avro")]
    pub schema_type: String,
    /// The text.
    pub schema: String,
    /// The schemas that the text refers to.
    #[serde(default, deserialize_with = "references_or_empty")]
    pub references: Vec<Reference>,
    /// The tags and properties of a data contract, or null.
    #[serde(default)]
    pub metadata: Value,
    /// The rules of a data contract, or null.
    #[serde(default)]
    pub rule_set: Value,
}

/// A schema that another one refers to. As text, it is `NAME=SUBJECT:VERSION`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// An Avro full name, a Protobuf import path, or the URL of a `$ref`.
    pub name: String,
    /// Without a context, it is in that of the referring schema.
    pub subject: String,
    /// -1 is the latest version.
    pub version: i32,
}

/// One version of a subject.
#[derive(Clone, Debug, Deserialize)]
pub struct SchemaVersion {
    /// The subject, with its context unless that is the default one.
    pub subject: String,
    /// Counts from 1.
    pub version: i32,
    /// The schema id, which is unique within the subject's context.
    pub id: i32,
    /// Older registries have none.
    pub guid: Option<String>,
    /// The schema.
    #[serde(flatten)]
    pub definition: Definition,
}

impl Definition {
    /// A schema without metadata and rules.
    pub fn new(schema_type: &str, schema: String, references: Vec<Reference>) -> Self {
        Self {
            schema_type: schema_type.to_owned(),
            schema,
            references,
            metadata: Value::Null,
            rule_set: Value::Null,
        }
    }

    /// The text for reading: JSON is indented.
    pub fn pretty_text(&self) -> String {
        super::layout::indent(&self.schema)
    }

    /// The body of a request. It has no empty fields, because some registries reject those that they do not know.
    pub(super) fn to_request(&self) -> serde_json::Map<String, Value> {
        let references = (!self.references.is_empty()).then_some(&self.references);
        let fields = [
            ("schemaType", json!(self.schema_type)),
            ("schema", json!(self.schema)),
            ("references", json!(references)),
            ("metadata", self.metadata.clone()),
            ("ruleSet", self.rule_set.clone()),
        ];

        let present = fields.into_iter().filter(|(_, value)| !value.is_null());
        present.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

impl SchemaVersion {
    /// False if a request for `subject` has followed an alias.
    pub(super) fn is_of(&self, subject: &str) -> bool {
        self.subject.trim_start_matches(":.:") == subject.trim_start_matches(":.:")
    }
}

fn avro() -> String {
    "AVRO".to_owned()
}

fn type_or_avro<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_else(avro))
}

fn references_or_empty<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Reference>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}:{}", self.name, self.subject, self.version)
    }
}

impl FromStr for Reference {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected NAME=SUBJECT:VERSION, such as com.example.Money=money:1";

        // A subject in a context has colons, and a name that is a URL may have an equals sign.
        let (rest, version) = text.rsplit_once(':').ok_or(EXPECTED)?;
        let (name, subject) = rest.rsplit_once('=').ok_or(EXPECTED)?;
        let version = version.parse().map_err(|_| EXPECTED)?;

        if name.is_empty() || subject.is_empty() || version < 1 {
            return Err(EXPECTED);
        }
        Ok(Self { name: name.to_owned(), subject: subject.to_owned(), version })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_may_have_a_context_and_a_url() {
        for (text, subject) in [
            ("a.Money=money:1", Some("money")),
            ("http://example.com/a?b=c=:.eu:money:12", Some(":.eu:money")),
            ("money:1", None),
            ("a=money", None),
            ("a=money:0", None),
            ("=money:1", None),
        ] {
            let parsed = text.parse::<Reference>().ok();

            assert_eq!(parsed.as_ref().map(|it| it.subject.as_str()), subject, "{text}");
            assert!(parsed.is_none_or(|it| it.to_string() == text));
        }
    }
}
