//! Decodes Protobuf to its canonical JSON, with the field names of the schema.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{Any, DescriptorProto, EnumDescriptorProto};
use prost_reflect::{
    DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage as _, SerializeOptions, Value,
};
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::protobuf_wire::{split_indexes, split_registry_header};
use super::{known_imports, proto_source};
use crate::conversion::References;

const ROOT_FILE: &str = "<root>.proto";

/// Stands in for the content of an `Any` whose type the schema lacks. It has the fields of `Any` itself.
const UNKNOWN_TYPE_FILE: &str = "<unknown>.proto";
const UNKNOWN_TYPE_SOURCE: &str = "syntax = \"proto3\"; package ottla; message UnknownType { string type_url = 1; bytes value = 2; }";
pub(super) const UNKNOWN_TYPE_URL: &str = "/ottla.UnknownType";
const ANY_DEPTH_MAX: usize = 8;

pub(super) struct ProtobufSchema {
    pub(super) file: FileDescriptor,
    /// The type of payloads that are plain messages. `None` if each starts with the indexes of its type.
    message: Option<MessageDescriptor>,
}

/// Resolves imports from the given sources and the built-in ones, never from the file system.
struct Sources {
    files: HashMap<String, String>,
    /// The imports that were not found. They count as empty, because most of them define only options.
    missing: Rc<RefCell<Vec<String>>>,
}

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Some(source) = self.files.get(name) {
            return parse_file(name, source);
        }
        if let Some(source) = known_imports::source(name) {
            return File::from_source(name, &source);
        }

        GoogleFileResolver::new().open_file(name).or_else(|_| {
            self.missing.borrow_mut().push(name.to_owned());
            File::from_source(name, "")
        })
    }
}

fn parse_file(name: &str, source: &str) -> Result<File, protox::Error> {
    let simplified = proto_source::simplify(source);
    let mut file = File::from_source(name, &simplified.text)?.file_descriptor_proto().clone();

    if simplified.is_edition {
        file.syntax = Some("proto2".to_owned());
    }
    allow_aliases(&mut file.enum_type, &mut file.message_type);
    Ok(File::from_file_descriptor_proto(file))
}

/// Restores the one option that the compiler needs.
fn allow_aliases(enums: &mut [EnumDescriptorProto], messages: &mut [DescriptorProto]) {
    for it in enums {
        it.options.get_or_insert_default().allow_alias = Some(true);
    }
    for it in messages {
        allow_aliases(&mut it.enum_type, &mut it.nested_type);
    }
}

impl ProtobufSchema {
    /// Compiles a registered schema.
    pub(super) fn parse(source: &str, references: References) -> Result<Self, String> {
        let own = [(ROOT_FILE, source), (UNKNOWN_TYPE_FILE, UNKNOWN_TYPE_SOURCE)];
        let files = references
            .into_iter()
            .chain(own.map(|(name, text)| (name.to_owned(), text.to_owned())));
        let missing = Rc::new(RefCell::new(Vec::new()));

        let mut compiler = protox::Compiler::with_file_resolver(Sources {
            files: files.collect(),
            missing: missing.clone(),
        });
        if let Err(error) = compiler.open_files([ROOT_FILE, UNKNOWN_TYPE_FILE]) {
            let imports = match missing.borrow().as_slice() {
                [] => String::new(),
                names => format!("; imports not found: {}", names.join(", ")),
            };
            // Only the debug format has the line and the column.
            let error = format!("{error:?}").replace(&format!("{ROOT_FILE}:"), "");
            return Err(format!("invalid Protobuf schema: {}{imports}", error.trim()));
        }

        let file = compiler
            .descriptor_pool()
            .get_file_by_name(ROOT_FILE)
            .ok_or("the Protobuf schema is empty")?;
        Ok(Self { file, message: None })
    }

    /// Compiles a schema for payloads of the message with this name, with or without its package; or else of the first
    /// that is not a field of another.
    pub(super) fn parse_pasted(source: &str, name: &str) -> Result<Self, String> {
        let file = Self::parse(source, Vec::new())?.file;

        let fields = file.messages().flat_map(|it| Vec::from_iter(it.fields()));
        let nested = HashSet::<String>::from_iter(fields.filter_map(|field| {
            let used = field.kind().as_message()?.clone();
            (used != *field.parent_message()).then(|| used.full_name().to_owned())
        }));

        let message = match name {
            "" => file.messages().min_by_key(|it| nested.contains(it.full_name())),
            _ => find_by_name(&file, name),
        };
        if message.is_none() {
            let names = Vec::from_iter(file.messages().map(|it| it.name().to_owned()));
            return Err(format!("the schema has no message {name}; it has: {}", names.join(", ")));
        }
        Ok(Self { file, message })
    }

    pub(super) fn to_json(&self, bytes: &[u8]) -> Result<String, String> {
        let (descriptor, bytes) =
            self.find_message(bytes).ok_or("the Protobuf data names no message of its schema")?;
        let mut message = DynamicMessage::decode(descriptor, bytes)
            .map_err(|error| format!("invalid Protobuf data: {error}"))?;

        serialize(&message, bytes.len()).or_else(|_| {
            wrap_unknown_types(&mut message, ANY_DEPTH_MAX);
            serialize(&message, bytes.len())
        })
    }

