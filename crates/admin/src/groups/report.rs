//! The description of a group. Its fields are the JSON output of `ottla group describe`.

use std::collections::BTreeMap;

use serde::Serialize;

/// A group's members, offsets and lag.
#[derive(Debug, Serialize)]
pub struct GroupReport<Row = OffsetRow> {
    /// The group id.
    pub group: String,
    /// The state as Kafka names it, such as `Stable`.
    pub state: String,
    /// The protocol type, such as `consumer` or `share`.
    pub protocol: String,
    /// The assignor; empty if the group has none.
    pub assignor: String,
    /// The id of the coordinating broker.
    pub coordinator: u32,
    /// The members.
    pub members: Vec<MemberRow>,
    /// The partitions that are assigned or have an offset, sorted.
    pub offsets: Vec<Row>,
    /// `None` if the lag of a partition is unknown, or if no partition is known.
    pub total_lag: Option<u64>,
    /// The sum over the partitions whose lag is known.
    pub known_lag: u64,
    /// Empty unless this is a share group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub in_flight: Vec<InFlightRow>,
}

impl GroupReport {
    /// Converts the rows of `offsets`, for a caller that adds columns.
    pub fn map_offsets<Row>(self, convert: impl FnMut(OffsetRow) -> Row) -> GroupReport<Row> {
        GroupReport {
            group: self.group,
            state: self.state,
            protocol: self.protocol,
            assignor: self.assignor,
            coordinator: self.coordinator,
            members: self.members,
            offsets: self.offsets.into_iter().map(convert).collect(),
            total_lag: self.total_lag,
            known_lag: self.known_lag,
            in_flight: self.in_flight,
        }
    }
}

/// A member of a group.
#[derive(Debug, Serialize)]
pub struct MemberRow {
    /// The member id.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client id.
    pub client_id: String,
    /// The address that the member connects from.
    pub host: String,
    /// The number of assigned partitions.
    pub partitions: usize,
    /// The assigned partitions, by topic.
    pub assignment: BTreeMap<String, Vec<u32>>,
    /// Set in a streams group.
    #[serde(flatten)]
    pub thread: Option<StreamThread>,
}

/// The stream thread behind a streams group member. Task IDs use the Kafka Streams format, such as `1_0`.
#[derive(Debug, Serialize)]
pub struct StreamThread {
    /// The id of the application instance.
    pub process: String,
    /// The tasks that the thread processes.
    pub active_tasks: Vec<String>,
    /// The tasks whose state it replicates.
    pub standby_tasks: Vec<String>,
    /// The tasks whose state it restores in order to take them over.
    pub warmup_tasks: Vec<String>,
}

/// A group's position in one partition.
#[derive(Debug, Serialize)]
pub struct OffsetRow {
    /// The topic.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// The committed offset, or a share group's start offset.
    pub committed: Option<u64>,
    /// The log start offset.
    pub start: Option<u64>,
    /// The high watermark.
    pub end: Option<u64>,
    /// Unknown without an end offset, or if the partition has records but no committed offset.
    pub lag: Option<u64>,
    /// Whether the offsets are unknown because the user may not describe the topic.
    pub denied: bool,
    /// The id of the member that owns the partition. In a share group, a partition has no single owner.
    pub member: Option<String>,
    /// That member's client id.
    pub client_id: Option<String>,
}

/// The in-flight records of one share-partition.
#[derive(Debug, Serialize)]
pub struct InFlightRow {
    /// The topic.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// The number of in-flight records.
    pub records: u64,
    /// The offset of the oldest one.
    pub oldest: u64,
    /// Its delivery count.
    pub deliveries: u16,
    /// The id of the member that has acquired it.
    pub member: Option<String>,
    /// That member's client id.
    pub client_id: Option<String>,
}
