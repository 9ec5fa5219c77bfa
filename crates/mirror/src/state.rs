//! The records of `__ottla_mirrors`: what a broker must know from its predecessor. `docs/formats/mirror.md` has their
//! keys.

use std::collections::BTreeMap;

use ottla_auth::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_types::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::Stop;

const VERSION: u32 = 1;

/// A record's value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateRecord {
    version: u32,
    /// When it was written.
    pub time_ms: i64,
    /// The content.
    pub data: StateData,
}

/// What a record stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StateData {
    /// A partition's progress.
    Checkpoint(Checkpoint),
    /// The first offset of a promoted partition's own records.
    PromotionOffset(u64),
    /// An ACL that the mirror has added, or is about to.
    Acl(StoredAcl),
    /// The start offsets that the mirror may have given a share group, by `TOPIC:PARTITION`.
    ShareOffsets(BTreeMap<String, Vec<u64>>),
}

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// It is not valid.
    #[error("invalid record: {0}")]
    Malformed(#[from] serde_json::Error),
    /// A newer release has written it.
    #[error("the record has version {0}, but this release reads only version {VERSION}")]
    Version(u32),
}

impl StateRecord {
    /// Creates a record in the current version.
    pub fn new(data: StateData, time: WallTime) -> Self {
        Self { version: VERSION, time_ms: time.as_millis(), data }
    }

    /// The record's value.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are strings")
    }

    /// Parses a record's value.
    ///
    /// # Errors
    /// It is malformed or newer.
    pub fn decode(value: &[u8]) -> Result<Self, StateError> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }

        match serde_json::from_slice::<Versioned>(value)?.version {
            VERSION => Ok(serde_json::from_slice(value)?),
            other => Err(StateError::Version(other)),
        }
    }
}

/// A partition's progress, which holds for any log that reaches `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The log end offset.
    pub end: u64,
    /// A leader epoch of the source, and the offset up to which it had records.
    pub source_epoch: Option<(u32, u64)>,
    /// The offset after a mirrored batch, and its checksum.
    pub last_batch: Option<(u64, u32)>,
    /// The source's high watermark, and when it was requested.
    pub source_end: Option<(u64, i64)>,
    /// When the source had nothing that the log lacks.
    pub caught_up_at_ms: i64,
    /// When the oldest of the log's records was fetched.
    pub first_copy_at_ms: i64,
    /// The source's shortest `delete.retention.ms` since `caught_up_at_ms`, if it may compact the partition.
    pub delete_retention_ms: Option<u64>,
    /// The number of offsets that the source deleted before they were copied.
    pub lost_offsets: u64,
    /// Set if the source has changed its history.
    pub stop: Option<Stop>,
}

/// A literal ACL, with Kafka's codes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredAcl(i8, String, String, String, i8, i8);

impl StoredAcl {
    /// Converts a literal ACL.
    pub fn new(acl: &Acl) -> Self {
        let Acl { resource_type, resource_name, principal, host, operation, permission, .. } = acl;
        let principal = principal.to_string();

        Self(
            resource_type.code(),
            resource_name.clone(),
            principal,
            host.clone(),
            operation.code(),
            permission.code(),
        )
    }

    /// The ACL; `None` if a field is invalid.
    pub fn to_acl(&self) -> Option<Acl> {
        Some(Acl {
            resource_type: ResourceType::from_code(self.0).ok()?,
            resource_name: self.1.clone(),
            pattern_type: PatternType::Literal,
            principal: self.2.parse().ok()?,
            host: self.3.clone(),
            operation: Operation::from_code(self.4).ok()?,
            permission: Permission::from_code(self.5).ok()?,
        })
    }

    /// A text that identifies the ACL.
    pub fn key(&self) -> String {
        serde_json::to_string(self).expect("it has no map")
    }
}
