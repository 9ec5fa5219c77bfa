//! Combines what the brokers report about a mirror.

mod findings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use ottla_client::{Admin, ClientError, ConfigResource, ResourceType};
use ottla_mirror::{
    MirrorStatus, PartitionState, PartitionStatus, STATUS_KEY, SyncStatus, TopicStatus,
};
use ottla_types::NodeId;
use serde::Serialize;
use tokio::time::Instant;

pub(super) use self::findings::describe_missing_offsets;
use self::findings::{find_problems, find_warnings};
use super::definition::{Definition, list_definitions, unknown_mirror};
use crate::text::abbreviate_list;
use crate::{Exit, Failure};

/// A broker that hangs must not delay a failover.
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of a mirror.
#[derive(Clone, Debug, Serialize)]
pub struct MirrorReport {
    /// Its name.
    pub name: String,
    /// The source's bootstrap addresses.
    pub source: String,
    /// The source's cluster id.
    pub source_cluster_id: Option<String>,
    /// `active`, `paused`, or `promoted` once it copies nothing any more.
    pub state: &'static str,
    /// The settings that are not secret.
    pub settings: BTreeMap<String, String>,
    /// Its topics, by name.
    pub topics: Vec<TopicReport>,
    /// The state of its group offsets, configs and ACLs; `None` if the responsible broker has not responded.
    pub sync: Option<SyncStatus>,
    /// The brokers that have not responded or cannot use the source, with the errors.
    pub broker_errors: BTreeMap<u32, String>,
    /// The estimated time until it has caught up, if that was measured.
    pub catch_up_seconds: Option<u64>,
    /// What needs the operator's attention.
    pub problems: Vec<String>,
    /// What is worth knowing.
    pub warnings: Vec<String>,
    /// The definition.
    #[serde(skip)]
    pub definition: Definition,
    /// When the brokers were asked. Everything that they report is at least as recent as its age before this.
    #[serde(skip)]
    pub requested_at: Instant,
}

/// One of a mirror's topics.
#[derive(Clone, Debug, Serialize)]
pub struct TopicReport {
    /// Its name.
    pub topic: String,
    /// Whether it is writable.
    pub is_promoted: bool,
    /// All its partitions, in order.
    pub partitions: Vec<PartitionStatus>,
    /// What the metadata says.
    #[serde(skip)]
    pub metadata: TopicStatus,
}

impl TopicReport {
    /// Whether every partition's leader has responded.
    pub fn has_reported(&self) -> bool {
        self.partitions.iter().all(|it| it.state != PartitionState::Unknown)
    }

    /// The number of offsets that it lacks; `None` if that is unknown for a partition.
    pub fn lag_offsets(&self) -> Option<u64> {
        self.partitions.iter().map(PartitionStatus::lag_offsets).sum()
    }
}

impl MirrorReport {
    /// The names of the topics that are still copied.
    pub fn unpromoted_topics(&self) -> Vec<String> {
        self.topics.iter().filter(|it| !it.is_promoted).map(|it| it.topic.clone()).collect()
    }

    /// The partitions of the topics that are still copied.
    pub fn copied_partitions(&self) -> impl Iterator<Item = &PartitionStatus> {
        self.topics.iter().filter(|it| !it.is_promoted).flat_map(|it| &it.partitions)
    }

    /// One of its topics.
    pub fn topic(&self, name: &str) -> Option<&TopicReport> {
        self.topics.get(self.topics.binary_search_by(|it| it.topic.as_str().cmp(name)).ok()?)
    }

    /// The latest time that is known to precede an observation of this age.
    pub(super) fn observed_at(&self, age_ms: u64) -> Option<Instant> {
        self.requested_at.checked_sub(Duration::from_millis(age_ms))
    }
}

/// A partition's name.
pub(super) fn partition_name(status: &PartitionStatus) -> String {
    format!("{}-{}", status.topic, status.partition)
}

