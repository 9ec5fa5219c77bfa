//! Resolves a topology against the existing topics, deriving its tasks and the partition counts of its internal topics.
//!
//! A repartition topic has one partition per task of the subtopology that writes to it, unless the application fixes
//! the count or the topic is co-partitioned with other topics. A changelog topic has one partition per task.

use std::collections::{BTreeMap, BTreeSet};

use ottla_codec::Str;

use super::Topology;
use crate::api::StreamsStatus;
use crate::generated::streams_group_topology_value::{CopartitionGroup, Subtopology, TopicInfo};
use crate::names::Topic;
use crate::topics::{KnownTopics, Topics};

/// Per-group limits that bound the cost of a heartbeat. Kafka has no such limits.
const SUBTOPOLOGIES_MAX: usize = 2_000;
const TASKS_MAX: i64 = 200_000;

type Counts = BTreeMap<Str, i32>;

/// A topology resolved against one version of the topic metadata.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    pub(super) version: u64,
    /// The metadata hash of the topics that the topology requires.
    pub(super) hash: i64,
    /// The reason the topology cannot run. If set, there are no tasks.
    pub(super) obstacle: Option<(StreamsStatus, String)>,
    pub(super) missing: Vec<TopicInfo>,
    /// Each subtopology's task count, and whether it is stateful.
    pub(super) tasks: BTreeMap<Str, (i32, bool)>,
}

/// The topics that a subtopology reads.
pub(super) fn inputs(it: &Subtopology) -> impl Iterator<Item = &Str> {
    it.source_topics.iter().chain(it.repartition_source_topics.iter().map(|topic| &topic.name))
}

fn internal(it: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    it.repartition_source_topics.iter().chain(&it.state_changelog_topics)
}

pub(super) fn partitions(topics: &dyn Topics, name: &str) -> Option<i32> {
    topics.find(name).map(|it| i32::try_from(it.partitions).unwrap_or(i32::MAX))
}

/// Whether two topologies differ only in the order of their subtopologies.
pub(super) fn are_same(one: &Topology, other: &Topology) -> bool {
    fn by_id(it: &Topology) -> BTreeMap<&Str, &Subtopology> {
        it.subtopologies.iter().map(|part| (&part.subtopology_id, part)).collect()
    }
    one.epoch == other.epoch && by_id(one) == by_id(other)
}

/// Performs the checks that do not depend on topic metadata.
pub(super) fn validate(topology: &Topology) -> Result<(), String> {
    let parts = &topology.subtopologies;
    if topology.epoch < 0 {
        return Err("The topology epoch is negative.".to_owned());
    }
    if SUBTOPOLOGIES_MAX < parts.len() {
        return Err(format!("The topology has more than {SUBTOPOLOGIES_MAX} subtopologies."));
    }
    let mut ids = BTreeSet::new();
    for part in parts {
        let id = &part.subtopology_id;
        if let Some(topic) = part.state_changelog_topics.iter().find(|it| it.partitions != 0) {
            let TopicInfo { name, partitions, .. } = topic;
            return Err(format!(
                "Changelog topic {name} must have an undefined partition count, but it is set to {partitions}."
            ));
        }
        let mistake = if !ids.insert(id) {
            "is defined more than once"
        } else if inputs(part).next().is_none() {
            "has no source topic"
        } else if internal(part).any(|topic| topic.partitions < 0) {
            "has a topic with a negative partition count"
        } else if part.copartition_groups.iter().any(|group| joined(part, group).is_none()) {
            "has a copartition group that refers to a topic that it does not read"
        } else {
            continue;
        };
        return Err(format!("Subtopology {id} {mistake}."));
    }
    Ok(())
}

/// The source topics and repartition topics of a copartition group.
fn joined<'a>(
    part: &'a Subtopology,
    group: &CopartitionGroup,
) -> Option<(Vec<&'a Str>, Vec<&'a TopicInfo>)> {
    fn pick<'a, T>(all: &'a [T], places: &[i16]) -> Option<Vec<&'a T>> {
        places.iter().map(|place| all.get(usize::try_from(*place).ok()?)).collect()
    }
    pick(&part.source_topics, &group.source_topics)
        .zip(pick(&part.repartition_source_topics, &group.repartition_source_topics))
}

impl Layout {
    /// Resolves a topology against the current topic metadata.
    ///
    /// # Errors
    /// Fails if the topology can never run, regardless of which topics are created.
    pub(super) fn of(topology: &Topology, known: &mut KnownTopics) -> Result<Self, String> {
        let parts = &topology.subtopologies;
        let needed = parts.iter().flat_map(|it| inputs(it).chain(internal(it).map(|it| &it.name)));
        let needed: BTreeSet<Topic> = needed.map(|name| name.as_str().into()).collect();
        let (hash, topics) = (known.group_hash(needed.iter()), &*known.now);
        let mut layout = Self { version: topics.version(), hash, ..Self::default() };
        let sources = parts.iter().flat_map(|it| &it.source_topics);
        let absent: BTreeSet<_> = sources.filter(|name| topics.find(name).is_none()).collect();
        if !absent.is_empty() {
            let text = format!("Source topics {} are missing.", some_of(absent.into_iter()));
            layout.obstacle = Some((StreamsStatus::MissingSourceTopics, text));
            return Ok(layout);
        }
        if let Err(text) = layout.fit(parts, topics, repartition_counts(parts, topics)?) {
            layout.obstacle = Some((StreamsStatus::IncorrectlyPartitionedTopics, text));
        }
        if TASKS_MAX < layout.tasks.values().map(|it| i64::from(it.0)).sum() {
            return Err(format!("The topology has more than {TASKS_MAX} tasks."));
        }
        if layout.obstacle.is_some() {
            layout.tasks.clear();
        }
        Ok(layout)
    }

