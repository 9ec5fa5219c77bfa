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
        let mut serializer = serde_json::Serializer::new(BoundedJson(&mut json));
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
    fn imports_are_not_read_from_files() {
        let error =
            ProtobufSchema::parse("syntax = \"proto3\"; import \"Cargo.toml\";", Vec::new())
                .err()
                .unwrap();
        assert!(error.contains("not found"), "{error}");
    }
}
