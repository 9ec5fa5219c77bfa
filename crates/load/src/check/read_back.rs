//! Reads back the records written during the run. This happens afterwards, so that the checks do not affect the
//! measurements.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::{
    Admin, ClientError, ConfigResource, Consumer, ConsumerOptions, OffsetSpec, ResourceType,
};
use ottla_types::Offset;
use tokio::time::{Instant, sleep};

use super::journal::{Journal, Log};
use super::{Check, Mark, Verdict};
use crate::action::Shared;
use crate::plan::Scenario;
use crate::topics::{Offsets, PAUSE, offsets};

struct Reading<'a> {
    admin: &'a Admin,
    shared: &'a Shared,
    journal: Journal,
    /// How long to wait without progress before failing.
    patience: Duration,
    read: u64,
    progress: &'a mut dyn FnMut(u64, u64),
}

/// Reads the topics back and evaluates the checks. `progress` is called with the numbers of records read and sent.
pub(crate) async fn read_back(
    admin: &Admin,
    shared: &Shared,
    scenarios: &[Scenario],
    patience: Duration,
    progress: &mut dyn FnMut(u64, u64),
) -> Verdict {
    let journal = std::mem::take(&mut *shared.journal.lock());
    let mut reading = Reading { admin, shared, journal, patience, read: 0, progress };
    let mut verdict = Verdict::default();
    let checked = || scenarios.iter().enumerate().filter(|(_, it)| !it.checks().is_empty());
    // For each readable topic, whether retention and compaction have left all of this run's records in place.
    let mut is_whole = BTreeMap::new();
    for topic in checked().flat_map(|(_, it)| &it.topics).collect::<BTreeSet<_>>() {
        match reading.topic(&Arc::from(topic.as_str())).await {
            Ok(whole) => drop(is_whole.insert(topic, whole)),
            Err(error) => {
                reading.logs_of(topic).for_each(|log| log.complete_from = Offset(u64::MAX));
                verdict.example(Check::Readable, || error.to_string());
                // If the cluster is down, do not wait for the full timeout on every topic.
                reading.patience = reading.patience.min(SETTLE_MAX);
            }
        }
    }
    for (number, scenario) in checked() {
        let unread = scenario.topics.iter().filter(|topic| !is_whole.contains_key(topic)).count();
        verdict.count(number, Check::Readable, scenario.topics.len(), unread as u64);
        let Some(source) = scenario.source() else { continue };
        let can_tell = shared.segment.is_whole()
            && scenario.topics.iter().all(|it| is_whole.get(it) == Some(&true));
        match admin.group_offsets(&shared.group_of(scenario)).await {
            Ok(committed) if can_tell => reading.logs_of(source).for_each(|log| {
                log.copied = Some((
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
    reading.journal.judge(&mut verdict);
    verdict
}

impl Reading<'_> {
    fn logs_of(&mut self, topic: &str) -> impl Iterator<Item = &mut Log> {
        self.journal.logs.iter_mut().filter(move |log| *log.topic == *topic)
    }

    async fn topic(&mut self, topic: &Arc<str>) -> Result<bool, ClientError> {
        // With acks=1, the last records become visible shortly after they are acknowledged.
        let settled = Instant::now() + SETTLE_MAX;
        let mut ends = self.offsets(topic, OffsetSpec::Latest).await?;
        while self.logs_of(topic).any(|log| ends.get(&log.index) < Some(&log.told_end))
            && Instant::now() < settled
        {
            sleep(PAUSE).await;
            ends = self.offsets(topic, OffsetSpec::Latest).await?;
        }
        let starts = self.shared.starts.get(&**topic).cloned().unwrap_or_default();
        self.records(topic, &starts, &ends).await?;
        let firsts = self.offsets(topic, OffsetSpec::Earliest).await?;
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
            .any(|it| it.value.as_ref().is_some_and(|it| it.contains("compact")));
        let complete_from = if is_compacted { &ends } else { &firsts };
        let has_shrunk = |index, first: &Offset| starts.get(&index) < Some(first);
        for log in self.logs_of(topic) {
            log.complete_from = complete_from
                .get(&log.index)
                .copied()
                .filter(|it| has_shrunk(log.index, it))
                .unwrap_or_default();
        }
        Ok(!complete_from.iter().any(|(index, first)| has_shrunk(*index, first)))
    }

    async fn offsets(&self, topic: &str, spec: OffsetSpec) -> Result<Offsets, ClientError> {
        let deadline = Instant::now() + self.patience;
        loop {
            match offsets(self.admin, topic, spec).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {
                    sleep(PAUSE).await
                }
                found => return found,
            }
        }
    }

    async fn records(
        &mut self,
        topic: &Arc<str>,
        starts: &Offsets,
        ends: &Offsets,
    ) -> Result<(), ClientError> {
        let mut options = ConsumerOptions::default();
        (options.read_committed, options.reset) = (true, Some(OffsetSpec::Earliest));
        let mut consumer = Consumer::new(self.admin.client().clone(), options);
        ends.keys().for_each(|index| {
            consumer.assign(topic, *index, starts.get(index).copied().unwrap_or_default())
        });
        let sent = self.journal.writers.iter().map(|it| it.entries.len() as u64).sum();
        let (mut deadline, mut furthest) = (Instant::now() + self.patience, 0);
        while consumer.positions().filter(|(_, index, next)| ends.get(index) <= Some(next)).count()
            < ends.len()
        {
            let records = match consumer.poll(PAUSE).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => continue,
                polled => polled?,
            };
            for run in records.chunk_by(|one, next| one.partition == next.partition) {
                let log =
                    self.journal.log(topic, run.first().map(|it| it.partition).unwrap_or_default());
                for (mark, record) in run.iter().filter_map(|it| {
                    Some((Mark::of(it).filter(|it| it.run == self.shared.run)?, it))
                }) {
                    self.journal.read_back(mark, log, record.offset);
                    self.read += u64::from(!mark.is_copy);
                }
            }
            (self.progress)(self.read, sent);
            let reached = consumer
                .positions()
                .map(|(_, index, next)| ends.get(&index).map_or(0, |end| end.0.min(next.0)))
                .sum();
            if furthest < reached {
                (deadline, furthest) = (Instant::now() + self.patience, reached);
            } else if deadline < Instant::now() {
                let why = consumer
                    .hindered()
                    .map_or_else(|| "a transaction may be open".to_owned(), |it| it.to_string());
                return Err(ClientError::TimedOut {
                    what: format!("reading topic {topic} to its end ({why})"),
                    last: None,
                });
            }
        }
        Ok(())
    }
}

const SETTLE_MAX: Duration = Duration::from_secs(3);
