//! Resolves regular expressions to topics: soon after a member sends a new expression, after topics are created, and
//! periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Change, ConsumerGroup, ResolvedRegex, regex};
use crate::api::TopicView;
use crate::editor::GroupEditor;
use crate::timers::Timer;
use crate::topics::TopicMetadata;
use crate::types::Topic;

/// The minimum time between two regex resolutions for one group, in milliseconds.
const RESOLVE_INTERVAL_MIN_MS: i64 = 10_000;

impl GroupEditor<'_, ConsumerGroup> {
    /// Schedules regex resolution if needed. It runs from a timer, so the heartbeat response does not wait for it.
    pub(super) fn schedule_regex_resolution(&mut self, new_to_group: bool, view: &TopicView) {
        let group = &mut *self.group;
        if group.regexes.is_empty() || !group.resolving.is_empty() {
            return;
        }

        let wall = self.now.wall.as_millis();
        let first = group.resolved.values().next();
        let elapsed = first.map(|resolved| wall.saturating_sub(resolved.timestamp));
        if elapsed.is_some_and(|elapsed| elapsed <= RESOLVE_INTERVAL_MIN_MS) {
            return;
        }

        let interval = self.fx.config.consumer_regex_refresh_interval.as_millis();
        let interval = i64::try_from(interval).unwrap_or(i64::MAX);
        let resolved_version = first.map_or(0, |resolved| resolved.version);
        let created =
            self.topics.last_creation_version.and_then(|version| i64::try_from(version).ok());
        let needed = new_to_group
            || group.regexes.len() != group.resolved.len()
            || created.is_some_and(|created| resolved_version < created)
            || elapsed.is_none_or(|elapsed| interval < elapsed);

        if needed {
            group.resolving = group.regexes.keys().cloned().collect();
            // As in Kafka, the regexes of all members are resolved with the permissions of this heartbeat's sender.
            group.view = view.clone();
            self.fx.timers.schedule(self.now.mono, Timer::Resolve(group.id.clone()));
        }
    }

    /// Resolves the scheduled expressions to topics.
    pub(crate) fn resolve_regexes(&mut self) {
        let patterns = std::mem::take(&mut self.group.resolving);
        let view = std::mem::take(&mut self.group.view);
        let found = resolve_patterns(&patterns, self.topics, &view);
        let mut bump = false;
        for (regex, names) in found {
            // The last member with this expression may have left in the meantime.
            if !self.group.regexes.contains_key(&regex) {
                continue;
            }
            let before = self.group.resolved.get(&regex);

            // Kafka or an earlier release has accepted this expression, so its members keep their topics.
            let names = names.unwrap_or_else(|| {
                let previous = before.into_iter().flat_map(|before| &before.topics);
                previous.filter(|name| view.is_authorized(name)).cloned().collect()
            });
            bump |= before.map_or(!names.is_empty(), |before| before.topics != names);
            let resolved = ResolvedRegex {
                topics: names,
                version: i64::try_from(self.topics.image.version()).unwrap_or(i64::MAX),
                timestamp: self.now.wall.as_millis(),
            };
            self.apply(Change::Regex(regex, Some(resolved)));
        }
        let hash = self.topics.group_hash(self.group.subscribed_topics.keys());
        if bump || hash != self.group.metadata_hash {
            self.bump_epoch(hash);
            self.group.mark_metadata_refreshed(self.now, self.topics);
        }
    }
}

/// An expression that does not compile gets `None`.
fn resolve_patterns(
    patterns: &BTreeSet<Arc<str>>,
    topics: &TopicMetadata,
    view: &TopicView,
) -> BTreeMap<Arc<str>, Option<BTreeSet<Topic>>> {
    let names = topics.image.names();
    let resolve_pattern = |pattern: &Arc<str>| {
        let regex = regex::compile(pattern).ok()?;
        let found = names.iter().filter(|name| regex.is_match(name) && view.is_authorized(name));
        Some(found.cloned().collect())
    };
    patterns.iter().map(|pattern| (pattern.clone(), resolve_pattern(pattern))).collect()
}
