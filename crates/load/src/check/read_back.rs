//! Reads back the records written during the run. This happens afterwards, so that the checks do not affect the
//! measurements.

use std::collections::{BTreeMap, BTreeSet, HashMap};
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
    let checked = || scenarios.iter().enumerate().filter(|(_, it)| !it.checks().is_empty());

    // For each readable topic, whether retention and compaction have left all of this run's records in place.
    let mut is_intact = BTreeMap::new();
    for topic in checked().flat_map(|(_, it)| &it.topics).collect::<BTreeSet<_>>() {
        match reader.read_topic(&Arc::from(topic.as_str())).await {
            Ok(intact) => drop(is_intact.insert(topic, intact)),
            Err(error) => {
                reader
                    .partition_states(topic)
                    .for_each(|log| log.verifiable_from = Offset(u64::MAX));
                verdict.add_example(Check::Readable, || error.to_string());
                // If the cluster is down, do not wait for the full timeout on every topic.
                reader.stall_timeout = reader.stall_timeout.min(SETTLE_TIMEOUT);
            }
        }
    }

    for (number, scenario) in checked() {
        let unread = scenario.topics.iter().filter(|topic| !is_intact.contains_key(topic)).count();
        verdict.add_counts(number, Check::Readable, scenario.topics.len(), unread as u64);

        let Some(source) = scenario.source_topic() else { continue };
        let can_count_copies = shared.segment.is_full()
            && scenario.topics.iter().all(|it| is_intact.get(it) == Some(&true));
        match admin.group_offsets(&shared.group_id(scenario)).await {
            Ok(committed) if can_count_copies => reader.partition_states(source).for_each(|log| {
                log.copied_by = Some((
                    number,
                    committed
                        .get(&(source.clone(), log.index))
                        .map_or(Offset::ZERO, |it| it.offset),
                ));
            }),
            _ => verdict
                .warnings
                .push(format!("could not count the records copied by scenario {}", scenario.name)),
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
        // With acks=1, the last records become visible shortly after they are acknowledged.
        let settle_deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut ends = self.list_offsets(topic, OffsetSpec::Latest).await?;
        while self.partition_states(topic).any(|log| ends.get(&log.index) < Some(&log.acked_end))
            && Instant::now() < settle_deadline
        {
            sleep(POLL_INTERVAL).await;
            ends = self.list_offsets(topic, OffsetSpec::Latest).await?;
        }

        let starts = self.shared.start_offsets.get(&**topic).cloned().unwrap_or_default();
        let policy = self
            .admin
            .describe_configs(
                &ConfigResource { kind: ResourceType::Topic, name: topic.to_string() },
                Some(&["cleanup.policy"]),
                false,
            )
            .await;
        let is_compacted = policy
            .iter()
            .flatten()
            .any(|config| config.value.as_ref().is_some_and(|value| value.contains("compact")));

        for log in self.partition_states(topic) {
            log.last_offsets = is_compacted.then(HashMap::new);
        }

        self.read_records(topic, &starts, &ends).await?;
        let mut verifiable_from = self.list_offsets(topic, OffsetSpec::Earliest).await?;
        if is_compacted {
            // Records that another client has appended meanwhile were not read, but may have superseded ours.
            let new_ends = self.list_offsets(topic, OffsetSpec::Latest).await?;
            verifiable_from
                .extend(ends.iter().filter(|(index, end)| Some(*end) < new_ends.get(index)));
        }

        let start_has_advanced = |index, first: &Offset| starts.get(&index) < Some(first);
        for log in self.partition_states(topic) {
            log.verifiable_from = verifiable_from
                .get(&log.index)
                .copied()
                .filter(|it| start_has_advanced(log.index, it))
                .unwrap_or_default();
        }

        Ok(!is_compacted
            && !verifiable_from.iter().any(|(index, first)| start_has_advanced(*index, first)))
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
        ends.keys().for_each(|index| {
            consumer.assign(topic, *index, starts.get(index).copied().unwrap_or_default())
        });

        let sent = self.journal.writers.iter().map(|it| it.entries.len() as u64).sum();
        let mut deadline = Instant::now() + self.stall_timeout;
        let mut furthest = 0;

        while consumer.positions().filter(|(_, index, next)| ends.get(index) <= Some(next)).count()
            < ends.len()
        {
            let records = match consumer.poll(POLL_INTERVAL).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => continue,
                polled => polled?,
            };

            for batch in records.chunk_by(|one, next| one.partition == next.partition) {
                let log = self.journal.get_or_add_partition(
                    topic,
                    batch.first().map(|it| it.partition).unwrap_or_default(),
                );
                batch.iter().for_each(|record| self.record_read(log, record));
            }
            (self.progress)(self.read, sent);

            let reached = consumer
                .positions()
                .map(|(_, index, next)| ends.get(&index).map_or(0, |end| end.0.min(next.0)))
                .sum();
            if furthest < reached {
                deadline = Instant::now() + self.stall_timeout;
                furthest = reached;
            } else if deadline < Instant::now() {
                let reason = consumer
                    .fetch_stall()
                    .map_or_else(|| "a transaction may be open".to_owned(), |it| it.to_string());
                return Err(ClientError::TimedOut {
                    what: format!("reading topic {topic} to its end ({reason})"),
                    last: None,
                });
            }
        }

        Ok(())
    }
}

const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
