//! Creates, reads and writes `__ottla_mirrors`, a compacted topic with one partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ottla_client::{Admin, BrokerError, NewTopic, OffsetSpec};
use ottla_codec::{RecordData, Str};
use ottla_mirror::{StateData, StateRecord};
use ottla_node_context::NodeContext;
use ottla_partitions::MIRROR_STATE_TOPIC as TOPIC;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{FetchRequest, ProduceRequest};
use ottla_record::{BatchBuilder, Batches, Compression, DecompressLimits};
use ottla_types::{ErrorCode, Offset, PartitionIndex, TopicId};
use tokio::sync::Mutex;

use crate::context::{API_TIMEOUT, Error, local_admin};

const PARTITION: PartitionIndex = PartitionIndex::ZERO;
const BATCH_BYTES: usize = 256 << 10;
const FETCH_BYTES: i32 = 4 << 20;
/// Small, so that compaction keeps the topic small too.
const SEGMENT_BYTES: &str = "16777216";

/// The latest value of each key.
#[derive(Clone, Default)]
pub(crate) struct State(Arc<BTreeMap<String, Bytes>>);

impl State {
    pub(crate) fn get(&self, key: &str) -> Result<Option<StateRecord>, Error> {
        self.0.get(key).map(|value| decode(key, value)).transpose()
    }

    pub(crate) fn with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, Result<StateRecord, Error>)> {
        let entries =
            self.0.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix));
        entries.map(|(key, value)| (key.as_str(), decode(key, value)))
    }
}

fn decode(key: &str, value: &[u8]) -> Result<StateRecord, Error> {
    StateRecord::decode(value)
        .map_err(|error| format!("cannot read the key {key:?} in {TOPIC}: {error}").into())
}

pub(crate) struct StateStore {
    node: Arc<NodeContext>,
    /// Replaced after an error, so that it gets renewed credentials.
    admin: parking_lot::Mutex<Option<Admin>>,
    consumed: Mutex<Consumed>,
}

#[derive(Default)]
struct Consumed {
    topic: TopicId,
    next: Offset,
    state: State,
}

