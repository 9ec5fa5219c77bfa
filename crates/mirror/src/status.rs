//! What a broker reports about mirrors. Durations are relative to the report, so that no two clocks are compared.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The pseudo-config whose value is a JSON object with a [`MirrorStatus`] for each mirror's name.
pub const STATUS_KEY: &str = "ottla.status.mirrors";

/// One broker's part in a mirror.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MirrorStatus {
    /// The offset up to which the broker has applied the metadata log.
    pub metadata_offset: u64,
    /// All topics of the mirror, by name.
    pub topics: BTreeMap<String, TopicStatus>,
    /// Why the broker's last request for the source's metadata failed.
    pub error: Option<String>,
    /// The partitions that it leads.
    pub partitions: Vec<PartitionStatus>,
    /// The bytes that it has fetched since it began to copy.
    pub fetched_bytes: u64,
    /// How long its fetchers have waited for the throttle, in total.
    pub throttled_ms: u64,
    /// Set on the broker that syncs the mirror's topics, configs, offsets and ACLs.
    pub sync: Option<SyncStatus>,
}

/// A topic that is or was a mirror, according to the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopicStatus {
    /// Its topic id on the source; all `A` if the source has none.
    pub source_topic_id: String,
    /// When its first copy began, or when it was promoted.
    pub since_ms: i64,
    /// Whether it has been promoted.
    pub is_promoted: bool,
    /// Whether it has been paused by itself.
    pub is_paused: bool,
    /// Whether its producers get a retriable error.
    pub holds_producers: bool,
    /// The current leader epoch of each partition. A report from another epoch is outdated.
    pub leader_epochs: Vec<u32>,
}

/// What a partition is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PartitionState {
    /// It follows the source.
    Copying,
    /// It checks whether the source still has its last batch.
    Verifying,
    /// It retries after an error, or waits for the local disk or replicas.
    Waiting,
    /// The operator has paused it.
    Paused,
    /// It needs the operator; see [`StopReason`].
    Stopped,
    /// It is writable.
    Promoted,
    /// No leader has reported it.
    #[default]
    #[serde(other)]
    Unknown,
}

impl PartitionState {
    /// All states.
    pub const ALL: &[Self] = &[
        Self::Copying,
        Self::Verifying,
        Self::Waiting,
        Self::Paused,
        Self::Stopped,
        Self::Promoted,
        Self::Unknown,
    ];

    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Copying => "copying",
            Self::Verifying => "verifying",
            Self::Waiting => "waiting",
            Self::Paused => "paused",
            Self::Stopped => "stopped",
            Self::Promoted => "promoted",
            Self::Unknown => "unknown",
        }
    }
}

/// Why a partition has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StopReason {
    /// The source has other records at mirrored offsets.
    Diverged,
    /// The source ends before the mirror.
    Truncated,
    /// The source no longer has the partition.
    Deleted,
    /// The source has another topic with this name.
    Recreated,
    /// The source may have removed tombstones or markers before they were copied.
    Stale,
    /// The source has deleted records before they were copied, and the mirror keeps its own.
    Overtaken,
    /// The source serves a batch that cannot be appended.
    Corrupt,
    /// A reason of a newer release.
    #[serde(other)]
    Other,
}

impl StopReason {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Diverged => "diverged",
            Self::Truncated => "truncated",
            Self::Deleted => "deleted",
            Self::Recreated => "recreated",
            Self::Stale => "stale",
            Self::Overtaken => "overtaken",
            Self::Corrupt => "corrupt",
            Self::Other => "other",
        }
    }

    /// Whether the mirror may have records that the source has lost.
    pub fn is_changed_history(self) -> bool {
        !matches!(self, Self::Stale | Self::Overtaken | Self::Corrupt)
    }
}

/// A partition's stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stop {
    /// The reason.
    pub reason: StopReason,
    /// What was found.
    pub detail: String,
}

