//! The last hour of the total lag of each group that this broker coordinates, for the web console's plots.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_group::{GroupId, Topic};
use ottla_node_context::BrokerLinks;
use ottla_protocol::ListOffsetsRequest;
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, TopicName, TopicPartition};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::Telemetry;

const INTERVAL: Duration = Duration::from_secs(30);
const SAMPLES_MAX: usize = 120;
/// The most groups with a history, which then take 6 MB. Those that already have one keep it.
const GROUPS_MAX: usize = 2_000;
/// Each denied request is a line in the other broker's audit log.
const DENIED_BACKOFF: Duration = Duration::from_secs(3600);
const LATEST_TIMESTAMP: i64 = -1;

type PartitionKey = (Topic, PartitionIndex);

/// For each group, the wall-clock time in milliseconds and the lag in records, which is unknown while a leader is.
#[derive(Debug, Default)]
pub(crate) struct LagHistory(BTreeMap<GroupId, VecDeque<(i64, Option<u64>)>>);

impl LagHistory {
    /// Adds a sample to each group in `lags`, and forgets all others.
    fn add(&mut self, at_ms: i64, lags: BTreeMap<GroupId, Option<u64>>) {
        self.0.retain(|group, _| lags.contains_key(group));

        for (group, lag) in lags {
            if self.0.len() == GROUPS_MAX && !self.0.contains_key(&group) {
                continue;
            }

            let samples = self.0.entry(group).or_default();
            // The clock may have been set back.
            while samples.pop_back_if(|(newer, _)| at_ms <= *newer).is_some() {}
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back((at_ms, lag));
        }
    }

    pub(crate) fn to_json(&self, group: &str) -> Value {
        let samples =
            self.0.iter().find(|(id, _)| id.as_str() == group).map(|(_, samples)| samples);
        json!({"samples": Vec::from_iter(samples.into_iter().flatten())})
    }
}

/// The committed offsets of this broker's groups, and what it knows of their partitions' high watermarks.
#[derive(Default)]
struct Snapshot {
    committed: Vec<(GroupId, PartitionKey, Offset)>,
    ends: BTreeMap<PartitionKey, Offset>,
    /// The partitions without a local replica, by their leader.
    remote: BTreeMap<NodeId, BTreeMap<Topic, BTreeSet<PartitionIndex>>>,
}

/// Starts the task that samples the lag.
pub fn sample_lag(telemetry: &Arc<Telemetry>) -> JoinHandle<()> {
    let telemetry = telemetry.clone();

    tokio::spawn(async move {
        let links = BrokerLinks::new(telemetry.node.clone(), "lag");
        let mut asks_from = Instant::now();

        loop {
            tokio::time::sleep(INTERVAL).await;
            let at_ms = telemetry.node.clock.wall().as_millis();

            // Without groups, a broker starts no blocking thread.
            let mut snapshot = Snapshot::default();
            if !telemetry.coordinators.groups.member_counts().is_empty() {
                let telemetry = telemetry.clone();
                let Ok(read) =
                    tokio::task::spawn_blocking(move || Snapshot::read(&telemetry)).await
                else {
                    continue;
                };
                snapshot = read;
            }

            if asks_from <= Instant::now() && !snapshot.fetch_remote_ends(&links).await {
                asks_from = Instant::now() + DENIED_BACKOFF;
            }
            let lags = snapshot.into_lags();
            telemetry.lag_history.lock().add(at_ms, lags);
        }
    })
}