    /// Derives the task counts and the missing internal topics. Fails if partition counts are inconsistent.
    fn fit(
        &mut self,
        parts: &[Subtopology],
        topics: &dyn Topics,
        mut counts: Counts,
    ) -> Result<(), String> {
        for part in parts {
            for group in part.copartition_groups.iter().filter_map(|group| joined(part, group)) {
                copartition(&group, topics, &mut counts)?;
            }
        }
        let mut missing = BTreeMap::new();
        for part in parts {
            let count = |name: &Str| partitions(topics, name).or_else(|| counts.get(name).copied());
            let tasks = inputs(part).filter_map(count).max().unwrap_or(0);
            let has_state = !part.state_changelog_topics.is_empty();
            self.tasks.insert(part.subtopology_id.clone(), (tasks, has_state));
            let repartitions = part
                .repartition_source_topics
                .iter()
                .filter_map(|it| Some((it, *counts.get(&it.name)?)));
            let changelogs = part.state_changelog_topics.iter().map(|it| (it, tasks));
            for (topic, wanted) in repartitions.chain(changelogs) {
                let name = &topic.name;
                match partitions(topics, name) {
                    None => drop(
                        missing.insert(name, TopicInfo { partitions: wanted, ..topic.clone() }),
                    ),
                    Some(found) if found == wanted => {}
                    Some(found) => {
                        return Err(format!(
                            "Existing topic {name} has different number of partitions: expected {wanted}, found {found}"
                        ));
                    }
                }
            }
        }
        if !missing.is_empty() {
            let text = format!("Internal topics are missing: {}", some_of(missing.keys().copied()));
            self.obstacle = Some((StreamsStatus::MissingInternalTopics, text));
        }
        self.missing = missing.into_values().collect();
        Ok(())
    }
}

/// Computes the partition count of every repartition source topic.
fn repartition_counts(parts: &[Subtopology], topics: &dyn Topics) -> Result<Counts, String> {
    let read = || parts.iter().flat_map(|it| &it.repartition_source_topics);
    let fixed = read().filter(|it| it.partitions != 0);
    let mut counts: Counts = fixed.map(|it| (it.name.clone(), it.partitions)).collect();
    let mut open = Vec::from_iter(parts.iter().filter(|it| !it.repartition_sink_topics.is_empty()));
    while !open.is_empty() {
        let before = open.len();
        open.retain(|part| {
            let sources = part.source_topics.iter().filter_map(|name| partitions(topics, name));
            let decided =
                part.repartition_source_topics.iter().filter_map(|it| counts.get(&it.name));
            let Some(count) = sources.chain(decided.copied()).max() else { return true };
            for sink in &part.repartition_sink_topics {
                counts.entry(sink.clone()).or_insert(count);
            }
            false
        });
        if open.len() == before {
            break;
        }
    }
    match read().find(|it| !counts.contains_key(&it.name)) {
        None => Ok(counts),
        Some(TopicInfo { name, .. }) => Err(format!(
            "Failed to compute the partition count of repartition topic {name}: it is never written to, or only \
             within a cycle."
        )),
    }
}

/// Sets the partition count of a copartition group's repartition topics to that of its other topics.
fn copartition(
    (sources, repartitions): &(Vec<&Str>, Vec<&TopicInfo>),
    topics: &dyn Topics,
    counts: &mut Counts,
) -> Result<(), String> {
    let found = sources.iter().filter_map(|name| Some((*name, partitions(topics, name)?)));
    let fixed =
        repartitions.iter().filter(|it| it.partitions != 0).map(|it| (&it.name, it.partitions));
    let given: BTreeMap<_, _> = found.chain(fixed).collect();
    if given.values().min() != given.values().max() {
        let all = Vec::from_iter(given.iter().map(|(name, count)| format!("{name}={count}")));
        return Err(format!(
            "Following topics do not have the same number of partitions: [{{{}}}]",
            all.join(", ")
        ));
    }
    let own = repartitions
        .iter()
        .filter_map(|it| partitions(topics, &it.name).or_else(|| counts.get(&it.name).copied()));
    if let Some(count) = given.values().copied().next().or_else(|| own.max()) {
        counts.extend(repartitions.iter().map(|it| (it.name.clone(), count)));
    }
    Ok(())
}

/// Formats the first three names, followed by the number of remaining names.
fn some_of<'a>(names: impl ExactSizeIterator<Item = &'a Str>) -> String {
    let more = names.len().saturating_sub(3);
    let first = Vec::from_iter(names.take(3).map(Str::as_str)).join(", ");
    if more == 0 { first } else { format!("{first} and {more} additional topics") }
}