    /// The payload's type, and its bytes after any prefix.
    fn find_message<'a>(&self, bytes: &'a [u8]) -> Option<(MessageDescriptor, &'a [u8])> {
        if let Some(message) = &self.message {
            return Some((
                message.clone(),
                split_registry_header(bytes).map_or(bytes, |(_, body)| body),
            ));
        }

        let (indexes, body) = split_indexes(bytes)?;
        let (first, nested) = indexes.split_first()?;

        // Map entries are generated messages, which the serializers do not count.
        let message =
            nested.iter().try_fold(self.file.messages().nth(*first)?, |parent, index| {
                parent.child_messages().filter(|it| !it.is_map_entry()).nth(*index)
            })?;
        Some((message, body))
    }
}

/// The message with this name, with or without the package of `file`.
pub(super) fn find_by_name(file: &FileDescriptor, name: &str) -> Option<MessageDescriptor> {
    let pool = file.parent_pool();

    pool.get_message_by_name(&format!("{}.{name}", file.package_name()))
        .or_else(|| pool.get_message_by_name(name))
}

fn serialize(message: &DynamicMessage, record_bytes: usize) -> Result<String, String> {
    let mut json = Vec::new();
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
    let mut serializer = serde_json::Serializer::with_formatter(
        BoundedJson(&mut json),
        BoundedDepth::new(record_bytes),
    );

    message
        .serialize_with_options(&mut serializer, &options)
        .map_err(|error| format!("invalid Protobuf data: {error}"))?;
    String::from_utf8(json).map_err(|error| error.to_string())
}

/// Replaces the content of each `Any` of an unknown type, which could not be serialized, with `ottla.UnknownType`.
fn wrap_unknown_types(message: &mut DynamicMessage, depth: usize) {
    let descriptor = message.descriptor();
    if descriptor.full_name() != "google.protobuf.Any" {
        return message.fields_mut().for_each(|(_, value)| wrap_unknown_types_in(value, depth));
    }

    let Ok(mut any) = message.transcode_to::<Any>() else { return };
    let name = any.type_url.rsplit('/').next().unwrap_or_default();

    match descriptor.parent_pool().get_message_by_name(name) {
        None => any = Any { type_url: UNKNOWN_TYPE_URL.to_owned(), value: any.encode_to_vec() },
        Some(inner) if depth > 0 => {
            let Ok(mut inner) = DynamicMessage::decode(inner, any.value.as_slice()) else { return };
            wrap_unknown_types(&mut inner, depth - 1);
            any.value = inner.encode_to_vec();
        }
        Some(_) => return,
    }

    replace_any(message, any);
}

/// Sets the fields of `message`, which must be an `Any`.
pub(super) fn replace_any(message: &mut DynamicMessage, any: Any) {
    message.set_field_by_name("type_url", Value::String(any.type_url));
    message.set_field_by_name("value", Value::Bytes(any.value.into()));
}

fn wrap_unknown_types_in(value: &mut Value, depth: usize) {
    match value {
        Value::Message(message) => wrap_unknown_types(message, depth),
        Value::List(items) => items.iter_mut().for_each(|it| wrap_unknown_types_in(it, depth)),
        Value::Map(entries) => entries.values_mut().for_each(|it| wrap_unknown_types_in(it, depth)),
        _ => {}
    }
}

/// Two bytes can encode a message whose default fields fill kilobytes of JSON.
struct BoundedJson<'a>(&'a mut Vec<u8>);

const JSON_BYTES_MAX: usize = crate::sandbox::MESSAGE_BYTES_MAX;

impl std::io::Write for BoundedJson<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.0.len() + bytes.len() > JSON_BYTES_MAX {
            return Err(std::io::Error::other("the decoded record is too large"));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The levels of objects that may still be opened. The decoder limits nesting too, but starts over in each `Any`.
struct BoundedDepth(usize);

impl BoundedDepth {
    /// Each level of `Any` copies its content, so large records get fewer levels.
    fn new(record_bytes: usize) -> Self {
        Self((JSON_BYTES_MAX / record_bytes.max(1)).clamp(8, 100))
    }
}

impl serde_json::ser::Formatter for BoundedDepth {
    fn begin_object<W: ?Sized + std::io::Write>(&mut self, writer: &mut W) -> std::io::Result<()> {
        self.0 = self
            .0
            .checked_sub(1)
            .ok_or_else(|| std::io::Error::other("it is nested too deeply"))?;
        writer.write_all(b"{")
    }

