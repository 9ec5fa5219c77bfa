//! Requests about many partitions of many topics: one request to each leader, concurrently and without retries.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_client::{BrokerError, Client, ClientError, OffsetSpec, Request, TopicMetadata};
use ottla_codec::Str;
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::{DescribeProducersRequest, ListOffsetsRequest, describe_producers_request};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex};
use tokio::task::JoinSet;

/// One result for each requested partition, by topic.
pub type PartitionResults<T> = BTreeMap<String, BTreeMap<PartitionIndex, PartitionResult<T>>>;
/// The partitions of a failed request share its error.
pub type PartitionResult<T> = Result<T, Arc<ClientError>>;

type TopicPartitions = Vec<(Str, Vec<i32>)>;

/// Looks up an offset in each partition of `topics`; `None` if there is no record at or after a timestamp. With
/// `read_committed`, the latest offset is the last stable offset.
pub async fn list_offsets(
    client: &Client,
    topics: &[TopicMetadata],
    spec: OffsetSpec,
    read_committed: bool,
) -> PartitionResults<Option<Offset>> {
    let timestamp = spec.to_wire();
    let request = |topics: TopicPartitions| {
        let partition = |partition_index| ListOffsetsPartition {
            partition_index,
            timestamp,
            ..Default::default()
        };
        let topics = topics.into_iter().map(|(name, indexes)| ListOffsetsTopic {
            name,
            partitions: indexes.into_iter().map(partition).collect(),
        });
        let timeout = client.options().connection.request_timeout;
        ListOffsetsRequest {
            replica_id: -1,
            isolation_level: i8::from(read_committed),
            topics: topics.collect(),
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
        }
    };

    send_to_leaders(client, topics, "Describe", request, |response, report| {
        for topic in response.topics {
            for it in topic.partitions {
                report(
                    &topic.name,
                    it.partition_index,
                    it.error_code,
                    Offset::from_wire(it.offset),
                );
            }
        }
    })
    .await
}

/// Finds out which partitions of `topics` have an open transaction.
pub async fn have_open_transactions(
    client: &Client,
    topics: &[TopicMetadata],
) -> PartitionResults<bool> {
    let request = |topics: TopicPartitions| {
        let topics = topics.into_iter().map(|(name, partition_indexes)| {
            describe_producers_request::TopicRequest { name, partition_indexes }
        });
        DescribeProducersRequest { topics: topics.collect() }
    };
    send_to_leaders(client, topics, "Read", request, |response, report| {
        for topic in response.topics {
            for it in topic.partitions {
                let is_open = it.active_producers.iter().any(|it| it.current_txn_start_offset >= 0);
                report(&topic.name, it.partition_index, it.error_code, is_open);
            }
        }
    })
    .await
}

/// The request needs the permission `operation` on each topic.
///
/// `read` passes each partition of a response to its callback: the topic, the partition, the error code and the value.
async fn send_to_leaders<Q, T>(
    client: &Client,
    topics: &[TopicMetadata],
    operation: &str,
    request: impl Fn(TopicPartitions) -> Q,
    read: impl Fn(Q::Response, &mut dyn FnMut(&str, i32, i16, T)),
) -> PartitionResults<T>
where
    Q: Request + Send + Sync + 'static,
    Q::Response: Send,
{
    // Every partition starts with an error, so that none is lost if a response omits it.
    let what = "partition".to_owned();
    let no_leader = BrokerError { what, code: ErrorCode::LeaderNotAvailable, message: None };
    let no_leader = Arc::new(ClientError::from(no_leader));

    let mut results = PartitionResults::new();
    for topic in topics {
        let pending = topic.partitions.iter().map(|it| (it.index, Err(no_leader.clone())));
        results.insert(topic.name.clone(), pending.collect());
    }

    let mut requests = JoinSet::new();
    for (leader, led) in group_by_leader(topics) {
        let client = client.clone();
        let request = request(led.clone());
        requests.spawn(async move {
            let response = async { client.connect_to_broker(leader).await?.send(&request).await };
            (led, response.await)
        });
    }

    for (led, response) in requests.join_all().await {
        match response.map_err(Arc::new) {
            Ok(response) => read(response, &mut |topic, index, code, value| {
                let result = check_error_code(topic, index, code, operation).map(|()| value);
                set_result(&mut results, topic, index, result);
            }),
            Err(error) => {
                for (topic, indexes) in led {
                    for index in indexes {
                        set_result(&mut results, &topic, index, Err(error.clone()));
                    }
                }
            }
        }
    }

    results
}

/// Leaves out the partitions without a leader.
fn group_by_leader(topics: &[TopicMetadata]) -> BTreeMap<NodeId, TopicPartitions> {
    let mut by_leader = BTreeMap::<NodeId, TopicPartitions>::new();

    for topic in topics {
        let name = Str::from(topic.name.as_str());
        for partition in &topic.partitions {
            let Some(leader) = partition.leader else { continue };
            let index = partition.index.to_wire();

            let led = by_leader.entry(leader).or_default();
            match led.last_mut() {
                Some((last, indexes)) if *last == name => indexes.push(index),
                _ => led.push((name.clone(), vec![index])),
            }
        }
    }

    by_leader
}

fn check_error_code(topic: &str, index: i32, code: i16, operation: &str) -> PartitionResult<()> {
    let checked = BrokerError::check(code, None, || {
        if code == ErrorCode::TopicAuthorizationFailed.code() {
            format!("{topic}-{index} (requires {operation} on topic {topic})")
        } else {
            format!("{topic}-{index}")
        }
    });
    checked.map_err(|error| Arc::new(error.into()))
}

/// Ignores a partition that was not requested.
fn set_result<T>(
    results: &mut PartitionResults<T>,
    topic: &str,
    index: i32,
    result: PartitionResult<T>,
) {
    if let Some(partitions) = results.get_mut(topic)
        && let Some(index) = PartitionIndex::from_wire(index)
        && let Some(slot) = partitions.get_mut(&index)
    {
        *slot = result;
    }
}