/// The brokers' reports on all mirrors.
pub(super) struct BrokerReports {
    requested_at: Instant,
    by_broker: BTreeMap<NodeId, Result<BTreeMap<String, MirrorStatus>, String>>,
}

impl BrokerReports {
    pub(super) async fn fetch(admin: &Admin) -> Result<Self, Failure> {
        let brokers = admin.client().metadata(Some(&[]), false).await?.brokers;
        let requested_at = Instant::now();
        let results =
            join_all(brokers.iter().map(|broker| fetch_from_broker(admin, broker.id))).await;

        if results.iter().all(Result::is_err)
            && let Some(Err(failure)) = results.first()
        {
            return Err(failure.clone());
        }
        let results = results.into_iter().map(|result| result.map_err(|failure| failure.message));
        Ok(Self { requested_at, by_broker: brokers.iter().map(|it| it.id).zip(results).collect() })
    }

    /// The names of the mirrors, including deleted ones that have promoted topics.
    pub(super) fn names(&self) -> BTreeSet<&String> {
        self.by_broker.values().flatten().flat_map(BTreeMap::keys).collect()
    }

    fn statuses<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a MirrorStatus> {
        self.by_broker.values().flatten().filter_map(move |mirrors| mirrors.get(name))
    }

    pub(super) fn topics(&self, name: &str) -> Vec<TopicReport> {
        let partitions = self.statuses(name).flat_map(|status| &status.partitions);
        let partitions: BTreeMap<_, _> =
            partitions.map(|it| ((it.topic.as_str(), it.partition, it.leader_epoch), it)).collect();

        let to_report = |(topic, metadata): (&String, &TopicStatus)| {
            let status = |(index, epoch): (u32, &u32)| match partitions.get(&(
                topic.as_str(),
                index,
                *epoch,
            )) {
                Some(status) => (*status).clone(),
                None => unknown_partition(topic, index),
            };
            let partitions = (0..).zip(&metadata.leader_epochs).map(status).collect();
            TopicReport {
                topic: topic.clone(),
                is_promoted: metadata.is_promoted,
                partitions,
                metadata: metadata.clone(),
            }
        };

        let newest = self.statuses(name).max_by_key(|status| status.metadata_offset);
        newest.into_iter().flat_map(|status| &status.topics).map(to_report).collect()
    }

    fn report(&self, definition: Definition) -> MirrorReport {
        let config = &definition.config;
        let topics = self.topics(&config.name);
        let syncing = self
            .statuses(&config.name)
            .filter(|it| it.sync.is_some())
            .max_by_key(|it| it.metadata_offset);

        let error = |result: &Result<BTreeMap<String, MirrorStatus>, String>| match result {
            Ok(mirrors) => mirrors
                .get(&config.name)?
                .error
                .as_ref()
                .map(|error| format!("cannot use the source: {error}")),
            Err(error) => Some(format!("has not reported: {error}")),
        };
        let state = if config.is_closed && topics.iter().all(|it| it.is_promoted) {
            "promoted"
        } else if config.is_paused {
            "paused"
        } else {
            "active"
        };

        let mut report = MirrorReport {
            name: config.name.clone(),
            source: Vec::from_iter(config.source.iter().map(ToString::to_string)).join(","),
            source_cluster_id: config.cluster_id.clone(),
            state,
            settings: config.texts().clone(),
            topics,
            sync: syncing.and_then(|it| it.sync.clone()),
            broker_errors: self
                .by_broker
                .iter()
                .filter_map(|(id, result)| Some((id.0, error(result)?)))
                .collect(),
            catch_up_seconds: None,
            problems: Vec::new(),
            warnings: Vec::new(),
            definition,
            requested_at: self.requested_at,
        };
        report.settings.remove("sync.request");
        // The last sync may precede a reversal.
        if let Some(sync) = &mut report.sync {
            for topic in &report.topics {
                sync.skipped_topics.remove(&topic.topic);
            }

            let copied = report.topics.iter().filter(|it| !it.is_promoted);
            let copied = BTreeSet::from_iter(copied.map(|it| &it.topic));
            sync.late_writes.retain(|it| !copied.contains(&it.topic));
        }
        report.problems = find_problems(&report);
        report.warnings = find_warnings(&report);
        report
    }
}

