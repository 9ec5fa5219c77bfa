//! Asks the source's leader for its offsets and leader epochs, for many partitions at once.

use std::collections::HashMap;
use std::time::Duration;

use ottla_client::{BrokerError, ClientError, ResourceType};
use ottla_codec::Str;
use ottla_mirror::{LocalLog, SourceRange};
use ottla_protocol::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::{DescribeConfigsRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest};
use ottla_types::{ErrorCode, LeaderEpoch, Offset, Timestamp};

use super::wire::source_offset;
use super::{Fetcher, SourceConnection};
use crate::context::{API_TIMEOUT, Error, error_text};

/// Special ListOffsets timestamps. The earliest offset includes tiered storage.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

const POLICY: &str = "cleanup.policy";
const DELETE_RETENTION: &str = "delete.retention.ms";

/// The results of one ListOffsets request, by slot. A lookup by time may find no offset.
struct ListedOffsets(HashMap<usize, Result<Option<Offset>, String>>);

impl ListedOffsets {
    fn optional(&self, slot: usize) -> Result<Option<Offset>, String> {
        self.0.get(&slot).cloned().unwrap_or_else(|| {
            Err("the source's ListOffsets response omits the partition".to_owned())
        })
    }

    fn required(&self, slot: usize) -> Result<Offset, String> {
        self.optional(slot)?
            .ok_or_else(|| "the source's ListOffsets response has no offset".to_owned())
    }
}

impl Fetcher {
    pub(super) async fn look_up_ranges(
        &mut self,
        source: &SourceConnection,
        requested: &[(usize, Option<Timestamp>)],
    ) -> Result<(), Error> {
        if requested.is_empty() {
            return Ok(());
        }

        // Only a partition that has never been copied starts at a time.
        let is_new = |slot: usize| self.partition(slot).replica.high_watermark() == Offset::ZERO;
        let by_time = requested
            .iter()
            .filter_map(|&(slot, time)| Some((slot, time?.0)).filter(|it| is_new(it.0)));
        let by_time = Vec::from_iter(by_time);
        let all_at =
            |timestamp| Vec::from_iter(requested.iter().map(|(slot, _)| (*slot, timestamp)));

        let sent = self.context.now();
        let starts = self.list_offsets(source, &all_at(EARLIEST)).await?;
        let ends = self.list_offsets(source, &all_at(LATEST)).await?;
        let at_times = self.list_offsets(source, &by_time).await?;
        let copied = requested.iter().map(|(slot, _)| *slot).filter(|slot| !is_new(*slot));
        let retentions = self.delete_retentions(source, &Vec::from_iter(copied)).await?;

        for &(slot, _) in requested {
            let read = || {
                let mut range = SourceRange::default();
                range.start = starts.required(slot)?;
                range.end = ends.required(slot)?;
                if by_time.binary_search_by_key(&slot, |it| it.0).is_ok() {
                    range.at_timestamp = at_times.optional(slot)?;
                }

                let partition = self.partition(slot);
                range.delete_retention =
                    retentions.get(partition.replica.topic().as_str()).copied();
                let log = partition
                    .replica
                    .mirror_log_state(partition.epoch)
                    .map_err(|code| format!("the local log: {code}"))?;
                Ok((range, LocalLog::new(log.start, log.end)))
            };

            match read() {
                Ok((range, log)) => self.partition(slot).update(|copier| {
                    if copier.is_on(source.id) {
                        copier.on_range(log, range, sent);
                    }
                }),
                Err(error) => self.fail(slot, error),
            }
        }

        // An incremental response would omit what the source has already reported.
        self.session.restart();
        Ok(())
    }

    /// The `delete.retention.ms` of the compacted topics among these slots. The configs may have changed during a pause or
    /// an outage, and must be known before a gap is accepted. A topic whose configs are hidden is missing.
    async fn delete_retentions(
        &self,
        source: &SourceConnection,
        slots: &[usize],
    ) -> Result<HashMap<String, Duration>, Error> {
        let mut topics =
            Vec::from_iter(slots.iter().map(|it| self.partition(*it).replica.topic().as_str()));
        topics.dedup();
        if topics.is_empty() {
            return Ok(HashMap::new());
        }

        let resources = topics.iter().map(|topic| DescribeConfigsResource {
            resource_type: ResourceType::Topic.code(),
            resource_name: Str::from(*topic),
            configuration_keys: Some([POLICY, DELETE_RETENTION].map(Str::from_static).into()),
        });
        let request =
            DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
        let results = match source.connection.send(&request).await {
            Ok(response) => response.results,
            Err(ClientError::Unsupported { .. }) => Vec::new(),
            Err(error) => return Err(error.into()),
        };

        let retentions = results.iter().filter_map(|result| {
            let value =
                |key: &str| result.configs.iter().find(|it| it.name == key)?.value.as_deref();
            let retention = Duration::from_millis(value(DELETE_RETENTION)?.trim().parse().ok()?);

            value(POLICY)?
                .contains("compact")
                .then(|| (result.resource_name.to_string(), retention))
        });
        Ok(retentions.collect())
    }

