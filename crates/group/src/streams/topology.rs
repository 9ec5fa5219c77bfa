//! Resolves a topology against the existing topics, deriving its tasks and the partition counts of its internal topics.
//!
//! A repartition topic has one partition per task of the subtopology that writes to it, unless the application fixes
//! the count or the topic is co-partitioned with other topics. A changelog topic has one partition per task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_codec::Str;

use super::Topology;
use super::regex::ExpandedTopology;
use crate::api::StreamsStatus;
use crate::generated::streams_group_topology_value::{CopartitionGroup, Subtopology, TopicInfo};
use crate::topics::{TopicMetadata, Topics};
use crate::types::Topic;

/// Per-group limits that bound the cost of a heartbeat. Kafka has no such limits.
const SUBTOPOLOGIES_MAX: usize = 2_000;
const TASKS_MAX: i64 = 200_000;

type PartitionCounts = BTreeMap<Str, i32>;

/// A topology resolved against one version of the topic metadata.
#[derive(Debug, Default)]
pub(crate) struct ResolvedTopology {
    pub(super) version: u64,
    /// Set if the topology has regular expressions.
    pub(super) expanded: Option<Arc<ExpandedTopology>>,
    /// The metadata hash of the topics that the topology requires.
    pub(super) hash: i64,
    /// The reason the topology cannot run. If set, there are no tasks.
    pub(super) not_ready_status: Option<(StreamsStatus, String)>,
    pub(super) missing_internal_topics: Vec<TopicInfo>,
    /// Each subtopology's task count, and whether it is stateful.
    pub(super) tasks: BTreeMap<Str, (i32, bool)>,
}

/// The topics that a subtopology reads.
pub(super) fn input_topics(subtopology: &Subtopology) -> impl Iterator<Item = &Str> {
    subtopology
        .source_topics
        .iter()
        .chain(subtopology.repartition_source_topics.iter().map(|topic| &topic.name))
}

pub(super) fn internal_topics(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics)
}

pub(super) fn partition_count(topics: &dyn Topics, name: &str) -> Option<i32> {
    topics.find(name).map(|it| i32::try_from(it.partitions).unwrap_or(i32::MAX))
}

/// Whether two topologies are equal, ignoring the order of their subtopologies.
pub(super) fn topologies_equal(one: &Topology, other: &Topology) -> bool {
    fn by_id(topology: &Topology) -> BTreeMap<&Str, &Subtopology> {
        topology
            .subtopologies
            .iter()
            .map(|subtopology| (&subtopology.subtopology_id, subtopology))
            .collect()
    }
    one.epoch == other.epoch && by_id(one) == by_id(other)
}

/// Performs the checks that do not depend on topic metadata.
pub(super) fn validate(topology: &Topology) -> Result<(), String> {
    let subtopologies = &topology.subtopologies;
    if topology.epoch < 0 {
        return Err("The topology epoch is negative.".to_owned());
    }
    if subtopologies.len() > SUBTOPOLOGIES_MAX {
        return Err(format!("The topology has more than {SUBTOPOLOGIES_MAX} subtopologies."));
    }

    let mut ids = BTreeSet::new();
    for subtopology in subtopologies {
        let id = &subtopology.subtopology_id;
        if let Some(topic) = subtopology.state_changelog_topics.iter().find(|it| it.partitions != 0)
        {
            let TopicInfo { name, partitions: count, .. } = topic;
            return Err(format!(
                "Changelog topic {name} must have an undefined partition count, but it is set to {count}."
            ));
        }

        if !ids.insert(id) {
            return Err(format!("Subtopology {id} is defined more than once."));
        }
        if let Some(problem) = find_problem(subtopology) {
            return Err(format!("Subtopology {id} {problem}."));
        }
    }

    Ok(())
}

/// What is wrong with a subtopology's topics, as the end of a sentence about it.
fn find_problem(subtopology: &Subtopology) -> Option<&'static str> {
    if input_topics(subtopology).next().is_none() && subtopology.source_topic_regex.is_empty() {
        return Some("has no source topic");
    }
    if internal_topics(subtopology).any(|topic| topic.partitions < 0) {
        return Some("has a topic with a negative partition count");
    }

    let groups = &subtopology.copartition_groups;
    if groups.iter().any(|group| copartitioned_topics(subtopology, group).is_none()) {
        return Some("has a copartition group that refers to a topic that it does not read");
    }
    if !has_valid_regex_indexes(subtopology) {
        return Some("has copartition groups with an unknown or repeated regular expression");
    }
    None
}

