//! The keys and values of the records in `_schemas`.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_serdes::SchemaType;
use ottla_types::Offset;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::config::{Config, Mode};
use crate::schema::{Content, SchemaObject};
use crate::{SchemaId, names};

/// The topic that holds the registry's records.
pub const TOPIC: &str = "_schemas";

/// Other registries read it as their `NOOP` key, but the space keeps compaction from replacing it with theirs.
const HIGHEST_IDS_KEY: &[u8] = br#"{"keytype":"NOOP", "magic":0}"#;
const HIGHEST_IDS_VERSION: i32 = 1;
const TENANT: &str = "default";

/// A record to append to the topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The key.
    pub key: Vec<u8>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

/// A record that replay skipped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the record at offset {offset} of {TOPIC} is unreadable: {reason}")]
#[non_exhaustive]
pub struct UnreadableRecord {
    /// The record's offset.
    pub offset: Offset,
    /// What is wrong with it.
    pub reason: String,
}

/// The identity of something that a record sets and a tombstone removes, however the record's key is spelled.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryKey {
    pub(crate) scope: Arc<str>,
    pub(crate) kind: EntryKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EntryKind {
    Context,
    Config,
    Mode,
    Version(i32),
}

pub(crate) struct Key {
    pub(crate) kind: KeyKind,
    /// The offset that Redpanda expected the record to get.
    pub(crate) seq: Option<i64>,
}

pub(crate) enum KeyKind {
    Entry(EntryKey),
    DeleteSubject(Arc<str>),
    /// `None` applies to all subjects.
    ClearSubject(Option<Arc<str>>),
    HighestIds,
    Association,
    Noop,
}

#[derive(Clone, Debug)]
pub(crate) struct VersionValue {
    pub(crate) id: SchemaId,
    pub(crate) content: Content,
    pub(crate) is_deleted: bool,
}

#[derive(Deserialize)]
struct KeyObject {
    keytype: String,
    subject: Option<String>,
    version: Option<i32>,
    context: Option<String>,
    seq: Option<i64>,
}

/// The fields of the small values.
#[derive(Deserialize)]
struct ValueObject {
    version: Option<i32>,
    mode: Option<String>,
    #[serde(rename = "highestIds")]
    highest_ids: Option<BTreeMap<String, i32>>,
}

impl Record {
    /// A record with this key and value.
    pub fn new(key: Vec<u8>, value: Option<Vec<u8>>) -> Self {
        Self { key, value }
    }

    pub(crate) fn version(subject: &str, version: i32, value: &VersionValue) -> Self {
        let mut object = Map::new();
        object.insert("subject".to_owned(), json!(subject));
        object.insert("version".to_owned(), json!(version));
        object.insert("id".to_owned(), json!(value.id.0));

        if value.content.type_name != SchemaType::Avro.name() {
            object.insert("schemaType".to_owned(), json!(value.content.type_name));
        }
        value.content.write_fields(&mut object);
        object.insert("deleted".to_owned(), json!(value.is_deleted));

        let key = EntryKey::new(subject, EntryKind::Version(version));
        Self::with_value(key.encode(), &Value::Object(object))
    }

    pub(crate) fn delete_subject(subject: &str, highest_version: i32) -> Self {
        let key = json!({"keytype": "DELETE_SUBJECT", "subject": subject, "magic": 0});
        let value = json!({"subject": subject, "version": highest_version});

        Self::with_value(key.to_string().into_bytes(), &value)
    }

    pub(crate) fn config(scope: &str, config: &Config) -> Self {
        Self::setting(&EntryKey::new(scope, EntryKind::Config), config.to_object())
    }

    pub(crate) fn mode(scope: &str, mode: Mode) -> Self {
        let mut object = Map::new();
        object.insert("mode".to_owned(), json!(mode.name()));

        Self::setting(&EntryKey::new(scope, EntryKind::Mode), object)
    }

    pub(crate) fn context(context: &str) -> Self {
        let value = json!({"tenant": TENANT, "context": names::context_name(context)});
        Self::with_value(EntryKey::new(context, EntryKind::Context).encode(), &value)
    }

    /// `ids` maps the names of contexts to ids.
    pub(crate) fn highest_ids(ids: &BTreeMap<&str, i32>) -> Self {
        let value = json!({"version": HIGHEST_IDS_VERSION, "highestIds": ids});
        Self::with_value(HIGHEST_IDS_KEY.to_vec(), &value)
    }

    fn setting(key: &EntryKey, mut object: Map<String, Value>) -> Self {
        if !key.scope.is_empty() {
            object.shift_insert(0, "subject".to_owned(), json!(*key.scope));
        }

        Self::with_value(key.encode(), &Value::Object(object))
    }

    fn with_value(key: Vec<u8>, value: &Value) -> Self {
        Self::new(key, Some(value.to_string().into_bytes()))
    }
}

