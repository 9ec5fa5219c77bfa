//! Resolves regular expressions to topics: soon after a member sends a new expression, after topics are created, and
//! periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::heartbeat::Edit;
use super::{Change, ConsumerGroup, Resolved, regex};
use crate::api::TopicView;
use crate::effects::Effects;
use crate::names::{Now, Topic};
use crate::timers::Timer;
use crate::topics::KnownTopics;

/// The minimum time between two regex resolutions for one group, in milliseconds.
const REFRESH_MILLIS_MIN: i64 = 10_000;

impl Edit<'_> {
    /// Schedules regex resolution if needed. The result is a separate change, so the heartbeat response does not wait
    /// for it.
    pub(super) fn schedule_resolve(
        &mut self,
        fx: &mut Effects,
        topics: &KnownTopics,
        now: Now,
        new_to_group: bool,
    ) {
        let group = &mut *self.group;
        if group.regexes.is_empty() || !group.resolving.is_empty() {
            return;
        }
        let wall = now.wall.as_millis();
        let first = group.resolved.values().next();
        let since = first.map(|resolved| wall.saturating_sub(resolved.at));
        if since.is_some_and(|since| since <= REFRESH_MILLIS_MIN) {
            return;
        }
        let interval = fx.config.consumer_regex_refresh_interval.as_millis();
        let interval = i64::try_from(interval).unwrap_or(i64::MAX);
        let seen = first.map_or(0, |resolved| resolved.version);
        let created = topics.created_at.and_then(|version| i64::try_from(version).ok());
        let needed = new_to_group
            || group.regexes.len() != group.resolved.len()
            || created.is_some_and(|created| seen < created)
            || since.is_none_or(|since| interval < since);
        if needed {
            group.resolving = group.regexes.keys().cloned().collect();
            // As in Kafka, this member's permissions apply to the expressions of all members.
            group.view = self.view.clone();
            fx.timers.schedule(now.mono, Timer::Resolve(group.id.clone()));
        }
    }

    /// Resolves the scheduled expressions to topics.
    pub(crate) fn resolve(&mut self, fx: &mut Effects, topics: &mut KnownTopics, now: Now) {
        let asked = std::mem::take(&mut self.group.resolving);
        let view = std::mem::take(&mut self.group.view);
        let found = matching(&asked, topics, &view);
        let mut bump = false;
        for (regex, names) in found {
            // The last member with this expression may have left in the meantime.
            if !self.group.regexes.contains_key(&regex) {
                continue;
            }
            let before = self.group.resolved.get(&regex);
            bump |= before.map_or(!names.is_empty(), |before| before.topics != names);
            let resolved = Resolved {
                topics: names,
                version: i64::try_from(topics.now.version()).unwrap_or(i64::MAX),
                at: now.wall.as_millis(),
            };
            self.apply(Change::Regex(regex, Some(resolved)));
        }
        let hash = topics.group_hash(self.group.wanted.keys());
        if bump || hash != self.group.hash {
            self.bump(fx, hash);
            self.group.note_look(now);
        }
    }
}

fn matching(
    asked: &BTreeSet<Arc<str>>,
    topics: &KnownTopics,
    view: &TopicView,
) -> BTreeMap<Arc<str>, BTreeSet<Topic>> {
    let names = topics.now.names();
    let of = |pattern: &Arc<str>| {
        // An expression in the log was valid when it was written; if it no longer compiles, it
        // matches nothing.
        let Ok(regex) = regex::compile(pattern) else { return BTreeSet::new() };
        let found = names.iter().filter(|name| regex.is_match(name) && view.sees(name));
        found.cloned().collect()
    };
    asked.iter().map(|pattern| (pattern.clone(), of(pattern))).collect()
}

impl ConsumerGroup {
    /// Clears the scheduled resolutions after a change is undone, so that they are rescheduled.
    pub(crate) fn forget_resolving(&mut self) {
        self.resolving.clear();
    }
}
