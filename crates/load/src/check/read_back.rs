//! Reads back the records written during the run. This happens afterwards, so that the checks do not affect the
//! measurements.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::{
    Admin, ClientError, ConfigResource, ConsumedRecord, Consumer, ConsumerOptions, OffsetSpec,
    ResourceType,
};
use ottla_types::{Offset, PartitionIndex};
use tokio::time::{Instant, sleep};

use super::journal::{Journal, PartitionState};
use super::{Check, CheckResults, RecordStamp};
use crate::action::RunContext;
use crate::plan::Scenario;
use crate::topics::{Offsets, POLL_INTERVAL, list_offsets};

struct TopicReader<'a> {
    admin: &'a Admin,
    shared: &'a RunContext,
    journal: Journal,
    /// How long to wait without progress before failing.
    stall_timeout: Duration,
    read: u64,
    progress: &'a mut dyn FnMut(u64, u64),
}

/// Reads the topics back and evaluates the checks. `progress` is called with the numbers of records read and sent.
pub(crate) async fn read_back(
    admin: &Admin,
    shared: &RunContext,
    scenarios: &[Scenario],
    stall_timeout: Duration,
    progress: &mut dyn FnMut(u64, u64),
) -> CheckResults {
    let journal = std::mem::take(&mut *shared.journal.lock());
    let mut reader = TopicReader { admin, shared, journal, stall_timeout, read: 0, progress };
    let mut verdict = CheckResults::default();
    let checked_scenarios =
        || scenarios.iter().enumerate().filter(|(_, scenario)| !scenario.checks().is_empty());

    // The intact topics are the readable ones in which retention and compaction have left all of this run's records.
    let mut readable = BTreeSet::new();
    let mut intact = BTreeSet::new();
    let topics: BTreeSet<_> =
        checked_scenarios().flat_map(|(_, scenario)| &scenario.topics).collect();
    for topic in topics {
        match reader.read_topic(&Arc::from(topic.as_str())).await {
            Ok(is_intact) => {
                readable.insert(topic);
                if is_intact {
                    intact.insert(topic);
                }
            }
            Err(error) => {
                // None of the topic's records can be verified.
                for log in reader.partition_states(topic) {
                    log.verifiable_from = Offset(u64::MAX);
                }
                verdict.add_example(Check::Readable, || error.to_string());
                // If the cluster is down, do not wait for the full timeout on every topic.
                reader.stall_timeout = reader.stall_timeout.min(SETTLE_TIMEOUT);
            }
        }
    }

    for (number, scenario) in checked_scenarios() {
        let unread = scenario.topics.iter().filter(|topic| !readable.contains(topic)).count();
        verdict.add_counts(number, Check::Readable, scenario.topics.len(), unread as u64);

        // If the scenario copies a topic, its committed offsets show how far each partition was copied.
        let Some(source) = scenario.source_topic() else { continue };
        let can_count_copies =
            shared.segment.is_full() && scenario.topics.iter().all(|topic| intact.contains(topic));
        match admin.group_offsets(&shared.group_id(scenario)).await {
            Ok(committed) if can_count_copies => {
                for log in reader.partition_states(source) {
                    let commit = committed.get(&(source.clone(), log.index));
                    let offset = commit.map_or(Offset::ZERO, |commit| commit.offset);
                    log.copied_by = Some((number, offset));
                }
            }
            _ => {
                let warning =
                    format!("could not count the records copied by scenario {}", scenario.name);
                verdict.warnings.push(warning);
            }
        }
    }

    reader.journal.verify(&mut verdict);
    verdict
}