impl EntryKey {
    pub(crate) fn new(scope: &str, kind: EntryKind) -> Self {
        Self { scope: scope.into(), kind }
    }

    /// The key as Confluent spells it.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let subject = json!(*self.scope);
        let setting = |keytype: &str| match &*self.scope {
            "" => format!(r#"{{"keytype":"{keytype}","magic":0}}"#),
            _ => format!(r#"{{"keytype":"{keytype}","subject":{subject},"magic":0}}"#),
        };

        let text = match self.kind {
            EntryKind::Version(version) => format!(
                r#"{{"keytype":"SCHEMA","subject":{subject},"version":{version},"magic":1}}"#
            ),
            EntryKind::Config => setting("CONFIG"),
            EntryKind::Mode => setting("MODE"),
            EntryKind::Context => {
                let name = json!(names::context_name(&self.scope));
                format!(r#"{{"keytype":"CONTEXT","tenant":"{TENANT}","context":{name},"magic":0}}"#)
            }
        };
        text.into_bytes()
    }
}

impl Key {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let object: KeyObject = decode_json(bytes, "key")?;
        let subject: Option<Arc<str>> = object.subject.map(|it| names::normalize(&it).into());
        let entry = |scope, kind| KeyKind::Entry(EntryKey { scope, kind });

        let kind = match object.keytype.as_str() {
            "SCHEMA" => {
                let version = object.version.filter(|&it| it > 0);
                let kind = EntryKind::Version(version.ok_or("the key has no valid version")?);
                entry(subject.ok_or("the key has no subject")?, kind)
            }
            "CONFIG" => entry(subject.unwrap_or_default(), EntryKind::Config),
            "MODE" => entry(subject.unwrap_or_default(), EntryKind::Mode),
            "CONTEXT" => {
                let context = object.context.as_deref().and_then(names::parse_context);
                entry(context.ok_or("the key has no valid context")?.into(), EntryKind::Context)
            }
            "DELETE_SUBJECT" => KeyKind::DeleteSubject(subject.ok_or("the key has no subject")?),
            "CLEAR_SUBJECT" => KeyKind::ClearSubject(subject),
            "NOOP" if bytes == HIGHEST_IDS_KEY => KeyKind::HighestIds,
            "NOOP" => KeyKind::Noop,
            "ASSOC" => KeyKind::Association,
            other => return Err(format!("unknown keytype {:?}", excerpt(other))),
        };
        Ok(Self { kind, seq: object.seq })
    }
}

pub(crate) fn decode_version(bytes: &[u8]) -> Result<VersionValue, String> {
    let object: SchemaObject = decode_json(bytes, "value")?;
    let id = object.id.filter(|&id| id >= 0).ok_or("the value has no valid id")?;
    if object.schema.is_none() {
        return Err("the value has no schema".to_owned());
    }

    let is_deleted = object.deleted;
    Ok(VersionValue { id: SchemaId(id), content: object.into_content(), is_deleted })
}

pub(crate) fn decode_config(bytes: &[u8]) -> Result<Config, String> {
    let config: Config = decode_json(bytes, "value")?;

    if config.compatibility_level.is_some() && config.level().is_none() {
        return Err("the value has an unknown compatibility level".to_owned());
    }
    Ok(config)
}

pub(crate) fn decode_mode(bytes: &[u8]) -> Result<Mode, String> {
    let object: ValueObject = decode_json(bytes, "value")?;
    let mode = object.mode.as_deref().and_then(Mode::from_name);

    mode.ok_or_else(|| "the value has no known mode".to_owned())
}

/// The highest version that a `DELETE_SUBJECT` record deletes.
pub(crate) fn decode_delete_subject(bytes: &[u8]) -> Result<i32, String> {
    let object: ValueObject = decode_json(bytes, "value")?;
    Ok(object.version.unwrap_or(i32::MAX))
}

/// The highest id of each context.
pub(crate) fn decode_highest_ids(bytes: &[u8]) -> Result<BTreeMap<String, SchemaId>, String> {
    let object: ValueObject = decode_json(bytes, "value")?;
    if object.version != Some(HIGHEST_IDS_VERSION) {
        return Err("the highest ids have an unknown format version; upgrade Ottla".to_owned());
    }

    let mut ids = BTreeMap::new();
    for (name, id) in object.highest_ids.ok_or("the value has no highestIds")? {
        let context = names::parse_context(&name).ok_or("the value has an invalid context")?;
        ids.insert(context, SchemaId(id));
    }
    Ok(ids)
}

fn decode_json<'a, T: Deserialize<'a>>(bytes: &'a [u8], part: &str) -> Result<T, String> {
    serde_json::from_slice(bytes)
        .map_err(|error| format!("invalid {part}: {}", excerpt(&error.to_string())))
}

/// Shortens a text for the log.
fn excerpt(text: &str) -> &str {
    text.get(..text.floor_char_boundary(200)).unwrap_or(text)
}