fn unknown_partition(topic: &str, index: u32) -> PartitionStatus {
    let mut status = PartitionStatus::default();
    status.topic = topic.to_owned();
    status.partition = index;
    status.detail = Some("no leader has reported it".to_owned());
    status
}

async fn fetch_from_broker(
    admin: &Admin,
    broker: NodeId,
) -> Result<BTreeMap<String, MirrorStatus>, Failure> {
    let resource = ConfigResource::new(ResourceType::Broker, broker.to_string());
    let timed_out = |_| ClientError::TimedOut {
        what: format!("reading the mirrors of broker {broker}"),
        last: None,
    };
    let parts = tokio::time::timeout(
        BROKER_TIMEOUT,
        admin.describe_configs(&resource, Some(&[STATUS_KEY]), false),
    );

    let text = String::from_iter(
        parts.await.map_err(timed_out)??.into_iter().filter_map(|part| part.value),
    );
    serde_json::from_str(&text).map_err(|_| {
        let failure =
            Failure::new(Exit::Failed, format!("broker {broker} does not support mirrors"));
        failure.with_hint(
            "Only Ottla can hold a mirror, and every node needs a release that has `ottla mirror`.",
        )
    })
}

/// The state of all mirrors.
pub async fn fetch_reports(admin: &Admin) -> Result<Vec<MirrorReport>, Failure> {
    let definitions = list_definitions(admin).await?;
    if definitions.is_empty() {
        return Ok(Vec::new());
    }

    let reports = BrokerReports::fetch(admin).await?;
    Ok(definitions.into_values().map(|definition| reports.report(definition)).collect())
}

/// The state of one mirror.
pub async fn fetch_report(admin: &Admin, name: &str) -> Result<MirrorReport, Failure> {
    let mut definitions = list_definitions(admin).await?;
    let definition =
        definitions.remove(name).ok_or_else(|| unknown_mirror(name, definitions.keys()))?;

    Ok(BrokerReports::fetch(admin).await?.report(definition))
}

/// Describes the partitions for which `reason` has a text, with one line for each kind. The line quotes the first text.
pub(super) fn group_partitions<'a, K: Ord>(
    partitions: impl Iterator<Item = &'a PartitionStatus>,
    reason: impl Fn(&PartitionStatus) -> Option<(K, String)>,
) -> Vec<String> {
    let mut groups: BTreeMap<K, (Vec<String>, String)> = BTreeMap::new();
    for partition in partitions {
        if let Some((kind, text)) = reason(partition) {
            groups
                .entry(kind)
                .or_insert_with(|| (Vec::new(), text))
                .0
                .push(partition_name(partition));
        }
    }

    groups
        .into_values()
        .map(|(names, text)| format!("{}: {text}", abbreviate_list(&names)))
        .collect()
}

#[cfg(test)]
mod tests {
    use ottla_config::MirrorConfig;
    use serde_json::json;

    use super::*;

    #[test]
    fn late_writes_of_a_topic_that_is_copied_again_are_not_reported() {
        let late = |topic| json!({"topic": topic, "partition": 0, "offsets": 2});
        let status = json!({
            "topics": {"promoted": {"is_promoted": true}, "reversed": {}},
            "sync": {"late_writes": [late("promoted"), late("reversed")]},
        });
        let mirrors = serde_json::from_value(json!({"old": status})).unwrap();
        let reports = BrokerReports {
            requested_at: Instant::now(),
            by_broker: BTreeMap::from([(NodeId(1), Ok(mirrors))]),
        };

        let texts = [("source", "localhost:9192"), ("topics", ".*")];
        let texts = texts.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        let config = MirrorConfig::read("old", texts.collect()).unwrap();
        let problems = reports.report(Definition { config, hidden_keys: Vec::new() }).problems;

        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains("promotion: promoted-0 (2)."), "{problems:?}");
    }
}
