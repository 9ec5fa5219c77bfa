//! Creates `__remote_log_metadata` once a topic needs it, and reads it, with one task per leader.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Str;
use ottla_config::TopicTieringConfig;
use ottla_metadata::{ConfigKind, TopicImage};
use ottla_metrics::table;
use ottla_node_context::{BrokerLink, BrokerPhase, send_downgraded};
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::fetch_response::PartitionData;
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::{CreateTopicsRequest, FetchRequest, ListOffsetsRequest};
use ottla_record::{Batch, Batches, DecompressLimits};
use ottla_sys::essential;
use ottla_tier::{Event, METADATA_TOPIC, TopicIdPartition};
use ottla_types::{ErrorCode, MonoTime, NodeId, Offset, PartitionIndex, TopicId};
use tokio::task::JoinHandle;

use super::{Consumed, Position};
use crate::context::Context;

/// Also the delay until a partition is fetched from its new leader.
const FETCH_WAIT_MS: i32 = 500;
const FETCH_BYTES_MAX: i32 = 8 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// How often the topic and its leaders are looked up.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(200);

/// The ListOffsets timestamp of the log start offset.
const EARLIEST: i64 = -2;

type Error = Box<dyn std::error::Error + Send + Sync>;

pub(crate) async fn consume(context: Arc<Context>) {
    let mut phase = context.node.registration.phase.subscribe();
    // This cannot fail: the node owns the sender.
    drop(phase.wait_for(|phase| BrokerPhase::Running <= *phase).await);

    let mut tasks: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
    loop {
        let topic = context.node.image.load().topic(METADATA_TOPIC).cloned();
        track_topic(&context, topic.as_deref());

        let leaders: BTreeSet<_> = topic
            .iter()
            .flat_map(|topic| topic.partitions.values())
            .filter_map(|state| state.leader)
            .collect();
        tasks
            .extract_if(.., |leader, _| !leaders.contains(leader))
            .for_each(|(_, task)| task.abort());
        for leader in leaders {
            tasks.entry(leader).or_insert_with(|| {
                tokio::spawn(essential::task(
                    "remote log metadata reader",
                    consume_from(context.clone(), leader),
                ))
            });
        }

        if topic.is_none()
            && has_tiered_topic(&context)
            && let Err(error) = create_topic(&context).await
        {
            context.warn(
                "failed to create the metadata topic, so nothing is copied to remote storage",
                &METADATA_TOPIC,
                &*error,
            );
        }

        tokio::time::sleep(LOOKUP_INTERVAL).await;
    }
}

/// Starts from nothing if the topic is new, or was deleted or recreated.
fn track_topic(context: &Context, topic: Option<&TopicImage>) {
    let id = topic.map(|topic| topic.id).unwrap_or_default();
    let mut consumed = context.metadata.consumed.write();
    if consumed.topic != id {
        if !consumed.topic.0.is_zero() {
            tracing::error!(
                "{METADATA_TOPIC} was deleted; the records that are only in remote storage cannot be read until you run `ottla tier rebuild`"
            );
        }
        *consumed = Consumed { topic: id, ..Consumed::default() };
        if let Some(topic) = topic {
            warn_about_replication_factor(context, topic);
        }
    }

    for index in topic.into_iter().flat_map(|it| it.partitions.keys()) {
        consumed.positions.entry(*index).or_default();
    }
}

/// A client may have created the topic.
fn warn_about_replication_factor(context: &Context, topic: &TopicImage) {
    let configured = context.config().metadata_topic.replication_factor;
    let replicas = topic.partitions.values().map(|it| it.replicas.len()).min().unwrap_or_default();

    if usize::try_from(configured).is_ok_and(|configured| replicas < configured) {
        tracing::warn!(
            replicas,
            configured,
            "{METADATA_TOPIC} has fewer replicas than configured; add some with `ottla partition move`"
        );
    }
}

fn has_tiered_topic(context: &Context) -> bool {
    let image = context.node.image.load();
    image
        .configs_of_kind(ConfigKind::Topic)
        .any(|(_, configs)| TopicTieringConfig::is_enabled(configs))
}