impl Snapshot {
    fn read(telemetry: &Telemetry) -> Self {
        let image = telemetry.node.image.load_full();
        let mut snapshot = Self::default();

        for (group, topic, index, committed) in telemetry.coordinators.groups.offsets() {
            let Some(offset) = Offset::from_wire(committed.0) else { continue };
            let Some(state) = image.partition(&topic, index) else { continue };
            snapshot.committed.push((group, (topic.clone(), index), offset));

            // The high watermark of a replica outside the ISR may be far behind.
            let name = TopicName::parse(&topic).ok().map(|name| TopicPartition::new(name, index));
            let is_in_sync = state.leader.is_some() && state.isr.contains(&telemetry.node.id());
            let replica = name.and_then(|name| telemetry.replicas.partitions.get(&name));

            match (replica, state.leader) {
                (Some(replica), _) if is_in_sync => {
                    snapshot.ends.insert((topic, index), replica.high_watermark());
                }
                (_, Some(leader)) => {
                    snapshot
                        .remote
                        .entry(leader)
                        .or_default()
                        .entry(topic)
                        .or_default()
                        .insert(index);
                }
                (_, None) => {}
            }
        }
        snapshot
    }

    /// Sends one request to each leader. Returns false if one denies it.
    async fn fetch_remote_ends(&mut self, links: &BrokerLinks) -> bool {
        let mut is_authorized = true;

        for (leader, topics) in std::mem::take(&mut self.remote) {
            let request = list_offsets_request(&topics);
            // The lag in these partitions then stays unknown.
            let Ok(response) = links.send(leader, &request).await else { continue };

            for found in response.topics {
                let Some((topic, _)) = topics.get_key_value(found.name.as_str()) else { continue };

                for it in found.partitions {
                    is_authorized &= it.error_code != ErrorCode::TopicAuthorizationFailed.code();
                    let key = PartitionIndex::from_wire(it.partition_index)
                        .map(|index| (topic.clone(), index));
                    self.ends.extend(key.zip(Offset::from_wire(it.offset)));
                }
            }
        }
        is_authorized
    }

    fn into_lags(self) -> BTreeMap<GroupId, Option<u64>> {
        let mut lags = BTreeMap::new();

        for (group, key, committed) in self.committed {
            let lag = self.ends.get(&key).map(|end| end.0.saturating_sub(committed.0));
            let total: &mut Option<u64> = lags.entry(group).or_insert(Some(0));
            *total = total.zip(lag).map(|(total, lag)| total.saturating_add(lag));
        }
        lags
    }
}

fn list_offsets_request(topics: &BTreeMap<Topic, BTreeSet<PartitionIndex>>) -> ListOffsetsRequest {
    let partition = |index: &PartitionIndex| ListOffsetsPartition {
        partition_index: index.to_wire(),
        timestamp: LATEST_TIMESTAMP,
        ..Default::default()
    };
    let topics = topics.iter().map(|(name, indexes)| ListOffsetsTopic {
        name: Str::from(&**name),
        partitions: indexes.iter().map(partition).collect(),
    });

    ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_unknown_if_one_end_offset_is() {
        let key = |index| (Topic::from("t"), PartitionIndex(index));
        let committed = [("known", 0), ("unknown", 0), ("unknown", 1)];

        let snapshot = Snapshot {
            committed: committed
                .map(|(group, index)| (GroupId::from(group), key(index), Offset(3)))
                .into(),
            ends: BTreeMap::from([(key(0), Offset(10))]),
            remote: BTreeMap::new(),
        };
        assert_eq!(Vec::from_iter(snapshot.into_lags().into_values()), [Some(7), None]);
    }

    #[test]
    fn history_is_bounded_and_forgets_deleted_groups() {
        let lags = |count: usize| {
            (0..count).map(|id| (GroupId::from(id.to_string().as_str()), Some(1))).collect()
        };
        let mut history = LagHistory::default();

        history.add(0, lags(GROUPS_MAX + 1));
        assert_eq!(history.0.len(), GROUPS_MAX);

        (1..1_000).for_each(|at_ms| history.add(at_ms, lags(1)));
        assert_eq!(Vec::from_iter(history.0.values().map(VecDeque::len)), [SAMPLES_MAX]);
        assert_eq!(history.to_json("0")["samples"][0], json!([880, 1]));
    }
}
