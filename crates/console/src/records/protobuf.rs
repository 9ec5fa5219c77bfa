//! Decodes Protobuf in Confluent's wire format to its canonical JSON, with the field names of the schema.

use std::collections::HashMap;

use prost_reflect::prost::encoding::decode_varint;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};

const ROOT_FILE: &str = "<root>.proto";

pub(super) struct ProtobufSchema(FileDescriptor);

/// Resolves imports from the registry's sources, never from the file system.
struct Sources(HashMap<String, String>);

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        File::from_source(
            name,
            self.0.get(name).ok_or_else(|| protox::Error::file_not_found(name))?,
        )
    }
}

impl ProtobufSchema {
    /// `referenced` holds the names and sources of the imports.
    pub(super) fn parse(source: &str, referenced: Vec<(String, String)>) -> Result<Self, String> {
        let mut resolver = ChainFileResolver::new();
        resolver.add(Sources(
            referenced.into_iter().chain([(ROOT_FILE.to_owned(), source.to_owned())]).collect(),
        ));
        resolver.add(GoogleFileResolver::new());
        let mut compiler = protox::Compiler::with_file_resolver(resolver);
        compiler
            .open_file(ROOT_FILE)
            .map_err(|error| format!("invalid Protobuf schema: {error}"))?;
        let file = compiler.descriptor_pool().get_file_by_name(ROOT_FILE);
        file.map(Self).ok_or_else(|| "the Protobuf schema is empty".to_owned())
    }

    pub(super) fn to_json(&self, mut bytes: &[u8]) -> Result<String, String> {
        let descriptor = self
            .read_message_type(&mut bytes)
            .ok_or("the Protobuf data names no message of its schema")?;
        let message = DynamicMessage::decode(descriptor, bytes)
            .map_err(|error| format!("invalid Protobuf data: {error}"))?;
        let (mut json, options) = (
            Vec::new(),
            SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false),
        );
        let mut serializer = serde_json::Serializer::with_formatter(
            BoundedJson(&mut json),
            BoundedDepth::new(bytes.len()),
        );
        message
            .serialize_with_options(&mut serializer, &options)
            .map_err(|error| format!("invalid Protobuf data: {error}"))?;
        String::from_utf8(json).map_err(|error| error.to_string())
    }

    /// The data starts with the message's position in the file: a count and that many indexes, all zigzag varints. A
    /// count of 0 means the first message.
    fn read_message_type(&self, bytes: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut next =
            || usize::try_from(decode_varint(bytes).ok().filter(|it| it % 2 == 0)? / 2).ok();
        let count = next()?;
        let first = self.0.messages().nth(if count == 0 { 0 } else { next()? })?;
        // Map entries are generated messages, which the serializers do not count.
        (1..count).try_fold(first, |parent, _| {
            parent.child_messages().filter(|it| !it.is_map_entry()).nth(next()?)
        })
    }
}

/// Two bytes can encode a message whose default fields fill kilobytes of JSON.
struct BoundedJson<'a>(&'a mut Vec<u8>);

const JSON_BYTES_MAX: usize = 32 << 20;

impl std::io::Write for BoundedJson<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if JSON_BYTES_MAX < self.0.len() + bytes.len() {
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
        let worker = crate::worker::Worker::start().unwrap();
        let [shallow, deep] =
            worker.spawn(async move || [5, 50_000].map(decode)).blocking_recv().unwrap();
        assert_eq!(shallow.unwrap().matches("@type").count(), 5);
        assert!(deep.unwrap_err().contains("nested too deeply"));
    }

    #[test]
    fn imports_are_not_read_from_files() {
        let error =
            ProtobufSchema::parse("syntax = \"proto3\"; import \"Cargo.toml\";", Vec::new())
                .err()
                .unwrap();
        assert!(error.contains("not found"), "{error}");
    }
}