async fn create_topic(context: &Context) -> Result<(), Error> {
    let settings = context.config().metadata_topic;
    let configs = [
        ("cleanup.policy", "delete".to_owned()),
        ("min.insync.replicas", settings.min_insync_replicas.to_string()),
        ("remote.storage.enable", "false".to_owned()),
        ("retention.bytes", "-1".to_owned()),
        (
            "retention.ms",
            settings.retention.map_or_else(|| "-1".to_owned(), |it| it.as_millis().to_string()),
        ),
        ("unclean.leader.election.enable", "false".to_owned()),
    ];
    let config = |(name, value): (_, String)| CreatableTopicConfig {
        name: Str::from_static(name),
        value: Some(Str::from(value.as_str())),
    };
    let topic = CreatableTopic {
        name: Str::from_static(METADATA_TOPIC),
        num_partitions: settings.partitions.try_into()?,
        replication_factor: settings.replication_factor.try_into()?,
        configs: configs.into_iter().map(config).collect(),
        ..Default::default()
    };

    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let response = context.controller.send(&request).await?;
    let result = response.topics.first().ok_or("the controller's response is empty")?;
    let message = result.error_message.as_deref().unwrap_or_default();
    match ErrorCode::from_code(result.error_code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None | ErrorCode::TopicAlreadyExists => Ok(()),
        ErrorCode::InvalidReplicationFactor => Err(format!(
            "{message} Start more brokers, or lower rlmm.config.remote.log.metadata.topic.replication.factor"
        ).into()),
        code => Err(format!("{code}: {message}").into()),
    }
}

async fn consume_from(context: Arc<Context>, leader: NodeId) {
    let mut link =
        BrokerLink::new(leader, format!("broker-{}-remote-log-metadata-reader", context.node.id()));
    let mut failing_since = None;
    loop {
        let Err(error) = fetch(&context, &mut link, leader).await else {
            failing_since = None;
            continue;
        };
        // Errors are normal while leadership moves.
        let now = context.node.clock.now();
        if now.since(*failing_since.get_or_insert(now)) >= super::STALE_AFTER {
            context.warn(
                "failed to read the metadata of remote segments",
                &METADATA_TOPIC,
                &*error,
            );
        }
        link.close();
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Fetches and applies the next records of the partitions that `leader` leads.
async fn fetch(context: &Context, link: &mut BrokerLink, leader: NodeId) -> Result<(), Error> {
    let topic =
        context.node.image.load().topic(METADATA_TOPIC).cloned().ok_or("the topic was deleted")?;
    let mut positions = context.metadata.consumed.read().positions.clone();
    positions
        .retain(|index, _| topic.partitions.get(index).is_some_and(|it| it.leader == Some(leader)));
    if positions.is_empty() {
        return Err("the broker no longer leads a partition".into());
    }

    let partitions = positions.iter().map(|(index, position)| FetchPartition {
        partition: index.to_wire(),
        fetch_offset: position.next.to_wire(),
        partition_max_bytes: FETCH_BYTES_MAX,
        ..Default::default()
    });
    let name = Str::from_static(METADATA_TOPIC);
    let topics =
        [FetchTopic { topic: name, topic_id: topic.id.0, partitions: partitions.collect() }];
    let is_loading = positions.values().any(|position| position.caught_up_at.is_none());
    let request = FetchRequest {
        max_wait_ms: if is_loading { 10 } else { FETCH_WAIT_MS },
        min_bytes: 1,
        max_bytes: FETCH_BYTES_MAX,
        topics: topics.into_iter().collect(),
        ..Default::default()
    };

    let connection = link.connect(&context.node, FETCH_TIMEOUT).await?;
    let sent = context.node.clock.now();
    let response = send_downgraded(&connection, &request).await?;

    // Apply the other partitions' records even if one has failed, and return the last error. Only a failed restart at
    // the log start ends the loop.
    let mut result = check_code(response.error_code);
    for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
        let index = PartitionIndex::from_wire(data.partition_index).unwrap_or_default();
        let Some(position) = positions.get(&index) else { continue };
        if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            restart_at_log_start(context, link, index).await?;
        } else if data.error_code != ErrorCode::None.code() {
            result = check_code(data.error_code);
        } else if let Err(error) = apply(context, topic.id, index, position.next, data, sent) {
            result = Err(error);
        }
    }
    result
}