impl TopicReader<'_> {
    fn partition_states(&mut self, topic: &str) -> impl Iterator<Item = &mut PartitionState> {
        self.journal.logs.iter_mut().filter(move |log| *log.topic == *topic)
    }

    /// Reads a topic into the journal. Returns false if retention or compaction may have removed this run's records.
    async fn read_topic(&mut self, topic: &Arc<str>) -> Result<bool, ClientError> {
        let ends = self.settled_end_offsets(topic).await?;
        let starts = self.shared.start_offsets.get(&**topic).cloned().unwrap_or_default();
        let is_compacted = self.is_compacted(topic).await;
        for log in self.partition_states(topic) {
            log.last_offsets = is_compacted.then(HashMap::new);
        }

        self.read_records(topic, &starts, &ends).await?;
        let mut verifiable_from = self.list_offsets(topic, OffsetSpec::Earliest).await?;
        if is_compacted {
            // Records that another client has appended meanwhile were not read, but may have superseded ours.
            let new_ends = self.list_offsets(topic, OffsetSpec::Latest).await?;
            for (index, end) in &ends {
                if new_ends.get(index) > Some(end) {
                    verifiable_from.insert(*index, *end);
                }
            }
        }

        // Only an offset beyond the start of this run can hide any of its records.
        verifiable_from.retain(|index, first| Some(&*first) > starts.get(index));
        for log in self.partition_states(topic) {
            log.verifiable_from = verifiable_from.get(&log.index).copied().unwrap_or_default();
        }

        Ok(!is_compacted && verifiable_from.is_empty())
    }

    /// With acks=1, the last records become visible shortly after they are acknowledged, so this waits for them.
    async fn settled_end_offsets(&mut self, topic: &str) -> Result<Offsets, ClientError> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let ends = self.list_offsets(topic, OffsetSpec::Latest).await?;
            let is_behind =
                self.partition_states(topic).any(|log| ends.get(&log.index) < Some(&log.acked_end));
            if !is_behind || Instant::now() >= deadline {
                return Ok(ends);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns false if the topic's configs cannot be read.
    async fn is_compacted(&self, topic: &str) -> bool {
        let resource = ConfigResource { kind: ResourceType::Topic, name: topic.to_owned() };
        let configs =
            self.admin.describe_configs(&resource, Some(&["cleanup.policy"]), false).await;
        configs
            .iter()
            .flatten()
            .any(|config| config.value.as_ref().is_some_and(|value| value.contains("compact")))
    }

    fn record_read(&mut self, log: PartitionIndex, record: &ConsumedRecord) {
        let last_offsets =
            self.journal.logs.get_mut(log.0 as usize).and_then(|it| it.last_offsets.as_mut());
        if let Some(last_offsets) = last_offsets {
            let key =
                record.key.as_deref().and_then(|key| str::from_utf8(key).ok()?.parse::<u64>().ok());
            last_offsets.extend(key.map(|key| (key, record.offset)));
        }
        let Some(stamp) =
            RecordStamp::from_record(record).filter(|it| it.run_id == self.shared.run_id)
        else {
            return;
        };
        self.journal.record_read_back(stamp, log, record.offset);
        if !stamp.matches(record) {
            self.journal.record_changed(stamp);
        }
        self.read += u64::from(!stamp.is_copy);
    }

    async fn list_offsets(&self, topic: &str, spec: OffsetSpec) -> Result<Offsets, ClientError> {
        let deadline = Instant::now() + self.stall_timeout;
        loop {
            match list_offsets(self.admin, topic, spec).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await
                }
                found => return found,
            }
        }
    }

    /// Reads each partition from `starts` to `ends` into the journal. Fails after `stall_timeout` without progress.
    async fn read_records(
        &mut self,
        topic: &Arc<str>,
        starts: &Offsets,
        ends: &Offsets,
    ) -> Result<(), ClientError> {
        let mut options = ConsumerOptions::default();
        options.read_committed = true;
        options.reset = Some(OffsetSpec::Earliest);
        let mut consumer = Consumer::new(self.admin.client().clone(), options);
        for index in ends.keys() {
            consumer.assign(topic, *index, starts.get(index).copied().unwrap_or_default());
        }

        let sent = self.journal.writers.iter().map(|it| it.entries.len() as u64).sum();
        let mut deadline = Instant::now() + self.stall_timeout;
        let mut furthest = 0;

        while !has_reached_ends(&consumer, ends) {
            let records = match consumer.poll(POLL_INTERVAL).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => continue,
                polled => polled?,
            };

            for batch in records.chunk_by(|one, next| one.partition == next.partition) {
                let Some(first) = batch.first() else { continue };
                let log = self.journal.get_or_add_partition(topic, first.partition);
                for record in batch {
                    self.record_read(log, record);
                }
            }
            (self.progress)(self.read, sent);

            // The sum of the positions measures progress. Records after `ends` do not count.
            let reached = consumer
                .positions()
                .map(|(_, index, next)| ends.get(&index).map_or(0, |end| end.0.min(next.0)))
                .sum();
            if reached > furthest {
                deadline = Instant::now() + self.stall_timeout;
                furthest = reached;
            } else if deadline < Instant::now() {
                return Err(stall_error(&consumer, topic));
            }
        }

        Ok(())
    }
}

fn has_reached_ends(consumer: &Consumer, ends: &Offsets) -> bool {
    let finished = consumer.positions().filter(|(_, index, next)| Some(next) >= ends.get(index));
    finished.count() >= ends.len()
}

fn stall_error(consumer: &Consumer, topic: &str) -> ClientError {
    let reason = match consumer.fetch_stall() {
        Some(stall) => stall.to_string(),
        None => "a transaction may be open".to_owned(),
    };
    ClientError::TimedOut {
        what: format!("reading topic {topic} to its end ({reason})"),
        last: None,
    }
}

const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