/// A partition that is or was a mirror.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The reporting leader's epoch.
    pub leader_epoch: u32,
    /// What it is doing.
    pub state: PartitionState,
    /// Why it has stopped.
    pub stop_reason: Option<StopReason>,
    /// Why it waits or has stopped, in words.
    pub detail: Option<String>,
    /// Whether it continued although neither its last batch nor its epoch could be checked with the source.
    pub is_unverified: bool,
    /// The log start offset.
    pub log_start: u64,
    /// The high watermark.
    pub high_watermark: u64,
    /// The last stable offset.
    pub last_stable: u64,
    /// The log end offset.
    pub log_end: u64,
    /// The source's last known high watermark.
    pub source_end: Option<u64>,
    /// How long ago `source_end` was requested.
    pub source_end_age_ms: Option<u64>,
    /// How long ago the source had nothing that the log lacks.
    pub lag_ms: u64,
    /// For a compacted partition, how much of `delete.retention.ms` has passed since then.
    pub stale_percent: Option<u64>,
    /// The number of offsets that the source deleted before they were copied.
    pub lost_offsets: u64,
    /// The number of the source's offsets before `log_start` that were not copied after a cut.
    pub missing_offsets: u64,
    /// The source's open transactions, or after a promotion, those that it has aborted.
    pub transactions: Vec<AbortedRange>,
    /// The first offset of this cluster's own records, if it is known.
    pub promotion_offset: Option<u64>,
}

impl PartitionStatus {
    /// The number of the source's offsets that are not committed here; `None` if the source's end is unknown.
    pub fn lag_offsets(&self) -> Option<u64> {
        Some(self.source_end?.saturating_sub(self.promotion_offset.unwrap_or(self.high_watermark)))
    }
}

/// A transaction of the source, which a failover aborts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AbortedRange {
    /// Its producer id on the source.
    pub producer_id: u64,
    /// The offset of its first record in the partition.
    pub first_offset: u64,
}

impl AbortedRange {
    /// Creates the description.
    pub fn new(producer_id: u64, first_offset: u64) -> Self {
        Self { producer_id, first_offset }
    }
}

/// The state of a mirror's topics, configs, group offsets and ACLs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SyncStatus {
    /// Why the last round failed.
    pub error: Option<String>,
    /// Problems that did not fail it, such as configs that the source hides.
    pub warnings: Vec<String>,
    /// The last `sync.request` for which the topics have been created.
    pub topics_request: Option<String>,
    /// The last `sync.request` for which the group offsets have been committed too.
    pub offsets_request: Option<String>,
    /// How long ago the committed offsets were read from the source.
    pub offsets_age_ms: Option<u64>,
    /// How long this broker has been syncing.
    pub running_ms: u64,
    /// A partition whose records the next offsets wait for.
    pub offsets_wait_for: Option<String>,
    /// The number of stopped and paused partitions, which offsets do not wait for.
    pub partitions_not_awaited: u64,
    /// The number of committed offsets that were outside the log, and were moved to its start or end.
    pub clamped_offsets: u64,
    /// The groups with offsets in mirrored topics.
    pub groups: BTreeMap<String, GroupStatus>,
    /// The selected topics that are not mirrored, each with the reason.
    pub skipped_topics: BTreeMap<String, String>,
    /// Promoted partitions in which the source has more records.
    pub late_writes: Vec<LateWrite>,
    /// The number of ACLs that the mirror maintains.
    pub acls: u64,
}

/// A group whose offsets are copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The result of the last commit.
    pub state: GroupState,
    /// Why it failed.
    pub error: Option<String>,
    /// Whether its offsets on the source have changed since it moved here.
    pub still_commits_on_source: bool,
}

/// The result of copying a group's offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum GroupState {
    /// They were committed.
    Synced,
    /// The group has members or its own offsets on this cluster, so it is left alone.
    Moved,
    /// They could not be read or committed.
    #[default]
    #[serde(other)]
    Failed,
}

/// Records that the source has after a partition's promotion offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LateWrite {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The number of offsets.
    pub offsets: u64,
}