fn has_valid_regex_indexes(subtopology: &Subtopology) -> bool {
    let count = subtopology.source_topic_regex.len();
    let mut seen = BTreeSet::new();
    let mut indexes = subtopology.copartition_groups.iter().flat_map(|it| &it.source_topic_regex);
    indexes.all(|at| usize::try_from(*at).is_ok_and(|at| at < count && seen.insert(at)))
}

/// The topics of a copartition group.
struct CopartitionedTopics<'a> {
    sources: Vec<&'a Str>,
    repartitions: Vec<&'a TopicInfo>,
}

/// Returns `None` if one of the group's indexes is out of range.
fn copartitioned_topics<'a>(
    subtopology: &'a Subtopology,
    group: &CopartitionGroup,
) -> Option<CopartitionedTopics<'a>> {
    fn select_by_indexes<'a, T>(all: &'a [T], indexes: &[i16]) -> Option<Vec<&'a T>> {
        indexes.iter().map(|index| all.get(usize::try_from(*index).ok()?)).collect()
    }

    let sources = select_by_indexes(&subtopology.source_topics, &group.source_topics)?;
    let repartitions = select_by_indexes(
        &subtopology.repartition_source_topics,
        &group.repartition_source_topics,
    )?;
    Some(CopartitionedTopics { sources, repartitions })
}

impl ResolvedTopology {
    /// Resolves a topology against the current topic metadata.
    ///
    /// # Errors
    /// Fails if the topology can never run, regardless of which topics are created.
    pub(super) fn resolve(
        topology: &Topology,
        expanded: Option<&Arc<ExpandedTopology>>,
        known_topics: &mut TopicMetadata,
    ) -> Result<Self, String> {
        let subtopologies = &expanded.map_or(topology, |it| &it.topology).subtopologies;
        let needed = subtopologies
            .iter()
            .flat_map(|it| input_topics(it).chain(internal_topics(it).map(|it| &it.name)));
        let needed: BTreeSet<Topic> = needed.map(|name| name.as_str().into()).collect();
        let hash = known_topics.group_hash(needed.iter());

        let topics = &*known_topics.image;
        let mut resolved = Self {
            version: topics.version(),
            hash,
            expanded: expanded.cloned(),
            ..Self::default()
        };

        let absent = missing_sources(subtopologies, topics);
        if !absent.is_empty() {
            let text =
                format!("Source topics {} are missing.", summarize_names(absent.into_iter()));
            resolved.not_ready_status = Some((StreamsStatus::MissingSourceTopics, text));
            return Ok(resolved);
        }

        let counts = repartition_topic_partition_counts(subtopologies, topics)?;
        if let Err(text) = resolved.derive_tasks(subtopologies, topics, counts) {
            resolved.not_ready_status = Some((StreamsStatus::IncorrectlyPartitionedTopics, text));
        }

        // The limit also applies to a topology that is not ready, so check it before clearing the tasks.
        let task_count: i64 = resolved.tasks.values().map(|(count, _)| i64::from(*count)).sum();
        if task_count > TASKS_MAX {
            return Err(format!("The topology has more than {TASKS_MAX} tasks."));
        }

        if resolved.not_ready_status.is_some() {
            resolved.tasks.clear();
        }
        Ok(resolved)
    }

    /// Derives the task counts and the missing internal topics. Fails if partition counts are inconsistent.
    fn derive_tasks(
        &mut self,
        subtopologies: &[Subtopology],
        topics: &dyn Topics,
        mut counts: PartitionCounts,
    ) -> Result<(), String> {
        for subtopology in subtopologies {
            for group in &subtopology.copartition_groups {
                if let Some(copartitioned) = copartitioned_topics(subtopology, group) {
                    enforce_copartitioning(&copartitioned, topics, &mut counts)?;
                }
            }
        }

        let mut missing = BTreeMap::new();
        for subtopology in subtopologies {
            let count =
                |name: &Str| partition_count(topics, name).or_else(|| counts.get(name).copied());
            let tasks = input_topics(subtopology).filter_map(count).max().unwrap_or(0);
            let has_state = !subtopology.state_changelog_topics.is_empty();
            self.tasks.insert(subtopology.subtopology_id.clone(), (tasks, has_state));

            let repartitions = subtopology
                .repartition_source_topics
                .iter()
                .filter_map(|it| Some((it, *counts.get(&it.name)?)));
            let changelogs = subtopology.state_changelog_topics.iter().map(|it| (it, tasks));
            for (topic, expected) in repartitions.chain(changelogs) {
                let name = &topic.name;
                match partition_count(topics, name) {
                    None => {
                        missing.insert(name, TopicInfo { partitions: expected, ..topic.clone() });
                    }
                    Some(found) if found == expected => {}
                    Some(found) => {
                        return Err(format!(
                            "Existing topic {name} has different number of partitions: expected {expected}, found {found}"
                        ));
                    }
                }
            }
        }

        if !missing.is_empty() {
            let text = format!(
                "Internal topics are missing: {}",
                summarize_names(missing.keys().copied())
            );
            self.not_ready_status = Some((StreamsStatus::MissingInternalTopics, text));
        }
        self.missing_internal_topics = missing.into_values().collect();
        Ok(())
    }
}

