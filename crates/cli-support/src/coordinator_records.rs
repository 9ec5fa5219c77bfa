//! Decodes the records of the coordinators' internal topics to JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_codec::{DecodeError, Reader};
use ottla_record::Record;
use ottla_schema::{JsonStyle, Table};
use serde_json::Value;

/// The records of `__consumer_offsets`.
pub static GROUP_RECORDS: Table = Table::new(ottla_group::SCHEMA);
/// The records of `__transaction_state`.
pub static TRANSACTION_RECORDS: Table = Table::new(ottla_txn::SCHEMA);
/// The records of `__share_group_state`.
pub static SHARE_RECORDS: Table = Table::new(ottla_share::SCHEMA);

/// The subscriptions and assignments inside the metadata of a classic consumer group.
static CONSUMER_DATA: Table = Table::new(ottla_protocol::DATA_SCHEMA);

/// A decoded coordinator record. Its fields have the names of Kafka's JSON converters.
#[derive(Debug, PartialEq)]
pub struct CoordinatorRecord {
    /// The record type.
    pub kind: i16,
    /// The name of the key's schema, such as `OffsetCommitKey`.
    pub name: &'static str,
    /// The key's fields.
    pub key: Value,
    /// The value's version and fields; `None` for a tombstone.
    pub value: Option<(i16, Value)>,
}

/// The schemas of a topic's records, if it is a coordinator's internal topic.
pub fn schemas_of(topic: &str) -> Option<&'static Table> {
    match topic {
        "__consumer_offsets" => Some(&GROUP_RECORDS),
        "__transaction_state" => Some(&TRANSACTION_RECORDS),
        "__share_group_state" => Some(&SHARE_RECORDS),
        _ => None,
    }
}

/// Returns the reason why a record cannot be loaded, if any.
pub type RecordCheck = fn(&Record) -> Result<(), String>;

/// The check with the coordinator's own decoder, if the topic is a coordinator's internal topic.
pub fn record_checker(topic: &str) -> Option<RecordCheck> {
    fn describe(checked: Result<(), impl ToString>) -> Result<(), String> {
        checked.map_err(|reason| reason.to_string())
    }
    Some(match topic {
        "__consumer_offsets" => {
            |it| describe(ottla_group::check_record(it.key.as_ref(), it.value.as_ref()))
        }
        "__transaction_state" => {
            |it| describe(ottla_txn::check_record(it.key.as_ref(), it.value.as_ref()))
        }
        "__share_group_state" => {
            |it| describe(ottla_share::check_record(it.key.as_ref(), it.value.as_ref()))
        }
        _ => return None,
    })
}

/// Decodes a record; `None` if its type is unknown.
///
/// # Errors
/// Fails if the key or the value is malformed.
pub fn decode(
    schemas: &'static Table,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<CoordinatorRecord>, DecodeError> {
    let mut reader = Reader::new(key);
    let kind = reader.i16("type")?;
    let (Some(key_schema), Some(value_schema)) =
        (schemas.by_key("coordinator-key", kind), schemas.by_key("coordinator-value", kind))
    else {
        return Ok(None);
    };

    let key = key_schema.read_json(0, &mut reader, JsonStyle::Kafka)?;
    let mut record = CoordinatorRecord { kind, name: &key_schema.name, key, value: None };
    let Some(value) = value else { return Ok(Some(record)) };

    let mut reader = Reader::new(value);
    let version = reader.i16("version")?;
    let mut data = value_schema.read_json(version, &mut reader, JsonStyle::Kafka)?;
    if value_schema.name == "GroupMetadataValue"
        && data.get("protocolType").is_some_and(|kind| kind == "consumer")
    {
        for member in data.get_mut("members").and_then(Value::as_array_mut).into_iter().flatten() {
            decode_consumer_protocol_field(member, "subscription", "ConsumerProtocolSubscription");
            decode_consumer_protocol_field(member, "assignment", "ConsumerProtocolAssignment");
        }
    }

    record.value = Some((version, data));
    Ok(Some(record))
}

/// Replaces the bytes of a consumer's subscription or assignment with their decoded form, if they are valid.
fn decode_consumer_protocol_field(member: &mut Value, field: &str, name: &str) {
    let Some(slot) = member.get_mut(field) else { return };
    let Ok(bytes) = STANDARD.decode(slot.as_str().unwrap_or_default()) else { return };
    let mut reader = Reader::new(bytes.into());
    let Some(message) = CONSUMER_DATA.by_name(name) else { return };
    let version = reader.i16("version").ok().filter(|version| message.versions.contains(*version));
    if let Some(decoded) =
        version.and_then(|version| message.read_json(version, &mut reader, JsonStyle::Kafka).ok())
    {
        *slot = decoded;
    }
}
