//! What a restore needs besides the segments. A cluster keeps it in one object, which it overwrites.
//!
//! The object has two lines of JSON: a header with the format version and the checksum of the second line, and the
//! [`Backup`].

mod schemas;

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_record::crc32c;
use ottla_types::TopicId;
use serde::{Deserialize, Serialize};

pub use self::schemas::{SchemasBackup, SchemasHeader, SchemasRecord};

const VERSION: u32 = 1;
const DIRECTORY: &str = "ottla-backups/";
const SUFFIX: &str = ".jsonl";

#[derive(Serialize, Deserialize)]
struct Header {
    version: u32,
    crc32c: u32,
}

/// A cluster's topics, ACLs and group offsets. It has no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backup {
    /// The cluster's id.
    pub cluster_id: String,
    /// When the cluster last found a change, in milliseconds since the epoch.
    pub time_ms: i64,
    /// All topics but the internal ones, by name.
    pub topics: BTreeMap<String, TopicBackup>,
    /// All ACLs.
    pub acls: Vec<AclBackup>,
    /// The groups that have offsets, by id.
    pub groups: BTreeMap<String, GroupBackup>,
    /// The `retention.ms` and `retention.bytes` of topics that do not set them; -1 is no limit. Empty up to release 0.1.2.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub default_retention: BTreeMap<String, i64>,
}

/// A topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicBackup {
    /// The topic id.
    pub id: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The replication factor of the first partition.
    pub replication_factor: u16,
    /// The topic's config overrides.
    pub configs: BTreeMap<String, String>,
    /// The directories with its segments, oldest first; none if it is not tiered.
    pub directories: Vec<String>,
    /// The log start offsets above 0, by partition.
    pub log_starts: BTreeMap<u32, u64>,
}

/// An ACL, with the protocol's codes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AclBackup {
    /// The kind of resource.
    pub resource_type: i8,
    /// The resource's name or prefix.
    pub resource_name: String,
    /// Literal or prefixed.
    pub pattern_type: i8,
    /// The principal, with its type.
    pub principal: String,
    /// The host.
    pub host: String,
    /// The operation.
    pub operation: i8,
    /// Allow or deny.
    pub permission_type: i8,
}

/// A group's position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupBackup {
    /// Whether the offsets are the start offsets of a share group.
    pub is_share_group: bool,
    /// The offsets, by topic and partition.
    pub offsets: BTreeMap<String, BTreeMap<u32, u64>>,
}

impl Backup {
    /// The key of a cluster's backup. `id` is that of its metadata topic, because a cluster id is often reused, and a new
    /// cluster must not overwrite the backup that it is about to restore.
    pub fn key(prefix: &str, id: TopicId) -> String {
        format!("{}{id}{SUFFIX}", Self::directory(prefix))
    }

    /// The directory of the backups of the clusters with a key prefix.
    pub fn directory(prefix: &str) -> String {
        format!("{prefix}{DIRECTORY}")
    }

    /// The inverse of [`Self::key`].
    pub fn parse_key(prefix: &str, key: &str) -> Option<TopicId> {
        key.strip_prefix(prefix)?
            .strip_prefix(DIRECTORY)?
            .strip_suffix(SUFFIX)?
            .parse()
            .ok()
            .map(TopicId)
    }

    /// Encodes the object.
    pub fn encode(&self) -> Bytes {
        let body = serde_json::to_string(self).expect("all keys are strings or numbers");
        let header =
            serde_json::to_string(&Header { version: VERSION, crc32c: crc32c(body.as_bytes()) });
        format!("{}\n{body}\n", header.expect("a header has only numbers")).into()
    }

    /// Decodes the object.
    ///
    /// # Errors
    /// Returns the reason why it is corrupt or unsupported.
    pub fn decode(object: &[u8]) -> Result<Self, String> {
        let mut lines = object.splitn(2, |byte| *byte == b'\n');
        let header: Header = serde_json::from_slice(lines.next().unwrap_or_default())
            .map_err(|error| format!("its header is corrupt: {error}"))?;
        if header.version != VERSION {
            return Err(format!(
                "it has version {}, which needs a newer release of Ottla",
                header.version
            ));
        }
        let body = lines.next().unwrap_or_default().trim_ascii_end();
        if crc32c(body) != header.crc32c {
            return Err("it has a wrong checksum".to_owned());
        }
        serde_json::from_slice(body).map_err(|error| format!("it is corrupt: {error}"))
    }
}
