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

#[derive(Debug, Default)]
pub(crate) struct LagHistory(BTreeMap<GroupId, GroupHistory>);

#[derive(Debug, Default)]
struct GroupHistory {
    /// The wall-clock time in milliseconds, and the lag in records if it was known.
    samples: VecDeque<(i64, Option<u64>)>,
    /// The topics that the samples include, each with the time of the last one that does.
    topics: BTreeMap<Topic, i64>,
}

#[derive(Debug)]
struct Lag {
    total: Option<u64>,
    topics: BTreeSet<Topic>,
}

impl LagHistory {
    /// Adds a sample to each group in `lags`, and forgets all others.
    fn add(&mut self, at_ms: i64, lags: BTreeMap<GroupId, Lag>) {
        self.0.retain(|group, _| lags.contains_key(group));

        for (group, lag) in lags {
            if self.0.len() == GROUPS_MAX && !self.0.contains_key(&group) {
                continue;
            }

            let GroupHistory { samples, topics } = self.0.entry(group).or_default();
            // The clock may have been set back.
            while samples.pop_back_if(|(newer, _)| at_ms <= *newer).is_some() {}
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back((at_ms, lag.total));

            let oldest_ms = samples.front().map_or(at_ms, |(at_ms, _)| *at_ms);
            topics.extend(lag.topics.into_iter().map(|topic| (topic, at_ms)));
            topics.retain(|_, last_ms| *last_ms >= oldest_ms);
        }
    }

    /// It has no samples unless the caller may describe all their topics, as OffsetFetch requires.
    pub(crate) fn to_json(&self, group: &str, may_describe_topic: impl Fn(&str) -> bool) -> Value {
        let history = self.0.iter().find(|(id, _)| id.as_str() == group).map(|(_, it)| it);
        let visible = history.filter(|it| it.topics.keys().all(|topic| may_describe_topic(topic)));

        json!({"samples": Vec::from_iter(visible.into_iter().flat_map(|it| &it.samples))})
    }
}

/// The committed offsets of this broker's groups, and what it knows of their partitions' high watermarks.
#[derive(Default)]
struct Snapshot {
    /// For a group with members, this also has the other partitions of its topics, without an offset.
    committed: BTreeMap<GroupId, BTreeMap<PartitionKey, Option<Offset>>>,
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
            if image.partition(&topic, index).is_some() {
                let offsets = snapshot.committed.entry(group).or_default();
                offsets.insert((topic, index), Offset::from_wire(committed.0));
            }
        }

        // A group with members also gets an entry, without an offset, for the other partitions of its topics.
        for (group, members) in telemetry.coordinators.groups.member_counts() {
            if members == 0 {
                continue;
            }
            let Some(offsets) = snapshot.committed.get_mut(&group) else { continue };

            let topics = BTreeSet::from_iter(offsets.keys().map(|(topic, _)| topic.clone()));
            for topic in topics {
                for index in image.topic(&topic).iter().flat_map(|it| it.partitions.keys()) {
                    offsets.entry((topic.clone(), *index)).or_insert(None);
                }
            }
        }

        // Read each high watermark from the local replica, or note which leader to request it from.
        let partitions = snapshot.committed.values().flat_map(BTreeMap::keys).cloned();
        for (topic, index) in BTreeSet::from_iter(partitions) {
            let Some(state) = image.partition(&topic, index) else { continue };

            let name = TopicName::parse(&topic).ok().map(|name| TopicPartition::new(name, index));
            let replica = name.and_then(|name| telemetry.replicas.partitions.get(&name));
            // The high watermark of a replica outside the ISR may be far behind.
            let is_in_sync = state.leader.is_some() && state.isr.contains(&telemetry.node.id());

            match (replica, state.leader) {
                (Some(replica), _) if is_in_sync => {
                    snapshot.ends.insert((topic, index), replica.high_watermark());
                }
                (_, Some(leader)) => {
                    let topics = snapshot.remote.entry(leader).or_default();
                    topics.entry(topic).or_default().insert(index);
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

    fn into_lags(self) -> BTreeMap<GroupId, Lag> {
        let lag_of = |(key, committed): (&PartitionKey, &Option<Offset>)| {
            let end = *self.ends.get(key)?;

            match committed {
                Some(committed) => Some(end.0.saturating_sub(committed.0)),
                None => (end == Offset::ZERO).then_some(0),
            }
        };

        let lags = self.committed.into_iter().map(|(group, offsets)| {
            let total =
                offsets.iter().try_fold(0_u64, |sum, it| Some(sum.saturating_add(lag_of(it)?)));
            (group, Lag { total, topics: offsets.into_keys().map(|(topic, _)| topic).collect() })
        });
        lags.collect()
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
    fn lag_is_unknown_without_an_end_offset_or_a_committed_offset() {
        let key = |index| (Topic::from("t"), PartitionIndex(index));

        // Partition 1 is empty, 2 has records, and the end of 3 is unknown.
        for (index, committed, expected) in
            [(1, None, Some(7)), (2, Some(4), Some(8)), (2, None, None), (3, Some(4), None)]
        {
            let offsets = [(key(0), Some(Offset(3))), (key(index), committed.map(Offset))];
            let snapshot = Snapshot {
                committed: BTreeMap::from([(GroupId::from("g"), offsets.into())]),
                ends: [(0, 10), (1, 0), (2, 5)]
                    .map(|(index, end)| (key(index), Offset(end)))
                    .into(),
                remote: BTreeMap::new(),
            };

            assert_eq!(snapshot.into_lags().pop_first().unwrap().1.total, expected);
        }
    }

    #[test]
    fn history_is_bounded_and_hidden_from_users_who_may_not_describe_its_topics() {
        let lags = |count: usize, topic: &str| {
            let lag = || Lag { total: Some(1), topics: BTreeSet::from([Topic::from(topic)]) };
            (0..count).map(|id| (GroupId::from(id.to_string().as_str()), lag())).collect()
        };
        let mut history = LagHistory::default();

        history.add(0, lags(GROUPS_MAX + 1, "old"));
        assert_eq!(history.0.len(), GROUPS_MAX);

        history.add(1, lags(1, "new"));
        assert_eq!(history.to_json("0", |topic| topic == "new")["samples"], json!([]));

        (2..1_000).for_each(|at_ms| history.add(at_ms, lags(1, "new")));
        assert_eq!(Vec::from_iter(history.0.values().map(|it| it.samples.len())), [SAMPLES_MAX]);
        assert_eq!(history.to_json("0", |topic| topic == "new")["samples"][0], json!([880, 1]));
    }
}
