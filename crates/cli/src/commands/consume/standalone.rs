//! Consuming without a group: assigns the partitions, follows a topic pattern, and stops at the end of a range.

use std::collections::BTreeSet;
use std::time::Instant;

use ottla_admin::suggest::is_missing;
use ottla_admin::text::format_time;
use ottla_admin::topics::requested_partitions;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::offset_reset::{LeaderlessPolicy, PartitionOffsets, lookup_offsets};
use ottla_client::{
    Admin, ClientError, ConsumedRecord, Consumer, ConsumerOptions, OffsetSpec, TopicMetadata,
};
use ottla_types::{Offset, PartitionIndex};

use super::POLL_TIMEOUT;
use super::range::{OffsetRange, Position};
use super::subscription::Subscription;
use crate::terminal::Terminal;
use crate::units::Time;

type Partition = (String, PartitionIndex);

pub(super) struct Standalone {
    pub(super) consumer: Consumer,
    /// For a range, the end offset of each partition that has not reached it.
    ends: Option<PartitionOffsets>,
    /// Whether the log had reached `ends` at the start. An explicit end offset may lie in the future.
    ends_existed: bool,
    /// For a pattern, when to look for new topics and partitions.
    next_refresh: Option<Instant>,
    assigned: BTreeSet<Partition>,
}

impl Standalone {
    pub(super) async fn new(
        admin: &Admin,
        subscription: &Subscription,
        partitions: &[u32],
        range: &OffsetRange,
        mut options: ConsumerOptions,
        terminal: Terminal,
    ) -> Result<Self, Failure> {
        if range.start != Position::Latest && options.reset.is_some() {
            // If retention overtakes the consumer, it must not skip the records that remain.
            options.reset = Some(OffsetSpec::Earliest);
        }

        let mut consumer = Consumer::new(admin.client().clone(), options);
        let mut assigned = Vec::new();
        for topic in &subscription.topics {
            let indexes = requested_partitions(topic, partitions)?;
            assigned.extend(indexes.into_iter().map(|index| (topic.name.clone(), index)));
            if partitions.is_empty() && range.end.is_none() && subscription.pattern.is_none() {
                consumer.auto_assign_new_partitions(topic);
            }
        }

        let lookup = Lookup { admin, partitions: &assigned, terminal };
        if let Some(spec) = deferred_start(range, terminal) {
            for (topic, index) in &assigned {
                consumer.assign_from(topic, *index, spec);
            }
        } else {
            for ((topic, index), offset) in &lookup.start_offsets(&range.start).await? {
                consumer.assign(topic, *index, *offset);
            }
        }

        let ends = match &range.end {
            Some(end) => Some(lookup.end_offsets(end).await?),
            None => None,
        };
        let next_refresh = (subscription.pattern.is_some() && ends.is_none())
            .then(|| Instant::now() + admin.client().options().metadata_max_age);
        let ends_existed =
            !matches!(range.end, Some(Position::Offset(_) | Position::AfterStart(_)));

        let assigned = assigned.into_iter().collect();
        let mut this = Self { consumer, ends, ends_existed, next_refresh, assigned };
        this.unassign_finished();
        Ok(this)
    }

    pub(super) async fn poll(
        &mut self,
        subscription: &Subscription,
        terminal: Terminal,
    ) -> Result<Vec<ConsumedRecord>, ClientError> {
        if self.next_refresh.is_some_and(|at| at <= Instant::now()) {
            self.refresh(subscription, terminal).await?;
        }
        let mut records = match self.consumer.poll(POLL_TIMEOUT).await {
            Err(error) if self.next_refresh.is_some() && is_missing(error.code()) => {
                self.refresh(subscription, terminal).await?;
                Vec::new()
            }
            polled => polled?,
        };
        if let Some(ends) = &self.ends {
            let end = |it: &ConsumedRecord| ends.get(&(it.topic.to_string(), it.partition));
            records.retain(|record| end(record).is_some_and(|end| record.offset < *end));
        }
        self.unassign_finished();
        Ok(records)
    }

    pub(super) fn has_range(&self) -> bool {
        self.ends.is_some()
    }

    /// Fails if a log has been truncated below the end of the range, which would then never be reached.
    pub(super) async fn check_range_exists(&self, admin: &Admin) -> Result<(), Failure> {
        let is_waiting = self.ends_existed && !self.is_finished() && self.consumer.is_at_end();
        if !is_waiting {
            return Ok(());
        }
        let Some(ends) = &self.ends else { return Ok(()) };

        let partitions = Vec::from_iter(ends.keys().cloned());
        let lookup = lookup_offsets(admin, &partitions, OffsetSpec::Latest, LeaderlessPolicy::Fail);
        // The polls report connection errors.
        let Ok(Ok(latest)) = tokio::time::timeout(POLL_TIMEOUT, lookup).await else {
            return Ok(());
        };

        for (key @ (topic, index), end) in ends {
            if let Some(latest) = latest.get(key).filter(|latest| *latest < end) {
                let message = format!(
                    "the range is incomplete: {topic}-{index} was truncated from {end} to {latest}"
                );
                return Err(Failure::new(Exit::Failed, message));
            }
        }
        Ok(())
    }

