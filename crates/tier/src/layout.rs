//! The objects of a remote segment, as Aiven's plugin for Kafka stores them; see `docs/formats/tiered-storage.md`.

mod blocks;
mod checksums;
mod cipher;
mod encoder;
mod manifest;

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{DecodeError, Reader, Sink as _, Writer};

use crate::reader::ReadError;
use crate::segment::{RemoteSegment, TopicIdPartition};
pub(crate) use blocks::{Block, Blocks};
pub use cipher::{DataKey, KeyRing};
pub(crate) use encoder::SegmentEncoder;
pub(crate) use manifest::{check_key, decode_description, decode_metadata_objects};

/// Why a segment's objects cannot be decoded.
pub(crate) enum DecodeFailure {
    Corrupt(String),
    Key(String),
}

impl<T: Into<String>> From<T> for DecodeFailure {
    fn from(reason: T) -> Self {
        Self::Corrupt(reason.into())
    }
}

impl DecodeFailure {
    pub(crate) fn of(self, objects: &ObjectKeys) -> ReadError {
        match self {
            Self::Corrupt(reason) => ReadError::Corrupt { key: objects.log(), reason },
            Self::Key(reason) => ReadError::KeyUnavailable { key: objects.log(), reason },
        }
    }
}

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
/// Ottla's own. It leaves space for more tags of the plugin, which skips unknown ones.
const IMPORT_GENERATION_TAG: u32 = 100;

pub(crate) const MANIFEST_SUFFIX: &str = "rsm-manifest";

/// How segments are named and written. A segment's manifest says how to read it.
#[derive(Clone, Debug)]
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
    /// If set, new segments are encrypted, and encrypted ones can be read.
    pub key_ring: Option<Arc<dyn KeyRing>>,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            key_prefix: String::new(),
            chunk_bytes: 4 << 20,
            compression: Compression::Never,
            custom_fields: CustomFields::default(),
            key_ring: None,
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
    /// `stem` is the whole key, without its suffix.
    pub(crate) fn with_stem(stem: &str) -> Self {
        Self { prefix: String::new(), name: stem.to_owned() }
    }

    /// The directory with the objects of all partitions of the topic.
    pub(crate) fn topic_directory(&self) -> String {
        format!("{}{}", self.prefix, self.name.rsplitn(3, '/').last().unwrap_or_default())
    }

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
        self.with_suffix(MANIFEST_SUFFIX)
    }

    /// All three keys, in the order in which to delete them.
    pub fn all(&self) -> Vec<String> {
        vec![self.manifest(), self.indexes(), self.log()]
    }

    fn with_suffix(&self, suffix: &str) -> String {
        format!("{}{}.{suffix}", self.prefix, self.name)
    }

    fn apply_custom_metadata(&mut self, custom: &[u8]) -> Result<(), DecodeError> {
        for (tag, mut field) in decode_fields(custom)? {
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
        let start = segment.offsets.start.0;
        let id = segment.id;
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
        let CustomFields { remote_size, object_prefix, object_key } = self.custom_fields;
        let fields = [
            remote_size.then(|| {
                field(REMOTE_SIZE_TAG, &|value| value.put_varlong(stored_bytes.cast_signed()))
            }),
            object_prefix.then(|| text(OBJECT_PREFIX_TAG, &keys.prefix)),
            object_key.then(|| text(OBJECT_KEY_TAG, &keys.name)),
        ];
        encode_fields(fields.into_iter().flatten().collect())
    }
}

/// The custom metadata of an imported segment. `generation` is the position of its directory among the topic's sources.
pub(crate) fn imported_metadata(stem: &str, generation: u32) -> Option<Box<[u8]>> {
    let generation = field(IMPORT_GENERATION_TAG, &|value| value.put_uvarint(generation));
    encode_fields(vec![text(OBJECT_PREFIX_TAG, ""), text(OBJECT_KEY_TAG, stem), generation])
}

pub(crate) fn import_generation(segment: &RemoteSegment) -> Option<u32> {
    let fields = decode_fields(segment.custom_metadata.as_deref()?).ok()?;
    let (_, mut value) = fields.into_iter().find(|(tag, _)| *tag == IMPORT_GENERATION_TAG)?;
    Some(value.uvarint("generation").unwrap_or_default())
}

fn field(tag: u32, write: &dyn Fn(&mut Writer)) -> (u32, Bytes) {
    let mut value = Writer::with_capacity(16);
    write(&mut value);
    (tag, value.into_bytes())
}

fn text(tag: u32, text: &str) -> (u32, Bytes) {
    field(tag, &|value| {
        value.put_uvarint(u32::try_from(text.len() + 1).unwrap_or(u32::MAX));
        value.put(text.as_bytes());
    })
}

fn encode_fields(fields: Vec<(u32, Bytes)>) -> Option<Box<[u8]>> {
    let mut custom = Writer::with_capacity(128);
    custom.put_uvarint(u32::try_from(fields.len()).ok().filter(|count| *count > 0)?);
    for (tag, value) in fields {
        custom.put_uvarint(tag);
        custom.put_uvarint(u32::try_from(value.len()).ok()?);
        custom.put(&value);
    }
    Some(Box::from(&*custom.into_bytes()))
}

fn decode_fields(custom: &[u8]) -> Result<Vec<(u32, Reader)>, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(custom));
    let mut fields = Vec::new();
    for _ in 0..reader.uvarint("field count")? {
        let tag = reader.uvarint("tag")?;
        let len = reader.uvarint("length")?;
        fields.push((tag, Reader::new(reader.bytes_exact("field", len as usize)?)));
    }
    Ok(fields)
}
