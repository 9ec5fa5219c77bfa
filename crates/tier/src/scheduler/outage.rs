//! Limits the copies of the whole broker while the store fails. Each attempt reads a segment, and leaves a record in
//! `__remote_log_metadata` and in the memory of every broker.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_types::{MonoTime, TopicId};

use super::job::Outcome;

/// The number of consecutive failures that are taken for an outage.
const FAILURES_MIN: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Outage {
    failures: u32,
    probe_at: MonoTime,
    /// The time of the last copy of each topic for which that has failed.
    failing_topics: BTreeMap<TopicId, MonoTime>,
}

impl Outage {
    /// Records the end of a copy.
    pub(super) fn record(
        &mut self,
        topic: TopicId,
        outcome: Outcome,
        now: MonoTime,
        longest_backoff: Duration,
    ) {
        match outcome {
            Outcome::Succeeded => {
                self.failures = 0;
                self.failing_topics.remove(&topic);
            }
            Outcome::StoreFailed => {
                self.failures = self.failures.saturating_add(1);
                self.probe_at = now.after(longest_backoff / 6);
                self.failing_topics.insert(topic, now);
            }
            Outcome::Unreadable | Outcome::NotFound | Outcome::Failed => {}
        }
    }

    /// When the topic's last copy has failed. Failing topics take turns in this order, after all others.
    pub(super) fn failed_at(&self, topic: TopicId) -> Option<MonoTime> {
        self.failing_topics.get(&topic).copied()
    }

    pub(super) fn retain_topics(&mut self, exists: impl Fn(TopicId) -> bool) {
        self.failing_topics.retain(|topic, _| exists(*topic));
    }

    /// A copy of `topic` may start if fewer than this many are running. The store may reject only some topics, so a topic
    /// is limited only once its own copy has failed.
    pub(super) fn copies_max(&self, topic: TopicId, configured: u32, now: MonoTime) -> u32 {
        if self.failures < FAILURES_MIN || self.failed_at(topic).is_none() {
            configured
        } else {
            u32::from(self.probe_at <= now)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_store_is_probed_by_one_copy_until_it_recovers() {
        let (mut outage, backoff) = (Outage::default(), Duration::from_secs(30));
        let (start, later) = (MonoTime::ZERO, MonoTime::ZERO.after(Duration::from_secs(5)));
        let mut limits_after = |outcome| {
            outage.record(TopicId::default(), outcome, start, backoff);
            assert_eq!(outage.copies_max(TopicId::METADATA, 10, start), 10, "another topic");
            [start, later].map(|now| outage.copies_max(TopicId::default(), 10, now))
        };
        let outcomes = [
            Outcome::StoreFailed,
            Outcome::StoreFailed,
            Outcome::Unreadable,
            Outcome::StoreFailed,
            Outcome::Succeeded,
        ];
        assert_eq!(
            outcomes.map(&mut limits_after),
            [[10, 10], [10, 10], [10, 10], [0, 1], [10, 10]]
        );
    }
}
