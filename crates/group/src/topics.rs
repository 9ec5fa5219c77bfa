//! Topic metadata for consumer, share and streams groups. The caller provides the metadata; this file defines the
//! queries, and the hash that a group uses to detect changes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ottla_types::{PartitionIndex, TopicId};
use twox_hash::XxHash3_64;

use crate::types::Topic;

/// A snapshot of the cluster's topics. The caller implements this for its metadata image.
pub trait Topics: fmt::Debug + Send + Sync {
    /// The metadata version, which increases with every change.
    fn version(&self) -> u64;
    /// Id and partition count of a topic.
    fn find(&self, name: &str) -> Option<TopicInfo>;
    /// Name of a topic.
    fn name_of(&self, id: TopicId) -> Option<Topic>;
    /// The racks of the brokers that host a partition's replicas, where known.
    fn racks(&self, id: TopicId, partition: PartitionIndex) -> Vec<String>;
    /// The names of all topics.
    fn names(&self) -> Vec<Topic>;
}

/// A topic, as input to assignors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicInfo {
    /// The topic id.
    pub id: TopicId,
    /// The partition count.
    pub partitions: u32,
}

/// A cluster without topics, used until the shard gets the real metadata.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoTopics;

impl Topics for NoTopics {
    fn version(&self) -> u64 {
        0
    }

    fn find(&self, _name: &str) -> Option<TopicInfo> {
        None
    }

    fn name_of(&self, _id: TopicId) -> Option<Topic> {
        None
    }

    fn racks(&self, _id: TopicId, _partition: PartitionIndex) -> Vec<String> {
        Vec::new()
    }

    fn names(&self) -> Vec<Topic> {
        Vec::new()
    }
}

/// The current topic metadata, with a cache of topic hashes.
#[derive(Debug)]
pub(crate) struct TopicMetadata {
    pub(crate) image: Arc<dyn Topics>,
    /// The metadata version of the most recent topic creation; initially that of the first image.
    pub(crate) last_creation_version: Option<u64>,
    /// Counts the metadata updates that changed a topic. A group compares it at its next heartbeat, so that an update
    /// does not have to visit every group.
    pub(crate) change_count: u64,
    hashes: BTreeMap<Topic, u64>,
}

impl Default for TopicMetadata {
    fn default() -> Self {
        Self {
            image: Arc::new(NoTopics),
            last_creation_version: None,
            change_count: 0,
            hashes: BTreeMap::new(),
        }
    }
}

impl TopicMetadata {
    /// Replaces the metadata; `changed` lists the topics that differ from the previous metadata.
    pub(crate) fn replace(&mut self, image: Arc<dyn Topics>, changed: &[Topic], created: bool) {
        for topic in changed {
            self.hashes.remove(topic);
        }
        self.change_count += u64::from(!changed.is_empty());
        if created || self.last_creation_version.is_none() {
            self.last_creation_version = Some(image.version());
        }
        self.image = image;
    }

    /// The combined hash of the named topics that exist, as stored in a group's record; 0 if none exist.
    pub(crate) fn group_hash<'a>(&mut self, names: impl Iterator<Item = &'a Topic>) -> i64 {
        let mut bytes = Vec::new();
        // The hash depends on the order, so callers must pass the names sorted.
        for name in names {
            let Some(info) = self.image.find(name) else { continue };
            let hash = match self.hashes.get(name) {
                Some(hash) => *hash,
                None => {
                    let hash = topic_hash(&*self.image, name, info);
                    self.hashes.insert(name.clone(), hash);
                    hash
                }
            };
            put_le(&mut bytes, &hash.to_be_bytes());
        }
        if bytes.is_empty() { 0 } else { XxHash3_64::oneshot(&bytes).cast_signed() }
    }
}

/// Computes a topic's hash as Kafka does: over a zero byte, the id, the name, and each partition with its racks.
/// Numbers are little-endian; strings are UTF-16, followed by their length.
fn topic_hash(topics: &dyn Topics, name: &str, info: TopicInfo) -> u64 {
    let mut bytes = vec![0];
    let (high, low) = info.id.0.0.split_at(8);
    put_le(&mut bytes, high);
    put_le(&mut bytes, low);
    put_utf16(&mut bytes, name);
    put_le(&mut bytes, &info.partitions.to_be_bytes());
    for index in 0..info.partitions {
        put_le(&mut bytes, &index.to_be_bytes());
        let mut racks = topics.racks(info.id, PartitionIndex(index));
        racks.sort_by(|one, other| one.encode_utf16().cmp(other.encode_utf16()));
        for rack in racks {
            put_le(&mut bytes, &utf16_len(&rack).to_be_bytes());
            put_utf16(&mut bytes, &rack);
        }
    }
    XxHash3_64::oneshot(&bytes)
}

/// Appends a number in little-endian order, given its big-endian bytes.
fn put_le(bytes: &mut Vec<u8>, big_endian: &[u8]) {
    bytes.extend(big_endian.iter().rev());
}

fn put_utf16(bytes: &mut Vec<u8>, text: &str) {
    for unit in text.encode_utf16() {
        put_le(bytes, &unit.to_be_bytes());
    }
    put_le(bytes, &utf16_len(text).to_be_bytes());
}

fn utf16_len(text: &str) -> u32 {
    u32::try_from(text.encode_utf16().count()).unwrap_or(u32::MAX)
}