/// The source topics that do not exist, and the regular expressions of the subtopologies that have no input topic.
fn missing_sources<'a>(subtopologies: &'a [Subtopology], topics: &dyn Topics) -> BTreeSet<&'a Str> {
    let mut missing = BTreeSet::new();
    for subtopology in subtopologies {
        missing.extend(subtopology.source_topics.iter().filter(|name| topics.find(name).is_none()));
        if input_topics(subtopology).next().is_none() {
            missing.extend(&subtopology.source_topic_regex);
        }
    }
    missing
}

/// Computes the partition count of every repartition source topic.
fn repartition_topic_partition_counts(
    subtopologies: &[Subtopology],
    topics: &dyn Topics,
) -> Result<PartitionCounts, String> {
    let repartition_sources = || subtopologies.iter().flat_map(|it| &it.repartition_source_topics);
    let fixed = repartition_sources().filter(|it| it.partitions != 0);
    let mut counts: PartitionCounts = fixed.map(|it| (it.name.clone(), it.partitions)).collect();

    // A sink without a count gets the largest count known so far among its writer's inputs. A writer with no known
    // input is retried in the next pass.
    let mut unresolved =
        Vec::from_iter(subtopologies.iter().filter(|it| !it.repartition_sink_topics.is_empty()));
    while !unresolved.is_empty() {
        let mut remaining = Vec::new();
        for &subtopology in &unresolved {
            let sources =
                subtopology.source_topics.iter().filter_map(|name| partition_count(topics, name));
            let decided =
                subtopology.repartition_source_topics.iter().filter_map(|it| counts.get(&it.name));
            let Some(count) = sources.chain(decided.copied()).max() else {
                remaining.push(subtopology);
                continue;
            };

            for sink in &subtopology.repartition_sink_topics {
                counts.entry(sink.clone()).or_insert(count);
            }
        }

        if remaining.len() == unresolved.len() {
            break;
        }
        unresolved = remaining;
    }

    match repartition_sources().find(|it| !counts.contains_key(&it.name)) {
        None => Ok(counts),
        Some(TopicInfo { name, .. }) => Err(format!(
            "Failed to compute the partition count of repartition topic {name}: it is never written to, or only \
             within a cycle."
        )),
    }
}

/// Gives a copartition group's repartition topics a common partition count. Fails if the fixed counts differ.
fn enforce_copartitioning(
    group: &CopartitionedTopics<'_>,
    topics: &dyn Topics,
    counts: &mut PartitionCounts,
) -> Result<(), String> {
    let CopartitionedTopics { sources, repartitions } = group;
    let found = sources.iter().filter_map(|name| Some((*name, partition_count(topics, name)?)));
    let fixed =
        repartitions.iter().filter(|it| it.partitions != 0).map(|it| (&it.name, it.partitions));
    let fixed_counts: BTreeMap<_, _> = found.chain(fixed).collect();

    if fixed_counts.values().min() != fixed_counts.values().max() {
        let all =
            Vec::from_iter(fixed_counts.iter().map(|(name, count)| format!("{name}={count}")));
        return Err(format!(
            "Following topics do not have the same number of partitions: [{{{}}}]",
            all.join(", ")
        ));
    }

    let repartition_sizes = repartitions.iter().filter_map(|it| {
        partition_count(topics, &it.name).or_else(|| counts.get(&it.name).copied())
    });
    if let Some(count) = fixed_counts.values().copied().next().or_else(|| repartition_sizes.max()) {
        counts.extend(repartitions.iter().map(|it| (it.name.clone(), count)));
    }
    Ok(())
}

/// Formats names as `a, b, c and 2 additional topics`.
fn summarize_names<'a>(names: impl ExactSizeIterator<Item = &'a Str>) -> String {
    let more = names.len().saturating_sub(3);
    let first = Vec::from_iter(names.take(3).map(Str::as_str)).join(", ");
    if more == 0 { first } else { format!("{first} and {more} additional topics") }
}
