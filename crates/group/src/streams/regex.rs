//! Expands the regular expressions of a topology into source topics.
//!
//! Kafka has no record for the matches, so a new coordinator repeats the expansion on the group's first heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_codec::Str;
use ottla_types::MonoTime;

use super::Topology;
use super::topology::{ResolvedTopology, internal_topics};
use crate::api::{StreamsAssignment, StreamsStatus, TopicView};
use crate::consumer::regex::compile;
use crate::topics::TopicMetadata;

/// Bounds the cost of an expansion, which matches every expression against every topic.
const EXPRESSIONS_MAX: usize = 100;

/// A topology whose source topics include the matches of its regular expressions.
#[derive(Debug)]
pub(super) struct ExpandedTopology {
    pub(super) topology: Topology,
    matches: Vec<Str>,
    last_creation_version: Option<u64>,
    /// When to expand again, because permissions may have changed.
    expires: MonoTime,
}

pub(super) fn has_regex(topology: &Topology) -> bool {
    topology.subtopologies.iter().any(|it| !it.source_topic_regex.is_empty())
}

impl ExpandedTopology {
    /// A topic is read by only one subtopology: the one that names it, or else the first that matches it. Internal
    /// topics never match.
    pub(super) fn expand(
        topology: &Topology,
        topics: &TopicMetadata,
        view: &TopicView,
        expires: MonoTime,
    ) -> Result<Self, String> {
        let subtopologies = || topology.subtopologies.iter();
        if subtopologies().map(|it| it.source_topic_regex.len()).sum::<usize>() > EXPRESSIONS_MAX {
            return Err(format!(
                "The topology has more than {EXPRESSIONS_MAX} regular expressions."
            ));
        }

        let named = subtopologies().flat_map(|it| {
            let internal = internal_topics(it).map(|it| &it.name);
            it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal)
        });
        let mut taken: BTreeSet<&str> = named.map(Str::as_str).collect();

        let names = topics.image.names();
        let mut topology = topology.clone();
        let mut matches = Vec::new();
        for subtopology in &mut topology.subtopologies {
            // For each expression, the indexes in `source_topics` of the topics that it matches.
            let mut indexes = BTreeMap::<i16, Vec<i16>>::new();
            for (regex_index, pattern) in (0..).zip(&subtopology.source_topic_regex) {
                let regex = compile(pattern).map_err(|error| {
                    format!("Source topic pattern {pattern:.200} is invalid: {error}.")
                })?;
                for name in names.iter().filter(|it| !it.starts_with("__") && regex.is_match(it)) {
                    if view.is_authorized(name) && taken.insert(name) {
                        let index = i16::try_from(subtopology.source_topics.len())
                            .map_err(|_| "A subtopology has more than 32,768 source topics.")?;
                        indexes.entry(regex_index).or_default().push(index);
                        subtopology.source_topics.push(name.as_str().into());
                        matches.push(name.as_str().into());
                    }
                }
            }

            for group in &mut subtopology.copartition_groups {
                // `validate` has checked that no expression is listed twice.
                let matched = group
                    .source_topic_regex
                    .iter()
                    .filter_map(|regex_index| indexes.remove(regex_index));
                group.source_topics.extend(matched.flatten());
            }
        }

        Ok(Self { topology, matches, last_creation_version: topics.last_creation_version, expires })
    }

    /// Whether the expansion has not expired, no topic has been created since, and every match still exists.
    pub(super) fn is_current(&self, now: MonoTime, topics: &TopicMetadata) -> bool {
        !self.has_expired(now)
            && self.last_creation_version == topics.last_creation_version
            && self.matches.iter().all(|name| topics.image.find(name).is_some())
    }

    pub(super) fn has_expired(&self, now: MonoTime) -> bool {
        self.expires <= now
    }
}

impl ResolvedTopology {
    /// Removes from a response the names of matched topics that its recipient may not describe. The expressions may
    /// have been expanded with another member's permissions.
    pub(crate) fn hide_unauthorized_matches(
        &self,
        response: &mut StreamsAssignment,
        view: &TopicView,
    ) {
        let mismatch = response
            .status
            .iter_mut()
            .find(|(status, _)| *status == StreamsStatus::IncorrectlyPartitionedTopics);
        let has_names = mismatch.is_some() || response.endpoints.is_some();
        let Some(expanded) = &self.expanded else { return };
        if !has_names {
            return;
        }

        let hidden =
            BTreeSet::from_iter(expanded.matches.iter().filter(|it| !view.is_authorized(it)));
        if hidden.is_empty() {
            return;
        }

        if let Some((_, detail)) = mismatch {
            "The partition counts of the topology's topics are inconsistent.".clone_into(detail);
        }
        for endpoint in response.endpoints.iter_mut().flat_map(Arc::make_mut) {
            endpoint.active.retain(|it| !hidden.contains(&it.0));
            endpoint.standby.retain(|it| !hidden.contains(&it.0));
        }
    }
}