    fn end_object<W: ?Sized + std::io::Write>(&mut self, writer: &mut W) -> std::io::Result<()> {
        self.0 += 1;
        writer.write_all(b"}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = r#"syntax = "proto3"; import "money.proto"; import "google/protobuf/timestamp.proto";
        message Order { int64 order_id = 1; Money price = 2; google.protobuf.Timestamp at = 3; }
        message Outer { map<string, string> tags = 1; message Inner { string name = 1; Inner next = 2; } }"#;

    fn schema() -> ProtobufSchema {
        let money = "syntax = \"proto3\"; message Money { int32 cents = 1; }";
        ProtobufSchema::parse(SOURCE, vec![("money.proto".to_owned(), money.to_owned())]).unwrap()
    }

    #[test]
    fn message_indexes_select_the_type() {
        let order = schema().to_json(b"\x00\x08\x96\x01\x12\x02\x08\x05\x1a\x02\x08\x01").unwrap();
        assert_eq!(order, r#"{"order_id":"150","price":{"cents":5},"at":"1970-01-01T00:00:01Z"}"#);
        assert_eq!(schema().to_json(b"\x04\x02\x00\x0a\x01a").unwrap(), r#"{"name":"a"}"#);
        for invalid in
            [&b""[..], b"\x02\x08", b"\x01", b"\xfe\xff\xff\xff\x0f\x02\x00\x00", b"\x00\x12\x7f"]
        {
            assert!(schema().to_json(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn deeply_nested_any_is_an_error() {
        let source = r#"syntax = "proto3"; import "google/protobuf/any.proto"; message M { google.protobuf.Any a = 1; }"#;
        let schema = ProtobufSchema::parse(source, Vec::new()).unwrap();
        let decode = move |levels: usize| {
            let mut reversed = Vec::new();
            let any = &b"\x0a\x15x/google.protobuf.Any\x12"[..];
            for level in 0..levels {
                let mut prefix = if level == 0 { &b"\x0a\x03x/M\x12"[..] } else { any }.to_vec();
                prost_reflect::prost::encoding::encode_varint(reversed.len() as u64, &mut prefix);
                reversed.extend(prefix.into_iter().rev());
            }
            let mut bytes = b"\x00\x0a".to_vec();
            prost_reflect::prost::encoding::encode_varint(reversed.len() as u64, &mut bytes);
            bytes.extend(reversed.into_iter().rev());
            schema.to_json(&bytes)
        };
        let thread = std::thread::Builder::new().stack_size(crate::sandbox::STACK_BYTES);
        let [shallow, deep] =
            thread.spawn(move || [5, 50_000].map(decode)).unwrap().join().unwrap();
        assert_eq!(shallow.unwrap().matches("@type").count(), 5);
        assert!(deep.unwrap_err().contains("nested too deeply"));
    }

    #[test]
    fn imports_are_not_read_from_files() {
        let source = r#"syntax = "proto3"; import "Cargo.toml"; message M { Missing a = 1; }"#;
        let error = ProtobufSchema::parse(source, Vec::new()).err().unwrap();

        assert!(error.contains("imports not found: Cargo.toml"), "{error}");
    }

    #[test]
    fn schemas_that_registries_accept_decode() {
        for (source, bytes, expected) in [
            (
                r#"syntax = "proto3"; import "confluent/meta.proto"; import "confluent/type/decimal.proto";
                   message M { confluent.type.Decimal a = 1 [(confluent.field_meta) = { params: [{ key: "k" }] }]; }"#,
                &b"\x0a\x02\x18\x02"[..],
                r#"{"a":{"value":"","precision":0,"scale":2}}"#,
            ),
            (
                r#"edition = "2023"; option features.enum_type = CLOSED; enum E { option allow_alias = true; A = 1; B = 1; }
                   message M { reserved old; E e = 1; int32 n = 2 [default = 5]; repeated int32 all = 3; }"#,
                b"\x08\x01\x1a\x02\x01\x02",
                r#"{"e":"A","all":[1,2]}"#,
            ),
            (
                r#"syntax = "proto3"; import "google/protobuf/any.proto"; message M { repeated google.protobuf.Any a = 1; }"#,
                b"\x0a\x08\x0a\x03x/Y\x12\x01\x07",
                r#"{"a":[{"@type":"/ottla.UnknownType","type_url":"x/Y","value":"Bw=="}]}"#,
            ),
        ] {
            assert_eq!(
                ProtobufSchema::parse_pasted(source, "M").unwrap().to_json(bytes).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn all_of_googles_common_types_can_be_imported() {
        let names = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
            money month phone_number postal_address quaternion timeofday";
        let imports = String::from_iter(
            names.split(' ').map(|it| format!("import \"google/type/{it}.proto\";")),
        );

        let source =
            format!("syntax = \"proto3\"; {imports} message M {{ google.type.Money price = 1; }}");
        let schema = ProtobufSchema::parse_pasted(&source, "").unwrap();

        let files = schema.file.dependencies();
        assert!(files.into_iter().all(|file| file.messages().len() + file.enums().len() > 0));
        assert_eq!(
            schema.to_json(b"\x0a\x07\x0a\x03EUR\x10\x05").unwrap(),
            r#"{"price":{"currency_code":"EUR","units":"5","nanos":0}}"#
        );
    }
}
