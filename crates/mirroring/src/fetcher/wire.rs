//! Builds a fetcher's Fetch requests, and finds its partitions in the responses.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::BrokerError;
use ottla_codec::Str;
use ottla_mirror::SessionRequest;
use ottla_protocol::FetchRequest;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use ottla_protocol::fetch_response::PartitionData;
use ottla_types::{ErrorCode, LeaderEpoch, Offset, Uuid};

use super::{Assigned, FetchPosition, Fetcher, SourceConnection};
use crate::context::{Error, error_text};

/// The last version that identifies topics by name.
const LAST_VERSION_WITH_NAMES: i16 = 12;
/// Leaves room for this cluster's own records after a promotion.
const OFFSET_LIMIT: i64 = 1 << 62;
/// A large response from a distant source takes this long at 300 kB/s.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// An idle fetch that takes this long shows that the connection is dead.
const IDLE_FETCH_TIMEOUT: Duration = Duration::from_secs(20);

/// Finds the slot of a partition in a response.
#[derive(Default)]
pub(super) struct SlotIndex {
    by_name: HashMap<String, HashMap<i32, usize>>,
    names: HashMap<Uuid, String>,
    has_all_ids: bool,
}

impl SlotIndex {
    pub(super) fn new(assigned: &[Assigned]) -> Self {
        let mut index = Self {
            has_all_ids: assigned.iter().all(|it| !it.source_topic.is_zero()),
            ..Self::default()
        };

        for (slot, it) in assigned.iter().enumerate() {
            let name = it.partition.replica.topic().to_string();
            index.names.entry(it.source_topic).or_insert_with(|| name.clone());
            index.by_name.entry(name).or_default().insert(it.partition.index().to_wire(), slot);
        }
        index
    }

    pub(super) fn find(&self, topic: &str, partition: i32) -> Option<usize> {
        self.by_name.get(topic)?.get(&partition).copied()
    }
}

/// A partition's part of a successful response.
pub(super) struct FetchedPartition {
    pub(super) high_watermark: Offset,
    pub(super) log_start: Offset,
    pub(super) records: Bytes,
}

pub(super) struct FetchedResponse {
    pub(super) partitions: BTreeMap<usize, Result<FetchedPartition, String>>,
    /// Whether a partition that is missing has no new records and the same offsets.
    pub(super) omits_only_unchanged: bool,
}

impl FetchedResponse {
    pub(super) fn bytes(&self) -> u64 {
        self.partitions.values().flatten().map(|it| it.records.len() as u64).sum()
    }
}

impl Fetcher {
    /// Returns `None` if the source has lost the session.
    pub(super) async fn send_fetch(
        &mut self,
        source: &SourceConnection,
        session: &SessionRequest<usize, FetchPosition>,
        max_bytes: usize,
        wait: Duration,
    ) -> Result<Option<FetchedResponse>, Error> {
        let version_max = if self.index.has_all_ids { i16::MAX } else { LAST_VERSION_WITH_NAMES };
        let version = source.connection.version_of::<FetchRequest>(version_max)?;
        let timeout =
            if max_bytes > super::SMALL_FETCH_BYTES { FETCH_TIMEOUT } else { IDLE_FETCH_TIMEOUT };

        let request = self.build_fetch(session, max_bytes, wait);
        let response = source.connection.send_capped(&request, version, timeout).await?;
        match BrokerError::check(response.error_code, None, || "fetch".to_owned()) {
            Ok(()) => self.session.on_response(response.session_id),
            Err(error) if session.id != 0 && is_session_error(error.code) => {
                self.session = Default::default();
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        }

        let mut partitions = BTreeMap::new();
        for topic in &response.responses {
            let by_id = self.index.names.get(&topic.topic_id).map(String::as_str);
            let Some(name) =
                (if version > LAST_VERSION_WITH_NAMES { by_id } else { Some(&*topic.topic) })
            else {
                continue;
            };

            for data in &topic.partitions {
                let slot = self.index.find(name, data.partition_index);
                partitions.extend(slot.map(|slot| (slot, to_fetched(data))));
            }
        }

        // A source that enforces a quota sends an empty response.
        let is_throttled = response.throttle_time_ms > 0;
        if is_throttled && session.epoch == 0 {
            self.session.restart();
        }
        Ok(Some(FetchedResponse {
            partitions,
            omits_only_unchanged: session.epoch > 0 && !is_throttled,
        }))
    }

    fn build_fetch(
        &self,
        session: &SessionRequest<usize, FetchPosition>,
        max_bytes: usize,
        wait: Duration,
    ) -> FetchRequest {
        let to_wire = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX);
        let topic_name = |slot: usize| self.partition(slot).replica.topic().as_str();

        let mut request = FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: to_wire(max_bytes),
            session_id: session.id,
            session_epoch: session.epoch,
            ..FetchRequest::default()
        };

        for run in session
            .partitions
            .chunk_by(|(one, _), (other, _)| topic_name(*one) == topic_name(*other))
        {
            let Some(&(first, _)) = run.first() else { continue };
            let partitions = run.iter().map(|(slot, position)| FetchPartition {
                partition: self.partition(*slot).index().to_wire(),
                current_leader_epoch: LeaderEpoch::option_to_wire(
                    self.assigned(*slot).source_epoch,
                ),
                fetch_offset: position.offset.to_wire(),
                partition_max_bytes: to_wire(position.max_bytes),
                ..FetchPartition::default()
            });

            let topic_id = self.assigned(first).source_topic;
            request.topics.push(FetchTopic {
                topic: Str::from(topic_name(first)),
                topic_id,
                partitions: partitions.collect(),
            });
        }

        request.forgotten_topics_data.extend(session.forgotten.iter().map(|slot| ForgottenTopic {
            topic: Str::from(topic_name(*slot)),
            topic_id: self.assigned(*slot).source_topic,
            partitions: vec![self.partition(*slot).index().to_wire()],
        }));
        request
    }
}

fn is_session_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::FetchSessionIdNotFound
            | ErrorCode::InvalidFetchSessionEpoch
            | ErrorCode::FetchSessionTopicIdError
    )
}

/// Returns `None` for an offset that is absent.
pub(super) fn source_offset(wire: i64) -> Result<Option<Offset>, String> {
    if wire >= OFFSET_LIMIT {
        return Err(format!("the source has sent offset {wire}, but the limit is 2^62"));
    }
    Ok(Offset::from_wire(wire))
}

fn to_fetched(data: &PartitionData) -> Result<FetchedPartition, String> {
    BrokerError::check(data.error_code, None, || "fetch from the source".to_owned())
        .map_err(|error| error_text(&error))?;

    Ok(FetchedPartition {
        high_watermark: source_offset(data.high_watermark)?
            .ok_or("the source has sent no high watermark")?,
        log_start: source_offset(data.log_start_offset)?.unwrap_or_default(),
        records: data.records.as_ref().and_then(|it| it.as_bytes()).cloned().unwrap_or_default(),
    })
}