    async fn list_offsets(
        &self,
        source: &SourceConnection,
        requested: &[(usize, i64)],
    ) -> Result<ListedOffsets, Error> {
        let mut results = ListedOffsets(HashMap::new());
        if requested.is_empty() {
            return Ok(results);
        }

        let topics = self.group_by_topic(requested, |slot, timestamp| ListOffsetsPartition {
            partition_index: self.partition(slot).index().to_wire(),
            current_leader_epoch: LeaderEpoch::option_to_wire(self.assigned(slot).source_epoch),
            timestamp,
        });
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: topics
                .into_iter()
                .map(|(name, partitions)| ListOffsetsTopic { name, partitions })
                .collect(),
            timeout_ms: i32::try_from(API_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
            ..ListOffsetsRequest::default()
        };

        for topic in source.connection.send(&request).await?.topics {
            for found in &topic.partitions {
                let checked = BrokerError::check(found.error_code, None, || {
                    "offsets of the source".to_owned()
                });
                let result = checked
                    .map_err(|error| error_text(&error))
                    .and_then(|()| source_offset(found.offset));
                results.0.extend(
                    self.index.find(&topic.name, found.partition_index).map(|slot| (slot, result)),
                );
            }
        }
        Ok(results)
    }

    pub(super) async fn look_up_epochs(
        &self,
        source: &SourceConnection,
        requested: &[(usize, LeaderEpoch)],
    ) -> Result<(), Error> {
        if requested.is_empty() {
            return Ok(());
        }

        let topics = self.group_by_topic(requested, |slot, epoch| OffsetForLeaderPartition {
            partition: self.partition(slot).index().to_wire(),
            current_leader_epoch: LeaderEpoch::option_to_wire(self.assigned(slot).source_epoch),
            leader_epoch: epoch.to_wire(),
        });
        let topics = topics
            .into_iter()
            .map(|(topic, partitions)| OffsetForLeaderTopic { topic, partitions });
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: topics.collect() };

        let mut results = HashMap::new();
        match source.connection.send(&request).await {
            Ok(response) => {
                for topic in &response.topics {
                    let slot = |partition| self.index.find(&topic.topic, partition);
                    results.extend(
                        topic
                            .partitions
                            .iter()
                            .filter_map(|it| Some((slot(it.partition)?, it.clone()))),
                    );
                }
            }
            Err(ClientError::Unsupported { .. }) => {}
            Err(error) => return Err(error.into()),
        }

        let now = self.context.now();
        for &(slot, _) in requested {
            let result = results.get(&slot);
            let found = match BrokerError::check(result.map_or(0, |it| it.error_code), None, || {
                "leader epoch of the source".to_owned()
            }) {
                Ok(()) => result.and_then(|it| {
                    LeaderEpoch::from_wire(it.leader_epoch).zip(Offset::from_wire(it.end_offset))
                }),
                // Before Kafka 2.3, only brokers may ask.
                Err(error) if error.code == ErrorCode::ClusterAuthorizationFailed => None,
                Err(error) => {
                    self.fail(slot, error_text(&error));
                    continue;
                }
            };

            self.partition(slot).update(|copier| {
                if copier.is_on(source.id) {
                    copier.on_epoch_end(found, now);
                }
            });
        }
        Ok(())
    }

    /// `requested` is in the order of the slots, in which a topic's partitions are adjacent.
    fn group_by_topic<V: Copy, P>(
        &self,
        requested: &[(usize, V)],
        to_wire: impl Fn(usize, V) -> P,
    ) -> Vec<(Str, Vec<P>)> {
        let name = |slot: usize| self.partition(slot).replica.topic().as_str();
        let runs = requested.chunk_by(|(one, _), (other, _)| name(*one) == name(*other));

        let to_topic = |run: &[(usize, V)]| {
            let partitions = run.iter().map(|(slot, value)| to_wire(*slot, *value));
            Some((Str::from(name(run.first()?.0)), partitions.collect()))
        };
        runs.filter_map(to_topic).collect()
    }
}