fn check_code(code: i16) -> Result<(), Error> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code @ ErrorCode::TopicAuthorizationFailed => {
            Err(format!("{code}; allow the brokers' principal to read and write the topic").into())
        }
        code => Err(io::Error::other(code.to_string()).into()),
    }
}

/// The topic has retention, or has lost records. Events that are applied again change nothing in the end.
async fn restart_at_log_start(
    context: &Context,
    link: &mut BrokerLink,
    index: PartitionIndex,
) -> Result<(), Error> {
    let partition = ListOffsetsPartition {
        partition_index: index.to_wire(),
        timestamp: EARLIEST,
        ..Default::default()
    };
    let topics = vec![ListOffsetsTopic {
        name: Str::from_static(METADATA_TOPIC),
        partitions: vec![partition],
    }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };

    let response = link.connect(&context.node, FETCH_TIMEOUT).await?.send(&request).await?;
    let found = response
        .topics
        .first()
        .and_then(|it| it.partitions.first())
        .ok_or("the response is empty")?;
    check_code(found.error_code)?;

    let next = Offset::from_wire(found.offset).unwrap_or_default();
    tracing::warn!(partition = %index, log_start = %next, "records of {METADATA_TOPIC} were deleted; remote segments that they describe cannot be read until you run `ottla tier rebuild`");
    context
        .metadata
        .consumed
        .write()
        .positions
        .insert(index, Position { next, caught_up_at: None });
    Ok(())
}

fn apply(
    context: &Context,
    topic: TopicId,
    index: PartitionIndex,
    from: Offset,
    data: &PartitionData,
    sent: MonoTime,
) -> Result<(), Error> {
    let records = data.records.as_ref().and_then(|it| it.as_bytes().cloned()).unwrap_or_default();
    let (events, next) = decode(context, index, records, from)?;

    let mut consumed = context.metadata.consumed.write();
    let is_same_topic = consumed.topic == topic;
    // The task of the partition's previous leader may have applied these records already.
    let Some(position) =
        consumed.positions.get_mut(&index).filter(|it| is_same_topic && it.next == from)
    else {
        return Ok(());
    };

    position.next = next;
    if data.high_watermark <= next.to_wire() {
        position.caught_up_at = Some(sent);
    }
    for (partition, event) in events {
        consumed.catalog.apply(&partition, event);
    }
    drop(consumed);

    context.metadata.applied.notify_waiters();
    Ok(())
}

/// Returns the events from offset `from` on, and the offset after them. An invalid record is reported and skipped:
/// without it a segment is unknown, which never causes a deletion, whereas stopping would let the disks fill.
fn decode(
    context: &Context,
    index: PartitionIndex,
    records: Bytes,
    from: Offset,
) -> Result<(Vec<(TopicIdPartition, Event)>, Offset), Error> {
    let mut events = Vec::new();
    let mut next = from;
    let report = |offset: Offset, error: Error| {
        context.node.metrics.counter(&table::TIER_INVALID_RECORDS, &[]).add(1);
        let subject = format!("{METADATA_TOPIC}-{index} at offset {offset}");
        context.warn("skipping an invalid record of remote segment metadata", &subject, &*error);
    };

    for batch in Batches::new(records) {
        let batch = match batch {
            Ok(batch) => batch,
            // Return what was read. If this batch is corrupt, the next fetch starts with it and fails below.
            Err(_) if from < next => break,
            // The offset of the next batch is unknown, so this one cannot be skipped.
            Err(error) => {
                return Err(
                    format!("partition {index} is corrupt at offset {from}: {error}").into()
                );
            }
        };

        let header = *batch.header();
        next = next.max(header.next_offset());
        if header.attributes.is_control() {
            continue;
        }

        let records = Batch::parse_checked(batch.into_bytes())
            .and_then(|it| it.records(&DecompressLimits::default()));
        let records = match records {
            Ok(records) => records,
            Err(error) => {
                report(header.base_offset, error.into());
                continue;
            }
        };

        for record in records {
            let record = match record {
                Ok(record) => record,
                Err(error) => {
                    report(header.base_offset, error.into());
                    break;
                }
            };
            if record.offset < from {
                continue;
            }

            match Event::decode(record.value.unwrap_or_default()) {
                Ok(event) => events.extend(event),
                Err(error) => report(record.offset, error.into()),
            }
        }
    }
    Ok((events, next))
}