impl StateStore {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        Self { node, admin: parking_lot::Mutex::default(), consumed: Mutex::default() }
    }

    /// Returns everything that was committed before the call.
    pub(crate) async fn read(&self) -> Result<State, Error> {
        let mut consumed = self.consumed.lock().await;
        let read = self.catch_up(&mut consumed).await;

        self.check(read).map(|()| consumed.state.clone())
    }

    /// Sets keys, or deletes those without data.
    pub(crate) async fn write(&self, entries: &[(String, Option<StateData>)]) -> Result<(), Error> {
        let now = self.node.clock.wall();
        let mut entries = entries.iter().peekable();

        while entries.peek().is_some() {
            let mut batch = BatchBuilder::new(Compression::None);
            while batch.uncompressed_len() < BATCH_BYTES
                && let Some((key, data)) = entries.next()
            {
                let value = data.clone().map(|data| StateRecord::new(data, now).encode());
                batch.push_pair(now.timestamp(), Some(key.as_bytes()), value.as_deref());
            }

            let written = self.produce(batch.build()?).await;
            self.check(written)?;
        }
        Ok(())
    }

    fn check(&self, result: Result<(), Error>) -> Result<(), Error> {
        result.map_err(|error| {
            *self.admin.lock() = None;
            format!("cannot use {TOPIC}: {error}").into()
        })
    }

    /// Creates the topic if it does not exist.
    async fn connect(&self) -> Result<(Admin, TopicId), Error> {
        let cached = self.admin.lock().clone();
        let admin = cached.map_or_else(|| local_admin(&self.node), Ok)?;
        *self.admin.lock() = Some(admin.clone());

        let mut published = self.node.published.subscribe();
        let topic_id = || self.node.image.load().topic(TOPIC).map(|it| it.id);
        if topic_id().is_none() {
            match admin.create_topics(&[self.definition()], false).await?.pop() {
                Some(Err(error)) if error.code != ErrorCode::TopicAlreadyExists => {
                    return Err(error.into());
                }
                _ => drop(
                    tokio::time::timeout(API_TIMEOUT, published.wait_for(|_| topic_id().is_some()))
                        .await,
                ),
            }
        }
        Ok((admin, topic_id().ok_or("the topic does not exist yet")?))
    }

    fn definition(&self) -> NewTopic {
        let brokers = u32::try_from(self.node.image.load().brokers().len()).unwrap_or(u32::MAX);
        let replicas = self.node.config.load().groups.offsets_topic.replication_factor.min(brokers);
        let configs = [
            ("cleanup.policy", "compact"),
            ("max.message.bytes", SEGMENT_BYTES),
            ("segment.bytes", SEGMENT_BYTES),
            ("unclean.leader.election.enable", "false"),
        ];

        NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(1),
            replication_factor: u16::try_from(replicas).ok(),
            configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            ..NewTopic::default()
        }
    }

    async fn catch_up(&self, consumed: &mut Consumed) -> Result<(), Error> {
        let (admin, topic) = self.connect().await?;
        let offset_at = async |spec| {
            let found = admin.list_offsets(TOPIC, &[PARTITION], spec).await?.remove(&PARTITION);
            Ok::<_, Error>(
                found.transpose()?.and_then(|it| it.offset).ok_or("the response has no offset")?,
            )
        };

        // A reader that has paused may have missed tombstones, but the keys that they delete are no longer used.
        let end = offset_at(OffsetSpec::Latest).await?;
        if consumed.topic != topic || end < consumed.next {
            *consumed = Consumed {
                topic,
                next: offset_at(OffsetSpec::Earliest).await?,
                state: State::default(),
            };
        }

        while consumed.next < end {
            let before = consumed.next;
            consumed.apply(fetch(&admin, topic, before).await?)?;
            if consumed.next == before {
                return Err(format!("the leader has sent no records at offset {before}").into());
            }
        }
        Ok(())
    }

    async fn produce(&self, batch: Bytes) -> Result<(), Error> {
        let (admin, topic) = self.connect().await?;
        let data = PartitionProduceData {
            index: PARTITION.to_wire(),
            records: Some(RecordData::Bytes(batch)),
        };
        let data = TopicProduceData {
            name: Str::from_static(TOPIC),
            topic_id: topic.0,
            partition_data: [data].into_iter().collect(),
        };
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: i32::try_from(API_TIMEOUT.as_millis() / 2).unwrap_or(i32::MAX),
            topic_data: [data].into_iter().collect(),
        };

        let response =
            admin.client().connect_to_leader(TOPIC, PARTITION).await?.send(&request).await?;
        let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
        let result = result.ok_or("the response omits the partition")?;
        Ok(BrokerError::check(result.error_code, result.error_message.as_deref(), || {
            "write".to_owned()
        })?)
    }
}

impl Consumed {
    fn apply(&mut self, records: Bytes) -> Result<(), Error> {
        let values = Arc::make_mut(&mut self.state.0);

        for batch in Batches::new(records) {
            let batch = batch?;
            for record in batch.records(&DecompressLimits::default())? {
                let record = record?;
                let key =
                    String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned();

                // A copy does not keep the response alive.
                match record.value {
                    Some(value) => drop(values.insert(key, Bytes::copy_from_slice(&value))),
                    None => drop(values.remove(&key)),
                }
            }
            self.next = batch.header().next_offset();
        }
        Ok(())
    }
}

async fn fetch(admin: &Admin, topic: TopicId, offset: Offset) -> Result<Bytes, Error> {
    let partition = FetchPartition {
        partition: PARTITION.to_wire(),
        fetch_offset: offset.to_wire(),
        partition_max_bytes: FETCH_BYTES,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: Str::from_static(TOPIC),
        topic_id: topic.0,
        partitions: [partition].into_iter().collect(),
    };
    let request = FetchRequest {
        max_bytes: FETCH_BYTES,
        topics: [topic].into_iter().collect(),
        ..FetchRequest::default()
    };

    let response = admin.client().connect_to_leader(TOPIC, PARTITION).await?.send(&request).await?;
    let data = response.responses.first().and_then(|topic| topic.partitions.first());
    let data = data.ok_or("the response omits the partition")?;

    BrokerError::check(data.error_code, None, || "read".to_owned())?;
    Ok(data.records.as_ref().and_then(RecordData::as_bytes).cloned().unwrap_or_default())
}
