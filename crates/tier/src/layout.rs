//! The objects of a remote segment, as Aiven's plugin for Kafka stores them; see `docs/formats/tiered-storage.md`.

mod blocks;
mod checksums;
mod encoder;
mod manifest;

use bytes::Bytes;
use ottla_codec::{DecodeError, Reader, Sink as _, Writer};

use crate::segment::{RemoteSegment, TopicIdPartition};
pub(crate) use blocks::{Block, Blocks};
pub(crate) use encoder::SegmentEncoder;
pub(crate) use manifest::decode_metadata_objects;

/// Which segments are compressed with zstd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// None of them.
    #[default]
    Never,
    /// Those whose first batch is not compressed (`compression.heuristic.enabled`).
    IfUncompressed,
    /// All of them.
    Always,
}

/// The fields of a segment's custom metadata (`custom.metadata.fields.include`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CustomFields {
    /// The total size of the objects.
    pub remote_size: bool,
    /// The key prefix, so that the segment is still found after the setting changes.
    pub object_prefix: bool,
    /// The rest of the key, without its suffix.
    pub object_key: bool,
}

const REMOTE_SIZE_TAG: u32 = 0;
const OBJECT_PREFIX_TAG: u32 = 1;
const OBJECT_KEY_TAG: u32 = 2;

/// How segments are named and written. A segment's manifest says how to read it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Layout {
    /// The start of every key. No slash is added to it.
    pub key_prefix: String,
    /// The number of bytes that are compressed together, and that Kafka downloads together. At least 1.
    pub chunk_bytes: u32,
    /// Which segments are compressed.
    pub compression: Compression,
    /// What to record in the metadata topic.
    pub custom_fields: CustomFields,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            key_prefix: String::new(),
            chunk_bytes: 4 << 20,
            compression: Compression::Never,
            custom_fields: CustomFields::default(),
        }
    }
}

/// The keys of a segment's three objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectKeys {
    prefix: String,
    name: String,
}

impl ObjectKeys {
    /// The key of the record batches.
    pub fn log(&self) -> String {
        self.with_suffix("log")
    }

    /// The key of the concatenated indexes.
    pub fn indexes(&self) -> String {
        self.with_suffix("indexes")
    }

    /// The key of the manifest.
    pub fn manifest(&self) -> String {
        self.with_suffix("rsm-manifest")
    }

    /// All three keys, in the order in which to delete them.
    pub fn all(&self) -> Vec<String> {
        vec![self.manifest(), self.indexes(), self.log()]
    }

    fn with_suffix(&self, suffix: &str) -> String {
        format!("{}{}.{suffix}", self.prefix, self.name)
    }

    fn apply_custom_metadata(&mut self, custom: &[u8]) -> Result<(), DecodeError> {
        let mut reader = Reader::new(Bytes::copy_from_slice(custom));
        for _ in 0..reader.uvarint("field count")? {
            let (tag, len) = (reader.uvarint("tag")?, reader.uvarint("length")?);
            let mut field = Reader::new(reader.bytes_exact("field", len as usize)?);
            match tag {
                OBJECT_PREFIX_TAG => self.prefix = field.compact_string("prefix")?.to_string(),
                OBJECT_KEY_TAG => self.name = field.compact_string("key")?.to_string(),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Layout {
    /// The keys of a segment's objects.
    pub fn keys(&self, partition: &TopicIdPartition, segment: &RemoteSegment) -> ObjectKeys {
        let TopicIdPartition { topic_id, name } = partition;
        let (start, id) = (segment.offsets.start.0, segment.id);
        let name = format!("{}-{topic_id}/{}/{start:020}-{id}", name.topic, name.partition);
        let standard = ObjectKeys { prefix: self.key_prefix.clone(), name };
        // Custom metadata in another format says nothing about the keys.
        let custom = segment.custom_metadata.as_deref().and_then(|custom| {
            let mut keys = standard.clone();
            keys.apply_custom_metadata(custom).is_ok().then_some(keys)
        });
        custom.unwrap_or(standard)
    }

    /// The custom metadata of a finished segment: Kafka's tagged fields.
    pub(crate) fn custom_metadata(
        &self,
        keys: &ObjectKeys,
        stored_bytes: u64,
    ) -> Option<Box<[u8]>> {
        let field = |tag, write: &dyn Fn(&mut Writer)| {
            let mut value = Writer::with_capacity(16);
            write(&mut value);
            (tag, value.into_bytes())
        };
        let text = |tag, text: &str| {
            field(tag, &|value| {
                value.put_uvarint(u32::try_from(text.len() + 1).unwrap_or(u32::MAX));
                value.put(text.as_bytes());
            })
        };
        let CustomFields { remote_size, object_prefix, object_key } = self.custom_fields;
        let fields = [
            remote_size.then(|| {
                field(REMOTE_SIZE_TAG, &|value| value.put_varlong(stored_bytes.cast_signed()))
            }),
            object_prefix.then(|| text(OBJECT_PREFIX_TAG, &keys.prefix)),
            object_key.then(|| text(OBJECT_KEY_TAG, &keys.name)),
        ];
        let fields: Vec<_> = fields.into_iter().flatten().collect();
        let mut custom = Writer::with_capacity(128);
        custom.put_uvarint(u32::try_from(fields.len()).ok().filter(|count| 0 < *count)?);
        for (tag, value) in fields {
            custom.put_uvarint(tag);
            custom.put_uvarint(u32::try_from(value.len()).ok()?);
            custom.put(&value);
        }
        Some(Box::from(&*custom.into_bytes()))
    }
}