    /// Whether every partition has reached the end of the range.
    pub(super) fn is_finished(&self) -> bool {
        self.ends.as_ref().is_some_and(PartitionOffsets::is_empty)
    }

    /// A partition that has not reached the end of the range, and its end offset.
    pub(super) fn unfinished(&self) -> Option<(&Partition, &Offset)> {
        self.ends.as_ref()?.first_key_value()
    }

    /// Compares positions rather than records, because a range may end in a transaction marker or a compacted gap.
    fn unassign_finished(&mut self) {
        let Some(ends) = &mut self.ends else { return };
        let positions =
            self.consumer.positions().map(|(topic, index, next)| ((topic.to_owned(), index), next));
        let finished = positions.filter(|(key, next)| ends.get(key).is_none_or(|end| end <= next));
        for (key, _) in finished.collect::<Vec<_>>() {
            self.consumer.unassign(&key.0, key.1);
            ends.remove(&key);
        }
    }

    /// Assigns the partitions that have come to match the pattern, and removes those of deleted topics.
    async fn refresh(
        &mut self,
        subscription: &Subscription,
        terminal: Terminal,
    ) -> Result<(), ClientError> {
        let client = self.consumer.client();
        let topics = subscription.matching_topics(client).await?;
        self.next_refresh = Some(Instant::now() + client.options().metadata_max_age);
        let partitions = |topic: &TopicMetadata| {
            Vec::from_iter(topic.partitions.iter().map(|it| (topic.name.clone(), it.index)))
        };
        let current: BTreeSet<Partition> = topics.iter().flat_map(partitions).collect();
        for (topic, index) in self.assigned.difference(&current) {
            self.consumer.unassign(topic, *index);
            if index.0 == 0 {
                terminal.warn(format!("topic {topic} was deleted"));
            }
        }
        for (topic, index) in current.difference(&self.assigned) {
            self.consumer.assign_from(topic, *index, OffsetSpec::Earliest);
        }
        self.assigned = current;
        Ok(())
    }
}

/// The start, if it can be looked up while polling, so that a partition without a leader does not delay the others.
fn deferred_start(range: &OffsetRange, terminal: Terminal) -> Option<OffsetSpec> {
    if range.end.is_some() {
        return None;
    }

    match &range.start {
        Position::Earliest => Some(OffsetSpec::Earliest),
        Position::Latest => Some(OffsetSpec::Latest),
        Position::Time(time) => Some(OffsetSpec::At(time.timestamp(terminal))),
        _ => None,
    }
}

/// Resolves positions to offsets.
struct Lookup<'a> {
    admin: &'a Admin,
    partitions: &'a [Partition],
    terminal: Terminal,
}

impl Lookup<'_> {
    /// The start offsets, limited to the offsets that exist.
    async fn start_offsets(&self, position: &Position) -> Result<PartitionOffsets, ClientError> {
        let mut offsets = PartitionOffsets::new();
        for (key, wanted, start, end) in self.resolve(position).await? {
            let offset = wanted.min(end).max(start);
            if offset != wanted {
                let (topic, index) = &key;
                let side = if offset == start && wanted < start { "starts" } else { "ends" };
                self.terminal.warn(format!(
                    "{topic}-{index} has no offset {wanted}: it {side} at {offset}, so consuming starts there"
                ));
            }
            offsets.insert(key, offset);
        }
        Ok(offsets)
    }

    async fn end_offsets(&self, position: &Position) -> Result<PartitionOffsets, ClientError> {
        if let Position::Time(time) = position
            && Time::parse("now").is_ok_and(|now| now.millis < time.millis)
        {
            self.terminal.warn(format!(
                "{} is in the future; the range ends at the current end of the log or earlier",
                format_time(time.millis)
            ));
        }
        Ok(self
            .resolve(position)
            .await?
            .into_iter()
            .map(|(key, offset, ..)| (key, offset))
            .collect())
    }

    /// For each partition: the position's offset, the log start offset and the latest offset.
    async fn resolve(
        &self,
        position: &Position,
    ) -> Result<Vec<(Partition, Offset, Offset, Offset)>, ClientError> {
        let lookup =
            |spec| lookup_offsets(self.admin, self.partitions, spec, LeaderlessPolicy::Fail);
        let starts = lookup(OffsetSpec::Earliest).await?;
        let ends = lookup(OffsetSpec::Latest).await?;
        let by_time = match position {
            Position::Time(time) => lookup(OffsetSpec::At(time.timestamp(self.terminal))).await?,
            _ => PartitionOffsets::new(),
        };

        let resolve = |key: &Partition| {
            let [start, end] =
                [&starts, &ends].map(|all| all.get(key).copied().unwrap_or(Offset::ZERO));
            let offset = match position {
                Position::Earliest => start,
                Position::Latest => end,
                Position::Offset(offset) => Offset(*offset),
                Position::AfterStart(count) => Offset(start.0.saturating_add(*count)),
                Position::BeforeEnd(count) => Offset(end.0.saturating_sub(*count)).max(start),
                Position::Time(_) => by_time.get(key).map_or(end, |offset| end.min(*offset)),
            };
            (key.clone(), offset, start, end)
        };
        Ok(self.partitions.iter().map(resolve).collect())
    }
}
